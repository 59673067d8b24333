#!/usr/bin/env python3
"""Applies failover policies with OpenTofu and the provider for Consul, among them that of docs/failover/policies.md.

    tests/clients/opentofu.py BINARY

The provider drops the fields that Consul does not have, so the options are in `Meta`. They must take effect, and a
second run must find no difference.

Needs `tests/tools/install.sh clients`. Runs in a network namespace of its own, and takes half a minute.
"""

import contextlib
import json
import re
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from harness.clients import get, put
from harness.cluster import until
from harness.network import Namespace
from harness.programs import run_agent
from harness.settings import ROOT
from harness.systems import Node

PAGE = ROOT / "docs/failover/policies.md"
# conda-forge's packages of OpenTofu and of the provider.
OPENTOFU = ROOT / "target/tools/opentofu"
TIMEOUT_SECONDS = 60
SERVER_CONFIG = 'primary_datacenter = "dc1", failover { datacenters = ["dc1", "dc2"] }'
# Longer than the hold-down time on the page.
STAY_SECONDS = 8

# What the page describes without an example.
OTHER_POLICIES = """
resource "consul_config_entry" "weights" {
  kind = "service-resolver"
  name = "weights"
  config_json = jsonencode({
    Failover = { "*" = { Datacenters = ["dc1", "dc2"] } }
    Meta     = { causeway-failover-weights = jsonencode({ dc1 = 50, dc2 = 50 }) }
  })
}

resource "consul_config_entry" "exempt" {
  kind        = "service-resolver"
  name        = "exempt"
  config_json = jsonencode({ Meta = { causeway-failover-datacenters = "[]" } })
}

resource "consul_config_entry_service_resolver" "typed" {
  name            = "typed"
  connect_timeout = "0s"
  request_timeout = "0s"
  meta            = { causeway-failover-min-healthy = 3, causeway-failover-hold-down = "1m", owner = "shop" }
  failover {
    subset_name = "*"
    datacenters = ["dc1", "dc2"]
  }
}
"""


def tofu(work: Path, *arguments: str, status: int = 0) -> str:
    command = [str(OPENTOFU / "bin/tofu"), *arguments, "-no-color", "-input=false"]
    env = {"HOME": str(work), "CONSUL_HTTP_ADDR": "127.0.0.1:8500"}
    result = subprocess.run(command, cwd=work, env=env, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
    output = result.stdout + result.stderr
    assert result.returncode == status, f"tofu {' '.join(arguments)} exited with {result.returncode}:\n{output}"
    return output


def register(server: Node, service: str, *statuses: str) -> None:
    """Registers one instance for each status of a check."""
    for number, status in enumerate(statuses):
        instance = {
            "Node": f"{service}-{number}",
            "Address": server.ip,
            "Service": {"Service": service, "Port": 9000 + number},
            "Check": {"Name": service, "ServiceID": service, "Status": status},
        }
        reply = put(server.http, "/v1/catalog/register", json.dumps(instance).encode())
        assert reply.ok, reply.text


def answering(server: Node, service: str) -> set[str]:
    """Returns the datacenters of the instances that a lookup returns."""
    return {row["Node"]["Datacenter"] for row in get(server.http, f"/v1/health/service/{service}?passing").json()}


def await_answering(server: Node, service: str, *dcs: str) -> None:
    until(lambda: answering(server, service) == set(dcs), TIMEOUT_SECONDS, 0.2, f"instances of {service} in {dcs}")


def check_options(binary: Path, local: Node, remote: Node) -> None:
    for service in "db", "weights", "exempt", "typed":
        for server in local, remote:
            register(server, service, "passing", "passing", "passing")
    await_answering(local, "weights", "dc1", "dc2")

    # Under the default policy, typed would stay in dc1, db would be divided, and exempt would fail over.
    register(local, "typed", "critical")
    register(local, "db", "critical", "critical")
    register(local, "exempt", "critical", "critical", "critical")
    await_answering(local, "typed", "dc2")
    assert answering(local, "db") == {"dc1"}, "MinHealthy has no effect"
    assert not answering(local, "exempt"), "an empty list does not turn the failover off"

    register(local, "db", "critical", "critical", "critical")
    await_answering(local, "db", "dc2")
    # Lookups move at once. The leader logs the move when it has stored the failure.
    until(lambda: "db are answered by db in dc2" in local.log.read_text(), TIMEOUT_SECONDS, 0.05, "the stored failure")
    register(local, "db", "passing", "passing", "passing")
    time.sleep(STAY_SECONDS)
    assert answering(local, "db") == {"dc2"}, "the database has returned by itself"
    subprocess.run([binary, "failover", "return", f"-http-addr={local.ip}:8500", "db"], check=True, capture_output=True)
    await_answering(local, "db", "dc1")


def run(binary: Path, work: Path, stack: contextlib.ExitStack) -> None:
    local, remote = (Node(f"server{n}", f"dc{n}", f"127.0.0.{n}", True, work / f"dc{n}") for n in (1, 2))
    for server in local, remote:
        flags = ["-bootstrap-expect=1", f"-retry-join-wan={local.ip}", f"-hcl={SERVER_CONFIG}"]
        stack.enter_context(run_agent(binary, server, *flags))
    until(lambda: all(put(local.http, f"/v1/kv/ready?dc=dc{n}").ok for n in (1, 2)), TIMEOUT_SECONDS, 0.2, "leaders")

    (policy,) = re.findall(r"(?ms)^```terraform\n(.*?)^```", PAGE.read_text())
    (work / "db.tf").write_text(policy)
    (work / "others.tf").write_text(OTHER_POLICIES)
    # The package files the provider under the name of Terraform's registry.
    shutil.copytree(OPENTOFU / "plugins/registry.terraform.io", work / "mirror/registry.opentofu.org")
    tofu(work, "init", f"-plugin-dir={work}/mirror")
    tofu(work, "apply", "-auto-approve")
    second = tofu(work, "apply", "-auto-approve")
    assert "No changes." in second, f"the second run found a difference:\n{second}"
    print("OpenTofu: applies the policies, and finds no difference in a second run")

    check_options(binary, local, remote)
    print("OpenTofu: the options in Meta take effect")

    for right, wrong in ("causeway-failover-return ", "causeway-failover-retrun "), ('"manual"', '"by hand"'):
        (work / "db.tf").write_text(policy.replace(right, wrong))
        output = tofu(work, "apply", "-auto-approve", status=1)
        assert "Unexpected response code: 400" in " ".join(output.split()), output
    (work / "db.tf").write_text(policy)
    tofu(work, "plan", "-detailed-exitcode")
    tofu(work, "destroy", "-auto-approve")
    assert get(local.http, "/v1/config/service-resolver").json() == []
    print("OpenTofu: reports a wrong option, and deletes the policies")


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    Namespace()
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        try:
            run(Path(sys.argv[1]).resolve(), Path(directory), stack)
        except Exception:
            for log in sorted(Path(directory).glob("*/log")):
                print(f"--- {log}:", *log.read_text().splitlines()[-10:], sep="\n", file=sys.stderr)
            raise


if __name__ == "__main__":
    main()
