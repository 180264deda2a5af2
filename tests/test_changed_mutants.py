"""Tests which mutants the part `hunt` of `.ci/run` takes after a change."""

import runpy

import pytest

from sim.installation import ROOT
from sim.selfcheck.mutants.catalogue import load

mutants_of = runpy.run_path(str(ROOT / ".ci/changed_mutants.py"))["mutants_of"]
TABLE = "sim/selfcheck/mutants/tables/raft/9-standstill.toml"


def test_a_changed_source_file_selects_its_mutants_and_no_others():
    chosen = mutants_of(["consensus/raft/extensions/leadership_transfer.py", "README.md"], "raft")

    assert "handover-without-survey" in chosen
    mutants = load("raft")
    assert all("consensus/raft/extensions/leadership_transfer.py" in mutants[name].files for name in chosen)


def test_a_changed_table_selects_the_mutants_that_it_defines():
    chosen = mutants_of([TABLE], "raft")

    assert "handover-without-survey" in chosen
    assert "votes-twice" not in chosen


@pytest.mark.parametrize("file", ["README.md", "consensus/raft/extensions/leadership_transfer.py", TABLE])
def test_other_files_select_no_mutant_of_the_bft_log(file):
    assert mutants_of([file], "bft") == []


@pytest.mark.parametrize("file", ["node/io/disk/file_disk.py", "tests/tools/probes/mutants/4-disks.toml"])
def test_the_mutants_of_the_probes_are_selected_in_the_same_way(file):
    chosen = mutants_of([file], "probes")

    assert "full-disk-is-a-broken-disk" in chosen
    assert "web-pages-may-write" not in chosen
