#!/usr/bin/env bash
# Upgrades from the previous release under load, goes back to it, and opens the data that it writes.
#
#   tests/upgrade/run.sh BINARY       the new version
#
# The drill rolling-upgrade replaces one node after the other; its report is in reports/upgrade. The data has ACLs, sessions,
# a mesh CA, intentions, routes, a drain and a failover. UPGRADE_FROM is the binary of the previous release. Default: build it.
set -euo pipefail
cd "$(dirname "$0")/../.."
new=$(realpath "$1")

previous=$(realpath "${UPGRADE_FROM:-$(tests/tools/release_binary.sh "$(basename tests/interface/*/)")}")
"$new" drill rolling-upgrade -from="$previous" -report=reports/upgrade
tests/upgrade/go_back.py "$previous" "$new"
RELEASE_BINARY=$previous CAUSEWAY_BINARY=$new ${CARGO:-cargo} nextest run --locked --workspace --test processes stored_data::
