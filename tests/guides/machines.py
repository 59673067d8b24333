"""Machines for a guide that uses SSH: namespaces with their own address, host name, /etc and /var/lib.

They are connected to each other and to the caller, and to nothing else. The programs in machine_programs/ replace
ssh and systemctl. The caller must be root, in namespaces of its own whose end stops all processes.
"""

import os
import shutil
import signal
import subprocess
from pathlib import Path

from harness.cluster import until
from harness.machine import spawn
from harness.network import Namespace

# What the programs of the guide read in /etc.
SYSTEM_FILES = ("alternatives", "ld.so.cache", "login.defs", "pam.d", "security")
ACCOUNTS = {"root": 0, "causeway": 64000, "prometheus": 64001, "nobody": 65534}
BOOT = 'hostname "$1" && mount --bind etc /etc && mount --bind lib /var/lib && echo $$ >pid && exec sleep infinity'


def shell(script: str) -> str:
    return subprocess.run(["bash", "-ec", script], check=True, stdout=subprocess.PIPE, text=True).stdout


class Machine:
    """A machine on which the package is installed. The calling thread enters its network."""

    def __init__(self, name: str, directory: Path) -> None:
        self.name, self.dir = name, directory
        etc = directory / "etc"
        for folder in (etc / "prometheus", directory / "lib"):
            folder.mkdir(parents=True)
        subprocess.run(["cp", "-a", *SYSTEM_FILES, etc], cwd="/etc", check=True)
        (etc / "passwd").write_text("".join(f"{user}:*:{uid}:{uid}::/:/bin/sh\n" for user, uid in ACCOUNTS.items()))
        (etc / "group").write_text("".join(f"{group}:*:{gid}:\n" for group, gid in ACCOUNTS.items()))

        self.network = Namespace()
        spawn(["unshare", "--mount", "--uts", "sh", "-c", BOOT, "-", name], directory / "boot.log", cwd=directory)
        until(lambda: (directory / "pid").exists() and (directory / "pid").read_text(), 30, what=f"{name} to boot")
        self.run("install -d -g causeway -m 750 /etc/causeway.d && install -d -o causeway -m 700 /var/lib/causeway")
        self.run("install -d -o causeway -m 700 /var/lib/causeway-snapshots")
        self.run("install -d -o prometheus /var/lib/prometheus")

    def run(self, command: str) -> None:
        subprocess.run(["ssh", self.dir.name, command], check=True)

    @property
    def agent_pid(self) -> int | None:
        file = self.dir / "causeway.pid"
        return int(file.read_text()) if file.exists() else None

    def switch_off(self) -> None:
        """Kills all units. The application keeps running."""
        for file in self.dir.glob("*.pid"):
            os.kill(int(file.read_text()), signal.SIGKILL)
            self.run(f"systemctl stop {file.stem}")

    def lose_disk(self) -> None:
        assert self.agent_pid, f"{self.name} runs no agent"
        self.switch_off()
        self.run("find /etc/causeway.d /etc/causeway /var/lib/causeway -mindepth 1 -delete")


class Network:
    """Connects machines in 10.0.0.0/8. The caller has the address 10.0.0.1."""

    def __init__(self, home: Path) -> None:
        self.machines: dict[str, Machine] = {}
        self._dir = home / "machines"
        self._own = Namespace()
        shell("ip link add name switch address 02:00:00:00:00:01 up type bridge; ip address add 10.0.0.1/8 dev switch")

        # Other accounts than root may be unable to read the repository.
        home.chmod(0o755)
        programs = home / "bin"
        shutil.copytree(Path(__file__).with_name("machine_programs"), programs)
        for script in list(programs.iterdir()):
            script.rename(script.with_suffix(""))
        shutil.copy(home / "causeway", programs)
        os.environ.update(PATH=f"{programs}:{os.environ['PATH']}", MACHINES=str(self._dir))

    def add(self, name: str, address: str) -> None:
        if address in self.machines:
            return
        machine = self.machines[address] = Machine(name, self._dir / address)
        self._own.enter()
        pid = int((machine.dir / "pid").read_text())
        shell(f"ip link add name port{pid} master switch up type veth peer name eth0 netns {pid}")
        machine.run(f"ip address add {address}/8 dev eth0 && ip link set eth0 up")
