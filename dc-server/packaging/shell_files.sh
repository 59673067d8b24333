#!/usr/bin/env bash
# Unpacks BusyBox, curl and their libraries from Debian stable: the files that only the image with a shell has.
# No script of a package runs.
#
#   dc-server/packaging/shell_files.sh MACHINE DIRECTORY
set -euo pipefail
# shellcheck source=dc-server/packaging/architecture.sh
. "$(dirname "$0")/architecture.sh"

machine=$1
require mmdebstrap mmdebstrap
emulator=$(emulator_for "$machine")
umask 022
mkdir -p "$2"
cd "$2"

# The list of versions tells users where to find the sources, and which security updates the image has.
# shellcheck disable=SC2016 # The shell of the hook expands it.
list_packages='for deb in "$1"/var/cache/apt/archives/*.deb; do dpkg-deb --show "$deb"; done >"$1/usr/share/doc/packages.txt"'
mmdebstrap --quiet --variant=extract --architectures="$(architecture_of "$machine")" --include=busybox,curl \
  --aptopt='Acquire::Retries "3"' --extract-hook="$list_packages" stable - |
  tar --extract --no-same-owner --exclude=gconv --wildcards ./usr/bin './usr/lib*' ./usr/share/doc
find usr/share/doc -mindepth 2 -type f ! -name copyright -delete
find usr/share/doc -mindepth 2 -xtype l -delete
find usr -type d -empty -delete
# The copyright files refer to these texts.
cp --recursive /usr/share/common-licenses usr/share

for directory in usr/bin usr/lib*; do ln -s "$directory" .; done
libraries=usr/lib/$machine-linux-gnu
commands=$(${emulator:+"$emulator"} "$libraries"/ld-linux-* --library-path "$libraries" usr/bin/busybox --list)
for command in $commands; do ln -s busybox "usr/bin/$command"; done
