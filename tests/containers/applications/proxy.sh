#!/bin/sh
# Forwards a request to the first of BACKENDS that answers. Each backend is HOST/PATH.
# shellcheck source=tests/containers/applications/common.sh
. /www/cgi-bin/common

forward() {
  for backend in $BACKENDS; do
    # A backend may itself wait for another container, so it gets more than the default timeout.
    request "$backend?$record" 6 && return
  done
}

reply forward
