#!/usr/bin/env bash
# Tests the image with a shell: health checks with curl and wget, and scripts as entrypoint and as command. Part of
# tests/packaging/run.sh. Needs Docker with Compose, and mmdebstrap. Uses only an internal network.
#
#   tests/packaging/shell_image.sh BINARY
set -euo pipefail
binary=$(realpath "$1")
cd "$(dirname "$0")/../.."

# shellcheck source=tests/harness.sh
source tests/harness.sh
await_max=90 await_attempts_min=90 await_interval=1
project=causeway-shell-$$
export IMAGE=$project:shell
plain=$project:plain
compose() { docker_compose --project-name "$project" --file tests/packaging/shell_image.yml "$@"; }
finish() {
  status=$?
  if [ $status -ne 0 ]; then compose logs --no-color --tail 15 || true; fi
  compose down --volumes --timeout 0 >/dev/null 2>&1 || true
  docker image rm "$IMAGE" "$plain" >/dev/null 2>&1 || true
  rm -rf "$work"
  exit $status
}
trap finish EXIT
is_healthy() { # CONTAINER
  docker inspect --format '{{.Name}} {{json .State.Health.Log}}' "$1"
  [ "$(docker inspect --format '{{.State.Health.Status}}' "$1")" = healthy ]
}
settings() { # IMAGE
  docker image inspect --format '{{json .Config}}' "$1"
}

dc-server/packaging/image.sh "$binary" "$plain" | docker load --quiet >/dev/null
dc-server/packaging/image.sh --shell "$binary" "$IMAGE" | docker load --quiet >/dev/null
[ "$(settings "$IMAGE")" = "$(settings "$plain")" ] || fail "the two images have different settings"
# shellcheck disable=SC2016 # The shell in the container expands it.
docker run --rm --network none --entrypoint sh "$IMAGE" -ec \
  'cd /usr/share/doc; test -s packages.txt; for package in $(cut -f 1 packages.txt); do ls "${package%:*}/copyright"; done' \
  >/dev/null || fail "the image lacks a copyright file"

CAUSEWAY_SHARED_SECRET=$(docker run --rm --network none "$IMAGE" keygen)
export CAUSEWAY_SHARED_SECRET
output=$(compose up --detach 2>&1) || fail "cannot start the containers: $output"
for service in server script client; do
  container=$(compose ps --quiet $service)
  await "$service is healthy" is_healthy "$container"
  docker top "$container" -o uid,pid,args | grep -E '^ *100 .* agent' >/dev/null || fail "$service does not run as consul"
done
[ "$(compose exec -T server consul kv get greeting)" = hello ] || fail "the script did not store its key"
[ "$(docker wait "$(compose ps --all --quiet job)")" = 0 ] || fail "the command sh -c did not run"
[ "$(docker wait "$(docker stop "$(compose ps --quiet script)")")" = 0 ] || fail "docker stop did not end the agent cleanly"
echo "the image with a shell runs health checks with curl and wget, and starts an agent from a script"
