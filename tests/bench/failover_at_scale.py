#!/usr/bin/env python3
"""Measures how the time of a failover, and its cost for a healthy datacenter, grow with the number of services.

    CANDIDATE=BINARY tests/bench/failover_at_scale.py

dc1 has three servers and only callers. dc2 and dc3 have one server each, and SIZES services (20000) with five
instances. At two client agents of dc1, a blocking query waits for each of the first 10,000 services, five proxies
follow 100 services, and DNS lookups go through all services. dc2 is killed and restarts. Then it is drained, and
returns. It restores a snapshot, so that dc1 loads its mirror again. At last, thousands of clients and other programs
keep every core busy.
"""

import contextlib
import json
import multiprocessing
import os
import re
import resource
import select
import socket
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from harness.clients import Address, Request, dns, get, put
from harness.cluster import Cluster, until
from harness.load import percentile, pump, wrk
from harness.machine import MIB, Window, memory, spawn
from harness.network import Namespace
from harness.results import Results, report
from harness.settings import sized
from harness.systems import Candidate, Node

SIZES = [int(size) for size in os.environ.get("SIZES", "20000").split(",")]
QUERIES_MAX = 10_000
INSTANCES = 5
NODES = 500
PROXIES = 5
UPSTREAMS_MAX = 20
# Requests per second of the callers beside the blocking queries.
RATES = {"write": 50, "read": 50, "dns": 200}
# How long an event is measured after the last query has moved. The leader may still be writing records.
SETTLE_SECONDS = sized(4, 1)
# After a shorter outage, lookups would return without a hold-down time, so a fast machine would measure less work.
OUTAGE_SECONDS = sized(12, 0)
DRAIN_SECONDS = sized(20, 2)
BUSY_SECONDS = sized(15, 1)
# Connections to each server of dc1 that send one lookup after the other while every core is busy.
BUSY_CONNECTIONS = sized(2000, 10)
TIMEOUT = 120
# Concurrent requests of each caller.
THREADS = 200


class WithPolicy(Candidate):
    def config(self, node: Node, peers: list[Node], remotes: list[Node]) -> dict[str, object]:
        config = super().config(node, peers, remotes)
        config |= {"primary_datacenter": "dc1", "limits": {"http_max_conns_per_client": QUERIES_MAX}}
        if node.server:
            config |= {"failover": {"datacenters": ["dc2", "dc3"], "hold_down": "3s"}, "connect": {"enabled": True}}
        return config


class Queries(threading.Thread):
    """Keeps a blocking query open for each service, and records which datacenters answer it since when."""

    HEAD = re.compile(rb"(?is)^HTTP/1.1 (\d+)(?=.*\ncontent-length: (\d+))(?:(?=.*\nx-consul-index: (\d+)))?")

    def __init__(self, agents: list[Address], count: int) -> None:
        super().__init__(daemon=True)
        self.sockets: list[socket.socket] = []
        for service in range(count):
            self.sockets.append(socket.create_connection(agents[service % len(agents)], TIMEOUT))
            self.ask(service, b"0")
            # Waiting for each first response keeps the agent's queue of new connections short.
            self.sockets[-1].recv(1, socket.MSG_PEEK)
            self.sockets[-1].settimeout(None)
        self.answers = [("", 0.0)] * count
        self.responded = [0.0] * count
        self.failures = 0
        self.stopped = False

    def run(self) -> None:
        services = {sock.fileno(): service for service, sock in enumerate(self.sockets)}
        received = [b""] * len(self.sockets)
        with select.epoll() as poll:
            for sock in self.sockets:
                poll.register(sock, select.EPOLLIN)
            while not self.stopped:
                for file, _ in poll.poll(0.1):
                    service = services[file]
                    data = self.sockets[service].recv(1 << 16)
                    if not data:
                        raise ConnectionError("the agent has closed a connection")
                    received[service] = self.handle(service, received[service] + data)

    def ask(self, service: int, index: bytes) -> None:
        request = b"GET /v1/health/service/s%d?passing&stale&index=%s HTTP/1.1\r\nHost: a\r\n\r\n" % (service, index)
        self.sockets[service].sendall(request)

    def handle(self, service: int, data: bytes) -> bytes:
        """Returns the data that must wait for the rest of its response."""
        head, _, body = data.partition(b"\r\n\r\n")
        found = self.HEAD.match(head)
        if not found or len(body) < int(found[2]):
            return data
        answering = " ".join(f"dc{number}" for number in (2, 3) if b'"10.%d.' % number in body)
        self.responded[service] = time.time()
        if found[1] != b"200" or not answering:
            self.failures += 1
        elif answering != self.answers[service][0]:
            self.answers[service] = answering, time.time()
        self.ask(service, found[3] or b"0")
        return b""

    def wait_for(self, dc: str) -> list[float]:
        """Waits until `dc` alone answers all queries. Returns when each one has moved there."""

        def have_moved() -> bool:
            assert self.is_alive(), "the queries have failed"
            return all(name == dc for name, _ in self.answers)

        until(have_moved, TIMEOUT, 0.2, f"{dc} to answer all queries")
        return [moved_at for _, moved_at in self.answers]

    def wait_for_responses(self, after: float) -> list[float]:
        """Waits until all queries have got a response after a time. Returns the times of their last responses."""
        until(lambda: min(self.responded) > after, TIMEOUT, 0.2, "a response to each query")
        return list(self.responded)

    def close(self) -> None:
        self.stopped = True
        self.join()
        for sock in self.sockets:
            sock.close()


@contextlib.contextmanager
def paced(rate: int, send: Callable[[int], bool]) -> Iterator[list[float]]:
    """Calls `send` at a fixed rate in another process. Afterwards, the list has the seconds of each call.

    A call does not wait for earlier ones, and counts from the time at which it was due. A failed call counts as
    infinitely slow.
    """
    context = multiprocessing.get_context("fork")
    own_end, other_end = context.Pipe()

    def measure(number: int, due: float) -> float:
        succeeded = send(number)
        return time.monotonic() - due if succeeded else float("inf")

    def run() -> None:
        start = time.monotonic()
        calls: list[Future[float]] = []
        with ThreadPoolExecutor(THREADS) as pool:
            while not other_end.poll(max(0, (due := start + len(calls) / rate) - time.monotonic())):
                calls.append(pool.submit(measure, len(calls), due))
        other_end.send([call.result() for call in calls])

    process = context.Process(target=run, daemon=True)
    process.start()
    other_end.close()
    seconds: list[float] = []
    yield seconds
    own_end.send("stop")
    seconds.extend(own_end.recv())
    process.join()


class Measurement:
    """The federation for one number of services, with its callers."""

    def __init__(self, cluster: Cluster, services: int, queries: Queries, results: Results) -> None:
        self.cluster, self.services, self.queries, self.results = cluster, services, queries, results
        self.leader = cluster.leader("dc1").http

    def run(self) -> None:
        self.queries.wait_for("dc2")
        time.sleep(SETTLE_SECONDS)
        (dc2,) = self.cluster.servers("dc2")
        restart_at = time.monotonic() + OUTAGE_SECONDS
        self.measure_move("loss", lambda: self.cluster.kill(dc2), "dc3")
        time.sleep(max(0, restart_at - time.monotonic()))
        self.measure_move("restart", lambda: self.cluster.start(dc2), "dc2")
        self.measure_move("drain", self.drain, "dc3")
        self.measure_move("return", lambda: self.change_drain("return/dc2?now"), "dc2")
        snapshot = get(dc2.http, "/v1/snapshot", TIMEOUT).body
        self.measure("reload", lambda: self.restore(dc2, snapshot))
        self.measure_memory()
        self.measure("busy", self.overload)

    def measure_memory(self) -> None:
        groups = {dc: self.cluster.servers(dc) for dc in ("dc1", "dc3")} | {"client": [self.cluster.client("dc1")]}
        for name, nodes in groups.items():
            resident = max(memory(node.pid)[0] for node in nodes)
            self.results.add(f"{self.services}.memory.{name}", resident / MIB, "MiB")

    def measure_move(self, event: str, trigger: Callable[[], None], answering: str) -> None:
        def move() -> list[float]:
            trigger()
            return self.queries.wait_for(answering)

        self.measure(event, move)

    def measure(self, event: str, run: Callable[[], list[float]]) -> None:
        """`run` causes the event, and returns when each query has got its new answer."""
        term, failures = self.term(), self.queries.failures
        with self.callers() as calls, Window(node.pid for node in self.cluster.servers("dc1")) as servers:
            began = time.time()
            moved = run()
            time.sleep(SETTLE_SECONDS)

        def add(name: str, value: float, unit: str) -> None:
            self.results.add(f"{self.services}.{event}.{name}", value, unit)

        if event == "loss":
            add("since_detection", max(moved) - self.first_event("requests are no longer sent there", began), "s")
        if moved:
            add("last", max(moved) - began, "s")
        add("cpu", servers.own, "s")
        add("elections", self.term() - term, "elections")
        for kind, seconds in calls.items():
            add(f"{kind}.p99", percentile(filter(lambda it: it < float("inf"), seconds), 99) * 1e3, "ms")
        failed_calls = sum(seconds.count(float("inf")) for seconds in calls.values())
        add("failed", self.queries.failures - failures + failed_calls, "requests")

    @contextlib.contextmanager
    def callers(self) -> Iterator[dict[str, list[float]]]:
        follower = self.cluster.follower("dc1").http
        agent = self.cluster.client("dc1").dns
        senders: dict[str, Callable[[int], bool]] = {
            "write": lambda _: put(follower, "/v1/kv/bench/mark", b"1").ok,
            "read": lambda _: get(follower, "/v1/kv/bench/mark").ok,
            # A large step, so that the lookups also reach the services without a blocking query.
            "dns": lambda number: dns(agent, f"s{number * 7919 % self.services}.service.consul")[1] > 0,
        }
        with contextlib.ExitStack() as stack:
            yield {kind: stack.enter_context(paced(RATES[kind], send)) for kind, send in senders.items()}

    def drain(self) -> None:
        self.change_drain(f"drain/dc2?over={DRAIN_SECONDS}s&expires=1h&override=capacity")
        time.sleep(DRAIN_SECONDS)

    def restore(self, server: Node, snapshot: bytes) -> list[float]:
        """A restore gives every record a new index, so all answers change."""
        began = time.time()
        if not (reply := put(server.http, "/v1/snapshot", snapshot, TIMEOUT)).ok:
            raise RuntimeError(f"the snapshot was not restored: {reply.text[:1000]}")
        return self.queries.wait_for_responses(began)

    def overload(self) -> list[float]:
        """Sends lookups faster than the servers answer them, beside an endless loop for each core."""
        servers = self.cluster.servers("dc1")
        with contextlib.ExitStack() as stack, ThreadPoolExecutor() as pool:
            for _ in os.sched_getaffinity(0):
                loop = spawn([sys.executable, "-c", "while True: pass"], Path(os.devnull))
                stack.callback(loop.wait)
                stack.callback(loop.kill)
            path = "/v1/health/service/s0?passing&stale"
            loads = [pool.submit(wrk, it.http, path, BUSY_CONNECTIONS, BUSY_SECONDS) for it in servers]
            if not all(load.result().requests for load in loads):
                raise RuntimeError("a server has answered no lookup")
        return []

    def change_drain(self, path: str) -> None:
        reply = put(self.leader, f"/v1/federation/{path}", timeout=TIMEOUT)
        if not reply.ok or not reply.json()["Drain"]:
            raise RuntimeError(f"{path} was refused: {reply.text[:1000]}")

    def term(self) -> int:
        return int(get(self.leader, "/v1/agent/self", TIMEOUT).json()["Stats"]["raft"]["term"])

    def first_event(self, text: str, after: float) -> float:
        events = get(self.leader, "/v1/federation/timeline?dc=dc2", TIMEOUT).json()["Events"]
        times = [float(it["TimeMs"]) / 1e3 for it in events if it["Datacenter"] == "dc1" and it["Text"] == text]
        return min(moment for moment in times if moment > after)


def transactions(operations: list[dict[str, object]]) -> Iterator[Request]:
    for start in range(0, len(operations), 60):
        yield "PUT", "/v1/txn", json.dumps(operations[start : start + 60]).encode()


def register(server: Node, services: int) -> None:
    """The second number of each address is that of the datacenter."""
    nodes = [{"Node": f"m{it}", "Address": f"10.{server.dc[-1]}.{it // 250}.{it % 250 + 1}"} for it in range(NODES)]
    pump(server.http, transactions([{"Node": {"Verb": "set", "Node": node}} for node in nodes]), threads=1)
    operations: list[dict[str, object]] = []
    for number in range(services * INSTANCES):
        name = f"s{number // INSTANCES}"
        is_upstream = number // INSTANCES < PROXIES * UPSTREAMS_MAX
        service = {"ID": name, "Service": name, "Port": 80, "Connect": {"Native": is_upstream}}
        operations.append({"Service": {"Verb": "set", "Node": f"m{number % NODES}", "Service": service}})
    pump(server.http, transactions(operations), threads=4)


def start(cluster: Cluster, services: int) -> None:
    """Starts the agents, and waits until the servers of dc1 have mirrored all services."""
    cluster.nodes = [node for node in cluster.nodes if node.dc == "dc1" or node.name.endswith("s1")]
    second_agent = Node("dc1-c2", "dc1", "127.0.1.12", False, cluster.client("dc1").dir.with_name("dc1-c2"))
    second_agent.data.mkdir(parents=True)
    cluster.nodes.append(second_agent)
    cluster.start(*cluster.nodes)
    for dc in "dc1", "dc2", "dc3":
        cluster.await_converged(dc)
    cluster.await_federated()
    for dc in "dc2", "dc3":
        register(cluster.leader(dc), services)
        assert put(cluster.leader(dc).http, "/v1/catalog/register", b'{"Node": "last", "Address": "10.0.0.1"}').ok

    def is_mirrored() -> bool:
        paths = [f"/v1/catalog/node/last?stale&dc={dc}" for dc in ("dc2", "dc3")]
        replies = [get(server.http, path) for server in cluster.servers("dc1") for path in paths]
        return all(b'"last"' in reply.body and "x-causeway-source" in reply.headers for reply in replies)

    until(is_mirrored, TIMEOUT, 0.5, "the mirrors")


@contextlib.contextmanager
def proxies(system: Candidate, agent: Node, services: int) -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        processes = []
        for proxy in range(PROXIES):
            numbers = range(proxy, min(services, PROXIES * UPSTREAMS_MAX), PROXIES)
            options = [f"-http-addr={agent.ip}:{agent.http[1]}", f"-service=caller-{proxy}"]
            options += [f"-upstream=s{number}:{20000 + number}" for number in numbers]
            processes.append(spawn([system.binary, "connect", "proxy", *options], agent.dir / "proxies.log"))
            stack.callback(processes[-1].wait)
            stack.callback(processes[-1].kill)
        yield
        if any(process.poll() is not None for process in processes):
            raise RuntimeError(f"a proxy has stopped: {(agent.dir / 'proxies.log').read_text()[-1000:]}")


def main() -> None:
    files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    Namespace()
    system, results = WithPolicy(), Results()
    for services in SIZES:
        with contextlib.ExitStack() as stack:
            root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="failover-at-scale-")))
            cluster = Cluster(system, root, dcs=("dc1", "dc2", "dc3"))
            stack.callback(cluster.stop)
            start(cluster, services)
            stack.enter_context(proxies(system, cluster.client("dc1"), services))
            agents = [node.http for node in cluster.nodes if not node.server]
            queries = stack.enter_context(contextlib.closing(Queries(agents, min(services, QUERIES_MAX))))
            queries.start()
            Measurement(cluster, services, queries, results).run()
    report({system.name: [results.json()]}, {system.name: system.version()})


if __name__ == "__main__":
    main()
