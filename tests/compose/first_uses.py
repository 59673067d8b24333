#!/usr/bin/env python3
"""Runs the `console` blocks of the README and of docs/start/mac-and-windows.md as they are written, each command once.

    tests/compose/first_uses.py BINARY [PAGE]...

The README gets BINARY where `make demo` leaves the program. The other page gets only an image of it. A command must
print the lines that follow it, apart from spacing and numbers; `...` stands for any text. Links to localhost must work
at their place in the page.

Needs Docker with Compose, curl and dig. The pages use the ports 8501 to 8503 and 8601 to 8603 of 127.0.0.1.
"""

import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "guides"))
from follow import stable

ROOT = Path(__file__).resolve().parents[2]
NAME = f"causeway-first-uses-{os.getpid()}"
IMAGE = f"{NAME}:agent"
TIMEOUT_SECONDS = 600

# Docker 20.10 sometimes miscounts the containers of a network, and then cannot remove it until Docker restarts.
STUCK_NETWORK = "has active endpoints"

# The directory, the variables and the functions last from one command to the next.
SHELL = """
type docker-compose >/dev/null 2>&1 || docker-compose() { docker compose "$@"; }
source "$STATE"
trap '{ export -p; declare -f; echo "cd ${PWD@Q}"; } >"$STATE"' EXIT
set -o pipefail
"""


class Shell:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.state = directory / ".state"
        self.state.touch()

    def attempt(self, command: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["bash", "-c", SHELL + command],
            cwd=self.directory,
            env={**os.environ, "STATE": str(self.state), "COMPOSE_PROJECT_NAME": NAME, "NO_COLOR": "1"},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )

    def run(self, command: str, expected: str = "") -> str:
        print(f"$ {command}", flush=True)
        result = self.attempt(command)
        pattern = ".*".join(re.escape(stable(part)) for part in expected.split("..."))
        is_shown = re.search(pattern, stable(result.stdout))
        assert is_shown and is_accepted(command, result), (
            f"{result.stdout}\nexit code {result.returncode}; the page shows:\n{expected}"
        )
        return result.stdout


def is_accepted(command: str, result: subprocess.CompletedProcess[str]) -> bool:
    if result.stdout.startswith("CRITICAL"):
        return result.returncode == 2
    if command.startswith("docker-compose down") and STUCK_NETWORK in result.stdout:
        return True
    # A built-in drill loads the machine, so a slow one can exceed its time limits. `make test` checks the other limits.
    is_built_in_drill = command.startswith("causeway drill") and "-compose" not in command
    is_only_slow = all("(limit: within " in row for row in re.findall(r"FAIL (.*?\))", stable(result.stdout)))
    has_result = "report: " in result.stdout and "NOT TESTED" not in result.stdout
    return result.returncode == 0 or (is_built_in_drill and has_result and is_only_slow)


def steps(page: str) -> Iterator[tuple[str, str]]:
    """Returns each command with the output that the page shows."""
    for block, link in re.findall(r"(?s)```console\n(.*?)```|<(http://localhost.*?)>", page):
        if link:
            yield f"curl --fail --silent --show-error {link}", "<html"
        for step in re.split(r"(?m)^\$ ", block)[1:]:
            command, _, expected = step.partition("\n")
            yield command, expected


def with_free_subnet(shell: Shell, page: str) -> str:
    """Moves the project of a page to another subnet if a network of Docker has the default one, 10.77.0.0/16."""
    taken = shell.run("docker network inspect --format '{{.IPAM.Config}}' $(docker network ls --quiet)")
    second = next(second for second in range(77, 0, -1) if f"10.{second}." not in taken)
    if second == 77:
        return page
    page = page.replace("$ causeway topology render", f"$ causeway topology render -subnet=10.{second}.0.0/16")
    # SRV records have the address in hexadecimal.
    return page.replace(" 0a4d", f" 0a{second:02x}")


def readme(shell: Shell, binary: Path) -> str:
    shell.run(f"mkdir -p target/debug && ln -s '{binary}' target/debug/causeway")
    return (ROOT / "README.md").read_text()


def mac_and_windows(shell: Shell, binary: Path) -> str:
    shell.run(f"'{ROOT}/dc-server/packaging/image.sh' '{binary}' {IMAGE} | docker load")
    version = shell.run(f"docker run --rm --network none {IMAGE} version").split()[1].removeprefix("v")
    page = (ROOT / "docs/start/mac-and-windows.md").read_text()
    assert f"causeway:{version}" in page, f"the page names another version than {version}"
    return page.replace(f"causeway:{version}", f"--network none {IMAGE}")


PAGES = {page.__name__: page for page in (readme, mac_and_windows)}


def main() -> None:
    binary = Path(sys.argv[1]).resolve()
    for name in sys.argv[2:] or PAGES:
        with tempfile.TemporaryDirectory() as directory:
            shell = Shell(Path(directory))
            try:
                commands = list(steps(with_free_subnet(shell, PAGES[name](shell, binary))))
                assert commands, f"{name} has no console block"
                for command, expected in commands:
                    shell.run(command, expected)
            except AssertionError:
                print(shell.attempt("docker-compose logs --no-color --tail 15").stdout)
                raise
            finally:
                shell.attempt(
                    f"[ ! -e docker-compose.yml ] || docker-compose down -v -t 0 --rmi all; docker rmi {IMAGE}"
                )
        print(f"{name}: passed", flush=True)


if __name__ == "__main__":
    main()
