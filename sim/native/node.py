"""Runs a node with the compiled modules: `python -m sim.native.node BUILD --config FILE`. BUILD is the folder with these
modules."""

import runpy
import sys
from pathlib import Path

from node.io.compiled_modules import NativeFinder

if __name__ == "__main__":
    sys.meta_path.insert(0, NativeFinder(Path(sys.argv.pop(1))))
    runpy.run_module("node.io", run_name="__main__", alter_sys=True)
