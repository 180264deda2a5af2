"""Files and folders are private from their first byte, and what the user has set up around them stays as it is."""

import errno
import os
from dataclasses import dataclass
from pathlib import Path

import pytest
from file_modes import mode, no_umask, open_to_others

from node.admin.tables.table_files import write_table
from node.disk import Create
from node.io import private_files
from node.io.disk.file_disk import FileDisk
from node.io.durable_file import new_files
from node.io.monitoring import files as monitoring

CALLER = 4321
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")


@dataclass
class Row:
    user: str
    item: str


@pytest.fixture(autouse=True)
def permissive(monkeypatch):
    monkeypatch.delenv("SUDO_UID", raising=False)
    with no_umask():
        yield


@pytest.fixture
def old(tmp_path: Path) -> Path:
    """A file that everybody can read and write."""
    (tmp_path / "old").write_text("a longer, earlier text")
    return tmp_path / "old"


def refuse(*_: object) -> None:
    raise PermissionError(errno.EPERM, "Operation not permitted")


def test_new_files_and_folders_need_no_change_of_mode(tmp_path, monkeypatch):
    for name in ("chmod", "fchmod", "umask"):
        monkeypatch.setattr(os, name, refuse)

    private_files.make_folder(tmp_path / "runs" / "one")
    private_files.write_text(tmp_path / "file", "alice")

    monkeypatch.undo()
    assert mode(tmp_path / "file") == 0o600
    assert mode(tmp_path / "runs" / "one") == 0o700
    assert mode(tmp_path / "runs") == 0o777  # colleagues may put their runs there, too


def test_a_folder_that_exists_keeps_its_mode(tmp_path):
    tmp_path.chmod(0o775)

    private_files.make_folder(tmp_path)

    assert mode(tmp_path) == 0o775


def test_a_file_is_no_folder(old):
    with pytest.raises(FileExistsError):
        private_files.make_folder(old)


@pytest.mark.parametrize(("how", "content"), [("w", "alice"), ("a", "a longer, earlier textalice")])
def test_an_old_file_is_private_before_it_is_written(old, how, content):
    with open(old, how, opener=private_files.opener) as file:
        before = mode(old)
        file.write("alice")

    assert before == 0o600
    assert old.read_text() == content


def test_a_file_that_must_be_new_is_not_overwritten(old):
    with pytest.raises(FileExistsError), open(old, "x", opener=private_files.opener):
        pass


@pytest.mark.parametrize("target", ["old", "missing"])
def test_a_link_stays_and_its_target_is_private(tmp_path, old, target):
    (tmp_path / "link").symlink_to(target)

    private_files.write_text(tmp_path / "link", "alice")

    assert (tmp_path / "link").is_symlink()
    assert (tmp_path / target).read_text() == "alice"
    assert mode(tmp_path / target) == 0o600


def test_a_pipe_gets_the_data_and_keeps_its_mode(tmp_path):
    os.mkfifo(tmp_path / "pipe", 0o666)

    with open(os.open(tmp_path / "pipe", os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:
        private_files.write_text(tmp_path / "pipe", "alice")
        received = reader.read()

    assert received == b"alice"
    assert mode(tmp_path / "pipe") == 0o666


def test_standard_output_can_be_the_file(capfd):
    private_files.write_text(Path("/dev/stdout"), "alice")

    assert capfd.readouterr().out == "alice"


def test_a_readable_file_of_another_user_is_refused_and_stays_whole(old, monkeypatch):
    monkeypatch.setattr(os, "fchmod", refuse)

    with pytest.raises(PermissionError, match="another user"):
        private_files.write_text(old, "alice")

    assert old.read_text() == "a longer, earlier text"


def test_a_file_system_without_modes_can_be_written(old, monkeypatch):
    # As on FAT: every file has the mode that the mount gives it.
    real_open = os.open
    monkeypatch.setattr(os, "open", lambda path, flags, _mode: real_open(path, flags, 0o777))
    monkeypatch.setattr(os, "fchmod", refuse)

    private_files.write_text(old, "alice")

    monkeypatch.undo()
    assert old.read_text() == "alice"


@needs_root
def test_under_sudo_the_caller_gets_what_is_new_and_nothing_else(tmp_path, old, monkeypatch):
    monkeypatch.setenv("SUDO_UID", str(CALLER))
    monkeypatch.setenv("SUDO_GID", str(CALLER))

    private_files.make_folder(tmp_path)
    private_files.make_folder(tmp_path / "run")
    private_files.write_text(old, "alice")
    with new_files(tmp_path / "export") as folder:
        private_files.write_text(folder / "users.csv", "alice")

    given = {path.name for path in (tmp_path, *tmp_path.rglob("*")) if path.stat().st_uid == CALLER}
    assert given == {"run", "export", "users.csv"}


@pytest.mark.parametrize("name", ["users.csv", "users.parquet"])
def test_a_table_that_replaces_a_readable_one_is_private(tmp_path, old, name):
    table = old.rename(tmp_path / name)

    write_table(Row, [Row("alice", "book")], table)

    assert b"alice" in table.read_bytes()
    assert mode(table) == 0o600


def test_the_data_of_a_node_is_private_wherever_its_folder_is(tmp_path):
    disk = FileDisk(tmp_path / "data", tmp_path / "marks")
    disk.perform([Create("journal")])
    disk.close()

    assert open_to_others(tmp_path) == set()
    assert open_to_others(tmp_path / "data") == set()
    assert open_to_others(tmp_path / "marks") == set()


def test_prometheus_can_read_its_rules(tmp_path):
    monitoring.write(tmp_path / "monitoring")

    assert open_to_others(tmp_path) == {"monitoring", "monitoring/alerts.yml", "monitoring/dashboard.json"}
