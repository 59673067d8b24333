#!/usr/bin/env python3
"""Compares how Causeway and Consul configure many instances of Envoy, and prints tables in Markdown.

    tests/bench/envoy.py target/release/causeway

PROXIES (1000) sidecars of 100 services are registered at one server. All have the HTTP service api as their upstream.
Each one is simulated by a gRPC connection that subscribes and acknowledges like Envoy: incremental xDS version 3 for
Causeway, and version 2 for Consul 1.8, which has no other one. The systems run one after the other.

It needs Consul, which tests/bench/get_peers.sh fetches.
"""

import contextlib
import resource
import selectors
import socket
import statistics
import struct
import sys
import tempfile
import threading
import time
from pathlib import Path

from harness.settings import sized
from mesh import CHANGES, CONSUL, PROXIES, Agent, Processes, cpu_seconds, free_port, memory_mib, print_table

SERVICES = 100
INSTANCES = 10
IDLE_SECONDS = sized(10, 1)
TIMEOUT = 300

# HTTP/2: types of frames, flags, and the largest window.
DATA, HEADERS, RESET, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
ACK = END_STREAM = 1
END_HEADERS = 4
WINDOW = 2**31 - 1


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def encode(*fields):
    """Returns a message of Protocol Buffers from the numbers and the bytes of its fields."""
    return b"".join(varint(number << 3 | 2) + varint(len(value)) + value for number, value in fields)


def decode(message):
    """Returns the values of the fields by their number. All must be texts or messages."""
    fields, at = {}, 0
    while at < len(message):
        number, size, shift = message[at] >> 3, 0, 0
        while shift == 0 or message[at] & 128:
            at += 1
            size, shift = size | (message[at] & 127) << shift, shift + 7
        fields.setdefault(number, []).append(message[at + 1 : at + 1 + size])
        at += 1 + size
    return fields


def frame(kind, flags, stream, payload=b""):
    return len(payload).to_bytes(3, "big") + struct.pack(">BBI", kind, flags, stream) + payload


class Proxy:
    """A connection with one gRPC stream. It notes whether a response has contained `awaited`."""

    def __init__(self, port, name, service):
        self.socket = socket.create_connection(("127.0.0.1", port), TIMEOUT)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.node, self.service = encode((1, name.encode())), service.encode()
        self.frames, self.messages, self.received, self.awaited = b"", b"", 0, set()
        path = b"/envoy.service.discovery." + self.METHOD
        headers = {b":method": b"POST", b":scheme": b"http", b":path": path, b":authority": b"agent"}
        headers |= {b"content-type": b"application/grpc", b"te": b"trailers"}
        block = b"".join(b"\0" + bytes([len(name)]) + name + bytes([len(value)]) + value for name, value in headers.items())
        self.output = [
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
            frame(SETTINGS, 0, 0, struct.pack(">HI", 4, WINDOW)),
            frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", WINDOW - 65535)),
            frame(HEADERS, END_HEADERS, 1, block),
        ]
        self.subscribe()
        self.flush()

    def request(self, *fields):
        message = encode(*fields)
        self.output.append(frame(DATA, 0, 1, struct.pack(">BI", 0, len(message)) + message))

    def flush(self):
        if self.output:
            self.socket.sendall(b"".join(self.output))
            self.output = []

    def receive(self):
        data = self.socket.recv(1 << 16)
        assert data, "the server has closed a connection"
        self.frames, self.received = self.frames + data, self.received + len(data)
        while len(self.frames) >= (end := 9 + int.from_bytes(self.frames[:3], "big")):
            kind, flags, payload, self.frames = self.frames[3], self.frames[4], self.frames[9:end], self.frames[end:]
            assert kind not in (RESET, GOAWAY) and not (kind == HEADERS and flags & END_STREAM), f"a stream has ended: {payload}"
            if kind == DATA:
                self.messages += payload
            elif kind in (SETTINGS, PING) and not flags & ACK:
                self.output.append(frame(kind, ACK, 0, payload if kind == PING else b""))
        while len(self.messages) >= (end := 5 + int.from_bytes(self.messages[1:5], "big")):
            message, self.messages = self.messages[5:end], self.messages[end:]
            self.awaited = {text for text in self.awaited if text not in message}
            self.acknowledge(decode(message))
        self.flush()


class IncrementalProxy(Proxy):
    METHOD = b"v3.AggregatedDiscoveryService/DeltaAggregatedResources"
    CLUSTER, ENDPOINTS, LISTENER, ROUTES, SECRET = (
        b"type.googleapis.com/envoy." + name
        for name in (
            b"config.cluster.v3.Cluster",
            b"config.endpoint.v3.ClusterLoadAssignment",
            b"config.listener.v3.Listener",
            b"config.route.v3.RouteConfiguration",
            b"extensions.transport_sockets.tls.v3.Secret",
        )
    )

    def subscribe(self):
        self.request((1, self.node), (2, self.CLUSTER))
        self.request((2, self.LISTENER))
        self.request((2, self.SECRET), (3, b"roots"), (3, b"leaf:" + self.service))

    def acknowledge(self, response):
        (kind,), (nonce,) = response[4], response[5]
        if kind in (self.CLUSTER, self.LISTENER):
            names = [decode(resource)[3][0] for resource in response.get(2, [])]
            names = [b"public_listener" if name.startswith(b"public_listener") else name for name in names]
            self.request((2, self.ENDPOINTS if kind == self.CLUSTER else self.ROUTES), *((3, name) for name in names))
        self.request((2, kind), (6, nonce))


class WholeStateProxy(Proxy):
    METHOD = b"v2.AggregatedDiscoveryService/StreamAggregatedResources"

    def subscribe(self):
        for name in (b"Cluster", b"ClusterLoadAssignment", b"Listener", b"RouteConfiguration"):
            self.request((2, self.node), (4, b"type.googleapis.com/envoy.api.v2." + name))

    def acknowledge(self, response):
        self.request((1, response[1][0]), (2, self.node), (4, response[4][0]), (5, response[5][0]))


def register_instance(agent, number):
    """Returns what proxies then receive, like the next two functions. Nothing connects to the address."""
    address = f"127.0.{number}.1"
    proxy = {"Kind": "connect-proxy", "Name": "api-proxy", "ID": address, "Proxy": {"DestinationServiceName": "api"}}
    return address, lambda: agent.call("PUT", "/v1/agent/service/register", proxy | {"Address": address, "Port": 21000})


def set_route(agent, number):
    path = f"/path-{number}/"
    routes = [{"Match": {"HTTP": {"PathPrefix": path}}, "Destination": {"PrefixRewrite": "/"}}]
    return path, lambda: agent.call("PUT", "/v1/config", {"Kind": "service-router", "Name": "api", "Routes": routes})


def deny(agent, number):
    return f"/svc/source-{number}", lambda: agent.deny(f"source-{number}", "*")


class Fleet(contextlib.ExitStack):
    """The proxies of one agent."""

    def __init__(self, agent):
        super().__init__()
        self.agent, self.proxies, self.selector = agent, [], self.enter_context(selectors.DefaultSelector())

    def connect(self, kind, port, texts):
        for number in range(PROXIES):
            proxy = kind(port, f"proxy-{number}", f"service-{number % SERVICES}")
            proxy.awaited = {text.encode() for text in texts}
            self.selector.register(self.enter_context(proxy.socket), selectors.EVENT_READ, proxy)
            self.proxies.append(proxy)
        self.wait()

    def wait(self):
        waiting, deadline = set(self.proxies), time.monotonic() + TIMEOUT
        while waiting:
            assert time.monotonic() < deadline, f"{len(waiting)} proxies lack {waiting.pop().awaited}"
            waiting.difference_update([proxy for proxy in self.receive(1) if not proxy.awaited])

    def receive(self, timeout):
        proxies = [key.data for key, _ in self.selector.select(timeout)]
        for proxy in proxies:
            proxy.receive()
        return proxies

    def settle(self):
        while self.receive(1):
            pass

    def change(self, text, apply):
        """Returns the time until all proxies have received a text, the server's CPU time, and the bytes for a proxy."""
        for proxy in self.proxies:
            proxy.awaited, proxy.received = {text.encode()}, 0
        cpu, start, applying = cpu_seconds([self.agent.process]), time.monotonic(), threading.Thread(target=apply)
        applying.start()
        self.wait()
        elapsed = time.monotonic() - start
        applying.join()
        self.settle()
        cpu = cpu_seconds([self.agent.process]) - cpu
        return elapsed * 1000, cpu * 1000, statistics.mean(proxy.received for proxy in self.proxies)


def prepare(agent):
    """Returns texts that a proxy has received when it is configured."""
    agent.call("PUT", "/v1/config", {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}})
    changes = [set_route(agent, 0), *(register_instance(agent, number) for number in range(1, INSTANCES + 1))]
    for _, apply in changes:
        apply()
    for number in range(PROXIES):
        service = f"service-{number % SERVICES}"
        upstream = {"DestinationName": "api", "LocalBindPort": 9191, "Config": {"protocol": "http"}}
        proxy = {"DestinationServiceName": service, "LocalServicePort": 8080, "Upstreams": [upstream]}
        names = {"Kind": "connect-proxy", "Name": f"{service}-proxy", "ID": f"proxy-{number}"}
        agent.call("PUT", "/v1/agent/service/register", names | {"Port": 21000 + number, "Proxy": proxy})
    return [changes[0][0], changes[-1][0], "public_listener", "PRIVATE KEY"]


def measure(directory, name, binary, kind, changes):
    """Returns the figures by the names of their rows."""
    with Processes(directory) as processes:
        port = free_port()
        agent = Agent(processes, name, binary, grpc_port=port)
        server = [agent.process]
        figures = {"resident memory without proxies, MiB": memory_mib(server)}
        texts = prepare(agent)
        with Fleet(agent) as fleet:
            start = time.monotonic()
            fleet.connect(kind, port, texts)
            figures["all connect at once: until all are configured, ms"] = (time.monotonic() - start) * 1000
            fleet.settle()
            for title, change in changes.items():
                runs = [fleet.change(*change(agent, number)) for number in range(100, 100 + CHANGES)]
                for row, values in zip(("until all have it, ms", "CPU time of the server, ms", "bytes for each proxy"), zip(*runs)):
                    figures[f"{title}: {row}"] = statistics.median(values)
            cpu, start = cpu_seconds(server), time.monotonic()
            while time.monotonic() < start + IDLE_SECONDS:
                fleet.receive(1)
            figures["CPU without changes, % of a core"] = 100 * (cpu_seconds(server) - cpu) / (time.monotonic() - start)
            return figures | {"resident memory with proxies, MiB": memory_mib(server)}


def main():
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    if not CONSUL.exists():
        sys.exit(f"{CONSUL} is missing: tests/bench/get_peers.sh fetches it")
    files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    changes = {"new instance": register_instance, "changed route": set_route}
    with tempfile.TemporaryDirectory() as directory:
        # With Consul 1.8, Envoy does not get intentions: it asks the agent about each connection.
        own = measure(Path(directory), "Causeway", Path(sys.argv[1]).resolve(), IncrementalProxy, changes | {"new intention": deny})
        consul = measure(Path(directory), "Consul", CONSUL, WholeStateProxy, changes)
    print_table(f"{PROXIES:,} proxies at one server", ["Causeway", "Consul"], [(row, [own[row], consul.get(row)]) for row in own])


if __name__ == "__main__":
    main()
