"""Tests of `ridethrough model evaluate`."""

import json
import random
from pathlib import Path

import pytest
from cluster_cli import Cli

from node.ranking import ModelSettings, RankingMachine, queries
from sim.workload import evaluation, quality
from sim.workload.synthetic import trending

pytestmark = pytest.mark.simulation


@pytest.fixture
def cli(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Cli:
    monkeypatch.chdir(tmp_path)
    stream = trending(1500)
    rows = sorted(zip(stream.users, stream.items, stream.timestamps, strict=True))
    Path("clicks.csv").write_text("who;item;time\n" + "".join(f"u{user};clip {item};{time}\n" for user, item, time in rows))
    return Cli(tmp_path / "cluster")


@pytest.mark.medium
def test_models_are_compared_in_the_order_of_time_and_only_the_plot_is_written(cli: Cli) -> None:
    options = ("--user", "who", "--compare", "model=1", "--compare", "factors=4, rate=100", "--json")
    result = json.loads(cli.inside("evaluate", "clicks.csv", *options).stdout)
    scores = {score["name"]: score["ndcg_at_10"] for score in result["scores"]}
    assert list(scores) == ["default model", "model 1", "factors=4,rate=100", "item-kNN", "popularity", "recently popular"]
    assert (result["interactions"], result["questions"], result["users_asked"]) == (1500, 750, 100)
    assert result["settings"]["factors=4,rate=100"]["factors"] == 4
    assert all(score["low"] < score["value"] < score["high"] for score in scores.values())
    assert scores["default model"]["low"] > scores["popularity"]["high"]
    assert len({score["value"] for score in scores.values()}) == 6
    assert sorted(path.name for path in Path().iterdir()) == ["clicks.csv", "evaluation.svg"]
    assert "item-kNN" in Path("evaluation.svg").read_text()
    assert "recently popular" in Path("evaluation.svg").read_text()


def test_model_2_is_evaluated_as_model_2(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    made = []

    def model(settings: ModelSettings | None, number: int, rules: int) -> RankingMachine:
        machine = quality.model(settings, number, rules)
        made.append(queries.decode_stats(machine.query(queries.stats()))["model"])
        return machine

    monkeypatch.setattr(evaluation, "model", model)
    options = ("--user", "who", "--compare", "model=2", "--compare", "model=2,factors=4", "--questions", "50", "--no-plot")
    result = json.loads(cli.inside("evaluate", "clicks.csv", *options, "--json").stdout)
    assert list(zip(result["settings"], made, strict=True)) == [("default model", 3), ("model 2", 2), ("model=2,factors=4", 2)]


def test_a_rule_against_floods_that_takes_many_votes_is_named(cli: Cli) -> None:
    visitors = [f"visitor{number},0\n" for number in range(800)]
    Path("small.csv").write_text("".join(["user,item\n", *visitors, *(f"{row % 10},{row // 10}\n" for row in range(7000))]))
    done = cli.inside("evaluate", "small.csv", "--compare", "rules=1", "--questions", "10", "--no-plot", "--json")
    result = json.loads(done.stdout)
    assert result["faded_votes"]["default model"] == 0
    (warning,) = [text for text in result["warnings"] if "floods" in text]
    assert warning.startswith(f"rules=1: the rule against floods took away {result['faded_votes']['rules=1']:.0%} of the votes")
    assert warning in " ".join(done.stderr.split())


def test_an_order_by_item_within_one_time_gives_nothing_away(cli: Cli) -> None:
    """In the file, each user takes a run of items at one time. Rising runs are an artefact; others may be the true order."""
    names = random.Random(1).sample(range(1000), 200)
    figures = []
    for ids in (range(200), names):
        lines = [f"{user},{ids[(user * 7 % 150) + step]},{user}\n" for user in range(60) for step in range(50)]
        Path("runs.csv").write_text("user,item,time\n" + "".join(lines))
        done = cli.inside("evaluate", "runs.csv", "--no-plot", "--questions", "300", "--json")
        assert ("are shuffled" in done.stderr) == (ids is not names)
        figures.append(json.loads(done.stdout)["scores"][0]["ndcg_at_10"])
    assert figures[0]["high"] < figures[1]["low"]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (("--compare", "speed=3"), "no model setting 'speed'"),
        (("--compare", "model=1,factors=4"), "stands alone"),
        (("--compare", "model=2,rules=2"), "is for model 3"),
        (("--compare", "factors"), "NAME=INTEGER"),
        (("--compare", "max_users=5"), "new users do not fit"),
        (("--plot", "missing/plot.svg"), "cannot be written"),
        (("--plot", "plot.txt"), "must end in"),
        (("--item", "who"), "cannot be the same column"),
    ],
)
def test_bad_input_is_refused_with_its_reason(cli: Cli, options: tuple[str, ...], message: str) -> None:
    assert message in cli.inside("evaluate", "clicks.csv", "--user", "who", "--questions", "5", *options, code=2).stderr
