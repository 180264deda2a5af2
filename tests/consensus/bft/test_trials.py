"""When a member tries its links, and what it concludes. `test_waits` has whole clusters."""

from consensus import wire
from consensus.bft.policy.trials import BATCH_US, FRACTION, INTERVAL_US, LONG_BYTES, Trials
from consensus.core import Out

SECOND = 1_000_000


def begun(round_trips: dict[str, int], lateness: int = 60 * SECOND) -> Trials:
    """Returns the trials of one of four members, of which one has begun at time 0."""
    trials = Trials(quorum=3)
    trials.saw_batch(LONG_BYTES, 0)
    trials.begin(lateness, round_trips, 0, Out())
    return trials


def test_a_trial_is_a_fraction_of_the_longest_batch() -> None:
    trials, out = Trials(quorum=3), Out()
    trials.saw_batch(10 * LONG_BYTES, 0)
    trials.saw_batch(LONG_BYTES, 1)

    trials.begin(SECOND, {"n2": 0}, 2, out)

    ((_, ballast),) = out.now
    assert len(wire.decode(wire.encode(ballast)).padding) == 10 * LONG_BYTES // FRACTION


def test_trials_are_rare_and_need_a_recent_long_batch() -> None:
    trials = begun({})
    trials.saw_batch(LONG_BYTES, SECOND)
    trials.saw_batch(LONG_BYTES - 1, SECOND + INTERVAL_US)

    due = [trials.is_due(now) for now in (INTERVAL_US - 1, INTERVAL_US, SECOND + BATCH_US)]

    assert due == [False, True, False]


def test_the_result_is_no_more_than_the_lateness_and_soon_expires() -> None:
    trials = begun({"n2": 0, "n3": 0, "n4": 0}, lateness=SECOND)

    trials.echoed("n2", 0, SECOND)
    trials.echoed("n3", 0, SECOND)
    assert trials.transfer_time(SECOND) == SECOND

    trials.echoed("n4", 0, SECOND + 2 * INTERVAL_US)
    assert trials.transfer_time(SECOND + 2 * INTERVAL_US) == 0


def test_a_quick_trial_replaces_the_result_of_a_slow_one() -> None:
    trials = begun({"n2": 0, "n3": 0}, lateness=SECOND)
    trials.echoed("n2", 0, SECOND)
    trials.echoed("n3", 0, SECOND)

    trials.begin(SECOND, {"n2": 0, "n3": 0}, INTERVAL_US, Out())
    trials.echoed("n2", INTERVAL_US, INTERVAL_US)
    trials.echoed("n3", INTERVAL_US, INTERVAL_US)

    assert trials.transfer_time(INTERVAL_US) == 0


def test_the_answer_to_a_later_probe_proves_nothing() -> None:
    trials = begun({"n2": 0, "n3": 0})

    trials.echoed("n2", SECOND, SECOND)
    trials.echoed("n3", SECOND, SECOND)

    assert trials.transfer_time(SECOND) == 0


def test_a_near_liar_gains_nothing_by_answering_just_before_a_far_peer() -> None:
    trials = begun({"near": 0, "far": SECOND, "liar": 0})

    trials.echoed("near", 0, 0)
    trials.echoed("liar", 0, SECOND - 1)

    assert trials.transfer_time(SECOND) == 0
