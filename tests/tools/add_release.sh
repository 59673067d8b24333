#!/usr/bin/env bash
# Adds the stored data of a release to tests/data, and replaces the interface in tests/interface with its own. From then on,
# `make test-all` and `make upgrade-test` protect it.
#
#   tests/tools/add_release.sh COMMIT
set -euo pipefail
cd "$(dirname "$0")/../.."

release=${1:-}
git rev-parse --verify --quiet "$release^{commit}" >/dev/null || {
  echo "$0: '$release' is not a commit of this clone: use make add-release COMMIT=..." >&2
  exit 1
}
# A name such as HEAD would later mean another commit.
[[ $release =~ ^[0-9a-f]{7,40}$ ]] || release=$(git rev-parse --short=8 "$release^{commit}")
for dir in tests/data/*/; do
  if [ "$(git rev-parse "$(basename "$dir")^{commit}")" = "$(git rev-parse "$release^{commit}")" ]; then
    echo "$0: $dir has this release already; a recording is never replaced" >&2
    exit 1
  fi
done
binary=$(tests/tools/release_binary.sh "$release")
run() { ${CARGO:-cargo} nextest run --locked --workspace --test processes --no-capture "$@"; }
trap 'rm -rf "tests/data/$release" "tests/interface/$release"' ERR
set -o errtrace
RECORD=$release RELEASE_BINARY=$binary run stored_data::
# The reference describes the current version, which may have more.
RECORD=$release CAUSEWAY_BINARY=$binary run public_interface:: -- --skip ::reference::
find tests/interface -mindepth 1 -maxdepth 1 -type d ! -name "$release" -exec rm -r {} +
echo "commit tests/data/$release and tests/interface"
