"""Scenarios in which a part of Causeway fails. A plain Service on the same pods is the control.

Whenever the plain Service works, the annotated one has to work again within `OUTAGE_MAX` seconds.
"""

import contextlib
import json
import os
import random
import time
from collections.abc import Iterator

import faults
from clusters import DC1, DC2, Cluster, settle, wait_until_drainable
from commands import follow, shell, wait_for
from traffic import Traffic, fetch

OUTAGE_MAX = 45
# Without a failed request for so many seconds, a Service works again.
RECOVERY = 8


class Comparison:
    """Sends requests to an annotated Service and to the plain one, in both clusters."""

    def __init__(self, service: str = "web") -> None:
        self.pairs = [(Traffic(cluster.url(service)), Traffic(cluster.url("plain"))) for cluster in (DC1, DC2)]
        self.stack = contextlib.ExitStack()

    def __enter__(self) -> "Comparison":
        for pair in self.pairs:
            for traffic in pair:
                self.stack.enter_context(traffic)
        return self

    def __exit__(self, *_: object) -> None:
        self.stack.close()

    def outages(self) -> list[list[float]]:
        """Returns the first and the last moment of each series of requests that only failed at an annotated Service."""
        outages: list[list[float]] = []
        for annotated, plain in self.pairs:
            excused, first = plain.failed_at(), len(outages)
            for moment in annotated.failed_at():
                if any(abs(moment - other) < 1 for other in excused):
                    continue
                if len(outages) > first and moment < outages[-1][1] + RECOVERY:
                    outages[-1][1] = moment
                else:
                    outages.append([moment, moment])
        return outages

    def wait_for_recovery(self) -> float:
        """Returns the longest outage so far, in seconds."""
        began = time.monotonic()

        def has_recovered() -> bool:
            return time.monotonic() > max([began, *(last for _, last in self.outages())]) + RECOVERY

        wait_for("the annotated Service to work again", has_recovered, seconds=OUTAGE_MAX + 2 * RECOVERY, interval=2)
        longest = max((last - first for first, last in self.outages()), default=0)
        assert longest <= OUTAGE_MAX, f"requests failed for {longest:.0f} s beside a plain Service that worked"
        return longest


@contextlib.contextmanager
def drained(cluster: Cluster) -> Iterator[None]:
    command = f"causeway federation drain -now -expires=1h -override=primary {cluster.name}"
    wait_for("the drain", lambda: shell(command), interval=2)
    wait_for("remote answers", lambda: all(fetch(cluster.url()) != cluster.name for _ in range(10)))
    try:
        yield
    finally:
        wait_for("the end of the drain", lambda: shell(f"causeway federation return -now {cluster.name}"), interval=2)
    settle()


def dead_controller() -> str:
    with Traffic(DC2.url()) as local:
        with faults.controllers(DC2):
            DC2.replace_pods()
            wait_for("the finding", lambda: "unconfirmed" in shell("causeway federation ready dc1 || true"))
            for datacenter in "dc1", "dc2":
                assert "can be lost: yes" not in shell(f"causeway federation ready {datacenter} || true")
                dry_run = f"causeway federation drain -dry-run -expires=1h -override=primary {datacenter}"
                assert "unconfirmed" in shell(dry_run, 2)
            # Longer than a short pause of a datacenter.
            time.sleep(12)
        wait_for("the lease", lambda: DC2.metric("confirmed"))
        local.wait_until_only("dc2")
    assert set(local.answers()) == {"dc2"}, local.answers()
    settle()

    # Until its lease expires, nothing shows that the controller has stopped, but it confirms no drain either.
    wait_until_drainable()
    with faults.controllers(DC2):
        shell("causeway federation drain -now -expires=1h -override=unconfirmed dc2")
        shell("timeout 5 causeway federation drain -wait dc2", 124)
    shell("causeway federation drain -wait dc2")
    wait_for("the move", lambda: all(fetch(DC2.url()) == "dc1" for _ in range(10)), seconds=3)
    shell("causeway federation return -now dc2")
    settle()

    with drained(DC1), Comparison("shop") as comparison, faults.controllers(DC2):
        DC2.replace_pods()
        outage = comparison.wait_for_recovery()
    with drained(DC2), faults.controllers(DC2), Traffic(DC2.url()) as traffic:
        follow("If no controller runs")
        traffic.wait_until_only("dc2")
    return f"drains are refused, and the restart moves no traffic; during a drain, requests failed for {outage:.0f} s"


def stalled_watches() -> str:
    with drained(DC1), Comparison() as comparison, faults.watches(DC2):
        DC2.replace_pods()
        outage = comparison.wait_for_recovery()
        assert fetch(DC1.url()) == "dc2"
    return f"requests failed for {outage:.0f} s"


def lost_servers() -> str:
    with drained(DC1), Comparison() as comparison, faults.servers(DC1):
        DC2.replace_pods()
        outage = comparison.wait_for_recovery()
        assert fetch(DC1.url()) == "dc1"
        DC1.expect_event("web", "KeptLocal", "cannot renew")
    return f"requests failed for {outage:.0f} s"


def missing_lease() -> str:
    with faults.controllers(DC1):
        DC1.kubectl("-n causeway delete lease causeway-controller")
    wait_for("a leader", lambda: DC1.metric("confirmed"))
    DC1.kubectl("-n causeway delete lease causeway-controller")
    wait_for("a new Lease", lambda: DC1.metric("confirmed"))

    binding = DC1.api("/apis/rbac.authorization.k8s.io/v1/namespaces/causeway/rolebindings/causeway-controller")
    DC1.kubectl("-n causeway delete rolebinding causeway-controller")
    available = "-n causeway get deployment causeway-controller -o jsonpath={.status.readyReplicas}"
    try:
        wait_for("replicas that are not ready", lambda: not DC1.kubectl(available))
    finally:
        del binding["metadata"]["resourceVersion"]
        DC1.api("/apis/rbac.authorization.k8s.io/v1/namespaces/causeway/rolebindings", binding)
    settle()
    return "the controller creates its Lease, and is not ready without access to it"


def adoption() -> str:
    typos = {
        "wrong-wan": {"causeway/selector": "app=web", "causeway/wan": "nodeport"},
        "wrong-selector": {"causeway/selector": "app: web"},
        "headless": {"causeway/selector": "app=web"},
    }
    for name, annotations in typos.items():
        spec = {"ports": [{"port": 80, "targetPort": 8080}], "clusterIP": "None" if name == "headless" else None}
        spec = {field: value for field, value in spec.items() if value}
        plain = {"metadata": {"name": name}, "spec": spec | {"selector": {"app": "web"}}}
        for manifest in plain, {"metadata": {"name": name, "annotations": annotations}, "spec": spec}:
            DC1.kubectl(f"apply -f - <<<'{json.dumps(manifest | {'apiVersion': 'v1', 'kind': 'Service'})}'")
        DC1.expect_event(name, "Misconfigured", "")

    with Traffic(DC1.url("wrong-wan"), DC1.url("wrong-selector")) as traffic:
        DC1.replace_pods()
        traffic.wait_until_only("dc1")
    assert DC1.api("/api/v1/namespaces/default/services/headless")["spec"]["selector"] == {"app": "web"}
    DC1.kubectl("delete service wrong-wan wrong-selector")
    wait_for("a drain", lambda: shell("causeway federation drain -dry-run -expires=1h -override=primary dc1"))
    DC1.kubectl("delete service headless")
    return f"typing errors, then a deployment: {traffic.expect_no_failure()}"


def refusals() -> str:
    def wait_for_finding(text: str) -> None:
        wait_for(f"the finding {text}", lambda: text in shell("causeway federation ready dc2", 2))

    with faults.quota(DC2):
        DC2.expect_event("web", "UpdateFailed", "quota")
        wait_for_finding("web-cannot-be-drained-in-dc2")
    wait_until_drainable()

    policy = DC1.causeway("/v1/acl/policy/name/kubernetes-dc2-controller")
    path = f"/v1/acl/policy/{policy['ID']}"
    DC1.causeway(path, {"Name": policy["Name"], "Rules": policy["Rules"] + 'service "web" { policy = "read" }'})
    try:
        with Traffic(DC2.url(), DC1.url()) as traffic:
            DC2.replace_pods()
            wait_for_finding("web-default-cannot-be-exported")
            assert not DC2.causeway("/v1/catalog/service/web")
            assert DC2.metric("confirmed"), "one Service does not end the lease of all"
            assert fetch(DC2.url()) == "dc2"
    finally:
        DC1.causeway(path, {"Name": policy["Name"], "Rules": policy["Rules"]})
    wait_until_drainable()
    settle()
    return f"a quota and a token that refuse a Service make it undrainable: {traffic.expect_no_failure()}"


def random_faults() -> str:
    """Breaks each part once. The seed decides the order, the cluster, the drain and the work. SEED repeats a run."""
    seed = int(os.environ.get("SEED") or random.randrange(10**6))
    chance = random.Random(seed)
    parts = [faults.servers, faults.gateways, faults.leading_controller, faults.watches, faults.token, faults.quota]
    chance.shuffle(parts)
    story = [f"SEED={seed}"]
    for part in parts:
        broken, emptied = chance.choice([DC1, DC2]), chance.choice([DC1, DC1, DC2, DC2, None])
        receiver = DC1 if emptied is DC2 else DC2
        scaled, replicas = chance.choice([DC1, DC2]), chance.choice([0, 1, 3])
        story.append(f"{part.__name__} of {broken.name}, {emptied.name if emptied else 'nothing'} drained")
        try:
            with drained(emptied) if emptied else contextlib.nullcontext(), Comparison() as comparison:
                with part(broken):
                    receiver.replace_pods()
                    scaled.scale(replicas)
                    comparison.wait_for_recovery()
                scaled.scale(2)
                story[-1] += f", {scaled.name} scaled to {replicas}: {comparison.wait_for_recovery():.0f} s"
            settle()
        except AssertionError as error:
            raise AssertionError("\n".join(story)) from error
    return "; ".join(story)
