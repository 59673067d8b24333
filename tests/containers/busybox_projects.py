"""Small Compose projects that run the programs of application.sh with BusyBox, and drills on these projects."""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

from harness.cluster import until

HERE = Path(__file__).resolve().parent
BUSYBOX = HERE.parents[1] / "target/tools/busybox/busybox"
IMAGE = f"causeway-busybox-{os.getpid()}"
COMPOSE = ["docker-compose"] if shutil.which("docker-compose") else ["docker", "compose"]
SERVE = "/www/cgi-bin/serve"
TIMEOUT_SECONDS = 400
CONCURRENT_SCENARIOS = 3

Service = dict[str, Any]


def run(*command: str | Path) -> str:
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    assert result.returncode == 0, f"{command}\n{result.stdout}{result.stderr}"
    return result.stdout.strip()


def wait_until(what: str, condition: Callable[[], object]) -> None:
    until(condition, TIMEOUT_SECONDS, 0.5, what)


def service(datacenter: str | None, script: str = f"exec {SERVE}", **settings: object) -> Service:
    labels = {"causeway.datacenter": datacenter} if datacenter else {}
    # No query leaves the container, and looking up a stopped container fails after two seconds.
    dns = {"dns": "127.0.0.1", "dns_search": ".", "dns_opt": ["timeout:2", "attempts:1"]}
    return {
        "image": IMAGE,
        **dns,
        "stop_signal": "SIGKILL",
        "labels": labels,
        "command": ["sh", "-c", script],
        **settings,
    }


@dataclass
class Report:
    """The report.json of a drill, and what the drill printed."""

    fields: dict[str, Any]
    output: str

    def expect(self, unmet: Mapping[str, str]) -> None:
        """Checks that exactly these limits are not met, each with its verdict."""
        found = {it["what"]: it["verdict"] for it in self.fields["bounds"] if it["verdict"] != "met"}
        assert found == unmet, f"expected {unmet}, found {found}\n{self.output}"

    def limit(self, what: str) -> dict[str, Any]:
        limits: list[dict[str, Any]] = self.fields["bounds"]
        return next(it for it in limits if it["what"] == what)

    @property
    def fault(self) -> dict[str, Any]:
        first: dict[str, Any] = self.fields["broken"][0]
        return first


def read_report(directory: Path, code: int, output: str) -> Report:
    """Reads a report, and checks that the exit code, report.json and junit.xml agree."""
    assert (directory / "report.json").exists(), f"the drill ended without a report\n{output}"
    fields = json.loads((directory / "report.json").read_text())
    verdicts = [it["verdict"] for it in fields["bounds"]]
    assert all(it["kept"] == (it["verdict"] == "met") for it in [fields, *fields["bounds"]]), output
    assert fields["kept"] == (set(verdicts) == {"met"}), output
    expected = {"met": 0, "inconclusive": 3}.get(fields["verdict"], 1)
    assert code == expected, f"the exit code {code} contradicts the report\n{output}"
    junit = ElementTree.parse(directory / "junit.xml")
    assert len(junit.findall(".//failure")) == verdicts.count("exceeded"), output
    assert len(junit.findall(".//error[@type='not-tested']")) == verdicts.count("not-tested"), output
    return Report(fields, output)


@dataclass
class Project:
    """A Compose project that has the name of its directory."""

    binary: Path
    directory: Path
    cleanup: ExitStack

    @property
    def name(self) -> str:
        return self.directory.name

    @property
    def file(self) -> Path:
        return self.directory / "docker-compose.yml"

    def sibling(self, suffix: str) -> "Project":
        """Returns a further project, which is removed together with this one."""
        return Project(self.binary, self.directory.with_name(f"{self.name}-{suffix}"), self.cleanup)

    def up(self, services: Mapping[str, Service], networks: Mapping[str, object] | None = None) -> None:
        if not self.directory.exists():
            self.directory.mkdir()
            self.cleanup.callback(self.remove)
        networks = networks or {"default": {"internal": True}}
        mounts = [mount.partition(":")[0] for service in services.values() for mount in service.get("volumes", [])]
        volumes = dict.fromkeys(mounts)
        file = {"version": "2.4", "services": services, "networks": networks, "volumes": volumes}
        self.file.write_text(json.dumps(file))
        self.compose("up", "-d")

    def remove(self) -> None:
        # A drill that was killed leaves containers that record its faults.
        for leftover in run("docker", "ps", "-aq", "-f", f"label=causeway.drill.project={self.name}").split():
            subprocess.run(["docker", "rm", "-f", leftover], capture_output=True, check=False)
        self.compose("down", "--volumes", "--timeout=0")

    def compose(self, *arguments: str) -> str:
        return run(*COMPOSE, "-p", self.name, "-f", self.file, *arguments)

    def container(self, name: str) -> str:
        labels = [f"project={self.name}", f"service={name}", "oneoff=False"]
        return run("docker", "ps", "-aq", *(f"--filter=label=com.docker.compose.{label}" for label in labels))

    def inspect(self, name: str, field: str) -> str:
        return run("docker", "inspect", f"--format={{{{.{field}}}}}", self.container(name))

    def status(self, name: str) -> str:
        return self.inspect(name, "State.Status")

    def write(self, name: str, text: str) -> None:
        (self.directory / name).write_text(text)

    def start(self, *arguments: str) -> subprocess.Popen[str]:
        """Starts `causeway drill` on this project."""
        process = subprocess.Popen(
            [self.binary, "drill", *arguments, "-compose=docker-compose.yml"],
            cwd=self.directory,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)
        return process

    def command(self, *arguments: str, code: int = 0) -> str:
        """Runs `causeway drill` with arguments for which it writes no report, and returns the output."""
        process = self.start(*arguments)
        output, _ = process.communicate(timeout=TIMEOUT_SECONDS)
        assert process.returncode == code, f"exit code {process.returncode} instead of {code}\n{output}"
        return output

    def drill(self, *arguments: str) -> Report:
        shutil.rmtree(self.directory / "reports", ignore_errors=True)
        process = self.start(*arguments)
        output, _ = process.communicate(timeout=TIMEOUT_SECONDS)
        name = Path(arguments[1]).stem if arguments[0] == "run" else arguments[0]
        return read_report(self.directory / "reports" / name, process.returncode, output)


@contextmanager
def imported_image(root: Path) -> Iterator[None]:
    assert BUSYBOX.exists(), f"{BUSYBOX} is missing: run tests/tools/install.sh containers"
    for directory in ("bin", "records", "tmp", "www/cgi-bin"):
        (root / directory).mkdir(parents=True)
    shutil.copy(BUSYBOX, root / "bin")
    for program in set(run(BUSYBOX, "--list").split()) - {"busybox"}:
        (root / "bin" / program).symlink_to("busybox")
    script = HERE / "application.sh"
    for name in re.findall(r"(?m)^run_(\w+)\(\)", script.read_text()):
        shutil.copy(script, root / "www/cgi-bin" / name)
    (root / "www/index.html").write_text("ok\n")
    run("docker", "import", shutil.make_archive(str(root), "tar", root), IMAGE)
    try:
        yield
    finally:
        run("docker", "image", "rm", IMAGE)


def run_scenarios(binary: Path, scenarios: Mapping[str, Callable[[Project], None]]) -> None:
    """Runs each scenario with a project of its own, and exits with 1 if a scenario has failed."""

    def passes(name: str) -> bool:
        began = time.monotonic()
        try:
            with ExitStack() as cleanup:
                scenarios[name](Project(binary, Path(work) / f"causeway{os.getpid()}-{name}", cleanup))
        except Exception:
            print(f"{name}: failed\n{traceback.format_exc()}", flush=True)
            return False
        print(f"{name}: passed in {time.monotonic() - began:.0f} s", flush=True)
        return True

    with (
        tempfile.TemporaryDirectory() as work,
        imported_image(Path(work) / "image"),
        ThreadPoolExecutor(CONCURRENT_SCENARIOS) as pool,
    ):
        results = list(pool.map(passes, scenarios))
    if not all(results):
        sys.exit(1)
