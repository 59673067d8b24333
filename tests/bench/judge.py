#!/usr/bin/env python3
"""Lets the judge simulate a day, and reports the percentage of the requests that each policy serves.

    tests/bench/judge.py SEED

The simulation is a test, so it runs the code of the checkout instead of a binary. Its results do not depend on the
machine.
"""

import re
import subprocess
import sys

from harness.results import Results, report
from harness.settings import ROOT

# tests/src/judge/verdict.rs prints these lines.
SERVED = re.compile(r"^(\w+): served ([\d.]+) % \(simplest ([\d.]+) %, best ([\d.]+) %\)", re.M)
RULES = ("candidate", "simplest", "best")


def main() -> None:
    command = ["make", "seed", "TEST=callers_are_never_worse_off", f"SEED={sys.argv[1]}"]
    day = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True)
    if day.returncode:
        sys.exit(f"{day.stdout}\n`{' '.join(command)}` failed")

    results = {rule: Results() for rule in RULES}
    for policy, *percentages in SERVED.findall(day.stdout):
        for rule, percentage in zip(RULES, percentages, strict=True):
            results[rule].add(policy, float(percentage), "%")
    report({rule: [it.json()] for rule, it in results.items()}, {})


if __name__ == "__main__":
    main()
