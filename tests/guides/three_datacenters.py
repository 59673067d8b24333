"""Follows docs/start/three-datacenters.md as root. follow.py starts this script in namespaces of its own.

Each command must succeed at once; only the application's request is repeated until the lookups have moved. During
each later change, callers in all datacenters look up `web` and write keys, and no request may fail. During a rebuild,
they only look up `web`. The script also runs the changes that the page describes in words.
"""

import json
import re
import ssl
import subprocess
import tomllib
from pathlib import Path

from follow import DOCS, SHELL, blocks, matches
from machine_load import Caller, http, resolve, without_failures
from machines import Network

from harness.clients import get
from harness.cluster import until

PAGE = (DOCS / "start/three-datacenters.md").read_text(encoding="utf-8")
SECTIONS = dict(re.findall(r"(?ms)^###? (.*?)\n(.*?)(?=^##|\Z)", PAGE))
FILE = Path("federation.toml")
PROMETHEUS, POOL_MACHINE = "10.0.0.2", "10.2.2.1"
CALLERS = {"dc1": "10.1.1.1", "dc2": "10.2.1.1", "dc3": "10.3.1.1"}
TOKENS = "causeway setup tokens federation.toml"
TIMEOUT_SECONDS = 180


def attempt(command: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["bash", "-c", SHELL + command], capture_output=True, text=True, timeout=TIMEOUT_SECONDS)


def run(command: str, expected: str = "") -> str:
    result = attempt(command)
    assert result.returncode == 0 and matches(result.stdout, expected), f"$ {command}\n{result.stdout}{result.stderr}"
    return result.stdout


def await_text(command: str, text: str) -> None:
    until(lambda: text in attempt(command).stdout, TIMEOUT_SECONDS, 1, f"{text} from {command}")


def edit(old: str, new: str) -> None:
    text = FILE.read_text()
    assert old in text, f"{FILE} does not contain {old}"
    FILE.write_text(text.replace(old, new) if old else text + new)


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
        if "curl -sS" in command:
            return await_text(command, expected)
        for name, address in listed_machines().items():
            self.network.add(name, address)

        output = run(command, expected)
        if (bundle := re.search(r"Unpack (\S+)", output)) and self.machines[POOL_MACHINE].agent_pid:
            # Without a reload, an agent reads its certificates every three seconds.
            run(f"ssh {POOL_MACHINE} tar -xC /etc/causeway.d <{bundle[1]} && sleep 4")
        if "Changed secrets/" in output and "Wrote prometheus/" in output:
            self.follow(SECTIONS["Monitor the federation"])

    def callers(self, rebuilt: str | None = None) -> list[Caller]:
        token = Path("secrets/management.token").read_text().strip()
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
        holders = re.findall(r'"agent (\S+)"', run("causeway acl token list -format=json"))
        assert sorted(holders) == sorted([*listed_machines(), *pools]), holders
        if pools:
            # Only the agent itself registers its tagged addresses.
            await_text("causeway catalog nodes -datacenter=dc2 -detailed | grep batch-1", f"lan={POOL_MACHINE}")

    def replace_server(self) -> None:
        def commands(title: str) -> str:
            return re.sub(r"(?s)```diff.*?```", "", SECTIONS[title])

        edit('"10.3.0.3"', '"10.3.0.3", dc3-s4 = "10.3.0.4"')
        self.change("Add a server", commands("Add a machine").replace(" dc2-web2", ""))
        edit('dc3-s1 = "10.3.0.1", ', "")
        self.change("Remove a server", commands("Remove a machine").replace("10.2.1.2", "10.3.0.1"))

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
        run(f"./install.sh && ssh {CALLERS['dc3']} systemctl restart causeway && {TOKENS}")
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

    operator.execute("causeway setup render -replace-token=Prometheus -replace-token=dc3-app1 federation.toml")
    outdated = attempt("causeway setup tokens -wait=10s federation.toml")
    assert "Tokens: 2 created, 2 deleted" in outdated.stdout, outdated
    assert outdated.returncode and "run ./install.sh dc3-app1" in outdated.stderr, outdated
    run(f"./install.sh dc3-app1 && {TOKENS}")

    run('causeway acl policy update -name=setup-discovery -rules=\'node_prefix "" { policy = "read" }\'')
    changed = attempt(TOKENS)
    assert changed.returncode and "setup-discovery" in changed.stderr, changed
    assert "Policies: 1 created" in run("causeway setup tokens -recreate federation.toml")


def main() -> None:
    operator = Operator()
    titles = list(SECTIONS)
    first_change = titles.index("Later changes") + 1
    for title in titles[: first_change - 1]:
        print(f"  {title}", flush=True)
        operator.follow(SECTIONS[title])
    check_tokens(operator)
    check_monitoring()
    for dc in ("dc1", "dc2"):
        run(f"causeway kv put -datacenter={dc} saved {dc}")
        operator.follow(SECTIONS["Before production"].replace("dc1", dc))

    for title in titles[first_change:]:
        if title != "Rebuild a datacenter":
            operator.change(title, SECTIONS[title])
    operator.replace_server()
    operator.rebuild("dc2")
    operator.rebuild_at_other_addresses()
    check_monitoring()
    operator.rebuild("dc1")


if __name__ == "__main__":
    try:
        main()
    except Exception:
        subprocess.run("tail -n 5 machines/*/*.log", shell=True)
        raise
