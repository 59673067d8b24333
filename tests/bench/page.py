"""Replaces the generated blocks of a Markdown page. A block looks like this:

<!-- begin NAME -->
generated text
<!-- end NAME -->
"""

from collections.abc import Mapping
from pathlib import Path


class BlockError(Exception):
    pass


def replace_blocks(page: str, blocks: Mapping[str, str]) -> str:
    """Returns the page with new texts in these blocks. Each must occur exactly once."""
    for name, text in blocks.items():
        begin, end = f"<!-- begin {name} -->\n", f"<!-- end {name} -->"
        before, _, rest = page.partition(begin)
        old, _, after = rest.partition(end)
        if page.count(begin) != 1 or page.count(end) != 1 or end not in rest or "<!-- begin " in old:
            raise BlockError(f"the page needs exactly one {begin.strip()}, followed by {end}")
        # Without the empty line, the comment would continue a table.
        page = f"{before}{begin}{text}\n\n{end}{after}"
    return page


def write_blocks(path: Path, blocks: Mapping[str, str], original: Path) -> None:
    """Replaces all these blocks in a file, or none. A new file starts as a copy of `original`."""
    page = replace_blocks((path if path.exists() else original).read_text(encoding="utf-8"), blocks)
    temporary = path.with_name(f".{path.name}.new")
    temporary.write_text(page, encoding="utf-8")
    temporary.replace(path)
