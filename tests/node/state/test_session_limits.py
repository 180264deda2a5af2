"""Tests of the limits of the session table: which session is forgotten, and how much memory an owner gets. A command is
*settled* when its client has the outcome and will not repeat it."""

from collections.abc import Sequence
from hashlib import sha256

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from session_table import CHAIN, Tally, apply, chain

from node.hash_tree import MAX_CHANGED
from node.limits import Limits
from node.protocol import Code, Outcome, Refused, SessionOpened
from node.state.blocks import commands_group
from node.state.sessions import ROW_BYTES, SLICE, Sessions

_use = st.one_of(
    st.tuples(st.just("open"), st.sampled_from([b"", b"a" * 32, b"b" * 32])),
    st.tuples(st.just("use"), st.integers(0, 9)),
    st.tuples(st.just("expire"), st.integers(0, 9)),
    st.tuples(st.just("reload")),
)
SMALL = Limits(sessions=8, results=16 * ROW_BYTES)
"""Room for 16 results. A session may always have 2, and is full with 4."""


@pytest.mark.medium
@settings(max_examples=200, deadline=None)
@given(st.integers(1, 5), st.lists(_use, max_size=120))
def test_a_full_table_always_forgets_the_least_recently_used_session(most: int, steps: list) -> None:
    table, tally = Sessions(Limits(sessions=most)), Tally()
    model: dict[int, tuple[int, bytes]] = {}
    for index, step in enumerate(steps, 1):
        names = list(model)
        if step[0] == "open":
            key = step[1]
            if len(model) == most:
                del model[min(model, key=lambda name: (model[name][0], name))]
            opened = table.open_signed(index, 0, chain(index), key, index) if key else table.open(index, 0, chain(index), index)
            assert isinstance(opened, SessionOpened)
            model[opened.session] = (index, key)
        elif step[0] == "use" and names:
            name = names[step[1] % len(names)]
            group = commands_group(name, 0, [index], [b"x"])
            table.apply(group, index, 0, chain(index), tally, model[name][1] or "")
            model[name] = (index, model[name][1])
        elif step[0] == "expire" and names:
            name = names[step[1] % len(names)]
            table.expire(name, model.pop(name)[0])
        elif step[0] == "reload":
            data, table = table.dump(), Sessions(Limits(sessions=most))
            table.load(data)
        assert table.last_used() == {name: used for name, (used, _) in model.items()}
        # `model` contains the sessions in the order in which they were opened.
        newest = {key: name for name, (_, key) in model.items() if key}
        for key in (b"a" * 32, b"b" * 32):
            known = table.recall_opening(key, 1 << 40)
            assert known is None
            assert table._newest.get(key) == newest.get(key)
        assert len(table._idle) <= 2 * len(table) + 65 + index


def test_commands_of_another_client_are_refused_and_use_up_no_numbers_of_the_session() -> None:
    table, tally = Sessions(Limits()), Tally()
    name = table.open(1, 0, chain(1), 5, "client/ann").session
    guessed = commands_group(name, 9, [10], [b"guessed"], "client/eve")
    (refused,) = table.apply(guessed, 2, 0, chain(2), tally, "client/eve")
    assert isinstance(refused, Refused)
    assert refused.code == Code.UNKNOWN_SESSION
    (outcome,) = table.apply(commands_group(name, 0, [1], [b"ann's"]), 3, 0, chain(3), tally, "client/ann")
    assert isinstance(outcome, Outcome)
    assert tally.taken == [b"ann's"]


def test_an_owner_with_its_share_of_the_table_loses_its_own_longest_idle_session() -> None:
    table = Sessions(Limits(sessions=8))
    anns = [table.open(index, 0, chain(index), 0, "client/ann").session for index in (1, 2)]
    eves = [table.open(index, 0, chain(index), 0, "client/eve").session for index in range(3, 20)]
    assert list(table.last_used()) == [*anns, *eves[-2:]]


def test_an_owner_that_opens_sessions_without_end_uses_no_more_memory_than_its_share() -> None:
    table = Sessions(Limits(sessions=8))
    for index in range(1, MAX_CHANGED + 1000):
        table.open(index, 0, chain(index), 0, "client/eve")
    assert len(table) == 2
    assert len(table._idle) <= 2 * len(table) + 65
    assert len(table._tree.changed) <= MAX_CHANGED


def test_commands_whose_results_do_not_fit_into_memory_are_refused_until_earlier_ones_are_settled() -> None:
    limits = Limits(sessions=4, results=400_000)
    table, taken = Sessions(limits), list[bytes]()

    def long_results(commands: Sequence[bytes]) -> list[bytes]:
        taken.extend(commands)
        return [bytes(1_000)] * len(commands)

    name = table.open(1, 0, chain(1), 5).session
    seqs = list(range(1, 2_001))
    group = commands_group(name, 0, seqs, [b"%d" % seq for seq in seqs])
    outcome, refused = table.apply(group, 2, 0, chain(2), long_results)
    assert isinstance(outcome, Outcome)
    assert isinstance(refused, Refused)
    assert refused.code == Code.FULL
    assert outcome.seqs + refused.seqs == seqs
    assert len(taken) == len(outcome.seqs)
    assert table.remembered_bytes() <= limits.results + SLICE * (ROW_BYTES + 1_000)
    rest = commands_group(name, outcome.seqs[-1], refused.seqs[:5], [b"again"] * 5)
    (outcome,) = table.apply(rest, 3, 0, chain(3), long_results)
    assert isinstance(outcome, Outcome)
    assert outcome.seqs == refused.seqs[:5]
    (late,) = table.apply(group, 4, 0, chain(4), long_results)[-1:]
    assert isinstance(late, Refused), "settled commands are not applied again"


def test_a_session_without_memory_still_applies_the_lowest_unsettled_command() -> None:
    table, tally = Sessions(Limits(sessions=4, results=40 * ROW_BYTES)), Tally()
    name = table.open(1, 0, chain(1), 5).session
    apply(table, tally, 2, name, range(2, 40))
    (refused,) = apply(table, tally, 3, name, [50])
    assert isinstance(refused, Refused)
    done, refused = apply(table, tally, 4, name, [1, 50])
    assert isinstance(done, Outcome)
    assert (done.seqs, refused.seqs) == ([1], [50])
    (done,) = apply(table, tally, 5, name, [50], low=39)
    assert isinstance(done, Outcome)


def test_a_new_session_works_although_others_use_up_the_memory_for_results() -> None:
    table, tally = Sessions(Limits(sessions=8, results=8 * 3 * ROW_BYTES)), Tally()
    greedy = [table.open(1, place, chain(1), 5).session for place in range(7)]
    for index in range(2, 30):
        for name in greedy:
            apply(table, tally, index, name, [index])
    modest = table.open(40, 0, chain(1), 5).session
    for index in range(1, 9):
        (outcome,) = apply(table, tally, 40 + index, modest, [index], low=index - 1)
        assert isinstance(outcome, Outcome)


def opened(table: Sessions, index: int, seqs: Sequence[int] = ()) -> int:
    """Open a session and apply these commands in it. Returns its name."""
    name = table.open(index, 0, CHAIN, index).session
    apply(table, Tally(), index, name, seqs)
    return name


def answered(table: Sessions, name: int, seqs: Sequence[int], low: int = 0) -> list[tuple[int | None, list[int]]]:
    """Apply commands. Returns (code of the refusal or None, numbers) for each answer."""
    answers: list[Outcome | Refused] = apply(table, Tally(), 9, name, seqs, low)
    return [(one.code if isinstance(one, Refused) else None, one.seqs) for one in answers]


@pytest.mark.parametrize(
    ("own", "others", "code"), [(3, 0, None), (4, 0, Code.FULL), (3, 12, None), (3, 13, Code.FULL), (2, 16, None)]
)
def test_a_session_above_its_equal_share_is_full_at_a_quarter_or_with_the_table(own: int, others: int, code: Code | None) -> None:
    table = Sessions(SMALL)
    name = opened(table, 1, range(1, own + 1))
    opened(table, 2, range(1, others + 1))
    assert answered(table, name, [own + 1]) == [(code, [own + 1])]


def test_a_full_session_fills_no_gap_except_its_lowest_unsettled_number() -> None:
    table = Sessions(SMALL)
    name = opened(table, 1, [3, 4, 5, 6])
    assert answered(table, name, [2, 1]) == [(Code.FULL, [2]), (None, [1])]


@pytest.mark.parametrize(("last", "code"), [([9], Code.FULL), ([9, 10], None)])
def test_a_request_settles_before_its_commands_only_if_the_session_is_full(last: list[int], code: Code | None) -> None:
    table = Sessions(SMALL)
    name = opened(table, 1, [1, 2, *last])
    assert answered(table, name, [4, 5], low=2) == [(None, [4]), (code, [5])]


@pytest.mark.parametrize("remembered", [1, 4], ids=["with room", "full"])
def test_a_late_request_does_not_unsettle_numbers(remembered: int) -> None:
    table = Sessions(SMALL)
    name = opened(table, 1, [1, 2])
    answered(table, name, range(3, 3 + remembered), low=2)
    for _ in range(2):
        assert answered(table, name, [1], low=0) == [(Code.FORGOTTEN, [1])]


def test_a_long_request_is_refused_from_the_slice_on_at_which_the_session_is_full() -> None:
    seqs = list(range(1, SLICE + 2))
    small, large = Sessions(SMALL), Sessions(Limits())
    assert answered(small, opened(small, 1), seqs) == [(None, seqs[:SLICE]), (Code.FULL, seqs[SLICE:])]
    assert answered(large, opened(large, 1), seqs) == [(None, seqs)]


@pytest.mark.parametrize(("results", "whole"), [(63, True), (64, False)])
def test_a_table_of_up_to_64_sessions_and_results_is_hashed_as_a_whole(results: int, whole: bool) -> None:
    table = Sessions(Limits())
    opened(table, 1, range(1, results + 1))
    assert (table.digest() == sha256(table.dump()).digest()) == whole


def test_results_with_numbers_far_apart_leave_few_pages_for_the_next_digest(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.hash_tree.MAX_BYTES", 64 << 10)
    table = Sessions(Limits())
    name = opened(table, 1)
    for page in range(200):
        answered(table, name, [1 + 256 * page])
        assert len(table._table[name].changed_pages) <= 64


def test_expired_sessions_and_their_owners_do_not_pile_up_in_memory() -> None:
    table = Sessions(Limits())
    names = [table.open(1, place, CHAIN, place, f"client/{place}").session for place in range(100)]
    for name in names:
        table.expire(name, 1)
    table.open(2, 0, CHAIN, 0, "client/last")
    # No public method shows the size of the indexes.
    assert (len(table._idle), list(table._of_owner)) == (1, ["client/last"])
