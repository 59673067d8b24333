#!/usr/bin/env python3
"""Drills deliberately broken applications: each must fail for the right reason, and its repaired twin must pass.

    tests/containers/broken_applications.py BINARY [APPLICATION]...

Needs Docker with Compose, and the BusyBox of `tests/tools/install.sh containers`. BINARY must be static. The twins
differ in one environment variable, which application.sh explains. Every drill targets dc2.
"""

import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from busybox_projects import SERVE, Project, Report, Service, run_scenarios, service


def page_probe(script: str) -> str:
    return f"""
        [[probe]]
        name = "shop"
        from = "dc1"
        http = "http://127.0.0.1/cgi-bin/{script}"
        interval = "500ms"
        timeout = "8s"
        outage_max = "15s"
    """


def data_probe(script: str, places: list[str], reconcile: str, list_from: str | None = None) -> str:
    origin = f', from = "{list_from}"' if list_from else ""
    return f"""
        [[probe]]
        name = "orders"
        from = {places}
        write = {{ http = "http://127.0.0.1/cgi-bin/{script}?{{record}}" }}
        list = {{ http = "http://127.0.0.1/cgi-bin/{script}"{origin} }}
        interval = "500ms"
        timeout = "8s"
        outage_max = "30s"
        reconcile = "{reconcile}"
    """


def never_recovers(report: Report) -> None:
    assert report.limit("longest outage of shop from dc1")["measured"].startswith("did not recover"), report.output
    assert not any(name.endswith("_outage_seconds") for name in report.fields["figures"]), report.fields["figures"]


def names_web2(report: Report) -> None:
    assert "web2" in report.limit("the application has recovered after the fault")["measured"], report.output


WEB = {"client": service("dc1"), "web2": service("dc2"), "web3": service("dc3")}
BACKENDS = {"BACKENDS": "primary/cgi-bin/primary standby/cgi-bin/standby"}
DATABASE = {
    # Like a public address, front has no datacenter, so it reaches both sides of a cut.
    "front": service(None, environment=BACKENDS),
    "primary": service("dc2", environment={"AFTER_CRASH": "demote"}),
    "standby": service("dc1", f"/www/cgi-bin/monitor & exec {SERVE}", environment=BACKENDS),
}
SHARDS = {
    "node1": service("dc1", environment={"PEERS": "node2 node3"}),
    "node2": service("dc2", environment={"PEERS": "node3 node1"}),
    "node3": service("dc3", environment={"PEERS": "node1 node2"}),
}


@dataclass
class Application:
    services: dict[str, Service]
    # The environment variable that all services get, and its value in each twin.
    variable: str
    broken: str
    repaired: str
    probes: str
    # The only limit that the broken twin exceeds.
    exceeded: str
    check_failure: Callable[[Report], None] | None = None
    drill: tuple[str, ...] = ("lose-datacenter", "-for=5s")

    def run_drill(self, project: Project, value: str) -> Report:
        project.up(
            {
                name: {**it, "environment": {**it.get("environment", {}), self.variable: value}}
                for name, it in self.services.items()
            }
        )
        project.write("probes.toml", self.probes)
        return project.drill(*self.drill, "-dc=dc2", "-probes=probes.toml")

    def test_broken(self, project: Project) -> None:
        report = self.run_drill(project, self.broken)
        report.expect({self.exceeded: "exceeded"})
        if self.check_failure:
            self.check_failure(report)

    def test_repaired(self, project: Project) -> None:
        self.run_drill(project, self.repaired).expect({})


# The slowest drills come first, so that the others run beside them.
APPLICATIONS = {
    "no_restart": Application(
        {**WEB, "client": service("dc1", environment={"BACKENDS": "web2/ web3/"})},
        variable="AFTER_CRASH",
        broken="exit",
        repaired="continue",
        probes=page_probe("proxy"),
        exceeded="the application has recovered after the fault",
        check_failure=names_web2,
    ),
    "two_primaries": Application(
        DATABASE,
        variable="REPLICATION",
        broken="if-reachable",
        repaired="synchronous",
        # The monitor needs up to 7 s to promote the standby, and up to 16 s after the cut to demote the primary.
        drill=("split-wan", "-for=15s"),
        probes=data_probe("proxy", ["front"], reconcile="30s", list_from="dc1"),
        exceeded="lost records of orders from front",
    ),
    "asynchronous_replication": Application(
        DATABASE,
        variable="REPLICATION",
        broken="asynchronous",
        repaired="synchronous",
        probes=data_probe("proxy", ["front"], reconcile="0s"),
        exceeded="lost records of orders from front",
    ),
    "only_copy": Application(
        SHARDS,
        variable="COPIES",
        broken="1",
        repaired="2",
        # The fault kills the container of the second probe, so the drill must list its records from a survivor.
        probes=data_probe("shard", ["dc1", "dc2"], reconcile="0s"),
        exceeded="temporarily missing records of orders from dc2",
    ),
    "no_failover": Application(
        WEB,
        variable="BACKENDS",
        broken="web2/",
        repaired="web2/ web3/",
        probes=page_probe("proxy"),
        exceeded="longest outage of shop from dc1",
        check_failure=never_recovers,
    ),
    "cached_address": Application(
        # The client starts last, so that its first lookup finds web2.
        {**WEB, "client": service("dc1", environment={"INSTANCES": "web2 web3"}, depends_on=["web2"])},
        variable="CACHE",
        broken="forever",
        repaired="until-error",
        probes=page_probe("client"),
        exceeded="longest outage of shop from dc1",
        check_failure=never_recovers,
    ),
}


def main() -> None:
    scenarios: dict[str, Callable[[Project], None]] = {}
    for name in sys.argv[2:] or APPLICATIONS:
        scenarios[f"{name}-broken"] = APPLICATIONS[name].test_broken
        scenarios[f"{name}-repaired"] = APPLICATIONS[name].test_repaired
    run_scenarios(Path(sys.argv[1]).resolve(), scenarios)


if __name__ == "__main__":
    main()
