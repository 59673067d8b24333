"""Looks up instances with all combinations of addresses, at agents with and without `translate_wan_addrs`."""

import itertools
from functools import partial

import dns.message
import dns.query
import dns.rcode

from .federation import DATACENTERS, TIMEOUT, Federation, Json
from .outcome import Case, Outcome, normalized, of_reply

NAME = "addresses"
NODE_ADDRESSES = {"ipv4": "192.0.2.1", "ipv6": "2001:db8::1", "name": "node.example"}
NODE_TAGS = {
    "none": {},
    "ipv4": {"lan": "192.0.2.9", "wan": "198.51.100.1"},
    "ipv6": {"wan": "2001:db8:1::1"},
    "name": {"wan": "wan.example"},
    "both": {
        "lan_ipv4": "192.0.2.3",
        "lan_ipv6": "2001:db8::3",
        "wan_ipv4": "198.51.100.3",
        "wan_ipv6": "2001:db8:1::3",
    },
}
SERVICE_ADDRESSES = {"none": "", "ipv4": "192.0.2.2", "ipv6": "2001:db8::2", "name": "service.example"}
SERVICE_TAGS = {
    "none": {},
    "ipv4": {"wan": {"Address": "198.51.100.2", "Port": 8443}},
    "ipv6": {"wan": {"Address": "2001:db8:1::2"}},
    "both": {"wan_ipv4": {"Address": "198.51.100.4", "Port": 84}, "wan_ipv6": {"Address": "2001:db8:1::4", "Port": 86}},
}
# All instances are in dc2.
CALLERS = {"translating": "dc1-s1", "not translating": "dc1-c1", "local": "dc2-c1"}
NODES = list(itertools.product(NODE_ADDRESSES, NODE_TAGS))
SERVICES = list(itertools.product(SERVICE_ADDRESSES, SERVICE_TAGS))
# Registered at the client agent of dc2, which has advertise_addr_wan.
AT_AGENT = "at-agent"


def prepare(federation: Federation) -> None:
    template = {"Name": "q-", "Template": {"Type": "name_prefix_match"}}
    service = {"Service": "${name.suffix}", "Failover": {"Datacenters": ["dc2"]}}
    for dc in DATACENTERS:
        federation.require(f"{dc}-s1", "POST", "/v1/query", template | {"Service": service})
    for node, instance in itertools.product(NODES, SERVICES):
        registration = {"Node": _name(node), "Address": NODE_ADDRESSES[node[0]], "TaggedAddresses": NODE_TAGS[node[1]]}
        registration["Service"] = {
            "Service": _name(node + instance),
            "Address": SERVICE_ADDRESSES[instance[0]],
            "TaggedAddresses": SERVICE_TAGS[instance[1]],
            "Port": 80,
        }
        federation.require("dc2-s1", "PUT", "/v1/catalog/register", registration)
    federation.require("dc2-c1", "PUT", "/v1/agent/service/register", {"Name": AT_AGENT, "Port": 80})
    # Copies of dc2 have all earlier records once they have this one.
    federation.await_success("dc1-s1", f"/v1/query/q-{AT_AGENT}/execute", b"dc2-c1")


def cases() -> list[Case]:
    found = []
    services = [*(_name(node + instance) for node, instance in itertools.product(NODES, SERVICES)), AT_AGENT]
    for caller, agent in CALLERS.items():
        lookups = []
        for node in [*map(_name, NODES), "dc2-c1"]:
            lookups += [(node, "catalog/node", partial(_read, agent, f"/v1/catalog/node/{node}?dc=dc2"))]
            lookups += [
                (node, f"node {kind}", partial(_resolve, agent, f"{node}.node.dc2", kind)) for kind in ("A", "AAAA")
            ]
        for service in services:
            for path in ("health/service", "catalog/service"):
                lookups += [(service, path, partial(_read, agent, f"/v1/{path}/{service}?dc=dc2"))]
            lookups += [(service, "execute", partial(_read, agent, f"/v1/query/q-{service}/execute"))]
            for kind in ("A", "AAAA", "SRV"):
                lookups += [(service, f"service {kind}", partial(_resolve, agent, f"{service}.service.dc2", kind))]
            lookups += [(service, "query SRV", partial(_resolve, agent, f"q-{service}.query", "SRV"))]
        found += [Case(f"{NAME}, {caller}, {subject}, {how}", run) for subject, how, run in lookups]
    return found


def _name(parts: tuple[str, ...]) -> str:
    """For example `ipv4-none-name-ipv6`: the address and the tagged addresses of the node, then of the service."""
    return "-".join(parts)


def _read(agent: str, path: str, federation: Federation) -> Outcome:
    return of_reply(federation, federation.send(agent, "GET", path))


def _resolve(agent: str, name: str, kind: str, federation: Federation) -> Outcome:
    host, port = federation.node(agent).dns
    reply = dns.query.udp(dns.message.make_query(f"{name}.consul", kind, use_edns=0), host, TIMEOUT, port)
    sections: Json = {"records": reply.answer, "additional": reply.additional}
    records = {name: sorted(str(rrset) for rrset in section) for name, section in sections.items()}
    return Outcome(dns.rcode.to_text(reply.rcode()), normalized(records, federation.net))
