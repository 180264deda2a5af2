"""Tests of recovery after power cuts: which messages a BFT node sends again, which it must never send, and which journals are
invalid."""

import dataclasses
import random

import pytest
from bft_chain import checkpoint_at, checkpoint_vote
from bft_solo import BLOCK, FOUR, NO_MARKS, Solo
from bft_world import BftWorld

from consensus.bft.block import Block, batch_digest, decode_block, genesis
from consensus.bft.certificates import CheckpointCertificate, decode_qc
from consensus.bft.committee import Committee
from consensus.bft.core import BftCore
from consensus.bft.messages import Blocks, Certificates, CheckpointVote, Proposal, Timeout, Vote
from consensus.bft.rules import Safety
from consensus.bft.storage import records
from consensus.bft.storage.tree import Tree
from consensus.core import EntryKind, Record, SnapshotMeta, entry_payload
from sim.faults.byzantine.keys import Notary

MARKS = dataclasses.replace(NO_MARKS, mark_heights=1, snapshot_bytes=200)


def test_after_a_power_cut_a_node_resends_its_vote_and_signs_no_other_in_that_round() -> None:
    """Two bugs of real systems: after the restart, a node had forgotten its vote, or it tried to sign the old vote again and
    could not."""
    solo = Solo("n1")
    solo.show(solo.block(solo.genesis, 1))
    solo.sync()
    said = solo.said(Vote)
    back = solo.again()
    assert back.said(Vote) == said
    assert back.keys.signed == 0
    back.show(solo.block(solo.genesis, 1, [b"other"]), payloads=[b"other"])
    assert [vote for _, vote in back.wait if type(vote) is Vote and vote != said[0]] == []


def test_a_vote_that_was_lost_before_it_was_sent_does_not_prevent_another_one() -> None:
    solo = Solo("n1")
    solo.show(solo.block(solo.genesis, 1))
    assert solo.records
    back = solo.again()  # nothing in its journal was durable
    assert not back.said(Vote)
    other = solo.block(solo.genesis, 1, [b"other"])
    back.show(other, payloads=[b"other"])
    assert back.said(Vote)[0].block == other.digest


def test_a_node_counts_its_own_vote_again_after_a_power_cut() -> None:
    """All nodes recorded their votes and lost power before sending them. If a node did not count its own vote after the restart,
    one vote would be missing forever."""
    solo = Solo("n1")
    one = solo.block(solo.genesis, 1)
    solo.show(one)
    solo.sync()
    back = solo.again()
    for name in ("n2", "n3"):
        back.give(name, solo.vote(name, one))
    assert back.core.high_qc.round == 1


def test_a_node_counts_its_own_timeout_again_after_a_power_cut_and_resends_it_unchanged() -> None:
    solo = Solo("n1")
    solo.pass_time(2_000_000)
    solo.sync()
    back = solo.again()
    assert back.said(Timeout) == [solo.said(Timeout)[0]]
    assert back.keys.signed == 0
    for name in ("n2", "n3"):
        back.give(name, solo.timeout(name, 1, solo.genesis_qc))
    assert back.core.round == 2
    third = Solo("n1", journal=solo.journal)
    third.show(third.block(third.genesis, 1))
    assert not third.said(Vote), "it gave up that round before the power cut"


def test_a_restarted_leader_resends_its_proposal_and_makes_no_other_in_that_round() -> None:
    solo = Solo("n2")
    solo.propose(b"a")
    solo.sync()
    back = solo.again()
    assert back.said(Proposal) == solo.said(Proposal)
    back.propose(b"b")
    back.pass_time(100_000)
    assert {proposal.block for proposal in back.said(Proposal)} == {solo.said(Proposal)[0].block}


def test_after_a_power_cut_the_round_follows_from_the_certificates_in_the_journal() -> None:
    solo = Solo("n1")
    solo.chain(1, 2, 3)
    solo.give("n2", solo.timeout("n2", 5, solo.core.high_qc, solo.tc(4, solo.core.high_qc)))
    solo.sync()
    assert solo.core.round == 5
    assert solo.again().core.round == 3, "the timeout certificate of round 4 was not in the journal"
    solo.pass_time(2_000_000)
    assert solo.again().core.round == 5


def test_a_node_that_voted_for_a_block_has_its_parents_certificate_after_a_power_cut() -> None:
    """Its timeouts must contain this certificate or a higher one, and so must its replies to read requests of other nodes."""
    solo = Solo("n1")
    solo.chain(1, 2, 3)
    solo.sync()
    back = solo.again()
    assert back.core.high_qc.round == 2
    back.pass_time(2_000_000)
    assert decode_qc(back.said(Timeout)[0].high_qc).round == 2


def test_after_a_restart_committed_entries_are_delivered_again_in_the_same_order() -> None:
    solo = Solo("n1")
    one = solo.block(solo.genesis, 1, [b"a", b"b"])
    solo.show(one, payloads=[b"a", b"b"])
    two = solo.block(one, 2)
    solo.show(two)
    three = solo.block(two, 3)
    solo.show(three)
    solo.sync()
    assert [entry_payload(entry) for entry in solo.committed] == [b"a", b"b"]
    assert solo.again().committed == solo.committed


def test_recovery_commits_all_blocks_in_one_step(monkeypatch: pytest.MonkeyPatch) -> None:
    """Committing block by block takes quadratic time: 2 s for a journal with 4,700 blocks, and 8 s with four nodes at once."""
    solo = Solo("n1")
    parent = solo.genesis
    for round in range(1, 41):
        parent = solo.block(parent, round)
        if parent.author == "n1":  # n1 proposed a different block itself; the others have certified this one
            solo.give("n2", Certificates(1, solo.qc(parent).encode(), b"", b""))
            solo.give("n2", Blocks([parent.encoded]))
        else:
            solo.show(parent)
    solo.sync()
    commits = []
    right = Tree.commit
    monkeypatch.setattr(Tree, "commit", lambda self, target: commits.append(target) or right(self, target))
    back = solo.again()
    assert len(commits) == 1
    committed = back.core.tree.committed
    assert committed.block.round >= 30
    assert solo.core.tree.get(committed.block.digest) is not None
    assert {placed.parent.block.digest for placed in back.core.tree.open.values()} >= {committed.block.digest}


def test_waiting_batches_survive_a_restart_and_are_proposed_later() -> None:
    solo = Solo("n2")
    solo.core.resign(solo.clock, solo.out)
    solo.propose(b"a", b"b")
    solo.sync()
    back = solo.again()
    assert back.core.ledger.payloads.waiting
    named = decode_block(back.said(Proposal)[0].block).payload
    assert named == (batch_digest(BLOCK, b"a"), batch_digest(BLOCK, b"b"))


def test_a_batch_is_recorded_again_with_a_second_block_that_contains_it() -> None:
    """Old blocks and their batches are removed from the journal, so the first copy of the batch may no longer be there."""
    solo = Solo("n1")
    one = solo.block(solo.genesis, 1, [b"a"])
    solo.show(one, payloads=[b"a"])
    two = solo.block(one, 2)
    solo.show(two)
    three = solo.block(two, 3)
    solo.show(three)
    solo.sync()
    assert [entry_payload(entry) for entry in solo.committed] == [b"a"]
    again = solo.block(three, 5, [b"a"])
    solo.show(again, solo.tc(4, solo.qc(three)))
    assert solo.core.tree.get(again.digest) is not None
    assert records.batch("n2", BLOCK, b"a") in solo.records


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(6))
def test_any_prefix_of_a_journal_can_be_recovered_and_keeps_the_last_vote_in_it(seed: int) -> None:
    """Simulates a power cut after each record."""
    world = BftWorld(seed)
    for number in range(12):
        world.propose(world.names[number % 4], b"%d" % number)
        world.run(40_000)
    world.run(500_000)
    host = world.hosts["n1"]
    kept = 0
    # A new file of the journal starts with several records, up to the first SAFETY record. A power cut keeps all of them or none.
    kinds = [kind for kind, _ in host.disk]
    begun = kinds.index(records.SAFETY) + 1 if kinds[0] == records.BASE else 0
    for end in range(len(host.disk) + 1):
        core = world.fresh("n1", 0)
        if end < begun:
            continue
        core.recover(host.disk[:end], host.snapshot)
        kept += 1
        votes = [data for kind, data in host.disk[:end] if kind == records.SAFETY]
        if votes:
            last_signed = records.replay([(records.SAFETY, votes[-1])], core.tree.root.block).last_signed
            assert last_signed is not None
            assert core.state.safety.voted_round == last_signed.safety.voted_round
            assert core.state.safety.timeout_round == last_signed.safety.timeout_round
    assert kept > 20


@pytest.mark.parametrize("seed", range(5))
def test_the_log_grows_again_after_all_nodes_lost_power_before_their_timeouts_arrived(seed: int) -> None:
    """If nodes did not count their own timeouts after the restart, no node would ever leave that round (commonware #4275)."""
    world = BftWorld(seed)
    world.run(300_000)
    world.arrives = lambda source, dest, message: False
    for name in world.names:
        world.propose(name, b"x" + name.encode())
    world.run(2_000_000)
    assert all(host.up.state.safety.timeout_round >= host.up.round for host in world.hosts.values())
    for name in world.names:
        world.crash(name)
    world.arrives = lambda source, dest, message: True
    world.settle()


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(8))
def test_after_power_cuts_of_all_nodes_no_entry_is_lost_and_no_node_votes_twice(seed: int) -> None:
    """`BftWorld` checks every message and every committed entry."""
    world = BftWorld(seed)
    for moment in range(12):
        world.propose(world.rng.choice(world.names), b"%d" % moment)
        for _ in range(world.rng.randrange(120)):
            world.step()
        for name in world.names:
            world.crash(name)
        for name in world.names:
            world.boot(name)
    world.settle()
    assert len(world.committed) > 4


def committee(epoch: int = 1) -> Committee:
    return Committee.usual("solo", epoch, FOUR)


def fresh(epoch: int = 1) -> BftCore:
    keys = Notary(FOUR).keyring("n1")
    return BftCore("n1", committee(epoch), keys, random.Random(0), NO_MARKS)


def some_journal() -> Solo:
    solo = Solo("n1")
    one = solo.block(solo.genesis, 1, [b"a"])
    solo.show(one, payloads=[b"a"])
    solo.show(solo.block(one, 2))
    solo.sync()
    return solo


def test_a_journal_that_contradicts_itself_is_refused_with_the_reason() -> None:
    journal = some_journal().journal
    fresh().recover(journal, None)
    without_batch = [record for record in journal if record[0] != records.BATCH]
    blocks = [record for record in journal if record[0] == records.BLOCK]
    votes = [record for record in journal if record[0] == records.SAFETY]
    for bad, words in (
        (without_batch, "batches are not in the journal"),
        ([record for record in journal if record != blocks[0]], "without its parent"),
        ([*journal, votes[0]], "goes back"),
        ([*journal, (99, b"")], "unknown record kind 99"),
        ([*journal, (records.BLOCK, b"no block")], f"journal record {len(journal)}"),
        ([*journal, (records.SAFETY, b"\xc1")], f"journal record {len(journal)}"),
    ):
        with pytest.raises(ValueError, match=words):
            fresh().recover(bad, None)


def test_a_journal_of_another_epoch_is_refused_with_the_reason() -> None:
    solo = some_journal()
    votes = [record for record in solo.journal if record[0] == records.SAFETY]
    with pytest.raises(ValueError, match="epoch"):
        fresh(2).recover(votes, None)
    with pytest.raises(ValueError, match="epoch"):
        fresh(2).recover(solo.core.state_records(), None)


def test_a_snapshot_that_matches_no_block_in_the_journal_is_refused_with_the_reason() -> None:
    journal = some_journal().journal
    meta = SnapshotMeta(7, 3, bytes(32), FOUR, bytes(32), 0)
    with pytest.raises(ValueError, match="no block in the journal ends there"):
        fresh().recover(journal, meta)


def marked_fork(solo: Solo) -> tuple[Block, Block, Block]:
    """The leader of round 1 sends this core one block, and the other members a different block that ends with the same entry
    index. The others certify theirs, and the core fetches it. Returns both blocks and a child of the certified one. Both blocks
    end with a checkpoint."""
    payloads = [b"mine" + bytes(300), b"theirs" + bytes(298)]
    mine, theirs = (solo.block(solo.genesis, 1, [payload]) for payload in payloads)
    assert (mine.index, mine.mark) == (theirs.index, EntryKind.CHECKPOINT)
    solo.show(mine, payloads=payloads)
    solo.give("n2", Certificates(1, solo.qc(theirs).encode(), b"", b""))
    solo.give("n2", Blocks([theirs.encoded]))
    return mine, theirs, solo.block(theirs, 2)


def test_if_two_blocks_end_at_the_same_entry_a_snapshot_there_belongs_to_the_certified_one() -> None:
    """Found by seed 5 of a campaign in which a leader forks the chain while the power fails. A node that mistook the other block
    for the committed one could never follow the chain again."""
    solo = Solo("n1", timing=MARKS)
    _, theirs, child = marked_fork(solo)
    solo.show(child)
    solo.give("n2", Certificates(1, solo.qc(child).encode(), b"", b""))
    solo.sync()
    assert len(solo.committed) == 2
    back = solo.again(SnapshotMeta(theirs.index, 1, bytes(32), FOUR, bytes(32), 0))
    assert back.core.tree.committed.block == theirs


def test_entries_up_to_a_mark_are_delivered_only_when_their_blocks_certificate_is_durable() -> None:
    """A snapshot may be taken at an entry that is a mark. If a leader forks the chain, two blocks can have a mark at one index.
    After a restart, only the certificate tells to which of the two the snapshot belongs."""
    solo = Solo("n1", timing=MARKS)
    _, _, child = marked_fork(solo)
    solo.sync()
    solo.show(child)
    solo.give("n2", Certificates(1, solo.qc(child).encode(), b"", b""))
    assert solo.core.observe().commit_index == 2
    assert solo.committed == []
    solo.sync()
    assert len(solo.committed) == 2


def test_state_records_rebuild_the_same_state_at_any_moment() -> None:
    world = BftWorld(3)
    world.storm(60)
    for host in world.hosts.values():
        world.boot(host.name)
        again = world.fresh(host.name, 0)
        state = host.up.state_records()
        again.recover(state, host.snapshot)
        assert again.state.safety == host.up.state.safety
        assert again.high_qc == host.up.high_qc
        assert again.tree.committed.block == host.up.tree.committed.block
        assert set(again.state_records()) == set(state)


# ------------------------------------------------------------------------------------ journals that the tests write
LONG = bytes(300)
"""With `MARKS`, a block that contains this batch ends with a checkpoint."""


def blocks(*chain: Block) -> list[Record]:
    return [(records.BLOCK, block.encoded) for block in chain]


def batch(payload: bytes) -> Record:
    return records.batch("n2", BLOCK, payload)


def highest(solo: Solo, block: Block) -> Record:
    """Returns a record in which the certificate of `block` is the highest one."""
    return records.LastSigned(1, Safety(), high_qc=solo.qc(block).encode()).record()


def own_vote(solo: Solo, block: Block) -> CheckpointVote:
    return checkpoint_vote(solo.committee, "n1", checkpoint_at(block))


def certificate(solo: Solo, block: Block) -> bytes:
    checkpoint = checkpoint_at(block)
    signatures = tuple((name, checkpoint_vote(solo.committee, name, checkpoint).signature) for name in FOUR[1:])
    return CheckpointCertificate(checkpoint, block.encoded, signatures).encode()


def snapshot_at(block: Block) -> SnapshotMeta:
    return checkpoint_at(block).meta(FOUR)


def state_records(solo: Solo, kind: int) -> list[Record]:
    return [record for record in solo.core.state_records() if record[0] == kind]


def committed_after_restart(*journal: Record) -> Block:
    return Solo(journal=journal).core.tree.committed.block


# ------------------------------------------------------------------------------------------------- committing again


@pytest.mark.parametrize(("round", "commits"), [(2, True), (3, False)])
@pytest.mark.parametrize("place", ["in a block", "with the last signed messages"])
def test_a_recorded_certificate_commits_the_parent_only_if_the_rounds_are_consecutive(
    place: str, round: int, commits: bool
) -> None:
    solo = Solo()
    parent = solo.block(solo.genesis, 1)
    child = solo.block(parent, round)
    if place == "in a block":
        # The highest certificate is for a block that is not in the journal, so it commits nothing.
        grandchild = solo.block(child, 5)
        rest = [*blocks(grandchild), highest(solo, solo.block(grandchild, 7))]
    else:
        rest = [highest(solo, child)]
    assert committed_after_restart(*blocks(parent, child), *rest) == (parent if commits else solo.genesis)


def test_a_block_that_was_recorded_as_committed_is_committed_again_without_certificates() -> None:
    solo = Solo()
    one = solo.block(solo.genesis, 1)
    assert committed_after_restart(*blocks(one)) == solo.genesis
    assert committed_after_restart(*blocks(one), (records.COMMIT, one.digest)) == one


def test_a_journal_that_commits_blocks_on_two_branches_is_refused() -> None:
    solo = Solo()
    one, rival = solo.block(solo.genesis, 1), solo.block(solo.genesis, 2)
    child = solo.block(rival, 3)
    with pytest.raises(ValueError, match="the block of round 1 contradicts what is committed"):
        Solo(journal=[*blocks(one, rival, child), (records.COMMIT, one.digest), highest(solo, child)])


# ------------------------------------------------------------------------------------- base, snapshot and checkpoints


def test_a_journal_whose_base_is_of_another_epoch_is_refused() -> None:
    with pytest.raises(ValueError, match="this journal is of epoch 2; the committee's is 1"):
        Solo(journal=[(records.BASE, genesis(Committee.usual("solo", 2, FOUR)).encoded)])


def test_a_snapshot_that_ends_before_the_base_is_refused_with_the_reason() -> None:
    solo = Solo()
    one = solo.block(solo.genesis, 1, [b"a"])
    two = solo.block(one, 2, [b"b"])
    journal = [(records.BASE, two.encoded)]
    assert Solo(journal=journal, snapshot=snapshot_at(two)).core.tree.committed.block == two
    with pytest.raises(ValueError, match="the journal starts after entry 2, but the newest snapshot ends at 1"):
        Solo(journal=journal, snapshot=snapshot_at(one))


def test_a_vote_for_an_uncertified_checkpoint_is_sent_again_after_a_restart() -> None:
    solo = Solo(timing=MARKS)
    one = solo.block(solo.genesis, 1, [LONG])
    vote = own_vote(solo, one)
    solo.journal = [batch(LONG), *blocks(one), highest(solo, one), records.own_checkpoint(vote)]
    back = solo.again(snapshot_at(one))
    back.pass_time(2_000_000)
    assert vote in back.said(CheckpointVote)


def test_a_vote_for_a_checkpoint_below_the_base_is_dropped_at_a_restart() -> None:
    solo = Solo(timing=MARKS)
    one = solo.block(solo.genesis, 1, [LONG])
    two = solo.block(one, 2, [LONG])
    solo.journal = [batch(LONG), *blocks(one), records.own_checkpoint(own_vote(solo, one)), (records.BASE, two.encoded)]
    assert state_records(solo.again(snapshot_at(two)), records.OWN_CHECKPOINT) == []


# ------------------------------------------------------------------------------------------------ a new journal file


def test_a_new_journal_file_has_the_certificate_of_the_state_that_is_being_fetched_once() -> None:
    solo = Solo(timing=MARKS)
    one = solo.block(solo.genesis, 1, [LONG])
    offered = certificate(solo, one)
    solo.give("n2", Certificates(1, solo.qc(solo.block(one, 2)).encode(), b"", b""))
    solo.give("n2", Certificates(1, b"", b"", offered))
    solo.sync()
    assert solo.installs
    assert state_records(solo, records.CHECKPOINT) == [(records.CHECKPOINT, offered)]


def test_a_new_journal_file_has_each_batch_once_whether_it_is_in_two_blocks_or_in_none() -> None:
    solo = Solo()
    one, rival = (solo.block(solo.genesis, round, [b"twice"]) for round in (1, 2))
    batches = [batch(b"twice"), batch(b"waiting")]
    assert state_records(Solo(journal=[*batches, *blocks(one, rival)]), records.BATCH) == batches


def test_a_new_journal_file_leaves_out_the_batches_that_were_ordered_up_to_its_base() -> None:
    """After a restart, they would be proposed again."""
    solo = Solo(timing=MARKS)
    one = solo.block(solo.genesis, 1, [LONG])
    solo.journal = [batch(LONG), batch(b"waiting"), *blocks(one), highest(solo, one)]
    back = solo.again(snapshot_at(one))
    back.give("n2", Certificates(1, b"", b"", certificate(solo, one)))
    assert state_records(back, records.BASE) == [(records.BASE, one.encoded)]
    assert back.core.ledger.payloads.get(batch_digest(BLOCK, LONG)) is not None, "peers may still fetch it"
    assert state_records(back, records.BATCH) == [batch(b"waiting")]
