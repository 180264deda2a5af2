"""Tests of the comparison of drill runs: differences are listed, and runs that cannot be compared are recognised."""

import json
import os
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from sim.report.difference import compare, compare_figures, earlier_run
from sim.report.run_folder import RunFolderError

Change = Callable[[str, dict[str, Any], dict[str, Any]], Path]


def verdict(outage_ms: float, failed: int = 0, scenario: str = "quick") -> dict[str, Any]:
    """Returns the results of a run. `failed`: how many of its 200 rank requests failed."""
    return {
        "scenario": scenario, "links": "relay", "passed": True, "void": False, "checks": [{"passed": True}], "acked_updates": 100,
        "acked_updates_lost": 0, "cuts": [], "write_outages": [{"gap_us": outage_ms * 1000}], "rank_requests": 200,
        "rank_requests_failed": failed, "rank_requests_by_tier": {"fresh": 200 - failed, "none": failed}, "ndcg_at_10": None,
    }  # fmt: skip


@pytest.fixture
def changed(invented_run: Callable[..., Path], tmp_path: Path) -> Change:
    """Returns a function that copies a run and changes values in its run.json and verdict.json."""

    def copy(name: str, facts: dict[str, Any], results: dict[str, Any]) -> Path:
        folder = Path(shutil.copytree(invented_run(seconds=5), tmp_path / name))
        for file, values in (("run.json", facts), ("verdict.json", results)):
            (folder / file).write_text(json.dumps(json.loads((folder / file).read_text()) | values))
        return folder

    return copy


def settings_of(folder: Path) -> dict[str, Any]:
    found: dict[str, Any] = json.loads((folder / "run.json").read_text())["settings"]
    return found


def test_a_longer_outage_may_be_chance_but_a_first_lost_write_is_worse() -> None:
    rows = {row.name: row for row in compare_figures([verdict(200, failed=0), verdict(900, failed=4)])}
    assert rows["requests that failed, %"].values == (0.0, 2.0)
    assert "NDCG@10" not in rows
    assert not any(row.is_worse for row in rows.values())

    def worse(*lost: int) -> list[str]:
        return [row.name for row in compare_figures([verdict(200) | {"acked_updates_lost": one} for one in lost]) if row.is_worse]

    assert worse(0, 1) == ["acknowledged writes lost"]
    assert worse(1, 0) == worse(3, 5) == worse(0, 1, 1) == []


def test_settings_and_checks_that_differ_are_listed_and_nothing_else(changed: Change) -> None:
    one = changed("one", {}, {})
    settings = settings_of(one)
    settings["cluster"]["timing"]["election_ms"] = 60
    settings["cuts"] = settings["cuts"][:1]
    settings["title"] = "another title"
    checks = json.loads((one / "verdict.json").read_text())["checks"]
    other = changed("other", {"settings": settings}, {"checks": [{**checks[0], "passed": False}, *checks[1:]]})
    found = compare([one, other, one])
    assert found.obstacles == ()
    assert [(row.name, row.values) for row in found.checks] == [(checks[0]["name"], ("holds", "FAILED", "holds"))]
    listed = {row.name: row.values for row in found.settings}
    assert listed.pop("[cluster] timing.election_ms") == ("100", "60", "100")
    assert listed.pop("[[cuts]] 2 dark_s")[1] == "-"
    assert all(name.startswith("[[cuts]]") for name in listed)


@pytest.mark.medium
def test_runs_with_another_load_world_or_machine_cannot_be_compared(changed: Change) -> None:
    one = changed("one", {}, {})
    settings = settings_of(one)
    settings["writes"] |= {"per_s": 10.0}

    def obstacles(facts: dict[str, Any], results: dict[str, Any]) -> str:
        other = changed("other", facts, results)
        found = compare([one, other]).obstacles
        shutil.rmtree(other)
        return "; ".join(found)

    assert obstacles({}, {"seed": 9}) == ""
    assert obstacles({"settings": settings}, {}) == "they had different loads: [writes] per_s"
    assert obstacles({"links": "virtual"}, {}) == "they ran in different worlds: real processes, virtual time"
    assert obstacles({}, {"machine": {"cores": 64}}).startswith("they ran on different machines: cores 2, system Linux, cores 64")
    assert obstacles({"data": "synthetic stream, seed 4"}, {}) == ""
    assert obstacles({"data": "ratings.csv"}, {}).startswith("the model learned from different data")


def test_the_earlier_run_is_the_last_one_of_the_same_scenario(tmp_path: Path) -> None:
    for place, (name, scenario) in enumerate([("a", "quick"), ("b", "quick"), ("c", "default"), ("now", "quick")]):
        (tmp_path / name).mkdir()
        file = tmp_path / name / "verdict.json"
        file.write_text(json.dumps(verdict(100, scenario=scenario)))
        os.utime(file, (place, place))
    (tmp_path / "broken").mkdir()
    (tmp_path / "broken/verdict.json").write_text("{")
    assert earlier_run(tmp_path / "now", verdict(100)) == tmp_path / "b"
    assert earlier_run(tmp_path / "now", verdict(100, scenario="other")) is None
    with pytest.raises(RunFolderError, match="broken"):
        compare([tmp_path / "broken", tmp_path / "a"])
