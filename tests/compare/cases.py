"""Generates the cases of an endpoint: sizes, and mistakes in fields and parameters."""

import zlib
from collections.abc import Iterator
from functools import partial

from .endpoints import Endpoint
from .federation import Json, encode
from .fields import Map, Path, Sized, at, label, replaced, usual, walk
from .outcome import Case


def generate(endpoint: Endpoint) -> list[Case]:
    def case(name: str, body: Json, query: str) -> Case:
        return Case(f"{endpoint.name}, {name}", partial(endpoint.run, body=body, query=query))

    bodies = [*_at_limits(endpoint), *_mistakes(endpoint.body), ("no body", b"")]
    return [
        *(case(name, usual(endpoint.body), query) for name, query in _queries(endpoint)),
        *(case(name, body, _datacenter(endpoint, name)) for name, body in bodies),
    ]


def _sized(body: Json) -> list[tuple[Path, Sized]]:
    return [(path, part) for path, part in walk(body) if isinstance(part, Sized)]


def _limit(endpoint: Endpoint, path: Path, field: Sized) -> int:
    return _fitting(endpoint, path, field, field.limit or endpoint.len_max)


def _fitting(endpoint: Endpoint, path: Path, field: Sized, size_max: int) -> int:
    """Returns the largest size at which the request is within its documented limit."""

    def request_len(size: int) -> int:
        return len(encode(replaced(endpoint.body, path, field.make(size))))

    # Each field grows evenly; Base64 in steps of three bytes.
    low, high = 300, 600
    steps = (endpoint.len_max - request_len(low)) * (high - low) // (request_len(high) - request_len(low))
    size = min(low + steps, size_max)
    while request_len(size) > endpoint.len_max:
        size -= 1
    return size


def _at_limits(endpoint: Endpoint) -> Iterator[tuple[str, Json]]:
    for path, field in _sized(endpoint.body):
        size = _limit(endpoint, path, field)
        yield f"{label(path)} at its limit ({size})", replaced(endpoint.body, path, field.make(size))


def _mistakes(described: Json) -> Iterator[tuple[str, Json]]:
    objects = [path for path, part in walk(described) if isinstance(part, dict) and not isinstance(part, Map)]
    for path in objects:
        body = usual(described)
        at(body, path)["Colour"] = "red"
        yield f"{label(path)} with an unknown field", body
        # The enclosing object, or else the first one inside.
        outer = [other for other in objects if other != path and other == path[: len(other)]]
        wrong_places = outer[-1:] or [other for other in objects if other != path][:1]
        for name in at(usual(described), path):
            body = usual(described)
            at(body, path)[_misspelled(name)] = at(body, path).pop(name)
            yield f"{label((*path, name))} misspelled", body
            for place in wrong_places:
                body = usual(described)
                if name not in at(body, place) and (*path, name) != place[: len(path) + 1]:
                    at(body, place)[name] = at(body, path).pop(name)
                    yield f"{label((*path, name))} misplaced in {label(place)}", body
    if () in objects:
        yield "dc as a field", usual(described) | {"dc": "dc2"}


def _queries(endpoint: Endpoint) -> Iterator[tuple[str, str]]:
    yield "usual", ""
    for query in ("dc=dc2", "datacenter=dc2", "dc=nowhere", "colour=red", "ns=default", *endpoint.parameters):
        yield f"?{query}", query
    for query in ("DC=dc2", *(_misspelled(query) for query in endpoint.parameters)):
        yield f"?{query} misspelled", query
    if isinstance(endpoint.body, dict):
        yield "a field as a parameter", f"{next(iter(endpoint.body))}=x"


def _misspelled(name: str) -> str:
    """Swaps the second and the third letter, or repeats the second."""
    if len(name) > 2 and name[1].lower() != name[2].lower():
        return name[0] + name[2] + name[1] + name[3:]
    return name[:2] + name[1:]


def _datacenter(endpoint: Endpoint, case: str) -> str:
    """Sends about half of the cases through the other datacenter."""
    return "dc=dc2" if endpoint.is_forwarded and endpoint.uses_dc and zlib.crc32(case.encode()) % 2 else ""
