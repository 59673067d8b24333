#!/bin/sh
# Accepts a record from the primary, unless this standby has been promoted.
# shellcheck source=tests/containers/applications/common.sh
. /www/cgi-bin/common

accept() { [ ! -e /tmp/promoted ] && store; }

reply accept
