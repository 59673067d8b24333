"""The differences that the manual lists."""

import re
import tomllib
from dataclasses import dataclass, field
from pathlib import Path
from typing import Self

from harness.settings import ROOT

from .federation import CONSUL
from .outcome import Difference

PAGES = {"consul": ROOT / "docs/reference/consul.md", "release": ROOT / "docs/operate/upgrades.md"}


@dataclass
class KnownDifferences:
    # The table of known.toml, the first cell of a row on its page, and a pattern for `CASE: WHAT`.
    entries: list[tuple[str, str, re.Pattern[str]]]
    used: set[re.Pattern[str]] = field(default_factory=set)

    @classmethod
    def read(cls) -> Self:
        """Fails if an entry has no row on its page."""
        tables = tomllib.loads(Path(__file__).with_name("known.toml").read_text())
        entries = []
        for table, page in PAGES.items():
            rows = {line.split(" | ")[0].removeprefix("| ") for line in page.read_text().splitlines()}
            for row, patterns in tables[table].items():
                if row not in rows:
                    raise SystemExit(f"{page.relative_to(ROOT)} has no row {row!r}, which known.toml names")
                entries += [(table, row, re.compile(pattern)) for pattern in patterns]
        return cls(entries)

    def row_of(self, difference: Difference) -> str | None:
        wanted = "consul" if difference.system == CONSUL else "release"
        for table, row, pattern in self.entries:
            if table == wanted and pattern.fullmatch(f"{difference.case}: {difference.what}"):
                self.used.add(pattern)
                return row
        return None

    def unused(self) -> list[str]:
        return [pattern.pattern for _, _, pattern in self.entries if pattern not in self.used]
