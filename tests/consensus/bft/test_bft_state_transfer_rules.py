"""Rules of `StateTransfer`: which checkpoints a node votes for, when it repeats votes and requests, where its journal starts, and
which states it fetches."""

from __future__ import annotations

import pytest
from bft_chain import Growing
from bft_checkpoints import CHAIN, FOUR, ONE, STATE, THREE, TWO, certificate_of, meta_of, vote_of

from consensus.bft.block import Block
from consensus.bft.state_transfer import StateTransfer
from consensus.bft.timing import Timing
from consensus.bft.tree import Tree
from consensus.core import NEVER, Out
from sim.faults.byzantine.keys import Notary

RESEND = 1000


@pytest.fixture
def transfer() -> StateTransfer:
    """The state transfer of member a."""
    return StateTransfer("a", FOUR, Notary(FOUR.members).keyring("a"), RESEND)


@pytest.fixture
def tree() -> Tree:
    """A tree in which the three blocks are committed."""
    tree = Tree(CHAIN.blocks[0])
    for block in (ONE, TWO, THREE):
        tree.commit(tree.add(block, tree.committed, (), 0))
    return tree


def apply(transfer: StateTransfer, *blocks: Block) -> None:
    """Deliver all the blocks, and then apply them."""
    for block in blocks:
        transfer.delivered(block)
    for block in blocks:
        transfer.applied(block.index, STATE)


def fetch(transfer: StateTransfer, block: Block, sender: str = "b") -> Out:
    """Start to fetch the state after `block`, at time 0."""
    out = Out()
    transfer.checkpoints.offer(certificate_of(block))
    assert transfer.add_target(sender, 0)
    transfer.recorded(1)
    transfer.persisted(1, 0, out)
    return out


def timeout(transfer: StateTransfer, now: int) -> Out:
    out = Out()
    transfer.timeout(now, ["b"], out)
    return out


# ------------------------------------------------------------------------------------------------- own checkpoints


def test_each_snapshot_at_a_checkpoint_gives_the_vote_for_that_checkpoint(transfer: StateTransfer) -> None:
    apply(transfer, ONE, TWO)
    assert transfer.taken(meta_of(ONE), 0) == vote_of("a", ONE)
    assert transfer.taken(meta_of(TWO), 0) == vote_of("a", TWO)


def test_an_empty_block_after_a_checkpoint_does_not_take_its_place(transfer: StateTransfer) -> None:
    chain = Growing(FOUR, Timing())
    chain.blocks.append(ONE)
    empty = chain.grow()
    assert (empty.index, empty.mark) == (ONE.index, 0)
    transfer.delivered(ONE)
    transfer.delivered(empty)
    transfer.applied(ONE.index, STATE)
    assert transfer.taken(meta_of(ONE), 0) == vote_of("a", ONE)


def test_a_mark_is_forgotten_when_a_later_one_is_applied(transfer: StateTransfer) -> None:
    # A node does not report the marks that it passes while its state is being repaired. Their blocks must not pile up.
    transfer.delivered(ONE)
    apply(transfer, TWO)
    transfer.applied(ONE.index, STATE)
    assert transfer.taken(meta_of(ONE), 0) is None


def test_votes_are_resent_at_a_fixed_interval_until_they_are_certified(transfer: StateTransfer) -> None:
    apply(transfer, ONE, TWO)
    transfer.taken(meta_of(ONE), 5)
    transfer.taken(meta_of(TWO), 9)
    due = 5 + 4 * RESEND
    assert transfer.deadline == due, "a later vote does not postpone the earlier one"
    assert timeout(transfer, due - 1).wait == []
    assert timeout(transfer, due).wait == [("b", vote_of("a", ONE)), ("b", vote_of("a", TWO))]
    assert transfer.deadline == due + 4 * RESEND
    transfer.checkpoints.offer(certificate_of(TWO))
    transfer.update_deadline(due)
    assert transfer.deadline == NEVER


def test_a_certificate_covers_the_votes_for_its_checkpoint_and_for_earlier_ones(transfer: StateTransfer) -> None:
    transfer.checkpoints.offer(certificate_of(TWO))
    assert [transfer.certified(vote_of("b", block)) for block in (ONE, TWO, THREE)] == [True, True, False]


def test_a_certified_checkpoint_is_above_lower_heights_only(transfer: StateTransfer) -> None:
    transfer.checkpoints.offer(certificate_of(TWO))
    assert [transfer.has_checkpoint_above(block.height) for block in (ONE, TWO, THREE)] == [True, False, False]


# --------------------------------------------------------------------------------------------------- journal start


def test_the_anchor_follows_the_newest_snapshot_while_the_certificate_is_ahead(transfer: StateTransfer, tree: Tree) -> None:
    apply(transfer, ONE, TWO)
    transfer.checkpoints.offer(certificate_of(THREE))
    for taken, anchor in ((ONE, ONE), (TWO, TWO), (ONE, TWO)):
        transfer.taken(meta_of(taken), 0)
        assert transfer.anchor(tree) is tree.get(anchor.digest)


def test_a_snapshot_that_is_reported_again_does_not_displace_a_newer_fetched_one(transfer: StateTransfer, tree: Tree) -> None:
    apply(transfer, ONE)
    transfer.taken(meta_of(ONE), 0)
    fetch(transfer, TWO)
    transfer.installed(meta_of(TWO))
    transfer.taken(meta_of(ONE), 0)
    transfer.checkpoints.offer(certificate_of(THREE))
    assert transfer.anchor(tree) is tree.get(TWO.digest)


def test_the_snapshot_from_before_a_restart_becomes_the_anchor_when_it_is_certified(transfer: StateTransfer, tree: Tree) -> None:
    transfer.snapshot_index = TWO.index  # recovery sets only the index
    transfer.checkpoints.offer(certificate_of(TWO))
    assert transfer.anchor(tree) is tree.get(TWO.digest)


def test_the_journal_starts_at_the_root_until_there_is_an_anchor(transfer: StateTransfer, tree: Tree) -> None:
    assert transfer.anchor_block(tree) is tree.root
    transfer.move_anchor(tree, tree.committed)
    assert transfer.anchor_block(tree) is tree.committed


def test_blocks_are_kept_from_the_previous_anchor_if_there_is_one(transfer: StateTransfer, tree: Tree) -> None:
    three, two, _ = tree.path_above(tree.root)
    assert transfer.move_anchor(tree, two) is two
    assert transfer.move_anchor(tree, three) is two


# -------------------------------------------------------------------------------------------------- state transfer


def test_a_target_must_be_certified_and_ahead_of_the_log_and_of_all_targets(transfer: StateTransfer) -> None:
    assert transfer.add_target("b", 0) == b""
    transfer.checkpoints.offer(certificate_of(TWO))
    assert transfer.add_target("b", TWO.index) == b""
    assert transfer.target == 0
    assert transfer.add_target("b", TWO.index - 1) == certificate_of(TWO)
    assert transfer.target == TWO.index
    assert transfer.add_target("c", 0) == b""


@pytest.mark.parametrize(("sender", "asked"), [("d", "d"), ("stranger", "b")])
def test_the_sender_of_the_certificate_is_asked_first_if_it_is_a_member(transfer: StateTransfer, sender: str, asked: str) -> None:
    assert fetch(transfer, ONE, sender).install == (asked, meta_of(ONE))


def test_a_state_is_requested_again_only_when_the_resend_time_has_passed(transfer: StateTransfer) -> None:
    fetch(transfer, ONE)
    out = Out()
    transfer.persisted(2, 1, out)
    assert out.install is None, "later writes to the journal cause no request"
    assert timeout(transfer, RESEND - 1).install is None
    assert timeout(transfer, RESEND).install == ("c", meta_of(ONE))


def test_fetching_goes_on_until_the_log_reaches_the_newest_target(transfer: StateTransfer) -> None:
    fetch(transfer, ONE)
    fetch(transfer, TWO)
    transfer.reached(TWO.index - 1, 1)
    assert (transfer.open_certificates(), transfer.deadline) == ([certificate_of(TWO)], RESEND)
    transfer.reached(TWO.index, 2)
    assert (transfer.open_certificates(), transfer.deadline) == ([], NEVER)
