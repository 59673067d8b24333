"""Sends requests at a fixed rate, each on a new connection, and records who answers."""

import functools
import http.client
import threading
import time
import urllib.error
import urllib.request
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from typing import Self

from commands import wait_for

INTERVAL_SECONDS = 0.1
# So many answers in a row show that a move is complete.
STREAK = 20


def fetch(url: str) -> str:
    with urllib.request.urlopen(url, timeout=3) as response:
        return str(response.read().decode().strip())


class Traffic:
    """Each target is a URL or a function, and gets ten requests a second."""

    def __init__(self, *targets: str | Callable[[], object]) -> None:
        self.targets = [functools.partial(fetch, it) if isinstance(it, str) else it for it in targets]
        self.results: list[tuple[float, str]] = []
        # The start and the target of each failed request, for comparison with the logs.
        self.failures: list[str] = []
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.run)

    def __enter__(self) -> Self:
        self.thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stopped.set()
        self.thread.join()

    def run(self) -> None:
        with ThreadPoolExecutor(200) as pool:
            while not self.stopped.wait(INTERVAL_SECONDS):
                for target in self.targets:
                    pool.submit(self.send, target)

    def send(self, target: Callable[[], object]) -> None:
        sent = datetime.now(UTC)
        try:
            answer = str(target())
        except urllib.error.HTTPError as error:
            answer = f"failed: {error}: {error.read().decode()}"
        except (OSError, ValueError, http.client.HTTPException) as error:
            answer = f"failed: {error}"
        self.results.append((time.monotonic(), answer))
        if answer.startswith("failed"):
            self.failures.append(f"{sent:%H:%M:%S.%f}, target {self.targets.index(target)}")

    def wait_until_only(self, *datacenters: str) -> None:
        start, count = len(self.results), STREAK * len(self.targets)

        def has_moved() -> bool:
            last = Counter(answer for _, answer in self.results[start:][-count:])
            assert set(last) <= set(datacenters), last
            return last.total() == count

        wait_for(f"answers from {datacenters}", has_moved, seconds=120, interval=0.2)

    def first_answer(self, datacenter: str) -> float:
        return min(moment for moment, answer in self.results if answer == datacenter)

    def answers(self) -> Counter[str]:
        return Counter(answer for _, answer in self.results)

    def expect_no_failure(self) -> str:
        assert not self.failures, (self.answers(), self.failures[:20])
        return f"0 of {len(self.results)} requests failed"

    def failed_at(self) -> list[float]:
        return sorted(moment for moment, answer in self.results if answer.startswith("failed"))
