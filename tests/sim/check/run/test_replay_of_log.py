"""Tests of the check that replays the log and compares it with what clients were told."""

from node.state.blocks import commands_group
from sim.check.run.acknowledged_writes import Replay, replay_history


def replay(made) -> Replay:
    return replay_history(made.entries, made.fresh_state(), made.operations)


def problems(made) -> dict[str, int]:
    return {finding.name: finding.problems for finding in replay(made).findings if finding.problems}


def acked(made):
    return [o for o in made.operations if o.op == "write" and o.outcome == "ok"]


def test_a_correct_run_has_no_problem_and_has_lost_nothing(made) -> None:
    result = replay(made)
    assert problems(made) == {}
    assert (result.acked_updates, result.acked_updates_lost) == (10, 0)
    assert result.last_index == len(made.entries)
    assert len(result.positions) == 11  # the write with unknown outcome took effect


def test_an_acknowledged_write_that_is_not_in_the_log_counts_as_lost(made) -> None:
    missing = acked(made)[-1]
    missing.seq = 77
    result = replay(made)
    assert result.acked_updates_lost == 1
    assert "is not in the log" in result.findings[0].examples[0]


def test_a_write_that_the_log_has_at_another_place_than_acknowledged_counts_as_lost(made) -> None:
    acked(made)[0].place = 1
    assert replay(made).acked_updates_lost == 1
    assert problems(made) == {"writes_in_log": 1}


def test_another_command_under_the_same_number_is_caught(made) -> None:
    acked(made)[0].command = b"something else"
    assert problems(made) == {"writes_in_log": 1}


def test_a_result_that_the_log_does_not_give_is_caught(made) -> None:
    acked(made)[3].result = b"99"
    assert problems(made) == {"results_match": 1}


def test_a_command_that_takes_effect_twice_is_caught_and_counts_as_lost(made) -> None:
    class Repeating:
        """A state that reports the first command a second time."""

        def __init__(self, inner) -> None:
            self.inner = inner
            self.seen = []

        chain = property(lambda self: self.inner.chain)
        query = property(lambda self: self.inner.query)
        digest = property(lambda self: self.inner.digest)

        def apply(self, entry):
            effects = self.inner.apply(entry)
            self.seen += effects
            return [*effects, self.seen[0]] if len(self.seen) == 4 else effects

    result = replay_history(made.entries, Repeating(made.fresh_state()), made.operations)
    names = {finding.name: finding for finding in result.findings}
    assert "took effect 2 times" in names["exactly_once"].examples[0]
    assert result.acked_updates_lost == 1


def test_a_repeated_command_that_sessions_answer_from_memory_is_no_second_effect(made) -> None:
    first = acked(made)[0]
    made.entry([commands_group(first.session, 0, [1, 2], [b"ada-1", b"ada-2"])])
    assert made.effects == []
    assert problems(made) == {}


def test_a_refused_write_that_took_effect_is_caught(made) -> None:
    unknown = next(o for o in made.operations if o.outcome == "unknown")
    unknown.outcome, unknown.returned = "refused", made.now
    assert problems(made) == {"refused_stay_out": 1}


def test_one_changed_byte_in_an_answer_is_caught_at_any_consistency(made) -> None:
    for query in [o for o in made.operations if o.op == "query"]:
        honest = query.result
        query.result = honest[:-1] + b"!"
        assert problems(made) == {"answers_match": 1}, query.consistency
        query.result = honest


def test_an_answer_given_at_another_index_than_it_claims_is_caught(made) -> None:
    query = next(o for o in made.operations if o.consistency == "any")
    query.index -= 1
    assert problems(made) == {"answers_match": 1, "chain_values_match": 1}


def test_a_chain_value_that_is_not_the_logs_is_caught(made) -> None:
    acked(made)[0].chain = bytes(31) + b"x"
    assert problems(made) == {"chain_values_match": 1}


def test_an_answer_with_an_index_after_the_end_of_the_log_is_caught(made) -> None:
    made.operations[-1].index = 1000
    found = problems(made)
    assert found == {"answers_match": 1, "chain_values_match": 1}


def test_digests_are_computed_at_the_requested_indexes(made) -> None:
    result = replay_history(made.entries, made.fresh_state(), [], digests_at=[4, 6, 999])
    assert sorted(result.digests) == [4, 6]
    assert result.digests[4] != result.digests[6]
