#!/usr/bin/env bash
# Fetches Consul 1.8.7 and the other programs that the benchmarks need.
#
#     tests/bench/get_peers.sh [consul|dnsperf|haproxy|nginx|wrk]...      default: all
#
# The Debian packages are unpacked into $PEERS/NAME (default: target/peers), and $PEERS/bin has a command for each
# program. Nothing is installed, so this needs no root and starts no service. Programs that are there are skipped.
set -euo pipefail

PEERS=$(realpath -m "${PEERS:-$(dirname "$0")/../../target/peers}")

# Debian 11 is the last release with Consul. The checksum is from its signed package index.
CONSUL_PACKAGE=pool/main/c/consul/consul_1.8.7+dfsg1-2+b3_amd64.deb
CONSUL_SHA256=e4e888bba104daba1d9161f49bfc52649a7e4efd45b1a7ead5bc54f2cb9c89d9

fail() {
  echo "get_peers.sh: $*" >&2
  exit 1
}

# Creates an empty download directory, $work/packages.
prepare() {
  command -v apt-get >/dev/null || fail "cannot fetch $1: apt-get is missing; use Debian"
  if [ -z "${work:-}" ]; then
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    chmod 755 "$work"
  fi
  rm -rf "$work/packages"
  mkdir "$work/packages"
  # As root, apt downloads as the user _apt.
  if [ "$(id -u)" = 0 ]; then chown _apt "$work/packages"; fi
}

download_consul() {
  [ "$(dpkg --print-architecture)" = amd64 ] || fail "cannot fetch consul: its package is for amd64"
  local mirror mirrors
  # shellcheck disable=SC2016 # apt expands the format.
  mirrors=${DEBIAN_MIRROR:-$(apt-get indextargets --no-release-info --format '$(REPO_URI)' 'Component: main' |
    awk '!/security/ && !seen[$0]++')}
  for mirror in $mirrors; do
    # apt-helper uses apt's proxy settings, and fails if the checksum differs.
    /usr/lib/apt/apt-helper -qq download-file "${mirror%/}/$CONSUL_PACKAGE" "$work/packages/consul.deb" \
      "SHA256:$CONSUL_SHA256" >>"$work/log" 2>&1 && return
  done
  [ ! -f "$work/log" ] || cat "$work/log" >&2
  fail "cannot fetch consul: no mirror has an intact $CONSUL_PACKAGE; set DEBIAN_MIRROR to one with Debian 11"
}

# Uses package lists of its own: those of the machine may be missing or outdated, and only root can update them.
download() { # PACKAGE...
  local apt=(apt-get -c "$work/apt.conf") missing
  if [ ! -f "$work/apt.conf" ]; then
    mkdir -p "$work/lists/partial" "$work/cache"
    cat >"$work/apt.conf" <<END
Dir::State::Lists "$work/lists";
Dir::Cache "$work/cache";
Dir::Cache::pkgcache "pkgcache.bin";
Acquire::Languages "none";
#clear APT::Update::Post-Invoke;
#clear APT::Update::Post-Invoke-Success;
END
    "${apt[@]}" -qq update
  fi
  # The libraries that the machine lacks. Another libc would not match the machine's loader.
  missing=$("${apt[@]}" --simulate --no-install-recommends install "$@" |
    awk '$1 == "Inst" && $2 ~ /^lib/ && $2 !~ /^libc(6|-)/ && $3 !~ /^\[/ { print $2 }')
  # shellcheck disable=SC2086 # One word for each package.
  (cd "$work/packages" && printf '%s\n' "$@" $missing | sort -u | xargs "${apt[@]}" -qq download)
}

# Writes $PEERS/bin/PROGRAM, which runs a program with the libraries of its directory.
wrap() { # NAME PATH
  local command=$PEERS/bin/${2##*/}
  cat >"$command" <<END
#!/bin/sh
home=\$(cd "\$(dirname "\$0")/../$1" && pwd)
export LD_LIBRARY_PATH="\$home/usr/lib/$(uname -m)-linux-gnu:\$home/lib/$(uname -m)-linux-gnu"
export PATH="\$home/usr/bin:\$PATH"
exec "\$home/$2" "\$@"
END
  chmod +x "$command"
}

fetch() { # NAME PACKAGES PATH...
  local name=$1 packages=$2 package path
  shift 2
  [ "$(cat "$PEERS/$name/.packages" 2>/dev/null)" = "$packages" ] && [ -x "$PEERS/bin/${1##*/}" ] && return
  echo "fetching $name into $PEERS" >&2
  prepare "$name"
  # shellcheck disable=SC2086 # One word for each package.
  if [ "$name" = consul ]; then download_consul; else download $packages; fi
  rm -rf "${PEERS:?}/$name"
  mkdir -p "$PEERS/$name" "$PEERS/bin"
  for package in "$work"/packages/*.deb; do dpkg -x "$package" "$PEERS/$name"; done
  for path; do wrap "$name" "$path"; done
  # Last, so that an interrupted run is repeated.
  echo "$packages" >"$PEERS/$name/.packages"
}

[ $# -gt 0 ] || set -- consul dnsperf haproxy nginx wrk
for name; do
  case $name in
  consul) fetch consul "$CONSUL_SHA256" usr/bin/consul ;;
  dnsperf) fetch dnsperf dnsperf usr/bin/dnsperf ;;
  haproxy) fetch haproxy haproxy usr/sbin/haproxy ;;
  nginx) fetch nginx nginx usr/sbin/nginx ;;
  wrk) fetch wrk wrk usr/bin/wrk ;;
  *) fail "unknown program $name: use consul, dnsperf, haproxy, nginx or wrk" ;;
  esac
done
