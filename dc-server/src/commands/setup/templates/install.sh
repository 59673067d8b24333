#!/bin/sh
# Written by `causeway setup render`, which keeps your edits. Installs the bundles on several machines at
# once, and starts or reloads their agents.
#
#   ./install.sh [-restart] [-force] [DATACENTER|MACHINE]...      default: all machines
#
#   -restart   restart the agents, one machine after the other, and stop at the first failure
#   -force     replace another machine's bundle, a revision that your directory lacks, and edited files
set -u
cd "$(dirname "$0")" || exit

if ! cmp -s federation.lock bundles/.lock; then
  echo "the bundles are missing or outdated: run causeway setup render first" >&2
  exit 1
fi

options='' force='' names='' at_once=32
for word; do
  case $word in
    -restart) options="$options $word" at_once=1 ;;
    -force) options="$options $word" force=$word ;;
    *)
      if ! cut -d ' ' -f 1,2 bundles/.machines | tr ' ' '\n' | grep -qixF -- "$word"; then
        printf '%s is not a datacenter, a machine, -restart or -force: check it, or run causeway setup render first\n' "$word" >&2
        exit 1
      fi
      names="$names $(printf %s "$word" | tr '[:upper:]' '[:lower:]')"
      ;;
  esac
done

# An outdated copy of this directory must not change any machine, not even one that would accept its bundle.
causeway setup tokens -dry-run ${force:+"$force"} -- "$(cat bundles/.inventory)" || exit

failed=$(mktemp) || exit
trap 'rm -f "$failed"' EXIT

install_on() { # MACHINE ADDRESS
  # shellcheck disable=SC2029 # The options are for the remote command.
  if said=$(ssh -o ConnectTimeout=10 -o ServerAliveInterval=5 "root@$2" \
    "timeout --verbose 120 causeway setup install$options /etc/causeway.d" <"bundles/$1.tar" 2>&1); then
    printf '%s: %s\n' "$1" "$said"
  else
    printf '%s: FAILED: %s\n' "$1" "$said"
    printf ' %s' "$1" >>"$failed"
  fi
}

started=0
while read -r dc machine _ address _; do
  case "$names " in " " | *" $dc "* | *" $machine "*) ;; *) continue ;; esac
  if [ "$at_once" = 1 ] && [ -s "$failed" ]; then
    printf ' %s' "$machine" >>"$failed"
    continue
  fi
  install_on "$machine" "$address" &
  started=$((started + 1))
  [ $((started % at_once)) != 0 ] || wait
done <bundles/.machines
wait

if [ -s "$failed" ]; then
  echo "Some bundles were not installed. Fix the errors above, or add the option that they name, and run: ./install.sh$options$(cat "$failed")" >&2
  exit 1
fi
