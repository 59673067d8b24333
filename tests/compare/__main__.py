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

from . import addresses, cases, commands, configurations, endpoints
from .federation import CANDIDATE, CONSUL, Federation
from .known import KnownDifferences
from .outcome import Case, Difference, Outcome, differences

# By system and case. The candidate is the first.
Outcomes = dict[Federation, dict[str, Outcome]]


def main() -> int:
    parser = argparse.ArgumentParser(prog="compare", description=__doc__)
    parser.add_argument("binary", type=Path, help="Test this binary")
    parser.add_argument("releases", type=Path, nargs="*", help="Compare with these binaries, too")
    parser.add_argument(
        "--only", default="", metavar="REGEX", help="Run only the endpoints and parts whose names match"
    )
    parser.add_argument("--verbose", action="store_true", help="Also print the differences that are listed")
    options = parser.parse_args()
    known = KnownDifferences()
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
        names = [*endpoints.ALL, configurations.NAME, addresses.NAME, commands.NAME]
        for name in filter(re.compile(options.only).search, names):
            generated = generate(name, federations)
            outcomes = run(generated, federations)
            if name == configurations.NAME:
                starts = [
                    case for it in federations if it.is_release for case in configurations.starts(it, outcomes[it])
                ]
                generated += starts
                outcomes = {it: outcomes[it] | of_starts for it, of_starts in run(starts, federations).items()}
            count += len(generated)
            accepted = sum(outcome.is_accepted for outcome in outcomes[federations[0]].values())
            print(f"{name}: {len(generated)} cases, {accepted} accepted", flush=True)
            for difference in compare(outcomes):
                reason = known.reason(difference)
                unlisted += reason is None
                if reason is None or options.verbose:
                    print(f"  {difference}" + (f"  [{reason}]" if reason else ""), flush=True)

    unused = [] if options.only or not options.releases else known.unused()
    for text in unused:
        print(f"this difference is listed, but has not occurred; remove it: {text}")
    print(f"{count} cases, {unlisted} unlisted differences from {', '.join(list(binaries)[1:])}")
    if unlisted:
        print("Correct them. Only a wrong result of a release belongs into tests/compare/known.toml.")
    return 1 if unlisted or unused else 0


def generate(name: str, federations: Sequence[Federation]) -> list[Case]:
    with ThreadPoolExecutor() as pool:
        if name == addresses.NAME:
            list(pool.map(addresses.prepare, federations))
            return addresses.cases()
        if name == commands.NAME:
            list(pool.map(commands.prepare, [it for it in federations if it.name != CONSUL]))
            return commands.cases()
        if name == configurations.NAME:
            return configurations.validations()
        endpoint = endpoints.ALL[name]
        releases = [federation for federation in federations if federation.is_release]
        largest = pool.map(lambda release: cases.largest(endpoint, release), releases)
        return [*cases.generate(endpoint), *(case for found in largest for case in found)]


def run(generated: Sequence[Case], federations: Sequence[Federation]) -> Outcomes:
    def run_in(federation: Federation) -> dict[str, Outcome]:
        return {case.name: case.run(federation) for case in generated if case.applies_to(federation.name)}

    with ThreadPoolExecutor() as pool:
        return dict(zip(federations, pool.map(run_in, federations), strict=True))


def compare(outcomes: Outcomes) -> list[Difference]:
    (_, ours), *others = outcomes.items()
    return [
        difference
        for federation, of_other in others
        for name, theirs in of_other.items()
        if theirs.is_accepted or not federation.is_release
        for difference in differences(federation.name, name, theirs, ours[name])
    ]


if __name__ == "__main__":
    sys.exit(main())
