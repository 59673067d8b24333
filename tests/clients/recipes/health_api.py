"""Shows why a caller that ignores the state of checks must ask the HTTP API for `?passing`."""

import json
import subprocess
from collections import Counter

from harness.clients import get, put

from .datacenters import API, Datacenters
from .instances import LOOPS, PORTS, await_services, start_grpc
from .machines import Machine
from .versions import NEWEST

PATH = "/v1/health/service/rpc"


def check_failed_instances(datacenters: Datacenters, remote: str) -> list[str]:
    """Adds two local instances with a critical check: one still accepts calls, and the other refuses connections."""
    running = Machine(datacenters.network, "failed-running", "10.2.9.1")
    stopped = Machine(datacenters.network, "failed-stopped", "10.2.9.2")
    start_grpc(running, running.write("answer", running.name))
    await_services(running, ["rpc"])

    for machine in (running, stopped):
        registration = {
            "Node": machine.name,
            "Address": machine.address,
            "Service": {"Service": "rpc", "Port": PORTS["rpc"]},
            "Check": {"Name": "rpc", "ServiceID": "rpc", "Status": "critical"},
        }
        reply = put(API, "/v1/catalog/register", json.dumps(registration).encode())
        assert reply.ok, f"cannot register {machine.name}: {reply.text}"

    failures = []
    listed = {row["Node"]["Node"] for row in get(API, PATH).json()}
    if listed != {remote, running.name, stopped.name}:
        failures.append(f"{PATH} must list {remote} and both failed instances, but lists {sorted(listed)}")
    for path, expected in ((PATH, {remote, running.name}), (f"{PATH}?passing", {remote})):
        command = [str(NEWEST.python), str(LOOPS / "grpc_from_health.py"), f"http://{API[0]}:{API[1]}{path}"]
        answers = Counter(subprocess.check_output(command, text=True).split())
        print(f"gRPC with all rows of {path}: answered by {dict(answers)}")
        if set(answers) != expected:
            failures.append(f"gRPC with all rows of {path}: answered by {sorted(answers)}, expected {sorted(expected)}")
    return failures
