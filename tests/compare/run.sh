#!/usr/bin/env bash
# Compares a binary with the last two releases and with Consul; __init__.py describes how.
#
#   tests/compare/run.sh BINARY [--only REGEX] [--verbose]
set -euo pipefail
binary=$(realpath "$1")
shift
cd "$(dirname "$0")/../.."

releases=()
while read -r _ release; do
  releases+=("$(tests/tools/release_binary.sh "$release")")
done < <(for dir in tests/data/*/; do
  echo "$(git rev-list --count "$(basename "$dir")" --) $(basename "$dir")"
done | sort -rn | head -n 2)
PYTHONPATH=tests exec target/tools/python/bin/python -m compare "$@" -- "$binary" "${releases[@]}"
