# shellcheck shell=bash
# Functions for programs of this or another architecture. A machine is an architecture as `uname -m` calls it.

machine_of() { # BINARY
  case $(LC_ALL=C readelf --file-header "$1") in
    *X86-64*) echo x86_64 ;;
    *AArch64*) echo aarch64 ;;
    *)
      echo "$0: $1 is not a program for x86_64 or aarch64" >&2
      return 1
      ;;
  esac
}

# Prints the name that Debian and Docker use.
architecture_of() { # MACHINE
  case $1 in
    x86_64) echo amd64 ;;
    aarch64) echo arm64 ;;
  esac
}

require() { # PROGRAM PACKAGE
  command -v "$1" >/dev/null && return
  echo "$0: $1 is missing: install the package $2" >&2
  return 1
}

# Prints the command that runs programs of a machine here, or nothing if they run directly.
emulator_for() { # MACHINE
  [ "$1" != "$(uname -m)" ] || return 0
  require "qemu-$1" qemu-user && echo "qemu-$1"
}
