#!/bin/sh
# Runs beside the standby, and promotes it when the primary stops answering. Like Redis Sentinel, it demotes the former primary
# only some time after that primary is reachable again. A drill that lists the records too early misses what is lost then.
# shellcheck source=tests/containers/applications/common.sh
. /www/cgi-bin/common

is_reachable() { request primary/ >/dev/null; }

until is_reachable; do sleep 1; done
while is_reachable || is_reachable; do sleep 1; done
touch /tmp/promoted
until is_reachable; do sleep 1; done
sleep 12
until request primary/cgi-bin/demote; do sleep 1; done
