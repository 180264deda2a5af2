"""Pins the public API. A name may be added here, and never removed."""

import ast
import importlib
import re
import subprocess
import sys
from pathlib import Path

import pytest

from consensus import moved

ROOT = Path(__file__).parents[1]
PUBLIC = {
    "consensus": "Core CoreView NEVER Out Record Refusal RefusalCode Role SnapshotMeta encode_entry reached_by_majority register",
    "node": "Consistency Disk Machine QueryError",
    "node.io.client": (
        "BadCommand BadQuery Changed Client ClientError Declined Feed NoDiskSpace NotDone OutcomeUnknown Overloaded QueryFailed "
        "Ranking "
        "SessionLost Settings Signing SyncClient SyncFeed open_client open_feed"
    ),
    "node.kv": "KvMachine append cas get put",
    "node.ranking": "ModelSettings RankingMachine RankingSettings commands queries warm",
    "sim.check": "Operation audit_folders check_history load_history read_history",
    "sim.crash": "CrashResult CrashTestError run_crash_test",
    "sim.drill": "DrillResult ScenarioError run_drill",
    "sim.explore": "CampaignResult Failure run_campaign",
    "sim.explore.strategies": "WorldMachine faults plans run schedules",
    "sim.faults": "Fault Params Theme Topology",
    "sim.local": "ClusterError ClusterStatus LocalCluster WaitTimeout",
    "sim.report": "export read_verdict",
    "sim.scenario": "Scenario ScenarioError load",
    "sim.systems": "Node Refused System",
    "sim.virtual": "Course Host Kind MachineSubject Oracle Plan ProtocolSubject Running TURN UNTIL_THE_END World",
}


@pytest.mark.parametrize("package", PUBLIC)
def test_a_package_exports_its_public_names(package):
    module = importlib.import_module(package)
    assert sorted(module.__all__) == PUBLIC[package].split()
    assert all(getattr(module, name) is not None and name in dir(module) for name in module.__all__)


def test_the_reference_lists_exactly_the_public_names():
    listed = {}
    for package, names in re.findall(r"^\| `([\w.]+)` \|(.*?)\|", (ROOT / "docs/reference/python-api.md").read_text(), re.M):
        listed.setdefault(package, []).extend(re.findall(r"`(\w+)`", names))
    assert {package: " ".join(sorted(names)) for package, names in listed.items()} == PUBLIC


@pytest.mark.simulation
def test_the_project_itself_uses_no_old_path():
    old = []
    for path in (path for folder in ("consensus", "node", "sim", "docs") for path in (ROOT / folder).rglob("*.py")):
        modules = [one.module for one in ast.walk(ast.parse(path.read_text())) if isinstance(one, ast.ImportFrom)]
        old += [f"{path}: {module}" for module in modules if moved.current(module) != module]
    assert old == []


@pytest.mark.process
def test_importing_a_package_does_not_import_the_simulator():
    """Compiled modules and mutants are chosen later."""
    program = "import sys, sim.check, sim.drill, sim.explore, sim.faults, sim.virtual; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, check=True).stdout.split()
    assert "sim.virtual" in loaded
    assert not {"sim.virtual.world", "consensus.core", "numpy"} & set(loaded)
