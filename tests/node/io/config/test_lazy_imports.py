"""A plugin may use `lazy import`, and annotations whose names exist only for a type checker."""

import importlib
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random
from types import LazyImportType

import pytest

from node.io.config import plugins
from node.io.config.plugins import PluginError
from sim.examples import fixed_leader
from sim.systems import lookup

type Write = Callable[..., None]


@pytest.fixture
def write(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Write]:
    """Writes modules whose names begin with `own`. In a name, `__` stands for a slash."""
    monkeypatch.syspath_prepend(tmp_path)

    def write_modules(**sources: str) -> None:
        for name, source in sources.items():
            path = tmp_path / f"{name.replace('__', '/')}.py"
            path.parent.mkdir(exist_ok=True)
            path.write_text(source)
        importlib.invalidate_caches()

    yield write_modules
    for name in [name for name in sys.modules if name.startswith("own")]:
        del sys.modules[name]


@pytest.mark.parametrize("was_imported", [False, True])
@pytest.mark.parametrize(
    "line",
    [
        "lazy from own_package.messages import Append",
        "lazy from own_package import messages",
        "lazy import own_package.messages",
        "lazy import own_package.messages as messages",
        "__lazy_modules__ = ['own_package.messages']\nfrom own_package.messages import Append",
        "import own_helpers",
        "from own_helpers import send",
        "lazy from own_helpers import SENDER",
    ],
)
def test_loading_a_plugin_runs_what_it_imports_lazily(write: Write, line: str, was_imported: bool) -> None:
    write(
        own_plugin=f"{line}\nclass Mine: ...",
        own_helpers="lazy from own_package.messages import Append\ndef send(): ...\nclass Sender: ...\nSENDER = Sender()",
        own_package__messages="class Append: ...",
    )
    if was_imported:
        importlib.import_module("own_plugin")

    plugins.load("own_plugin:Mine", "protocol")

    assert "own_package.messages" in sys.modules


def test_a_module_that_gives_the_plugin_only_a_table_is_resolved_too(write: Write) -> None:
    write(
        own_plugin="from own_helpers import HANDLERS\nclass Mine: ...",
        own_helpers="lazy from own_messages import Append\nHANDLERS = {'append': lambda: Append()}",
        own_messages="class Append: ...",
    )

    plugins.load("own_plugin:Mine", "protocol")

    assert "own_messages" in sys.modules


def test_two_modules_may_import_each_other_lazily(write: Write) -> None:
    write(own_plugin="lazy from own_other import Other\nclass Mine: ...", own_other="from own_plugin import Mine\nOther = Mine")

    assert plugins.load("own_plugin:Other", "protocol").__name__ == "Mine"


def test_the_lazy_imports_of_a_library_stay_lazy(write: Write, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write(**{"site-packages__own_library": "lazy import own_heavy"}, own_heavy="", own_plugin="lazy import own_library\nMine = 1")
    monkeypatch.syspath_prepend(tmp_path / "site-packages")

    plugins.load("own_plugin:Mine", "protocol")

    assert "own_library" in sys.modules
    assert "own_heavy" not in sys.modules


def test_the_lazy_imports_of_this_project_stay_lazy(write: Write, monkeypatch: pytest.MonkeyPatch) -> None:
    write(own_heavy="", own_source="lazy import own_heavy", own_plugin="from sim.examples import fixed_leader\nMine = 1")
    monkeypatch.setitem(vars(fixed_leader), "own_heavy", vars(importlib.import_module("own_source"))["own_heavy"])

    plugins.load("own_plugin:Mine", "protocol")

    assert type(vars(fixed_leader)["own_heavy"]) is LazyImportType


def test_a_missing_module_matters_only_to_a_plugin_that_uses_it(write: Write) -> None:
    write(own_plugin="lazy from own_missing import plot\nclass Plain: ...\nclass Plotting:\n    def show(self): plot()")

    plugins.load("own_plugin:Plain", "protocol")
    for name in ("Plotting", "plot", "Plotting"):  # a plugin that was refused must not be remembered as checked
        with pytest.raises(PluginError, match=r"lazy import.*own_missing"):
            plugins.load(f"own_plugin:{name}", "protocol")


def test_a_mistake_in_a_lazily_imported_module_is_reported_at_once(write: Write) -> None:
    write(own_plugin="lazy import own_messages\nclass Mine: ...", own_messages="1 / 0")

    with pytest.raises(PluginError, match="ZeroDivisionError"):
        plugins.load("own_plugin:Mine", "protocol")


ANNOTATED = """
from typing import TYPE_CHECKING
from node.kv.machine import KvMachine
from ridethrough import StateMachine, System, command

if TYPE_CHECKING:
    from only_for_the_checker import Thing


class Counter(StateMachine):
    @command
    def add(self, amount: int, note: Thing | None = None) -> Thing: ...


class Vague(StateMachine):
    @command
    def add(self, amount: Thing): ...


class Store(KvMachine):
    def query(self, query: Thing) -> Thing: ...


class Database(System):
    def command(self, node: Thing, cluster: list[Thing]) -> Thing: ...
    def connect(self, node: Thing) -> Thing: ...
    def write(self, connection: Thing, key: str, value: str) -> None: ...
    def read(self, connection: Thing, key: str) -> str | None: ...
"""


def test_annotations_may_name_what_only_a_type_checker_imports(write: Write) -> None:
    write(own_plugin=ANNOTATED)

    plugins.check_machine("own_plugin:Store")
    plugins.check_machine("own_plugin:Counter")
    assert plugins.workload("own_plugin:Counter")("c1", Random(0)).command(1, 1)
    assert lookup.find("own_plugin:Database")


def test_a_test_asks_for_examples_if_it_cannot_know_the_type_of_an_argument(write: Write) -> None:
    write(own_plugin=ANNOTATED)

    with pytest.raises(PluginError, match="example_calls"):
        plugins.workload("own_plugin:Vague")


EXPERIMENT = """
from ridethrough import LocalCluster, kv

with LocalCluster("cluster", nodes=3, protocol="mine:FixedLeader", machine="kv") as cluster:
    cluster.client().submit(kv.put(b"key", b"value"), deadline_s=60)
"""


@pytest.mark.process
@pytest.mark.parametrize(("word", "mode"), [("lazy ", "normal"), ("", "all")])
def test_real_followers_understand_messages_that_are_imported_lazily(tmp_path: Path, word: str, mode: str) -> None:
    example = Path(fixed_leader.__file__).read_text(encoding="utf-8")
    start, end = example.index("@register("), example.index("class FixedLeader")
    (tmp_path / "messages.py").write_text(example[:end], encoding="utf-8")
    (tmp_path / "mine.py").write_text(f"{example[:start]}{word}from messages import Append\n{example[end:]}", encoding="utf-8")
    environment = os.environ | {"PYTHON_LAZY_IMPORTS": mode}

    done = subprocess.run(
        [sys.executable, "-c", EXPERIMENT], cwd=tmp_path, env=environment, capture_output=True, timeout=300, check=False
    )

    assert done.returncode == 0, done.stderr
