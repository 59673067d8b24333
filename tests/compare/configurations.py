"""Generates configurations from the keys in the manual. What starts a release must start this build.

Each setting is validated alone. Starting an agent takes longer, so that is done for groups of valid settings.
"""

import json
import random
import re
import subprocess
import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from harness.cluster import until
from harness.settings import ROOT

from . import bodies, cases
from .federation import TIMEOUT, Federation, Json
from .fields import usual
from .outcome import Case, Outcome

NAME = "configuration"
GROUP_LEN = 8
BASE = {"server": True, "bootstrap_expect": 1, "node_name": "one", "bind_addr": "127.0.0.1", "data_dir": "data"}
STARTED = "==> Log data will now stream in"

TEMPLATES = [
    "{{ GetInterfaceIP `lo` }}",
    "{{ GetAllInterfaces | include `name` `absent0` | attr `address` }}",
    "{{ GetNothing }}",
]
# By the first word of the type in the manual.
VALUES: dict[str, list[Json]] = {
    "boolean": [True, False],
    "integer": [0, 1, -1, 100_000],
    "number": [0, 0.5, -1],
    "port": [-1, 0, 9100],
    "duration": ["0s", "10s", "8000h"],
    "string": ["", "a", "127.0.0.1"],
    "secret": ["", "a"],
    "list": [[], ["a"], ["127.0.0.1"], ["a=b"]],
    "map": [{}, {"a": "b"}],
}
# For keys whose type the manual does not name.
ANY_VALUES: list[Json] = [True, 1, "10s", ["a"]]
WATCHES = [{"type": "key", "key": "a", "args": ["true"]}, {"type": "service", "service": "a", "args": ["true"]}]

# A name, and the content of a file.
Setting = tuple[str, Json]


def validations() -> list[Case]:
    return [Case(f"{NAME}, {name}", partial(_validate, content), has_consul=False) for name, content in _settings()]


def starts(release: Federation, outcomes: dict[str, Outcome]) -> list[Case]:
    """Returns groups of the settings that a release has found valid, the same ones in each run."""
    valid = [setting for setting in _settings() if outcomes[f"{NAME}, {setting[0]}"].is_accepted]
    random.Random(0).shuffle(valid)
    groups = [dict(valid[start : start + GROUP_LEN]) for start in range(0, len(valid), GROUP_LEN)]
    return [
        Case(f"{NAME}, start with {', '.join(group)}", partial(_start, list(group.values())), release.name)
        for group in groups
    ]


def _settings() -> Iterator[Setting]:
    for key, values in _keys():
        for value in values:
            content = value
            for name in reversed(key.split(".")):
                content = {name: content}
            yield f"{key} = {json.dumps(value)}", content
    definitions = [
        *((f"service {kind}", "service", body) for kind, body in bodies.AGENT_SERVICES.items()),
        *((f"check {kind}", "check", body) for kind, body in bodies.AGENT_CHECKS.items()),
        *((f"watch {watch['type']}", "watches", watch) for watch in WATCHES),
    ]
    for name, key, described in definitions:
        for mistake, body in [("usual", usual(described)), *cases.mistakes(described)]:
            yield f"{name}, {mistake}", {key: [body] if key == "watches" else body}


def _keys() -> Iterator[tuple[str, list[Json]]]:
    for line in (ROOT / "docs/reference/configuration.md").read_text().splitlines():
        if not line.startswith("| `"):
            continue
        names, kind = line.split(" | ")[:2]
        values = VALUES.get(kind.split(",")[0].split(" ")[0], ANY_VALUES)
        if "templates" in kind:
            values = values + ([[it] for it in TEMPLATES] if kind.startswith("list") else [*TEMPLATES])
        yield from ((key, values) for key in re.findall(r"`([\w.]+)`", names))


def _write(directory: str, contents: list[Json]) -> None:
    Path(directory, "config").mkdir()
    for number, content in enumerate([BASE, *contents]):
        Path(directory, "config", f"{number}.json").write_text(json.dumps(content))


def _validate(content: Json, federation: Federation) -> Outcome:
    with tempfile.TemporaryDirectory() as directory:
        _write(directory, [content])
        command = [str(federation.binary), "validate", "config"]
        result = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    return Outcome("valid" if result.returncode == 0 else "invalid", None, error=result.stderr[-300:].strip())


def _start(contents: list[Json], federation: Federation) -> Outcome:
    """Starts an agent in a network of its own, so that it can use any port, and reaches nothing."""
    with tempfile.TemporaryDirectory() as directory:
        _write(directory, contents)
        log = Path(directory, "output")
        script = 'ip link set lo up && exec "$0" agent -config-dir=config'
        with log.open("wb") as output:
            command = ["unshare", "--net", "sh", "-c", script, str(federation.binary)]
            agent = subprocess.Popen(command, cwd=directory, stdout=output, stderr=output)
        try:
            until(lambda: agent.poll() is not None or STARTED in log.read_text(), TIMEOUT, 0.02, "a start")
        finally:
            agent.kill()
            agent.wait()
        text = log.read_text()
    return Outcome("started" if STARTED in text else "stopped", None, error=text[-300:].strip())
