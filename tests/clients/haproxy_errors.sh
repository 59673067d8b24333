#!/usr/bin/env bash
# HAProxy reports its errors with docs/examples/report_haproxy.py, and its requests leave the datacenter that fails them.
#
#   tests/clients/haproxy_errors.sh [BINARY]       default: target/debug/causeway
set -euo pipefail
cd "$(dirname "$0")/../.."

binary=$(realpath "${1:-target/debug/causeway}")
programs="curl haproxy python3"
# shellcheck source=tests/clients/common.sh
source tests/clients/common.sh

run() { # NAME COMMAND...
  "${@:2}" >"$work/$1.log" 2>&1 &
  pids+=($!)
}

for n in 1 2; do
  start "dc$n" "$net.$n" "dc$n" -server -bootstrap-expect 1 -retry-join-wan "$net.1" \
    -hcl 'failover { min_healthy = 1, on_errors = "move" }' -hcl 'service { name = "api", port = 8080 }'
done
await "dc1 knows api" curl -fsS "http://$net.1:8500/v1/federation/serves/api"

# HAProxy also plays the instances. The instance in dc1 fails every third request.
cat >"$work/haproxy.cfg" <<END
global
  stats socket $work/admin.sock mode 660
defaults
  mode http
  timeout connect 1s
  timeout client 5s
  timeout server 5s
resolvers causeway
  nameserver agent $net.1:8600
  accepted_payload_size 8192
frontend instances
  bind $net.1:8080,$net.2:8080
  http-request return status 500 if { dst $net.1 } { rand(3) eq 0 }
  http-request return status 200
listen api
  bind $net.9:8081
  server-template api 20 _api._tcp.service.consul resolvers causeway init-addr none
END
run haproxy haproxy -db -f "$work/haproxy.cfg"
await "HAProxy answers" curl -fsS "http://$net.9:8081/"
run reporter env CONSUL_HTTP_ADDR="$net.1:8500" python3 docs/examples/report_haproxy.py "$work/admin.sock"

few_errors() {
  [ "$(curl -s -w '%{http_code}\n' "http://$net.9:8081/[1-300]" | grep -c 200)" -ge 291 ]
}
await_max=90
await "fewer than 3 % of the requests fail" few_errors
"$binary" failover status -http-addr "$net.1:8500" | tee "$work/status.log"
grep -q "dc1 answers with errors" "$work/status.log"
