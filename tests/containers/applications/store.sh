#!/bin/sh
# A store without replication.
# shellcheck source=tests/containers/applications/common.sh
. /www/cgi-bin/common

reply store
