#!/usr/bin/env bash
# Tests Patroni, which manages PostgreSQL, with its default times: three members on machines of their own, and three servers.
# The machine of the primary loses its network for 17 s, the leader of the servers is killed, the machine of the primary loses
# its network until another member has taken over, and the new primary is killed. Only the last two lead to a failover, there
# are never two members that accept writes, and no acknowledged row is lost. Takes four minutes.
#
#   tests/clients/patroni.sh [BINARY]       default: target/debug/causeway
#
# Needs root, because each machine is a network namespace, and Debian's packages patroni, postgresql and python3-consul.
set -euo pipefail
cd "$(dirname "$0")/../.."

# shellcheck source=tests/clients/patroni_members.sh
source tests/clients/patroni_members.sh

mkdir "$work/tls"
(
  cd "$work/tls"
  "$binary" tls ca create
  "$binary" tls cert create -server -dc dc1
  "$binary" tls cert create -client -dc dc1
) >"$work/tls.log"
# Every election restarts the TTL of the sessions. The multiplier avoids those that only a busy machine causes.
for kind in server client; do
  cat >"$work/$kind.json" <<END
{
  "ca_file": "$work/tls/consul-agent-ca.pem",
  "cert_file": "$work/tls/dc1-$kind-consul-0.pem",
  "key_file": "$work/tls/dc1-$kind-consul-0-key.pem",
  "performance": { "raft_multiplier": 5 }
}
END
done

# The servers have the addresses 1, 2 and 3.
join=(-retry-join "$net.1" -retry-join "$net.2" -retry-join "$net.3")
server() { # NUMBER
  start "server-$1" "$net.$1" dc1 -config-file "$work/server.json" -server -bootstrap-expect 3 "${join[@]}"
}
for number in 1 2 3; do
  ip address add "$net.$number/24" dev switch
  server "$number"
done

machine() { # NUMBER
  local machine=machine-$1 address=$net.1$1
  add_machine "$1" "host: \"$address:8500\""
  ip netns exec "$machine" "$binary" agent -node "$machine" -bind "$address" -client "$address" \
    -data-dir "$work/$machine" -config-file "$work/client.json" "${join[@]}" >"$work/$machine.log" 2>&1 &
  pids+=($!)
}

is_replicated() { # PRIMARY
  local number
  for number in 1 2 3; do
    if [ "$number" = "$1" ]; then is primary "$number"; else is replica "$number"; fi || return 1
  done
  # Only the standby in this key may take over. A primary that has promoted itself again clears it, and the members
  # notice that a loop later.
  curl -fsS "http://$net.1$1:8500/v1/kv/service/test/sync?raw" | grep -q '"sync_standby":"member-'
}
# The session that locks the key of the primary. It is another one after a failover.
session() {
  curl -fsS "http://$net.1$1:8500/v1/kv/service/test/leader" | grep -o '"Session":"[^"]*"'
}
end() { # PID...
  kill -KILL "$@"
  wait "$1" 2>/dev/null || true
}
has_failed_over() { # FORMER-PRIMARY
  for primary in 1 2 3; do
    if [ "$primary" != "$1" ] && is primary "$primary"; then return 0; fi
  done
  return 1
}

for number in 1 2 3; do machine "$number"; done
member 1
await "member 1 is the primary" is primary 1
member 2
member 3
primary=1
await "all members are replicated" is_replicated 1
"$bin_dir/psql" -q -h "$work/member-1" -U postgres -c "CREATE TABLE written (row text PRIMARY KEY)"
/usr/bin/python3 "$here/patroni.py" "$work"/member-{1,2,3} &
writer=$!
pids+=("$writer")
locked_by=$(session 1)
has_session() { [ -n "$(session "$1" 2>/dev/null)" ]; }
keeps_its_role() { # AFTER-WHAT
  await "member $primary is the primary after $1" is_replicated "$primary"
  await "the agent of the primary reaches the servers after $1" has_session "$primary"
  [ "$(session "$primary")" = "$locked_by" ] || {
    echo "$0: the session of the primary ended after $1" >&2
    exit 1
  }
  echo "patroni: no failover after $1"
}

ip link set "port-$primary" down
sleep 17
ip link set "port-$primary" up
keeps_its_role "an outage of 17 s"

leader=$(curl -fsS "http://$net.1$primary:8500/v1/status/leader" | grep -o '[123]:' | tr -d :)
end "${pid_of[server-$leader]}"
sleep 17
server "$leader"
keeps_its_role "the loss of the leader of the servers"

former=$primary
ip link set "port-$former" down
await "another member takes over from a machine without network" has_failed_over "$former"
ip link set "port-$former" up
await "the former primary follows" is_replicated "$primary"
echo "patroni: failover when the machine of the primary loses its network"

former=$primary
end "${pid_of[member-$former]}" "$(head -1 "$work/member-$former/data/postmaster.pid")"
await "another member takes over from a killed one" has_failed_over "$former"
member "$former"
await "the killed primary follows" is_replicated "$primary"
echo "patroni: failover when the primary is killed"

kill -INT "$writer"
wait "$writer"
# Patroni would wait for the agents.
{ kill -KILL "${pids[@]}" || true; wait; } 2>/dev/null
