# What the shell scripts of the tests share. A script sources this file, and removes the directory `work` when it ends.
# shellcheck shell=bash

work=$(mktemp -d)

fail() { # MESSAGE
  echo "$0: $*" >&2
  exit 1
}

# `await` fails after `await_max` seconds, but not before it has run the command `await_attempts_min` times. With such a
# minimum, a busy machine gets more time, because it runs each attempt more slowly. A script may change all three values.
await_max=20
await_attempts_min=1
await_interval=0.1
await() { # WHAT COMMAND...
  local what=$1 began=$SECONDS attempts=0
  shift
  until "$@" >"$work/await.out" 2>&1; do
    attempts=$((attempts + 1))
    if ((SECONDS - began > await_max && attempts >= await_attempts_min)); then
      fail "timed out after $((SECONDS - began)) s: $what; last output: $(tail -n 5 "$work/await.out")"
    fi
    sleep "$await_interval"
  done
}

# Compose is a plugin of Docker, or a program of its own.
docker_compose() { # ARGUMENTS...
  if docker compose version >/dev/null 2>&1; then
    docker compose "$@"
  else
    docker-compose "$@"
  fi
}
