"""An error of the disk is never read as "absent"."""

import ast
import errno
import os
from pathlib import Path

import pytest
from failing_paths import failing

from node.io import file_lookup
from sim.installation import ROOT

GUARDED = ("node", "sim/check", "sim/cli/cluster", "sim/cli/model", "sim/local", "sim/script")
"""The packages that decide about data, markers, keys or backups."""
HIDE_ERRORS = {"exists", "lexists", "is_file", "isfile", "is_dir", "isdir", "is_symlink", "islink"}
HIDE_ERRORS |= {"glob", "iglob", "rglob", "walk"}
EXEMPT_FILES = {
    "node/cache.py": "what is not found in a cache is computed again",
    "node/io/compiled_modules.py": "without these files, a node runs its sources",
    "node/ranking/compiling/packaged.py": "without these files, a node compiles the model",
    "node/ranking/compiling/public_numba.py": "it collects what numba has just written",
    "node/io/config/plugins.py": "it only adds a hint to an error",
    "node/io/schema.py": "it only adds a hint to an error",
    "sim/cli/model/reading.py": "it asks whether this system has /proc",
}
EXEMPT_USES = {
    "Path('/run/systemd/system').is_dir": "the documented way to ask whether systemd runs",
    "info.isfile": "an entry of a tar archive",
    "column.exists": "a column of the model",
    "BY_NAME[name].exists": "a column of the model",
    "ast.walk": "a syntax tree",
    "self.exists": "a property of LocalCluster",
    "LocalCluster(target).exists": "a property of LocalCluster",
}


def uses_that_hide_errors(source: str) -> list[str]:
    found = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Attribute) and node.attr in HIDE_ERRORS:
            found.append(ast.unparse(node))
        elif isinstance(node, ast.ImportFrom) and node.module in ("os", "os.path", "glob"):
            found += [alias.name for alias in node.names if alias.name in HIDE_ERRORS]
    return [use for use in found if use not in EXEMPT_USES]


@pytest.mark.parametrize(
    "source", ["path.exists()", "filter(Path.is_file, paths)", "os.path.isdir(path)", "from os import walk", "path.rglob('*')"]
)
def test_the_search_finds_each_way_to_write_such_a_call(source):
    assert uses_that_hide_errors(source)


@pytest.mark.parametrize("package", GUARDED)
def test_code_that_handles_data_asks_only_file_lookup_whether_a_file_exists(package):
    names = [path.relative_to(ROOT).as_posix() for path in (ROOT / package).rglob("*.py")]
    sources = {name: (ROOT / name).read_text(encoding="utf-8") for name in names if name not in EXEMPT_FILES}

    found = [f"{name}: {use}" for name, source in sources.items() for use in uses_that_hide_errors(source)]

    assert sources
    assert found == [], "these take an OSError for 'absent'; use the functions of node.io.file_lookup"


@pytest.fixture
def folder(tmp_path):
    for name in ("n1/config.toml", "n2/config.toml", "n2/data/journal", ".n3/config.toml", "note"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    return tmp_path


QUESTIONS = [file_lookup.exists, file_lookup.is_file, file_lookup.is_dir, file_lookup.is_symlink]


@pytest.mark.parametrize("ask", QUESTIONS)
@pytest.mark.parametrize("name", ["missing", "note/below-a-file", "zero\0byte"])
def test_a_file_that_cannot_be_there_is_absent(folder, ask, name):
    assert not ask(folder / name)


@pytest.mark.parametrize("ask", [*QUESTIONS, file_lookup.files_below])
@pytest.mark.parametrize("code", [errno.EACCES, errno.EIO, errno.ESTALE])
def test_any_other_error_is_raised(folder, ask, code):
    with failing(folder / "n2", code), pytest.raises(OSError, match=os.strerror(code)):
        ask(folder / "n2/data")


def test_a_link_to_nothing_exists_only_as_a_link(tmp_path):
    link = tmp_path / "link"
    link.symlink_to("nothing")

    assert not file_lookup.exists(link)
    assert file_lookup.exists(link, follow_links=False)


@pytest.mark.parametrize("pattern", ["*", "[!.]*/config.toml", "*/*/j*", "missing/*", "note/*"])
def test_glob_finds_what_pathlib_finds(folder, pattern):
    assert file_lookup.glob(folder, pattern) == sorted(folder.glob(pattern))


def test_glob_does_not_leave_out_a_folder_that_it_cannot_read(folder):
    with failing(folder / "n2", errno.EACCES), pytest.raises(PermissionError):
        file_lookup.glob(folder, "*/config.toml")


def test_the_files_below_a_folder_include_those_of_its_subfolders(folder):
    (folder / "n2/loop").symlink_to(folder)

    assert file_lookup.files_below(folder / "n2") == [folder / "n2/config.toml", folder / "n2/data/journal"]


@pytest.mark.parametrize(("code", "advice"), [(errno.EACCES, "permissions"), (errno.EIO, "disk")])
def test_the_explanation_has_the_path_the_error_and_what_to_check(code, advice):
    text = file_lookup.explain(OSError(code, os.strerror(code), Path("data")))

    assert text.startswith(f"data: {os.strerror(code)}. Check")
    assert advice in text
