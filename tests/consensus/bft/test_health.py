"""Which members find that they are slow. The clusters are idle, because the probes need no writes."""

from collections.abc import Callable
from random import Random

import pytest

from consensus.bft.committee import Committee
from consensus.bft.core import BftCore
from consensus.bft.messages import Probe
from consensus.bft.timing import Timing
from sim.faults.byzantine.keys import Notary
from sim.virtual.cores import FaultlessDriver

Delay = Callable[[str, str], int | None]


def late(*sick: str, by_us: int | None = 50_000) -> Delay:
    """The links between these members and the others are late, or cut."""
    return lambda source, dest: by_us if (source in sick) != (dest in sick) else 500


class Members:
    def __init__(self, delay: Delay, domains: str = "ABCD", **timing: int) -> None:
        names = tuple(f"n{number + 1}" for number in range(len(domains)))
        committee, notary = Committee.usual("health", 1, names, list(domains)), Notary(names)
        self.delay = delay
        self.cores = {name: BftCore(name, committee, notary.keyring(name), Random(name), Timing(**timing)) for name in names}
        for core in self.cores.values():
            core.recover([], None)
        self.cluster = FaultlessDriver(self.cores, lambda source, dest, message: self.delay(source, dest), 0)

    def aside_after(self, seconds: float) -> list[str]:
        self.cluster.timeline.run(self.cluster.now + int(seconds * 1e6))
        return [name for name, core in self.cores.items() if core.observe().stands_aside]

    def named(self) -> set[str]:
        return {name for core in self.cores.values() for name in core.slow_members(self.cluster.now)}

    def last_turn_of(self, name: str) -> int:
        return self.cores[name].state.safety.proposed_round


def test_a_slow_member_proposes_nothing_until_it_is_well_again() -> None:
    members = Members(late("n4"), exile=2)  # short exiles offer it many turns
    assert members.aside_after(3) == ["n4"]
    last_turn = members.last_turn_of("n4")

    assert members.aside_after(4) == ["n4"]
    assert members.last_turn_of("n4") == last_turn

    members.delay = late()
    assert members.aside_after(30) == []
    assert members.last_turn_of("n4") > last_turn


def test_both_members_of_a_slow_domain_stand_aside() -> None:
    members = Members(late("n1", "n2"), "AABBCCD")

    assert members.aside_after(3) == ["n1", "n2"]
    assert members.named() == {"n1", "n2"}


def test_with_the_rule_switched_off_a_slow_member_is_only_named() -> None:
    members = Members(late("n4"), slow=0)

    assert members.aside_after(3) == []
    assert members.named() == {"n4"}


def test_a_delay_within_the_margin_is_no_fault() -> None:
    members = Members(late("n4"), slow=120_000)

    assert members.aside_after(3) == []
    assert members.named() == set()


def test_a_delay_that_wavers_around_the_margin_causes_no_flapping() -> None:
    members = Members(late("n4"))

    for one_way_us in (5_000, 3_500, 5_000, 3_500):
        members.delay = late("n4", by_us=one_way_us)
        assert members.aside_after(7) == ["n4"]


@pytest.mark.parametrize("by_us", [None, 50_000])
def test_a_member_that_was_cut_off_or_late_for_a_moment_is_not_slow(by_us: int | None) -> None:
    members = Members(late())
    members.aside_after(2)
    members.delay = late("n4", by_us=by_us)
    members.aside_after(0.7)

    members.delay = late()

    assert not any(members.aside_after(0.2) for _ in range(15))


def test_a_liar_and_one_bad_link_do_not_make_a_member_slow() -> None:
    members = Members(lambda source, dest: 50_000 if {source, dest} == {"n1", "n2"} else 500)

    for _ in range(200):
        members.cluster.send("n4", "n1", Probe(0, bytes([0, 0, 0])))
        assert members.aside_after(0.02) == []


def test_writes_go_on_even_if_every_member_believes_that_it_is_slow() -> None:
    members = Members(late(), probe=0)
    for name, core in members.cores.items():
        core._health.slow = [name]

    assert len(members.aside_after(5)) == 4
    assert members.cores["n1"].tree.committed.block.height > 5


@pytest.mark.slow
@pytest.mark.parametrize("stalls", [0, 0.02, 0.1, 0.3])
def test_nobody_stands_aside_in_ten_minutes_in_which_all_links_are_equally_bad(stalls: float) -> None:
    rng = Random(1)
    members = Members(lambda source, dest: rng.randrange(200_000 if rng.random() < stalls else 5_000))

    assert not any(members.aside_after(0.5) for _ in range(1200))
