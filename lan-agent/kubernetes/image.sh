#!/usr/bin/env bash
# Prints a container image with the files of a directory, for `docker load` and `podman load`. It does not run as root.
#
#   lan-agent/kubernetes/image.sh DIRECTORY ENTRYPOINT NAME:TAG
set -euo pipefail
# shellcheck source=dc-server/packaging/architecture.sh
. "$(dirname "$0")/../../dc-server/packaging/architecture.sh"

files=$(realpath "$1")
time=${SOURCE_DATE_EPOCH:-$(date +%s)}
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
cd "$work"

archive() { tar --create --sort=name --numeric-owner --owner=0 --group=0 --mode=a+rX --mtime="@$time" "$@"; }
archive --file layer.tar --directory "$files" .
cat >config.json <<JSON
{
  "architecture": "$(architecture_of "$(machine_of "$files$2")")",
  "os": "linux",
  "created": "$(date --utc --date="@$time" +%FT%TZ)",
  "config": {"Entrypoint": ["$2"], "User": "100:1000", "Env": ["PATH=/bin"]},
  "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum layer.tar | cut -d ' ' -f 1)"]}
}
JSON
echo "[{\"Config\": \"config.json\", \"RepoTags\": [\"$3\"], \"Layers\": [\"layer.tar\"]}]" >manifest.json
archive config.json layer.tar manifest.json
