#!/usr/bin/env python3
"""Calls nginx and PostgreSQL through the gateway of docs/failover/local-gateway.md, with its commands and its token.

    tests/clients/local_gateway.py BINARY [SCENARIO]...

The gateway and its client agent are in dc1. The instances are in dc2, which the policy prefers, and in dc3. ACLs deny
by default, and the mesh is disabled. All callers use TLS, and verify the certificate of the instance.

Needs root and `tests/tools/install.sh clients`. Runs in a network namespace of its own, and takes about two minutes.
"""

import base64
import contextlib
import hashlib
import json
import os
import re
import shlex
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from collections import Counter
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from harness.clients import Conn, get, put
from harness.cluster import Cluster, until
from harness.machine import spawn
from harness.network import Namespace
from harness.settings import ROOT
from harness.systems import Node, System

PAGE = (ROOT / "docs/failover/local-gateway.md").read_text()
MANAGEMENT_TOKEN = str(uuid.uuid4())
NETWORKS = {"dc2": "127.0.2", "dc3": "127.0.3"}
# The last byte of the addresses of web. The database has the first one.
HOSTS = (50, 51, 52, 53)
WEB = ("127.0.0.1", 8080)
WEBSOCKET_PORT = 9000
TIMEOUT_SECONDS = 60
# The default of -drain-timeout.
DRAIN_SECONDS = 30
# Well below the drain timeout, which would close the connections anyway.
LOSS_SECONDS_MAX = 15


def page_command(start: str) -> str:
    (command,) = (line for line in PAGE.splitlines() if line.startswith(start))
    return command


def attempt(command: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, shell=True, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)


def run(command: str) -> str:
    result = attempt(command)
    assert result.returncode == 0, f"{command}\n{result.stdout}{result.stderr}"
    return result.stdout.strip()


@contextlib.contextmanager
def background(name: str, command: str, token: str = "") -> Iterator[subprocess.Popen[bytes]]:
    with spawn(shlex.split(command), Path(f"{name}.log"), {"CONSUL_HTTP_TOKEN": token}) as process:
        try:
            yield process
        finally:
            # Unlike SIGKILL, this lets PostgreSQL end its workers and remove its shared memory.
            process.send_signal(signal.SIGQUIT if name.startswith("postgres") else signal.SIGKILL)


@contextlib.contextmanager
def fault(inject: str, clear: str) -> Iterator[None]:
    run(inject)
    yield
    run(clear)


class WithoutMesh(System):
    binary = Path("causeway")

    def config(self, node: Node, peers: list[Node], remotes: list[Node]) -> dict[str, object]:
        tokens = dict.fromkeys(("initial_management", "agent", "config_file_service_registration"), MANAGEMENT_TOKEN)
        config = super().config(node, peers, remotes) | {
            "primary_datacenter": "dc1",
            "acl": {"enabled": True, "default_policy": "deny", "tokens": tokens},
            "connect": {"enabled": False},
        }
        if node.server:
            config["failover"] = {"datacenters": list(NETWORKS), "hold_down": "1s"}
        if node.dc in NETWORKS:
            addresses = [f"{NETWORKS[node.dc]}.{host}" for host in HOSTS]
            web = [{"id": f"web-{ip}", "name": "web", "address": ip, "port": 443} for ip in addresses]
            config["services"] = [*web, {"name": "db", "address": addresses[0], "port": 5432}]
        return config


class WebSocketEcho(BaseHTTPRequestHandler):
    """Returns each short text frame (RFC 6455, sections 4.2 and 5.2). nginx passes the upgrade on."""

    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        key = self.headers["Sec-WebSocket-Key"] + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
        self.send_response_only(101)
        self.send_header("Connection", "Upgrade")
        self.send_header("Upgrade", "websocket")
        self.send_header("Sec-WebSocket-Accept", base64.b64encode(hashlib.sha1(key.encode()).digest()).decode())
        self.end_headers()
        while head := self.rfile.read(6):
            text = apply_mask(head[2:], self.rfile.read(head[1] & 0x7F))
            self.wfile.write(bytes([0x81, len(text)]) + text)


def apply_mask(mask: bytes, payload: bytes) -> bytes:
    return bytes(byte ^ mask[index % 4] for index, byte in enumerate(payload))


def start_web(stack: contextlib.ExitStack) -> None:
    echo = ThreadingHTTPServer(("127.0.0.1", WEBSOCKET_PORT), WebSocketEcho)
    threading.Thread(target=echo.serve_forever, daemon=True).start()
    Path("download").write_bytes(bytes(10 << 20))
    servers = ""
    for dc, network in NETWORKS.items():
        listeners = "".join(f"listen {network}.{host}:443 ssl http2;" for host in HOSTS)
        servers += f"""server {{
            {listeners}
            location = / {{ return 200 "{dc} $server_addr $server_protocol"; }}
            location /download {{ root .; limit_rate 50k; }}
            location /socket {{
                proxy_pass http://127.0.0.1:{WEBSOCKET_PORT}; proxy_http_version 1.1;
                proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection upgrade;
            }}
        }}"""
    Path("nginx.conf").write_text(
        "daemon off; master_process off; pid nginx.pid; events {}"
        f"http {{ access_log off; ssl_certificate service.pem; ssl_certificate_key service.key; {servers} }}"
    )
    stack.enter_context(background("nginx", f"nginx -e stderr -p {Path.cwd()} -c nginx.conf"))


def start_database(stack: contextlib.ExitStack, dc: str) -> None:
    programs = max(Path("/usr/lib/postgresql").glob("*/bin"))
    as_postgres = f"setpriv --reuid=postgres --regid=postgres --clear-groups --pdeathsig=QUIT {programs}"
    data = Path(f"postgres-{dc}")
    data.mkdir()
    shutil.chown(data, "postgres")
    run(f"{as_postgres}/initdb --no-sync {data}")
    run(f"install -o postgres -m 600 service.pem service.key {data}")
    (data / "pg_hba.conf").write_text("hostssl all all all trust\n")
    tls = "-l --ssl_cert_file=service.pem --ssl_key_file=service.key"
    options = f"-D {data} -h {NETWORKS[dc]}.{HOSTS[0]} -k '' --cluster_name={dc} {tls}"
    stack.enter_context(background(data.name, f"{as_postgres}/postgres {options}"))


def connect_web() -> Conn:
    conn = Conn(WEB, TIMEOUT_SECONDS)
    context = ssl.create_default_context(cafile="service.pem")
    conn.sock = context.wrap_socket(conn.sock, server_hostname="web.example.com")
    return conn


def request_web() -> str:
    with contextlib.closing(connect_web()) as conn:
        return conn.request("GET", "/").text


def query(statement: str) -> str:
    return attempt(f"{page_command('psql')} -XAtc '{statement}'").stdout.strip()


def new_connections_reach(dc: str) -> bool:
    response = attempt(page_command("curl")).stdout
    return response.startswith(dc) and response.endswith("HTTP/2.0") and query("SHOW cluster_name") == dc


def await_datacenter(cluster: Cluster, dc: str) -> None:
    """Waits until all lookups and new connections go to a datacenter."""

    def is_answered(service: str) -> bool:
        reply = get(cluster.client("dc1").http, f"/v1/health/service/{service}?token={MANAGEMENT_TOKEN}")
        return reply.ok and {entry["Node"]["Datacenter"] for entry in reply.json()} == {dc}

    until(lambda: is_answered("web") and is_answered("db"), TIMEOUT_SECONDS, 0.1, f"lookups that {dc} answers")
    until(lambda: all(new_connections_reach(dc) for _ in range(5)), TIMEOUT_SECONDS, 0.1, f"connections to {dc}")


class OpenConnections(contextlib.ExitStack):
    """An idle HTTP/1.1 connection, a WebSocket, a download over HTTP/2 and a transaction, all to dc2."""

    def __init__(self) -> None:
        super().__init__()
        self.http = self.enter_context(contextlib.closing(connect_web()))
        self.websocket = self.enter_context(contextlib.closing(connect_web()))
        self.websocket.sock.sendall(
            b"GET /socket HTTP/1.1\r\nHost: web.example.com\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
            b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: %s\r\n\r\n" % base64.b64encode(os.urandom(16))
        )
        assert self.websocket.receive().status == 101

        name = f"uncommitted_{uuid.uuid4().hex}"
        self.download = self.enter_context(background("curl", f"{page_command('curl')}download -sS -o {name}"))
        statements = f"-c BEGIN -c 'CREATE TABLE {name} ()' -c 'SELECT pg_sleep(600) AS {name}' -c COMMIT"
        self.transaction = self.enter_context(background("psql", f"{page_command('psql')} -X {statements}"))
        until(Path(name).exists, TIMEOUT_SECONDS, what="the download")
        until(lambda: f"AS {name}" in query("SELECT query FROM pg_stat_activity"), TIMEOUT_SECONDS, what="the query")
        self.assert_open()

    def assert_open(self) -> None:
        assert self.http.request("GET", "/").text.startswith("dc2")
        mask = os.urandom(4)
        self.websocket.sock.sendall(b"\x81\x85" + mask + apply_mask(mask, b"hello"))
        assert self.websocket.sock.recv(100) == b"\x81\x05hello"
        assert self.download.poll() is None, "the download has ended"
        assert self.transaction.poll() is None, "the transaction has ended"

    def await_closed(self) -> None:
        assert self.http.sock.recv(1) == b""
        assert self.websocket.sock.recv(1) == b"", "the WebSocket got a frame"
        assert self.download.wait(TIMEOUT_SECONDS) != 0, "curl took a part of the download for the whole"
        assert self.transaction.wait(TIMEOUT_SECONDS) != 0, "psql reported no error"


def agent_restart(cluster: Cluster) -> None:
    agent = cluster.client("dc1")
    with OpenConnections() as connections:
        for stop in (signal.SIGTERM, signal.SIGKILL):
            assert agent.process
            agent.process.send_signal(stop)
            agent.process.wait(TIMEOUT_SECONDS)
            assert new_connections_reach("dc2")
            cluster.start(agent)
            end = time.monotonic() + 5
            while time.monotonic() < end:
                assert request_web().startswith("dc2")
            await_datacenter(cluster, "dc2")
            connections.assert_open()


def divided_shares(cluster: Cluster) -> None:
    failover = {"Datacenters": list(NETWORKS), "Weights": {"dc2": 80, "dc3": 20}}
    entry = json.dumps({"Kind": "service-resolver", "Name": "web", "Failover": {"*": failover}})
    reply = put(cluster.client("dc1").http, f"/v1/config?token={MANAGEMENT_TOKEN}", entry.encode())
    assert reply.ok, reply.text

    def divided_responses() -> Counter[str] | None:
        responses = Counter(request_web() for _ in range(200))
        in_dc3 = sum(count for response, count in responses.items() if response.startswith("dc3"))
        return responses if abs(in_dc3 - 40) <= 4 else None

    responses = until(divided_responses, TIMEOUT_SECONDS, what="a fifth of the connections in dc3")
    assert len(responses) == len(NETWORKS) * len(HOSTS), f"some instances get no connections: {responses}"
    run("causeway config delete -kind=service-resolver -name=web")


def refused_connections(_: Cluster) -> None:
    """The instances have no checks, so the lookups stay in dc2."""
    rule = f"INPUT -d {NETWORKS['dc2']}.0/24 -p tcp --dport 443 -j REJECT --reject-with tcp-reset"
    with fault(f"iptables -A {rule}", f"iptables -D {rule}"):
        assert request_web().startswith("dc3")


def busy_instance(_: Cluster) -> None:
    """A server with one worker does not accept the probe while it sends a response."""
    run("causeway services register -name=export -address=127.0.0.1 -port=7000")
    command = "causeway connect ingress -tcp=export:127.0.0.1:7001 -drain-timeout=1h"
    with socket.create_server(("127.0.0.1", 7000)) as server, background("export", command, MANAGEMENT_TOKEN):
        server.settimeout(TIMEOUT_SECONDS)
        until(lambda: "proxy ready" in Path("export.log").read_text(), TIMEOUT_SECONDS, what="the second gateway")
        with socket.create_connection(("127.0.0.1", 7001), TIMEOUT_SECONDS) as caller, server.accept()[0] as worker:
            run("causeway services deregister -id=export")
            for _part in range(25):
                worker.sendall(b".")
                assert caller.recv(1) == b".", "the gateway took a busy instance for a frozen one"
                time.sleep(0.2)
            assert caller.recv(1) == b""


def drain(cluster: Cluster) -> None:
    with OpenConnections() as connections:
        start = time.monotonic()
        run("causeway federation drain -now -expires=1h dc2")
        until(lambda: request_web().startswith("dc3"), TIMEOUT_SECONDS, what="the drain")
        await_datacenter(cluster, "dc3")
        while time.monotonic() < start + DRAIN_SECONDS - 3:
            connections.assert_open()
            time.sleep(0.5)
        connections.await_closed()
    run("causeway federation return -now dc2")
    await_datacenter(cluster, "dc2")
    assert query("SELECT count(*) FROM pg_stat_user_tables") == "0", "an interrupted transaction was committed"


def assert_follows_loss(inject: str, clear: str) -> None:
    with OpenConnections() as connections, fault(inject, clear):
        start = time.monotonic()
        assert new_connections_reach("dc3"), "a new connection failed"
        moved = time.monotonic() - start
        connections.await_closed()
        closed = time.monotonic() - start
        print(f"new connections reached dc3 after {moved:.1f} s, and open ones were closed after {closed:.1f} s")
        assert closed < LOSS_SECONDS_MAX


def loss(_: Cluster) -> None:
    """All packets to and from dc2 vanish."""
    rules = [f"iptables -A INPUT {side} {NETWORKS['dc2']}.0/24 -j DROP" for side in ("-s", "-d")]
    assert_follows_loss(" && ".join(rules), "iptables -F INPUT")


def lost_route(_: Cluster) -> None:
    """Connections to dc2 fail at once, but without a reaction of its instances."""
    network = f"{NETWORKS['dc2']}.0/24"
    assert_follows_loss(
        f"ip route add unreachable {network} table local && iptables -A INPUT -s {network} -j DROP",
        f"ip route delete unreachable {network} table local && iptables -F INPUT",
    )


SCENARIOS = (agent_restart, divided_shares, refused_connections, busy_instance, drain, loss, lost_route)


def create_token(server: Node) -> str:
    (rules,) = re.findall(r"```hcl\n(.*?)```", PAGE, re.DOTALL)
    Path("local-gateway.hcl").write_text(rules)
    address = f"-http-addr={server.ip}:8500"
    until(lambda: attempt(f"causeway acl policy list {address}").returncode == 0, TIMEOUT_SECONDS, 0.2, "the ACLs")
    run(f"{page_command('causeway acl policy')} {address}")
    return str(json.loads(run(f"{page_command('causeway acl token')} {address} -format=json"))["SecretID"])


def start_all(stack: contextlib.ExitStack) -> Cluster:
    """Starts the gateway before its agent."""
    cluster = Cluster(WithoutMesh(), Path.cwd(), dcs=("dc1", *NETWORKS), servers=1)
    agent = cluster.client("dc1")
    os.environ.update(CONSUL_HTTP_ADDR=f"{agent.ip}:8500", CONSUL_HTTP_TOKEN=MANAGEMENT_TOKEN)
    os.environ.update(CURL_CA_BUNDLE="service.pem", PGSSLROOTCERT="service.pem", PGUSER="postgres", no_proxy="*")
    stack.callback(cluster.stop)
    cluster.start(*(node for node in cluster.nodes if node.server))

    run(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout service.key -out service.pem"
        " -subj /CN=service -addext subjectAltName=DNS:web.example.com,DNS:db.example.com"
    )
    start_web(stack)
    for dc in NETWORKS:
        start_database(stack, dc)

    token = create_token(cluster.leader("dc1"))
    stack.enter_context(background("gateway", page_command("causeway connect"), token))
    until(lambda: "retrying" in Path("gateway.log").read_text(), TIMEOUT_SECONDS, what="a warning about the agent")
    assert "ConnectionRefusedError" in get(WEB, "/").text
    cluster.start(agent)
    return cluster


def main() -> None:
    scenarios = {scenario.__name__: scenario for scenario in SCENARIOS}
    if len(sys.argv) < 2 or set(sys.argv[2:]) - set(scenarios):
        sys.exit(f"{__doc__}\nScenarios: {' '.join(scenarios)}")
    binary = Path(sys.argv[1]).resolve()
    Namespace()
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        os.chdir(directory)
        # PostgreSQL runs as another user.
        os.chmod(directory, 0o755)
        Path("causeway").symlink_to(binary)
        os.environ["PATH"] = f"{directory}:{os.environ['PATH']}:/usr/sbin"
        try:
            cluster = start_all(stack)
            for name in sys.argv[2:] or scenarios:
                await_datacenter(cluster, "dc2")
                scenarios[name](cluster)
                print(f"passed: {name}", flush=True)
            denials = re.findall(r"query to the agent failed.*Permission denied.*", Path("gateway.log").read_text())
            assert not denials, f"the token lacks a permission: {denials}"
        except Exception:
            for log in sorted([*Path().glob("*.log"), *Path().glob("*/log")]):
                print(f"--- {log}:", *log.read_text().splitlines()[-10:], sep="\n", file=sys.stderr)
            raise


if __name__ == "__main__":
    main()
