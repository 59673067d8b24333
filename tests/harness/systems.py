"""How to start an agent of each system under test.

A script can define a subclass with another configuration: `--system tests/bench/FILE.py:Class`.
"""

import functools
import importlib.util
import json
import os
import subprocess
from dataclasses import dataclass, field
from pathlib import Path
from types import ModuleType

from .clients import Address
from .machine import Command
from .settings import PEERS, RELEASE, sized

HTTP_PORT = 8500
DNS_PORT = 8600


@dataclass
class Node:
    """A server or a client agent, with a loopback address of its own."""

    name: str
    dc: str
    ip: str
    server: bool
    dir: Path
    process: subprocess.Popen[bytes] | None = field(default=None, repr=False)

    @property
    def http(self) -> Address:
        return self.ip, HTTP_PORT

    @property
    def dns(self) -> Address:
        return self.ip, DNS_PORT

    @property
    def data(self) -> Path:
        return self.dir / "data"

    @property
    def log(self) -> Path:
        return self.dir / "log"

    @property
    def pid(self) -> int:
        assert self.process, f"{self.name} is not running"
        return self.process.pid

    def check_running(self) -> None:
        if self.process and (status := self.process.poll()) is not None:
            log = self.log.read_text(errors="replace").splitlines()[-10:]
            raise RuntimeError("\n".join([f"{self.name} exited with status {status}; the end of its log:", *log]))


class System:
    """A program that takes Consul's command line and configuration file."""

    name: str
    binary: Path
    # None is the default of the system.
    raft_multiplier: int | None = None

    def version(self) -> str:
        output = subprocess.run([self.binary, "version"], capture_output=True, text=True, check=True).stdout
        return output.splitlines()[0]

    def config(self, node: Node, peers: list[Node], remotes: list[Node]) -> dict[str, object]:
        """`peers` are the servers of the node's datacenter, `remotes` those of all other datacenters."""
        config: dict[str, object] = {
            "datacenter": node.dc,
            "node_name": node.name,
            "data_dir": str(node.data),
            "bind_addr": node.ip,
            "client_addr": node.ip,
            "advertise_addr": node.ip,
            "ports": {"http": HTTP_PORT, "dns": DNS_PORT},
            "retry_join": [peer.ip for peer in peers],
            # With the default of 30 s, the startup time would depend on the order in which the agents start.
            "retry_interval": "1s",
            "disable_update_check": True,
        }
        if node.server:
            config |= {
                "server": True,
                "bootstrap_expect": len(peers),
                "retry_join_wan": [peer.ip for peer in remotes],
                "retry_interval_wan": "1s",
            }
        if self.raft_multiplier:
            config["performance"] = {"raft_multiplier": self.raft_multiplier}
        return config

    def command(self, node: Node, peers: list[Node], remotes: list[Node]) -> Command:
        """Writes the configuration file, and returns the command that starts the agent."""
        path = node.dir / "config.json"
        path.write_text(json.dumps(self.config(node, peers, remotes), indent=1))
        return [self.binary, "agent", "-config-file", path]

    def env(self, node: Node) -> dict[str, str]:
        return {}


class Consul(System):
    name = "consul"
    binary = PEERS / "consul/usr/bin/consul"
    raft_multiplier = sized(None, 1)


class ConsulFast(Consul):
    """Consul with the Raft timing that its documentation recommends for production."""

    name = "consul-fast"
    raft_multiplier = 1


class Candidate(System):
    """Causeway. CANDIDATE is the path of its binary."""

    name = "candidate"
    binary = Path(os.environ.get("CANDIDATE", RELEASE)).resolve()

    def config(self, node: Node, peers: list[Node], remotes: list[Node]) -> dict[str, object]:
        # Instances have invented addresses, which no packet must be sent to.
        return super().config(node, peers, remotes) | {"path_checks": {"networks": ["127.0.0.0/8"]}}


SYSTEMS: dict[str, type[System]] = {system.name: system for system in (Consul, ConsulFast, Candidate)}


def load(name: str) -> System:
    """Returns the system with this name, or the one in `FILE.py:Class`."""
    if name in SYSTEMS:
        return SYSTEMS[name]()
    path, _, class_name = name.rpartition(":")
    if not path:
        raise SystemExit(f"unknown system {name}: use {', '.join(SYSTEMS)} or FILE.py:Class")
    system: System = getattr(_import(path), class_name)()
    return system


@functools.cache
def _import(path: str) -> ModuleType:
    """Imports a script once, so that its scenarios and all its systems share their classes."""
    spec = importlib.util.spec_from_file_location(Path(path).stem, path)
    if spec is None or spec.loader is None:
        raise SystemExit(f"cannot import {path}: not a Python file")
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module
