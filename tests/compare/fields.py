"""Describes a body: its usual value, and how each field grows.

A description is JSON in which some values are wrapped. A plain text grows until it fills the request.
"""

import base64
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from .federation import Json

# From docs/reference/limits.md.
NAME_LEN_MAX = 512
ID_LEN_MAX = 64 * 1024
DEPTH_MAX = 100
# The documented limit is ten times as high, but unoptimised builds then exceed the deadline of a write.
RECORDS_MAX = 1000
# Leaves room for the rest of the longest URL.
URL_PART_LEN_MAX = 60_000

Path = tuple[str | int, ...]


class Exact(str):
    """A text with a fixed format, such as a duration."""


class Map(dict[str, Json]):
    """An object whose names are chosen by the user."""


@dataclass(frozen=True)
class Sized:
    """A value that `make` produces in any size."""

    usual: Json
    make: Callable[[int], Json]
    # The documented limit; `None` if only the size of the request is limited.
    limit: int | None = None


def text(usual: str, limit: int | None = None, fill: str = "a") -> Sized:
    return Sized(Exact(usual), lambda size: usual.ljust(size, fill), limit)


def name(usual: str) -> Sized:
    return text(usual, NAME_LEN_MAX)


def in_url(usual: str) -> Sized:
    """An ID that has to fit into the URL that removes its record."""
    return text(usual, URL_PART_LEN_MAX)


def encoded(usual: bytes) -> Sized:
    return Sized(Exact(base64.b64encode(usual).decode()), lambda size: base64.b64encode(b"x" * size).decode())


def items(first: Json, further: Callable[[int], Json], limit: int | None) -> Sized:
    return Sized([first], lambda size: [usual(first), *map(further, range(1, size))], limit)


def records(first: Json, further: Callable[[int], Json], count: int = RECORDS_MAX) -> Sized:
    return items(first, further, count)


def texts(first: str) -> Sized:
    return items(first, lambda number: f"{first}{number:05}", None)


def pairs(value: Json = "b", limit: int | None = None) -> Sized:
    item = usual(value)
    return Sized(Map(a=value), lambda size: {f"a{number:05}": item for number in range(size)}, limit)


def opaque() -> Map:
    """Configuration that is not interpreted."""

    def nested(depth: int) -> Json:
        return {"a": nested(depth - 1)} if depth > 1 else 1

    return Map(text="b", list=["c", "d"], nested=Sized(1, nested, DEPTH_MAX - 1))


def usual(described: Json) -> Json:
    if isinstance(described, Sized):
        return usual(described.usual)
    if isinstance(described, dict):
        return {key: usual(value) for key, value in described.items()}
    if isinstance(described, list):
        return [usual(value) for value in described]
    return described


def walk(described: Json, path: Path = ()) -> Iterator[tuple[Path, Json]]:
    """Returns all parts of a description, with plain texts as `Sized`."""
    if type(described) is str:
        described = text(described)
    yield path, described
    if isinstance(described, Sized):
        yield from walk(described.usual, path)
    elif isinstance(described, dict):
        for key, value in described.items():
            yield from walk(value, (*path, key))
    elif isinstance(described, list):
        for index, value in enumerate(described):
            yield from walk(value, (*path, index))


def at(body: Json, path: Path) -> Json:
    for step in path:
        body = body[step]
    return body


def replaced(described: Json, path: Path, value: Json) -> Json:
    """Returns the usual body with another value at a path."""
    if not path:
        return value
    body = usual(described)
    at(body, path[:-1])[path[-1]] = value
    return body


def label(path: Path) -> str:
    return ".".join(step if isinstance(step, str) else "[]" for step in path).replace(".[]", "[]") or "body"
