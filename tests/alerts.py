#!/usr/bin/env python3
"""Tests the alerts and the dashboard of docs/examples with a real Prometheus that monitors a federation.

    tests/alerts.py BINARY

Runs the plan primary-secondary as local processes. Each case injects a fault, waits until the expected alerts fire and
`causeway status` names their cause, clears the fault, and waits until no alert is left. Fails if one of these does not happen in time,
and if no case triggers a rule. Uses the configuration of docs/examples with shorter times. Runs in a network namespace of its own.
Needs `tests/tools/install.sh alerts`.

Every query of the dashboard must return data, and its first row must show the loss of a datacenter. Faults that need other
topologies are given to promtool as the reports of the servers.
"""

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.parse
import urllib.request
from contextlib import ExitStack
from pathlib import Path

from harness.cluster import until
from harness.machine import spawn
from harness.network import Namespace
from harness.settings import ROOT

EXAMPLES = ROOT / "docs/examples"
# conda-forge's build, because that of Debian has no consul_sd_configs.
PROMETHEUS = ROOT / "target/tools/prometheus/bin/prometheus"
PANELS = json.loads((EXAMPLES / "grafana-dashboard.json").read_text())["panels"]

# Seconds until an alert must fire or resolve. Elections, failure detection and hold-downs take up to half a minute.
ALERT_TIMEOUT = 90

# Seconds for the whole test.
TOTAL_TIMEOUT = 15 * 60

# Replacements in the files of docs/examples: shorter waiting times, and agents without HTTPS and ACLs.
REPLACEMENTS = [
    (r"(for|scrape_interval|evaluation_interval): \d+[smh]", r"\1: 1s"),
    (r"\[5m\]", "[15s]"),
    ("causeway_mirror_age_seconds > 60", "causeway_mirror_age_seconds > 8"),
    (r"> 25 \* 3600", "> 30"),
    (r" (scheme|tls_config|authorization): .*", ""),
]

# Kills a job when this script ends for any reason. `spawn` does the same, but a wrapper can undo that.
CHILD = ["setpriv", "--pdeathsig", "KILL"]


def fetch(url, body=None):
    """Sends a GET, or a PUT if there is a body, and returns the body of the response."""
    request = urllib.request.Request(url, data=body, method="GET" if body is None else "PUT")
    with urllib.request.urlopen(request, timeout=15) as answer:
        return answer.read()


def wait_for(what, condition):
    # An agent may be down or still starting.
    return until(condition, ALERT_TIMEOUT, 1, what, retry_on=(OSError, ValueError))


class Job:
    """An agent or service started by `topology up`. Can be killed and started again with the same command."""

    def __init__(self, pid):
        self.pid, self.process = pid, None
        self.command = Path(f"/proc/{pid}/cmdline").read_text().split("\0")[:-1]
        self.dir = Path(self.command[-1]).parent
        self.dc, self.name = self.dir.parts[-2:]
        config = json.loads((self.dir / "config.json").read_text())
        self.is_agent, self.address = "node_name" in config, f"{config.get('client_addr')}:8500"

    def request(self, path, body=None):
        return fetch(f"http://{self.address}/v1/{path}", body)

    def kill(self):
        os.kill(self.pid, signal.SIGKILL)
        if self.process:
            self.process.wait()
        wait_for(f"{self.name} of {self.dc} has exited", lambda: not Path(f"/proc/{self.pid}").exists())

    def start(self, wrapper=(), options=()):
        self.process = spawn([*wrapper, *CHILD, *self.command, *options], self.dir / "log.txt")
        self.pid = self.process.pid


class Federation:
    """A federation run by `causeway topology up` in its own directory."""

    def __init__(self, binary, work, cleanup):
        self.binary, self.work = binary, work
        log = work / "topology.log"
        plan = [binary, "topology", "up", f"-dir={work}/federation", "primary-secondary"]
        process = spawn(plan, log)
        cleanup.callback(process.wait)
        cleanup.callback(process.send_signal, signal.SIGINT)
        wait_for("the federation is ready", lambda: "Press Ctrl-C to stop" in log.read_text())
        children = Path(f"/proc/{process.pid}/task").glob("*/children")
        jobs = [Job(int(pid)) for threads in children for pid in threads.read_text().split()]
        self.jobs = {f"{job.dc}/{job.name}": job for job in jobs}
        cleanup.callback(lambda: [job.kill() for job in jobs if job.process and job.process.poll() is None])

    def __getitem__(self, name):
        return self.jobs[name]

    def agents(self):
        return [job for job in self.jobs.values() if job.is_agent]

    def shorten_hold_down(self, service):
        """Each further failure doubles the hold-down time, so the default would soon exceed the timeout of an alert."""
        resolver = json.loads(self["dc1/server-1"].request(f"config/service-resolver/{service}"))
        resolver["Failover"]["*"]["HoldDown"] = "3s"
        self["dc1/server-1"].request("config", json.dumps(resolver).encode())

    def cut_links(self, dc, *others):
        """Drops all packets between the agents of a datacenter and those of the others. Prometheus still reaches them."""
        near, far = (
            ", ".join(job.address.split(":")[0] for job in self.agents() if job.dc in side) for side in [[dc], others]
        )
        drops = "".join(f"ip saddr {{ {a} }} ip daddr {{ {b} }} drop; " for a, b in [(near, far), (far, near)])
        subprocess.run(["nft", f"table ip cut {{ chain input {{ type filter hook input priority 0; {drops}}}; }}"], check=True)

    def restore_links(self):
        subprocess.run(["nft", "delete table ip cut"], check=True)

    def status(self):
        """Returns the exit code and the JSON of `causeway status` at the server of dc3, which runs in all cases."""
        command = [self.binary, "status", "-format=json", f"-http-addr={self['dc3/server-1'].address}"]
        result = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
        return result.returncode, json.loads(result.stdout)

    def is_healthy(self):
        code, status = self.status()
        if (code, status["State"]) != (0, "healthy"):
            raise ValueError(f"the status exits with {code}: {status}")
        return True

    def warns_of(self, cause):
        code, status = self.status()
        titles = [problem["Title"] for problem in status["Problems"] if problem["State"] != "planned"]
        if code != 2 or not any(cause in title for title in titles):
            raise ValueError(f"the status exits with {code}: {titles}")
        return True

    def start_snapshot_agent(self, directory):
        """Saves snapshots of dc3 until the process is stopped."""
        options = [f"-http-addr=http://{self['dc3/client-1'].address}", f"-local-path={directory}", "-interval=1s"]
        process = spawn([self.binary, "snapshot", "agent", *options], self.work / "snapshots.log")
        wait_for("a snapshot is saved", lambda: any(directory.glob("*.snap")))
        return process


class Prometheus:
    """A Prometheus server on a free port, with the configuration of docs/examples."""

    def __init__(self, federation, work, cleanup):
        home = work / "prometheus"
        (home / "datacenters").mkdir(parents=True)
        targets = [
            {"targets": [job.address], "labels": {"datacenter": job.dc, "role": job.name.split("-")[0]}}
            for job in federation.agents()
        ]
        (home / "datacenters/all.yml").write_text(json.dumps(targets))  # JSON is valid YAML.
        for file in ["prometheus.yml", "alerts.yml"]:
            text = (EXAMPLES / file).read_text()
            for pattern, replacement in REPLACEMENTS:
                text = re.sub(pattern, replacement, text)
            (home / file).write_text(text)
        discovery = {"server": federation["dc2/client-1"].address, "services": ["web"], "refresh_interval": "1s"}
        with (home / "prometheus.yml").open("a") as config:
            config.write(f"  - {json.dumps({'job_name': 'web', 'consul_sd_configs': [discovery]})}\n")
        with socket.create_server(("127.0.0.1", 0)) as free:
            address = f"127.0.0.1:{free.getsockname()[1]}"
        options = [f"--config.file={home}/prometheus.yml", f"--storage.tsdb.path={home}/data"]
        process = spawn([PROMETHEUS, *options, f"--web.listen-address={address}"], work / "prometheus.log")
        cleanup.callback(process.wait)
        cleanup.callback(process.terminate)
        self.api = f"http://{address}/api/v1"
        up = urllib.parse.quote(f'sum(up{{job="causeway"}}) == {len(targets)}')
        wait_for("all agents are scraped", lambda: self.data(f"query?query={up}")["result"])

    def data(self, path):
        return json.loads(fetch(f"{self.api}/{path}"))["data"]

    def values(self, query):
        """Returns the results that are numbers, by datacenter."""
        rows = self.data(f"query?query={urllib.parse.quote(query)}")["result"]
        numbers = [row for row in rows if row["value"][1] != "NaN"]
        return {row["metric"].get("dc") or row["metric"]["datacenter"]: float(row["value"][1]) for row in numbers}

    def web_targets(self):
        """Returns the instances of web that Prometheus has discovered in dc2: their health checks and scrapes, by address."""
        targets = [it for it in self.data("targets")["activeTargets"] if it["scrapePool"] == "web"]
        return {it["labels"]["instance"]: (it["discoveredLabels"]["__meta_consul_health"], it["health"]) for it in targets}

    def rules(self):
        return {rule["name"] for group in self.data("rules")["groups"] for rule in group["rules"]}

    def firing(self):
        """Returns the summaries of the firing alerts, by "ALERT DATACENTER"."""
        firing = [alert for alert in self.data("alerts")["alerts"] if alert["state"] == "firing"]
        key = lambda labels: f"{labels['alertname']} {labels.get('dc') or labels['datacenter']}"
        return {key(alert["labels"]): alert["annotations"]["summary"] for alert in firing}

    def is_calm(self):
        if firing := self.firing():
            raise ValueError(f"firing: {firing}")
        return True


# Test cases. Each injects a fault, yields the expected alerts, and clears the fault. Each alert has a part of the title under
# which `causeway status` must name its cause, or None if the servers cannot see the cause.


def service_fails(federation):
    """kill the only instance of web in dc2"""
    federation["dc2/web-1"].kill()

    def has_failed_over():
        found = json.loads(federation["dc2/client-1"].request("health/service/web?passing"))
        return found and all(row["Node"]["Datacenter"] != "dc2" for row in found)

    wait_for("lookups of web fail over to another datacenter", has_failed_over)
    yield {"CausewayServicesFailedOver dc2": "dc2 has too few healthy instances of the service web"}
    federation["dc2/web-1"].start()


def server_fails(federation):
    """kill one of the three servers of dc2"""
    federation["dc2/server-1"].kill()
    yield dict.fromkeys(["CausewayAgentDown dc2", "CausewayQuorumAtRisk dc2"], "1 of 3 servers of dc2 is down")
    federation["dc2/server-1"].start()


def voters_lack_sites(federation):
    """give only one server of dc3 a site"""
    server = federation["dc3/server-1"]
    server.kill()
    server.start(options=["-site=a"])
    yield {"CausewaySiteRuleViolated dc3": "dc3 would not survive the loss of every site"}
    server.kill()
    server.start()


def datacenter_loses_quorum(federation):
    """kill two of the three servers of dc2"""
    lost = [federation["dc2/server-1"], federation["dc2/server-2"]]
    for server in lost:
        server.kill()
    alerts = [
        "CausewayNoLeader dc2",
        "CausewayDatacenterDegraded dc2",
        "CausewayMirrorStale dc2",
        "CausewayDatacenterNotReady dc1",
    ]
    yield dict.fromkeys(alerts, "dc2 has no leader")
    for server in lost:
        server.start()


def primary_datacenter_fails(federation):
    """kill all servers of dc1, the primary datacenter"""
    lost = [federation[f"dc1/server-{number}"] for number in [1, 2, 3]]
    for server in lost:
        server.kill()
    alerts = ["CausewayDatacenterLost dc1", "CausewayConfigReplicationFailing dc2", "CausewayAgentDisconnected dc1"]
    yield dict.fromkeys(alerts, "dc1 is lost")
    for server in lost:
        server.start()


def datacenter_is_disconnected(federation):
    """cut all links of dc2"""
    federation.cut_links("dc2", "dc1", "dc3")
    yield {"CausewayDatacenterLost dc2": "dc2 is lost"}
    federation.restore_links()


def link_fails(federation):
    """cut the link between dc1 and dc2"""
    federation.cut_links("dc1", "dc2")
    yield dict.fromkeys(["CausewayLinkDown dc1", "CausewayLinkDown dc2"], "The link between dc1 and dc2 has failed")
    federation.restore_links()


def snapshots_fail(federation):
    """replace the directory of the snapshot agent in dc3 with a file"""
    directory = federation.work / "snapshots"
    process = federation.start_snapshot_agent(directory)
    directory.rename(federation.work / "snapshots.old")
    directory.touch()
    yield {"CausewaySnapshotsFailing dc3": "no healthy instance of the service consul-snapshot"}
    directory.unlink()
    directory.mkdir()
    wait_for("a snapshot is saved again", lambda: any(directory.glob("*.snap")))
    process.terminate()
    process.wait()


def snapshot_agent_stops(federation):
    """stop the snapshot agent of dc3 cleanly"""
    process = federation.start_snapshot_agent(federation.work / "backups")
    process.terminate()
    process.wait()
    # Only the agent that has served the last snapshot knows its time.
    yield {"CausewayBackupOld dc3": None}
    federation["dc3/server-1"].request("snapshot")


def certificate_is_wrong(federation):
    """give an agent of dc3 a certificate of another CA that expires at once"""
    agent, issued = federation["dc3/client-1"], federation.work / "ca"
    issued.mkdir()
    for command in ["ca create", "cert create -client -dc=dc3 -node=client-1"]:
        subprocess.run([federation.binary, "tls", *command.split()], cwd=issued, check=True, stdout=subprocess.DEVNULL)
    # Causeway issues no certificate that is in the last third of its validity, so sign the same one again.
    for options in [
        "-x509toreq -in dc3-client-consul-0.pem -key dc3-client-consul-0-key.pem -out request.pem",
        "-req -in request.pem -CA consul-agent-ca.pem -CAkey consul-agent-ca-key.pem -days 0 -out expired.pem",
    ]:
        subprocess.run(["openssl", "x509", "-copy_extensions", "copy", *options.split()], cwd=issued, check=True, capture_output=True)
    before = {name: (agent.dir / name).read_bytes() for name in ["cert.pem", "key.pem"]}
    (agent.dir / "cert.pem").write_bytes((issued / "expired.pem").read_bytes())
    (agent.dir / "key.pem").write_bytes((issued / "dc3-client-consul-0-key.pem").read_bytes())
    alerts = ["CausewayCertificateExpires dc3", "CausewayCertificatesRefused dc3"]
    yield dict.fromkeys(alerts, "Servers of dc3 reject the certificate of a node")
    for name, old in before.items():
        (agent.dir / name).write_bytes(old)


def disk_is_full(federation):
    """fill the 24 MB disk of a server of dc2"""
    server, disk = federation["dc2/server-3"], federation.work / "disk"
    data = server.dir / "data"
    disk.mkdir()
    server.kill()
    # The mount is visible only to this agent.
    script = 'mount -t tmpfs -o size=24m tmpfs "$0" && cp -a "$1/." "$0" && shift && exec "$@"'
    wrapper = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, disk, data]
    server.start(wrapper, [f"-data-dir={disk}"])
    wait_for("the server has a leader again", lambda: b":" in server.request("status/leader"))
    mounted = Path(f"/proc/{server.pid}/root{disk}")
    with (mounted / "ballast").open("wb", buffering=0) as ballast:
        try:
            while ballast.write(bytes(1 << 12)):
                pass
        except OSError:
            pass  # The disk is full.

    def log_fails():
        federation["dc2/server-1"].request("kv/ballast", bytes(100_000))
        return b"\ncauseway_raft_log_failed 1\n" in server.request("agent/metrics?format=prometheus")

    wait_for("the Raft log cannot be written", log_fails)
    yield dict.fromkeys(["CausewayDiskFull dc2", "CausewayRaftLogFailing dc2"], "the disk of server-3 is full")
    # Move the data to a larger disk.
    (mounted / "ballast").unlink()
    os.kill(server.pid, signal.SIGSTOP)
    shutil.rmtree(data)
    shutil.copytree(mounted, data)
    server.kill()
    server.start()


CASES = [
    service_fails,
    server_fails,
    voters_lack_sites,
    datacenter_loses_quorum,
    primary_datacenter_fails,
    datacenter_is_disconnected,
    link_fails,
    certificate_is_wrong,
    disk_is_full,
    snapshots_fail,
    snapshot_agent_stops,
]


def run(case, federation, prometheus):
    """Runs a test case and returns the names of the alerts that fired."""
    print(f"\n{case.__doc__}", flush=True)
    steps, started = case(federation), time.monotonic()
    expected = next(steps)
    pending = set(expected)

    def new_alerts():
        return {alert: summary for alert, summary in prometheus.firing().items() if alert in pending}

    while pending:
        for alert, summary in wait_for(f"alerts fire: {', '.join(sorted(pending))}", new_alerts).items():
            print(f"  {time.monotonic() - started:5.1f} s  {alert.split()[0]}: {summary}", flush=True)
            pending.remove(alert)
    for cause in sorted(set(filter(None, expected.values()))):
        wait_for(f"the status says: {cause}", lambda: federation.warns_of(cause))
        print(f"  {time.monotonic() - started:5.1f} s  status: {cause}", flush=True)
    next(steps, None)
    cleared = time.monotonic()
    wait_for("all alerts resolve after the fault is cleared", prometheus.is_calm)
    print(f"  all alerts resolved {time.monotonic() - cleared:.1f} s after the fault was cleared", flush=True)
    return {alert.split()[0] for alert in expected}


def check_dashboard(federation, prometheus):
    """Evaluates the queries of the dashboard while all is well, during a drain, and during faults."""
    (health,), (moved, drained), (ready,), *others = [[it["expr"] for it in panel["targets"]] for panel in PANELS]

    def shows(query, **expected):
        wait_for(f"{query} returns {expected}", lambda: expected.items() <= prometheus.values(query).items())

    def command(name, *arguments):
        address = f"-http-addr={federation['dc1/server-1'].address}"
        subprocess.run([federation.binary, "federation", name, address, *arguments], check=True, stdout=subprocess.DEVNULL)

    shows(health, dc1=0, dc2=0, dc3=0)
    shows(moved, dc1=0, dc2=0, dc3=0)
    shows(ready, dc1=1, dc2=1, dc3=1)

    command("drain", "-now", "-expires=1h", "dc3")
    shows(drained, dc3=100)
    command("return", "-now", "dc3")

    wait_for("Prometheus discovers one instance of web", lambda: len(prometheus.web_targets()) == 1)
    (local_web,) = prometheus.web_targets()

    # Each loop runs once, while the fault is injected.
    for _ in service_fails(federation):
        shows(moved, dc2=1)
        check_discovery(prometheus, local_web)
        for query in sum(others, []):
            wait_for(f"{query} returns data", lambda: prometheus.values(query))
    for _ in datacenter_is_disconnected(federation):
        shows('sum by (datacenter) (causeway_wan_health{health="lost"})', dc2=6)
        shows(health, dc1=0, dc2=2, dc3=0)
        losses = 'count by (dc) (ALERTS{alertname=~"Causeway(DatacenterLost|LinkDown)"})'
        wait_for("only dc2 has an alert about a loss", lambda: prometheus.values(losses) == {"dc2": 1})
    shows(health, dc1=0, dc2=0, dc3=0)
    for _ in primary_datacenter_fails(federation):
        shows(health, dc1=2, dc2=0, dc3=0)
        shows(moved, dc1=-1)
        shows(ready, dc1=-1)
    print(f"All queries of the {len(PANELS)} panels returned data.")


def check_discovery(prometheus, failed):
    """The last local instance must remain a target during a failover, or an alert on `up == 0` would end."""

    def has_both():
        targets = prometheus.web_targets()
        return len(targets) > 1 and targets.get(failed) == ("critical", "down")

    wait_for("the remote instance of web is a target, and the failed one is a target that is down", has_both)
    print("Prometheus kept the failed instance as a target during the failover.")


# Each row has a situation, what the scraped servers report, the first panel for dc1, dc2 and so on, and all alerts that fire.
# "1:2=lost" means that a server of dc1 reports dc2 as lost. "1b" is a second server of dc1.
REPORTS = [
    ("dc2 is disconnected", "1:2=lost 1:3=healthy 2:1=lost 2:3=lost 3:1=healthy 3:2=lost", "healthy, lost, healthy", "DatacenterLost 2"),
    ("dc2 is down", "1:2=lost 1:3=healthy 3:1=healthy 3:2=lost", "healthy, lost, healthy", "DatacenterLost 2"),
    ("dc2 is down, and only dc1 is scraped", "1:2=lost 1:3=healthy", "unknown, lost, healthy", "DatacenterLost 2"),
    ("dc2 is disconnected, and dc3 is not scraped", "1:2=lost 1:3=healthy 2:1=lost 2:3=lost", "link down, lost, healthy", "DatacenterLost 2"),
    ("dc2 and dc3 are down", "1:2=lost 1:3=lost", "unknown, lost, lost", "DatacenterLost 2, DatacenterLost 3"),
    ("one of two is down", "1:2=lost", "unknown, lost", "DatacenterLost 2"),
    ("the link between two is down", "1:2=lost 2:1=lost", "link down, link down", "LinkDown 1, LinkDown 2"),
    (
        "one link between three is down",
        "1:2=lost 1:3=healthy 2:1=lost 2:3=healthy 3:1=healthy 3:2=healthy",
        "link down, link down, healthy",
        "LinkDown 1, LinkDown 2",
    ),
    (
        "dc3 is down, and so is the link between the others",
        "1:2=lost 1:3=lost 2:1=lost 2:3=lost",
        "link down, link down, lost",
        "LinkDown 1, LinkDown 2, DatacenterLost 3",
    ),
    ("one server of dc1 is disconnected", "1:2=healthy 1b:2=lost 2:1=partial", "degraded, healthy", "DatacenterDegraded 1"),
    (
        "the line of dc2 is lossy",
        "1:2=lossy 1:3=healthy 2:1=lossy 2:3=lossy 3:1=healthy 3:2=lossy",
        "healthy, degraded, healthy",
        "DatacenterDegraded 2",
    ),
    (
        "one link between three is lossy",
        "1:2=lossy 1:3=healthy 2:1=lossy 2:3=healthy 3:1=healthy 3:2=healthy",
        "degraded, degraded, healthy",
        "DatacenterDegraded 1, DatacenterDegraded 2",
    ),
    ("the link between two is lossy", "1:2=lossy 2:1=lossy", "degraded, degraded", "DatacenterDegraded 1, DatacenterDegraded 2"),
    (
        "dc2 receives packets, but cannot send",
        "1:2=lost 1:3=healthy 2:1=one-way 2:3=one-way 3:1=healthy 3:2=lost",
        "healthy, lost, healthy",
        "DatacenterLost 2",
    ),
    (
        "dc2 is disconnected, and dc1 has a server down",
        "1:2=lost 1:3=healthy 2:1=lost 2:3=lost 3:1=partial 3:2=lost",
        "degraded, lost, healthy",
        "DatacenterDegraded 1, DatacenterLost 2",
    ),
]


def check_reports(work):
    """Evaluates the first panel and the alerts for each row of `REPORTS`."""
    options = PANELS[0]["fieldConfig"]["defaults"]["mappings"][0]["options"]
    values = {option["text"]: int(value) for value, option in options.items()}
    tests = []
    for name, reports, panel, alerts in REPORTS:
        series = set()
        for reporter, server, dc, health in re.findall(r"(\d)(\w?):(\d)=(\S+)", reports):
            labels = f'job="causeway", datacenter="dc{reporter}", instance="{reporter}{server}"'
            series |= {f"up{{{labels}}}", f'causeway_wan_health{{{labels}, dc="dc{dc}", health="{health}"}}'}
        shown = [(f'{{dc="dc{dc}"}}', values[text]) for dc, text in enumerate(panel.split(", "), 1)]
        firing = [(f'{{alertname="Causeway{alert}", dc="dc{dc}"}}', 1) for alert, dc in map(str.split, alerts.split(", "))]
        queries = {PANELS[0]["targets"][0]["expr"]: shown, 'group by (alertname, dc) (ALERTS{alertstate="firing"})': firing}
        checks = [
            {"expr": query, "eval_time": "3m", "exp_samples": [{"labels": labels, "value": value} for labels, value in rows]}
            for query, rows in queries.items()
        ]
        inputs = [{"series": it, "values": "1x4"} for it in series]
        tests.append({"name": name, "interval": "1m", "input_series": inputs, "promql_expr_test": checks})
    file = work / "reports.yml"
    file.write_text(json.dumps({"rule_files": [str(EXAMPLES / "alerts.yml")], "tests": tests}))
    subprocess.run(["promtool", "test", "rules", file], check=True)


def main():
    if len(sys.argv) != 2:
        raise SystemExit(__doc__)
    os.environ["PATH"] += ":/usr/sbin"
    for program in [PROMETHEUS, "promtool", "nft", "ip", "openssl", "setpriv", "unshare"]:
        if not shutil.which(program):
            raise SystemExit(f"alerts.py: {program} is missing: run tests/tools/install.sh alerts")
    for command in [["check", "config", "--syntax-only", EXAMPLES / "prometheus.yml"], ["test", "rules", ROOT / "tests/alerts.yml"]]:
        subprocess.run(["promtool", *command], check=True, stdout=subprocess.DEVNULL)
    for number in [signal.SIGALRM, signal.SIGTERM]:
        signal.signal(number, lambda number, _: sys.exit(f"alerts.py: stopped by {signal.Signals(number).name}"))
    signal.alarm(TOTAL_TIMEOUT)
    with ExitStack() as cleanup:
        work = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="causeway-alerts-")))
        check_reports(work)
        Namespace()
        federation = Federation(Path(sys.argv[1]).resolve(), work, cleanup)
        federation.shorten_hold_down("api")
        prometheus = Prometheus(federation, work, cleanup)
        wait_for("no alert fires in a healthy federation", prometheus.is_calm)
        wait_for("the status of a healthy federation is OK", federation.is_healthy)
        fired = set()
        for case in CASES:
            fired |= run(case, federation, prometheus)
        if missed := prometheus.rules() - fired:
            raise SystemExit(f"alerts.py: alerts without a test case: {', '.join(sorted(missed))}")
        print(f"\nAll {len(fired)} alerts fired and resolved.")
        check_dashboard(federation, prometheus)


main()
