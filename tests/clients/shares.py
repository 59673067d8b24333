"""The instances and the callers of shares.sh: shares.py BINARY NETWORK DIRECTORY.

Each datacenter has ten instances of `web`, and ten of `secure`, which accept connections of the mesh. The instances
in dc2 have the weight 10, and both datacenters have the same node names.
"""

import functools
import http.client
import json
import socket
import socketserver
import ssl
import subprocess
import sys
import threading
import urllib.request
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from harness.cluster import NotYetError, until

BINARY, NET, WORK = sys.argv[1:]
INSTANCES = range(10)
PORTS = {"web": 9001, "secure": 9002}
REQUESTS = 600
TOLERANCE = 0.05
TIMEOUT_SECONDS = 40


def call(dc: int, path: str, body: object = None) -> str:
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"http://{NET}.{dc}:8500/v1/{path}", data, method="PUT" if data else "GET")
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=20) as response:
        return str(response.read().decode())


def address(dc: int, number: int) -> str:
    return f"{NET}.{100 * dc + number}"


class Instance(socketserver.StreamRequestHandler):
    """Answers each request with its own address."""

    def handle(self) -> None:
        while self.rfile.readline().strip():
            pass
        body = self.connection.getsockname()[0]
        self.wfile.write(f"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())


def start_instances(dc: int) -> None:
    leaf, file = json.loads(call(dc, "agent/connect/ca/leaf/secure")), Path(WORK) / f"leaf-{dc}.pem"
    file.write_text(leaf["CertPEM"] + leaf["PrivateKeyPEM"])
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(file)
    for number in INSTANCES:
        for service, port in PORTS.items():
            server = socketserver.ThreadingTCPServer((address(dc, number), port), Instance)
            server.daemon_threads = True
            if service == "secure":
                server.socket = tls.wrap_socket(server.socket, server_side=True)
            threading.Thread(target=server.serve_forever, daemon=True).start()
        register(dc, number, "passing")


def register(dc: int, number: int, status: str) -> None:
    for name, port in PORTS.items():
        service = {
            "Service": name,
            "Port": port,
            "Tags": ["traefik.enable=true"],
            "Weights": {"Passing": 1 if dc == 1 else 10, "Warning": 1},
            "Connect": {"Native": name == "secure"},
        }
        check = {"Name": name, "ServiceID": name, "Status": status}
        body = {"Node": f"host{number}", "Address": address(dc, number), "Service": service, "Check": check}
        call(dc, "catalog/register", body)


def through(port: int) -> Callable[[], str]:
    def request() -> str:
        connection = http.client.HTTPConnection(f"{NET}.9", port, timeout=5)
        try:
            connection.request("GET", "/", headers={"Host": "web"})
            return connection.getresponse().read().decode()
        finally:
            connection.close()

    return request


def resolve() -> str:
    """Returns the first address that Unbound gives."""
    question = b"\x00\x01\x01\x00\x00\x01" + bytes(6) + b"\x03web\x07service\x06consul\x00\x00\x01\x00\x01"
    with socket.socket(type=socket.SOCK_DGRAM) as resolver:
        resolver.settimeout(5)
        resolver.sendto(question, (f"{NET}.9", 5302))
        # The first record has a compressed name, a type, a class, a TTL and a length before its address.
        return socket.inet_ntoa(resolver.recv(4096)[len(question) + 12 :][:4])


CLIENTS = {"HAProxy": through(8081), "Traefik": through(8082), "Unbound": resolve, "Envoy": through(8083)}


def measure(name: str, share: float, failed: int) -> str | None:
    """Returns what is wrong with the load from a client, if dc1 should get this share."""
    try:
        load = Counter(CLIENTS[name]() for _ in range(REQUESTS))
    except (OSError, http.client.HTTPException) as error:
        return repr(error)
    local = sum(load[address(1, number)] for number in INSTANCES[failed:])
    remote = [load[address(2, number)] for number in INSTANCES]
    # One Traefik only gets as many instances as the share needs. The others use all of them.
    is_spread = name == "Traefik" or min(remote) > 0
    if local + sum(remote) != REQUESTS or abs(local / REQUESTS - share) > TOLERANCE or not is_spread:
        return str(load)
    print(f"  {name}: {local / REQUESTS:.0%} in dc1, {sum(map(bool, remote))} instances of dc2", flush=True)
    return None


def expect(what: str, share: float, failed: int = 0) -> None:
    print(f"{what}: dc1 should get {share:.0%}", flush=True)
    for name in CLIENTS:
        until(functools.partial(has_share, name, share, failed), TIMEOUT_SECONDS, 1, f"the share of {name}")


def has_share(name: str, share: float, failed: int) -> bool:
    if problem := measure(name, share, failed):
        raise NotYetError(problem)
    return True


def drain(*options: str) -> None:
    command = [BINARY, "federation", "drain", f"-http-addr={NET}.2:8500", *options, "dc1"]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def drained_percent() -> int:
    return int(json.loads(call(2, "federation/drain"))[0]["Share"])


def is_mostly_drained() -> bool:
    if drained_percent() < 70:
        raise NotYetError(call(2, "federation/drain"))
    return True


def main() -> None:
    for dc in (1, 2):
        start_instances(dc)
    expect("a policy of 90/10", 0.9)
    for number in range(6):
        register(1, number, "critical")
    expect("six of ten instances have failed", 0.9 * 0.4 / 0.8, failed=6)
    for number in range(6):
        register(1, number, "passing")
    drain("-over=10s", "-expires=1h", "-services=web,secure")
    until(is_mostly_drained, TIMEOUT_SECONDS, 0.1, "a drain of 70 %")
    drain("-pause")
    # Callers in the drained datacenter move in the second half.
    expect("a drain", 0.9 * (2 - drained_percent() / 50))


if __name__ == "__main__":
    main()
