"""Rounds that test what an idle BFT cluster promises (`Plan.idle_rounds`): it makes few blocks, and yet notices a failed member
as soon as a busy one would.

A round waits until the chain rests, and then makes one member fail or lie. The others must soon report a failed one, and no
write may have to wait for its turn afterwards. The first round also asks for a checkpoint, as a `forget` does.

In a plan with such rounds, the clients also pause during most of the scheduled faults, so that these hit a chain that rests.

The limits follow from the plan. Whether the chain rests is judged by its height alone.
"""

from collections.abc import Callable
from typing import Final, NoReturn

from consensus.bft.timing import SLOW_US, Timing
from consensus.core import CoreView
from node.protocol import ErasureDue
from sim.faults.slowdown import SLOWDOWN
from sim.virtual.base_world import BaseWorld
from sim.virtual.determinism.timeline import MILLION
from sim.virtual.faults.lasting import disable, stay_byzantine
from sim.virtual.oracles.oracle import Violation
from sim.virtual.phases.healing import Healing

NAME: Final = "idle cluster"
JUDGED: Final = "idle rounds judged"
SKIPPED: Final = "idle rounds skipped"
CHECKPOINTS: Final = "requested checkpoints awaited"
"""Counters in `RunResult.notes`. A round is skipped if earlier faults keep the chain from resting, as a long exile does."""

BURST_US: Final = 300_000
BURSTS_EVERY_US: Final = 3_300_000
"""During the scheduled faults, the clients act for `BURST_US` this often."""
EARLY_REQUEST_SHARE: Final = 0.5
"""In this share of the runs, the checkpoint is requested during the scheduled faults."""
RESTS_WITHIN_US: Final = 12 * MILLION
STILL_US: Final = MILLION
"""A chain rests if it commits no block for this long, while the usual rounds would commit several."""
HUNG_DISK_US: Final = MILLION
"""A disk that has nothing to write may hang for this long before its member can know."""
REPORTED_WITHIN_US: Final = 1_500_000
"""A member is reported as failed a second after it has missed some rounds."""
CHECKPOINT_WITHIN_US: Final = 3_500_000
"""A node waits for one second before it asks, the checkpoint may take two, and the rest is for the snapshots."""
_RESERVED_EVERY: Final = 32
_LOOK_US: Final = 20_000
_FAULT_NUMBER: Final = -1
"""Tells the oracles that commits may take seconds. The faults of a schedule have no negative numbers."""


def idle_during_faults(world: BaseWorld) -> None:
    """Let the clients act only in bursts until the scheduled faults are over, and perhaps ask for a checkpoint meanwhile."""
    line, duration_us, rng = world.timeline, world.plan.duration, world.streams.of("idle clients")
    for begins_at in range(0, duration_us - BURST_US, BURSTS_EVERY_US):
        line.at(begins_at + BURST_US, lambda is_active: _set_clients(world, is_active), False)
        line.at(min(begins_at + BURSTS_EVERY_US, duration_us), lambda is_active: _set_clients(world, is_active), True)
    if rng.random() < EARLY_REQUEST_SHARE:
        line.at(rng.randrange(duration_us + 1), _announce_erasure, world)


def await_rest(world: BaseWorld) -> bool:
    """Run until the chain rests. Returns False if it does not do so in time. The clients must be inactive."""
    line = world.timeline
    until, moved_at, height = line.now + RESTS_WITHIN_US, line.now, -1
    while line.now < until:
        line.run(line.now + _LOOK_US)
        before, height = height, max([view.commit_height for view in _views(world)], default=0)
        if height != before:
            moved_at = line.now
        elif line.now - moved_at >= STILL_US:
            return True
    return False


def _views(world: BaseWorld) -> list[CoreView]:
    return [core.observe() for name in world.members if (core := world.core(name)) is not None]


def _set_clients(world: BaseWorld, is_active: bool) -> None:
    for client in world.clients:
        client.active = is_active
        if is_active:
            client.act_once()


def _newest_index(world: BaseWorld) -> int:
    return max([host.applied for host in world.hosts.values() if not host.lied], default=0)


def _announce_erasure(world: BaseWorld) -> None:
    """Tell every node what its peers would after a `forget` in the newest entry, whatever the machine."""
    index = _newest_index(world)
    for host in world.hosts.values():
        for peer in world.members:
            if peer != host.name:
                host.pass_to_replica(peer, ErasureDue(index))


class IdleRounds:
    """Runs the rounds. Raises Violation."""

    def __init__(self, world: BaseWorld) -> None:
        self._world = world
        self._healing = Healing(world)
        self._rng = world.streams.of("idle rounds")
        self._timing = Timing(**world.plan.timing)
        self._story = ""
        self._witnesses: list[str] = []
        """The members without a fault in this round."""

    def run(self) -> None:
        world = self._world
        world.unplanned_faults[_FAULT_NUMBER] = SLOWDOWN
        for number in range(world.plan.idle_rounds):
            world.count(JUDGED if self._round(is_first=number == 0) else SKIPPED)

        del world.unplanned_faults[_FAULT_NUMBER]
        self._healing.heal()
        _set_clients(world, True)

    def _round(self, is_first: bool) -> bool:
        """Returns whether the round was judged."""
        world = self._world
        self._healing.heal()
        self._begin("everything is repaired, and nobody writes")
        self._witnesses = list(world.members)
        if world.damage.harmed or world.lost() or world.forgetful() or not self._write(world.plan.patience):
            return False
        if not await_rest(world):
            if is_first and not world.plan.schedule and self._is_weather_fine():
                self._fail(f"the chain still makes blocks after {RESTS_WITHIN_US / 1e6:g} s")
            return False
        if any(view.checkpoint_obstacle or view.lacks_space for view in self._views()) or len(world.members) <= world.quorum:
            return False

        # A member that was Byzantine may be the only one that the committee can spare.
        liars = [name for name in world.members if name in world.byzantine]
        victim = self._rng.choice(liars or world.members)
        self._witnesses = [name for name in world.members if name != victim and name not in liars]
        if world.byzantine.get(victim) in world.topology.strategies:
            self._begin(f"nobody writes, and {victim} {stay_byzantine(world, victim, self._rng)}")
        else:
            self._begin(f"nobody writes, and {victim} {disable(world, victim, self._rng)}")
            self._check_failover(victim)

        self._check_checkpoint()
        return True

    def _check_failover(self, victim: str) -> None:
        world, timing = self._world, self._timing
        # In the usual rounds, the victim's turn comes after those of the others, and then times out.
        limit_us = (len(world.members) + 2) * timing.idle + 2 * timing.round
        if world.hosts[victim].stall is not None:
            limit_us += HUNG_DISK_US + timing.round
        world.timeline.run(world.timeline.now + limit_us)
        if not self._is_weather_fine():
            return

        before = self._views()[0]
        if not self._write(world.plan.patience):
            self._fail(f"no write succeeds for {world.plan.patience / 1e6:g} s")
        after = self._views()[0]
        if after.facts["view_changes"] > before.facts["view_changes"] and not self._has_reserved_round(before.term, after.term):
            self._fail(f"a round times out although the fault is {limit_us / 1e6:.2f} s old")

        if not self._until(lambda: self._is_reported(victim), REPORTED_WITHIN_US):
            self._fail(f"not every member reports {victim} as failed")

    def _check_checkpoint(self) -> None:
        world = self._world
        for host in world.hosts.values():
            if host.replica is not None and "erasure" in host.replica.status(host.clock.read(world.timeline.now)):
                return  # the nodes pause for half a minute after an erasure
        await_rest(world)

        index = _newest_index(world)
        _announce_erasure(world)
        world.count(CHECKPOINTS)
        # Each Byzantine member may cost a round, and so may each lost message.
        limit_us = CHECKPOINT_WITHIN_US if self._is_weather_fine() else world.plan.patience
        if index and not self._until(lambda: all(view.certified_snapshot > index for view in self._views()), limit_us):
            self._fail(f"no checkpoint after entry {index} is certified {limit_us / 1e6:g} s after it was announced")

    # ------------------------------------------------------------------------------------------------------ helpers

    def _views(self) -> list[CoreView]:
        return [view for view in _views(self._world) if view.node in self._witnesses]

    def _is_weather_fine(self) -> bool:
        """Whether a healthy member has no reason to lose its turn, or to give it up."""
        return not self._world.plan.weather.loss and self._timing.slow in (0, SLOW_US) and not self._world.plan.over_budget

    def _has_reserved_round(self, first: int, last: int) -> bool:
        """Whether one of these rounds goes to a member whatever its record."""
        return any(round % (_RESERVED_EVERY * self._timing.exile) < 2 for round in range(first - 1, last + 1))

    def _is_reported(self, victim: str) -> bool:
        for name in self._witnesses:
            host = self._world.hosts[name]
            assert host.replica is not None
            assert host.replica.abilities.attendance is not None
            absent = host.replica.abilities.attendance.absent_members(host.clock.read(self._world.timeline.now))
            if absent is None or victim not in absent:
                return False
        return True

    def _write(self, limit_us: int) -> bool:
        """Let the clients act until the log has grown on all witnesses, and then stop them."""
        before = max([view.commit_index for view in self._views()])
        _set_clients(self._world, True)
        has_grown = self._until(lambda: all(view.commit_index > before for view in self._views()), limit_us)
        _set_clients(self._world, False)
        return has_grown

    def _until(self, done: Callable[[], bool], limit_us: int) -> bool:
        return self._healing.wait(done, limit_us)

    def _begin(self, story: str) -> None:
        self._story = story
        self._world.enter_phase("quorum", story)

    def _fail(self, what: str) -> NoReturn:
        raise Violation(NAME, f"{what} ({self._story})\n{self._world.explain()}")
