"""Metrics, their medians over several runs, and the report.

Noise is the share of the machine's CPU time that other processes use during a measurement.
"""

import json
import os
import statistics
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import NotRequired, TypedDict

from .load import Load
from .machine import Window

NOISE_MAX = 0.10
ATTEMPTS_MAX = 6
# With more failed requests, a load test would measure how fast the system returns errors.
ERROR_SHARE_MAX = 0.01


class Metric(TypedDict):
    value: float
    unit: str
    noise: NotRequired[float]


class Run(TypedDict):
    metrics: dict[str, Metric]
    observations: dict[str, object]
    failures: list[str]


class Results:
    """The results of one run of one system. A run with failures is not valid."""

    def __init__(self) -> None:
        self.metrics: dict[str, Metric] = {}
        self.observations: dict[str, object] = {}
        self.failures: list[str] = []

    def add(self, name: str, value: float, unit: str, noise: float | None = None) -> None:
        self.metrics[name] = {"value": value, "unit": unit}
        if noise is not None:
            self.metrics[name]["noise"] = round(noise, 3)
        print(f"  {name} = {show(value)} {unit}" + (f"  (noise {noise:.0%})" if noise else ""), flush=True)

    def observe(self, name: str, observation: object) -> None:
        self.observations[name] = observation
        print(f"  {name}: {json.dumps(observation)}", flush=True)

    def json(self) -> Run:
        return {"metrics": self.metrics, "observations": self.observations, "failures": self.failures}


class Meter:
    """Runs load tests. It waits for a quiet machine and repeats noisy tests, for at most `budget` seconds in total."""

    def __init__(self, results: Results, seconds: int, budget: float) -> None:
        self.results, self.seconds, self.budget = results, seconds, budget

    def wait_quiet(self, pids: Sequence[int]) -> None:
        began, timeout = time.monotonic(), self.budget / 6
        while time.monotonic() - began < timeout:
            with Window(pids) as window:
                time.sleep(0.2)
            if window.foreign < NOISE_MAX:
                break
        self.budget = max(0.0, self.budget - (time.monotonic() - began))

    def load(
        self, pids: Sequence[int], name: str, generator: Callable[..., Load], *args: object, **kwargs: object
    ) -> None:
        """Runs a load generator against the processes `pids`, and records the attempt with the least noise."""
        attempts: list[tuple[Window, Load]] = []
        while len(attempts) < ATTEMPTS_MAX:
            if attempts:
                self.budget -= self.seconds
            self.wait_quiet(pids)
            with Window(pids) as window:
                attempts.append((window, generator(*args, seconds=self.seconds, **kwargs)))
            if window.foreign < NOISE_MAX or self.budget <= 0:
                break
        window, load = min(attempts, key=lambda attempt: attempt[0].foreign)
        add, noise = self.results.add, window.foreign
        add(f"{name}.rps", load.rate, "req/s", noise)
        add(f"{name}.p50_ms", load.p50, "ms", noise)
        add(f"{name}.p99_ms", load.p99, "ms", noise)
        add(f"{name}.cpu_us", window.own * 1e6 / max(1, load.requests), "us/req", noise)
        if load.errors:
            add(f"{name}.errors", load.errors, "requests", noise)
        if load.errors > ERROR_SHARE_MAX * load.requests:
            self.results.failures.append(f"{name}: {load.errors} of {load.requests} requests failed")


def show(value: float) -> str:
    """Formats a number with three significant digits, or with all digits before the point."""
    if abs(value) >= 100 or value == int(value):
        return f"{value:,.0f}"
    return f"{value:.3g}"


def medians(runs: Sequence[Run]) -> dict[str, Metric]:
    """Returns the median of each metric over the runs with little noise, or else the run with the least noise."""

    def noise(metric: Metric) -> float:
        return metric.get("noise", 0)

    merged: dict[str, Metric] = {}
    for name in dict.fromkeys(name for run in runs for name in run["metrics"]):
        found = [run["metrics"][name] for run in runs if name in run["metrics"]]
        chosen = [metric for metric in found if noise(metric) <= NOISE_MAX] or [min(found, key=noise)]
        value = statistics.median(metric["value"] for metric in chosen)
        merged[name] = {"value": value, "unit": chosen[0]["unit"], "noise": max(map(noise, chosen))}
    return merged


def report(runs: Mapping[str, Sequence[Run]], versions: Mapping[str, str], out: Path | None = None) -> None:
    """Writes the runs of each system and their medians as JSON to `out` and to the file that BENCH_RESULTS names.

    Exits with an error if a run has failures.
    """
    median = {system: medians(results) for system, results in runs.items()}
    text = json.dumps({"versions": versions, "median": median, "runs": runs}, indent=1)
    for path in (out, os.environ.get("BENCH_RESULTS")):
        if path:
            Path(path).write_text(text + "\n")
    failures = [f"{system}: {it}" for system in runs for run in runs[system] for it in run["failures"]]
    if failures:
        raise SystemExit("\n".join(["measurements failed:", *failures]))
