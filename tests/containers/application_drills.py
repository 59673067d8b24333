#!/usr/bin/env python3
"""Tests `causeway drill -compose`: each fault does what it says, only to its targets, and is always cleared.

    tests/containers/application_drills.py BINARY [SCENARIO]...

Needs root, and Docker with Compose. The drill itself runs without root and without a route to the containers. The image
has no shell.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import uuid
from pathlib import Path

from harness.cluster import until
from harness.settings import ROOT

NAME = f"causeway-application-{os.getpid()}"
DATACENTERS = ["dc1", "dc2", "dc3"]
NETWORK6 = f"fd00:ca05:{os.getpid() % 0xFFFF:x}::"
NOBODY = 65534


def run(*command, **options):
    return subprocess.run(command, check=True, text=True, stdout=subprocess.PIPE, **options).stdout.strip()


def compose_file(secret, settings):
    config = {
        **settings,
        "server": True,
        "bootstrap_expect": 1,
        "retry_join_wan": [f"agent-{dc}" for dc in DATACENTERS],
        "retry_interval_wan": "1s",
        "failover": {"datacenters": DATACENTERS, "hold_down": "2s"},
    }
    web = {"image": NAME, "healthcheck": {"disable": True}, "restart": "always"}
    services = {"outside": {**web, "command": "demo-service -bind=0.0.0.0:8080"}}
    for number, dc in enumerate(DATACENTERS, 1):
        check = {"tcp": f"web-{dc}:8080", "interval": "1s"}
        service = {"name": f"only-{dc}" if dc == "dc1" else "web", "address": f"web-{dc}", "port": 8080, "check": check}
        own = json.dumps({**config, "datacenter": dc, "node_name": dc, "service": service})
        environment = {"CAUSEWAY_SHARED_SECRET": secret, "CONSUL_LOCAL_CONFIG": own}
        services[f"agent-{dc}"] = {"image": NAME, "command": "agent", "environment": environment}
        services[f"web-{dc}"] = {
            **web,
            "command": f"demo-service -bind=[::]:8080 -datacenter={dc}",
            "labels": {"causeway.datacenter": dc},
            "sysctls": {"net.ipv4.conf.all.rp_filter": 1},
            "networks": {"default": {}, "six": {"ipv6_address": f"{NETWORK6}1{number}"}},
        }
    six = {"internal": True, "enable_ipv6": True, "ipam": {"config": [{"subnet": f"{NETWORK6}/64"}]}}
    return {"version": "2.4", "services": services, "networks": {"default": {"internal": True}, "six": six}}


class Project:
    def __init__(self, directory, binary):
        self.directory = directory
        shutil.copy(binary, directory / "causeway")
        os.chown(directory, NOBODY, NOBODY)
        self.secret = run(binary, "keygen")

    def up(self, **settings):
        (self.directory / "docker-compose.yml").write_text(json.dumps(compose_file(self.secret, settings)))
        self.compose("up", "-d")

    def compose(self, *arguments):
        program = ["docker-compose"] if shutil.which("docker-compose") else ["docker", "compose"]
        return run(*program, "-p", NAME, *arguments, cwd=self.directory, stderr=subprocess.DEVNULL)

    def containers(self):
        ids = run("docker", "ps", "-aq", "-f", f"label=com.docker.compose.project={NAME}").split()
        return json.loads(run("docker", "inspect", *ids))

    def volumes(self):
        """Returns the volumes of this project only, because other tests remove their own meanwhile."""
        return {mount["Name"] for it in self.containers() for mount in it["Mounts"] if mount["Type"] == "volume"}

    def states(self):
        """Returns the status and the start time of each service."""
        return {
            it["Config"]["Labels"]["com.docker.compose.service"]: (it["State"]["Status"], it["State"]["StartedAt"])
            for it in self.containers()
        }

    def not_running(self):
        return {name: status for name, (status, _) in self.states().items() if status != "running"}

    def start(self, *arguments, path=os.environ["PATH"]):
        group = os.stat("/var/run/docker.sock").st_gid
        user = ["setpriv", f"--reuid={NOBODY}", f"--regid={group}", "--clear-groups"]
        return subprocess.Popen(
            ["unshare", "--net", *user, "./causeway", "drill", *arguments, "-compose=docker-compose.yml"],
            cwd=self.directory,
            env={"PATH": path, "HOME": str(self.directory)},
            text=True,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )

    def drill(self, *arguments, code=0, **options):
        process = self.start(*arguments, **options)
        output, _ = process.communicate(timeout=600)
        assert process.returncode == code, output
        return output

    def failing_probes(self, step, probes, code=1):
        """Runs one fault, and returns the names of the probes that kept failing, and the report."""
        text = f"about = 'test'\n[[step]]\n{step}\n"
        for name, lines in probes.items():
            text += f"[[probe]]\nname = '{name}'\noutage_max = '3s'\n{lines}\n"
        (self.directory / "test.toml").write_text(text)
        output = self.drill("run", "test.toml", code=code)
        assert "report:" in output, output
        report = self.report("test")
        assert all(it["verdict"] != "not-tested" for it in report["bounds"]), output
        failed = [it["what"] for it in report["bounds"] if it["verdict"] == "exceeded"]
        return {what.removeprefix("longest outage of ").split(" from ")[0] for what in failed}, report

    def report(self, name):
        return json.loads((self.directory / "reports" / name / "report.json").read_text())

    def await_fault(self, *arguments, condition):
        process = self.start(*arguments, "-for=10m")

        def is_injected():
            if condition():
                return True
            assert process.poll() is None, process.communicate()[0]
            return False

        until(is_injected, 180, 0.2, f"the fault of {arguments}")
        return process

    def is_reachable(self):
        """Tells whether the agent of dc1 reaches the agent of dc2."""
        command = ["docker", "exec", self.compose("ps", "-q", "agent-dc1"), "consul", "catalog", "nodes"]
        return subprocess.run([*command, "-datacenter=dc2"], capture_output=True, check=False).returncode == 0


def http(origin, host, more=""):
    return f"from = '{origin}'\nhttp = 'http://{host}:8080/'\n{more}"


LINK_PROBES = {
    "in": http("dc1", "web-dc2"),
    "out": http("dc2", "web-dc3"),
    "ipv6": http("dc1", f"[{NETWORK6}12]"),
    "beside": http("dc1", "web-dc3"),
    "within": http("agent-dc2", "web-dc2"),
    "outside": http("outside", "web-dc2"),
}
LINK = "break = 'link'\nbetween = 'dc2'\nand = '{others}'\n"


def dry_run(project):
    before = project.states()
    output = project.drill("lose-datacenter", "-dc=dc3", "-dry-run")
    assert "kill and later start agent-dc3, web-dc3" in output and "left alone: outside" in output, output
    output = project.drill("all", "-dry-run")
    assert "split-wan will" in output and "full-disk" in output.split("Left out")[1], output
    assert project.states() == before


def kill(project):
    before, volumes = project.states(), project.volumes()
    probes = {
        "there": http("dc1", "web-dc2"),
        "beside": http("dc1", "web-dc3"),
        "dns": "from = 'agent-dc1'\ndns = 'only-dc1.service.consul'\nserver = '127.0.0.1:8600'",
        "command": "from = 'agent-dc3'\ncommand = ['consul', 'catalog', 'nodes', '-datacenter=dc2']\n"
        "interval = '2s'\ntimeout = '15s'",
    }
    failing, report = project.failing_probes("break = 'kill'\nnodes = 'dc2'", probes)
    assert failing == {"there", "command"}, report["answers"]
    assert sorted(report["broken"][0]["hit"]) == ["agent-dc2", "web-dc2"], report["broken"]
    answers = " ".join(report["answers"])
    for text in ["marked dc2 as lost", "web in dc1 moved from dc2 to dc3", "forecast was right"]:
        assert text in answers, answers
    assert {name for name, state in project.states().items() if state != before[name]} == {"agent-dc2", "web-dc2"}
    assert not project.not_running(), project.not_running()
    assert volumes and project.volumes() == volumes, volumes


def cut(project):
    failing, report = project.failing_probes(LINK + "cut = true", LINK_PROBES)
    assert failing == {"in", "out", "ipv6"}, report["answers"]
    answers = " ".join(report["answers"])
    assert "marked dc2 as lost" in answers and "outside from outside runs outside" in answers, answers


def delay(project):
    # A request needs two round trips.
    probes = {
        "hurried": http("dc1", "web-dc2", "timeout = '1500ms'"),
        "patient": http("dc1", "web-dc2", "timeout = '4s'"),
        "ipv6": http("dc1", f"[{NETWORK6}12]", "timeout = '4s'"),
    }
    failing, report = project.failing_probes(LINK + "latency = '400ms'", probes)
    assert failing == {"hurried"}, report["answers"]


def applications_only(project):
    probes = {**LINK_PROBES, "agents": "from = 'agent-dc1'\nhttp = 'http://127.0.0.1:8500/v1/catalog/nodes?dc=dc2'"}
    failing, report = project.failing_probes("break = 'block-applications'\nnodes = 'dc2'", probes)
    assert failing == {"in", "out", "ipv6"}, report["answers"]


def drain(project):
    for name in ["evacuate", "drain-datacenter"]:
        project.drill(name, "-dc=dc2", "-for=1s")
        answers = project.report(name)["answers"]
        assert "web in dc1 and dc2 moved from dc2 to dc3" in " ".join(answers), answers


def missing_device(project):
    wrapper = project.directory / "bin/docker"
    wrapper.parent.mkdir()
    docker = shutil.which("docker")
    wrapper.write_text(f'#!/bin/bash\nexec {docker} "${{@/--device=*/--label=none}}"\n')
    wrapper.chmod(0o755)
    output = project.drill("slow-wan", "-dc=dc2", code=1, path=f"{wrapper.parent}:{os.environ['PATH']}")
    assert "cannot create a TUN device" in output and "limits" not in output, output


def interrupt(project):
    process = project.await_fault("freeze-datacenter", condition=project.not_running)
    assert "another drill is running" in project.drill("flap", code=1)
    process.send_signal(signal.SIGINT)
    output, _ = process.communicate(timeout=120)
    assert process.returncode == 1 and not project.not_running(), output


def crash(project):
    (project.directory / "both.toml").write_text(
        f"about = 'both'\n[[step]]\n{LINK}cut = true\n[[step]]\nbreak = 'kill'\nnodes = 'dc3'\n"
    )
    process = project.await_fault("run", "both.toml", condition=lambda: len(project.not_running()) == 2)
    assert not project.is_reachable()
    process.kill()
    process.wait()
    until(project.is_reachable, 90, 0.5, "the cut to end after the drill")
    assert 'Cleared "kill dc3"' in project.drill("clear")
    assert not project.not_running()
    assert "No drill has left a fault" in project.drill("clear")


def acls(project):
    """Replaces the agents, so it runs last."""
    management = str(uuid.uuid4())
    names = ["initial_management", "agent", "replication", "config_file_service_registration"]
    acl = {"enabled": True, "default_policy": "deny", "tokens": dict.fromkeys(names, management)}
    project.up(primary_datacenter="dc1", acl=acl)

    def consul(dc, *arguments):
        agent = project.compose("ps", "-q", f"agent-{dc}")
        deadline = time.monotonic() + 90
        while True:
            try:
                return run("docker", "exec", "-e", f"CONSUL_HTTP_TOKEN={management}", agent, "consul", *arguments)
            except subprocess.CalledProcessError:
                assert time.monotonic() < deadline, arguments
                time.sleep(0.5)

    def token_flag(name, *resources):
        rules = "".join(f'{resource}_prefix "" {{ policy = "read" }}\n' for resource in resources)
        consul("dc1", "acl", "policy", "create", f"-name={name}", f'-rules={rules}operator = "read"')
        token = json.loads(consul("dc1", "acl", "token", "create", f"-policy-name={name}", "-format=json"))
        for dc in DATACENTERS:
            consul(dc, "acl", "token", "read", f"-accessor-id={token['AccessorID']}")
        return f"-token={token['SecretID']}"

    reader = token_flag("reader", "agent", "node", "service")
    without_services = token_flag("without-services", "agent", "node")
    output = project.drill("lose-datacenter", code=1)
    assert "-token" in output, output
    output = project.drill("evacuate", "-dc=dc2", reader, code=1)
    assert "Permission denied" in output, output
    assert "No drill has left a fault" in project.drill("clear", reader)
    project.drill("freeze-datacenter", "-dc=dc2", without_services, "-for=1s")
    answers = " ".join(project.report("freeze-datacenter")["answers"])
    assert "needs service:read" in answers, answers


SCENARIOS = [dry_run, kill, cut, delay, applications_only, drain, missing_device, interrupt, crash, acls]


def main():
    binary, selected = Path(sys.argv[1]).resolve(), sys.argv[2:]
    unknown = set(selected) - {scenario.__name__ for scenario in SCENARIOS}
    assert not unknown, f"unknown scenarios: {unknown}"
    run(
        "bash",
        "-c",
        'set -o pipefail; "$0" "$1" "$2" | docker load',
        ROOT / "dc-server/packaging/image.sh",
        binary,
        f"{NAME}:latest",
    )
    with tempfile.TemporaryDirectory() as directory:
        project = Project(Path(directory), binary)
        try:
            project.up()
            for scenario in SCENARIOS:
                if not selected or scenario.__name__ in selected:
                    began = time.monotonic()
                    scenario(project)
                    print(f"{scenario.__name__}: passed in {time.monotonic() - began:.0f} s", flush=True)
        finally:
            project.compose("down", "--volumes", "--timeout=1")
            run("docker", "image", "rm", NAME)


if __name__ == "__main__":
    main()
