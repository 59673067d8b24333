#!/usr/bin/env python3
"""Runs docs/examples/local-gateway.yml with the commands of docs/failover/local-gateway.md.

    tests/containers/gateway_example.py BINARY

Needs Docker with Compose, and curl. Uses a free port on 127.0.0.1, removes everything, and takes about a minute.
"""

import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

from shop import FUNCTIONS, free_port

from harness.programs import await_output
from harness.settings import ROOT

PROJECT = f"causeway-gateway-{os.getpid()}"
IMAGE = f"{PROJECT}:agent"
TIMEOUT_SECONDS = 60


def attempt(command: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["bash", "-c", FUNCTIONS + command], stdin=subprocess.DEVNULL, capture_output=True, text=True)


def run(command: str) -> str:
    result = attempt(command)
    assert result.returncode == 0, f"{command}\n{result.stdout}{result.stderr}"
    return result.stdout


def follow_page(binary: Path) -> None:
    run(f"strip -o causeway '{binary}' && '{ROOT}/dc-server/packaging/image.sh' causeway {IMAGE} | docker load")
    version = run(f"'{binary}' version").split()[1].removeprefix("v")
    address = f"127.0.0.1:{free_port()}"

    def read(path: str) -> str:
        text = (ROOT / path).read_text()
        assert f"causeway:{version}" in text, f"{path} names another version than {version}"
        return text.replace(f"causeway:{version}", IMAGE).replace("127.0.0.1:8080", address)

    Path("docker-compose.yml").write_text(read("docs/examples/local-gateway.yml"))
    (block,) = re.findall(r"```console\n(.*?)```", read("docs/failover/local-gateway.md"), re.DOTALL)
    for step in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
        command, _, output = step.strip().partition("\n")
        if output:
            await_output(attempt, command, re.escape(output), TIMEOUT_SECONDS, interval=0.5)
        else:
            run(command)


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    binary = Path(sys.argv[1]).resolve()
    os.environ["COMPOSE_PROJECT_NAME"] = PROJECT
    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        try:
            follow_page(binary)
        except AssertionError:
            print(attempt("docker-compose logs --tail 20").stdout, file=sys.stderr)
            raise
        finally:
            attempt(f"docker-compose down -v; docker image rm {IMAGE}")
    print("requests through the gateway of the Compose example fail over")


if __name__ == "__main__":
    main()
