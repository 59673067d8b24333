#!/usr/bin/env bash
# Runs a drill with a static program of another architecture under qemu. Needs Linux 6.7 or later.
#
#   tests/packaging/emulated_drill.sh BINARY [DRILL [FLAG]...]       default: lose-datacenter
#
# A drill starts its own program again, so the kernel must know the emulator. This script registers the emulator in a
# private user namespace, which has a binfmt_misc of its own. The rest of the machine is not affected.
set -euo pipefail
# shellcheck source=dc-server/packaging/architecture.sh
. "$(dirname "$0")/../../dc-server/packaging/architecture.sh"

binary=$(realpath "$1")
shift
machine=$(machine_of "$binary")
emulator=$(emulator_for "$machine")
require ip iproute2

handler=
if [ -n "$emulator" ]; then
  # The field e_machine of an ELF header has two bytes at offset 18.
  magic=$(od --address-radix=n --skip-bytes=18 --read-bytes=2 --format=x1 "$binary" | sed 's/ /\\x/g')
  handler=":$emulator:M:18:$magic::$(command -v "$emulator"):"
fi
exec unshare --user --map-root-user --mount --net bash -es -- "$handler" "$binary" drill "${@:-lose-datacenter}" <<'INSIDE'
ip link set lo up
if [ -n "$1" ]; then
  mount -t binfmt_misc binfmt_misc /proc/sys/fs/binfmt_misc || {
    echo "cannot mount binfmt_misc in a user namespace: this needs Linux 6.7 or later" >&2
    exit 1
  }
  echo "$1" >/proc/sys/fs/binfmt_misc/register
fi
exec "${@:2}"
INSIDE
