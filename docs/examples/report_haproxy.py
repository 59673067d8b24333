#!/usr/bin/env python3
"""Reports the requests and errors of HAProxy to the local Causeway agent, every five seconds.

    report_haproxy.py SOCKET

Each backend is named after its service, and gets its servers from SRV records. CONSUL_HTTP_ADDR is the agent (default
127.0.0.1:8500). The token in CONSUL_HTTP_TOKEN needs service:write on these services.
"""

import csv
import json
import os
import re
import socket
import sys
import time
import urllib.request
from collections import Counter, defaultdict

INTERVAL_SECONDS = 5

# The target of an SRV record is NODE.node.DATACENTER.consul or HEX.addr.DATACENTER.consul.
SRV_TARGET = re.compile(r".+\.(?:node|addr)\.([^.]+)\.")

# A backend, and a server or a datacenter.
Key = tuple[str, str]


def ask_haproxy(path: str, command: str) -> list[str]:
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(INTERVAL_SECONDS)
        connection.connect(path)
        connection.sendall(f"{command}\n".encode())
        return [line.removeprefix("# ") for line in connection.makefile().read().splitlines() if line]


def read_datacenters(path: str) -> dict[Key, str]:
    """Returns the datacenter of each server that is in use."""
    servers = csv.DictReader(ask_haproxy(path, "show servers state")[1:], delimiter=" ")
    targets = {(server["be_name"], server["srv_name"]): SRV_TARGET.match(server["srv_fqdn"]) for server in servers}
    return {key: target[1] for key, target in targets.items() if target}


def read_counters(path: str) -> dict[Key, Counter[str]]:
    counters = {}
    for server in csv.DictReader(ask_haproxy(path, "show stat")):
        errors = sum(int(server[name] or 0) for name in ("hrsp_5xx", "econ", "eresp"))
        counters[server["pxname"], server["svname"]] = Counter(Requests=int(server["stot"] or 0), Errors=errors)
    return counters


def send(service: str, counts: dict[str, Counter[str]]) -> None:
    upstreams = [
        {
            "Service": service,
            "Datacenter": dc,
            "Requests": max(count["Requests"], count["Errors"]),
            "Errors": count["Errors"],
        }
        for dc, count in counts.items()
    ]
    agent = os.environ.get("CONSUL_HTTP_ADDR", "127.0.0.1:8500")
    request = urllib.request.Request(
        f"{agent if '://' in agent else 'http://' + agent}/v1/federation/mesh/usage",
        json.dumps({"Proxy": "haproxy", "Service": service, "Upstreams": upstreams}).encode(),
        {"X-Consul-Token": os.environ.get("CONSUL_HTTP_TOKEN", "")},
        method="PUT",
    )
    urllib.request.urlopen(request, timeout=INTERVAL_SECONDS).close()


def main(path: str) -> None:
    counters: dict[Key, Counter[str]] = {}
    datacenters: dict[Key, str] = {}
    while True:
        try:
            counters_before, counters = counters, read_counters(path)
            datacenters_before, datacenters = datacenters, read_datacenters(path)
            counts: dict[str, dict[str, Counter[str]]] = defaultdict(lambda: defaultdict(Counter))
            for key, dc in datacenters.items():
                # If a server has got an instance of another datacenter meanwhile, its requests may belong to either.
                if datacenters_before.get(key) == dc and key in counters and key in counters_before:
                    counts[key[0]][dc] += counters[key] - counters_before[key]
            for service, by_datacenter in counts.items():
                send(service, by_datacenter)
        except OSError as error:
            print(f"could not report the requests of {path}, retrying: {error}", file=sys.stderr)
        time.sleep(INTERVAL_SECONDS)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(sys.argv[1])
