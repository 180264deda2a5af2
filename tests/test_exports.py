"""Pins the public API. A name may be added here, and never removed."""

import ast
import importlib
import re
import subprocess
import sys
from operator import attrgetter
from pathlib import Path

import pytest

import ridethrough
from consensus import moved

ROOT = Path(__file__).parents[1]
PUBLIC = {
    "consensus": "Core CoreView NEVER Out Record Refusal RefusalCode Role SnapshotMeta encode_entry reached_by_majority register",
    "node": "Consistency Disk Machine QueryError StateMachine command query",
    "node.io.client": (
        "BadCommand BadQuery Changed Client ClientError CommandFailed Declined Feed NoDiskSpace NotDone OutcomeUnknown "
        "Overloaded QueryFailed Ranking SessionLost Settings Signing SyncClient SyncFeed decode_result encode_call open_client "
        "open_feed"
    ),
    "node.kv": "KvMachine append cas get put text_of value_of",
    "node.ranking": "ModelSettings RankingMachine RankingSettings commands queries warm",
    "sim.check": "Operation audit_folders check_history load_history read_history",
    "sim.crash": "CrashResult CrashTestError run_crash_test",
    "sim.drill": "DrillResult ScenarioError run_drill",
    "sim.explore": "CampaignResult Failure run_campaign",
    "sim.explore.strategies": "WorldMachine faults plans run schedules",
    "sim.faults": "Fault Params Theme Topology",
    "sim.grid": "GridResult run_grid",
    "sim.local": "ClusterError ClusterStatus LocalCluster WaitTimeout",
    "sim.report": "export read_verdict",
    "sim.scenario": "Scenario ScenarioError load",
    "sim.script": "InvariantViolated LocalCluster Verification VirtualCluster WaitTimeout",
    "sim.systems": "Node Refused System",
    "sim.virtual": (
        "ActiveFault Course Host Kind MachineSubject Oracle Plan ProtocolSubject Running TURN TURN_US UNTIL_THE_END World"
    ),
}
OF_MODULES = {
    "consensus.core": "EntryKind entry_position",
    "consensus.marks": "sometimes",
    "consensus.quorum": "has_majority",
    "consensus.seat": "ForkError Seat",
    "sim.faults.byzantine.base": "ByzantineContext ByzantineStrategy",
}
"""Public names that only `ridethrough` exports, by the module that defines them."""
PAGE = (ROOT / "docs/reference/python-api.md").read_text()
LISTED = [
    (name, package, original or name.rpartition(".")[2])
    for names, package in re.findall(r"^\| (`.*?) \|.*\| `([\w.]+)` \|$", PAGE, re.M)
    for name, original in re.findall(r"`([\w.]+)`(?: \(`(\w+)`\))?", names)
]
"""(name in `ridethrough`, package with the code, name there), as the reference has them."""


@pytest.mark.parametrize("package", PUBLIC)
def test_a_package_exports_its_public_names(package):
    module = importlib.import_module(package)
    assert sorted(module.__all__) == PUBLIC[package].split()
    assert all(getattr(module, name) is not None and name in dir(module) for name in module.__all__)


def test_the_reference_lists_exactly_the_public_names():
    listed = {}
    for _, package, original in LISTED:
        listed.setdefault(package, []).append(original)
    assert {package: " ".join(sorted(names)) for package, names in listed.items()} == PUBLIC | OF_MODULES


def test_the_front_door_has_exactly_the_listed_names_and_they_are_the_objects_of_the_packages():
    for name, package, original in LISTED:
        assert attrgetter(name)(ridethrough) is getattr(importlib.import_module(package), original), name
    in_modules = [
        f"{module}.{name}" for module in ("kv", "ranking", "strategies") for name in getattr(ridethrough, module).__all__
    ]
    assert {*ridethrough.__all__, *in_modules} == {"__version__", *(name for name, _, _ in LISTED)}
    assert set(ridethrough.__all__) <= set(dir(ridethrough))
    assert not hasattr(ridethrough, "Nothing")


def test_the_documentation_imports_public_names_from_the_front_door():
    public = {(package, original) for _, package, original in LISTED}
    files = [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("docs/**/*.py"), *ROOT.glob("sim/examples/*.py")]
    for file in files:
        for package, names in re.findall(r"from ([\w.]+) import ([\w, ]+)", file.read_text()):
            assert not public & {(package, name) for name in names.split(", ")}, file


@pytest.mark.medium
@pytest.mark.simulation
def test_the_project_itself_uses_no_old_path():
    old = []
    for path in (
        path for folder in ("consensus", "node", "ridethrough", "sim", "docs") for path in (ROOT / folder).rglob("*.py")
    ):
        modules = [one.module for one in ast.walk(ast.parse(path.read_text())) if isinstance(one, ast.ImportFrom)]
        old += [f"{path}: {module}" for module in modules if moved.current(module) != module]
    assert old == []


@pytest.mark.process
def test_importing_a_package_does_not_import_the_simulator():
    """Compiled modules and mutants are chosen later."""
    program = "import sys, ridethrough, sim.check, sim.drill, sim.explore, sim.faults, sim.virtual; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, check=True).stdout.split()
    assert "sim.virtual" in loaded
    assert not {"sim.virtual.world", "consensus.core", "numpy"} & set(loaded)
