#!/usr/bin/env python3
"""Tests `causeway drill -compose` on projects as people have them, and on drills that prove nothing.

    tests/containers/project_drills.py BINARY [SCENARIO]...

Needs Docker with Compose, and the BusyBox of `tests/tools/install.sh containers`.
"""

import re
import signal
import subprocess
import sys
from datetime import datetime
from pathlib import Path

from busybox_projects import (
    IMAGE,
    SERVE,
    TIMEOUT_SECONDS,
    Project,
    Report,
    read_report,
    run,
    run_scenarios,
    service,
    wait_until,
)

LOSE = ("lose-datacenter", "-dc=dc2", "-probes=probes.toml")
CUT = ("split-wan", "-dc=dc2", "-probes=probes.toml")
BRIEFLY = "-for=3s"
OUTAGE = "longest outage of shop from dc1"
RECOVERY = "the application has recovered after the fault"


def probe(host: str, origin: str = "dc1", outage_max: str = "3s") -> str:
    return f"""
        [[probe]]
        name = "shop"
        from = "{origin}"
        http = "http://{host}/"
        interval = "500ms"
        timeout = "4s"
        outage_max = "{outage_max}"
    """


def data_probe(host: str, origin: str) -> str:
    return f"""
        [[probe]]
        name = "orders"
        from = "{origin}"
        write = {{ http = "http://{host}/cgi-bin/store?{{record}}" }}
        list = {{ http = "http://{host}/cgi-bin/store" }}
        interval = "500ms"
        timeout = "4s"
        reconcile = "0s"
    """


def restarting_container(project: Project) -> None:
    """web is between two restarts when the drill begins, and the loss of its datacenter must kill it all the same."""
    db = service("dc2", f"until [ -e /tmp/ready ]; do sleep 1; done; exec {SERVE}")
    web = service("dc2", f"wget -qO- http://db/ && exec {SERVE}", depends_on=["db"], restart="on-failure")
    project.up({"client": service("dc1"), "db": db, "web": web})
    project.write("probes.toml", probe("web"))
    # Docker doubles the pause between restarts. The eighth pause lasts 13 s, which is enough to start the drill.
    wait_until("web pauses between restarts", lambda: int(project.inspect("web", "RestartCount")) >= 8)
    run("docker", "exec", project.container("db"), "touch", "/tmp/ready")
    report = project.drill(*LOSE, BRIEFLY)
    report.expect({OUTAGE: "exceeded"})
    assert sorted(report.fault["hit"]) == ["db", "web"], report.fault


def cut_without_packets(project: Project) -> None:
    """dc1 reaches dc2 only through a relay, so the cut drops nothing until the relay has a datacenter."""

    def up(datacenter_of_relay: str | None) -> None:
        services = {
            "client": service("dc1", networks=["dc1"]),
            "relay": service(datacenter_of_relay, "exec nc -ll -p 80 -e nc store 80", networks=["dc1", "dc2"]),
            "store": service("dc2", networks=["dc2"]),
        }
        project.up(services, {"dc1": {"internal": True}, "dc2": {"internal": True}})

    up(None)
    project.write("probes.toml", probe("relay"))
    report = project.drill(*CUT, BRIEFLY)
    report.expect({"every fault arrives": "not-tested"})
    assert report.fields["verdict"] == "not-tested", report.output
    up("dc1")
    report = project.drill(*CUT, BRIEFLY)
    report.expect({OUTAGE: "exceeded"})
    assert report.fault["effect"].startswith("dropped "), report.fault


def no_probe_runs(project: Project) -> None:
    """The only probe runs in the lost datacenter, or the drill has no probe at all."""
    project.up({"web1": service("dc1"), "web2": service("dc2")})
    project.write("probes.toml", probe("web1", origin="dc2"))
    project.drill(*LOSE, BRIEFLY).expect({"longest outage of shop from dc2": "not-tested"})
    project.drill("lose-datacenter", "-dc=dc2", BRIEFLY).expect({"a probe runs during every fault": "not-tested"})


def only_copy_beside_probe(project: Project) -> None:
    """The store and the data probe are both in the lost datacenter. A list that fails must not count as complete."""
    project.up({"web1": service("dc1"), "client": service("dc2"), "store": service("dc2")})
    project.write("probes.toml", data_probe("store", origin="client") + probe("web1"))
    report = project.drill(*LOSE, BRIEFLY)
    assert report.limit("temporarily missing records of orders from client")["verdict"] != "met", report.output


def records_behind_cut(project: Project) -> None:
    """Each datacenter stores only its own records, so the list is complete only on the side of the writer."""
    project.up({"web1": service("dc1"), "web2": service("dc2")})
    # The second probe sends packets for the cut to drop.
    project.write("probes.toml", data_probe("127.0.0.1", origin="dc2") + probe("web2"))
    report = project.drill(*CUT, BRIEFLY)
    report.expect({"temporarily missing records of orders from dc2": "exceeded", OUTAGE: "exceeded"})


def container_outside_project(project: Project) -> None:
    """Some versions of Compose write their labels into images, from which unrelated containers inherit the labels."""
    project.up({"web1": service("dc1"), "web2": service("dc2")})
    project.write("probes.toml", probe("web1"))
    labels = [
        f"com.docker.compose.project={project.name}",
        "com.docker.compose.service=tool",
        "causeway.datacenter=dc2",
    ]
    other = run("docker", "run", "-d", "--network=none", *(f"--label={it}" for it in labels), IMAGE, SERVE)
    project.cleanup.callback(run, "docker", "rm", "-f", other)
    state = ("docker", "inspect", "--format={{.State.Status}} {{.State.StartedAt}}", other)
    before = run(*state)
    report = project.drill(*LOSE, BRIEFLY)
    report.expect({})
    assert report.fault["hit"] == ["web2"], report.fault
    assert run(*state) == before


def start_until_killed(project: Project, *names: str) -> subprocess.Popen[str]:
    """Starts a long loss of dc2, and waits until it has killed the named services."""
    process = project.start(*LOSE, "-for=10m")

    def are_killed() -> bool:
        assert process.poll() is None, process.communicate()[0]
        return all(project.status(name) == "exited" for name in names)

    wait_until(f"the drill has killed {names}", are_killed)
    return process


def stop(process: subprocess.Popen[str], how: signal.Signals) -> str:
    process.send_signal(how)
    return process.communicate(timeout=TIMEOUT_SECONDS)[0]


def depends_on(project: Project) -> None:
    """app exits unless db answers, and db needs some seconds to start."""
    check = {"test": "wget -qO- http://127.0.0.1/", "interval": "2s", "retries": 60}
    db = service("dc2", f"sleep 4; exec {SERVE}", healthcheck=check)
    healthy_db = {"db": {"condition": "service_healthy"}}
    app = service("dc2", f"wget -qO- http://db/ && exec {SERVE}", depends_on=healthy_db)
    project.up({"web1": service("dc1"), "app": app, "db": db})
    project.write("probes.toml", probe("web1"))

    def expect_starts(count: int, output: str) -> None:
        def starts() -> int:
            assert project.status("app") == "running", output
            return run("docker", "logs", project.container("app")).count("started")

        assert "did not come back" not in output, output
        wait_until(f"app has started {count} times", lambda: starts() == count)

    report = project.drill(*LOSE, BRIEFLY)
    report.expect({})
    expect_starts(2, report.output)
    expect_starts(3, stop(start_until_killed(project, "app", "db"), signal.SIGINT))
    stop(start_until_killed(project, "app", "db"), signal.SIGKILL)
    expect_starts(4, project.command("clear"))


def container_does_not_return(project: Project) -> None:
    fragile = service("dc2", environment={"AFTER_CRASH": "exit"})
    project.up({"web1": service("dc1"), "web2": service("dc2"), "fragile": fragile})
    project.write("probes.toml", probe("web1"))

    def expect_named(output: str) -> None:
        assert "fragile did not come back: " in output and "web2 did not come back" not in output, output
        assert project.status("web2") == "running", output

    expect_named(stop(start_until_killed(project, "web2", "fragile"), signal.SIGINT))
    project.compose("up", "-d", "--force-recreate", "fragile")
    stop(start_until_killed(project, "web2", "fragile"), signal.SIGKILL)
    expect_named(project.command("clear", code=1))


def project_for_each_datacenter(project: Project) -> None:
    """Both projects have a service named web, and share the network of the first project."""
    second = project.sibling("dc2")
    project.up({"web": service("dc1")})
    shared = {"default": {"external": True, "name": f"{project.name}_default"}}
    second.up({"web": service("dc2", networks={"default": {"aliases": ["remote"]}})}, shared)
    assert "kill and later start web" in second.command("lose-datacenter", "-dc=dc2", "-dry-run")

    project.write("probes.toml", probe("remote", origin="web.dc1"))
    unmet = {"longest outage of shop from web.dc1": "exceeded"}
    started = project.inspect("web", "State.StartedAt")
    report = project.drill(*LOSE, BRIEFLY, f"-compose={second.file}")
    report.expect(unmet)
    assert report.fault["hit"] == ["web.dc2"], report.fault
    both = (f"-compose={second.file}", f"-project={project.name}", f"-project={second.name}")
    project.drill(*CUT, BRIEFLY, *both).expect(unmet)
    assert project.inspect("web", "State.StartedAt") == started and second.status("web") == "running"


def overlapping_faults(project: Project) -> None:
    """A container that two faults stop stays down until both are cleared, whichever is cleared first."""
    project.up({"web1": service("dc1"), **{name: service("dc2") for name in ("end", "kill", "both")}})
    for first in ("end", "kill"):
        steps = f"""
            about = "Stop a container twice"
            step = [
                {{ break = "end", nodes = ["end.dc2", "both.dc2"] }},
                {{ break = "kill", nodes = ["kill.dc2", "both.dc2"] }},
                {{ recover = "{first}" }},
                {{ run = "8s" }},
                {{ recover = "all" }},
            ]
        """
        project.write("overlap.toml", steps + probe("web1"))
        report = project.drill("run", "overlap.toml")
        report.expect({})
        early, late = (datetime.fromisoformat(project.inspect(name, "State.StartedAt")) for name in (first, "both"))
        assert (late - early).total_seconds() >= 8, f"{first} started at {early}, both at {late}\n{report.output}"


def kill_during_freeze(project: Project) -> None:
    """A killed container that is also frozen must not run when only the kill is cleared."""
    project.up({"web1": service("dc1"), "web2": service("dc2")})
    steps = """
        about = "Kill a frozen container"
        step = [
            { break = "freeze", nodes = "dc2" },
            { break = "kill", nodes = "dc2" },
            { recover = "kill" },
            { run = "3s" },
            { recover = "all" },
        ]
    """
    project.write("overlap.toml", steps + probe("web1"))
    project.drill("run", "overlap.toml").expect({})
    assert project.status("web2") == "running"


def idle_standby(project: Project) -> None:
    """Only dc1 serves requests. Without -dc, the drill must find that, and say so in the usual report files."""
    project.up({"client": service(None), "active": service("dc1"), "standby": service("dc2")})
    project.write("probes.toml", probe("active", origin="client"))
    report = project.drill("lose-datacenter", "-probes=probes.toml", BRIEFLY)
    report.expect({"longest outage of shop from client": "exceeded", "the drill passes for dc1": "exceeded"})
    turns = [(turn["name"], turn["report"]["broken"][0]["hit"]) for turn in report.fields["datacenters"]]
    assert turns == [("dc1", ["active"]), ("dc2", ["standby"])], turns
    assert re.search(r"\n  dc1 +FAIL .*\n( .*\n)*  dc2 +pass ", report.output), report.output


def interrupted_turn(project: Project) -> None:
    """The drill is killed during the loss of dc2, after dc1 has passed. The next one is killed in its first turn."""
    project.up({"client": service(None), "web1": service("dc1"), "web2": service("dc2")})
    project.write("probes.toml", probe("127.0.0.1", origin="client"))

    def kill_during_loss(name: str) -> Report:
        process = project.start("lose-datacenter", "-probes=probes.toml", "-for=10s")
        wait_until(f"the drill has killed {name}", lambda: project.status(name) == "exited")
        output = stop(process, signal.SIGKILL)
        project.command("clear")
        return read_report(project.directory / "reports/lose-datacenter", 1, output)

    unfinished = {"the drill runs to its end": "not-tested"}
    kill_during_loss("web2").expect({**unfinished, "the drill passes for dc2": "not-tested"})
    project.drill(*LOSE, BRIEFLY).expect({})
    kill_during_loss("web1").expect(unfinished)


def stale_name(project: Project) -> None:
    """The name still resolves, but only to the killed container."""
    project.up({"client": service("dc1"), "web": service("dc2")})
    address = run("docker", "exec", project.container("web"), "hostname", "-i")
    project.write("probes.toml", f'[[probe]]\nname = "name"\ndns = "{address}"\noutage_max = "2s"\n')
    project.drill(*LOSE, BRIEFLY).expect({"longest outage of name": "exceeded"})


def server_exits_cleanly(project: Project) -> None:
    """db finds its PID file and exits with 0. It is no job, and the turn of dc2 is not blamed for it."""
    check = {"test": "wget -qO- http://127.0.0.1/", "interval": "1h"}
    db = service("dc1", f"[ -e /tmp/pid ] || exec {SERVE}", healthcheck=check)
    project.up({"client": service(None), "db": db, "web2": service("dc2")})
    steps = 'about = "Lose one"\nrecovery = "3s"\nstep = [{ break = "kill", nodes = "{dc}" }]\n'
    project.write("lose.toml", steps + probe("127.0.0.1", origin="client"))
    turns = {"the drill passes for dc1": "exceeded", "the drill passes for dc2": "not-tested"}
    project.drill("run", "lose.toml").expect({RECOVERY: "exceeded", **turns})


def shared_volume(project: Project) -> None:
    stores = {f"store{number}": service(f"dc{number}", volumes=["uploads:/records"]) for number in (1, 2)}
    project.up(stores)
    assert f"{project.name}_uploads (dc1, dc2)" in project.command("lose-datacenter", "-dry-run")


def finished_job(project: Project) -> None:
    """The job still runs when its datacenter is lost. Started again, it has nothing left to do."""
    job = service("dc2", "[ -e /tmp/done ] || { touch /tmp/done; sleep 600; }")
    project.up({"web1": service("dc1"), "web2": service("dc2"), "migrate": job})
    project.write("probes.toml", probe("web1"))
    report = project.drill(*LOSE, BRIEFLY)
    report.expect({})
    assert "migrate has exited with code 0" in report.output, report.output


def rare_health_check(project: Project) -> None:
    """Docker checks db less often than the drill waits for the recovery. Only a failing check may fail the drill."""
    check = {"test": "[ ! -e /tmp/demoted ]", "interval": "40s"}
    healthy_db = {"db": {"condition": "service_healthy"}}
    db = service("dc2", healthcheck=check, environment={"AFTER_CRASH": "continue"})
    project.up({"web1": service("dc1"), "db": db, "app": service("dc2", depends_on=healthy_db)})

    def drill(fault: str) -> Report:
        steps = f'about = "Lose dc2"\nrecovery = "20s"\nstep = [{{ break = "{fault}", nodes = "dc2" }}]\n'
        project.write("lose.toml", steps + probe("web1"))
        return project.drill("run", "lose.toml")

    drill("kill").expect({})
    drill("freeze").expect({})
    # Without app, Compose does not wait for the first check, so Docker has never seen the new container healthy.
    project.compose("rm", "--stop", "--force", "app")
    project.up({"web1": service("dc1"), "db": {**db, "environment": {"AFTER_CRASH": "demote"}}})
    drill("kill").expect({RECOVERY: "exceeded"})


SCENARIOS = {
    scenario.__name__: scenario
    for scenario in (
        rare_health_check,
        depends_on,
        idle_standby,
        interrupted_turn,
        server_exits_cleanly,
        stale_name,
        shared_volume,
        finished_job,
        restarting_container,
        cut_without_packets,
        project_for_each_datacenter,
        overlapping_faults,
        kill_during_freeze,
        container_does_not_return,
        records_behind_cut,
        no_probe_runs,
        only_copy_beside_probe,
        container_outside_project,
    )
}

if __name__ == "__main__":
    run_scenarios(Path(sys.argv[1]).resolve(), {name: SCENARIOS[name] for name in sys.argv[2:] or SCENARIOS})
