#!/usr/bin/env python3
"""Moves a datacenter of Consul to Causeway and back, with the commands of docs/start/migration.md and while applications use it.

    tests/migration.py BINARY

Five machines with three servers and two client agents, 100,000 keys, ACLs, services, checks, queries, intentions and locks.
Applications keep their addresses and tokens; one runs on a server. They change and delete records of every kind in all phases,
and two nodes of Vault store their data. Then everything is moved a second time.

Prints how long applications could not write. Fails if anything that was acknowledged is lost. Runs as root in network
namespaces of its own. CONSUL is the path of Consul's program. Default: where tests/bench/get_peers.sh unpacks it.
SEED chooses the changes. ACLS=configured puts the management token into the configuration.
"""

import base64
import concurrent.futures
import contextlib
import ctypes
import http.client
import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from pathlib import Path

from harness.clients import dns
from harness.cluster import until
from harness.settings import ROOT
from harness.systems import DNS_PORT, Consul
from migration_records import ERRORS, Changer
from migration_vault import Vault

SCRIPT = Path(sys.argv[0]).name
SERVERS = ["10.1.0.1", "10.1.0.2", "10.1.0.3"]
CLIENTS = ["10.1.1.1", "10.1.1.2"]
OPERATOR = "10.1.2.1"
KEYS = int(os.environ.get("KEYS", "100000"))

# Longest interruption of writes, in seconds.
INTERRUPTION_MAX = 10

# Seconds that anything else may take.
TIMEOUT = 60

# Programs that stand in for SSH and systemd. A machine is a directory with a network namespace.
PROGRAMS = {
    "ssh": """machine=$MACHINES/${2#root@}
export machine
exec ip netns exec "${2#root@}" bash -c "$(sed "s,/opt/consul,$machine&,g; s,/var/lib/causeway,$machine&,g" <<<"$3")"
""",
    "chown": "",
    "systemctl": """unit=${*: -1}
case "$1 $2" in
  start* | "enable --now")
    [ ! -e "/proc/$(cat "$machine/$unit.pid" 2>/dev/null || echo none)/exe" ] || exit 0
    setsid "$unit" agent -config-dir="$machine/etc/$unit.d" >>"$machine/$unit.log" 2>&1 </dev/null &
    echo $! >"$machine/$unit.pid"
    ;;
  kill*) kill -s "${2#--signal=}" "$(<"$machine/$unit.pid")" ;;
  stop* | "disable --now")
    pid=$(<"$machine/$unit.pid")
    kill "$pid" 2>/dev/null
    # Nobody waits for the process, so that its ID stays. Its sockets close with its last thread.
    while grep -qs '^State:.[^Z]' "/proc/$pid"/task/*/status; do sleep 0.05; done
    ;;
esac
""",
}


def connect_machines(machines):
    """Gives each machine a network namespace, on one bridge."""
    commands = ["link set lo up", "link add lan up type bridge", f"address add {OPERATOR}/8 dev lan"]
    for number, address in enumerate(machines):
        commands += [
            f"netns add {address}",
            f"link add port{number} up master lan type veth peer name eth0 netns {address}",
            f"-n {address} link set lo up",
            f"-n {address} link set eth0 up",
            f"-n {address} address add {address}/8 dev eth0",
        ]
    subprocess.run(["mount", "-t", "tmpfs", "none", "/run"], check=True)
    for command in commands:
        subprocess.run(["ip", *command.split()], check=True)


def enter(machine):
    """Moves this thread to a machine."""
    with open(f"/run/netns/{machine}") as namespace:
        check("setns", ctypes.CDLL(None).setns(namespace.fileno(), 0), 0)


class Api:
    """The HTTP API of an agent, as applications use it: over one connection, with a token."""

    def __init__(self, address, token, port=8500):
        self.address, self.token, self.port, self.connection = address, token, port, None

    def request(self, method, path, body=None):
        """Returns the status and the body."""
        if self.connection is None:
            self.connection = http.client.HTTPConnection(self.address, self.port, timeout=15)
        if isinstance(body, (dict, list)):
            body = json.dumps(body)
        try:
            self.connection.request(method, f"/v1/{path}", body, {"X-Consul-Token": self.token})
            answer = self.connection.getresponse()
            return answer.status, answer.read()
        except (OSError, http.client.HTTPException):
            self.connection.close()
            self.connection = None
            raise

    def send(self, method, path, body=None):
        status, text = self.request(method, path, body)
        if status != 200:
            raise ValueError(f"{method} {path}: {status} {text.decode()}")
        return json.loads(text) if text.strip() else None

    def put(self, path, body=None):
        return self.send("PUT", path, body)

    def get(self, path):
        status, text = self.request("GET", path)
        if status != 200:
            raise ValueError(f"GET {path}: {status} {text.decode()}")
        return json.loads(text)


def wait_for(what, condition):
    return until(condition, TIMEOUT, 0.2, what, retry_on=ERRORS)


def fail(reason):
    raise ValueError(reason)


def check(what, found, expected):
    if found != expected:
        raise SystemExit(f"{SCRIPT}: {what}: expected {expected!r}, found {found!r}")


class Writer(threading.Thread):
    """An application that writes one key after the other, and repeats a write until it succeeds."""

    def __init__(self, address, token):
        super().__init__(daemon=True)
        self.api, self.name = Api(address, token), address
        self.written, self.longest, self.stopped = 0, 0.0, False

    def run(self):
        enter(self.name)
        last = time.monotonic()
        while not self.stopped:
            try:
                self.api.put(f"kv/load/{self.name}/{self.written}", str(self.written))
            except (OSError, ValueError, http.client.HTTPException):
                time.sleep(0.02)
                continue
            now = time.monotonic()
            self.longest, last = max(self.longest, now - last), now
            self.written += 1
            time.sleep(0.01)

    def interruption(self):
        """Returns the longest time without a write since the last call."""
        longest, self.longest = self.longest, 0.0
        return longest

    def lost(self, api):
        """Returns how many of the written keys a cluster does not have."""
        written = self.written
        found = {entry["Key"]: entry["Value"] for entry in api.get(f"kv/load/{self.name}/?recurse")}
        value = lambda number: base64.b64encode(str(number).encode()).decode()
        return sum(found.get(f"load/{self.name}/{number}") != value(number) for number in range(written))


def watch_idle_key(address, token, ended):
    """Watches a key that does not change, and sets the event `ended` when an answer or an error arrives."""
    enter(address)
    api = Api(address, token)
    index = api.get("kv/idle")[0]["ModifyIndex"]
    # The query rightly waits for as long as the server runs.
    api.connection.sock.settimeout(None)
    with contextlib.suppress(OSError, ValueError, http.client.HTTPException):
        api.get(f"kv/idle?index={index}")
    ended.set()


class LockHolder(threading.Thread):
    """An application that does its work only while it has a lock."""

    holders, overlaps, acquired = set(), 0, 0

    def __init__(self, address, token):
        super().__init__(daemon=True)
        self.api, self.name, self.stopped = Api(address, token), address, False

    def run(self):
        enter(self.name)
        session = None
        while not self.stopped:
            try:
                if session is None:
                    session = self.api.put("session/create", {"TTL": "10s", "LockDelay": "0s"})["ID"]
                self.api.put(f"session/renew/{session}")
                if self.api.put(f"kv/load/lock?acquire={session}", self.name):
                    LockHolder.acquired += self.name not in self.holders
                    self.holders.add(self.name)
                    LockHolder.overlaps += len(self.holders) > 1
                else:
                    self.holders.discard(self.name)
            except (OSError, ValueError, http.client.HTTPException):
                self.holders.discard(self.name)
                session = None
            time.sleep(0.1)


class Shell:
    """Runs the commands of a page in one shell, section by section."""

    def __init__(self, page, directory, environment):
        text = (ROOT / page).read_text()
        sections = re.split(r"^## (.*)$", text, flags=re.M)
        blocks = lambda language, body: re.findall(rf"^```{language}\n(.*?)^```$", body, flags=re.M | re.S)
        self.sections = {
            title: "".join(blocks("sh", body)) for title, body in zip(sections[1::2], sections[2::2])
        }
        files = [re.match(r"# (\S+)\n", body) and body for body in blocks("(?:hcl|ini)", text)]
        self.files = {re.match(r"# (\S+)\n", body)[1]: body for body in files if body}
        self.process = subprocess.Popen(
            ["bash", "-eu"], cwd=directory, env=environment, text=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )

    def run(self, title):
        started = time.monotonic()
        self.process.stdin.write(f"{self.sections[title]}\necho 'end of section'\n")
        self.process.stdin.flush()
        for line in self.process.stdout:
            if line == "end of section\n":
                print(f"{title}: {time.monotonic() - started:.1f} s", flush=True)
                return
            if not line.startswith(("  key load/", "  key vault/")):
                print(f"    {line}", end="", flush=True)
        raise SystemExit(f"{SCRIPT}: the commands of {title!r} failed")


def install_programs(work, scripts, binary, consul):
    """Fills the directory `bin`, and returns an environment that uses it."""
    (work / "bin").mkdir()
    for name, script in scripts.items():
        (work / "bin" / name).write_text(f"#!/usr/bin/env bash\n{script}")
        (work / "bin" / name).chmod(0o755)
    (work / "bin/causeway").symlink_to(binary)
    (work / "bin/consul").symlink_to(consul)
    return {"PATH": f"{work}/bin:{os.environ['PATH']}:/usr/sbin", "MACHINES": str(work), "HOME": str(work)}


class Datacenter:
    """The machines, and the applications on the two clients."""

    def __init__(self, work, binary, consul):
        self.work = work
        self.environment = install_programs(work, PROGRAMS, binary, consul)
        self.shell = Shell("docs/start/migration.md", work, self.environment)

    def call(self, *command):
        """Runs a program, and returns its output."""
        run = subprocess.run(command, cwd=self.work, env=self.environment, text=True, capture_output=True)
        if run.returncode:
            raise SystemExit(f"{SCRIPT}: {' '.join(command)}: {run.stdout}{run.stderr}")
        return run.stdout

    def configure(self):
        """Writes the configuration of both programs on each machine."""
        self.call("causeway", "tls", "ca", "create")
        self.management = str(uuid.uuid4()) if os.environ.get("ACLS") == "configured" else None
        key, agent_token = self.call("causeway", "keygen").strip(), str(uuid.uuid4())
        for number, address in enumerate(SERVERS + CLIENTS):
            machine, is_server = self.work / address, address in SERVERS
            for directory in ["etc/consul.d", "etc/causeway.d", "opt/consul", "var/lib/causeway"]:
                (machine / directory).mkdir(parents=True)
            config = {
                "node_name": f"node{number}",
                "data_dir": f"{machine}/opt/consul",
                "bind_addr": address,
                "client_addr": address,
                "retry_join": SERVERS,
                "retry_interval": "1s",
                "encrypt": key,
                "connect": {"enabled": True},
                "acl": {
                    "enabled": True,
                    "default_policy": "deny",
                    "enable_token_persistence": True,
                    "tokens": {"agent": agent_token} | ({"master": self.management} if self.management else {}),
                },
            } | ({"server": True, "bootstrap_expect": len(SERVERS)} if is_server else {})
            (machine / "etc/consul.d/agent.json").write_text(json.dumps(config))
            role, certificate = "-server" if is_server else "-client", machine / "etc/causeway.d/agent"
            self.call("causeway", "tls", "cert", "create", role, f"-node=node{number}", f"-out={certificate}")
            del config["retry_join"]
            files = {"cert_file": f"{certificate}.pem", "key_file": f"{certificate}-key.pem"}
            config["data_dir"] = f"{machine}/var/lib/causeway"
            config["tls"] = {"defaults": files | {"ca_file": f"{self.work}/consul-agent-ca.pem"}}
            (machine / "etc/causeway.d/agent.json").write_text(json.dumps(config))
            for name in ["join.hcl", "ports.hcl"] if is_server else ["join.hcl"]:
                (machine / "etc/causeway.d" / name).write_text(self.shell.files[name])
        return agent_token

    def start_consul(self):
        for address in SERVERS + CLIENTS:
            self.call("ssh", "-n", f"root@{address}", "systemctl start consul")

    def fill(self, agent_token):
        """Creates the records of a datacenter in use. Returns the tokens of the applications."""
        first = Api(SERVERS[0], "")
        management = self.management or wait_for("Consul has a leader", lambda: first.put("acl/bootstrap"))["SecretID"]
        wait_for("Consul accepts the token", lambda: Api(SERVERS[0], management).get("acl/policies"))
        (self.work / "consul-token").write_text(management)
        api = Api(SERVERS[0], management)
        rules = {
            "agents": 'node_prefix "" { policy = "write" } service_prefix "" { policy = "read" }',
            "load": 'key_prefix "load/" { policy = "write" } session_prefix "" { policy = "write" }',
            "reader": 'key_prefix "config/" { policy = "read" }',
            "discovery": 'node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }',
        }
        for name, text in rules.items():
            api.put("acl/policy", {"Name": name, "Rules": text})
        api.put("acl/role", {"Name": "readers", "Policies": [{"Name": "reader"}, {"Name": "discovery"}]})
        api.put("acl/token", {"SecretID": agent_token, "Policies": [{"Name": "agents"}]})
        api.put("acl/token/00000000-0000-0000-0000-000000000002", {"Policies": [{"Name": "discovery"}]})
        create = lambda body: api.put("acl/token", body)["SecretID"]
        tokens = {
            "load": create({"Policies": [{"Name": "load"}]}),
            "reader": create({"Roles": [{"Name": "readers"}]}),
            "web": create({"ServiceIdentities": [{"ServiceName": "web"}, {"ServiceName": "db"}]}),
        }
        api.put("config", {"Kind": "service-resolver", "Name": "web", "ConnectTimeout": "7s"})
        api.put("config", {"Kind": "service-defaults", "Name": "web", "Protocol": "http"})
        intention = {"SourceName": "web", "DestinationName": "db", "Action": "allow"}
        check("create an intention", api.request("POST", "connect/intentions", intention)[0], 200)
        database = {"ID": "db1", "Service": "external-db", "Port": 5432}
        probe = {"CheckID": "db1", "Name": "db1", "Status": "passing", "ServiceID": "db1"}
        api.put(
            "catalog/register",
            {"Node": "rds", "Address": "10.9.9.9", "NodeMeta": {"a": "b"}, "Service": database, "Check": probe},
        )
        status, query = api.request("POST", "query", {"Name": "nearest-web", "Service": {"Service": "web"}})
        check("create a query", status, 200)
        self.query = json.loads(query)["ID"]
        self.write_keys(management)
        return management, tokens

    def change_mesh(self, token):
        """Changes intentions and gateways after the snapshot, so that only the import copies them."""
        api = Api(SERVERS[0], token)
        for source, destination, action in [("*", "db", "deny"), ("web", "*", "allow")]:
            intention = {"SourceName": source, "DestinationName": destination, "Action": action, "Meta": {"a": "b"}}
            check("create an intention", api.request("POST", "connect/intentions", intention)[0], 200)
        listener = {"Port": 8080, "Protocol": "http", "Services": [{"Name": "web"}]}
        api.put("config", {"Kind": "ingress-gateway", "Name": "in", "Listeners": [listener]})
        api.put("config", {"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "external-db"}]})

    def write_keys(self, token):
        def write(first):
            api = Api(SERVERS[first % 3], token)
            for start in range(first * 64, KEYS, 8 * 64):
                value = lambda number: base64.b64encode(f"value {number}".encode()).decode()
                api.put(
                    "txn",
                    [
                        {"KV": {"Verb": "set", "Key": f"config/{n % 100}/{n}", "Value": value(n), "Flags": n}}
                        for n in range(start, min(start + 64, KEYS))
                    ],
                )

        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            list(pool.map(write, range(8)))

    def register_services(self, token):
        for address in CLIENTS:
            api = Api(address, token)
            checks = [{"CheckID": f"ttl-{address}", "TTL": "10m"}, {"TCP": f"{address}:8500", "Interval": "1s"}]
            service = {"ID": f"web-{address}", "Name": "web", "Port": 80, "Tags": ["v1"], "Meta": {"a": "b"}}
            wait_for("agent", lambda: api.put("agent/service/register", service | {"Checks": checks}) or True)
            api.put(f"agent/check/warn/ttl-{address}?note=busy")
        api.put("agent/service/register", {"Name": "db", "Port": 5432})
        api.put("agent/service/maintenance/db?enable=true&reason=repair")

    def observe(self, tokens):
        """Returns what applications on the clients see."""
        seen = {}
        for address in CLIENTS:
            api = Api(address, tokens["reader"])
            for service in ["web", "db", "external-db"]:
                seen[address, service] = sorted(
                    (
                        [row["Node"]["Node"], row["Node"]["ID"], row["Node"]["Address"]]
                        + [row["Service"][field] or None for field in ["ID", "Port", "Tags", "Meta"]]
                        + sorted([it["CheckID"], it["Status"], it["Notes"]] for it in row["Checks"])
                        for row in api.get(f"health/service/{service}")
                    ),
                    key=str,
                )
            seen[address, "key"] = api.get("kv/config/7/7")[0]["Value"]
            seen[address, "forbidden"] = api.request("PUT", "kv/config/7/7", "x")[0]
            seen[address, "unknown token"] = Api(address, str(uuid.uuid4())).request("GET", "kv/config/7/7")[0]
            for query in [self.query, "nearest-web"]:
                seen[address, query] = len(api.get(f"query/{query}/execute")["Nodes"])
            seen[address, "resolver"] = api.get("config/service-resolver/web")["ConnectTimeout"]
            seen[address, "intentions"] = [
                [it["ID"], it["SourceName"], it["DestinationName"], it["Action"], it.get("Meta") or None]
                for it in api.get("connect/intentions")
                if it["DestinationName"] != "records"
            ]
            for source, destination in [("web", "db"), ("web", "cache"), ("batch", "db")]:
                path = f"connect/intentions/check?source={source}&destination={destination}"
                seen[address, source, destination] = api.get(path)["Allowed"]
            seen[address, "ingress"] = [it["Listeners"][0]["Port"] for it in api.get("config/ingress-gateway")]
            seen[address, "terminating"] = [it["Name"] for it in api.get("config/terminating-gateway")]
            seen[address, "dns"] = dns((address, DNS_PORT), "web.service.consul", timeout=2)[1]
        return seen


def same(expected, observe):
    """Waits until applications see the same as before."""
    def is_same():
        found = observe()
        different = {name: (value, found[name]) for name, value in expected.items() if found[name] != value}
        if different:
            raise ValueError(f"different: {different}")
        return True

    wait_for("applications see the same as before", is_same)


class Catalog(threading.Thread):
    """A load balancer that counts the answers of an agent in which instances of web are missing."""

    def __init__(self, token):
        super().__init__(daemon=True)
        self.api, self.incomplete = Api(CLIENTS[0], token), 0

    def run(self):
        while True:
            with contextlib.suppress(OSError, ValueError, http.client.HTTPException):
                self.incomplete += len(self.api.get("catalog/service/web")) != len(CLIENTS)
            time.sleep(0.05)


def migrate(work, binary, consul, vault):
    datacenter = Datacenter(work, binary, consul)
    agent_token = datacenter.configure()
    datacenter.start_consul()
    management, tokens = datacenter.fill(agent_token)
    datacenter.register_services(tokens["web"])
    observe = lambda: datacenter.observe(tokens)

    def healthy():
        """Returns what the applications see when all instances of web are healthy."""
        seen = observe()
        is_healthy = all(seen[it, "dns"] == 2 and "critical" not in str(seen[it, "web"]) for it in CLIENTS)
        return is_healthy and seen

    wait_for("checks have run", healthy)
    machines = [*CLIENTS, SERVERS[1]]
    writers = [Writer(address, tokens["load"]) for address in machines]
    holders = [LockHolder(address, tokens["load"]) for address in machines]
    seed = int(os.environ.get("SEED") or random.randrange(10**6))
    print(f"seed {seed}", flush=True)
    public_key = datacenter.call("openssl", "x509", "-pubkey", "-noout", "-in", "consul-agent-ca.pem")
    changer, catalog = Changer(Api(CLIENTS[1], management), public_key, seed), Catalog(tokens["reader"])
    vault = Vault(work, vault, CLIENTS, management)
    vault.start_nodes()
    for application in [*writers, *holders, changer, catalog, vault]:
        application.start()
    wait_for("Vault has revoked a token", lambda: vault.revoked)

    def switched(what, api):
        """Prints the interruption, and checks that nothing was lost."""
        counts, changes, version = [writer.written for writer in writers], changer.changes, vault.version
        wait_for("applications write", lambda: all(it.written > n + 5 for it, n in zip(writers, counts)))
        interruption = max(writer.interruption() for writer in writers)
        print(f"{what}: applications could not write for {interruption:.1f} s", flush=True)
        same(before, observe)
        wait_for("records are changed", lambda: changer.changes > changes + 20 or fail(changer.error))
        check("records", changer.compare_all(), [])
        wait_for("Vault writes", lambda: vault.version > version + 2)
        print(f"{what}: Vault did not answer for {vault.longest:.1f} s", flush=True)
        check("Vault", vault.restart_and_compare(), [])
        check("lost writes", [writer.lost(api) for writer in writers], [0] * len(writers))
        check("keys", len(api.get("kv/config/?keys")), KEYS)
        check("locks with two holders", LockHolder.overlaps, 0)
        check("answers without an instance", catalog.incomplete, 0)
        if interruption > INTERRUPTION_MAX:
            raise SystemExit(f"{SCRIPT}: longer than {INTERRUPTION_MAX} s")

    def switch(section, what, port):
        for writer in writers:
            writer.interruption()
        vault.longest = 0.0
        shell.run(section)
        switched(what, Api(SERVERS[0], management, port))

    shell = datacenter.shell
    shell.run("Prepare the machines")
    shell.run("Copy the data")
    datacenter.change_mesh(management)
    before = wait_for("checks still pass", healthy)
    idle = Api(CLIENTS[0], management)
    session = idle.put("session/create", {"TTL": "600s"})["ID"]
    idle.put(f"kv/idle?acquire={session}", "held")
    switch("Switch", "Consul to Causeway", 9500)
    check("holder of a lock", Api(CLIENTS[0], management).get("kv/idle")[0].get("Session"), session)
    shell.run("Verify")
    query_ended = threading.Event()
    threading.Thread(target=watch_idle_key, args=(SERVERS[1], management, query_ended), daemon=True).start()
    switch("Go back", "Causeway to Consul", 8500)
    check("a blocking query on a stopped server has ended", query_ended.is_set(), True)
    shell.run("Try again")
    shell.run("Copy the data")
    switch("Switch", "second attempt", 9500)
    print(f"{changer.changes} changes of records and {vault.version} of Vault's secret; none was lost")


def find_consul():
    consul = Path(os.environ.get("CONSUL") or Consul.binary)
    if not consul.exists():
        raise SystemExit(f"{SCRIPT}: {consul} is missing: run tests/bench/get_peers.sh consul, or set CONSUL")
    return consul


@contextlib.contextmanager
def isolated(machines):
    """Restarts the script in namespaces of its own, and provides a directory. Prints the logs after a failure."""
    if "ISOLATED" not in os.environ:
        # Ends all processes with this one.
        isolate = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        os.execvpe("unshare", [*isolate, sys.executable, *sys.argv], os.environ | {"ISOLATED": "1"})
    connect_machines(machines)
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as work:
        try:
            yield Path(work)
        except BaseException:
            for log in [*Path(work).glob("*/*.log"), *Path(work).glob("*.log")]:
                lines = log.read_text(errors="replace").splitlines()[-15:]
                print(f"=== {log}", *lines, sep="\n", file=sys.stderr)
            raise
        finally:
            for file in Path(work).glob("*/*.pid"):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(int(file.read_text()), signal.SIGKILL)


def main():
    binary, consul = Path(sys.argv[1]).resolve(), find_consul()
    vault = shutil.which("vault", path=f"{os.environ['PATH']}:{ROOT}/target/tools/bin")
    if not vault:
        raise SystemExit("migration.py: vault is missing: run tests/tools/install.sh migration")
    with isolated(SERVERS + CLIENTS) as work:
        migrate(work, binary, consul, vault)


if __name__ == "__main__":
    main()
