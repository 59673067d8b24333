#!/usr/bin/env bash
# Runs all checks that CI leaves out, with the optimised binary, and ends with a table. A check that has passed is not
# repeated until a file changes; remove target/release-check to start over.
#
#   tests/release_check.sh BINARY       where `make release` puts it
set -euo pipefail
cd "$(dirname "$0")/.."

binary=$1
checks=(dist advisories fuzz migration-test clients alerts containers dist-test upgrade-test)

if [ "$(id -u)" != 0 ]; then
  echo "$0: run this as root: the checks install packages, and create network namespaces" >&2
  exit 1
fi
tests/install.sh nextest clients alerts containers dist

# Identifies the contents of all files, whether they are committed or not.
sources=$(git ls-files --cached --others --exclude-standard -z | sort -zu | { xargs -0 sha256sum 2>/dev/null || true; } | sha256sum)
dir=target/release-check/${sources:0:12}
mkdir -p "$dir"

failed=0
table=$(printf '%-16s %-8s %8s  %s' check result seconds log)
for check in release "${checks[@]}"; do
  log=$dir/$check.log
  result=passed
  [ -x "$binary" ] || rm -f "$dir/release.passed"
  if [ -e "$dir/$check.passed" ]; then
    seconds=$(cat "$dir/$check.passed")
  elif [ "$check" != release ] && [ ! -e "$dir/release.passed" ]; then
    result="not run" seconds=- log=-
  else
    echo "$(date +%T) make $check >$log"
    began=$SECONDS
    make "$check" BINARY="$binary" FUZZ_SECONDS=5 >"$log" 2>&1 || result=FAILED
    seconds=$((SECONDS - began))
    if [ $result = passed ]; then echo $seconds >"$dir/$check.passed"; else tail -n 20 "$log"; fi
  fi
  [ "$result" = passed ] || failed=1
  table+=$(printf '\n%-16s %-8s %8s  %s' "$check" "$result" "$seconds" "$log")
done
printf '\n%s\n' "$table"
exit $failed
