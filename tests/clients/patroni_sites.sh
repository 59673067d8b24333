#!/usr/bin/env bash
# Tests docs/failover/global.md with Patroni and synchronous PostgreSQL. Each of three sites has a datacenter, a server of the datacenter
# global, and a member. The site of the primary loses its network. Another member takes over, applications find it by DNS, there are
# never two members that accept writes, and no acknowledged row is lost. Prints the time of the failover. Takes two minutes.
#
#   tests/clients/patroni_sites.sh [BINARY]       default: target/debug/causeway
#
# Needs root, because each site is a network namespace, and Debian's packages patroni, postgresql and python3-consul.
set -euo pipefail
cd "$(dirname "$0")/../.."

# shellcheck source=tests/clients/patroni_members.sh
source tests/clients/patroni_members.sh

mkdir "$work/tls"
(
  cd "$work/tls"
  "$binary" tls ca create
  for dc in dc1 dc2 dc3 global; do "$binary" tls cert create -server -dc "$dc"; done
) >"$work/tls.log"

# In site N, the datacenter and the member have the address 1N, and the server of global has 2N.
ip address add "$net.1/24" dev switch

server() { # SITE DC ADDRESS FLAGS...
  local site=$1 dc=$2 address=$3
  shift 3
  ip netns exec "machine-$site" "$binary" agent -server -node "$dc-$site" -datacenter "$dc" -bind "$address" -client "$address" \
    -data-dir "$work/$dc-$site" -retry-join-wan "$net.21" -retry-interval 1s -retry-interval-wan 1s \
    -hcl "primary_datacenter = \"global\", ca_file = \"$work/tls/consul-agent-ca.pem\"" \
    -hcl "cert_file = \"$work/tls/$dc-server-consul-0.pem\", key_file = \"$work/tls/$dc-server-consul-0-key.pem\"" \
    "$@" >"$work/$dc-$site.log" 2>&1 &
  pids+=($!)
}

site() { # NUMBER
  local address=$net.1$1
  # One member stands for clients that cannot name a datacenter.
  local consul="host: \"$address:8500\", dc: global"
  if [ "$1" = 3 ]; then consul="host: \"$address:8510\""; fi
  add_machine "$1" "$consul"
  ip -n "machine-$1" address add "$net.2$1/24" dev eth0
  server "$1" global "$net.2$1" -site "dc$1" -bootstrap-expect 3 -retry-join "$net.21"
  server "$1" "dc$1" "$address" -bootstrap-expect 1 \
    -hcl 'ports { remote_http = 8510 }, http_config { remote_datacenter = "global" }' \
    -hcl "service { name = \"postgres\", port = 5432, check { http = \"http://$address:8008/primary\", interval = \"1s\" } }"
}

# Whether applications in both remaining sites find the same new primary, and can write to it.
has_failed_over() {
  local found
  found=$(ask "@$net.12" postgres.service.consul)
  [ "$found" ] && [ "$found" != "$net.11" ] && [ "$found" = "$(ask "@$net.13" postgres.service.consul)" ] &&
    timeout 5 "$bin_dir/psql" -q -h "$found" -U postgres -c "INSERT INTO written VALUES ('by DNS $EPOCHREALTIME')"
}
has_synchronous_standby() { is replica 2 && is replica 3 && { is sync 2 || is sync 3; }; }

for number in 1 2 3; do site "$number"; done
agent=-http-addr=$net.12:8500
echo 'Kind = "service-resolver", Name = "postgres", Failover { "*" { Datacenters = ["dc1", "dc2", "dc3"] } }' >"$work/resolver.hcl"
await "global accepts configuration entries" "$binary" config write "$agent" "$work/resolver.hcl"
member 1
await "member 1 is the primary" is primary 1
member 2
member 3
await "a standby is synchronous" has_synchronous_standby
await "dc3 finds the primary in dc1" expect "$net.11 " "@$net.13" postgres.service.consul
"$bin_dir/psql" -q -h "$work/member-1" -U postgres -c "CREATE TABLE written (row text PRIMARY KEY)"
/usr/bin/python3 "$here/patroni.py" "$work"/member-{1,2,3} &
writer=$!
pids+=("$writer")
if "$binary" leave -http-addr "$net.23:8500" 2>"$work/leave.log" || ! grep -q -e -force "$work/leave.log"; then
  echo "$0: the only server of a site has left without -force" >&2
  exit 1
fi
sleep 5

lost_at=$SECONDS
ip link set port-1 down
await "applications write to a new primary" has_failed_over
echo "patroni: applications find the new primary by DNS and write $((SECONDS - lost_at)) s after the loss of a site"
"$binary" config write "$agent" "$work/resolver.hcl" >/dev/null
ip link set port-1 up
await "the former primary follows" is replica 1

kill -INT "$writer"
wait "$writer"
# Patroni would wait for the agents.
{ kill -KILL "${pids[@]}" || true; wait; } 2>/dev/null
