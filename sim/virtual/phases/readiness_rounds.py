"""Rounds that hold `/readyz/write` to its word (`Plan.readiness_rounds`). The nodes are asked as a load balancer would ask them.

In most rounds, just so many nodes get lasting faults that no write can succeed. Every node that runs must then refuse within the
stated time, also if nobody writes, and must keep refusing. After the repair, it must soon be ready again. In the other rounds,
all disks or all links are slow. Once writes have been succeeding for a while, no node may refuse.

The limits are those of the manual. Whether writes can succeed follows from the faults, and whether they do from the clients.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final, NoReturn

from sim.faults.slowdown import SLOWDOWN
from sim.virtual.base_world import BaseWorld
from sim.virtual.determinism.timeline import MILLION
from sim.virtual.faults.lasting import disable, fill_disk
from sim.virtual.faults.sickness import LATE, SLOW_DISK, Sickness
from sim.virtual.oracles.oracle import Violation
from sim.virtual.oracles.raft_quorums import can_commit, voters_of
from sim.virtual.oracles.slow_progress import SHRINKING_US
from sim.virtual.phases.healing import Healing
from sim.virtual.phases.idle_rounds import await_rest

NAME: Final = "readiness"
JUDGED: Final = "readiness rounds judged"
SKIPPED: Final = "readiness rounds skipped"
"""Counters in `RunResult.notes`. A round is skipped if its faults do not come about, or other faults stop the writes."""

REFUSES_WITHIN_US: Final = 5 * MILLION
READY_WITHIN_US: Final = 2 * MILLION
"""What the manual promises: after writes have begun to fail, and after they succeed again and a node has caught up."""
ASK_US: Final = 200_000
WATCHED_US: Final = MILLION
"""For this long, an answer must then stay right."""
WRITE_PAUSES_US: Final = (150_000, 250_000)
IDLE_US: Final = 1_500_000
"""After this long without a write, the last digest entry has been committed."""

SLOW_SHARE: Final = 0.25
DELAYS_US: Final = (300_000, 1_000_000, 2_000_000)
"""What late links add to a round trip, and slow disks to a sync."""
ADAPTING_DELAYS: Final = 30
"""A slow cluster has this many times its delay to acknowledge some writes, in addition to the plan's patience."""
SLOW_WRITES: Final = 3
"""A slow cluster is judged after writes were acknowledged at this many different times."""
WATCHED_DELAYS: Final = 8
"""After this many times its delay, it is watched for as long again. That covers the time between two read barriers."""
PAUSE_DELAYS: Final = 5
"""Meanwhile, writes must be acknowledged at least every second, plus this many times the delay."""
_FAULT_NUMBER: Final = -1
"""Tells the oracles that commits may take seconds. The faults of a schedule have no negative numbers."""


class ReadinessRounds:
    """Runs the rounds. Raises Violation."""

    def __init__(self, world: BaseWorld) -> None:
        self._world = world
        self._healing = Healing(world)
        self._rng = world.streams.of("readiness")
        self._story = ""

    def run(self) -> None:
        world = self._world
        # Only one client writes, so that the log can also be idle.
        writer, usual = world.clients[0], world.clients[0].load
        were_active = [client.active for client in world.clients]
        for client in world.clients:
            client.active = False
        writer.load = replace(usual, pause=WRITE_PAUSES_US, beat=0, batch=1, queries=0.0, wander=0.0, hang_ups=0.0, sleep=0.0)
        world.unplanned_faults[_FAULT_NUMBER] = SLOWDOWN

        for _ in range(world.plan.readiness_rounds):
            world.count(JUDGED if self._round() else SKIPPED)

        del world.unplanned_faults[_FAULT_NUMBER]
        self._healing.heal()
        writer.load = usual
        for client, was_active in zip(world.clients, were_active, strict=True):
            client.active = was_active

    def _round(self) -> bool:
        """Returns whether the round was judged."""
        world = self._world
        # Clients ignore the nodes that may have copied a wrong state.
        if world.damage.harmed or not self._repair("everything is repaired"):
            return False
        if self._rng.random() < SLOW_SHARE:
            return self._slow_cluster()
        return self._outage()

    def _outage(self) -> bool:
        world, rng = self._world, self._rng
        is_idle = rng.random() < 0.5
        if is_idle:
            world.clients[0].active = False
            self._wait(IDLE_US)
            if world.plan.timing.get("on_demand_height"):
                await_rest(world)

        victims = self._draw_victims()
        # A disk is full only when the node has used up the space that it has reserved, and nothing says when that will be.
        filled = [name for name in victims if rng.random() < 0.3 and not is_idle]
        faults = [f"{name} {fill_disk(world, name)}" for name in filled]
        self._begin(", ".join(faults))
        if not self._until(lambda: all(self._is_full(name) for name in filled), world.plan.patience):
            return False
        faults += [f"{name} {disable(world, name, rng)}" for name in victims if name not in filled]
        story = ", ".join(faults) + ("; nobody writes" if is_idle else "")
        self._begin(story)

        self._wait(REFUSES_WITHIN_US - ASK_US)
        for _ in range(WATCHED_US // ASK_US):
            self._wait(ASK_US)
            for name, obstacle in self._answers().items():
                if not obstacle:
                    self._fail(name, f"is ready for writes, although none could succeed for {REFUSES_WITHIN_US / 1e6:g} s")
        return self._repair(f"everything is repaired; before: {story}")

    def _slow_cluster(self) -> bool:
        world, rng = self._world, self._rng
        kind, delay_us = rng.choice((LATE, SLOW_DISK)), rng.choice(DELAYS_US)
        sickness = Sickness(world, rng, delay_us)
        sickness.infect(kind, world.names)
        self._begin(f"{kind} everywhere, by {delay_us / 1e6:g} s")

        limit_us = world.plan.patience + ADAPTING_DELAYS * delay_us
        is_judged = all(self._await_write(limit_us) for _ in range(SLOW_WRITES)) and self._watch_slow_writes(delay_us)

        sickness.cure()
        self._wait(SHRINKING_US)  # later checks expect the configured time-outs
        return is_judged

    def _watch_slow_writes(self, delay_us: int) -> bool:
        """Check that no node refuses while writes succeed. Returns False if they pause, because a refusal may then be right."""
        line, writer = self._world.timeline, self._world.clients[0]
        judged_from = line.now + READY_WITHIN_US + WATCHED_DELAYS * delay_us
        written_at, done = line.now, writer.done
        refusals: dict[str, str] = {}
        while written_at < judged_from + WATCHED_DELAYS * delay_us:
            self._wait(ASK_US)
            if writer.done > done:
                written_at, done = line.now, writer.done
            if line.now - written_at > MILLION + PAUSE_DELAYS * delay_us:
                return False
            if line.now >= judged_from:
                refusals |= self._refusals()
        self._forbid(refusals, "writes have long been succeeding")
        return True

    def _repair(self, story: str) -> bool:
        """Repair everything, and check that the nodes are ready soon after writes succeed. Returns False if writes do not, which
        other checks report."""
        world = self._world
        self._healing.heal()
        self._begin(story)
        world.clients[0].active = True
        world.clients[0].act_once()
        if not self._await_write(world.plan.patience):
            return False

        hosts = [world.hosts[name] for name in self._answers()]
        written_index = max([host.applied for host in hosts], default=0)
        if not self._until(lambda: all(host.applied >= written_index for host in hosts), world.plan.patience):
            return False
        if not self._until(lambda: not self._refusals(), READY_WITHIN_US):
            self._forbid(self._refusals(), f"writes have been succeeding for {READY_WITHIN_US / 1e6:g} s, and it has caught up")
        return True

    # ------------------------------------------------------------------------------------------------------ helpers

    def _draw_victims(self) -> list[str]:
        """Returns nodes without which nothing can be committed. None of them is needless."""
        world = self._world
        lost = world.lost()
        members = [name for name in world.members if name not in lost]
        victims = self._rng.sample(members, len(members))
        for name in list(victims):
            if not self._can_commit([other for other in members if other not in victims or other == name]):
                victims.remove(name)
        return victims

    def _can_commit(self, nodes: Sequence[str]) -> bool:
        world = self._world
        if world.protocol.byzantine:
            return len(nodes) >= world.quorum
        core = world.core(world.leader() or world.names[0]) if world.members_change() else None
        return can_commit(voters_of(world.first_members if core is None else core.observe().membership), nodes, world.plan)

    def _is_full(self, name: str) -> bool:
        replica = self._world.hosts[name].replica
        return replica is not None and replica.space.full

    def _answers(self) -> dict[str, str]:
        """Returns node that serves clients -> its obstacle to writes, which is empty if it is ready."""
        world, answers = self._world, {}
        for name in world.able_to_serve():
            host = world.hosts[name]
            if host.replica is not None and host.paused_until <= world.timeline.now:
                local = host.clock.read(world.timeline.now)
                answers[name] = host.replica.readiness.obstacle(host.replica.core.observe(), local)
        return answers

    def _refusals(self) -> dict[str, str]:
        return {name: obstacle for name, obstacle in self._answers().items() if obstacle}

    def _await_write(self, limit_us: int) -> bool:
        writer = self._world.clients[0]
        before = writer.done
        return self._until(lambda: writer.done > before, limit_us)

    def _until(self, done: Callable[[], bool], limit_us: int) -> bool:
        for _ in range(limit_us // ASK_US):
            if done():
                return True
            self._wait(ASK_US)
        return done()

    def _wait(self, duration_us: int) -> None:
        """Let the world run, and meanwhile request trials, as each question to a node does."""
        line = self._world.timeline
        until = line.now + duration_us
        while line.now < until:
            for host in self._world.hosts.values():
                if host.replica is not None:
                    host.replica.readiness.request_trial()
            line.run(min(line.now + ASK_US, until))

    def _begin(self, story: str) -> None:
        self._story = story
        self._world.enter_phase("quorum", story)

    def _forbid(self, refusals: dict[str, str], although: str) -> None:
        for name, obstacle in refusals.items():
            self._fail(name, f"is not ready for writes, although {although}: {obstacle}")

    def _fail(self, name: str, what: str) -> NoReturn:
        raise Violation(NAME, f"{name} {what} ({self._story})\n{self._world.explain()}", [name])
