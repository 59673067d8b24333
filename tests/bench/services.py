#!/usr/bin/env python3
"""Runs the scenarios of the harness, and two more for services: blocking queries, and agents without reachable servers.

    tests/bench/services.py --system consul --system candidate --only service_watch --only cut_off

`--help` lists the options and the scenarios.
"""

import json
import signal
import threading
import time

from harness import peers
from harness.clients import Conn, Watchers, dns, get
from harness.federation import registration
from harness.load import percentile
from harness.machine import Window
from harness.settings import sized


class ServiceWatchers(Watchers):
    """Blocking queries for a service. Those of the harness are for a key."""

    def wake(self, writer, port, settle):
        path = "/v1/health/service/watched?passing"
        index = get(self.addr, path).index
        for conn in self.conns:
            conn.send("GET", f"{path}&index={index}&wait=60s")
        time.sleep(settle)
        body = json.loads(registration("watched", 0)[2])
        body["Service"]["Port"] = port
        conn = Conn(writer)
        sent = time.monotonic()
        reply = conn.request("PUT", "/v1/catalog/register", json.dumps(body).encode())
        acknowledged = time.monotonic()
        conn.close()
        assert reply.ok, reply.text
        arrivals = []
        for conn in self.conns:
            assert conn.receive().ok
            arrivals.append((time.monotonic() - sent) * 1e3)
        return (acknowledged - sent) * 1e3, arrivals


def service_watch(f):
    """Measures how long a change takes to reach 1,000 blocking queries for a service."""
    f.need_instances("dc1", "watched", 10)
    leader = f.cluster.leader("dc1").http
    for role in ("leader", "client"):
        watchers = ServiceWatchers(f.addr(role), "", 1000)
        f.meter.wait_quiet(f.cluster.pids)
        medians, lasts = [], []
        with Window(f.cluster.pids) as w:
            for round_ in range(sized(6, 2)):
                _, arrivals = watchers.wake(leader, 9000 + round_ + (role == "client") * 100, 1.0)
                if round_:
                    medians.append(percentile(arrivals, 50))
                    lasts.append(max(arrivals))
        watchers.close()
        name = f"service_watch.{role}.1000_watchers"
        f.results.add(f"{name}.median_watcher", percentile(medians, 50), "ms", w.foreign)
        f.results.add(f"{name}.last_watcher", percentile(lasts, 50), "ms", w.foreign)
        f.results.add(f"{name}.cpu_of_a_wake", w.own * 1e3 / sized(6, 2), "ms", w.foreign)


class Requester(threading.Thread):
    """Repeats a request until stopped, each time on a new connection."""

    def __init__(self, request):
        super().__init__(daemon=True)
        self.request, self.stopping, self.results = request, False, []

    def run(self):
        while not self.stopping:
            began = time.monotonic()
            self.results.append((began, *self.request(), time.monotonic() - began))
            time.sleep(0.02)


def cut_off(f):
    """Suspends all servers for ten seconds, and measures what clients of a client agent see."""
    f.need_instances("dc1", "web", 10)
    client, servers = f.cluster.client("dc1"), f.cluster.servers("dc1")
    path = "/v1/health/service/web?passing"

    def http(query):
        def request():
            reply = get(client.http, path + query, timeout=30)
            cached = reply.headers.get("x-cache") == "HIT" and reply.headers.get("age", "0") != "0"
            return (reply.ok, cached or int(reply.headers.get("x-consul-lastcontact", 0)) > 0)
        return request

    def resolve():
        code, answers, _ = dns(client.dns, "web.service.consul", timeout=30)
        return (answers > 0, None)

    requests = {"stale": http("&stale"), "cached": http("&cached"), "dns": resolve, "default": http("")}
    for request in requests.values():
        assert request()[0]
    requesters = {kind: Requester(request) for kind, request in requests.items()}
    for requester in requesters.values():
        requester.start()
    time.sleep(2)
    suspended = time.monotonic()
    for server in servers:
        server.process.send_signal(signal.SIGSTOP)
    time.sleep(sized(10, 3))
    resumed = time.monotonic()
    for server in servers:
        server.process.send_signal(signal.SIGCONT)
    time.sleep(sized(10, 3))
    for requester in requesters.values():
        requester.stopping = True
    for kind, requester in requesters.items():
        requester.join(40)
        # A request may begin just before the suspension, and wait until its end.
        during = [result for result in requester.results if suspended - result[3] <= result[0] < resumed]
        f.results.add(f"cut_off.{kind}.failed", sum(not ok for _, ok, _, _ in during), "requests")
        f.results.add(f"cut_off.{kind}.answered", sum(ok for _, ok, _, _ in during), "requests")
        f.results.add(f"cut_off.{kind}.longest", max(took for *_, took in during), "s")
    default = requesters["default"].results
    fast = [at for at, ok, _, took in default if suspended <= at < resumed and not ok and took < 0.05]
    f.results.add("cut_off.until_known", min(fast, default=resumed) - suspended, "s")
    recovered = [at + took for at, ok, _, took in default if at >= resumed and ok]
    f.results.add("cut_off.until_return_known", min(recovered, default=resumed + 10) - resumed, "s")


peers.SCENARIOS |= {it.__name__: it for it in (service_watch, cut_off)}

if __name__ == "__main__":
    peers.main()
