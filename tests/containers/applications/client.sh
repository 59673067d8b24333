#!/bin/sh
# Looks up the address of a healthy instance among INSTANCES, and calls that address.
# With CACHE=forever, the client keeps the first address. With CACHE=until-error, it looks up a new address after an error.
# shellcheck source=tests/containers/applications/common.sh
. /www/cgi-bin/common

look_up() {
  for instance in $INSTANCES; do
    request "$instance/address" && return
  done
}

call() {
  address=$(cat /tmp/address 2>/dev/null)
  if [ -z "$address" ]; then
    address=$(look_up) || return
    echo "$address" >/tmp/address
  fi
  request "$address/" && return
  [ "$CACHE" = forever ] || rm -f /tmp/address
  return 1
}

reply call
