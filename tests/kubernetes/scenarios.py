#!/usr/bin/env python3
"""Follows docs/start/kubernetes.md under load, and injects faults: make kubernetes [SCENARIOS="NAME..."]

run.sh starts this in its namespaces. Each scenario returns what it has measured. Those between `install` and `scale`
begin and end with a healthy production setup.
"""

import contextlib
import functools
import json
import os
import re
import signal
import sys
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import outages
import platforms
from clusters import (
    DC1,
    DC2,
    PLAIN_ADDRESS,
    Cluster,
    process_with,
    settle,
    start_plain_datacenter,
    wait_until_drainable,
)
from commands import HERE, blocks, follow, shell, wait_for
from traffic import Traffic, fetch

SERVICES = 2000
# The status of a member in the HTTP API.
ALIVE = 1
# Longer than the controller's comparison with the catalog, and than its blocking queries.
IDLE_SECONDS = 35


def main() -> None:
    names = [name for name in sys.argv[1:] if name != "--check-names"]
    known = {scenario.__name__.replace("_", "-"): scenario for scenario in SCENARIOS}
    if unknown := set(names) - set(known):
        sys.exit(f"unknown scenario {', '.join(unknown)}: choose from {', '.join(known)}")
    if "--check-names" in sys.argv:
        return
    if not (DC1.directory / "ready").exists():
        sys.exit(__doc__)
    follow("Before you begin")
    selected = set(names or known)
    if selected - {"chart", "zones", "gitops", "quick-start"} and not Path("dc3.json").exists():
        selected.add("install")
    failed = []
    for name in filter(selected.__contains__, known):
        began = time.monotonic()
        try:
            result = known[name]()
        except (AssertionError, OSError):
            if name == "install":
                raise
            failed.append(name)
            result = f"FAILED\n{traceback.format_exc()}"
        print(f"{name:16} {time.monotonic() - began:4.0f} s  {result}", flush=True)
    if failed:
        sys.exit(f"failed: {', '.join(failed)}; the logs are in reports/kubernetes-logs.tar")


def knows_all_servers(cluster: Cluster) -> bool:
    """Returns whether all seven servers are alive in the WAN pool of the server that answers."""
    return [member["Status"] for member in cluster.causeway("/v1/agent/members?wan=1")] == [ALIVE] * 7


def chart() -> str:
    template = "helm template causeway causeway-*.tgz -f values.yaml -f dc1.yaml --set tls.sharedSecret=name"
    mistakes = {
        "datacenter=": "set datacenter",
        "tls.sharedSecret=": "set tls.sharedSecret",
        "server.replicas=4": "replicas",
        "controller.allowedNetworks={10.0.0.1}": "allowedNetworks",
        "gateway.adresses=x": "adresses",
    }
    for value, text in mistakes.items():
        assert text in shell(f"{template} --set '{value}'", status=1)
    rendered = shell(f"{template} --set monitoring.enabled=true,server.replicas=5 -s templates/monitoring.yaml")
    assert "CausewayDatacenterLost" in rendered
    Path("rules.yml").write_text(rendered[rendered.index("groups:") :])
    shell(f"cp {HERE}/alerts.yml . && promtool test rules alerts.yml")
    return "wrong values are rejected, and the alerts fire"


def zones() -> str:
    DC1.kubectl("create namespace zones")
    DC1.kubectl("-n zones create secret generic secret --from-literal=secret=$(causeway keygen)")
    values = "datacenter=dc1,tls.sharedSecret=secret,server.sites=true,controller.replicas=1"
    shell(f"helm -n zones install zones causeway-*.tgz -f values.yaml --set {values}")
    path = "/api/v1/namespaces/zones/pods"

    def servers(fields: str) -> list[str]:
        pods = DC1.api(f"{path}?labelSelector=app.kubernetes.io/component=server&fieldSelector={fields}")
        return [pod["metadata"]["name"] for pod in pods["items"]]

    # The scheduler only places one server. For the others, the test moves the only node to another zone.
    for zone in 2, 3:
        wait_for("a server", lambda: servers("status.phase=Running") == servers("spec.nodeName=dc1") != [])
        name = servers("spec.nodeName=")[0]
        DC1.kubectl(f"label --overwrite node dc1 topology.kubernetes.io/zone=zone-{zone}")
        DC1.api(f"{path}/{name}/binding", {"metadata": {"name": name}, "target": {"name": "dc1"}})
    peers = f"causeway operator raft list-peers -http-addr={DC1.cluster_ip('zones', 'zones')}:8500"
    wait_for("three sites", lambda: len(set(re.findall(r"zone-\d", shell(peers)))) == 3)
    shell("helm -n zones uninstall zones --no-hooks")
    return "each server has its zone as its site"


def quick_start() -> str:
    follow("Install for a first try")
    for cluster in DC1, DC2:
        cluster.deploy("replicas=2")
        ordinary = {"selector": {"app": "web"}, "ports": [{"name": "http", "port": 80, "targetPort": 8080}]}
        manifest = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}, "spec": ordinary}
        cluster.kubectl(f"apply -f - <<<'{json.dumps(manifest)}'")
    follow("Check the federation")
    assert "Causeway" in fetch("http://localhost:8500/ui/")
    wait_for("the Service", lambda: fetch(DC2.url()))
    with Traffic(DC2.url()) as traffic:
        follow("Let a Service fail over")
        wait_until_drainable()
        traffic.wait_until_only("dc2")
        assert set(traffic.answers()) == {"dc2"}, traffic.answers()
        shell("causeway federation drain -now -expires=1h dc2")
        traffic.wait_until_only("dc1")
        os.kill(process_with("port-forward"), signal.SIGTERM)
        follow("Uninstall")
        traffic.wait_until_only("dc2")
    assert not DC2.imported()
    assert DC2.kubectl("get services -o name").split() == ["service/kubernetes", "service/web"]
    return f"annotation of a running Service, uninstallation during a drain: {traffic.expect_no_failure()}"


def install() -> str:
    follow("Install for production")
    start_plain_datacenter()
    for cluster in DC1, DC2:
        cluster.deploy("service=true")
        cluster.create_service("plain", {}, app="web")
    for heading in "Check the federation", "Let a Service fail over", "Choose a policy":
        follow(heading)
    for cluster in DC1, DC2:
        wait_for("one WAN pool", functools.partial(knows_all_servers, cluster))
    assert "Warning" not in DC1.kubectl("label namespace causeway pod-security.kubernetes.io/enforce=restricted")
    token = DC1.kubectl("-n causeway get secret causeway-credentials -o jsonpath={.data.metrics} | base64 -d")
    assert "causeway_wan_health" in fetch(f"http://localhost:8500/v1/agent/metrics?format=prometheus&token={token}")
    # The forwarded port would not survive the restarts of its pod.
    shell(
        f"export CONSUL_HTTP_ADDR={DC1.servers[0]} CONSUL_CACERT=consul-agent-ca.pem CONSUL_TLS_SERVER_NAME=localhost"
    )
    block = dict(blocks("Resolve .consul names"))["text"].replace("CLUSTER_IP", follow("Resolve .consul names"))
    with (DC1.directory / "Corefile").open("a") as file:
        file.write(block.replace("{", f"{{\n  bind {DC1.address}"))
    wait_for("DNS", lambda: PLAIN_ADDRESS in DC1.kubectl("exec deploy/web -- nslookup -type=a web.service.dc3.consul"))
    settle()
    wait_for("the path checks", lambda: not re.search(r"Not checked.*dc1", shell("causeway federation ready dc2")))
    assert DC1.kubectl("exec deploy/web -- wget -qO- http://web/") == "dc1"
    return "three datacenters with a CA and ACLs"


def failover() -> str:
    with Traffic(DC1.url()) as traffic:
        traffic.wait_until_only("dc1")
        unready_at = DC1.fail_pods()
        # If two pods change at once, Kubernetes may find its own cache outdated, and retry after one second.
        published_at = wait_for("the endpoints", lambda: DC1.ready_endpoints() == 0, interval=0.05)
        passing = "/v1/health/service/web?passing&no-failover"
        export = wait_for("the export", lambda: not DC1.causeway(passing), interval=0.05) - published_at
        traffic.wait_until_only("dc2")
        assert fetch(DC1.url("shop", 90)) == "dc2"
        cut_at = time.monotonic()
        shell("ip link set dc2 down")
        traffic.wait_until_only("dc3")
    shell("ip link set dc2 up")
    first, second = traffic.first_answer("dc2") - unready_at, traffic.first_answer("dc3") - cut_at
    result = (
        f"endpoints after {published_at - unready_at:.2f} s, exported {export:.2f} s later, "
        f"dc2 answers after {first:.2f} s; cut off: dc3 after {second:.2f} s"
    )
    DC1.expect_event("web", "FailedOver", "dc3")
    wait_for("the link", DC2.pods)
    settle()
    DC1.expect_event("web", "Returned", "no longer")
    assert export <= 1 and first <= 2 and second <= 5, result
    return result


def drain() -> str:
    wait_until_drainable()
    urls = DC2.url(), DC2.url("shop"), DC2.url("shop", 90)
    with Traffic(*urls) as traffic:
        follow("Drain a cluster")
        traffic.wait_until_only("dc1")
        with Traffic(*urls) as drained:
            for cluster in DC2, DC1:
                cluster.deploy(f"version={os.getpid()}")
                cluster.kubectl("apply -f web.yaml")
                cluster.kubectl("apply --server-side -f web.yaml")
                cluster.wait_for_pods()
            drained.wait_until_only("dc1")
        assert shell("causeway federation drain -wait dc2").count("callers unknown") <= 1
        follow("Move the traffic back")
        traffic.wait_until_only("dc2")
        settle()
    assert set(drained.answers()) == {"dc1"}, drained.answers()
    return f"drain, upgrade of the application in both clusters, and return: {traffic.expect_no_failure()}"


@contextlib.contextmanager
def during_failover(*targets: Callable[[], object]) -> Iterator[Traffic]:
    """Sends traffic while dc1 depends on its imports, and checks that no instance is deregistered meanwhile."""
    DC1.fail_pods()
    wait_for("the failover", lambda: fetch(DC1.url()) == "dc2")
    instances = DC1.instances()
    with Traffic(DC1.url(), DC2.url(), *targets) as traffic:
        yield traffic
        settle()
    assert DC1.instances() == instances


def upgrade() -> str:
    command = dict(blocks("Upgrade"))["console"].removeprefix("$ ").strip()
    with during_failover(lambda: DC1.causeway("/v1/kv/upgrade", 1)) as traffic:
        shell(f"{command} --set image.tag=next")
        DC1.kubectl("-n causeway rollout status statefulset/causeway-server")
    return f"new images for all pods: {traffic.expect_no_failure()}, a third of them writes to Causeway"


def restarts() -> str:
    with during_failover() as traffic:
        for component in "controller", "server":
            DC1.kubectl(f"-n causeway delete pods -l app.kubernetes.io/component={component}")
            wait_for("a controller", lambda: DC1.metric("connected"))
            wait_for("the servers", lambda: DC1.causeway("/v1/kv/restart", 1))
        leader = Path(f"/proc/{process_with(DC1.leader())}")
        api_server = process_with(f"--advertise-address={DC1.address}")
        os.kill(api_server, signal.SIGSTOP)
        try:
            wait_for("the leader to give up its Lease", lambda: not leader.exists(), seconds=15)
        finally:
            os.kill(api_server, signal.SIGCONT)
    return f"both controllers, all servers, and a frozen API server: {traffic.expect_no_failure()}"


def annotations() -> str:
    DC1.create_service("typo", {"selector": "app: web"})
    DC1.create_service("thief", {"selector": "app=web", "name": "web"})
    policy = '{"Datacenters": ["dc2"], "HoldDown": "soon"}'
    DC1.create_service("outside", {"export": "true", "machines": "dc2", "policy": policy})
    DC2.causeway(
        "/v1/catalog/register", {"Node": "vm", "Address": "192.0.2.1", "Service": {"Service": "outside", "Port": 80}}
    )
    DC1.expect_event("typo", "Misconfigured", "app=web")
    DC1.expect_event("thief", "Misconfigured", "belongs to default/web")
    DC1.expect_event("outside", "PolicyNotApplied", "HoldDown")
    DC1.expect_event("outside", "InstanceRejected", "allowedNetworks")
    assert not DC1.imported()
    DC1.kubectl("delete service typo thief outside")
    DC2.causeway("/v1/catalog/deregister", {"Node": "vm"})
    wait_for("the end of the warnings", lambda: DC1.metric("warnings") == 0)

    for cluster in DC1, DC2:
        cluster.create_service(
            "fixed", {"export": "true", "policy": '{"Datacenters": ["dc1", "dc2"], "HoldDown": "1s"}'}, app="web"
        )
    wait_for("the finding", lambda: "fixed-cannot-be-drained-in-dc2" in shell("causeway federation ready dc2", 2))
    dry_run = "causeway federation drain -dry-run -expires=1h -services=fixed dc2"
    wait_for("the refusal", lambda: "cannot move their local callers" in shell(dry_run, 2))
    follow("If pod addresses are not routable")
    DC1.fail_pods()
    wait_for("the node port", lambda: DC2.address in DC1.imported())
    with Traffic(DC1.url(), DC1.url("fixed")) as traffic:
        traffic.wait_until_only("dc2")
    # The clusters have no load balancers, so the test assigns the address.
    DC2.kubectl("annotate --overwrite service web causeway/wan=LoadBalancer")
    DC2.expect_event("web", "Misconfigured", "might be public")
    assert "LoadBalancer" not in DC2.kubectl("get services")
    DC2.kubectl("annotate service web causeway/wan-annotations={}")
    DC2.expect_event("web", "ExportFailed", "web-wan")
    status = '{"status": {"loadBalancer": {"ingress": [{"ip": "10.202.0.250"}]}}}'
    DC2.kubectl(f"patch service web-wan --subresource=status -p '{status}'")
    wait_for("the load balancer", lambda: "10.202.0.250" in DC1.imported())
    with Traffic(DC1.url()) as traffic:
        traffic.wait_until_only("dc2")
    # On AWS, a load balancer only has a host name.
    with (DC1.directory / "Corefile").open("a") as file:
        file.write(
            f"example.com {{\n  bind {DC1.address}\n  hosts {{\n    10.202.0.251 balancer.example.com\n  }}\n}}\n"
        )
    DC2.kubectl("""patch service web-wan -p '{"spec": {"externalIPs": ["10.202.0.251"]}}'""")
    status = '{"status": {"loadBalancer": {"ingress": [{"hostname": "balancer.example.com"}]}}}'
    DC2.kubectl(f"patch service web-wan --subresource=status -p '{status}'")
    wait_for("the host name", lambda: "10.202.0.251" in DC1.imported())
    with Traffic(DC1.url()) as traffic:
        traffic.wait_until_only("dc2")
    # A selector that an operator sets during a failover stays, as it does at other times.
    DC1.kubectl("""patch service web -p '{"spec": {"selector": {"track": "green"}}}'""")
    DC1.expect_event("web", "Misconfigured", "kubectl-patch has set spec.selector")
    time.sleep(3)
    assert DC1.api("/api/v1/namespaces/default/services/web")["spec"]["selector"] == {"app": "web", "track": "green"}
    DC1.kubectl("""patch service web -p '{"spec": {"selector": null}}'""")
    DC2.kubectl("annotate service web causeway/wan- causeway/wan-annotations-")
    for cluster in DC1, DC2:
        cluster.kubectl("delete service fixed")
    wait_for("the deregistration", lambda: not any("fixed" in name for name in DC2.instances()))
    wait_for("the resolver to go", lambda: "fixed" not in shell("causeway config list -kind=service-resolver"))
    settle()
    wait_until_drainable()
    return "mistakes are explained; undrainable Services, node ports and load balancers work"


def teams() -> str:
    """A Service of another namespace, in another cluster, takes the name of `solo`."""
    DC1.create_service("solo", {"selector": "app=web"})
    DC2.deploy("replicas=1", namespace="other")
    DC2.create_service("mine", {"selector": "app=web", "name": "solo"}, "other")
    # The standby instances are looked up once a minute.
    finding = "solo-cannot-be-drained-in-dc1"
    wait_for("the finding", lambda: finding in shell("causeway federation ready dc1", 2), seconds=120, interval=2)
    DC1.expect_event("solo", "InstanceRejected", "Service other/mine")
    policy = '{"Datacenters": ["dc2", "dc1", "dc9"], "Weights": {"dc1": 0, "dc2": 100}, "HoldDown": "1s"}'
    DC2.kubectl(f"-n other annotate service mine causeway/policy='{policy}'")
    DC2.expect_event("mine", "PolicyNotApplied", "names dc9")
    DC1.expect_event("solo", "PolicyNotApplied", "other/mine in dc2")
    assert {fetch(DC1.url("solo")) for _ in range(10)} == {"dc1"}

    DC1.kubectl("annotate service solo causeway/namespaces=other/mine")
    wait_for("the trusted pods", lambda: fetch(DC1.url("solo")) == "dc2")
    wait_for("the end of the finding", lambda: not any("cannot-be-drained" in name for name in DC1.instances()))
    wait_for(
        "a status without the marker", lambda: "cannot-be-drained" not in shell("causeway failover status || true")
    )
    # The new leader needs the last valid annotations to move the traffic back.
    DC1.kubectl("annotate service solo causeway/wan=nodeport")
    DC1.kubectl("-n causeway delete pods -l app.kubernetes.io/component=controller")
    DC2.kubectl("delete namespace other")
    wait_for("the return", lambda: fetch(DC1.url("solo")) == "dc1")
    DC1.kubectl("delete service solo")
    settle()
    wait_for("the readiness", lambda: shell("causeway federation drain -dry-run -expires=1h -override=primary dc1"))
    return "pods and policies of other namespaces are reported before a failover, and get no traffic"


def one_of_30() -> str:
    def deploy(replicas: int) -> None:
        for cluster in DC1, DC2:
            # Thirty pods with the usual request would not fit on the node.
            cluster.deploy("cpu=10m")
            cluster.deploy(f"replicas={replicas}")
        path = "/v1/health/service/web?passing&no-failover"
        wait_for("the exports", lambda: len(DC1.causeway(path)) == len(DC2.causeway(path)) == replicas)
        settle()

    # dc2 is as large as dc1. If it were overloaded, the first pod would have to relieve it.
    deploy(30)
    DC1.fail_pods()
    wait_for("the failover", lambda: fetch(DC1.url()) == "dc2")
    with Traffic(DC1.url()) as traffic:
        DC1.repair_pods(1)
        wait_for("the pod", lambda: DC1.causeway("/v1/health/service/web?passing&no-failover"))
        # Longer than the hold-down time and the steps of a return.
        time.sleep(15)
    traffic.expect_no_failure()
    answers = traffic.answers()
    assert answers["dc1"] <= answers.total() / 10, answers
    DC1.repair_pods()
    deploy(2)
    return f"the first pod to return got {answers['dc1']} of {answers.total()} requests"


def usage(process: int) -> tuple[float, float]:
    """Returns the resident memory in MiB, and the processor time in seconds."""
    memory = re.findall(r"VmRSS:\s+(\d+)", Path(f"/proc/{process}/status").read_text())[0]
    ticks = Path(f"/proc/{process}/stat").read_text().split()[13:15]
    return int(memory) / 1024, sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")


def is_idle(request: str) -> bool:
    """Returns whether the controller also sends this request while nothing changes."""
    # The clusters have no TargetGroupBindings, which therefore cannot be watched.
    return request.endswith(("leases", "targetgroupbindings")) or request.startswith("watch")


def controller_has_paused() -> bool:
    start = len(DC1.controller_requests())
    time.sleep(3)
    return all(map(is_idle, DC1.controller_requests()[start:]))


def scale() -> str:
    DC1.deploy("replicas=1", namespace="many")
    leader = process_with(DC1.leader())
    small, _ = usage(leader)
    start = len(DC1.controller_requests())
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda it: DC1.create_service(f"s{it}", {"selector": "app=web"}, "many"), range(SERVICES)))
    wait_for("the export", lambda: sum(it.startswith("many/") for it in DC1.instances()) == SERVICES, 400, interval=5)
    # The controller writes to Kubernetes independently of the export, and can finish later.
    wait_for("the controller's last write", controller_has_paused)
    assert DC1.causeway("/v1/health/service/s0-many?passing")
    checks = DC1.causeway("/v1/health/node/kubernetes-dc1")
    created = len(DC1.controller_requests())
    _, busy = usage(leader)
    time.sleep(IDLE_SECONDS)
    memory, total = usage(leader)
    requests = DC1.controller_requests()
    idle = Counter(requests[created:])
    assert all(map(is_idle, idle)), idle
    assert DC1.causeway("/v1/health/node/kubernetes-dc1") == checks
    writes = sum(not is_idle(it) for it in requests[start:created])
    return (
        f"{SERVICES} Services: {memory:.0f} MiB (before: {small:.0f}), {writes} requests to set them up; "
        f"idle for {IDLE_SECONDS} s: {(total - busy) / IDLE_SECONDS:.1%} of a core, {dict(idle)}"
    )


SCENARIOS = (
    chart,
    zones,
    platforms.gitops,
    quick_start,
    install,
    failover,
    drain,
    upgrade,
    restarts,
    annotations,
    teams,
    platforms.constraints,
    platforms.load_balancers,
    platforms.shares,
    platforms.autoscaler,
    outages.dead_controller,
    outages.stalled_watches,
    outages.lost_servers,
    outages.missing_lease,
    outages.adoption,
    outages.refusals,
    outages.random_faults,
    one_of_30,
    scale,
)

if __name__ == "__main__":
    main()
