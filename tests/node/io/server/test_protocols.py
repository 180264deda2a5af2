"""Tests of the finality proofs that a node builds from the blocks of its BFT core."""

import pytest
from bft_solo import Solo

from consensus.bft.messages import Certificates
from node.io.server.protocols import proof_of
from node.replica.finality import NoProof, verify


def test_every_proof_is_valid_even_if_the_newest_certificate_has_arrived_before_its_block() -> None:
    solo = Solo("n1", [f"n{number}" for number in range(1, 8)])
    parent = solo.genesis
    for round in range(1, 6):
        payload = b"%d" % round
        parent = solo.block(parent, round, [payload])
        solo.show(parent, payloads=[payload])
    missing = solo.qc(solo.block(parent, 6))
    solo.give("n2", Certificates(1, missing.encode(), b"", b""))
    assert solo.core.tree.get(solo.core.high_qc.block) is None
    assert solo.core.observe().commit_index == 3
    for index in (1, 2, 3):
        assert verify(proof_of(solo.core, index), solo.committee, solo.keys).payload == b"%d" % index
    with pytest.raises(NoProof, match="entry 4 is not committed here yet"):
        proof_of(solo.core, 4)
