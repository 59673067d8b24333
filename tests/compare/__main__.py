"""Compares a binary with Consul. `make compare` calls it."""

import argparse
import re
import sys
import tempfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from harness.network import Namespace
from harness.systems import Consul

from . import addresses, cases, endpoints
from .federation import CANDIDATE, CONSUL, Federation
from .known import KnownDifferences
from .outcome import Case, Outcome, differences


def main() -> int:
    parser = argparse.ArgumentParser(prog="compare", description=__doc__)
    parser.add_argument("binary", type=Path, help="Test this binary")
    parser.add_argument(
        "--only", default="", metavar="REGEX", help="Run only the endpoints and parts whose names match"
    )
    parser.add_argument("--verbose", action="store_true", help="Also print the differences that are listed")
    options = parser.parse_args()
    known = KnownDifferences()
    endpoints.check_complete()
    binaries = {CANDIDATE: options.binary, CONSUL: Consul.binary}

    Namespace()
    count = unlisted = 0
    with tempfile.TemporaryDirectory(prefix="compare-") as directory, ExitStack() as stack:
        federations = [
            stack.enter_context(Federation(name, binary.resolve(), Path(directory, name), number))
            for number, (name, binary) in enumerate(binaries.items(), 1)
        ]
        with ThreadPoolExecutor() as pool:
            list(pool.map(endpoints.prepare, federations))
        for name in filter(re.compile(options.only).search, [*endpoints.ALL, addresses.NAME]):
            generated = generate(name, federations)
            ours, theirs = run(generated, federations)
            count += len(generated)
            accepted = sum(outcome.is_accepted for outcome in ours.values())
            print(f"{name}: {len(generated)} cases, {accepted} accepted", flush=True)
            for case, outcome in ours.items():
                for difference in differences(case, theirs[case], outcome):
                    reason = known.reason(difference)
                    unlisted += reason is None
                    if reason is None or options.verbose:
                        print(f"  {difference}" + (f"  [{reason}]" if reason else ""), flush=True)

    unused = [] if options.only else known.unused()
    for text in unused:
        print(f"this difference is listed, but has not occurred; remove it: {text}")
    print(f"{count} cases, {unlisted} unlisted differences from Consul")
    if unlisted:
        print("Correct them, or list them in tests/compare/consul.toml and in the manual.")
    return 1 if unlisted or unused else 0


def generate(name: str, federations: Sequence[Federation]) -> list[Case]:
    if name != addresses.NAME:
        return cases.generate(endpoints.ALL[name])
    with ThreadPoolExecutor() as pool:
        list(pool.map(addresses.prepare, federations))
    return addresses.cases()


def run(generated: Sequence[Case], federations: Sequence[Federation]) -> list[dict[str, Outcome]]:
    """Returns the outcomes of each federation, by case."""
    with ThreadPoolExecutor() as pool:
        return list(pool.map(lambda federation: {case.name: case.run(federation) for case in generated}, federations))


if __name__ == "__main__":
    sys.exit(main())
