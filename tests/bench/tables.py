"""Makes Markdown tables from the results of a comparison.

A `Table` is a template. Its cells can contain:

    <SYSTEM:METRIC>         the value of a metric; with `*` in its name, the median of all that match
    <SYSTEM:METRIC unit>    its unit
    <A / B>                 the ratio of two such values
    #                       any text: the row is repeated for each match of its first metric
    <#>                     the same text, as a number with separators

A `PrintedTable` is one that a script has printed itself.
"""

import json
import re
import statistics
from collections.abc import Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from pathlib import Path

from harness.results import Metric, show

PLACEHOLDER = re.compile(r"<([^<>]+)>")
REFERENCE = re.compile(r"<([\w-]+):([^ >]+)")

Row = Sequence[str]


class MissingResultError(Exception):
    pass


@dataclass
class Measurements:
    """What the scripts of a comparison have produced: metrics by system and name, and their standard output."""

    metrics: dict[str, dict[str, Metric]] = field(default_factory=dict)
    output: str = ""

    def read_report(self, path: Path) -> None:
        for system, metrics in json.loads(path.read_text())["median"].items():
            self.metrics.setdefault(system, {}).update(metrics)

    def find(self, reference: str) -> list[Metric]:
        """Returns the metrics that match `SYSTEM:METRIC`: at least one."""
        system, _, pattern = reference.partition(":")
        found = [metric for name, metric in self.metrics.get(system, {}).items() if fnmatchcase(name, pattern)]
        if not found:
            raise MissingResultError(f"the results have no metric {reference}")
        return found


@dataclass(frozen=True)
class Rendered:
    markdown: str
    # The most noise of a metric in the table, if the script measures it.
    noise: float | None = None


@dataclass(frozen=True)
class Table:
    block: str
    header: Row
    rows: Sequence[Row]

    def render(self, measurements: Measurements) -> Rendered:
        rows = [row for template in self.rows for row in _expand(template, measurements)]
        used: list[Metric] = []

        def fill(cell: str) -> str:
            return PLACEHOLDER.sub(lambda found: _evaluate(found[1], measurements, used), cell)

        columns = zip(self.header, *self.rows, strict=True)
        rule = ["--:" if any(map(_is_number, column)) else "---" for column in columns]
        lines = [self.header, rule, *([fill(cell) for cell in row] for row in rows)]
        noise = max(metric.get("noise", 0) for metric in used)
        return Rendered("\n".join(f"| {' | '.join(line)} |" for line in lines), noise or None)


@dataclass(frozen=True)
class PrintedTable:
    block: str
    # The end of the first cell of its header.
    title: str

    def render(self, measurements: Measurements) -> Rendered:
        pattern = rf"^\| [^|\n]*{re.escape(self.title)} \|.*\n\| --- .*(\n\|.*)+"
        found = re.search(pattern, measurements.output, re.M)
        if not found:
            raise MissingResultError(f'the output has no table "{self.title}"')
        return Rendered(found[0])


def _is_number(cell: str) -> bool:
    return "<" in cell and not cell.endswith(" unit>")


def _expand(row: Row, measurements: Measurements) -> list[Row]:
    """Repeats a row with `#` for each matching metric, in the order of the measurements."""
    first = REFERENCE.search(" ".join(row))
    if not first or "#" not in first[2]:
        return [row]
    pattern = "(.+)".join(map(re.escape, first[2].split("#")))
    matches = [found[1] for name in measurements.metrics.get(first[1], {}) if (found := re.fullmatch(pattern, name))]
    if not matches:
        raise MissingResultError(f"the results have no metric {first[1]}:{first[2]}")
    return [[cell.replace("#", text) for cell in row] for text in matches]


def _evaluate(expression: str, measurements: Measurements, used: list[Metric]) -> str:
    """Returns the text for a placeholder, and adds its metrics to `used`."""

    def value(reference: str) -> float:
        metrics = measurements.find(reference)
        used.extend(metrics)
        return statistics.median(metric["value"] for metric in metrics)

    match expression.split():
        case [number] if number.isdigit():
            return show(int(number))
        case [reference]:
            return show(value(reference))
        case [reference, "unit"]:
            return measurements.find(reference)[0]["unit"]
        case [dividend, "/", divisor]:
            return _ratio(value(dividend), value(divisor))
        case _:
            raise ValueError(f"invalid placeholder <{expression}>")


def _ratio(dividend: float, divisor: float) -> str:
    if divisor == 0:
        return "-"
    ratio = dividend / divisor
    return f"{ratio:.2f}" if ratio < 2 else f"{ratio:,.1f}"
