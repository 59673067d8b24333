#!/usr/bin/env python3
"""Draws the plots of docs/reference/measurements.md from its tables, and copies the headlines to the README.

`make bench` calls it; it also runs alone.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from html import escape
from pathlib import Path

from harness.settings import ROOT
from page import write_blocks

PAGE = ROOT / "docs/reference/measurements.md"
IMAGES = ROOT / "docs/images"
README = ROOT / "README.md"
# The rows of the table `overview` that the README repeats.
HEADLINES = "^(writes of keys per|reads of a key|HTTP lookups|DNS lookups per|idle leader)"

# Distinguishable with every kind of colour blindness (Okabe and Ito).
COLOURS = ("#0072b2", "#e69f00", "#009e73")
# In pixels.
WIDTH, LEFT, TOP, BAR_LENGTH_MAX, BAR_HEIGHT, GAP = 760, 250, 64, 370, 14, 10


@dataclass(frozen=True)
class Plot:
    """A group of bars for each row of a table. A bar shows the first number of its cell."""

    block: str
    title: str
    # The label of a row; `{0}` is its first cell.
    label: str
    columns: Sequence[str]
    # Only rows whose label matches.
    rows: str = ""

    def draw(self, page: str) -> str:
        header, _, *rows = read_table(page.replace("`", ""), self.block)
        groups = {self.label.format(*row): [row[header.index(column)] for column in self.columns] for row in rows}
        groups = {label: cells for label, cells in groups.items() if re.search(self.rows, label)}
        scale = BAR_LENGTH_MAX / max(number(cell) for cells in groups.values() for cell in cells)

        shapes = [text(12, 22, self.title, ' font-size="15" font-weight="bold"')]
        for index, column in enumerate(self.columns):
            left = LEFT + index * BAR_LENGTH_MAX / len(self.columns)
            shapes += [bar(left, 36, BAR_HEIGHT, COLOURS[index]), text(left + 20, 47, column)]
        top = TOP
        for label, cells in groups.items():
            shapes.append(text(LEFT - 8, top + len(cells) * BAR_HEIGHT / 2 + 4, label, ' text-anchor="end"'))
            for index, cell in enumerate(cells):
                length = number(cell) * scale
                shapes += [bar(LEFT, top, length, COLOURS[index]), text(LEFT + length + 5, top + 11, cell)]
                top += BAR_HEIGHT
            top += GAP
        size = f'width="{WIDTH}" height="{top}"'
        start = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="12">'
        return "\n".join([start, f'<rect {size} fill="white"/>', *shapes, "</svg>\n"])

    def path(self) -> Path:
        return IMAGES / f"{self.block}.svg"


PLOTS = (
    Plot(
        "wan",
        "Read in another datacenter: round trips of 80 ms, with 1 % loss",
        # Of the rows with the same label, the last one counts.
        "{0}",
        ("round trips",),
        rows="^(a key|a key, 99th percentile|.*changed)$",
    ),
)


def write_plots(page: Path) -> None:
    tables = page.read_text(encoding="utf-8")
    for plot in PLOTS:
        plot.path().write_text(plot.draw(tables), encoding="utf-8")
    write_blocks(README, {"headlines": headlines(tables)}, README)


def headlines(page: str) -> str:
    """Returns the table for the README, with medians only."""
    header, alignments, *rows = read_table(page, "overview")
    medians = [[name, *(cell.split()[0] for cell in cells)] for name, *cells in rows if re.search(HEADLINES, name)]
    return "\n".join(f"| {' | '.join(row)} |" for row in (header, alignments, *medians))


def read_table(page: str, block: str) -> list[list[str]]:
    """Returns the cells of each line."""
    lines = page.partition(f"<!-- begin {block} -->")[2].partition("<!-- end ")[0]
    return [[cell.strip() for cell in row.split("|")] for row in re.findall(r"(?m)^\|(.*)\|$", lines)]


def number(cell: str) -> float:
    return float(cell.split()[0].replace(",", ""))


def bar(x: float, y: float, length: float, colour: str) -> str:
    return f'<rect x="{x:.0f}" y="{y:.0f}" width="{length:.0f}" height="{BAR_HEIGHT - 1}" fill="{colour}"/>'


def text(x: float, y: float, content: str, attributes: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}"{attributes}>{escape(content)}</text>'


if __name__ == "__main__":
    write_plots(PAGE)
