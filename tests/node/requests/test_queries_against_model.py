"""Compares `QueryScheduler` with a simple model on random steps."""

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from query_scheduler import ANY, BOUNDED, FRESH, LINEARIZABLE, query

from consensus.core import Refusal, RefusalCode
from node.protocol import Query
from node.requests.queries import QueryScheduler

PATIENCE = 400


class Model:
    """A scheduler, and what must hold for it. The model knows only when each query arrived, and when the read barriers were
    requested that the state has reached. Each method from `ask` on is one kind of step."""

    def __init__(self) -> None:
        self.scheduler = QueryScheduler(6, 150, FRESH, 0)
        self.now = self.request = self.commit = self.applied = 0
        self.open: dict[int, tuple[int, Query]] = {}
        """Request -> (time of arrival, query)."""
        self.barrier: tuple[int, int] | None = None
        """The read barrier under way: (token, time of the request)."""
        self.lazy = False
        """Whether no query waited when that barrier was requested."""
        self.replaced: list[int] = []
        """Tokens of lazy barriers that were replaced by another barrier."""
        self.passed: list[tuple[int, int]] = []
        """(time of the request, index) of each barrier that has passed."""

    def check(self) -> None:
        assert len(self.scheduler) == len(self.open)
        remembered, self.scheduler.due = self.scheduler.deadline(), None
        assert self.scheduler.deadline() == remembered, "the remembered deadline is out of date"

    def ask(self, consistency: int, max_age: int, entry: int, who: str) -> None:
        self.request += 1
        made = query(self.request, consistency, max_age=max_age, timeout_us=PATIENCE, entry=entry)
        self.open[self.request] = (self.now, made)
        refused = self.scheduler.add(who, made, self.now, who)
        if refused is not None:
            assert len(self.scheduler) >= 6
            del self.open[refused[1].request]

    def request_barrier(self) -> None:
        token = self.scheduler.wants_barrier(self.now)
        if token is not None:
            if self.barrier is not None:
                assert self.lazy, "one barrier at a time"
                self.replaced.append(self.barrier[0])
            self.barrier, self.lazy = (token, self.now), self.scheduler.lazy

    def pass_barrier(self, new_entries: int) -> None:
        if self.barrier is not None:
            self.commit += new_entries
            self.scheduler.passed(self.barrier[0], self.commit)
            self.passed.append((self.barrier[1], self.commit))
            self.barrier = None

    def pass_replaced_barrier(self) -> None:
        if self.replaced:
            self.scheduler.passed(self.replaced.pop(), self.commit)

    def refuse_barrier(self) -> None:
        if self.barrier is not None:
            self.scheduler.refused(self.barrier[0], Refusal(RefusalCode.NO_QUORUM, "x"), self.now)
            self.barrier = None

    def apply(self, entries: int) -> None:
        self.applied = min(self.applied + entries, self.commit)
        self.scheduler.caught_up(self.applied, self.now)
        self.scheduler.release(self.applied, self.now)
        for item in self.scheduler.pinned.items:
            assert item.query.entry > self.applied
            assert self.now < self.open[item.query.request][0] + PATIENCE, "pinned for too long"

    def answer(self) -> None:
        late: list[Any] = []
        item = self.scheduler.take(self.applied, self.now, late)
        for _, message in late:
            assert self.now > self.open.pop(message.request)[0] + PATIENCE
        if item is None:
            return
        came, made = self.open.pop(item.query.request)
        assert self.now <= came + PATIENCE, "answered after the end of its patience"
        assert made.entry <= self.applied or item.pinned_until <= self.now or self.scheduler._shares.total >= 6, (
            "its entry has not been applied, and it was not pinned for long enough"
        )
        reached = max((when for when, index in self.passed if index <= self.applied), default=None)
        if made.consistency == LINEARIZABLE:
            assert reached is not None
            assert reached >= came
        elif made.consistency == BOUNDED:
            assert reached is not None
            assert self.now - reached <= made.max_age

    def give_up(self) -> None:
        for _, message in self.scheduler.give_up(self.now):
            assert self.now - self.open.pop(message.request)[0] >= PATIENCE


_step = st.one_of(
    st.tuples(
        st.just(Model.ask),
        st.sampled_from([ANY, BOUNDED, LINEARIZABLE]),
        st.integers(0, 300),
        st.sampled_from([0, 0, 1, 2, 5]),
        st.sampled_from(["a", "a", "a", "b", "c"]),
    ),
    st.tuples(st.just(Model.request_barrier)),
    st.tuples(st.just(Model.pass_barrier), st.integers(0, 3)),
    st.tuples(st.just(Model.pass_replaced_barrier)),
    st.tuples(st.just(Model.refuse_barrier)),
    st.tuples(st.just(Model.apply), st.integers(0, 3)),
    st.tuples(st.just(Model.answer)),
    st.tuples(st.just(Model.give_up)),
)


@pytest.mark.medium
@settings(max_examples=150, deadline=None)
@given(st.lists(st.tuples(st.integers(0, 120), _step), max_size=60))
def test_no_query_is_lost_and_every_answer_has_the_requested_consistency(steps: list) -> None:
    model = Model()
    for wait, (step, *arguments) in steps:
        model.now += wait
        step(model, *arguments)
        model.check()
