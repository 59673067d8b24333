#!/bin/sh
# A wrapper of rustc that links the program `causeway` statically, and leaves everything else as it is. `make containers`
# uses it, because containers have no libraries and building all crates again would take minutes.
case " $* " in
  *" --crate-name causeway "*) exec "$@" -C target-feature=+crt-static ;;
  *) exec "$@" ;;
esac
