"""Runs `steady_load.py` on the operator's machine, and checks that no acknowledged write is lost."""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

from real_hosts import HANG_S, Hosts
from real_node import wait_until

PROGRAM = Path(__file__).with_name("steady_load.py")


class Application:
    """`machine`: that of the cluster, ranking or kv."""

    def __init__(self, hosts: Hosts, machine: str) -> None:
        self._hosts, self._machine = hosts, machine
        self._file = hosts.operator / "acknowledged.txt"
        self._file.touch()
        self._process = None

    def acknowledged(self) -> set[int]:
        return {int(line) for line in self._file.read_text().splitlines(keepends=True) if line.endswith("\n")}

    @contextlib.contextmanager
    def writing(self, cluster: str) -> Iterator[None]:
        """Write to the cluster with this folder during the block, and check at its end that it has all writes so far."""
        before = self.acknowledged()
        with self._hosts.started(
            f"exec python {PROGRAM} write {cluster}/clients/default {self._machine} {self._file}"
        ) as process:
            self._process = process
            self.wait_for_writes()
            yield
            self.wait_for_writes()
            printed, _ = process.communicate(timeout=HANG_S)
            assert process.returncode == 0, printed
        self.assert_kept(cluster, self.acknowledged() - before)

    def wait_for_writes(self) -> None:
        """Wait until the cluster has acknowledged some more writes."""
        wanted = len(self.acknowledged()) + 10

        def has_written() -> bool:
            assert self._process.poll() is None, self._process.stdout.read()
            return len(self.acknowledged()) >= wanted

        wait_until(has_written, "the cluster takes writes", 300)

    def served_requests(self, cluster: str) -> list[str]:
        """Try a write and a linearizable read for a while, and return those that have succeeded."""
        printed = self._hosts.operate(f"python {PROGRAM} try {cluster}/clients/default {self._machine}")
        return json.loads(printed.splitlines()[-1])

    def assert_kept(self, cluster: str, numbers: set[int]) -> None:
        printed = self._hosts.operate(f"python {PROGRAM} read {cluster}/clients/operator {self._machine}")
        found = json.loads(printed.splitlines()[-1])
        assert numbers
        assert numbers - set(found) == set(), "acknowledged writes are lost"
        assert len(found) == len(set(found)), "a write has taken effect twice"
