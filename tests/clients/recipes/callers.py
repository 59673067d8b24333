"""Runs each code block on a machine of its own, and evaluates the answers that it gets."""

import itertools
import re
import shutil
import time
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from harness.machine import Command

from .datacenters import SERVERS, Datacenters
from .instances import LOOPS, start_nginx
from .machines import Machine, Network
from .page import Block, read_blocks
from .versions import TOOLS, Versions

# The machines of the proxies run an agent, because their recipes ask 127.0.0.1:8600.
PROXIES = ("nginx proxy_pass", "HAProxy")
# This client keeps its connection, so that the proxy has to move the requests by itself.
PROXY_CLIENT = """
import requests
session = requests.Session()
def call():
    return session.get("http://127.0.0.1:8000/", timeout=2).text
"""
JVM_OPTIONS = ("-Xmx128m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData")
# A caller has moved after so many right answers in a row. That uses each connection of a pool twice.
ANSWERS_MIN = 8
# A caller without an answer for so long is stuck.
SILENCE_SECONDS_MAX = 3


@dataclass(frozen=True)
class Move:
    # None means that the caller has not moved.
    seconds: float | None
    errors: list[str]


@dataclass(frozen=True)
class Caller:
    heading: str
    machine: Machine

    @property
    def is_proxy(self) -> bool:
        return self.heading in PROXIES

    def answers(self, began: float) -> list[tuple[float, str]]:
        """Returns the time and the first line of each answer or error since `began`."""
        lines = re.findall(r"(?m)^answer (\S+) (.*)\n", (self.machine.dir / "caller.log").read_text())
        return [(float(at), text) for at, text in lines if float(at) >= began]

    def measure_move(self, dc: str, began: float) -> Move:
        """Measures the time from `began` to the answer since which all answers have come from `dc`."""
        answers = self.answers(began)
        errors = [text for _, text in answers if text not in SERVERS]

        times = [at for at, _ in itertools.takewhile(lambda answer: answer[1] == dc, reversed(answers))]
        if len(times) < ANSWERS_MIN or max(times) < time.time() - SILENCE_SECONDS_MAX:
            return Move(None, errors)
        return Move(min(times) - began, errors)


def create_callers(network: Network, headings: Iterable[str], prefix: str, subnet: str) -> list[Caller]:
    """Creates a machine for each heading."""
    return [
        Caller(heading, Machine(network, re.sub(r"[^a-z]+", "-", f"{prefix} {heading.lower()}"), f"{subnet}.{host}"))
        for host, heading in enumerate(headings, 1)
    ]


def start_callers(datacenters: Datacenters, page: Path, versions: Versions, prefix: str, subnet: str) -> list[Caller]:
    blocks = read_blocks(page)
    callers = create_callers(datacenters.network, blocks, prefix, subnet)
    for caller in callers:
        if caller.is_proxy:
            datacenters.start_client_agent(caller.machine)
        caller.machine.start("caller", [*prepare(caller.machine, blocks[caller.heading], versions), "250"])
    return callers


def prepare(machine: Machine, block: Block, versions: Versions, proxy_client: str = PROXY_CLIENT) -> Command:
    """Compiles the block or starts its proxy, and returns the command that sends the requests.

    The command needs one more argument: the milliseconds between two requests.
    """
    match block.language:
        case "python":
            return [versions.python, LOOPS / "call_loop.py", machine.write("caller.py", block.code)]
        case "java":
            files = [machine.write("Caller.java", block.code), LOOPS / "CallLoop.java"]
            machine.run([versions.program("javac"), *(f"-J{option}" for option in JVM_OPTIONS), "-d", ".", *files])
            return [versions.program("java"), *JVM_OPTIONS, "CallLoop"]
        case "js":
            file = machine.write("caller.js", block.code + (LOOPS / "call_loop.js").read_text())
            return ["env", f"NODE_PATH={versions.node_path}", versions.program("node"), file]
        case "go":
            files = [machine.write("caller.go", block.code), Path(shutil.copy(LOOPS / "call_loop.go", machine.dir))]
            machine.run(["env", f"GOCACHE={TOOLS}/go-cache", versions.program("go"), "build", "-o", "caller", *files])
            return ["./caller"]
        case "nginx":
            start_nginx(machine, block.code, versions)
        case "haproxy":
            machine.start("haproxy", ["haproxy", "-db", "-n", "100", "-f", machine.write("haproxy.cfg", block.code)])
        case _:
            raise ValueError(f"cannot run the block of {machine.name}: unknown language {block.language}")
    return prepare(machine, Block("python", proxy_client), versions)
