"""Tests the steps of a system's operator in whole drills. The nodes only sleep; the client keeps their values."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest
from drilled_systems import Memory

from node.admin.errors import ClusterError
from sim.check.verdict import VOID, exit_code
from sim.drill.run import DrillResult, run_drill
from sim.systems.system import Command, Node, Refused, System

pytestmark = pytest.mark.slow

KILL = '[workload]\nmachine = "kv"\n[[faults]]\nat_s = 0.5\nfor_s = 0.1\nkind = "kill"\nnode = "leader"\nprogress = false\n'
AWAITED = KILL + "wait_for_failover_s = 30\n"


class Primary(Memory):
    """Never fails over."""

    nodes = 3
    primary = "n1"

    def leads(self, connection: Any) -> bool:
        return bool(connection == self.primary)

    def write(self, connection: Any, key: str, value: str) -> None:
        if not self.leads(connection):
            raise Refused("a standby")
        super().write(connection, key, value)


class Operated(Primary):
    nodes = 2

    def __init__(self, steps: Path) -> None:
        """`steps`: a file, because the drill runs in another process."""
        super().__init__()
        self._steps = steps

    def _note(self, step: str) -> None:
        with self._steps.open("a") as file:
            print(step, file=file)

    def command(self, node: Node, cluster: Sequence[Node]) -> Command:
        self._note(f"start {node.name}{' as a replica' * (node.data / 'copy').exists()}")
        return super().command(node, cluster)

    def follow(self, node: Node, leader: Node, cluster: Sequence[Node]) -> Sequence[Command]:
        self._note(f"{node.name} follows {leader.name}")
        return [["touch", node.data / "copy"]]

    def promote(self, survivors: Sequence[Node], cluster: Sequence[Node]) -> Node:
        self.primary = survivors[0].name
        self._note(f"promote {self.primary}")
        del self.values["key-n1-1"]
        return survivors[0]


class BadBackup(Operated):
    def follow(self, node: Node, leader: Node, cluster: Sequence[Node]) -> Sequence[Command]:
        return [["sh", "-c", "echo no slot is free; exit 3"]]


class BadPromotion(Operated):
    def promote(self, survivors: Sequence[Node], cluster: Sequence[Node]) -> Node:
        raise PermissionError("must be superuser")


def drill(folder: Path, system: System, text: str) -> DrillResult:
    (folder / "short.toml").write_text(text)
    return run_drill(folder / "short.toml", system=system, kill_only=True, out=folder / "run")


def test_a_standby_starts_after_its_backup_and_a_replaced_primary_returns_only_as_a_replica(tmp_path: Path) -> None:
    result = drill(tmp_path, Operated(tmp_path / "steps"), AWAITED)
    assert (tmp_path / "steps").read_text().splitlines() == [
        "start n1",
        "n2 follows n1",
        "start n2 as a replica",
        "promote n2",
        "n1 follows n2",
        "start n1 as a replica",
    ]
    assert "n2 took over from n1" in result.checks["failed_over"].detail
    assert result.verdict["acked_updates_lost"] == 1
    assert [check.name for check in result.failed] == ["writes_kept"]


def test_a_run_whose_leader_was_never_replaced_is_void(tmp_path: Path) -> None:
    result = drill(tmp_path, Primary(), KILL)
    assert exit_code(result.verdict) == VOID
    assert "no failover was tested by fault 1: no other node took over from n1" in result.summary


@pytest.mark.parametrize(
    ("kind", "words"),
    [
        (BadBackup, "`follow` of n2: sh ended with code 3: no slot is free"),
        (BadPromotion, "BadPromotion.promote: PermissionError: must be superuser"),
    ],
)
def test_a_step_that_fails_ends_the_drill_with_its_error(kind: type[Operated], words: str, tmp_path: Path) -> None:
    with pytest.raises(ClusterError, match=words):
        drill(tmp_path, kind(tmp_path / "steps"), AWAITED)
