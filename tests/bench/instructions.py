#!/usr/bin/env python3
"""Counts the instructions of a request outside the kernel, with valgrind, without those of idle agents.

    CANDIDATE=target/release/causeway tests/bench/instructions.py [LOAD...]

Two datacenters have one server each, and the first has a client agent. PROFILES names a directory for the profile of each
load and agent, which `callgrind_annotate` shows by function. The profiles include the idle work. On a busy machine, its
estimate changes the results by up to a tenth.
"""

import itertools
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from harness.clients import Conn, dns, put
from harness.cluster import Cluster
from harness.federation import registration
from harness.load import pump
from harness.settings import PROGRAMS
from harness.systems import Candidate

PROFILES = os.environ.get("PROFILES")
KEY = "/v1/kv/bench"
CONNECTIONS = 16
ROUNDS = 200
IDLE_SECONDS = 5
TIMEOUT = 120
SILENT = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}


class Counted(Candidate):
    """Agents whose instructions valgrind counts."""

    binary = os.path.abspath(Candidate.binary)

    def command(self, node, peers, remotes):
        output = f"--callgrind-out-file={node.dir}/callgrind"
        return [PROGRAMS / "valgrind", "--tool=callgrind", output, *super().command(node, peers, remotes)]

    def env(self, node):
        # glibc copies long blocks with `rep movsb`, which valgrind counts once for each byte.
        return {"GLIBC_TUNABLES": "glibc.cpu.x86_rep_movsb_threshold=0x1000000"}


def http(node, method, path, body=b""):
    """Returns a function that sends a request on each connection, and waits for the responses."""
    conns = [Conn(node.http, TIMEOUT) for _ in range(CONNECTIONS)]

    def send():
        for conn in conns:
            conn.send(method, path, body)
        for conn in conns:
            reply = conn.receive()
            assert reply.ok, reply.text

    return send


def names(node):
    """The same for DNS queries, one after the other."""

    def send():
        for _ in range(CONNECTIONS):
            assert dns(node.dns, "web.service.consul", timeout=TIMEOUT)[1]

    return send


def registrations(node):
    """The same for new services at an agent, which are removed again."""
    conn, numbers = Conn(node.http, TIMEOUT), itertools.count()

    def send():
        for number in itertools.islice(numbers, CONNECTIONS // 2):
            assert conn.request("PUT", "/v1/agent/service/register", json.dumps({"Name": f"s{number}"}).encode()).ok
            assert conn.request("PUT", f"/v1/agent/service/deregister/s{number}").ok

    return send


def profile(nodes, work):
    """Returns for each node its instructions during the work, the duration and the profile."""

    def control(action):
        started = [subprocess.Popen([PROGRAMS / "callgrind_control", action, str(it.pid)], **SILENT) for it in nodes]
        assert not any([process.wait() for process in started]), f"callgrind_control {action} failed"
        return time.monotonic()

    began = control("--zero")
    work()
    seconds = control("--dump") - began
    files = [max(node.dir.glob("callgrind.*"), key=lambda file: file.stat().st_mtime_ns) for node in nodes]
    return [(int(re.search(r"^totals: (\d+)", file.read_text(), re.M)[1]), seconds, file) for file in files]


def count(name, send, nodes, idle):
    """Returns the instructions of one request at each node. `idle` has those of a second without requests."""
    send()
    for node, (total, seconds, file) in zip(nodes, profile(nodes, lambda: [send() for _ in range(ROUNDS)])):
        if PROFILES:
            shutil.copy(file, Path(PROFILES) / f"{name}.{node.name}")
        yield node.name, (total - idle[node.name] * seconds) / (ROUNDS * CONNECTIONS)


def main(chosen):
    with tempfile.TemporaryDirectory(prefix="instructions-") as root:
        cluster = Cluster(Counted(), Path(root), net="127.3", servers=1)
        (server,), (remote,), client = cluster.servers("dc1"), cluster.servers("dc2"), cluster.client("dc1")
        # How to connect, and the agents that a request passes.
        loads = {
            "get.stale": (lambda: http(server, "GET", f"{KEY}?stale"), [server]),
            "get": (lambda: http(server, "GET", KEY), [server]),
            "health": (lambda: http(server, "GET", "/v1/health/service/web?passing"), [server]),
            "dns": (lambda: names(server), [server]),
            "get.client": (lambda: http(client, "GET", KEY), [client, server]),
            "get.client.dc2": (lambda: http(client, "GET", f"{KEY}?dc=dc2"), [client, server, remote]),
            "put": (lambda: http(server, "PUT", KEY, b"v" * 256), [server]),
            "register": (lambda: registrations(client), [client, server]),
        }
        try:
            cluster.start(server, remote, client)
            for dc in ("dc1", "dc2"):
                cluster.await_converged(dc, TIMEOUT)
                assert put(cluster.leader(dc).http, KEY, b"v" * 256).ok
            cluster.await_federated(TIMEOUT)
            pump(server.http, (registration("web", number) for number in range(10)), 1)
            quiet = profile(cluster.running, lambda: time.sleep(IDLE_SECONDS))
            idle = {node.name: total / seconds for node, (total, seconds, _) in zip(cluster.running, quiet)}
            for name in chosen or loads:
                connect, nodes = loads[name]
                counts = (f"{node} {value:,.0f}" for node, value in count(name, connect(), nodes, idle))
                print(f"{name}: {', '.join(counts)}", flush=True)
        finally:
            cluster.stop()


if __name__ == "__main__":
    main(sys.argv[1:])
