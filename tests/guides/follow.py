#!/usr/bin/env python3
"""Runs the commands of the guides as they are written: tests/guides/follow.py BINARY [PAGE...]

Each page in PAGES gets an empty directory, its own network, and new agents. A block that begins with `# NAME.hcl` is
saved under this name. Each command of a `console` block must succeed and print the lines that follow it, apart from
spacing, numbers and IDs; a last line `...` stands for any rest. Commands are repeated until then, because changes take
a moment to spread. In all other blocks of all guides, the subcommands and options of `causeway` must exist.
A page in SCRIPTS needs faults or load between its commands, so a script of its own runs them.

Needs curl, dig, jq, ip, Envoy (tests/tools/install.sh envoy), and permission to create namespaces. Two of the SCRIPTS
also need root, iptables, OpenVPN and Prometheus.
"""

import functools
import os
import re
import subprocess
import sys
import tempfile
import textwrap
from collections.abc import Iterator
from pathlib import Path

from harness.cluster import NotYetError, until
from harness.settings import ROOT

DOCS = ROOT / "docs"
ENVOY = ROOT / "target/envoy/newest/envoy"
FOLDERS = ("start", "failover", "use", "mesh", "operate")
TIMEOUT_SECONDS = 45

ONE = """
$ causeway agent -dev -node=one > dc1.log &
$ causeway services register -name=web -port=8080
$ dig @127.0.0.1 -p 8600 +short web.service.consul
127.0.0.1
"""
TWO = f"""{ONE}
$ causeway agent -dev -node=two -datacenter=dc2 -bind=127.0.0.2 -client=127.0.0.2 -retry-join-wan=127.0.0.1 \\
    -hcl='primary_datacenter="dc1"' > dc2.log &
$ causeway services register -http-addr=127.0.0.2:8500 -name=web -port=8080
$ echo 'Kind="service-resolver", Name="web", Failover {{ "*" {{ Datacenters=["dc1"] }} }}' | causeway config write -
$ causeway federation ready dc2
"""
WITH_ACLS = """
$ causeway agent -dev -hcl='acl { enabled = true, default_policy = "deny" }' > dc1.log &
$ CONSUL_HTTP_TOKEN=$(causeway acl bootstrap -format=json | jq -r .SecretID)
"""
MESH = """
$ echo hello > index.html
$ python3 -m http.server --bind 127.0.0.1 9000 &
$ causeway agent -dev -hcl='default_intention_policy = "deny"' \\
    -hcl='services { name = "api", port = 9000, connect { sidecar_service {} } }' \\
    -hcl='services { name = "web", port = 8080, connect { sidecar_service { proxy { \\
        upstreams = [{ destination_name = "api", local_bind_port = 9191 }] } } } }' > dc1.log &
$ dig @127.0.0.1 -p 8600 +short web.service.consul
127.0.0.1
"""
WITH_PROXY = f"""{MESH}
$ causeway connect proxy -sidecar-for=api &
"""

# The pages to run, with what they assume.
PAGES = {
    "start/first-steps.md": "",
    "use/services.md": ONE,
    "use/dns.md": ONE,
    "use/keys.md": ONE,
    "use/locks.md": ONE,
    "use/events.md": ONE,
    "failover/federation.md": TWO,
    "failover/policies.md": TWO,
    "failover/planned-failover.md": TWO,
    "failover/drills.md": "",
    "mesh/introduction.md": "",
    "mesh/proxies.md": WITH_PROXY,
    "mesh/envoy.md": MESH,
    "mesh/routing.md": MESH,
    "operate/acls.md": WITH_ACLS,
    "operate/backups.md": ONE,
    "operate/monitoring.md": ONE,
    "operate/troubleshooting.md": ONE,
}
SCRIPTS = {
    "failover/lost-datacenter.md": "lost_datacenter.py",
    "start/three-datacenters.md": "three_datacenters.py",
    "operate/tunnel.md": "tunnel.py",
}

# Variables last from one command to the next, and an HTTP error is a failure.
SHELL = """
source .variables
set -eao pipefail
trap 'export -p > .variables' EXIT
curl() { command curl --fail-with-body --silent --show-error "$@"; }
"""


def main() -> int:
    match sys.argv[1:]:
        case ["--isolated", page]:
            follow(page)
            return 0
        case [binary, *pages] if set(pages) <= {*PAGES, *SCRIPTS}:
            program = Path(binary).resolve(strict=True)
        case _:
            sys.exit(__doc__)
    guides = [path for folder in FOLDERS for path in sorted((DOCS / folder).glob("*.md"))]
    guides.append(DOCS / "reference/commands.md")
    errors = [f"{path.relative_to(DOCS)}: {error}" for path in guides for error in unknown_words(program, path)]
    errors += [f"{page}: failed" for page in pages or [*PAGES, *SCRIPTS] if not passes(program, page)]
    print("\n".join(errors) or "all guides passed")
    return 1 if errors else 0


def blocks(markdown: str) -> Iterator[tuple[str, str]]:
    """Returns the language and the text of each block of code."""
    for language, text in re.findall(r"(?ms)^ *```(\w*)\n(.*?)^ *```$", markdown):
        yield language, textwrap.dedent(text)


def unknown_words(program: Path, page: Path) -> Iterator[str]:
    markdown = page.read_text(encoding="utf-8")
    text = "\n".join(text for _, text in blocks(markdown)).replace("\\\n", " ")
    lines = re.findall(r"(?m)(?:^ *|[$|&] |\$\()causeway ([^\n|&;#)]*)", text)
    lines += re.findall(r"`causeway\s([^`|]*)", markdown)
    for line in lines:
        command: tuple[str, ...] = ()
        for word in re.sub(r"'[^']*'?| -- .*", "", line).split():
            usage = help_of(program, command)
            if option := re.match(r"-[a-z][\w-]*", word):
                if command and word != "-help" and not re.search(rf"(?m)^  {option[0]}(=|$)", usage):
                    yield f"causeway {line}: no option {option[0]}"
            # After "=", a placeholder is the value of an option.
            elif word.islower() and re.search(r"(?<!=)<(command|subcommand|drill)>", usage):
                if is_subcommand(usage, command, word):
                    command = (*command, word)
                # Some subcommands show the help of their parent: what follows them is an argument.
                elif usage.startswith(" ".join(("Usage: causeway", *command))):
                    yield f"causeway {line}: no subcommand {word}"


def is_subcommand(usage: str, command: tuple[str, ...], word: str) -> bool:
    """Tells whether the help has the word in its list of subcommands, or in a usage line like `causeway drill all`."""
    synopsis = usage.partition("\n\n")[0]
    whole = re.escape(" ".join(("causeway", *command, word)))
    return bool(re.search(rf"(?m)^    {re.escape(word)} ", usage) or re.search(rf"(?m) {whole}( |$)", synopsis))


@functools.cache
def help_of(program: Path, command: tuple[str, ...]) -> str:
    result = subprocess.run(["causeway", *command, "-help"], executable=program, capture_output=True, text=True)
    return result.stdout + result.stderr


def passes(program: Path, page: str) -> bool:
    """Follows a page in namespaces of its own, whose end stops all its processes."""
    print(page, flush=True)
    with tempfile.TemporaryDirectory() as home:
        Path(home, "causeway").symlink_to(program)
        Path(home, "envoy").symlink_to(ENVOY)
        unshare = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
        if os.geteuid():
            unshare.append("--map-root-user")
        command = [*unshare, sys.executable, "-B", str(Path(__file__).resolve()), "--isolated", page]
        environment = {"HOME": home, "PATH": f"{home}:{os.environ['PATH']}:/usr/sbin"}
        return subprocess.run(command, cwd=home, env=environment, stdin=subprocess.DEVNULL).returncode == 0


def follow(page: str) -> None:
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    Path(".variables").touch()
    if page in SCRIPTS:
        sys.exit(subprocess.run([sys.executable, "-B", Path(__file__).with_name(SCRIPTS[page])]).returncode)

    found = list(blocks((DOCS / page).read_text(encoding="utf-8")))
    if "console" not in dict(found):
        sys.exit("the page has no console block")
    for language, text in [("console", PAGES[page]), *found]:
        if name := re.match(r"# ([\w-]+\.hcl)\n", text):
            Path(name[1]).write_text(text)
        elif language == "console":
            run_console(text)


def run_console(block: str) -> None:
    for step in re.split(r"(?m)^\$ ", block.replace("\\\n", ""))[1:]:
        command, _, expected = step.partition("\n")
        run(command, expected.strip())


def run(command: str, expected: str) -> None:
    def succeeds() -> bool:
        # Processes in the background would keep a pipe open.
        with tempfile.TemporaryFile("w+") as file:
            result = subprocess.run(["bash", "-c", SHELL + command], stdout=file, stderr=file, timeout=TIMEOUT_SECONDS)
            file.seek(0)
            output = file.read()
        if result.returncode != 0 or not matches(output, expected):
            raise NotYetError(f"\n$ {command}\n{output}\nexit code {result.returncode}; the page shows:\n{expected}")
        return True

    until(succeeds, TIMEOUT_SECONDS, 0.3, "a command")


def matches(output: str, expected: str) -> bool:
    if not expected or expected.endswith("\n..."):
        return stable(output).startswith(stable(expected.removesuffix("...")))
    return stable(output) == stable(expected)


def stable(text: str) -> str:
    """Replaces UUIDs, numbers and times. Addresses and names such as dc1 stay."""
    changing = r"[0-9a-f-]{36}|(?<![\w.])\d+(\.\d+)?(m?s)?(?![\w.])"
    return " ".join(re.sub(changing, "N", text).split())


if __name__ == "__main__":
    sys.exit(main())
