"""Tests of when a node takes the compiled modules of its installation. `tests/install/test_compiled_wheel.py` has a
real wheel."""

import _json
import os
import shutil
import sys

import pytest

from node.io import compiled_modules
from node.io.compiled_modules import _SUFFIX, active, choose_for_node, why_unusable


@pytest.fixture
def library(monkeypatch, tmp_path):
    """The library of an installation with compiled modules. Any shared library serves for it."""
    path = tmp_path / "compiled" / f"all__mypyc{_SUFFIX}"
    path.parent.mkdir()
    shutil.copy(sys.modules["msgpack._cmsgpack"].__file__, path)
    monkeypatch.setattr(compiled_modules, "COMPILED_FOLDER", path.parent)
    monkeypatch.setattr(sys, "meta_path", sys.meta_path.copy())
    why_unusable.cache_clear()
    yield path
    why_unusable.cache_clear()


@pytest.fixture
def config(tmp_path):
    path = tmp_path / "config.toml"
    path.write_text('\ufeffprotocol = "bft"\r\nlisten = "127.0.0.1:1"\r\n', encoding="utf-8")
    return path


@pytest.mark.parametrize("option", ["--config {}", "--config={}"])
def test_a_node_takes_the_compiled_modules_by_itself(library, config, option):
    choose_for_node(option.format(config).split())

    assert active()


def test_a_node_can_be_told_to_run_its_sources(library, config):
    choose_for_node(["--interpreted", "--config", str(config)])

    assert not active()


@pytest.mark.parametrize("key", ["protocol", "machine"])
def test_a_node_with_a_plugin_runs_its_sources(library, config, key):
    config.write_text(f'{key} = "mine:Class"')

    choose_for_node(["--config", str(config)])

    assert not active()


def test_a_configuration_in_a_pipe_is_left_for_the_node_to_read(library):
    reader, writer = os.pipe()
    with open(reader, "rb") as pipe:
        os.write(writer, b"text")
        os.close(writer)

        choose_for_node(["--config", f"/dev/fd/{reader}"])

        assert pipe.read() == b"text"
    assert not active()


def test_a_program_that_has_imported_one_of_the_modules_keeps_its_sources(library, config):
    (library.parent / f"{_json.__name__}{_SUFFIX}").touch()

    choose_for_node(["--config", str(config)])

    assert not active()


def test_modules_for_another_python_are_left_alone(library, config):
    library.rename(library.with_name("all__mypyc.cpython-399-x86_64-linux-gnu.so"))

    choose_for_node(["--config", str(config)])

    assert not active()
    assert "Python" in why_unusable()


def test_modules_that_this_system_cannot_load_are_left_alone(library, config):
    library.write_bytes(b"no library")

    choose_for_node(["--config", str(config)])

    assert not active()
    assert str(library) in why_unusable()
