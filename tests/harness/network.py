"""Network namespaces, and a line between two of them with delay, loss and limited bandwidth.

The line is a process between two TUN devices, because many kernels of virtual machines lack netem. It carries
about 1 Gbit/s.
"""

import contextlib
import ctypes
import fcntl
import multiprocessing
import os
import random
import select
import struct
import subprocess
import time
from collections import deque
from collections.abc import Iterator, Sequence
from pathlib import Path

CLONE_NEWUSER, CLONE_NEWNET = 0x10000000, 0x40000000
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
# Like a router, the line drops packets that would wait longer for their turn.
QUEUE_SECONDS = 0.08
_libc = ctypes.CDLL(None, use_errno=True)


class Namespace:
    """A new network namespace. The calling thread enters it, and so do the processes that it starts."""

    def __init__(self) -> None:
        if (user := os.getuid()) != 0:
            group = os.getgid()
            _check(_libc.unshare(CLONE_NEWUSER))
            for file, text in (("setgroups", "deny"), ("uid_map", f"0 {user} 1"), ("gid_map", f"0 {group} 1")):
                Path("/proc/self", file).write_text(text)
        _check(_libc.unshare(CLONE_NEWNET))
        self._file = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        _ip("link set lo up")

    def enter(self) -> None:
        _check(_libc.setns(self._file, CLONE_NEWNET))


def loopback_packets() -> int:
    """Returns how many packets were sent within the current namespace."""
    lines = Path("/proc/thread-self/net/dev").read_text().splitlines()
    return next(int(line.split(":")[1].split()[1]) for line in lines if line.strip().startswith("lo:"))


class Line:
    """Connects two new namespaces, each with all addresses of a /24 network. The caller is in the first one."""

    def __init__(self, networks: tuple[str, str], round_trip: float) -> None:
        self._loss, self._bits_per_second = multiprocessing.RawValue("d", 0), multiprocessing.RawValue("d", 0)
        self._delay = round_trip / 2
        self._far, far_device = Namespace(), _device(networks[1], networks[0])
        self._near, near_device = Namespace(), _device(networks[0], networks[1])
        context = multiprocessing.get_context("fork")
        self._process = context.Process(target=self._carry, args=([near_device, far_device],), daemon=True)
        self._process.start()

    def set(self, loss: float, bits_per_second: float | None) -> None:
        """Both apply to each direction."""
        self._loss.value, self._bits_per_second.value = loss, bits_per_second or 0

    @contextlib.contextmanager
    def far_side(self) -> Iterator[None]:
        self._far.enter()
        try:
            yield
        finally:
            self._near.enter()

    def close(self) -> None:
        self._process.kill()
        self._process.join()

    def _carry(self, devices: Sequence[int]) -> None:
        # For each direction: the packets on their way with their arrival, and until when the line is busy.
        travelling: list[deque[tuple[float, bytes]]] = [deque(), deque()]
        busy_until, parent = [0.0, 0.0], os.getppid()
        while os.getppid() == parent:
            wake = min((queue[0][0] for queue in travelling if queue), default=time.monotonic() + 1)
            for device in select.select(devices, [], [], max(0, wake - time.monotonic()))[0]:
                side, loss, rate = devices.index(device), self._loss.value, self._bits_per_second.value
                for packet in _receive(device):
                    now = time.monotonic()
                    if random.random() >= loss and busy_until[side] < now + QUEUE_SECONDS:
                        busy_until[side] = max(busy_until[side], now) + (len(packet) * 8 / rate if rate else 0)
                        travelling[side].append((busy_until[side] + self._delay, packet))
            for queue, device in zip(travelling, reversed(devices), strict=True):
                while queue and queue[0][0] <= time.monotonic():
                    os.write(device, queue.popleft()[1])


def _device(own: str, other: str) -> int:
    """Creates the end of a line in the current namespace."""
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"line", IFF_TUN | IFF_NO_PI))
    _ip("link set line up txqueuelen 10000")
    _ip(f"address add {own}.254/24 dev lo")
    _ip(f"route add {other}.0/24 dev line src {own}.254")
    return device


def _receive(device: int) -> Iterator[bytes]:
    """Yields some of the packets that wait."""
    with contextlib.suppress(BlockingIOError):
        for _ in range(64):
            yield os.read(device, 2048)


def _ip(arguments: str) -> None:
    subprocess.run(["ip", *arguments.split()], check=True)


def _check(result: int) -> None:
    if result:
        raise SystemExit(f"cannot use a network namespace: {os.strerror(ctypes.get_errno())}; run this as root")
