"""What a scenario gets: the datacenters dc1 and dc2 of one system, their data, and the results."""

import json
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from .clients import Address, Reply, Request, get, put
from .cluster import Cluster, until
from .load import Load, pump
from .results import Meter
from .systems import System

VALUE = "v" * 512


class Federation:
    def __init__(self, system: System, root: Path, net: str, meter: Meter, loads: Sequence[str] = ()) -> None:
        """`loads` names the load tests to run; without names, all run."""
        self.system, self.root, self.net, self.meter = system, root, net, meter
        self.results = meter.results
        self.cluster = Cluster(system, root, net)
        self._loads = loads
        self._keys: set[str] = set()
        self._services: set[tuple[str, str]] = set()

    def start(self) -> None:
        """Starts all agents, and measures how long that takes."""
        cluster, add = self.cluster, self.results.add
        for dc in ("dc1", "dc2"):
            began = time.monotonic()
            cluster.start(*cluster.servers(dc))
            leader = cluster.leader(dc)
            add(f"cold_start.{dc}.leader", time.monotonic() - began, "s")
            cluster.await_write(leader, "/v1/kv/bench/first", b"1")
            add(f"cold_start.{dc}.first_write", time.monotonic() - began, "s")
        until(lambda: get(cluster.leader("dc1").http, "/v1/kv/bench/first?dc=dc2").ok, 60, what="dc1 to reach dc2")
        add("cold_start.dc2.reachable_from_dc1", time.monotonic() - began, "s")
        cluster.start(cluster.client("dc1"), cluster.client("dc2"))
        for dc in ("dc1", "dc2"):
            cluster.await_converged(dc)
        cluster.await_federated()

    def addr(self, role: str) -> Address:
        """Returns the HTTP address of the "leader", a "follower" or the "client" in dc1."""
        if role == "client":
            return self.cluster.client("dc1").http
        return {"leader": self.cluster.leader, "follower": self.cluster.follower}[role]("dc1").http

    def load(self, name: str, generator: Callable[..., Load], *args: object, **kwargs: object) -> None:
        """Runs a load generator, and records its results below `name`."""
        if not self._loads or name in self._loads:
            self.meter.load(self.cluster.pids, name, generator, *args, **kwargs)

    def expect(self, addr: Address, path: str) -> Reply:
        """Fails unless the status is 200, so that no load test measures an error."""
        reply = get(addr, path)
        if not reply.ok:
            raise RuntimeError(f"GET {path} at {addr[0]} failed: {reply.status} {reply.text[:200]}")
        return reply

    def need_key(self, dc: str) -> None:
        """Writes the key bench/read, once."""
        if dc not in self._keys:
            reply = put(self.cluster.leader(dc).http, "/v1/kv/bench/read", VALUE.encode())
            if not reply.ok:
                raise RuntimeError(f"PUT bench/read failed: {reply.status} {reply.text}")
            servers = self.cluster.servers(dc)
            path = "/v1/kv/bench/read?stale"
            until(lambda: all(get(it.http, path).ok for it in servers), 60, what="all servers to have the key")
            self._keys.add(dc)

    def need_instances(self, dc: str, service: str, count: int) -> None:
        """Registers passing instances of a service, once."""
        if (dc, service) not in self._services:
            pump(self.cluster.leader(dc).http, (registration(service, number) for number in range(count)))
            self._services.add((dc, service))


def registration(service: str, number: int) -> Request:
    """Returns the request that registers an instance in the catalog, on a node of its own."""
    body = {
        "Node": f"{service}-node-{number}",
        "Address": f"10.{number >> 16 & 255}.{number >> 8 & 255}.{number & 255}",
        "Service": {"ID": f"{service}-{number}", "Service": service, "Port": 8080, "Tags": ["primary", "v1"]},
        "Check": {
            "Name": f"{service} alive",
            "CheckID": f"service:{service}-{number}",
            "ServiceID": f"{service}-{number}",
            "Status": "passing",
        },
    }
    return "PUT", "/v1/catalog/register", json.dumps(body).encode()
