"""What a case results in, and how two results differ."""

import hashlib
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from harness.clients import Reply

from .federation import Federation, Json

# These differ between two runs of the same system.
VOLATILE = {
    *("CreateIndex", "ModifyIndex", "Hash", "ContentHash", "LTime"),
    *("CreateTime", "CreatedAt", "UpdatedAt", "ExpirationTime", "LegacyCreateTime", "LegacyUpdateTime"),
}
UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
# Longer texts are compared by their digest.
TEXT_LEN_MAX = 200


@dataclass(frozen=True)
class Outcome:
    # An HTTP status, or the response code of DNS.
    status: int | str
    answer: Json
    data: Json = None
    # Only for the report: the texts of errors are not compared.
    error: str = ""

    @property
    def is_accepted(self) -> bool:
        return self.status in (200, "NOERROR")


@dataclass(frozen=True)
class Case:
    name: str
    run: Callable[[Federation], Outcome]


@dataclass(frozen=True)
class Difference:
    case: str
    # `status 200 -> 400`, or the path of a field; Consul comes first.
    what: str
    detail: str

    def __str__(self) -> str:
        return f"{self.case}: {self.what} ({self.detail})"


def of_reply(federation: Federation, reply: Reply, data: Json = None) -> Outcome:
    data = normalized(data, federation.net)
    if not reply.ok:
        return Outcome(reply.status, None, data, " ".join(reply.text[:160].split()))
    is_json = reply.headers.get("content-type", "").startswith("application/json") and reply.body.strip()
    return Outcome(reply.status, normalized(reply.json() if is_json else reply.text, federation.net), data)


def normalized(value: Json, net: str) -> Json:
    """Removes indexes, times, random IDs, and the addresses of the federation."""
    if isinstance(value, dict):
        return {name: normalized(item, net) for name, item in value.items() if name not in VOLATILE}
    if isinstance(value, list):
        return [normalized(item, net) for item in value]
    if not isinstance(value, str):
        return value
    if len(value) > TEXT_LEN_MAX:
        return f"<{len(value)} characters, {hashlib.sha256(value.encode()).hexdigest()[:8]}>"
    return UUID.sub("<uuid>", value).replace(f"{net}.", "<net>.")


def differences(case: str, theirs: Outcome, ours: Outcome) -> Iterator[Difference]:
    if theirs.status != ours.status:
        yield Difference(case, f"status {theirs.status} -> {ours.status}", ours.error or theirs.error)
    if theirs.is_accepted == ours.is_accepted:
        changed = {
            **dict(_changes("answer", theirs.answer, ours.answer)),
            **dict(_changes("data", theirs.data, ours.data)),
        }
        yield from (Difference(case, path, detail) for path, detail in changed.items())


def _changes(path: str, theirs: Json, ours: Json) -> Iterator[tuple[str, str]]:
    """Additional fields are no difference, and neither are empty ones that are left out: later versions do both."""
    if isinstance(theirs, dict) and isinstance(ours, dict):
        for name, value in theirs.items():
            if name in ours or not _is_empty(value):
                yield from _changes(f"{path}.{name[:40]}", value, ours.get(name))
    elif isinstance(theirs, list) and isinstance(ours, list) and len(theirs) == len(ours):
        for their_item, our_item in zip(theirs, ours, strict=True):
            yield from _changes(path, their_item, our_item)
    elif theirs != ours:
        yield path, f"{theirs!r:.150} -> {ours!r:.150}"


def _is_empty(value: Json) -> bool:
    return all(map(_is_empty, value.values())) if isinstance(value, dict) else not value
