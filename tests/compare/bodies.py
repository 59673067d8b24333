"""The bodies of requests, with the fields that Consul 1.8.7 has. Nothing that they name is ever contacted."""

from dataclasses import replace

from .federation import Json
from .fields import ID_LEN_MAX, Exact, Map, encoded, in_url, items, name, opaque, pairs, records, text, texts

ADDRESS = Exact("192.0.2.1")
# Longer than a comparison, so that no check changes its status.
NEVER = Exact("8000h")
# Records that exist before the first case.
FIXTURE = Exact("fixture")
DC2 = [Exact("dc2")]
SERVICE_META = pairs(text("b", 512), 64)
TAGGED_ADDRESSES = pairs({"Address": "198.51.100.1", "Port": 8443})
MESH_GATEWAY = {"Mode": Exact("local")}
EXPOSE = {"Paths": [{"Path": "/metrics", "LocalPathPort": 81, "ListenerPort": 82, "Protocol": Exact("http")}]}

UPSTREAMS = records(
    {
        "DestinationType": Exact("service"),
        "DestinationName": name("db"),
        "Datacenter": name("dc2"),
        "LocalBindAddress": "127.0.0.1",
        "LocalBindPort": 5432,
        "MeshGateway": MESH_GATEWAY,
    },
    lambda number: {"DestinationName": f"d{number:05}", "LocalBindPort": 10_000 + number},
)

PROXY = {
    "DestinationServiceName": name("web"),
    "DestinationServiceID": name("web-1"),
    "LocalServiceAddress": "127.0.0.1",
    "LocalServicePort": 80,
    "Config": opaque(),
    "Upstreams": UPSTREAMS,
    "MeshGateway": MESH_GATEWAY,
    "Expose": EXPOSE,
}

SERVICE = {
    "Tags": texts("primary"),
    "Address": "192.0.2.2",
    "TaggedAddresses": TAGGED_ADDRESSES,
    "Port": 80,
    "Meta": SERVICE_META,
    "Weights": {"Passing": 3, "Warning": 2},
    "EnableTagOverride": True,
}

NODE = {
    "Node": text("case", ID_LEN_MAX),
    "ID": Exact("40e4a748-2192-161a-0510-9bf59fe950b5"),
    "Address": "192.0.2.1",
    "TaggedAddresses": pairs("198.51.100.1"),
}

CATALOG_SERVICE = {"ID": text("web-1", ID_LEN_MAX), "Service": name("web"), **SERVICE}

CATALOG_CHECK = {
    "CheckID": text("alive", ID_LEN_MAX),
    "Name": text("Alive", ID_LEN_MAX),
    "Status": Exact("passing"),
    "Notes": "a note",
    "Output": "an output",
    "Definition": {
        "HTTP": "http://192.0.2.1/",
        "Method": "POST",
        "Header": pairs(["b"]),
        "Body": "a body",
        "Interval": Exact("10s"),
        "Timeout": Exact("1s"),
    },
}

PLAIN_NODE: dict[str, Json] = {"Node": Exact("case"), "Address": ADDRESS}
REGISTERED = PLAIN_NODE | {"Service": {"ID": "web-1", "Service": "web"}, "Check": {"CheckID": "alive", "Name": "Alive"}}

REGISTRATIONS = {
    "node": NODE | {"NodeMeta": pairs(), "Datacenter": Exact("dc1")},
    # Consul ignores ?dc here.
    "service": PLAIN_NODE | {"Datacenter": Exact("dc2"), "Service": CATALOG_SERVICE | {"Connect": {"Native": True}}},
    "proxy": PLAIN_NODE
    | {"Service": {"Service": Exact("proxy"), "Kind": Exact("connect-proxy"), "Port": 1, "Proxy": PROXY}},
    "check": PLAIN_NODE | {"Check": CATALOG_CHECK},
    "checks": PLAIN_NODE | {"Checks": records({"Name": Exact("c")}, lambda number: {"Name": f"c{number:05}"})},
}

TRANSACTIONS = {
    "key": {"KV": {"Verb": Exact("cas"), "Key": "case", "Value": encoded(b"hi"), "Flags": 3, "Index": 0}},
    "node": {"Node": {"Verb": Exact("set"), "Node": NODE | {"Meta": pairs()}}},
    "service": {"Service": {"Verb": Exact("set"), "Node": Exact("case"), "Service": CATALOG_SERVICE}},
    "check": {"Check": {"Verb": Exact("set"), "Check": {"Node": Exact("case"), **CATALOG_CHECK}}},
}

# An agent of Consul keeps watching the upstreams of a removed proxy, which slows down all later cases.
AGENT_PROXY = PROXY | {"Upstreams": replace(UPSTREAMS, limit=20)}

AGENT_SERVICES = {
    "service": {"ID": in_url("web-1"), "Name": name("web"), **SERVICE, "Check": {"TTL": NEVER, "Notes": "a note"}},
    "proxy": {"Name": Exact("proxy"), "Kind": Exact("connect-proxy"), "Port": 1, "Proxy": AGENT_PROXY},
    "sidecar": {
        "Name": Exact("web"),
        "Port": 80,
        "Connect": {"SidecarService": {"Port": 21_000, "Checks": [{"TTL": NEVER}]}},
    },
}

CHECK = {"Name": Exact("case"), "Interval": NEVER}
AGENT_CHECKS = {
    "ttl": {
        "ID": in_url("case"),
        "Name": text("Case", ID_LEN_MAX),
        "Notes": "a note",
        "ServiceID": FIXTURE,
        "TTL": NEVER,
        "Status": Exact("passing"),
        "DeregisterCriticalServiceAfter": NEVER,
    },
    "http": CHECK | {"HTTP": "http://127.0.0.1:1/", "Method": "POST", "Header": pairs(["b"]), "Body": "a body"},
    "tcp": CHECK | {"TCP": Exact("127.0.0.1:1"), "Timeout": Exact("1s"), "SuccessBeforePassing": 2},
    "script": CHECK | {"Args": items(Exact("true"), lambda number: "a", None)},
}

SESSION = {
    "Name": "case",
    "LockDelay": Exact("5s"),
    "Behavior": Exact("delete"),
    "TTL": Exact("1h"),
    "Node": FIXTURE,
    "NodeChecks": [Exact("of-node")],
    "ServiceChecks": [{"ID": Exact("of-service")}],
}

QUERY = {
    "Name": "case",
    "Token": "a-token",
    "Template": {"Type": Exact("name_prefix_match"), "Regexp": Exact("^case-(.*)$"), "RemoveEmptyTags": True},
    "Service": {
        "Service": "web",
        "Failover": {"NearestN": 2, "Datacenters": DC2},
        "OnlyPassing": True,
        "IgnoreCheckIDs": texts("alive"),
        "Near": "_agent",
        "Tags": texts("primary"),
        "NodeMeta": pairs(),
        "ServiceMeta": pairs(),
        "Connect": True,
    },
    "DNS": {"TTL": Exact("10s")},
}

ENTRY_NAME = text("case", 253)
ENTRIES: dict[str, dict[str, Json]] = {
    "service-defaults": {
        "Name": ENTRY_NAME,
        "Protocol": Exact("http"),
        "MeshGateway": MESH_GATEWAY,
        "Expose": EXPOSE,
        "ExternalSNI": "case.example",
        "Meta": SERVICE_META,
    },
    "proxy-defaults": {"Name": Exact("global"), "Config": opaque(), "MeshGateway": MESH_GATEWAY},
    "service-resolver": {
        "Name": ENTRY_NAME,
        "DefaultSubset": Exact("v1"),
        "Subsets": Map(v1={"Filter": text('Service.Meta.v == "1"', 8192, " "), "OnlyPassing": True}),
        "Failover": Map({"*": {"Service": text("other", 253), "Datacenters": DC2}}),
        "ConnectTimeout": Exact("3s"),
    },
    "service-router": {
        "Name": FIXTURE,
        "Routes": items(
            {
                "Match": {
                    "HTTP": {
                        "PathPrefix": "/a",
                        "Header": [{"Name": text("x-a", 16384), "Exact": "b", "Invert": True}],
                        "QueryParam": [{"Name": text("a", 1024), "Exact": "b"}],
                        "Methods": [Exact("GET")],
                    }
                },
                "Destination": {
                    "Service": FIXTURE,
                    "PrefixRewrite": "/b",
                    "RequestTimeout": Exact("3s"),
                    "NumRetries": 2,
                },
            },
            lambda number: {"Match": {"HTTP": {"PathExact": f"/{number:05}"}}},
            1024,
        ),
    },
    "service-splitter": {"Name": FIXTURE, "Splits": [{"Weight": 100, "Service": FIXTURE}]},
    "ingress-gateway": {
        "Name": ENTRY_NAME,
        "TLS": {"Enabled": True},
        "Listeners": [
            {"Port": 80, "Protocol": Exact("http"), "Services": [{"Name": FIXTURE, "Hosts": [Exact("a.example")]}]}
        ],
    },
    "terminating-gateway": {
        "Name": ENTRY_NAME,
        "Services": records(
            {"Name": text("web", 253), "CAFile": "ca", "CertFile": "cert", "KeyFile": "key", "SNI": "a.example"},
            lambda number: {"Name": f"s{number:05}"},
        ),
    },
}

INTENTION = {
    "SourceName": text("web", 253),
    "DestinationName": text("db", 253),
    "SourceType": Exact("consul"),
    "Action": Exact("deny"),
    "Description": text("a text", 512),
    "Meta": SERVICE_META,
}

GRANTS = {
    "Description": "a text",
    "Policies": [{"Name": FIXTURE}],
    "ServiceIdentities": records(
        {"ServiceName": text("web", 256), "Datacenters": DC2}, lambda number: {"ServiceName": f"s{number:05}"}
    ),
    "NodeIdentities": [{"NodeName": text("node", 256), "Datacenter": text("dc1", 63)}],
}
TOKEN = GRANTS | {"Roles": [{"Name": FIXTURE}]}
ROLE = {"Name": text("case", 256), **GRANTS}
POLICY = {
    "Name": text("case", 128),
    "Description": "a text",
    "Rules": text('key "a" { policy = "read" }', fill=" "),
    "Datacenters": DC2,
}
BINDING_RULE = {
    "Description": "a text",
    "AuthMethod": FIXTURE,
    "Selector": text('value.name == "web"', 8192, " "),
    "BindType": Exact("service"),
    "BindName": text("web", 256),
}


def auth_method(public_key: str) -> dict[str, Json]:
    return {
        "Name": text("case", 128),
        "Type": Exact("jwt"),
        "DisplayName": "Case",
        "Description": "a text",
        "MaxTokenTTL": Exact("1h"),
        "TokenLocality": Exact("local"),
        "Config": {
            "JWTValidationPubKeys": [Exact(public_key)],
            "BoundIssuer": "issuer",
            "ClaimMappings": Map(sub=Exact("name")),
        },
    }


AUTOPILOT = {
    "CleanupDeadServers": False,
    "LastContactThreshold": Exact("1s"),
    "MaxTrailingLogs": 100,
    "MinQuorum": 1,
    "ServerStabilizationTime": Exact("5s"),
}
CA = {"Provider": Exact("consul"), "Config": {"LeafCertTTL": Exact("48h0m0s"), "RotationPeriod": Exact("2160h")}}
COORDINATE = {"Node": FIXTURE, "Coord": {"Vec": [0.001] * 8, "Error": 1.5, "Adjustment": 0.5, "Height": 0.001}}
