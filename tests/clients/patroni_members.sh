# Shared by patroni.sh and patroni_sites.sh, which source it instead of common.sh. Member N has the address 1N in a network
# namespace of its own. The namespaces are connected by a bridge.
# shellcheck shell=bash disable=SC2034 # Variables of one file are used in the other.

if [ "${1:-}" != isolated ]; then
  # All processes in these namespaces end with the script.
  exec unshare --net --mount --pid --fork --kill-child --mount-proc "tests/clients/$(basename "$0")" isolated "$@"
fi
# The first process of a namespace only receives the signals that it handles.
trap 'exit 1' INT TERM

binary=$(realpath "${2:-target/debug/causeway}")
here=$PWD/tests/clients
programs="curl dig ip patroni pg_ctlcluster setpriv"
# shellcheck source=tests/clients/common.sh
source "$here/common.sh"
await_max=90
/usr/bin/python3 -c "import consul, psycopg2"
bin_dir=$(find /usr/lib/postgresql -name bin | sort -V | tail -1)

net=10.77.0
chmod 755 "$work"
mkdir -p /run/netns
mount -t tmpfs none /run/netns
ip link set lo up
ip link add switch type bridge
ip link set switch up

# Creates the namespace machine-N, whose cable is port-N, and the configuration of its member.
add_machine() { # NUMBER CONSUL-SETTINGS
  local machine=machine-$1 address=$net.1$1
  ip netns add "$machine"
  ip link add "port-$1" type veth peer name eth0 netns "$machine"
  ip link set "port-$1" master switch up
  ip -n "$machine" link set lo up
  ip -n "$machine" address add "$address/24" dev eth0
  ip -n "$machine" link set eth0 up
  mkdir "$work/member-$1"
  chown postgres: "$work/member-$1"
  cat >"$work/member-$1.yml" <<END
scope: test
name: member-$1
restapi: { listen: "$address:8008", connect_address: "$address:8008" }
consul: { $2 }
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
