#!/usr/bin/env python3
"""Compares the copy of `import -follow -catalog-only` with Consul's catalog, on generated histories.

    tests/import_histories.py BINARY

The importer reaches both clusters through relays. Consul's catalog changes between the importer's requests, where a
change does most harm. After each write to Causeway, no instance may pass that has never passed in Consul. When the
changes end, both catalogs must become equal, except for a service that the importer's token may not read.

SEED chooses the changes, and ROUNDS their number. CONSUL is the path of Consul's program.
"""

import contextlib
import http.client
import json
import os
import random
import sys
import tempfile
import threading
import uuid
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from harness.clients import Address, get
from harness.cluster import until
from harness.machine import spawn
from harness.network import Namespace
from harness.programs import run_agent
from harness.systems import Consul, Node

TIMEOUT_SECONDS = 120
CHANGES_PER_ROUND = 25
MANAGEMENT_TOKEN = str(uuid.uuid4())

NODES = ["app1", "app2", "app3", "App4"]
# ACL rules apply to the names of services. The IDs are the same words, so that a rule for the wrong field shows.
SERVICES = ["web", "api", "hidden"]
RULES = 'node_prefix "" { policy = "read" } service_prefix "" { policy = "read" } service "hidden" { policy = "deny" }'
# Instances with this port always have a critical check in Consul.
FAILING_PORT = 666

# The fields that are compared.
NODE_FIELDS = ["Node", "ID", "Address", "TaggedAddresses"]
SERVICE_FIELDS = ["ID", "Service", "Port", "Tags", "Meta"]
CHECK_FIELDS = ["CheckID", "ServiceID", "Status", "Output"]


def send(addr: Address, method: str, path: str, body: bytes, token: str) -> tuple[http.client.HTTPResponse, bytes]:
    with contextlib.closing(http.client.HTTPConnection(*addr, timeout=TIMEOUT_SECONDS)) as connection:
        connection.request(method, path, body, {"X-Consul-Token": token})
        response = connection.getresponse()
        return response, response.read()


def ask(node: Node, path: str, body: object = None) -> Any:  # noqa: ANN401
    """Sends a GET request, or a PUT request with the body."""
    method, content = ("PUT", json.dumps(body).encode()) if body else ("GET", b"")
    response, answer = send(node.http, method, f"/v1/{path}", content, MANAGEMENT_TOKEN)
    assert response.status == 200, f"{node.name}: {path} {body}: {answer!r}"
    return json.loads(answer)


@contextlib.contextmanager
def relay(node: Node, after_request: Callable[[str], None]) -> Iterator[str]:
    """Yields the address of a relay, which calls `after_request` with the path before it returns a response."""
    lock = threading.Lock()

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def do_GET(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            with lock:
                response, answer = send(node.http, self.command, self.path, body, self.headers["X-Consul-Token"] or "")
                after_request(self.path)
            self.send_response_only(response.status)
            self.send_header("X-Consul-Index", response.getheader("X-Consul-Index", "0"))
            self.send_header("Content-Length", str(len(answer)))
            self.end_headers()
            self.wfile.write(answer)

        def do_PUT(self) -> None:
            self.do_GET()

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"127.0.0.1:{server.server_port}"
        server.shutdown()


class History:
    """Makes random changes in Consul's catalog."""

    def __init__(self, consul: Node, seed: int) -> None:
        self.consul = consul
        self.random = random.Random(seed)
        self.remaining = 0
        # The ID and the address of each node.
        self.nodes: dict[str, dict[str, object]] = {}

    def advance(self, _path: str) -> None:
        if self.remaining and self.random.random() < 0.7:
            changes = [self.add_instance] * 4 + [self.remove_instance] * 2
            changes += [self.update_check, self.replace_node, self.rename_node, self.move_node, self.remove_node]
            name = self.random.choice(NODES)
            (self.random.choice(changes) if name in self.nodes else self.replace_node)(name)
            self.remaining -= 1

    def register(self, name: str, **fields: object) -> None:
        ask(self.consul, "catalog/register", {"Node": name, **self.nodes[name], **fields})

    def replace_node(self, name: str, node_id: object = None) -> None:
        self.remove_node(name)
        node_id = node_id or str(uuid.UUID(int=self.random.getrandbits(128)))
        self.nodes[name] = {"ID": node_id, "Address": f"10.1.0.{self.random.randrange(1, 255)}"}
        # A node with this check is alive, and keeps its name.
        self.register(name, Check={"CheckID": "serfHealth", "Name": "agent", "Status": "passing"})

    def rename_node(self, name: str) -> None:
        node_id = self.nodes[name]["ID"]
        self.remove_node(name)
        self.replace_node(self.random.choice(NODES), node_id)

    def move_node(self, name: str) -> None:
        self.nodes[name]["Address"] = f"10.2.0.{self.random.randrange(1, 255)}"
        self.register(name)

    def remove_node(self, name: str) -> None:
        ask(self.consul, "catalog/deregister", {"Node": name})
        self.nodes.pop(name, None)

    def add_instance(self, name: str) -> None:
        instance = self.random.choice(SERVICES)
        self.remove_instance(name, instance)
        port = self.random.choice([FAILING_PORT, FAILING_PORT, 80, 81])
        # With many checks, an instance exceeds one transaction.
        count = self.random.choice([0, 1, 1, 2, 60, 130])
        statuses = ["passing"] * count + ["critical"] * (port == FAILING_PORT)
        checks = [self.check(instance, f"{number:03}", status) for number, status in enumerate(statuses)]
        service = {"ID": instance, "Service": self.random.choice(SERVICES), "Port": port, "Tags": [f"port-{port}"]}
        self.register(name, Service=service, Checks=checks)

    def remove_instance(self, name: str, instance: str = "") -> None:
        instance = instance or self.random.choice(SERVICES)
        ask(self.consul, "catalog/deregister", {"Node": name, "ServiceID": instance})

    def update_check(self, name: str) -> None:
        instances = (ask(self.consul, f"catalog/node/{name}") or {}).get("Services") or {}
        instance = self.random.choice(["", *sorted(instances)])
        if status := self.random.choice(["passing", "warning", "critical", None]):
            # This may fail: once a minute, Consul removes the generated nodes, because they are no members.
            with contextlib.suppress(AssertionError):
                self.register(name, Check=self.check(instance, "extra", status))
        else:
            ask(self.consul, "catalog/deregister", {"Node": name, "CheckID": f"{instance}:extra"})

    def check(self, instance: str, name: str, status: str) -> dict[str, str]:
        return {
            "CheckID": f"{instance}:{name}",
            "Name": name,
            "ServiceID": instance,
            "Status": status,
            "Output": status,
        }


def catalog(agent: Node) -> set[str]:
    """Returns the generated records that the importer may read, through other endpoints than the importer uses."""

    def describe(node: str, record: dict[str, object], fields: list[str]) -> str:
        return f"{node}: {[record[field] or None for field in fields]}"

    records = set()
    for node in ask(agent, "catalog/nodes"):
        if (name := node["Node"]) in NODES:
            services = (ask(agent, f"catalog/node/{name}") or {}).get("Services") or {}
            checks = ask(agent, f"health/node/{name}")
            records.add(describe(name, node, NODE_FIELDS))
            records |= {describe(name, it, SERVICE_FIELDS) for it in services.values() if it["Service"] != "hidden"}
            records |= {describe(name, it, CHECK_FIELDS) for it in checks if it["ServiceName"] != "hidden"}
    return records


def wrongly_served(causeway: Node) -> list[str]:
    served = [entry for name in SERVICES for entry in ask(causeway, f"health/service/{name}?passing")]
    wrong = [it for it in served if it["Service"]["Port"] == FAILING_PORT or it["Service"]["Service"] == "hidden"]
    return [f"{entry['Node']['Node']}/{entry['Service']['ID']}" for entry in wrong]


def compare_histories(history: History, causeway: Node, violations: list[str]) -> None:
    for _ in range(int(os.environ.get("ROUNDS", 20))):
        history.remaining = CHANGES_PER_ROUND
        until(lambda: not history.remaining, TIMEOUT_SECONDS, 0.1, "the requests of the importer")
        try:
            until(lambda: catalog(history.consul) == catalog(causeway), TIMEOUT_SECONDS, 0.3, "an equal copy")
        except RuntimeError:
            print("different:", *sorted(catalog(history.consul) ^ catalog(causeway))[:20], sep="\n  ")
            raise
        assert not violations, f"Causeway served instances that are critical or hidden in Consul: {violations}"
    print("the copy follows the history, and never serves a critical or hidden instance")


def check_outdated_copies(consul: Node, causeway: Node) -> None:
    def register(node: str, status: str) -> None:
        check = {"CheckID": "up", "Name": "up", "ServiceID": "db", "Status": status}
        service = {"ID": "db", "Service": "db", "Port": 5432}
        ask(consul, "catalog/register", {"Node": node, "Address": "10.3.0.1", "Service": service, "Check": check})

    def expect_confirmed(*nodes: str) -> None:
        def confirmed() -> tuple[str, ...]:
            return tuple(sorted(entry["Node"]["Node"] for entry in ask(causeway, "health/service/db?passing")))

        until(lambda: confirmed() == nodes, TIMEOUT_SECONDS, 0.3, f"lookups that return {nodes}")

    for node in "db1", "db2":
        register(node, "passing")
    expect_confirmed("db1", "db2")

    # Consul stores any status.
    register("db1", "unknown")
    register("db3", "unknown")
    expect_confirmed("db2")
    register("db1", "passing")
    expect_confirmed("db1", "db2")

    # The import no longer changes a node to which a user has written.
    ask(causeway, "catalog/register", {"Node": "db2", "SkipNodeUpdate": True, "Service": {"Service": "own"}})
    register("db2", "critical")
    expect_confirmed("db1")
    print("a node that cannot be copied is unconfirmed until it can")


def main(stack: contextlib.ExitStack) -> None:
    binary = Path(sys.argv[1]).resolve()
    seed = int(os.environ.get("SEED", random.randrange(10**6)))
    print(f"SEED={seed}", flush=True)
    Namespace()
    work = Path(stack.enter_context(tempfile.TemporaryDirectory()))

    consul = Node("consul", "dc1", "127.0.0.2", True, work / "consul")
    causeway = Node("causeway", "dc1", "127.0.0.3", True, work / "causeway")
    acl = f'-hcl=acl {{ enabled = true, default_policy = "deny", tokens {{ master = "{MANAGEMENT_TOKEN}" }} }}'
    settings = "-hcl=disable_update_check = true, performance { raft_multiplier = 1 }"
    stack.enter_context(run_agent(Path(os.environ.get("CONSUL", Consul.binary)), consul, "-bootstrap", acl, settings))
    stack.enter_context(run_agent(binary, causeway, "-bootstrap"))
    for node in consul, causeway:
        await_server(node)
    policy = ask(consul, "acl/policy", {"Name": "import", "Rules": RULES})
    token = ask(consul, "acl/token", {"Policies": [{"ID": policy["ID"]}]})["SecretID"]

    history = History(consul, seed)
    violations: list[str] = []

    def check_write(path: str) -> None:
        if path.startswith("/v1/txn"):
            violations.extend(wrongly_served(causeway))

    source = stack.enter_context(relay(consul, history.advance))
    target = stack.enter_context(relay(causeway, check_write))
    flags = [f"-from={source}", f"-from-token={token}", f"-http-addr={target}"]
    importer = stack.enter_context(spawn([binary, "import", "-follow", "-catalog-only", *flags], work / "import.log"))
    stack.callback(importer.kill)
    try:
        compare_histories(history, causeway, violations)
        check_outdated_copies(consul, causeway)
    except (AssertionError, RuntimeError):
        print(f"the log of the importer ends with:\n{(work / 'import.log').read_text()[-2000:]}")
        raise


def await_server(node: Node) -> None:
    def is_listed() -> bool:
        node.check_running()
        return b"ServiceID" in get(node.http, f"/v1/catalog/service/consul?token={MANAGEMENT_TOKEN}").body

    until(is_listed, TIMEOUT_SECONDS, 0.3, f"{node.name} in its catalog")


if __name__ == "__main__":
    with contextlib.ExitStack() as resources:
        main(resources)
