#!/usr/bin/env python3
"""Checks that a federation with ever new names stops growing.

    CANDIDATE=target/release/causeway tests/bench/endurance.py --operations 200000

Two datacenters with one server and one client agent each have ACLs and a default failover policy. Each round creates a
token, a node, services, keys and a session with new names, looks them up over HTTP and DNS, and deletes those of an
earlier round. The run fails if any figure of a process is more than 10 % higher in the second half than in the first.
Each half counts with its maximum, because logs and caches grow and shrink in turn.

OPERATIONS sets the default of --operations (1000000).
"""

import argparse
import contextlib
import json
import os
import tempfile
import time
import uuid
from collections import Counter, deque
from collections.abc import Iterable, Sequence
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from dataclasses import dataclass
from pathlib import Path
from threading import Event

from harness.clients import Conn, dns, get
from harness.cluster import Cluster, until
from harness.machine import MIB, memory
from harness.results import ERROR_SHARE_MAX, show
from harness.settings import QUICK
from harness.systems import Candidate, Node

OPERATIONS = int(os.environ.get("OPERATIONS", "1000000"))
GROWTH_MAX = 0.10
WORKERS = 4
# The rounds of one worker whose records exist at the same time.
LIVE_ROUNDS = 50
SAMPLE_SECONDS = 2
MANAGEMENT = str(uuid.uuid4())
# The nodes of the rounds have no agent, and nothing is sent to this address.
ADDRESS = "127.78.9.9"
RULES = """
service_prefix "s-" { policy = "write" }
node_prefix "" { policy = "write" }
key_prefix "endurance/" { policy = "write" }
session_prefix "" { policy = "write" }
"""

# A process and the name of a figure.
Figures = dict[tuple[str, str], float]


class WithAclsAndFailover(Candidate):
    def config(self, node: Node, peers: list[Node], remotes: list[Node]) -> dict[str, object]:
        tokens = {"agent": MANAGEMENT, "default": MANAGEMENT}
        config = super().config(node, peers, remotes) | {"primary_datacenter": "dc1"}
        if node.server:
            config["failover"] = {"min_healthy": 1}
            if node.dc == "dc1":
                tokens["initial_management"] = MANAGEMENT
        return config | {"acl": {"enabled": True, "default_policy": "deny", "tokens": tokens}}


@dataclass(frozen=True)
class Round:
    """What a round has created."""

    name: str
    dc: str
    accessor: str
    session: str


class Worker:
    """Sends one operation at a time, over one connection to each agent."""

    def __init__(self, number: int, cluster: Cluster, operations: int, rate: float) -> None:
        self.number, self.operations, self.rate = number, operations, rate
        self.server, self.client = cluster.servers("dc1")[0], cluster.client("dc1")
        self.remote_client = cluster.client("dc2")
        self.conns = {node.name: Conn(node.http, 30) for node in (self.server, self.client, self.remote_client)}
        self.done = 0
        self.errors: Counter[str] = Counter()

    def run(self, stop: Event) -> None:
        live: deque[Round] = deque()
        due, rounds = time.monotonic(), 0
        while self.done < self.operations and not stop.is_set():
            before = self.done
            rounds += 1
            live.append(self.create(f"{self.number}-{rounds:07}", "dc2" if rounds % 2 == 0 else "dc1"))
            # The mirrors already have the services of the older rounds.
            self.look_up(live[len(live) // 2])
            if len(live) > LIVE_ROUNDS:
                self.delete(live.popleft())

            # Request IDs are remembered for a fixed time, so a burst after a delay would look like growth.
            due = max(due + (self.done - before) / self.rate, time.monotonic())
            stop.wait(due - time.monotonic())

    def create(self, name: str, dc: str) -> Round:
        token = self.call(self.server, "PUT", "/v1/acl/token", {"Policies": [{"Name": "endurance"}]})
        secret = token.get("SecretID", "")
        # dc2 may not have the token yet.
        query = f"token={secret}" if dc == "dc1" else "dc=dc2"
        registration = {
            "Datacenter": dc,
            "Node": f"n-{name}",
            "Address": ADDRESS,
            "Service": {"Service": f"s-{name}", "Port": 80, "Tags": [f"t-{name}"]},
            "Check": {"Name": "up", "ServiceID": f"s-{name}", "Status": "passing"},
        }
        self.call(self.server, "PUT", f"/v1/catalog/register?{query}", registration)
        self.call(self.client, "PUT", "/v1/agent/service/register", {"Name": f"s-local-{name}", "Port": 80})
        self.call(self.client, "PUT", f"/v1/kv/endurance/{name}/value?{query}", name)
        definition = {"Name": name, "Node": f"n-{name}", "NodeChecks": [], "TTL": "1h", "Behavior": "delete"}
        session = self.call(self.server, "PUT", f"/v1/session/create?{query}", definition).get("ID", "")
        self.call(self.client, "PUT", f"/v1/kv/endurance/{name}/lock?acquire={session}&{query}", name)

        self.call(self.client, "GET", f"/v1/health/service/s-{name}?passing&token={secret}")
        self.call(self.server, "GET", f"/v1/health/service/s-missing-{name}?token={secret}")
        return Round(name, dc, token.get("AccessorID", ""), session)

    def look_up(self, created: Round) -> None:
        name, dc = created.name, created.dc
        self.call(self.server, "GET", f"/v1/health/service/s-{name}?tag=t-{name}")
        self.call(self.client, "GET", f"/v1/health/service/s-{name}?cached")
        self.call(self.client, "GET", f"/v1/catalog/service/s-{name}?dc=dc2&stale")
        self.call(self.client, "GET", f"/v1/catalog/node/n-{name}?dc={dc}")
        # With three lookups in each round, the cache of this agent reaches its limit in the first half, too.
        for path in (f"health/service/s-{name}?passing", f"health/service/s-{name}", f"catalog/service/s-{name}"):
            self.call(self.remote_client, "GET", f"/v1/{path}")
        # A remote name only counts as a dependency from its third request.
        for _ in range(3):
            self.call(self.remote_client, "GET", f"/v1/kv/endurance/{name}/value?dc={dc}")
        for question in (f"s-{name}.service", f"s-{name}.service.dc2", f"s-missing-{name}.service", f"n-{name}.node"):
            code, _, _ = dns(self.client.dns, f"{question}.consul")
            self.count(None if code in ("NOERROR", "NXDOMAIN") else f"DNS: {code}")

    def delete(self, created: Round) -> None:
        name, dc = created.name, created.dc
        self.call(self.client, "PUT", f"/v1/session/destroy/{created.session}?dc={dc}")
        self.call(self.client, "DELETE", f"/v1/kv/endurance/{name}/value?dc={dc}")
        self.call(self.client, "PUT", f"/v1/agent/service/deregister/s-local-{name}")
        self.call(self.server, "PUT", f"/v1/catalog/deregister?dc={dc}", {"Datacenter": dc, "Node": f"n-{name}"})
        self.call(self.server, "DELETE", f"/v1/acl/token/{created.accessor}")

    def call(self, node: Node, method: str, path: str, body: object = None) -> dict[str, str]:
        """Returns the JSON object that a write has returned; an empty one for other responses."""
        reply = self.conns[node.name].request(method, path, b"" if body is None else json.dumps(body).encode())
        self.count(None if reply.ok else f"{method} /v1/{path.split('/')[2]} at {node.name}: {reply.status}")
        return dict(reply.json()) if reply.ok and method == "PUT" and reply.body.startswith(b"{") else {}

    def count(self, error: str | None) -> None:
        self.done += 1
        if error:
            self.errors[error] += 1


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--operations", type=int, default=OPERATIONS, help="Send this many requests and DNS queries")
    # At this rate, the first half of a million operations outlasts the 15 minutes of a tombstone.
    parser.add_argument("--rate", type=float, default=500, help="Send at most this many operations per second")
    options = parser.parse_args()

    with tempfile.TemporaryDirectory(prefix="endurance-") as root:
        cluster = Cluster(WithAclsAndFailover(), Path(root), net="127.78", servers=1)
        try:
            start(cluster)
            share = options.operations // WORKERS
            workers = [Worker(number, cluster, share, options.rate / WORKERS) for number in range(WORKERS)]
            first, second = measure(cluster, workers)
        finally:
            cluster.stop()

    print(table(first, second))
    errors = sum((worker.errors for worker in workers), Counter[str]())
    for error, count in errors.most_common():
        print(f"{count} operations failed: {error}")
    # The caches are still filling at the end of a smoke test.
    failures = [] if QUICK else growing(first, second)
    if errors.total() > ERROR_SHARE_MAX * options.operations:
        failures.append(f"{errors.total()} of {options.operations} operations failed")
    if failures:
        raise SystemExit("\n".join(["the endurance run failed:", *failures]))


def start(cluster: Cluster) -> None:
    cluster.start(*cluster.nodes)
    for dc in ("dc1", "dc2"):
        cluster.await_converged(dc)
    cluster.await_federated()
    with contextlib.closing(Conn(cluster.leader("dc1").http)) as conn:
        reply = conn.request("PUT", "/v1/acl/policy", json.dumps({"Name": "endurance", "Rules": RULES}).encode())
    if not reply.ok:
        raise RuntimeError(f"cannot create the policy: {reply.status} {reply.text}")
    for node in cluster.nodes:
        await_failover(node)


def await_failover(node: Node) -> None:
    """Waits until lookups work, for which the servers need their mirrors."""
    until(lambda: get(node.http, "/v1/health/service/s-none").ok, 60, 0.1, f"a lookup at {node.name}")


def measure(cluster: Cluster, workers: Sequence[Worker]) -> tuple[Figures, Figures]:
    """Runs the workers. Returns the maximum of each figure in the first and in the second half of the operations."""
    total = sum(worker.operations for worker in workers)
    halves = sample(cluster), Figures()
    began, tenths, stop = time.monotonic(), 0, Event()
    with ThreadPoolExecutor(len(workers)) as pool:
        running = {pool.submit(worker.run, stop) for worker in workers}
        try:
            while running:
                ended, running = wait(running, SAMPLE_SECONDS, FIRST_EXCEPTION)
                figures = sample(cluster)
                for future in ended:
                    future.result()

                done = sum(worker.done for worker in workers)
                half = halves[2 * done > total]
                half.update({key: max(value, half.get(key, 0)) for key, value in figures.items()})
                if 10 * done // total > tenths:
                    tenths = 10 * done // total
                    sizes = ", ".join(f"{it.name} {show(figures[it.name, 'memory, MiB'])}" for it in cluster.nodes)
                    print(f"{done:,} operations after {time.monotonic() - began:.0f} s; MiB: {sizes}", flush=True)
        finally:
            stop.set()
    return halves


def sample(cluster: Cluster) -> Figures:
    figures: Figures = {}
    for node in cluster.nodes:
        node.check_running()
        metrics = get(node.http, "/v1/agent/metrics?format=prometheus", 30)
        if not metrics.ok:
            raise RuntimeError(f"cannot read the metrics of {node.name}: {metrics.status} {metrics.text}")
        sizes = file_sizes(node.data.rglob("*"))

        figures[node.name, "memory, MiB"] = memory(node.pid)[0] / MIB
        figures[node.name, "disk, KiB"] = sum(sizes.values()) / 1024
        if node.server:
            snapshots = [size for path, size in sizes.items() if "snapshot" in str(path.relative_to(node.data))]
            figures[node.name, "snapshot, KiB"] = max(snapshots, default=0) / 1024
        figures[node.name, "descriptors"] = len(os.listdir(f"/proc/{node.pid}/fd"))
        figures[node.name, "metric series"] = sum(not line.startswith("#") for line in metrics.text.splitlines())
    return figures


def file_sizes(paths: Iterable[Path]) -> dict[Path, int]:
    sizes = {}
    for path in paths:
        # The agent may have removed the file meanwhile.
        with contextlib.suppress(FileNotFoundError):
            if path.is_file():
                sizes[path] = path.stat().st_size
    return sizes


def growing(first: Figures, second: Figures) -> list[str]:
    """Describes the figures that have grown too much."""
    return [
        f"{node}: {name}: grew from {show(first[node, name])} to {show(value)}"
        for (node, name), value in second.items()
        if value > first[node, name] * (1 + GROWTH_MAX)
    ]


def table(first: Figures, second: Figures) -> str:
    lines = ["| process | figure | first half | second half | growth, % |", "| --- | --- | --: | --: | --: |"]
    for (node, name), value in second.items():
        before = first[node, name]
        growth = f"{(value / before - 1) * 100:.0f}" if before else "-"
        lines.append(f"| {node} | {name} | {show(before)} | {show(value)} | {growth} |")
    return "\n".join(lines)


if __name__ == "__main__":
    main()
