"""Tests of the published results that `bench.py reproduce` measures again: small versions, on virtual time."""

import json
from dataclasses import replace
from pathlib import Path
from statistics import fmean

import pytest
from click.testing import CliRunner

from sim.bench.reproduce import elections, geography, partitions, regions
from sim.bench.reproduce.comparison import Reproduction, Tolerance, near
from sim.bench.reproduce.elections import PublishedFigure, Setup, run_trial, run_trials
from sim.bench.reproduce.regions import Spread
from sim.cli.bench.reproduce import reproduce

PAIR = Spread(("us-east-1",) * 3 + ("eu-west-1",) * 2, 156)


@pytest.mark.medium
def test_a_narrower_range_of_timeouts_splits_more_votes() -> None:
    wide, narrow = (fmean(run_trial(Setup(150, longest, 1), seed).terms for seed in range(60)) for longest in (200, 152))
    # A server whose log is too short to win may start an election, too. So there is more than one term even without split votes.
    assert 1 < wide < narrow / 2


def test_with_equal_timeouts_there_is_never_a_leader_unless_servers_use_pre_votes() -> None:
    setup = Setup(150, 150, 1)
    assert run_trial(setup, 1).leaderless_us == elections.LIMIT_US
    assert run_trial(replace(setup, plain=False), 1).leaderless_us < 1_000_000


def test_equal_seeds_give_equal_results() -> None:
    setup = Setup(12, 24, 20)
    assert run_trials(setup, 1) == run_trials(setup, 1) != run_trials(setup, 2)


def test_a_result_that_differs_from_the_published_one_is_reported() -> None:
    rows, _ = elections.reproduce(1, {Setup(150, 200, 20): [PublishedFigure("median", "20", near(20, 0.2))]})
    assert [row.verdict for row in rows] == ["NO", "NO"]
    wrong = replace(PAIR, published_ms=50)
    rows = regions.reproduce(1, geography.computed(), [wrong], turns=1)
    assert [row.verdict for row in rows] == ["NO", "NO", "NO"]


@pytest.mark.medium
def test_a_constrained_election_lasts_as_long_as_the_partition(monkeypatch: pytest.MonkeyPatch) -> None:
    (row,) = partitions.reproduce(1, [partitions.constrained(5)])
    assert row.within
    assert row.ours >= 5
    # The hub, the only server that reaches a majority, is not elected because it lacks the latest entries. With them, it is.
    monkeypatch.setattr(partitions, "LAG_US", 0)
    (row,) = partitions.reproduce(1, [partitions.constrained(5)])
    assert row.ours < 1


def test_a_cluster_recovers_from_quorum_loss_and_in_a_chain() -> None:
    cases = [replace(case, seconds=5) for case in partitions.PUBLISHED if case.published == "recovers"]
    assert {case.name for case in cases} == {"quorum loss", "chain"}
    assert all(row.within for row in partitions.reproduce(1, cases))


def test_the_finality_of_the_bft_cores_takes_as_long_as_calculated_from_five_messages() -> None:
    latency = geography.computed()
    to_next, to_all = (regions.Experiment(PAIR, latency, votes_to_all, 1).finality_ms(2) for votes_to_all in (False, True))
    assert to_next == pytest.approx(regions.five_messages_ms(PAIR, latency, rotating=True), rel=0.05)
    assert to_all < to_next


def test_latencies_are_computed_from_cable_routes_or_read_from_a_file(tmp_path: Path) -> None:
    computed = geography.computed()
    assert computed("eu-west-1", "ap-northeast-1") == computed("ap-northeast-1", "eu-west-1") > 90_000
    assert computed("us-east-1", "us-east-1") == geography.LOCAL_US
    table = tmp_path / "pings.json"
    table.write_text('{"data": {"a": {"a": 4, "b": 70}, "b": {"a": 72, "b": 4}}}', encoding="utf-8")
    measured = geography.measured(table, {"a", "b"})
    assert (measured("a", "b"), measured("b", "a"), measured("a", "a")) == (35_000, 36_000, 2_000)
    for text in ("[]", "no JSON", '{"data": {"a": {"a": -1}}}', '{"data": {"a": {"a": NaN}}}', '{"data": {}}'):
        table.write_text(text, encoding="utf-8")
        with pytest.raises(geography.LatencyError):
            geography.measured(table, {"a"})


def test_the_curves_do_not_count_trials_without_a_leader_as_elections() -> None:
    picture = elections.draw({"one": [100.0, 1000.0], "other": [1000.0, 1000.0]}, limit=1000)
    assert ">one</text>" in picture
    assert ">other</text>" in picture
    assert elections.distribution([100.0, 1000.0], 10, limit=1000) == ([100, 100, 1000], [0, 0.5, 0.5])
    assert elections.distribution([1000.0, 1000.0], 10, limit=1000) == ([10, 1000], [0, 0])
    with pytest.raises(ValueError, match="no curves"):
        elections.draw({}, limit=1000)


def test_the_exit_code_is_one_only_if_a_difference_has_no_explanation(monkeypatch: pytest.MonkeyPatch) -> None:
    row = Reproduction(
        experiment="partitions", setting="chain", variant="with pre-votes", published="1", ours=5.0, tolerance=Tolerance(0, 2)
    )
    for reason, code in (("", 1), ("because", 0)):
        monkeypatch.setattr(partitions, "reproduce", lambda seed, why=reason: [replace(row, reason=why)])
        result = CliRunner().invoke(reproduce, ["partitions", "--json"])
        assert result.exit_code == code
        (shown,) = json.loads(result.stdout)["results"]
        assert (shown["within"], shown["reason"]) == (False, reason)
        text = CliRunner().invoke(reproduce, ["partitions"])
        assert text.exit_code == code


def test_plot_is_refused_unless_the_elections_are_reproduced(tmp_path: Path) -> None:
    result = CliRunner().invoke(reproduce, ["regions", "--plot", str(tmp_path / "plot.svg")])
    assert result.exit_code == 2
    assert "--plot" in result.stderr


@pytest.mark.parametrize(("with_quick_disks", "verdict"), [(120, "explained"), (121, "NO")])
def test_slower_elections_with_pre_votes_count_as_explained_only_if_quicker_disks_make_up_for_them(
    with_quick_disks: int, verdict: str
) -> None:
    figure = PublishedFigure("worst", "100", near(100, 0.2))
    rows = elections.compare(Setup(12, 24, 1), figure, [100], [200], lambda setup: [with_quick_disks])
    assert [row.verdict for row in rows] == ["yes", verdict]
