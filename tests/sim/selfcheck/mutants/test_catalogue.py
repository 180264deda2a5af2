"""Tests of the mutants (copies of the source with one safeguard removed): they apply to the current source, and change nothing
outside their process. A *focus* restricts which runs are drawn for a mutant."""

import ast
import json
import sys
from functools import cache
from pathlib import Path

import pytest
from click.testing import CliRunner

from sim.explore.coverage import places
from sim.explore.statistics import until_first, wilson
from sim.selfcheck.mutants.catalogue import (
    CATALOGUE,
    CORE,
    EXPLORE,
    HARNESS,
    PROTOCOLS,
    ROOT,
    Mutant,
    MutantError,
    focuses,
    instrument_of,
    load,
    mutate,
    pick,
    show,
)
from sim.selfcheck.mutants.import_hook import Finder, activate
from sim.selfcheck.mutants.worker import is_caught, lockstep_words, plan_of, run_lockstep

TABLES = {protocol: load(protocol) for protocol in PROTOCOLS}
MUTANTS = {name: mutant for table in TABLES.values() for name, mutant in table.items()}
FOCUSES = [(protocol, name) for protocol in PROTOCOLS for name in focuses(protocol)]
STOCK = ("sim/virtual/stock/bft.py", "sim/virtual/stock/byzantine.py")
"""These files have two safeguards of the protocol: how many equal replies clients need, and how nonces are drawn."""


@cache
def original_code(file: str) -> str:
    return ast.dump(ast.parse((ROOT / file).read_text()))


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.parametrize("name", list(MUTANTS))
def test_a_mutant_applies_to_the_current_source_and_compiles(name: str) -> None:
    mutant = MUTANTS[name]
    for file, text in mutate([mutant]).items():
        assert ast.dump(ast.parse(text)) != original_code(file), "the mutant changes only comments or layout"


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_there_are_enough_mutants_and_each_changes_only_files_of_its_family(protocol: str) -> None:
    table = TABLES[protocol].values()
    core = [mutant for mutant in table if mutant.family == CORE]
    harness = [mutant for mutant in table if mutant.family == HARNESS]
    assert len(core) >= 25
    assert len(harness) >= 3
    assert all(mutant.protocol == protocol for mutant in table)
    files = [file for mutant in core for file in mutant.files if file not in STOCK]
    assert all(file.startswith(("consensus/", "node/")) for file in files)
    assert all(file.startswith("sim/") for mutant in harness for file in mutant.files)


def test_no_two_tables_have_a_mutant_of_the_same_name() -> None:
    assert len(MUTANTS) == sum(map(len, TABLES.values()))
    assert pick(["votes-twice", "votes-twice-in-a-round"]) == [
        TABLES["raft"]["votes-twice"],
        TABLES["bft"]["votes-twice-in-a-round"],
    ]
    with pytest.raises(MutantError, match="no mutant 'votes-twice'"):
        pick(["votes-twice"], "bft")


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_no_two_mutants_of_a_table_are_the_same_change(protocol: str) -> None:
    changes = [mutant.edits for mutant in TABLES[protocol].values() if mutant.check != "by"]
    assert len(set(changes)) == len(changes)


@pytest.mark.medium
def test_a_mutants_mark_exists() -> None:
    known = places()
    assert [mutant.mark for mutant in MUTANTS.values() if mutant.mark and mutant.mark not in known] == []


@pytest.mark.medium
@pytest.mark.parametrize(("protocol", "name"), FOCUSES)
def test_a_focus_gives_a_plan_whose_faults_lie_within_it(protocol: str, name: str) -> None:
    focus = focuses(protocol)[name]
    if instrument_of(focus) != EXPLORE:
        return
    for seed in range(5):
        plan = plan_of(focus, seed, protocol)
        assert plan.protocol == protocol
        assert all(fault.until <= plan.duration for fault in plan.schedule)
        assert plan == plan_of(focus, seed, protocol)


def test_a_focus_never_has_more_faulty_nodes_than_its_committee_tolerates() -> None:
    for name, focus in focuses("bft").items():
        liars = {fault["params"]["node"] for fault in focus.get("faults", ()) if fault["kind"] == "byzantine"}
        lost = {fault["params"]["node"] for fault in focus.get("faults", ()) if fault["kind"] == "gone"}
        assert len(liars | lost) <= 1, name


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_no_focus_is_without_a_mutant(protocol: str) -> None:
    assert set(focuses(protocol)) == {mutant.focus for mutant in TABLES[protocol].values() if mutant.focus}


@pytest.mark.parametrize("name", ["twins", "twins-plain", "byzzfuzz"])
def test_a_seed_of_twins_or_byzzfuzz_gives_the_same_run_with_their_own_commands(name: str) -> None:
    from sim.cli.partition.lockstep import byzzfuzz, twins

    focus = focuses("bft")[name]
    command, *words = lockstep_words(focus, 3)
    run = {"twins": twins, "byzzfuzz": byzzfuzz}[command]
    played = json.loads(CliRunner().invoke(run, [*words, "--json"]).stdout)
    row = run_lockstep(focus, 3)
    details = row["details"]
    assert (row["outcome"], row["oracle"]) == ("ok", "")
    assert played["exit_code"] == 0
    assert (played["cut"], played["early"]) == (details["links: cut"], details["run: committed before the links were healed"])


def test_a_shape_that_an_instrument_does_not_know_is_refused() -> None:
    with pytest.raises(MutantError, match=r"shape of twins: .*'noddes'"):
        run_lockstep({"instrument": "twins", "shape": {"noddes": 4}}, 0)


def test_an_unknown_instrument_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "bft").mkdir()
    (tmp_path / "bft" / "focus.toml").write_text("[x]\ninstrument = 'dice'\n")
    monkeypatch.setattr("sim.selfcheck.mutants.catalogue.CATALOGUE", tmp_path)
    with pytest.raises(MutantError, match="no instrument 'dice'; there are explore, twins, byzzfuzz"):
        load("bft")


def test_a_mutant_is_shown_as_a_unified_diff() -> None:
    text = show(MUTANTS["quorum-scan-unsorted"])
    assert text.startswith("--- a/consensus/quorum.py\n+++ b/consensus/quorum.py\n@@")
    assert "-    return sorted(values)" in text
    assert "+    return list(values)" in text


def test_an_unknown_mutant_is_refused_with_the_nearest_name() -> None:
    with pytest.raises(MutantError, match="did you mean 'votes-twice'"):
        pick(["vote-twice"])
    with pytest.raises(MutantError, match="there are some of raft, bft"):
        load("paxos")


def test_a_mutant_whose_old_text_is_not_in_the_source_is_refused() -> None:
    known = MUTANTS["votes-twice"]
    edit = type(known.edits[0])(known.edits[0].file, "this stands nowhere", "")
    with pytest.raises(MutantError, match="occurs 0 times"):
        mutate([Mutant(name="x", family=CORE, protocol="raft", removes="a", bug="b", edits=(edit,))])


@pytest.mark.parametrize(
    ("file", "old", "named"),
    [
        pytest.param("consensus/raft/persistent.py", "if size > self.room:", "extensions/disk_space.py", id="moved"),
        pytest.param(
            "consensus/raft/extensions/leadership_transfer.py",
            "now < self._asked_at + self._timeouts.ballot",
            "_timeouts.vote",
            id="edited",
        ),
        pytest.param("consensus/raft/leader.py", "self._", "Add some of the code around it", id="ambiguous"),
    ],
)
def test_a_users_mutant_that_no_longer_fits_is_told_what_to_change(file: str, old: str, named: str, tmp_path: Path) -> None:
    own = tmp_path / "mine.toml"
    own.write_text(f"[[mutant]]\nname = 'a'\nremoves = 'b'\nfile = '{file}'\nold = '{old}'\nnew = 'False'\n")

    with pytest.raises(MutantError, match=named):
        mutate(pick([str(own)]))


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("[[mutant]]\nname = 'a'\n", "removes is missing"),
        ("[[mutant]]\nname = 'a'\nremoves = 'b'\nbug = 'c'\n", "an edit needs file, old and new"),
        ("[[mutant]]\nname = 'a'\nnmae = 'b'\n", "unknown key 'nmae'"),
        ("[[mutants]]\n", "expected tables"),
        ("[[mutant]\n", "1-x.toml"),
    ],
)
def test_an_invalid_catalogue_is_refused(text: str, words: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "raft").mkdir()
    (tmp_path / "raft" / "focus.toml").write_text("")
    (tmp_path / "raft" / "1-x.toml").write_text(text)
    monkeypatch.setattr("sim.selfcheck.mutants.catalogue.CATALOGUE", tmp_path)
    with pytest.raises(MutantError, match=words):
        load()
    assert CATALOGUE.is_dir()


def test_a_mutant_of_the_user_need_not_name_a_bug(tmp_path: Path) -> None:
    (tmp_path / "own.toml").write_text("[[mutant]]\nname = 'a'\nremoves = 'b'\nfile = 'c'\nold = 'd'\n")
    assert [(mutant.removes, mutant.bug) for mutant in pick([str(tmp_path / "own.toml")])] == [("b", "")]


def test_a_process_that_has_imported_the_module_cannot_become_the_mutant() -> None:
    import consensus.quorum  # noqa: F401

    before = list(sys.meta_path)
    with pytest.raises(MutantError, match=r"consensus\.quorum was imported before"):
        activate("quorum-scan-unsorted")
    assert sys.meta_path == before


def test_the_import_hook_changes_only_the_modules_of_its_mutants() -> None:
    finder = Finder(pick(["votes-twice"]))
    assert finder.modules == ["consensus.raft.election", "consensus.raft.persistent"]
    assert finder.find_spec("consensus.quorum", None) is None
    spec = finder.find_spec("consensus.raft.election", None)
    assert spec is not None
    assert spec.origin == str(ROOT / "consensus/raft/election.py")
    assert not any(isinstance(found, Finder) for found in sys.meta_path)


def test_a_mutant_of_the_models_loops_does_not_share_the_machine_code_of_the_original(monkeypatch: pytest.MonkeyPatch) -> None:
    from node.ranking.compiling import compiler

    original = compiler._cache_name()
    file = "node/ranking/arithmetic/blend_loops.py"
    monkeypatch.delitem(sys.modules, "node.ranking.arithmetic.blend_loops", raising=False)
    monkeypatch.setattr(sys, "meta_path", [Finder([], {file: (ROOT / file).read_text() + "\n"}), *sys.meta_path])
    assert compiler._cache_name() != original


def test_without_names_no_import_hook_is_installed() -> None:
    assert activate() is None


@pytest.mark.parametrize(
    ("outcome", "crash", "purpose", "caught"),
    [
        ("violation", "", "safety", True),
        ("violation", "n1: ValueError", "safety", True),
        ("liveness", "", "safety", False),
        ("liveness", "", "liveness", True),
        ("liveness", "n1: ValueError", "liveness", False),
        ("crash", "n1: SafetyViolation", "safety", False),
        ("error", "", "liveness", False),
        ("ok", "", "safety", False),
    ],
)
def test_only_a_failed_check_counts_as_caught_and_an_exception_in_a_node_does_not(
    outcome: str, crash: str, purpose: str, caught: bool
) -> None:
    assert is_caught({"outcome": outcome, "crash": crash}, purpose) is caught


@pytest.mark.parametrize(
    ("hits", "trials", "low", "high"),
    [  # Newcombe, Statistics in Medicine 17 (1998), table I, method 3
        (81, 263, 0.2553, 0.3662),
        (15, 148, 0.0624, 0.1605),
        (0, 20, 0.0000, 0.1611),
        (1, 29, 0.0061, 0.1718),
    ],
)
def test_the_wilson_interval_is_the_published_one(hits: int, trials: int, low: float, high: float) -> None:
    found = wilson(hits, trials)
    assert found == pytest.approx((low, high), abs=5e-5)
    mirrored = wilson(trials - hits, trials)
    assert mirrored == pytest.approx((1 - high, 1 - low), abs=5e-5)


def test_the_first_hit_takes_as_many_trials_as_the_share_of_hits_says() -> None:
    low, high = wilson(4, 20)
    assert until_first(4, 20) == (5.0, 1 / high, 1 / low)
    mean, least, most = until_first(0, 20)
    assert (mean, most) == (None, None)
    assert 5 < least < 7  # no hit in 20 trials: one in six is still possible


def test_the_wilson_interval_of_zero_trials_is_zero_to_one() -> None:
    assert wilson(0, 0) == (0.0, 1.0)
    with pytest.raises(ValueError, match="3 hits in 2 trials"):
        wilson(3, 2)


def test_the_example_of_a_mutant_fits_the_source() -> None:
    assert "consensus/raft/election.py" in mutate(pick([str(ROOT / "docs/examples/elections/equal_timeouts.toml")]))
