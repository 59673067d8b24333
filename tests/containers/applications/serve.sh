#!/bin/sh
# The main process of a container. AFTER_CRASH says what it does if it finds the PID file of an earlier process:
#   continue   serve as before, which is the default.
#   demote     stop being the primary.
#   exit       refuse to start.
if [ -e /tmp/pid ]; then
  case ${AFTER_CRASH:-continue} in
    demote) touch /tmp/demoted ;;
    exit) echo "cannot start: /tmp/pid exists" >&2 && exit 1 ;;
  esac
fi
echo $$ >/tmp/pid
hostname -i >/www/address
echo started
exec httpd -f -h /www
