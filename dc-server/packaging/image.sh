#!/usr/bin/env bash
# Prints a container image for `docker load` and `podman load`, with the paths and the account of Consul's image.
#
#   dc-server/packaging/image.sh [--shell] BINARY NAME:TAG | docker load
#
# The image has the architecture of the binary. --shell adds BusyBox and curl from Debian stable. A binary that is not
# static uses Debian's libraries in that image, and otherwise gets the libraries of this machine. CA_BUNDLE is a file with
# the CAs that the image trusts for HTTPS; the default is Mozilla's list from Debian's package ca-certificates.
set -euo pipefail
packaging=$(dirname "$(realpath "$0")")
# shellcheck source=dc-server/packaging/architecture.sh
. "$packaging/architecture.sh"

variant=plain
if [ "$1" = --shell ]; then
  variant=shell
  shift
fi
binary=$(realpath "$1")
tag=$2
machine=$(machine_of "$binary")
time=${SOURCE_DATE_EPOCH:-$(date +%s)}
authorities=(/usr/share/ca-certificates/mozilla/*.crt)
if [ -n "${CA_BUNDLE:-}" ]; then authorities=("$(realpath "$CA_BUNDLE")"); fi
if [ ! -e "${authorities[0]}" ]; then
  echo "$0: no CA certificates found: set CA_BUNDLE" >&2
  exit 1
fi
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
cd "$work"

umask 022
mkdir root
if [ $variant = shell ]; then
  "$packaging/shell_files.sh" "$machine" root
else
  { ldd "$binary" 2>/dev/null | grep -o '/[^ ]*' || true; } | xargs -r cp --parents --dereference -t root
fi
mkdir -p root/{bin,etc/ssl/certs,home,usr/local/bin} account/{consul/{config,data},home/consul}
mkdir -m 1777 root/tmp
install -m 755 "$binary" root/causeway
for name in bin/causeway bin/consul usr/local/bin/docker-entrypoint.sh; do ln -s /causeway root/$name; done
awk 1 "${authorities[@]}" >root/etc/ssl/certs/ca-certificates.crt
printf 'root:x:0:0::/:\nconsul:x:100:1000::/home/consul:\n' >root/etc/passwd
printf 'root:x:0:\nconsul:x:1000:\n' >root/etc/group
echo 'hosts: files dns' >root/etc/nsswitch.conf

archive() { tar --sort=name --numeric-owner --mtime="@$time" "$@"; }
archive --create --file layer.tar --owner=0 --group=0 --directory root .
archive --append --file layer.tar --owner=100 --group=1000 --directory account ./consul ./home/consul
cat >config.json <<JSON
{
  "architecture": "$(architecture_of "$machine")",
  "os": "linux",
  "created": "$(date --utc --date="@$time" +%FT%TZ)",
  "config": {
    "Entrypoint": ["/causeway"],
    "Cmd": ["agent", "-dev", "-client=0.0.0.0"],
    "Env": [
      "PATH=/usr/local/bin:/usr/bin:/bin", "XDG_STATE_HOME=/dev/shm",
      "CAUSEWAY_IMAGE=1", "CAUSEWAY_HEALTH_SOCKET=/dev/shm/causeway.sock"
    ],
    "Volumes": {"/consul/data": {}},
    "ExposedPorts": {"8300/tcp": {}, "8300/udp": {}, "8301/udp": {}, "8302/udp": {}, "8500/tcp": {}, "8600/tcp": {}, "8600/udp": {}},
    "Healthcheck": {"Test": ["CMD", "/causeway", "health-check", "-wait=95s"], "Interval": 5000000000, "Timeout": 110000000000}
  },
  "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum layer.tar | cut -d ' ' -f 1)"]}
}
JSON
echo "[{\"Config\": \"config.json\", \"RepoTags\": [\"$tag\"], \"Layers\": [\"layer.tar\"]}]" >manifest.json
archive --create --owner=0 --group=0 config.json layer.tar manifest.json
