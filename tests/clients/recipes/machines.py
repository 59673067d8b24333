"""Machines as network namespaces on a bridge, so that each caller has an address of its own."""

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from harness.machine import Command, spawn
from harness.network import Namespace


def isolate() -> None:
    """Restarts the script as the first process of a PID namespace, so that all its processes end with it."""
    if os.getuid() != 0:
        sys.exit("cannot create namespaces and start PostgreSQL as its own user: run this as root")
    if os.environ.pop("RECIPES_ISOLATED", None) is None:
        # Other variables could lead the programs to a proxy or to another agent.
        environment = {"RECIPES_ISOLATED": "1", "PATH": os.environ["PATH"] + ":/usr/sbin"}
        unshare = ["unshare", "--net", "--ipc", "--pid", "--mount-proc", "--kill-child"]
        os.execvpe("unshare", [*unshare, sys.executable, "-Bu", *sys.argv], environment)


class Network:
    """The network 10.0.0.0/8, without a route to any other. The script stays in the namespace of the bridge."""

    def __init__(self, work: Path, nameserver: str) -> None:
        self.work = work
        self.namespace = Namespace()
        self.namespace_path = f"/proc/{os.getpid()}/fd/{os.open('/proc/self/ns/net', os.O_RDONLY)}"
        # Without a MAC address of its own, a bridge can change it with each new port.
        _ip("link add name br0 address 02:00:00:00:00:01 up type bridge")
        _ip("address add 10.0.0.1/8 dev br0")

        (work / "resolv.conf").write_text(f"nameserver {nameserver}\n")
        subprocess.run(["mount", "--bind", work / "resolv.conf", "/etc/resolv.conf"], check=True)


class Machine:
    def __init__(self, network: Network, name: str, address: str) -> None:
        self.name, self.address = name, address
        self.dir = network.work / name
        self.dir.mkdir()

        self._network = network
        self._namespace = Namespace()
        _ip(f"link add name eth0 up type veth peer name to{address} netns {network.namespace_path}")
        _ip(f"address add {address}/8 dev eth0")
        network.namespace.enter()
        _ip(f"link set to{address} master br0 up")

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        self._namespace.enter()
        try:
            yield
        finally:
            self._network.namespace.enter()

    def write(self, name: str, text: str) -> Path:
        (self.dir / name).write_text(text)
        return self.dir / name

    def start(self, name: str, command: Command) -> None:
        """Starts a process, whose output goes to NAME.log."""
        with self.entered():
            spawn(command, self.dir / f"{name}.log", cwd=self.dir)

    def run(self, command: Command) -> None:
        with self.entered():
            subprocess.run(command, cwd=self.dir, check=True, stdout=subprocess.DEVNULL)

    def limit_downloads(self) -> None:
        """As on a real network, the end of a large response then waits in the socket of its sender."""
        subprocess.run(
            f"tc qdisc add dev to{self.address} root tbf rate 200mbit burst 128k latency 200ms".split(), check=True
        )

    def drop_large_packets(self) -> None:
        """Connections, requests and headers still pass, so that each transfer stops within its body."""
        for chain in ("INPUT", "OUTPUT"):
            self.run(["iptables", "--append", chain, "--match", "length", "--length", "1000:", "--jump", "DROP"])

    def drop_all_packets(self) -> None:
        """The machine still answers ARP, so callers get no error, as if it were behind a router."""
        for chain in ("INPUT", "OUTPUT"):
            self.run(["iptables", "--policy", chain, "DROP"])


def _ip(arguments: str) -> None:
    subprocess.run(["ip", *arguments.split()], check=True)
