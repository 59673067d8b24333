"""The services of a datacenter. Each answers with the name of its machine, which is that of the datacenter."""

import shutil
import socket
from collections.abc import Collection
from pathlib import Path

from harness.cluster import until

from .machines import Machine
from .versions import NEWEST, OLDEST, Versions

PORTS = {"web": 8080, "rpc": 9090, "cache": 6379, "db": 5432}
LOOPS = Path(__file__).with_name("loops")


def start_instances(machine: Machine) -> None:
    # If the instance closed connections, it would move the callers that do not move by themselves.
    keepalive = "keepalive_timeout 1h; keepalive_requests 1000000;"
    start_nginx(machine, f"server {{ listen {PORTS['web']}; {keepalive} return 200 {machine.name}; }}", OLDEST)
    answer = machine.write("answer", machine.name)
    start_grpc(machine, answer)
    start_databases(machine, answer)
    await_services(machine, PORTS)


def start_grpc(machine: Machine, answer: Path, delay: float = 0) -> None:
    address = f"{machine.address}:{PORTS['rpc']}"
    machine.start("rpc", [NEWEST.python, LOOPS / "grpc_server.py", address, answer, str(delay)])


def start_databases(machine: Machine, answer: Path) -> None:
    machine.start("cache", ["redis-server", "--protected-mode", "no", "--save", ""])
    _start_postgresql(machine)
    await_services(machine, ["cache", "db"])
    machine.run(["sh", "-c", f"redis-cli -x set site <{answer}"])


def await_services(machine: Machine, names: Collection[str]) -> None:
    until(lambda: all(_listens(machine, PORTS[name]) for name in names), 60, 0.5, f"the services of {machine.name}")


def start_nginx(machine: Machine, server: str, versions: Versions) -> None:
    main = "daemon off; master_process off; user root; pid nginx.pid; events {}"
    temporary = " ".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "scgi", "uwsgi"))
    config = machine.write("nginx.conf", f"{main}\nhttp {{\naccess_log off; {temporary}\n{server}}}\n")
    machine.start("nginx", [versions.program("nginx"), "-e", "stderr", "-p", machine.dir, "-c", config])


def _start_postgresql(machine: Machine) -> None:
    programs = max(Path("/usr/lib/postgresql").glob("*/bin"))
    as_postgres = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"]
    data = machine.dir / "db"
    data.mkdir()
    shutil.chown(data, "postgres")
    machine.run([*as_postgres, programs / "initdb", "--no-sync", "--auth=trust", "--username=app", "-EUTF8", data])
    machine.write("db/pg_hba.conf", "host all app samenet trust\n")

    settings = ["--listen_addresses=*", "--unix_socket_directories=", f"--cluster_name={machine.name}"]
    # The server is killed at the end, and would leave its files in /dev/shm.
    settings.append("--dynamic_shared_memory_type=mmap")
    machine.start("db", [*as_postgres, programs / "postgres", "-D", data, *settings])


def _listens(machine: Machine, port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((machine.address, port)) == 0
