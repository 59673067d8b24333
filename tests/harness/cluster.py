"""Datacenters on loopback addresses, each with its servers and a client agent."""

import time
import uuid
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TypeVar

from .clients import get, put
from .machine import spawn
from .systems import Node, System

T = TypeVar("T")

MARK = "/v1/kv/bench/mark"


class NotYetError(Exception):
    """A condition of `until` raises this error to say why it is not met."""


def until(
    condition: Callable[[], T | None],
    timeout: float,
    interval: float = 0.01,
    what: str = "a condition",
    retry_on: tuple[type[Exception], ...] = (),
) -> T:
    """Calls `condition` until its result is true, and returns the result. Raises `RuntimeError` after the timeout.

    The condition is also repeated if it raises `NotYetError` or an error in `retry_on`. A timeout shows the last one.
    """
    deadline = time.monotonic() + timeout
    retried: tuple[type[Exception], ...] = (NotYetError, *retry_on)
    reason = ""
    while True:
        try:
            if result := condition():
                return result
        except retried as error:
            reason = f": {error}"
        if time.monotonic() > deadline:
            raise RuntimeError(f"timed out after {timeout} s waiting for {what}{reason}")
        time.sleep(interval)


class Cluster:
    def __init__(
        self, system: System, root: Path, net: str = "127.0", dcs: Sequence[str] = ("dc1", "dc2"), servers: int = 3
    ) -> None:
        self.system = system
        self.nodes: list[Node] = []
        for subnet, dc in enumerate(dcs, 1):
            hosts = [(f"{dc}-s{host}", host, True) for host in range(1, servers + 1)] + [(f"{dc}-c1", 11, False)]
            for name, host, server in hosts:
                node = Node(name, dc, f"{net}.{subnet}.{host}", server, root / name)
                node.data.mkdir(parents=True)
                self.nodes.append(node)

    def servers(self, dc: str) -> list[Node]:
        return [node for node in self.nodes if node.dc == dc and node.server]

    def client(self, dc: str) -> Node:
        return next(node for node in self.nodes if node.dc == dc and not node.server)

    @property
    def running(self) -> list[Node]:
        return [node for node in self.nodes if node.process]

    @property
    def pids(self) -> list[int]:
        return [node.pid for node in self.running]

    def start(self, *nodes: Node) -> None:
        for node in nodes:
            remotes = [other for other in self.nodes if other.server and other.dc != node.dc]
            argv = self.system.command(node, self.servers(node.dc), remotes)
            node.process = spawn(argv, node.log, self.system.env(node), node.dir)

    def kill(self, *nodes: Node) -> None:
        processes = [node.process for node in nodes if node.process]
        for process in processes:
            process.kill()
        for process in processes:
            process.wait()
        for node in nodes:
            node.process = None

    def stop(self) -> None:
        self.kill(*self.running)

    def leader(self, dc: str, timeout: float = 60) -> Node:
        """Waits until a running server names a leader that runs."""

        def find() -> Node | None:
            servers = {node.ip: node for node in self.servers(dc) if node.process}
            for node in servers.values():
                node.check_running()
                reply = get(node.http, "/v1/status/leader", timeout=2)
                if reply.ok and (leader := servers.get(reply.json().rpartition(":")[0])):
                    return leader
            return None

        return until(find, timeout, what=f"a leader in {dc}")

    def follower(self, dc: str) -> Node:
        leader = self.leader(dc)
        return next(node for node in self.servers(dc) if node.process and node is not leader)

    def await_write(self, node: Node, path: str, value: bytes, timeout: float = 60) -> None:
        until(lambda: put(node.http, path, value).ok, timeout, what=f"a write in {node.dc}")

    def await_converged(self, dc: str, timeout: float = 60) -> None:
        """Writes a value, and waits until every running agent of the datacenter returns it."""
        mark = uuid.uuid4().hex.encode()
        self.await_write(self.leader(dc, timeout), MARK, mark, timeout)
        for node in self.running:
            if node.dc == dc:
                _await_read(node, f"{MARK}?raw&stale" if node.server else f"{MARK}?raw", mark, timeout)

    def await_federated(self, timeout: float = 60) -> None:
        """Waits until every agent reaches every datacenter. Call `await_converged` for each one first."""
        dcs = sorted({node.dc for node in self.running})
        for node in self.running:
            for dc in dcs:
                _await_read(node, f"{MARK}?dc={dc}", b"", timeout)


def _await_read(node: Node, path: str, content: bytes, timeout: float) -> None:
    def succeeds() -> bool:
        reply = get(node.http, path)
        return reply.ok and content in reply.body

    until(succeeds, timeout, 0.05, f"{path} at {node.name}")
