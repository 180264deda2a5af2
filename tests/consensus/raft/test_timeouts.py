"""Which measurements stretch a server's time-outs, and how elections use them."""

import pytest
from raft_solo import FIVE, THREE, Solo

from consensus.core import Role
from consensus.raft import Timing
from consensus.raft.extensions.probes import FRESH_PROBES, Echo, Link, Pulse
from consensus.raft.messages import PreVote, PreVoteReply, ReadRequest, RequestVote, RequestVoteReply

MS, SECOND = 1000, 1_000_000
DEFAULT = Timing()


def measure(core=None, *, round_trips=None, syncs=None, leader=None, since=0):
    """Lets n1 measure the same for three seconds, and returns its time-outs. Peers without a round trip are silent, and disks
    without a time are quick."""
    core = core or Solo().core
    members = core.state.log.membership.names
    core.election.leader = leader
    round_trips = dict.fromkeys(members[1:], MS) if round_trips is None else round_trips
    syncs = syncs or {}
    links = {peer: Link() for peer in round_trips}
    for now in range(since, since + 3 * SECOND, 150 * MS):
        for peer, round_trip in round_trips.items():
            links[peer].echoed(Echo(now - round_trip, syncs.get(peer, MS)), now)
        core.adaptive_timeouts.update(links, syncs.get("n1", MS), now)
    return core.timeouts


def values(timeouts):
    return timeouts.election, timeouts.vote, timeouts.stall


CONFIGURED = (DEFAULT.election, DEFAULT.election, DEFAULT.stall)


@pytest.mark.parametrize(
    "world",
    [
        pytest.param({}, id="quick"),
        pytest.param({"round_trips": {"n2": 90 * MS, "n3": 90 * MS}}, id="a continent apart"),
        pytest.param({"round_trips": {"n2": MS, "n3": SECOND}}, id="one late follower"),
        pytest.param({"round_trips": {}}, id="cut off"),
        pytest.param({"syncs": {"n1": 5 * SECOND}}, id="only the own disk is slow"),
        pytest.param({"syncs": {"n2": 5 * SECOND}}, id="only one other disk is slow"),
    ],
)
def test_the_time_outs_keep_their_configured_values_while_a_quorum_is_quick_or_silent(world):
    assert values(measure(**world)) == CONFIGURED


def test_late_copies_of_echoes_stretch_nothing():
    core, links = Solo().core, {"n2": Link(), "n3": Link()}

    for now in range(3 * SECOND, 5 * SECOND, 150 * MS):
        for link in links.values():
            link.echoed(Echo(now - MS, MS), now)
            link.echoed(Echo(now - MS - 1_950 * MS, MS), now)
        core.adaptive_timeouts.update(links, MS, now)

    assert values(core.timeouts) == CONFIGURED


def test_the_first_of_several_echoes_that_arrive_together_shows_how_long_a_link_has_stood_still():
    link = Link()

    for sent_at in (0, 150 * MS, 300 * MS, 450 * MS):
        link.echoed(Echo(sent_at, MS), 451 * MS)

    assert link.longest_expected() > (451 + 200) * MS  # the next stall may last for one more retransmission


def test_late_links_to_a_quorum_stretch_the_election_time_out_beyond_the_round_trip():
    timeouts = measure(round_trips={"n2": SECOND, "n3": SECOND})

    assert SECOND < timeouts.election < 2 * SECOND


def test_a_follower_allows_for_the_link_to_its_leader_although_its_other_links_are_quick():
    timeouts = measure(round_trips={"n2": SECOND, "n3": MS}, leader="n2")

    assert timeouts.election > SECOND


def test_slow_disks_stretch_what_waits_for_a_disk_but_not_the_wait_for_a_heartbeat():
    timeouts = measure(syncs=dict.fromkeys(THREE, SECOND))

    assert timeouts.election == DEFAULT.election
    assert timeouts.vote > 2 * SECOND
    assert timeouts.stall > 2 * SECOND


def test_a_slow_disk_counts_once_the_quorum_needs_it_because_another_peer_has_failed():
    core = Solo().core
    measure(core, syncs={"n2": SECOND})

    measure(core, round_trips={"n2": MS}, syncs={"n2": SECOND}, since=3 * SECOND)

    assert core.adaptive_timeouts.sync_time == SECOND


def test_disks_that_hang_one_after_the_other_never_add_up_to_a_slow_quorum():
    core = Solo().core

    for turn, node in enumerate(THREE):
        measure(core, syncs={node: 3 * SECOND}, since=turn * 3 * SECOND)

    assert values(core.timeouts) == CONFIGURED


def test_the_time_outs_shrink_again_within_ten_seconds():
    core = Solo().core
    measure(core, round_trips={"n2": SECOND, "n3": SECOND}, syncs=dict.fromkeys(THREE, SECOND))

    timeouts = measure(core, since=10 * SECOND)

    assert values(timeouts) == CONFIGURED


def test_the_first_quick_echoes_bring_the_time_outs_down_to_twice_their_configured_values():
    core = Solo().core
    measure(core, round_trips={"n2": 4 * SECOND, "n3": 4 * SECOND}, syncs=dict.fromkeys(THREE, SECOND))
    link, now = Link(), 3 * SECOND

    link.echoed(Echo(now - MS, MS), now)
    core.adaptive_timeouts.update({"n2": link}, MS, now)

    assert values(core.timeouts) == tuple(2 * value for value in CONFIGURED)


def probed(*times_ms):
    """Returns a link over which probes have arrived, each given as (when it was sent, when it arrived)."""
    link = Link()
    for sent_ms, arrived_ms in times_ms:
        link.probed(sent_ms * MS, arrived_ms * MS)
    return link


@pytest.mark.parametrize(
    ("times_ms", "lateness_ms"),
    [
        pytest.param([(0, 9000), (150, 9150)], 0, id="the clocks differ"),
        pytest.param([(0, 0), (150, 950), (300, 1100)], 800, id="the link has become slow"),
        pytest.param([(0, 0), (150, 450), (300, 450), (450, 450)], 0, id="it has stood still, and has caught up"),
        pytest.param([(0, 0), (5000, 5000)], 0, id="the peer was paused or cut off"),
        pytest.param([(9000, 0), (20, 5000)], 0, id="it has started again with another clock"),
    ],
)
def test_probes_that_arrive_further_apart_than_they_were_sent_show_a_late_link(times_ms, lateness_ms):
    assert probed(*times_ms).lateness == lateness_ms * MS


def test_a_late_link_stretches_the_election_time_out_before_any_echo_has_come():
    core = Solo().core

    core.adaptive_timeouts.update({"n2": probed((0, 0), (150, 950))}, MS, 950 * MS)

    assert core.timeouts.election > 2 * 800 * MS


@pytest.mark.parametrize("links", [{}, {"n2": probed((0, 0), (150, 160))}], ids=["silence", "only the peer's probes"])
def test_without_echoes_the_time_outs_only_fade_because_the_echoes_may_wait_behind_a_backlog(links):
    core = Solo().core
    measure(core, round_trips={"n2": 4 * SECOND, "n3": 4 * SECOND}, syncs=dict.fromkeys(THREE, SECOND))
    before = values(core.timeouts)

    core.adaptive_timeouts.update(links, MS, 3 * SECOND)

    assert values(core.timeouts) == before


def test_a_quick_echo_ends_the_lateness_so_that_the_drift_of_the_clocks_does_not_add_up():
    link = probed((0, 0), (150, 950))

    link.echoed(Echo(948 * MS, MS), 950 * MS)

    assert link.lateness == MS


def test_a_peer_whose_late_probes_have_stopped_counts_as_silent():
    link = probed((0, 0), (150, 950))

    for _ in range(FRESH_PROBES):
        link.sent()

    assert not link.gets_probes


def recovered_follower():
    """Returns a follower of n2 whose links were late until just before its last probe. It has just heard its leader."""
    solo = Solo()
    measure(solo.core, round_trips={"n2": 4 * SECOND, "n3": 4 * SECOND}, leader="n2", since=solo.clock - 13 * SECOND)
    solo.follow(1)
    return solo


def test_a_follower_whose_links_are_late_at_present_keeps_its_leader():
    solo = Solo()
    measure(solo.core, round_trips={"n2": SECOND, "n3": SECOND}, leader="n2")
    solo.follow(1)

    solo.later(4 * DEFAULT.election)
    solo.give("n3", PreVote(2, 0, 0))
    solo.later(1)

    assert solo.said(PreVoteReply) == [("n3", PreVoteReply(1, False))]
    assert solo.core.role == Role.FOLLOWER


def test_a_wait_that_began_during_a_trouble_shrinks_with_the_time_outs():
    solo = recovered_follower()
    assert solo.core.election.deadline > solo.clock + 4 * SECOND

    measure(solo.core, leader="n2", since=solo.clock - 3 * SECOND)

    assert solo.core.election.deadline < solo.clock + 2 * DEFAULT.election


def test_a_server_that_will_not_campaign_asks_for_no_term_so_that_nobody_waits_for_it():
    witness, voter = Solo(), on_slow_disks()
    witness.core.resign(witness.clock, witness.out)
    witness.expire()

    voter.give("n3", witness.said(PreVote)[0][1])
    voter.later(2 * DEFAULT.election)

    assert voter.core.role == Role.PRECANDIDATE


def on_slow_disks(members=THREE):
    """Returns a follower without a leader that has measured syncs of a second everywhere."""
    solo = Solo(members)
    measure(solo.core, syncs=dict.fromkeys(members, SECOND), since=solo.clock - 3 * SECOND)
    return solo


def test_a_slow_disk_is_reported_to_the_peers_until_a_write_shows_that_it_is_quick():
    """On a narrow link, the next entry can take seconds to arrive. The leader must not step down meanwhile."""
    solo = Solo()
    solo.give("n2", RequestVote(1, 0, 0))
    solo.clock += SECOND
    solo.sync()

    assert solo.core.slowness.sync_time(solo.clock + 10 * SECOND) == SECOND


def test_a_candidate_on_slow_disks_waits_for_the_votes():
    solo = on_slow_disks()
    solo.campaign()

    solo.later(2 * SECOND)
    solo.give("n2", RequestVoteReply(1, True))

    assert solo.core.role == Role.LEADER


def test_a_refusal_does_not_end_an_election_whose_other_votes_are_still_being_synced():
    solo = on_slow_disks()
    solo.campaign()

    solo.give("n3", RequestVoteReply(1, False))
    solo.later(SECOND)
    solo.give("n2", RequestVoteReply(1, True))

    assert solo.core.role == Role.LEADER


def test_a_voter_on_slow_disks_waits_for_the_candidate_to_win():
    solo = on_slow_disks()

    solo.give("n2", RequestVote(1, 0, 0))
    solo.sync()
    solo.later(2 * SECOND)

    assert solo.said(PreVote) == []


def test_a_server_that_grants_a_pre_vote_waits_for_the_slow_vote_request_but_only_once_a_term():
    solo = on_slow_disks(FIVE)

    solo.give("n2", PreVote(1, 0, 0))
    solo.later(2 * SECOND)
    assert solo.said(PreVote) == []

    solo.give("n2", PreVote(1, 0, 0))  # n2 may reach no majority, and would go on asking for ever
    solo.later(SECOND)
    assert solo.said(PreVote) != []


@pytest.mark.parametrize(("rival", "role"), [("n2", Role.FOLLOWER), ("n0", Role.PRECANDIDATE)])
def test_of_two_servers_that_ask_for_pre_votes_together_in_a_slow_cluster_exactly_one_yields(rival, role):
    solo = on_slow_disks(("n1", "n0", "n2"))
    solo.expire()

    solo.give(rival, PreVote(1, 0, 0))

    assert solo.core.role == role


def test_nobody_yields_in_a_quick_cluster():
    solo = Solo()
    solo.expire()

    solo.give("n2", PreVote(1, 0, 0))

    assert solo.core.role == Role.PRECANDIDATE


def test_a_read_barrier_waits_for_the_replies_of_slow_disks():
    solo = on_slow_disks()
    solo.follow(1)
    solo.core.read(7, solo.clock, solo.out)
    solo.take()
    assert len(solo.said(ReadRequest)) == 1

    for _ in range(60):
        solo.later(50 * MS)
        solo.append("n2", 1, 0, 0)

    assert solo.refused == []


def test_a_read_barrier_that_was_lost_during_a_trouble_is_given_up_as_soon_as_the_cluster_is_quick():
    solo = Solo(timing=Timing(pulse=150 * MS))
    measure(solo.core, syncs=dict.fromkeys(THREE, 4 * SECOND), since=solo.clock - 3 * SECOND)
    solo.follow(1)
    solo.core.read(7, solo.clock, solo.out)

    for _ in range(30):
        solo.later(50 * MS)
        solo.append("n2", 1, 0, 0)
        for peer, probe in solo.said(Pulse):
            solo.give(peer, Echo(probe.sent_at, MS))

    assert [token for token, _ in solo.refused] == [7]
