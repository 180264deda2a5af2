"""Tests of drills that model real outages (incidents)."""

import dataclasses
import html
import io
import json
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest

from node.admin.console import Console
from sim.check.verdict import FAILED, PASSED, VOID
from sim.cli.drill import incidents as command
from sim.incidents import charts, compare
from sim.incidents import incident as incidents
from sim.incidents.compare import Outcome, run_one, training_data
from sim.incidents.incident import AFTER_S, CONFIGURATIONS, ONE_FEED, SEPARATE, Configuration, Incident, scenario_of
from sim.incidents.report import finding, row, write_page, write_post_mortem
from sim.scenario.scenario import Protections, ScenarioError

pytestmark = pytest.mark.slow

PROTECTED = Configuration(SEPARATE, True)


@pytest.mark.parametrize("name", incidents.names())
def test_every_incident_makes_four_scenarios_that_differ_only_in_power_feeds_and_protections(name: str) -> None:
    incident = incidents.load(name)
    made = {one: scenario_of(incident, one) for one in CONFIGURATIONS}
    assert len(made) == 4
    assert len({repr((one.rank, one.writes, one.cluster)) for one in made.values()}) == 1
    for one, scenario in made.items():
        assert scenario.protections == Protections(*[one.protected] * 3)
        assert scenario.cuts
        assert (scenario.require.min_in_time > 0) <= one.judged


def test_in_january_2026_all_nodes_on_one_feed_lose_power_but_only_one_of_three_on_separate_feeds() -> None:
    incident = incidents.load("tiktok-2026")
    dark = {layout: [node for node, spans in incident.dark(layout).items() if spans] for layout in (ONE_FEED, SEPARATE)}
    assert dark == {ONE_FEED: ["n1", "n2", "n3"], SEPARATE: ["n1"]}


def test_an_incident_may_spare_one_of_the_layouts_and_end_without_the_return_of_power(tmp_path: Path) -> None:
    path = tmp_path / "own.toml"
    path.write_text(
        """
        title = "t"
        happened = "h"
        lesson = "l"
        minute_s = 1.0
        failures = [{ part = "UPS B", at_min = 0, lasts_min = 1 }, { part = "UPS B", at_min = 50 }]
        """,
        encoding="utf-8",
    )
    incident = incidents.load(str(path))
    assert scenario_of(incident, Configuration(ONE_FEED, True)).cuts == ()
    scenario = scenario_of(incident, PROTECTED)
    assert [cut.dark_s > 0 and cut.at_s + cut.dark_s <= scenario.seconds for cut in scenario.cuts] == [True, True]


def own(folder: Path, minutes: int) -> Path:
    """Write an incident with two failures. `minutes`: time between them."""
    path = folder / "own.toml"
    path.write_text(
        f"""
        title = "t"
        happened = "h"
        lesson = "l"
        minute_s = 1.0
        failures = [{{ part = "UPS B", at_min = 0, lasts_min = 1 }}, {{ part = "UPS B", at_min = {minutes}, lasts_min = 1 }}]
        """,
        encoding="utf-8",
    )
    return path


def test_the_training_data_lasts_until_the_end_of_a_long_incident_and_longer_ones_are_refused(tmp_path: Path) -> None:
    incident = incidents.load(str(own(tmp_path, 300)))
    scenario = scenario_of(incident, PROTECTED)
    assert scenario.cuts[-1].at_s > 300
    data = training_data(incident, 1, AFTER_S).tail(scenario.writes.before)
    assert len(data) / scenario.writes.batch / scenario.writes.per_s > scenario.seconds
    with pytest.raises(ScenarioError, match="reduce minute_s"):
        incidents.load(str(own(tmp_path, 3000)))


@pytest.fixture(scope="module")
def outcomes(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Outcome]:
    incident = incidents.load("tiktok-2026")
    folder = tmp_path_factory.mktemp("incident")
    return {one.name: run_one(incident, one, 1, folder / str(place), "virtual", 6.0) for place, one in enumerate(CONFIGURATIONS)}


def test_with_protections_and_separate_feeds_all_users_are_served_and_without_them_service_never_recovers(
    outcomes: dict[str, Outcome],
) -> None:
    protected = outcomes[PROTECTED.name]
    assert (protected.exit_code, protected.failed) == (0, ())
    assert protected.share >= 0.999
    unprotected = outcomes[Configuration(ONE_FEED, False).name]
    assert unprotected.goodput["well_again_s"] is None
    assert unprotected.goodput["before"] == 1.0
    assert {one.lost for one in outcomes.values()} == {0}
    assert outcomes[Configuration(ONE_FEED, True).name].all_dark_s == pytest.approx(8.9, abs=0.2)


def test_users_get_far_better_rankings_than_chance_and_worse_ones_from_a_stale_model(outcomes: dict[str, Outcome]) -> None:
    tiers = outcomes[PROTECTED.name].ndcg_by_tier
    assert tiers["fresh"] > 5 * tiers["random"]
    assert tiers["fresh"] > 1.5 * tiers["old"]


def test_the_same_seed_gives_the_same_outcome(outcomes: dict[str, Outcome], tmp_path: Path) -> None:
    incident = incidents.load("tiktok-2026")
    again = run_one(incident, PROTECTED, 1, tmp_path / "again", "virtual", 6.0)
    assert again.goodput == outcomes[PROTECTED.name].goodput
    assert again.ndcg == outcomes[PROTECTED.name].ndcg


def test_page_and_post_mortem_contain_the_figures_of_the_run(outcomes: dict[str, Outcome], tmp_path: Path) -> None:
    incident = incidents.load("tiktok-2026")
    page = write_page(tmp_path, incident, list(outcomes.values()), "a command", is_simulated=True).read_text()
    assert "(simulated)</h1>" in page
    assert page.count('<figure class="card">') == 4
    words = write_post_mortem(tmp_path, incident, list(outcomes.values()), "a command", is_simulated=True).read_text()
    assert "(simulated)" in words
    assert "No acknowledged write was lost" in words
    assert "retries kept the outage going to the end of the drill" in words
    assert f"{outcomes[PROTECTED.name].share:.1%}" in words


def test_the_figures_agree_with_a_naive_count_of_the_history(outcomes: dict[str, Outcome]) -> None:
    for outcome in outcomes.values():
        rows = map(json.loads, Path(outcome.folder, "history.jsonl").read_text().splitlines())
        counted = [[0, 0, 0, 0] for _ in outcome.goodput["seconds"]]
        for one in (one for one in rows if one.get("op") == "query"):
            in_time = one["outcome"] == "ok" and one["return"] - one["invoke"] <= 300_000
            for second in counted[(one["invoke"] - outcome.begin_us) // 1_000_000 :][:1]:
                for place, count in enumerate((1, in_time, in_time and one["tier"] == "fresh", one.get("attempts", 1))):
                    second[place] += count

        assert [list(second) for second in outcome.goodput["seconds"]] == counted
        assert outcome.share == pytest.approx(sum(one[1] for one in counted) / sum(one[0] for one in counted), abs=1e-5)
        assert outcome.goodput["worst"] == pytest.approx(min(one[1] / one[0] for one in counted if one[0]), abs=1e-4)
        assert outcome.restored_s == max(until for _, _, until in outcome.dark)
        for key, place in (("well_again_s", 1), ("fresh_again_s", 2)):
            good_from = max((number + 1 for number, one in enumerate(counted) if one[place] < 0.95 * one[0]), default=0)
            again_s = pytest.approx(max(0, good_from - outcome.restored_s), abs=0.06)
            assert outcome.goodput[key] == (None if good_from == len(counted) else again_s)


def test_the_capacity_that_is_drawn_is_what_the_nodes_could_answer(outcomes: dict[str, Outcome]) -> None:
    outcome = outcomes[Configuration(ONE_FEED, True).name]
    capacities = [per_s for _, per_s in outcome.capacity]
    assert (capacities[0], min(capacities), capacities[-1]) == (90, 0, 90)
    for second, (_, _, fresh, _) in enumerate(outcome.goodput["seconds"]):
        since = max(number for number, (at_s, _) in enumerate(outcome.capacity) if at_s <= second)
        assert fresh <= 2 + max(per_s for at_s, per_s in outcome.capacity[since:] if at_s <= second + 1.3)


def changed(outcome: Outcome, last_seconds: list[int], restored_s: float | None, **goodput) -> Outcome:
    seconds = [*outcome.goodput["seconds"][:-5], *[last_seconds] * 5]
    return dataclasses.replace(outcome, restored_s=restored_s, goodput={**outcome.goodput, "seconds": seconds, **goodput})


def test_users_who_are_served_without_a_node_that_stays_dark_are_not_said_never_to_recover(outcomes) -> None:
    served = changed(outcomes[PROTECTED.name], [60, 60, 0, 60], None, well_again_s=None, fresh_again_s=None)
    assert row(served)[3:5] == ("-", "never")
    assert "never" not in charts.result_of(served)


def test_retries_are_blamed_only_if_there_were_many_and_a_late_recovery_is_not_called_immediate(outcomes) -> None:
    best, other = outcomes[PROTECTED.name], outcomes[Configuration(ONE_FEED, True).name]
    length = len(other.goodput["seconds"])
    without_retries = changed(other, [60, 6, 6, 61], length - 5, well_again_s=None, share=0.5)
    assert "for 5 s after all power was back, 10% of the users got" in finding([best, without_retries])
    late = changed(other, [60, 0, 0, 240], length - 5, well_again_s=4, share=0.5)
    assert "retries kept the outage going for 4 s" in finding([best, late])


@pytest.mark.parametrize("name", incidents.names())
def test_the_reports_keep_what_was_published_apart_from_what_is_assumed(
    name: str, outcomes: dict[str, Outcome], tmp_path: Path
) -> None:
    incident = incidents.load(name)
    assert incident.assumed
    assert incident.sources
    for write in (write_page, write_post_mortem):
        words = html.unescape(write(tmp_path, incident, list(outcomes.values()), "a command").read_text())
        assert f"What was reported (a summary): {incident.happened}" in words
        assert f"What the model assumes: {incident.assumed}" in words
        assert all(source in words for source in incident.sources)
        assert "not a replay of its causes" in words


def test_the_reports_show_markup_as_text(outcomes: dict[str, Outcome], tmp_path: Path) -> None:
    text = "<b>x</b> | *y* [z](a)"
    incident = incidents.load("tiktok-2026")
    failures = tuple(dataclasses.replace(event, note=text) for event in incident.failures)
    incident = dataclasses.replace(incident, title=text, happened=text, lesson=text, failures=failures)
    for write in (write_page, write_post_mortem):
        page = write(tmp_path, incident, list(outcomes.values()), f"run `{text}`").with_suffix(".html").read_text()
        assert "<b>x" not in page
        assert f"<h1>{html.escape(text)}</h1>" in page
        assert f"<code>run `{html.escape(text)}`</code>" in page
    assert f": {html.escape(text)}</td>" in page


def one_process(jobs: int, method: str) -> nullcontext[SimpleNamespace]:
    """Replaces `processes`. Runs everything in this process."""
    return nullcontext(SimpleNamespace(executor=SimpleNamespace(map=map)))


@pytest.mark.parametrize("world", ["local", "virtual"])
def test_the_results_of_an_incident_of_ones_own_are_in_the_folder_for_results(
    world: str, outcomes: dict[str, Outcome], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def run_one(incident: Incident, configuration: Configuration, seed: int, folder: Path, **others: object) -> Outcome:
        folder.mkdir(parents=True)
        return outcomes[configuration.name]

    monkeypatch.setattr(compare, "run_one", run_one)
    monkeypatch.setattr(compare, "processes", one_process)
    results = tmp_path / "results"
    results.mkdir()
    path = own(tmp_path, 10)
    assert command.replay((str(path),), 1, world, 1, results, True, Console(quiet=True)) == 0
    files = {file.name for file in (results if world == "local" else results / "own").iterdir()}
    assert {"comparison.json", "comparison.html", "post-mortem.html", "separate-feeds-protected"} <= files
    assert {file.name for file in tmp_path.iterdir()} == {"own.toml", "results"}


@pytest.mark.parametrize(
    ("protected", "other", "code", "printed"),
    [
        ({}, {"exit_code": FAILED}, PASSED, []),
        ({"exit_code": VOID}, {}, VOID, ["VOID: own, separate feeds, protected"]),
        ({"exit_code": FAILED}, {}, FAILED, ["FAILED: own, separate feeds, protected"]),
        ({"exit_code": VOID}, {"lost": 1}, FAILED, ["VOID: own, separate feeds, protected", "FAILED: own, one feed, protected"]),
    ],
)
def test_an_incident_that_does_not_pass_says_why_and_a_void_one_has_not_failed(protected, other, code, printed, outcomes) -> None:
    played = [
        dataclasses.replace(outcomes[PROTECTED.name], **protected),
        dataclasses.replace(outcomes[Configuration(ONE_FEED, True).name], **other),
    ]
    output = io.StringIO()
    assert command.judge({"own": played}, Console(file=output)) == code
    assert all(outcome.summary for outcome in played)
    assert output.getvalue().splitlines() == [f"{line}: {one.summary}" for line, one in zip(printed, played, strict=False)]


def test_two_incidents_of_the_same_name_are_refused(tmp_path: Path) -> None:
    (tmp_path / "other").mkdir()
    paths = str(own(tmp_path, 10)), str(own(tmp_path / "other", 20))
    with pytest.raises(ScenarioError, match="two of the incidents have the name own"):
        command.replay(paths, 1, "virtual", 1, tmp_path, True, Console(quiet=True))


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ('title = "x"', "missing"),
        ('title = "x"\nhappened = "x"\nlesson = "x"\nminute_s = 1\n', "no node ever loses its power"),
        (
            'title = "x"\nhappened = "x"\nlesson = "x"\nminute_s = 1\n[[failures]]\npart = "moon"\nat_min = 0\n',
            "a failure names the unknown part 'moon'",
        ),
    ],
)
def test_an_invalid_incident_is_refused_with_the_reason(text: str, words: str, tmp_path: Path) -> None:
    path = tmp_path / "own.toml"
    path.write_text(text)
    with pytest.raises(ScenarioError, match=words):
        incidents.load(str(path))


def test_an_unknown_incident_is_refused_with_the_nearest_name() -> None:
    with pytest.raises(ScenarioError, match="did you mean 'tiktok-2026'"):
        incidents.load("tiktok-2025")
