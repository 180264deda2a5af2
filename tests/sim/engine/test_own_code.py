"""Tests which of the user's modules are sent to workers, and how they are imported there."""

import importlib
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from sim.engine import EngineError, own_code

FILES = {
    "sent_top.py": "import json, numpy, sim.engine\nfrom sent_space.inner import first\ndef f(): import sent_lazy.deep.end\n",
    "sent_space/inner/__init__.py": "",
    "sent_space/inner/first.py": "from .second import VALUE\n",
    "sent_space/inner/second.py": "VALUE = 7\n",
    "sent_space/inner/unused.py": "",
    "sent_lazy/__init__.py": "raise SystemExit\n",
    "sent_lazy/deep/end.py": "",
}


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    for name, text in FILES.items():
        (tmp_path / "own" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "own" / name).write_text(text)
    monkeypatch.syspath_prepend(tmp_path / "own")
    monkeypatch.setattr(sys, "meta_path", list(sys.meta_path))
    yield tmp_path / "own"
    for name in [name for name in sys.modules if name.startswith("sent_")]:
        del sys.modules[name]


def test_imported_modules_are_sent_but_no_libraries_and_nothing_is_run(folder: Path) -> None:
    assert sorted(own_code.collect(["sent_top"])) == [
        "sent_lazy", "sent_lazy.deep", "sent_lazy.deep.end",
        "sent_space", "sent_space.inner", "sent_space.inner.first", "sent_space.inner.second", "sent_top",
    ]  # fmt: skip


def test_sent_modules_are_imported_without_their_files(folder: Path) -> None:
    modules = own_code.collect(["sent_top"])
    shutil.rmtree(folder)
    own_code.install(modules)
    assert importlib.import_module("sent_top").first.VALUE == 7


def test_a_workers_copy_is_used_only_if_it_is_equal(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    modules = own_code.collect(["sent_top"])
    copy = folder.rename(folder.with_name("copy"))
    (copy / "sent_space/inner/second.py").write_text("VALUE = 6\n")
    monkeypatch.syspath_prepend(copy)
    own_code.install(modules)
    first = importlib.import_module("sent_top").first
    assert (Path(first.__file__).is_relative_to(copy), first.VALUE) == (True, 7)


def test_classes_of_the_main_script_are_refused() -> None:
    with pytest.raises(EngineError, match="move your classes to a module"):
        own_code.collect(["__main__"])
