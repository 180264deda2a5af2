"""An idle chain rests, and yet finds failed members and takes writes as quickly as one that does not."""

from dataclasses import replace

import pytest
from idle_cores import NEVER_RESTING, RESTING, SECOND, IdleCores

from consensus.bft.messages import Needs, Proposal

QUICK_WRITE = 10_000
"""Seven messages of a millisecond each."""
OTHERS = ["n2", "n3", "n4"]


def resting(**options) -> IdleCores:
    cores = IdleCores(**options)
    cores.wait(3 * SECOND)
    assert cores.facts()["resting"]
    return cores


def test_an_idle_chain_has_one_block_in_twenty_seconds_and_no_time_out():
    cores = resting()

    assert cores.wait(41 * SECOND) == 2
    assert cores.facts()["view_changes"] == 0


def test_a_chain_rests_across_an_ocean():
    cores = IdleCores(delay=100_000)
    cores.wait(10 * SECOND)

    assert cores.wait(10 * SECOND) <= 1


def test_a_write_to_a_resting_chain_waits_for_nothing():
    assert resting().write() <= QUICK_WRITE


def test_the_states_are_compared_soon_after_a_write():
    cores = resting()

    cores.write()
    cores.wait(RESTING.mark_heights * RESTING.idle + SECOND)

    committed = cores.cores["n1"].tree.committed.block
    assert committed.marked[1] == committed.index


@pytest.mark.parametrize("dead", OTHERS)
def test_a_dead_member_is_passed_over_before_a_write_has_to_wait_for_it(dead):
    cores = resting()

    cores.dark.add(dead)
    cores.wait(650_000)  # the usual rounds need up to 900 ms

    assert [cores.write() <= QUICK_WRITE for _ in range(4)] == [True] * 4


@pytest.mark.parametrize("dead", OTHERS)
def test_a_dead_member_is_soon_reported(dead):
    cores = resting()

    cores.dark.add(dead)
    cores.wait(1_700_000)

    assert cores.cores["n1"].absent_members(cores.now) == [dead]


def test_nobody_is_reported_during_a_rest():
    cores = resting()

    cores.wait(15 * SECOND)

    assert cores.cores["n1"].absent_members(cores.now) == []


def test_a_chain_rests_while_a_member_is_dark_and_lets_it_lead_as_soon_as_it_is_back():
    cores = resting()
    cores.dark.add("n3")
    cores.wait(13 * SECOND)  # its exile
    assert cores.wait(5 * SECOND) == 0

    cores.dark.clear()
    cores.wait(2 * SECOND)

    assert "n3" in cores.facts()["schedule"]
    assert cores.cores["n1"].absent_members(cores.now) == []


def test_a_new_chain_rests_soon_although_a_member_has_missed_its_first_turn():
    cores = IdleCores()
    cores.dark.add("n3")
    cores.wait(SECOND)
    cores.dark.clear()

    cores.wait(3 * SECOND)

    assert "n3" not in cores.facts()["schedule"]
    assert cores.facts()["resting"]


def test_a_disk_that_hangs_during_a_rest_is_found():
    cores = resting()

    cores.write_times["n2"] = 1000 * SECOND
    cores.wait(3 * SECOND)

    assert cores.cores["n1"].absent_members(cores.now) == ["n2"]
    assert "n2" not in cores.facts()["schedule"]


def test_a_disk_that_becomes_slow_during_a_rest_is_found():
    cores = resting()

    cores.write_times["n2"] = 50_000
    cores.wait(5 * SECOND)

    assert cores.cores["n1"].slow_members(cores.now) == ["n2"]


def test_the_time_outs_stay_long_while_a_chain_with_slow_disks_rests():
    cores = IdleCores()
    cores.write_times = dict.fromkeys(cores.names, 200_000)
    cores.wait(25 * SECOND)
    assert cores.facts()["resting"]

    assert cores.cores["n1"].observe().timeout >= 600_000


def test_a_member_that_has_resigned_is_passed_over():
    cores = resting()

    cores.tell("n2", "resign")
    cores.wait(SECOND)

    assert "n2" not in cores.facts()["schedule"]


@pytest.mark.parametrize("victim", ["n1", "n2", "n3"])
def test_a_liar_cannot_make_a_leader_rest_while_the_others_time_out(victim):
    cores = resting()

    def tell_only_the_victim_to_rest(sender, receiver, message):
        if sender == "n4" and type(message) is Needs:
            return replace(message, is_calm=receiver == victim, rests=receiver == victim)
        return message

    cores.tamper = tell_only_the_victim_to_rest
    cores.wait(3 * SECOND)

    assert cores.facts()["view_changes"] == 0


def test_a_leader_that_pretends_to_rest_holds_up_a_write_for_one_round_only():
    cores = resting()
    liar = cores.facts()["leader"]
    cores.tamper = lambda sender, receiver, message: None if sender == liar and type(message) is Proposal else message
    honest = next(name for name in cores.names if name != liar)

    assert cores.write(honest) <= RESTING.round + QUICK_WRITE


def test_a_block_that_is_lost_after_a_long_rest_is_sent_again_in_time():
    cores = resting()
    cores.wait(14 * SECOND)  # more than 64 resends, after which the next copy of a block would be due at the 127th
    lost_until = cores.now + QUICK_WRITE
    cores.tamper = lambda sender, receiver, message: None if type(message) is Proposal and cores.now < lost_until else message

    cores.write()

    assert cores.facts()["view_changes"] == 0


def test_a_chain_does_not_rest_without_the_consent_of_one_member():
    cores = IdleCores([RESTING] * 3 + [NEVER_RESTING])
    cores.wait(3 * SECOND)

    assert cores.wait(SECOND) >= 6
    assert not cores.facts()["on_demand"]
    assert "n4" in cores.cores["n1"].observe().checkpoint_obstacle
