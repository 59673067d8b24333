#!/usr/bin/env python3
"""Measures what idle client agents cost three servers.

    CANDIDATE=target/release/causeway MANY_AGENTS=target/release/examples/many_agents \\
        tests/bench/agents.py candidate consul

The arguments run at the same time, each in a network namespace of its own. `candidate` and `consul` run PROCESSES
real agents (100). `large` runs AGENTS agents of Causeway (10000) in one process: all start at once and stay idle. Then
a change wakes all their blocking queries, and all servers are killed and started again. `medium` does the same with
MEDIUM_AGENTS (2000). Only the servers and some of these agents get the member list, because the memory would grow with
the square of their number. So the result shows the load on the servers, but not how fast gossip spreads.
"""

import contextlib
import os
import resource
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

from harness.clients import get
from harness.cluster import Cluster, until
from harness.machine import MIB, Window, memory
from harness.network import Namespace, loopback_packets
from harness.results import Results, Run, report
from harness.settings import sized
from harness.systems import Candidate, Node, System, load

PROCESSES = int(os.environ.get("PROCESSES", "100"))
AGENTS = {
    "large": int(os.environ.get("AGENTS", "10000")),
    "medium": int(os.environ.get("MEDIUM_AGENTS", "2000")),
}
# New agents ping each other more often for three minutes, to find their coordinates.
SETTLE_SECONDS = sized(190, 1)
IDLE_SECONDS = sized(60, 1)
TIMEOUT = 400


class WithOwnAuthority(Candidate):
    def __init__(self, name: str) -> None:
        super().__init__()
        self.name = name

    def env(self, node: Node) -> dict[str, str]:
        return {"XDG_STATE_HOME": str(node.dir.parent)}


class Generator:
    """The process with many agents. It ends with this one."""

    def __init__(self, root: Path, servers: list[Node], agents: int) -> None:
        self.agents = agents
        argv = [os.environ["MANY_AGENTS"], f"{root}/causeway/development-ca", str(agents), *(it.ip for it in servers)]
        # Huge pages, because each wake-up touches the memory of another agent.
        env = os.environ | {"GLIBC_TUNABLES": "glibc.malloc.hugetlb=1"}
        self.process = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=env)
        self.lines: set[str] = set()
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self) -> None:
        for line in self.process.stdout or []:
            self.lines.add(line.strip())

    def expect(self, line: str) -> None:
        until(lambda: line in self.lines or self.process.poll() is not None, TIMEOUT, 0.1, f"the line {line!r}")
        if self.process.returncode is not None:
            raise RuntimeError(f"the generator exited with status {self.process.returncode}")

    def close(self) -> None:
        self.process.kill()
        self.process.wait()


def idle(servers: list[Node]) -> tuple[float, float]:
    """Returns the CPU seconds of the servers and the packets of all agents, both for one second."""
    packets = loopback_packets()
    with Window(node.pid for node in servers) as window:
        time.sleep(IDLE_SECONDS)
    return window.own / window.seconds, (loopback_packets() - packets) / window.seconds


def passing_checks(cluster: Cluster) -> int:
    for node in cluster.running:
        node.check_running()
    reply = get(cluster.leader("dc1").http, "/v1/health/state/passing", 60)
    return reply.body.count(b'"CheckID"') if reply.ok else 0


def processes(cluster: Cluster, root: Path, results: Results) -> None:
    servers = cluster.servers("dc1")
    time.sleep(IDLE_SECONDS / 6)
    cpu_alone, packets_alone = idle(servers)
    for number in range(PROCESSES):
        node = Node(f"c{number}", "dc1", f"127.5.{number // 250}.{number % 250 + 1}", False, root / f"c{number}")
        node.data.mkdir(parents=True)
        cluster.nodes.append(node)
        cluster.start(node)
        time.sleep(0.1)
    until(lambda: passing_checks(cluster) == PROCESSES + len(servers), TIMEOUT, 1, "all agents in the catalog")
    time.sleep(SETTLE_SECONDS)
    cpu, packets = idle(servers)
    results.add("each.cpu", (cpu - cpu_alone) * 1e6 / PROCESSES, "µs/s")
    results.add("each.packets", (packets - packets_alone) / PROCESSES, "packets/s")


def term(cluster: Cluster) -> int:
    return int(get(cluster.leader("dc1").http, "/v1/agent/self", 60).json()["Stats"]["raft"]["term"])


@contextlib.contextmanager
def elections(cluster: Cluster, results: Results, name: str) -> Iterator[None]:
    before = term(cluster)
    yield
    results.add(f"{name}.elections", term(cluster) - before, "elections")


def await_complete(cluster: Cluster, generator: Generator, value: str) -> None:
    """Waits until all agents have read a new value, and the catalog shows them and their services as healthy."""
    cluster.await_write(cluster.leader("dc1"), "/v1/kv/watched", value.encode())
    generator.expect(f"seen {value}")
    await_catalog(cluster, generator)


def await_catalog(cluster: Cluster, generator: Generator) -> None:
    checks = 2 * generator.agents + len(cluster.servers("dc1"))
    until(lambda: passing_checks(cluster) == checks, TIMEOUT, 2, "all agents in the catalog")


def many(cluster: Cluster, root: Path, results: Results) -> None:
    servers, agents = cluster.servers("dc1"), AGENTS[cluster.system.name]
    cluster.await_write(cluster.leader("dc1"), "/v1/kv/watched", b"first")
    with contextlib.closing(Generator(root, servers, agents)) as generator:
        generator.expect("started")
        began = time.monotonic()
        with elections(cluster, results, "start"):
            generator.expect("seen first")
            await_catalog(cluster, generator)
            results.add("start.complete", time.monotonic() - began, "s")
            generator.expect("listed")
            results.add("start.listed", time.monotonic() - began, "s")
            results.add("idle.cpu", idle(servers)[0] * 100, "% of a core")
            results.add("idle.memory", max(memory(node.pid)[0] for node in servers) / MIB, "MiB")

        began = time.monotonic()
        cluster.await_write(cluster.leader("dc1"), "/v1/kv/watched", b"second")
        generator.expect("seen second")
        results.add("idle.change", time.monotonic() - began, "s")
        # Until the agents have repeated their queries.
        time.sleep(IDLE_SECONDS / 3)
        health = get(cluster.leader("dc1").http, "/v1/health/state/any", 60).index
        cluster.kill(*servers)
        began = time.monotonic()
        cluster.start(*servers)
        with elections(cluster, results, "restart"):
            results.add("restart.leader", time.monotonic() - began, "s")
            await_complete(cluster, generator, "third")
            results.add("restart.complete", time.monotonic() - began, "s")
            time.sleep(IDLE_SECONDS)
        checks = get(cluster.leader("dc1").http, "/v1/health/state/any", 60).json()
        changed = [it for it in checks if it["ModifyIndex"] > int(health) and it["Node"].startswith("agent-")]
        results.add("restart.changed_checks", len(changed), "checks")


def run(system: System) -> Run:
    Namespace()
    with tempfile.TemporaryDirectory(prefix="agents-") as directory:
        root = Path(directory)
        results, cluster = Results(), Cluster(system, root, dcs=("dc1",))
        try:
            cluster.start(*cluster.servers("dc1"))
            cluster.await_converged("dc1")
            (many if isinstance(system, WithOwnAuthority) else processes)(cluster, root, results)
            return results.json()
        finally:
            cluster.stop()


if __name__ == "__main__":
    files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    systems = [WithOwnAuthority(name) if name in AGENTS else load(name) for name in sys.argv[1:] or ["large"]]
    with ProcessPoolExecutor(len(systems)) as pool:
        runs = {system.name: [result] for system, result in zip(systems, pool.map(run, systems), strict=True)}
    report(runs, {system.name: system.version() for system in systems})
