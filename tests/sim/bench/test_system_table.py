"""Tests that the table of `bench systems` claims only what its drills have shown."""

import json
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from click.testing import CliRunner, Result

from sim.bench import system_table
from sim.cli.bench.systems import systems_
from sim.scenario.scenario import ScenarioError

Bench = Callable[..., Result]


def verdict(scenario: str, failed: str = "", void: bool = False, **not_made: str) -> dict[str, Any]:
    names = [name for name in ("writes_kept", "overwrites_kept", "general_linearizable") if name not in not_made]
    return {
        "system": {"version": "1", "no_loss": not_made.get("loss_of_unsynced_data", "")},
        "checks": [{"name": name, "passed": name != failed, "counted": 9, "detail": f"detail of {name}"} for name in names],
        "not_made": [{"name": name, "reason": reason} for name, reason in not_made.items()],
        "void": void,
        "void_reasons": ["nothing was at stake"] * void,
        "acked_updates": 9,
        "acked_updates_lost": int(failed == "writes_kept"),
        "recovery_ms": [100.0],
        "cuts": [] if scenario == "isolation" else [{"at_us": 0, "restored_at_us": 2_000_000}],
        "write_outages": [{"gap_us": 500_000}],
    }


@pytest.fixture
def bench(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Bench:
    """Runs the command. A keyword names a scenario, and gives the arguments of `verdict` or what its drill raises."""

    def run(*words: str, **drills: Any) -> Result:
        def drill(scenario: str, **_: object) -> SimpleNamespace:
            wish = drills.get(scenario.replace("-", "_"), {})
            if isinstance(wish, BaseException):
                raise wish
            return SimpleNamespace(verdict=verdict(scenario, **wish), report=f"{scenario}.html")

        system = SimpleNamespace(nodes=3, settings="", promise="", durable=True, linearizable=True)
        monkeypatch.setattr("sim.systems.lookup.find", lambda _name: system)
        monkeypatch.setattr(system_table, "run_drill", drill)
        return CliRunner().invoke(systems_, ["etcd", *words, "--out", str(tmp_path / "runs")])

    return run


def test_what_no_drill_has_tested_is_said(bench: Bench) -> None:
    done = bench(
        durability={"loss_of_unsynced_data": "no root"},
        isolation=ScenarioError("no namespaces"),
        leader_dark={"loss_of_unsynced_data": "no root", "failed_over": "too short"},
    )
    assert done.exit_code == 0
    for topic in (
        "the loss of unsynced data does harm, because no root",
        "reads can be stale",
        "a failover works, because too short",
    ):
        assert f"etcd: Not tested: whether {topic}" in done.stdout


def test_the_page_names_no_systems_for_what_holds_for_all(bench: Bench, tmp_path: Path) -> None:
    bench("nats", "--page", str(tmp_path / "page.md"), isolation=ScenarioError("no namespaces"))

    assert "\n- Not tested: whether reads can be stale" in (tmp_path / "page.md").read_text()


def test_a_table_of_void_drills_is_void_and_is_not_published(bench: Bench, tmp_path: Path) -> None:
    void, page = {"void": True}, tmp_path / "page.md"
    done = bench("--json", "--page", str(page), durability=void, isolation=void, leader_dark=void)
    found = json.loads(done.stdout)
    assert (done.exit_code, found["void"], found["systems"][0]["recovery_ms"], page.exists()) == (4, True, None, False)


@pytest.mark.parametrize(
    ("scenario", "check"),
    [("durability", "overwrites_kept"), ("leader_dark", "writes_kept"), ("durability", "general_linearizable")],
)
def test_a_broken_promise_counts_in_every_drill(bench: Bench, scenario: str, check: str) -> None:
    done, name = bench(**{scenario: {"failed": check}}), scenario.replace("_", "-")
    assert done.exit_code == 1
    assert f"etcd has broken its promise in {name}: detail of {check} ({name}.html)" in done.stdout
    assert ("yes" in done.stdout.split(system_table.LEGEND)[0].split()) is (check != "general_linearizable")


@pytest.mark.parametrize(("failed", "code"), [("writes_kept", 1), ("", 130)])
def test_the_drills_before_ctrl_c_are_kept(bench: Bench, failed: str, code: int) -> None:
    done = bench("nats", "--json", durability={"failed": failed}, isolation=KeyboardInterrupt())
    first, second = json.loads(done.stdout)["systems"]
    assert (done.exit_code, first["lost"], second["not_run"]) == (code, int(bool(failed)), "interrupted")
