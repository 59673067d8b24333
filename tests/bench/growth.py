#!/usr/bin/env python3
"""Measures how the cost of common requests grows with the size of a datacenter, and prints tables in Markdown.

    tests/bench/growth.py target/release/causeway [requests] [watchers] [agents]

One server in development mode gets as many nodes, services, keys, sessions and tokens (`requests`), blocking queries
(`watchers`) or client agents (`agents`) as the header of a column says. The values are its CPU time in microseconds.
SIZES changes the columns (1000,10000,100000), AGENTS those of the client agents (0,50,100), SECONDS how long each
request is repeated (1).
"""

import http.client
import itertools
import json
import os
import re
import resource
import select
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from pathlib import Path

from harness.settings import sized

SIZES = [int(size) for size in os.environ.get("SIZES", "1000,10000,100000").split(",")]
AGENTS = [int(count) for count in os.environ.get("AGENTS", "0,50,100").split(",")]
SECONDS = float(os.environ.get("SECONDS", "1"))

# The records of access control have at most 32 MiB.
TOKENS_MAX = 50_000

# An agent registers its services one by one.
AGENT_SERVICES_MAX = 10_000

# Blocking queries wait for every 20th service: one for each would need more connections than an agent accepts.
WATCHED = 20

# Requests that an agent accepts on one HTTP/2 connection.
STREAMS_MAX = 400

# Long enough for the periodic messages of each agent.
IDLE_SECONDS = sized(60, 1)

# Operations in a transaction, and requests that are sent at the same time while the server is filled.
BATCH = 128
SENDERS = 8

MANAGEMENT = str(uuid.uuid4())
TICKS = os.sysconf("SC_CLK_TCK")


def free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


class Agent:
    """An agent in development mode, with a client."""

    def __init__(self, binary, directory, config):
        self.http, self.dns = free_port(), free_port()
        ports = {name: free_port() for name in ("server", "serf_lan", "serf_wan")}
        ports |= {"http": self.http, "dns": self.dns}
        self.gossip = ports["serf_lan"]
        file = Path(directory) / f"{self.http}.json"
        limits = {"http_max_conns_per_client": 2 * max(SIZES) // WATCHED + 100}
        file.write_text(json.dumps({"node_name": "n1", "ports": ports, "limits": limits, **config}))
        command = [binary, "agent", "-dev", "-bind=127.0.0.1", "-log-level=warn", f"-config-file={file}"]
        self.process = subprocess.Popen(command, stdout=subprocess.DEVNULL)
        deadline = time.monotonic() + 30
        while not self.serves():
            if time.monotonic() > deadline:
                self.stop()
                sys.exit("the agent did not start")
            time.sleep(0.1)

    def serves(self):
        """Returns whether there is a leader that knows the management token."""
        self.client = self.connect()
        try:
            return b"ServiceID" in self.request("GET", "/v1/catalog/service/consul")
        except (OSError, AssertionError, http.client.HTTPException):
            return False

    def connect(self):
        return http.client.HTTPConnection("127.0.0.1", self.http, timeout=120)

    def request(self, method, path, body=None, token=MANAGEMENT, client=None):
        client = client or self.client
        data = body if body is None or isinstance(body, (bytes, str)) else json.dumps(body)
        client.request(method, path, data, {"X-Consul-Token": token})
        response = client.getresponse()
        found = response.read()
        assert response.status == 200, (path, response.status, found[:200])
        return found

    def send_all(self, requests):
        """Sends requests from several threads, and returns the responses in any order."""
        requests, responses = iter(requests), []
        lock = threading.Lock()

        def send():
            client = self.connect()
            while True:
                with lock:
                    request = next(requests, None)
                if request is None:
                    return client.close()
                responses.append(self.request(*request, client=client))

        senders = [threading.Thread(target=send) for _ in range(SENDERS)]
        for sender in senders:
            sender.start()
        for sender in senders:
            sender.join()
        return responses

    def index(self, path):
        self.client.request("GET", path, headers={"X-Consul-Token": MANAGEMENT})
        response = self.client.getresponse()
        response.read()
        return response.headers["X-Consul-Index"]

    def cpu(self):
        """Returns the CPU time in microseconds."""
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) * 1e6 / TICKS

    def memory(self):
        """Returns the resident memory in MiB."""
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(re.search(r"VmRSS:\s+(\d+)", status)[1]) / 1024

    def is_busy(self):
        """Returns whether one of its threads runs, or waits for a processor."""
        for thread in Path(f"/proc/{self.process.pid}/task").iterdir():
            try:
                if (thread / "stat").read_text().rsplit(")", 1)[1].split()[0] == "R":
                    return True
            except OSError:
                pass  # It has ended.
        return False

    def settle(self):
        """Waits until the agent has nothing else to do."""
        quiet = 0
        while quiet < 10:
            time.sleep(0.03)
            quiet = 0 if self.is_busy() else quiet + 1

    def measure(self, call):
        """Repeats a call with different numbers. Returns the CPU time of one."""
        self.settle()
        # The agent closes idle connections.
        self.client = self.connect()
        before, end = self.cpu(), time.monotonic() + SECONDS
        for count in itertools.count(1):
            call(count * 7919)
            if time.monotonic() >= end:
                return (self.cpu() - before) / count

    def stop(self):
        self.process.terminate()
        self.process.wait(60)


class Datacenter:
    """The content of a server. Each node has an instance of a service of its own, with a check."""

    def __init__(self, agent):
        self.agent, self.size, self.sessions, self.tokens, self.watchers = agent, 0, [], [], []

    def grow(self, size):
        numbers = range(self.size, size)
        operations = [it for number in numbers for it in self.records(number)]
        batches = [operations[at : at + BATCH] for at in range(0, len(operations), BATCH)]
        self.agent.send_all(("PUT", "/v1/txn", batch) for batch in batches)
        session = {"TTL": "24h", "LockDelay": "0s"}
        created = self.agent.send_all(("PUT", "/v1/session/create", session) for _ in numbers)
        self.sessions += [json.loads(it)["ID"] for it in created]
        wanted = range(len(self.tokens), min(size, TOKENS_MAX))
        rights = {"ServiceIdentities": [{"ServiceName": "svc1"}]}
        created = self.agent.send_all(("PUT", "/v1/acl/token", rights) for _ in wanted)
        self.tokens += [json.loads(it)["SecretID"] for it in created]
        self.size = size

    @staticmethod
    def records(number):
        node = f"node{number}"
        address = f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}"
        service = {"Service": f"svc{number}", "ID": f"svc{number}", "Port": 80, "Tags": ["v1"]}
        check = {"Node": node, "CheckID": "up", "Name": "up", "ServiceID": f"svc{number}", "Status": "passing"}
        yield {"KV": {"Verb": "set", "Key": f"k/{number // 100}/{number % 100}", "Value": "eA=="}}
        yield {"Node": {"Verb": "set", "Node": {"Node": node, "Address": address}}}
        yield {"Service": {"Verb": "set", "Node": node, "Service": service}}
        yield {"Check": {"Verb": "set", "Check": check}}

    def change_check(self, number):
        status = ("warning", "passing")[number % 2]
        check = {"CheckID": "up", "Name": "up", "ServiceID": "svc1", "Status": status}
        self.agent.request("PUT", "/v1/catalog/register", {"Node": "node1", "SkipNodeUpdate": True, "Check": check})

    def change_node(self, number):
        """Changes everything that shows a node, so that no list comes from a cache."""
        node = {"Node": "node1", "Address": "10.0.0.1", "NodeMeta": {"n": str(number)}}
        self.agent.request("PUT", "/v1/catalog/register", node)

    def register_service(self, number):
        service = {"ID": "new", "Service": f"new{number % 100}"}
        self.agent.request("PUT", "/v1/catalog/register", {"Node": "node1", "SkipNodeUpdate": True, "Service": service})
        self.agent.request("PUT", "/v1/catalog/deregister", {"Node": "node1", "ServiceID": "new"})

    def wake_watcher(self, number):
        """Changes a key while a blocking query waits for all of them. The answer has one line."""
        path = "/v1/kv/k?keys&separator=/"
        index, watcher = self.agent.index(path), self.agent.connect()
        watcher.request("GET", f"{path}&index={index}", headers={"X-Consul-Token": MANAGEMENT})
        self.agent.request("PUT", "/v1/kv/k/0/0", str(number))
        watcher.getresponse().read()
        watcher.close()

    def watch(self):
        """Lets blocking queries wait for every 20th service."""
        while self.watchers:
            self.watchers.pop().close()
        self.agent.client = self.agent.connect()
        # With an index that the server does not know, they would only wait for a second.
        index = self.agent.index("/v1/catalog/services")
        for number in range(self.size // WATCHED):
            watcher = self.agent.connect()
            path = f"/v1/health/service/svc{number * WATCHED + 2}?index={index}&wait=10m"
            watcher.request("GET", path, headers={"X-Consul-Token": MANAGEMENT})
            self.watchers.append(watcher)

    def is_watched(self):
        """Returns whether all blocking queries still wait."""
        answers = select.poll()
        for watcher in self.watchers:
            answers.register(watcher.sock, select.POLLIN)
        return not answers.poll(0)

    def create_session(self, _):
        session = json.loads(self.agent.request("PUT", "/v1/session/create", {}))["ID"]
        self.agent.request("PUT", f"/v1/session/destroy/{session}")

    def look_up_name(self, name, kind):
        labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
        query = struct.pack(">6H", 7, 256, 1, 0, 0, 0) + labels + struct.pack(">B2H", 0, kind, 1)
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
            client.settimeout(10)
            client.sendto(query, ("127.0.0.1", self.agent.dns))
            assert struct.unpack(">6H", client.recv(4096)[:12])[3] > 0, f"no answer for {name}"

    def look_up_address(self, number):
        self.look_up_name(f"{number & 255}.{number >> 8 & 255}.{number >> 16}.10.in-addr.arpa", 12)

    def requests(self):
        """Returns requests whose answers have the same size in every datacenter."""
        get = lambda path: self.agent.request("GET", path)  # noqa: E731
        put = lambda path, body: self.agent.request("PUT", path, body)  # noqa: E731
        at = lambda number: number % self.size  # noqa: E731
        return {
            "read a key": lambda it: get(f"/v1/kv/k/{at(it) // 100}/{at(it) % 100}"),
            "write a key": lambda it: put(f"/v1/kv/k/{at(it) // 100}/{at(it) % 100}", str(it)),
            "read 100 keys (`?recurse`)": lambda it: get(f"/v1/kv/k/{at(it) // 100}/?recurse"),
            "list 100 keys (`?keys`)": lambda it: get(f"/v1/kv/k/{at(it) // 100}/?keys"),
            "wake a blocking query for all keys": self.wake_watcher,
            "look up a service": lambda it: get(f"/v1/catalog/service/svc{at(it)}"),
            "look up healthy instances": lambda it: get(f"/v1/health/service/svc{at(it)}?passing"),
            "look up a node": lambda it: get(f"/v1/catalog/node/node{at(it)}"),
            "look up a service with DNS": lambda it: self.look_up_name(f"svc{at(it)}.service.consul", 1),
            "look up an address with DNS": lambda it: self.look_up_address(at(it)),
            "change a check": self.change_check,
            "register and deregister a service": self.register_service,
            "create and destroy a session": self.create_session,
            "renew a session": lambda it: put(f"/v1/session/renew/{self.sessions[at(it)]}", None),
            "read the own token": lambda it: self.agent.request(
                "GET", "/v1/acl/token/self", token=self.tokens[it % len(self.tokens)]),
            "read the metrics": lambda _: get("/v1/agent/metrics?format=prometheus"),
        }  # fmt: skip

    def lists(self):
        """Returns requests whose answers contain the whole datacenter."""
        def after_change(path):
            def call(number):
                self.change_node(number)
                self.agent.request("GET", path)
            return call

        return {
            "list the nodes": after_change("/v1/catalog/nodes"),
            "list the services": after_change("/v1/internal/ui/services"),
            "filter the nodes (`?filter`)": after_change("/v1/catalog/nodes?filter=Meta.n==x"),
            "list the keys": lambda _: self.agent.request("GET", "/v1/kv/?keys"),
            "show the services in the web UI": after_change("/ui/dc1/services"),
            "save a snapshot": lambda _: self.agent.request("GET", "/v1/snapshot"),
        }


class Streams:
    """Equal GET requests on one HTTP/2 connection. With HTTP/1.1, each would need a file descriptor."""

    DATA, HEADERS, SETTINGS, WINDOW_UPDATE = 0, 1, 4, 8
    END_STREAM, END_HEADERS = 1, 4
    # Entries of HPACK's static table.
    GET_HTTP, PATH, AUTHORITY, STATUS_200 = b"\x82\x86", b"\x04", b"\x01", 0x88

    def __init__(self, agent, path, count):
        text = lambda value: bytes([len(value)]) + value.encode()  # noqa: E731
        head = self.GET_HTTP + self.PATH + text(path) + self.AUTHORITY + text("localhost")
        frames = [self.frame(self.SETTINGS, 0, 0, b""), self.frame(self.WINDOW_UPDATE, 0, 0, struct.pack(">I", 2**30))]
        frames += [self.frame(self.HEADERS, self.END_STREAM | self.END_HEADERS, 2 * it + 1, head) for it in range(count)]
        self.count, self.socket = count, socket.create_connection(("127.0.0.1", agent.http), 120)
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"".join(frames))

    @staticmethod
    def frame(kind, flags, stream, payload):
        return len(payload).to_bytes(3, "big") + struct.pack(">BBI", kind, flags, stream) + payload

    def receive(self, expected):
        """Waits for all responses, which must contain these bytes."""
        with self.socket, self.socket.makefile("rb") as frames:
            while self.count:
                head = frames.read(9)
                payload = frames.read(int.from_bytes(head[:3], "big"))
                assert head[3] != self.HEADERS or payload[0] == self.STATUS_200, "a blocking query failed"
                if head[3] == self.DATA and payload:
                    assert expected in payload, "a blocking query ended before the change"
                    self.count -= 1


def watch_key(binary, directory, size):
    """Returns the costs of this many blocking queries for one key."""
    agent = Agent(binary, directory, {})
    try:
        agent.request("PUT", "/v1/kv/watched", "old")
        path, memory = f"/v1/kv/watched?raw&index={agent.index('/v1/kv/watched')}&wait=10m", agent.memory()
        connections = [Streams(agent, path, min(STREAMS_MAX, size - at)) for at in range(0, size, STREAMS_MAX)]
        agent.settle()
        costs = {
            "memory, KiB for each": (agent.memory() - memory) * 1024 / size,
            "read a key": agent.measure(lambda _: agent.request("GET", "/v1/kv/watched")),
            "write another key": agent.measure(lambda it: agent.request("PUT", "/v1/kv/other", str(it))),
        }
        before = agent.cpu()
        agent.request("PUT", "/v1/kv/watched", "new")
        for connection in connections:
            connection.receive(b"new")
        return costs | {"write the key and answer them, for each": (agent.cpu() - before) / size}
    finally:
        agent.stop()


def start_client_agent(binary, directory, server, number):
    ports = {"http": -1, "dns": -1, "serf_lan": server.gossip}
    config = {"node_name": f"c{number}", "data_dir": f"{directory}/c{number}", "ports": ports}
    file = Path(directory) / f"c{number}.json"
    file.write_text(json.dumps(config | {"retry_join": [f"127.0.0.1:{server.gossip}"], "retry_interval": "1s"}))
    address = f"127.5.{number // 250}.{number % 250 + 1}"
    command = [binary, "agent", f"-bind={address}", "-log-level=error", f"-config-file={file}"]
    return subprocess.Popen(command, stdout=subprocess.DEVNULL)


def change_agent_check(binary, directory, size):
    """Returns the CPU time of a changed check at an agent with this many services."""
    # Sidecars have such alias checks.
    checks = lambda name: [{"ttl": "1h", "status": "passing"}, {"name": "alias", "alias_service": name}]  # noqa: E731
    services = [{"name": f"s{number}", "checks": checks(f"s{number}")} for number in range(size)]
    agent = Agent(binary, directory, {"services": services})
    try:
        while len(json.loads(agent.request("GET", "/v1/catalog/services"))) <= size:
            time.sleep(0.5)

        def change(number):
            status = ("fail", "pass")[number % 2]
            agent.request("PUT", f"/v1/agent/check/{status}/service:s{number // 2 % size}:1")

        # Returns when the server knows the results of all checks.
        change(0)
        return agent.measure(change)
    finally:
        agent.stop()


def print_table(title, columns, rows):
    print(f"| {title} | " + " | ".join(f"{column:,}" for column in columns) + " |")
    print("| --- |" + " --: |" * len(columns))
    for name, values in rows.items():
        print(f"| {name} | " + " | ".join("" if value is None else f"{value:,.0f}" for value in values) + " |")
    print(flush=True)


def requests(binary, directory):
    rows = {}
    acl = {"enabled": True, "default_policy": "allow", "tokens": {"initial_management": MANAGEMENT}}
    agent = Agent(binary, directory, {"acl": acl})
    try:
        datacenter = Datacenter(agent)
        for size in SIZES:
            datacenter.grow(size)
            datacenter.watch()
            rows.setdefault("memory of the server, MiB", []).append(agent.memory())
            for name, call in datacenter.requests().items():
                rows.setdefault(name, []).append(agent.measure(call))
            assert datacenter.is_watched(), "blocking queries have ended"
            for name, call in datacenter.lists().items():
                rows.setdefault(f"{name}, for each 1,000", []).append(agent.measure(call) * 1000 / size)
            print(f"{size} measured", file=sys.stderr, flush=True)
    finally:
        agent.stop()
    for size in SIZES:
        cost = change_agent_check(binary, directory, size) if size <= AGENT_SERVICES_MAX else None
        rows.setdefault("change a check at an agent with as many services", []).append(cost)
    print_table("request", SIZES, rows)


def watchers(binary, directory):
    # A server accepts 100,000, including its own.
    sizes = [min(size, 99_000) for size in SIZES]
    costs = [watch_key(binary, directory, size) for size in sizes]
    print_table("blocking queries for a key", sizes, {name: [it[name] for it in costs] for name in costs[0]})


def agents(binary, directory):
    server, clients, cpu, memory = Agent(binary, directory, {}), [], [], []
    try:
        for count in AGENTS:
            clients += [start_client_agent(binary, directory, server, it) for it in range(len(clients), count)]
            while len(json.loads(server.request("GET", "/v1/health/state/passing"))) <= count:
                assert all(client.poll() is None for client in clients), "a client agent has ended"
                time.sleep(0.5)
            # The new agents register, and gossip about each other.
            time.sleep(IDLE_SECONDS / 4)
            before = server.cpu()
            time.sleep(IDLE_SECONDS)
            cpu.append((server.cpu() - before) / IDLE_SECONDS)
            memory.append(server.memory())
    finally:
        for client in clients:
            client.kill()
            client.wait()
        server.stop()
    print_table("idle client agents", AGENTS, {"CPU time in each second": cpu, "memory, MiB": memory})


def main(binary="target/release/causeway", *chosen):
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    tables = {table.__name__: table for table in (requests, watchers, agents)}
    for name in chosen or tables:
        with tempfile.TemporaryDirectory(prefix="growth-") as directory:
            tables[name](os.path.abspath(binary), directory)


if __name__ == "__main__":
    main(*sys.argv[1:])
