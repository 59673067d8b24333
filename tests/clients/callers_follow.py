#!/usr/bin/env python3
"""Runs the code blocks of docs/failover/make-callers-follow.md through a drain, a return, a practice and a loss.

Each caller also runs with its default settings. The test checks that the recipes follow in time, and that Causeway
names exactly the callers that stay connected. It prints the table of the page. Meanwhile, the recipes also run with
large and with slow responses, each in a network of its own. Needs root and `tests/tools/install.sh recipes`, and takes
five to six minutes.
"""

import argparse
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from recipes.callers import Caller, Move, start_callers
from recipes.datacenters import Datacenters
from recipes.health_api import check_failed_instances
from recipes.machines import isolate
from recipes.page import DEFAULTS, LOSS_SECONDS_MAX, RECIPES, format_table, read_blocks, write_table
from recipes.versions import NEWEST, OLDEST
from recipes.workloads import Workload

# The limits that the page promises.
SECONDS_MAX = {"gradual drain": 60, "drain": 60, "return": 60, "loss": LOSS_SECONDS_MAX}
COLUMNS = ("drain", "return", "loss")
# A caller that has not moved after this time counts as one that never moves.
OBSERVED_SECONDS = 60
# A recipe needs up to 15 s to close its old connections, and a caller is reported for about 15 s more.
PRACTICE_SECONDS = 50
# With its defaults, this caller moves its requests, but leaves the old connection open.
KEEPS_IDLE_CONNECTION = "Java HttpClient"

GRADUAL_DRAIN = "federation drain -over=30s -expires=1h dc1"
DRAIN = "federation drain -now -expires=1h dc1"
WAIT_FOR_CALLERS = "federation drain -wait -callers dc1"
RETURN = "federation return -now dc1"

WORKLOADS = {"large": Workload.run_large, "slow": Workload.run_slow}


class Scenario:
    def __init__(self, datacenters: Datacenters) -> None:
        self.datacenters = datacenters
        self.recipes: list[Caller] = []
        self.defaults: list[Caller] = []
        self.moves: dict[str, dict[Caller, Move]] = {}
        self.failures: list[str] = []

    @property
    def callers(self) -> list[Caller]:
        return self.defaults + self.recipes

    def run(self) -> None:
        slow = self.start_workload("slow")
        self.datacenters.start()
        self.recipes = start_callers(self.datacenters, RECIPES, OLDEST, "oldest", "10.2.1")
        self.recipes += start_callers(self.datacenters, RECIPES, NEWEST, "newest", "10.2.2")
        self.drain_only_recipes()

        self.defaults = start_callers(self.datacenters, DEFAULTS, OLDEST, "default", "10.2.3")
        self.drain_and_return()
        # This workload has the short timeouts of the recipes, so it runs while no other program starts.
        large = self.start_workload("large")
        self.practise()
        self.failures += [f"a workload failed: {workload.args!r}" for workload in (slow, large) if workload.wait()]

        self.await_callers_in_dc1()
        self.measure("loss", self.datacenters.machines["dc1"].drop_all_packets, "dc3")
        self.failures += check_failed_instances(self.datacenters, "dc3")

    def start_workload(self, name: str) -> subprocess.Popen[bytes]:
        return subprocess.Popen([sys.executable, "-B", __file__, str(self.datacenters.binary), "--only", name])

    def drain_only_recipes(self) -> None:
        """Drains in steps, so that the answers alternate between the datacenters for a while."""
        self.await_callers_in_dc1()
        self.measure("gradual drain", lambda: self.datacenters.run(GRADUAL_DRAIN), "dc3")
        self.datacenters.run(WAIT_FOR_CALLERS)
        self.check_named("drain with only the recipes", self.datacenters.drain_status("dc1"))
        self.datacenters.run(RETURN)
        self.datacenters.await_lookups("dc1")

    def drain_and_return(self) -> None:
        self.await_callers_in_dc1()
        self.measure("drain", lambda: self.datacenters.run(DRAIN), "dc3")
        self.check_named("drain", self.datacenters.drain_status("dc1"))

        waiting = self.datacenters.spawn(WAIT_FOR_CALLERS)
        time.sleep(3)
        if waiting.poll() is not None:
            self.failures.append(f"{WAIT_FOR_CALLERS} exited with {waiting.returncode} although callers remain")
        waiting.kill()

        self.measure("return", lambda: self.datacenters.run(RETURN), "dc1")

    def practise(self) -> None:
        result = self.datacenters.practise("dc1", PRACTICE_SECONDS)
        if result["Outcome"] != "passed":
            self.failures.append(f"the practice did not pass: {result}")
        self.check_named("practice", result)
        self.datacenters.run(RETURN)

    def observe(self, dc: str, began: float) -> dict[Caller, Move]:
        """Waits until all callers use `dc`, but at most for OBSERVED_SECONDS."""
        while True:
            time.sleep(1)
            moves = {caller: caller.measure_move(dc, began) for caller in self.callers}
            if all(move.seconds is not None for move in moves.values()) or time.time() > began + OBSERVED_SECONDS:
                return moves

    def await_callers_in_dc1(self) -> None:
        for caller, move in self.observe("dc1", time.time()).items():
            assert move.seconds is not None, f"{caller.machine.name} does not use dc1; last error: {move.errors[-1:]}"

    def measure(self, event: str, cause: Callable[[], None], dc: str) -> None:
        """Causes an event, and checks that the recipes follow to `dc` within its limit."""
        print(f"{event}: measuring")
        began = time.time()
        cause()
        self.moves[event] = self.observe(dc, began)

        for caller in self.recipes:
            move = self.moves[event][caller]
            if move.seconds is None or move.seconds > SECONDS_MAX[event]:
                self.failures.append(f"{event}: {caller.machine.name} did not follow within {SECONDS_MAX[event]} s")
            if move.errors and event != "loss":
                self.failures.append(f"{event}: requests of {caller.machine.name} failed: {move.errors}")

    def stayed_during_drain(self, caller: Caller) -> bool:
        return self.moves["drain"][caller].seconds is None

    def check_named(self, event: str, status: dict[str, Any]) -> None:
        """Checks that a drain or a practice names the callers that stay connected to dc1, and no others."""
        expected = {
            (caller.machine.address, caller.machine.name if caller.is_proxy else "")
            for caller in self.defaults
            if self.stayed_during_drain(caller) or caller.heading == KEEPS_IDLE_CONNECTION
        }
        report = status["Callers"]
        named = {(seen["Address"], seen["Node"]) for seen in report["Seen"]}
        print(f"{event}: names {len(named)} of {len(self.callers)} callers")
        if named != expected:
            self.failures.append(f"{event}: missing {sorted(expected - named)}, unexpected {sorted(named - expected)}")
        if report.get("Unknown"):
            self.failures.append(f"{event}: the callers of some instances are unknown: {report['Unknown']}")

    def table(self) -> str:
        rows = {}
        for default in self.defaults:
            recipes = [caller for caller in self.recipes if caller.heading == default.heading]
            rows[default.heading] = [self.cell(group, event) for group in ([default], recipes) for event in COLUMNS]
        return format_table(rows)

    def cell(self, callers: list[Caller], event: str) -> str:
        """Returns the time of the slowest caller."""
        if event == "return" and any(self.stayed_during_drain(caller) for caller in callers):
            return "-"
        times = [seconds for caller in callers if (seconds := self.moves[event][caller].seconds) is not None]
        return "**never**" if len(times) < len(callers) else f"{max(times):.1f}"


def run_all(binary: Path, work: Path, update: bool) -> list[str]:
    scenario = Scenario(Datacenters(binary, work))
    scenario.run()
    print(f"\n{scenario.table()}")

    if update and not scenario.failures:
        write_table(scenario.table())
    return scenario.failures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--update", action="store_true", help="write the table into the page if the test passes")
    parser.add_argument("--only", choices=WORKLOADS, help="run only the recipes with this workload")
    arguments = parser.parse_args()
    binary = arguments.binary.resolve(strict=True)
    assert list(read_blocks(RECIPES)) == list(read_blocks(DEFAULTS)), f"{DEFAULTS} must have the headings of the page"
    isolate()

    work = Path(tempfile.mkdtemp(prefix=f"callers-{arguments.only or 'follow'}-"))
    # PostgreSQL runs as another user.
    work.chmod(0o711)
    print(f"the logs are in {work}, and remain there if the test fails")
    if arguments.only:
        failures = [f"{arguments.only}: {failure}" for failure in WORKLOADS[arguments.only](Workload(binary, work))]
    else:
        failures = run_all(binary, work, arguments.update)

    if failures:
        sys.exit("\n".join(failures))
    print(f"{arguments.only or 'all'}: passed")
    shutil.rmtree(work, ignore_errors=True)


if __name__ == "__main__":
    main()
