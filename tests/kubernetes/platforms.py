"""Scenarios for what real clusters bring along, such as GitOps tools, load balancers and autoscalers."""

import json
import re
import uuid
from pathlib import Path

from clusters import DC1, DC2, settle, wait_until_drainable
from commands import shell, wait_for
from traffic import Traffic, fetch

# OpenShift assigns IDs of this size to a namespace.
PLATFORM_USER = 1000650000


def gitops() -> str:
    """Installs the rendered chart without hooks, from Secrets whose keys end with a line break."""
    Path("credentials").mkdir()
    Path("credentials/gossip").write_text(shell("causeway keygen") + "\n")
    for key in "server", "controller", "dns", "metrics", "token":
        Path("credentials", key).write_text(f"{uuid.uuid4()}\n")
    DC1.kubectl("create namespace gitops")
    DC1.kubectl("create priorityclass important --value=1000")
    DC1.kubectl("-n gitops create secret generic all --from-file=credentials --from-file=secret=credentials/gossip")

    def apply(values: str) -> None:
        secrets = "tls.sharedSecret=all,acl.managementSecret=all,credentialsSecret=all"
        pods = "pods.priorityClassName=important,pods.labels.team=a,pods.annotations.note=b,pods.platformUser=true"
        template = "helm -n gitops template --no-hooks gitops causeway-*.tgz -f values.yaml"
        rendered = shell(f"{template} --set datacenter=dc1,{secrets},{pods},{values}")
        assert "kind: Lease" not in rendered and "helm.sh/hook" not in rendered and "runAsUser" not in rendered
        user = f"\\g<0>\n\\1runAsUser: {PLATFORM_USER}\n\\1fsGroup: {PLATFORM_USER}"
        Path("gitops.yaml").write_text(re.sub(r"(?m)^( +)runAsNonRoot: true", user, rendered))
        DC1.kubectl("-n gitops apply -f gitops.yaml")

    apply("controller.releaseServices=false")
    DC1.create_service("first", {"selector": "app=web"}, "gitops")
    leases = "-n gitops logs -l app.kubernetes.io/component=controller --tail=-1"
    wait_for("the lease on the exports", lambda: "the servers confirm" in DC1.kubectl(leases), seconds=180, interval=2)
    for pod in DC1.api("/api/v1/namespaces/gitops/pods")["items"]:
        metadata = pod["metadata"]
        assert (metadata["labels"]["team"], metadata["annotations"]["note"], pod["spec"]["priority"]) == (
            "a",
            "b",
            1000,
        )

    assert "first-local" in DC1.kubectl("-n gitops get services")
    apply("controller.releaseServices=true")
    wait_for("the release", lambda: "first-local" not in DC1.kubectl("-n gitops get services"))
    DC1.kubectl("-n gitops delete -f gitops.yaml")
    wait_for("the end of the Lease", lambda: not DC1.kubectl("-n gitops get leases -o name"))
    return "rendered without hooks or a Lease, with ACLs and the user of a platform"


def constraints() -> str:
    def create(api_version: str, kind: str, name: str, spec: object) -> None:
        manifest = {"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, "spec": spec}
        DC2.kubectl(f"create -f - <<<'{json.dumps(manifest)}'")

    def wait_for_refusal(text: str) -> None:
        dry_run = "causeway federation drain -dry-run -expires=1h -services=web dc2"
        wait_for(f"the refusal {text}", lambda: text in shell(dry_run, 2))
        assert "can be lost: yes" not in shell("causeway federation ready dc2 || true")

    wait_until_drainable()
    create("networking.k8s.io/v1", "NetworkPolicy", "deny", {"podSelector": {}, "policyTypes": ["Egress"]})
    wait_for_refusal("dc2/default")
    wait_for("the finding", lambda: "dc2/default@" in shell("causeway federation ready dc2 || true"))
    name = shell("causeway federation ready dc2 | grep -o 'dc2/default@[0-9a-f]*' || true").strip()
    shell(f"causeway federation accept -finding=egress:{name} -reason=tested dc2")
    wait_until_drainable()
    DC2.kubectl("""patch networkpolicy deny --type=merge -p '{"spec": {"egress": [{"ports": [{"port": 53}]}]}}'""")
    wait_for_refusal("dc2/default")
    DC2.kubectl("delete networkpolicy deny")

    # The test stands in for the controller of AWS, which is installed after Causeway here.
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    definition = {
        "group": "elbv2.k8s.aws",
        "scope": "Namespaced",
        "names": {"kind": "TargetGroupBinding", "plural": "targetgroupbindings"},
        "versions": [{"name": "v1beta1", "served": True, "storage": True, "schema": schema}],
    }
    resource = "targetgroupbindings.elbv2.k8s.aws"
    create("apiextensions.k8s.io/v1", "CustomResourceDefinition", resource, definition)
    DC2.kubectl(f"wait --for=condition=established crd/{resource}")
    create("elbv2.k8s.aws/v1beta1", "TargetGroupBinding", "web", {"serviceRef": {"name": "web"}, "targetType": "ip"})
    DC2.expect_event("web", "Misconfigured", "load balancer")
    wait_for_refusal("cannot move their local callers")
    DC2.kubectl(f"delete crd {resource}")

    # The database runs in dc1, and has no pod in dc2 yet.
    DC1.create_service("db", {"selector": "app=web"})
    pod = {"metadata": {"labels": {"app": "db"}}, "spec": {"containers": [{"name": "db", "image": "db"}]}}
    create("apps/v1", "StatefulSet", "db", {"replicas": 0, "selector": {"matchLabels": {"app": "db"}}, "template": pod})
    DC2.create_service("db", {"selector": "app=db"})
    DC2.expect_event("db", "Misconfigured", "StatefulSet db")
    assert not DC2.imported()
    DC2.kubectl("annotate service db causeway/stateful=true")
    wait_for("the failover", lambda: fetch(DC2.url("db")) == "dc1")
    DC2.kubectl("delete service,statefulset db")
    DC1.kubectl("delete service db")
    settle()
    wait_until_drainable()
    return "egress policies and load balancers with pod targets refuse a drain; a StatefulSet stays local"


def shares() -> str:
    DC1.create_service("split", {"selector": "app=web"})
    DC2.create_service("split", {"selector": "app=web"})

    def wait_until_shown(text: str) -> None:
        path = "/api/v1/namespaces/default/services/split"
        wait_for(text, lambda: DC1.api(path)["metadata"]["annotations"]["status.causeway/shares"] == text)

    results = []
    for wanted, closest in (90, 100), (65, 67), (30, 33), (50, 50):
        policy = {"Datacenters": ["dc1", "dc2"], "HoldDown": "1s", "Weights": {"dc1": wanted, "dc2": 100 - wanted}}
        DC1.kubectl(f"annotate --overwrite service split causeway/policy='{json.dumps(policy)}'")
        wait_until_shown(f"dc1={closest}%,dc2={100 - closest}%")
        url = DC1.url("split")
        # kube-proxy takes up to a second.
        with Traffic(url) as traffic:
            traffic.wait_until_only("dc1", "dc2")
        local = sum(fetch(url) == "dc1" for _ in range(1000)) / 10
        assert abs(local - closest) < 7, (local, closest)
        results.append(f"{wanted} % gives {local:.0f} %")

    selector = "labelSelector=kubernetes.io/service-name=split"
    slices = DC1.api(f"/apis/discovery.k8s.io/v1/namespaces/default/endpointslices?{selector}")["items"]
    endpoints = [endpoint for item in slices for endpoint in item["endpoints"] or []]
    assert {found["targetRef"]["name"] for found in endpoints if found.get("nodeName") == "dc1"} == set(DC1.pods())
    for cluster in DC1, DC2:
        cluster.kubectl("delete service split")
    settle()
    return f"two pods in each cluster: {', '.join(results)}; local endpoints name their pods"


def autoscaler() -> str:
    for cluster in DC1, DC2:
        cluster.deploy("replicas=3,cpu=10m", namespace="jobs")
        policy = '{"Datacenters": ["dc1", "dc2"], "HoldDown": "2s"}'
        cluster.create_service("worker", {"selector": "app=web", "policy": policy}, "jobs")
    with Traffic(DC2.url("worker", namespace="jobs")) as traffic:
        for replicas, answering in (3, "dc2"), (0, "dc1"), (3, "dc2"):
            DC2.scale(replicas, "jobs")
            traffic.wait_until_only(answering)

        # Without traffic, an autoscaler removes all pods.
        wait_until_drainable()
        shell("causeway federation drain -now -expires=1h dc2")
        traffic.wait_until_only("dc1")
        DC2.scale(0, "jobs")
        shell("causeway federation return -over=5s dc2")
        wait_for("the return of the other Services", lambda: all(fetch(DC2.url()) == "dc2" for _ in range(20)))
        traffic.wait_until_only("dc1")

        # The size is still three, so one pod only gets a part of the lookups.
        DC2.scale(1, "jobs")
        worker = DC2.url("worker", namespace="jobs")
        wait_for("a share for the first pod", lambda: {fetch(worker) for _ in range(20)} == {"dc1", "dc2"})
        DC2.scale(3, "jobs")
        traffic.wait_until_only("dc2")
    for cluster in DC1, DC2:
        cluster.kubectl("delete namespace jobs")
    settle()
    return "3, 0, 1 and 3 pods need no operator, and a Service without pods does not hold up the return of its cluster"


def load_balancers() -> str:
    def patch(name: str, spec: dict[str, object]) -> None:
        DC2.kubectl(f"patch service {name} --type=merge -p '{json.dumps({'spec': spec})}'")

    def wait_for_twin(ranges: str, has_node_port: bool) -> None:
        def matches() -> bool:
            spec = DC2.api("/api/v1/namespaces/default/services/closed-wan")["spec"]
            found = spec["loadBalancerSourceRanges"], spec["loadBalancerClass"], "nodePort" in spec["ports"][0]
            return found == ([ranges], "example.com/internal", has_node_port)

        wait_for(f"a twin for {ranges}", matches)

    def annotate(annotations: dict[str, str]) -> None:
        DC2.kubectl(f"annotate --overwrite service closed causeway/wan-annotations='{json.dumps(annotations)}'")

    DC2.create_service("closed", {"selector": "app=web", "wan": "LoadBalancer"})
    restrictions = {"loadBalancerClass": "example.com/internal", "loadBalancerSourceRanges": ["10.1.0.0/16"]}
    patch("closed", {"type": "LoadBalancer", **restrictions})
    annotate({})
    wait_for_twin("10.1.0.0/16", has_node_port=True)
    patch("closed", {"allocateLoadBalancerNodePorts": False})
    DC2.kubectl("""patch service closed --type=json -p '[{"op": "remove", "path": "/spec/ports/0/nodePort"}]'""")
    wait_for_twin("10.1.0.0/16", has_node_port=False)

    # The twin keeps its class, which Kubernetes would not let it lose, so further changes still arrive.
    patch("closed", {"type": "ClusterIP", **dict.fromkeys(restrictions)})
    annotate({"service.beta.kubernetes.io/load-balancer-source-ranges": "10.9.0.0/16"})
    wait_for_twin("10.9.0.0/16", has_node_port=False)
    patch("closed-wan", {"loadBalancerSourceRanges": ["0.0.0.0/0"]})
    wait_for_twin("10.9.0.0/16", has_node_port=False)
    DC2.kubectl("delete service closed")
    wait_until_drainable()
    return "the twin of a load balancer follows its restrictions, and keeps them"
