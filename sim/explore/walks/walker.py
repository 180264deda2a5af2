"""Chooses the steps of one random walk.

Most mistakes in crash-tolerant protocols need several changes of the leader in a row, each cut short at the right moment. So a
walk wastes no steps on a healthy cluster. It aims its faults at what a node has just done, and it lets timers expire in any
order, as if the other nodes were paused. That also makes it independent of how long the protocol's time-outs are.
"""

from random import Random
from typing import Final

from consensus.core import CoreView
from sim.explore.walks.coup import MAX_TICKS, Coup, Leases
from sim.explore.walks.odds import Odds
from sim.explore.walks.secession import secede
from sim.explore.walks.straggler import leave_behind, lose_many, overtake_snapshot
from sim.virtual.determinism.streams import below, pick
from sim.virtual.step import CALM, INSTALL, MEMBERS, MOVE, PROPOSE, READ, RESIGN, RESTART, SNAPSHOT, SYNC, TIMEOUT
from sim.virtual.walks import survival
from sim.virtual.walks.ending import LONGEST_WALK_US, ending
from sim.virtual.walks.fair import FairRun, Writer
from sim.virtual.walks.walk import Letter, Walk, WalkHost

BURST: Final = 70
"""This many entries are more than most protocols put into one message."""
AIMED_READS: Final = 0.6
"""The probability of a read at a leader that has missed a commit. It is not 1, because reads add entries in some protocols."""
REQUESTS_IN_REACH: Final = 0.8
"""The share of the requests that go only to the larger side. A leader that is cut off would otherwise get most of them."""
HEARTBEATS: Final = 0.6
"""The share of the timers that are the leader's, if there is one. The others matter where followers fetch the log."""
SEVERAL_OLD: Final = 0.15
"""The probability that old messages of all classes arrive together, and not only one."""
MAX_PENDING: Final = 60
"""Further messages are lost. A protocol that answers every repeated message would otherwise fill the walk with echoes."""
SECESSIONS: Final = 0.5
"""In a walk that changes the members: the share of the changes that meet a partition (`sim.explore.walks.secession`)."""
MAX_VAIN_TIMERS: Final = 10
"""If so many timers bring no leader, the partition heals. After a change of the members, the larger side may have no quorum."""
ANY_VOTERS: Final = 0.2
"""The share of the changes that ask for any voters. The others add or remove only one, as operators do."""
AIMED_BLACKOUTS: Final = 0.7
"""The probability of a blackout after a commit while the nodes count different members, and after an installed snapshot."""
OVERTAKEN_SNAPSHOTS: Final = 0.35
"""The share of the stragglers that get the log while their snapshot is on its way."""
NEW_LEADER_FOR_STRAGGLER: Final = 0.5
"""Of the others, the share whose leader restarts before they return."""
AIMED_SNAPSHOTS: Final = 0.7
"""The probability of a snapshot that another node will need, and of a partition that makes a leader depend on that node."""

COUP: Final = "coup"
SECESSION: Final = "secession"
STRAGGLER: Final = "straggler"
LOSSES: Final = "losses"
"""The openings of a walk. They need a leader that is well established, which is rare in the middle of a walk."""


class Walker:
    """Leads a walk. After an exception, `walk` is the walk or the branch of it that has failed."""

    def __init__(self, walk: Walk, odds: Odds, leases: Leases, rng: Random) -> None:
        self.walk = walk
        self.branch_steps = 0
        """How many steps the tests of survival have taken."""
        self.blackouts = 0
        self._rng = rng
        self._odds = odds
        self._leases = leases
        self._hosts = list(walk.hosts.values())
        self._pending: list[Letter | WalkHost] = []
        """Messages on their way, and hosts that have work to finish, oldest first."""
        self._old: dict[str, dict[type, list[Letter]]] = {name: {} for name in walk.names}
        """Receiver -> class -> the letters that were lost or delivered. By class, or heartbeats would crowd out the votes."""
        self._away: list[str] = []
        """The nodes on the smaller side of the partition."""
        self._slow: WalkHost | None = None
        self._views: dict[str, CoreView] = {}
        self._promising: set[str] = set()
        """The nodes that have changed their state, and have sent nothing since."""
        self._committed = 0
        self._vain_timers = 0
        """How many timers have expired since the larger side last had a leader."""
        self._ticks = 0
        """How many timeouts had no effect. They do not count towards the length of the walk."""

    def run(self, length: int, opening: str = "") -> None:
        """Take about this many random steps, after an opening if one is named."""
        walk, odds, chance = self.walk, self._odds, self._rng.random
        walk.begin()
        self._views = {host.name: host.view for host in self._hosts}
        self._pending += self._hosts
        if opening:
            self._open(opening)
        length += len(walk.steps) - self._ticks
        for _ in range(2 * length):  # not every choice leads to a step
            if len(walk.steps) - self._ticks >= length:
                break
            if chance() < odds.partition:
                self._move_partition(pick(self._rng, self._hosts))
            if chance() < odds.restart:
                self._restart(pick(self._rng, self._hosts))
            elif chance() < odds.old_message:
                self._deliver_old(pick(self._rng, self._hosts))
            elif self._pending and chance() >= odds.early:
                self._next_event()
            else:
                self._stir()

    def _open(self, opening: str) -> None:
        """Let the cluster start without faults, and then play an opening."""
        walk = self.walk
        run, writer = FairRun(walk, self._hosts), Writer(walk, self._hosts)
        while not writer.index and walk.now < walk.plan.patience and (step := writer.next_step() or run.next_step()):
            walk.repeat(step)
        run.take_steps(with_timers=False)
        self._views = {host.name: host.view for host in self._hosts}
        self._committed = len(walk.chronicle.commits)

        leader = self._leader()
        if leader is None or len(self._hosts) == 1:
            return
        if opening == COUP:
            self._coup(leader)
        elif opening == SECESSION:
            self._secede(leader)
        elif opening == LOSSES:
            lose_many(walk, leader, self._rng)
            self._go_on([], [])
        else:
            self._leave_behind(leader, pick(self._rng, [host for host in self._hosts if host is not leader]))

    def end_calmly(self) -> bool:
        """End all faults, and let the members catch up. Returns False if the walk has taken too long for that."""
        walk = self.walk
        if walk.now > LONGEST_WALK_US:
            return False
        if self._odds.snapshot and self._rng.random() < AIMED_SNAPSHOTS:
            for host in self._hosts:  # so that whoever is behind needs one
                walk.act(SNAPSHOT, host)
        walk.act(CALM, self._hosts[0])
        for step in ending(walk, walk.steps[-1]):
            walk.repeat(step)
        return True

    # ------------------------------------------------------------------------------------------------- ordinary steps

    def _next_event(self) -> None:
        rng = self._rng
        event = self._pending.pop(below(rng, len(self._pending)) if rng.random() < self._odds.reorder else 0)
        if isinstance(event, WalkHost):
            self._finish_work(event)
            return
        if not event.deliveries:
            self._old[event.receiver].setdefault(type(event.message), []).append(event)
        is_cut = (event.sender in self._away) != (event.receiver in self._away)
        if not is_cut and len(self._pending) < MAX_PENDING and rng.random() >= self._odds.loss:
            if not event.deliveries and rng.random() < self._odds.duplicate:
                self._pending.append(event)
            self.walk.deliver(event)
            self._react(self.walk.hosts[event.receiver])

    def _finish_work(self, host: WalkHost) -> None:
        if host is self._slow:
            return
        if host.fetched is not None and self._rng.random() < self._odds.transfer:
            self._snapshot(INSTALL, host)
        elif host.writes:
            self._act(SYNC, host, pick(self._rng, (1, len(host.writes), len(host.writes))))
            # A node that is catching up may have a disk that claims more than it holds.
            if host.view.durable_index < self._committed and self._rng.random() < self._odds.blackout:
                self._test_survival(None)

    def _stir(self) -> None:
        """Let a client, an operator or a timer give the cluster something to do."""
        rng, odds = self._rng, self._odds
        host = pick(rng, self._hosts)
        leaders = [one for one in self._hosts if one.takes_writes]
        if not self._pending and (idle_leader := self._leader()) is not None:
            if rng.random() < odds.coup:
                self._coup(idle_leader)
                return
            if rng.random() < odds.straggler and idle_leader.view.last_index < 3 * BURST and host is not idle_leader:
                self._leave_behind(idle_leader, host)
                return
        if not self._pending and self._leaders_in_reach() and rng.random() < odds.partition_when_idle:
            self._move_partition(host)
        if rng.random() < REQUESTS_IN_REACH:
            leaders = self._leaders_in_reach()
        if rng.random() < odds.snapshot:
            self._snapshot(SNAPSHOT, host)
        if host.resigned or rng.random() < odds.resign:
            self._act(RESIGN, host)
        elif leaders and rng.random() < odds.read:
            self._act(READ, pick(rng, [host, *leaders]))
        elif leaders and host.abilities.leadership is not None and rng.random() < odds.move:
            self._act(MOVE, pick(rng, leaders), voters=(host.name,))
        elif leaders and rng.random() < odds.propose:
            self._propose(pick(rng, leaders))
        else:
            self._next_timer(host)

    def _propose(self, leader: WalkHost) -> None:
        rng = self._rng
        if rng.random() < self._odds.members:
            self._change_members(leader)
        elif rng.random() < self._odds.burst and leader.view.last_index < 3 * BURST:  # a long log only makes the walk slow
            self._act(PROPOSE, leader, BURST)
        else:
            self._act(PROPOSE, leader, pick(rng, (1, 1, 1, 2)))

    def _leaders_in_reach(self) -> list[WalkHost]:
        return [host for host in self._hosts if host.takes_writes and host.name not in self._away]

    def _leader(self) -> WalkHost | None:
        return max(self._leaders_in_reach(), key=lambda host: host.view.term, default=None)

    def _next_timer(self, anyone: WalkHost) -> None:
        """Let a timer expire, mostly on the larger side of the partition."""
        rng, odds = self._rng, self._odds
        larger_side = [host for host in self._hosts if host.name not in self._away]
        larger_side = [host for host in larger_side if host.name in host.view.members] or larger_side
        leaders = self._leaders_in_reach()
        self._vain_timers = 0 if leaders else self._vain_timers + 1
        if self._vain_timers > MAX_VAIN_TIMERS:
            self._vain_timers, self._away = 0, []
        if rng.random() < odds.suspicion:
            self._expire(anyone)
        elif self._away and rng.random() < odds.smaller_side:
            self._expire(*(self.walk.hosts[name] for name in self._away))
        elif leaders and rng.random() < HEARTBEATS:
            self._expire(pick(rng, leaders))
        elif leaders or rng.random() < odds.fair_timer:
            self._expire(*larger_side)
        else:
            self._expire(pick(rng, larger_side))

    def _expire(self, *hosts: WalkHost) -> None:
        """Let time pass for these nodes, until one of them does something."""
        for _ in range(MAX_TICKS):
            host = min(hosts, key=lambda host: host.due)
            if not self.walk.has_timer(host):
                break
            ticket, held = host.out.ticket, len(host.gate)
            self.walk.act(TIMEOUT, host)
            if self.walk.posted or len(host.gate) > held or host.out.ticket != ticket:
                break
            self._ticks += 1
        self._react(host)

    def _act(self, action: str, host: WalkHost, number: int = 0, voters: tuple[str, ...] = ()) -> None:
        self.walk.act(action, host, number, voters)
        self._react(host)

    # --------------------------------------------------------------------------------------------------------- faults

    def _react(self, host: WalkHost) -> None:
        """Take over what a step has left pending, and aim faults at what the node has done."""
        walk, odds, chance = self.walk, self._odds, self._rng.random
        has_sent = bool(walk.posted)
        self._pending += walk.posted
        walk.posted.clear()
        if (host.writes or host.fetched is not None) and host not in self._pending:
            self._pending.append(host)

        before, view = self._views[host.name], host.view
        self._views[host.name] = view
        has_moved = view.term != before.term or view.role != before.role
        is_elected = has_moved and view.role == "leader"
        has_other_log = view.last_index != before.last_index
        has_committed = len(walk.chronicle.commits) > self._committed
        self._committed = len(walk.chronicle.commits)

        if view.last_index < min(before.last_index, self._committed):
            self._act(SYNC, host, len(host.writes))
            self._test_survival(None)
        if has_committed:
            self._after_commit(host)
        elif (is_elected or has_other_log) and chance() < odds.partition_after_change:
            self._move_partition(host)
        if has_moved or has_other_log or view.voted_for != before.voted_for:
            self._promising.add(host.name)
        if has_sent and host.name in self._promising:
            self._promising.remove(host.name)
            if chance() < odds.restart_after_promise:
                self._restart(host)
                return
        if is_elected:
            self._after_election(host)
        if has_moved and chance() < odds.old_message_after_change:
            self._deliver_old(host)

    def _after_election(self, leader: WalkHost) -> None:
        odds, chance = self._odds, self._rng.random
        others = [name for name in self.walk.names if name != leader.name]
        if chance() < odds.other_quorum:
            self._away = self._rng.sample(others, len(others) // 2)
        stragglers = [host.name for host in self._hosts if host.view.last_index < leader.view.first_index - 1]
        if stragglers and chance() < AIMED_SNAPSHOTS:  # the new leader must rely on a node that needs its snapshot
            self._away = [name for name in others if name not in stragglers][: len(others) // 2]
        self._move_slow_disk(leader)
        if odds.members and chance() < odds.change_after_election:
            self._change_members(leader, at_once=chance() < odds.hasty_change)
        is_behind = leader.index < self._committed
        if chance() < (AIMED_READS if is_behind else odds.read):
            self._act(READ, leader)
        if chance() < odds.propose:
            self._propose(leader)
        if chance() < odds.restart_of_voters:
            for host in self._hosts:
                if host is not leader and host.view.term == leader.view.term:
                    self._restart(host)

    def _after_commit(self, committer: WalkHost) -> None:
        odds, chance = self._odds, self._rng.random
        is_outdated = any(host.view.role == "leader" and host.view.term > committer.view.term for host in self._hosts)
        has_other_members = any(host.view.members != committer.view.members for host in self._hosts)
        if is_outdated or chance() < (AIMED_BLACKOUTS if has_other_members else odds.blackout):
            self._test_survival(committer)
        if odds.snapshot and chance() < (AIMED_SNAPSHOTS if self._has_rival_log(committer) else odds.snapshot):
            self._snapshot(SNAPSHOT, committer)
        for host in self._hosts:
            if host.fetched is not None and host.view.last_index > host.fetched.index:
                self._snapshot(INSTALL, host)  # now it can do most harm, because the node has confirmed later entries
            is_deposed = host.view.role == "leader" and host.view.term < committer.view.term
            if chance() < (AIMED_READS if is_deposed else odds.read):
                self._act(READ, host)
                if chance() < odds.old_message_after_change:
                    self._deliver_old(host)
        if is_outdated or chance() < odds.partition_after_commit:
            self._move_partition(committer)

    def _has_rival_log(self, committer: WalkHost) -> bool:
        """Whether a node of an earlier term has entries that it has not committed, and that are probably void."""
        return any(host.view.term < committer.view.term and host.view.last_index > host.index for host in self._hosts)

    def _snapshot(self, action: str, host: WalkHost) -> None:
        """Take or install a snapshot. A restart after it finds the old journal, or the new one."""
        before = host.snapshot
        self._act(action, host)
        if host.snapshot is before:
            return
        if action == INSTALL and self._rng.random() < AIMED_BLACKOUTS:  # its disk may now claim more than it holds
            self._act(SYNC, host, len(host.writes))
            self._test_survival(None)
        if self._rng.random() < self._odds.restart_after_snapshot:
            if self._rng.random() < 0.7:
                self._act(SYNC, host, len(host.writes))
            self._restart(host)

    def _change_members(self, leader: WalkHost, at_once: bool = False) -> None:
        rng, names = self._rng, self.walk.names
        if not at_once and leader.index < leader.view.last_index:
            self._establish(leader)
        members = leader.view.members
        if at_once or rng.random() < SECESSIONS:
            self._secede(leader)
            return
        outsiders = [name for name in names if name not in members]
        changed = pick(rng, (leader.name, pick(rng, names), pick(rng, self._away or names), pick(rng, outsiders or names)))
        voters = tuple(name for name in names if (name in members) != (name == changed))
        if not voters or rng.random() < ANY_VOTERS:
            voters = tuple(rng.sample(names, rng.randint(1, len(names))))
        self._act(MEMBERS, leader, voters=voters)

    def _secede(self, leader: WalkHost) -> None:
        """Leave a leader with at most half of the other nodes."""
        rng = self._rng
        others = [name for name in self.walk.names if name != leader.name]
        side = [leader.name, *rng.sample(others, rng.randint(0, len(others) // 2))]
        self._hand_on_letters(leader)
        held = secede(self.walk, leader, side, rng)
        self._go_on(side[: len(others) // 2], held)

    def _establish(self, leader: WalkHost) -> None:
        """Let a leader commit its log. Most protocols refuse a change until then, and a walk seldom leaves them the time."""
        self._hand_on_letters(leader)
        run = FairRun(self.walk, [host for host in self._hosts if host is leader or host.name not in self._away])
        self.walk.act(PROPOSE, leader, 1)
        run.take_steps(with_timers=False)
        self._keep_as_old(run.held)

    def _hand_on_letters(self, sender: WalkHost) -> None:
        """Let the next `FairRun` deliver what a node has sent."""
        letters = [event for event in self._pending if isinstance(event, Letter) and event.sender == sender.name]
        self._pending = [event for event in self._pending if event not in letters]
        self.walk.posted += letters

    def _leave_behind(self, leader: WalkHost, straggler: WalkHost) -> None:
        delayed = leave_behind(self.walk, leader, straggler, self._rng)
        if self._rng.random() < OVERTAKEN_SNAPSHOTS:
            away = overtake_snapshot(self.walk, leader, straggler, delayed, self._rng)
            self._snapshot(INSTALL, straggler)
            self._go_on(away, delayed)
            return
        self._go_on([straggler.name], delayed)
        if self._rng.random() < NEW_LEADER_FOR_STRAGGLER:
            self._restart(leader)

    def _coup(self, leader: WalkHost) -> None:
        coup = Coup(self.walk, leader, self._leases, self._rng)
        is_replaced = coup.carry_out()
        self._go_on([leader.name] if is_replaced else self._away, coup.held)

    def _go_on(self, away: list[str], held: list[Letter]) -> None:
        """Take over after steps that another module has chosen. `held`: the letters that have not arrived meanwhile."""
        self._away = away
        self._keep_as_old(held)
        for host in sorted(self._hosts, key=lambda host: -host.index):  # a commit is credited to the first
            self._react(host)

    def _keep_as_old(self, letters: list[Letter]) -> None:
        for letter in letters:
            self._old[letter.receiver].setdefault(type(letter.message), []).append(letter)

    def _move_partition(self, host: WalkHost) -> None:
        """Cut off a minority with this node, or with its leader. Sometimes, heal the partition instead."""
        rng, names = self._rng, self.walk.names
        target = host.view.leader if host.view.leader in names and rng.random() < 0.5 else host.name
        others = rng.sample([name for name in names if name != target], len(names) - 1)
        others.sort(key=lambda name: name not in host.view.members)
        minority = max(len(host.view.members) - 1, 0) // 2
        self._away = [str(target), *others][: pick(rng, (minority, minority, minority, rng.randint(0, minority)))]
        self._move_slow_disk(pick(rng, self._hosts))

    def _move_slow_disk(self, host: WalkHost) -> None:
        """Let the slow disk go on, and perhaps hold up that of this node instead."""
        if self._slow is not None:
            self._pending.append(self._slow)
        self._slow = host if self._rng.random() < self._odds.slow_disk else None

    def _restart(self, host: WalkHost) -> None:
        term = host.view.term
        self._act(RESTART, host)
        if host.view.term < term:
            self._return_to_old_leader(term)
        self._promising.discard(host.name)
        if self._rng.random() < self._odds.old_message_after_change:
            self._deliver_old(host)

    def _return_to_old_leader(self, forgotten_term: int) -> None:
        """A node has forgotten a term. If that was a promise, it can now help a deposed leader to commit."""
        informed = [host.name for host in self._hosts if host.view.term >= forgotten_term]
        self._away = informed[: (len(self._hosts) - 1) // 2]
        for leader in self._leaders_in_reach():
            self._act(PROPOSE, leader, 1)

    def _deliver_old(self, host: WalkHost) -> None:
        """Deliver an old message. Sometimes deliver several in their first order, as a link does that has hung."""
        rng, by_class = self._rng, list(self._old[host.name].values())
        if not by_class:
            return
        if rng.random() < SEVERAL_OLD:
            letters = [*self._recent(alike, count=2) for alike in by_class]
            letters.sort(key=lambda letter: letter.sent)
        else:
            letters = self._recent(pick(rng, by_class), count=1)
        ticket = host.out.ticket
        for letter in letters:
            self.walk.deliver(letter)
        has_written = host.out.ticket != ticket
        self._react(host)
        if has_written and self._committed and rng.random() < self._odds.blackout:
            self._act(SYNC, host, len(host.writes))
            self._test_survival(None)

    def _recent(self, letters: list[Letter], count: int) -> list[Letter]:
        """Draws some of the latest letters. Half of the time, it prefers those that have never arrived."""
        rng = self._rng
        if rng.random() < 0.5:
            letters = [letter for letter in letters if not letter.deliveries] or letters
        latest = letters[-count * pick(rng, (1, 3, 10)) :]
        return rng.sample(latest, min(count, len(latest)))

    def _test_survival(self, committer: WalkHost | None) -> None:
        """Try a blackout in a branch of the walk. Those nodes return that seem to know least of the last commit."""
        trunk, protocol = self.walk, self.walk.protocol
        vital = self._hosts[: protocol.vital]
        hosts = self._rng.sample(self._hosts, len(self._hosts))
        hosts.sort(key=lambda host: (host not in vital, host is committer, host.view.durable_index >= self._committed))
        self.walk = survival.after_blackout(trunk)
        if self._odds.members:
            hosts = self._around_dissenter(hosts)
        survival.recover_with(self.walk, [host.name for host in hosts[: protocol.quorum(len(hosts))]])
        self.branch_steps += len(self.walk.steps) - len(trunk.steps)
        self.blackouts += 1
        self.walk = trunk

    def _around_dissenter(self, hosts: list[WalkHost]) -> list[WalkHost]:
        """Returns a node that has missed the last commit, and then the members that it knows. One comes first whose members are
        others than those of the most advanced node."""
        foremost = max(hosts, key=lambda host: host.index)
        behind = [host for host in hosts if host.index < self._committed] or hosts
        dissenters = [host for host in behind if host.view.members != foremost.view.members]
        first = pick(self._rng, dissenters or behind[:1])
        known = [host for host in hosts if host is not first and host.name in first.view.members]
        known.sort(key=lambda host: host.view.members == foremost.view.members)
        return [first, *known]
