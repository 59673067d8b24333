#!/usr/bin/env python3
"""Measures failover: the time from the loss of a datacenter to the first answer from another one, and the drain of a
datacenter with 5,000 services.

    tests/bench/failover.py --system tests/bench/failover.py:Relayed --only failovers
    REPETITIONS=20 ... --only failovers                     HOWS="kill cut" selects the faults
    ... --system tests/bench/failover.py:WithPolicy --only drains

Takes the options of the harness.
"""

import json
import os
import random
import threading
import time

import federation as wan
from harness import peers
from harness.clients import dns, get, put
from harness.cluster import Cluster, until
from harness.load import percentile, pump
from harness.machine import Window
from harness.settings import sized
from harness.systems import Candidate

Relayed, REPETITIONS = wan.Relayed, wan.REPETITIONS

HOWS = os.environ.get("HOWS", "kill freeze cut").split()
WEB = "/v1/health/service/web?passing"
# Of the lines on which a datacenter fails, in seconds.
ROUND_TRIP = 0.08


def instance(service, number):
    body = {
        "Node": f"{service}-node-{number}",
        "Address": f"10.1.0.{number + 1}",
        "Service": {"ID": f"{service}-{number}", "Service": service, "Port": 8080},
        "Check": {"Name": "alive", "CheckID": f"alive-{service}-{number}", "ServiceID": f"{service}-{number}", "Status": "passing"},
    }
    return "PUT", "/v1/catalog/register", json.dumps(body).encode()


def resolver(service, dcs):
    body = {"Kind": "service-resolver", "Name": service, "Failover": {"*": {"Datacenters": dcs, "HoldDown": "1s"}}}
    return json.dumps(body).encode()


class LookupLoop(threading.Thread):
    """Repeats a lookup of web and records the number of instances in each answer."""

    def __init__(self, lookup):
        super().__init__(daemon=True)
        self.lookup, self.stopping = lookup, False
        self.answers = []  # (time, number of instances, or 0 for an error)

    def run(self):
        while not self.stopping:
            count = self.lookup()
            self.answers.append((time.monotonic(), count))
            time.sleep(0.005)


def failovers(f):
    """Measures how long lookups of web in dc1 take to move to dc3 when dc2 is lost. Stops the federation."""
    f.cluster.stop()
    dcs = ("dc1", "dc2", "dc3")
    cluster = f.cluster = Cluster(f.system, f.root / "failovers", f.net, dcs)
    for dc in dcs:
        cluster.start(*cluster.servers(dc))
    for dc in dcs:
        cluster.await_converged(dc)
    cluster.await_federated()
    # The number of instances shows which datacenter answered.
    for dc, count in (("dc2", 2), ("dc3", 1)):
        pump(cluster.leader(dc).http, (instance("web", number) for number in range(count)))
    assert put(cluster.leader("dc1").http, "/v1/config", resolver("web", ["dc2", "dc3"])).ok
    wan.require_relay().delay = ROUND_TRIP / 2
    for how in HOWS:
        measure_failover(f, cluster, how)
    wan.require_relay().delay = 0.0
    cluster.stop()


def measure_failover(f, cluster, how):
    follower = cluster.follower("dc1")

    def over_http():
        reply = get(follower.http, WEB, 60)
        return reply.body.count(b'"Service":{') if reply.ok else 0

    lookups = {"http": over_http, "dns": lambda: dns(follower.dns, "web.service.consul")[1]}
    first, failed = {kind: [] for kind in lookups}, {kind: 0 for kind in lookups}
    with Window(cluster.pids) as w:
        for _ in range(REPETITIONS):
            until(lambda: all(lookup() == 2 for lookup in lookups.values()), 60, 0.05, "dc2 to answer")
            time.sleep(2)
            loops = {kind: LookupLoop(lookup) for kind, lookup in lookups.items()}
            [loop.start() for loop in loops.values()]
            # At a random moment between two heartbeats.
            time.sleep(0.5 + random.random())
            lost = time.monotonic()
            wan.lose(cluster, how)
            moved = lambda loop: next((at for at, count in loop.answers if at > lost and count == 1), None)
            until(lambda: all(moved(loop) for loop in loops.values()), 60, 0.02, "dc3 to answer")
            for kind, loop in loops.items():
                loop.stopping = True
                loop.join(60)
                first[kind].append(moved(loop) - lost)
                failed[kind] += sum(count == 0 for _, count in loop.answers)
            wan.restore(cluster, how)
    for kind in lookups:
        f.results.add(f"failovers.{how}.{kind}.first_answer.p50", percentile(first[kind], 50), "s", w.foreign)
        f.results.add(f"failovers.{how}.{kind}.first_answer.worst", max(first[kind]), "s", w.foreign)
        f.results.add(f"failovers.{how}.{kind}.failed", failed[kind], "lookups", w.foreign)


class WithPolicy(Candidate):
    """Causeway with a failover policy for all services."""

    name = "with-policy"

    def config(self, node, peers, remotes):
        return super().config(node, peers, remotes) | {"failover": {"min_healthy": 1}}


def drains(f):
    """Drains dc2 with 5,000 services in 20 steps and at once, while 100 of them are looked up there in turn."""
    dcs, services, seconds = ("dc1", "dc2"), sized(5000, 100), sized(60, 3)
    leaders = {dc: f.cluster.leader(dc).http for dc in dcs}
    for dc in dcs:
        pump(leaders[dc], (instance(f"service-{number}", 0) for number in range(services)))
    paths = [f"/v1/health/service/service-{number * services // 100}?passing" for number in range(100)]
    served_by = lambda path: get(leaders["dc2"], path).headers.get("x-causeway-served-dc")
    until(lambda: all(served_by(path) == "dc2" for path in paths), 120, 1, "dc2 to answer")

    def measure(name, condition):
        turn = iter(range(1 << 30))
        loop = LookupLoop(lambda: get(leaders["dc2"], paths[next(turn) % len(paths)]).body.count(b'"Service":{'))
        start = time.monotonic()
        with Window(f.cluster.pids) as w:
            loop.start()
            until(condition, 240, 0.05, name)
            loop.stopping = True
            loop.join(60)
        f.results.add(f"drains.{name}.time", time.monotonic() - start, "s", w.foreign)
        f.results.add(f"drains.{name}.cpu", w.own, "s", w.foreign)
        f.results.add(f"drains.{name}.failed", sum(count == 0 for _, count in loop.answers), "lookups", w.foreign)

    def change(path):
        reply = put(leaders["dc1"], f"/v1/federation/{path}", b"")
        assert reply.ok and json.loads(reply.body)["Drain"], reply.body

    state = lambda: json.loads(get(leaders["dc1"], "/v1/federation/drain").body)[0]["State"]
    end = time.monotonic() + seconds
    measure("none", lambda: time.monotonic() > end)
    start = time.monotonic()
    assert get(leaders["dc1"], "/v1/federation/readiness?dc=dc2").ok
    f.results.add("drains.readiness.time", time.monotonic() - start, "s")
    change(f"drain/dc2?over={seconds}s&expires=1h&override=capacity")
    measure("steps", lambda: state() == "drained")
    change("return/dc2?over=0s")
    until(lambda: state() == "returned" and all(served_by(path) == "dc2" for path in paths), 60, 0.5, "lookups to return")
    change("drain/dc2?now&expires=1h&override=capacity")
    measure("at_once", lambda: all(served_by(path) == "dc1" for path in paths))


for scenario in (failovers, drains):
    peers.SCENARIOS[scenario.__name__] = scenario
    peers.EXTRA.add(scenario.__name__)

if __name__ == "__main__":
    peers.main()
