#!/usr/bin/env bash
# Tests failover with the third-party clients py-consul and dig: a service fails, then the datacenter it failed over to,
# then the primary datacenter, which comes back. Service resolvers and prepared queries determine where lookups go. Uses
# three datacenters of one server and one client agent. Then repeats everything with two gateways per datacenter, one of
# which fails. Takes two minutes.
#
#   tests/clients/failover.sh [BINARY]       default: target/debug/causeway
set -euo pipefail
cd "$(dirname "$0")/../.."

binary=$(realpath "${1:-target/debug/causeway}")
here=$PWD/tests/clients
programs="dig curl python3"
# shellcheck source=tests/clients/common.sh
source "$here/common.sh"
environment py-consul

# Last byte of the addresses in datacenter N: the server has N, the client agent 10+N, the gateways 20+N and 30+N, and the
# instance of web 100+N.
flags() { # N
  local federation='{}' join="$net.1 $net.2 $net.3"
  if [ "$behind" = gateways ]; then
    federation="{ \"gateways\": [\"$net.2$1\", \"$net.3$1\"] }"
    join="$net.21 $net.31 $net.22 $net.32 $net.23 $net.33"
  fi
  echo "{ \"primary_datacenter\": \"dc1\", \"federation\": $federation }" >"$work/dc$1.json"
  echo "-server -bootstrap-expect 1 -config-file $work/dc$1.json"
  for address in $join; do [[ "$address" == *"$1" ]] || echo "-retry-join-wan $address"; done
}
gateway() { # N ADDRESS
  "$binary" gateway -bind "$2:8302" -datacenter "dc$1" -server "dc$1-s=$net.$1" >>"$work/gateway-$2.log" 2>&1 &
  pids+=($!)
  pid_of[$2]=$!
}
datacenter() { # N
  # shellcheck disable=SC2046
  start "dc$1-s" "$net.$1" "dc$1" $(flags "$1")
  start "dc$1-c" "$net.1$1" "dc$1" -retry-join "$net.$1"
}
end() { # NODE...
  local node pid left=()
  for node in "$@"; do kill -9 "${pid_of[$node]}"; done
  for node in "$@"; do
    wait "${pid_of[$node]}" 2>/dev/null || true
    left=()
    for pid in "${pids[@]}"; do [ "$pid" = "${pid_of[$node]}" ] || left+=("$pid"); done
    pids=("${left[@]}")
  done
}
register() { # N
  curl -fsS -X PUT "http://$net.1$1:8500/v1/agent/service/register" -d \
    "{\"ID\": \"web\", \"Name\": \"web\", \"Address\": \"$net.10$1\", \"Check\": { \"CheckID\": \"up\", \"TTL\": \"1h\" }}"
  curl -fsS -X PUT "http://$net.1$1:8500/v1/agent/check/pass/up"
}

# Lookups with py-consul and dig at the client agent of datacenter N.
python() { # N ARGUMENTS...
  local at=$1
  shift
  AGENT=$net.1$at:8500 "$environments/py-consul/bin/python" "$here/failover.py" "$@"
}
finds() { # N M: lookups in datacenter N return the instance of M
  [ "$(python "$1" look web)" = "dc$2 $net.10$2" ] && expect "$net.10$2 " "@$net.1$1" web.service.consul
}
query_finds() { # N QUERY M
  [ "$(python "$1" run "$2")" = "dc$3 of $2"$'\n'"dc$3 $net.10$3" ] && expect "$net.10$3 " "@$net.1$1" "$2.query.consul"
}

test_failover() {
  for number in 1 2 3; do datacenter "$number"; done
  for at in 1 2 3; do
    for dc in dc1 dc2 dc3; do
      await "dc$at reaches $dc" curl -fsS "http://$net.1$at:8500/v1/catalog/nodes?dc=$dc"
    done
    register "$at"
  done

  # The error for an invalid entry names the field.
  if printf '{ "Kind": "service-resolver", "Name": "web", "Failover": { "*": { "Datacenter": ["dc2"] } } }' |
    "$binary" config write -http-addr "$net.1:8500" - 2>"$work/refused"; then
    echo "$0: an invalid resolver was accepted" >&2
    exit 1
  fi
  grep -q 'Datacenter' "$work/refused"
  resolver='{ "Kind": "service-resolver", "Name": "web",
    "Failover": { "*": { "Datacenters": ["dc2", "dc3"], "HoldDown": "1s" } } }'
  echo "$resolver" | "$binary" config write -http-addr "$net.1:8500" -
  python 1 create near-q nearest
  python 1 create list-q dc3,dc2
  curl -fsS "http://$net.11:8500/v1/query" -o /dev/null -d \
    '{ "Name": "target-q", "Service": { "Service": "web", "OnlyPassing": true, "Failover": { "Targets": [{ "Datacenter": "dc2" }] } } }'
  await "lookups in dc1 return the local instance" finds 1 1
  for query in near-q list-q target-q; do await "$query returns the local instance" query_finds 1 "$query" 1; done
  for at in 2 3; do await "dc$at has the resolver" "$binary" config read -http-addr "$net.1$at:8500" -kind service-resolver -name web; done

  curl -fsS -X PUT "http://$net.11:8500/v1/agent/check/fail/up"
  await "lookups in dc1 fail over to dc2" finds 1 2
  await "a query fails over in the listed order" query_finds 1 list-q 3
  await "a query fails over to its target" query_finds 1 target-q 2
  [[ "$(python 1 run near-q)" =~ ^dc[23]\ of\ near-q ]]
  echo "py-consul, dig: service resolvers and all forms of prepared queries fail over"

  end dc2-s dc2-c
  await "lookups fail over to dc3 when dc2 is lost" finds 1 3
  for query in near-q list-q; do await "$query skips the lost datacenter" query_finds 1 "$query" 3; done
  await "a query without reachable targets returns the last known instance" query_finds 1 target-q 2
  curl -fsS -X PUT "http://$net.11:8500/v1/agent/check/pass/up"
  await "lookups return to dc1" finds 1 1
  echo "py-consul, dig: lookups skip a lost datacenter and return to dc1 after the hold-down"

  datacenter 2
  await "dc3 reaches dc2 again" curl -fsS "http://$net.13:8500/v1/catalog/nodes?dc=dc2"
  register 2
  if [ "$behind" = gateways ]; then end "$net.22"; fi
  await "dc3 finds the service in dc2" curl -fsS "http://$net.13:8500/v1/health/service/web?dc=dc2&passing"
  end dc1-s dc1-c
  curl -fsS -X PUT "http://$net.13:8500/v1/agent/check/fail/up"
  await "the policy applies without the primary datacenter" finds 3 2
  if echo "$resolver" | timeout 30 "$binary" config write -http-addr "$net.13:8500" - 2>"$work/refused"; then
    echo "$0: an entry was written without the primary datacenter" >&2
    exit 1
  fi
  grep -q 'dc1' "$work/refused"
  datacenter 1
  await "the primary datacenter accepts writes again" bash -c "echo '$resolver' | '$binary' config write -http-addr '$net.13:8500' -"
  await "dc3 reaches dc1 again" curl -fsS "http://$net.13:8500/v1/catalog/nodes?dc=dc1"
  curl -fsS -X PUT "http://$net.13:8500/v1/agent/check/pass/up"
  await "lookups in dc3 return to the local instance" finds 3 3
  echo "py-consul, dig: failover works while the primary datacenter is lost"
}

behind=
test_failover
end dc1-s dc1-c dc2-s dc2-c dc3-s dc3-c
rm -rf "$work"/dc*
behind=gateways
for number in 1 2 3; do
  gateway "$number" "$net.2$number"
  gateway "$number" "$net.3$number"
done
test_failover
echo "all tests passed again behind gateways, one of which was killed"
