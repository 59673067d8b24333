"""The command line of the scripts that use the harness. It runs scenarios with each system, and reports the results."""

import argparse
import os
import resource
import shutil
import signal
import sys
import tempfile
import traceback
from collections.abc import Callable
from pathlib import Path

from . import failures, scenarios, systems
from .federation import Federation
from .results import Meter, Results, Run, report
from .settings import sized

# In the order in which they run.
SCENARIOS: dict[str, Callable[[Federation], None]] = {
    scenario.__name__: scenario
    for scenario in (
        scenarios.idle,
        scenarios.kv_put,
        scenarios.kv_get,
        scenarios.cross_dc,
        scenarios.watch,
        scenarios.register,
        scenarios.health,
        scenarios.name_service,
        scenarios.many_names,
        failures.leader_kill,
        failures.dc_loss,
        failures.dc_freeze,
    )
}
# Scenarios that run only if --only names them.
EXTRA = {"dc_loss", "dc_freeze"}


def main() -> None:
    # Run the `finally` clauses, which remove the data directories.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    # The scenarios with 1,000 connections need more than the usual limit of 1,024 files.
    files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))

    options = _parse_arguments()
    chosen = {system.name: system for system in map(systems.load, options.system or ["consul"])}
    names = [name for name in SCENARIOS if name in (options.only or SCENARIOS.keys() - EXTRA)]
    versions = {name: system.version() for name, system in chosen.items()}
    runs: dict[str, list[Run]] = {name: [] for name in chosen}
    for number in range(options.runs):
        for name, system in chosen.items():
            print(f"== {name}, run {number + 1} of {options.runs}", flush=True)
            runs[name].append(_run(system, names, options))
    report(runs, versions, options.out)


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="Measure a federation of two datacenters on this machine.")
    add = parser.add_argument
    add("--system", action="append", help=f"Measure this system: {', '.join(systems.SYSTEMS)} or FILE.py:Class")
    add("--only", action="append", choices=SCENARIOS, metavar="NAME", help="Run this scenario: %(choices)s")
    add("--load", action="append", default=[], metavar="NAME", help="Run only this load test of the scenarios")
    add("--runs", type=int, default=1, help="Repeat everything, and report medians")
    add("--seconds", type=int, default=sized(2, 1), help="Run each load test for this long")
    add("--patience", type=int, default=sized(60, 0), help="Wait at most this many seconds per run for a quiet machine")
    add("--net", default="127.0", help="Use loopback addresses that start with these two numbers")
    add("--root", default=tempfile.gettempdir(), help="Put the data directories here; it should be a real disk")
    add("--keep", action="store_true", help="Keep the data directories and logs")
    add("--out", type=Path, help="Write the results to this file as JSON")
    return parser.parse_args()


def _run(system: systems.System, names: list[str], options: argparse.Namespace) -> Run:
    results = Results()
    root = Path(tempfile.mkdtemp(prefix=f"bench-{system.name}-", dir=options.root)).resolve()
    federation = Federation(system, root, options.net, Meter(results, options.seconds, options.patience), options.load)
    try:
        federation.start()
        for name in names:
            print(f"{name}  (load {os.getloadavg()[0]:.1f})", flush=True)
            try:
                SCENARIOS[name](federation)
            except Exception as error:
                traceback.print_exc()
                results.failures.append(f"{name}: {type(error).__name__}: {error}")
    finally:
        federation.cluster.stop()
        if options.keep:
            print(f"data directories and logs are in {root}")
        else:
            shutil.rmtree(root)
    return results.json()
