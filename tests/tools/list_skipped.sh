#!/usr/bin/env bash
# Runs tests, and then lists those that were skipped because this machine lacks something (tests::harness::skip).
#
#   tests/tools/list_skipped.sh COMMAND...
set -euo pipefail

SKIPPED_TESTS=$(mktemp)
export SKIPPED_TESTS
trap 'rm "$SKIPPED_TESTS"' EXIT

echo "$*"
status=0
"$@" || status=$?
if [ -s "$SKIPPED_TESTS" ]; then
  echo "These tests count as passed above, but were skipped, completely or in part:"
  sort -u "$SKIPPED_TESTS" | sed 's/^/  /'
fi
exit $status
