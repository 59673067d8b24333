#!/usr/bin/env python3
"""Builds the shop of docs/examples/compose, and runs drills on it: some that it must pass, and two that must fail.

    tests/containers/shop.py BINARY REPORTS [SCENARIO]...       REPORTS is a directory

Needs Docker with Compose, curl and mmdebstrap. Only the base image remains, see shop_base.sh. SHOP_PORT selects the
port on 127.0.0.1; the default is a free one. Takes up to fifteen minutes on a busy machine. The scenarios freeze and
cut only run if they are named.
"""

import json
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from harness.programs import await_output

ROOT = Path(__file__).resolve().parents[2]
PROJECT = f"causeway-shop-{os.getpid()}"
IMAGE = f"{PROJECT}:agent"
DATACENTERS = ("dc1", "dc2", "dc3")
# A former primary needs crash recovery and pg_rewind before it rejoins.
TIMEOUT_SECONDS = 180
FUNCTIONS = """
set -o pipefail
type docker-compose >/dev/null 2>&1 || docker-compose() { docker compose "$@"; }
container() {
  docker ps -aq -f "label=com.docker.compose.project=$COMPOSE_PROJECT_NAME" -f "label=com.docker.compose.service=$1"
}
within() { docker exec -i "$(container "$1")" "${@:2}"; }
"""


class Shop:
    """A copy of the example with images and a port of its own."""

    def __init__(self, binary: Path, reports: Path, directory: Path) -> None:
        self.binary = binary
        self.reports = reports
        self.directory = directory
        self.port = os.environ.get("SHOP_PORT") or free_port()
        self.environment = {**os.environ, "COMPOSE_PROJECT_NAME": PROJECT, "SHOP_PORT": self.port}

    def attempt(self, command: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["bash", "-c", FUNCTIONS + command],
            cwd=self.directory,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )

    def run(self, command: str) -> str:
        result = self.attempt(command)
        assert result.returncode == 0, f"{command}\n{result.stdout}{result.stderr}"
        return result.stdout.strip()

    def expect(self, command: str, pattern: str) -> str:
        return await_output(self.attempt, command, pattern, TIMEOUT_SECONDS, interval=1)

    def start(self) -> None:
        """Runs the first block of commands in the section about the shop, and orders before the standbys start."""
        base = self.run(f"'{ROOT}/tests/containers/shop_base.sh'")
        self.run(f"strip -o ../causeway '{self.binary}'")
        self.run(f"'{ROOT}/dc-server/packaging/image.sh' ../causeway {IMAGE} | docker load")
        version = self.run(f"'{self.binary}' version").split()[1].removeprefix("v")

        def read(path: Path) -> str:
            text = path.read_text().replace(f"causeway:{version}", IMAGE)
            assert not re.search(r"image: causeway:", text), f"{path} names another version than {version}"
            text = text.replace("localhost:8080", f"localhost:{self.port}")
            return re.sub(r"^FROM debian:.*", f"FROM {base}", text, flags=re.MULTILINE)

        for path in (ROOT / "docs/examples/compose").iterdir():
            if path.is_file() and path.name not in (".env", "first-step.yml"):
                (self.directory / path.name).write_text(read(path))
        _, section = read(ROOT / "docs/start/containers.md").split("\n## A shop ")
        block = re.findall(r"```console\n(.*?)```", section, re.DOTALL)[0]
        for step in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
            command, _, output = step.strip().partition("\n")
            if command.startswith("docker-compose up"):
                self.order_without_standby(command)
            if output:
                self.expect(command, ".*".join(re.escape(part.strip(" ")) for part in output.split("...")))
            else:
                self.run(command)

    def order_without_standby(self, up: str) -> None:
        """Starts only one database, and checks that a commit in the new cluster waits for a standby."""
        self.run(f"{up} global1 global2 global3 dc1 db1 web1")
        request = "within web1 python3 -c 'import urllib.request as r; print(r.urlopen({}, timeout=5).read())'"
        self.expect(request.format('"http://web1:8080/health"'), "healthy")
        order = self.attempt(request.format('"http://web1:8080/orders", b"early"'))
        assert "stored" not in order.stdout, "the shop has acknowledged an order without a standby"
        self.expect("within web1 psql -h db1 -U postgres -Atc 'SELECT wait_event FROM pg_stat_activity'", "SyncRep")

    def get(self, *urls: str) -> str:
        """Returns a command that requests URLs in the network of the shop."""
        loop = "for url in sys.argv[1:]: print(urllib.request.urlopen(url, timeout=3).read().decode())"
        return f"within front python3 -c 'import sys, urllib.request\n{loop}' {' '.join(urls)}"

    def await_recovery(self) -> str:
        """Waits for two standbys and for all balancers, and returns the datacenter of the primary."""
        standbys = r'("role": "quorum_standby", "state": "streaming".*){2}'
        members = json.loads(self.expect(self.get("http://db1:8008/cluster"), standbys))["members"]
        self.expect(self.get(*(f"http://balancer{number}:8080/health" for number in "123")), r"(healthy\s+){3}")
        return next(f"dc{member['name'][-1]}" for member in members if member["role"] == "leader")

    def drill(self, name: str, datacenter: str, report: str, *options: str) -> dict[str, Any]:
        """Runs a drill with the limits of the example, and returns its report."""
        directory = self.reports / report
        shutil.rmtree(directory, ignore_errors=True)
        flags = ["-compose=docker-compose.yml", f"-project={PROJECT}", "-probes=probes.toml", *options]
        command = [str(self.binary), "drill", name, *flags, f"-dc={datacenter}", f"-report={directory}"]
        status = subprocess.run(command, cwd=self.directory, env=self.environment, check=False).returncode
        assert (directory / name / "report.json").exists(), f"the drill {name} ended without a report"
        result: dict[str, Any] = json.loads((directory / name / "report.json").read_text())
        assert status == (0 if result["kept"] else 1), f"the exit code {status} contradicts the report"
        return result

    def survive(self, name: str, datacenter: str) -> None:
        earlier = self.acknowledged()
        report = self.drill(name, datacenter, f"{name}-{datacenter}")
        assert report["kept"], f"limits not met: {unmet(report)}"
        assert report["records"][0]["acknowledged"] > 0
        self.await_recovery()
        lost = self.acknowledged() - earlier - self.stored()
        assert not lost, f"the drill passed, but these orders are lost: {sorted(lost)}"

    def acknowledged(self) -> set[int]:
        """Returns the orders that the web services have logged as stored."""
        log = self.run("for web in web1 web2 web3; do docker logs $(container $web); done")
        return {int(number) for number in re.findall(r"^stored (\d+)$", log, re.MULTILINE)}

    def stored(self) -> set[int]:
        """Returns the orders in the table of the primary, without asking a web service."""
        primary = "host=db1,db2,db3 user=postgres target_session_attrs=primary"
        items = self.expect(f"within web1 psql '{primary}' -Atc 'SELECT item FROM orders'", "tea")
        return {int(item) for item in items.split() if item.isdigit()}


def free_port() -> str:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return str(listener.getsockname()[1])


def unmet(report: dict[str, Any]) -> dict[str, str]:
    """Returns the verdicts of the limits that are exceeded or not tested."""
    return {limit["what"]: limit["verdict"] for limit in report["bounds"] if limit["verdict"] != "met"}


def lose(shop: Shop) -> None:
    """Kills each datacenter. The primary comes last, so that only one drill waits for Patroni."""
    primary = shop.await_recovery()
    for datacenter in sorted(DATACENTERS, key=lambda name: name == primary):
        assert shop.await_recovery() == primary, "the primary has moved although its datacenter was not lost"
        shop.survive("lose-datacenter", datacenter)
    assert shop.await_recovery() != primary


def freeze(shop: Shop) -> None:
    shop.survive("freeze-datacenter", shop.await_recovery())


def cut(shop: Shop) -> None:
    shop.survive("split-wan", shop.await_recovery())


def without_policy(shop: Shop) -> None:
    """Lookups of postgres name a fixed datacenter, so they miss the new primary.

    Turning the policy off is not enough: front would send all requests to the datacenter of the new primary.
    """
    primary = shop.await_recovery()
    resolver = {"Kind": "service-resolver", "Name": "postgres", "Redirect": {"Datacenter": primary}}
    shop.run(f"within dc1 consul config write - <<<'{json.dumps(resolver)}'")
    report = shop.drill("lose-datacenter", primary, "without-policy")
    shop.run("within dc1 consul config delete -kind=service-resolver -name=postgres")
    outage = next(limit for limit in report["bounds"] if limit["what"] == "longest outage of orders")
    assert outage["verdict"] == "exceeded" and outage["measured"].startswith("did not recover"), outage
    assert report["records"][0]["lost"] == []


def asynchronous(shop: Shop) -> None:
    """The primary acknowledges orders behind the cut until it notices that it has lost the lock."""
    primary = shop.await_recovery()
    edit = "within db1 patronictl edit-config --force"
    # The empty text overrides the default in postgresql.conf.
    shop.run(f"""{edit} --set synchronous_mode=false --pg 'synchronous_standby_names=""'""")
    shop.expect(shop.get(f"http://db{primary[-1]}:8008/patroni"), r'("sync_state": "async".*){2}')
    earlier = shop.acknowledged()
    # The probe works at first, so the drill would otherwise clear the cut before the failover.
    report = shop.drill("split-wan", primary, "asynchronous", "-for=35s")
    shop.run(f"{edit} --set synchronous_mode=quorum --pg synchronous_standby_names=null")
    lost = shop.acknowledged() - earlier - shop.stored()
    assert lost, "no order was lost"
    assert unmet(report).get("lost records of orders") == "exceeded", unmet(report)
    named = set(report["records"][0]["lost"])
    assert named == lost, f"lost but not named: {sorted(lost - named)}; named but not lost: {sorted(named - lost)}"


SCENARIOS: dict[str, Callable[[Shop], None]] = {
    scenario.__name__: scenario for scenario in (lose, freeze, cut, without_policy, asynchronous)
}
DEFAULT_SCENARIOS = ("lose", "without_policy", "asynchronous")


def main() -> None:
    scenarios = [SCENARIOS[name] for name in sys.argv[3:] or DEFAULT_SCENARIOS]
    with tempfile.TemporaryDirectory() as work:
        shop = Shop(Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve(), Path(work) / "shop")
        shop.directory.mkdir()
        try:
            for scenario in (Shop.start, *scenarios):
                started = time.monotonic()
                scenario(shop)
                print(f"shop: {scenario.__name__} passed in {time.monotonic() - started:.0f} s", flush=True)
        except Exception:
            shop.reports.mkdir(parents=True, exist_ok=True)
            (shop.reports / "containers.log").write_text(shop.attempt("docker-compose logs --no-color -t").stdout)
            print(f"shop: the logs of the containers are in {shop.reports}/containers.log")
            raise
        finally:
            shop.attempt(f"docker-compose down -v -t 0 --rmi local; docker image rm {IMAGE}")


if __name__ == "__main__":
    main()
