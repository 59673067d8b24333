"""Runs the commands of each version against its own agents, and compares their exit codes and their JSON.

Of the JSON, the names and the types of the fields are compared. The last commands run after the loss of dc2, so
no other case can follow them.
"""

import json
import os
import shlex
import subprocess
from functools import partial

from harness.cluster import until

from .federation import TIMEOUT, Federation, Json
from .outcome import UUID, Case, Outcome
from .stores import AGENT

NAME = "commands"

# Each runs with and without -format=json.
WITH_JSON = """
version
info
members
members -status=failed
catalog datacenters
catalog nodes -service=shop
catalog nodes -service=absent
catalog services -node=shop-dc1
operator raft list-peers
operator autopilot state
kv get command
kv get absent
kv get -recurse command
kv get -keys command
acl token read -self
acl token list
acl policy list
acl policy read -name=fixture
acl policy read -name=absent
acl role list
acl auth-method list
acl binding-rule list
acl templated-policy list
connect ca status
federation status
federation timeline
federation diagnose
federation ready dc2
federation drain
federation drain -dry-run -services=shop dc2
federation drain -dry-run -services=batch dc2
federation drain -dry-run dc1
federation return dc2
failover status -service=shop
failover status -errors
failover explain -service=shop
failover explain -service=shop -lose=dc2
failover explain -service=batch -lose=dc2
failover explain -lose=nowhere
snapshot inspect backup.snap
snapshot inspect absent.snap
topology show two-dc
"""
BEFORE = """
kv put command one
kv put -cas -modify-index=1 command two
kv put -datacenter=dc2 command one
kv put -datacenter=nowhere command one
snapshot save backup.snap
services register -name=command -port=80
services deregister -id=command
services deregister -id=absent
intention check web db
config list -kind=service-resolver
config read -kind=service-resolver -name=absent
event -name=command
maint
lock command true
failover return shop
federation remove dc2
validate absent.json
no-such-command
"""
AFTER_LOSS = """
federation status
federation ready dc1
failover status -service=shop
failover status -service=batch
failover explain -service=shop
failover explain -service=batch
kv get -datacenter=dc2 command
"""


def prepare(federation: Federation) -> None:
    """`shop` runs in both datacenters and fails over to dc1. `batch` only runs in dc2."""
    for dc, service in [("dc1", "shop"), ("dc2", "shop"), ("dc2", "batch")]:
        registration = {"Node": f"{service}-{dc}", "Address": "192.0.2.1", "Service": {"Service": service}}
        federation.require(f"{dc}-s1", "PUT", "/v1/catalog/register", registration)
    resolver = {"Kind": "service-resolver", "Name": "shop", "Failover": {"*": {"Datacenters": ["dc1", "dc2"]}}}
    federation.require(AGENT, "PUT", "/v1/config", resolver)
    federation.await_success("dc2-s1", "/v1/config/service-resolver/shop")
    federation.await_success("dc1-s1", "/v1/catalog/service/batch?dc=dc2&stale", b"batch-dc2")


def cases() -> list[Case]:
    def case(name: str, line: str) -> Case:
        return Case(f"{NAME}, {name}", partial(_run, line), has_consul=False)

    def in_both_formats(lines: str) -> list[str]:
        return [variant for line in lines.strip().splitlines() for variant in (line, _with_json(line))]

    return [
        *(case(line, line) for line in [*BEFORE.strip().splitlines(), *in_both_formats(WITH_JSON)]),
        Case(f"{NAME}, the loss of dc2", _lose_dc2, has_consul=False),
        *(case(f"after the loss, {line}", line) for line in in_both_formats(AFTER_LOSS)),
    ]


def _with_json(line: str) -> str:
    """Inserts the flag before the first other flag, or else before the argument."""
    words = line.split()
    is_argument = (
        word.startswith("-") or word.startswith(("command", "absent", "backup", "dc", "two")) for word in words
    )
    position = next((number for number, found in enumerate(is_argument) if found), len(words))
    return " ".join([*words[:position], "-format=json", *words[position:]])


def _run(line: str, federation: Federation) -> Outcome:
    host, port = federation.node(AGENT).http
    result = subprocess.run(
        [federation.binary, *shlex.split(line)],
        cwd=federation.directory,
        env=os.environ | {"CONSUL_HTTP_ADDR": f"{host}:{port}"},
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
        check=False,
    )
    if "flag provided but not defined" in result.stderr or "has no subcommand" in result.stderr:
        return Outcome("unknown", None, error=result.stderr[:160])
    answer = _shape(json.loads(result.stdout)) if "-format=json" in line and result.stdout else None
    return Outcome(f"exit {result.returncode}", answer, error=" ".join(result.stderr[:160].split()))


def _shape(value: Json) -> Json:
    """Replaces values by their types, and a list by one object with the fields of all its items."""
    if isinstance(value, dict):
        return {UUID.sub("<uuid>", name): _shape(item) for name, item in value.items() if item is not None}
    if isinstance(value, list):
        items = [_shape(item) for item in value]
        fields = {name: field for item in items if isinstance(item, dict) for name, field in item.items()}
        return {"[]": fields or items[0]} if items else {}
    return "number" if type(value) in (int, float) else type(value).__name__


def _lose_dc2(federation: Federation) -> Outcome:
    federation.cluster.kill(*(node for node in federation.cluster.nodes if node.dc == "dc2"))

    def is_lost() -> bool:
        status = federation.require(AGENT, "GET", "/v1/federation/status").json()
        return any(dc["Health"] == "lost" for dc in status["Datacenters"])

    until(is_lost, TIMEOUT, 0.1, f"the loss of dc2 in {federation.name}")
    return Outcome(200, None)
