#!/usr/bin/env bash
# Runs the federation that `causeway topology render` writes in containers: sends requests between datacenters, kills
# one datacenter and starts it again. Then kills a site of the plan `global`, calls services of the plan `mesh` through
# the built-in proxies and through Envoy, runs drills in containers and keeps their reports. Ends with gateway_example.py,
# application_drills.py, project_drills.py, broken_applications.py and shop.py.
# Needs `tests/tools/install.sh containers images envoy`, removes everything except the reports and the
# base image of the shop, and takes about half an hour.
#
#   tests/containers/run.sh BINARY REPORTS       BINARY must be static, REPORTS is a directory
set -euo pipefail

binary=$(realpath "$1")
reports=$(realpath -m "$2")
envoy=$(realpath "$(dirname "$0")/../../target/envoy/newest/envoy")
here=$(realpath "$(dirname "$0")")
# shellcheck source=tests/harness.sh
source "$here/../harness.sh"
await_max=60 await_attempts_min=300 await_interval=0.2
envoy_image=causeway$$-envoy
federations=0
compose() { docker_compose -p "$project" "$@"; }
finish() {
  status=$?
  if [ -e "$work/federation" ]; then
    cd "$work/federation"
    if [ $status -ne 0 ]; then compose logs --tail 20; fi
    compose down -v --rmi all >"$work/down.log" 2>&1 || cat "$work/down.log"
  fi
  docker image rm "$envoy_image" >/dev/null 2>&1 || true
  rm -rf "$work"
  exit $status
}
trap finish EXIT

get() { curl -fsS --max-time 5 "http://127.0.0.1:850$1/v1/$2"; }
put() { curl -fsS --max-time 5 -X PUT -d "$3" "http://127.0.0.1:850$1/v1/$2"; }
reads() { [ "$(get "$1" "$2")" = "$3" ]; }
health() { # DATACENTER HEALTH, as reported by dc1
  get 1 federation/status | python3 -c '
import json, sys
found = {dc["Name"]: dc["Health"] for dc in json.load(sys.stdin)["Datacenters"]}
sys.exit(found.get(sys.argv[1]) != sys.argv[2])' "$@"
}
finds() { # DATACENTER SERVICE EXPECTED-DATACENTER
  [ "$(get "$1" "health/service/$2?passing" | python3 -c 'import json, sys; print(json.load(sys.stdin)[0]["Node"]["Datacenter"])')" = "$3" ]
}
calls() { # PORT EXPECTED-DATACENTER, through the sidecar of web in dc1
  local answer
  answer=$(curl -fsS --max-time 5 "http://127.0.0.1:$1/") || return
  echo "$answer"
  grep -q "\"Datacenter\":\"$2\"" <<<"$answer"
}
is_denied() { # PORT; 52 and 56 mean that the proxy closed the connection
  curl -fsS --max-time 5 "http://127.0.0.1:$1/" && return 1
  case $? in 52 | 56) return 0 ;; *) return 1 ;; esac
}
all_healthy() { # Only agents have a health check.
  [ "$(compose ps -q | xargs docker inspect -f '{{with .State.Health}}{{.Status}}{{end}}' | sort -u | xargs)" = healthy ]
}

free_subnet() { # Drills use the networks below 10.128.
  local second
  for second in $(seq 128 255); do
    if [ -z "$(ip -4 route show root "10.$second.0.0/16")" ]; then
      echo "10.$second.0.0/16"
      return
    fi
  done
  echo "$0: all networks from 10.128.0.0 to 10.255.0.0 are in use" >&2
  return 1
}
# Docker sometimes cannot remove a network ("has active endpoints"), so each federation gets new names and addresses.
start_federation() { # FLAGS... PLAN
  local subnet
  subnet=$(free_subnet)
  federations=$((federations + 1))
  project=causeway$$-$federations
  "$binary" topology render -dir="$work/federation" -subnet="$subnet" "$@" >/dev/null
  cd "$work/federation"
  compose up -d --build >"$work/up.log" 2>&1 || { cat "$work/up.log"; exit 1; }
}

start_federation
for at in 1 2 3; do
  for dc in dc1 dc2 dc3; do get "$at" "catalog/nodes?dc=$dc" >/dev/null; done
done
await "all containers are healthy" all_healthy
put 1 'kv/greeting?dc=dc2' hello >/dev/null
await "dc3 reads the key from dc2" reads 3 'kv/greeting?raw&dc=dc2' hello
await "lookups of api in dc1 fail over to dc2" finds 1 api dc2
echo "three datacenters run in containers and reach each other"

compose kill dc2-server-1 dc2-server-2 dc2-server-3 >/dev/null 2>&1
await "dc2 is lost" health dc2 lost
await "lookups of api in dc1 fail over to dc3" finds 1 api dc3
await "dc3 is healthy" health dc3 healthy
compose up -d >"$work/up.log" 2>&1 || { cat "$work/up.log"; exit 1; }
await "dc2 is healthy again" health dc2 healthy
await "dc2 still has its data" reads 3 'kv/greeting?raw&dc=dc2' hello
echo "a killed datacenter was marked as lost and recovered with its data"

replace_federation() { # FLAGS... PLAN
  compose down -v --rmi all >"$work/down.log" 2>&1 || cat "$work/down.log"
  cd "$work" && rm -rf federation
  start_federation "$@"
}

replace_federation global
await "global accepts writes" put 1 'kv/greeting?dc=global' before
compose kill dc1-server-1 dc1-client-1 global-server-1 global-server-4 >/dev/null 2>&1
await "global keeps its keys without the site dc1" reads 2 'kv/greeting?raw&dc=global' before
await "global accepts writes without the site dc1" put 3 'kv/greeting?dc=global' after
echo "the datacenter global survives the loss of a site"

check_mesh() { # FLAGS...
  replace_federation "$@" mesh
  await "web in dc1 calls api in dc2" calls 10001 dc2
  await "web may not call db" is_denied 10002
  compose kill dc2-server-1 dc2-client-1 dc2-mesh-gateway-1 >/dev/null 2>&1
  await "web in dc1 calls api in dc3" calls 10001 dc3
  put 1 'connect/intentions/exact?source=web&destination=api' '{"Action":"deny"}' >/dev/null
  await "web may no longer call api" is_denied 10001
  echo "$1: services call each other through proxies, fail over, and follow intentions"
}
check_mesh -proxy=builtin

# An image with Envoy and its libraries, so that no registry is needed.
install -D "$envoy" "$work/envoy/usr/local/bin/envoy"
install -d -m 1777 "$work/envoy/tmp"
ldd "$envoy" | grep -o '/[^ ]*' | xargs cp --dereference --parents --target-directory="$work/envoy"
tar --create --directory="$work/envoy" . | docker import - "$envoy_image" >/dev/null
check_mesh -proxy=envoy -base="$envoy_image"

compose down -v >"$work/down.log" 2>&1 || cat "$work/down.log"
# One drill for two faults, because starting a federation takes longer than a fault.
cat >"$work/outages.toml" <<'TOML'
about = "Kill a datacenter, then isolate it"

[[step]]
break = "kill"
nodes = "{dc}"

[[step]]
expect = "lost"
of = "{dc}"
within = "5s"

[[step]]
recover = "all"

[[step]]
break = "link"
between = "{dc}"
and = "{others}"
cut = true

[[step]]
expect = "lost"
of = "{dc}"
within = "5s"

[[step]]
run = "5s"
TOML
for drill in "run $work/outages.toml" slow-wan; do
  name=$(basename "$drill" .toml)
  rm -rf "${reports:?}/$name"
  # Limits of 0 must hold on any machine. Time limits may be exceeded on a slow one, up to twice the limit.
  # shellcheck disable=SC2086 # The drill can consist of two words.
  "$binary" drill $drill -containers -plan=two-dc -report="$reports" || python3 -c '
import json, sys
limits = json.load(open(sys.argv[1]))["bounds"]
failed = [limit for limit in limits if not limit["kept"]]
sys.exit(any(limit["limit"] == "0" or limit["measured"].startswith("gave up") for limit in failed))' "$reports/$name/report.json"
done

"$here/gateway_example.py" "$binary"
"$here/application_drills.py" "$binary"
"$here/project_drills.py" "$binary"
"$here/broken_applications.py" "$binary"
"$here/shop.py" "$binary" "$reports/shop"
