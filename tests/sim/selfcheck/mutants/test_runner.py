"""Runs some mutants in separate processes: easy ones are caught at once, the control passes, and a harness that detects nothing
is reported."""

import json
import shlex
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from sim.cli.partition.mutants import mutants, plan_text, rerun
from sim.cli.partition.single_run import replay_, shrink
from sim.explore import replay
from sim.explore.replay import SEEDS_FOLDER
from sim.explore.request import Request
from sim.installation import ROOT
from sim.selfcheck.mutants import runner as mutants_runner
from sim.selfcheck.mutants.catalogue import Mutant, MutantError, load, pick
from sim.selfcheck.mutants.findings import Finding, Terms, line, markdown
from sim.selfcheck.mutants.runner import by_lost_ability, by_scopes, by_seeds, by_unit_tests, pursue, run_control, seeds
from sim.selfcheck.mutants.worker import Order, plan_of, run_order
from sim.virtual import plan as plans

pytestmark = pytest.mark.process

MUTANTS = load()


def run_harness_mutant(mutant: Mutant, terms: Terms) -> Finding:
    return pursue(Finding(mutant=mutant), [by_lost_ability], terms)


@pytest.mark.parametrize(
    ("name", "oracle"),
    [
        ("candidate-does-not-wait", "raft log"),
        ("only-own-records-waited-for", "raft log"),
        ("quorum-scan-off-by-one", "raft log"),
        ("vote-not-recorded", "durable messages"),
        ("votes-where-it-has-given-up", "promises"),
    ],
)
def test_an_easy_mutant_is_caught_by_an_oracle_within_few_seeds(name: str, oracle: str) -> None:
    (mutant,) = pick([name])
    finding = pursue(Finding(mutant=mutant), [by_seeds], Terms(seeds=6, stop=2))
    assert finding.caught
    assert list(finding.by) == [oracle]
    assert finding.detections == 2
    assert finding.crashes == 0
    assert finding.replay == f"ridethrough partition replay {finding.first} --mutant {name}"
    assert f"{name}" in line(finding)


@pytest.mark.parametrize(
    ("name", "oracle", "seed"),
    [
        ("later-term-ignored-by-a-leader", "later terms", 1),
        ("sessions-never-expire", "idle sessions", 19),
        ("expiry-of-a-session-that-is-gone", "fatal entry", 497),
        ("no-snapshot-is-taken", "journal length", 28),
        ("late-queries-are-dropped", "queries in time", 1),
    ],
)
def test_a_mutant_that_needs_more_seeds_is_caught_on_a_known_seed(name: str, oracle: str, seed: int) -> None:
    """These seeds come from the general campaign. If random plans have changed, find another seed with `mutants --only NAME`."""
    (row,) = seeds("raft", [name], "", seed, 1)
    assert (row["outcome"], row["oracle"]) == ("violation", oracle)


def test_the_unchanged_source_passes_on_the_same_seeds() -> None:
    control = run_control("", 0, 4)
    assert control.seeds == 4
    assert control.red == []
    assert control.details["run: acknowledged writes"] > 100


def test_running_a_mutant_does_not_change_this_process() -> None:
    from consensus.quorum import reached_by_majority

    rows = list(seeds("raft", ["quorum-scan-off-by-one"], "", 0, 1))
    assert rows[0]["outcome"] == "violation"
    assert reached_by_majority([1, 2, 3]) == 2
    assert not any(type(found).__module__ == "sim.selfcheck.mutants.import_hook" for found in sys.meta_path)


@pytest.mark.slow
def test_a_blinded_oracle_is_noticed() -> None:
    finding = run_harness_mutant(MUTANTS["blind-to-speech-before-disk"], Terms(seeds=12))
    assert finding.caught
    assert finding.message == "raft log detects candidate-does-not-wait: on 10 of 10 seeds, with the mutant on 0"


def test_a_harness_mutant_without_effect_is_not_called_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    """Run the intact harness instead of the mutant. It still detects everything."""

    def sound(_protocol: str, names: list[str], *rest: object, **named: object) -> object:
        return seeds("raft", [name for name in names if not name.startswith("blind")], "", 0, 4)

    monkeypatch.setattr("sim.selfcheck.mutants.runner.seeds", sound)
    finding = run_harness_mutant(MUTANTS["blind-to-speech-before-disk"], Terms(seeds=4))
    assert not finding.caught
    assert finding.message.endswith("with the mutant on 4")


def test_a_mutant_without_effect_is_not_called_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    """Run the control instead of the mutant. No check fails, and the result must say so."""

    def control(_order: Order) -> object:
        return ({**row, "ran": True} for row in run_order(Order(protocol="raft", runs={"": range(2)})))

    monkeypatch.setattr("sim.selfcheck.mutants.runner.run_order", control)
    finding = pursue(Finding(mutant=MUTANTS["votes-twice"]), [by_seeds], Terms(seeds=2))
    assert not finding.caught
    assert finding.seeds == 2
    assert "NOT CAUGHT" in line(finding)


def test_after_an_interruption_no_other_mutant_begins(monkeypatch: pytest.MonkeyPatch) -> None:
    begun: list[str] = []
    ending = threading.Event()

    class Pool(ThreadPoolExecutor):
        def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
            super().shutdown(wait=False, cancel_futures=cancel_futures)
            ending.set()
            super().shutdown()

    def run(finding: Finding, _terms: Terms) -> None:
        begun.append(finding.mutant.name)
        ending.wait()

    def interrupted(_work: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("sim.engine.pool.ThreadPoolExecutor", Pool)
    monkeypatch.setitem(mutants_runner.WAYS, "core", (run,))
    monkeypatch.setattr(mutants_runner, "as_completed", interrupted)
    table = mutants_runner.campaign(["votes-twice", "votes-for-any-log", "late-vote-counted"], "raft", Terms(), jobs=1)
    assert (len(table.unfinished), table.green) == (3 - len(begun), False)
    assert len(begun) <= 1


def test_an_unknown_mutant_gives_the_error_of_the_worker() -> None:
    with pytest.raises(MutantError, match="no mutant 'nobody'"):
        list(seeds("raft", ["nobody"], "", 0, 1))


def test_the_command_prints_one_object_and_its_exit_code_tells_whether_all_were_caught() -> None:
    runner = CliRunner()
    done = runner.invoke(mutants, ["--only", "vote-does-not-wait", "--seeds", "2", "--jobs", "1", "--json"])
    assert done.exit_code == 0, done.output
    found = json.loads(done.stdout)
    (row,) = found["mutants"]
    assert {"name", "caught", "by", "seeds", "per_1000", "interval", "replay"} <= set(row)
    assert (row["name"], row["caught"], row["by"], row["seeds"]) == ("vote-does-not-wait", True, "raft log", 1)
    assert row["interval"][0] < row["per_1000"] <= row["interval"][1]
    assert found["control"] == [{"focus": "", "seeds": 2, "red": []}]


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["--only", "votes-twicely"], "did you mean 'votes-twice'"),
        (["--show", "nothing"], "no mutant 'nothing'"),
        (["--only", "votes-twicely", "--json"], '"exit_code": 2'),
    ],
)
def test_bad_input_has_its_own_exit_code(words: list[str], said: str) -> None:
    done = CliRunner().invoke(mutants, words)
    assert done.exit_code == 2
    assert said in done.output


def test_the_options_list_and_show_run_nothing() -> None:
    runner = CliRunner()
    assert "quorum-scan-unsorted" in runner.invoke(mutants, ["--list"]).output
    shown = runner.invoke(mutants, ["--show", "votes-twice"]).output
    assert "--- a/consensus/raft/election.py" in shown
    assert "--- a/consensus/raft/persistent.py" in shown


def test_a_replay_of_a_seed_from_the_mutation_table_uses_the_same_plan() -> None:
    (mutant,) = pick(["votes-twice"])
    from sim.selfcheck.mutants.catalogue import focus_of

    focus = focus_of(mutant.protocol, mutant.focus)
    assert plans.loads(plan_text(mutant.protocol, focus, 7)) == plan_of(focus, 7)


def test_a_replay_with_a_mutant_runs_the_script_in_a_new_process(monkeypatch: pytest.MonkeyPatch) -> None:
    ran: list[list[str]] = []

    def run(command: list[str], **_: object) -> subprocess.CompletedProcess[bytes]:
        ran.append(command)
        return subprocess.CompletedProcess(command, 1)

    monkeypatch.setattr(subprocess, "run", run)
    code = rerun(("votes-twice",), "7", ["scripts/partition.py", "replay", "7", "--mutant", "votes-twice", "--json"], replay_)
    assert code == 1
    (command,) = ran
    assert command[1:4] == ["-m", "sim.selfcheck.mutants.import_hook", "votes-twice"]
    assert command[4] == str(ROOT / "scripts" / "partition.py")
    assert command[5] == "replay"
    assert command[6].endswith("seed-7.json")
    assert command[7:] == ["--json", "--on-crash", "go-on"]


def test_only_the_seed_is_replaced_by_a_plan_and_not_an_option_with_the_same_value(monkeypatch: pytest.MonkeyPatch) -> None:
    ran: list[list[str]] = []

    def run(command: list[str], **_: object) -> subprocess.CompletedProcess[bytes]:
        ran.append(command)
        return subprocess.CompletedProcess(command, 0)

    monkeypatch.setattr(subprocess, "run", run)
    rerun(("votes-twice",), "60", ["partition.py", "shrink", "--budget", "60", "60", "--mutant", "votes-twice"], shrink)
    assert ran[0][5:8] == ["shrink", "--budget", "60"]
    assert ran[0][8].endswith("seed-60.json")


@pytest.mark.parametrize("name", ["votes-twice", "votes-where-it-has-given-up"])
def test_a_plan_file_runs_with_any_mutant_and_only_with_the_given_options(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    ran: list[list[str]] = []

    def run(command: list[str], **_: object) -> subprocess.CompletedProcess[bytes]:
        ran.append(command)
        return subprocess.CompletedProcess(command, 1)

    words = ["plan.json", "--mutant", name]
    monkeypatch.setattr(subprocess, "run", run)
    monkeypatch.setattr(sys, "argv", ["scripts/partition.py", "replay", *words])
    assert CliRunner().invoke(replay_, words).exit_code == 1
    assert ran[0][5:] == ["replay", "plan.json"]


def test_the_command_that_replays_a_seed_of_a_mutant_has_all_options_of_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replay, "options_of_mutants", lambda: ["--mutant", "votes-twice"])
    request = Request(plugins=("mine",), project_client=True)
    line = replay.plan_line(request, Path(f"{SEEDS_FOLDER}x/seed-7.json"))
    assert line.endswith("replay 7 --plugin mine --project-client --on-crash stop --mutant votes-twice")


@pytest.mark.slow
def test_the_commands_that_replay_and_shrink_print_for_a_mutant_fail_again(tmp_path: Path) -> None:
    """Without `--mutant`, the printed command would run the intact code, which passes."""

    def partition(*words: str) -> tuple[int, list[str]]:
        command = [sys.executable, "scripts/partition.py", *words]
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
        lines = [line for line in done.stdout.splitlines() if " scripts/partition.py " in line]
        return done.returncode, shlex.split(lines[-1].partition(" scripts/partition.py ")[2])

    as_mutant = ["--mutant", "vote-does-not-wait"]
    assert partition("replay", "0", *as_mutant) == (1, ["replay", "0", "--on-crash", "go-on", *as_mutant])
    code, shrunk = partition("shrink", "0", "--budget", "0", "--out", str(tmp_path), *as_mutant)
    assert code == 0
    assert shrunk[:2] == ["replay", str(tmp_path / "plan.json")]
    assert partition(*shrunk) == (1, shrunk)


@pytest.mark.slow
def test_a_campaign_whose_partitions_drop_nothing_is_void() -> None:
    command = [sys.executable, "-m", "sim.selfcheck.mutants.import_hook", "partitions-drop-nothing"]
    command += ["scripts/partition.py", "explore", "--seeds", "30", "--machine", "kv", "--jobs", "1", "--json"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    found = json.loads(done.stdout)
    assert done.returncode == found["exit_code"] == 4
    (reason,) = found["void"]
    assert reason.startswith("fault 'partition' never had an effect, though ")


def test_a_failure_found_by_twins_is_replayed_with_the_command_twins_and_cannot_be_shrunk(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    ran: list[list[str]] = []

    def run(command: list[str], **_: object) -> subprocess.CompletedProcess[bytes]:
        ran.append(command)
        return subprocess.CompletedProcess(command, 1)

    monkeypatch.setattr(subprocess, "run", run)
    name = "votes-where-it-has-given-up"
    rerun((name,), "7", ["scripts/partition.py", "replay", "7", "--mutant", name], replay_)
    (command,) = ran
    assert command[3] == name
    assert command[5] == "twins"
    assert command[-2] == "--scenario"
    with pytest.raises(MutantError, match="is tested by twins, which has no plans"):
        rerun((name,), "7", ["scripts/partition.py", "shrink", "7", "--mutant", name], shrink)


def test_a_blinded_instrument_is_noticed() -> None:
    finding = run_harness_mutant(load("bft")["blind-to-promises-in-lockstep"], Terms(seeds=12))
    assert finding.caught
    assert finding.message.endswith("with the mutant on 0")


@pytest.mark.parametrize(("outcome", "caught"), [("ok", True), ("error", False), ("hangs", False)])
def test_a_mutant_that_only_breaks_the_harness_is_not_caught(monkeypatch: pytest.MonkeyPatch, outcome: str, caught: bool) -> None:
    def run(_protocol: str, names: list[str], _focus: str, first: int, count: int, **_: object) -> Iterator[dict[str, Any]]:
        for seed in range(first, first + count):
            intact = {"seed": seed, "outcome": "ok", "oracle": "", "details": {"partition: dropped": 1}, "ran": True}
            yield {**intact, "outcome": outcome, "details": {}} if names else intact

    monkeypatch.setattr(mutants_runner, "seeds", run)
    finding = run_harness_mutant(load("raft")["partitions-drop-nothing"], Terms(seeds=12))
    assert (finding.verdict, finding.found) == ("caught" if caught else "not tested", caught)
    assert (f"(not counted: 10 {outcome})" in line(finding)) is not caught


def test_the_table_for_the_docs_has_a_line_for_every_mutant() -> None:
    from sim.selfcheck.mutants.findings import Table

    findings = [Finding(mutant=mutant, judged=True) for mutant in MUTANTS.values()]
    lines = markdown(Table(Terms(), findings, [], 1.0))
    for name in MUTANTS:
        assert sum(row.startswith(f"| `{name}` |") for row in lines) == 1
    assert any("NOT CAUGHT" in row for row in lines)
    told: Callable[[Finding], str] = line
    assert all(told(finding) for finding in findings)


def test_the_unit_tests_of_the_changed_package_run_first(monkeypatch: pytest.MonkeyPatch) -> None:
    def only_in_time_alone(_name: str, _seconds: float, tests: Any = ()) -> str | None:
        return "a test" if tests == ["tests/consensus/raft"] else None

    monkeypatch.setattr(mutants_runner, "failing_test", only_in_time_alone)
    (mutant,) = pick(["borrows-over-confirmed-entries"])
    assert pursue(Finding(mutant=mutant), [by_unit_tests], Terms()).test == "a test"


@pytest.mark.slow
def test_a_scope_also_catches_a_mutant_of_liveness(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mutants_runner, "SCOPE_S", 3.0)
    (mutant,) = pick(["new-member-asks-for-nothing"])
    assert pursue(Finding(mutant=mutant), [by_scopes], Terms()).scope == "witness-and-new-member"


def test_if_a_signal_ends_the_worker_the_error_names_it(tmp_path: Path) -> None:
    # A mutant of the ranking model can end the process like this, without a word on standard error.
    own = tmp_path / "own.toml"
    own.write_text(
        "[[mutant]]\nname = 'dies'\nremoves = 'nothing'\nfile = 'node/kv/machine.py'\nold = 'class KvMachine'\n"
        'new = "import signal; signal.raise_signal(signal.SIGKILL)\\nclass KvMachine"\n'
    )

    with pytest.raises(MutantError, match="signal 9"):
        list(seeds("raft", [str(own)], "", 0, 1))


def test_the_time_limit_of_a_seed_does_not_interrupt_the_import_of_the_simulator(tmp_path: Path) -> None:
    # The import takes twice as long as a seed may, and then shows by an exception that it has come so far.
    slow_import = (
        "import time\nend = time.process_time() + 0.2\nwhile time.process_time() < end: pass\nraise LookupError\nclass KvMachine"
    )
    own = tmp_path / "own.toml"
    own.write_text(
        "[[mutant]]\nname = 'slow'\nremoves = 'nothing'\nfile = 'node/kv/machine.py'\nold = 'class KvMachine'\n"
        f"new = {json.dumps(slow_import)}\n"
    )

    (row,) = run_order(Order(protocol="raft", mutants=[str(own)], runs={"": [0]}, timeout_s=0.1))

    assert row["outcome"] == "error"
    assert row["oracle"] == "LookupError"
