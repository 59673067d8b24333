#!/usr/bin/env bash
# Upgrades from the previous release under load, goes back to it, and opens the data that each release writes.
#
#   tests/upgrade/run.sh BINARY       the new version
#
# The drill rolling-upgrade replaces one node after the other; its report is in reports/upgrade. The data has ACLs, sessions,
# a mesh CA, intentions, routes, a drain and a failover. UPGRADE_FROM is the binary of the previous release; with it, no
# release is built, and older ones are left out.
set -euo pipefail
cd "$(dirname "$0")/../.."
new=$(realpath "$1")

open_data() { # BINARY
  # The first release has neither ACLs nor sessions. `make test-all` opens all that it stores.
  if "$1" acl -help >/dev/null 2>&1; then
    RELEASE_BINARY=$1 CAUSEWAY_BINARY=$new ${CARGO:-cargo} nextest run --locked --workspace --test processes stored_data::
  fi
}

previous=$(realpath "${UPGRADE_FROM:-$(tests/tools/release_binary.sh "$(basename tests/interface/*/)")}")
"$new" drill rolling-upgrade -from="$previous" -report=reports/upgrade
tests/upgrade/go_back.py "$previous" "$new"

if [ -n "${UPGRADE_FROM:-}" ]; then
  open_data "$previous"
else
  for dir in tests/data/*/; do
    release=$(tests/tools/release_binary.sh "$(basename "$dir")")
    open_data "$release"
  done
fi
