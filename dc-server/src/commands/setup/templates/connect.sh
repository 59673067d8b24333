# shellcheck shell=sh
# Written by `causeway setup render`, which keeps your edits. Load it with `. ./connect.sh`: the commands of
# your shell then use the management token, and go to the first server that works.

causeway_connect() {
  if [ ! -r secrets/management.token ] || [ ! -r bundles/.machines ]; then
    echo "cannot read secrets/ or bundles/: change to the directory of connect.sh, and run causeway setup render" >&2
    return 1
  fi
  unset CONSUL_HTTP_TOKEN_FILE
  CONSUL_HTTP_TOKEN=$(tr -d '\r' <secrets/management.token)
  export CONSUL_HTTP_TOKEN CONSUL_HTTP_ADDR CONSUL_CACERT="$PWD/secrets/ca.pem"

  # shellcheck disable=SC2013 # Each line is one word.
  for CONSUL_HTTP_ADDR in $(awk '$3 == "server" { print "https://" $5 }' bundles/.machines); do
    if timeout 3 causeway operator raft list-peers >/dev/null 2>&1; then
      echo "Commands go to $CONSUL_HTTP_ADDR"
      return 0
    fi
  done
  echo "no server has a leader and accepts the token: 'causeway operator raft list-peers' shows why" >&2
  return 1
}

causeway_connect
