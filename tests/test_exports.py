"""The public API: the front door `ridethrough`, its page, and the names that the packages behind it export."""

import ast
import importlib
import inspect
import pkgutil
import re
import subprocess
import sys
import textwrap
from operator import attrgetter
from pathlib import Path

import pytest

import ridethrough

ROOT = Path(__file__).parents[1]
MODULES = ("kv", "ranking", "strategies", "systems")
OF_PACKAGES = {
    "consensus": "Core CoreView NEVER Out Record Refusal RefusalCode Role SnapshotMeta encode_entry reached_by_majority register",
    "node": "Consistency Disk Machine QueryError StateMachine command query",
    "node.io.client": (
        "BadCommand BadQuery Changed Client ClientError CommandFailed Declined Feed NoDiskSpace NotDone OutcomeUnknown "
        "Overloaded QueryFailed Ranking SessionLost Settings Signing SyncClient SyncFeed decode_result encode_call open_client "
        "open_feed"
    ),
    "node.io.config": "Member TlsFiles",
    "node.kv": "KvMachine append cas get put text_of value_of",
    "node.ranking": "ModelSettings RankingMachine RankingSettings commands queries warm",
    "sim.check": "Operation audit_folders check_history load_history read_history",
    "sim.crash": "CrashResult CrashTestError run_crash_test",
    "sim.drill": "DrillResult ScenarioError run_drill",
    "sim.explore": "CampaignResult Failure run_campaign",
    "sim.explore.strategies": "WorldMachine faults plans run schedules",
    "sim.faults": "Fault Params Theme Topology",
    "sim.grid": "GridResult run_grid",
    "sim.local": "ClusterError ClusterStatus layout",
    "sim.report": "export read_verdict",
    "sim.scenario": "Scenario ScenarioError load",
    "sim.script": "InvariantViolated LocalCluster Verification VirtualCluster WaitTimeout",
    "sim.systems": "Node Refused System",
    "sim.virtual": "ActiveFault Course Host Kind MachineSubject Oracle Plan ProtocolSubject TURN_US UNTIL_THE_END World",
}
IN_THE_LAST_MANUAL = {
    "sim.drill.run": "run",
    "sim.explore.exhaust.scopes": "Disk Scope",
    "sim.local": "layout",
    "sim.systems.postgres": "Postgres",
    "sim.systems.system": "Command Node TIMEOUT_S version_of",
    "sim.systems.valkey": "Valkey server_program",
    "sim.workload.synthetic": "synthetic",
}
"""What the code in the guides and examples of the last release imports from behind the front door, and today's does not."""
PAGE = (ROOT / "docs/reference/python-api.md").read_text()


def listed(text):
    """Returns the names in the first column of the tables of names."""
    tables = re.findall(r"^\| names \| purpose \|\n(?:\|.*\n)+", text, re.M)
    cells = [cell for table in tables for cell in re.findall(r"^\| (`.*?) \|", table, re.M)]
    return re.findall(r"`([\w.]+)`", " ".join(cells))


def python(program):
    line = [sys.executable, "-c", textwrap.dedent(program)]
    done = subprocess.run(line, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_the_page_lists_each_name_of_the_front_door_once():
    in_modules = [f"{module}.{name}" for module in MODULES for name in getattr(ridethrough, module).__all__]

    assert sorted([*listed(PAGE), "__version__"]) == sorted([*ridethrough.__all__, *in_modules])
    assert [name for name in listed(PAGE) if attrgetter(name)(ridethrough) is None] == []


def test_the_front_door_has_no_other_names():
    names = {name for name in dir(ridethrough) if name[0].isalpha()} - {"pytest_plugin"}  # pytest adds names with `@`

    assert names | {"__version__"} == {*ridethrough.__all__, *MODULES}


def test_the_signature_of_every_public_function_and_method_can_be_inspected():
    """`inspect.signature` evaluates annotations, and so fails for a name that is imported only for type checkers."""
    public = [attrgetter(name)(ridethrough) for name in listed(PAGE)]
    members = [member for one in filter(inspect.isclass, public) for member in inspect.getmembers(one)]
    methods = [method for name, method in members if name == "__init__" or not name.startswith("_")]

    functions = list(filter(inspect.isfunction, [*public, *methods]))

    assert len(functions) > 300
    for function in functions:
        inspect.signature(function)


def test_a_newcomer_sees_about_twenty_names_first():
    first_section = PAGE.split("\n## ")[1]

    assert 15 <= len(listed(first_section)) <= 25


@pytest.mark.parametrize("package", OF_PACKAGES)
def test_a_package_exports_its_public_names(package):
    module = importlib.import_module(package)

    assert sorted(module.__all__) == OF_PACKAGES[package].split()
    assert all(getattr(module, name) is not None and name in dir(module) for name in module.__all__)


@pytest.mark.parametrize("module", IN_THE_LAST_MANUAL)
def test_the_imports_of_the_last_manual_work(module):
    assert [name for name in IN_THE_LAST_MANUAL[module].split() if not hasattr(importlib.import_module(module), name)] == []


def test_no_lazy_name_of_a_package_is_that_of_one_of_its_modules():
    """Importing the module would replace the name, so its meaning would depend on the order of imports."""
    files = [file for top in ("consensus", "node", "sim") for file in (ROOT / top).rglob("__init__.py")]
    for file in files:
        imports = [one for one in ast.parse(file.read_text()).body if isinstance(one, ast.ImportFrom) and one.is_lazy]
        names = {alias.asname or alias.name for one in imports for alias in one.names}

        assert names & {module.name for module in pkgutil.iter_modules([file.parent])} == set(), file


@pytest.mark.process
def test_importing_a_package_does_not_import_the_simulator():
    """Compiled modules and mutants are chosen later."""
    packages = ", ".join(sorted(OF_PACKAGES.keys() - {"node.kv", "node.ranking", "sim.explore.strategies"}))

    loaded = python(f"import sys, ridethrough, {packages}; print(*sys.modules)").split()

    assert "sim.virtual" in loaded
    assert not {"sim.virtual.world", "consensus.core", "numpy"} & set(loaded)


@pytest.mark.process
def test_a_name_of_the_front_door_loads_only_what_it_needs():
    loaded = python("import sys; from ridethrough import SyncFeed, kv; print(*sys.modules)").split()

    assert "node.io.client.sync_feed" in loaded
    assert not {"sim", "numpy"} & set(loaded)


@pytest.mark.process
def test_the_help_of_the_front_door_needs_no_optional_package():
    printed = python("""
        import sys
        sys.modules.update(dict.fromkeys(["hypothesis", "pg8000", "redis"]))
        import ridethrough
        help(ridethrough)
    """)

    assert "class LocalCluster" in printed


@pytest.mark.process
def test_threads_that_begin_to_use_names_at_once_all_get_them():
    printed = python("""
        import threading
        from concurrent.futures import ThreadPoolExecutor
        import ridethrough

        names = ["SyncFeed", "SyncFeed", "SyncClient", "Consistency", "Core", "Plan", "Plan", "KvMachine"]
        together = threading.Barrier(len(names))

        def use(name):
            together.wait()
            return getattr(ridethrough, name).__name__

        with ThreadPoolExecutor(len(names)) as threads:
            print(list(threads.map(use, names)) == names)
    """)

    assert printed == "True\n"


@pytest.mark.process
def test_a_forked_child_gets_a_name_while_a_thread_of_its_parent_is_loading_another():
    printed = python("""
        import os, signal, sys, threading
        import ridethrough

        loading, forked = threading.Event(), threading.Event()

        class Waiting:
            def find_spec(self, name, path, target=None):
                return importlib.util.spec_from_loader(name, self) if name == "sim.faults.themes" else None
            def create_module(self, spec):
                return None
            def exec_module(self, module):
                loading.set()
                forked.wait()
                module.Theme = object

        import importlib.util
        sys.meta_path.insert(0, Waiting())
        threading.Thread(target=lambda: ridethrough.Theme, daemon=True).start()
        loading.wait()
        if os.fork() == 0:
            signal.alarm(60)  # a child that hangs must not outlive the test
            print(ridethrough.Consistency.__name__, flush=True)
            os._exit(0)
        forked.set()
        os.wait()
    """)

    assert printed == "Consistency\n"
