#!/bin/sh
# Serves clients once this standby has been promoted.
# shellcheck source=tests/containers/applications/common.sh
. /www/cgi-bin/common

serve() { [ -e /tmp/promoted ] && store; }

reply serve
