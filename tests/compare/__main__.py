"""Compares a binary with releases and with Consul. `make compare` calls it."""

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
from .outcome import Case, Difference, Outcome, differences


def main() -> int:
    parser = argparse.ArgumentParser(prog="compare", description=__doc__)
    parser.add_argument("binary", type=Path, help="Test this binary")
    parser.add_argument("releases", type=Path, nargs="*", help="Compare with these binaries, too")
    parser.add_argument("--only", default="", metavar="REGEX", help="Run only the endpoints whose names match")
    parser.add_argument("--verbose", action="store_true", help="Also print the differences that are listed")
    options = parser.parse_args()
    known = KnownDifferences.read()
    endpoints.check_complete()
    binaries = {CANDIDATE: options.binary, CONSUL: Consul.binary}
    binaries |= {path.name.removeprefix("causeway-"): path for path in options.releases}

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
            count += len(generated)
            print(f"{name}: {len(generated)} cases", flush=True)
            for difference in compare(generated, federations):
                row = known.row_of(difference)
                unlisted += row is None
                if row is None or options.verbose:
                    print(f"  {difference}" + (f"  [{row}]" if row else ""), flush=True)

    unused = [] if options.only or not options.releases else known.unused()
    for pattern in unused:
        print(f"no difference matches this pattern of known.toml; remove it: {pattern}")
    print(f"{count} cases, {unlisted} unlisted differences from {', '.join(list(binaries)[1:])}")
    if unlisted:
        print("Correct them, or give them a row in the manual and an entry in tests/compare/known.toml.")
    return 1 if unlisted or unused else 0


def generate(name: str, federations: Sequence[Federation]) -> list[Case]:
    with ThreadPoolExecutor() as pool:
        if name == addresses.NAME:
            list(pool.map(addresses.prepare, federations))
            return addresses.cases()
        endpoint = endpoints.ALL[name]
        releases = [federation for federation in federations if federation.is_release]
        largest = pool.map(lambda release: cases.largest(endpoint, release), releases)
        return [*cases.generate(endpoint), *(case for found in largest for case in found)]


def compare(generated: Sequence[Case], federations: Sequence[Federation]) -> list[Difference]:
    def run(federation: Federation) -> dict[str, Outcome]:
        return {case.name: case.run(federation) for case in generated if case.applies_to(federation.name)}

    with ThreadPoolExecutor() as pool:
        ours, *others = pool.map(run, federations)
    return [
        difference
        for federation, outcomes in zip(federations[1:], others, strict=True)
        for name, theirs in outcomes.items()
        if theirs.is_accepted or not federation.is_release
        for difference in differences(federation.name, name, theirs, ours[name])
    ]


if __name__ == "__main__":
    sys.exit(main())
