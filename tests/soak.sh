#!/usr/bin/env bash
# Runs all simulations with fresh seeds, in rounds, until the time is over. Prints a command for each failing seed, and
# adds it to tests/seeds/regressions.txt.
#
#   tests/soak.sh MINUTES
#
# The first round runs all tests without processes. Every tenth one runs those that have asked for seeds, and the
# others only those that inject random faults, whose seeds differ most.
set -euo pipefail
cd "$(dirname "$0")/.."

minutes=${1:-}
[[ $minutes =~ ^[0-9]+$ ]] || {
  echo "$0: MINUTES must be a whole number, not '$minutes'" >&2
  exit 2
}
dir=$PWD/target/soak/$(date +%Y%m%d-%H%M%S)
mkdir -p "$dir"
export SOAK_LOG=$dir/seeds.log
touch "$SOAK_LOG"
unset SEED

# The archive keeps the tests as they are now, so that work on the sources can go on.
nextest() { ${CARGO:-cargo} nextest "$@"; }
trap 'rm -rf "$dir/tests.tar.zst" "$dir/target"' EXIT
nextest archive --locked --workspace --lib --test simulation --zstd-level=-7 --archive-file "$dir/tests.tar.zst"
tests=(--archive-file "$dir/tests.tar.zst" --extract-to "$dir")

end=$((SECONDS + 10#$minutes * 60))
round=0
failed_rounds=()
names=()
while [ $round = 0 ] || [ $SECONDS -lt $end ]; do
  round=$((round + 1))
  log=$dir/round-$round.log
  SOAK=$((RANDOM * 32768 + RANDOM)) nextest run --profile soak --workspace-remap . "${tests[@]}" -- --exact "${names[@]}" \
    >"$log" 2>&1 || failed_rounds+=("$log")
  tests=(--binaries-metadata "$dir/target/nextest/binaries-metadata.json" --target-dir-remap "$dir/target"
    --cargo-metadata "$dir/target/nextest/cargo-metadata.json")
  pattern='^(random_faults|operators|locks|drain|failover|forecasts|primary|disk)::'
  if [ $((round % 10)) = 0 ]; then pattern=.; fi
  mapfile -t names < <(cut -d ' ' -f 2 "$SOAK_LOG" | sort -u | grep -E "$pattern")
  [ ${#names[@]} -gt 0 ] || { cat "$log" && exit 1; }
  echo "round $round: $(grep -c ^started "$SOAK_LOG") seeds so far, $(grep -c ^failed "$SOAK_LOG") failed"
done

while read -r _ test seed; do
  echo "make seed TEST=$test SEED=$seed"
  echo "$test $seed" >>tests/seeds/regressions.txt
done < <(grep ^failed "$SOAK_LOG")
if [ ${#failed_rounds[@]} -gt 0 ]; then
  grep --no-filename -E '^ +(FAIL|TIMEOUT|SIG[A-Z]+) ' "${failed_rounds[@]}" | sed 's/.*) /failed: /' | sort -u
  echo "the output is in $dir"
  exit 1
fi
echo "all seeds passed"
