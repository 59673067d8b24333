#!/usr/bin/env python3
"""Measures locks and sessions: the time to hand over a lock that others wait for, renewals per second, and what 10,000
sessions cost the leader.

    tests/bench/locks.py --system consul --system candidate --only handover --only sessions

Takes the options of the harness. SESSIONS sets the number of sessions (10,000), ROUNDS how often a lock is handed over
(100).
"""

import json
import os
import re
import selectors
import subprocess
import tempfile
import time
from pathlib import Path

from harness import peers
from harness.clients import Conn, get, put
from harness.load import WRK_SCRIPT, Load, percentile, pump
from harness.machine import Window, memory
from harness.settings import PROGRAMS, sized

MIB = 2**20
ROUNDS = int(os.environ.get("ROUNDS", "100"))
SESSIONS = int(os.environ.get("SESSIONS", "10000"))
WAITING = 10
KEY = "/v1/kv/bench/lock"

# Long enough to create all sessions before the first renewal. Each session is renewed every RENEWAL_INTERVAL seconds.
TTL = "60s"
RENEWAL_INTERVAL = sized(15, 1)


class Contender:
    """Competes for a lock as Consul's clients do: waits with a blocking query until it is free, then acquires it."""

    def __init__(self, addr):
        self.conn = Conn(addr, 60)
        reply = self.conn.request("PUT", "/v1/session/create", b'{"Name": "bench"}')
        assert reply.ok, reply.text
        self.session = reply.json()["ID"]
        self.acquire()

    def wait(self, index):
        self.acquiring = False
        self.conn.send("GET", f"{KEY}?index={index}&wait=60s")

    def acquire(self):
        self.acquiring = True
        self.conn.send("PUT", f"{KEY}?acquire={self.session}")

    def proceed(self):
        """Reads a response and sends the next request. Returns whether the client holds the lock now."""
        reply = self.conn.receive()
        assert reply.ok, reply.text
        if self.acquiring:
            if reply.text == "true":
                return True
            self.wait(0)
        elif "Session" in reply.json()[0]:
            self.wait(reply.index)
        else:
            self.acquire()
        return False


def proceed_until(clients, done, timeout=10):
    """Lets the clients proceed until `done` returns true. Returns the clients that acquired the lock."""
    holders, deadline = [], time.monotonic() + timeout
    while not done(holders):
        ready = clients.select(0.01)
        holders += [key.data for key, _ in ready if key.data.proceed()]
        assert time.monotonic() < deadline, "the lock was not acquired"
    return holders


def handover(f):
    """Releases a lock that ten other clients wait for, and measures until one of them has acquired it."""
    for role in ("leader", "client"):
        f.meter.wait_quiet(f.cluster.pids)
        clients, times = selectors.DefaultSelector(), []
        for _ in range(WAITING + 1):
            client = Contender(f.addr(role))
            clients.register(client.conn.sock, selectors.EVENT_READ, client)
        with Window(f.cluster.pids) as w:
            [holder] = proceed_until(clients, bool)
            for _ in range(ROUNDS):
                # Until all others wait with a blocking query.
                settled = time.monotonic() + 0.05
                assert not proceed_until(clients, lambda _: time.monotonic() > settled), "two holders"
                released = Conn(f.addr(role))
                began = time.monotonic()
                released.send("PUT", f"{KEY}?release={holder.session}")
                [next_holder] = proceed_until(clients, bool)
                times.append((time.monotonic() - began) * 1e3)
                assert released.receive().text == "true"
                released.close()
                holder.wait(0)
                holder = next_holder
        for key in list(clients.get_map().values()):
            key.data.conn.close()
        assert put(f.addr(role), f"{KEY}?release={holder.session}").text == "true"
        name = f"handover.{role}.{WAITING}_waiting"
        f.results.add(f"{name}.median", percentile(times, 50), "ms", w.foreign)
        f.results.add(f"{name}.p99", percentile(times, 99), "ms", w.foreign)


def renew(addr, ids, conns, seconds):
    """Renews the sessions in the file `ids` in turn, as fast as possible."""
    argv = [PROGRAMS / "wrk", "-t1", f"-c{conns}", f"-d{seconds}s", "--timeout", "30s", "-s", Path(__file__).with_name("renew.lua")]
    argv += [f"http://{addr[0]}:{addr[1]}/", "--", ids]
    environment = os.environ | {"WRK_SCRIPT": str(WRK_SCRIPT)}
    out = subprocess.run(argv, env=environment, capture_output=True, text=True, check=True, timeout=seconds + 60).stdout
    seen = json.loads(re.search(r"^JSON (.*)$", out, re.M)[1])
    errors = seen["status"] + seen["socket"]
    return Load(seen["requests"], seen["us"] / 1e6, errors, seen["p50"] / 1e3, seen["p99"] / 1e3)


def paced(requests, per_second):
    """Returns the requests at a constant rate."""
    began = time.monotonic()
    for number, request in enumerate(requests):
        time.sleep(max(0, began + number / per_second - time.monotonic()))
        yield request


def sessions(f):
    """Measures memory and CPU of a leader with many sessions that are renewed in time, then renewals per second."""
    leader, client = f.cluster.leader("dc1"), f.addr("client")
    before = memory(leader.pid)[1]
    definition = json.dumps({"Name": "bench", "TTL": TTL}).encode()
    pump(client, [("PUT", "/v1/session/create", definition)] * SESSIONS, 64)
    ids = [session["ID"] for session in get(leader.http, "/v1/session/list").json()]
    ids = [one for one in ids if one]
    renewals = [("PUT", f"/v1/session/renew/{one}", b"") for one in ids]
    f.meter.wait_quiet(f.cluster.pids)
    with Window([leader.pid]) as w:
        pump(client, paced(renewals, SESSIONS / RENEWAL_INTERVAL))
    name = f"sessions.{SESSIONS}"
    f.results.add(f"{name}.leader_cpu", 100 * w.own / w.seconds, "% of a core")
    f.results.add(f"{name}.leader_memory", memory(leader.pid)[1] / MIB, "MiB")
    f.results.add(f"{name}.leader_memory_growth", (memory(leader.pid)[1] - before) / MIB, "MiB")
    with tempfile.NamedTemporaryFile("w", suffix=".txt") as file:
        file.write("\n".join(ids))
        file.flush()
        for role in ("leader", "client"):
            f.load(f"renew.{role}.c64", renew, f.addr(role), file.name, 64)
    left = len(get(leader.http, "/v1/session/list").json())
    f.results.add(f"{name}.expired", len(ids) - left, "sessions")


for scenario in (handover, sessions):
    peers.SCENARIOS[scenario.__name__] = scenario
    peers.EXTRA.add(scenario.__name__)

if __name__ == "__main__":
    peers.main()
