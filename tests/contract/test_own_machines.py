"""The mistakes of a user's state machine are named, and a correct machine is accepted."""

import subprocess
import sys
from pathlib import Path

import own_machines
import pytest

from node.io.config import plugins
from ridethrough import LocalCluster, OutcomeUnknown, Plan
from sim.conformance import machine as suite
from sim.examples.locks import Locks
from sim.values import name_in_this_process
from sim.virtual import subjects
from sim.virtual.world import observed

FOLDER = Path(own_machines.__file__).parent


@pytest.mark.parametrize(
    ("name", "named"),
    [
        ("HexDigest", "digest.*bytes, not str"),
        ("BareSnapshot", "snapshot.*list"),
        ("WrongParameters", r"restore\(self, chunks\)"),
        ("WithLimit", "`limit`"),
    ],
)
def test_a_mistake_that_needs_no_request_is_named_before_the_start(name, named):
    with pytest.raises(plugins.PluginError, match=named):
        plugins.check_machine(f"own_machines:{name}")


@pytest.mark.parametrize("protocol", ["raft", "bft"])
@pytest.mark.parametrize(
    ("name", "method"),
    [
        ("TextResults", "apply"),
        ("NoResults", "apply"),
        ("TooFewResults", "apply"),
        ("NumberAnswers", "query"),
        ("BooleanCheck", "check"),
    ],
)
def test_a_wrong_result_fails_a_simulated_run(protocol, name, method):
    result = observed(Plan(seed=1, protocol=protocol, nodes=4, machine=f"own_machines:{name}")).run()

    assert not result
    assert f"{method} must return" in repr(result)


@pytest.mark.process
def test_a_real_node_names_a_wrong_result_to_the_client_and_in_its_status(tmp_path, monkeypatch):
    monkeypatch.chdir(FOLDER)

    with LocalCluster(tmp_path / "c", nodes=1, machine="own_machines:TextResults") as cluster, cluster.client() as client:
        with pytest.raises(OutcomeUnknown, match="apply must return bytes"):
            client.submit(b"\x93\x00\x01\x01")  # account 0 pays 1 to account 1

        assert "not str" in client.status("n1", timeout_s=30)["machine_mistake"]


def test_a_workload_is_missed_only_when_it_is_used():
    subject = subjects.machine("own_machines:WithoutWorkload")

    with pytest.raises(plugins.PluginError, match="needs `workload"):
        subject.workload("c1", None)


@pytest.mark.process
def test_conform_demands_only_the_contract(tmp_path, monkeypatch):
    monkeypatch.setenv(plugins.PATH_VARIABLE, str(FOLDER))
    words = [sys.executable, FOLDER.parents[1] / "scripts/partition.py", "conform", "--machine", "own_machines:Unusual"]

    done = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.process
def test_conform_notices_the_order_of_a_set_although_the_user_has_fixed_the_hash_seed(monkeypatch):
    monkeypatch.setenv("PYTHONHASHSEED", "1")

    with pytest.raises(pytest.fail.Exception, match=r"diverge.*pick\("):
        suite.test_processes_with_other_hash_seeds_get_the_same_results_and_digests("own_machines:PicksFromSet")


@pytest.mark.process
def test_conform_passes_a_machine_whose_snapshots_differ_between_processes_with_a_warning():
    with pytest.warns(UserWarning, match="BFT"):
        suite.test_processes_with_other_hash_seeds_get_the_same_results_and_digests("own_machines:ListsASet")


def test_conform_notices_state_that_a_restart_loses():
    with pytest.raises(pytest.fail.Exception, match="after a restart"):
        suite.test_a_replica_that_often_restarts_from_its_snapshot_agrees_with_one_that_never_does(
            "own_machines:ForgetsOnRestore"
        )


def test_conform_warns_of_a_command_that_always_raises():
    class Misspelt(Locks):
        def release(self, lock: str, who: str) -> None:
            del self.hled[lock]

    with pytest.warns(UserWarning, match="release.*hled"):
        suite.test_some_command_of_the_workload_is_well_formed_and_changes_the_digest(name_in_this_process(Misspelt))
