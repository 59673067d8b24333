#!/usr/bin/env bash
# Tests `http_config.catalog_failover` with Traefik, which polls the catalog or watches it: a service that only
# runs in another datacenter, a failing one, a drain, and the loss of all local servers. Takes half a minute.
#
#   tests/clients/traefik.sh [BINARY]       default: target/debug/causeway
set -euo pipefail
cd "$(dirname "$0")/../.."

binary=$(realpath "${1:-target/debug/causeway}")
programs="curl traefik"
# shellcheck source=tests/clients/common.sh
source tests/clients/common.sh

# Last byte of the addresses in datacenter N: the server has N, the client agent and its instances 10+N.
echo 'failover { min_healthy = 1, hold_down = "1s" }' >"$work/server.hcl"
echo 'http_config { catalog_failover = true }' >"$work/client.hcl"
for n in 1 2; do
  start "dc$n-s" "$net.$n" "dc$n" -server -bootstrap-expect 1 -config-file "$work/server.hcl" -retry-join-wan "$net.1"
  start "dc$n-c" "$net.1$n" "dc$n" -retry-join "$net.$n" -config-file "$work/client.hcl"
done
instance() { # N SERVICE PORT
  printf '{ "bind": "%s", "datacenter": "dc%s", "service": "%s", "name": "%s" }' "$net.1$1:$3" "$1" "$2" "$2" >"$work/$2-$1.json"
  "$binary" demo-service -config-file "$work/$2-$1.json" >>"$work/instances.log" 2>&1 &
  pids+=($!)
  await "$2 is registered in dc$1" curl -fsS -X PUT "http://$net.1$1:8500/v1/agent/service/register" -d "{
    \"Name\": \"$2\", \"Port\": $3, \"Tags\": [\"traefik.enable=true\"],
    \"Check\": { \"CheckID\": \"$2\", \"TTL\": \"1h\", \"Status\": \"passing\" } }"
}
instance 1 web 9001
instance 2 web 9001
instance 2 api 9002
await "dc1 reaches dc2" curl -fsS "http://$net.11:8500/v1/catalog/nodes?dc=dc2"

balancer() { # ADDRESS OPTION
  traefik --global.checkNewVersion=false --entrypoints.web.address="$1:8080" --providers.providersThrottleDuration=100ms \
    --providers.consulcatalog.{endpoint.address="$net.11:8500",exposedByDefault=false,stale=true,"$2"} >>"$work/traefik.log" 2>&1 &
  pids+=($!)
}
watching=$net.20 polling=$net.21
balancer "$watching" watch=true
balancer "$polling" refreshInterval=1s
reaches() { # SERVICE N
  local balancer
  for balancer in "$watching" "$polling"; do
    [ "$(curl -fsS -H "Host: $1" "http://$balancer:8080/?[1-4]" | grep -c "\"Datacenter\":\"dc$2\"")" = 4 ] || return 1
  done
}
check() { curl -fsS -X PUT "http://$net.1$1:8500/v1/agent/check/$2/web"; }

await "Traefik uses the local instance" reaches web 1
await "Traefik finds a service that only runs in dc2" reaches api 2
if curl -fsS "http://$net.11:8500/v1/catalog/services?no-failover" | grep -q api; then
  echo "$0: ?no-failover lists a service of dc2" >&2
  exit 1
fi
# Both names would define the same router.
echo '{ "Kind": "service-resolver", "Name": "old", "Redirect": { "Service": "web" } }' | "$binary" config write -http-addr "$net.1:8500" - >/dev/null
if curl -fsS "http://$net.11:8500/v1/catalog/services" | grep -q old; then
  echo "$0: a redirect is listed with the tags of its target" >&2
  exit 1
fi
check 1 fail
await "Traefik fails over" reaches web 2
# The failed instance still answers, so Traefik would not notice a request to it.
lists_failed() { curl -fsS "http://$net.11:8500/v1/health/service/web" | grep -q '"Status":"critical"'; }
await "a lookup without ?passing lists the failed instance" lists_failed
for _ in {1..10}; do
  reaches web 2 || fail "Traefik sends requests to the failed instance"
  sleep 0.3
done
check 1 pass
await "Traefik returns" reaches web 1
echo "Traefik: finds remote services, fails over and returns"

"$binary" federation drain -http-addr "$net.2:8500" -now -expires=1h -override=primary,capacity dc1 >/dev/null
await "Traefik follows the drain" reaches web 2
"$binary" federation return -http-addr "$net.2:8500" -now dc1 >/dev/null
await "Traefik returns after the drain" reaches web 1
echo "Traefik: follows a drain"

await "the agent knows its fallback servers" test -e "$work/dc1-c/refuges.json"
{ kill -9 "${pid_of["dc1-s"]}" && wait "${pid_of["dc1-s"]}"; } 2>/dev/null || true
instance 2 new 9003
lists_new() { curl -fsS "http://$net.11:8500/v1/catalog/service/new?stale" | grep -q '"Datacenter":"dc2"'; }
await "the fallback server decides for the catalog" lists_new
reaches web 1
reaches api 2
echo "Traefik: keeps its routes without local servers"
