#!/usr/bin/env python3
"""Compares the local gateway with HAProxy and with a direct connection, and prints a table in Markdown.

    tests/bench/mesh.py target/release/causeway

    wrk ──▶ causeway connect ingress -tcp, or HAProxy in TCP mode ──▶ nginx as a web server

Both have one thread, and use no TLS. Values are medians of ROUNDS (3) runs of SECONDS (2), in which the systems take turns.

It needs wrk, nginx and HAProxy, which tests/bench/get_peers.sh fetches.
"""

import contextlib
import json
import os
import resource
import socket
import statistics
import subprocess
import sys
import tempfile
import urllib.request
from pathlib import Path

from harness.cluster import until
from harness.network import Namespace
from harness.settings import PROGRAMS

HAPROXY = PROGRAMS / "haproxy"
NGINX = PROGRAMS / "nginx"

ROUNDS = int(os.environ.get("ROUNDS", "3"))
SECONDS = int(os.environ.get("SECONDS", "2"))

LARGE_MIB = 1
TIMEOUT = 30
TICKS = os.sysconf("SC_CLK_TCK")
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))

# Prints the figures of a run of wrk as JSON.
WRK_SCRIPT = """
done = function(summary, latency)
  local errors = summary.errors
  io.write(string.format('{"rate": %f, "requests": %d, "p50": %d, "p99": %d, "errors": %d}',
    summary.requests / summary.duration * 1e6, summary.requests, latency:percentile(50), latency:percentile(99),
    errors.connect + errors.read + errors.write + errors.status + errors.timeout))
end
"""

# The path and the options of wrk.
LOADS = {
    "large": ("/large", ["-c8"]),
    "small": ("/small", ["-c32"]),
    "single": ("/small", ["-c1"]),
    "connect": ("/small", ["-c8", "-HConnection: close"]),
}


def free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


def wait_for(what, attempt):
    until(lambda: attempt() or True, TIMEOUT, 0.1, what, retry_on=(OSError, AssertionError))


class Processes(contextlib.ExitStack):
    """Starts programs, and ends them at the end. After a failure, it prints the ends of their logs."""

    def __init__(self, directory):
        super().__init__()
        self.directory = directory

    def start(self, name, *command):
        log = self.directory / f"{name}.log"
        with log.open("w") as output:
            process = subprocess.Popen([str(word) for word in command], stdout=output, stderr=output)

        def end(failure, *_):
            process.kill()
            process.wait()
            if failure:
                print(f"--- {name}:\n{log.read_text()[-1000:]}", file=sys.stderr)

        self.push(end)
        return process

    def nginx(self, name, config):
        file = self.directory / f"{name}.conf"
        file.write_text(
            f"daemon off; master_process off; pid {self.directory}/{name}.pid; error_log stderr;"
            f"events {{ worker_connections 4100; }} {config}"
        )
        return self.start(name, NGINX, "-p", self.directory, "-c", file)


class Agent:
    """An agent in development mode."""

    def __init__(self, processes, name, binary):
        self.processes, self.name, self.binary, self.port = processes, name, binary, free_port()
        ports = {name: free_port() for name in ("server", "serf_lan", "serf_wan")}
        config = {
            "ports": ports | {"http": self.port, "dns": -1, "grpc": -1},
            "connect": {"enabled": True},
            "disable_update_check": True,
            "log_level": "warn",
        }
        file = processes.directory / f"{name}.json"
        file.write_text(json.dumps(config))
        self.process = processes.start(name, binary, "agent", "-dev", "-config-file", file)
        wait_for(f"{name} issues certificates", lambda: self.call("GET", "/v1/agent/connect/ca/leaf/db"))

    def call(self, method, path, body=None):
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"http://127.0.0.1:{self.port}{path}", data, method=method)
        with HTTP.open(request, timeout=TIMEOUT) as response:
            return json.loads(response.read() or "null")

    def local_gateway(self, backend):
        """Returns the port and the process."""
        port = free_port()
        self.call("PUT", "/v1/agent/service/register", {"Name": "web", "Address": "127.0.0.1", "Port": backend})
        command = (self.binary, "connect", "ingress", f"-http-addr=127.0.0.1:{self.port}", f"-tcp=web:127.0.0.1:{port}")
        return port, [self.processes.start("gateway", *command)]


def web_server(processes):
    port, directory = free_port(), processes.directory
    (directory / "large").write_bytes(os.urandom(LARGE_MIB << 20))
    paths = "".join(f"{kind}_temp_path {directory};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    processes.nginx(
        "backend",
        f"http {{ {paths} access_log off; sendfile on; keepalive_requests 100000000;"
        f"server {{ listen 127.0.0.1:{port} backlog=4096; root {directory}; location /small {{ return 200 'ok'; }} }} }}",
    )
    return port


def haproxy(processes, backend):
    """Like Agent.local_gateway, with buffers as large as Causeway's."""
    port, file = free_port(), processes.directory / "haproxy.cfg"
    file.write_text(
        "global\n nbthread 1\n maxconn 1000\n tune.bufsize 65536\n"
        "listen web\n mode tcp\n timeout connect 5s\n timeout client 1h\n timeout server 1h\n"
        f" bind 127.0.0.1:{port}\n server web 127.0.0.1:{backend}\n"
    )
    return port, [processes.start("haproxy", HAPROXY, "-db", "-f", file)]


def used_connection(port):
    connection = socket.create_connection(("127.0.0.1", port), TIMEOUT)
    connection.sendall(b"GET /small HTTP/1.1\r\nHost: db\r\n\r\n")
    assert connection.recv(1000).startswith(b"HTTP/1.1 200"), "no response"
    return connection


def cpu_seconds(proxies):
    fields = (Path(f"/proc/{proxy.pid}/stat").read_text().rsplit(")", 1)[1].split() for proxy in proxies)
    return sum(int(stat[11]) + int(stat[12]) for stat in fields) / TICKS


def run_wrk(script, port, proxies, load):
    path, options = LOADS[load]
    before = cpu_seconds(proxies)
    command = [PROGRAMS / "wrk", "-t1", f"-d{SECONDS}s", "--timeout=10s", f"-s{script}", *options, f"http://127.0.0.1:{port}{path}"]
    figures = json.loads(subprocess.run(command, check=True, capture_output=True, text=True).stdout.splitlines()[-1])
    return figures | {"cpu": (cpu_seconds(proxies) - before) / max(figures["requests"], 1)}


def print_table(title, columns, rows):
    """A row has its name and a value for each column; None where there is none."""
    print(f"\n| {title} | {' | '.join(columns)} |\n| --- |{' --: |' * len(columns)}")
    for name, values in rows:
        cells = ("-" if value is None else f"{value:,.{0 if value >= 100 or value == 0 else 1}f}" for value in values)
        print(f"| {name} | {' | '.join(cells)} |", flush=True)


def measure_traffic(directory, systems):
    """Returns a function for the medians of a figure, the rows with the rates, and the row with the failed requests."""
    script = directory / "figures.lua"
    script.write_text(WRK_SCRIPT)
    runs = {(name, load): [] for name in systems for load in LOADS}
    for load in list(LOADS) * ROUNDS:
        for name, (port, proxies) in systems.items():
            runs[name, load].append(run_wrk(script, port, proxies, load))

    def row(load, figure, factor=1):
        return [statistics.median(run[figure] for run in runs[name, load]) * factor for name in systems]

    rates = [
        ("large responses, 8 connections, MiB/s", row("large", "rate", LARGE_MIB)),
        ("small responses, 32 connections, requests/s", row("small", "rate")),
        ("new connections/s, 8 at a time", row("connect", "rate")),
    ]
    failures = ("failed requests", [sum(run["errors"] for load in LOADS for run in runs[name, load]) for name in systems])
    return row, rates, failures


def compare_local_gateway(processes, binary):
    # The closed connections of an earlier run would still occupy ports.
    Namespace()
    backend = web_server(processes)
    gateway = Agent(processes, "Causeway", binary).local_gateway(backend)
    systems = {"direct": (backend, []), "local gateway": gateway, "HAProxy": haproxy(processes, backend)}
    for name, (port, _) in systems.items():
        wait_for(f"a response: {name}", lambda: used_connection(port).close())

    row, rates, failures = measure_traffic(processes.directory, systems)
    direct, *proxied = row("single", "p50")
    latencies = [
        ("latency of one connection, median, µs", [direct, *proxied]),
        ("added to the direct median, µs", [None, *(median - direct for median in proxied)]),
        ("latency of one connection, 99th percentile, µs", row("single", "p99")),
    ]
    cpu = ("CPU time of the proxy per small request, µs", [None, *row("small", "cpu", 1e6)[1:]])
    print_table("requests to nginx", systems, [*latencies, *rates, cpu, failures])


def main():
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    for file in (HAPROXY, NGINX):
        if not file.exists():
            sys.exit(f"{file} is missing: tests/bench/get_peers.sh fetches it")
    files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    with tempfile.TemporaryDirectory() as directory, Processes(Path(directory)) as processes:
        compare_local_gateway(processes, Path(sys.argv[1]).resolve())


if __name__ == "__main__":
    main()
