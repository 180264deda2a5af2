"""Tests that the values which earlier releases have pickled load whole. `tests/support/release_pickles.py` made the samples."""

import dataclasses
import pickle

import pytest
from release_pickles import plain
from release_samples import RELEASES, SAMPLES

from consensus.formats import NewerFormat
from ridethrough import Ranking, World
from sim.virtual import plan

NUMBERED_RELEASES = RELEASES[RELEASES.index("1f3032a7") :]


def samples(release):
    return pickle.loads((SAMPLES / f"{release}.pickle").read_bytes())


def without_new_fields(now, then):
    if isinstance(now, dict):
        return {name: without_new_fields(now[name], value) for name, value in then.items()}
    if isinstance(now, list):
        return [without_new_fields(*pair) for pair in zip(now, then, strict=True)]
    return now


@pytest.mark.parametrize("release", NUMBERED_RELEASES)
def test_every_field_has_a_value_and_the_old_ones_have_kept_theirs(release):
    for name, (pickled, then) in samples(release).items():
        now = plain(pickle.loads(pickled))

        assert without_new_fields(now, then) == then, name


@pytest.mark.parametrize("release", NUMBERED_RELEASES)
def test_the_plan_of_a_pickled_failure_runs_and_can_be_saved(release):
    (failure,) = pickle.loads(samples(release)["CampaignResult"][0]).failures

    assert World(failure.plan, []).run().outcome == "ok"
    assert plan.loads(plan.dumps(failure.plan)) == failure.plan


def test_old_rankings_do_not_share_the_list_that_they_lacked():
    first, second = (pickle.loads(samples("0bc71828")["Ranking"][0]) for _ in range(2))

    assert first.new == []
    assert first.new is not second.new


def test_a_pickle_with_more_fields_is_refused_as_too_new():
    values = [None] * (len(dataclasses.fields(Ranking)) + 1)

    with pytest.raises(NewerFormat, match="later release"):
        Ranking.__new__(Ranking).__setstate__(values)
