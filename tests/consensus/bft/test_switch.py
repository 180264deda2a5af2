"""How a chain gets the schedule of leaders that follows the power domains."""

from dataclasses import replace
from random import Random

import pytest
from bft_solo import FOUR, Solo
from bft_world import QUICK, BftWorld

from consensus.bft.chain import extend
from consensus.bft.committee import Committee
from consensus.bft.core import BftCore
from consensus.bft.messages import Vote
from consensus.bft.signing import consent_statement
from consensus.bft.tuning.switch import TO_PROBATION
from sim.faults.byzantine.forging import with_fields

DOMAINS = ("A", "A", "B", "C")


class Upgrading(BftWorld):
    """A running cluster without domains, whose members are restarted with some."""

    def __init__(self) -> None:
        self.domains: dict[str, tuple[str, ...]] = {}
        super().__init__()
        self.settle()

    def fresh(self, name: str, life: int) -> BftCore:
        committee = replace(self.committee, domains=self.domains.get(name, ()))
        return BftCore(name, committee, self.notary.keyring(name), Random(f"{name}/{life}"), self.timing)

    def restart(self, name: str, domains: tuple[str, ...]) -> None:
        self.domains[name] = domains
        self.crash(name)
        self.boot(name)

    def facts(self, key: str) -> list[object]:
        return [host.up.observe().facts[key] for host in self.hosts.values()]


def test_a_running_cluster_switches_only_when_every_member_names_the_same_domains() -> None:
    world = Upgrading()
    for name in world.names[:3]:
        world.restart(name, DOMAINS)
    for last in ((), ("A", "B", "B", "C")):
        world.restart("n4", last)
        world.run(1_100_000)
        assert world.facts("leaders") == ["names"] * 4
        assert world.facts("consent_missing")[:3] == [["n4"]] * 3
    world.restart("n4", DOMAINS)
    assert world.run(2_000_000, lambda: world.facts("leaders") == ["domains"] * 4)
    world.settle()


def test_the_switch_survives_restarts_and_reaches_a_member_that_fetches_a_state() -> None:
    world = Upgrading()
    for name in world.names:
        world.restart(name, DOMAINS)
    first = world.hosts["n1"]
    assert world.run(2_000_000, lambda: first.up.observe().facts["consent_missing"] == [])
    assert world.facts("leaders")[3] == "names"
    world.crash("n4")
    for number in range(12):
        world.propose("n1", bytes([number]) * 1000)
        world.run(100_000)
    # Even members that have lost the setting go on with the domains in the chain.
    world.domains.clear()
    for name in world.names:
        world.crash(name)
    world.settle()
    assert world.stats["installed"] > 0
    assert world.facts("leaders") == ["domains"] * 4


def test_the_setting_for_the_first_block_does_not_change_a_chain_that_has_begun() -> None:
    world = Upgrading()
    world.timing = replace(QUICK, probation_height=0, probation_from_start=1)  # nobody consents to probation

    for name in world.names:
        world.restart(name, DOMAINS)

    assert world.run(2_000_000, lambda: world.facts("leaders") == ["domains"] * 4)
    assert world.facts("probation") == [False] * 4


def test_a_new_cluster_needs_only_a_quorum_to_begin_with_its_domains() -> None:
    world = BftWorld(committee=Committee.usual("world", 1, FOUR, DOMAINS))
    world.crash("n2")
    world.settle(without=("n2",))
    assert world.hosts["n1"].up.observe().facts["leaders"] == "domains"


def test_time_outs_still_grow_on_a_slow_network() -> None:
    world = BftWorld(committee=Committee.usual("world", 1, FOUR, DOMAINS))
    world.delay_us = (2 * QUICK.round, 2 * QUICK.round + 1)
    world.propose("n1", b"slow")
    assert world.run(20_000_000, lambda: b"slow" in world.payloads())
    assert world.hosts["n1"].up.pacemaker.view_changes > 0


@pytest.mark.parametrize(("proposed", "votes"), [(DOMAINS, 1), ((), 0), (("A", "B", "C", "D"), 0)])
def test_a_first_block_gets_a_vote_only_with_the_domains_that_the_voter_knows(proposed: tuple[str, ...], votes: int) -> None:
    solo = Solo("n1", committee=Committee.usual("solo", 1, FOUR, DOMAINS))
    solo.show(extend(solo.genesis, solo.genesis_qc.encode(), 1, "n2", [], replace(solo.committee, domains=proposed), solo.timing))
    assert len({vote.block for vote in solo.said(Vote)}) == votes


@pytest.mark.parametrize(
    ("signers", "accepted"), [(FOUR, True), (FOUR[:3], False), ((), False), (("n1", "n2", "n3", "n3"), False)]
)
def test_a_switch_gets_a_vote_only_with_the_consent_of_every_member(signers: tuple[str, ...], accepted: bool) -> None:
    solo = Solo("n1")
    first = solo.block(solo.genesis, 1)
    solo.show(first)
    committee = replace(solo.committee, domains=DOMAINS)
    statement = consent_statement(committee, committee.domain_numbers())
    switch = extend(first, solo.qc(first).encode(), 2, "n3", [], committee, solo.timing, (b"",) * 4)
    assert switch.rotation is not None
    consents = tuple(solo.notary.keyring(name).sign(statement) for name in signers)
    solo.show(with_fields(switch, rotation=replace(switch.rotation, consents=consents)))
    assert any(vote.round == 2 for vote in solo.said(Vote)) is accepted


def test_probation_begins_only_when_the_last_member_knows_it_and_survives_restarts() -> None:
    world = Upgrading()
    world.timing = replace(QUICK, probation_height=0)
    for name in world.names:
        world.restart(name, DOMAINS)
    world.timing = QUICK
    for name in world.names[:3]:
        world.restart(name, DOMAINS)
    world.run(1_500_000)
    assert (world.facts("leaders"), world.facts("probation")) == (["domains"] * 4, [False] * 4)
    assert world.facts("consent_missing")[:3] == [["n4"]] * 3
    world.restart("n4", DOMAINS)
    assert world.run(2_000_000, lambda: world.facts("probation") == [True] * 4)
    for name in world.names:
        world.crash(name)
    world.settle()
    assert (world.facts("probation"), world.facts("consent_missing")) == ([True] * 4, [[]] * 4)


@pytest.mark.parametrize(
    ("signers", "signed", "accepted"),
    [(FOUR, TO_PROBATION, True), (("n1", "n2", "n3", "n3"), TO_PROBATION, False), (FOUR, (0, 0, 1, 2), False), ((), (), False)],
)
def test_a_switch_to_probation_needs_the_consent_of_every_member_to_just_that(
    signers: tuple[str, ...], signed: tuple[int, ...], accepted: bool
) -> None:
    solo = Solo("n1", committee=Committee.usual("solo", 1, FOUR, DOMAINS))
    first = solo.block(solo.genesis, 1)
    solo.show(first)
    plain = solo.block(first, 2)
    assert plain.rotation is not None
    consents = tuple(solo.notary.keyring(name).sign(consent_statement(solo.committee, signed)) for name in signers)
    solo.show(with_fields(plain, rotation=replace(plain.rotation, consents=consents, probation=True)))
    assert any(vote.round == 2 for vote in solo.said(Vote)) is accepted


@pytest.mark.parametrize("own", [False, True])
@pytest.mark.parametrize("proposed", [False, True])
def test_a_member_votes_for_a_first_block_only_if_it_agrees_on_probation(own: bool, proposed: bool) -> None:
    names = ["n1", "n2", "n3", "n4"]
    solo = Solo("n1", committee=Committee.usual("solo", 1, names, names), timing=replace(QUICK, probation_from_start=int(own)))
    first = solo.block(solo.genesis, 1)
    assert first.rotation is not None
    assert first.rotation.probation == own

    solo.show(with_fields(first, rotation=replace(first.rotation, probation=proposed)))

    assert bool(solo.said(Vote)) == (own == proposed)
