"""Paths and sizes that the environment sets."""

import os
import platform
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")

ROOT = Path(__file__).resolve().parents[2]
# Where `make release` puts the binary.
RELEASE = ROOT / f"target/static/{platform.machine()}-unknown-linux-gnu/release/causeway"
PEERS = Path(os.environ.get("PEERS") or ROOT / "target/peers").resolve()
# The commands that tests/bench/get_peers.sh provides.
PROGRAMS = PEERS / "bin"
QUICK = bool(os.environ.get("BENCH_QUICK"))


def sized(full: T, quick: T) -> T:
    """Returns a size or a duration: `quick` in a smoke test (`run.py --quick`), otherwise `full`."""
    return quick if QUICK else full
