#!/usr/bin/env python3
"""Scenarios for services, in addition to those of the harness: blocking queries, agents with many checks or a large
cache, catalogs of 100,000 instances, DNS from the cache, and agents without reachable servers.

    tests/bench/services.py --system consul --system candidate \\
        --only service_watch --only idle_checks --only cut_off --only cached_services --only catalog

Takes the options of the harness. The systems `tests/bench/services.py:ConsulCached` and
`...:CandidateCached` enable `dns_config.use_cache`, for the scenario `name_service` of the harness.
"""

import json
import signal
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from harness import peers
from harness.clients import Conn, Watchers, dns, get, put
from harness.cluster import Cluster, until
from harness.federation import registration
from harness.load import percentile, pump
from harness.machine import Window, memory
from harness.settings import sized
from harness.systems import Candidate, Consul

MIB = 2**20


class ConsulCached(Consul):
    """Consul with DNS answers from the agent's cache."""

    name = "consul-cached"

    def config(self, node, peers, remotes):
        return super().config(node, peers, remotes) | {"dns_config": {"use_cache": True}}


class CandidateCached(ConsulCached):
    """Causeway with DNS answers from the agent's cache even if servers are reachable."""

    name = "candidate-cached"
    binary = Candidate.binary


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


class HealthEndpoint(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Length", "2")
        self.end_headers()
        self.wfile.write(b"ok")

    def log_message(self, *_):
        pass


def idle_checks(f):
    """Measures an idle client agent with 100 HTTP checks that run every ten seconds."""
    client = f.cluster.client("dc1")
    server = ThreadingHTTPServer(("127.0.98.1", 0), HealthEndpoint)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    url = f"http://127.0.98.1:{server.server_address[1]}/"
    for number in range(100):
        check = {"Name": f"check-{number}", "HTTP": url, "Interval": "10s", "Timeout": "1s"}
        reply = put(client.http, "/v1/agent/check/register", json.dumps(check).encode())
        assert reply.ok, reply.text
    passing = lambda: sum(it["Status"] == "passing" for it in get(client.http, "/v1/agent/checks").json().values())
    until(lambda: passing() >= 100, 40, 0.5, "all checks pass")
    time.sleep(sized(5, 0))
    f.meter.wait_quiet(f.cluster.pids)
    with Window([client.pid]) as w:
        time.sleep(sized(20, 1))
    f.results.add("idle_checks.client.cpu", 100 * w.own / w.seconds, "% of a core")
    f.results.add("idle_checks.client.rss", memory(client.pid)[0] / MIB, "MiB")
    server.shutdown()


def cached_services(f):
    """Measures a client agent with 10,000 services in its cache."""
    client, leader, count = f.cluster.client("dc1"), f.cluster.leader("dc1"), sized(10_000, 100)
    one = lambda number: json.dumps({
        "Node": f"node-{number % 100}", "Address": f"10.1.0.{number % 100}",
        "Service": {"ID": f"kept-{number}", "Service": f"kept-{number}", "Port": 8080, "Tags": ["v1"]},
    }).encode()
    pump(leader.http, (("PUT", "/v1/catalog/register", one(number)) for number in range(count)))
    before = memory(client.pid)[1]
    with Window(f.cluster.pids) as w:
        began = time.monotonic()
        asks = (("GET", f"/v1/health/service/kept-{number}?cached", b"") for number in range(count))
        pump(client.http, asks, 8)
    f.results.add("cached_services.10000_cold.seconds", time.monotonic() - began, "s", w.foreign)
    time.sleep(sized(5, 0))
    f.results.add("cached_services.10000.memory", (memory(client.pid)[1] - before) / MIB, "MiB")
    with Window([client.pid]) as w:
        time.sleep(sized(10, 1))
    f.results.add("cached_services.10000.idle_cpu", 100 * w.own / w.seconds, "% of a core")
    leaders = Window([leader.pid])
    with leaders:
        time.sleep(sized(10, 1))
    f.results.add("cached_services.10000.idle_cpu_of_leader", 100 * leaders.own / leaders.seconds, "% of a core")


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


def catalog(f):
    """Loads 100,000 instances of a hundred services on a thousand nodes into a new datacenter."""
    f.cluster.stop()
    cluster = f.cluster = Cluster(f.system, f.root / "catalog", f.net, ("dc1",))
    cluster.start(*cluster.nodes)
    cluster.leader("dc1")
    cluster.await_converged("dc1")
    roles = {"leader": cluster.leader("dc1"), "follower": cluster.follower("dc1")}

    def one(number):
        node, service = f"node-{number % 1000}", f"service-{number % 100}"
        return "PUT", "/v1/catalog/register", json.dumps({
            "Node": node, "Address": f"10.2.{number % 1000 // 250}.{number % 250}", "SkipNodeUpdate": True,
            "Service": {"ID": f"{service}-{number}", "Service": service, "Port": 8080, "Tags": ["primary", "v1"]},
            "Check": {"CheckID": f"check-{number}", "Name": "alive", "ServiceID": f"{service}-{number}", "Status": "passing"},
        }).encode()

    done = 0
    for count in sized((10_000, 100_000), (100, 200)):
        began = time.monotonic()
        pump(roles["leader"].http, map(one, range(done, count)))
        f.results.add(f"catalog.{count}.load_rate", (count - done) / (time.monotonic() - began), "instances/s")
        done = count
        time.sleep(sized(5, 0))
        for role, node in roles.items():
            f.results.add(f"catalog.{count}.{role}.rss", memory(node.pid)[0] / MIB, "MiB")


peers.SCENARIOS |= {it.__name__: it for it in (service_watch, idle_checks, cached_services, cut_off)}
peers.SCENARIOS["catalog"] = catalog  # last, because it stops the federation

if __name__ == "__main__":
    peers.main()
