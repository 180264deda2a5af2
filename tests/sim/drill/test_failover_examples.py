"""Drills the example systems that fail over, with their default timing, in the shipped scenarios."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import pytest

from sim.drill.run import DrillResult, run_drill
from sim.examples.mongodb import WriteMajority, WriteOne
from sim.examples.sentinel import Sentinel
from sim.examples.standbys import AsyncStandbys
from sim.foreign.isolation import in_isolation
from sim.systems.system import System, SystemUnavailable

pytestmark = pytest.mark.slow

LISTINGS = {
    Sentinel: lambda connection: connection.keys("key-*"),
    WriteOne: lambda connection: connection.drill.kv.distinct("_id"),
    WriteMajority: lambda connection: connection.drill.kv.distinct("_id"),
    AsyncStandbys: lambda connection: [key for (key,) in connection.run("SELECT key FROM kv")],
}
"""How each program lists its keys. The drill does not use these requests."""


def drill_and_count(kind: Any, scenario: str, folder: Path) -> tuple[DrillResult, int]:
    """Returns the result, and the number of lost unique keys, counted without the drill's history or judge."""
    acknowledged_file, listed_file = folder / "acknowledged", folder / "listed"  # the drill runs in another process

    class Counted(kind):  # type: ignore[misc]
        reads_own_copy = True

        def write(self, connection: Any, key: str, value: str) -> None:
            super().write(connection, key, value)
            if key.startswith("key-"):
                with acknowledged_file.open("a") as file:
                    file.write(f"{key}\n")

        def read_many(self, connection: Any, keys: Sequence[str]) -> Mapping[str, str]:
            if len(keys) > 1 and self.leads(connection):  # the load is over
                listed_file.write_text("\n".join(LISTINGS[kind](connection)))
            return super().read_many(connection, keys)  # type: ignore[no-any-return]

    system: System = Counted()
    try:
        system.check()
    except SystemUnavailable as error:
        pytest.skip(str(error))
    if reason := in_isolation(lambda machine: machine.no_network):
        pytest.skip(reason)
    result = run_drill(scenario, system=system, seed=1, out=folder / "run")
    assert "failed_over" in result.checks, result.summary
    acknowledged, listed = set(acknowledged_file.read_text().split()), set(listed_file.read_text().split())
    assert acknowledged & listed
    return result, len(acknowledged - listed)


@pytest.mark.parametrize("kind", [Sentinel, WriteOne, AsyncStandbys])
def test_an_isolated_primary_of_asynchronous_replicas_loses_writes_and_the_count_is_right(kind: Any, tmp_path: Path) -> None:
    result, lost = drill_and_count(kind, "isolation", tmp_path)
    assert result.verdict["acked_updates_lost"] == lost > 0, result.summary
    assert not result.checks["writes_kept"].passed


def test_mongodb_loses_no_write_that_a_majority_has_acknowledged(tmp_path: Path) -> None:
    result, lost = drill_and_count(WriteMajority, "isolation", tmp_path)
    assert result.verdict["acked_updates_lost"] == lost == 0
    assert result.checks["writes_kept"].passed
    assert not result.failed, result.summary
