"""The database of a table reaches nothing outside its folder, and leaves nothing behind."""

import os
import tempfile
from contextlib import ExitStack

import pytest

from node.admin.tables.database import Database, QueryError, literal


@pytest.fixture(autouse=True)
def temporary(tmp_path, monkeypatch):
    (tmp_path / "tmp").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "tmp"))
    return tmp_path / "tmp"


def test_no_extension_is_installed_and_no_other_file_is_read(tmp_path):
    (tmp_path / "other.csv").write_text("a\n1\n")

    with ExitStack() as stack:
        database = Database(stack)

        assert database.value("SELECT current_setting('autoinstall_known_extensions')") is False
        assert database.value("SELECT current_setting('enable_external_access')") is False
        with pytest.raises(QueryError, match="Permission"):
            database.run(f"FROM read_csv({literal(str(tmp_path / 'other.csv'))})")


@pytest.mark.parametrize("text", ["it's", "a\0b", "back\\slash", "'); DROP TABLE cells; --"])
def test_a_text_stays_a_text(text):
    with ExitStack() as stack:
        assert Database(stack).value(f"SELECT {literal(text)}") == text


def test_the_folder_of_a_killed_process_is_removed_and_one_in_use_is_not(temporary):
    with ExitStack() as stack:
        Database(stack)
        (in_use,) = temporary.iterdir()
        abandoned = temporary / "ridethrough-table-killed"
        abandoned.mkdir()
        for folder in (in_use, abandoned):
            os.utime(folder, (0, 0))

        with ExitStack() as second:
            Database(second)

        assert list(temporary.iterdir()) == [in_use]
    assert list(temporary.iterdir()) == []
