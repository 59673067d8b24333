#!/usr/bin/env bash
# Tests the configurations in docs/use/dns.md with the real resolvers. They run in a network namespace without
# access to any network, so that the agent can use port 8600 and no query leaves this machine. Takes ten seconds.
#
#   tests/clients/dns_forwarding.sh [BINARY]       default: target/debug/causeway
set -euo pipefail
cd "$(dirname "$0")/../.."

resolved=target/clients/systemd-resolved
if [ "${1:-}" != isolated ]; then
  # Installing the package would replace /etc/resolv.conf, so only its program is used.
  if [ ! -d $resolved ]; then
    package=$(mktemp -d)
    (cd "$package" && apt-get download -qq systemd-resolved 2>/dev/null)
    mkdir -p $resolved
    dpkg-deb -x "$package"/*.deb $resolved
    rm -r "$package"
  fi
  exec unshare --net --mount tests/clients/dns_forwarding.sh isolated "$@"
fi

binary=$(realpath "${2:-target/debug/causeway}")
programs="dig dnsmasq unbound named ip"
# shellcheck source=tests/clients/common.sh
source tests/clients/common.sh
ip link set lo up

example() { # PATH, as in the first line of the example
  awk -v path="# $1" '$0 == "```" { found = 0 } found { print } $0 == path { found = 1 }' docs/use/dns.md | grep .
}
run() { # NAME COMMAND...
  local name=$1
  shift
  "$@" >"$work/$name.log" 2>&1 &
  pids+=($!)
}
stop() { # PID
  kill "$1"
  wait "$1" || true
}
resolves() { # ADDRESS PORT EXPECTED QUESTION...
  local server=(@"$1" -p "$2") expected=$3
  shift 3
  [ "$(dig +short +time=2 +tries=1 "${server[@]}" "$@" | sort | tr '\n' ' ')" = "$expected" ]
}
register() { # ADDRESS
  printf 'services { name = "web" address = "%s" port = 80 }' "$1" >"$work/web.hcl"
  "$binary" services register "$work/web.hcl" >/dev/null
}
check() { # NAME ADDRESS PORT
  local name=$1 server=("$2" "$3")
  await "$name forwards queries" resolves "${server[@]}" "127.0.0.1 " consul.service.consul
  await "$name forwards SRV queries" resolves "${server[@]}" "1 1 8300 agent.node.dc1.consul. " SRV consul.service.consul
  for address in 192.0.2.10 192.0.2.11; do
    await "$name does not find a removed service" resolves "${server[@]}" "" web.service.consul
    register "$address"
    await "$name finds the service at $address" resolves "${server[@]}" "$address " web.service.consul
    "$binary" services deregister -id=web >/dev/null
  done
  echo "$name: resolves services and follows changes"
}

start agent 127.0.0.1 dc1 -server -bootstrap-expect 1
await "the agent has a leader" "$binary" kv put ready yes

# DNSSEC validation is enabled, as usual, so that missing exceptions for the domain are noticed.
root_key=". DS 20326 8 2 E06D44B80B8F1D39A95C0B0D7C65D08458E880409BBC683457104237C7F8EC8D"
# Resolvers must not even try to reach the root servers.
printf '. 3600000 NS localhost.\nlocalhost. 3600000 A 127.0.0.1\n' >"$work/root.hints"

example /etc/dnsmasq.d/causeway.conf >"$work/dnsmasq.conf"
run dnsmasq dnsmasq --keep-in-foreground --user=root --no-resolv --no-hosts --listen-address=127.0.0.1 --bind-interfaces \
  --port=5301 --dnssec --trust-anchor="$(sed 's/ DS /,/; s/ /,/g' <<<"$root_key")" --conf-file="$work/dnsmasq.conf"
check dnsmasq 127.0.0.1 5301

example /etc/unbound/unbound.conf.d/causeway.conf >"$work/unbound-example.conf"
cat >"$work/unbound.conf" <<CONF
server:
  interface: 127.0.0.1@5302
  directory: "$work"
  chroot: ""
  username: ""
  pidfile: ""
  use-syslog: no
  root-hints: "$work/root.hints"
  trust-anchor: "$root_key"
include: "$work/unbound-example.conf"
CONF
run unbound unbound -d -c "$work/unbound.conf"
check unbound 127.0.0.1 5302

cat >"$work/named.conf" <<CONF
options {
  directory "$work";
  listen-on port 5303 { 127.0.0.1; };
  listen-on-v6 { none; };
  pid-file none;
  session-keyfile none;
  dnssec-validation yes;
  $(example /etc/bind/named.conf.options)
};
trust-anchors { $(sed 's/ DS / static-ds /; s/ \([0-9A-F]*\)$/ "\1"/' <<<"$root_key"); };
zone "." { type hint; file "root.hints"; };
controls {};
$(example /etc/bind/named.conf.local)
CONF
run named named -g -c "$work/named.conf"
check BIND 127.0.0.1 5303

mount -t tmpfs tmpfs /run/systemd
mount -t tmpfs tmpfs /etc/systemd
install -d -o nobody /run/systemd/resolve
install -d /etc/systemd/resolved.conf.d
# The machine already has a global server, which knows nothing of .consul.
usual=10.0.0.2
printf '[Resolve]\nDNS=%s\nFallbackDNS=\nLLMNR=no\nMulticastDNS=no\n' $usual >/etc/systemd/resolved.conf
# shellcheck disable=SC2094 # The argument is a name in the page.
example /etc/systemd/resolved.conf.d/causeway.conf >/etc/systemd/resolved.conf.d/causeway.conf
# It sends no queries unless there is a network interface. This one is connected to nothing.
ip link add name uplink type veth peer name peer
ip address add 192.0.2.1/24 dev uplink
ip link set uplink up
ip link set peer up
ip address add $usual/24 dev uplink
run usual dnsmasq --keep-in-foreground --user=root --conf-file=/dev/null --pid-file= --no-resolv --no-hosts \
  --listen-address=$usual --bind-interfaces --address=/#/ --address=/example.com/192.0.2.80
await "the usual server answers" resolves $usual 53 "192.0.2.80 " example.com

check_resolved() { # NAME
  local capabilities=+setpcap,+net_raw,+net_bind_service
  run resolved setpriv --reuid=nobody --regid=nogroup --clear-groups --inh-caps=$capabilities --ambient-caps=$capabilities \
    $resolved/lib/systemd/systemd-resolved
  await "$1 resolves other names" resolves 127.0.0.53 53 "192.0.2.80 " example.com
  check "$1" 127.0.0.53 53
  stop "${pids[-1]}"
}

# This is how systemd-networkd reports the servers of an interface.
install -d /run/systemd/netif/links
link=/run/systemd/netif/links/$(ip -oneline link show uplink | cut -d: -f1)
printf 'ADMIN_STATE=configured\nOPER_STATE=routable\nDNS=%s\n' $usual >"$link"
check_resolved "systemd-resolved with a server on the interface"
rm "$link"

stop "${pid_of[agent]}"
example /etc/causeway.d/recursors.hcl >"$work/recursors.hcl"
start agent 127.0.0.1 dc1 -server -bootstrap-expect 1 -config-file "$work/recursors.hcl"
await "the agent has a leader" "$binary" kv put ready yes
check_resolved "systemd-resolved with recursors"
