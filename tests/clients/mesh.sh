#!/usr/bin/env bash
# Tests the service mesh with the command line and the proxy of Consul 1.8.7. Takes a minute.
#
#   tests/clients/mesh.sh [BINARY]       default: target/debug/causeway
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
programs="curl jq openssl python3"
# shellcheck source=tests/clients/common.sh
source tests/clients/common.sh

server=$net.1 client=$net.2 other=$net.3
token=$(cat /proc/sys/kernel/random/uuid)
export CONSUL_HTTP_TOKEN=$token CONSUL_HTTP_ADDR=$client:8500
jq -n --arg token "$token" '{ primary_datacenter: "dc1", connect: { enabled: true }, acl: { enabled: true,
  default_policy: "deny", tokens: { master: $token, agent: $token } } }' >"$work/agent.json"
start server "$server" dc1 -server -bootstrap-expect 1 -config-file "$work/agent.json"
start client "$client" dc1 -retry-join "$server" -config-file "$work/agent.json"
"$consul" agent -dev -node=other -bind="$other" -client="$other" -config-file="$work/agent.json" >"$work/other.log" 2>&1 &
pids+=($!)
call() { curl -fsS -H "X-Consul-Token: $token" -X "$1" "http://$CONSUL_HTTP_ADDR/v1/$2" ${3:+-d "$3"}; } # METHOD PATH [BODY]
for address in $client $other; do
  await "$address has a certificate authority" "$consul" connect ca get-config -http-addr="$address:8500"
done

# Prints the output and the exit code of each command, without IDs, times and the texts of errors.
transcript() { # PROGRAM ADDRESS
  local arguments
  while read -r -a arguments; do
    echo "> ${arguments[*]}"
    CONSUL_HTTP_ADDR=$2:8500 "$1" intention "${arguments[@]}" 2>>"$work/commands.log" || echo "exit code $?"
  done <<END | sed -E 's/^(ID|Created At):.*/\1/'
check web db
create -meta owner=shop web db
create web db
create -deny * db
create batch *
create -file $work/intention.json
get web db
get api db
check web db
check batch db
check batch cache
check web
match db
match -source batch
create -replace -deny web db
get web db
check web db
delete web db
get web db
delete web db
delete * db
delete batch *
delete api db
match db
END
}
echo '{ "SourceName": "api", "DestinationName": "db", "Action": "allow", "Description": "orders" }' >"$work/intention.json"
transcript "$consul" "$other" >"$work/expected"
for program in "$consul" "$binary"; do
  transcript "$program" "$client" | diff -u "$work/expected" - || fail "$program intention differs from Consul"
done
echo "consul: manages intentions as in Consul, and so does causeway"

"$consul" connect ca get-config | jq '.Config.LeafCertTTL = "48h"' >"$work/ca.json"
"$consul" connect ca set-config -config-file "$work/ca.json" >>"$work/commands.log"
"$consul" connect ca get-config | jq -e '.Config.LeafCertTTL | startswith("48h")' >/dev/null || fail "the TTL was not set"

mkdir "$work/files"
echo secret >"$work/files/answer"
python3 -m http.server --bind "$client" --directory "$work/files" 8080 >/dev/null 2>&1 &
pids+=($!)
proxy() { # PROGRAM SERVICE PORT SETTINGS: registers a service with a sidecar proxy, and runs that
  call PUT agent/service/register "$(jq -n --arg name "$2" --arg address "$client" --argjson port "$3" --argjson proxy "$4" \
    '{ Name: $name, Address: $address, Port: 8080, Connect: { SidecarService: { Port: $port, Proxy: ($proxy + {
      LocalServiceAddress: $address, Config: { bind_address: $address } }),
      Check: { TCP: "\($address):\($port)", Interval: "1s" } } } }')"
  "$1" connect proxy -sidecar-for "$2" >"$work/$2.log" 2>&1 &
  pids+=($!)
}
upstream() { echo "{ \"DestinationName\": \"$1\", \"LocalBindAddress\": \"$client\", \"LocalBindPort\": $2 }"; } # SERVICE PORT
# The proxies of Consul connect to each other, and in both directions to those of Causeway.
proxy "$consul" db 21000 '{}'
proxy "$binary" cache 21001 '{}'
proxy "$consul" web 21002 "{ \"Upstreams\": [$(upstream db 9191), $(upstream cache 9192)] }"
proxy "$binary" api 21003 "{ \"Upstreams\": [$(upstream db 9193)] }"
ports=(9191 9192 9193)
connects() { [ "$(curl -fsS -m 5 "http://$client:$1/answer")" = secret ]; } # PORT
is_denied() { ! connects "$1"; }                                            # PORT
"$consul" intention create '*' '*' >>"$work/commands.log"
for port in "${ports[@]}"; do await "port $port connects" connects "$port"; done
"$consul" intention create -deny web '*' >>"$work/commands.log"
for port in 9191 9192; do await "port $port is denied" is_denied "$port"; done
connects 9193 || fail "an intention of another service has denied a connection"
"$consul" intention delete web '*' >>"$work/commands.log"
for port in "${ports[@]}"; do await "port $port connects again" connects "$port"; done
echo "consul: its proxies connect as the intentions say"

active_root() { call GET agent/connect/ca/roots | jq -r '.Roots[] | select(.Active).RootCert'; }
# Tells whether a proxy presents a certificate of the active root.
uses_active_root() { # PORT
  openssl s_client -showcerts -connect "$client:$1" </dev/null 2>/dev/null >"$work/chain.pem"
  openssl verify -CAfile <(active_root) -untrusted "$work/chain.pem" "$work/chain.pem" >/dev/null 2>&1
}
# Runs a command that replaces the root, and sends requests until all proxies have new certificates.
rotate() { # COMMAND...
  local before end=$((SECONDS + 60)) port
  before=$(active_root)
  "$@" >>"$work/commands.log"
  until [ "$(active_root)" != "$before" ] && uses_active_root 21000 && uses_active_root 21001 &&
    uses_active_root 21002 && uses_active_root 21003; do
    [ $SECONDS -le $end ] || fail "$*: the proxies have no certificates of the new root"
    for port in "${ports[@]}"; do connects "$port" || fail "$*: a request to port $port failed"; done
  done
  for port in "${ports[@]}"; do connects "$port" || fail "$*: a request to port $port failed afterwards"; done
}
rotate "$binary" connect ca rotate
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 3650 -subj "/CN=Example Root" \
  -addext keyUsage=keyCertSign,cRLSign -keyout "$work/root-key.pem" -out "$work/root.pem" 2>>"$work/commands.log"
jq -n --rawfile key "$work/root-key.pem" --rawfile root "$work/root.pem" \
  '{ Provider: "consul", Config: { PrivateKey: $key, RootCert: $root } }' >"$work/ca.json"
rotate "$consul" connect ca set-config -config-file "$work/ca.json"
[ "$(active_root)" = "$(cat "$work/root.pem")" ] || fail "the external root is not active"
"$binary" connect ca status >>"$work/commands.log"
echo "consul: its proxies follow two new roots without a failed request"
