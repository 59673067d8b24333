#!/bin/sh
# Makes this primary refuse all further requests, so the records that only it has are lost.
# shellcheck source=tests/containers/applications/common.sh
. /www/cgi-bin/common

reply touch /tmp/demoted
