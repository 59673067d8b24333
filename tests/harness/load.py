"""Load generators: wrk, dnsperf and threads. All are closed loops."""

import contextlib
import json
import re
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from .clients import Address, Conn, Request, dns
from .machine import Command
from .settings import PROGRAMS

WRK_SCRIPT = Path(__file__).resolve().with_name("wrk.lua")


@dataclass
class Load:
    """The result of a load generator. Latencies are in milliseconds."""

    requests: int
    seconds: float
    errors: int
    p50: float
    p99: float

    @property
    def rate(self) -> float:
        return self.requests / self.seconds


def percentile(values: Iterable[float], percent: float) -> float:
    """Returns a percentile by the nearest rank."""
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(len(ordered) * percent / 100))]


def wrk(addr: Address, path: str, conns: int, seconds: int, method: str = "GET", body: str = "", keys: int = 1) -> Load:
    """Sends HTTP requests. wrk.lua describes the placeholders in `path` and `body`."""
    options: Command = ["-t1", f"-c{conns}", f"-d{seconds}s", "--timeout", "30s", "-s", WRK_SCRIPT]
    argv: Command = [PROGRAMS / "wrk", *options, f"http://{addr[0]}:{addr[1]}/", "--", method, path, body, str(keys)]
    output = subprocess.run(argv, capture_output=True, text=True, timeout=seconds + 60)
    summary = json.loads(_find(r"^JSON (.*)$", output.stdout + output.stderr, "wrk"))
    errors = summary["status"] + summary["socket"]
    return Load(summary["requests"], summary["us"] / 1e6, errors, summary["p50"] / 1e3, summary["p99"] / 1e3)


def dnsperf(addr: Address, name: str, kind: str, seconds: int, keys: int = 1) -> Load:
    """Sends DNS queries over UDP from 8 sockets, with 64 in flight. `{n}` in `name` cycles through `keys` numbers."""
    with tempfile.TemporaryDirectory() as directory:
        queries, log = Path(directory, "queries"), Path(directory, "log")
        queries.write_text("".join(f"{name.format(n=number)} {kind}\n" for number in range(keys)))
        options: Command = ["-v", "-s", addr[0], "-p", str(addr[1]), "-d", queries, "-l", str(seconds), "-c8", "-q64"]
        with log.open("wb") as out:
            subprocess.run([PROGRAMS / "dnsperf", *options], stdout=out, stderr=out, check=True, timeout=seconds + 60)
        text = log.read_text()
    times = [float(took) * 1e3 for took in re.findall(r"^> NOERROR .* ([0-9.]+)$", text, re.M)]
    sent = int(_find(r"Queries sent:\s+(\d+)", text, "dnsperf"))
    duration = float(_find(r"Run time \(s\):\s+([0-9.]+)", text, "dnsperf"))
    return Load(len(times), duration, sent - len(times), percentile(times, 50), percentile(times, 99))


def lookups(addr: Address, name: str, kind: str, seconds: int) -> Load:
    """Sends one DNS query after the other. With one query in flight, dnsperf would mostly sleep."""
    times, errors, end = [], 0, time.monotonic() + seconds
    while time.monotonic() < end:
        _, answers, took = dns(addr, name, kind)
        times.append(took * 1e3)
        errors += not answers
    return Load(len(times), seconds, errors, percentile(times, 50), percentile(times, 99))


def pump(addr: Address, requests: Iterable[Request], threads: int = 16) -> list[float]:
    """Sends all requests, with a connection for each thread. Returns their seconds, or raises the first failure."""
    pending, lock = iter(requests), threading.Lock()
    times: list[float] = []
    failures: list[Exception] = []

    def next_request() -> Request | None:
        with lock:
            return None if failures else next(pending, None)

    def send() -> None:
        try:
            with contextlib.closing(Conn(addr, 60)) as conn:
                while request := next_request():
                    reply = conn.request(*request)
                    if not reply.ok:
                        raise RuntimeError(f"{request[0]} {request[1]} failed: {reply.status} {reply.text[:200]}")
                    times.append(reply.seconds)
        except Exception as error:
            failures.append(error)

    senders = [threading.Thread(target=send) for _ in range(threads)]
    for sender in senders:
        sender.start()
    for sender in senders:
        sender.join()
    if failures:
        raise failures[0]
    return times


def _find(pattern: str, output: str, program: str) -> str:
    found = re.search(pattern, output, re.M)
    if not found:
        raise RuntimeError(f"{program} printed no summary: {output[-1000:]}")
    return found[1]
