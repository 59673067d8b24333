"""Measurements with injected faults. Each clears its fault at the end."""

import os
import re
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence

from .clients import Address, Conn, Reply, dns, get, put
from .cluster import Cluster, until
from .federation import Federation
from .load import percentile
from .settings import sized
from .systems import Node

# The status of a member in /v1/agent/members.
MEMBER_FAILED = 4
# Seconds for which dc2 stays lost: at least the first value, and at most the second if it is not detected.
LOSS_SECONDS = sized((40, 150), (2, 2))
# Seconds that one line of a prober's summary covers.
PERIOD = 30


class Writer(threading.Thread):
    """Writes new keys at one agent, one after the other, and records which were acknowledged."""

    def __init__(self, node: Node) -> None:
        super().__init__(daemon=True)
        self.node = node
        self.prefix = f"bench/safe/{time.time_ns()}/{node.name}"
        # The key, when it was sent, and when it was acknowledged.
        self.acknowledged: list[tuple[str, float, float]] = []
        self.failures: list[str] = []
        self.stopping = False

    def run(self) -> None:
        conn, number = None, 0
        while not self.stopping:
            number += 1
            key = f"{self.prefix}/{number}"
            sent = time.monotonic()
            try:
                conn = conn or Conn(self.node.http, 30)
                reply = conn.request("PUT", f"/v1/kv/{key}", key.encode())
                if reply.ok and reply.text == "true":
                    self.acknowledged.append((key, sent, time.monotonic()))
                    continue
                self.failures.append(_outcome(reply))
            except OSError as error:
                self.failures.append(type(error).__name__)
                conn = None
            time.sleep(0.02)

    def await_recovery(self, fault: float) -> float:
        """Returns the seconds from the time `fault` until a write that was sent after it is acknowledged."""

        def first() -> float | None:
            return next((acknowledged for _, sent, acknowledged in self.acknowledged if sent > fault), None)

        return until(first, 120, what=f"a write at {self.node.name}") - fault


class Prober(threading.Thread):
    """Repeats a request twice per second."""

    def __init__(self, probe: Callable[[], str]) -> None:
        super().__init__(daemon=True)
        self.probe = probe
        # The seconds since the first request, the outcome, and the milliseconds that it took.
        self.results: list[tuple[float, str, float]] = []
        self.stopping = False

    def run(self) -> None:
        began = time.monotonic()
        while not self.stopping:
            sent = time.monotonic()
            outcome = self.probe()
            self.results.append((sent - began, outcome, (time.monotonic() - sent) * 1e3))
            time.sleep(0.5)

    def summary(self) -> list[str]:
        """Returns the outcomes and durations of the requests that began in each period."""
        lines = []
        for period in sorted({int(at // PERIOD) for at, _, _ in self.results}):
            results = [(outcome, took) for at, outcome, took in self.results if at // PERIOD == period]
            counts = Counter(outcome for outcome, _ in results).most_common()
            outcomes = ", ".join(f"{count}x {outcome}" for outcome, count in counts)
            times = [took for _, took in results]
            durations = f"median {percentile(times, 50):.1f} ms, worst {max(times):.1f} ms"
            lines.append(f"{period * PERIOD}-{(period + 1) * PERIOD} s: {outcomes} ({durations})")
        return lines


def leader_kill(f: Federation) -> None:
    """Kills the leader during writes. Measures when they succeed again, and checks that none is lost."""
    first, at_client, everywhere = [], [], []
    failures: Counter[str] = Counter()
    keys: set[str] = set()
    for _ in range(sized(3, 1)):
        writers = [Writer(node) for node in f.cluster.running if node.dc == "dc1"]
        recoveries = _kill_leader(f.cluster, writers)
        keys.update(key for writer in writers for key, _, _ in writer.acknowledged)
        failures.update(failure for writer in recoveries for failure in writer.failures)
        first.append(min(recoveries.values()))
        everywhere.append(max(recoveries.values()))
        at_client += [seconds for writer, seconds in recoveries.items() if not writer.node.server]
        f.cluster.await_converged("dc1")

    lost = keys - set(get(f.addr("leader"), "/v1/kv/bench/safe/?keys&consistent", timeout=60).json())
    f.results.add("leader_kill.until_first_write", percentile(first, 50), "s")
    f.results.add("leader_kill.until_first_write_worst", max(first), "s")
    f.results.add("leader_kill.until_write_via_client", percentile(at_client, 50), "s")
    f.results.add("leader_kill.until_writes_everywhere", percentile(everywhere, 50), "s")
    f.results.add("leader_kill.acknowledged_writes", len(keys), "writes")
    f.results.observe("leader_kill.failed_writes_at_survivors", dict(failures))
    if lost:
        raise RuntimeError(f"{len(lost)} acknowledged writes are lost, such as {min(lost)}")


def _kill_leader(cluster: Cluster, writers: Sequence[Writer]) -> dict[Writer, float]:
    """Kills and restarts the leader. Returns the seconds until the writers at the other agents recover."""
    leader = cluster.leader("dc1")
    for writer in writers:
        writer.start()
    time.sleep(1)
    killed = time.monotonic()
    cluster.kill(leader)
    recoveries = {writer: writer.await_recovery(killed) for writer in writers if writer.node is not leader}
    time.sleep(0.5)
    for writer in writers:
        writer.stopping = True
    cluster.start(leader)
    for writer in writers:
        writer.join()
    return recoveries


def dc_loss(f: Federation) -> None:
    """Kills all servers of dc2, so that connections to them are refused."""
    servers = f.cluster.servers("dc2")
    _lose_dc2(f, "dc_loss", lambda: f.cluster.kill(*servers), lambda: f.cluster.start(*servers))


def dc_freeze(f: Federation) -> None:
    """Suspends all agents of dc2, so that connections to them hang."""
    pids = [node.pid for node in f.cluster.running if node.dc == "dc2"]

    def send(number: signal.Signals) -> None:
        for pid in pids:
            os.kill(pid, number)

    _lose_dc2(f, "dc_freeze", lambda: send(signal.SIGSTOP), lambda: send(signal.SIGCONT))


def _lose_dc2(f: Federation, name: str, inject: Callable[[], None], clear: Callable[[], None]) -> None:
    """Sends requests for dc2 from dc1 until the WAN pool has detected the fault. Then measures the recovery."""
    client, leader, add = f.cluster.client("dc1"), f.cluster.leader("dc1"), f.results.add
    f.need_instances("dc2", "web", 10)
    f.need_key("dc2")
    probers = _probers(client, leader)
    members = {f"{node.name}.dc2" for node in f.cluster.servers("dc2")}

    lost = time.monotonic()
    inject()
    for prober in probers.values():
        prober.start()
    failed = _await_failed(leader.http, members, lost)
    for prober in probers.values():
        prober.stopping = True
    if failed:
        add(f"{name}.first_wan_member_failed", min(failed.values()), "s")
    if len(failed) == len(members):
        add(f"{name}.all_wan_members_failed", max(failed.values()), "s")

    cleared = time.monotonic()
    clear()
    read = "/v1/kv/bench/read?dc=dc2"
    attempts: dict[str, Callable[[], bool]] = {
        "get_via_leader": lambda: get(leader.http, read, 60).ok,
        "get_via_client": lambda: get(client.http, read, 60).ok,
        "put_via_client": lambda: put(client.http, "/v1/kv/bench/x?dc=dc2", b"x", 60).ok,
    }
    for what, attempt in attempts.items():
        until(attempt, 180, 0.02, f"{what} to succeed again")
        add(f"{name}.back_until_{what}", time.monotonic() - cleared, "s")

    for what, prober in probers.items():
        prober.join(60)
        f.results.observe(f"{name}: {what}", prober.summary())
    reads = [took for role in ("client", "leader") for _, _, took in probers[f"kv_get at {role}"].results]
    add(f"{name}.remote_get_p50", percentile(reads, 50), "ms")
    add(f"{name}.remote_get_worst", max(reads), "ms")
    add(f"{name}.local_put_worst", max(took for _, _, took in probers["local kv_put at leader"].results), "ms")
    f.cluster.await_converged("dc2")
    f.cluster.await_federated()


def _await_failed(addr: Address, members: set[str], fault: float) -> dict[str, float]:
    """Returns the seconds from the time `fault` until an agent marks each of these WAN members as failed."""
    shortest, longest = LOSS_SECONDS
    failed: dict[str, float] = {}
    elapsed = 0.0
    while elapsed < shortest or (elapsed < longest and len(failed) < len(members)):
        time.sleep(0.1)
        elapsed = time.monotonic() - fault
        reply = get(addr, "/v1/agent/members?wan=1")
        for member in reply.json() if reply.ok else []:
            if member["Name"] in members and member["Status"] == MEMBER_FAILED:
                failed.setdefault(member["Name"], elapsed)
    return failed


def _probers(client: Node, leader: Node) -> dict[str, Prober]:
    """Returns probers that request data of dc2 at agents of dc1, and one with local writes for comparison."""

    def reader(node: Node, path: str) -> Prober:
        return Prober(lambda: _outcome(get(node.http, path, 60)))

    paths = {
        "kv_get": "/v1/kv/bench/read?raw&dc=dc2",
        "kv_get_stale": "/v1/kv/bench/read?raw&stale&dc=dc2",
        "health": "/v1/health/service/web?passing&dc=dc2",
        "datacenters": "/v1/catalog/datacenters",
    }
    roles = {"client": client, "leader": leader}
    readers = {f"{what} at {role}": reader(node, path) for role, node in roles.items() for what, path in paths.items()}
    return readers | {
        "kv_put at client": Prober(lambda: _outcome(put(client.http, "/v1/kv/bench/x?dc=dc2", b"x", 60))),
        "dns A at client": Prober(lambda: "{} with {} answers".format(*dns(client.dns, "web.service.dc2.consul"))),
        "local kv_put at leader": Prober(lambda: _outcome(put(leader.http, "/v1/kv/bench/local", b"x"))),
    }


def _outcome(reply: Reply) -> str:
    """Returns the status and the body without addresses, so that equal failures have equal texts."""
    if reply.ok and len(reply.body) > 100:
        return f"200 with {len(reply.body)} bytes"
    return f"{reply.status} {re.sub(r'127([.][0-9]+){3}:[0-9]+', 'ADDR', reply.text)[:200]!r}"
