#!/usr/bin/env bash
# Prints the name of an image that replaces the Debian image in the Dockerfile of docs/examples/compose, so that tests need no
# registry. The image already has the packages of the Dockerfile and no package sources, so that the build needs no network either.
# It stays loaded for the next run: remove it to get newer packages.
#
#   tests/containers/shop_base.sh       needs Docker and mmdebstrap; MIRROR selects a Debian mirror
set -euo pipefail

dockerfile=$(dirname "$0")/../../docs/examples/compose/Dockerfile
suite=$(sed -n 's/^FROM debian:\([a-z]*\).*/\1/p' "$dockerfile")
packages=$(sed -n 's/^ARG PACKAGES="\(.*\)"/\1/p' "$dockerfile")
image=causeway-shop-base:${suite:?}-$(sha256sum <<<"${packages:?}" | cut -c 1-8)

if ! docker image inspect "$image" >/dev/null 2>&1; then
  archive=$(mktemp --suffix=.tar)
  trap 'rm -f "$archive"' EXIT
  # shellcheck disable=SC2016 # mmdebstrap passes the root directory to the hook as $1.
  mmdebstrap --quiet --variant=minbase --include="$packages" --aptopt='Acquire::Retries "3"' \
    --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
    --customize-hook='rm -f "$1"/etc/apt/sources.list "$1"/etc/apt/sources.list.d/*' \
    "$suite" "$archive" ${MIRROR:+"$MIRROR"} >&2
  docker import --change 'CMD ["bash"]' "$archive" "$image" >/dev/null
fi
echo "$image"
