"""The oldest and the newest versions that the page names. `recipes` in tests/tools/install.sh installs them."""

from dataclasses import dataclass
from pathlib import Path

from harness.settings import ROOT

TOOLS = ROOT / "target/tools"


@dataclass(frozen=True)
class Versions:
    name: str
    environment: str
    from_debian: tuple[str, ...]
    # The directory that contains the package undici.
    node_path: Path

    @property
    def python(self) -> Path:
        """Returns the interpreter that has the client libraries."""
        return TOOLS / self.environment / "bin/python"

    def program(self, name: str) -> str | Path:
        return name if name in self.from_debian else TOOLS / f"{self.environment}-programs/bin/{name}"


OLDEST = Versions(
    "oldest", "recipes-oldest", from_debian=("go", "java", "javac", "nginx"), node_path=Path("/usr/share/nodejs")
)
# npm, which comes with Node.js, contains undici.
NEWEST = Versions(
    "newest", "recipes", from_debian=(), node_path=TOOLS / "recipes-programs/lib/node_modules/npm/node_modules"
)
