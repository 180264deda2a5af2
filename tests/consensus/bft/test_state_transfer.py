"""Tests of state transfer at checkpoints: with a single core, with a simulated cluster, and with `StateTransfer` alone."""

import dataclasses

import pytest
from bft_chain import Growing
from bft_checkpoints import FOUR, ONE, STATE, THREE, TWO, certificate_of, meta_of, vote_of
from bft_solo import BLOCK, NO_MARKS, Solo
from bft_world import BftWorld

from consensus.bft.block import Block, batch_digest, decode_block
from consensus.bft.certificates import Checkpoint, CheckpointCertificate
from consensus.bft.chain import leader_of
from consensus.bft.messages import Batch, BatchRequest, BlockRequest, Blocks, Certificates, CheckpointVote, Proposal
from consensus.bft.signing import checkpoint_statement
from consensus.bft.storage import records
from consensus.bft.storage.checkpoints import StateTransfer
from consensus.bft.timing import Timing
from consensus.core import NEVER, EntryKind, Out, SnapshotMeta, entry_position
from sim.faults.byzantine.keys import Notary

TIMING = dataclasses.replace(NO_MARKS, mark_heights=1, snapshot_bytes=200)


def grown(solo: Solo, rounds: int, parent: Block | None = None) -> list[Block]:
    """Returns a chain of blocks that all end with a checkpoint. The core does not receive them."""
    parent = parent or solo.genesis
    made = []
    for round in range(parent.round + 1, parent.round + 1 + rounds):
        parent = solo.block(parent, round, [b"%d" % round + bytes(300)])
        made.append(parent)
    return made


def certificate(solo: Solo, block: Block, signers: tuple[str, ...] = ("n2", "n3", "n4")) -> CheckpointCertificate:
    checkpoint = Checkpoint(block.height, block.round, block.digest, block.index, bytes(32), b"d" * 32, b"r" * 32, 50)
    statement = checkpoint_statement(solo.committee, checkpoint.body())
    signatures = tuple((name, solo.notary.keyring(name).sign(statement)) for name in signers)
    return CheckpointCertificate(checkpoint, block.encoded, signatures)


def behind(solo: Solo, blocks: list[Block]) -> None:
    """Let the core learn that there are blocks that it does not have."""
    high = solo.qc(blocks[-1])
    solo.give("n2", Certificates(1, high.encode(), b"", b""))
    assert [m for _, m in solo.now if type(m) is BlockRequest]


def show(solo: Solo, sender: str, offered: CheckpointCertificate) -> None:
    solo.give(sender, Certificates(1, b"", b"", offered.encode()))
    solo.sync()


def test_a_node_fetches_a_certified_state_if_a_peer_has_deleted_the_blocks_that_it_needs() -> None:
    solo = Solo("n1", timing=TIMING)
    blocks = grown(solo, 3)
    assert blocks[1].mark == EntryKind.CHECKPOINT
    behind(solo, blocks)
    offered = certificate(solo, blocks[1])
    solo.give("n3", Certificates(1, b"", b"", offered.encode()))
    assert solo.installs == [], "first, the certificate must be in the journal"
    solo.sync()
    (install,) = solo.installs
    assert install == ("n3", offered.checkpoint.meta(solo.committee.members))


def test_the_fetch_starts_only_when_the_certificate_is_durable_and_not_after_an_earlier_write() -> None:
    solo = Solo("n1", timing=TIMING)
    blocks = grown(solo, 3)
    behind(solo, blocks)
    solo.give("n2", Batch("n2", BLOCK, b"a"))
    first = solo.out.ticket
    solo.give("n3", Certificates(1, b"", b"", certificate(solo, blocks[1]).encode()))
    solo.core.persisted(first, solo.clock, solo.out)
    solo.take()
    assert solo.installs == []
    solo.sync()
    assert len(solo.installs) == 1


def test_a_state_is_requested_from_one_peer_after_the_other_until_it_is_installed() -> None:
    solo = Solo("n1", timing=TIMING)
    blocks = grown(solo, 3)
    behind(solo, blocks)
    show(solo, "n3", certificate(solo, blocks[1]))
    solo.pass_time(4 * TIMING.resend)
    assert {peer for peer, _ in solo.installs} == {"n2", "n3", "n4"}
    meta = solo.installs[0][1]
    solo.core.snapshot_installed(meta, solo.clock, solo.out)
    solo.take()
    solo.sync()
    before = len(solo.installs)
    solo.pass_time(4 * TIMING.resend)
    assert len(solo.installs) == before
    view = solo.core.observe()
    assert (view.commit_index, view.durable_index) == (meta.index, meta.index)
    back = solo.again(meta)
    assert back.core.observe().commit_index == meta.index


def test_an_older_checkpoint_never_replaces_the_one_that_is_being_fetched() -> None:
    """In CVE-2025-24371, a peer that reported a lower height than before kept a node from ever catching up."""
    solo = Solo("n1", timing=TIMING)
    blocks = grown(solo, 5)
    behind(solo, blocks)
    newer, older = certificate(solo, blocks[3]), certificate(solo, blocks[1])
    show(solo, "n3", newer)
    show(solo, "n4", older)
    solo.pass_time(5 * TIMING.resend)
    assert {meta.index for _, meta in solo.installs} == {blocks[3].index}


def test_a_state_is_fetched_only_if_a_quorum_has_signed_its_hash() -> None:
    solo = Solo("n1", timing=TIMING)
    blocks = grown(solo, 3)
    behind(solo, blocks)
    good = certificate(solo, blocks[1])
    changed = dataclasses.replace(good.checkpoint, root=b"x" * 32)
    few = certificate(solo, blocks[1], ("n2", "n3"))
    other_header = dataclasses.replace(good, header=blocks[0].encoded)
    for bad in (dataclasses.replace(good, checkpoint=changed), few, other_header):
        show(solo, "n3", bad)
    assert solo.installs == []
    assert solo.core.rejected["invalid certificate"] == 3
    show(solo, "n3", good)
    assert solo.installs


def test_a_member_fetches_a_state_if_one_peer_has_deleted_a_batch_although_another_may_still_send_it() -> None:
    solo = Solo("n1", timing=TIMING)
    blocks = grown(solo, 3)
    solo.give("n2", Certificates(1, solo.qc(blocks[-1]).encode(), b"", b""))
    solo.give("n2", Blocks([block.encoded for block in reversed(blocks)]))
    (silent,) = {peer for peer, message in solo.now if type(message) is BatchRequest}
    solo.now.clear()
    solo.pass_time(TIMING.resend)
    assert (silent, BlockRequest(blocks[0].digest, 1, 0)) in solo.now
    assert not solo.core.sync.behind
    solo.give(silent, Certificates(1, b"", b"", certificate(solo, blocks[1]).encode()))
    solo.sync()
    assert solo.installs


def test_a_node_that_lacks_no_blocks_does_not_fetch_a_state() -> None:
    solo = Solo("n1", timing=TIMING)
    blocks = grown(solo, 2)
    show(solo, "n3", certificate(solo, blocks[1]))
    assert solo.installs == []


def test_a_node_recovers_from_a_power_cut_before_and_after_the_fetched_snapshot_is_durable() -> None:
    solo = Solo("n1", timing=TIMING)
    blocks = grown(solo, 3)
    behind(solo, blocks)
    show(solo, "n3", certificate(solo, blocks[1]))
    meta = solo.installs[0][1]
    early = solo.again()  # the snapshot was not durable
    assert early.core.observe().commit_index == 0
    late = solo.again(meta)  # the snapshot was durable, but the journal does not mention it
    assert late.core.observe().commit_index == meta.index
    late.sync()
    assert late.again(meta).core.observe().commit_index == meta.index
    with pytest.raises(ValueError, match="no snapshot covers"):
        late.again(None)


def test_votes_for_a_checkpoint_survive_a_power_cut_and_are_resent_until_it_is_certified() -> None:
    world = BftWorld(11)
    world.arrives = lambda source, dest, data: data[1] != 30  # messages of kind 30, `CheckpointVote`, are lost
    for number in range(12):
        world.propose("n1", b"%d/" % number + bytes(400))
        world.run(40_000)
    assert world.stats["snapshot"] >= 4
    assert all(host.up.ledger.transfer.checkpoints.index == 0 for host in world.hosts.values())
    for name in world.names:
        world.crash(name)
    world.settle()
    world.run(1_000_000)
    assert all(host.up.ledger.transfer.checkpoints.index > 0 for host in world.hosts.values())


def test_blocks_are_kept_until_a_quorum_has_signed_a_later_checkpoint() -> None:
    """Otherwise a node that has fallen behind could fetch neither the blocks nor a certified state."""
    world = BftWorld(12)
    world.settle()
    world.crash("n4")
    world.arrives = lambda source, dest, data: data[1] != 30
    for number in range(30):
        world.propose("n1", b"%d/" % number + bytes(400))
        world.run(40_000)
    marks = [entry for entry in world.committed if entry_position(entry)[2] == EntryKind.CHECKPOINT]
    assert len(marks) > 3
    world.boot("n4")
    assert world.run(10_000_000, lambda: world.hosts["n4"].index == len(world.committed))
    assert not world.stats["installed"]


def test_a_member_that_signs_two_states_of_one_checkpoint_leaves_evidence() -> None:
    solo = Solo("n1", timing=TIMING)
    block = grown(solo, 2)[1]
    for root in (b"r" * 32, b"x" * 32):
        good = certificate(solo, block).checkpoint
        body = dataclasses.replace(good, root=root).body()
        signature = solo.notary.keyring("n3").sign(checkpoint_statement(solo.committee, body))
        solo.give("n3", CheckpointVote(1, body, signature))
    (proof,) = solo.core.observe().facts["evidence"]
    assert (proof["node"], proof["kind"]) == ("n3", "checkpoint")


def test_installing_a_snapshot_that_was_not_requested_raises_an_error() -> None:
    solo = Solo("n1", timing=TIMING)
    meta = SnapshotMeta(9, 3, bytes(32), solo.committee.members, bytes(32), 0)
    with pytest.raises(AssertionError, match="not requested"):
        solo.core.snapshot_installed(meta, solo.clock, solo.out)


def test_a_batch_from_before_a_state_was_installed_is_still_there_for_a_later_block() -> None:
    solo = Solo("n1", timing=TIMING)
    blocks = grown(solo, 5)
    behind(solo, blocks)
    show(solo, "n3", certificate(solo, blocks[-2]))
    solo.show(blocks[-1], payloads=[b"5" + bytes(300)])
    waiting = b"nobody ever ordered this"
    solo.give("n2", Batch("n2", BLOCK, waiting))
    meta = solo.installs[0][1]
    solo.core.snapshot_installed(meta, solo.clock, solo.out)
    solo.take()
    solo.sync()
    assert solo.core.tree.get(blocks[-1].digest) is not None
    assert not solo.core.ledger.payloads.known(batch_digest(BLOCK, waiting)), "the installed state may include it already"
    back = solo.again(meta)
    assert back.core.tree.get(blocks[-1].digest) is not None
    assert back.core.observe().last_index == blocks[-1].index


def test_a_node_recovers_with_a_fetched_state_even_if_it_was_fetching_a_newer_one() -> None:
    """The snapshot was durable, but not the journal record that follows it, and the newest certificate in the journal is for
    another checkpoint."""
    solo = Solo("n1", timing=TIMING)
    blocks = grown(solo, 5)
    behind(solo, blocks)
    show(solo, "n3", certificate(solo, blocks[1]))
    first = solo.installs[0][1]
    show(solo, "n4", certificate(solo, blocks[3]))
    newer = solo.installs[-1][1]
    assert newer.index > first.index
    back = solo.again(first)
    assert back.core.observe().commit_index == first.index
    back.sync()
    assert back.again(first).core.observe().commit_index == first.index
    assert solo.again(newer).core.observe().commit_index == newer.index
    # The same, with a journal that was replaced in between.
    anew = Solo("n1", timing=TIMING, journal=solo.core.state_records(), snapshot=first, committee=solo.committee)
    assert anew.core.observe().commit_index == first.index
    too_few = certificate(solo, blocks[1], ("n2", "n3"))
    forged = [(records.CHECKPOINT, too_few.encode()), *solo.journal[1:]]
    with pytest.raises(ValueError, match="the journal contradicts itself"):
        Solo("n1", timing=TIMING, journal=[*solo.journal, *forged[:1]], snapshot=first, committee=solo.committee)


def behind_a_checkpoint() -> tuple[Solo, Block, Block]:
    """Returns (a node that is behind, block of round 1, block of round 3). The node will lead round 6. It has both blocks, and a
    certificate only for the first. The second is a checkpoint. The node also lacks the payload of another block."""
    leads = Solo("n1", timing=TIMING)
    one = leads.block(leads.genesis, 1, [b"1" + bytes(300)])
    solo = Solo(leader_of(one, 6, leads.committee), timing=TIMING, committee=leads.committee)
    solo.show(one, payloads=[b"1" + bytes(300)])
    held = solo.block(one, 3, [b"3" + bytes(300)])
    assert held.mark == EntryKind.CHECKPOINT
    solo.show(held, solo.tc(2, solo.qc(one)), payloads=[b"3" + bytes(300)])
    lacking = solo.block(one, 4, [b"nobody has it"])
    solo.show(lacking, solo.tc(3, solo.qc(one)))
    solo.sync()
    solo.pass_time(4 * TIMING.resend)
    assert solo.core.sync.behind
    assert solo.core.node not in (one.author, held.author, lacking.author)
    return solo, one, held


def test_a_leader_whose_state_is_ahead_of_its_certificates_proposes_nothing() -> None:
    """The node has the checkpoint's block but no certificate for it. It receives the checkpoint, and then leads a round in which
    its highest certificate is for an earlier block."""
    solo, one, held = behind_a_checkpoint()
    show(solo, "n2", certificate(solo, held))
    (peer, meta), *_ = solo.installs
    solo.core.snapshot_installed(meta, solo.clock, solo.out)
    solo.take()
    solo.sync()
    solo.propose(b"something")
    solo.give(peer, Certificates(1, b"", solo.tc(5, solo.qc(one)).encode(), b""))
    solo.sync()
    view = solo.core.observe()
    assert (view.facts["round"], view.commit_index) == (6, held.index)
    assert 6 not in [decode_block(said.block).round for said in solo.said(Proposal)]
    solo.give(peer, Certificates(1, solo.qc(held).encode(), b"", b""))
    solo.sync()
    assert solo.core.observe().commit_index == held.index


def test_after_a_fetched_state_a_new_segment_of_the_journal_begins_there_even_if_a_later_one_is_certified() -> None:
    solo, _, held = behind_a_checkpoint()
    show(solo, "n2", certificate(solo, held))
    (_, meta), *_ = solo.installs
    show(solo, "n2", certificate(solo, solo.block(held, 5, [b"5" + bytes(300)])))
    solo.core.snapshot_installed(meta, solo.clock, solo.out)
    solo.take()
    again = Solo(solo.core.node, timing=TIMING, journal=solo.core.state_records(), snapshot=meta, committee=solo.committee)
    assert again.core.observe().commit_index == held.index


# -------------------------------------------------------------------------------------------- `StateTransfer` alone

RESEND = 1000


@pytest.fixture
def transfer() -> StateTransfer:
    """The state transfer of member a."""
    return StateTransfer("a", FOUR, Notary(FOUR.members).keyring("a"), RESEND)


def apply(transfer: StateTransfer, *blocks: Block) -> None:
    """Deliver all the blocks, and then apply them."""
    for block in blocks:
        transfer.delivered(block)
    for block in blocks:
        transfer.applied(block.index, STATE)


def fetch(transfer: StateTransfer, block: Block, sender: str = "b", now: int = 0) -> Out:
    """Start to fetch the state after `block`."""
    out = Out()
    transfer.checkpoints.offer(certificate_of(block))
    assert transfer.add_target(sender, 0)
    transfer.recorded(1)
    transfer.persisted(1, now, out)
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


def test_the_anchor_follows_the_newest_snapshot_while_the_certificate_is_ahead(transfer: StateTransfer) -> None:
    apply(transfer, ONE, TWO)
    transfer.checkpoints.offer(certificate_of(THREE))
    for taken, anchor in ((ONE, ONE), (TWO, TWO), (ONE, TWO)):
        transfer.taken(meta_of(taken), 0)
        assert transfer.covered_block() == anchor.digest


def test_a_snapshot_that_is_reported_again_does_not_displace_a_newer_fetched_one(transfer: StateTransfer) -> None:
    apply(transfer, ONE)
    transfer.taken(meta_of(ONE), 0)
    fetch(transfer, TWO)
    transfer.installed(meta_of(TWO))
    transfer.taken(meta_of(ONE), 0)
    transfer.checkpoints.offer(certificate_of(THREE))
    assert transfer.covered_block() == TWO.digest


def test_the_snapshot_from_before_a_restart_becomes_the_anchor_when_it_is_certified(transfer: StateTransfer) -> None:
    transfer.snapshot_index = TWO.index  # recovery sets only the index
    transfer.checkpoints.offer(certificate_of(TWO))
    assert transfer.covered_block() == TWO.digest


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


def test_a_newer_target_neither_gives_its_sender_the_first_place_nor_prolongs_a_turn(transfer: StateTransfer) -> None:
    fetch(transfer, ONE, "b")
    assert timeout(transfer, RESEND).install == ("c", meta_of(ONE))
    assert fetch(transfer, TWO, "b", now=RESEND + 1).install == ("c", meta_of(TWO))
    assert timeout(transfer, 2 * RESEND).install == ("d", meta_of(TWO))


def test_fetching_goes_on_until_the_log_reaches_the_newest_target(transfer: StateTransfer) -> None:
    fetch(transfer, ONE)
    fetch(transfer, TWO)
    transfer.reached(TWO.index - 1, 1)
    assert (transfer.open_certificates(), transfer.deadline) == ([certificate_of(TWO)], RESEND)
    transfer.reached(TWO.index, 2)
    assert (transfer.open_certificates(), transfer.deadline) == ([], NEVER)
