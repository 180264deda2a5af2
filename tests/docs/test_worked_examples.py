"""Tests of the examples in the documentation: they are short, and do what the page says."""

import json
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from consensus.core import Out
from sim.examples.bank import Bank
from sim.examples.brown_out import BROWN_OUT
from sim.examples.fixed_leader import FixedLeader
from sim.explore.swarm import Options, draw
from sim.faults.fault import Fault
from sim.virtual.faults import catalogue
from sim.virtual.plan import Plan
from sim.virtual.records.result import OK, VIOLATION
from sim.virtual.world import observed

pytestmark = pytest.mark.simulation

ROOT = Path(__file__).parents[2]
SYSTEMS = ("mongodb", "sentinel", "standbys")
EXAMPLES = sorted(path for path in (ROOT / "sim/examples").glob("[a-z]*.py") if path.stem not in SYSTEMS)
PAGE = (ROOT / "docs/how-to/bring-your-own.md").read_text(encoding="utf-8")
LEADER = "sim.examples.fixed_leader:FixedLeader"
BANK = {"machine": "sim.examples.bank:Bank", "oracles": ("sim.examples.bank_total:BankTotal",)}


@pytest.fixture
def brown_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(catalogue.KINDS, BROWN_OUT.name, BROWN_OUT)


@pytest.mark.parametrize("path", EXAMPLES, ids=lambda path: path.stem)
def test_an_example_has_at_most_100_lines_and_the_page_links_to_it(path: Path) -> None:
    assert len(path.read_text(encoding="utf-8").splitlines()) <= 100 or path.stem in ("paxos", "simplex")  # whole protocols
    assert f"(../../sim/examples/{path.name})" in PAGE
    assert path.stem in PAGE


@pytest.mark.parametrize("name", SYSTEMS)
def test_the_page_on_other_systems_runs_each_example_system_and_links_to_it(name: str) -> None:
    page = (ROOT / "docs/how-to/drill-another-system.md").read_text(encoding="utf-8")
    assert f"--system sim.examples.{name}:" in page
    assert f"(../../sim/examples/{name}.py)" in page


@pytest.mark.medium
def test_the_example_protocol_passes_random_plans() -> None:
    for seed in range(8):
        result = observed(replace(draw(seed, Options(protocol=LEADER)), duration=4_000_000, operations=60)).run()
        assert result.outcome == OK, f"{seed}: {result.text}"
        assert result.notes["leaders"] >= 1


@pytest.mark.slow
def test_the_example_check_finds_the_example_mutant_and_nothing_else() -> None:
    own = ["--own", "docs/examples/elections", "--seeds", "2", "--jobs", "1", "--json"]
    for mutant, code in (([], 0), (["--mutant", "docs/examples/elections/equal_timeouts.toml"], 1)):
        command = [sys.executable, "scripts/partition.py", "explore", *own, *mutant]
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
        assert done.returncode == code, done.stderr
        assert {found["oracle"] for found in json.loads(done.stdout)["violations"]} == ({"short elections"} if mutant else set())


@pytest.mark.medium
def test_without_rule_1_the_example_protocol_loses_what_its_leader_had_not_synced(monkeypatch: pytest.MonkeyPatch) -> None:
    """In this version, the leader's messages to its followers do not wait for the disk."""
    plain = FixedLeader.timeout

    def hasty(self: FixedLeader, now: int, out: Out) -> None:
        plain(self, now, out)
        out.now += out.wait
        out.wait.clear()

    monkeypatch.setattr(FixedLeader, "timeout", hasty)
    outcomes = (observed(draw(seed, Options(protocol=LEADER, kinds=("trap", "outage")))).run().outcome for seed in range(35, 41))
    assert VIOLATION in outcomes


@pytest.mark.usefixtures("brown_out")
def test_the_example_machine_oracle_and_fault_can_be_combined() -> None:
    options = Options(kinds=("brown-out", "partition", "kill"), **BANK)  # type: ignore[arg-type]
    bites: dict[str, int] = {}
    for seed in range(5):
        result = observed(replace(draw(seed, options), duration=4_000_000, operations=60)).run()
        assert result.outcome == OK, f"{seed}: {result.text}"
        bites |= result.details
    assert bites["brown-out: nodes dimmed"]


def test_the_example_oracle_notices_money_that_was_created(monkeypatch: pytest.MonkeyPatch) -> None:
    plain = Bank._pay

    def generous(self: Bank, command: bytes) -> bytes:
        said = plain(self, command)
        self.accounts[0] += said == b"not enough money"
        return said

    monkeypatch.setattr(Bank, "_pay", generous)
    result = observed(Plan(1, **BANK, nodes=3, duration=6_000_000)).run()  # type: ignore[arg-type]
    assert (result.outcome, result.oracle) == (VIOLATION, "bank total")
    assert "not 1200" in result.text


@pytest.mark.usefixtures("brown_out")
def test_everything_is_restored_after_a_brown_out() -> None:
    world = observed(Plan(3, clients=2, operations=1, drift=100))
    world.begin()
    world.timeline.run(600_000)

    def look() -> list[Any]:
        return [(host.turn_cost, host.slowness, host.clock.drift, host.running) for host in world.hosts.values()]

    before = look()
    params = {"place": "site/A", "cost": 900, "times": 5, "ppm": 5_000, "restart": 1}
    running = world.inject(Fault(1, "brown-out", 0, 0, params))
    assert look() != before
    world.timeline.run(1_400_000)
    world.end_fault(running)
    assert look() == before
    assert running.effects == {"nodes dimmed": 2, "nodes without power": 2}
    world.settle()


@pytest.mark.slow
def test_the_example_properties_hold_and_explore_finds_the_example_protocol() -> None:
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "sim/examples/bank_properties.py"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    assert "2 passed" in done.stdout, done.stdout
    command = ["scripts/partition.py", "explore", "--protocol", LEADER, "--seeds", "3", "--jobs", "1", "--json"]
    done = subprocess.run([sys.executable, *command], cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
