#!/usr/bin/env bash
# Runs all checks that CI leaves out, with the optimised binary, and ends with a table. A check that has passed is not
# repeated until the program or one of its own files changes; remove target/release-check to start over.
#
#   tests/tools/release_check.sh PROFILE BINARY       a cargo profile, and where `make release` puts its binary
set -euo pipefail
cd "$(dirname "$0")/../.."

profile=$1 binary=$2
# These need the processors. The others mostly wait, so their groups run at the same time. soak only gets the time that the others
# leave, so it starts late.
first=(release dist advisories fuzz compare kubernetes)
groups=("clients upgrade-test" "guides aws-test migration-test alerts dist-test soak" "compose containers")

if [ "$(id -u)" != 0 ]; then
  echo "$0: run this as root: the checks install packages, and create network namespaces" >&2
  exit 1
fi
tests/tools/install.sh nextest python clients compare migration alerts tunnel containers images compose kubernetes moto dist envoy
[ -n "${CONSUL:-}" ] || tests/bench/get_peers.sh consul

dir=target/release-check/$profile
mkdir -p "$dir"

digest() { # PATHSPEC...: identifies the contents of files, whether they are committed or not
  git ls-files --cached --others --exclude-standard -z -- "$@" | sort -zu | { xargs -0 sha256sum 2>/dev/null || true; } | sha256sum
}

# The binary itself contains the revision, so it changes with every commit.
program=$(digest Cargo.* .cargo Makefile certs dc-server lan-agent topology wan-federation docs/examples ':!lan-agent/kubernetes')
shared="tests/harness tests/harness.sh tests/tools"
rust_tests="tests/Cargo.toml tests/src tests/tests tests/network tests/seeds"
declare -A reads=(
  [release]=Makefile
  [dist]="tests/tools docs README.md CHANGELOG.md LICENSE"
  [advisories]="tests/tools .deny.toml lan-agent/kubernetes"
  [fuzz]="$rust_tests tests/corpus"
  [compare]="$shared tests/compare docs/reference"
  [kubernetes]="$shared tests/kubernetes lan-agent/kubernetes docs/reference docs/start"
  [clients]="$shared tests/clients docs/failover docs/use"
  [upgrade-test]="$shared $rust_tests tests/upgrade tests/data tests/interface docs/operate"
  [guides]="$shared tests/guides docs README.md"
  [aws-test]="$shared tests/aws"
  [migration-test]="$shared tests/*.py docs/start"
  [alerts]="$shared tests/alerts.*"
  [dist-test]="$shared tests/packaging docs README.md CHANGELOG.md LICENSE"
  [soak]="$rust_tests tests/tools"
  [compose]="$shared tests/compose tests/guides docs/start README.md"
  [containers]="$shared tests/containers docs/failover docs/start"
)

rm -f "$dir"/*.FAILED
[ -x "$binary" ] || rm -f "$dir/release.passed"
for check in "${!reads[@]}"; do
  # shellcheck disable=SC2086 # The paths are separate words.
  inputs="$program $(digest ${reads[$check]})"
  [ "$inputs" = "$(cat "$dir/$check.inputs" 2>/dev/null)" ] || rm -f "$dir/$check.passed"
  echo "$inputs" >"$dir/$check.inputs"
done

run() { # CHECK...: writes the seconds of each one to a file that is named after its result
  local check began result
  for check; do
    [ ! -e "$dir/$check.passed" ] || continue
    [ "$check" = release ] || [ -e "$dir/release.passed" ] || continue
    echo "$(date +%T) make $check >$dir/$check.log"
    began=$SECONDS result=passed
    make "$check" PROFILE="$profile" BINARY="$binary" FUZZ_SECONDS=5 MINUTES=10 >"$dir/$check.log" 2>&1 || result=FAILED
    echo $((SECONDS - began)) >"$dir/$check.$result"
    [ $result = passed ] || tail -n 20 "$dir/$check.log"
  done
}

run "${first[@]}"
# The build of the previous release would disturb the other groups. upgrade-test reports its errors.
tests/tools/release_binary.sh "$(basename tests/interface/*/)" >/dev/null 2>&1 || true
# Unlike `&`, xargs lets the checks receive SIGINT.
export -f run
export dir profile binary
# shellcheck disable=SC2016 # The inner shell expands it.
printf '%s\n' "${groups[@]}" | xargs -L 1 -P 0 bash -c 'run "$@"' bash

failed=0
printf '\n%-16s %-8s %8s  %s\n' check result seconds log
read -ra checks <<<"${first[*]} ${groups[*]}"
for check in "${checks[@]}"; do
  row=("not run" - -)
  for result in passed FAILED; do
    [ ! -e "$dir/$check.$result" ] || row=("$result" "$(cat "$dir/$check.$result")" "$dir/$check.log")
  done
  [ "${row[0]}" = passed ] || failed=1
  printf '%-16s %-8s %8s  %s\n' "$check" "${row[@]}"
done
exit $failed
