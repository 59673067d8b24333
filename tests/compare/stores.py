"""Reads the records that a case has written, and removes them for the next one."""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from urllib.parse import quote

from .federation import DATACENTERS, Federation, Json

# Receives the cases, and has its own services and checks.
AGENT = "dc1-c1"


@dataclass(frozen=True)
class Store:
    path: str
    key: str
    # The method, the path and the body that remove the record with a key.
    removal: Callable[[str], tuple[str, str, Json]] | None
    # The beginnings of paths with more about a record.
    details: Sequence[str] = ()
    datacenters: Sequence[str] = DATACENTERS
    # How long an accepted write may take to appear, in seconds.
    delay: float = 0

    def remember(self, federation: Federation) -> None:
        """Makes the present records permanent."""
        for dc in self.datacenters:
            federation.permanent[self.path, dc] = {self._key(record) for record in self._list(federation, dc)}

    def take(self, federation: Federation, is_accepted: bool) -> Json:
        """Returns the new records by datacenter, and removes them."""
        deadline = time.monotonic() + (self.delay if is_accepted else 0)
        while True:
            found = {dc: self._take_in(federation, dc) for dc in self.datacenters}
            if any(found.values()) or time.monotonic() >= deadline:
                return found
            time.sleep(0.05)

    def _take_in(self, federation: Federation, dc: str) -> list[Json]:
        permanent = federation.permanent[self.path, dc]
        records = [record for record in self._list(federation, dc) if self._key(record) not in permanent]
        found = [self._with_details(federation, dc, record) for record in records]
        for key in sorted({self._key(record) for record in records}, reverse=True):
            if self.removal:
                federation.require(self._agent(dc), *self.removal(key))
            else:
                permanent.add(key)
        return found

    def _with_details(self, federation: Federation, dc: str, record: Json) -> Json:
        key = quote(self._key(record), safe="")
        paths = self.details if len(key) < 1000 else ()
        return record | {
            path.split("/")[2]: federation.require(self._agent(dc), "GET", path + key).json() for path in paths
        }

    def _list(self, federation: Federation, dc: str) -> list[Json]:
        reply = federation.send(self._agent(dc), "GET", self.path)
        if reply.status == 404:
            return []
        if not reply.ok:
            raise RuntimeError(f"{federation.name}: cannot read {self.path}: {reply.status} {reply.text[:300]}")
        listed = reply.json() or []
        return [listed[key] for key in sorted(listed)] if isinstance(listed, dict) else list(listed)

    def _key(self, record: Json) -> str:
        return str(record[self.key])

    def _agent(self, dc: str) -> str:
        return AGENT if self.path.startswith("/v1/agent/") else f"{dc}-s1"


def by_path(method: str, prefix: str) -> Callable[[str], tuple[str, str, Json]]:
    return lambda key: (method, prefix + quote(key, safe=""), b"")


def in_primary(path: str, key: str, prefix: str, has_details: bool = False) -> Store:
    """Records that other datacenters only have as copies."""
    return Store(path, key, by_path("DELETE", prefix), [prefix] if has_details else [], ["dc1"])


def entries(kind: str) -> Store:
    return in_primary(f"/v1/config/{kind}", "Name", f"/v1/config/{kind}/")


KEYS = Store("/v1/kv/case?recurse", "Key", lambda _: ("DELETE", "/v1/kv/case?recurse", b""))
NODES = Store(
    "/v1/catalog/nodes",
    "Node",
    lambda node: ("PUT", "/v1/catalog/deregister", {"Node": node}),
    ["/v1/catalog/node/", "/v1/health/node/"],
)
SERVICES = Store("/v1/agent/services", "ID", by_path("PUT", "/v1/agent/service/deregister/"), datacenters=["dc1"])
CHECKS = Store("/v1/agent/checks", "CheckID", by_path("PUT", "/v1/agent/check/deregister/"), datacenters=["dc1"])
SESSIONS = Store("/v1/session/list", "ID", by_path("PUT", "/v1/session/destroy/"))
QUERIES = Store("/v1/query", "ID", by_path("DELETE", "/v1/query/"))
EVENTS = Store("/v1/event/list", "ID", None, delay=2)
INTENTIONS = in_primary("/v1/connect/intentions", "ID", "/v1/connect/intentions/")
TOKENS = in_primary("/v1/acl/tokens", "AccessorID", "/v1/acl/token/")
POLICIES = in_primary("/v1/acl/policies", "ID", "/v1/acl/policy/", has_details=True)
ROLES = in_primary("/v1/acl/roles", "ID", "/v1/acl/role/")
AUTH_METHODS = Store(
    "/v1/acl/auth-methods", "Name", by_path("DELETE", "/v1/acl/auth-method/"), ["/v1/acl/auth-method/"]
)
BINDING_RULES = Store("/v1/acl/binding-rules", "ID", by_path("DELETE", "/v1/acl/binding-rule/"))
# Logins create local tokens.
ALL_TOKENS = Store("/v1/acl/tokens?authmethod=fixture", "AccessorID", by_path("DELETE", "/v1/acl/token/"))
