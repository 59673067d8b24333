"""Clients for single requests: HTTP, DNS and blocking queries.

`call` and `dns` return the failure of a peer as a result. `Conn` raises an exception.
"""

import contextlib
import json
import select
import socket
import struct
import time
from dataclasses import dataclass
from typing import Any

SO_TIMESTAMPNS = 35
DNS_TYPES = {"A": 1, "SRV": 33}
DNS_RCODES = {0: "NOERROR", 2: "SERVFAIL", 3: "NXDOMAIN", 5: "REFUSED"}

Address = tuple[str, int]
# Method, path and body.
Request = tuple[str, str, bytes]


@dataclass
class Reply:
    """An HTTP response. Status 0 means that there was none; the body then has the reason."""

    status: int
    headers: dict[str, str]
    body: bytes
    seconds: float = 0.0

    @property
    def ok(self) -> bool:
        return self.status == 200

    @property
    def text(self) -> str:
        return self.body.decode(errors="replace").strip()

    @property
    def index(self) -> str:
        return self.headers["x-consul-index"]

    def json(self) -> Any:  # noqa: ANN401
        return json.loads(self.body)


class Conn:
    """A persistent HTTP/1.1 connection that needs little CPU time."""

    def __init__(self, addr: Address, timeout: float = 10, source: str | None = None) -> None:
        self.sock = socket.create_connection(addr, timeout, (source, 0) if source else None)
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.host = f"{addr[0]}:{addr[1]}"
        self.buffer = b""

    def close(self) -> None:
        self.sock.close()

    def request(self, method: str, path: str, body: bytes = b"") -> Reply:
        start = time.monotonic()
        self.send(method, path, body)
        reply = self.receive()
        reply.seconds = time.monotonic() - start
        return reply

    def send(self, method: str, path: str, body: bytes = b"") -> None:
        head = f"{method} {path} HTTP/1.1\r\nHost: {self.host}\r\nContent-Length: {len(body)}\r\n\r\n"
        self.sock.sendall(head.encode() + body)

    def receive(self) -> Reply:
        status, *lines = self._read_until(b"\r\n\r\n").decode().split("\r\n")
        headers = {}
        for line in lines:
            key, _, value = line.partition(":")
            headers[key.lower()] = value.strip()
        if headers.get("transfer-encoding") == "chunked":
            body = b""
            while size := int(self._read_until(b"\r\n").split(b";")[0], 16):
                body += self._read_exactly(size)
                self._read_until(b"\r\n")
            self._read_until(b"\r\n")
        else:
            body = self._read_exactly(int(headers.get("content-length", 0)))
        return Reply(int(status.split()[1]), headers, body)

    def _fill(self) -> None:
        data = self.sock.recv(1 << 18)
        if not data:
            raise ConnectionError("closed by the peer")
        self.buffer += data

    def _read_until(self, mark: bytes) -> bytes:
        while (at := self.buffer.find(mark)) < 0:
            self._fill()
        taken, self.buffer = self.buffer[:at], self.buffer[at + len(mark) :]
        return taken

    def _read_exactly(self, size: int) -> bytes:
        while len(self.buffer) < size:
            self._fill()
        taken, self.buffer = self.buffer[:size], self.buffer[size:]
        return taken


def call(addr: Address, method: str, path: str, body: bytes = b"", timeout: float = 10) -> Reply:
    """Sends one request on a new connection."""
    start = time.monotonic()
    try:
        with contextlib.closing(Conn(addr, timeout)) as conn:
            reply = conn.request(method, path, body)
    except OSError as error:
        reply = Reply(0, {}, f"{type(error).__name__}: {error}".encode())
    reply.seconds = time.monotonic() - start
    return reply


def get(addr: Address, path: str, timeout: float = 10) -> Reply:
    return call(addr, "GET", path, timeout=timeout)


def put(addr: Address, path: str, body: bytes = b"", timeout: float = 10) -> Reply:
    return call(addr, "PUT", path, body, timeout)


def dns(addr: Address, name: str, kind: str = "A", timeout: float = 10) -> tuple[str, int, float]:
    """Sends one query over UDP. Returns the response code or the error, the number of answers, and the seconds."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.rstrip(".").split("."))
    query = struct.pack("!6H", 4711, 0x0100, 1, 0, 0, 0) + labels + b"\0" + struct.pack("!2H", DNS_TYPES[kind], 1)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.settimeout(timeout)
        sock.connect(addr)
        start = time.monotonic()
        try:
            sock.send(query)
            _, flags, _, answers, _, _ = struct.unpack("!6H", sock.recv(65535)[:12])
            code = DNS_RCODES.get(flags & 15, str(flags & 15))
        except TimeoutError:
            code, answers = "timeout", 0
        except OSError as error:
            code, answers = type(error).__name__, 0
    return code, answers, time.monotonic() - start


class Watchers:
    """Connections with blocking queries for one key.

    The kernel records when each answer arrives, so the harness needs no CPU time while the agent answers. Each
    loopback address opens a hundred connections, because Consul accepts only 200 from one address.
    """

    def __init__(self, addr: Address, key: str, count: int) -> None:
        self.addr, self.key = addr, key
        self.conns = [Conn(addr, 60, f"127.0.99.{1 + number // 100}") for number in range(count)]
        for conn in self.conns:
            conn.sock.setsockopt(socket.SOL_SOCKET, SO_TIMESTAMPNS, 1)

    def close(self) -> None:
        for conn in self.conns:
            conn.close()

    def wake(self, writer: Address, value: bytes, settle: float) -> tuple[float, list[float]]:
        """Starts the queries, waits `settle` seconds, and writes the key at the agent `writer`.

        Returns the milliseconds from sending the write to its acknowledgement, and to the answer of each query.
        """
        index = get(self.addr, f"/v1/kv/{self.key}?consistent").index
        for conn in self.conns:
            conn.send("GET", f"/v1/kv/{self.key}?index={index}&wait=60s")
        time.sleep(settle)
        early = select.poll()
        for conn in self.conns:
            early.register(conn.sock, select.POLLIN)
        if ready := early.poll(0):
            raise RuntimeError(f"{len(ready)} of {len(self.conns)} blocking queries returned early")

        with contextlib.closing(Conn(writer)) as conn:
            sent = time.time_ns()
            reply = conn.request("PUT", f"/v1/kv/{self.key}", value)
            acknowledged = time.time_ns()
        if not reply.ok:
            raise RuntimeError(f"PUT {self.key} failed: {reply.status} {reply.text}")
        time.sleep(0.05 if len(self.conns) < 100 else 0.5)
        return (acknowledged - sent) / 1e6, [(_arrival_ns(conn) - sent) / 1e6 for conn in self.conns]


def _arrival_ns(conn: Conn) -> int:
    """Reads a response, and returns when its first bytes reached the socket."""
    data, control, _, _ = conn.sock.recvmsg(1 << 16, 64)
    arrival = time.time_ns()
    for level, kind, value in control:
        if (level, kind) == (socket.SOL_SOCKET, SO_TIMESTAMPNS):
            seconds, nanos = struct.unpack("qq", value)
            arrival = seconds * 10**9 + nanos
    conn.buffer += data
    if not conn.receive().ok:
        raise RuntimeError("a blocking query failed")
    return arrival
