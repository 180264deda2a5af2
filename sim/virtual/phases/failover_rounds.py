"""Rounds that test the first promise of our protocols: a power cut stops writes only for a moment, whatever happened before it
(`Plan.failovers`). A round gives the cluster some troubles, heals them, waits a few seconds, and cuts the power of a domain.

Writes must go on if the harness knows that the other nodes are a quorum. They must also go on if the status has just said so. To
test that, a follower is given a lasting fault before some of the cuts.

Links that all become late must not cost a Raft cluster its leader.

The limit follows from the plan's time-outs and from the delays that the round has caused. No node is asked for its time-outs.
"""

from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import replace
from typing import Final

from consensus.bft.timing import Timing as BftTiming
from consensus.raft import Timing as RaftTiming
from sim.faults.slowdown import SLOWDOWN
from sim.virtual.base_world import BaseWorld
from sim.virtual.determinism.timeline import MILLION
from sim.virtual.faults.lasting import handicap
from sim.virtual.faults.sickness import LATE, LOSSY, SLOW_DISK, Sickness
from sim.virtual.oracles.oracle import Violation
from sim.virtual.oracles.raft_quorums import can_work, voters_of
from sim.virtual.phases.healing import Healing

NAME: Final = "failover"
SKIPPED: Final = "failovers skipped"
BY_STATUS: Final = "failovers that only the status has promised"
"""Counters in `RunResult.notes`. A cut is skipped if neither the harness nor the status says that the cluster can spare it."""
LATE_LINKS: Final = "spells of late links that a leader must outlast"
"""A counter, too."""
STEADY_PAUSES_US: Final = (40_000, 80_000)
"""Around the cut, one client makes no longer pauses than these."""

PAUSE: Final = "pause"
TROUBLES: Final = (LATE, LATE, SLOW_DISK, SLOW_DISK, LOSSY, PAUSE)
DELAYS_US: Final = (300_000, 1_000_000, 2_000_000, 4_000_000)
"""What late links add to a round trip, and a slow disk to a sync. The longest is like a disk that hangs."""
TROUBLE_US: Final = (1_500_000, 5_000_000)
CALM_US: Final = (3_000_000, 7_000_000)
SHORT_CALM_US: Final = (1_000_000, 3_000_000)
"""The time between the troubles and the cut. It is short after late links, and after troubles that have spared the leader and
a quorum, because no time-out has a reason to be long then."""
_FAULT_NUMBER: Final = -1
"""Tells the oracles that commits may take seconds. The faults of a schedule have no negative numbers."""
HANDICAP_SHARE: Final = 0.25
NOTICED_US: Final = (5_000_000, 7_000_000)
"""The time between a lasting fault and the cut. By then, the status must have noticed it."""
LOOK_US: Final = 5_000
WATCHED_US: Final = MILLION
"""Writes are watched for this long after they have resumed, because the BFT log stops only when a dark member has its turn."""

ELECTION_TIMEOUTS: Final = 8
"""Raft notices the cut within two time-outs. The others allow for votes that are split or lost."""
STRETCH: Final = 3
"""A time-out may grow to this many times the delay that it covers. Until probes show otherwise, it halves every second."""
HANDICAP_US: Final = 3 * MILLION
"""What a member that the status counts may need in addition, to catch up."""


def run_failover_rounds(world: BaseWorld) -> list[int]:
    """Run the rounds with the simulated clients, and return `FailoverRounds.outages_us`."""
    client = world.clients[0]
    usual = client.load
    steady = replace(usual, pause=STEADY_PAUSES_US, beat=0, batch=1, queries=0.0, wander=0.0, hang_ups=0.0, sleep=0.0)

    def hurry(is_hurried: bool) -> None:
        client.load = steady if is_hurried else usual
        client.act_once()

    rounds = FailoverRounds(world, hurry)
    for wait_us in rounds.steps():
        world.timeline.run(world.timeline.now + wait_us)
    return rounds.outages_us


class FailoverRounds:
    """Runs the rounds. `hurry(True)` must make a client write with `STEADY_PAUSES_US`, until `hurry(False)`."""

    def __init__(self, world: BaseWorld, hurry: Callable[[bool], None]) -> None:
        self._world = world
        self._hurry = hurry
        self._healing = Healing(world)
        self._rng = world.streams.of("failovers")
        self._story: list[str] = []
        self.outages_us: list[int] = []
        """For each cut of a healthy cluster, the longest time without an acknowledged write."""

    def steps(self) -> Iterator[int]:
        """Yields for how many microseconds the caller must let the world run, with or without trio. Raises Violation."""
        for _ in range(self._world.plan.failovers):
            if self._world.damage.harmed:  # clients ignore the nodes that may have copied a wrong state
                self._world.count(SKIPPED)
                continue
            self._healing.heal()
            self._world.unplanned_faults[_FAULT_NUMBER] = SLOWDOWN
            yield from self._round()
            del self._world.unplanned_faults[_FAULT_NUMBER]
            self._hurry(False)
        self._healing.heal()

    def _round(self) -> Iterator[int]:
        world, rng = self._world, self._rng
        self._story = []
        world.enter_phase("quorum", "troubles before a power cut")
        # A repair does not speed up the pieces of a snapshot that are under way.
        yield max(world.bulk_until - world.timeline.now, 0) + MILLION
        delay_us = 0
        for _ in range(rng.choice((0, 1, 1, 2, 3))):
            delay_us = max(delay_us, (yield from self._trouble()))

        sickness = Sickness(world, rng)
        followers = [name for name in self._healthy() if name != world.leader()]
        handicapped = rng.sample(followers, 1) if followers and rng.random() < HANDICAP_SHARE else []
        for name in handicapped:
            self._story.append(f"since then, {name} {handicap(world, name, sickness, rng)}")
        if handicapped:
            calm_us = rng.randint(*NOTICED_US)
        elif self._story and not delay_us:
            calm_us = rng.randint(*SHORT_CALM_US)
        else:
            calm_us = rng.randint(*CALM_US)
        world.enter_phase("quorum", "; ".join(self._story) or "everything is repaired")
        self._hurry(bool(handicapped))
        yield calm_us - MILLION
        self._hurry(True)
        yield MILLION

        limit_us = self._usual_limit_us() + (STRETCH * delay_us >> (calm_us // MILLION))
        yield from self._cut(handicapped, limit_us, f"{calm_us / 1e6:.1f} s after the last fault")
        sickness.cure()

    def _trouble(self) -> Generator[int, None, int]:
        """Cause a trouble, and heal it. Returns a delay that the nodes may still expect afterwards, or 0."""
        world, rng = self._world, self._rng
        kind, delay_us, lasts_us = rng.choice(TROUBLES), rng.choice(DELAYS_US), rng.randint(*TROUBLE_US)
        leader, anybody = world.leader(), rng.choice(world.members)
        nodes = rng.choice(([leader or anybody], [anybody], [anybody], world.names))
        sickness = Sickness(world, rng, delay_us)
        if kind == PAUSE:
            for name in nodes:
                world.hosts[name].pause(world.timeline.now + lasts_us)
        else:
            sickness.infect(kind, nodes)
        self._story.append(f"{', '.join(nodes)}: {kind} for {lasts_us / 1e6:.1f} s")
        if kind == LATE and nodes == world.names:
            yield from self._keep_leader(leader, delay_us, lasts_us)
        else:
            yield lasts_us
        sickness.cure()
        if kind == LATE:
            yield delay_us  # the messages that are under way, and the answers to them, are still late
            return 0  # the time-outs must follow the links at once

        has_led = not world.protocol.byzantine and (leader in nodes or world.leader() != leader)
        if self._can_spare(nodes) and not has_led:
            return 0
        return lasts_us

    def _keep_leader(self, leader: str | None, delay_us: int, lasts_us: int) -> Iterator[int]:
        """Wait while all links are late. If nothing else is wrong, no other Raft node could do better than the leader."""
        world = self._world
        is_only_trouble = len(self._story) == 1 and not world.plan.weather.loss and not world.plan.priorities
        if leader is None or world.plan.protocol != "raft" or not is_only_trouble:
            yield lasts_us
            return

        term = self._highest_term()
        yield lasts_us
        world.count(LATE_LINKS)
        if self._highest_term() > term:
            text = f"{leader} loses term {term}, although all round trips have only become {delay_us / 1e6:.1f} s longer"
            raise Violation("leader stability", text, [leader])

    def _highest_term(self) -> int:
        cores = [self._world.core(name) for name in self._world.members]
        return max([core.observe().term for core in cores if core is not None])

    def _cut(self, handicapped: Sequence[str], limit_us: int, when: str) -> Iterator[int]:
        world = self._world
        asked = world.leader() or self._rng.choice(world.members)
        target = self._rng.choice(world.members) if world.protocol.byzantine else asked
        place = world.plan.power_domains[target]
        if not self._can_spare(world.power.below(place)):
            place = target
        dark = [name for name in world.power.below(place) if name in world.members]
        is_healthy = self._can_spare([*dark, *handicapped])
        if not is_healthy:
            if not self._status_spares(asked, place, dark):
                world.count(SKIPPED)
                return
            world.count(BY_STATUS)
            when += f", and the status of {asked} has said that the cluster can spare it"
            limit_us += HANDICAP_US

        world.enter_phase("quorum", f"{place} loses power")
        for name in world.power.cut(place):
            world.hosts[name].cut_power()
        outage_us = yield from self._watch_writes(limit_us)
        if outage_us > limit_us:
            story = "; ".join(self._story) or "the scheduled faults"
            text = f"no write for more than {limit_us / 1e6:.2f} s: {place} lost power {when} ({story})\n{world.explain()}"
            raise Violation(NAME, text)
        if is_healthy:
            self.outages_us.append(outage_us)

    def _watch_writes(self, limit_us: int) -> Generator[int, None, int]:
        """Returns the longest time without an acknowledged write, as soon as that exceeds the limit, or writes go on again."""
        line, clients = self._world.timeline, self._world.any_clients()
        cut_at = written_at = line.now
        done, longest_us = sum([client.done for client in clients]), 0
        while longest_us <= limit_us and written_at < cut_at + longest_us + WATCHED_US:
            yield LOOK_US
            longest_us = max(longest_us, line.now - written_at)
            before, done = done, sum([client.done for client in clients])
            if done > before:
                written_at = line.now
        return longest_us

    def _usual_limit_us(self) -> int:
        """Returns how long a cut may stop the writes of a cluster that has had no troubles."""
        plan = self._world.plan
        client_us = STEADY_PAUSES_US[1] + plan.load.patience_most
        if plan.protocol == "raft":
            return client_us + ELECTION_TIMEOUTS * plan.timing.get("election", RaftTiming().election)
        timing = BftTiming(**plan.timing)
        # Each dark member can lead one round, and spoil the one before by not collecting its votes. The duration doubles.
        rounds = [min(timing.round << failed, max(timing.backoff_most, timing.round)) for failed in range(self._world.budget + 1)]
        return client_us + 2 * sum(rounds) + timing.idle

    def _healthy(self) -> list[str]:
        world = self._world
        unable = {*world.lost(), *world.forgetful()}
        return [name for name in world.members if name not in unable and world.hosts[name].judged]

    def _can_spare(self, nodes: Sequence[str]) -> bool:
        world = self._world
        left = [name for name in self._healthy() if name not in nodes]
        if world.protocol.byzantine:
            return len(left) >= world.quorum
        core = world.core(world.leader() or world.names[0]) if world.members_change() else None
        return can_work(voters_of(world.first_members if core is None else core.observe().membership), left, world.plan)

    def _status_spares(self, asked: str, place: str, dark: Sequence[str]) -> bool:
        """Returns whether a node's status says that writes go on without this place. Liars could make it say anything."""
        host = self._world.hosts[asked]
        if host.replica is None or self._world.byzantine or host.paused_until > self._world.timeline.now:
            return False
        status = host.replica.status(host.clock.read(self._world.timeline.now))
        critical = status["critical_domains"]
        if critical is not None and place not in dark:
            return place not in critical
        return (status["spare"] or 0) >= len(dark)
