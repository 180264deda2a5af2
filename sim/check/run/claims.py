"""Checks the age that is stated in answers to queries, and the guarantees of sessions.

An answer from a node's model states the index of the last log entry that its state contains, the age of this state, and a tier:
`fresh` for a low age, else `stale`. `sim.check.run.acknowledged_writes` checks that the answer is right for this index. This
module checks the age against the acknowledged writes, and the tier against the age.
"""

from collections.abc import Sequence
from typing import Final

import numpy as np

from sim.check.history import Operation
from sim.check.run.linear import Collector, Finding, describe

FRESH: Final = "fresh"
STALE: Final = "stale"


def _answers(operations: Sequence[Operation]) -> list[Operation]:
    return [o for o in operations if o.op == "query" and o.outcome == "ok" and o.source == "model"]


def check_bounded(operations: Sequence[Operation]) -> Finding:
    """Check that every answer of the model to a `bounded` query states an age, and that it is at most the `max_age_us` of the
    query."""
    collector = Collector("bounded_within_age")
    for operation in _answers(operations):
        if operation.consistency != "bounded":
            continue
        collector.counted += 1
        if operation.age_us is None:
            collector.problem(f"{describe(operation)} names no age; the request allowed at most {operation.max_age_us} us")
        elif operation.age_us > (operation.max_age_us or 0):
            collector.problem(
                f"{describe(operation)} has an age of {operation.age_us} us; the request allowed at most "
                f"{operation.max_age_us} us"
            )
    return collector.finding()


def check_ages_true(operations: Sequence[Operation], slack_us: int = 0) -> Finding:
    """Check that the state behind an answer is not older than the answer says.

    Let t be the time at which the node answers, and `age` the age that it states. Then the node began its last successful read
    barrier at t - age. In a read barrier, a node asks a quorum how far the log is committed. So its state contains every write
    that was acknowledged before t - age. The history does not contain t, but the earlier time `invoke`, when the client sent the
    query. So the rule is: if a write returned before invoke - age, then write.index <= answer.index. Nodes may read their clock
    only once per event loop turn; `slack_us` allows for that. Answers without an age are not counted.
    """
    collector = Collector("ages_true")
    writes = [o for o in operations if o.op == "write" and o.outcome == "ok" and o.index is not None]
    # Answers that do not come from the model, such as popular items, count too: they also depend on the node's state.
    answers = [o for o in operations if o.op == "query" and o.outcome == "ok" and o.age_us is not None and o.index is not None]
    collector.counted = len(answers)
    if not writes or not answers:
        return collector.finding()
    writes.sort(key=lambda o: o.returned or 0)
    ends = np.array([o.returned for o in writes], dtype=np.int64)
    indexes = np.array([o.index for o in writes], dtype=np.int64)
    highest = np.maximum.accumulate(indexes)
    since = np.array([o.invoke - (o.age_us or 0) - slack_us for o in answers], dtype=np.int64)
    claimed = np.array([o.index for o in answers], dtype=np.int64)
    before = np.searchsorted(ends, since, side="left")
    some = before > 0
    bad = np.zeros(len(answers), dtype=bool)
    bad[some] = highest[before[some] - 1] > claimed[some]
    for place in np.flatnonzero(bad).tolist():
        answer = answers[place]
        write = writes[int(np.argmax(indexes[: before[place]]))]
        collector.problem(
            f"{describe(answer)} claims an age of {answer.age_us} us, but does not include {describe(write)}, which was "
            f"acknowledged {answer.invoke - (write.returned or 0)} us before the query was sent"
        )
    return collector.finding()


def check_tiers(operations: Sequence[Operation], fresh_limit_us: int) -> Finding:
    """Check the tier of a model's answers: `fresh` if the age is at most `fresh_limit_us`, otherwise `stale`."""
    collector = Collector("tiers_true")
    for operation in _answers(operations):
        collector.counted += 1
        fresh = operation.age_us is not None and operation.age_us <= fresh_limit_us
        expected = FRESH if fresh else STALE
        if operation.tier != expected:
            age = "no age" if operation.age_us is None else f"an age of {operation.age_us} us"
            collector.problem(
                f"{describe(operation)} is labelled {operation.tier} with {age}; up to {fresh_limit_us} us is fresh"
            )
    return collector.finding()


def check_sessions(operations: Sequence[Operation]) -> Finding:
    """Check the guarantees of sessions. A client numbers its commands within a session, so that none is applied twice.

    Each session is given to one client only, and only that client writes in it. In the log, an acknowledged write comes after the
    opening of its session. This last rule is checked only for simulated clients, which record the opening. The client library
    opens sessions automatically and does not record that.
    """
    collector = Collector("sessions_true")
    owners: dict[int, Operation] = {}
    for operation in operations:
        if operation.op != "open" or operation.outcome != "ok" or operation.session is None:
            continue
        collector.counted += 1
        other = owners.setdefault(operation.session, operation)
        if other is not operation:
            collector.problem(f"one session was opened twice: {describe(other)} and {describe(operation)}")
    for operation in operations:
        if operation.op != "write" or operation.outcome != "ok" or operation.session is None:
            continue
        collector.counted += 1
        owner = owners.setdefault(operation.session, operation)
        if owner.client != operation.client:
            collector.problem(f"two clients used one session: {describe(owner)} and {describe(operation)}")
        elif owner.op == "open" and (operation.index or 0) < (owner.index or 0):
            collector.problem(f"{describe(operation)} is in the log before its session was opened: {describe(owner)}")
    return collector.finding()
