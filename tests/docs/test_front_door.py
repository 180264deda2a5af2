"""Guides and examples import only from `ridethrough`, so that a reader learns no path that may change."""

import importlib
import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
FILES = [ROOT / "README.md"] + [
    file for pattern in ("docs/**/*.md", "docs/**/*.py", "docs/**/*.ipynb", "sim/examples/**/*.py") for file in ROOT.glob(pattern)
]
PATCHED = {
    "docs/how-to/explore-partitions.md": {"consensus.raft.election"},
    "docs/tutorial/watch-raft.md": {"consensus.raft.leader", "sim.virtual.oracles.raft_rules"},
}
"""These pages put a bug into our own code, and so must name its module."""
INNER = r"(?:consensus|node|sim)(?:\.\w+)*"
INNER_IMPORT = re.compile(rf"\bfrom ({INNER}) import \S|(?:^ *|['\"]|; )(?:lazy )?import ({INNER})\b", re.M)


def test_guides_and_examples_import_our_code_only_from_the_front_door():
    inner = {}
    for file in FILES:
        modules = {first or second for first, second in INNER_IMPORT.findall(file.read_text(encoding="utf-8"))}
        # The examples are a user's code, which may import its own modules.
        if modules := {module for module in modules if not module.startswith("sim.examples")}:
            inner[file.relative_to(ROOT).as_posix()] = modules

    assert inner == PATCHED


def test_the_front_door_has_every_name_that_they_import_from_it():
    text = "\n".join(file.read_text(encoding="utf-8") for file in FILES)
    imports = re.findall(r"\bfrom (ridethrough[\w.]*) import (\([^)]*|[\w, ]+)", text)
    names = {(module, name) for module, listed in imports for name in re.findall(r"(?:^|[(,])\s*(\w+)", listed)}

    assert len(names) > 50
    assert [(module, name) for module, name in sorted(names) if not hasattr(importlib.import_module(module), name)] == []
