"""Two datacenters of one system, each with a server and a client agent."""

import base64
import json
import os
import uuid
from pathlib import Path
from typing import Any, Self

from harness.clients import Reply, call
from harness.cluster import Cluster, until
from harness.systems import Node, System

CANDIDATE = "candidate"
CONSUL = "consul"
DATACENTERS = ("dc1", "dc2")
# These agents have translate_wan_addrs.
TRANSLATING = ("dc1-s1", "dc2-c1")
# Unoptimised builds need seconds for the largest requests, and Consul for its first ACL records.
TIMEOUT = 120

Json = Any


class ComparedSystem(System):
    raft_multiplier = 1

    def __init__(self, name: str, binary: Path, state: Path) -> None:
        self.name = name
        self.binary = binary
        self.state = state
        self.token = str(uuid.uuid4())
        self.key = base64.b64encode(os.urandom(32)).decode()

    def config(self, node: Node, peers: list[Node], remotes: list[Node]) -> dict[str, object]:
        config = super().config(node, peers, remotes)
        tokens = dict.fromkeys(["master", "agent", "default", "replication"], self.token)
        config |= {
            "primary_datacenter": "dc1",
            "acl": {"enabled": True, "default_policy": "allow", "enable_token_replication": True, "tokens": tokens},
            "connect": {"enabled": True},
            "encrypt": self.key,
            "enable_script_checks": True,
            "translate_wan_addrs": node.name in TRANSLATING,
        }
        if not node.server:
            config["advertise_addr_wan"] = "198.51.100.11"
        if self.name != CONSUL:
            # Long IDs are part of the URL that removes their record.
            config["http_config"] = {"max_header_bytes": 1 << 17}
        return config

    def env(self, node: Node) -> dict[str, str]:
        return {"XDG_STATE_HOME": str(self.state)}


class Federation:
    def __init__(self, name: str, binary: Path, directory: Path, number: int) -> None:
        self.name = name
        self.binary = binary
        self.directory = directory
        self.net = f"127.{100 + number}"
        self.cluster = Cluster(ComparedSystem(name, binary, directory), directory, self.net, DATACENTERS, servers=1)
        # The records that no case has written, by store and datacenter.
        self.permanent: dict[tuple[str, str], set[str]] = {}

    def __enter__(self) -> Self:
        self.cluster.start(*self.cluster.nodes)
        return self

    def __exit__(self, *_: object) -> None:
        self.cluster.stop()

    def await_ready(self) -> None:
        for dc in DATACENTERS:
            self.cluster.await_converged(dc, TIMEOUT)
        self.cluster.await_federated(TIMEOUT)
        for dc in DATACENTERS:
            self.await_success(f"{dc}-c1", "/v1/acl/policies")
            self.await_success(f"{dc}-c1", "/v1/agent/connect/ca/leaf/ready")
            # A node that registers later would count as a record of a case.
            for node in f"{dc}-s1", f"{dc}-c1":
                self.await_success(f"{dc}-s1", f"/v1/catalog/node/{node}", b"Address")

    def await_success(self, agent: str, path: str, content: bytes = b"") -> None:
        def succeeds() -> bool:
            reply = self.send(agent, "GET", path)
            return reply.ok and content in reply.body

        until(succeeds, TIMEOUT, 0.1, f"{path} at {agent} of {self.name}")

    def node(self, name: str) -> Node:
        return next(node for node in self.cluster.nodes if node.name == name)

    def send(self, agent: str, method: str, path: str, body: Json = b"") -> Reply:
        node = self.node(agent)
        node.check_running()
        return call(node.http, method, path, encode(body), TIMEOUT)

    def require(self, agent: str, method: str, path: str, body: Json = b"") -> Reply:
        reply = self.send(agent, method, path, body)
        if not reply.ok:
            raise RuntimeError(f"{self.name}: {method} {path[:80]} failed with {reply.status}: {reply.text[:300]}")
        return reply


def encode(body: Json) -> bytes:
    return body if isinstance(body, bytes) else json.dumps(body, separators=(",", ":")).encode()
