"""Runs shell commands, among them those of the guide, and waits for conditions."""

import os
import re
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from harness.cluster import until
from harness.settings import ROOT

HERE = Path(__file__).resolve().parent
GUIDE = (ROOT / "docs/start/kubernetes.md").read_text()

# Variables last from one command to the next.
PREAMBLE = """
touch .variables; source .variables; set -eo pipefail
trap 'export -p >.variables.$$; mv .variables.$$ .variables' EXIT
"""


def shell(command: str, status: int = 0) -> str:
    # Processes in the background would keep a pipe open.
    with tempfile.TemporaryFile("a+") as file:
        result = subprocess.run(["bash", "-c", PREAMBLE + command], stdout=file, stderr=file, timeout=300)
        output = os.pread(file.fileno(), 1 << 24, 0).decode().strip()
    assert result.returncode == status, f"$ {command}\n{output}\nexit code {result.returncode}"
    return output


def wait_for(what: str, condition: Callable[[], object], seconds: float = 90, interval: float = 0.5) -> float:
    """Returns the time at which the condition was first seen to hold."""
    try:
        until(condition, seconds, interval, what, retry_on=(OSError, KeyError, AssertionError))
    except RuntimeError as error:
        # The scenarios handle a timeout like any other failed assertion.
        raise AssertionError(str(error)) from None
    return time.monotonic()


def blocks(heading: str) -> list[tuple[str, str]]:
    section = GUIDE.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"(?ms)^```(\w+)\n(.*?)^```", section)


def follow(heading: str) -> str:
    """Saves the files of a section of the guide, runs its commands, and returns the output of the last one."""
    output = ""
    for language, text in blocks(heading):
        if name := re.match(r"# (\S+\.yaml)\n", text):
            Path(name[1]).write_text(text)
        elif language == "console":
            for command, expected in re.findall(r"(?m)^\$ (.*\n(?: .*\n)*)((?:[^$].*\n)*)", text):
                output = expect(command, expected) if expected else shell(command)
    return output


def expect(command: str, lines: str) -> str:
    """Repeats a command until it prints the lines. The tests have more services and datacenters than the guide."""
    wait_for(f"{command} to print {lines}", lambda: set(lines.splitlines()) <= set(shell(command).splitlines()))
    return lines
