#!/usr/bin/env bash
# Prints the path of the binary of a release. Builds it from the Git history the first time.
#
#   tests/tools/release_binary.sh COMMIT
set -euo pipefail
cd "$(dirname "$0")/../.."

binary=$PWD/target/upgrade/causeway-$1
# All builds use the same directory for their sources, so a second call waits for the first.
mkdir -p target/upgrade
exec 9>target/upgrade/lock
flock 9
if [ ! -x "$binary" ]; then
  commit=$(git rev-parse --verify --quiet "$1^{commit}") || {
    echo "$0: commit $1 is not in this clone: check the name, or run git fetch --unshallow" >&2
    exit 1
  }
  source=target/upgrade/source
  rm -rf "$source"
  mkdir -p "$source"
  # With the current time, so that cargo notices that the files have changed.
  git archive "$commit" | tar --extract --touch --directory "$source"
  # The releases share a target directory and a profile, so that their dependencies are built once.
  profile=(debug=false package.topology.opt-level=0 'package."*".opt-level=0' 'package."*".debug-assertions=false')
  (cd "$source" && CARGO_INCREMENTAL=0 ${CARGO:-cargo} build --locked --bin causeway --target-dir ../build \
    "${profile[@]/#/--config=profile.dev.}") >&2
  cp target/upgrade/build/debug/causeway "$binary.part"
  mv "$binary.part" "$binary"
  rm -rf "$source"
fi
echo "$binary"
