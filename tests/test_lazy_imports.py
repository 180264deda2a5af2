"""A command pays only for the modules that it needs."""

import ast
import json
import subprocess
import sys

import command_imports
import pytest

from sim.installation import ROOT
from sim.native.modules import MODULES, source


@pytest.mark.process
def test_no_command_imports_more_than_it_needs(tmp_path):
    done = subprocess.run([sys.executable, command_imports.__file__], cwd=tmp_path, capture_output=True, text=True, check=False)

    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == []


def test_no_compiled_module_has_a_lazy_import_because_mypyc_would_make_it_eager():
    trees = {module: ast.parse((ROOT / source(module)).read_bytes()) for module in MODULES}

    assert [module for module, tree in trees.items() if any(getattr(node, "is_lazy", False) for node in tree.body)] == []
