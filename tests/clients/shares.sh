#!/usr/bin/env bash
# Counts where HAProxy, Traefik, Unbound and Envoy send requests: with a policy of 90/10, after a partial failure, and
# during a drain. Takes a minute.
#
#   tests/clients/shares.sh [BINARY]       default: target/debug/causeway
set -euo pipefail
cd "$(dirname "$0")/../.."

binary=$(realpath "${1:-target/debug/causeway}")
envoy=$PWD/target/envoy/newest/envoy
programs="curl haproxy traefik unbound python3 $envoy"
# shellcheck source=tests/clients/common.sh
source tests/clients/common.sh

# The last byte of the addresses: the server of datacenter N has N, the agent of Traefik 3, and the balancers 9.
cat >"$work/agent.hcl" <<END
primary_datacenter = "dc1"
connect { enabled = true }
ports { grpc = 8502 }
END
for n in 1 2; do
  start "dc$n-s" "$net.$n" "dc$n" -server -bootstrap-expect 1 -config-file "$work/agent.hcl" -retry-join-wan "$net.1" \
    -hcl 'failover { weights = { dc1 = 90, dc2 = 10 }, hold_down = "1s" }'
done
start dc1-c "$net.3" dc1 -retry-join "$net.1" -config-file "$work/agent.hcl" -hcl 'http_config { catalog_failover = true }'
await "dc1 reaches dc2" curl -fsS "http://$net.3:8500/v1/catalog/nodes?dc=dc2"
await "dc2 signs certificates" curl -fsS "http://$net.2:8500/v1/agent/connect/ca/leaf/secure"
run() { # NAME COMMAND...
  "${@:2}" >"$work/$1.log" 2>&1 &
  pids+=($!)
}

cat >"$work/haproxy.cfg" <<END
defaults
  mode http
  timeout connect 1s
  timeout client 5s
  timeout server 5s
resolvers causeway
  nameserver agent $net.1:8600
  accepted_payload_size 8192
  timeout resolve 200ms
listen web
  bind $net.9:8081
  balance roundrobin
  server-template web 30 _web._tcp.service.consul resolvers causeway resolve-prefer ipv4 init-addr none
END
run haproxy haproxy -db -f "$work/haproxy.cfg"

run traefik traefik --global.checkNewVersion=false --entrypoints.web.address="$net.9:8082" \
  --providers.providersThrottleDuration=100ms \
  --providers.consulcatalog.{endpoint.address="$net.3:8500",exposedByDefault=false,refreshInterval=1s}

# Without its cache, the test does not have to wait a second for each answer.
cat >"$work/unbound.conf" <<END
server:
  interface: $net.9@5302
  directory: "$work"
  chroot: ""
  username: ""
  pidfile: ""
  use-syslog: no
  module-config: "iterator"
  do-not-query-localhost: no
forward-zone:
  name: "."
  forward-addr: $net.1@8600
  forward-no-cache: yes
END
run unbound unbound -d -c "$work/unbound.conf"

curl -fsS -X PUT "http://$net.1:8500/v1/agent/service/register" -d '{ "Name": "app", "Connect": { "SidecarService": { "Proxy": {
  "Upstreams": [{ "DestinationName": "secure", "LocalBindAddress": "'"$net.9"'", "LocalBindPort": 8083 }] } } } }'
run envoy "$binary" connect envoy -http-addr "$net.1:8500" -grpc-addr "$net.1:8502" -sidecar-for app \
  -admin-bind "$net.9:19000" -envoy-binary "$envoy" -- --concurrency 1

python3 tests/clients/shares.py "$binary" "$net" "$work"
