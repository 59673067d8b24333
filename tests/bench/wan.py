#!/usr/bin/env python3
"""Measures `?dc=` reads with the default consistency over a line with a round trip of 80 ms, in round trips.

    CANDIDATE=target/release/causeway tests/bench/wan.py candidate consul

Each datacenter has three servers in a network namespace of its own. The requests go to the leader of dc1. The line
loses 0 or 1 % of the packets in each direction, and has 100 Mbit/s. Long answers are read twice: after
a change, and again without one.
"""

import base64
import contextlib
import os
import random
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from harness.clients import Address, Conn, Request, call
from harness.cluster import Cluster
from harness.federation import VALUE, registration
from harness.load import percentile, pump
from harness.network import Line
from harness.results import Results, Run, report
from harness.settings import sized
from harness.systems import Candidate, Node, System, load

ROUND_TRIP = 0.08
NET = "10.77"
LIMITED = 100e6
SILENCE = sized(60, 1)
INSTANCES = sized(1000, 20)
# With 1,000 random hexadecimal digits each, the answer has 2 MB.
KEYS = sized(1400, 20)


@dataclass(frozen=True)
class Read:
    name: str
    path: str
    repetitions: int
    connections: int = 1
    # Returns a write that changes the answer.
    change: Callable[[], Request] | None = None


def change_instance() -> Request:
    method, path, body = registration("web", 0)
    return method, path, body.replace(b"8080", b"%d" % random.randrange(1024, 65536))


def write_key(number: int = 0) -> Request:
    return "PUT", f"/v1/kv/bench/tree/{number}", random.randbytes(500).hex().encode()


KEY = Read("key", "/v1/kv/bench/read?dc=dc2", sized(600, 6), connections=6)
SERVICE = Read("instances", "/v1/health/service/web?passing&dc=dc2", sized(11, 1), change=change_instance)
TREE = Read("tree", "/v1/kv/bench/tree/?recurse&dc=dc2", sized(5, 1), change=write_key)


class WithSecret(Candidate):
    """Addresses beyond loopback need certificates."""

    secret = base64.b64encode(os.urandom(32)).decode()

    def config(self, node: Node, peers: list[Node], remotes: list[Node]) -> dict[str, object]:
        return super().config(node, peers, remotes) | {"tls": {"shared_secret": self.secret}}


def round_trips(addr: Address, read: Read, repetitions: int) -> list[float]:
    def repeat(_: int) -> list[float]:
        with contextlib.closing(Conn(addr, 60)) as conn:
            replies = [conn.request("GET", read.path) for _ in range(max(1, repetitions // read.connections))]
        if failed := next((reply for reply in replies if not reply.ok), None):
            raise RuntimeError(f"GET {read.path} failed: {failed.status} {failed.text[:200]}")
        return [reply.seconds / ROUND_TRIP for reply in replies]

    connections = min(read.connections, repetitions)
    with ThreadPoolExecutor(connections) as pool:
        return [it for times in pool.map(repeat, range(connections)) for it in times]


def after_change(addr: Address, read: Read) -> float:
    if read.change:
        method, path, body = read.change()
        if not (reply := call(addr, method, f"{path}?dc=dc2", body, 60)).ok:
            raise RuntimeError(f"{method} {path} failed: {reply.status} {reply.text[:200]}")
    return round_trips(addr, read, 1)[0]


def record(results: Results, name: str, addr: Address, read: Read) -> None:
    if read.change:
        pairs = [(after_change(addr, read), *round_trips(addr, read, 1)) for _ in range(read.repetitions)]
        results.add(f"{name}.{read.name}.changed", percentile((it[0] for it in pairs), 50), "round trips")
        results.add(f"{name}.{read.name}.p50", percentile((it[1] for it in pairs), 50), "round trips")
    else:
        times = round_trips(addr, read, read.repetitions)
        results.add(f"{name}.{read.name}.p50", percentile(times, 50), "round trips")
        results.add(f"{name}.{read.name}.p99", percentile(times, 99), "round trips")


@contextlib.contextmanager
def repeated(addr: Address, read: Read) -> Iterator[None]:
    stop = threading.Event()

    def repeat() -> None:
        while not stop.is_set():
            after_change(addr, read)

    with ThreadPoolExecutor(1) as pool:
        reader = pool.submit(repeat)
        try:
            yield
        finally:
            stop.set()
        reader.result()


def start(cluster: Cluster, line: Line) -> None:
    cluster.start(*cluster.servers("dc1"))
    with line.far_side():
        cluster.start(*cluster.servers("dc2"))
        cluster.await_converged("dc2")
        writes = [write_key(number) for number in range(KEYS)]
        writes += [("PUT", "/v1/kv/bench/read", VALUE.encode()), *(registration("web", it) for it in range(INSTANCES))]
        pump(cluster.leader("dc2").http, writes)
    cluster.await_converged("dc1")
    cluster.await_federated()


def measure(addr: Address, line: Line) -> Run:
    results = Results()
    line.set(0, LIMITED)
    time.sleep(SILENCE)
    for read in (KEY, SERVICE, TREE):
        results.add(f"silence.{read.name}", round_trips(addr, read, 1)[0], "round trips")
    with repeated(addr, TREE):
        record(results, "beside", addr, KEY)
    for percent in (0, 1):
        line.set(percent / 100, LIMITED)
        for read in (KEY, SERVICE, TREE):
            record(results, f"loss{percent}", addr, read)
    return results.json()


def run(system: System, root: Path) -> Run:
    print(f"== {system.name}", flush=True)
    cluster = Cluster(system, root, NET)
    with contextlib.closing(Line((f"{NET}.1", f"{NET}.2"), ROUND_TRIP)) as line:
        try:
            start(cluster, line)
            return measure(cluster.leader("dc1").http, line)
        finally:
            cluster.stop()


if __name__ == "__main__":
    runs, versions = {}, {}
    for system in (WithSecret() if name == "candidate" else load(name) for name in sys.argv[1:] or ["candidate"]):
        with tempfile.TemporaryDirectory(prefix="wan-") as directory:
            runs[system.name] = [run(system, Path(directory))]
        versions[system.name] = system.version()
    report(runs, versions)
