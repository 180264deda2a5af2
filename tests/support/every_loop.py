"""A small use of the ranking model that calls each of its compiled loops."""

import pytest

from node.ranking import RankingMachine, RankingSettings, commands, queries
from node.ranking.model.state import State
from node.ranking.settings import ModelSettings
from node.ranking.tables.slots import IN_DICTIONARY


def use_every_loop() -> list[bytes]:
    """Returns the answers and digests of a model that learns, ranks and is restored."""
    found = []
    machine = RankingMachine(RankingSettings(factors=4))
    for _ in range(2):
        machine.apply([commands.observe([(user, item) for user in range(9) for item in range(9)])])
        machine.apply([commands.publish("one"), commands.observe([(1, 2)]), commands.publish("two")])
        for query in (
            queries.rank(1, 5), queries.rank(1, 5, [3, 4, 99]), queries.rank(1, 5, version="one"),
            queries.rank(None, 5), queries.rank(1, 5, exclude_seen=True),
        ):  # fmt: skip
            found.append(machine.query(query))
        found.append(machine.digest())
        chunks = machine.snapshot()
        machine = RankingMachine(RankingSettings(factors=4))
        machine.restore(chunks)
    state = State(ModelSettings(), model=2)
    for user in range(IN_DICTIONARY + 2):
        state.add_users([user])
    state.seen_count[0] = 1
    found.append(bytes([state.remove_users([IN_DICTIONARY])[0] % 256, *state.seen(0)]))
    machine.apply([commands.upsert_item(1, title="touched")])
    machine.apply([commands.configure(ModelSettings(factors=4)), commands.observe([(1, 20), (1, 21), (2, 20)])])
    for query in (
        queries.rank(1, 5, exclude_seen=True, version="live"), queries.rank(None, 5, version="live"),
        queries.rank(None, 5, [3, 4, 99], session=[20], version="live"), queries.similar(20, 5, version="live"),
    ):  # fmt: skip
        found.append(machine.query(query))
    found += _use_rows_again()
    with pytest.MonkeyPatch.context() as patch:
        for name, value in (("SKETCHED_ITEMS", 0), ("SPARE_BLOCKS", 0), ("MOST_LISTED", 64)):
            patch.setattr(f"node.ranking.answering.ranker.{name}", value)
        for user, session in ((1, None), (1, None), (1, [20]), (None, [20])):
            found.append(machine.query(queries.rank(user, 1, session=session, version="live")))
            machine.apply([commands.observe([(2, 21)])])
    return found


def _use_rows_again() -> list[bytes]:
    machine = RankingMachine()
    settings = ModelSettings(factors=2, history=2, window=2, neighbours=2, negatives=1, max_users=3, max_items=50, expire=1)
    machine.apply([commands.configure(settings), commands.observe([(1, item) for item in range(40)]), commands.publish("v")])
    machine.apply([commands.delete_items(list(range(start, 40, 3))) for start in (0, 1, 0, 1)])
    machine.apply([commands.rollback("v", reset=True), commands.observe([(user % 5, 50 + user) for user in range(1, 60)])])
    return [machine.query(queries.rank(4, 9, [0, 2, 60, 100, 999], exclude_seen=True)), machine.digest()]
