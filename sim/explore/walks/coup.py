"""Replaces a leader behind its back, as late in its lease as possible, and then asks it for a read.

A lease is safe only if nobody else can commit before it ends. Random steps hardly ever test that, because they take much time.
So a coup prepares everything first: the rival's messages are written, but held back. When they arrive, the others need only
microseconds to elect the rival and to commit a write.
"""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Final

from consensus.core import NEVER
from sim.virtual.determinism.streams import pick
from sim.virtual.step import CLOCK, FAST, MOVE, READ, RESTART, SLOW, TIMEOUT, Step
from sim.virtual.walks.fair import MAX_STEPS, QUICK_US, Condition, FairRun, Writer, never
from sim.virtual.walks.walk import Letter, Walk, WalkHost

MAX_TICKS: Final = 30
"""A core may count the ticks of a short timer until it acts. It gets up to this many in a row."""
SHORTEST_LEASE_US: Final = 2_000
LONGEST_LEASE_US: Final = 5_000_000
USUAL_LEASE_US: Final = 200_000
"""What is assumed until a lease has been measured."""
MARGIN_US: Final = 1_000
"""The time that an election and a commit take, at `QUICK_US` a step."""
MEASURING_SHARE: Final = 0.15
"""The share of the coups that only measure the lease. A leader may not renew it with each message, so once is not enough."""
SHARE_WITHOUT_LEASE: Final = 0.15
"""Only this share of the coups goes on as long as no leader has shown a lease, because they take many steps."""


@dataclass(slots=True)
class Leases:
    """What the walks of a seed have learned. It only aims their faults, and no check uses it."""

    longest_us: int = 0
    """The longest silence after which a leader has still answered a read by itself. 0 if none ever has."""


class Coup:
    """`held` has the letters that did not arrive, when `carry_out` returns."""

    def __init__(self, walk: Walk, leader: WalkHost, leases: Leases, rng: Random) -> None:
        self._walk = walk
        self._leader = leader
        self._leases = leases
        self._rng = rng
        self._hosts = list(walk.hosts.values())
        self._others = [host for host in self._hosts if host is not leader]
        self._renewed_at = 0
        self.held: list[Letter] = []

    def carry_out(self) -> bool:
        """Returns whether the others have committed a write without the leader."""
        leases, chance = self._leases, self._rng.random
        view = self._leader.view
        rivals = [host for host in self._others if host.name in view.members and view.members_settled]
        if not rivals or view.role != "leader":
            return False
        self._set_clocks()
        self._renew(self._hosts)
        if self._reads_alone() and (not leases.longest_us or chance() < MEASURING_SHARE):
            self._measure()
            return False
        if not leases.longest_us and chance() >= SHARE_WITHOUT_LEASE:
            return False

        rival = pick(self._rng, rivals)
        ways = [self._wait_for_election, self._elect_late, self._elect_late]
        if self._leader.abilities.leadership is not None:
            ways += [self._hand_over, self._hand_over_late]
        if not self._take_over(pick(self._rng, ways)(rival)):
            return False
        self._read_at_old_leader()
        return True

    # --------------------------------------------------------------------------------------------------------- the lease

    def _set_clocks(self) -> None:
        """The lease lasts longest on a slow clock, and the promises of the others end soonest on fast ones."""
        if self._walk.plan.drift:
            for host in self._hosts:
                self._act(CLOCK, host, SLOW if host is self._leader else FAST)

    def _renew(self, hosts: list[WalkHost], hears_replies: bool = True) -> None:
        """Let the leader send its next heartbeat to these nodes."""
        walk, leader = self._walk, self._leader
        for _ in range(MAX_TICKS):
            if walk.posted or leader.gate or not walk.has_timer(leader):
                break
            walk.act(TIMEOUT, leader)
        hearing = {host.name for host in hosts if hears_replies or host is not leader}
        self._run(FairRun(walk, hosts, lambda letter: letter.receiver in hearing), with_timers=False)
        self._renewed_at = walk.now

    def _reads_alone(self, at: int = 0) -> bool:
        """Ask the leader for a read, at this time or at once. Returns whether it has answered without the others."""
        walk = self._walk
        answered = walk.reads_answered
        walk.repeat(Step(max(at, walk.now + QUICK_US), READ, self._leader.name))
        return walk.reads_answered > answered

    def _measure(self) -> None:
        """Keep the leader in silence until it no longer answers reads: at first in long strides, and later in short ones."""
        leases, began = self._leases, self._walk.now
        growth = 1.005 if leases.longest_us else 1.05
        silence_us = max(leases.longest_us, SHORTEST_LEASE_US)
        while silence_us < LONGEST_LEASE_US and self._reads_alone(began + silence_us):
            leases.longest_us = silence_us
            silence_us = int(silence_us * growth)

    # ------------------------------------------------------------- ways to a new leader; each returns the letters that begin it

    def _wait_for_election(self, rival: WalkHost) -> list[Letter]:
        """The others notice by themselves that the leader is gone."""
        self._renew(self._hosts, hears_replies=self._rng.random() < 0.5)
        return []

    def _elect_late(self, rival: WalkHost) -> list[Letter]:
        """The rival is cut off and runs for leader. Its messages arrive just before the lease ends."""
        walk, rng = self._walk, self._rng
        loyal = self._cut_off(rival, self._hosts)
        self._renew(loyal, hears_replies=rng.random() < 0.7)

        lease_us = self._leases.longest_us or USUAL_LEASE_US
        wait_us = pick(rng, (lease_us, lease_us, lease_us, rng.randrange(lease_us), 0)) - MARGIN_US
        if rng.random() < 0.3:  # a voter must keep its promise to the leader through a restart
            for host in loyal:
                if host is not self._leader:
                    self._act(RESTART, host)
        if rng.random() < 0.3:  # some cores end a promise only when a timer expires
            voters = [host for host in loyal if host is not self._leader]
            self._run(FairRun(walk, voters or [rival], lambda letter: False), until=self._renewed_at + wait_us)
        walk.wait_until(self._renewed_at + wait_us)
        return self._latest(lambda letter: self._leader.name not in (letter.sender, letter.receiver))

    def _hand_over(self, rival: WalkHost) -> list[Letter]:
        """The leader asks the rival to take over, and hears nothing of the election."""
        self._act(MOVE, self._leader, voters=(rival.name,))
        before, run = (rival.view.role, rival.view.term), FairRun(self._walk, self._hosts)
        self._run(run, lambda: (rival.view.role, rival.view.term) != before, until=self._patience())
        return []

    def _hand_over_late(self, rival: WalkHost) -> list[Letter]:
        """That request arrives only when the leader may have given up, and has renewed its lease."""
        self._act(MOVE, self._leader, voters=(rival.name,))
        self._renew(self._cut_off(rival, [host for host in self._hosts if host is not rival]))
        return self._latest(lambda letter: letter.receiver == rival.name)

    def _cut_off(self, rival: WalkHost, running: list[WalkHost]) -> list[WalkHost]:
        """Let these nodes run while a minority with the rival is cut off, until the rival stirs. Returns the leader's side."""
        others = [host for host in self._others if host is not rival]
        away = [rival, *self._rng.sample(others, max(len(others) - 1, 0) // 2)]
        loyal = [host for host in self._hosts if host not in away]
        names = {host.name for host in loyal}

        before = rival.view.role, rival.view.term
        run = FairRun(self._walk, running, lambda letter: letter.sender in names and letter.receiver in names)
        self._run(run, lambda: (rival.view.role, rival.view.term) != before, until=self._patience())
        self._run(run, with_timers=False)
        return loyal

    def _patience(self) -> int:
        return self._walk.now + 3 * (self._leases.longest_us or USUAL_LEASE_US)

    def _latest(self, is_meant: Callable[[Letter], bool]) -> list[Letter]:
        """Returns the latest held letter of each class on each link, oldest first."""
        latest = {(one.sender, one.receiver, type(one.message)): one for one in self.held if is_meant(one)}
        return sorted(latest.values(), key=lambda letter: letter.sent)

    # ----------------------------------------------------------------------------------------------------- the coup itself

    def _take_over(self, letters: list[Letter]) -> bool:
        """Let the others go on without the leader. Returns whether they have committed a write."""
        walk = self._walk
        run, writer = FairRun(walk, self._others), Writer(walk, self._others)
        run.add(letters)
        with_timers = False  # those that are overdue would only start rival elections
        for _ in range(MAX_STEPS):
            step = writer.next_step() or run.next_step(with_timers)
            if writer.index or (step is None and with_timers):
                break
            if step is None:
                with_timers = True
            else:
                walk.repeat(step)
        self.held += run.held
        return writer.index > 0

    def _read_at_old_leader(self) -> None:
        walk, leader = self._walk, self._leader
        if self._reads_alone():
            return
        # A lease may wrongly count from the arrival of a reply, and these have been under way since before the coup.
        for letter in self._latest(lambda letter: letter.receiver == leader.name and letter.sent <= self._renewed_at):
            walk.repeat(letter.delivery(walk.now + QUICK_US))
        self._reads_alone()

    def _act(self, action: str, host: WalkHost, number: int = 0, voters: tuple[str, ...] = ()) -> None:
        self._walk.repeat(Step(self._walk.now + QUICK_US, action, host.name, number, voters=voters))

    def _run(self, run: FairRun, is_done: Condition = never, *, with_timers: bool = True, until: int = NEVER) -> None:
        run.take_steps(is_done, with_timers=with_timers, until=until)
        self.held += run.held
        run.held.clear()
