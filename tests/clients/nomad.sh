#!/usr/bin/env bash
# Runs a job of Nomad with Envoy: sidecars, an ingress gateway and a terminating gateway. Sends requests for three minutes
# while the agent is restarted, and none may fail. Runs as root, in a network namespace that is connected to nothing else.
# Before that, it starts the same job with TLS to the agent, which then has no `ports.grpc`, and with TLS settings for the ingress
# gateway. Nomad only places that job if the agent reports a Consul version that has both.
#
#   tests/clients/nomad.sh [BINARY]       default: target/debug/causeway
#
# ENVOY is the path of Envoy. Default: where tests/tools/install.sh envoy puts it. CNI_PATH has the plugins. Default: that of Debian.
set -euo pipefail
cd "$(dirname "$0")/../.."

if [ "${1:-}" != isolated ]; then
  isolated=(unshare --net --mount --pid --fork --kill-child --mount-proc tests/clients/nomad.sh isolated)
  "${isolated[@]}" https "$@"
  exec "${isolated[@]}" http "$@"
fi

scheme=$2
binary=$(realpath "${3:-target/debug/causeway}")
envoy=$(realpath "${ENVOY:-target/envoy/newest/envoy}")
programs="curl dig ip iptables jq nomad $envoy"
# shellcheck source=tests/clients/common.sh
source tests/clients/common.sh
await_max=120

# Nomad and its plugins keep their mounts and networks here. The directories of this machine are not changed.
mount -t tmpfs none /run
mount -t tmpfs none /var/lib
host=10.0.0.1
ip link set lo up
ip link add name lan type bridge
ip address add $host/24 dev lan
ip link set lan up

# Nomad calls `consul connect envoy -bootstrap`.
mkdir "$work/bin"
ln -s "$binary" "$work/bin/consul"
export PATH=$work/bin:$PATH CONSUL_HTTP_ADDR=127.0.0.1:8500 NOMAD_ADDR=http://127.0.0.1:4646 XDG_STATE_HOME=$work/state

if [ "$scheme" = https ]; then
  (cd "$work" && consul tls ca create && consul tls cert create -client -dc dc1 -node client) >/dev/null
  ca=$work/consul-agent-ca.pem
  certificate="cert_file = \"$work/dc1-client-consul-0.pem\", key_file = \"$work/dc1-client-consul-0-key.pem\""
  agent_ports="ports { https = 8501, grpc_tls = 8503 }, tls { https { $certificate }, grpc { $certificate } }"
  nomad_to_agent="address = \"127.0.0.1:8501\" ssl = true ca_file = \"$ca\" grpc_ca_file = \"$ca\""
  ingress_tls='tls {
    enabled = true
    tls_min_version = "TLSv1_3"
  }'
else
  agent_ports='ports { grpc = 8502 }'
  nomad_to_agent='grpc_address = "127.0.0.1:8502"'
  ingress_tls=
fi
cat >"$work/client.hcl" <<END
default_intention_policy = "deny"
leave_on_terminate = false
$agent_ports
END
start_client() { start client 127.0.0.1 dc1 -retry-join 127.0.0.2 -config-file "$work/client.hcl"; }
start server 127.0.0.2 dc1 -server -bootstrap-expect 1
start_client
put() { curl -fsS -o /dev/null -X PUT "http://$CONSUL_HTTP_ADDR/v1/$1" -d "$2"; } # PATH BODY
await "the agent has a server" put config '{ "Kind": "proxy-defaults", "Name": "global", "Config": { "protocol": "http" } }'
for pair in ingress:api ingress:web web:billing; do consul intention create "${pair%:*}" "${pair#*:}" >/dev/null; done

describe() { # SERVICE ADDRESS
  jq -n --arg name "$1" --arg bind "$2" '{ bind: $bind, datacenter: "dc1", service: $name, name: $name }' >"$work/$1.json"
}
describe api 127.0.0.1:9000
describe billing $host:9001
"$binary" demo-service -config-file "$work/billing.json" >"$work/billing.log" 2>&1 &
pids+=($!)
put catalog/register "{ \"Node\": \"outside\", \"Address\": \"$host\", \"Service\": { \"Service\": \"billing\", \"Port\": 9001 } }"

cat >"$work/nomad.hcl" <<END
data_dir = "/var/lib/nomad"
disable_update_check = true
advertise { http = "$host" rpc = "$host" serf = "$host" }
server { enabled = true bootstrap_expect = 1 }
client {
  enabled = true
  network_interface = "lan"
  cni_path = "${CNI_PATH:-/usr/lib/cni}"
  cpu_total_compute = 4000
  options {
    "driver.allowlist" = "raw_exec"
    "fingerprint.denylist" = "env_aws,env_azure,env_digitalocean,env_gce"
  }
}
consul { $nomad_to_agent }
plugin "raw_exec" { config { enabled = true } }
END
nomad agent -config "$work/nomad.hcl" >"$work/nomad.log" 2>&1 &
pids+=($!)
is_ready() { nomad node status | grep -q ready; }
await "Nomad has a node" is_ready
if [ "$scheme" = https ]; then
  port=$(nomad node status -self -json | jq -r '.Attributes["consul.grpc"]')
  [ "$port" = 8503 ] || fail "Nomad uses the port $port for gRPC, and not ports.grpc_tls"
fi

# Envoy runs without Docker, in the directory to which Nomad's path of the agent's socket is relative.
# The local service of web is its own upstream, so its requests go on to the terminating gateway.
proxy="sidecar_task {
  driver = \"raw_exec\"
  config {
    command = \"$envoy\"
    work_dir = \"\${NOMAD_ALLOC_DIR}/..\"
    args = [\"-c\", \"\${NOMAD_SECRETS_DIR}/envoy_bootstrap.json\", \"--concurrency\", \"1\", \"--disable-hot-restart\"]
  }
}"
cat >"$work/job.hcl" <<END
job "shop" {
  group "api" {
    network { mode = "bridge" }
    service {
      name = "api"
      port = 9000
      connect {
        sidecar_service {}
        $proxy
      }
      check {
        type = "http"
        path = "/"
        expose = true
        interval = "10s"
        timeout = "5s"
      }
    }
    task "api" {
      driver = "raw_exec"
      config {
        command = "$binary"
        args = ["demo-service", "-config-file", "$work/api.json"]
      }
    }
  }
  group "web" {
    network { mode = "bridge" }
    service {
      name = "web"
      port = 9191
      connect {
        sidecar_service {
          proxy {
            upstreams {
              destination_name = "billing"
              local_bind_port = 9191
            }
          }
        }
        $proxy
      }
    }
    task "web" {
      driver = "raw_exec"
      config {
        command = "sleep"
        args = ["infinity"]
      }
    }
  }
  group "ingress" {
    network {
      mode = "bridge"
      port "http" { static = 8080 }
    }
    service {
      name = "ingress"
      port = "http"
      connect {
        gateway {
          ingress {
            $ingress_tls
            listener {
              port = 8080
              protocol = "http"
              service { name = "*" }
            }
          }
        }
        $proxy
      }
    }
  }
  group "terminating" {
    network { mode = "bridge" }
    service {
      name = "terminating"
      connect {
        gateway {
          terminating {
            service { name = "billing" }
          }
        }
        $proxy
      }
    }
  }
}
END
nomad job run -detach "$work/job.hcl" >"$work/job.log" 2>&1

answers() { # SERVICE ANSWERING [OPTION]...
  curl -fsS -m 10 --insecure -H "Host: $1.ingress.consul" "${@:3}" "$scheme://$host:8080/" | grep -q "$2"
}
has_started() { nomad job allocs -json shop | jq -e 'length == 4 and all(.ClientStatus == "running")'; }
await "the job has started" has_started
for log in /var/lib/nomad/alloc/*/alloc/logs/connect-*.stderr.0; do ln -s "$log" "$work/${log##*/}.log"; done
await "api answers through the ingress gateway" answers api api
await "billing answers through web and the terminating gateway" answers web billing
expect "$host " @127.0.0.1 api.ingress.consul

stop_job() {
  nomad job stop -detach shop >/dev/null
  await "the job has stopped" has_stopped
}
has_stopped() { nomad job allocs -json shop | jq -e 'all(.ClientStatus == "complete")'; }
if [ "$scheme" = https ]; then
  if answers api api --tls-max 1.2 2>/dev/null; then fail "the ingress gateway ignores tls_min_version"; fi
  stop_job
  echo "nomad: uses ports.grpc_tls, and runs an ingress gateway with TLS settings"
  exit
fi

# Nomad compares its registrations with those of the agent every 30 seconds.
requests=0
send_for() { # SECONDS WHEN
  local end=$((SECONDS + $1))
  while [ $SECONDS -lt $end ]; do
    if ! answers api api || ! answers web billing; then
      echo "$0: a request failed $2, after $requests good ones" >&2
      exit 1
    fi
    requests=$((requests + 2))
    sleep 0.1
  done
}
send_for 65 "before the first restart"
for signal in TERM KILL TERM; do
  kill -$signal "${pid_of[client]}"
  # Otherwise the shell reports the killed process.
  if [ $signal = KILL ]; then wait "${pid_of[client]}" 2>/dev/null || true; fi
  send_for 4 "while the agent was stopped with SIG$signal"
  wait "${pid_of[client]}" 2>/dev/null || true
  start_client
  send_for 35 "after the agent was stopped with SIG$signal and started again"
done

# Envoy would also pass all of this with the configuration from before the restarts.
consul intention delete web billing >/dev/null
is_denied() { [ "$(curl -s -m 10 -o /dev/null -w '%{http_code}' -H 'Host: web.ingress.consul' "http://$host:8080/")" = 403 ]; }
await "the terminating gateway follows the restarted agent" is_denied
stop_job
echo "nomad: $requests requests through sidecars and gateways, and none failed during three restarts of the agent"
