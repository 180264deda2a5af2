"""The crash test gives the known right answers for real stores, and for the ways to replace a file, on each file system."""

import shlex
import sys
from pathlib import Path

import pytest

from sim.crash import CrashResult, run_crash_test
from sim.crash.choose.priority import OVERTAKEN
from sim.crash.recording import recorded_run
from sim.examples import crash as examples
from tests.support.real_disk import require_real_disk

pytestmark = pytest.mark.slow
FILE_SYSTEMS = ["ext4", "xfs", "btrfs"]


@pytest.fixture(autouse=True)
def real_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    require_real_disk(*FILE_SYSTEMS)
    monkeypatch.chdir(tmp_path)


def cut_store(name: str, **options) -> CrashResult:
    program = shlex.join([sys.executable, str(Path(__file__).with_name("stores_under_test.py")), name])
    return run_crash_test(run=f"{program} run", check=f"{program} check", jobs=2, **options)


def cut_replacement(steps: str, **options) -> CrashResult:
    run = f"mkdir d; echo 0 > d/now; sync -f .; echo 0; for n in $(seq 15); do echo $n > d/new; {steps}; echo $n; done"
    return run_crash_test(run=run, check='test "$(cat d/now)" -ge "$(tail -1)"', cuts=12, jobs=2, **options)


@pytest.mark.parametrize("name", ["sqlite-off", "lmdb-nosync"])
def test_a_store_without_syncs_is_found_corrupt(name: str):
    assert any(failure.write_back for failure in cut_store(name, cuts=40).failures)


def test_a_log_that_is_synced_after_the_data_was_written_is_found():
    failures = cut_store("log-late", cuts=80).failures
    assert OVERTAKEN in {failure.aim for failure in failures if failure.write_back}


@pytest.mark.parametrize("file_system", FILE_SYSTEMS)
@pytest.mark.parametrize("name", ["sqlite-wal-full", "lmdb", "log-first"])
def test_a_safe_store_raises_no_alarm(name: str, file_system: str):
    result = cut_store(name, cuts=16, seconds=1, file_system=file_system)
    assert result, str(result)


@pytest.mark.parametrize("file_system", FILE_SYSTEMS)
def test_a_correct_replacement_raises_no_alarm(file_system: str):
    result = cut_replacement("sync d/new; mv d/new d/now; sync d", file_system=file_system)
    assert result, str(result)


@pytest.mark.parametrize("options", [{"file_system": "xfs"}, {"mount_options": "noatime,noauto_da_alloc"}])
def test_a_replacement_without_a_sync_of_the_file_is_found_where_ext4_does_not_help(options: dict[str, str]):
    assert cut_replacement("mv d/new d/now; sync d", write_back=False, **options).failures


def test_only_btrfs_shows_that_the_wrong_folder_was_synced():
    steps = "sync d/new; mv d/new d/now; sync ."
    assert cut_replacement(steps, file_system="btrfs").failures
    hidden = cut_replacement(steps)
    assert hidden, str(hidden)
    assert "--file-system btrfs" in hidden.notes[-1]


@pytest.mark.parametrize("file_system", FILE_SYSTEMS)
def test_the_report_names_the_file_of_a_write_and_the_recording_keeps_its_file_system(file_system: str):
    run = "head -c 40960 /dev/urandom > big; sync -f .; echo 0; echo 1 > small; echo 1"
    check = "test -s big && { ! grep -q 1 || test -s small; }"
    result = run_crash_test(run=run, check=check, cuts=3, write_back=False, file_system=file_system)
    first = result.failures[0]
    again = run_crash_test(run=run, check=check, recording=result.folder, cut=first.cut)
    assert (again.file_system, again.failures[0].surroundings) == (file_system, first.surroundings)
    recorded, log = recorded_run.load(result.folder)
    (big,) = [extent for extent in recorded.extents if extent.name == "big"]
    assert any(entry.offset == big.offset and entry.end - entry.start >= 40960 for entry in log.entries)


def test_valkey_does_not_start_on_a_log_that_ends_in_zeros_and_does_when_they_are_cut_off():
    result = run_crash_test("valkey", cuts=24, seconds=2)
    assert "appendonly.aof.1.incr.aof ends in zeros" in result.causes[0].text
    repaired = run_crash_test("sim.examples.crash.valkey_zeros:Trimmed", recording=result.folder, cuts=24)
    assert repaired, str(repaired)


@pytest.mark.parametrize(
    ("script", "cause"),
    [("tantivy_commit", "meta.json was replaced before"), ("zodb_pack", "Data.fs.pack was renamed to Data.fs before its data")],
)
def test_a_finding_has_its_cause_and_its_repair_passes(script: str, cause: str):
    program = shlex.join([sys.executable, str(Path(examples.__file__).with_name(f"{script}.py"))])
    commands = {"setup": f"{program} setup", "check": f"{program} check", "cuts": 24, "jobs": 2}
    assert any(one.text.startswith(cause) for one in run_crash_test(run=f"{program} run", **commands).causes)
    repaired = run_crash_test(run=f"{program} run-repaired", **commands)
    assert repaired, str(repaired)
