#!/usr/bin/env python3
"""Runs every drill several times on several plans and writes tables of the results to results.md, beside the reports.

    tests/bench/drills.py BINARY [--runs N] [--at-once N] [--plan NAME]... [--drill NAME]... [--reports DIR]

Skips runs whose report is already in DIR, so an interrupted run can be resumed, and --runs 0 only writes the tables. Drills that
run at the same time share the machine, which makes recovery slower.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent.parent
PLANS = ["two-dc", "three-dc", "five-dc-gateways", "mesh", "mesh-envoy", "global", "callers", "callers-envoy"]
# The flags for the plans with proxies. tests/tools/get_envoy.sh fetches Envoy.
MESHES = {"mesh": ["-plan=mesh"], "mesh-envoy": ["-plan=mesh", "-proxy=envoy"]}
MESHES |= {"callers": ["-plan=callers"], "callers-envoy": ["-plan=callers", "-proxy=envoy"]}
CALLER_DRILLS = ["blocked-path", "failing-datacenter", "failing-everywhere", "overloaded-receiver"]
ENVOY = ROOT / "target/envoy/newest"
MESH_DRILLS = ["lose-datacenter", "lose-primary", "rotate-ca"]

# Seconds for one drill. The longest one takes two minutes on the largest plan.
DRILL_TIMEOUT = 10 * 60

# Columns with times: name, and the figures to show, of which a report has one.
TIMES = [
    ("detected", ["detection_seconds", "verdict_seconds"]),
    ("services", ["failover_seconds", "unserved_seconds"]),
    ("writes", ["writes_seconds"]),
    ("locks", ["locks_seconds"]),
    ("recovered", ["recovery_seconds"]),
]
FAILED = ["write", "read", "stale", "lookup", "dns", "call"]

MESH_TIMES = [
    ("detected", ["detection_seconds"]),
    ("proxies", ["proxy_outage_seconds"]),
    ("renewed", ["renewal_seconds"]),
    ("recovered", ["recovery_seconds"]),
]
MESH_FAILED = ["proxy"]

HEAD = """# Drill results

Written by `make drills`. Each cell has the median and the worst run. Drills that run at the same time share the processors,
so a federation that runs alone recovers faster. Times are in seconds:

| column | time |
| --- | --- |
| detected | until all other servers report the state of the datacenter: lost, leaderless or one-way; `expire-certificates` includes the 18 s until the certificates expire |
| services | until every service resolves again from every reachable agent and the instance responds; for drills that do not wait for this, the longest time that a client reached no instance |
| writes | until the datacenter acknowledges writes again |
| locks | until clients hold all locks of the datacenter again |
| proxies | the longest time between two responses that a client got through its sidecar; clients send a request every 0.25 s |
| renewed | until all sidecars present a certificate of the new root |
| recovered | from clearing the fault until every node sees all members, every datacenter responds to all others and every service resolves |

The other columns count failed requests, of about 250 per second, at agents that were not a target of the fault:
writes, reads from the leader, stale reads, service lookups over HTTP and DNS, calls to a resolved instance, and requests through sidecars.
All of them were sent to the affected datacenter or to its services; other failures exceed a limit.
`causeway drill -help` describes each drill.
"""


def main():
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("binary", type=Path)
    options.add_argument("--runs", type=int, default=5)
    options.add_argument("--at-once", type=int, default=1)
    options.add_argument("--plan", action="append")
    options.add_argument("--drill", action="append")
    options.add_argument("--reports", type=Path, default=ROOT / "reports/all")
    args = options.parse_args()
    os.environ["PATH"] += f":{ENVOY}"
    drills = [path.stem for path in (ROOT / "dc-server/drills/definitions").glob("*.toml")]
    order = subprocess.run([args.binary, "drill", "-help"], stdout=subprocess.PIPE, text=True, check=True).stdout
    drills.sort(key=order.split("Drills:\n")[1].find)

    runs = [
        (plan, drill, nth)
        for nth in range(1, args.runs + 1)
        for drill in args.drill or drills
        for plan in args.plan or PLANS
        if drill.endswith("-site") == (plan == "global")
        if (drill in CALLER_DRILLS) == plan.startswith("callers")
        if plan not in MESHES or drill in (args.drill or MESH_DRILLS + CALLER_DRILLS)
        if not report(args.reports, plan, drill, nth).exists()
    ]
    with ThreadPoolExecutor(args.at_once) as pool:
        for done, (run, result) in enumerate(pool.map(lambda run: run_drill(args, *run), runs), 1):
            print(f"{done} of {len(runs)}: {run}: {result}", flush=True)
    page = args.reports / "results.md"
    page.parent.mkdir(parents=True, exist_ok=True)
    page.write_text(table(args.reports, drills))
    print(f"results written to {page}")


def report(reports, plan, drill, nth):
    return reports / plan / str(nth) / drill / "report.json"


def run_drill(args, plan, drill, nth):
    """Runs a drill once. Without a report, the next call of this script runs it again."""
    directory = report(args.reports, plan, drill, nth).parent.parent
    command = [args.binary, "drill", drill, *MESHES.get(plan, [f"-plan={plan}"]), f"-report={directory}", f"-seed={nth}"]
    name = f"{drill} on {plan}, run {nth}"
    try:
        result = subprocess.run(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, timeout=DRILL_TIMEOUT)
    except subprocess.TimeoutExpired:
        return name, f"timed out after {DRILL_TIMEOUT} s"
    if not (directory / drill / "report.json").exists():
        print(result.stderr[-1000:], file=sys.stderr)
    return name, {0: "passed", 3: "inconclusive"}.get(result.returncode, "FAILED")


def table(reports, drills):
    """Returns a page with a table for each plan that has reports."""
    page = HEAD
    for plan in PLANS:
        kinds = (MESH_TIMES, MESH_FAILED) if plan in MESHES else (TIMES, FAILED)
        rows = []
        for drill in drills:
            results = [json.loads(path.read_text()) for path in reports.glob(f"{plan}/*/{drill}/report.json")]
            if results:
                rows.append(row(drill, results, *kinds))
        if rows:
            columns = ["drill", *(name for name, _ in kinds[0]), *kinds[1], "passed"]
            lines = [columns, ["---"] + ["---:"] * (len(columns) - 1), *rows]
            page += f"\n## {plan}\n\n" + "".join(f"| {' | '.join(line)} |\n" for line in lines)
    return page


def row(drill, reports, time_columns, failed_kinds):
    figures = [report["figures"] for report in reports]
    taken = [times(figures, names) for _, names in time_columns]
    fields = [drill, *(spread(values, ".1f") if values else "" for values in taken)]
    fields += [spread([one.get(f"failed_{kind}", 0) for one in figures], ".0f") for kind in failed_kinds]
    passed = sum(report["kept"] for report in reports)
    return [*fields, f"{passed} of {len(reports)}"]


def times(figures, names):
    """Returns the values of the first of these figures that the runs have."""
    name = next((name for name in names if any(name in one for one in figures)), None)
    return [one[name] for one in figures if name in one]


def spread(values, form):
    """Returns the median and the worst value, or one value if they are the same."""
    median, worst = (format(value, form) for value in (statistics.median(values), max(values)))
    return median if median == worst else f"{median} / {worst}"


if __name__ == "__main__":
    main()
