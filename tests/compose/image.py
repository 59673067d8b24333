#!/usr/bin/env python3
"""Tests the container image: the commands of docs/start/containers.md, and files that were written for Consul.

    tests/compose/image.py BINARY [SCENARIO]...

Needs root, Docker with Compose, curl and traefik. Builds its own images, and uses only internal networks.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness.programs import await_output

ROOT = Path(__file__).resolve().parents[2]
NAME = f"causeway-compose-{os.getpid()}"
IMAGE = f"{NAME}:agent"
TRAEFIK = f"{NAME}:traefik"
TIMEOUT_SECONDS = 90
INTERNAL = {"networks": {"default": {"internal": True}}}

# Internal networks publish no ports, so curl connects to the containers.
FUNCTIONS = """
set -o pipefail
type docker-compose >/dev/null 2>&1 || docker-compose() { docker compose "$@"; }
container() {
  docker ps -aq -f "label=com.docker.compose.project=$COMPOSE_PROJECT_NAME" -f "label=com.docker.compose.service=$1"
}
inspect() { docker inspect -f "$2" "$(container "$1")"; }
address() { inspect "$1" '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' | grep .; }
consul() { docker exec "$(container "$1")" consul "${@:2}"; }
curl() {
  case "$*" in *:8500*) to=dc1 ;; *) to=traefik ;; esac
  to=$(address $to) && command curl --noproxy '*' --max-time 2 --connect-to "::$to:" "$@"
}
"""


class Project:
    """A Compose project in a directory of its own."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.name = f"{NAME}-{directory.name}"
        shutil.copytree(ROOT / "tests/compose", directory)
        self.write("docker-compose.override.yml", json.dumps(INTERNAL))

    def write(self, name: str, text: str) -> None:
        (self.directory / name).write_text(text)

    def attempt(self, command: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["bash", "-c", FUNCTIONS + command],
            cwd=self.directory,
            env={**os.environ, "COMPOSE_PROJECT_NAME": self.name},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=2 * TIMEOUT_SECONDS,
            check=False,
        )

    def run(self, command: str) -> str:
        result = self.attempt(command)
        assert result.returncode == 0, f"{command}\n{result.stdout}"
        return result.stdout.strip()

    def expect(self, command: str, pattern: str) -> None:
        await_output(self.attempt, command, pattern, TIMEOUT_SECONDS, interval=0.5)

    def replace_consul(self, file: str, secret: dict[str, object] | None = None) -> None:
        """Starts a file with the image and the secret as its only changes."""
        text = (self.directory / file).read_text()
        key = self.run(f"docker run --rm --network none {IMAGE} keygen | tee secret")
        change = {"image": IMAGE, **(secret or {"environment": {"CAUSEWAY_SHARED_SECRET": key}})}
        services = dict.fromkeys(re.findall(r"^  (\w+):$", text, re.MULTILINE), change)
        override = {"services": services, "secrets": {"causeway": {"file": "secret"}}, **INTERNAL}
        self.write("docker-compose.yml", text)
        self.write("docker-compose.override.yml", json.dumps(override))
        self.run("docker-compose up -d")
        for service in services:
            self.expect(f"inspect {service} '{{{{.State.Health.Status}}}}'", "^healthy")
            self.expect(f"docker top $(container {service}) -o uid,pid,args", r"\n *100 .* agent")

    def stop(self, service: str) -> None:
        assert self.run(f"docker wait $(docker stop $(container {service}))") == "0"


def page(project: Project) -> None:
    version = project.run(f"docker run --rm --network none {IMAGE} version").split()[1].removeprefix("v")

    def read(path: str) -> str:
        text = (ROOT / path).read_text()
        assert f"causeway:{version}" in text, f"{path} names another version than {version}"
        text = text.replace(f"causeway:{version}", IMAGE).replace("docker run", "docker run --network none")
        return re.sub(r"traefik:v[\d.]+", TRAEFIK, text)

    project.write("docker-compose.yml", read("docs/examples/compose/first-step.yml"))
    # The shop takes minutes to build, so tests/containers/shop.py tests it.
    first_step, _ = read("docs/start/containers.md").split("\n## A shop ")
    blocks = re.findall(r"```console\n(.*?)```", first_step, re.DOTALL)
    assert blocks
    for step in re.split(r"^\$ ", "".join(blocks), flags=re.MULTILINE)[1:]:
        command, _, output = step.strip().partition("\n")
        if output:
            project.expect(command, ".*".join(re.escape(part.strip(" ")) for part in output.split("...")))
        else:
            project.run(command)


def command_line(project: Project) -> None:
    project.replace_consul("command-line.yml")
    project.expect("consul second operator raft list-peers | grep -c true", "^3")
    project.expect("consul third kv put a kept", "Success")
    project.stop("server")
    project.run("docker-compose up -d --force-recreate server")
    project.expect("consul server kv get a", "^kept")
    project.run("docker cp $(container server):/consul/data/node-id node-id")


def mounted(project: Project) -> None:
    variables = {"CAUSEWAY_SHARED_SECRET_FILE": "/run/secrets/causeway"}
    project.replace_consul("mounted.yml", {"environment": variables, "secrets": ["causeway"]})
    project.expect("consul server catalog services", "db")
    project.stop("client")
    project.expect("consul server members", "client .* left")


def environment(project: Project) -> None:
    project.replace_consul("environment.yml")
    project.expect("consul server kv put -datacenter=lab a b", "Permission denied")
    # The health check of the page.
    project.run("consul server catalog services")
    log = project.run("docker logs $(container server)")
    assert f"dns://{project.run('address server')}:8600" in log
    assert "no effect: CONSUL_ALLOW_PRIVILEGED_PORTS." in log
    assert "can act as any node" in log
    assert project.run("cat secret") not in log


def start_services(project: Project, services: dict[str, dict[str, object]], names: str = "") -> None:
    file = {"services": {name: {"image": IMAGE, **service} for name, service in services.items()}}
    project.write("docker-compose.yml", json.dumps(file))
    project.run(f"docker-compose up -d {names}")


def new_address(project: Project) -> None:
    """Two clients still have each other when their server returns without data at another address."""
    secret = {"CAUSEWAY_SHARED_SECRET": project.run(f"docker run --rm --network none {IMAGE} keygen")}
    client: dict[str, object] = {"command": "agent -retry-join=server", "environment": secret}
    server: dict[str, object] = {"command": "agent -server -bootstrap", "environment": secret}
    filler: dict[str, object] = {"command": "demo-service"}
    services = {"server": server, "a": client, "b": client, "filler": filler}
    start_services(project, services, "server a b")
    for name in "ab":
        project.expect(f"consul {name} members | grep -c alive", "^3")
    old = project.run("address server")
    project.run("docker rm -fv $(container server) && docker-compose up -d filler && docker-compose up -d server")
    assert project.run("address server") != old
    project.expect("consul server members | grep -c 'alive *client'", "^2")
    project.expect("inspect filler '{{.State.Health.Status}}'", "^healthy")


def without_secret(project: Project) -> None:
    """The default command, a file that only root can read, and an agent that waits for a certificate."""
    project.write("private.hcl", 'data_dir = "/data" bind_addr = "127.0.0.1" server = true bootstrap = true')
    project.run("chmod 600 private.hcl")
    project.run(f"docker run --rm --network none -v $PWD:/files -w /files {IMAGE} tls ca create")
    enrolment = 'auto_encrypt { tls = true } ca_file = "/files/consul-agent-ca.pem"'
    services: dict[str, dict[str, object]] = {
        "dev": {},
        "checked": {"healthcheck": {"test": ["CMD", "consul", "kv", "get", "missing"], "interval": "1s"}},
        "interface": {"environment": {"CONSUL_BIND_INTERFACE": "eth0"}},
        "private": {"command": "agent -config-file=/files/private.hcl", "volumes": [".:/files"]},
        "waiting": {"command": ["agent", "-retry-join=127.0.0.1", "-hcl", enrolment], "volumes": [".:/files"]},
        "missing": {"command": "agent -server -bootstrap-expect=3 -client=0.0.0.0"},
        "confined": {"command": "agent -server -bootstrap -bind=127.0.0.1", "cap_drop": ["ALL"]},
    }
    start_services(project, services)
    project.expect("consul dev kv put a b", "Success")
    project.expect("inspect checked '{{.State.Health.Status}}'", "^unhealthy")
    project.expect("consul interface kv put a b", "Success")
    project.expect("consul private kv put a b", "Success")
    project.run("docker cp $(container private):/data/node-id node-id")
    project.expect("docker logs $(container private)", "runs as root: .*private.hcl: Permission denied")
    project.expect("docker logs $(container missing)", "CAUSEWAY_SHARED_SECRET=")
    project.expect("docker logs $(container confined)", "set 'user: consul'")
    project.expect("consul waiting health-check", "is starting")
    project.expect("consul waiting health-check -wait=300ms", "is starting")
    project.stop("waiting")


def owners(project: Project) -> None:
    """Volumes of root: of Consul with links to other files, for snapshots, and as in a pod with fsGroup."""
    project.run("""mkdir -p client/{serf,services} linked/serf server/raft other/dir pod backups
        echo 5d0c3a52-7f1e-4b9a-9c11-2e6f8a4b7d30 | tee client/node-id other/id && chmod 600 client/node-id other/id
        touch {client,linked}/serf/local.snapshot client/notes server/raft/raft.db other/{file,dir/file}
        ln -s /other/file client/cache && ln -s /other/dir client/services/dir
        ln other/id linked/node-id && ln -s /other/dir linked/raft
        chgrp 1000 pod && chmod 2775 pod""")

    def agent(directory: str, flags: str = "") -> dict[str, object]:
        volumes = [f"./{directory}:/consul/data", "./other:/other"]
        return {"command": f"agent -bind=127.0.0.1 {flags}", "volumes": volumes}

    def snapshots(directory: str) -> dict[str, object]:
        # Of the agents that share a lock, only one saves snapshots.
        command = f"snapshot agent -http-addr=pod:8500 -local-path=/backups -lock-key={directory} -service={directory}"
        return {"command": command, "volumes": [f"./{directory}:/backups"]}

    services = {
        "client": agent("client"),
        "linked": agent("linked"),
        "server": agent("server", "-server"),
        "pod": {**agent("pod", "-server -bootstrap -client=0.0.0.0"), "user": "consul"},
        "backups": snapshots("backups"),
        "shared": snapshots("other"),
    }
    start_services(project, services)
    project.expect("docker logs $(container client)", "Node ID: '5d0c3a52")
    project.expect("docker logs $(container linked)", "runs as root: .*no access to /consul/data/")
    project.expect("docker logs $(container server)", "Nothing was changed")
    project.expect("docker logs $(container shared)", "runs as root: .*no access to /backups")
    project.expect("find backups -name '*.snap' -user 100", "snap")
    assert "cannot make" not in project.run("docker logs $(container pod)")
    assert "as root" not in project.run("docker logs $(container client)")
    assert project.run("find other server client/notes ! -user 0") == ""


def other_programs(project: Project) -> None:
    """The entrypoint runs a command that is not one of Causeway, or says which image has the program."""
    run = "docker run --rm --network none"
    with_shell = f"{run} -v {ROOT}/target/tools/busybox/busybox:/bin/sh:ro"
    assert project.run(f"{with_shell} {IMAGE} sh -c 'consul version; echo $?'").endswith("\n0")
    assert project.attempt(f"{with_shell} {IMAGE} sh -c 'exit 3'").returncode == 3
    assert "-shell has sh" in project.attempt(f"{run} {IMAGE} sh -c true").stdout
    for typed in (f"{IMAGE} consul sh", f"--entrypoint consul {IMAGE} sh", f"{IMAGE} agnet"):
        assert " has no command " in project.attempt(f"{with_shell} {typed}").stdout, typed


SCENARIOS = {
    it.__name__: it
    for it in (page, new_address, command_line, mounted, environment, without_secret, owners, other_programs)
}


def run_scenario(directory: Path) -> None:
    project = Project(directory)
    try:
        SCENARIOS[directory.name](project)
    except AssertionError as error:
        print(project.attempt("docker-compose logs --no-color --tail 15").stdout, f"{directory.name} FAILED: {error}")
        raise
    finally:
        project.attempt("docker-compose down -v -t 0")
    print(f"{directory.name}: passed", flush=True)


def main() -> None:
    binary = Path(sys.argv[1]).resolve()
    work = Path(tempfile.mkdtemp())
    build = Project(work / "build")
    # The build of conda-forge needs the dynamic loader, but no library.
    traefik = f"""tar -chC "$(dirname "$(command -v traefik)")" traefik /lib*/ld-linux* |
        docker import -c 'ENTRYPOINT ["/traefik"]' - {TRAEFIK}"""
    agent = f"strip -o causeway '{binary}' && '{ROOT}/dc-server/packaging/image.sh' causeway {IMAGE} | docker load"
    try:
        with ThreadPoolExecutor() as pool:
            list(pool.map(build.run, [agent, traefik]))
            list(pool.map(run_scenario, [work / name for name in sys.argv[2:] or SCENARIOS]))
    finally:
        build.attempt(f"docker image rm {IMAGE} {TRAEFIK}")
        # Without root, the files of the containers remain.
        shutil.rmtree(work, ignore_errors=True)


if __name__ == "__main__":
    main()
