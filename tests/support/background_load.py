"""Clients that write and read all the time while a test changes a local cluster. They are never restarted."""

import itertools
import threading
import time
from collections.abc import Callable
from typing import Self

from node import kv
from node.io.client import ClientError, SyncClient
from node.protocol import Consistency
from sim.script import LocalCluster

INTERVAL_S = 0.02
PATIENCE_S = 240
"""Longer than any outage in a test, so that each write ends with an acknowledgement."""


class Repeated:
    """Calls `action` with 0, 1, 2... in a thread, and notes when each call has returned, and the errors of the client."""

    def __init__(self, action: Callable[[int], object]) -> None:
        self.done: dict[int, float] = {}
        self.errors: list[ClientError] = []
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, args=(action,), daemon=True)
        self._thread.start()

    def _run(self, action: Callable[[int], object]) -> None:
        for number in itertools.count():
            if self._stopping.wait(INTERVAL_S):
                return
            try:
                action(number)
                self.done[number] = time.monotonic()
            except ClientError as error:
                self.errors.append(error)

    def await_more(self, count: int = 5) -> None:
        wanted, until = len(self.done) + count, time.monotonic() + PATIENCE_S
        while len(self.done) < wanted:
            assert self._thread.is_alive()
            assert time.monotonic() < until, self.errors[-1:]
            time.sleep(INTERVAL_S)

    def longest_gap_s(self, since: float) -> float:
        times = [since, *(at for at in list(self.done.values()) if at > since)]
        return max(later - earlier for earlier, later in itertools.pairwise(times))

    def stop(self, wait_s: float = PATIENCE_S) -> None:
        self._stopping.set()
        self._thread.join(wait_s)


class Appenders:
    """Two clients of a kv cluster, each of which appends 0, 1, 2... to a key of its own. At the end of the `with` block, every
    write must have been acknowledged, and each key must have each of its numbers exactly once."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._clients = {key: cluster.client() for key in (b"first", b"second")}
        self._writers = {key: self._start(client, key) for key, client in self._clients.items()}

    @staticmethod
    def _start(client: SyncClient, key: bytes) -> Repeated:
        return Repeated(lambda number: client.submit(kv.append(key, b"%d " % number), deadline_s=PATIENCE_S))

    def await_more(self) -> None:
        for writer in self._writers.values():
            writer.await_more()

    def __enter__(self) -> Self:
        self.await_more()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            if kind is None:
                self.await_more()
        finally:
            for writer in self._writers.values():
                writer.stop(0 if kind else PATIENCE_S)
        if kind is not None:
            return
        for key, writer in self._writers.items():
            answer = self._clients[key].query(kv.get(key), Consistency.LINEARIZABLE, patience_ms=60_000)
            assert writer.errors == []
            assert [int(word) for word in (kv.value_of(answer.result) or b"").split()] == list(writer.done)
