"""Tests whole drills of other systems, with short scenarios."""

import json
import shutil
from pathlib import Path

import pytest
from drilled_systems import Forgetful, Memory, NeverStarts, StartsOnce, Unwritable

from node.admin.errors import ClusterError
from sim.bench.system_table import Row, fill
from sim.check.verdict import FAILED, VOID, exit_code
from sim.drill.run import DrillResult, run_drill
from sim.foreign.isolation import in_isolation
from sim.report.difference import compare
from sim.report.run_tables import export
from sim.systems.system import System

pytestmark = pytest.mark.slow

CUT = '[workload]\nmachine = "kv"\n[[cuts]]\nat_s = 1\ndark_s = 0.1\ndomain = "all"\n[require]\nmin_cuts = 1\n'
ISOLATED = '[[faults]]\nat_s = 0.5\nfor_s = 3\nkind = "partition"\nshape = "follower"\nprogress = false\n'


def drill(folder: Path, system: str | type[System], text: str = CUT, kill_only: bool = False) -> DrillResult:
    folder.mkdir(exist_ok=True)
    (folder / "short.toml").write_text(text)
    return run_drill(folder / "short.toml", system=system, kill_only=kill_only, out=folder / "run")


def test_one_lost_write_is_found_and_the_tools_for_runs_read_the_folder(tmp_path: Path) -> None:
    good, bad = drill(tmp_path / "good", Memory, kill_only=True), drill(tmp_path / "bad", Forgetful, kill_only=True)
    assert good.passed, good.summary
    assert "No unsynced data was dropped" in good.summary
    assert {"write_outages", "loss_of_unsynced_data"} <= good.not_made.keys() - good.checks.keys()
    assert [check.name for check in bad.failed] == ["writes_kept"]
    assert bad.verdict["acked_updates_lost"] == 1
    assert "key-n1-2" in bad.report.read_text()
    assert [(row.name, row.values) for row in compare([good.folder, bad.folder]).checks] == [("writes_kept", ("holds", "FAILED"))]
    assert export(bad.folder, tmp_path / "tables", ["csv"])["cuts"] == 1
    row = Row(system="it", nodes=2, promises_durability=True)
    fill(row, {"durability": bad.verdict})
    assert (row.lost, row.broke_promise, row.problems) == (1, True, [])


def test_a_run_without_an_acknowledged_write_is_void(tmp_path: Path) -> None:
    result = drill(tmp_path, Unwritable)
    assert exit_code(result.verdict) == VOID
    assert "acknowledged no write (OSError: read-only)" in result.summary


def test_a_system_that_does_not_come_back_fails_with_its_log(tmp_path: Path) -> None:
    result = drill(tmp_path, StartsOnce)
    assert exit_code(result.verdict) == FAILED
    assert "the log is corrupt" in result.checks["all_recovered"].detail
    assert "writes_kept" in result.not_made


def test_a_system_that_never_starts_cannot_be_drilled(tmp_path: Path) -> None:
    with pytest.raises(ClusterError, match=r"does not start: n. ended with code 2.*no such flag"):
        drill(tmp_path, NeverStarts)


def test_a_power_cut_loses_what_sqlite_has_not_synced_and_a_kill_does_not(tmp_path: Path) -> None:
    if reason := in_isolation(lambda machine: machine.no_disks):
        pytest.skip(reason)
    cut = drill(tmp_path / "cut", "sqlite-no-sync")
    assert cut.verdict["acked_updates_lost"] > 0
    assert "O_DIRECT" in cut.not_made["loss_of_unflushed_writes"]
    killed = drill(tmp_path / "killed", "sqlite-no-sync", kill_only=True)
    assert killed.passed, killed.summary
    samples = map(json.loads, (killed.folder / "stalls.jsonl").read_text().splitlines())
    assert any(sample["nodes_us"] for sample in samples) is Path("/proc/self/schedstat").exists()


def test_an_isolated_etcd_answers_serializable_reads_with_old_values(tmp_path: Path) -> None:
    if reason := "etcd is not installed" if shutil.which("etcd") is None else in_isolation(lambda machine: machine.no_network):
        pytest.skip(reason)
    result = drill(tmp_path, "etcd-serializable", ISOLATED)
    assert [check.name for check in result.failed] == ["general_linearizable"]
