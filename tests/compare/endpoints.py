"""The endpoints that have a body, and how a case runs on one of them."""

import base64
import os
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from harness.settings import ROOT

from . import bodies, credentials, stores
from .bodies import FIXTURE
from .federation import DATACENTERS, Federation, Json
from .fields import Exact, Sized, items, name, pairs, usual
from .outcome import Outcome, of_reply
from .stores import AGENT, Store

KIB = 1024
PUBLIC_KEY, JWT = credentials.generate()
AUTH_METHOD = bodies.auth_method(PUBLIC_KEY)
GOSSIP_KEY = Exact(base64.b64encode(os.urandom(32)).decode())

# The method, the path and the body.
Request = tuple[str, str, Json]


@dataclass(frozen=True)
class Endpoint:
    name: str
    # As in docs/reference/http-api.md.
    route: str
    body: Json
    stores: Sequence[Store] = ()
    # The documented size of a request.
    len_max: int = 512 * KIB
    parameters: Sequence[str] = ()
    # Precedes each case, in its datacenter.
    before: Request | None = None
    # Replaces the end of the route: a field of the answer to `before`, or else this text.
    path_end: str = "case"
    # Settings that the endpoint replaces, and the part of them that is compared.
    settings: Callable[[Json], Json] | None = None
    agent: str = AGENT
    # Whether `?dc` selects the datacenter in all systems. If not, only the cases about parameters have it.
    uses_dc: bool = True

    @property
    def is_forwarded(self) -> bool:
        return not self.route.split()[1].startswith(("/v1/agent/", "/v1/internal/"))

    def run(self, federation: Federation, body: Json, query: str) -> Outcome:
        method, route = self.route.split()
        is_remote = query in ("dc=dc2", "datacenter=dc2") and self.is_forwarded and self.uses_dc
        path_end = self.path_end
        if self.before:
            first_method, first_path, first_body = self.before
            created = federation.require(
                "dc2-s1" if is_remote else self.agent, first_method, first_path, usual(first_body)
            )
            path_end = created.json()[path_end] if path_end.endswith("ID") else path_end
        path = re.sub(r"\{.*\}", path_end, route)
        reply = federation.send(self.agent, method, f"{path}?{query}".rstrip("?"), body)
        data = {store.path.split("?")[0].split("/")[-1]: store.take(federation, reply.ok) for store in self.stores}
        if self.settings:
            server = "dc2-s1" if is_remote else "dc1-s1"
            data = self.settings(federation.require(server, "GET", path).json())
        return of_reply(federation, reply, data)


def raw(content: bytes) -> Sized:
    return Sized(content, lambda size: b"x" * size)


def with_update(create: Endpoint, route: str, key: str) -> list[Endpoint]:
    """Returns the endpoint, and the one that replaces what it has created."""
    method, path = create.route.split()
    body = create.body | ({"Name": Exact("case")} if key == "case" else {})
    before = (method, path, body)
    return [create, replace(create, name=f"{create.name} update", route=route, body=body, before=before, path_end=key)]


REGISTER: Request = ("PUT", "/v1/catalog/register", bodies.REGISTERED)
LOCAL = [stores.CHECKS, stores.SERVICES]
AUTOPILOT = "/v1/operator/autopilot/configuration"
CA = "/v1/connect/ca/configuration"
OPERATIONS = items(
    {"KV": {"Verb": Exact("set"), "Key": Exact("case")}}, lambda n: {"KV": {"Verb": "set", "Key": f"case{n:05}"}}, 128
)

_ENDPOINTS = [
    Endpoint("key", "PUT /v1/kv/{key}", raw(b"hi"), [stores.KEYS], parameters=["flags=3", "cas=9", "acquire=none"]),
    Endpoint("txn", "PUT /v1/txn", OPERATIONS, [stores.KEYS]),
    Endpoint("txn key", "PUT /v1/txn", [bodies.TRANSACTIONS["key"]], [stores.KEYS]),
    Endpoint("txn node", "PUT /v1/txn", [bodies.TRANSACTIONS["node"]], [stores.NODES]),
    Endpoint("txn service", "PUT /v1/txn", [bodies.TRANSACTIONS["service"]], [stores.NODES], before=REGISTER),
    Endpoint("txn check", "PUT /v1/txn", [bodies.TRANSACTIONS["check"]], [stores.NODES], before=REGISTER),
    *(
        Endpoint(f"catalog {kind}", "PUT /v1/catalog/register", body, [stores.NODES], uses_dc=False)
        for kind, body in bodies.REGISTRATIONS.items()
    ),
    Endpoint(
        "deregister",
        "PUT /v1/catalog/deregister",
        {"Node": Exact("case"), "ServiceID": "web-1"},
        [stores.NODES],
        before=REGISTER,
        uses_dc=False,
    ),
    *(
        Endpoint(f"agent {kind}", "PUT /v1/agent/service/register", body, LOCAL)
        for kind, body in bodies.AGENT_SERVICES.items()
    ),
    *(
        Endpoint(f"check {kind}", "PUT /v1/agent/check/register", body, [stores.CHECKS])
        for kind, body in bodies.AGENT_CHECKS.items()
    ),
    Endpoint(
        "check update",
        "PUT /v1/agent/check/update/{id}",
        {"Status": Exact("warning"), "Output": "an output"},
        [stores.CHECKS],
        before=("PUT", "/v1/agent/check/register", {"Name": "case", "TTL": bodies.NEVER}),
    ),
    Endpoint(
        "agent token", "PUT /v1/agent/token/{name}", {"Token": "a-token"}, len_max=64 * KIB, path_end="replication"
    ),
    Endpoint("session", "PUT /v1/session/create", bodies.SESSION, [stores.SESSIONS], 64 * KIB),
    Endpoint("event", "PUT /v1/event/fire/{name}", raw(b"hi"), [stores.EVENTS], 300, ["node=dc1-s1"]),
    *with_update(
        Endpoint("query", "POST /v1/query", bodies.QUERY, [stores.QUERIES], 63 * KIB), "PUT /v1/query/{id}", "ID"
    ),
    *(
        Endpoint(kind, "PUT /v1/config", {"Kind": Exact(kind), **body}, [stores.entries(kind)], 128 * KIB, ["cas=9"])
        for kind, body in bodies.ENTRIES.items()
    ),
    *with_update(
        Endpoint("intention", "POST /v1/connect/intentions", bodies.INTENTION, [stores.INTENTIONS], 128 * KIB),
        "PUT /v1/connect/intentions/{id}",
        "ID",
    ),
    Endpoint(
        "authorize",
        "POST /v1/agent/connect/authorize",
        {
            "Target": name("db"),
            "ClientCertURI": name("spiffe://a.consul/ns/default/dc/dc1/svc/web"),
            "ClientCertSerial": "01",
        },
        len_max=128 * KIB,
    ),
    Endpoint(
        "chain",
        "POST /v1/discovery-chain/{service}",
        {
            "OverrideProtocol": Exact("grpc"),
            "OverrideConnectTimeout": Exact("7s"),
            "OverrideMeshGateway": bodies.MESH_GATEWAY,
        },
        len_max=64 * KIB,
        parameters=["compile-dc=dc2"],
    ),
    Endpoint(
        "ca",
        f"PUT {CA}",
        bodies.CA,
        before=("PUT", CA, bodies.CA | {"Config": {"LeafCertTTL": "72h0m0s", "RotationPeriod": "2160h"}}),
        settings=lambda read: read["Config"].get("LeafCertTTL"),
        uses_dc=False,
    ),
    *with_update(
        Endpoint("token", "PUT /v1/acl/token", bodies.TOKEN, [stores.TOKENS]),
        "PUT /v1/acl/token/{accessor-id}",
        "AccessorID",
    ),
    *with_update(
        Endpoint("policy", "PUT /v1/acl/policy", bodies.POLICY, [stores.POLICIES]), "PUT /v1/acl/policy/{id}", "ID"
    ),
    *with_update(Endpoint("role", "PUT /v1/acl/role", bodies.ROLE, [stores.ROLES]), "PUT /v1/acl/role/{id}", "ID"),
    *with_update(
        Endpoint("auth method", "PUT /v1/acl/auth-method", AUTH_METHOD, [stores.AUTH_METHODS], uses_dc=False),
        "PUT /v1/acl/auth-method/{name}",
        "case",
    ),
    *with_update(
        Endpoint(
            "binding rule", "PUT /v1/acl/binding-rule", bodies.BINDING_RULE, [stores.BINDING_RULES], uses_dc=False
        ),
        "PUT /v1/acl/binding-rule/{id}",
        "ID",
    ),
    Endpoint(
        "login",
        "POST /v1/acl/login",
        {"AuthMethod": FIXTURE, "BearerToken": Exact(JWT), "Meta": pairs()},
        [stores.ALL_TOKENS],
    ),
    Endpoint(
        "bootstrap",
        "PUT /v1/acl/bootstrap",
        {"BootstrapSecret": Exact("40e4a748-2192-161a-0510-9bf59fe950b5")},
        [stores.TOKENS],
    ),
    Endpoint(
        "permissions",
        "POST /v1/internal/acl/authorize",
        [{"Resource": Exact("key"), "Segment": "a", "Access": Exact("read")}],
        len_max=64 * KIB,
    ),
    Endpoint(
        "preview", "POST /v1/acl/templated-policy/preview/{name}", {"Name": name("web")}, path_end="builtin/service"
    ),
    Endpoint(
        "autopilot",
        f"PUT {AUTOPILOT}",
        bodies.AUTOPILOT,
        parameters=["cas=1"],
        before=("PUT", AUTOPILOT, bodies.AUTOPILOT | {"MaxTrailingLogs": 250}),
        settings=lambda read: read,
    ),
    Endpoint("keyring", "POST /v1/operator/keyring", {"Key": GOSSIP_KEY}, agent="dc1-s1"),
    Endpoint(
        "keyring use",
        "PUT /v1/operator/keyring",
        {"Key": GOSSIP_KEY},
        before=("POST", "/v1/operator/keyring", {"Key": GOSSIP_KEY}),
        agent="dc1-s1",
    ),
    Endpoint("coordinate", "PUT /v1/coordinate/update", bodies.COORDINATE),
    Endpoint("snapshot", "PUT /v1/snapshot", b"not a snapshot"),
    Endpoint(
        "usage",
        "PUT /v1/federation/mesh/usage",
        {"Proxy": name("proxy"), "Service": name("web"), "Inbound": {"OpenConnections": 1, "Rate": 2}},
        len_max=64 * KIB,
    ),
]
ALL = {endpoint.name: endpoint for endpoint in _ENDPOINTS}

# Writes without a body, and one whose body is internal to `causeway import` (`make migration-test`).
NOT_COMPARED = re.compile(
    r"/v1/agent/(\w+/deregister|(service/)?maintenance|check/(pass|warn|fail)|join|leave|force-leave|reload)"
    r"|/v1/session/(renew|destroy)|/v1/federation/(failover|accept|drain|return|promote|remove|mesh/rotate-ca)"
    r"|/v1/acl/logout|/v1/operator/(accept|raft|import)"
    # Consul does not have these.
    r"|/v1/catalog/lease|/v1/snapshot/dry-run"
)


def check_complete() -> None:
    """Fails if the reference has an endpoint that is neither compared nor without a body."""
    routes = re.findall(r"^\| `((?:PUT|POST) \S+)`", (ROOT / "docs/reference/http-api.md").read_text(), re.M)
    compared = {endpoint.route for endpoint in _ENDPOINTS}
    if missing := [route for route in routes if route not in compared and not NOT_COMPARED.search(route)]:
        raise SystemExit(f"add these endpoints to tests/compare/endpoints.py: {', '.join(missing)}")


def prepare(federation: Federation) -> None:
    """Waits for a federation, and creates the records that the bodies refer to."""
    federation.await_ready()
    for path, body in [
        ("/v1/agent/service/register", {"Name": FIXTURE}),
        ("/v1/config", {"Kind": "service-defaults", "Name": FIXTURE, "Protocol": "http"}),
        ("/v1/acl/policy", {"Name": FIXTURE}),
        ("/v1/acl/role", {"Name": FIXTURE}),
    ]:
        federation.require(AGENT, "PUT", path, body)
    checks = [
        {"Name": "of-node", "Status": "passing"},
        {"Name": "of-service", "Status": "passing", "ServiceID": FIXTURE},
    ]
    for dc in DATACENTERS:
        for path, body in [
            (
                "/v1/catalog/register",
                {"Node": FIXTURE, "Address": bodies.ADDRESS, "Service": {"Service": FIXTURE}, "Checks": checks},
            ),
            ("/v1/acl/auth-method", usual(AUTH_METHOD) | {"Name": FIXTURE}),
            ("/v1/acl/binding-rule", usual(bodies.BINDING_RULE)),
        ]:
            federation.require(f"{dc}-s1", "PUT", path, body)
    for endpoint in _ENDPOINTS:
        for store in endpoint.stores:
            store.remember(federation)
