"""For tests with other programs: starts single agents, and waits for the output of commands."""

import contextlib
import re
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from subprocess import CompletedProcess

from .machine import spawn
from .systems import Node


@contextlib.contextmanager
def run_agent(binary: Path, node: Node, *flags: str) -> Iterator[None]:
    """Runs an agent until the block ends. Unlike the agents of a `Cluster`, it joins only what `flags` name."""
    node.data.mkdir(parents=True, exist_ok=True)
    identity = [f"-node={node.name}", f"-datacenter={node.dc}", *(["-server"] if node.server else [])]
    places = [f"-bind={node.ip}", f"-client={node.ip}", f"-data-dir={node.data}"]
    with spawn([binary, "agent", *identity, *places, *flags], node.log) as process:
        node.process = process
        try:
            yield
        finally:
            process.kill()
            node.process = None


def await_output(
    run: Callable[[str], CompletedProcess[str]], command: str, pattern: str, timeout: float, interval: float
) -> str:
    """Repeats `run(command)` until its standard output matches `pattern`, and returns that output."""
    deadline = time.monotonic() + timeout
    while not re.search(pattern, (result := run(command)).stdout):
        assert time.monotonic() < deadline, f"{command}\nexpected: {pattern}\n{result.stdout}{result.stderr or ''}"
        time.sleep(interval)
    return result.stdout
