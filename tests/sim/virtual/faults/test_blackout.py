"""A node returns from a blackout with an older or a fresh disk, and the intact nodes with its entries return last."""

import pytest

from consensus.bft.storage import rollback
from consensus.raft.extensions.stamps import PeerStamps
from sim.faults.fault import Fault
from sim.virtual.plan import Load, Plan
from sim.virtual.records.caveats import NOTICED_LOSS, UNNOTICED_LOSS
from sim.virtual.records.result import RunResult
from sim.virtual.world import observed

pytestmark = [pytest.mark.simulation, pytest.mark.medium]

SEED = 5
"""With this seed, n1 follows, and a node that lacks the entries gets to know its later disk."""
KINDS = {"older disk": {"age": 200_000, "rest": 1_000}, "wipe": {}}


def run(kind: str, **plan: object) -> RunResult:
    params = {"node": "n1", "blackout": True, "met": 600_000, "late": 1_500_000, **KINDS[kind]}
    faults = (Fault(1, kind, 600_000, 4_500_000, params),)
    load = Load(pause=(30_000, 60_000), queries=0.0)
    return observed(Plan(SEED, clients=2, load=load, duration=4_500_000, schedule=faults, quorum=0, **plan)).run()


def with_raft(kind: str, **plan: object) -> RunResult:
    return run(kind, timing={"pulse": 50_000, "slow": 0}, **{"nodes": 3, **plan})


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("shape", [{"nodes": 3}, {"nodes": 5}, {"nodes": 3, "witnesses": 1}], ids=str)
def test_raft_loses_nothing_and_the_node_rejoins(kind: str, shape: dict[str, int]) -> None:
    result = with_raft(kind, **shape)

    assert result.outcome == "ok", result.text
    assert result.notes["rejoins"] == 1
    assert not {NOTICED_LOSS, UNNOTICED_LOSS} & set(result.notes)


@pytest.mark.parametrize("kind", KINDS)
def test_no_loss_is_excused_because_the_nodes_have_recorded_nothing(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(PeerStamps, "recover", lambda self, journal: None)

    assert with_raft(kind).oracle == "remembered disks"


@pytest.mark.parametrize("kind", KINDS)
def test_a_bft_member_notices_and_rejoins(kind: str) -> None:
    result = run(kind, protocol="bft", nodes=4)

    assert result.outcome == "ok", result.text
    assert (result.notes["rolled_back"], result.notes["rejoined"]) == (1, 1)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("notices", [True, False])
def test_two_restored_bft_members_of_four_would_fork_the_log(kind: str, notices: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    if not notices:
        monkeypatch.setattr(rollback, "has_forgotten_vote", lambda ledger, qc: False)
        monkeypatch.setattr(rollback, "has_forgotten_timeout", lambda ledger, tc: False)

    result = run(kind, protocol="bft", nodes=4, over_budget=True)

    assert result.outcome == ("ok" if notices else "violation"), result.text
