"""The intended differences from Consul, which consul.toml lists."""

import re
import tomllib
from pathlib import Path

from harness.settings import ROOT

from .outcome import Difference

CONSUL_PAGE = "docs/reference/consul.md"


class KnownDifferences:
    def __init__(self) -> None:
        """Fails if an entry lacks its row in the manual."""
        self.rows: dict[re.Pattern[str], str] = {}
        rows = {line.split(" | ")[0].removeprefix("| ") for line in (ROOT / CONSUL_PAGE).read_text().splitlines()}
        for row, patterns in tomllib.loads(Path(__file__).with_name("consul.toml").read_text()).items():
            if row not in rows:
                raise SystemExit(f"{CONSUL_PAGE} has no row {row!r}, which consul.toml names")
            self.rows |= {re.compile(pattern): row for pattern in patterns}

        self.used: set[re.Pattern[str]] = set()

    def reason(self, difference: Difference) -> str | None:
        for pattern, row in self.rows.items():
            if pattern.fullmatch(f"{difference.case}: {difference.what}"):
                self.used.add(pattern)
                return row
        return None

    def unused(self) -> list[str]:
        return [pattern.pattern for pattern in self.rows if pattern not in self.used]
