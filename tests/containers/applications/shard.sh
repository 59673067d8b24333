#!/bin/sh
# A node of a database without a primary. It acknowledges a record once COPIES nodes have it, and lists the records of all
# nodes that it reaches. PEERS names the other nodes.
# shellcheck source=tests/containers/applications/common.sh
. /www/cgi-bin/common

write() {
  store || return
  stored=1
  for peer in $PEERS; do
    if [ "$stored" -lt "$COPIES" ] && request "$peer/cgi-bin/store?$record"; then stored=$((stored + 1)); fi
  done
  [ "$stored" -ge "$COPIES" ]
}

list() {
  {
    store
    for peer in $PEERS; do request "$peer/cgi-bin/store"; done
  } | sort -u
}

if [ -n "$record" ]; then reply write; else reply list; fi
