#!/usr/bin/env python3
"""Measures how long it takes to save and restore a snapshot, the memory of the servers, and the longest write meanwhile.

    CANDIDATE=target/release/causeway tests/bench/snapshots.py candidate consul

Every system runs three servers and a client agent. A client writes keys through the agent all the time, reads them back
and compares the values. KEYS sets the numbers of keys (100000,1000000), VALUE the size of a value in bytes (100).
"""

import base64
import json
import os
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

from harness.clients import Conn, get
from harness.cluster import Cluster
from harness.results import Results, report
from harness.systems import load

KEYS = [int(number) for number in os.environ.get("KEYS", "100000,1000000").split(",")]
VALUE = int(os.environ.get("VALUE", "100"))
BATCH = 64


class Writer(threading.Thread):
    """Writes and reads keys of its own, and records the longest write."""

    def __init__(self, addr):
        super().__init__(daemon=True)
        self.addr, self.longest, self.failed, self.running = addr, 0.0, 0, True

    def run(self):
        conn, number = Conn(self.addr, 60), 0
        while self.running:
            number += 1
            key, value = f"load/{number % 100}", f"load/{number % 100} {number}".encode()
            reply = conn.request("PUT", f"/v1/kv/{key}", value)
            self.longest = max(self.longest, reply.seconds)
            self.failed += not reply.ok
            found = conn.request("GET", f"/v1/kv/{key}?raw")
            assert found.status == 404 or not found.ok or found.body.startswith(f"{key} ".encode()), found
            time.sleep(0.005)

    def window(self):
        """Returns the longest write in seconds and the number of failed ones since the last call."""
        (longest, self.longest), (failed, self.failed) = (self.longest, 0.0), (self.failed, 0)
        return longest, failed


def fill(addr, start, end):
    conn = Conn(addr, 60)
    for first in range(start, end, BATCH):
        ops = []
        for number in range(first, min(first + BATCH, end)):
            key = f"fixed/{number % 1000}/{number}"
            value = base64.b64encode(f"{key} ".encode().ljust(VALUE, b"x")).decode()
            ops.append({"KV": {"Verb": "set", "Key": key, "Value": value}})
        reply = conn.request("PUT", "/v1/txn", json.dumps(ops).encode())
        assert reply.ok, reply.text
    conn.close()


def memory(nodes, field):
    """Returns the largest value of a field in /proc/PID/status, in MiB."""
    sizes = []
    for node in nodes:
        for line in Path(f"/proc/{node.pid}/status").read_text().splitlines():
            if line.startswith(f"{field}:"):
                sizes.append(int(line.split()[1]) / 1024)
    return max(sizes)


def measure(system, servers, writer, results, name, args):
    """Runs a command, and records its duration, the peak memory of a server, and the longest write."""
    for node in servers:
        Path(f"/proc/{node.pid}/clear_refs").write_text("5")
    writer.window()
    began = time.monotonic()
    addr = ":".join(map(str, writer.addr))
    subprocess.run([system.binary, "snapshot", *args], env=os.environ | {"CONSUL_HTTP_ADDR": addr}, check=True,
                   stdout=subprocess.DEVNULL)  # fmt: skip
    took = time.monotonic() - began
    time.sleep(1)
    longest, failed = writer.window()
    peak = memory(servers, "VmHWM")
    assert writer.is_alive(), "the writer has failed"
    results.add(f"{name}.time", took, "s")
    results.add(f"{name}.peak_memory", peak, "MiB")
    results.add(f"{name}.longest_write", longest, "s")
    results.add(f"{name}.failed_writes", failed, "writes")


def run(system, root):
    print(f"== {system.name}", flush=True)
    results = Results()
    cluster = Cluster(system, root, net="127.77", dcs=("dc1",))
    cluster.start(*cluster.nodes)
    try:
        cluster.await_converged("dc1")
        servers, client = cluster.servers("dc1"), cluster.client("dc1")
        writer, filled = Writer(client.http), 0
        writer.start()
        for keys in KEYS:
            fill(cluster.leader("dc1").http, filled, keys)
            filled = keys
            file = root / "backup.snap"
            results.add(f"{keys}.memory", memory(servers, "VmRSS"), "MiB")
            measure(system, servers, writer, results, f"{keys}.save", ["save", file])
            results.add(f"{keys}.file", file.stat().st_size / 1e6, "MB")
            measure(system, servers, writer, results, f"{keys}.restore", ["restore", file])
            found = get(client.http, f"/v1/kv/fixed/{(keys - 1) % 1000}/{keys - 1}?raw", 60)
            assert found.body.startswith(b"fixed/"), found
        writer.running = False
        writer.join()
        return results.json()
    finally:
        cluster.stop()


if __name__ == "__main__":
    runs, versions = {}, {}
    for system in map(load, sys.argv[1:] or ["candidate"]):
        with tempfile.TemporaryDirectory(prefix="snapshots-") as directory:
            runs[system.name] = [run(system, Path(directory))]
        versions[system.name] = system.version()
    report(runs, versions)
