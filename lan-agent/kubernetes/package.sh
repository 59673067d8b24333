#!/usr/bin/env bash
# Writes the image of a static controller and the packaged chart to a directory.
#
#   lan-agent/kubernetes/package.sh CONTROLLER DIRECTORY
set -euo pipefail
here=$(dirname "$(realpath "$0")")
# shellcheck source=dc-server/packaging/architecture.sh
. "$here/../../dc-server/packaging/architecture.sh"

version=$(sed -n 's/^version: //p' "$here/chart/Chart.yaml")
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct || date +%s)}
files=$(mktemp -d)
trap 'rm -r "$files"' EXIT
mkdir -p "$2"

install -m 755 "$1" "$files/causeway-controller"
"$here/image.sh" "$files" /causeway-controller "causeway-controller:$version" |
  gzip -n >"$2/causeway-controller-$version-$(machine_of "$1")-image.tar.gz"
# A packaged chart is a plain archive, so Helm does not have to be installed.
tar --create --dereference --sort=name --numeric-owner --owner=0 --group=0 --mtime="@$SOURCE_DATE_EPOCH" \
  --transform='s/^chart/causeway/' --directory "$here" chart | gzip -n >"$2/causeway-$version.tgz"
(cd "$2" && sha256sum causeway* >SHA256SUMS)
