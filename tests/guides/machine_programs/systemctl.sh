#!/usr/bin/env bash
# Starts, stops and reloads programs on a machine of machines.py, as their systemd units do.
set -eu
unit=${!#}
pid_file=$MACHINE/$unit.pid

is_active() { [ -e "$pid_file" ] && grep -qs '^State:.[^Z]' "/proc/$(<"$pid_file")/status"; }

start() {
  if is_active; then return; fi
  local account=causeway program=causeway options settings=/dev/null
  case $unit in
    causeway) options=(agent -config-dir=/etc/causeway.d) ;;
    causeway-local-gateway) account=nobody settings=/etc/causeway/local-gateway.env options=(connect ingress -service=local-gateway) ;;
    causeway-snapshot-agent)
      settings=/etc/causeway/snapshot-agent.env options=(snapshot agent -config-file=/etc/causeway/snapshot-agent.hcl)
      cd /var/lib/causeway-snapshots
      ;;
    prometheus)
      account=prometheus program=prometheus
      options=(--config.file=/etc/prometheus/prometheus.yml --storage.tsdb.path=/var/lib/prometheus)
      ;;
  esac
  set -a
  # shellcheck source=/dev/null
  source "$settings"
  # shellcheck disable=SC2086 # systemd splits the options, too.
  setsid setpriv --reuid="$account" --regid="$account" --clear-groups "$program" "${options[@]}" ${OPTIONS:-} \
    >>"$MACHINE/$unit.log" 2>&1 </dev/null &
  echo $! >"$pid_file"

  # The agent's unit has Type=notify.
  while [ "$unit" = causeway ] && [ -z "$(ss -Hltn sport 8501)" ]; do
    is_active
    sleep 0.1
  done
}

stop() { # [SIGNAL]
  if is_active; then kill "-${1:-TERM}" "$(<"$pid_file")" || ! is_active; fi
  while is_active; do sleep 0.1; done
  rm -f "$pid_file"
}

reload() {
  kill -HUP "$(<"$pid_file")"
  runuser -u causeway -- causeway validate -quiet /etc/causeway.d
}

case ${*:1:$#-1} in
  "enable --quiet") ;;
  "is-active --quiet") is_active ;;
  "start --no-block") start ;;
  stop | "disable --now") stop ;;
  restart | "restart --no-block") if [ "$unit" = causeway ]; then stop USR2; else stop; fi && start ;;
  reload-or-restart) if is_active; then reload; else start; fi ;;
  *) echo "systemctl $*: add this command to tests/guides/machine_programs/systemctl.sh" >&2 && exit 1 ;;
esac
