#!/usr/bin/env python3
"""Runs Causeway beside three Consul datacenters with ACLs, with the commands of docs/start/beside-consul.md.

    tests/beside_consul.py BINARY

`web` runs in dc1 and dc2, and `db` only in dc1. dc3 only has callers. The test kills the importer, the servers of
either program and all machines of dc1, and checks the answers after each failure and repair.
Requirements: see migration.py.
"""

import json
import re
import subprocess
import sys
import time
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any

from harness.cluster import NotYetError, until
from harness.settings import ROOT
from migration import PROGRAMS, Api, Shell, check, find_consul, install_programs, isolated
from migration_records import ERRORS

CONSUL_SERVERS = {"dc1": "10.1.0.1", "dc2": "10.2.0.1", "dc3": "10.3.0.1"}
CAUSEWAY_SERVERS = {"dc1": "10.1.0.9", "dc2": "10.2.0.9", "dc3": "10.3.0.9"}
WEB = {"dc1": "10.1.1.1", "dc2": "10.2.1.1"}
DB = CONSUL_SERVERS["dc1"]
MACHINES = [(dc, address) for role in (CONSUL_SERVERS, CAUSEWAY_SERVERS, WEB) for dc, address in role.items()]

# Seconds for each wait. Leases expire and lookups move back within this time, also on a busy machine.
TIMEOUT = 240

LEASE_TIME = 20

PAGE = "docs/start/beside-consul.md"

# Exit codes of `causeway federation ready`.
YES, NO, UNKNOWN = 0, 2, 3

RELOCATE = r'sed -E "s,/etc/causeway.d|/etc/systemd/system|/var/lib/causeway,$machine&,g"'
SCRIPTS = PROGRAMS | {
    "ssh": f"""export machine=$MACHINES/${{2#root@}}
exec env -u CONSUL_HTTP_ADDR -u CONSUL_HTTP_TOKEN ip netns exec "${{2#root@}}" bash -c "$({RELOCATE} <<<"$3")"
""",
    "scp": f"""target=${{*: -1}}
target=${{target#root@}}
machine=$MACHINES/${{target%:*}}
for file in "${{@:1:$#-1}}"; do {RELOCATE} "$file" >"$machine${{target#*:}}$file" || exit; done
""",
    # Runs the unit of the page, with its restarts. The importer ends with this script.
    "causeway-import": """command=$(sed -n 's/^ExecStart=//p' "$machine/etc/systemd/system/causeway-import.service")
while true; do setpriv --pdeathsig KILL $command; sleep 2; done
""",
}


def retry(what: str, condition: Callable[[], object]) -> None:
    until(condition, TIMEOUT, 0.2, what, retry_on=ERRORS)


def wait_for(what: str, observe: Callable[[], object], expected: object) -> None:
    def is_expected() -> bool:
        if (found := observe()) != expected:
            raise NotYetError(f"expected {expected!r}, found {found!r}")
        return True

    retry(what, is_expected)


class Federation:
    """The machines of all datacenters. Each runs a Consul agent."""

    def __init__(self, work: Path, binary: Path, consul: Path) -> None:
        self.work, self.management = work, str(uuid.uuid4())
        self.environment = install_programs(work, SCRIPTS, binary, consul)
        consul_access = {"CONSUL_HTTP_ADDR": f"{CONSUL_SERVERS['dc1']}:8500", "CONSUL_HTTP_TOKEN": self.management}
        self.shell = Shell(PAGE, work, self.environment | consul_access)
        for name, text in self.shell.files.items():
            (work / name).write_text(text)
        for dc, address in MACHINES:
            self.configure(dc, address)

    def configure(self, dc: str, address: str) -> None:
        machine = self.work / address
        for directory in ["etc/consul.d", "etc/causeway.d", "etc/systemd/system", "var/lib/causeway"]:
            (machine / directory).mkdir(parents=True)
        tokens = dict.fromkeys(["master", "agent", "replication"], self.management)
        if address in WEB.values():
            # For the DNS queries of its callers.
            tokens["default"] = self.management
        config: dict[str, object] = {
            "datacenter": dc,
            "primary_datacenter": "dc1",
            "node_name": f"node-{address.replace('.', '-')}",
            "data_dir": f"{machine}/opt/consul",
            "bind_addr": address,
            "client_addr": "0.0.0.0",
            "retry_join": [CONSUL_SERVERS[dc]],
            "retry_interval": "1s",
            "disable_update_check": True,
            "acl": {"enabled": True, "default_policy": "deny", "enable_token_replication": True, "tokens": tokens},
        }
        if address == CONSUL_SERVERS[dc]:
            config |= {"server": True, "bootstrap_expect": 1, "performance": {"raft_multiplier": 1}}
            config |= {"retry_join_wan": list(CONSUL_SERVERS.values()), "retry_interval_wan": "1s"}
        (machine / "etc/consul.d/agent.json").write_text(json.dumps(config))
        # By default, each return would take a minute or more.
        (machine / "etc/causeway.d/test.hcl").write_text('failover { hold_down = "2s" }\n')

    def ssh(self, address: str, command: str) -> subprocess.CompletedProcess[str]:
        arguments = ["ssh", "-n", f"root@{address}", command]
        return subprocess.run(arguments, env=self.environment, text=True, capture_output=True, timeout=TIMEOUT)

    def start(self, address: str, unit: str) -> None:
        self.ssh(address, f"systemctl start {unit}").check_returncode()

    def kill(self, address: str, unit: str) -> None:
        self.ssh(address, f"systemctl kill --signal=KILL {unit} && systemctl stop {unit}").check_returncode()

    def causeway(self, dc: str, command: str) -> subprocess.CompletedProcess[str]:
        return self.ssh(CAUSEWAY_SERVERS[dc], f"CONSUL_HTTP_ADDR=127.0.0.1:9500 causeway {command}")

    def consul_get(self, address: str, path: str) -> list[dict[str, Any]]:
        return list(Api(address, self.management).get(path))

    def consul_put(self, address: str, path: str, body: object = None) -> None:
        retry(f"PUT {path}", lambda: Api(address, self.management).put(path, body) or True)

    def register(self, address: str, service: str, port: int) -> None:
        ttl = {"CheckID": service, "TTL": "1h", "Status": "passing"}
        self.consul_put(address, "agent/service/register", {"Name": service, "Port": port, "Check": ttl})
        # Consul only restores the status after a restart if the check has been updated.
        self.consul_put(address, f"agent/check/pass/{service}")

    def consul_state(self) -> dict[str, object]:
        """Returns the records of Consul, without the indexes and outputs that a restart changes."""
        fields = {
            "agent/members": ["Name", "Status"],
            "catalog/nodes": ["Node", "ID", "Address", "Meta"],
            "health/state/any": ["Node", "CheckID", "ServiceName", "Status"],
            "catalog/service/web": ["Node", "ServicePort", "ServiceMeta"],
            "acl/tokens": ["AccessorID", "Policies"],
            "acl/policies": ["Name", "Hash"],
            "session/list": ["ID"],
        }
        return {
            f"{dc} {path}": sorted(str([row.get(name) for name in names]) for row in self.consul_get(server, path))
            for dc, server in CONSUL_SERVERS.items()
            for path, names in fields.items()
        }

    def dig(self, dc: str, service: str, record: str = "A") -> list[str]:
        command = ["dig", f"@{CAUSEWAY_SERVERS[dc]}", "-p", "9600", "+short", f"{service}.service.consul", record]
        return sorted(subprocess.run(command, text=True, capture_output=True).stdout.splitlines())

    def http(self, dc: str, path: str) -> tuple[int, str, str]:
        """Returns the status, the headers in lower case, and the body."""
        output = self.ssh(CAUSEWAY_SERVERS[dc], f"curl -si -m 15 'http://127.0.0.1:9500/{path}'").stdout
        headers, body = output.split("\n\n", 1)
        return int(headers.split()[1]), headers.lower(), body

    def instances(self, dc: str, service: str) -> list[tuple[int, str]]:
        """Returns the port of each instance, and the status of its check."""
        rows = json.loads(self.http(dc, f"v1/health/service/{service}?no-failover")[2])
        return [
            (row["Service"]["Port"], it["Status"]) for row in rows for it in row["Checks"] if it["CheckID"] == service
        ]

    def expect(self, callers: list[str], service: str, address: str, *, last_resort: bool = False) -> None:
        """Waits until DNS and HTTP lead the callers in these datacenters to one address."""

        def lookup(dc: str) -> object:
            _, headers, body = self.http(dc, f"v1/health/service/{service}?passing")
            addresses = [row["Node"]["Address"] for row in json.loads(body)]
            return self.dig(dc, service), addresses, "x-causeway-unconfirmed: true" in headers

        expected = [([address], [address], last_resort)] * len(callers)
        wait_for(f"lookups of {service} in {callers}", lambda: [lookup(dc) for dc in callers], expected)

    def expect_health_url(self, status: int) -> None:
        wait_for("the health URL of dc1", lambda: self.http("dc1", "v1/federation/serves/web")[0], status)

    def expect_ready(self, callers: list[str], lost: str, codes: set[int]) -> None:
        """Waits for an answer to the question whether the datacenter `lost` can be lost."""

        def is_expected() -> bool:
            for dc in callers:
                if (answer := self.causeway(dc, f"federation ready {lost}")).returncode not in codes:
                    raise NotYetError(f"{dc} says: {answer.stdout}{answer.stderr}")
            return True

        retry(f"`ready {lost}` exits with {codes}", is_expected)

    def expect_normal(self) -> None:
        self.expect(["dc1", "dc3"], "web", WEB["dc1"])
        self.expect(["dc2"], "web", WEB["dc2"])
        self.expect(["dc1", "dc2", "dc3"], "db", DB)
        self.expect_health_url(200)
        self.expect_ready(["dc1", "dc2", "dc3"], "dc2", {YES})
        self.expect_ready(["dc1", "dc2", "dc3"], "dc1", {NO})

    def expect_expired_lease(self) -> None:
        everywhere = list(CAUSEWAY_SERVERS)
        self.expect(everywhere, "web", WEB["dc2"])
        self.expect(everywhere, "db", DB, last_resort=True)
        self.expect_health_url(503)
        self.expect_ready(everywhere, "dc2", {UNKNOWN})
        self.expect_ready(everywhere, "dc1", {NO, UNKNOWN})
        status = self.causeway("dc1", "failover status").stdout
        check(f"the status names the cause: {status}", "unconfirmed (lease expired)" in status, True)


def start_consul(federation: Federation) -> None:
    for _, address in MACHINES:
        federation.start(address, "consul")
    for address in WEB.values():
        federation.register(address, "web", 80)
    federation.register(DB, "db", 5432)

    def passing_checks() -> int:
        return sum(len(federation.consul_get(server, "health/state/passing")) for server in CONSUL_SERVERS.values())

    wait_for("Consul has all nodes and instances", passing_checks, len(MACHINES) + len(WEB) + 1)

    def acl_records() -> list[int]:
        paths = ["acl/policies", "acl/tokens"]
        return [len(federation.consul_get(server, path)) for server in CONSUL_SERVERS.values() for path in paths]

    wait_for("Consul has replicated the built-in policy and tokens", acl_records, [1, 2] * len(CONSUL_SERVERS))

    def have_synced() -> bool:
        """The leader registers a node without its metadata, which the agent adds with its first sync."""
        nodes = [node for server in CONSUL_SERVERS.values() for node in federation.consul_get(server, "catalog/nodes")]
        return all(node["Meta"] for node in nodes)

    retry("Consul's agents have synced their nodes", have_synced)


def follow_guide(federation: Federation) -> None:
    federation.shell.run("Start")
    federation.expect_normal()
    reader = Api(CONSUL_SERVERS["dc1"], (federation.work / "consul-token").read_text().strip())
    write = reader.request("PUT", "catalog/register", {"Node": "new", "Address": WEB["dc1"]})
    check("the token of the importer cannot write", write[0], 403)

    federation.shell.run("Use it")
    status, _, page = federation.http("dc1", "ui/dc1/services")
    check("the web UI lists web", (status, "web" in page), (200, True))

    federation.shell.run("Drain a datacenter")
    federation.expect(["dc2"], "web", WEB["dc1"])
    federation.shell.run("End the drain")
    federation.expect_normal()


def change_catalog(federation: Federation) -> None:
    machine = WEB["dc1"]

    def expect(what: str, instances: list[tuple[int, str]]) -> None:
        wait_for(what, lambda: federation.instances("dc1", "api"), instances)

    federation.register(machine, "api", 81)
    expect("a new instance", [(81, "passing")])
    federation.register(machine, "api", 82)
    expect("a new port", [(82, "passing")])
    wait_for("a new port in DNS", lambda: [" 82 " in it for it in federation.dig("dc2", "api", "SRV")], [True])
    federation.consul_put(machine, "agent/check/warn/api")
    expect("a warning", [(82, "warning")])
    federation.consul_put(machine, "agent/service/deregister/api")
    expect("a deregistration", [])
    wait_for("a deregistration in DNS", lambda: federation.dig("dc2", "api"), [])

    federation.consul_put(machine, "agent/check/fail/web")
    federation.expect(["dc1", "dc2", "dc3"], "web", WEB["dc2"])
    federation.consul_put(machine, "agent/check/pass/web")


def fall_back_to_consul(federation: Federation) -> None:
    caller, server = WEB["dc1"], CAUSEWAY_SERVERS["dc1"]
    config = federation.work / "dnsdist.conf"
    config.write_text(re.findall(r"^```lua\n(.*?)^```$", (ROOT / PAGE).read_text(), re.M | re.S)[0])

    def answers(count: int) -> list[str]:
        queries = " web.service.consul" * count
        return federation.ssh(caller, f"dig @127.0.0.1 -p 8653 +short +tries=1 {queries}").stdout.split()

    def expect(what: str, address: str) -> None:
        wait_for(what, lambda: answers(1), [address])
        check(what, answers(100), [address] * 100)

    with subprocess.Popen(["ip", "netns", "exec", caller, "dnsdist", "--supervised", "-C", config]) as dnsdist:
        try:
            federation.consul_put(caller, "agent/check/fail/web")
            expect("Causeway's failover wins over Consul's empty answer", WEB["dc2"])
            federation.kill(server, "causeway")
            federation.consul_put(caller, "agent/check/pass/web")
            expect("Consul answers without Causeway", WEB["dc1"])
            federation.consul_put(caller, "agent/check/fail/web")
            federation.start(server, "causeway")
            federation.expect(["dc1"], "web", WEB["dc2"])
            expect("Causeway answers again", WEB["dc2"])
        finally:
            dnsdist.kill()
    federation.consul_put(caller, "agent/check/pass/web")


def kill_importer(federation: Federation) -> None:
    federation.kill(CAUSEWAY_SERVERS["dc1"], "causeway-import")
    federation.expect_expired_lease()

    # Now no instance is confirmed, as when the token is revoked.
    federation.kill(CAUSEWAY_SERVERS["dc2"], "causeway-import")
    for dc, address in WEB.items():
        federation.expect([dc], "web", address, last_resort=True)
    federation.expect_ready(list(CAUSEWAY_SERVERS), "dc2", {NO, UNKNOWN})
    for dc in WEB:
        federation.start(CAUSEWAY_SERVERS[dc], "causeway-import")


def kill_consul_servers(federation: Federation) -> None:
    federation.kill(CONSUL_SERVERS["dc1"], "consul")
    federation.expect_expired_lease()
    federation.start(CONSUL_SERVERS["dc1"], "consul")


def kill_datacenter(federation: Federation) -> None:
    units = [(CAUSEWAY_SERVERS["dc1"], "causeway"), (CAUSEWAY_SERVERS["dc1"], "causeway-import")]
    units += [(address, "consul") for dc, address in MACHINES if dc == "dc1"]
    for address, unit in units:
        federation.kill(address, unit)
    federation.expect(["dc2", "dc3"], "web", WEB["dc2"])

    # dc1 is also the primary datacenter of Consul. The other importers must keep their leases without it.
    time.sleep(2 * LEASE_TIME)
    federation.expect(["dc2", "dc3"], "web", WEB["dc2"])
    federation.expect(["dc2", "dc3"], "db", DB, last_resort=True)
    federation.expect_ready(["dc2", "dc3"], "dc2", {NO, UNKNOWN})
    for address, unit in units:
        federation.start(address, unit)


def main() -> None:
    binary, consul = Path(sys.argv[1]).resolve(), find_consul()
    with isolated([address for _, address in MACHINES]) as work:
        federation = Federation(work, binary, consul)
        start_consul(federation)
        before = federation.consul_state()
        follow_guide(federation)
        for step in [change_catalog, fall_back_to_consul, kill_importer, kill_consul_servers, kill_datacenter]:
            step(federation)
            federation.expect_normal()
            print(f"{step.__name__}: passed", flush=True)
        federation.shell.run("Remove it")
        wait_for("Consul is as before", federation.consul_state, before)
        print("Consul is as before")


if __name__ == "__main__":
    main()
