"""Plans, scenarios and configurations of the first releases name modules that have another path today."""

import importlib
import json
import tomllib

import pytest
from release_samples import files, make_usable, unpack

from node.io.config import file as config_file
from node.io.config import plugins
from node.io.config.stored_modules import MODULES_NOW
from ridethrough import Oracle, run_drill, strategies
from sim.virtual import plan, subjects

RELEASE = "360b5e8b"
PROTOCOL, MACHINE = "docs.examples.fixed_leader:FixedLeader", "docs.examples.bank:Bank"
ORACLES = {
    "bft": "BftLog Blame Chain Checkpoints",
    "bft_promises": "DurableMessages OneMessagePerRound",
    "bft_reads": "TrueAges",
    "bft_rules": "VoteRules",
    "committed": "CommittedLog",
    "constrained_election": "ConstrainedElection",
    "divergence": "DivergenceIsFound",
    "leader_stability": "LeaderStability",
    "needless_work": "BusyLoop ClosedConnections",
    "raft": "RaftLog",
    "raft_members": "LatestMembers RemovedServers",
    "raft_reads": "PromptReads",
    "raft_rules": "AcknowledgementsKept CandidatesPersist LaterTerms OwnTermCommits RepeatedEntries VotesOnDisk",
    "standard": "AnswersContainOwnWrites ElectionSafety FreshReads Monotonic OneHistory Replies",
}
"""Modules of the release's package `sim.oracles`, with oracles that they had."""


def test_no_line_of_the_table_leads_nowhere_and_no_program_can_import_its_old_path():
    for stored, now in MODULES_NOW.items():
        assert plugins.import_module(stored, "a test") is importlib.import_module(now)
        with pytest.raises(ModuleNotFoundError):
            importlib.import_module(stored)


@pytest.mark.parametrize("module", ORACLES)
def test_the_oracles_that_a_plan_may_name_are_found(module):
    for name in ORACLES[module].split():
        assert issubclass(subjects.oracle(f"sim.oracles.{module}:{name}"), Oracle)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("file", "names"),
    [
        ("raft.json", {"machine": MACHINE, "oracles": ["docs.examples.bank_total:BankTotal"]}),
        ("raft.json", {"machine": "sim.virtual.ranking_subject:RANKING", "oracles": ["sim.oracles.committed:CommittedLog"]}),
        ("bft.json", {"protocol": "sim.virtual.bft_subject:BFT"}),
    ],
    ids=["examples", "ranking", "bft"],
)
def test_a_plan_runs(file, names):
    stored = json.loads(files(RELEASE)[file][0]) | names

    assert strategies.run(plan.loads(json.dumps(stored), file))


@pytest.mark.medium
def test_a_scenario_runs(tmp_path):
    stored = tomllib.loads(files(RELEASE)["short.toml"][0].decode())
    stored["cluster"]["protocol"] = "docs.examples.paxos:Paxos"
    stored["workload"]["machine"] = MACHINE

    assert run_drill(stored, world="virtual", seed=5, out=tmp_path / "run")


def test_a_configuration_is_read_and_keeps_the_names_that_its_peers_and_its_disk_know(tmp_path):
    path = make_usable(unpack(RELEASE, tmp_path) / "kv").node_folder("n1") / "config.toml"
    lines = [line for line in path.read_text().splitlines() if not line.startswith(("protocol =", "machine ="))]
    path.write_text("\n".join([f'protocol = "{PROTOCOL}"', f'machine = "{MACHINE}"', *lines]))

    config, _ = config_file.load(path)

    assert (config.protocol, config.machine) == (PROTOCOL, MACHINE)
    assert plugins.problems(config.protocol, config.machine, ["n1", "n2", "n3"]) == {}
