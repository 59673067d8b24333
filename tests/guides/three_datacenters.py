"""Follows docs/start/three-datacenters.md and docs/failover/lost-primary.md as root.

follow.py starts this script in namespaces of its own.

Each command must succeed at once; only the application's request is repeated until the lookups have moved. During
each later change, callers in all datacenters look up `web` and write keys, and no request may fail. During a rebuild,
they only look up `web`. The script also runs the changes that the page describes in words.
"""

import json
import re
import ssl
import subprocess
import tomllib
from collections.abc import Callable
from functools import partial
from pathlib import Path

from follow import DOCS, SHELL, blocks, matches
from machine_load import Caller, http, resolve, without_failures
from machines import Network

from harness.clients import get
from harness.cluster import until

PAGE = (DOCS / "start/three-datacenters.md").read_text(encoding="utf-8")
SECTIONS = dict(re.findall(r"(?ms)^###? (.*?)\n(.*?)(?=^##|\Z)", PAGE))
LOST_PRIMARY = (DOCS / "failover/lost-primary.md").read_text(encoding="utf-8")
FILE = Path("federation.toml")
PROMETHEUS, POOL_MACHINE = "10.0.0.2", "10.2.2.1"
CALLERS = {"dc1": "10.1.1.1", "dc2": "10.2.1.1", "dc3": "10.3.1.1"}
TOKENS = "causeway setup tokens federation.toml"
EVICT_POOL = "causeway setup render -evict=dc2-pool-batch federation.toml"
TIMEOUT_SECONDS = 180


def attempt(command: str) -> subprocess.CompletedProcess[str]:
    script = f"{SHELL}source .functions\n{command}"
    return subprocess.run(["bash", "-c", script], capture_output=True, text=True, timeout=TIMEOUT_SECONDS)


def run(command: str, expected: str = "") -> str:
    result = attempt(command)
    output = re.sub(r"revision \S+\.", "revision 1-5f0c2a91.", result.stdout)
    assert result.returncode == 0 and matches(output, expected), f"$ {command}\n{result.stdout}{result.stderr}"
    return result.stdout


def refuse(command: str, reason: str) -> None:
    result = attempt(command)
    assert result.returncode and reason in result.stdout + result.stderr, result


def await_text(command: str, text: str) -> None:
    until(lambda: text in attempt(command).stdout, TIMEOUT_SECONDS, 1, f"{text} from {command}")


def edit(old: str, new: str) -> None:
    text = FILE.read_text()
    assert old in text, f"{FILE} does not contain {old}"
    FILE.write_text(text.replace(old, new) if old else text + new)


def management_token() -> str:
    return Path("secrets/management.token").read_text().strip()


def listed_machines() -> dict[str, str]:
    datacenters = tomllib.loads(FILE.read_text())["datacenter"].values()
    return {name: address for dc in datacenters for name, address in (dc["servers"] | dc.get("clients", {})).items()}


class Operator:
    def __init__(self) -> None:
        self.network = Network(Path.cwd())
        self.network.add("monitor", PROMETHEUS)
        self.network.add("batch-1", POOL_MACHINE)
        self.machines = self.network.machines

    def follow(self, section: str) -> None:
        for language, text in blocks(section):
            if name := re.match(r"# (\S+)\n", text):
                Path(name[1]).write_text(text)
            elif language == "diff":
                edit("".join(re.findall(r"(?m)^[- ](.*\n)", text)), "".join(re.findall(r"(?m)^[+ ](.*\n)", text)))
            else:
                for step in re.split(r"(?m)^\$ ", text)[1:]:
                    command, _, expected = step.partition("\n")
                    self.execute(command, expected.strip())

    def execute(self, command: str, expected: str = "") -> None:
        """Runs a command, and does what its output asks for."""
        if command.startswith("demo()"):
            command += "; declare -f demo >.functions"
        if "curl -sS" in command:
            return await_text(command, expected)
        for name, address in listed_machines().items():
            self.network.add(name, address)

        output = run(command, expected)
        if (bundle := re.search(r"Install (bundles\S+)", output)) and self.machines[POOL_MACHINE].agent_pid:
            run(f"ssh {POOL_MACHINE} causeway setup install /etc/causeway.d <{bundle[1]}")
        if "Changed secrets/" in output and "Wrote prometheus/" in output:
            self.follow(SECTIONS["Monitor the federation"])

    def callers(self, rebuilt: str | None = None) -> list[Caller]:
        token = management_token()
        callers = []
        for dc, address in CALLERS.items():
            lookup = "/v1/health/service/web?passing" + ("&stale" if dc == rebuilt else "")
            requests = [resolve("web.service.consul"), http("GET", lookup, token)]
            if not rebuilt:
                requests += [http("PUT", f"/v1/kv/load?dc={target}", token) for target in {dc, "dc1"}]
            callers += [Caller(self.machines[address], request) for request in requests]
        if self.machines[POOL_MACHINE].agent_pid:
            callers.append(Caller(self.machines[POOL_MACHINE], resolve("web.service.consul")))
        return callers

    def certificates(self) -> dict[str, str]:
        running = [address for address, machine in self.machines.items() if machine.agent_pid]
        return {address: ssl.get_server_certificate((address, 8501), timeout=10) for address in running}

    def change(self, title: str, section: str) -> None:
        print(f"  {title}", flush=True)
        pids = {machine: machine.agent_pid for machine in self.machines.values() if machine.agent_pid}
        before = self.certificates()
        with without_failures(self.callers()):
            self.follow(section)

        assert all(machine.agent_pid in (pid, None) for machine, pid in pids.items()), "an agent was restarted"
        renewed = {"Renew certificates": ("10.1.",), "Replace the CA": ("10.",)}.get(title, ())
        for address, certificate in self.certificates().items():
            assert (certificate != before.get(address, certificate)) == address.startswith(renewed), address

        pools = ["dc2-pool-batch"] if "pools" in FILE.read_text() else []
        holders = re.findall(r'"agent (\S+) \(causeway setup\)"', run("causeway acl token list -format=json"))
        assert sorted(holders) == sorted([*listed_machines(), *pools]), holders
        if pools:
            # Only the agent itself registers its tagged addresses.
            await_text("causeway catalog nodes -datacenter=dc2 -detailed | grep batch-1", f"lan={POOL_MACHINE}")

    def replace_server(self) -> None:
        def commands(title: str) -> str:
            return re.sub(r"(?s)```diff.*?```", "", SECTIONS[title])

        edit('"10.3.0.3"', '"10.3.0.3", dc3-s4 = "10.3.0.4"')
        self.change("Add a server", commands("Add a machine").replace(" dc3-web2", ""))
        edit('dc3-s1 = "10.3.0.1", ', "")
        run("causeway leave -http-addr=https://10.3.0.1:8501 && ssh 10.3.0.1 systemctl stop causeway")
        self.change("Remove a server", commands("Evict a machine"))

    def evict(self, address: str, change: Callable[[], object]) -> None:
        """Checks that a machine loses all access through a change, although its agent keeps running."""
        machine = self.machines[address]
        tokens = re.findall(r'"([0-9a-f-]{36})"', (machine.dir / "etc/causeway.d/agent.hcl").read_text())
        keys = f"causeway keyring -local-only -list -http-addr=https://{address[:5]}0.2:8501"
        old_key = run(keys).split()[-2]
        change()

        assert tokens and old_key not in run(keys)
        assert machine.name not in run(f"causeway catalog nodes -datacenter=dc{address[3]}")
        await_text(f"cat {machine.dir}/causeway.log", "the certificate was revoked")
        refuse(f"ssh {address} curl -fsS 127.0.0.1:8500/v1/federation/serves/web", "503")
        for token in tokens:
            refuse(f"causeway acl token read -self -token={token}", "ACL not found")
        machine.switch_off()

    def lose_primary(self) -> None:
        print("  Lose the primary", flush=True)
        for name, address in listed_machines().items():
            if name.startswith("dc1-"):
                self.machines[address].switch_off()
        await_text(". ./connect.sh; causeway federation status | grep -m1 '^dc1 '", " lost ")
        assert "Skipped dc1" in run(TOKENS)
        refuse(f"causeway setup render -replace-token=Prometheus {FILE} && {TOKENS}", "causeway federation promote")
        self.follow(SECTIONS["Monitor the federation"])
        self.follow(LOST_PRIMARY)

    def rebuild(self, dc: str) -> None:
        print(f"  Rebuild {dc}", flush=True)
        with without_failures(self.callers(rebuilt=dc)):
            self.lose_servers(dc)
            self.follow(SECTIONS["Rebuild a datacenter"].replace("dc1", dc))
            await_text(f"causeway catalog nodes -datacenter={dc} -service=web", f"{dc}-web1")
        run(f"causeway kv get -datacenter={dc} saved", dc)
        assert "Tokens: 0 created, 0 deleted" in run(TOKENS)

    def rebuild_at_other_addresses(self) -> None:
        print("  Rebuild dc3 at other addresses", flush=True)
        self.lose_servers("dc3")
        edit("10.3.0.", "10.3.9.")
        self.execute("causeway setup render federation.toml")
        run(f"./install.sh && ./install.sh -restart dc3-web1 && {TOKENS}")
        await_text("causeway status || true", "dc3 was rebuilt")
        run("causeway operator accept -datacenter=dc3 empty-state", "Accepted empty-state")

    def lose_servers(self, dc: str) -> None:
        for name, address in listed_machines().items():
            if name.startswith(f"{dc}-s"):
                self.machines[address].lose_disk()
        await_text(f". ./connect.sh; causeway federation status | grep -m1 '^{dc} '", " lost ")


def check_monitoring() -> None:
    # After a restart of Prometheus, a plain `up` includes removed targets for five minutes.
    query = f"/api/v1/query?query=sum(last_over_time(up[20s]))=={len(listed_machines())}"
    until(lambda: '"value"' in get((PROMETHEUS, 9090), query).text, TIMEOUT_SECONDS, 1, "metrics of all agents")


def check_tokens(operator: Operator) -> None:
    assert "web" not in run("CONSUL_HTTP_TOKEN= causeway catalog services"), "anonymous requests can read the catalog"

    # An interrupted run has not recorded all that it created.
    Path("secrets/created.json").unlink()
    assert "Tokens: 0 created" in run(TOKENS)

    accessor = json.loads(Path("secrets/secrets.json").read_text())["metrics_token"]["accessor"]
    for revocation in (f"token delete -accessor-id={accessor}", "policy delete -name=setup-metrics"):
        run(f"causeway acl {revocation}")
        refused = attempt(TOKENS)
        assert refused.returncode and "Prometheus" in refused.stderr and "Tokens: 0 created" in refused.stdout, refused
        assert "Tokens: 1 created" in run("causeway setup tokens -recreate federation.toml")

    run("mkdir colleague && cp -a *.* secrets bundles colleague")
    operator.execute("causeway setup render -replace-token=Prometheus -replace-token=dc3-web1 federation.toml")
    refuse("causeway setup tokens -wait=10s federation.toml", "run ./install.sh dc3-web1")
    run(f"./install.sh dc3-web1 && {TOKENS}")
    refuse("colleague/install.sh dc1-web1", "the federation has revision 2-")
    refuse("colleague/install.sh -force dc1-web1", "these tokens were deleted")
    refuse("ssh 10.3.1.1 causeway setup install /etc/causeway.d <colleague/bundles/dc3-web1.tar", "has revision 2-")
    refuse("causeway setup tokens colleague/federation.toml", "the federation has revision 2-")

    run('causeway acl policy update -name=setup-discovery -rules=\'node_prefix "" { policy = "read" }\'')
    changed = attempt(TOKENS)
    assert changed.returncode and "setup-discovery" in changed.stderr, changed
    assert "Policies: 1 created" in run("causeway setup tokens -recreate federation.toml")


def check_machines(operator: Operator) -> None:
    await_text("ls machines/10.2.0.*/lib/causeway-snapshots", "consul-dc2-")
    refuse("ssh 10.1.1.2 causeway setup install /etc/causeway.d <bundles/dc1-web1.tar", "this machine is dc1-app1")

    Path("web.hcl").write_text(Path("web.hcl").read_text().replace("8580", "8581"))
    run("causeway setup render federation.toml")
    refuse("./install.sh dc1-web1", "ports.serves needs a restart")
    # The other agents must never see a restarted agent without its services.
    caller = Caller(operator.machines["10.1.1.2"], http("GET", "/v1/catalog/service/web?dc=dc1", management_token()))
    with without_failures([caller]):
        run(f"./install.sh -restart dc1-web1 dc2-web1 dc3-web1 dc2-s1 && {TOKENS}")
    await_text("curl -sS http://10.1.1.1:8581/v1/federation/serves/web", "dc1 serves web")
    refuse("curl -sS http://10.1.1.1:8581/v1/federation/serves/db", "403")


def main() -> None:
    Path(".functions").touch()
    operator = Operator()
    titles = list(SECTIONS)
    first_change = titles.index("Later changes") + 1
    for title in titles[: first_change - 1]:
        print(f"  {title}", flush=True)
        operator.follow(SECTIONS[title])
    check_tokens(operator)
    check_machines(operator)
    operator.lose_primary()
    check_monitoring()
    for dc in ("dc1", "dc2"):
        run(f"causeway kv put -datacenter={dc} saved {dc}")
        operator.follow(SECTIONS["Before production"].replace("dc1", dc))

    for title in titles[first_change:]:
        if title == "Evict a machine":
            operator.evict("10.3.1.2", partial(operator.change, title, SECTIONS[title]))
        elif title != "Rebuild a datacenter":
            operator.change(title, SECTIONS[title])
    operator.replace_server()
    operator.evict(POOL_MACHINE, partial(run, f"{EVICT_POOL} && ./install.sh && {TOKENS}"))
    operator.rebuild("dc1")
    operator.rebuild_at_other_addresses()
    check_monitoring()
    operator.rebuild("dc2")


if __name__ == "__main__":
    try:
        main()
    except Exception:
        subprocess.run("tail -n 5 machines/*/*.log", shell=True)
        raise
