"""Finality proofs of a cluster whose committee changes."""

import json
from dataclasses import dataclass, replace

import pytest
from bft_replicas import NAMES, TIMING
from changing_replicas import ChangingCluster

from consensus.bft.epochs.lineage import Lineage
from node.io.server.protocols import proof_of
from node.replica.finality import NoProof, Proof, from_json, to_json, verify_across_epochs


@dataclass
class Changed:
    """A cluster in epoch 3, and a proof from each epoch. n4 has left in the first change."""

    cluster: ChangingCluster
    proofs: dict[int, Proof]

    def trusting(self, first: int, newest: int) -> Lineage:
        known = self.cluster.core("n1").lineage
        lineage = Lineage("bench", known.roster(first), known.verify)
        for handover in known.handovers[first - 1 : newest - 1]:
            lineage.extend(handover)
        return lineage


def newest_proof(cluster: ChangingCluster, name: str = "n1") -> Proof:
    core = cluster.core(name)
    return from_json(json.dumps(to_json(proof_of(core, core.tree.committed.block.index))))


def new_cluster() -> ChangingCluster:
    cluster = ChangingCluster(timing=replace(TIMING, snapshot_bytes=1 << 20))
    cluster.write("n1")
    return cluster


@pytest.fixture(scope="module")
def changed() -> Changed:
    cluster = new_cluster()
    proofs = {1: newest_proof(cluster)}
    for epoch, last in ((2, "n5"), (3, "n6")):
        cluster.change(*NAMES[:3], last)
        cluster.write("n1")
        proofs[epoch] = newest_proof(cluster)
    cluster.run(100)
    return Changed(cluster, proofs)


@pytest.mark.parametrize(("first", "newest"), [(1, 1), (1, 2), (1, 3), (2, 2), (3, 3)])
def test_a_proof_convinces_whoever_trusts_its_committee_or_an_earlier_one(changed, first, newest) -> None:
    shown = verify_across_epochs(changed.proofs[3], changed.trusting(first, newest))

    assert (shown.index, shown.epoch, shown.ended_at) == (changed.proofs[3].index, 3, None)


def test_only_a_proof_with_handovers_has_the_new_format(changed) -> None:
    first, later = to_json(changed.proofs[1]), to_json(changed.proofs[2])

    assert (first["version"], later["version"]) == (1, 2)
    assert "handovers" not in first


def test_the_result_says_that_the_committee_has_ended(changed) -> None:
    lineage = changed.trusting(1, 3)

    shown = verify_across_epochs(changed.proofs[1], lineage)

    assert shown.ended_at == lineage.committee(2).start_index


def test_an_ended_committee_cannot_prove_an_entry_after_its_end(changed) -> None:
    # The same founders, in a history in which they never hand over.
    unchanged, lineage = new_cluster(), changed.trusting(1, 2)
    while newest_proof(unchanged).index <= lineage.committee(2).start_index:
        unchanged.write("n1")
    verify_across_epochs(newest_proof(unchanged), changed.trusting(1, 1))

    with pytest.raises(NoProof, match="has ended"):
        verify_across_epochs(newest_proof(unchanged), lineage)


def test_an_ended_committee_cannot_name_other_successors(changed) -> None:
    other = new_cluster()
    other.change("n1", "m1", "m2", "m3")
    other.write("n1")

    with pytest.raises(NoProof):
        verify_across_epochs(newest_proof(other), changed.trusting(1, 2))


@pytest.mark.parametrize("kept", [(), (1,), (1, 0), (0, 0)])
def test_a_proof_without_the_right_handovers_is_refused(changed, kept) -> None:
    proof = changed.proofs[3]

    with pytest.raises(NoProof, match="handover"):
        verify_across_epochs(replace(proof, handovers=tuple(proof.handovers[at] for at in kept)), changed.trusting(1, 1))


def test_a_follower_makes_proofs(changed) -> None:
    proof = newest_proof(changed.cluster, "n4")

    assert verify_across_epochs(proof, changed.trusting(1, 1)).epoch == 3


def test_a_node_says_why_it_cannot_prove_an_entry_of_an_ended_epoch(changed) -> None:
    with pytest.raises(NoProof, match="has ended"):
        proof_of(changed.cluster.core("n1"), changed.proofs[2].index)
