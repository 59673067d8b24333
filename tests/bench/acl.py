#!/usr/bin/env python3
"""Measures the cost of ACLs: key/value reads with a token that may read only some keys, alternately in dc1, which has no
ACLs, and in dc2, which enforces them.

    tests/bench/acl.py --only acl_reads \\
        --system tests/bench/acl.py:ConsulWithAcls --system tests/bench/acl.py:CandidateWithAcls

Takes the options of the harness. ROUNDS sets the number of rounds (5); the results are their medians.
"""

import json
import os
import re
import subprocess
import tempfile
from http.client import HTTPConnection
from pathlib import Path

from harness import peers
from harness.clients import get, put
from harness.cluster import Cluster, until
from harness.load import wrk
from harness.results import medians
from harness.settings import PROGRAMS
from harness.systems import Candidate, Consul

ROUNDS = int(os.environ.get("ROUNDS", "5"))
RULES = 'key_prefix "" { policy = "deny" } key_prefix "bench/" { policy = "read" }'


class ConsulWithAcls(Consul):
    """Consul with ACLs in dc2. Requests without a token are permitted, because the harness sends them."""

    def config(self, node, peers, remotes):
        acl = {"enabled": node.dc == "dc2", "default_policy": "allow"}
        return super().config(node, peers, remotes) | {"acl": acl}


class CandidateWithAcls(ConsulWithAcls):
    """Causeway with the same configuration."""

    name = Candidate.name
    binary = Candidate.binary


def create_token(leader):
    """Returns the secret of a token that may read keys below bench/ and no others."""

    def create(path, body):
        reply = put(leader, path, json.dumps(body).encode())
        return reply.json() if reply.ok else None

    # Consul rejects this for some seconds after the election.
    management = until(lambda: create("/v1/acl/bootstrap", {}), 60, 0.5, "the first token")["SecretID"]
    assert create(f"/v1/acl/policy?token={management}", {"Name": "bench", "Rules": RULES})
    secret = create(f"/v1/acl/token?token={management}", {"Policies": [{"Name": "bench"}]})["SecretID"]
    assert get(leader, f"/v1/kv/other?token={secret}").status == 403
    return secret


def acl_reads(f):
    """Reads a key at the leader and at the client agent of both datacenters."""
    datacenters = {"without_acls": "dc1", "with_acls": "dc2"}
    path = f"/v1/kv/bench/read?token={create_token(f.cluster.leader('dc2').http)}"
    for role, agent in (("leader", f.cluster.leader), ("client", f.cluster.client)):
        loads = {f"acl_reads.{role}.{acls}.c64": agent(dc).http for acls, dc in datacenters.items()}
        for dc, addr in zip(datacenters.values(), loads.values()):
            f.need_key(dc)
            f.expect(addr, path)
        rounds = []
        for _ in range(ROUNDS):
            for name, addr in loads.items():
                f.load(name, wrk, addr, path, 64)
            rounds.append({"metrics": dict(f.results.metrics)})
        f.results.metrics |= medians(rounds)
    if isinstance(f.cluster.system, CandidateWithAcls):
        f.results.add("acl_reads.token_check", token_check(), "% of the instructions")


class Counted(CandidateWithAcls):
    """Servers whose instructions valgrind counts. CPU times would differ more between two runs than the token check
    takes."""

    def command(self, node, peers, remotes):
        output = f"--callgrind-out-file={node.dir}/callgrind"
        return [PROGRAMS / "valgrind", "--tool=callgrind", output, *super().command(node, peers, [])]


def token_check():
    """Returns the share of a read's instructions that the token check takes: compares two servers that differ only in
    their ACLs."""
    with tempfile.TemporaryDirectory() as root:
        cluster = Cluster(Counted(), Path(root), net="127.3", servers=1)
        try:
            without, enforced = (cluster.servers(dc)[0] for dc in ("dc1", "dc2"))
            cluster.start(without, enforced)
            path = f"/v1/kv/bench/read?token={create_token(cluster.leader('dc2').http)}"
            for server in (without, enforced):
                until(lambda: put(server.http, "/v1/kv/bench/read", b"x" * 100).ok, 60, 0.5, "the first write")
            return 100 * (1 - instructions(without, path) / instructions(enforced, path))
        finally:
            cluster.stop()


def instructions(server, path):
    """Returns the instructions of a read, without those that the server executes anyway."""

    connection = HTTPConnection(*server.http)

    def count(reads):
        subprocess.run([PROGRAMS / "callgrind_control", "--zero", str(server.pid)], check=True, capture_output=True)
        for _ in range(reads):
            connection.request("GET", path)
            response = connection.getresponse()
            assert response.read() and response.status == 200
        subprocess.run([PROGRAMS / "callgrind_control", "--dump", str(server.pid)], check=True, capture_output=True)
        latest = max(server.dir.glob("callgrind.*"), key=lambda file: file.stat().st_mtime_ns)
        return int(re.search(r"^totals: (\d+)", latest.read_text(), re.M)[1])

    few, many = 200, 1200
    return (count(many) - count(few)) / (many - few)


peers.SCENARIOS["acl_reads"] = acl_reads
peers.EXTRA.add("acl_reads")

if __name__ == "__main__":
    peers.main()
