"""Tests how a member that has forgotten what it signed rejoins: first a single core step by step, then clusters with faults."""

from collections.abc import Callable
from functools import partial
from itertools import count
from random import Random

import pytest
from bft_solo import BLOCK, NO_MARKS, Solo
from bft_world import BftWorld

from consensus import wire
from consensus.bft.block import Block
from consensus.bft.certificates import Checkpoint, CheckpointCertificate
from consensus.bft.committee import Committee
from consensus.bft.core import BftCore
from consensus.bft.messages import Batch, CheckpointVote, Proposal, ReadReply, ReadRequest, Timeout, Vote
from consensus.bft.signing import checkpoint_statement
from consensus.bft.storage import records
from consensus.bft.timing import SafetyViolation, Timing
from consensus.core import Out, Record, SnapshotMeta

SEVEN = tuple(f"n{number}" for number in range(1, 8))
"""n1 leads round 7 first, so the test can play the leaders of six rounds."""
EVERY_BLOCK = Timing(snapshot_bytes=0, turns=1 << 40)
"""With these limits, every block ends with a checkpoint."""
_numbers = count(1)


def draw() -> tuple[int, bytes]:
    return BLOCK, b"nonce %d" % next(_numbers)


def started(journal: list[Record], timing: Timing = NO_MARKS) -> Solo:
    solo = Solo(members=SEVEN, timing=timing, journal=journal, nonces=draw)
    solo.sync()
    return solo


def wiped(timing: Timing = NO_MARKS) -> Solo:
    return started([records.forgotten()], timing)


def nonce_of(solo: Solo) -> bytes:
    return solo.said(Batch, "now")[-1].payload


def grow(solo: Solo, parent: Block, *payloads: bytes) -> Block:
    """Let the other members certify `parent` and propose a child of it in the next round."""
    block = solo.block(parent, parent.round + 1, payloads, justify=solo.qc(parent, SEVEN[2:]))
    solo.show(block, payloads=payloads)
    return block


def commit_nonce(solo: Solo, parent: Block) -> list[Block]:
    """Returns a block with the nonce, and the two blocks that show it to be committed."""
    first = grow(solo, parent, nonce_of(solo))
    second = grow(solo, first)
    return [first, second, grow(solo, second)]


def test_a_member_that_has_forgotten_follows_the_chain_but_signs_nothing() -> None:
    solo = wiped()
    block = solo.genesis
    for round in range(1, 7):
        block = grow(solo, block, b"old %d" % round)
    for name in SEVEN[2:]:
        solo.give(name, solo.vote(name, block))
    assert solo.core.observe().facts["leader"] == "n1"
    for name in SEVEN[1:4]:
        solo.give(name, solo.timeout(name, 7, solo.qc(block)))
    solo.pass_time(10_000_000)
    assert len(solo.committed) == 5
    assert solo.keys.signed == 0
    assert solo.core.observe().facts["rejoining"] is True


def test_a_certified_nonce_is_not_enough_and_a_committed_one_is() -> None:
    solo = wiped()
    second = grow(solo, grow(solo, solo.genesis, nonce_of(solo)))
    solo.sync()
    assert solo.core.rejoining
    third = grow(solo, second)
    assert solo.core.rejoining, "a power cut would still undo it"
    solo.sync()
    facts = solo.core.observe().facts
    assert (facts["rejoining"], facts["rejoined_round"]) == (False, 1)
    grow(solo, third)
    assert [vote.round for vote in solo.said(Vote)] == [4]


def test_its_first_timeout_states_a_certificate_of_the_nonce_or_a_higher_one() -> None:
    solo = wiped()
    first = grow(solo, solo.genesis, nonce_of(solo))
    second = grow(solo, first)
    grow(solo, second)
    solo.pass_time(1_000_000)
    timeout = solo.said(Timeout)[0]
    assert (timeout.round, timeout.high_qc) == (3, solo.qc(second, SEVEN[2:]).encode())


def test_it_gives_up_a_round_whose_time_ran_out_while_it_was_silent() -> None:
    solo = wiped()
    first = solo.block(solo.genesis, 1, [nonce_of(solo)])
    second = grow(solo, first)
    grow(solo, second)
    solo.pass_time(2_000_000)
    assert solo.core.rejoining
    solo.show(first)
    solo.pass_time(1_000_000)
    assert {timeout.round for timeout in solo.said(Timeout)} == {3}


def test_a_replayed_chain_with_the_nonce_of_an_earlier_start_proves_nothing() -> None:
    before = wiped()
    solo = started(before.journal)
    assert nonce_of(solo) != nonce_of(before)
    last = grow(solo, grow(solo, grow(solo, solo.genesis, nonce_of(before))))
    solo.sync()
    assert solo.committed
    assert (solo.core.rejoining, solo.keys.signed) == (True, 0)
    commit_nonce(solo, last)
    solo.sync()
    assert solo.core.observe().facts["rejoined_round"] == 4


def test_after_a_power_cut_at_any_record_it_is_silent_or_above_the_nonce() -> None:
    solo = wiped()
    commit_nonce(solo, grow(solo, solo.genesis))
    solo.sync()
    rejoined_at = solo.journal.index(records.rejoined(2))
    for kept in range(1, len(solo.journal) + 1):
        core = started(solo.journal[:kept]).core
        assert core.rejoining == (kept <= rejoined_at)
        assert core.rejoining or core.round > 2


def test_a_new_journal_segment_keeps_the_silence_and_the_round_of_rejoining() -> None:
    solo = wiped()
    assert started(solo.core.state_records()).core.rejoining
    commit_nonce(solo, solo.genesis)
    facts = started(solo.core.state_records()).core.observe().facts
    assert (facts["rejoining"], facts["rejoined_round"]) == (False, 1)


def snapshot_at(solo: Solo, block: Block) -> None:
    solo.sync()
    solo.core.applied(block.index, bytes(32), solo.clock, solo.out)
    meta = SnapshotMeta(block.index, block.round, bytes(32), SEVEN, bytes(32), 100)
    solo.core.snapshot_taken(meta, solo.clock, solo.out)
    solo.take()


def test_it_signs_only_checkpoints_after_the_nonce_even_if_its_snapshots_lag() -> None:
    solo = wiped(EVERY_BLOCK)
    one = grow(solo, solo.genesis)
    two = grow(solo, one)
    three, four, five = commit_nonce(solo, two)
    grow(solo, five)
    for block in (one, two, three):
        snapshot_at(solo, block)
    assert not solo.core.rejoining
    assert solo.said(CheckpointVote) == []
    snapshot_at(solo, four)
    assert len(solo.said(CheckpointVote)) == 1


def test_if_a_state_commits_its_nonce_it_still_waits_for_a_certificate_of_that_round() -> None:
    solo = wiped(EVERY_BLOCK)
    block = grow(solo, solo.genesis, nonce_of(solo))
    checkpoint = Checkpoint(block.height, block.round, block.digest, block.index, bytes(32), bytes(32), bytes(32), 100)
    statement = checkpoint_statement(solo.committee, checkpoint.body())
    signatures = tuple((name, solo.notary.keyring(name).sign(statement)) for name in SEVEN[2:])
    transfer = solo.core.ledger.transfer
    transfer.checkpoints.offer(CheckpointCertificate(checkpoint, block.encoded, signatures).encode())
    transfer.add_target("n2", 0)
    solo.core.snapshot_installed(checkpoint.meta(SEVEN), solo.clock, solo.out)
    solo.take()
    solo.pass_time(1_000_000)
    assert solo.core.tree.committed.block == block
    assert (solo.core.rejoining, solo.keys.signed) == (True, 0)
    grow(solo, block)
    solo.sync()
    assert not solo.core.rejoining


def test_it_signs_no_checkpoint_while_it_is_silent() -> None:
    solo = wiped(EVERY_BLOCK)
    one = grow(solo, solo.genesis)
    grow(solo, grow(solo, one))
    snapshot_at(solo, one)
    assert solo.keys.signed == 0


@pytest.mark.parametrize("declared_by", ["record", "call"])
def test_a_restored_member_resends_nothing_from_its_old_disk(declared_by: str) -> None:
    old = started([], EVERY_BLOCK)
    one = grow(old, old.genesis)
    grow(old, grow(old, one))
    snapshot_at(old, one)
    old.pass_time(1_000_000)
    undeclared = started(old.journal, EVERY_BLOCK)
    undeclared.pass_time(1_000_000)
    assert {type(message) for _, message in undeclared.wait} == {Vote, Timeout, CheckpointVote}

    solo = started([*old.journal, records.forgotten()], EVERY_BLOCK)
    if declared_by == "call":
        solo.core = BftCore("n1", solo.committee, solo.keys, Random(1), EVERY_BLOCK, nonces=draw)
        solo.journal, solo.out = list(old.journal), Out()
        solo.core.recover(old.journal, None)
        solo.core.forget()
        solo.core.start(solo.clock, solo.out)
        solo.take()
    solo.pass_time(5_000_000)
    assert solo.wait == []
    assert started(solo.journal, EVERY_BLOCK).core.rejoining


def test_its_answer_counts_for_no_read_barrier_until_it_has_rejoined() -> None:
    solo = wiped()
    solo.give("n2", ReadRequest(5))
    assert solo.said(ReadReply, "now") == []
    solo.read(1)
    assert [dest for dest, message in solo.now if type(message) is ReadRequest] == list(SEVEN[1:])
    answer = ReadReply(solo.said(ReadRequest, "now")[0].nonce, solo.genesis_qc.encode())
    for name in SEVEN[1:5]:
        solo.give(name, answer)
    assert solo.reads == [], "four others are no quorum"
    solo.give("n6", answer)
    assert solo.reads == [(1, 0)]
    commit_nonce(solo, solo.genesis)
    solo.give("n2", ReadRequest(6))
    assert [reply.nonce for reply in solo.said(ReadReply, "now")] == [6]


def test_with_a_full_disk_it_draws_its_nonce_when_there_is_space() -> None:
    solo = wiped()
    core = BftCore("n1", solo.committee, solo.keys, Random(1), NO_MARKS, nonces=draw)
    core.recover([records.forgotten()], None)
    core.ledger.journal.set_room(1)
    out = Out()
    core.start(0, out)
    assert out.now == []
    core.disk_space(1000, 1, out)
    assert {type(message) for _, message in out.now} == {Batch}


def test_a_missing_or_repeating_source_of_nonces_is_an_error() -> None:
    with pytest.raises(ValueError, match="made without `nonces`"):
        Solo(journal=[records.forgotten()])
    solo = Solo(journal=[records.forgotten()], nonces=lambda: (BLOCK, b"same"))
    solo.sync()
    with pytest.raises(SafetyViolation, match="a nonce was drawn twice"):
        solo.again(nonces=lambda: (BLOCK, b"same"))


@pytest.mark.parametrize(
    ("record", "reason"), [(records.rejoined(3), "no certificate of that round"), ((records.REJOINED, b""), "0 bytes, not 8")]
)
def test_a_journal_that_ends_the_silence_without_proof_is_refused(record: Record, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        started([records.forgotten(), record])


# ------------------------------------------------------------------------------------------------------ clusters


def cluster(seed: int, size: int = 4, committee: Committee | None = None) -> BftWorld:
    """Returns a cluster. It remembers all that a member has signed, also after the member has lost its disk."""
    return BftWorld(seed, size, committee=committee, make=partial(BftCore, nonces=draw))


def copy_disk(world: BftWorld, name: str) -> Callable[[], None]:
    """Returns a function that puts today's disk back, and declares that."""
    host = world.hosts[name]
    disk, snapshot, snapshots = list(host.disk), host.snapshot, dict(host.snapshots)

    def restore() -> None:
        world.crash(name)
        host.disk, host.snapshot, host.snapshots = [*disk, records.forgotten()], snapshot, dict(snapshots)
        world.boot(name)

    return restore


def wipe(world: BftWorld, name: str) -> None:
    host = world.hosts[name]
    world.crash(name)
    host.disk, host.snapshot, host.snapshots = [records.forgotten()], None, {}
    world.boot(name)


def all_rejoined(world: BftWorld) -> bool:
    return not any(host.up.rejoining for host in world.hosts.values())


def load(world: BftWorld, batches: int, until: Callable[[], bool] = lambda: False) -> None:
    for _ in range(batches):
        if until():
            return
        world.propose("n1", b"%d/" % world.now + bytes(400))
        world.run(5_000)


def test_in_an_idle_cluster_every_member_in_turn_rejoins_and_is_then_needed() -> None:
    world = cluster(0)
    for name, dark in zip(world.names, ("n2", "n3", "n4", "n1"), strict=True):
        wipe(world, name)
        assert world.run(5_000_000, lambda: all_rejoined(world))
        world.settle(without=(dark,))
        world.settle()
    assert all(host.up.observe().facts["evidence"] == [] for host in world.hosts.values())


def test_under_load_it_rejoins_although_a_state_transfer_skips_its_nonce() -> None:
    world = cluster(1)
    load(world, 60)
    wipe(world, "n4")
    world.arrives = lambda source, dest, message: dest != "n4"
    load(world, 100)
    nonces = {payload for payload in world.payloads() if payload.startswith(b"nonce")}
    assert len(nonces) == 1
    world.arrives = lambda source, dest, message: True
    load(world, 1000, until=lambda: all_rejoined(world))
    assert all_rejoined(world)
    assert len({payload for payload in world.payloads() if payload.startswith(b"nonce")}) > 1


def test_more_forgetful_members_than_may_fail_stay_silent() -> None:
    world = cluster(2)
    world.settle()
    wipe(world, "n1")
    wipe(world, "n2")
    signers = set()

    def watch(source: str, dest: str, data: bytes) -> bool:
        if type(wire.decode(data)) in (Vote, Timeout, Proposal, CheckpointVote):
            signers.add(source)
        return True

    world.run(100_000)
    world.arrives = watch
    assert not world.run(3_000_000, lambda: not world.hosts["n1"].up.rejoining or not world.hosts["n2"].up.rejoining)
    assert signers == {"n3", "n4"}


def test_two_of_six_members_rejoin_at_once() -> None:
    world = cluster(3, 6, Committee("world", 1, SEVEN[:6], 2, 1))
    load(world, 40)
    wipe(world, "n2")
    wipe(world, "n5")
    assert world.run(10_000_000, lambda: all_rejoined(world))
    world.settle(without=("n1", "n3"))


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.parametrize("seed", range(8))
def test_despite_random_faults_and_a_second_loss_no_member_contradicts_itself(seed: int) -> None:
    world = cluster(seed)
    for name in world.rng.sample(world.names, 2):
        world.storm(10)
        restore = copy_disk(world, name)
        world.storm(15)
        wipe(world, name)
        world.storm(15)
        restore()
        world.storm(10)
        world.settle()
        assert world.run(10_000_000, lambda: all_rejoined(world))
    world.settle(without=(next(other for other in world.names if other != name),))
