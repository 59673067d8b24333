#!/usr/bin/env bash
# Tests access control with third-party clients: the command line of Consul 1.8.7, py-consul and dig. They use a client
# agent of a datacenter that permits nothing without a token. Takes ten seconds.
#
#   tests/clients/acl.sh [BINARY]       default: target/debug/causeway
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
here=$PWD/tests/clients
programs="curl dig openssl python3"
# shellcheck source=tests/clients/common.sh
source "$here/common.sh"
environment py-consul

echo '{ "acl": { "enabled": true, "default_policy": "deny" } }' >"$work/acl.json"
start server "$net.1" dc1 -server -bootstrap-expect 1 -config-file "$work/acl.json"
start client "$net.2" dc1 -retry-join "$net.1" -config-file "$work/acl.json"
export CONSUL_HTTP_ADDR=$net.2:8500

field() { awk -v name="$1:" '$1 == name { print $2 }'; } # NAME, of a record that a command printed
has_text() { # TEXT COMMAND
  grep -qF -- "$1" "$work/output" || {
    echo "$0: $2: expected '$1', found '$(cat "$work/output")'" >&2
    return 1
  }
}
shows() { # TEXT COMMAND...
  local text=$1
  shift
  "$@" >"$work/output" 2>&1 || {
    echo "$0: failed: $*: $(cat "$work/output")" >&2
    return 1
  }
  has_text "$text" "$*"
}
rejects() { # REASON COMMAND...
  local reason=$1
  shift
  if "$@" >"$work/output" 2>&1; then
    echo "$0: must be rejected, but succeeded: $*" >&2
    return 1
  fi
  has_text "$reason" "$*"
}
has_leader() { curl -fsS "http://$CONSUL_HTTP_ADDR/v1/status/leader" | grep -q :; }
await "the datacenter has a leader" has_leader

CONSUL_HTTP_TOKEN=$("$consul" acl bootstrap | field SecretID)
export CONSUL_HTTP_TOKEN
rejects "ACL bootstrap no longer allowed" "$consul" acl bootstrap

# Policies and roles. An update without -no-merge changes only the given fields.
"$consul" acl policy create -name=keys -description="keys of web" -rules='key_prefix "web/" { policy = "write" }' >/dev/null
echo 'key_prefix "web/" { policy = "write" } key_prefix "shared/" { policy = "read" }' |
  "$consul" acl policy update -name=keys -rules=- >/dev/null
shows "keys of web" "$consul" acl policy read -name=keys
shows "shared/" "$consul" acl policy read -name=keys
rejects 'expected a key' "$consul" acl policy create -name=invalid -rules='key {'
role=$("$consul" acl role create -name=web -policy-name=keys | field ID)
"$consul" acl role update -id="$role" -service-identity=web >/dev/null
shows " - keys" "$consul" acl role read -name=web
shows "web (Datacenters: all)" "$consul" acl role list

# Tokens. Commands accept the first characters of an ID.
token=$("$consul" acl token create -description=first -role-name=web -expires-ttl=1h)
accessor=$(field AccessorID <<<"$token")
secret=$(field SecretID <<<"$token")
"$consul" acl token update -id="${accessor:0:8}" -description=second -node-identity=client:dc1 -merge-roles >/dev/null
shows "second" "$consul" acl token read -self -token="$secret"
shows "$role - web" "$consul" acl token read -self -token="$secret"
clone=$("$consul" acl token clone -id="$accessor" -description=clone)
"$consul" kv put -token="$(field SecretID <<<"$clone")" web/color blue >/dev/null
"$consul" acl token delete -id="$(field AccessorID <<<"$clone")" >/dev/null
rejects "403 (ACL not found)" "$consul" acl token read -self -token="$(field SecretID <<<"$clone")"
shows "$accessor" "$consul" acl token list

# Errors name the token and the missing permission.
lacks="token with AccessorID '$accessor' lacks permission"
rejects "$lacks 'key:write' on \"shared/color\"" "$consul" kv put -token="$secret" shared/color red
rejects "$lacks 'acl:read'" "$consul" acl token list -token="$secret"
rejects "$lacks 'acl:write'" "$consul" acl policy create -name=more -token="$secret"
rejects "$lacks 'service:write' on \"db\"" "$consul" services register -name=db -token="$secret"
echo "consul: bootstrap, policies, roles, tokens and permission errors"

# Requests without a token use the default token of the agent.
"$consul" services register -name=web -address="$net.10" -token="$secret" >/dev/null
await "the service is in the catalog" shows web "$consul" catalog services
anonymous() { env -u CONSUL_HTTP_TOKEN "$consul" "$@"; }
rejects "403" anonymous kv get web/color
expect "" "@$net.2" web.service.consul
for kind in default agent replication; do "$consul" acl set-agent-token "$kind" "$secret" >/dev/null; done
[ "$(anonymous kv get web/color)" = blue ]
await "DNS resolves the service" expect "$net.10 " "@$net.2" web.service.consul
rejects "lacks permission 'agent:write'" anonymous acl set-agent-token default ""
# The recovery token permits changes of the agent.
"$consul" acl set-agent-token master recovery >/dev/null
anonymous acl set-agent-token -token=recovery default "" >/dev/null
rejects "403" anonymous kv get web/color
echo "consul, dig: tokens of the agent"

# Logins with a JWT, which is signed here.
openssl genrsa -out "$work/key.pem" 2048 2>/dev/null
encode() { openssl base64 -A | tr '+/' '-_' | tr -d '='; }
now=$(date +%s)
claims="{ \"iss\": \"tests\", \"iat\": $now, \"exp\": $((now + 600)), \"app\": \"web\" }"
signed=$(printf '{ "alg": "RS256" }' | encode).$(printf '%s' "$claims" | encode)
echo "$signed.$(printf '%s' "$signed" | openssl dgst -sha256 -sign "$work/key.pem" -binary | encode)" >"$work/jwt"
openssl rsa -in "$work/key.pem" -pubout 2>/dev/null | python3 -c 'import json, sys; print(json.dumps({
  "JWTValidationPubKeys": [sys.stdin.read()], "BoundIssuer": "tests", "ClaimMappings": {"app": "app"}}))' >"$work/method.json"

"$consul" acl auth-method create -name=ci -type=jwt -max-token-ttl=10m -config="@$work/method.json" >/dev/null
shows BoundIssuer "$consul" acl auth-method read -name=ci
rule=$("$consul" acl binding-rule create -method=ci -bind-type=role -bind-name=none -selector='value.app == web' | field ID)
# shellcheck disable=SC2016
"$consul" acl binding-rule update -id="$rule" -bind-type=role -bind-name='${value.app}' >/dev/null
shows "$rule" "$consul" acl binding-rule list
login() { anonymous login -method=ci -bearer-token-file="$1" -token-sink-file="$work/token" -meta=job=7; } # FILE
login "$work/jwt"
[ "$(anonymous kv get -token-file="$work/token" web/color)" = blue ]
shows '"job":"7"' "$consul" acl token list
anonymous logout -token-file="$work/token"
rejects "403 (ACL not found)" anonymous acl token read -self -token-file="$work/token"
sed 's/\.[^.]*$/.AAAA/' "$work/jwt" >"$work/forged"
rejects "403" login "$work/forged"
"$consul" acl auth-method delete -name=ci >/dev/null
rejects "not found" "$consul" acl binding-rule read -id="$rule"
echo "consul: login and logout with a JWT"

# Access to the leader's disk permits another bootstrap, which py-consul does.
rejects "reset index" "$consul" acl bootstrap
sed -n 's/.*reset index: \([0-9]*\).*/\1/p' "$work/output" >"$work/server/acl-bootstrap-reset"
env -u CONSUL_HTTP_TOKEN AGENT="$CONSUL_HTTP_ADDR" "$environments/py-consul/bin/python" "$here/acl.py" "$work/method.json" "$work/jwt"
