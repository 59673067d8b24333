"""Access to the clusters that run.sh has started, and to the datacenter of plain processes beside them."""

import functools
import json
import re
import ssl
import urllib.request
from pathlib import Path
from typing import Any

from commands import HERE, shell, wait_for
from traffic import fetch

PLAIN_ADDRESS = "10.77.0.254"


class Cluster:
    def __init__(self, number: int) -> None:
        self.name = f"dc{number}"
        self.address = f"10.77.0.{number}"
        self.directory = Path.cwd().parent / self.name
        self.www = self.directory / "www"

    @functools.cached_property
    def tls(self) -> ssl.SSLContext:
        return ssl.create_default_context(cafile=self.directory / "ca.pem")

    def api(self, path: str, body: object = None) -> Any:  # noqa: ANN401 (JSON)
        token = (self.directory / "token").read_text().strip()
        return request(f"https://{self.address}:6443{path}", token, self.tls, body, "POST")

    @functools.cached_property
    def servers(self) -> tuple[str, str, ssl.SSLContext]:
        """The URL, the management token and the CA of the production setup."""
        tls = ssl.create_default_context(cafile="consul-agent-ca.pem")
        tls.check_hostname = False
        return f"https://{self.cluster_ip('causeway', 'causeway')}:8501", shell("echo $CONSUL_HTTP_TOKEN"), tls

    def causeway(self, path: str, body: object = None) -> Any:  # noqa: ANN401 (JSON)
        url, token, tls = self.servers
        return request(url + path, token, tls, body, "PUT")

    def kubectl(self, arguments: str) -> str:
        return shell(f"kubectl --context {self.name} {arguments}")

    def cluster_ip(self, service: str, namespace: str = "default") -> str:
        return str(self.api(f"/api/v1/namespaces/{namespace}/services/{service}")["spec"]["clusterIP"])

    def url(self, service: str = "web", port: int = 80, namespace: str = "default") -> str:
        return f"http://{self.cluster_ip(service, namespace)}:{port}/"

    def create_service(self, name: str, annotations: dict[str, str], namespace: str = "default", app: str = "") -> None:
        metadata = {"name": name, "annotations": {f"causeway/{key}": value for key, value in annotations.items()}}
        spec = {"ports": [{"port": 80, "targetPort": 8080}], "selector": {"app": app} if app else None}
        self.api(f"/api/v1/namespaces/{namespace}/services", {"metadata": metadata, "spec": spec})

    def deploy(self, values: str, namespace: str = "default") -> None:
        """Installs or upgrades the application."""
        self.www.mkdir(exist_ok=True)
        self.www.chmod(0o777)
        # After `scale`, kubectl owns the number of replicas, and Helm only takes it back with --force-conflicts.
        shell(
            f"helm --kube-context {self.name} -n {namespace} upgrade --install --create-namespace --reuse-values "
            f"--force-conflicts web {HERE}/web --set datacenter={self.name},directory={self.www},{values}"
        )
        self.kubectl(f"-n {namespace} rollout status deployment/web")

    def replace_pods(self) -> None:
        """Deploys the application again, and returns when the old pods have stopped."""
        self.kubectl("rollout restart deployment/web")
        self.wait_for_pods()

    def scale(self, replicas: int, namespace: str = "default") -> None:
        self.kubectl(f"-n {namespace} scale deployment/web --replicas={replicas}")
        self.wait_for_pods(namespace)

    def wait_for_pods(self, namespace: str = "default") -> None:
        self.kubectl(f"-n {namespace} rollout status deployment/web")
        path = f"/api/v1/namespaces/{namespace}/pods?labelSelector=app=web"
        wait_for(
            "the old pods", lambda: all("deletionTimestamp" not in pod["metadata"] for pod in self.api(path)["items"])
        )

    def pods(self) -> dict[str, bool]:
        """Returns whether each pod of the application is ready."""
        pods = self.api("/api/v1/namespaces/default/pods?labelSelector=app=web")["items"]
        running = [pod for pod in pods if "deletionTimestamp" not in pod["metadata"]]
        return {pod["metadata"]["name"]: pod["status"]["containerStatuses"][0]["ready"] for pod in running}

    def fail_pods(self) -> float:
        """Returns when Kubernetes has marked the last pod as unready."""
        for pod in self.pods():
            (self.www / pod / "ready").unlink(missing_ok=True)
        return wait_for("unready pods", lambda: not any(self.pods().values()), interval=0.05)

    def ready_endpoints(self) -> int:
        """Counts the ready pods of the Service `web` in the EndpointSlices that the controller exports."""
        selector = "labelSelector=kubernetes.io/service-name=web-local"
        slices = self.api(f"/apis/discovery.k8s.io/v1/namespaces/default/endpointslices?{selector}")["items"]
        return sum(endpoint["conditions"]["ready"] for item in slices for endpoint in item["endpoints"] or [])

    def repair_pods(self, count: int | None = None) -> None:
        for pod in list(self.pods())[:count]:
            (self.www / pod / "ready").touch()

    def imported(self) -> set[str]:
        selector = "labelSelector=endpointslice.kubernetes.io/managed-by=causeway-controller"
        slices = self.api(f"/apis/discovery.k8s.io/v1/endpointslices?{selector}")["items"]
        return {endpoint["addresses"][0] for item in slices for endpoint in item["endpoints"]}

    def instances(self) -> dict[str, int]:
        """Returns the index at which each exported instance was registered."""
        services = self.causeway(f"/v1/catalog/node-services/kubernetes-{self.name}")["Services"] or []
        return {service["ID"]: service["CreateIndex"] for service in services}

    def expect_event(self, service: str, reason: str, text: str) -> None:
        path = f"/api/v1/events?fieldSelector=involvedObject.name={service},reason={reason}"
        wait_for(f"the Event {reason}: {text}", lambda: any(text in it["message"] for it in self.api(path)["items"]))

    def leader(self) -> str:
        lease = self.api("/apis/coordination.k8s.io/v1/namespaces/causeway/leases/causeway-controller")
        assert lease["spec"].get("holderIdentity"), "no controller leads"
        return str(lease["spec"]["holderIdentity"])

    def leader_address(self) -> str:
        return str(self.api(f"/api/v1/namespaces/causeway/pods/{self.leader()}")["status"]["podIP"])

    def metric(self, name: str) -> int:
        with urllib.request.urlopen(f"http://{self.leader_address()}:9500/metrics", timeout=5) as response:
            return int(re.findall(rf"(?m)^causeway_controller_{name} (\d+)", response.read().decode())[0])

    def controller_requests(self) -> list[str]:
        """Returns all requests of the controller to the API server, such as `patch services`."""
        lines = (self.directory.parent / "logs" / self.name / "audit.log").read_text().split("\n")[:-1]
        return [f"{entry['verb']} {entry['objectRef']['resource']}" for entry in map(json.loads, lines)]


DC1, DC2 = Cluster(1), Cluster(2)


def settle() -> None:
    """Repairs the application, and waits until both clusters answer their own callers."""
    for cluster in DC1, DC2:
        cluster.repair_pods()
    wait_for("ready pods", lambda: all([*DC1.pods().values(), *DC2.pods().values()]))
    wait_for("the leases", lambda: DC1.metric("confirmed") and DC2.metric("confirmed"))
    for cluster in DC1, DC2:
        # Accepts the present size, and resets the hold-down time that repeated failures have doubled.
        cluster.causeway("/v1/federation/failover/return", True)
    wait_for("the return", lambda: not DC1.imported() and not DC2.imported())
    wait_for("local answers", lambda: all(fetch(it.url()) == it.name for it in [DC1, DC2] * 5))


def wait_until_drainable() -> None:
    wait_for("a healthy federation", lambda: shell("causeway federation drain -dry-run -expires=1h dc2"))


def request(url: str, token: str, tls: ssl.SSLContext, body: object, write_method: str) -> object:
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    data, method = (json.dumps(body).encode(), write_method) if body else (None, "GET")
    with urllib.request.urlopen(
        urllib.request.Request(url, data, headers, method=method), timeout=20, context=tls
    ) as answer:
        return json.load(answer)


def process_with(argument: str) -> int:
    """Finds a process of the clusters. The PID namespace of the tests has no others."""
    return int(shell(f"pgrep --full -- '[ ]{argument}( |$)'"))


def start_plain_datacenter() -> None:
    """Starts dc3: one server with an instance of `web`."""
    token = shell("echo $CONSUL_HTTP_TOKEN")
    config = {
        "datacenter": "dc3",
        "primary_datacenter": "dc1",
        "retry_join_wan": ["10.77.0.1:30302"],
        "acl": {"enabled": True, "default_policy": "deny", "tokens": {"default": token}},
        "tls": {"defaults": {"ca_file": "consul-agent-ca.pem", "cert_file": "dc3.pem", "key_file": "dc3-key.pem"}},
        "failover": {"min_healthy": 1},
        "services": [{"name": "web", "port": 8000}],
    }
    Path("dc3.json").write_text(json.dumps(config))
    shell(f"""
        causeway tls cert create -server -dc=dc3 -out=dc3
        mkdir www; echo dc3 >www/index.html
        $KUBERNETES_TOOLS/busybox httpd -p 8000 -h www
        causeway agent -server -bootstrap -node=vm -data-dir=dc3 -config-file=dc3.json \
            -bind={PLAIN_ADDRESS} -client={PLAIN_ADDRESS} >../logs/dc3.log 2>&1 &
    """)
