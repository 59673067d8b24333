#!/usr/bin/env bash
# Restores a snapshot of Consul in Causeway, and one of Causeway in Consul. Takes half a minute.
#
#   tests/clients/consul_snapshot.sh [BINARY]       default: target/debug/causeway
#
# CONSUL is the path of Consul's program. Default: where tests/bench/get_peers.sh unpacks it.
set -euo pipefail
cd "$(dirname "$0")/../.."

binary=$(realpath "${1:-target/debug/causeway}")
consul=${CONSUL:-${PEERS:-$PWD/target/peers}/consul/usr/bin/consul}
[ -x "$consul" ] || {
  echo "$0: $consul is missing: run tests/bench/get_peers.sh consul, or set CONSUL" >&2
  exit 2
}
programs="curl jq openssl"
# shellcheck source=tests/clients/common.sh
source tests/clients/common.sh

first=$net.1 middle=$net.2 last=$net.3
token=$(cat /proc/sys/kernel/random/uuid)
node_id=$(cat /proc/sys/kernel/random/uuid)
jq -n --arg token "$token" '{ primary_datacenter: "dc1", connect: { enabled: true }, acl: { enabled: true,
  default_policy: "deny", tokens: { master: $token, agent: $token } } }' >"$work/consul.json"
jq -n --arg token "$token" '{ primary_datacenter: "dc1", acl: { enabled: true, default_policy: "deny",
  tokens: { initial_management: $token, agent: $token } } }' >"$work/causeway.json"
start_consul() { # NAME ADDRESS: all with the same node, so that its sessions remain
  "$consul" agent -server -bootstrap-expect 1 -node server -node-id "$node_id" -bind "$2" -client "$2" \
    -data-dir "$work/$1" -config-file "$work/consul.json" >"$work/$1.log" 2>&1 &
  pids+=($!)
}
call() { # ADDRESS METHOD PATH [BODY]
  curl -fsS -H "X-Consul-Token: $token" -X "$2" "http://$1:8500/v1/$3" ${4:+-d "$4"}
}
start_consul first "$first"
start server "$middle" dc1 -server -bootstrap-expect 1 -node-id "$node_id" -config-file "$work/causeway.json"
start_consul last "$last"
for address in $first $middle $last; do await "$address has a leader" call "$address" PUT kv/ready; done

# All kinds of records, in Consul.
put() { call "$first" PUT "$@" >>"$work/records.log"; }
created() { call "$first" "$@" | jq -r .ID; }
put "kv/config/color?flags=18446744073709551615" blue
put kv/ключ "значение"
head -c 300 /dev/urandom >"$work/random"
curl -fsS -H "X-Consul-Token: $token" -T "$work/random" "http://$first:8500/v1/kv/binary" >>"$work/records.log"
put catalog/register '{ "Node": "ext", "Address": "10.9.9.9", "NodeMeta": { "external-node": "true" },
  "Service": { "ID": "db1", "Service": "db", "Port": 5432, "Tags": ["v1"], "Meta": { "a": "b" },
    "Weights": { "Passing": 5, "Warning": 2 }, "TaggedAddresses": { "wan": { "Address": "1.2.3.5", "Port": 9 } } },
  "Checks": [{ "Name": "tcp", "CheckID": "db:tcp", "ServiceID": "db1", "Status": "passing", "Output": "ok",
      "Definition": { "TCP": "10.9.9.9:5432", "Interval": "10s", "Timeout": "3s" } },
    { "Name": "http", "CheckID": "up", "Status": "warning",
      "Definition": { "HTTP": "http://10.9.9.9", "Header": { "X": ["a", "b"] }, "Interval": "5s" } }] }'
session=$(created PUT session/create '{ "Name": "ttl", "LockDelay": "5s", "TTL": "1h", "Behavior": "delete" }')
put "kv/lock/ttl?acquire=$session&flags=7" holder
session=$(created PUT session/create '{ "Name": "check", "Node": "ext", "NodeChecks": ["up"] }')
put "kv/lock/check?acquire=$session" holder
created POST query '{ "Name": "near", "Service": { "Service": "db", "OnlyPassing": true, "Tags": ["a", "!b"],
  "Failover": { "NearestN": 2, "Datacenters": ["dc2"] } }, "DNS": { "TTL": "10s" } }' >>"$work/records.log"
created POST query "{ \"Session\": \"$session\", \"Token\": \"$token\", \"Service\": { \"Service\": \"db\" } }" >>"$work/records.log"
put config '{ "Kind": "proxy-defaults", "Name": "global", "MeshGateway": { "Mode": "local" },
  "Config": { "protocol": "http", "limit": 5, "part": 1.5, "Interval": "5s", "nested": { "a": ["x"] } } }'
put config '{ "Kind": "service-defaults", "Name": "db", "Protocol": "http", "Expose": { "Checks": true } }'
put config '{ "Kind": "service-defaults", "Name": "web", "Protocol": "http" }'
put config '{ "Kind": "service-resolver", "Name": "db", "DefaultSubset": "v1", "ConnectTimeout": "7s",
  "Subsets": { "v1": { "Filter": "Service.Meta.a == b" } }, "Failover": { "*": { "Datacenters": ["dc2", "dc3"] } } }'
put config '{ "Kind": "service-router", "Name": "web", "Routes": [{ "Match": { "HTTP": { "PathPrefix": "/a" } },
  "Destination": { "Service": "db", "RequestTimeout": "5s", "NumRetries": 3 } }] }'
put config '{ "Kind": "service-splitter", "Name": "db", "Splits": [{ "Weight": 90.5, "ServiceSubset": "v1" },
  { "Weight": 9.5, "Service": "web" }] }'
put config '{ "Kind": "ingress-gateway", "Name": "in", "Listeners": [{ "Port": 8080, "Protocol": "http",
  "Services": [{ "Name": "web", "Hosts": ["a.example"] }] }] }'
put config '{ "Kind": "terminating-gateway", "Name": "out", "Services": [{ "Name": "db", "CAFile": "/ca" }] }'
created POST connect/intentions '{ "SourceName": "web", "DestinationName": "db", "SourceType": "consul",
  "Action": "allow", "Description": "d", "Meta": { "k": "v" } }' >>"$work/records.log"
created POST connect/intentions '{ "SourceName": "*", "DestinationName": "db", "SourceType": "consul",
  "Action": "deny" }' >>"$work/records.log"
put acl/policy '{ "Name": "config", "Description": "p", "Datacenters": ["dc1"],
  "Rules": "key_prefix \"config/\" { policy = \"read\" }" }'
put acl/role '{ "Name": "reader", "Policies": [{ "Name": "config" }], "ServiceIdentities": [{ "ServiceName": "web" }],
  "NodeIdentities": [{ "NodeName": "n", "Datacenter": "dc1" }] }'
reader=$(call "$first" PUT acl/token '{ "Description": "reader", "Roles": [{ "Name": "reader" }] }' | jq -r .SecretID)
put acl/token '{ "Local": true, "ServiceIdentities": [{ "ServiceName": "web" }], "ExpirationTTL": "5h" }'
put acl/token/00000000-0000-0000-0000-000000000002 '{ "Policies": [{ "Name": "config" }] }'
key=$(openssl genpkey -quiet -algorithm RSA 2>/dev/null | openssl pkey -pubout)
put acl/auth-method "$(jq -n --arg key "$key" '{ Name: "jwt1", Type: "jwt", MaxTokenTTL: "5m",
  Config: { JWTValidationPubKeys: [$key], ClaimMappings: { sub: "name" } } }')"
# shellcheck disable=SC2016 # A variable of the auth method.
put acl/binding-rule '{ "AuthMethod": "jwt1", "BindType": "service", "BindName": "s-${value.name}",
  "Selector": "value.name==a" }'
put operator/autopilot/configuration '{ "LastContactThreshold": "300ms", "MaxTrailingLogs": 333, "ServerStabilizationTime": "12s" }'

# Prints everything that the API shows, except for indexes, hashes and empty values.
describe() { # ADDRESS
  local path id
  {
    for path in kv/?recurse catalog/node/ext health/node/ext session/list query acl/roles acl/binding-rules \
      acl/auth-method/jwt1 operator/autopilot/configuration config/{proxy-defaults,service-defaults,service-resolver} \
      config/{service-router,service-splitter,ingress-gateway,terminating-gateway}; do
      call "$1" GET "$path"
    done
    for id in $(call "$1" GET acl/tokens | jq -r '.[].AccessorID' | sort); do call "$1" GET "acl/token/$id"; done
    for id in $(call "$1" GET acl/policies | jq -r '.[] | select(.ID | startswith("0000") | not).ID' | sort); do
      call "$1" GET "acl/policy/$id"
    done
  } | jq -S 'def filled: . != null and . != "" and . != false and . != 0 and . != [] and . != {};
    walk(if type == "object" then del(.CreateIndex, .ModifyIndex, .Hash, .CreateTime, .LockedKeys, .LockFence, .Namespace)
      | with_entries(select(.value | filled)) elif type == "string" then sub("(?<second>T..:..:..)[.][0-9]+Z$"; "\(.second)Z")
      else . end) | if type == "array" then sort_by(.ID // .Key // .Name) else . end'
}
compare() { # ADDRESS
  describe "$1" >"$work/$1.json"
  diff -u "$work/$first.json" "$work/$1.json" || {
    echo "$0: $1 has other records than $first" >&2
    exit 1
  }
}

describe "$first" >"$work/$first.json"
export CONSUL_HTTP_TOKEN=$token
"$consul" snapshot save -http-addr="http://$first:8500" "$work/consul.snap"
"$binary" snapshot restore -http-addr="http://$middle:8500" "$work/consul.snap"
compare "$middle"
intentions() { # ADDRESS
  call "$1" GET connect/intentions | jq -S '[.[] | { ID, SourceName, DestinationName, Action, Precedence,
    Description: (.Description // ""), Meta: (.Meta // {}), CreatedAt: .CreatedAt[:19] }]'
}
checks() { # ADDRESS
  diff <(intentions "$first") <(intentions "$1")
  "$consul" intention check -http-addr="http://$1:8500" web db >>"$work/records.log"
  [ "$("$consul" intention check -http-addr="http://$1:8500" api db)" = Denied ]
}
checks "$middle"
[ "$("$binary" kv get -http-addr="http://$middle:8500" -token="$reader" config/color)" = blue ]

"$binary" snapshot save -http-addr="http://$middle:8500" -format=consul "$work/causeway.snap"
"$consul" snapshot inspect "$work/causeway.snap" >"$work/inspect.log"
"$consul" snapshot restore -http-addr="http://$last:8500" "$work/causeway.snap"
compare "$last"
checks "$last"
echo "restored the snapshots of Consul and Causeway"
