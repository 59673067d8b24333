#!/usr/bin/env bash
# Runs a command on a machine of machines.py.
while [ "$1" = -o ]; do shift 2; done
machine=$MACHINES/${1#root@}
shift
exec nsenter --target "$(<"$machine/pid")" --net --mount --uts env -i PATH="$PATH" MACHINE="$machine" sh -c "$*"
