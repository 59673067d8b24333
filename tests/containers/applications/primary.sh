#!/bin/sh
# The primary of a database with one standby. REPLICATION says when the standby gets a record:
#   synchronous    before the acknowledgement. Without the standby, the primary refuses all requests.
#   if-reachable   before the acknowledgement. Without the standby, the primary continues alone.
#   asynchronous   five seconds after the acknowledgement.
# shellcheck source=tests/containers/applications/common.sh
. /www/cgi-bin/common

replicate() { request "standby/cgi-bin/replicate?$record" >/dev/null; }

serve() {
  [ ! -e /tmp/demoted ] || return
  case $REPLICATION in
    synchronous) replicate || return ;;
    if-reachable) replicate ;;
    asynchronous) (sleep 5 && replicate) </dev/null >/dev/null 2>&1 & ;;
  esac
  store
}

reply serve
