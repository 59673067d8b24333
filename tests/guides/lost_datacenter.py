#!/usr/bin/env python3
"""Follows docs/failover/lost-datacenter.md under load. follow.py starts this script in a network of its own.

Each of three datacenters has a server and a client agent. `web` runs in dc2 and dc3, and its policy prefers dc2.
dc2, the primary, is lost with all its disks and rebuilt. Then dc3 is lost and removed. Meanwhile, callers look up
`web` over HTTP and DNS, and call every instance in the answer.

The test fails if a lookup fails, is empty or leads to a dead machine, except between the loss of dc2 and the failover.
It also fails if a caller completes too few lookups in a phase, or if a command of the page was not run.
"""

import json
import os
import re
import shutil
import socket
import subprocess
import sys
import threading
import urllib.request
from collections import Counter
from collections.abc import Callable
from http.client import HTTPException
from pathlib import Path

from follow import DOCS, TIMEOUT_SECONDS, blocks, run, run_console

from harness.cluster import NotYetError, until

PAGE = DOCS / "failover/lost-datacenter.md"
DATACENTERS = (1, 2, 3)
WEB_PORT = 8080
REQUEST_TIMEOUT_SECONDS = 10
PHASE_TIMEOUT_SECONDS = 120
LOOKUP_INTERVAL_SECONDS = 0.2

# Lookups of each caller in a phase.
LOOKUPS_MIN = 15
# These take at least 20 s: longer than the hold-down time, and than the grace time for missing agents (15 s).
LOOKUPS_AFTER_RESTORE_MIN = 100

# RFC 1035, section 4.1: a header with one question, then the name, type A and class IN.
DNS_QUERY = b"\0\1\1\0\0\1\0\0\0\0\0\0" + b"\3web\7service\6consul\0" + b"\0\1\0\1"
# Type A, class IN, any TTL, and four bytes of data.
DNS_A_RECORD = re.compile(rb"\x00\x01\x00\x01.{4}\x00\x04(.{4})", re.DOTALL)

POLICY = 'Kind="service-resolver", Name="web", Failover { "*" { Datacenters=["dc2", "dc3"], HoldDown="2s" } }'


def main() -> None:
    os.environ["CONSUL_HTTP_ADDR"] = f"{client_address(1)}:8500"
    sections = read_sections()
    dc1, dc2, dc3 = (Datacenter(number) for number in DATACENTERS)
    for datacenter in (dc1, dc2, dc3):
        datacenter.start_server()
        datacenter.start_application()
    run(f"echo '{POLICY}' | causeway config write -", "")
    run("causeway kv put -datacenter=dc2 motto hello", "")

    callers = start_callers(client_address(1), answered_by=2)
    callers_in_dc3 = start_callers(client_address(3), answered_by=3)
    run("causeway snapshot save -datacenter=dc2 dc2.snap", "")
    check_phase("before the loss", callers + callers_in_dc3)

    # Only the callers in dc1 use dc2, so only their lookups may fail until the failover.
    stop_callers(callers)
    dc2.destroy()
    callers = start_callers(client_address(1), answered_by=3)
    run_console(sections.pop("See what is affected"))
    run("causeway federation status | grep '^dc2 *lost'", "")
    check_phase("dc2 is lost", callers + callers_in_dc3)

    run_console(sections.pop("Loss of the primary datacenter"))
    run(f"echo '{POLICY}' | causeway config write -", "")
    check_phase("dc1 is promoted", callers + callers_in_dc3)

    dc2.start_server()
    run("causeway federation status | grep '^dc2 *healthy'", "")
    callers += start_callers(server_address(2), answered_by=3)
    check_phase("dc2 has a new server", callers + callers_in_dc3)

    run_console(sections.pop("Rebuild a lost datacenter"))
    run("causeway kv get -datacenter=dc2 motto", "hello")
    check_phase("the backup is restored", callers + callers_in_dc3, LOOKUPS_AFTER_RESTORE_MIN)

    dc2.start_application()
    callers += start_callers(client_address(2), answered_by=2)
    wait_for_answers(client_address(1), answered_by=2)
    check_phase("lookups have moved back", callers + callers_in_dc3)

    stop_callers(callers_in_dc3)
    dc3.destroy()
    run_console(sections.pop("Remove a lost datacenter"))
    run("causeway catalog datacenters | sort", "dc1 dc2")
    check_phase("dc3 is removed", callers)

    stop_callers(callers)
    if sections:
        sys.exit(f"the commands of these sections were not run: {', '.join(sections)}")


def read_sections() -> dict[str, str]:
    """Returns the console blocks of the page by the heading of their section."""
    sections = {}
    for section in re.split(r"(?m)^#+ ", PAGE.read_text(encoding="utf-8"))[1:]:
        if commands := "".join(text for language, text in blocks(section) if language == "console"):
            sections[section.partition("\n")[0]] = commands
    return sections


def server_address(datacenter: int) -> str:
    return f"127.0.{datacenter}.1"


def client_address(datacenter: int) -> str:
    return f"127.0.{datacenter}.2"


class Datacenter:
    """Two machines: a server, and a client agent with the application. The end of the namespace stops them."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.directory = Path(f"dc{number}")
        self.processes: list[subprocess.Popen[bytes]] = []

    def start_server(self) -> None:
        seeds = [f"-retry-join-wan={server_address(other)}" for other in DATACENTERS if other != self.number]
        options = ["-server", "-bootstrap-expect=1", "-retry-interval-wan=1s", *seeds]
        self.start_agent("server", server_address(self.number), options)

    def start_application(self) -> None:
        address = client_address(self.number)
        options = [f"-retry-join={server_address(self.number)}", "-retry-interval=1s"]
        # dc1 has no instance, so that its callers depend on the other datacenters.
        if self.number != 1:
            self.start("web", [sys.executable, "-m", "http.server", "--bind", address, str(WEB_PORT)])
            check = f'check {{ http = "http://{address}:{WEB_PORT}/", interval = "1s" }}'
            options.append(f'-hcl=service {{ name = "web", port = {WEB_PORT}, {check} }}')
        self.start_agent("client", address, options)

    def destroy(self) -> None:
        """Kills all processes and erases their disks."""
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.wait()
        self.processes.clear()
        shutil.rmtree(self.directory)

    def start_agent(self, name: str, address: str, options: list[str]) -> None:
        identity = [f"-node={name}-{self.number}", f"-datacenter=dc{self.number}", '-hcl=primary_datacenter="dc2"']
        machine = [f"-bind={address}", f"-client={address}", f"-data-dir={self.directory / name}"]
        self.start(name, ["causeway", "agent", *identity, *machine, *options])

    def start(self, name: str, command: list[str]) -> None:
        self.directory.mkdir(exist_ok=True)
        with (self.directory / f"{name}.log").open("w") as log:
            self.processes.append(subprocess.Popen(command, stdout=log, stderr=log))


def lookup_http(agent: str) -> list[str]:
    entries = json.loads(get(f"http://{agent}:8500/v1/health/service/web?passing"))
    return [entry["Service"]["Address"] or entry["Node"]["Address"] for entry in entries]


def lookup_dns(agent: str) -> list[str]:
    """Asks without `dig`, because starting a process for each lookup limits the load on a busy machine."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as connection:
        connection.settimeout(REQUEST_TIMEOUT_SECONDS)
        connection.connect((agent, 8600))
        connection.send(DNS_QUERY)
        response = connection.recv(512)
    return [socket.inet_ntoa(address) for address in DNS_A_RECORD.findall(response)]


def get(url: str) -> bytes:
    with urllib.request.urlopen(url, timeout=REQUEST_TIMEOUT_SECONDS) as response:
        body: bytes = response.read()
    return body


LOOKUPS = (lookup_http, lookup_dns)
REQUEST_ERRORS = (OSError, HTTPException)


class Caller(threading.Thread):
    """Looks up `web` at an agent until it is stopped, and calls every instance in each answer."""

    def __init__(self, agent: str, lookup: Callable[[str], list[str]]) -> None:
        super().__init__(name=f"{lookup.__name__} at {agent}", daemon=True)
        self.agent = agent
        self.lookup = lookup
        self.stopped = threading.Event()
        self.lookups = 0
        self.failures: list[str] = []

    def run(self) -> None:
        while not self.stopped.wait(LOOKUP_INTERVAL_SECONDS):
            if failure := self.call():
                self.failures.append(f"{self.name}: {failure}")
            self.lookups += 1

    def call(self) -> str | None:
        """Returns what went wrong, if anything."""
        try:
            addresses = self.lookup(self.agent)
        except REQUEST_ERRORS as error:
            return f"the lookup failed: {error}"

        for address in addresses:
            try:
                get(f"http://{address}:{WEB_PORT}/")
            except REQUEST_ERRORS as error:
                return f"the answer leads to the dead machine {address}: {error}"
        return None if addresses else "the answer is empty"


def start_callers(agent: str, answered_by: int) -> list[Caller]:
    """Starts an HTTP and a DNS caller, as soon as the agent answers with the instance of a datacenter."""
    wait_for_answers(agent, answered_by)
    callers = [Caller(agent, lookup) for lookup in LOOKUPS]
    for caller in callers:
        caller.start()
    return callers


def stop_callers(callers: list[Caller]) -> None:
    for caller in callers:
        caller.stopped.set()
        caller.join()
    exit_on_failures("at the end of the phase", callers)


def wait_for_answers(agent: str, answered_by: int) -> None:
    def has_moved() -> bool:
        answers = [lookup(agent) for lookup in LOOKUPS]
        if any(answer != [client_address(answered_by)] for answer in answers):
            raise NotYetError(f"its answers are {answers}")
        return True

    what = f"the agent {agent} to answer with the instance in dc{answered_by}"
    until(has_moved, TIMEOUT_SECONDS, LOOKUP_INTERVAL_SECONDS, what, retry_on=REQUEST_ERRORS)


def check_phase(phase: str, callers: list[Caller], lookups_min: int = LOOKUPS_MIN) -> None:
    """Waits until each caller has completed `lookups_min` more lookups. Exits if any lookup so far went wrong."""
    before = {caller: caller.lookups for caller in callers}

    def have_completed() -> bool:
        if behind := [caller.name for caller in callers if caller.lookups - before[caller] < lookups_min]:
            raise NotYetError(f"too few by {', '.join(behind)}")
        return True

    try:
        until(have_completed, PHASE_TIMEOUT_SECONDS, LOOKUP_INTERVAL_SECONDS, f"{lookups_min} lookups ({phase})")
    finally:
        exit_on_failures(phase, callers)
    print(f"  {phase}: {sum(caller.lookups - before[caller] for caller in callers)} lookups", flush=True)


def exit_on_failures(phase: str, callers: list[Caller]) -> None:
    if failures := Counter(failure for caller in callers for failure in caller.failures):
        sys.exit("\n".join(f"{phase}: {failure} ({count} times)" for failure, count in failures.items()))


if __name__ == "__main__":
    main()
