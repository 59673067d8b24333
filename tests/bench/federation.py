#!/usr/bin/env python3
"""Measures federation: reads from other datacenters at several latencies, detection of a lost
datacenter, and the effect of a frozen datacenter on local requests.

    tests/bench/federation.py --system tests/bench/federation.py:Relayed \\
        --only remote_reads --only crowd
    REPETITIONS=20 ... --only losses

Takes the options of the harness. `Relayed` is Causeway with a relay between the datacenters that delays and drops
packets. Scenarios that need it fail with an error if it is missing.
"""

import asyncio
import os
import signal
import socket
import threading
import time

from harness import peers
from harness.clients import get, put
from harness.cluster import Cluster, until
from harness.load import dnsperf, percentile, wrk
from harness.machine import Window
from harness.settings import sized
from harness.systems import Candidate

REPETITIONS = int(os.environ.get("REPETITIONS", "5"))
WAN_PORT = 8302


class Relay:
    """Forwards WAN packets between servers, which advertise addresses of the relay."""

    def __init__(self):
        self.delay = 0.0
        self.isolated = None  # a datacenter whose packets are dropped
        self.sockets = {}  # address of a server: (its socket at the relay, its datacenter)
        self.loop = asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    def address(self, node):
        """Returns the address of the relay for a server."""
        head, _, last = node.ip.rpartition(".")
        address = f"{head}.{int(last) + 100}"
        if node.ip not in self.sockets:
            sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 22)
            sock.bind((address, WAN_PORT))
            sock.setblocking(False)
            self.sockets[node.ip] = sock, node.dc
            self.loop.call_soon_threadsafe(self.loop.add_reader, sock, self.forward, sock, node.ip)
        return address

    def forward(self, sock, target):
        while True:
            try:
                data, (sender, _) = sock.recvfrom(65535)
            except BlockingIOError:
                return
            except OSError:
                continue  # ICMP error: a server has stopped
            if sender not in self.sockets:
                continue
            source, dc = self.sockets[sender]
            route = dc, self.sockets[target][1]
            if self.isolated in route and route[0] != route[1]:
                continue
            if self.delay:
                self.loop.call_later(self.delay, self.send, source, data, target)
            else:
                self.send(source, data, target)

    def send(self, source, data, target):
        try:
            source.sendto(data, (target, WAN_PORT))
        except OSError:
            pass


class Relayed(Candidate):
    """Causeway with a relay for all WAN packets."""

    name = "relayed"
    relay = None

    def config(self, node, peers, remotes):
        config = super().config(node, peers, remotes)
        if node.server:
            relay = Relayed.relay = Relayed.relay or Relay()
            config["advertise_addr_wan"] = relay.address(node)
            config["retry_join_wan"] = [relay.address(remote) for remote in remotes]
        return config


def require_relay():
    if Relayed.relay is None:
        raise RuntimeError("needs --system tests/bench/federation.py:Relayed")
    return Relayed.relay


def remote_reads(f):
    """Compares stale reads and DNS lookups of the local and the remote datacenter at several latencies."""
    relay = require_relay()
    for dc in ("dc1", "dc2"):
        f.need_instances(dc, "web", 10)
    path = "/v1/health/service/web?passing&stale"
    client, follower = f.addr("client"), f.addr("follower")
    until(lambda: b"web-9" in get(client, path + "&dc=dc2").body, 30, 0.1, "the mirror to be complete")
    for rtt in (0, 50, 150):
        relay.delay = rtt / 2e3
        time.sleep(sized(5, 1))
        for role, addr in (("follower", follower), ("client", client)):
            f.load(f"rtt{rtt}.stale.{role}.own", wrk, addr, path, 64)
            f.load(f"rtt{rtt}.stale.{role}.dc2", wrk, addr, path + "&dc=dc2", 64)
        f.load(f"rtt{rtt}.fresh.follower.dc2.c1", wrk, follower, "/v1/health/service/web?passing&dc=dc2", 1)
        name = f.cluster.client("dc1").dns
        f.load(f"rtt{rtt}.dns.own", dnsperf, name, "web.service.consul", "A")
        f.load(f"rtt{rtt}.dns.dc2", dnsperf, name, "web.service.dc2.consul", "A")
        ages = [int(get(follower, path + "&dc=dc2").headers["x-consul-lastcontact"]) for _ in range(200)]
        f.results.add(f"rtt{rtt}.mirror_age.p50", percentile(ages, 50), "ms")
        f.results.add(f"rtt{rtt}.mirror_age.worst", max(ages), "ms")
    relay.delay = 0.0


class Prober(threading.Thread):
    """Repeats a read of a key in dc2, one request after another."""

    def __init__(self, addr):
        super().__init__(daemon=True)
        self.addr, self.stopping = addr, False
        self.results = []  # (start, duration, success)

    def run(self):
        while not self.stopping:
            began = time.monotonic()
            ok = get(self.addr, "/v1/kv/bench/read?dc=dc2", 60).ok
            self.results.append((began, time.monotonic() - began, ok))
            time.sleep(0.01)

    def after(self, lost):
        """Returns the time until the first failure and the duration of the slowest request, in seconds."""
        ended = [(began + took - lost, took, ok) for began, took, ok in self.results if began + took > lost]
        return min(at for at, _, ok in ended if not ok), max(took for _, took, _ in ended)


def losses(f):
    """Kills, freezes and isolates dc2 repeatedly in a federation of three datacenters. Stops the federation."""
    f.cluster.stop()
    for count in sized((3,), (2,)):
        dcs = tuple(f"dc{n + 1}" for n in range(count))
        cluster = f.cluster = Cluster(f.system, f.root / f"losses-{count}", f.net, dcs)
        for dc in dcs:
            cluster.start(*cluster.servers(dc))
        for dc in dcs:
            cluster.await_converged(dc)
        cluster.await_federated()
        assert put(cluster.leader("dc2").http, "/v1/kv/bench/read", b"x").ok
        for how in ("kill", "freeze", "cut"):
            measure_loss(f, cluster, count, how)
        cluster.stop()


def lose(cluster, how):
    """Makes dc2 unreachable: `kill` or `freeze` its servers, or `cut` its WAN links."""
    servers = cluster.servers("dc2")
    if how == "kill":
        cluster.kill(*servers)
    elif how == "freeze":
        [node.process.send_signal(signal.SIGSTOP) for node in servers]
    else:
        require_relay().isolated = "dc2"


def restore(cluster, how):
    """Reverts `lose`."""
    servers = cluster.servers("dc2")
    if how == "kill":
        cluster.start(*servers)
    elif how == "freeze":
        [node.process.send_signal(signal.SIGCONT) for node in servers]
    else:
        require_relay().isolated = None


def measure_loss(f, cluster, count, how):
    follower = cluster.follower("dc1")
    known, first, slowest, back = [], [], [], []
    health = lambda: next(
        dc["Health"] for dc in get(follower.http, "/v1/federation/status").json()["Datacenters"] if dc["Name"] == "dc2"
    )
    with Window(cluster.pids) as w:
        for _ in range(REPETITIONS):
            until(lambda: health() == "healthy", 60, 0.05, "dc2 to be healthy")
            time.sleep(2)
            prober = Prober(follower.http)
            prober.start()
            time.sleep(1)
            lost = time.monotonic()
            lose(cluster, how)
            until(lambda: health() == "lost", 60, 0.01, "dc2 to be lost")
            known.append(time.monotonic() - lost)
            time.sleep(1.5)
            prober.stopping = True
            prober.join(60)
            for times, value in zip((first, slowest), prober.after(lost)):
                times.append(value)
            began = time.monotonic()
            restore(cluster, how)
            until(lambda: get(follower.http, "/v1/kv/bench/read?dc=dc2", 60).ok, 60, 0.02, "dc2 to answer")
            back.append(time.monotonic() - began)
    name = f"losses.{count}_dcs.{how}"
    for what, times in (
        ("known", known),
        ("first_error", first),
        ("slowest_request", slowest),
        ("back", back),
    ):
        f.results.add(f"{name}.{what}.p50", percentile(times, 50), "s", w.foreign)
        f.results.add(f"{name}.{what}.worst", max(times), "s", w.foreign)


def crowd(f):
    """Measures local reads at an agent of dc1 while 1,000 clients request keys of dc2, which is frozen."""
    f.need_key("dc1"), f.need_key("dc2")
    addr, path = f.addr("follower"), "/v1/kv/bench/read?stale"
    f.load("crowd.before.c16", wrk, addr, path, 16)
    servers, stopping = f.cluster.servers("dc2"), threading.Event()
    [node.process.send_signal(signal.SIGSTOP) for node in servers]
    source = threading.Thread(target=send_crowd_requests, args=(addr, stopping), daemon=True)
    source.start()
    f.load("crowd.frozen.c16", wrk, addr, path, 16)
    time.sleep(3)
    f.load("crowd.known.c16", wrk, addr, path, 16)
    stopping.set()
    source.join(30)
    [node.process.send_signal(signal.SIGCONT) for node in servers]


def send_crowd_requests(addr, stopping):
    """Keeps 1,000 requests for dc2 in progress, each from its own client address."""

    async def one(number):
        source = (f"127.1.{number // 100}.{number % 100 + 1}", 0)
        while not stopping.is_set():
            try:
                reader, writer = await asyncio.open_connection(*addr, local_addr=source)
                writer.write(b"GET /v1/kv/bench/read?dc=dc2 HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
                await reader.read()
                writer.close()
            except OSError:
                pass
            await asyncio.sleep(0.5)

    async def run_all():
        await asyncio.gather(*(one(number) for number in range(1000)))

    asyncio.run(run_all())


for scenario in (remote_reads, crowd, losses):
    peers.SCENARIOS[scenario.__name__] = scenario
    peers.EXTRA.add(scenario.__name__)

if __name__ == "__main__":
    peers.main()
