#!/usr/bin/env python3
"""Goes back to the previous version in both ways of docs/operate/upgrades.md: go_back.py PREVIOUS NEW

Upgrades two datacenters with ACLs, and changes their data. The primary first goes back with its data, unless the
previous version refuses it. Then both datacenters go back with their snapshots. Checks what the page says is lost.
No agent has `encrypt`, so the upgraded servers generate a gossip key, and neither way back may split the pool.
"""

import base64
import json
import os
import re
import subprocess
import sys
import tempfile
import uuid
from pathlib import Path

from harness.cluster import Cluster, until
from harness.network import Namespace
from harness.settings import ROOT
from harness.systems import Node, System

PAGE = (ROOT / "docs/operate/upgrades.md").read_text(encoding="utf-8")
DATACENTERS = ("dc1", "dc2")
TOKEN = str(uuid.uuid4())
SHARED_SECRET = base64.b64encode(os.urandom(32)).decode()
TIMEOUT_SECONDS = 120


class WithAcls(System):
    def config(self, node: Node, peers: list[Node], remotes: list[Node]) -> dict[str, object]:
        acl = {"enabled": True, "default_policy": "deny", "tokens": {"agent": TOKEN}}
        # With the development CA, servers generate no gossip key.
        tls = {"shared_secret": SHARED_SECRET}
        return super().config(node, peers, remotes) | {"primary_datacenter": "dc1", "acl": acl, "tls": tls}


class Datacenter:
    def __init__(self, cluster: Cluster, name: str, directory: Path) -> None:
        self.cluster, self.name, self.dir = cluster, name, directory
        self.servers, self.client = cluster.servers(name), cluster.client(name)
        directory.mkdir()

    def attempt(self, command: str, node: Node) -> subprocess.CompletedProcess[str]:
        env = os.environ | {"CONSUL_HTTP_ADDR": f"{node.ip}:8500", "CONSUL_HTTP_TOKEN": TOKEN}
        argv = ["bash", "-c", f'causeway() {{ "$0" "$@"; }}; {command}', str(self.cluster.system.binary)]
        return subprocess.run(argv, env=env, cwd=self.dir, capture_output=True, text=True)

    def run(self, command: str) -> str:
        result = self.attempt(command, self.client)
        assert result.returncode == 0, f"{self.name}: {command}\n{result.stdout}{result.stderr}"
        return result.stdout

    def await_text(self, command: str, pattern: str, node: Node | None = None) -> None:
        agent = node or self.client

        def is_shown() -> bool:
            agent.check_running()
            return bool(re.search(pattern, self.attempt(command, agent).stdout))

        until(is_shown, TIMEOUT_SECONDS, 0.5, f"{pattern} from {command} at {agent.name}")

    def run_from_page(self, subcommand: str) -> None:
        (command,) = re.findall(rf"causeway {subcommand} [^`\n]*", PAGE)
        self.run(command.replace("dc1", self.name))

    def stop(self, node: Node) -> None:
        assert node.process
        node.process.terminate()
        node.process.wait(TIMEOUT_SECONDS)

    def restart(self, node: Node) -> None:
        self.stop(node)
        self.cluster.start(node)
        self.await_text("causeway info", "standing = connected", node)
        self.await_text("causeway operator raft list-peers", r"(?s)( true .*){3}", node)

    def install(self, binary: Path) -> None:
        self.cluster.system.binary = binary
        leader = self.cluster.leader(self.name)
        for node in [*sorted(self.servers, key=lambda server: server is leader), self.client]:
            self.restart(node)
        self.await_members()

    def await_members(self) -> None:
        for node in [*self.servers, self.client]:
            self.await_text("causeway members", r"(?s)( alive .*){4}", node)

    def await_gossip_key(self) -> None:
        for node in [*self.servers, self.client]:
            self.await_text("causeway members -detailed", r"(?s)( alive [^\n]*gossip_keys=[1-9].*){4}", node)

    def write(self, label: str) -> None:
        name = f"{label}-{self.name}"
        self.run(f"causeway kv put version {label} && causeway services register -name={name}")
        self.run(f"causeway acl token create -description=local-{name} -service-identity=web -local")
        self.run(f"causeway acl token create -description=global-{name} -service-identity=web")
        self.run(f"echo '{json.dumps({'Kind': 'service-defaults', 'Name': name})}' | causeway config write -")

    def check(self, local_label: str) -> None:
        """Global records and services are always current. Keys and local tokens have the given age."""
        self.await_text("causeway catalog services", f"new-{self.name}")
        self.await_text("causeway config list -kind=service-defaults", f"new-{self.name}")
        self.await_text("causeway acl token list", f"global-new-{self.name}")
        assert self.run("causeway kv get version").strip() == local_label
        labels = re.findall(r"local-(\w+)-", self.run("causeway acl token list"))
        assert set(labels) == {"old", local_label}, labels

    def go_back_with_data(self, previous: Path) -> None:
        try:
            self.install(previous)
        except RuntimeError as error:
            if not re.search("upgrade this server|has data format", str(error)):
                raise
            print(f"{self.name}: the previous version refuses the data", flush=True)
        else:
            self.await_gossip_key()
            self.check("new")
            print(f"{self.name} went back with all its data", flush=True)

    def go_back_with_snapshot(self, previous: Path) -> None:
        self.run_from_page("snapshot save")
        self.run_from_page("kv export")
        for server in self.servers:
            self.stop(server)
            server.data.rename(server.dir / "upgraded-data")

        self.cluster.system.binary = previous
        self.cluster.start(*self.servers)
        self.await_text("causeway federation status", rf"{self.name} +healthy")
        self.run_from_page("snapshot restore")
        self.restart(self.client)
        self.await_members()
        self.check("old")

        self.run_from_page("kv import")
        assert self.run("causeway kv get version").strip() == "new"
        print(f"{self.name} went back with its snapshot", flush=True)


def go_back(cluster: Cluster, work: Path, previous: Path, new: Path) -> None:
    cluster.system.binary = previous
    cluster.start(*cluster.nodes)
    datacenters = [Datacenter(cluster, name, work / name) for name in DATACENTERS]
    primary = datacenters[0]
    primary.await_text(f"echo {TOKEN} | CONSUL_HTTP_TOKEN= causeway acl bootstrap -", "SecretID")
    for dc in datacenters:
        dc.await_text("causeway members", dc.client.name)
        dc.write("old")
        dc.run("causeway snapshot save before-upgrade.snap")

    for dc in datacenters:
        dc.install(new)
        dc.await_gossip_key()
    for dc in datacenters:
        dc.write("new")

    primary.go_back_with_data(previous)
    primary.install(new)
    primary.await_gossip_key()
    for dc in datacenters:
        dc.go_back_with_snapshot(previous)


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    previous, new = (Path(path).resolve(strict=True) for path in sys.argv[1:])
    Namespace()
    with tempfile.TemporaryDirectory(prefix="causeway-go-back-") as work:
        cluster = Cluster(WithAcls(), Path(work), dcs=DATACENTERS)
        try:
            go_back(cluster, Path(work), previous, new)
        finally:
            cluster.stop()


if __name__ == "__main__":
    main()
