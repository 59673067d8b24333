"""Starts processes, and measures their CPU time and memory and the CPU time of all others."""

import ctypes
import os
import resource
import signal
import subprocess
import time
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Self

TICKS = os.sysconf("SC_CLK_TCK")
CORES = os.cpu_count() or 1
MIB = 2**20
PR_SET_PDEATHSIG = 1
_libc = ctypes.CDLL(None)

Command = Sequence[str | Path]


def spawn(
    argv: Command, log: Path, env: Mapping[str, str] | None = None, cwd: Path | None = None
) -> subprocess.Popen[bytes]:
    """Starts a process that ends with the harness. Its output goes to the file `log`."""
    with log.open("ab") as out:
        return subprocess.Popen(
            argv,
            stdin=subprocess.DEVNULL,
            stdout=out,
            stderr=out,
            cwd=cwd,
            env={**os.environ, **(env or {})},
            preexec_fn=lambda: _libc.prctl(PR_SET_PDEATHSIG, signal.SIGKILL),
        )


def cpu_of(pid: int) -> int:
    """Returns the CPU time of all threads of a process in nanoseconds, or 0 if it has ended."""
    try:
        # The clock that clock_getcpuclockid(3) returns.
        return time.clock_gettime_ns((~pid << 3) | 2)
    except OSError:
        return 0


def cpu_of_harness() -> float:
    """Returns the CPU seconds of this process and of its children that have ended."""
    usages = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return sum(usage.ru_utime + usage.ru_stime for usage in usages)


def cpu_busy() -> float:
    """Returns the CPU seconds of the whole machine, including stolen time."""
    with open("/proc/stat") as file:
        user, nice, system, _idle, _iowait, irq, softirq, steal = map(int, file.readline().split()[1:9])
    return (user + nice + system + irq + softirq + steal) / TICKS


def memory(pid: int) -> tuple[int, int]:
    """Returns the resident bytes of a process: all, and those that do not come from files."""
    fields = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    resident, anonymous = (int(fields[key].split()[0]) * 1024 for key in ("VmRSS", "RssAnon"))
    return resident, anonymous


class Window:
    """Measures the CPU time during a `with` block. Afterwards it has:

    seconds  the duration
    own      the CPU seconds of the processes `pids`
    foreign  the noise: the share (0 to 1) of the machine that neither they nor the harness used
    """

    def __init__(self, pids: Iterable[int]) -> None:
        self.pids = list(pids)
        self.seconds = self.own = self.foreign = 0.0

    def __enter__(self) -> Self:
        self._start = time.monotonic(), cpu_busy(), cpu_of_harness(), {pid: cpu_of(pid) for pid in self.pids}
        return self

    def __exit__(self, *_: object) -> None:
        start, busy, harness, own = self._start
        # A process that has ended does not count.
        self.own = sum(max(0, cpu_of(pid) - own[pid]) for pid in self.pids) / 1e9
        self.seconds = time.monotonic() - start
        others = (cpu_busy() - busy) - (cpu_of_harness() - harness) - self.own
        self.foreign = max(0.0, others / (self.seconds * CORES))
