#!/usr/bin/env bash
# Runs all simulations with fresh seeds, in rounds, until the time is over. Prints a command for each failing seed, and
# adds it to tests/seeds/regressions.txt.
#
#   tests/tools/soak.sh MINUTES
#
# The time begins after the build, and its end interrupts the current round. Most rounds run only the tests that inject
# random faults, whose seeds differ most. The second round runs all tests without processes, and every tenth one those
# that have asked for seeds.
set -euo pipefail
cd "$(dirname "$0")/../.."

minutes=${1:-}
[[ $minutes =~ ^0*[1-9][0-9]*$ ]] || {
  echo "$0: MINUTES must be a whole number above 0, not '$minutes'" >&2
  exit 2
}
dir=$PWD/target/soak/$(date +%Y%m%d-%H%M%S)
mkdir -p "$dir"
export SOAK_LOG=$dir/seeds.log
touch "$SOAK_LOG"
unset SEED

# The archive keeps the tests as they are now, so that work on the sources can go on.
trap 'rm -rf "$dir/tests.tar.zst" "$dir/target"' EXIT
${CARGO:-cargo} nextest archive --locked --workspace --lib --test short_simulation --test simulation --zstd-level=-7 --archive-file "$dir/tests.tar.zst"
tests=(--archive-file "$dir/tests.tar.zst" --extract-to "$dir")

random_faults='^(random_faults|random_lines|operators|locks|drain|failover|forecasts|shares|signals|primary|disk|sites|lines|rolling_restarts)::'
# Tests that the end of the time interrupts are reported with SIGINT or SIGKILL.
failure='^ +(FAIL|TIMEOUT|SIG(ABRT|BUS|ILL|SEGV)) '
end=$((SECONDS + 10#$minutes * 60))
round=0
failed_rounds=()
while left=$((end - SECONDS)) && [ $left -gt 0 ]; do
  round=$((round + 1))
  log=$dir/round-$round.log
  case $round in
    1) filter=(-E "test(/$random_faults/)") ;;
    2) filter=() ;;
    *)
      pattern=$random_faults
      if [ $((round % 10)) = 0 ]; then pattern=.; fi
      mapfile -t names < <(cut -d ' ' -f 2 "$SOAK_LOG" | sort -u | grep -E "$pattern")
      filter=(-- --exact "${names[@]}")
      ;;
  esac
  status=0 note=
  SOAK=$((RANDOM * 32768 + RANDOM)) timeout --foreground --signal=INT "$left" \
    "${CARGO:-cargo}" nextest run --profile soak --workspace-remap . "${tests[@]}" "${filter[@]}" >"$log" 2>&1 || status=$?
  [ -s "$SOAK_LOG" ] || { cat "$log" && exit 1; }
  if [ $status = 124 ]; then
    note=" (interrupted: the time is over)"
    grep -qE "$failure" "$log" || status=0
  fi
  [ $status = 0 ] || failed_rounds+=("$log")
  tests=(--binaries-metadata "$dir/target/nextest/binaries-metadata.json" --target-dir-remap "$dir/target"
    --cargo-metadata "$dir/target/nextest/cargo-metadata.json")
  echo "round $round$note: $(grep -c ^started "$SOAK_LOG") seeds so far, $(grep -c ^failed "$SOAK_LOG") failed"
done

while read -r _ test seed; do
  echo "make seed TEST=$test SEED=$seed"
  echo "$test $seed" >>tests/seeds/regressions.txt
done < <(grep ^failed "$SOAK_LOG")
if [ ${#failed_rounds[@]} -gt 0 ]; then
  grep --no-filename -E "$failure" "${failed_rounds[@]}" | sed 's/.*) /failed: /' | sort -u
  echo "the output is in $dir"
  exit 1
fi
echo "all seeds passed"
