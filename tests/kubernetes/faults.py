"""Breaks one of Causeway's own parts in a cluster, and repairs it at the end of the `with` block."""

import contextlib
import os
import re
import signal
import time
from collections.abc import Iterator

from clusters import DC1, Cluster, process_with
from commands import shell, wait_for


@contextlib.contextmanager
def stopped(cluster: Cluster, workload: str, replicas: int) -> Iterator[None]:
    component = workload.split("-")[-1]
    cluster.kubectl(f"-n causeway scale {workload} --replicas=0")
    try:
        cluster.kubectl(f"-n causeway wait --for=delete --timeout=60s pods -l app.kubernetes.io/component={component}")
        yield
    finally:
        cluster.kubectl(f"-n causeway scale {workload} --replicas={replicas}")
        cluster.kubectl(f"-n causeway rollout status {workload}")


def servers(cluster: Cluster) -> contextlib.AbstractContextManager[None]:
    return stopped(cluster, "statefulset/causeway-server", 3)


def gateways(cluster: Cluster) -> contextlib.AbstractContextManager[None]:
    return stopped(cluster, "deployment/causeway-gateway", 2)


def controllers(cluster: Cluster) -> contextlib.AbstractContextManager[None]:
    return stopped(cluster, "deployment/causeway-controller", 2)


@contextlib.contextmanager
def leading_controller(cluster: Cluster) -> Iterator[None]:
    leader = process_with(cluster.leader())
    os.kill(leader, signal.SIGSTOP)
    try:
        yield
    finally:
        # The kubelet may have been faster.
        with contextlib.suppress(ProcessLookupError):
            os.kill(leader, signal.SIGKILL)


@contextlib.contextmanager
def watches(cluster: Cluster) -> Iterator[None]:
    """Silently drops the packets of the leader's connections to the API server, except for those of its Lease."""
    node, address = f"ip netns exec {cluster.name}", cluster.leader_address()

    def packets_by_port() -> dict[str, int]:
        sockets = shell(f"{node} ss -tniHO state established sport = :6443")
        found = re.findall(rf"{re.escape(address)}\]?:(\d+) .* data_segs_in:(\d+)", sockets)
        return {port: int(packets) for port, packets in found}

    # The Lease is renewed more often than a watch is repeated.
    before = packets_by_port()
    time.sleep(6)
    ports = sorted((packets - before.get(port, 0), port) for port, packets in packets_by_port().items())[:-1]
    assert len(ports) >= 3, ports
    rules = [f"INPUT -p tcp -s {address} --sport {port} -j DROP" for _, port in ports]
    rules += [f"OUTPUT -p tcp -d {address} --dport {port} -j DROP" for _, port in ports]
    shell("; ".join(f"{node} iptables -I {rule}" for rule in rules))
    try:
        yield
    finally:
        shell("; ".join(f"{node} iptables -D {rule}" for rule in rules))


@contextlib.contextmanager
def token(cluster: Cluster) -> Iterator[None]:
    name = f"kubernetes-{cluster.name}-controller"
    deleted = next(found for found in DC1.causeway("/v1/acl/tokens") if found["Description"].startswith(name))
    shell(f"causeway acl token delete -accessor-id={deleted['AccessorID']}")
    try:
        yield
    finally:
        fields = {field: deleted[field] for field in ("SecretID", "Description", "Policies")}
        DC1.causeway("/v1/acl/token", fields)


@contextlib.contextmanager
def quota(cluster: Cluster) -> Iterator[None]:
    """Deletes `web-local`, and forbids new Services."""
    cluster.kubectl("create quota services --hard=services=1")
    try:
        wait_for("the quota", lambda: cluster.kubectl("get quota services -o jsonpath={.status.used}"))
        cluster.kubectl("delete service web-local")
        yield
    finally:
        cluster.kubectl("delete quota services")
