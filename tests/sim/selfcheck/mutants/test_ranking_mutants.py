"""The default campaign catches each mutant of the ranking machine, with the check that is meant for it.

The campaigns of `.ci/run --long seeds` show that the unchanged source passes the same seeds."""

import pytest

from sim.explore.request import Request
from sim.selfcheck.mutants.catalogue import focus_of, load
from sim.selfcheck.mutants.runner import run_order
from sim.selfcheck.mutants.worker import Order, plan_of

SEEDS = 60
ORACLES = {
    "snapshot-shares-rows": "ranking: snapshots",
    "snapshot-shares-counters": "ranking: snapshots",
    "snapshot-shares-titles": "ranking: snapshots",
    "published-version-keeps-learning": "state-machine safety",  # each node completes the copy at another moment
    "bias-reaches-published-versions": "ranking: published versions",
    "chain-of-copies-without-end": "ranking: many resets",
    "deleted-candidate-is-returned": "ranking: items left out",
    "excluded-candidate-is-returned": "ranking: items left out",
    "first-use-unhides": "ranking: items left out",
    "popular-items-include-hidden-ones": "ranking: items left out",
    "fallback-keeps-withdrawn-items": "ranking: lists of popular items",
    "fallback-ignores-dislikes": "ranking: items left out",
    "forgotten-user-stays-known": "ranking: forgotten users",
    "repeated-import-creates-items": "ranking: items left out",
    "import-records-rows-twice": "ranking: imports",
    "imports-end": "ranking: many imports",
    "late-imports-are-forgotten": "ranking: many imports",
    "two-accounts-flood": "ranking: floods",
    "reset-data-counts-as-repeats": "ranking: learning after a reset",
    "untrained-item-ranks-high": "ranking: untrained items",
    "delta-needs-16-factors": "ranking: added factors",
    "regulars-fade": "ranking: regulars",
    "configure-changes-versions": "ranking: settings of versions",
    "delete-unhides": "ranking: items left out",
    "undone-rows-count-as-learned": "ranking: imports",
    "new-item-counts-as-seen": "ranking: new ids",
    "new-item-inherits-neighbours": "ranking: rows that are used again",
    "new-item-is-in-old-versions": "ranking: new ids",
    "new-id-is-exported-from-old-versions": "ranking: published versions",
    "rows-are-never-freed": "ranking: rows that are used again",
    "hidden-item-expires": "ranking: hidden items in a full model",
    "use-does-not-renew": "ranking: expiry",
    "visitors-push-out-regulars": "ranking: a burst of visitors",
    "ranking-does-not-forget": "ranking: neighbours that fade",
    "forgotten-neighbours-return": "ranking: neighbours that fade",
    "frozen-model-forgets": "ranking: neighbours that fade",
    "burst-advances-the-drift": "ranking: neighbours that fade",
    "reset-keeps-the-drift": "ranking: neighbours that fade",
    "older-client-ends-forgetting": "ranking: contents",
    "seen-item-is-drawn": "ranking: reserved places",
}


def test_the_mutants_of_the_ranking_machine_run_the_seeds_of_the_default_campaign() -> None:
    found = {name: mutant.focus for name, mutant in load().items() if mutant.files[0].startswith("node/ranking/")}
    assert found == dict.fromkeys(ORACLES, "default")
    for seed in range(30):
        assert plan_of(focus_of("raft", "default"), seed) == Request().with_machine(None).plan(seed)


def seeds_with_the_model() -> list[int]:
    return [seed for seed in range(SEEDS) if plan_of(focus_of("raft", "default"), seed).machine.startswith("ranking")]


@pytest.mark.slow
@pytest.mark.parametrize(("name", "oracle"), ORACLES.items())
def test_a_mutant_is_caught_by_its_check(name: str, oracle: str) -> None:
    order = Order(protocol="raft", mutants=[name], runs={"default": seeds_with_the_model()})
    assert any(row["outcome"] == "violation" and row["oracle"] == oracle for row in run_order(order))
