"""The rule for slow leaders, on cores that are joined by links with a delay and a rate, and have disks that take time."""

import heapq
import itertools
import random
from collections import defaultdict

import pytest

from consensus import wire
from consensus.core import EntryKind, Out
from consensus.raft import RaftCore, Timing
from consensus.raft.extensions.probes import DISTANCE_US, Echo, Link, Pulse
from consensus.raft.extensions.slow_leader.detector import SlownessDetector
from consensus.raft.membership import read_texts

MS, SECOND = 1000, 1_000_000


class Cluster:
    """Has a node for each letter of `domains`. n1 is elected first, and whoever leads appends 20 entries a second."""

    def __init__(self, domains="ABC", *, far=None, mute=None, founders=None, **timing):
        self.domains = {f"n{number}": domain for number, domain in enumerate(domains, 1)}
        timing = Timing(pulse=150 * MS, settle=SECOND, **timing)
        self.cores = {
            name: RaftCore(name, founders or list(self.domains), random.Random(name), timing, self.domains)
            for name in self.domains
        }
        self.delay = defaultdict(int, {far: 20 * MS})
        self.sync = defaultdict(lambda: MS)
        self.us_a_byte = defaultdict(int)
        self.entry_bytes = 1000
        self.leaders, self.elected_at = [], []
        self.ever_slow = set()
        self.now = 0
        self.mute = mute
        """The node that neither sends nor gets pulses and echoes."""
        self._outs, self._free_at, self._events, self._order = defaultdict(Out), defaultdict(int), [], itertools.count()
        for name, core in self.cores.items():
            core.recover([], None)
            self._call(name, "start")
        self.cores["n1"].election.deadline = 0
        self.run(2)

    def run(self, seconds):
        for _ in range(round(20 * seconds)):
            self._run_until(self.now + 50 * MS)
            self.ever_slow.update(self.slow())
            if self.leaders and self.entry_bytes:
                self._call(self.leaders[-1], "propose", [(EntryKind.BLOCK, bytes(self.entry_bytes))])

    def run_sick(self, seconds, sickness, values):
        """Run while these nodes have this sickness."""
        getattr(self, sickness).update(values)
        self.run(seconds)
        getattr(self, sickness).clear()

    def restart(self, name):
        """Let a node forget its measurements and verdicts, none of which is on its disk."""
        core = self.cores[name]
        # The core's handlers refer to this very object, so it is emptied, and not replaced.
        SlownessDetector.__init__(
            core.slowness, core.state, core.election, core.eligibility, core.disk_speed, core.domains, random.Random(name)
        )
        core.slowness.start(self.now)
        core.deadline = self.now

    def change_voters(self, voters):
        self._call(self.leaders[-1], "change_members", read_texts(voters))
        self.run(2)
        assert set(self.cores[self.leaders[-1]].state.log.membership.voters) == set(voters)

    def slow(self):
        return sorted({name for core in self.cores.values() for name in core.slow_members(self.now)})

    def _run_until(self, end):
        while True:
            due, name = min((core.deadline, name) for name, core in self.cores.items())
            if self._events and self._events[0][0] <= min(due, end):
                self.now, _, action, *arguments = heapq.heappop(self._events)
                action(*arguments)
            elif due <= end:
                self.now = max(self.now, due)
                self._call(name, "timeout")
            else:
                self.now = end
                return

    def _at(self, time, *action):
        heapq.heappush(self._events, (time, next(self._order), *action))

    def _call(self, name, method, *arguments):
        core, out = self.cores[name], self._outs[name]
        led = core.leading
        getattr(core, method)(*arguments, self.now, out)
        if core.leading and not led:
            self.leaders.append(name)
            self.elected_at.append(self.now)
        if out.records:
            self._free_at[name] = max(self._free_at[name], self.now + self.sync[name])
            self._at(self._free_at[name], self._call, name, "persisted", out.ticket)
        for dest, message in out.now:
            self._send(name, dest, message)
        for dest, message in out.wait:
            self._at(max(self.now, self._free_at[name]), self._send, name, dest, message)
        out.clear()

    def _send(self, source, dest, message):
        if self.mute in (source, dest) and type(message) in (Pulse, Echo):
            return
        body = wire.encode(message)
        sent = self._free_at[source, dest] = max(self._free_at[source, dest], self.now) + len(body) * self.us_a_byte[source]
        self._at(sent + 200 + max(self.delay[source], self.delay[dest]), self._call, dest, "receive", source, wire.decode(body))


# The narrow link carries half of what the leader sends.
SICKNESSES = pytest.mark.parametrize(("sickness", "value"), [("delay", 30 * MS), ("sync", 30 * MS), ("us_a_byte", 90)])


@SICKNESSES
def test_a_sick_leader_is_replaced_within_four_seconds_and_is_the_only_one_that_is_reported(sickness, value):
    cluster = Cluster()

    getattr(cluster, sickness)["n1"] = value
    cluster.run(4)

    assert cluster.leaders in (["n1", "n2"], ["n1", "n3"])
    assert cluster.slow() == ["n1"]


@SICKNESSES
def test_nothing_moves_and_nobody_is_reported_if_all_are_equally_sick(sickness, value):
    cluster = Cluster()

    getattr(cluster, sickness).update(dict.fromkeys(cluster.cores, value))
    cluster.run(30)

    assert cluster.leaders == ["n1"]
    assert not cluster.ever_slow


def test_followers_that_test_their_narrow_links_do_not_make_each_other_look_slow():
    cluster = Cluster("AABBC")

    cluster.us_a_byte.update(dict.fromkeys(cluster.cores, 35))  # the leader's links are three quarters full
    for _ in range(16):
        cluster.run(0.5)

        assert cluster.slow() == []


@pytest.mark.parametrize(("sickness", "value"), [("delay", 30 * MS), ("sync", 100 * MS)])
@pytest.mark.parametrize("period_s", [0.4, 1.2, 4, 8])
def test_a_leader_that_is_sick_for_a_quarter_of_the_time_is_replaced_and_stays_reported(sickness, value, period_s):
    cluster = Cluster()

    for _ in range(round(24 / period_s)):
        cluster.run_sick(period_s / 4, sickness, {"n1": value})
        cluster.run(3 * period_s / 4)

    assert cluster.leaders in (["n1", "n2"], ["n1", "n3"])
    assert cluster.slow() == ["n1"]


def test_a_leader_that_is_sick_for_a_tenth_of_the_time_stays():
    cluster = Cluster()

    for _ in range(8):
        cluster.run_sick(0.4, "sync", {"n1": 100 * MS})
        cluster.run(3.6)

    assert cluster.leaders == ["n1"]
    assert not cluster.ever_slow


def test_nobody_is_reported_if_the_nodes_take_turns_in_being_slow():
    cluster = Cluster()

    for name in list(cluster.cores) * 8:
        cluster.run_sick(1, "sync", {name: 50 * MS})

    assert cluster.leaders == ["n1"]
    assert not cluster.ever_slow


def test_a_leader_is_not_blamed_for_bursts_that_would_fill_any_link():
    cluster = Cluster()
    cluster.us_a_byte.update(dict.fromkeys(cluster.cores, 20))

    for _ in range(6):
        cluster.entry_bytes = 2000  # the links are nine tenths full
        cluster.run(1.5)
        cluster.entry_bytes = 0
        cluster.run(2.5)

    assert cluster.leaders == ["n1"]
    assert not cluster.ever_slow


def test_a_sick_leader_is_replaced_although_all_links_are_a_fifth_full():
    cluster = Cluster()
    cluster.us_a_byte.update(dict.fromkeys(cluster.cores, 9))

    cluster.run_sick(4, "delay", {"n1": 50 * MS})

    assert len(cluster.leaders) == 2


def test_a_leader_is_replaced_if_its_heartbeats_arrive_but_its_pulses_are_stuck():
    cluster = Cluster()

    cluster.mute = "n1"
    cluster.run(4)

    assert len(cluster.leaders) == 2


def test_a_sickness_outlasts_the_removal_of_another_member():
    cluster = Cluster("ABCD")
    cluster.delay["n2"] = 30 * MS
    cluster.run(4)

    cluster.change_voters(["n1", "n2", "n3"])
    cluster.run(15)

    assert cluster.slow() == ["n2"]


def test_a_sickness_outlasts_new_members_that_have_never_seen_the_node_healthy():
    cluster = Cluster("ABCDE", founders=["n1", "n2", "n3"])
    cluster.delay["n2"] = 30 * MS
    cluster.run(4)

    cluster.change_voters(["n1", "n2", "n4", "n5"])
    cluster.run(15)

    assert cluster.slow() == ["n2"]


@pytest.mark.parametrize(("far", "reported"), [(None, ["n2"]), ("n2", [])], ids=["sick", "far"])
def test_a_rolling_restart_does_not_confuse_sickness_and_distance(far, reported):
    cluster = Cluster(far=far)
    cluster.delay["n2"] = 20 * MS

    for name in cluster.cores:
        cluster.restart(name)
        cluster.run(1)
    cluster.run(15)  # longer than a verdict lasts

    assert cluster.slow() == reported


def test_a_delay_that_lasts_for_a_day_becomes_distance():
    def echoed(round_trip, now):
        link.echoed(Echo(now - round_trip, 0), now)

    link = Link()
    echoed(MS, 0)
    echoed(MS + 100, DISTANCE_US // 2)

    echoed(60 * MS, DISTANCE_US + SECOND)
    assert link.distance == MS

    echoed(60 * MS, 2 * DISTANCE_US)
    assert link.distance == 60 * MS


def test_a_leader_that_has_always_been_far_away_is_not_slow():
    cluster = Cluster(far="n1")

    cluster.run(10)

    assert (cluster.leaders, cluster.slow()) == (["n1"], [])


def test_a_second_of_slowness_is_forgiven():
    cluster = Cluster()

    cluster.sync["n1"] = 100 * MS
    cluster.run(1)
    cluster.sync.clear()
    cluster.run(5)

    assert cluster.leaders == ["n1"]


@pytest.mark.parametrize(("pace", "elections"), [(1000, 1), (10_000, 2)], ids=["busy", "slow processor"])
def test_long_turns_count_against_a_leader_only_if_a_follower_would_do_the_work_faster(pace, elections):
    cluster = Cluster()
    for core in cluster.cores.values():
        core.set_load(100, 1000)

    cluster.cores["n1"].set_load(40 * MS, pace)
    cluster.delay["n1"] = 20 * MS
    cluster.run(6)

    assert len(cluster.leaders) == elections


def test_work_that_all_nodes_have_is_no_excuse_for_a_slow_leader():
    cluster = Cluster()
    for name, core in cluster.cores.items():
        core.set_load(10 * MS, 1000)
        cluster.delay[name] = 10 * MS

    cluster.delay["n1"] = 30 * MS
    cluster.run(5)

    assert len(cluster.leaders) == 2


@pytest.mark.parametrize("domains", ["AABBC", "ABABC", "ABBAC", "ABBCA"])
def test_the_successor_is_in_another_power_domain(domains):
    cluster = Cluster(domains)

    cluster.sync["n1"] = 30 * MS
    cluster.run(4)

    assert cluster.domains[cluster.leaders[-1]] != "A"


def test_a_sick_leader_does_not_hand_over_to_nodes_on_battery():
    cluster = Cluster()
    cluster.cores["n2"].set_priority(0)
    cluster.cores["n3"].set_priority(0)

    cluster.sync["n1"] = 30 * MS
    cluster.run(8)

    assert (cluster.leaders, cluster.slow()) == (["n1"], ["n1"])


@pytest.mark.parametrize(("on_battery", "successor"), [(["n1"], "n3"), (["n3", "n1"], "n2")])
def test_a_leader_on_battery_hands_over_to_a_sick_node_only_if_no_healthy_one_has_power(on_battery, successor):
    cluster = Cluster()
    cluster.sync["n2"] = 30 * MS
    cluster.run(4)
    cluster.cores["n2"].set_priority(9)

    for name in on_battery:
        cluster.run(0.2)
        cluster.cores[name].set_priority(0)
    cluster.run(6)

    assert cluster.leaders == ["n1", successor]


@pytest.mark.medium
def test_priority_brings_the_leadership_back_after_a_minute_and_after_two_for_a_relapse():
    cluster = Cluster()
    cluster.cores["n1"].set_priority(9)

    cluster.us_a_byte["n1"] = 60  # enough for a follower
    cluster.run(200)

    assert cluster.leaders[0:5:2] == ["n1"] * 3
    assert cluster.elected_at[2] - cluster.elected_at[1] == pytest.approx(60 * SECOND, rel=0.1)
    assert cluster.elected_at[4] - cluster.elected_at[3] == pytest.approx(120 * SECOND, rel=0.1)


@pytest.mark.medium
def test_each_replacement_that_has_not_helped_makes_the_next_wait_longer():
    cluster = Cluster()

    for _ in range(1200):
        cluster.sync.clear()
        cluster.sync[cluster.leaders[-1]] = 30 * MS
        cluster.run(0.1)

    waits = [(later - earlier) / SECOND for earlier, later in itertools.pairwise(cluster.elected_at[1:])]
    assert waits == pytest.approx([5, 20, 80], rel=0.2)


def test_with_the_rule_off_a_sick_leader_stays_and_is_reported_until_it_has_recovered():
    cluster = Cluster(slow=0)

    cluster.sync["n1"] = 30 * MS
    cluster.run(6)
    while_sick = cluster.slow()
    cluster.sync.clear()
    cluster.run(14)

    assert (cluster.leaders, while_sick, cluster.slow()) == (["n1"], ["n1"], [])


def test_a_leader_whose_pulses_never_arrive_is_left_alone():
    cluster = Cluster(mute="n1")

    cluster.run(10)

    assert (cluster.leaders, cluster.slow()) == (["n1"], [])


def test_the_operators_choice_outranks_priority_but_not_sickness():
    cluster = Cluster()
    cluster.cores["n1"].set_priority(9)

    assert cluster.cores["n1"].move_leadership("n3", cluster.now) is None
    cluster.run(10)
    assert cluster.leaders == ["n1", "n3"]

    cluster.sync["n3"] = 30 * MS
    cluster.run(6)
    assert cluster.leaders[-1] == "n1"


@pytest.mark.parametrize(("successor", "reason"), [("n2", "battery"), ("n3", "slow_ms"), ("n9", "n1, n2, n3")])
def test_the_operator_is_told_why_a_node_cannot_lead(successor, reason):
    cluster = Cluster()
    cluster.cores["n2"].set_priority(0)
    cluster.sync["n3"] = 30 * MS
    cluster.run(4)

    with pytest.raises(ValueError, match=reason):
        cluster.cores["n1"].move_leadership(successor, cluster.now)


@pytest.mark.parametrize(("delay_ms", "spread_ms"), [(0, 120), (50, 400)])
def test_distant_candidates_spread_their_attempts_further_so_that_they_seldom_split_the_votes(delay_ms, spread_ms):
    cluster = Cluster(election=120 * MS)
    cluster.delay.update(dict.fromkeys(cluster.cores, delay_ms * MS))
    cluster.run(3)
    election = cluster.cores["n2"].election

    deadlines = []
    for _ in range(100):
        election.campaign([], cluster.now, Out())
        deadlines.append(election.deadline)

    assert max(deadlines) - min(deadlines) == pytest.approx(spread_ms * MS, rel=0.1)
