#!/bin/sh
# The programs of the test applications. The image has this script as /www/cgi-bin/NAME for each function `run_NAME`, and
# BusyBox's httpd runs it for the path /cgi-bin/NAME. A request with a query writes the query as a record. A request without a
# query lists the records.
record=${QUERY_STRING:-}

request() { # HOST/PATH [TIMEOUT]
  timeout "${2:-3}" wget -qO- "http://$1" 2>/dev/null
}

# Writes or lists the records of this container. Each record is a file, so a retry creates no duplicate.
store() {
  if [ -n "$record" ]; then touch "/records/$record"; else ls /records; fi
}

# Answers with the output of a command, or with an error if the command fails.
reply() { # COMMAND...
  if body=$("$@"); then status='200 OK'; else status='503 Service Unavailable'; fi
  printf 'HTTP/1.0 %s\r\n\r\n%s\n' "$status" "$body"
}

# The main process of a container. AFTER_CRASH says what it does if it finds the PID file of an earlier process:
#   continue   serve as before, which is the default.
#   demote     stop being the primary.
#   exit       refuse to start.
run_serve() {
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
}

# A store without replication.
run_store() { store; }

# The primary of a database with one standby. REPLICATION says when the standby gets a record:
#   synchronous    before the acknowledgement. Without the standby, the primary refuses all requests.
#   if-reachable   before the acknowledgement. Without the standby, the primary continues alone.
#   asynchronous   five seconds after the acknowledgement.
run_primary() {
  [ ! -e /tmp/demoted ] || return
  case $REPLICATION in
    synchronous) send_to_standby || return ;;
    if-reachable) send_to_standby ;;
    asynchronous) (sleep 5 && send_to_standby) </dev/null >/dev/null 2>&1 & ;;
  esac
  store
}

send_to_standby() { request "standby/cgi-bin/replicate?$record" >/dev/null; }

# Makes this primary refuse all further requests, so the records that only it has are lost.
run_demote() { touch /tmp/demoted; }

# Accepts a record from the primary, unless this standby has been promoted.
run_replicate() { [ ! -e /tmp/promoted ] && store; }

# Serves clients once this standby has been promoted.
run_standby() { [ -e /tmp/promoted ] && store; }

# Runs beside the standby, and promotes it when the primary stops answering. Like Redis Sentinel, it demotes the former primary
# only some time after that primary is reachable again. A drill that lists the records too early misses what is lost then.
run_monitor() {
  until is_primary_reachable; do sleep 1; done
  while is_primary_reachable || is_primary_reachable; do sleep 1; done
  touch /tmp/promoted
  until is_primary_reachable; do sleep 1; done
  sleep 12
  until request primary/cgi-bin/demote; do sleep 1; done
}

is_primary_reachable() { request primary/ >/dev/null; }

# A node of a database without a primary. It acknowledges a record once COPIES nodes have it, and lists the records of all
# nodes that it reaches. PEERS names the other nodes.
run_shard() {
  if [ -n "$record" ]; then write_copies; else list_copies | sort -u; fi
}

write_copies() {
  store || return
  stored=1
  for peer in $PEERS; do
    if [ "$stored" -lt "$COPIES" ] && request "$peer/cgi-bin/store?$record"; then stored=$((stored + 1)); fi
  done
  [ "$stored" -ge "$COPIES" ]
}

list_copies() {
  store
  for peer in $PEERS; do request "$peer/cgi-bin/store"; done
}

# Forwards a request to the first of BACKENDS that answers. Each backend is HOST/PATH.
run_proxy() {
  for backend in $BACKENDS; do
    # A backend may itself wait for another container, so it gets more than the default timeout.
    request "$backend?$record" 6 && return
  done
}

# Looks up the address of a healthy instance among INSTANCES, and calls that address.
# With CACHE=forever, the client keeps the first address. With CACHE=until-error, it looks up a new address after an error.
run_client() {
  address=$(cat /tmp/address 2>/dev/null)
  if [ -z "$address" ]; then
    address=$(look_up) || return
    echo "$address" >/tmp/address
  fi
  request "$address/" && return
  [ "$CACHE" = forever ] || rm -f /tmp/address
  return 1
}

look_up() {
  for instance in $INSTANCES; do
    request "$instance/address" && return
  done
}

name=${0##*/}
case $name in
  serve | monitor) "run_$name" ;;
  *) reply "run_$name" ;;
esac
