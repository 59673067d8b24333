#!/usr/bin/env python3
"""Compares reads of a key with the smallest server that uses the same HTTP library and with nginx, and DNS with dnsmasq.

    SMALLEST=target/release/examples/smallest_server SMALLEST_DNS=target/release/examples/smallest_dns_server \\
        tests/bench/reads.py --system candidate --only reads --only dns_reads

The HTTP servers return the same headers and body, the DNS servers three addresses. Takes the options of the harness.
"""

import os
import subprocess
from pathlib import Path

from harness import peers
from harness.clients import dns, get, put
from harness.cluster import until
from harness.load import dnsperf, wrk
from harness.machine import spawn
from harness.settings import PROGRAMS

PATH = "/v1/kv/bench"
NAME = "web.service.consul"
# The servers add these themselves.
OWN_HEADERS = ("content-length", "date", "connection", "server")


def nginx(root, addr, headers, body):
    """Starts nginx with this response."""
    added = "".join(f"add_header {name} '{value}';" for name, value in headers if name.lower() != "content-type")
    config = root / "nginx.conf"
    config.write_text(
        f"""daemon off; worker_processes 2; pid {root}/nginx.pid; error_log stderr; user root;
        events {{ worker_connections 1024; }}
        http {{
            access_log off; keepalive_requests 100000000; default_type application/json; {added}
            client_body_temp_path {root}/t1; proxy_temp_path {root}/t2; fastcgi_temp_path {root}/t3;
            uwsgi_temp_path {root}/t4; scgi_temp_path {root}/t5;
            server {{ listen {addr[0]}:{addr[1]}; location / {{ return 200 '{body}'; }} }}
        }}"""
    )
    return spawn([PROGRAMS / "nginx", "-c", config, "-e", "stderr"], root / "nginx.log")


def smallest(root, addr, headers, body):
    """Starts the smallest server with this response."""
    response = root / "response"
    response.write_text("".join(f"{name}: {value}\n" for name, value in headers) + f"\n{body}")
    with response.open() as stdin:
        return subprocess.Popen([os.environ["SMALLEST"], f"{addr[0]}:{addr[1]}"], stdin=stdin)


def reads(f):
    """Reads a key from a follower with 1 and 64 connections, in turn with both references."""
    follower = f.addr("follower")
    put(f.addr("leader"), PATH, b"v" * 256)
    until(lambda: get(follower, f"{PATH}?stale").ok, 10, what="the key")
    reply = get(follower, f"{PATH}?stale")
    headers = [(name, value) for name, value in reply.headers.items() if name.lower() not in OWN_HEADERS]
    references = {}
    try:
        for i, start in enumerate((smallest, nginx)):
            addr = (f"{f.net}.4.{i + 3}", 8500)
            references[start.__name__] = addr, start(f.root, addr, headers, reply.text)
            until(lambda: get(addr, PATH).ok, 10, what=start.__name__)
        for conns in (1, 64):
            for name, (addr, process) in references.items():
                workers = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()
                pids = [process.pid, *map(int, workers)]
                f.meter.load(pids, f"reads.{name}.c{conns}", wrk, addr, PATH, conns)
            f.load(f"reads.causeway.c{conns}", wrk, follower, f"{PATH}?stale", conns)
    finally:
        for _, process in references.values():
            process.terminate()
            process.wait()


def dnsmasq(root, addr):
    """Starts dnsmasq with three addresses for the name."""
    argv = [PROGRAMS / "dnsmasq", "--keep-in-foreground", "--conf-file=/dev/null", "--no-resolv", "--no-hosts"]
    argv += ["--bind-interfaces", f"--listen-address={addr[0]}", f"--port={addr[1]}", "--user=root", "--pid-file"]
    argv += [f"--host-record={NAME},10.0.0.{number}" for number in range(3)]
    return spawn(argv, root / "dnsmasq.log")


def dns_reads(f):
    """Looks up a service with 64 queries in flight at dnsmasq, the smallest servers, a follower and the client agent."""
    f.need_instances("dc1", "web", 10)
    addr = (f"{f.net}.4.2", 8600)
    agents = {"follower": f.cluster.follower("dc1").dns, "client": f.cluster.client("dc1").dns}
    references = {"dnsmasq": (addr, dnsmasq(f.root, addr))}
    try:
        for i, loop in enumerate(("hickory", "agent")):
            addr = (f"{f.net}.4.{i + 5}", 8600)
            argv = [os.environ["SMALLEST_DNS"], f"{addr[0]}:{addr[1]}", loop]
            references[f"smallest_{loop}"] = addr, spawn(argv, f.root / f"{loop}.log")
        for server in (*(addr for addr, _ in references.values()), *agents.values()):
            until(lambda: dns(server, NAME, timeout=1)[1] == 3, 10, what=f"three addresses from {server[0]}")
        for name, (addr, process) in references.items():
            f.meter.load([process.pid], f"dns_reads.{name}.q64", dnsperf, addr, NAME, "A")
        for role, agent in agents.items():
            f.load(f"dns_reads.{role}.q64", dnsperf, agent, NAME, "A")
    finally:
        for _, process in references.values():
            process.terminate()
            process.wait()


for scenario in (reads, dns_reads):
    peers.SCENARIOS[scenario.__name__] = scenario
    peers.EXTRA.add(scenario.__name__)

if __name__ == "__main__":
    peers.main()
