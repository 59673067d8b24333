"""Measurements of a healthy federation. Each adds its metrics to the federation's results."""

import contextlib
import json
import time

from .clients import Watchers, dns, get, put
from .cluster import until
from .federation import VALUE, Federation, registration
from .load import dnsperf, lookups, percentile, pump, wrk
from .machine import MIB, Window, memory
from .settings import sized

# More than the requests in flight, so that no two concurrent lookups have the same name.
NAMES = sized(200, 2)


def idle(f: Federation) -> None:
    """Measures the CPU time and the memory of agents without requests."""
    # For some seconds after a change, servers check their connections more often.
    time.sleep(sized(15, 0))
    roles = {
        "leader": f.cluster.leader("dc1"),
        "follower": f.cluster.follower("dc1"),
        "client": f.cluster.client("dc1"),
    }
    with contextlib.ExitStack() as stack:
        windows = {role: stack.enter_context(Window([node.pid])) for role, node in roles.items()}
        time.sleep(sized(10, 1))
    for role, window in windows.items():
        resident, anonymous = memory(roles[role].pid)
        f.results.add(f"idle.{role}.cpu", 100 * window.own / window.seconds, "% of a core")
        f.results.add(f"idle.{role}.rss", resident / MIB, "MiB")
        f.results.add(f"idle.{role}.rss_anon", anonymous / MIB, "MiB")


def kv_put(f: Federation) -> None:
    path = "/v1/kv/bench/put/{n}"
    for role, conns in (("leader", 1), ("leader", 64), ("follower", 64), ("client", 1), ("client", 64)):
        f.load(f"kv_put.{role}.c{conns}", wrk, f.addr(role), path, conns, method="PUT", body=VALUE, keys=1000)


def kv_get(f: Federation) -> None:
    f.need_key("dc1")
    for role in ("leader", "follower", "client"):
        addr = f.addr(role)
        for mode, query in (("default", ""), ("stale", "?stale"), ("consistent", "?consistent")):
            path = "/v1/kv/bench/read" + query
            f.expect(addr, path)
            f.load(f"kv_get.{role}.{mode}.c64", wrk, addr, path, 64)
        if role != "follower":
            f.load(f"kv_get.{role}.default.c1", wrk, addr, "/v1/kv/bench/read", 1)


def cross_dc(f: Federation) -> None:
    """Reads and writes keys of dc2 at agents of dc1."""
    f.need_key("dc2")
    read, write = "/v1/kv/bench/read?dc=dc2", "/v1/kv/bench/put/{n}?dc=dc2"
    for role in ("leader", "client"):
        addr = f.addr(role)
        f.expect(addr, read)
        for conns in (1, 64):
            f.load(f"cross_dc.get.{role}.c{conns}", wrk, addr, read, conns)
        for conns in (1, 64):
            f.load(f"cross_dc.put.{role}.c{conns}", wrk, addr, write, conns, method="PUT", body=VALUE, keys=1000)


def watch(f: Federation) -> None:
    """Measures the time from a write until the blocking queries for its key are answered."""
    leader = f.addr("leader")
    put(leader, "/v1/kv/bench/watched", b"0")
    for role in ("leader", "client"):
        for count, repetitions, settle in ((1, sized(20, 1), 0.05), (1000, sized(5, 1), 1.0)):
            with contextlib.closing(Watchers(f.addr(role), "bench/watched", count)) as watchers:
                f.meter.wait_quiet(f.cluster.pids)
                with Window(f.cluster.pids) as window:
                    wakes = [watchers.wake(leader, b"%0512d" % turn, settle) for turn in range(repetitions + 1)]
            # The first one is a warm-up: the kernel only then starts to record arrival times.
            acks = [ack for ack, _ in wakes[1:]]
            medians = [percentile(arrivals, 50) for _, arrivals in wakes[1:]]
            lasts = [max(arrivals) for _, arrivals in wakes[1:]]
            name = f"watch.{role}.{count}_watchers"
            if count > 1:
                f.results.add(f"{name}.put_ack", percentile(acks, 50), "ms", window.foreign)
                f.results.add(f"{name}.median_watcher", percentile(medians, 50), "ms", window.foreign)
            f.results.add(f"{name}.last_watcher", percentile(lasts, 50), "ms", window.foreign)
            f.results.add(f"{name}.last_watcher_worst", max(lasts), "ms", window.foreign)


def register(f: Federation) -> None:
    """Registers services in the catalog, and at a client agent."""
    _, path, template = registration("reg", 0)
    # Each request has another port, because an unchanged registration costs almost nothing.
    body = template.decode().replace("node-0", "node-{n}").replace("reg-0", "reg-{n}").replace("8080", "{c}")
    for conns in (1, 64):
        name = f"register.catalog.leader.c{conns}"
        f.load(name, wrk, f.addr("leader"), path, conns, method="PUT", body=body, keys=1000)
    _register_at_agent(f)


def _register_at_agent(f: Federation) -> None:
    """Registers new services, changes their ports repeatedly, and deregisters them."""
    client, leader, add = f.addr("client"), f.addr("leader"), f.results.add
    path = "/v1/agent/service/register"
    ids = [f"agent-{number}" for number in range(sized(200, 20))]

    def await_catalog(count: int) -> None:
        what = f"{count} instances in the catalog"
        until(lambda: len(get(leader, "/v1/catalog/service/agent").json()) == count, 120, what=what)

    requests = [("PUT", path, json.dumps({"ID": it, "Name": "agent", "Port": 1}).encode()) for it in ids]
    f.meter.wait_quiet(f.cluster.pids)
    began = time.monotonic()
    with Window(f.cluster.pids) as window:
        times = pump(client, requests, 1)
    name = "register.agent_fresh.client.c1"
    add(f"{name}.rps", len(ids) / window.seconds, "req/s", window.foreign)
    add(f"{name}.p50_ms", percentile(times, 50) * 1e3, "ms", window.foreign)
    add(f"{name}.p99_ms", percentile(times, 99) * 1e3, "ms", window.foreign)
    add(f"{name}.cpu_us", window.own * 1e6 / len(ids), "us/req", window.foreign)
    await_catalog(len(ids))
    add(f"register.agent_{len(ids)}_until_in_catalog", time.monotonic() - began, "s")

    body = '{"ID": "agent-{n}", "Name": "agent", "Port": {c}}'
    f.load("register.agent.client.c16", wrk, client, path, 16, method="PUT", body=body, keys=len(ids))

    began = time.monotonic()
    pump(client, (("PUT", f"/v1/agent/service/deregister/{it}", b"") for it in ids), 4)
    await_catalog(0)
    add(f"register.agent_{len(ids)}_until_out_of_catalog", time.monotonic() - began, "s")


def health(f: Federation) -> None:
    """Looks up the passing instances of a small and a large service."""
    for service, count, conns in (("web", 10, 64), ("web1k", sized(1000, 20), 16)):
        f.need_instances("dc1", service, count)
        path = f"/v1/health/service/{service}?passing"
        for role in ("leader", "follower", "client"):
            addr = f.addr(role)
            reply = f.expect(addr, path)
            if len(reply.json()) != count:
                raise RuntimeError(f"{path} returned {len(reply.json())} instances instead of {count}")
            f.load(f"health.{count}.{role}.c{conns}", wrk, addr, path, conns)
        f.results.add(f"health.{count}.response", len(reply.body) / 1024, "KiB")
        client = f.addr("client")
        for mode in ("stale", "cached"):
            f.expect(client, f"{path}&{mode}")
            f.load(f"health.{count}.client.{mode}.c{conns}", wrk, client, f"{path}&{mode}", conns)


def name_service(f: Federation) -> None:
    """Sends DNS queries to the client agent."""
    f.need_instances("dc1", "web", 10)
    f.need_instances("dc2", "web", 10)
    addr = f.cluster.client("dc1").dns
    for name, kind, label in (
        ("web.service.consul", "A", "a"),
        ("web.service.consul", "SRV", "srv"),
        ("web.service.dc2.consul", "A", "a_dc2"),
    ):
        code, answers, _ = dns(addr, name, kind)
        if not answers:
            raise RuntimeError(f"DNS query {name} {kind} returned {code} without answers")
        f.results.observe(f"dns.{label}", f"{name} {kind}: {code}, {answers} answers of 10 instances")
        f.load(f"dns.{label}.client.q1", lookups, addr, name, kind)
        f.load(f"dns.{label}.client.q64", dnsperf, addr, name, kind)


def many_names(f: Federation) -> None:
    """Looks up many services in turn at the client agent, which therefore cannot coalesce the lookups."""
    client = f.cluster.client("dc1")
    for dc in ("dc1", "dc2"):
        for number in range(NAMES):
            f.need_instances(dc, f"name{number}", 10)
    until(lambda: dns(client.dns, f"name{NAMES - 1}.service.dc2.consul")[1], 60, what="the last service of dc2")

    f.load("health.many.client.c64", wrk, client.http, "/v1/health/service/name{n}?passing", 64, keys=NAMES)
    for label, name in (("many", "name{n}.service.consul"), ("many_dc2", "name{n}.service.dc2.consul")):
        f.load(f"dns.{label}.client.q64", dnsperf, client.dns, name, "A", keys=NAMES)
