#!/usr/bin/env bash
# Boots a clean Debian root with systemd, and installs, starts, upgrades, removes and purges the Debian package there.
# Runs as root. systemd has namespaces of its own, from which it cannot change this machine. Then tests the container image
# with a shell. Needs mmdebstrap and Docker with Compose, and takes two minutes.
#
#   tests/packaging/run.sh BINARY       BINARY must be static
set -euo pipefail
cd "$(dirname "$0")/../.."

if [ "$1" = boot ]; then
  root=$2
  ip link set lo up
  # The example configuration expects a private address. This one is connected to nothing.
  ip link add name uplink type veth peer name peer
  ip address add 10.0.0.1/24 dev uplink
  ip link set uplink up
  ip link set peer up
  mount --bind "$root" "$root"
  cd "$root"
  mount --bind dev dev
  mount -t proc proc proc
  mount --bind --options ro proc/sys proc/sys
  mount -t sysfs --options ro sysfs sys
  mount -t cgroup2 cgroup2 sys/fs/cgroup
  pivot_root . mnt
  umount --lazy /mnt
  exec setpriv --bounding-set=-sys_module,-sys_time env --ignore-environment --chdir=/ container=test /usr/lib/systemd/systemd
fi

cgroups=$(findmnt --noheadings --first-only --output TARGET --types cgroup2) || {
  echo "$0: needs cgroup2, which is not mounted" >&2
  exit 1
}
# shellcheck source=tests/harness.sh
source tests/harness.sh
await_max=20 await_attempts_min=200
root=$work/root
cgroup=$cgroups/${work##*/}
boot=
finish() {
  status=$?
  if [ -n "$boot" ]; then
    if [ $status -ne 0 ]; then inside journalctl --no-pager --lines=30 || cat "$work/boot.log"; fi
    pkill --signal KILL --parent "$boot" || true
    wait "$boot" 2>/dev/null || true
    find "$cgroup" -depth -type d -exec rmdir {} +
  fi
  rm -rf "$work"
  exit $status
}
trap finish EXIT
inside() { # COMMAND...
  nsenter --target "$(pgrep --parent "$boot")" --all \
    env --ignore-environment --chdir=/ PATH=/usr/sbin:/usr/bin "$@"
}
is() { # EXPECTED COMMAND...
  local expected=$1
  shift
  [ "$(inside "$@")" = "$expected" ]
}
package() { # DPKG-OPTIONS
  inside dpkg "$@" >"$work/dpkg.log" 2>&1 || { cat "$work/dpkg.log"; fail "dpkg $* failed"; }
}

# The package is only used here, so compressing it would waste time.
DEB_FLAGS=-Znone dc-server/packaging/build.sh "$1" "$work" deb
mmdebstrap --quiet --variant=essential --include=adduser,systemd --dpkgopt=force-unsafe-io stable "$root"
mv "$work"/causeway*.deb "$root/causeway.deb"
rm "$root/dev/console" # This machine's.
mkdir "$cgroup"
(
  echo $BASHPID >"$cgroup/cgroup.procs"
  exec unshare --fork --net --mount --pid --cgroup --ipc --uts tests/packaging/run.sh boot "$root"
) >"$work/boot.log" 2>&1 &
boot=$!
await "systemd is running" inside systemctl is-active multi-user.target

package --install /causeway.deb
inside systemd-analyze verify --man=no causeway.service causeway-gateway.service causeway-local-gateway.service causeway-snapshot-agent.service
as_causeway=(setpriv --reuid=causeway --regid=causeway --clear-groups env HOME=/var/lib/causeway)
inside "${as_causeway[@]}" causeway validate -quiet /etc/causeway.d || fail "the packaged configuration is invalid"
# The limits of a drill depend on the speed of the machine. They are checked by other tests.
inside "${as_causeway[@]}" causeway drill lose-datacenter -plan=two-dc -report=/tmp/reports -format=json \
  >"$work/report.json" 2>"$work/drill.log" || grep -q '"kept": false' "$work/report.json" ||
  { cat "$work/drill.log"; fail "the drill failed"; }
echo "the installed program runs a drill"
cat >"$root/etc/causeway.d/server.hcl" <<'HCL'
server = true
bootstrap_expect = 1
bind_addr = "127.0.0.1"
enable_local_script_checks = true
service { name = "web", check { args = ["touch", "/var/lib/causeway/checked", "/tmp/checked"], interval = "1s" } }
HCL
inside systemctl enable --now causeway 2>/dev/null
await "the agent stores a key" inside causeway kv put greeting hello
await "the agent runs a script check" ls "$root/var/lib/causeway/checked"
inside systemctl reload causeway
echo 'unknown = true' >"$root/etc/causeway.d/invalid.hcl"
if inside systemctl reload causeway 2>/dev/null; then fail "systemctl reload does not report an invalid configuration"; fi
rm "$root/etc/causeway.d/invalid.hcl"
inside systemctl kill --signal=KILL causeway
await "systemd restarts the agent with its data" is hello causeway kv get greeting
echo "systemd starts, reloads and restarts the agent"

mkdir "$root/etc/causeway"
echo 'bind = "10.0.0.1:8302" datacenter = "dc2" servers = ["s1=10.0.0.2"]' >"$root/etc/causeway/gateway.hcl"
echo 'snapshot_agent { local_storage { path = "/var/lib/causeway-snapshots" } }' >"$root/etc/causeway/snapshot-agent.hcl"
inside systemctl start causeway-gateway causeway-snapshot-agent
await "the snapshot agent saves a snapshot" compgen -G "$root/var/lib/causeway-snapshots/*.snap"
echo "the gateway and the snapshot agent work with their units"

# The local gateway forwards to the HTTP API of the agent, because this system has no other server.
calls_through_gateway() { is hello causeway kv get -http-addr=127.0.0.1:8080 greeting; }
inside causeway services register -name=api -address=127.0.0.1 -port=8500 >/dev/null
(umask 077 && echo 'OPTIONS="-tcp=api:127.0.0.1:8080 -tcp=db:127.0.0.1:15432"' >"$root/etc/causeway/local-gateway.env")
inside systemctl enable --now causeway-local-gateway 2>/dev/null
await "the local gateway forwards" calls_through_gateway
pid=$(inside systemctl show --property=MainPID causeway-local-gateway)
inside systemctl restart causeway
await "the local gateway forwards after a restart of the agent" calls_through_gateway
is "$pid" systemctl show --property=MainPID causeway-local-gateway || fail "the local gateway restarted with the agent"
inside systemctl kill --signal=KILL causeway-local-gateway
await "systemd restarts the local gateway" calls_through_gateway
inside bash -c 'exec 3<>/dev/tcp/127.0.0.1/8080 && printf "GET /v1/status/leader HTTP/1.1\r\nHost: api\r\n\r\n" >&3 &&
  read -r <&3 && systemctl stop causeway-local-gateway'
is Result=success systemctl show --property=Result causeway-local-gateway || fail "an idle connection delayed the stop"
inside systemctl start causeway-local-gateway
echo "the local gateway works with its unit"

# The next version has another example configuration.
dpkg-deb --raw-extract "$root/causeway.deb" "$work/next"
sed -i 's/^Version: .*/&.1/' "$work/next/DEBIAN/control"
echo '# new' >>"$work/next/etc/causeway.d/agent.hcl"
dpkg-deb -Znone --build "$work/next" "$root/next.deb" >/dev/null
echo '# mine' >>"$root/etc/causeway.d/agent.hcl"
pid=$(inside systemctl show --property=MainPID causeway)
package --force-confdef --force-confold --install /next.deb
is "$pid" systemctl show --property=MainPID causeway || fail "the upgrade restarted the agent"
grep -q '^# mine' "$root/etc/causeway.d/agent.hcl" || fail "the upgrade replaced a changed configuration file"
package --remove causeway
is inactive systemctl is-active causeway || fail "the removal did not stop the agent"
is inactive systemctl is-active causeway-local-gateway || fail "the removal did not stop the local gateway"
ls "$root/etc/causeway.d/agent.hcl" "$root/var/lib/causeway/raft" >/dev/null || fail "the removal deleted data"
package --purge causeway
for path in usr/bin/causeway etc/causeway.d/agent.hcl var/lib/causeway; do
  [ ! -e "$root/$path" ] || fail "/$path is still there"
done
echo "upgrades keep the configuration, removal keeps the data, purge deletes both"

tests/packaging/shell_image.sh "$1"
