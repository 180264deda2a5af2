"""Systems with known faults, for tests of drills. Their nodes only sleep; the client keeps the values."""

import itertools
from collections.abc import Sequence
from typing import Any

from sim.systems.system import Command, Node, System


class Memory(System):
    """Correct, and without a leader."""

    nodes = 2

    def __init__(self) -> None:
        self.values: dict[str, str] = {}

    def command(self, node: Node, cluster: Sequence[Node]) -> Command:
        return ["sleep", 600]

    def connect(self, node: Node) -> Any:
        return node.name

    def close(self, connection: Any) -> None:
        pass

    def write(self, connection: Any, key: str, value: str) -> None:
        self.values[key] = value

    def read(self, connection: Any, key: str) -> str | None:
        return self.values.get(key)


class Forgetful(Memory):
    def write(self, connection: Any, key: str, value: str) -> None:
        if key != "key-n1-2":
            self.values[key] = value


class Unwritable(Memory):
    def write(self, connection: Any, key: str, value: str) -> None:
        raise OSError("read-only")


class StartsOnce(Memory):
    nodes = 1
    starts = itertools.count()

    def command(self, node: Node, cluster: Sequence[Node]) -> Command:
        return ["sh", "-c", "echo the log is corrupt; exit 7"] if next(self.starts) else ["sleep", 600]


class NeverStarts(Memory):
    def command(self, node: Node, cluster: Sequence[Node]) -> Command:
        return ["sh", "-c", "echo no such flag; exit 2"]

    def ready(self, connection: Any) -> bool:
        return False
