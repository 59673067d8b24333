"""Merges the tables of repeated runs. Each number that varies becomes its median and its range: `12 (10 to 17)`."""

import re
import statistics
from collections.abc import Sequence

from harness.results import show
from tables import MissingResultError

NUMBER = re.compile(r"((?<![\w.])-?\d+(?:,\d{3})*(?:\.\d+)?(?:e[-+]\d+)?)")


def merge(tables: Sequence[str]) -> str:
    """No run is left out. The tables may only differ in their numbers."""
    # Texts and numbers alternate.
    runs = [NUMBER.split(table) for table in tables]
    if any(parts[::2] != runs[0][::2] for parts in runs):
        raise MissingResultError("the runs have different rows:\n\n" + "\n\n".join(tables))
    return "".join(parts[0] if len(set(parts)) == 1 else _summarize(parts) for parts in zip(*runs, strict=True))


def _summarize(numbers: Sequence[str]) -> str:
    values = [float(number.replace(",", "")) for number in numbers]
    return f"{show(statistics.median(values))} ({show(min(values))} to {show(max(values))})"
