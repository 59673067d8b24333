#!/usr/bin/env python3
"""Runs comparisons, and writes their tables to docs/reference/measurements.md. `make bench` calls it.

    tests/bench/run.py --only list
    tests/bench/run.py --only kv,services -- --seconds 10
    tests/bench/run.py --only published --runs 3

Options after `--` go to the scripts that use the harness (tests/bench/services.py --help). The raw results are saved in
target/bench. The page only changes after three or more runs of the shipped build with the standard settings.
"""

import argparse
import json
import os
import platform
import re
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from comparisons import COMPARISONS, DEFAULT, PUBLISHED, Comparison, SelectionError, select
from harness.machine import CORES
from harness.results import NOISE_MAX
from harness.settings import RELEASE, ROOT
from page import BlockError, replace_blocks, write_blocks
from plots import PAGE, write_plots
from spread import merge
from tables import Measurements, MissingResultError

SCRIPTS = ROOT / "tests/bench"
RESULTS = ROOT / "target/bench"

# Cargo puts a binary into a directory with the name of its profile.
PROFILE = "release"
# With fewer runs, one outlier would move the median.
RUNS_MIN = 3
# Options of the harness that do not change what is measured.
NEUTRAL_FLAGS = ("--patience", "--net", "--root", "--keep", "--out")


class StepError(Exception):
    pass


@dataclass(frozen=True)
class Config:
    binary: Path
    page: Path
    quick: bool
    flags: Sequence[str]
    environment: Mapping[str, str]
    runs: int

    def changed_settings(self, comparison: Comparison) -> dict[str, str]:
        """Returns the environment variables that differ from those of a full run."""
        names = [*comparison.settings, "BENCH_QUICK"]
        chosen = {name: value for name in names if (value := self.environment.get(name))}
        if self.quick:
            chosen = {**comparison.settings, **chosen, "BENCH_QUICK": "1"}
        return {name: value for name, value in chosen.items() if value != comparison.defaults.get(name)}

    def flags_for(self, comparison: Comparison) -> Sequence[str]:
        return self.flags if any(step.takes_flags for step in comparison.steps) else []

    def deviations(self, comparison: Comparison) -> list[str]:
        """Returns the reasons why the figures of this run do not belong in docs/reference/measurements.md."""
        reasons = [f"{name} is set" for name in self.changed_settings(comparison)]
        if self.quick:
            reasons = ["--quick shortens the run"]
        options = [flag.partition("=")[0] for flag in self.flags_for(comparison) if flag.startswith("-")]
        reasons += [f"{option} changes the measurement" for option in options if option not in NEUTRAL_FLAGS]
        if self.binary.parent.name != PROFILE:
            reasons.append(f"the binary is not from Cargo's profile {PROFILE}")
        if self.runs < RUNS_MIN:
            reasons.append(f"RUNS is less than {RUNS_MIN}")
        return reasons

    def example(self, name: str) -> Path:
        return self.binary.parent / "examples" / name


def main() -> int:
    parser = argument_parser()
    options = parser.parse_args()
    if options.only.strip() == "list":
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        print(listing())
        return 0
    if options.runs < 1:
        parser.error("--runs must be at least 1")
    config = Config(
        options.binary.resolve(), options.page.resolve(), options.quick, options.flags, os.environ, options.runs
    )
    try:
        chosen = select(options.only)
        if options.check_names:
            return 0
        check(chosen, config)
    except (SelectionError, BlockError, OSError) as error:
        parser.exit(2, f"{error}\n")
    programs = sorted({program for comparison in chosen for program in comparison.programs})
    if programs and subprocess.run([SCRIPTS / "get_peers.sh", *programs]).returncode:
        return 1

    outcomes, status, page_before = [], 0, PAGE.read_bytes()
    for comparison in chosen:
        try:
            outcomes.append(f"{comparison.name}: {run(comparison, config)}")
        except (StepError, MissingResultError, BlockError) as error:
            outcomes.append(f"{comparison.name}: FAILED, page not changed: {error}")
            status = 1
    if PAGE.read_bytes() != page_before:
        write_plots(PAGE)
    print("", *outcomes, sep="\n")
    return status


def argument_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--binary", type=Path, default=RELEASE, help="Measure this binary")
    add("--only", default="", metavar="NAMES", help="Run these comparisons (a,b), `published` or `all`; `list` them")
    add("--runs", type=int, default=1, help="Repeat each comparison, and report medians and ranges")
    add("--page", type=Path, default=PAGE, help="Write the tables to this copy of the page, also after a shortened run")
    add("--quick", action="store_true", help="Test the scripts with the smallest sizes; the figures mean nothing")
    add("--check-names", action="store_true", help="Only check the names in --only")
    add("flags", nargs="*", help="Pass these options to the harness")
    return parser


def listing() -> str:
    lines = [f"{it.name:<14}{it.minutes:>3} min  {it.description}" for it in COMPARISONS]
    total = sum(comparison.minutes for comparison in COMPARISONS)
    published = select("published")
    names = ",".join(comparison.name for comparison in published)
    lines.append(f"{'published':<14}{sum(it.minutes for it in published):>3} min  the tables of the manual: {names}")
    return "\n".join([*lines, f"{'all':<14}{total:>3} min  all of these; the default is {','.join(DEFAULT)}"])


def check(chosen: Sequence[Comparison], config: Config) -> None:
    """Finds the errors that would otherwise show only after a long run."""
    examples = [config.example(name) for comparison in chosen for name in comparison.examples.values()]
    for program in (config.binary, *examples):
        if not (program.is_file() and os.access(program, os.X_OK)):
            hint = "`make benchmarks` builds the binary and its examples"
            raise FileNotFoundError(f"cannot run {program}: it is missing or not executable; {hint}")
    if not os.access(config.page.parent, os.W_OK):
        raise PermissionError(f"cannot write {config.page}: its directory is missing or not writable")
    page = (config.page if config.page.exists() else PAGE).read_text(encoding="utf-8")
    replace_blocks(page, dict.fromkeys(PUBLISHED, ""))


def run(comparison: Comparison, config: Config) -> str:
    """Measures, and writes the tables. Returns where they are."""
    print(f"=== {comparison.name}: {comparison.description}", flush=True)
    if config.page == PAGE and (reasons := config.deviations(comparison)):
        print(f"{PAGE.name} will not be changed: {'; '.join(reasons)}", flush=True)
    RESULTS.mkdir(parents=True, exist_ok=True)
    directory = Path(tempfile.mkdtemp(prefix=time.strftime(f"{comparison.name}-%Y%m%d-%H%M%S-"), dir=RESULTS))
    runs = [measure(comparison, config, directory, number + 1) for number in range(config.runs)]
    blocks = render(comparison, config, runs)
    text = "\n\n".join(blocks.values())
    print(f"\n{text}\n", flush=True)
    (directory / "tables.md").write_text(text + "\n", encoding="utf-8")
    return f"{publish(comparison, config, blocks)}; results in {os.path.relpath(directory)}"


def measure(comparison: Comparison, config: Config, results: Path, run_number: int) -> Measurements:
    # make passes a variable without a value as an empty text.
    environment = {name: value for name, value in config.environment.items() if value}
    environment |= {**comparison.defaults, **config.changed_settings(comparison), "CANDIDATE": str(config.binary)}
    environment |= {variable: str(config.example(name)) for variable, name in comparison.examples.items()}
    placeholders = {"BINARY": str(config.binary), "RUN": str(run_number)}
    directory = results / f"run-{run_number}"
    directory.mkdir()
    measurements = Measurements()
    for number, step in enumerate(comparison.steps, 1):
        arguments = [placeholders.get(argument, argument) for argument in step.arguments]
        command = [sys.executable, "-u", str(SCRIPTS / step.script), *arguments]
        if step.takes_flags:
            command += config.flags
        report, log = directory / f"{number}.json", directory / f"{number}.log"
        if status := execute(command, environment | {"BENCH_RESULTS": str(report)}, log):
            raise StepError(f"{step.script} exited with status {status}; results in {os.path.relpath(directory)}")
        measurements.output += log.read_text(encoding="utf-8")
        if report.exists():
            measurements.read_report(report)
    return measurements


def execute(command: Sequence[str], environment: Mapping[str, str], log: Path) -> int:
    """Runs a script, and copies its standard output to the terminal and to `log`. Returns its exit status."""
    with log.open("wb") as file, subprocess.Popen(command, cwd=ROOT, env=environment, stdout=subprocess.PIPE) as script:
        assert script.stdout, "the output is a pipe"
        try:
            for line in script.stdout:
                file.write(line)
                sys.stdout.buffer.write(line)
                sys.stdout.buffer.flush()
        except SystemExit:
            # After SIGTERM. On SIGINT, every script stops its agents.
            script.send_signal(signal.SIGINT)
            raise
    return script.returncode


def render(comparison: Comparison, config: Config, runs: Sequence[Measurements]) -> dict[str, str]:
    """Returns the text of each block: the command and the conditions, then the table."""
    command = f"make bench ONLY={comparison.name} RUNS={config.runs}"
    if flags := config.flags_for(comparison):
        command += f" BENCH_FLAGS={shlex.quote(shlex.join(flags))}"
    deviations = config.deviations(comparison)
    conditions = f"{hardware()}, {build(config.binary)}"
    if deviations:
        conditions += f", **not a standard run** ({'; '.join(deviations)})"
    blocks = {}
    for table in comparison.tables:
        rendered = [table.render(measurements) for measurements in runs]
        noise = max(it.noise or 0 for it in rendered)
        warning = f", **up to {noise * 100:.0f} % noise**" if noise > NOISE_MAX else ""
        blocks[table.block] = f"`{command}` on {conditions}{warning}:\n\n{merge([it.markdown for it in rendered])}"
    return blocks


def build(binary: Path) -> str:
    """Asks the binary what it is, because the checkout may have changed since the build."""
    version = json.loads(subprocess.run([binary, "version", "-format=json"], capture_output=True, check=True).stdout)
    return f"build {version['Revision'] or 'without a revision'}"


def hardware() -> str:
    model = re.search(r"^model name\s*: (.*)$", Path("/proc/cpuinfo").read_text(), re.M)
    return f"{CORES} cores ({model[1] if model else platform.machine()})"


def publish(comparison: Comparison, config: Config, blocks: Mapping[str, str]) -> str:
    if config.page == PAGE and (reasons := config.deviations(comparison)):
        return f"page not changed ({'; '.join(reasons)})"
    published = {name: text for name, text in blocks.items() if name in PUBLISHED}
    if not published:
        return "the page has none of its tables"
    write_blocks(config.page, published, PAGE)
    return f"tables written to {os.path.relpath(config.page)}"


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("interrupted")
