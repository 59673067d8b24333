#!/usr/bin/env bash
# Runs the simulations whose names contain TEST with one seed, or with a range without its end.
#
#   tests/tools/seed.sh TEST SEED
set -euo pipefail
cd "$(dirname "$0")/../.."

fail() {
  echo "$0: $1" >&2
  exit 2
}

[[ -n ${1:-} && -n ${2:-} ]] || fail "name the test and the seed: make seed TEST=... SEED=..."
[[ $2 =~ ^([0-9]+)(\.\.([0-9]+))?$ ]] || fail "SEED must be a number, or a range such as 10..20, not '$2'"
first=${BASH_REMATCH[1]} end=${BASH_REMATCH[3]}
[[ -z $end ]] || ((10#$first < 10#$end)) || fail "the range $2 is empty: its end is not part of it"

log=$(mktemp)
trap 'rm "$log"' EXIT
SEED=$2 SOAK_LOG=$log ${CARGO:-cargo} nextest run --locked --workspace --lib --test short_simulation --test simulation --profile soak --no-capture "$1"
[ -s "$log" ] || fail "no test with '$1' in its name takes a seed"
sed 's/^started \(.*\) /passed: \1, seed /' "$log"
