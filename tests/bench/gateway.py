#!/usr/bin/env python3
"""Measures requests from one datacenter to another, alternately direct and through a gateway.

    tests/bench/gateway.py --system tests/bench/gateway.py:Gatewayed --only gateway

dc1 sends the requests. dc2 is reached directly, dc3 is identical but behind a gateway. Takes the options of the harness.
"""


from harness import peers
from harness.clients import get, put
from harness.cluster import Cluster, until
from harness.load import wrk
from harness.machine import spawn
from harness.settings import sized
from harness.systems import Candidate

DIRECT, BEHIND = "dc2", "dc3"
ROUNDS = sized(3, 1)


def gateway_address(node):
    """Returns the address of the gateway in the datacenter of a server."""
    return node.ip.rpartition(".")[0] + ".201"


class Gatewayed(Candidate):
    """Causeway with dc3 behind a gateway."""

    name = "gatewayed"

    def config(self, node, peers, remotes):
        config = super().config(node, peers, [remote for remote in remotes if remote.dc != BEHIND])
        if node.dc == BEHIND and node.server:
            config["federation"] = {"gateways": [gateway_address(node)]}
        return config


def gateway(f):
    """Reads small and large values of another datacenter, directly and through a gateway. Stops the federation."""
    f.cluster.stop()
    cluster = f.cluster = Cluster(f.system, f.root / "gateway", f.net, ("dc1", DIRECT, BEHIND), servers=1)
    behind = cluster.servers(BEHIND)
    servers = [f"-server={node.name}={node.ip}" for node in behind]
    argv = [f.system.binary, "gateway", f"-bind={gateway_address(behind[0])}:8302", f"-datacenter={BEHIND}", *servers]
    process = spawn(argv, f.root / "gateway.log")
    try:
        for node in cluster.nodes:
            if node.server:
                cluster.start(node)
        for dc in ("dc1", DIRECT, BEHIND):
            cluster.await_converged(dc)
        cluster.await_federated()
        for dc in (DIRECT, BEHIND):
            leader = cluster.leader(dc).http
            for name, size in (("small", 256), ("large", 128 * 1024)):
                until(lambda: put(leader, f"/v1/kv/bench/{name}", b"x" * size).ok, 30, what=f"a value in {dc}")
        leader = cluster.leader("dc1").http
        for turn in range(ROUNDS):
            for dc in (DIRECT, BEHIND):
                for name, clients in (("small", 1), ("small", 64), ("large", 8)):
                    path = f"/v1/kv/bench/{name}?raw&dc={dc}"
                    until(lambda: get(leader, path).ok, 30, what=path)
                    f.load(f"gateway.{name}.c{clients}.{dc}.{turn}", wrk, leader, path, clients)
    finally:
        cluster.stop()
        process.kill()
        process.wait()


peers.SCENARIOS[gateway.__name__] = gateway
peers.EXTRA.add(gateway.__name__)

if __name__ == "__main__":
    peers.main()
