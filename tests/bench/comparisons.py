"""All comparisons: the scripts that they run, and the tables that they write. tables.py explains the placeholders."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from tables import PrintedTable, Row, Table

DEFAULT = ("kv",)

# The tables in docs/reference/measurements.md. The others are only printed and saved.
PUBLISHED = (
    "federation-losses",
    "failover-times",
    "judge",
    "failover-at-scale",
    "memory-at-scale",
    "wan",
    "overview",
    "local-gateway",
)
# Published tables that are only compared within themselves, and may therefore come from another build than the others.
SELF_CONTAINED = ("judge", "local-gateway")


@dataclass(frozen=True)
class Step:
    """A script in tests/bench and its arguments. `BINARY` stands for Causeway's path, `RUN` for the run's number."""

    script: str
    arguments: Sequence[str]
    # Whether it takes the options of the harness, and therefore BENCH_FLAGS.
    takes_flags: bool = False


@dataclass(frozen=True)
class Comparison:
    name: str
    description: str
    minutes: int
    # What get_peers.sh must fetch.
    programs: Sequence[str]
    steps: Sequence[Step]
    tables: Sequence[Table | PrintedTable]
    # All environment variables that change what its scripts measure, with their values for --quick.
    settings: Mapping[str, str] = field(default_factory=dict)
    # The values of a full run, where they differ from the defaults of the scripts.
    defaults: Mapping[str, str] = field(default_factory=dict)
    # Cargo examples that must be built next to the binary, by the variable that passes their path.
    examples: Mapping[str, str] = field(default_factory=dict)


def scenarios(script: str, systems: str, names: str, only_loads: Iterable[str] = ()) -> Step:
    """Returns a step that runs scenarios. A system with a capital letter is a class of the script."""
    chosen = [f"tests/bench/{script}:{system}" if system[0].isupper() else system for system in systems.split()]
    arguments = [*(f"--system={system}" for system in chosen), *(f"--only={name}" for name in names.split())]
    arguments += [f"--load={name}" for name in only_loads]
    return Step(script, arguments, takes_flags=True)


def both(metric: str) -> Row:
    """Returns the cells for Consul, Causeway and their ratio."""
    consul, causeway = f"consul:{metric}", f"candidate:{metric}"
    return f"<{consul}>", f"<{causeway}>", f"<{causeway} / {consul}>"


def loads(block: str, patterns: str) -> Table:
    """Returns a table with the rate, the latency and the CPU time of load tests."""
    header = ("load", "Consul, requests/s", "Causeway, requests/s", "ratio", "Consul, ms", "Causeway, ms", "CPU ratio")
    rows = []
    for name in patterns.split():
        latencies = both(f"{name}.p99_ms")[:2]
        rows.append((f"`{name}`", *both(f"{name}.rps"), *latencies, both(f"{name}.cpu_us")[2]))
    return Table(block, header, rows)


def values(block: str, *patterns: str) -> Table:
    """Returns a table with one metric in each row."""
    rows = [(f"`{name}`", f"<consul:{name} unit>", *both(name)) for name in patterns]
    return Table(block, ("measurement", "unit", "Consul", "Causeway", "ratio"), rows)


def spread(metric: str) -> str:
    return f"<relayed:{metric}.p50> / <relayed:{metric}.worst>"


def unreachable(label: str, kind: str) -> list[Row]:
    counts = [f"<{it}:cut_off.{kind}.answered>, <{it}:cut_off.{kind}.failed>" for it in ("consul", "candidate")]
    return [(f"{label}: succeeded, failed", *counts), (f"{label}: slowest, s", *both(f"cut_off.{kind}.longest")[:2])]


def event_at_scale(event: str, label: str) -> Row:
    last = "" if event == "busy" else f"<candidate:#.{event}.last>"
    others = (f"<candidate:#.{event}.{name}>" for name in ("elections", "failed", "write.p99", "dns.p99"))
    return label, "<#>", last, *others


OVERVIEW_LOADS = {
    "kv_put.client.c64": "writes of keys",
    "kv_get.client.default.c64": "reads of a key",
    "cross_dc.get.client.c64": "reads of a key with `?dc=`",
    "health.many.client.c64": "HTTP lookups",
    "dns.many.client.q64": "DNS lookups",
    "dns.many_dc2.client.q64": "DNS lookups of remote services",
}

OVERVIEW = Table(
    "overview",
    ("measurement", "Consul", "Causeway", "ratio"),
    [
        *((f"{label} per second", *both(f"{name}.rps")) for name, label in OVERVIEW_LOADS.items()),
        ("writes of keys, 99th percentile, ms", *both("kv_put.client.c64.p99_ms")),
        ("idle leader, % of a core", *both("idle.leader.cpu")),
        ("idle leader, MiB", *both("idle.leader.rss")),
        ("idle follower, % of a core", *both("idle.follower.cpu")),
        ("idle client agent, % of a core", *both("idle.client.cpu")),
        ("idle client agent, MiB", *both("idle.client.rss")),
        ("from SIGKILL of the leader to the next write, s", "", "<candidate:leader_kill.until_first_write>", ""),
    ],
)

# The output of the scripts has further loads and values.
KV_LOADS = loads(
    "kv-requests",
    "kv_put.leader.# kv_put.client.c64 kv_get.leader.default.# kv_get.leader.consistent.c64"
    " kv_get.follower.default.c64 kv_get.client.default.c64 cross_dc.#.leader.c64",
)

STARTUP = values(
    "kv-startup",
    "cold_start.dc2.first_write",
    "idle.#.cpu",
    "idle.#.rss",
    "watch.#.1000_watchers.last_watcher",
    "leader_kill.until_first_write",
)

SERVICE_LOADS = loads(
    "services-requests",
    "register.catalog.leader.c64 register.agent.client.c16 health.10.leader.c64 health.10.client.c64"
    " health.1000.leader.c16 health.1000.client.c16 dns.#.client.q64",
)

SNAPSHOTS = Table(
    "snapshots",
    ("measurement", "keys", "Consul", "Causeway", "ratio"),
    [
        (label, "<#>", *both(f"#.{name}"))
        for name, label in (
            ("save.time", "save, s"),
            ("restore.time", "restore, s"),
            ("restore.longest_write", "longest write meanwhile, s"),
            ("memory", "memory of a server, MiB"),
            ("restore.peak_memory", "peak while restoring, MiB"),
            ("file", "file, MB"),
        )
    ],
)

SERVICE_WATCHES = values("services-watches", "service_watch.#")

UNREACHABLE = Table(
    "services-unreachable",
    ("requests during the 10 seconds", "Consul", "Causeway"),
    [
        *unreachable("`?stale`", "stale"),
        *unreachable("DNS", "dns"),
        *unreachable("default consistency", "default"),
        ("time until default reads fail immediately, s (10: never)", *both("cut_off.until_known")[:2]),
        ("time until default reads succeed after the servers resume, s", *both("cut_off.until_return_known")[:2]),
    ],
)

REMOTE_READS = Table(
    "federation-reads",
    ("WAN RTT", "request", "local, requests/s", "dc2, requests/s", "local, CPU µs", "dc2, CPU µs"),
    [
        (
            f"{rtt} ms",
            label,
            *(f"<relayed:rtt{rtt}.{name}.{it}>" for it in ("own.rps", "dc2.rps", "own.cpu_us", "dc2.cpu_us")),
        )
        for rtt in (0, 150)
        for name, label in (
            ("stale.follower", "`?stale` at a follower"),
            ("stale.client", "`?stale` at a client agent"),
            ("dns", "DNS at a client agent"),
        )
    ],
)

REMOTE_LATENCY = Table(
    "federation-latency",
    ("WAN RTT", "default consistency, median, ms", "age of the mirror, median / worst, ms"),
    [("# ms", "<relayed:rtt#.fresh.follower.dc2.c1.p50_ms>", spread("rtt#.mirror_age"))],
)

LOSSES = Table(
    "federation-losses",
    ("failure", "marked as lost", "slowest request", "recovery"),
    [
        (how, *(f"<relayed:losses.*_dcs.{how}.{it}>" for it in ("known.p50", "slowest_request.worst", "back.p50")))
        for how in ("kill", "freeze", "cut")
    ],
)

LOCAL_READS = Table(
    "federation-local-reads",
    ("state of dc2", "requests/s", "99th percentile, ms"),
    [
        (label, f"<relayed:crowd.{name}.c16.rps>", f"<relayed:crowd.{name}.c16.p99_ms>")
        for name, label in (
            ("before", "healthy"),
            ("frozen", "frozen, not yet marked as lost"),
            ("known", "marked as lost"),
        )
    ],
)

FAILOVERS = Table(
    "failover-times",
    ("failure", "HTTP", "DNS", "failed or empty lookups: HTTP, DNS"),
    [
        (
            "#",
            "<relayed:failovers.#.http.first_answer.p50>",
            "<relayed:failovers.#.dns.first_answer.p50>",
            "<relayed:failovers.#.http.failed>, <relayed:failovers.#.dns.failed>",
        )
    ],
)

AT_SCALE = Table(
    "failover-at-scale",
    ("event", "services", "last query has moved, s", "elections", "failed requests", "writes, ms", "DNS, ms"),
    [
        event_at_scale("loss", "dc2 is killed"),
        ("the same, counted from the detection", "<#>", "<candidate:#.loss.since_detection>", "", "", "", ""),
        event_at_scale("restart", "dc2 restarts"),
        event_at_scale("drain", "drain of dc2 over 20 s"),
        event_at_scale("return", "return at once"),
        event_at_scale("reload", "dc2 restores a snapshot"),
        event_at_scale("busy", "every core is busy for 15 s"),
    ],
)

MEMORY_AT_SCALE = Table(
    "memory-at-scale",
    ("process", "services", "resident memory, MiB"),
    [
        (label, "<#>", f"<candidate:#.memory.{name}>")
        for name, label in (
            ("dc3", "the server of dc3, with its catalog and the mirror of dc2"),
            ("dc1", "the largest server of dc1, with both mirrors and the callers"),
            ("client", "a client agent with half of the blocking queries"),
        )
    ],
)

DRAINS = Table(
    "failover-drains",
    ("measurement", "duration, s", "CPU, s", "failed lookups"),
    [
        *(
            (label, *(f"<with-policy:drains.{name}.{it}>" for it in ("time", "cpu", "failed")))
            for name, label in (
                ("none", "no drain"),
                ("steps", "drain in 20 steps (`-over=60s`)"),
                ("at_once", "drain at once (`-now`), until all lookups have moved"),
            )
        ),
        ("`causeway federation ready dc2`", "<with-policy:drains.readiness.time>", "", ""),
    ],
)

WAN = Table(
    "wan",
    ("request", "loss", "round trips"),
    [
        *(
            (label, f"{loss} %", f"<candidate:loss{loss}.{name}>")
            for name, label in (
                ("key.p50", "a key"),
                ("key.p99", "a key, 99th percentile"),
                ("instances.p50", "1,000 instances, unchanged"),
                ("instances.changed", "1,000 instances, changed"),
                ("tree.p50", "2 MB of keys, unchanged"),
                ("tree.changed", "2 MB of keys, changed"),
            )
            for loss in (0, 1)
        ),
        ("a key beside reads of 2 MB, 99th percentile", "0 %", "<candidate:beside.key.p99>"),
        ("1,000 instances, first read after 60 s of silence", "0 %", "<candidate:silence.instances>"),
        ("2 MB of keys, first read", "0 %", "<candidate:silence.tree>"),
    ],
)

IDLE_AGENTS = Table(
    "agents-idle",
    ("for each of 100 idle agents", "Consul", "Causeway", "ratio"),
    [("CPU time of the servers, µs/s", *both("each.cpu")), ("packets/s", *both("each.packets"))],
)

MANY_AGENTS = Table(
    "agents-many",
    ("", "2,000 agents", "10,000 agents"),
    [
        (label, f"<medium:{name}>", f"<large:{name}>")
        for name, label in (
            ("start.complete", "all start: catalog complete, s"),
            ("start.listed", "all have the member list, s"),
            ("idle.cpu", "idle: all servers, % of a core"),
            ("idle.memory", "idle: a server, MiB"),
            ("start.elections", "elections until then"),
            ("idle.change", "all blocking queries have a new value, s"),
            ("restart.leader", "all servers are killed and restart: leader, s"),
            ("restart.complete", "after the restart: all agents read again, s"),
            ("restart.elections", "further elections"),
            ("restart.changed_checks", "checks that have changed"),
        )
    ],
)

JUDGE = Table(
    "judge",
    ("policy", "Causeway", "simplest rule", "best distribution"),
    [
        (label, *(f"<{rule}:{policy}>" for rule in ("candidate", "simplest", "best")))
        for policy, label in (
            ("Plain", "the default"),
            ("Half", '`MinHealthy = "50%"`'),
            ("ByCapacity", "`ByCapacity`"),
            ("Manual", '`Return = "manual"`'),
            ("AtLeastThree", "`MinHealthy = 3`"),
            ("Spill", "`MinHealthy = 3` with `Spill`"),
            ("Weights", "`Weights` of 70 and 30"),
            ("Query", "a prepared query"),
            ("Flapping", "all policies with a hold-down time, while instances flap"),
        )
    ],
)

COMPARISONS = (
    Comparison(
        name="overview",
        description="the most common requests at a client agent, idle agents, and leader loss",
        minutes=2,
        programs=["consul", "dnsperf", "wrk"],
        steps=[
            scenarios("services.py", "consul candidate", "idle kv_put kv_get cross_dc many_names", OVERVIEW_LOADS),
            scenarios("services.py", "candidate", "leader_kill"),
        ],
        tables=[OVERVIEW],
    ),
    Comparison(
        name="kv",
        description="key/value requests, startup, idle agents, watches and leader loss",
        minutes=5,
        programs=["consul", "wrk"],
        steps=[scenarios("services.py", "consul candidate", "idle kv_put kv_get cross_dc watch leader_kill")],
        tables=[KV_LOADS, STARTUP],
    ),
    Comparison(
        name="snapshots",
        description="backups and restores with 100,000 and a million keys",
        minutes=5,
        programs=["consul"],
        steps=[Step("snapshots.py", ["candidate", "consul"])],
        tables=[SNAPSHOTS],
        settings={"KEYS": "1000", "VALUE": "100"},
    ),
    Comparison(
        name="services",
        description="registrations, lookups, DNS, watches, and agents without reachable servers",
        minutes=6,
        programs=["consul", "dnsperf", "wrk"],
        steps=[scenarios("services.py", "candidate consul", "register health name_service service_watch cut_off")],
        tables=[SERVICE_LOADS, SERVICE_WATCHES, UNREACHABLE],
    ),
    Comparison(
        name="growth",
        description="how the cost of requests grows with the datacenter",
        minutes=8,
        programs=[],
        steps=[Step("growth.py", ["BINARY"])],
        tables=[
            PrintedTable("growth-requests", "request"),
            PrintedTable("growth-blocking-queries", "blocking queries for a key"),
            PrintedTable("growth-agents", "idle client agents"),
        ],
        settings={"SIZES": "100", "AGENTS": "0,2", "SECONDS": "0.05"},
    ),
    Comparison(
        name="agents",
        description="100 idle agents, and 2,000 and 10,000 that start at once and lose their servers",
        minutes=20,
        programs=["consul"],
        steps=[
            Step("agents.py", ["candidate", "consul"]),
            Step("agents.py", ["medium"]),
            Step("agents.py", ["large"]),
        ],
        tables=[IDLE_AGENTS, MANY_AGENTS],
        settings={"PROCESSES": "2", "AGENTS": "100", "MEDIUM_AGENTS": "100"},
        examples={"MANY_AGENTS": "many_agents"},
    ),
    Comparison(
        name="wan",
        description="remote reads over a line with delay, loss and limited bandwidth",
        minutes=2,
        programs=[],
        steps=[Step("wan.py", ["candidate"])],
        tables=[WAN],
    ),
    Comparison(
        name="federation",
        description="reads from mirrors, and local reads while another datacenter is frozen",
        minutes=3,
        programs=["dnsperf", "wrk"],
        steps=[scenarios("federation.py", "Relayed", "remote_reads crowd")],
        tables=[REMOTE_READS, REMOTE_LATENCY, LOCAL_READS],
        settings={"REPETITIONS": "1"},
    ),
    Comparison(
        name="losses",
        description="how fast a lost datacenter is detected, and its services fail over",
        minutes=1,
        programs=[],
        steps=[scenarios("federation.py", "Relayed", "losses"), scenarios("failover.py", "Relayed", "failovers")],
        tables=[LOSSES, FAILOVERS],
        settings={"REPETITIONS": "1", "HOWS": "cut"},
        defaults={"REPETITIONS": "1"},
    ),
    Comparison(
        name="scale",
        description="the loss and the drain of a datacenter with 20,000 services",
        minutes=3,
        programs=["wrk"],
        steps=[Step("failover_at_scale.py", [])],
        tables=[AT_SCALE, MEMORY_AT_SCALE],
        settings={"SIZES": "10"},
    ),
    Comparison(
        name="failover",
        description="the cost of a drain, and whether lookups fail during it",
        minutes=4,
        programs=[],
        steps=[scenarios("failover.py", "WithPolicy", "drains")],
        tables=[DRAINS],
        settings={"HOWS": "cut"},
    ),
    Comparison(
        name="judge",
        description="the requests that each policy serves on a simulated day with many failures",
        minutes=3,
        programs=[],
        steps=[Step("judge.py", ["RUN"])],
        tables=[JUDGE],
    ),
    Comparison(
        name="local-gateway",
        description="the local gateway compared with HAProxy and with a direct connection",
        minutes=1,
        programs=["haproxy", "nginx", "wrk"],
        steps=[Step("mesh.py", ["BINARY"])],
        tables=[PrintedTable("local-gateway", "requests to nginx")],
        settings={"ROUNDS": "1", "SECONDS": "1"},
        defaults={"SECONDS": "1"},
    ),
    Comparison(
        name="endurance",
        description="whether memory, disk, descriptors and metrics level off during a million operations",
        minutes=35,
        programs=[],
        steps=[Step("endurance.py", [])],
        tables=[PrintedTable("endurance", "process")],
        settings={"OPERATIONS": "6000"},
    ),
)


class SelectionError(Exception):
    pass


def select(only: str) -> list[Comparison]:
    """Returns the comparisons for a comma-separated list of names or groups, or the default ones for no name."""
    groups = {comparison.name: [comparison] for comparison in COMPARISONS}
    groups["published"] = [it for it in COMPARISONS if any(table.block in PUBLISHED for table in it.tables)]
    groups["all"] = list(COMPARISONS)
    names = [name.strip() for name in only.split(",") if name.strip()] or list(DEFAULT)
    if unknown := [name for name in names if name not in groups]:
        raise SelectionError(f"unknown comparison {', '.join(unknown)}: use {', '.join(groups)}")
    return list({comparison.name: comparison for name in names for comparison in groups[name]}.values())
