"""Tests of what a drill prints at its end."""

from copy import deepcopy
from typing import Any

import pytest
from invented_run import invent

from sim.check.reasons import because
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
    assert "(NDCG@10 among all items) is 0.0412, and would be 0.0413 without the cuts" in " ".join(shown)
    assert len(shown) <= 6


def test_the_flag_lists_every_check(passed: Any) -> None:
    listed = [line.split()[1] for line in lines(passed, all_checks=True) if line.startswith("holds")]
    assert listed == counting(passed)


def test_a_check_that_does_not_apply_is_listed_only_on_request(passed: Any) -> None:
    assert "refused_stay_out" not in counting(passed)
    assert not any("refused" in line or "Not checked" in line for line in lines(passed))
    assert any(line.startswith("not made  refused_stay_out: ") for line in lines(passed, all_checks=True))


@pytest.mark.parametrize(
    ("name", "needs_count", "question"),
    [
        ("refused_stay_out", True, "whether refused writes had no effect"),
        ("progress_during_faults", False, "whether writes go on during a fault"),
        ("a_new_check", True, "whether a_new_check holds"),
    ],
)
def test_an_empty_check_that_a_reader_would_expect_is_never_hidden(
    passed: Any, name: str, needs_count: bool, question: str
) -> None:
    empty = {"name": name, "passed": True, "detail": "all 0 of them", "counted": 0, "needs_count": needs_count}
    shown = " ".join(lines(passed | {"checks": [empty]}))
    assert f"Not checked: {question}, because the " in shown
    assert "all 0 of them" not in shown


@pytest.mark.parametrize(
    ("reason", "advised"), [(because("busy_at", when="", measured=""), True), (because("leader_cut"), False)]
)
def test_a_run_that_a_busy_machine_made_void_says_what_to_do(passed: Any, reason: Any, advised: bool) -> None:
    shown = " ".join(lines(passed | {"passed": False, "void": True, "void_causes": [because("unsynced_bytes"), reason]}))
    assert ("Try again" in shown, "virtual" in shown) == (advised, advised)


@pytest.mark.parametrize("all_checks", [False, True])
def test_a_failure_comes_first_and_then_why_the_run_is_void(passed: Any, all_checks: bool) -> None:
    verdict = deepcopy(passed) | {"passed": False, "void": True, "void_reasons": ["no cut happened"]}
    void = lines(verdict, all_checks)
    assert void[0] == "VOID      no cut happened"
    assert "Void: no check failed, but the run proves nothing." in void
    verdict["checks"][-1] |= {"name": "last", "passed": False, "detail": "it broke"}
    failed = lines(verdict, all_checks)
    assert failed[0].startswith("FAILED    last")
    assert failed[0].endswith(": it broke")
    assert failed[1] == void[0]
    assert not any("PASSED" in line for line in void + failed)


def test_checks_that_were_not_made_are_explained_and_the_flag_names_them(passed: Any) -> None:
    verdict = passed | {"not_made": [{"name": "writes_kept", "reason": "no node could be read"}]}
    assert "Not checked: whether acknowledged writes are kept, because no node could be read." in " ".join(lines(verdict))
    assert "not made  writes_kept: no node could be read" in lines(verdict, all_checks=True)


def test_a_run_is_called_worse_than_the_previous_one_only_for_a_new_failure() -> None:
    noise = [Row("longest write outage, ms", (140, 208), -1), Row("checks that failed", (0, 0), -1)]
    assert changes("one", noise).startswith("One run cannot tell whether this is better or worse than the previous one (one)")
    failure = changes("one", [noise[0], Row("checks that failed", (0, 2), -1)])
    assert failure == "This run is worse than the previous one (one): the number of checks that failed rose from 0 to 2."
