"""Runs each recipe with large and with slow responses, and then loses the instances in the middle of a request."""

import json
import time
from collections.abc import Callable, Mapping
from pathlib import Path

from harness.clients import dns
from harness.cluster import until
from harness.systems import DNS_PORT

from .callers import Caller, create_callers, prepare
from .instances import LOOPS, PORTS, await_services, start_databases, start_grpc
from .machines import Machine, Network
from .page import LOSS_SECONDS_MAX, RECIPES, Block, read_blocks
from .versions import NEWEST, OLDEST

ADDRESS = "10.1.0.1"
# Far more than the first window of a TCP connection.
BODY_BYTES = 1_000_000
WHOLE_BODY = f"{BODY_BYTES} bytes"
# Longer than the age at which the recipes replace a connection, and than their idle timeouts and keepalives.
SLOW_SECONDS = 12
# The pause between two requests limits the processor time of the test.
PAUSE_SECONDS = 2
POSTGRESQL = "A pool of PostgreSQL connections"

# For each heading, the texts of its recipe to replace.
Changes = Mapping[str, Mapping[str, str]]
LARGE_CHANGES: Changes = {POSTGRESQL: {"SHOW cluster_name": f"SELECT repeat('x', {BODY_BYTES})"}}
# The page tells callers with slow requests to raise the timeout. The recipe for PostgreSQL has none to raise.
SLOW_CHANGES: Changes = {
    "A new connection each time": {"timeout=2": "timeout=30"},
    "Java HttpClient": {"get(2,": "get(30,"},
    "Python requests": {"timeout=2": "timeout=30"},
    "Node.js fetch": {"timeout(2000)": "timeout(30_000)"},
    "Go net/http": {"Timeout: 2 *": "Timeout: 30 *"},
    "gRPC": {"timeout=2": "timeout=30"},
    "redis-py": {
        "socket_timeout=2": "socket_timeout=30",
        "return client": f'client.blpop("empty", {SLOW_SECONDS}); return client',
    },
    # While the first statement waits, as for a lock, the server does not read the rest of the batch.
    POSTGRESQL: {
        "return connection": f'batch = [({SLOW_SECONDS}, "")] + [(0, "x" * 30_000)] * 100; '
        'connection.cursor().executemany("SELECT pg_sleep(%s), length(%s)", batch); return connection',
        **LARGE_CHANGES[POSTGRESQL],
    },
    "nginx proxy_pass": {"send_timeout 2s": "send_timeout 30s", "read_timeout 2s": "read_timeout 30s"},
    "HAProxy": {"timeout server 2s": "timeout server 30s"},
}
# This client has no timeout, so that the proxy has to end a request. nginx accepts uploads of 1 MiB by default.
PROXY_CLIENT = """
from concurrent.futures import ThreadPoolExecutor
import requests
def call():
    with ThreadPoolExecutor() as threads:
        upload = threads.submit(requests.post, "http://127.0.0.1:8000/", b"x" * 1_000_000)
        download = requests.get("http://127.0.0.1:8000/")
    upload.result().raise_for_status()
    return download.content.decode()
"""


class Workload:
    """One machine with all instances, and each recipe in both versions."""

    def __init__(self, binary: Path, work: Path) -> None:
        self.binary = binary
        self.network = Network(work, nameserver=ADDRESS)
        self.instances = Machine(self.network, "instances", ADDRESS)
        self.callers: list[Caller] = []
        self.failures: list[str] = []

    def run_large(self) -> list[str]:
        self._start(LARGE_CHANGES, delay=0)
        self._check_healthy(warm_up=3)

        began = time.time()
        self.instances.drop_large_packets()
        # By then, each caller is within a body.
        time.sleep(PAUSE_SECONDS + 0.5)
        self.instances.drop_all_packets()
        self._check_loss(self.callers, began)
        return self.failures

    def run_slow(self) -> list[str]:
        self._start(SLOW_CHANGES, delay=SLOW_SECONDS)
        self._check_healthy(warm_up=1)

        # The loss comes while the batches wait.
        pools = [caller for caller in self.callers if caller.heading == POSTGRESQL]
        self._await_all(lambda caller: caller not in pools or not caller.answers(time.time() - PAUSE_SECONDS - 2), 30)
        began = time.time()
        self.instances.drop_all_packets()
        self._check_loss(pools, began)
        return self.failures

    def _start(self, changes: Changes, delay: float) -> None:
        answer = self.instances.write("answer", "x" * BODY_BYTES)
        self.instances.start("web", [NEWEST.python, LOOPS / "http_server.py", str(PORTS["web"]), answer, str(delay)])
        start_grpc(self.instances, answer, delay)
        start_databases(self.instances, answer)
        await_services(self.instances, PORTS)
        self._start_agent(self.instances, 53)

        blocks, commands = read_blocks(RECIPES), {}
        for subnet, versions in (("10.2.1", OLDEST), ("10.2.2", NEWEST)):
            for caller in create_callers(self.network, blocks, versions.name, subnet):
                caller.machine.limit_downloads()
                if caller.is_proxy:
                    self._start_agent(caller.machine, DNS_PORT)
                block = _change(blocks[caller.heading], changes.get(caller.heading, {}))
                commands[caller] = prepare(caller.machine, block, versions, PROXY_CLIENT)
        for caller, command in commands.items():
            caller.machine.start("caller", [*command, str(PAUSE_SECONDS * 1000)])
        self.callers = list(commands)

    def _start_agent(self, machine: Machine, dns_port: int) -> None:
        """Starts an agent of its own, which names the instances whatever happens to them."""
        services = [{"name": name, "address": ADDRESS, "port": PORTS[name]} for name in PORTS]
        config = {"services": services, "client_addr": "0.0.0.0", "ports": {"dns": dns_port}}
        file = machine.write("agent.json", json.dumps(config))
        machine.start(
            "agent", ["env", f"XDG_STATE_HOME={machine.dir}", self.binary, "agent", "-dev", "-config-file", file]
        )
        with machine.entered():
            agent, names = ("127.0.0.1", dns_port), [f"{name}.service.consul" for name in PORTS]
            until(lambda: all(dns(agent, name)[1] for name in names), 60, 0.2, f"DNS on {machine.name}")

    def _check_healthy(self, warm_up: int) -> None:
        """Checks that no request fails for so long that each recipe replaces its connections.

        The check begins when each caller has had `warm_up` answers in a row.
        """
        # Requests can time out while other programs start, and a JVM is slow at first.
        self._await_all(
            lambda caller: [text for _, text in caller.answers(0)][-warm_up:] == [WHOLE_BODY] * warm_up, 180
        )
        began = time.time()
        time.sleep(SLOW_SECONDS)
        self._await_all(lambda caller: bool(caller.answers(began)), 30)

        for caller in self.callers:
            answers = {text for _, text in caller.answers(began)}
            if answers != {WHOLE_BODY}:
                self.failures.append(f"healthy instances: {caller.machine.name} got {sorted(answers) or 'no answer'}")

    def _await_all(self, condition: Callable[[Caller], bool], seconds: float) -> None:
        """Goes on after `seconds`, so that the checks name the callers that fail."""
        deadline = time.time() + seconds
        while time.time() < deadline and not all(map(condition, self.callers)):
            time.sleep(1)

    def _check_loss(self, callers: list[Caller], began: float) -> None:
        time.sleep(max(0, began + LOSS_SECONDS_MAX - time.time()))
        for caller in callers:
            if all(text == WHOLE_BODY for _, text in caller.answers(began)):
                self.failures.append(f"loss: {caller.machine.name} still waits after {LOSS_SECONDS_MAX} s")


def _change(block: Block, changes: Mapping[str, str]) -> Block:
    code = block.code
    for old, new in changes.items():
        assert code.count(old) == 1, f"cannot adapt a recipe: {old!r} must occur once in\n{code}"
        code = code.replace(old, new)
    return Block(block.language, code)
