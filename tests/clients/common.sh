# Shared by the scripts of this directory, which set `binary` and the required `programs` before they source it.
# shellcheck shell=bash disable=SC2034,SC2154 # Variables of one file are used in the other.

for program in $programs; do
  command -v "$program" >/dev/null || {
    echo "$0: $program is not installed; Debian has it in dnsutils, haproxy, curl, openssl, patroni, postgresql and python3-venv" >&2
    exit 2
  }
done

environments=$PWD/target/clients
environment() { # CLIENT
  [ -x "$environments/$1/bin/python" ] || python3 -m venv "$environments/$1"
  "$environments/$1/bin/python" -m pip install --quiet --disable-pip-version-check "$1"
}

# shellcheck source=tests/harness.sh
source tests/harness.sh
pids=()
finish() {
  status=$?
  # Before the programs log their end.
  if [ $status -ne 0 ]; then tail -n 40 "$work"/*.log; fi
  kill "${pids[@]}" 2>/dev/null || true
  wait 2>/dev/null || true
  rm -rf "$work"
  exit $status
}
trap finish EXIT

# A random loopback network, to avoid conflicts with other processes.
net=127.$((RANDOM % 100 + 100)).$((RANDOM % 200))
declare -A pid_of
start() { # NODE ADDRESS DC FLAGS...
  local node=$1 address=$2 dc=$3
  shift 3
  # Instances have invented addresses, which no packet must be sent to.
  "$binary" agent -node "$node" -bind "$address" -client "$address" -datacenter "$dc" \
    -hcl 'path_checks { networks = ["127.0.0.0/8"] }' \
    -data-dir "$work/$node" "$@" >>"$work/$node.log" 2>&1 &
  pids+=($!)
  pid_of[$node]=$!
}
ask() { dig +short +time=2 +tries=1 -p 8600 "$@"; }
expect() { # EXPECTED QUESTION...
  local expected=$1 found
  shift
  found=$(ask "$@" | sort | tr '\n' ' ')
  [ "$found" = "$expected" ] || {
    echo "$0: dig $*: expected '$expected', found '$found'" >&2
    return 1
  }
}
