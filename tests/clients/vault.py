#!/usr/bin/env python3
"""Runs two nodes of Vault that use Causeway for their storage, their lock and their service registration.

    tests/clients/vault.py BINARY

Each node has a client agent of its own. Vault must not notice two seconds of silence between these agents and the
servers. Then the active node is killed, and the standby must take over with all secrets.

Needs root and `tests/tools/install.sh clients`. Runs in a network namespace of its own, and takes two minutes.
"""

import contextlib
import json
import os
import subprocess
import sys
import tempfile
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from harness.cluster import Cluster, until
from harness.machine import spawn
from harness.network import Namespace
from harness.settings import ROOT
from harness.systems import Node, System

VAULT_PORT = 8200
SILENCE_SECONDS = 2
# The lock of a killed node is free after up to twice the TTL of its session, and the lock delay. Both are 15 seconds.
TIMEOUT_SECONDS = 90


class Causeway(System):
    def __init__(self, binary: Path) -> None:
        self.binary = binary


class Vault:
    """A node of Vault, on the address of its agent."""

    def __init__(self, agent: Node) -> None:
        self.agent, self.url, self.token = agent, f"http://{agent.ip}:{VAULT_PORT}", ""
        config = {
            "storage": {"consul": {"address": f"{agent.ip}:8500"}},
            "listener": {"tcp": {"address": f"{agent.ip}:{VAULT_PORT}", "tls_disable": True}},
            "api_addr": self.url,
            "disable_mlock": True,
            # Each read must reach the storage.
            "disable_cache": True,
        }
        path = agent.dir / "vault.json"
        path.write_text(json.dumps(config))
        self.process = spawn(["vault", "server", f"-config={path}"], agent.dir / "vault.log")
        self.await_answer("sys/seal-status")

    def request(self, path: str, body: object = None) -> Any:  # noqa: ANN401
        """Sends a GET, or a POST if there is a body."""
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"{self.url}/v1/{path}", data, {"X-Vault-Token": self.token})
        with urllib.request.urlopen(request, timeout=30) as answer:
            return json.loads(answer.read() or "{}")

    def await_answer(self, path: str) -> None:
        until(lambda: self.request(path), TIMEOUT_SECONDS, 0.2, f"{path} at {self.url}", retry_on=(OSError,))

    def await_role(self, role: str) -> None:
        """Waits until DNS names only this node as `active` or as `standby`."""
        dig = ["dig", f"@{self.agent.ip}", "-p", "8600", "+short", f"{role}.vault.service.consul"]
        until(
            lambda: subprocess.run(dig, capture_output=True, text=True).stdout.split() == [self.agent.ip],
            TIMEOUT_SECONDS,
            0.5,
            f"the role {role} of {self.url} in DNS",
        )


def silence_lan(cluster: Cluster) -> None:
    servers = ",".join(node.ip for node in cluster.nodes if node.server)
    clients = ",".join(node.ip for node in cluster.nodes if not node.server)
    for source, destination in (servers, clients), (clients, servers):
        subprocess.run(["iptables", "-A", "INPUT", "-s", source, "-d", destination, "-j", "DROP"], check=True)
    time.sleep(SILENCE_SECONDS)
    subprocess.run(["iptables", "-F", "INPUT"], check=True)


def survive_silence(cluster: Cluster, active: Vault, standby: Vault) -> int:
    """Writes and reads secrets without retries, during the silence and after it. Returns their number."""
    active_since = active.request("sys/leader")["active_time"]
    written = 0
    with ThreadPoolExecutor() as pool:
        silence = pool.submit(silence_lan, cluster)
        end = time.monotonic() + SILENCE_SECONDS + 15
        while time.monotonic() < end:
            active.request(f"secret/{written}", {"number": written})
            # The standby forwards this request.
            assert standby.request(f"secret/{written}")["data"] == {"number": written}
            written += 1
            time.sleep(0.1)
        silence.result()
    leader = active.request("sys/leader")
    assert leader["is_self"] and leader["active_time"] == active_since, f"the active node lost its lock: {leader}"
    print(f"Vault: {written} writes and reads, and none failed during {SILENCE_SECONDS} s of silence on the LAN")
    return written


def take_over(active: Vault, standby: Vault, written: int) -> None:
    revoked = active.request("auth/token/create", {"policies": ["default"]})["auth"]["accessor"]
    active.request("auth/token/revoke-accessor", {"accessor": revoked})
    active.process.kill()
    killed = time.monotonic()
    standby.await_role("active")
    standby.await_answer("secret/0")
    seconds = time.monotonic() - killed
    for number in range(written):
        assert standby.request(f"secret/{number}")["data"] == {"number": number}
    accessors = standby.request("auth/token/accessors?list=true")["data"]["keys"]
    assert revoked not in accessors, "a revoked token is back"
    standby.request("secret/after", {"number": written})
    print(f"Vault: the standby took over {seconds:.0f} s after the active node was killed, and has all secrets")


def run(binary: Path, work: Path, stack: contextlib.ExitStack) -> None:
    cluster = Cluster(Causeway(binary), work, dcs=["dc1"])
    agents = [cluster.client("dc1"), Node("dc1-c2", "dc1", "127.0.1.12", False, work / "dc1-c2")]
    agents[1].data.mkdir(parents=True)
    cluster.nodes.append(agents[1])
    stack.callback(cluster.stop)
    cluster.start(*cluster.nodes)
    cluster.await_converged("dc1")

    active, standby = map(Vault, agents)
    for vault in active, standby:
        stack.enter_context(vault.process)
        stack.callback(vault.process.kill)
    keys = active.request("sys/init", {"secret_shares": 1, "secret_threshold": 1})
    for vault, role in (active, "active"), (standby, "standby"):
        vault.token = keys["root_token"]
        vault.request("sys/unseal", {"key": keys["keys"][0]})
        vault.await_role(role)
        vault.await_answer("sys/mounts")
    active.request("sys/mounts/secret", {"type": "kv"})

    written = survive_silence(cluster, active, standby)
    take_over(active, standby, written)


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    os.environ["PATH"] += f":{ROOT}/target/tools/bin:/usr/sbin"
    Namespace()
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        try:
            run(Path(sys.argv[1]).resolve(), Path(directory), stack)
        except Exception:
            for log in sorted(Path(directory).glob("*/*log")):
                print(f"--- {log}:", *log.read_text().splitlines()[-10:], sep="\n", file=sys.stderr)
            raise


if __name__ == "__main__":
    main()
