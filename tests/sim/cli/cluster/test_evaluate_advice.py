"""Tests of the verdict of `ridethrough model evaluate`, and of the settings that it advises."""

import json
import random
import shlex
from pathlib import Path
from typing import Any

import pytest
from cluster_cli import Cli

from node.ranking import ModelSettings, RankingMachine, commands, queries, switching
from node.ranking.settings import MODEL, RULES
from sim.cli.cluster import model_settings
from sim.workload import advice, evaluation, quality

pytestmark = pytest.mark.simulation

HELPS = {"half_life": 100, "neighbour_weight": 0}
LEARNS_NOTHING = {"rate": 0, "history_rate": 0, "bias_rate": 0, "neighbour_weight": 0, "recent_weight": 0}


@pytest.fixture
def cli(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Cli:
    """Writes clicks on short-lived stories. A model that learns nothing stands in for the default, so that a baseline wins."""

    def model(settings: ModelSettings | None, number: int, rules: int) -> RankingMachine:
        if settings == ModelSettings(forgetting=2):
            settings = ModelSettings(**LEARNS_NOTHING)
        return quality.model(settings, number, rules)

    monkeypatch.setattr(evaluation, "model", model)
    monkeypatch.setattr(evaluation, "RESAMPLES", 100)
    monkeypatch.chdir(tmp_path)
    rng = random.Random(1)
    rows = [f"{rng.randrange(200)},{at // 20 + rng.randrange(5)}\n" for at in range(1000)]
    Path("news.csv").write_text("".join(["user,item\n", *rows]))
    return Cli(tmp_path / "cluster")


def printed(cli: Cli, *options: str) -> str:
    return cli.inside("evaluate", "news.csv", "--no-plot", "--questions", "150", *options).stdout


def evaluated(cli: Cli, *options: str) -> Any:
    return json.loads(printed(cli, "--json", *options))


def test_a_baseline_that_wins_is_named_with_its_window(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(advice, "KNOWN_TO_HELP", ())

    result = evaluated(cli)

    assert (result["verdict"], result["best_baseline"], result["recent_window"]) == ("baseline_wins", "recently popular", 30)


def test_the_best_of_the_settings_that_help_is_advised(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(advice, "KNOWN_TO_HELP", ({**LEARNS_NOTHING, "recent_weight": 64}, HELPS))

    result = evaluated(cli)

    weaker, best = result["tried"]
    assert 0 < weaker["ndcg_minus_default"]["low"] < best["ndcg_minus_default"]["low"]
    assert result["advice"]["name"] == best["name"] == "half_life=100,neighbour_weight=0"
    assert result["advice"]["verdict"] == best["verdict"]
    assert result["advice"]["command"] in printed(cli)


def test_nothing_is_advised_if_no_settings_help(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(advice, "KNOWN_TO_HELP", (LEARNS_NOTHING,))

    result = evaluated(cli)

    assert [candidate["changes"] for candidate in result["tried"]] == [LEARNS_NOTHING]
    assert result["advice"] is None


def test_a_lead_that_may_be_chance_is_not_advised() -> None:
    lead = evaluation.Estimate(0.01, -0.01, 0.03)
    lucky = advice.Candidate(
        name="seed=2",
        changes={"seed": 2},
        ndcg_at_10=lead,
        ndcg_minus_default=lead,
        ndcg_minus_best_baseline=lead,
        verdict=evaluation.Verdict.UNDECIDED,
    )

    assert advice.best_of([lucky]) is None


def test_compared_settings_are_candidates_and_do_not_run_twice(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(advice, "KNOWN_TO_HELP", (HELPS,))
    monkeypatch.setattr(advice, "model", lambda settings: pytest.fail("the settings ran again"))

    result = evaluated(cli, "--compare", "neighbour_weight=0,half_life=100")  # in another order than the table's

    assert result["advice"]["name"] == "neighbour_weight=0,half_life=100"


@pytest.mark.parametrize("impossible", ["model=2", "rules=1", "factors=4"])
def test_what_a_running_cluster_cannot_get_is_not_advised(cli: Cli, monkeypatch: pytest.MonkeyPatch, impossible: str) -> None:
    monkeypatch.setattr(advice, "KNOWN_TO_HELP", ())

    result = evaluated(cli, "--compare", f"{impossible},{advice.spelled(HELPS)}")

    assert (result["tried"], result["advice"]) == ([], None)


def test_the_command_works_on_older_models_and_undoes_earlier_advice(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    earlier = LEARNS_NOTHING
    monkeypatch.setattr(advice, "KNOWN_TO_HELP", (earlier, HELPS))
    words = shlex.split(evaluated(cli)["advice"]["command"])
    changes = model_settings.parse(words[words.index("configure") + 1 :])

    for machine in (quality.model(None), quality.model(ModelSettings(), 2), quality.model(ModelSettings(**earlier), rules=1)):
        machine.apply([commands.observe([(1, 1)])])
        machine.apply([switching.change_command(stats_of(machine), changes)])

        stats = stats_of(machine)
        assert (stats["model"], stats["rules"]) == (MODEL, RULES)
        assert {name: stats["settings"][name] for name in HELPS} == HELPS
        assert stats["settings"]["recent_weight"] == ModelSettings().recent_weight


def stats_of(machine: RankingMachine) -> dict[str, Any]:
    return switching.model_of(queries.decode_stats(machine.query(queries.stats())))


def test_nothing_is_tried_if_the_model_is_ahead(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(evaluation, "model", quality.model)
    # Each user walks along a ring of items. Only the model learns in which direction.
    rows = [f"{user},{(user * 37 + step) % 100}\n" for user in range(150) for step in range(12)]
    Path("news.csv").write_text("".join(["user,item\n", *rows]))

    result = evaluated(cli)

    assert (result["verdict"], result["tried"], result["advice"]) == ("model_wins", [], None)


def test_nothing_is_tried_with_too_few_users(cli: Cli) -> None:
    result = evaluated(cli, "--questions", "20")

    assert result["scores"][0]["ndcg_minus_best_baseline"]["high"] < 0
    assert (result["verdict"], result["tried"], result["advice"]) == ("too_few_users", [], None)


def test_the_settings_that_are_known_to_help_exist_and_differ_from_the_default() -> None:
    for changes in advice.KNOWN_TO_HELP:
        assert ModelSettings().changed(changes) != ModelSettings()
