"""Tests the reading back at the end of a drill of another system, on a virtual clock."""

from collections.abc import Callable, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing

from sim.drill.systems.connection import CallFailed
from sim.drill.systems.observer import RECOVERY_S
from sim.drill.systems.read_back import FinalReader, value_of
from sim.systems.system import Node

Data = dict[str, str]


def data(*keys: str) -> Data:
    return {key: value_of(key) for key in keys}


class Connection:
    """`store` returns the data that a node serves at a time, or raises."""

    def __init__(self, node: Node, store: Callable[[str, float], Data]) -> None:
        self.node = node
        self._store = store

    def _data(self) -> Data:
        return self._store(self.node.name, trio.current_time())

    async def write(self, key: str, value: str) -> None:
        self._data()[key] = value

    async def read(self, key: str) -> str | None:
        return self._data().get(key)

    async def read_many(self, keys: Sequence[str]) -> Data:
        return {key: value for key, value in self._data().items() if key in keys}

    def close(self) -> None:
        pass


def read_back(
    store: Callable[[str, float], Data],
    keys: Sequence[str] = "ab",
    kind: type[Connection] = Connection,
    overwritten: Sequence[str] = (),
    **changes: Any,
) -> FinalReader:
    places = [Node(number, "127.0.0.1", (1,), Path(), Path()) for number in (1, 2)]
    subject = SimpleNamespace(system=SimpleNamespace(recovery_s=None))
    world = SimpleNamespace(
        places=places, ended={}, damaged=changes.pop("damaged", ()), will_not_recover=False, subject=subject,
        log_end=lambda node: "its log",
    )  # fmt: skip
    usual = {"connect": lambda node: kind(node, store), "serves": lambda node: True, "rival_leaders": []}
    observer: Any = SimpleNamespace(world=world, recovery_s=RECOVERY_S, **(usual | changes))
    reader = FinalReader(observer, acknowledged=list(keys), refused=[], overwritten=overwritten)
    trio.run(reader.run, RECOVERY_S, clock=trio.testing.MockClock(autojump_threshold=0))
    return reader


def missing(reader: FinalReader) -> list[list[str]]:
    return [found.missing for found in reader.readings.values()]


@pytest.mark.parametrize("successor_has", ["a", ""])
def test_what_a_deposed_primary_drops_long_after_the_heal_is_missing(successor_has: str) -> None:
    old, new = data(*"ab"), data(*successor_has)
    reader = read_back(lambda node, now: old if node == "n1" and now < 45 else new)
    assert not reader.agreement.obstacle
    assert missing(reader) == [sorted({"a", "b"} - set(successor_has))] * 2


def test_two_primaries_with_the_same_keys_do_not_agree() -> None:
    stores = {"n1": data(*"ab"), "n2": data(*"ab")}
    agreement = read_back(lambda node, now: stores[node]).agreement
    assert agreement.late == ["new writes do not reach every node"]
    assert not agreement.failures


def test_nodes_that_both_claim_to_lead_do_not_agree() -> None:
    shared = data(*"ab")
    assert read_back(lambda node, now: shared, rival_leaders=["n1", "n2"]).agreement.late == ["n1 and n2 claim to lead"]


def test_a_replica_gets_more_time_while_it_catches_up() -> None:
    keys = [f"k{number}" for number in range(10)]
    primary = data(*keys)
    reader = read_back(lambda node, now: primary if node == "n1" or now > 100 else data(*keys[: int(now / 10)]), keys)
    assert (missing(reader), reader.agreement.obstacle) == ([[], []], "")


@pytest.mark.parametrize("ready", [True, False])
def test_a_node_that_cannot_be_read_has_failed_only_if_it_claims_to_be_ready(ready: bool) -> None:
    shared = data(*"ab")

    def store(node: str, now: float) -> Data:
        if node == "n2":
            raise CallFailed("corrupt")
        return shared

    agreement, problems = read_back(store, serves=lambda node: ready).agreement, ["n2 could not be read (corrupt); its log"]
    assert (agreement.failures, agreement.late) == ((problems, []) if ready else ([], problems))
    excused = read_back(store, serves=lambda node: ready, damaged={"n2"}).agreement
    assert (excused.failures, excused.late, excused.obstacle) == ([], [], "")


def test_a_node_whose_last_reading_alone_has_failed_is_only_late() -> None:
    stores = {"n1": data(*"ab"), "n2": data(*"ab")}

    def store(node: str, now: float) -> Data:
        if node == "n2" and now >= RECOVERY_S:
            raise CallFailed("timed out")
        return stores[node]

    agreement = read_back(store).agreement
    assert (agreement.failures, agreement.late) == ([], ["n2 could not be read (timed out); its log"])


def test_a_standby_may_refuse_to_be_read() -> None:
    shared = data(*"ab")

    def store(node: str, now: float) -> Data:
        if node == "n2":
            raise CallFailed("standby", refused=True)
        return shared

    assert not read_back(store).agreement.obstacle


def test_a_key_that_only_read_many_misses_is_blamed_on_the_adapter() -> None:
    class Careless(Connection):
        async def read_many(self, keys: Sequence[str]) -> Data:
            return await super().read_many([key for key in keys if key != "b"])

    shared = data(*"ab")
    assert "`read` finds b" in read_back(lambda node, now: shared, kind=Careless).agreement.adapter_bug


def test_the_reading_goes_on_while_a_replica_has_an_older_value_of_an_overwritten_key() -> None:
    current = data(*"ab") | {"register": "new"}

    class Lagging(Connection):
        async def read_many(self, keys: Sequence[str]) -> Data:
            found = await super().read_many(keys)
            if self.node.name == "n2" and trio.current_time() < RECOVERY_S / 2:
                found["register"] = "old"
            return found

    reader = read_back(lambda node, now: current, kind=Lagging, overwritten=["register"])

    assert not reader.agreement.obstacle
    assert reader.readings["n2"].overwritten == {"register": "new"}
