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

if [ "${1:-}" != isolated ]; then
  # All processes in these namespaces end with this script.
  exec unshare --net --mount --pid --fork --kill-child --mount-proc tests/clients/patroni.sh isolated "$@"
fi
# The first process of a namespace only receives the signals that it handles.
trap 'exit 1' INT TERM

binary=$(realpath "${2:-target/debug/causeway}")
here=$PWD/tests/clients
programs="curl ip patroni pg_ctlcluster setpriv"
# shellcheck source=tests/clients/common.sh
source "$here/common.sh"
await_max=90
/usr/bin/python3 -c "import consul, psycopg2"
bin_dir=$(find /usr/lib/postgresql -name bin | sort -V | tail -1)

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

# The servers have the addresses 1, 2 and 3. The machine of member N has the address 10+N.
net=10.77.0
chmod 755 "$work"
mkdir -p /run/netns
mount -t tmpfs none /run/netns
ip link set lo up
ip link add switch type bridge
ip link set switch up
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
  ip netns add "$machine"
  ip link add "port-$1" type veth peer name eth0 netns "$machine"
  ip link set "port-$1" master switch up
  ip -n "$machine" link set lo up
  ip -n "$machine" address add "$address/24" dev eth0
  ip -n "$machine" link set eth0 up
  ip netns exec "$machine" "$binary" agent -node "$machine" -bind "$address" -client "$address" \
    -data-dir "$work/$machine" -config-file "$work/client.json" "${join[@]}" >"$work/$machine.log" 2>&1 &
  pids+=($!)
  mkdir "$work/member-$1"
  chown postgres: "$work/member-$1"
  cat >"$work/member-$1.yml" <<END
scope: test
name: member-$1
restapi: { listen: "$address:8008", connect_address: "$address:8008" }
consul: { host: "$address:8500" }
bootstrap:
  dcs: { synchronous_mode: true, postgresql: { use_pg_rewind: true } }
  initdb: [ { encoding: UTF8 }, { auth: trust } ]
postgresql:
  bin_dir: $bin_dir
  data_dir: $work/member-$1/data
  pgpass: $work/member-$1/pgpass
  listen: "$address:5432"
  connect_address: "$address:5432"
  parameters: { unix_socket_directories: "$work/member-$1", log_min_messages: log }
  pg_hba: [ "local all all trust", "host all all $net.0/24 trust", "host replication all $net.0/24 trust" ]
  authentication:
    superuser: { username: postgres, password: test }
    replication: { username: replicator, password: test }
END
}
member() { # NUMBER
  ip netns exec "machine-$1" setpriv --reuid postgres --regid postgres --clear-groups \
    patroni "$work/member-$1.yml" >>"$work/member-$1.log" 2>&1 &
  pids+=($!)
  pid_of[member-$1]=$!
}

# Patroni's health checks: primary, sync (a synchronous standby) or replica.
is() { # ROLE NUMBER
  curl -fsS -m 2 "http://$net.1$2:8008/$1"
}
is_replicated() { # PRIMARY
  local number synchronous=
  for number in 1 2 3; do
    if [ "$number" = "$1" ]; then is primary "$number"; else is replica "$number"; fi || return 1
    is sync "$number" && synchronous=$number
  done
  [ "$synchronous" ]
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
