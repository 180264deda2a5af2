"""Tests of what a drill prints at its end."""

from __future__ import annotations

from copy import deepcopy
from typing import Any

import pytest
from invented_run import invent

from sim.cli.drill.summary import changes, summary
from sim.report.difference import Row
from sim.report.run_folder import read_verdict


@pytest.fixture(scope="module")
def passed(tmp_path_factory: pytest.TempPathFactory) -> Any:
    verdict = read_verdict(invent(tmp_path_factory.mktemp("run") / "folder", seconds=5))
    verdict["full_ndcg_at_10"] = {"with_cuts": 0.0412, "without_cuts": 0.0413, "reference": None}
    return verdict


def lines(verdict: Any, all_checks: bool = False) -> list[str]:
    found = "\n".join(paragraph.plain for paragraph in summary(verdict, 80, all_checks)).splitlines()
    assert max(map(len, found)) <= 80
    return found


def counting(verdict: Any) -> list[str]:
    return [check["name"] for check in verdict["checks"] if check["counted"]]


def test_a_passed_drill_has_a_few_lines_with_the_ndcg_among_all_items(passed: Any) -> None:
    shown = lines(passed)
    assert shown[0].startswith(f"PASSED    all {len(counting(passed))} checks hold; --checks")
    assert "NDCG@10 among all items: 0.0412 with cuts, 0.0413 without" in shown
    assert len(shown) <= 6


def test_the_flag_lists_every_check(passed: Any) -> None:
    listed = [line.split()[1] for line in lines(passed, all_checks=True) if line.startswith("holds")]
    assert listed == counting(passed)


def test_a_check_that_had_nothing_to_check_is_not_said_to_hold(passed: Any) -> None:
    assert "refused_stay_out" not in counting(passed)
    assert "not made  refused_stay_out" in lines(passed)


@pytest.mark.parametrize("all_checks", [False, True])
def test_a_failure_comes_first_and_then_why_the_run_is_void(passed: Any, all_checks: bool) -> None:
    verdict = deepcopy(passed) | {"passed": False, "void": True, "void_reasons": ["no cut happened"]}
    void = lines(verdict, all_checks)
    assert void[0] == "VOID      no cut happened"
    assert "Void: nothing failed, but the run proves nothing." in void
    verdict["checks"][-1] |= {"name": "last", "passed": False, "detail": "it broke"}
    failed = lines(verdict, all_checks)
    assert failed[0].startswith("FAILED    last")
    assert failed[0].endswith(": it broke")
    assert failed[1] == void[0]
    assert not any("PASSED" in line for line in void + failed)


def test_checks_that_were_not_made_are_named_and_the_flag_says_why(passed: Any) -> None:
    verdict = passed | {"not_made": [{"name": "writes_kept", "reason": "no node could be read"}]}
    assert "not made  writes_kept, refused_stay_out" in lines(verdict)
    assert "not made  writes_kept: no node could be read" in lines(verdict, all_checks=True)


def test_the_previous_run_gets_one_line() -> None:
    figures = [Row("a", (1, 2), 1), Row("b", (1, 2), -1), Row("c", (2, 1), 1), Row("d", (1, 1), 1)]
    assert changes("one", figures) == "compared with one: 1 better, 2 worse of 4 figures"
