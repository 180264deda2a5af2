"""Replays commands on a state machine in a new process.

Real replicas are separate processes, and each orders its sets by another hash seed. Simulated replicas share one process, so no
campaign can notice that a machine depends on this order.
"""

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

import msgpack

from node.io.config import plugins
from node.machine import Machine, QueryError
from node.methods.machine import attribute_digests
from node.state.checked_machine import CheckedMachine


class Step(NamedTuple):
    """What can be seen of one command, and of the state after it."""

    check: str | None
    result: bytes
    attributes: dict[str, str]
    """The digest of each attribute, if the machine is a `StateMachine`."""
    digest: bytes
    answer: bytes | None
    """None if the query was refused."""
    snapshot: bytes
    """A hash of the snapshot's chunks. Only the BFT log needs it to be the same on all replicas."""


History = Sequence[tuple[bytes, bytes]]
"""Commands, each with a query that is asked after it."""


def replay(machine: Machine, history: History) -> Iterator[Step]:
    """Apply a history in this process."""
    bare = machine.wrapped if isinstance(machine, CheckedMachine) else machine
    for command, query in history:
        problem = machine.check(command)
        (result,) = machine.apply([command])
        try:
            answer = machine.query(query)
        except QueryError:
            answer = None
        snapshot = sha256(msgpack.packb(machine.snapshot())).digest()
        yield Step(problem, result, attribute_digests(bare), machine.digest(), answer, snapshot)


def replay_elsewhere(spec: str, histories: Sequence[History], hash_seed: int) -> list[list[Step]]:
    """Apply each history to a new machine `module:Class`, in a process with this hash seed. Raises AssertionError if it fails."""
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder) / "replay"  # not standard output, to which the machine may print
        file.write_bytes(msgpack.packb(histories))
        environment = os.environ | {"PYTHONHASHSEED": str(hash_seed), "PYTHONPATH": os.pathsep.join(sys.path)}
        words = [sys.executable, "-P", "-m", __name__, spec, str(file)]
        done = subprocess.run(words, env=environment, capture_output=True, text=True, errors="replace", check=False)
        if done.returncode:
            raise AssertionError(f"the machine failed in another process:\n{done.stderr[-2000:]}")
        return [[Step(*step) for step in steps] for steps in msgpack.unpackb(file.read_bytes())]


def _main(spec: str, file: Path) -> None:
    make = plugins.machine(spec).make
    histories = msgpack.unpackb(file.read_bytes())
    file.write_bytes(msgpack.packb([list(replay(CheckedMachine(make()), history)) for history in histories]))


if __name__ == "__main__":
    _main(sys.argv[1], Path(sys.argv[2]))
