#!/usr/bin/env bash
# Tests remote execution with the command line and the agent of Consul 1.8.7. Takes 15 seconds.
#
#   tests/clients/exec.sh [BINARY]       default: target/debug/causeway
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
programs="curl"
# shellcheck source=tests/clients/common.sh
source "$here/common.sh"

echo '{ "disable_remote_exec": false }' >"$work/exec.json"
start server "$net.1" dc1 -server -bootstrap-expect 1 -config-file "$work/exec.json"
start client "$net.2" dc1 -retry-join "$net.1" -config-file "$work/exec.json"
"$consul" agent -dev -node=other -bind="$net.3" -client="$net.3" -config-file="$work/exec.json" >"$work/other.log" 2>&1 &
pids+=($!)

# Sessions need the health check of their node.
is_healthy() { curl -fsS "http://$1:8500/v1/health/node/$2" | grep -q serfHealth; } # ADDRESS NODE
await "the client is in the catalog" is_healthy "$net.2" client
await "Consul's agent is in its catalog" is_healthy "$net.3" other

runs() { # PROGRAM ADDRESS NODES
  local program=$1 address=$2 nodes=$3 code=0 line
  export CONSUL_HTTP_ADDR=$address:8500
  printf '#!/bin/sh\necho "first line"; sleep 3; echo "last line"; exit 3\n' |
    "$program" exec - >"$work/output" 2>&1 || code=$?
  for line in "first line" "last line" "finished with exit code 3"; do
    [ "$(grep -c ": $line\$" "$work/output")" = "$nodes" ] || code="$code, '$line' is missing"
  done
  [ "$code" = 2 ] || {
    echo "$0: $program exec: exit code $code, output: $(cat "$work/output")" >&2
    return 1
  }
  curl -sS "http://$CONSUL_HTTP_ADDR/v1/kv/?keys" | grep '"' && {
    echo "$0: $program exec has left keys" >&2
    return 1
  }
  return 0
}
runs "$consul" "$net.2" 2
echo "consul: runs a script on causeway's agents"
runs "$binary" "$net.3" 1
echo "consul: its agent runs a script of causeway"
