"""The schedule of leaders that follows the power domains. Every chain is also checked by the audit's own code."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from random import Random
from typing import Any

import pytest

from consensus.bft.block import Block, decode_block, genesis
from consensus.bft.certificates import QuorumCertificate
from consensus.bft.chain import extend, leader_of
from consensus.bft.committee import Committee, CommitteeError
from consensus.bft.timing import Timing
from sim.check.audit.bft_leaders import check_leaders, read_header, why_wrong
from sim.faults.byzantine.forging import with_fields


class Chain:
    """A chain whose votes have no real signatures. `domains` has a letter for each member; the members are 00, 01..."""

    def __init__(self, domains: str, exile: int = 64, probation: bool = False) -> None:
        self.members = [f"{number:02}" for number in range(len(domains))]
        self.committee = Committee.usual("c", 1, self.members, list(domains))
        self.timing = Timing(exile=exile)
        self.blocks = [genesis(self.committee)]
        self.skipped: list[tuple[int, str]] = []
        """(height of the next block, leader) of each skipped turn."""
        self.grow()
        if probation:
            self.grow(consents=(bytes(64),) * len(domains))

    def grow(self, failing: Sequence[str] = (), unseen: Sequence[str] = (), consents: tuple[bytes, ...] = ()) -> Block:
        """Add a block. `failing` members do not propose; the votes of `unseen` members are not shown."""
        top = self.blocks[-1]
        round = top.round + 1
        while (leader := leader_of(top, round, self.committee)) in failing:
            self.skipped.append((top.height + 1, leader))
            round += 1
        votes = tuple((name, bytes(64)) for name in self.members if name not in unseen and top.round)
        justify = QuorumCertificate(top.round, top.digest, votes).encode()
        block = extend(top, justify, round, leader, [], self.committee, self.timing, consents)
        if top.round:
            assert why_wrong(read_header(block.encoded), read_header(top.encoded), self.members, self.committee.stop) == ""
        self.blocks.append(block)
        return block


@pytest.mark.parametrize("domains", ["abcd", "aabbccd", "abbbbccccdddd", "aaaaabbbbbcccccd", "aaaaabcdefghijkl"])
def test_a_dark_domain_costs_one_turn_whatever_its_size_and_whenever_it_fails(domains: str) -> None:
    largest = Counter(domains).most_common(1)[0][0]
    for before in range(len(domains)):
        chain = Chain(domains)
        dark = [name for name, domain in zip(chain.members, domains, strict=True) if domain == largest]
        for _ in range(before):
            chain.grow()
        for _ in range(2 * len(domains)):
            chain.grow(failing=dark, unseen=dark)
        assert len(chain.skipped) == 1


def test_one_vote_gives_the_rest_of_a_domain_its_turns_back() -> None:
    chain = Chain("aabbccd")
    while not chain.skipped:
        chain.grow(failing=["00"], unseen=["00", "01"])
    assert 1 not in chain.grow(unseen=["00", "01"]).schedule
    assert sorted(chain.grow(unseen=["00"]).schedule) == [1, 2, 3, 4, 5, 6]


def test_a_member_that_only_votes_is_passed_over_for_longer_up_to_a_cap_and_is_forgiven_when_it_proposes() -> None:
    chain = Chain("abcd", exile=2)
    exiles = []
    for _ in range(5):
        failures = len(chain.skipped)
        while len(chain.skipped) == failures:
            chain.grow(failing=["03"])
        # The reserved rounds of this member would prolong the exile; so look at children in ordinary rounds only.
        failed = chain.blocks[-1]
        exiles.append(next(blocks for blocks in range(200) if 3 in _schedule_after(chain, failed, blocks + 1)))
    assert exiles == [2, 8, 32, 128, 128]
    while chain.grow().author != "03":
        assert len(chain.blocks) < 1000
    recovered = chain.blocks[-1]
    assert recovered.rotation is not None
    assert recovered.rotation.failures == (0, 0, 0, 0)
    assert 3 in recovered.schedule


def _schedule_after(chain: Chain, block: Block, blocks: int) -> tuple[int, ...]:
    """Returns the schedule so many blocks after `block`, if all members vote and no further turn is skipped."""
    parent = with_fields(block, height=block.height + blocks - 1)
    votes = tuple((name, bytes(64)) for name in chain.members)
    justify = QuorumCertificate(parent.round, parent.digest, votes).encode()
    return extend(parent, justify, parent.round + 1, "00", [], chain.committee, chain.timing).schedule


def test_hidden_votes_alone_cost_no_turn() -> None:
    chain = Chain("abcd", exile=4)
    authors = Counter(chain.grow(unseen=["03"]).author for _ in range(100))
    assert authors == dict.fromkeys(chain.members, 25)


def failures_of(block: Block) -> tuple[int, ...]:
    assert block.rotation is not None
    return block.rotation.failures


@pytest.mark.parametrize(("probation", "record"), [(False, 1), (True, 4)])
def test_only_probation_lets_the_record_of_a_member_that_fails_every_second_turn_grow(probation: bool, record: int) -> None:
    chain = Chain("abcd", exile=4, probation=probation)
    for _ in range(130):
        good_turns = sum(block.author == "03" for block in chain.blocks)
        chain.grow(failing=["03"] if good_turns > len(chain.skipped) else [])
    assert max(failures_of(block)[3] for block in chain.blocks[1:]) == record


def test_the_first_own_block_after_exile_and_probation_clears_a_record() -> None:
    chain = Chain("abcd", exile=2, probation=True)
    while not chain.skipped:
        chain.grow(failing=["03"])
    ends = chain.blocks[-1].height + 2 + 32 * 2
    own = [block for block in [chain.grow() for _ in range(80)] if block.author == "03"]
    assert {(block.height > ends, failures_of(block)[3]) for block in own} == {(False, 1), (True, 0)}


def test_with_probation_a_dead_member_gets_no_turns_when_too_few_leaders_are_left() -> None:
    chain = Chain("abcd", probation=True)
    for failing in ("03", "01", "02"):
        while failing not in [name for _, name in chain.skipped]:
            chain.grow(failing=[failing], unseen=["03"])
    assert sorted(chain.grow(unseen=["03"]).schedule) == [0, 1]


def test_the_audit_finds_a_record_that_is_cleared_early_and_a_wrong_switch_to_probation() -> None:
    chain = Chain("abcd", exile=1, probation=True)
    while not chain.skipped:
        chain.grow(failing=["03"])
    while chain.grow().author != "03":
        pass

    def audit(height: int, **changes: Any) -> str:
        block, parent = chain.blocks[height], chain.blocks[height - 1]
        assert block.rotation is not None
        changed = with_fields(block, rotation=replace(block.rotation, **changes))
        return why_wrong(read_header(changed.encoded), read_header(parent.encoded), chain.members, 1)

    assert "(active, skipped, failures) of 03" in audit(-1, failures=(0, 0, 0, 0))
    assert "ends probation" in audit(-1, probation=False)
    assert "consent of 0 of 4" in audit(2, consents=())


@pytest.mark.parametrize("probation", [False, True])
@pytest.mark.parametrize("victim", ["00", "01", "04", "06"])
def test_byzantine_members_that_spoil_turns_and_hide_votes_do_not_shut_a_member_out(victim: str, probation: bool) -> None:
    chain, byzantine = Chain("aabbccd", exile=1, probation=probation), ["02", "05"]
    while not chain.skipped:
        chain.grow(failing=[victim], unseen=[victim])
    limit = chain.blocks[-1].round + (len(byzantine) + 1) * 32 * len(chain.members)
    while chain.blocks[-1].author != victim:
        assert chain.blocks[-1].round < limit
        spoilt = [victim] if chain.blocks[-1].author in byzantine else []
        chain.grow(failing=spoilt, unseen=[victim])


def test_each_member_follows_every_other_one_in_the_reserved_rounds() -> None:
    chain = Chain("abcd", exile=1)
    parent = with_fields(chain.blocks[-1], schedule=(0,))
    rounds = range(32, 32 * 13, 32)
    pairs = {(leader_of(parent, round, chain.committee), leader_of(parent, round + 1, chain.committee)) for round in rounds}
    assert pairs == {(first, second) for first in chain.members for second in chain.members if first != second}


@pytest.mark.parametrize("seed", range(16))
def test_random_failures_leave_more_leaders_than_may_fail(seed: int) -> None:
    rng = Random(seed)
    chain = Chain("".join(rng.choices("abcd", k=rng.choice((1, 4, 7, 10)))), exile=rng.choice((1, 8)), probation=seed % 2 == 1)
    stop = chain.committee.stop
    for _ in range(100):
        block = chain.grow(failing=rng.sample(chain.members, stop), unseen=rng.sample(chain.members, stop))
        assert len(block.schedule) > stop
        assert decode_block(block.encoded) == block


def test_the_audit_finds_a_wrong_author_a_wrong_record_and_a_wrong_schedule() -> None:
    chain = Chain("aabb")
    last = [chain.grow() for _ in range(3)][-1]

    def audit(block: Block) -> str:
        journal = [("segment", (2, one.encoded)) for one in (*chain.blocks[1:-1], block)]
        check = check_leaders({"00": journal}, chain.members, 1)
        assert check.counted == 3
        return "" if check.passed else check.detail

    assert audit(last) == ""
    assert "leads that round" in audit(with_fields(last, author=chain.blocks[-2].author))
    assert "(active, skipped, failures)" in audit(with_fields(last, standing=((0, 0),) * 4))
    assert "gives turns to" in audit(with_fields(last, schedule=(0, 2)))
    assert "twice in a row" in audit(with_fields(last, schedule=(0, 1, 2, 3)))
    assert "other power domains" in audit(with_fields(last, rotation=None))


def test_domains_are_named_in_order_or_by_member() -> None:
    by_member = Committee.usual("c", 1, ["x", "y", "z"], {"z": "B", "y": "A", "x": "B"})
    assert by_member == Committee.usual("c", 1, ["x", "y", "z"], ["B", "A", "B"])
    assert by_member.domain_numbers() == (0, 1, 0)
    with pytest.raises(CommitteeError, match="1 power domains for 2 members"):
        Committee.usual("c", 1, ["x", "y"], ["A"])
    with pytest.raises(CommitteeError, match="no power domain for y"):
        Committee.usual("c", 1, ["x", "y"], {"x": "A"})
