"""Tests of the oracles of the BFT log. Each must report a violation, and accept correct behaviour
that looks similar."""

from types import SimpleNamespace
from typing import Any

import msgpack
import pytest

from consensus import wire
from consensus.bft import block as blocks
from consensus.bft.block import Block, batch_digest, genesis, genesis_qc, make_block
from consensus.bft.certificates import Checkpoint, QuorumCertificate, TimeoutCertificate
from consensus.bft.chain import extend
from consensus.bft.messages import Certificates, CheckpointVote, Proposal, Timeout, Vote
from consensus.bft.signing import checkpoint_statement, proposal_statement, timeout_statement, vote_statement
from consensus.bft.timing import Timing
from consensus.core import encode_entry
from node.protocol import Answer
from node.state.signed_requests import open_statement, submit_statement
from sim.check.history import Operation
from sim.faults.byzantine.committee import CLUSTER, committee, notary
from sim.virtual.determinism.timeline import Clock, Timeline
from sim.virtual.oracles.bft import BftLog, Blame, Checkpoints, TrueAges
from sim.virtual.oracles.bft_chain import Chain
from sim.virtual.oracles.bft_rules import DurableMessages, OneMessagePerRound, VoteRules
from sim.virtual.oracles.oracle import Oracle, Violation
from sim.virtual.records.damage import DamageRecord

NAMES = ["n1", "n2", "n3", "n4"]
HERE = committee(NAMES)
KEYS = notary(tuple(NAMES), 2)
ROOT = genesis(HERE)


def world(*byzantine: str) -> Any:
    """Returns the parts of a simulated cluster that the oracles use."""
    made = SimpleNamespace(
        names=NAMES, plan=SimpleNamespace(clients=2, committee=None, timing={}), may_lie=1, timeline=Timeline(),
        byzantine=dict.fromkeys(byzantine, "x"), damage=DamageRecord(), signed={}, count=lambda what: None, lineage=None,
    )  # fmt: skip
    made.hosts = {
        name: SimpleNamespace(name=name, lied=name in byzantine, life=1, replica=None, clock=Clock(), world=made)
        for name in NAMES
    }
    return made


def sign(name: str, statement: bytes) -> bytes:
    return KEYS.signer(name).sign(statement)


def vote(name: str, block: Block) -> Vote:
    return Vote(1, block.round, block.digest, sign(name, vote_statement(HERE, block.round, block.digest)))


def qc(block: Block, signers: list[str] = NAMES[:3]) -> bytes:
    if block.round == 0:
        return genesis_qc(HERE).encode()
    votes = tuple((name, vote(name, block).signature) for name in signers)
    return QuorumCertificate(block.round, block.digest, votes).encode()


def child(parent: Block, round: int, author: str = "n1", payload: tuple[bytes, ...] = (), justify: bytes = b"") -> Block:
    named = [(batch_digest(1, item), len(item)) for item in payload]
    return extend(parent, justify or qc(parent), round, author, named, HERE, Timing())


def proposal(block: Block, author: str = "n1", tc: bytes = b"") -> Proposal:
    return Proposal(block.encoded, tc, sign(author, proposal_statement(HERE, block.round, block.digest)))


def timeout(name: str, round: int, high: Block = ROOT) -> Timeout:
    return Timeout(1, round, qc(high), b"", sign(name, timeout_statement(HERE, round, high.round)))


def say(oracle: Oracle, name: str, message: Any) -> None:
    """Tell an oracle that a node sends a message to n4."""
    oracle.said(oracle.world.hosts[name], "n4", message)


# ------------------------------------------------------------------------------------------------------- the log


def bundle(at: Any, key: str = "c1", session: int = 5, command: bytes = b"put", forged: bool = False) -> list[Any]:
    """Returns a signed command as it appears in a log entry. `forged`: no simulated client has signed it."""
    signer = KEYS.client(key)
    signature = signer.sign(submit_statement(CLUSTER, session, 0, [1], [command]))
    if not forged:
        at.signed[signature] = (signer.public, session, 0, (1,), (command,))
    return [3, session, 0, [1], [command], signer.public, signature]


def entry(index: int, *groups: Any, round: int = 1) -> bytes:
    return encode_entry(index, round, 1, msgpack.packb(list(groups)))


def test_the_log_may_contain_only_commands_that_clients_have_signed() -> None:
    at = world()
    oracle = BftLog(at)
    host = at.hosts["n1"]
    signer = KEYS.client("c1")
    opening = signer.sign(open_statement(CLUSTER, signer.public, 3))
    at.signed[opening] = (signer.public, 3)
    oracle.entered(host, entry(1, bundle(at), [4, signer.public, 3, opening]))
    oracle.entered(host, encode_entry(2, 1, 2, b""))
    good = bundle(at, command=b"more")
    for bad in (
        bundle(at, command=b"never", forged=True),
        [*good[:4], [b"changed"], *good[5:]],
        [good[0], 6, *good[2:]],
        [*good[:5], KEYS.client("c2").public, good[6]],
        [4, signer.public, 4, opening],
        [0, 5, 0, [1], [b"put"]],
    ):
        with pytest.raises(Violation, match="no client has signed"):
            oracle.entered(host, entry(len(oracle.log()) + 1, bad))
    with pytest.raises(Violation, match="of kind 0"):
        oracle.entered(host, encode_entry(len(oracle.log()) + 1, 1, 0, b""))


def test_honest_members_with_different_logs_are_found_and_byzantine_members_are_ignored() -> None:
    at = world("n4")
    oracle = BftLog(at)
    one, two = entry(1, bundle(at)), entry(1, bundle(at, command=b"other"))
    oracle.entered(at.hosts["n4"], two)
    oracle.entered(at.hosts["n1"], one)
    oracle.entered(at.hosts["n2"], one)
    oracle.entered(at.hosts["n4"], two)
    with pytest.raises(Violation, match="another entry at index 1 than n1"):
        oracle.entered(at.hosts["n3"], two)
    with pytest.raises(Violation, match="no node has applied entry 2"):
        oracle.entered(at.hosts["n1"], entry(3, bundle(at)))


# ------------------------------------------------------------------------------------------------------ messages


def test_a_vote_may_be_repeated_but_not_changed() -> None:
    oracle = OneMessagePerRound(world())
    one, two = child(ROOT, 1), child(ROOT, 1, payload=(b"x",))
    say(oracle, "n2", vote("n2", one))
    say(oracle, "n2", vote("n2", one))
    say(oracle, "n3", vote("n3", two))
    with pytest.raises(Violation, match="n2 votes for two blocks in round 1"):
        say(oracle, "n2", vote("n2", two))


def test_a_node_sends_one_timeout_and_one_proposal_per_round() -> None:
    oracle = OneMessagePerRound(world())
    one = child(ROOT, 1)
    say(oracle, "n2", timeout("n2", 2))
    say(oracle, "n2", timeout("n2", 2))
    with pytest.raises(Violation, match="two different timeouts for round 2"):
        say(oracle, "n2", timeout("n2", 2, one))
    say(oracle, "n1", proposal(one))
    with pytest.raises(Violation, match="two blocks in round 1"):
        say(oracle, "n1", proposal(child(ROOT, 1, payload=(b"x",))))
    with pytest.raises(Violation, match="a block of n1"):
        say(oracle, "n2", proposal(one, "n2"))


def safety(voted: int, given_up: int = 0, proposed: int = 0, said: Vote | None = None) -> tuple[int, bytes]:
    """Returns the journal record that keeps a node from voting twice: the latest rounds in which it voted, timed out and
    proposed, and its last vote."""
    encoded = wire.encode(said) if said else b""
    return 3, msgpack.packb([1, [voted, 0, given_up, proposed], encoded, b"", [], b"", b""])


def kept(payload: bytes) -> tuple[int, bytes]:
    """Returns the journal record of a batch of commands from n1."""
    return 1, bytes((1, 2)) + b"n1" + payload


def durable(*records: tuple[int, bytes]) -> tuple[DurableMessages, Any]:
    """Returns an oracle that has seen these records of n1 become durable."""
    at = world()
    oracle = DurableMessages(at)
    host = at.hosts["n1"]
    oracle.formatted(host)
    oracle.recorded(host, list(records))
    oracle.written(host, 1)
    oracle.synced(host, 1)
    return oracle, host


def test_nothing_is_sent_before_it_is_on_disk() -> None:
    block = child(ROOT, 1, payload=(b"x",))
    mine = vote("n1", block)
    records = [(2, block.encoded), kept(b"x"), safety(1, said=mine)]
    oracle, host = durable(*records)
    oracle.said(host, "n2", mine)
    for lacking, words in ((records[1:], "not on its disk"), (records[::2], "payload"), (records[:2], "on its disk is 0")):
        oracle, host = durable(*lacking)
        with pytest.raises(Violation, match=words):
            oracle.said(host, "n2", mine)
    oracle, host = durable(*records[:2])
    oracle.recorded(host, [records[2]])
    oracle.written(host, 2)
    with pytest.raises(Violation, match="on its disk is 0"):
        oracle.said(host, "n2", mine)
    oracle.synced(host, 2)
    oracle.said(host, "n2", mine)
    for message in (timeout("n1", 2), proposal(block)):
        with pytest.raises(Violation, match="on its disk is 0"):
            oracle.said(host, "n2", message)


def test_a_node_does_not_vote_in_a_round_after_it_has_timed_out_in_it() -> None:
    one, two = child(ROOT, 1), child(ROOT, 2)
    oracle, host = durable(safety(1, 0, said=vote("n1", one)), safety(1, 1, said=vote("n1", one)))
    oracle.recorded(host, [safety(2, 1, said=vote("n1", two))])
    oracle.recorded(host, [safety(2, 4, said=vote("n1", two))])
    with pytest.raises(Violation, match="votes in round 3 after it timed out in round 4"):
        oracle.recorded(host, [safety(3, 4, said=vote("n1", child(ROOT, 3)))])
    with pytest.raises(Violation, match="changes its vote"):
        oracle.recorded(host, [safety(2, 4, said=vote("n1", child(ROOT, 2, payload=(b"x",))))])
    with pytest.raises(Violation, match="goes back from 4 to 2"):
        oracle.recorded(host, [safety(2, 2, said=vote("n1", two))])


def test_a_vote_that_was_sent_must_survive_a_power_cut_and_one_that_was_not_sent_need_not() -> None:
    one = child(ROOT, 1)
    oracle, host = durable((2, one.encoded), safety(1, 0, said=vote("n1", one)))
    oracle.recorded(host, [safety(1, 1, said=vote("n1", one))])
    oracle.went_down(host)
    oracle.recovered(host, [(2, one.encoded), safety(1, 0, said=vote("n1", one))])
    oracle.said(host, "n2", vote("n1", one))
    oracle.went_down(host)
    with pytest.raises(Violation, match="has voted in round 1; after a restart its journal says 0"):
        oracle.recovered(host, [(2, one.encoded)])


# --------------------------------------------------------------------------------------------------------- chain


def apply(oracle: Chain, name: str, index: int, round: int) -> None:
    host = oracle.world.hosts[name]
    oracle.entered(host, encode_entry(index, round, 1, b""))
    oracle.applied(host, index, bytes(32))
    oracle.world.timeline.run(oracle.world.timeline.now + 1)


def test_certificates_from_honest_members_must_be_valid() -> None:
    one = child(ROOT, 1)
    stranger = QuorumCertificate(1, one.digest, tuple((name, bytes(64)) for name in ("a", "b", "c"))).encode()
    doubled = QuorumCertificate(1, one.digest, (("n1", vote("n1", one).signature),) * 3).encode()
    borrowed = QuorumCertificate(2, one.digest, tuple((n, vote(n, one).signature) for n in NAMES)).encode()
    for bad, words in (
        (qc(one, NAMES[:2]), "2 votes, but a quorum is 3"),
        (stranger, "not members"),
        (doubled, "two votes of one member"),
        (borrowed, "has not signed the vote"),
        (b"\xc1", "not a quorum certificate"),
    ):
        with pytest.raises(Violation, match=words):
            say(Chain(world()), "n2", Certificates(1, bad, b"", b""))
        oracle = Chain(world("n2"))
        oracle.overheard(oracle.world.hosts["n2"], "n1", Certificates(1, bad, b"", b""))
    rows = tuple((name, 0, timeout(name, 2).signature) for name in NAMES[:3])
    say(Chain(world()), "n2", Certificates(1, b"", TimeoutCertificate(2, rows, qc(ROOT)).encode(), b""))
    with pytest.raises(Violation, match="must carry the certificate"):
        say(Chain(world()), "n2", Certificates(1, b"", TimeoutCertificate(2, rows, qc(one)).encode(), b""))
    with pytest.raises(Violation, match="not its own"):
        say(Chain(world()), "n3", vote("n2", one))


def test_entries_are_applied_only_after_two_blocks_of_consecutive_rounds_are_certified() -> None:
    oracle = Chain(world())
    one = child(ROOT, 1, payload=(b"x",))
    gap = child(one, 3, payload=(b"y",))
    far = child(gap, 5)
    end = child(far, 6)
    for block in (one, gap, far, end):
        say(oracle, "n1", proposal(block))
    with pytest.raises(Violation, match="no two certified"):
        apply(oracle, "n1", 2, 3)
    for name in NAMES[:3]:
        say(oracle, name, vote(name, far))
    with pytest.raises(Violation, match="no two certified blocks"):
        apply(oracle, "n1", 2, 3)
    for name in NAMES[:2]:
        say(oracle, name, vote(name, end))
    with pytest.raises(Violation, match="no two certified blocks"):
        apply(oracle, "n1", 2, 3)
    # The node's own vote may leave in the same turn. Votes of Byzantine nodes count as well.
    oracle.overheard(oracle.world.hosts["n4"], "n1", vote("n4", end))
    apply(oracle, "n1", 2, 3)
    apply(oracle, "n1", 1, 1)


def test_two_certified_blocks_of_a_round_are_a_fork() -> None:
    oracle = Chain(world())
    one, two = child(ROOT, 1), child(ROOT, 1, payload=(b"x",))
    say(oracle, "n2", Certificates(1, qc(one), b"", b""))
    with pytest.raises(Violation, match="two blocks of round 1 are certified"):
        say(oracle, "n2", Certificates(1, qc(two), b"", b""))


def test_a_fork_counts_even_if_only_a_byzantine_member_reveals_it() -> None:
    oracle = Chain(world())
    one, two = child(ROOT, 1), child(ROOT, 1, payload=(b"x",))
    liar = oracle.world.hosts["n4"]
    oracle.overheard(liar, "n1", Certificates(1, b"no certificate", b"", b""))
    oracle.overheard(liar, "n1", Certificates(1, qc(one), b"", b""))
    with pytest.raises(Violation, match="two blocks of round 1 are certified"):
        oracle.overheard(liar, "n1", Certificates(1, qc(two), b"", b""))


# -------------------------------------------------------------------------------------------- checkpoints and blame


def test_honest_members_sign_one_state_at_a_checkpoint() -> None:
    at = world("n4")
    oracle = Checkpoints(at)
    state = Checkpoint(3, 3, bytes(32), 9, bytes(32), bytes(32), bytes(32), 100)
    other = Checkpoint(3, 3, bytes(32), 9, bytes(32), b"\1" * 32, bytes(32), 100)

    def signed(name: str, checkpoint: Checkpoint) -> CheckpointVote:
        body = checkpoint.body()
        return CheckpointVote(1, body, sign(name, checkpoint_statement(HERE, body)))

    say(oracle, "n1", signed("n1", state))
    say(oracle, "n2", signed("n2", state))
    with pytest.raises(Violation, match="another state at index 9 than n1"):
        say(oracle, "n3", signed("n3", other))
    with pytest.raises(Violation, match="an invalid signature"):
        say(oracle, "n3", signed("n2", state))


def test_evidence_names_only_byzantine_members_and_honest_messages_are_not_rejected() -> None:
    def shows(at: Any, **facts: Any) -> Blame:
        view = SimpleNamespace(facts=facts)
        at.hosts["n1"].replica = SimpleNamespace(core=SimpleNamespace(observe=lambda: view))
        return Blame(at)

    found = [{"node": "n4", "round": 3, "kind": "vote", "first": "", "second": ""}]
    shows(world("n4"), evidence=found, rejected={"vote: signature": 3}).finished()
    shows(world(), evidence=[], rejected={}).finished()
    with pytest.raises(Violation, match="evidence against n4, which was never Byzantine"):
        shows(world("n2"), evidence=found).finished()
    with pytest.raises(Violation, match="rejects messages of honest members"):
        shows(world(), evidence=[], rejected={"vote: signature": 1}).finished()


def test_the_oracles_reader_computes_the_same_digests_as_the_cores() -> None:
    """The oracles' reader shares no code with the cores, so both must be compared."""
    from sim.virtual.oracles.bft_reader import Reader

    one = child(ROOT, 1, payload=(b"x", b"y"))
    two = child(one, 2)
    seen = Reader(NAMES, 2).block(two.encoded)
    assert (seen.digest, seen.parent, seen.parent_round) == (two.digest, one.digest, 1)
    assert (seen.round, seen.height, seen.index, seen.author) == (two.round, two.height, two.index, two.author)
    assert blocks.decode_block(one.encoded).payload == Reader(NAMES, 2).block(one.encoded).payload


# ---------------------------------------------------------------------------------------------------- vote rules


def led(parent: Block, round: int, author: str = "") -> Block:
    """Returns a block by the leader of its round, or by `author`."""
    return child(parent, round, author or NAMES[parent.schedule[round % len(parent.schedule)]], (b"x",))


def own_proposal(block: Block, tc: bytes = b"") -> Proposal:
    return proposal(block, block.author, tc)


def tc(round: int, *highs: Block) -> bytes:
    rows = tuple(
        (name, high.round, sign(name, timeout_statement(HERE, round, high.round)))
        for name, high in zip(NAMES, highs, strict=False)
    )
    carried = max(highs, key=lambda block: block.round)
    return TimeoutCertificate(round, rows, qc(carried)).encode()


class Said:
    """Calling `said(name, message, ...)` tells the oracle that node `name` sends these messages, in this order. `byzantine`: the
    Byzantine nodes."""

    def __init__(self, *byzantine: str) -> None:
        self.world = world(*byzantine)
        self.oracle = VoteRules(self.world)

    def __call__(self, name: str, *messages: Any) -> None:
        host = self.world.hosts[name]
        for message in messages:
            (self.oracle.overheard if host.lied else self.oracle.said)(host, "n1", message)


def test_votes_for_blocks_of_consecutive_rounds_are_allowed_and_may_be_repeated() -> None:
    said = Said()
    parent = ROOT
    for round in range(1, 6):
        block = led(parent, round)
        said(block.author, own_proposal(block))
        for name in NAMES:
            said(name, vote(name, block), vote(name, block))
        parent = block


def test_an_older_parent_needs_a_timeout_certificate_of_the_previous_round_without_a_higher_certificate() -> None:
    one = led(ROOT, 1)
    two = led(one, 2)
    late = led(one, 4)
    for shown, fine in (
        (b"", False),
        (tc(3, one, ROOT, one), True),
        (tc(3, one, two, one), False),  # n2 knew a certificate of round 2
        (tc(2, one, ROOT, one), False),  # a certificate for another round
        (tc(3, one, ROOT), False),  # too few signers
    ):
        said = Said("n3")
        for block, reason in ((one, b""), (two, b""), (late, shown)):
            said("n3", own_proposal(block, reason))
        if fine:
            said("n1", vote("n1", late))
            continue
        with pytest.raises(Violation, match="allows such an old parent"):
            said("n1", vote("n1", late))


def test_a_vote_must_be_for_a_block_of_the_leader_of_its_round() -> None:
    said = Said("n4")
    wrong = led(ROOT, 1, author="n4")
    said("n4", own_proposal(led(ROOT, 1)), own_proposal(wrong))
    said.oracle._proposed(own_proposal(led(ROOT, 1)))
    one = led(ROOT, 1)
    two = led(one, 2, author="n4")
    said("n4", own_proposal(one), own_proposal(two))
    with pytest.raises(Violation, match=r"n1 votes in round 2 for a block of n4, but n3 leads that round"):
        said("n1", vote("n1", two))


@pytest.mark.parametrize(("height", "index"), [(3, 2), (2, 9)])
def test_a_vote_must_be_for_a_block_that_follows_from_its_parent(height: int, index: int) -> None:
    said = Said("n3")
    one = led(ROOT, 1)
    good = led(one, 2)
    bad = make_block(
        good.epoch, good.round, height, good.author, good.justify, good.payload, index, good.weight,
        good.mark, good.marked, good.standing, good.schedule,
    )  # fmt: skip
    said("n3", own_proposal(one), own_proposal(bad))
    with pytest.raises(Violation, match=f"of height {height} that ends at entry {index}"):
        said("n1", vote("n1", bad))


def test_a_timeout_must_name_the_highest_certificate_that_the_node_has_voted_on_top_of() -> None:
    said = Said()
    one = led(ROOT, 1)
    two = led(one, 2)
    said("n2", timeout("n2", 1, ROOT), own_proposal(one), own_proposal(two))
    said("n1", vote("n1", one), vote("n1", two))
    said("n1", timeout("n1", 2, one), timeout("n1", 2, one))
    said("n2", timeout("n2", 2, ROOT))  # n2 has not voted for any block
    with pytest.raises(Violation, match="has voted for a child of a block of round 1"):
        said("n1", timeout("n1", 3, ROOT))


def test_messages_of_a_byzantine_member_are_not_violations() -> None:
    said = Said("n4")
    late = led(led(ROOT, 1), 3, author="n4")
    said("n4", own_proposal(late), Proposal(b"\xc1", b"\xc1", b""), Proposal(late.encoded, b"junk", b""))
    said("n4", vote("n4", late), timeout("n4", 9, ROOT))


# --------------------------------------------------------------------------------------------------------------- ages


def finished(index: int, op: str = "write", consistency: str | None = None) -> Operation:
    return Operation(op, "c1", 0, 1, "ok", index=index, consistency=consistency)


def test_an_answer_contains_everything_that_clients_had_learned_before_its_claimed_age() -> None:
    at = world("n4")
    oracle = TrueAges(at)
    at.timeline.now = 1_000
    oracle.returned(finished(7))
    at.timeline.now = 2_000
    oracle.returned(finished(9, "query", "linearizable"))
    oracle.returned(finished(50, "query", "any"))  # this proves nothing about the age of other answers
    at.timeline.now = 2_500
    n1 = at.hosts["n1"]
    oracle.replied(n1, Answer(1, 9, bytes(32), 0, "fresh", b""))
    oracle.replied(n1, Answer(1, 7, bytes(32), 600, "fresh", b""))
    oracle.replied(n1, Answer(1, 0, bytes(32), 1_600, "stale", b""))
    oracle.replied(n1, Answer(1, 0, bytes(32), None, "stale", b""))  # without a claim about its age
    oracle.replied(at.hosts["n4"], Answer(1, 0, bytes(32), 0, "fresh", b""))  # n4 is Byzantine
    with pytest.raises(Violation, match="answers from index 7 and claims an age of 400 us, but a client had learned of index 9"):
        oracle.replied(n1, Answer(1, 7, bytes(32), 400, "fresh", b""))


def test_a_claimed_age_may_be_too_short_by_as_much_as_the_clock_is_slow() -> None:
    at = world()
    oracle = TrueAges(at)
    at.timeline.now = 1_000_000
    oracle.returned(finished(7))
    at.timeline.now = 2_000_000
    n1 = at.hosts["n1"]
    n1.clock = Clock(drift=-100_000)
    oracle.replied(n1, Answer(1, 0, bytes(32), 905_000, "stale", b""))
    with pytest.raises(Violation, match="n1 answers from index 0"):
        oracle.replied(n1, Answer(1, 0, bytes(32), 890_000, "stale", b""))
