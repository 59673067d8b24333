"""Reads the code blocks of the page, and writes its table."""

import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from harness.settings import ROOT

RECIPES = ROOT / "docs/failover/make-callers-follow.md"
DEFAULTS = Path(__file__).with_name("defaults.md")
# The page promises that every recipe follows a loss within this time.
LOSS_SECONDS_MAX = 10


class Block(NamedTuple):
    language: str
    code: str


def read_blocks(page: Path) -> dict[str, Block]:
    """Returns the code block below each heading of the third level."""
    sections = re.findall(r"(?ms)^### (.*?)\n(.*?)(?=^##|\Z)", page.read_text())
    blocks = {}
    for heading, text in sections:
        (block,) = re.findall(r"(?ms)^```(\w+)\n(.*?)^```", text)
        blocks[heading] = Block(*block)
    return blocks


def format_table(rows: Mapping[str, Sequence[str]]) -> str:
    table = "| caller | defaults: drain | return | loss | recipe: drain | return | loss |\n"
    table += "| --- | --: | --: | --: | --: | --: | --: |\n"
    for heading, cells in rows.items():
        anchor = re.sub(r"[^\w-]", "", heading.lower().replace(" ", "-"))
        table += f"| [{heading}](#{anchor}) | {' | '.join(cells)} |\n"
    return table


def write_table(table: str) -> None:
    text, count = re.subn(r"(?m)^\| caller \|.*\n(\|.*\n)+", table, RECIPES.read_text())
    assert count == 1, f"{RECIPES} must have one table of callers, but has {count}"
    RECIPES.write_text(text)
