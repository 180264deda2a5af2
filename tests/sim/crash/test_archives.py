"""An archive shows its failure on another machine, or the report says what it lacks."""

import os
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from sim.crash import run_crash_test
from sim.crash.explain import archive
from sim.crash.ownership import Handover
from sim.foreign import sandbox
from tests.sim.crash.test_crash_test import real_disk  # noqa: F401 - a fixture

pytestmark = pytest.mark.slow
RUN = "for n in 1 2 3; do echo $n >> log; echo $n; done"
CHECK = "while read n; do grep -qax $n log || exit 10; done"
KEYS = "def keys(): return open('log').read().split()\n"
IMPORTS_SHELF = "import sys, shelf\nsys.exit(0 if set(sys.stdin.read().split()) <= set(shelf.keys()) else 10)\n"
CALLER = 4321


@pytest.fixture(autouse=True)
def open_folder(real_disk, monkeypatch):  # noqa: F811
    """pytest's own folder is closed to the programs' user, so the project would be out of sight there anyway."""
    with sandbox.scratch() as folder:
        (folder / "work").mkdir()
        monkeypatch.chdir(folder / "work")
        yield


def project(files: dict[str, str]) -> Path:
    for name, text in files.items():
        Path("project", name).parent.mkdir(parents=True, exist_ok=True)
        Path("project", name).write_text(text)
    return Path("project").absolute()


def cause_of(check: str, setup: str = "touch log", **options):
    return run_crash_test(setup=setup, run=RUN, check=check, cuts=1, write_back=False, advice_seconds=0, **options).causes[0]


def receive(packed: Path) -> tuple[int, Path]:
    """Returns the exit code of the archive's script when the project is gone, and the unpacked folder."""
    shutil.rmtree("project", ignore_errors=True)
    subprocess.run(["tar", "xzf", packed], check=True)
    folder = Path(packed.name.removesuffix(".tar.gz"))
    return subprocess.run([folder / "check.sh"], env={"PATH": os.defpath}, check=False).returncode, folder


@pytest.mark.parametrize(
    ("check", "files"),
    [
        ("PYTHON @/check.py", {"check.py": IMPORTS_SHELF, "shelf/__init__.py": "from .log import keys", "shelf/log.py": KEYS}),
        ("PYTHON @/a/check.py", {"a/check.py": IMPORTS_SHELF, "on-path/shelf.py": KEYS}),
        ("sh @/a/check.sh", {"a/check.sh": 'here=$(dirname "$0"); . "$here/../lib/all.sh"', "lib/all.sh": CHECK}),
        ("sh @/a/check.sh && sh @/b/check.sh", {"a/check.sh": "true", "b/check.sh": CHECK}),
    ],
)
def test_the_code_that_a_check_loads_is_taken_along_and_nothing_else(check, files, monkeypatch):
    top = project({**files, "private.txt": "", "shelf/private.txt": ""})
    monkeypatch.setenv("PYTHONPATH", str(top / "on-path"))

    cause = cause_of(check.replace("@", str(top)).replace("PYTHON", sys.executable))
    code, folder = receive(cause.archive)

    assert (cause.archive_doubt, code) == ("", 10)
    assert not list(folder.rglob("private.txt"))


@pytest.mark.parametrize("code", [1, 2, 127])
def test_a_check_that_needs_nothing_gets_no_warning_whatever_its_code(code):
    assert cause_of(f"while read n; do cat log || exit {code}; done", setup="true").archive_doubt == ""


@pytest.mark.parametrize("code", [1, 10])
@pytest.mark.parametrize("place", ["@", '$(dirname "$0")'])
def test_a_missing_file_is_named_although_the_script_silently_ends_with_the_right_code(place, code):
    script = f"test -f {place}/expected.txt || exit 10; {CHECK}".replace("10", str(code))
    top = project({"check.sh": script.replace("@", str(project({}))), "expected.txt": ""})

    assert str(top / "expected.txt") in cause_of(f"sh {top}/check.sh").archive_doubt


def test_a_missing_file_is_also_noticed_if_the_recording_ends_with_data_in_memory():
    top = project({"expected.txt": ""})
    # These are more files than the test writes back after a run.
    run = "for n in $(seq 30); do echo $n > $n; echo $n; done"
    check = f"(cd {top} && test -f expected.txt) || exit 10; while read n; do test -s $n || exit 10; done"

    result = run_crash_test(setup="true", run=run, check=check, cuts=1, write_back=False, advice_seconds=0)

    assert "undamaged" in result.causes[0].archive_doubt


@pytest.mark.parametrize("in_environment", [False, True])
def test_a_virtual_environment_is_missed_only_if_the_check_needs_its_packages(in_environment):
    top = project({"check.py": IMPORTS_SHELF})
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", top / "venv"], check=True)
    (packages,) = top.glob("venv/lib/*/site-packages")
    ((packages if in_environment else top) / "shelf.py").write_text(KEYS)

    doubt = cause_of(f"{top}/venv/bin/python {top}/check.py").archive_doubt

    assert "'shelf'" in doubt and str(top / "venv") in doubt if in_environment else not doubt


# In the second form no text has the name, as if a compiled program read the variable.
@pytest.mark.parametrize("reads", ["echo $SHELF_KEY | grep .", "printenv $(echo shelf_key | tr a-z A-Z)"])
def test_a_needed_variable_is_named_but_no_value_is_packed(reads, monkeypatch):
    monkeypatch.setenv("SHELF_KEY", "opensesame")
    monkeypatch.setenv("UNRELATED", "othersesame")
    monkeypatch.setenv("SHELF_OTHER", "1")

    cause = cause_of(f"{reads} || exit 10; {CHECK}")
    content = subprocess.check_output(["tar", "xzOf", cause.archive], text=True)

    assert "variable SHELF_KEY" in cause.archive_doubt
    assert [word for word in ("SHELF_KEY", "SHELF_OTHER", "UNRELATED", "sesame") if word in content] == ["SHELF_KEY"]


def test_a_class_in_a_package_may_extend_a_shipped_system(monkeypatch):
    source = (
        "from sim.systems.sqlite import SqliteNoSync\nfrom . import sizes\nclass Mine(SqliteNoSync): max_value_bytes = sizes.MAX"
    )
    monkeypatch.syspath_prepend(project({"my_db/__init__.py": "", "my_db/sizes.py": "MAX = 0", "my_db/adapter.py": source}))

    (cause,) = run_crash_test("my_db.adapter:Mine", cuts=1, seconds=0.3, advice_seconds=0).causes

    assert (cause.archive_doubt, receive(cause.archive)[0]) == ("", 10)


def test_the_readme_has_the_commands_the_calls_and_later_advice():
    packed = cause_of(CHECK).archive

    archive.add_advice(packed, ["Sync the log."])
    text = (receive(packed)[1] / "README.txt").read_text()

    places = [text.index(part) for part in ("Cause:", "Sync the log.", "touch log", RUN, "> write to log", "POWER CUT")]
    assert places == sorted(places)


def test_holes_and_reserved_space_take_no_room():
    name = "ü" * 80  # too long for a plain header
    setup = f"touch log; truncate -s 50G {name}; echo middle >> {name}; truncate -s 100G {name}; ln {name} ÿ"
    cause = cause_of(CHECK, f"{setup}; echo start > reserved; fallocate -l 400M reserved")

    archive.add_advice(cause.archive, ["Sync the log."])
    code, folder = receive(cause.archive)

    assert (cause.archive_doubt, code) == ("", 10)
    assert cause.archive.stat().st_size < 10_000
    assert (folder / "data" / name).samefile(folder / "data" / "ÿ")
    with tarfile.open(cause.archive) as packed, open(folder / "data" / name, "rb") as unpacked:
        for file in (unpacked, packed.extractfile(f"{folder}/data/{name}")):
            file.seek(50 << 30)
            assert (file.read(8), file.seek(0, os.SEEK_END)) == (b"middle\n\0", 100 << 30)


def test_a_huge_sparse_file_may_lose_writes_at_both_of_its_ends():
    run = f"for at in 0 {(100 << 30) - 1}; do printf x | dd of=table bs=1 seek=$at conv=notrunc; done; echo done"
    check = "! grep -q done || head -c1 table | grep -q x"

    result = run_crash_test(setup="truncate -s 100G table", run=run, check=check, cuts=1, write_back=False, advice_seconds=0)

    assert result.causes[0].archive.stat().st_size < 10_000


@pytest.fixture
def sudo(monkeypatch):
    monkeypatch.setenv("SUDO_UID", str(CALLER))
    monkeypatch.setenv("SUDO_GID", str(CALLER))


def owners() -> dict[str, int]:
    return {str(path): path.lstat().st_uid for path in Path().rglob("*")}


@pytest.mark.parametrize("out", [None, "deep/down"])
def test_under_sudo_all_results_belong_to_the_caller(sudo, out):
    cause_of(CHECK, out=out)

    assert set(owners().values()) == {CALLER}
    assert Path().stat().st_uid == 0


def test_the_results_of_an_interrupted_test_belong_to_the_caller(sudo):
    def interrupt(message):
        if "power cuts" in message:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        cause_of(CHECK, progress=interrupt)

    assert set(owners().values()) == {CALLER}


def test_what_was_there_before_or_lies_behind_a_link_keeps_its_owner(sudo):
    top = project({"write-back/old": "", "other/file": ""})
    Path("out").mkdir()
    handover = Handover("out", recording=top)
    (top / "write-back/new").touch()
    Path("out/link").symlink_to(top / "other")
    Path("out/hard").hardlink_to(top / "other/file")

    handover.finish(Path("out"))

    assert {name for name, owner in owners().items() if owner} == {"out/link", "project/write-back/new"}
