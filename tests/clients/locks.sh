#!/usr/bin/env bash
# Tests locks with third-party clients: py-consul, and the command line of Consul 1.8.7, which shares a lock and a
# semaphore with ours. Takes half a minute.
#
#   tests/clients/locks.sh [BINARY]       default: target/debug/causeway
#
# CONSUL is the path of Consul's program. Default: where tests/bench/get_peers.sh unpacks it.
set -euo pipefail
cd "$(dirname "$0")/../.."

binary=$(realpath "${1:-target/debug/causeway}")
consul=${CONSUL:-${PEERS:-$PWD/target/peers}/consul/usr/bin/consul}
[ -x "$consul" ] || {
  echo "$0: $consul is missing: run tests/bench/get_peers.sh consul, or set CONSUL" >&2
  exit 2
}
here=$PWD/tests/clients
programs="curl python3"
# shellcheck source=tests/clients/common.sh
source "$here/common.sh"
environment py-consul

start server "$net.1" dc1 -server -bootstrap-expect 1
start client "$net.2" dc1 -retry-join "$net.1"
export CONSUL_HTTP_ADDR=$net.2:8500
# Sessions need the health check of their node.
is_healthy() { curl -fsS "http://$CONSUL_HTTP_ADDR/v1/health/node/client" | grep -q serfHealth; }
await "the client is in the catalog" is_healthy

AGENT=$CONSUL_HTTP_ADDR "$environments/py-consul/bin/python" "$here/locks.py"

# Each program notes how many run at the same time.
cat >"$work/job.sh" <<'END'
#!/bin/sh
touch "$1/running/$$"
ls "$1/running" | wc -l >>"$1/counts"
sleep 0.3
ls "$1/running" | wc -l >>"$1/counts"
rm "$1/running/$$"
END
chmod +x "$work/job.sh"
share() { # NAME MAXIMUM OPTIONS...
  local name=$1 maximum=$2 jobs=() number
  shift 2
  mkdir -p "$work/$name/running"
  for number in 1 2 3 4; do
    "$consul" lock -verbose "$@" "$name" "$work/job.sh $work/$name" >"$work/$name/consul-$number.log" 2>&1 &
    jobs+=($!)
    "$binary" lock -verbose "$@" "$name" "$work/job.sh $work/$name" >"$work/$name/causeway-$number.log" 2>&1 &
    jobs+=($!)
  done
  for number in "${jobs[@]}"; do
    wait "$number" || {
      tail -n 5 "$work/$name"/*.log >&2
      return 1
    }
  done
  [ "$(wc -l <"$work/$name/counts")" = 16 ]
  [ "$(sort -n "$work/$name/counts" | tail -1)" = "$maximum" ]
  curl -sS "http://$CONSUL_HTTP_ADDR/v1/kv/$name?keys" | grep . && {
    echo "$0: keys of $name are left" >&2
    return 1
  }
  return 0
}
share lock 1
share semaphore 3 -n=3
echo "consul: shares a lock and a semaphore with causeway"

# Each program refuses the other's lock if the kind or the limit differs, with the same message.
"$consul" lock -n=2 conflict 'sleep 60' >"$work/conflict.log" 2>&1 &
pids+=($!)
is_taken() { curl -fsS "http://$CONSUL_HTTP_ADDR/v1/kv/conflict/.lock"; }
await "Consul has the semaphore" is_taken
for options in -n=1 -n=3; do
  for program in "$consul" "$binary"; do
    "$program" lock "$options" conflict true 2>>"$work/$options.txt" && exit 1
  done
  [ "$(sort -u "$work/$options.txt" | wc -l)" = 1 ] || {
    cat "$work/$options.txt" >&2
    exit 1
  }
done
echo "consul: reports conflicts like causeway"
