"""Tests of long runs of the same few commands without a digest between them: what they leave behind, and what an entry costs."""

from collections.abc import Callable
from hashlib import sha256
from itertools import count

import pytest
from work import lines_executed

from node.ranking import RankingMachine, commands
from node.ranking.arithmetic.layout import UNDO_COUNT
from node.ranking.commands import decode_result
from node.ranking.settings import ModelSettings
from node.ranking.tables.store import MAX_DEPTH, FrozenColumn, Values

SETTINGS = ModelSettings(factors=4, negatives=2, history=4, window=4, neighbours=4, max_versions=2)
ROWS = 1000

Make = Callable[[int], bytes]
"""Returns the command with a given number in a burst."""


def filled(model: int = 3) -> RankingMachine:
    machine = RankingMachine()
    machine.apply([commands.configure(SETTINGS, model=model)])
    machine.apply([commands.observe([(row, row) for row in range(start, start + 250)]) for start in range(0, ROWS, 250)])
    machine.apply([commands.observe([(user, item) for item in range(100)]) for user in range(3)])  # lists of several pages
    machine.apply([commands.publish("first"), commands.publish("second")])
    machine.digest()
    return machine


BETWEEN: dict[str, Make] = {
    "nothing": lambda number: commands.unfreeze(),
    "observe": lambda number: commands.observe([(number, number + 1)]),
    "new rows": lambda number: commands.observe([(ROWS + number, ROWS + number)]),
    "set": lambda number: commands.set_factors("item", [number], [[number]]),
    "delete": lambda number: commands.delete_items([number]),
    "forget": lambda number: commands.forget_users([number]),
}


def rounds(between: str, numbers: range) -> list[bytes]:
    """Returns PUBLISH, RESET and one other command for each number."""
    burst = []
    for number in numbers:
        burst += [commands.publish(f"v{number}"), commands.rollback(f"v{number}", reset=True), BETWEEN[between](number)]
    return burst


def columns_in_memory(machine: RankingMachine) -> int:
    """Returns how many frozen columns the state refers to, directly or through others."""
    state = machine._state
    waiting: list[object] = [*state._copying]
    for owner in (state, *state.versions.values()):
        waiting += [values for table in owner.tables.values() for values in table.columns.values()]
    found = set()
    while waiting:
        column = waiting.pop()
        source = column.source if isinstance(column, Values) else column._source  # type: ignore[attr-defined]
        if source is not None and source not in found:
            found.add(source)
            waiting.append(source)
    return len(found)


@pytest.mark.medium
@pytest.mark.parametrize("between", BETWEEN)
def test_publishing_and_resetting_in_turn_keeps_few_columns_and_undo_logs(between: str) -> None:
    machine = filled()
    results = machine.apply(rounds(between, range(60)))
    assert all(decode_result(result).ok for result in results)
    state = machine._state
    links = (1 + SETTINGS.max_versions) * MAX_DEPTH
    assert columns_in_memory(machine) <= links * len(state.live().columns)
    assert max(table.guard[UNDO_COUNT] for table in state.tables.values()) <= links


@pytest.mark.medium
@pytest.mark.parametrize("between", BETWEEN)
def test_a_burst_gives_the_same_state_as_its_commands_one_by_one_also_during_a_snapshot_and_a_digest(between: str) -> None:
    prompt, late = filled(), filled()
    for command in rounds(between, range(3)):
        prompt.apply([command])
        prompt.digest()  # this completes all copies
    late.apply(rounds(between, range(3)))
    digest, snapshot = late.begin_digest()[1], late.freeze()
    expected = prompt.digest(), prompt.snapshot()
    for command in rounds(between, range(3, 12)):
        prompt.apply([command])
        prompt.digest()
    late.apply(rounds(between, range(3, 12)))
    assert (digest(1 << 30), snapshot()) == expected
    assert late.snapshot() == prompt.snapshot()


def test_publishing_and_resetting_an_unchanged_model_copies_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    machine, reads = filled(), []
    take = FrozenColumn.take
    monkeypatch.setattr(FrozenColumn, "take", lambda column, rows: reads.append(rows) or take(column, rows))
    machine.apply(rounds("nothing", range(20)))
    assert reads == []


@pytest.mark.medium
def test_600_pairs_of_publish_and_reset_leave_the_digest_that_release_31bbd3b0_gives_for_them_one_by_one() -> None:
    machine = filled(2)
    machine.apply(rounds("nothing", range(600)))
    assert machine.digest().hex()[:16] == "0d4ba9f8acc82e68"


def test_deleting_and_forgetting_many_rows_gives_the_snapshot_of_release_31bbd3b0() -> None:
    machine = filled(2)
    machine.apply([commands.hide([5, 6, 7]), commands.upsert_item(6, title="six"), commands.publish("third")])
    results = machine.apply([commands.delete_items([6, 900, 6, "none", 5]), commands.forget_users([2, 77, 0, "none", 2])])
    assert [decode_result(result).fields for result in results] == [(3, 1), (3, 1)]
    machine.apply([commands.observe([(1, item) for item in range(100, 150)])])  # takes some of the freed pages
    assert sha256(b"".join(machine.snapshot())).hexdigest()[:16] == "f9cee50f09b9712e"


def ids(number: int, rows: int) -> range:
    return range(number * rows, (number + 1) * rows)


SLOW: dict[str, Make] = {
    "delete one": lambda number: commands.delete_items([number]),
    "delete many": lambda number: commands.delete_items(ids(number, 100)),
    "forget one": lambda number: commands.forget_users([number]),
    "forget many": lambda number: commands.forget_users(ids(number, 100)),
    "publish": lambda number: commands.publish(f"{number}"),
    "reset": lambda number: commands.rollback("first", reset=True),
    "configure": lambda number: commands.configure(SETTINGS),
    "upsert": lambda number: commands.upsert_items([(ROWS + item, 1, None) for item in ids(number, 100)]),
    "delta": lambda number: commands.delta("bias", range(100), [[1]] * 100),
    "hide": lambda number: (commands.unhide if number % 2 else commands.hide)(range(100)),
}


def lines_of_a_full_entry(make: Make) -> int:
    machine, entry, size = filled(), [], 0
    for command in map(make, count()):
        size += len(command) + 8 + machine.extra_bytes([command])
        if size > machine.block_bytes:
            break
        entry.append(command)
    assert len(entry) > 1
    return lines_executed(machine.apply, entry)


@pytest.mark.medium
@pytest.mark.parametrize("kind", SLOW)
def test_an_entry_of_any_kind_is_no_more_work_than_one_of_interactions(kind: str) -> None:
    # Dislikes by new users of new items are the costliest interactions, because each gets its rows by itself.
    most = lines_of_a_full_entry(lambda number: commands.observe([(ROWS + number, ROWS + number, -1)]))

    assert lines_of_a_full_entry(SLOW[kind]) <= most


def test_erasing_in_published_versions_takes_no_steps_for_each_row() -> None:
    def lines_for_the_versions(rows: int) -> int:
        published, plain = filled(), filled()
        plain._state.versions.clear()
        burst = [commands.delete_items(range(rows)), commands.forget_users(range(rows))]
        return lines_executed(published.apply, burst) - lines_executed(plain.apply, burst)

    # Few rows begin no sweep, whose step takes some lines for each version.
    assert lines_for_the_versions(256) == lines_for_the_versions(128)


def test_the_estimate_grows_with_the_versions_the_lists_of_seen_items_and_the_model() -> None:
    machine = filled()
    forget, delete, reset = commands.forget_users([0]), commands.delete_items([0]), commands.rollback("first", reset=True)
    before = [machine.extra_bytes([command]) for command in (forget, delete, reset)]
    machine.apply([commands.observe([(0, ROWS + item) for item in range(250)])])
    assert machine.extra_bytes([forget]) > before[0]
    assert machine.extra_bytes([reset]) > before[2]
    machine.apply([commands.configure(SETTINGS.changed({"max_versions": 64}))])
    assert machine.extra_bytes([delete]) > 10 * before[1]


def test_interactions_and_malformed_commands_count_for_their_length_only() -> None:
    ordinary = [commands.observe([(1, 2, -1)]), commands.import_rows("file", 0, [1], [2]), b"", b"\x92\x0d", b"\x92\x0e\x01"]
    assert filled().extra_bytes(ordinary) == 0


def test_slow_commands_make_a_snapshot_due_sooner() -> None:
    machine = filled()
    assert machine.cost([commands.delete_items([1])]) > 5 * machine.cost([commands.observe([(1, 1)])])
