"""Rounds of lasting faults in a Raft cluster (`Plan.rounds`). Each round draws faults that leave a quorum possible, and keeps
them until the cluster has shown that it works: every client's writes are acknowledged, and the elections come to an end.

There are three kinds of rounds:

- Only a bare quorum is healthy. It follows the round before without a repair, so it may consist of nodes that have missed a lot.
- Single links are cut, but some node that may lead still reaches a quorum.
- A node returns from an outage over a link that is hardly faster than the log grows, and must catch up.

Whether a quorum is possible follows from the members and the faults alone (`sim.virtual.oracles.raft_quorums`).
"""

import dataclasses
from collections.abc import Callable, Sequence
from itertools import combinations
from typing import Final

from consensus.core import CoreView
from sim.virtual.base_world import BaseWorld
from sim.virtual.faults.lasting import add_permanent_fault, cut_links, make_sluggish
from sim.virtual.faults.members import Operator, is_sound, with_learners
from sim.virtual.oracles.oracle import Violation, committed
from sim.virtual.oracles.raft_quorums import Voters, can_commit, can_work, is_quorum, names_of, voters_of
from sim.virtual.phases.healing import MEMBERS_AGAIN_US, Healing, Stuck

REST_US: Final = 1_500_000
"""The elections have come to an end if no term has begun for this many microseconds."""
REST_TIMEOUT_US: Final = 30_000_000
"""Microseconds in which that must happen. Each node may first have to learn that its attempts to hand over fail."""
NOTICED_US: Final = 1_000_000
"""Microseconds after which a node must know which of its links are cut."""
STEADY: Final = (40_000, 80_000)
"""Pauses of the first client in microseconds. It writes all the time, so that logs differ during elections."""
OUTAGE_US: Final = 2_000_000
"""Microseconds for which a node is away before it must catch up."""
LONGEST_TRANSFER_US: Final = 4_000_000
"""A slow link carries a snapshot in at most this many microseconds."""
DRAWS: Final = 20
"""How often faults or members are drawn again if they leave no quorum."""

type Link = tuple[str, str]


class LastingRounds:
    """Runs the rounds. Raises Stuck or Violation if the cluster fails in one."""

    def __init__(self, world: BaseWorld) -> None:
        self._world = world
        self._healing = Healing(world)
        self._rng = world.streams.of("rounds")
        self._faults = "everything is repaired"
        """The faults of the present round, in words."""

    def run(self) -> None:
        """Run all rounds. Does nothing if a node's state was ever wrong: clients then ignore nodes that may have copied it."""
        world = self._world
        if world.damage.harmed:
            return
        self._healing.heal()
        self._healing.wait_for_lost_entries()
        loads = [client.load for client in world.clients]
        for client in world.clients:
            client.load = dataclasses.replace(client.load, sleep=0.0)
        first = world.clients[0]
        first.load = dataclasses.replace(first.load, pause=STEADY, beat=0, batch=1, queries=0.2)
        for client in world.clients:
            client.act_once()
        for _ in range(world.plan.rounds):
            self._rng.choices((self._bare_quorum, self._cut_links, self._slow_return), (5, 4, 1))[0]()
        self._settled_leader()
        for client, load in zip(world.clients, loads, strict=True):
            client.load = load

    # ------------------------------------------------------------------------------------------------------- rounds

    def _bare_quorum(self) -> None:
        world, rng = self._world, self._rng
        leader = self._settled_leader()
        voters = voters_of(leader.membership)
        self._healing.heal()
        healthy = self._left()
        for name in rng.sample(healthy, len(healthy)):
            rest = [other for other in healthy if other != name]
            if can_work(voters, rest, world.plan):
                healthy = rest
        troubles = [
            f"{name} {make_sluggish(world, name, rng) if rng.random() < 0.25 else add_permanent_fault(world, name, healthy, rng)}"
            for name in self._left()
            if name not in healthy
        ]
        self._begin(f"healthy: {', '.join(healthy)}; {', '.join(troubles)}", rng.choice(([], healthy)))
        if world.members_change():
            self._change_members(leader, healthy)
        self._demand_work()
        # A sync that began on a slow disk can take seconds. Until it returns, the node must not count as healthy.
        for host in world.hosts.values():
            if host.slowness > 1:
                host.slowness = 1
                self._demand(host.lanes.is_idle, f"the disk of {host.name} has not finished its work", REST_TIMEOUT_US)

    def _change_members(self, leader: CoreView, healthy: list[str]) -> None:
        """Ask for other members, of which the healthy nodes are a quorum, too. Voters keep their votes."""
        world, rng, left = self._world, self._rng, self._left()
        host, votes = world.hosts[leader.node], dict(voters_of(leader.membership)[0])
        faulty = [name for name in world.names if name not in healthy]
        for _ in range(DRAWS if host.running else 0):
            wanted = [f"{name} voter*{votes.get(name, 1)}" for name in rng.sample(left, rng.randint(1, len(left)))]
            if is_sound(wanted, faulty, world.plan):
                Operator(host).ask(with_learners(host, wanted, 0.8, rng))
                return

    def _cut_links(self) -> None:
        world, rng = self._world, self._rng
        leader = self._repaired()
        voters, left = voters_of(leader.membership), self._left()
        links = [*combinations(left, 2)]
        for _ in range(DRAWS):
            # How likely a link of the leader is cut, and how likely another one.
            own, others = rng.choice(((0.3, 0.0), (0.0, 0.8), (0.2, 0.2), (0.5, 0.5)))
            cut = [link for link in links if rng.random() < (own if leader.node in link else others)]
            able = [name for name in names_of(voters) if name in left and name not in world.witnesses]
            able = [name for name in able if can_commit(voters, _reached(name, left, cut), world.plan)]
            if cut and able:
                on_battery = rng.choice(([], [leader.node], rng.sample(left, len(left) // 2)))
                self._begin(f"{cut_links(world, cut)}; {' or '.join(able)} could lead", on_battery)
                self._demand_work(self._watch_candidates(voters, cut))
                return

    def _watch_candidates(self, voters: Voters, cut: list[Link]) -> Callable[[], None]:
        """Returns a check that no node begins a term that it cannot win, because it reaches no quorum. That would depose the
        leader for nothing."""
        world, left = self._world, self._left()
        hopeless = [name for name in left if not is_quorum(voters, _reached(name, left, cut))]
        noticed_at, terms = world.timeline.now + NOTICED_US, dict.fromkeys(hopeless, 0)

        def check() -> None:
            for name in hopeless:
                view = world.hosts[name].view
                if view is not None and world.timeline.now < noticed_at:
                    terms[name] = view.term
                elif view is not None and view.role == "candidate" and view.term > terms[name]:
                    text = f"{name} begins term {view.term}, although it has long reached no quorum ({self._faults})"
                    raise Violation("leader stability", text, [name])

        return check

    def _slow_return(self) -> None:
        world, line = self._world, self._world.timeline
        leader = self._repaired()
        voters, left = voters_of(leader.membership), self._left()
        followers = [name for name in left if name in leader.members and name != leader.node]
        spare = [name for name in followers if can_work(voters, [other for other in left if other != name], world.plan)]
        if not spare:
            return
        host = world.hosts[self._rng.choice(spare)]
        host.kill()
        self._begin(f"{host.name} is down", [])
        before = len(committed(world) or ())
        line.run(line.now + OUTAGE_US)
        grown = sum(map(len, (committed(world) or [])[before:]))
        disks = [other.disk for other in world.hosts.values()]
        size = max([len(disk.contents(name)) for disk in disks for name in disk.listing() if name.endswith(".snap")], default=0)
        world.bulk = 1024 * min(OUTAGE_US // (1 + grown * 5 // 4), LONGEST_TRANSFER_US // (1 + size))
        host.boot()
        self._begin(f"{host.name} is back, and a KiB of a snapshot takes {world.bulk} us", [])

        def caught_up() -> bool:
            return host.applied >= max(other.applied for other in world.hosts.values())

        self._demand(caught_up, f"{host.name} has not caught up", world.plan.patience + 4 * LONGEST_TRANSFER_US)

    # ------------------------------------------------------------------------------------------------------ demands

    def _demand_work(self, check: Callable[[], None] = lambda: None) -> None:
        """Wait until every client has written, and then until they do so while no term begins. `check` is called all the time."""
        world = self._world
        since, term = world.timeline.now, self._term()
        before = [client.done for client in world.clients]

        def have_written() -> bool:
            check()
            return all(client.done > done for client, done in zip(world.clients, before, strict=True))

        def at_rest() -> bool:
            nonlocal since, term, before
            if self._term() != term:
                since, term, before = world.timeline.now, self._term(), [client.done for client in world.clients]
            if world.timeline.now - since < REST_US:
                check()
                return False
            return have_written()

        self._demand(have_written, "no progress", world.plan.patience)
        self._demand(at_rest, "the elections have not come to an end", REST_TIMEOUT_US)

    def _demand(self, done: Callable[[], bool], otherwise: str, limit: int) -> None:
        if not self._healing.wait(done, limit):
            raise self._stuck(otherwise, limit)

    def _stuck(self, what: str, waited_us: int) -> Stuck:
        return Stuck(f"{what} within {waited_us / 1e6:g} s ({self._faults})\n{self._world.explain()}")

    def _settled_leader(self) -> CoreView:
        """Wait for a leader that has committed an entry, and whose members do not change. A change that waits for a faulty node
        is given up. Returns the leader's view."""
        world, asked = self._world, self._world.timeline.now
        found: list[CoreView] = []
        reached = max(host.applied for host in world.hosts.values())

        def settled() -> bool:
            nonlocal asked
            leader = world.leader()
            core = world.core(leader) if leader is not None else None
            if core is None:
                return False
            found[:] = [view := core.observe()]
            if not view.members_settled and world.timeline.now - asked >= MEMBERS_AGAIN_US:
                asked = world.timeline.now
                Operator(world.hosts[view.node]).ask(names_of(voters_of(view.membership)))
            return view.members_settled and view.commit_index > reached

        self._demand(settled, "the members have not settled", REST_TIMEOUT_US)
        return found[0]

    def _repaired(self) -> CoreView:
        """Repair everything, and wait until all members have what was committed before. Returns the leader's view."""
        world = self._world
        leader = self._settled_leader()
        self._healing.heal()
        self._begin("everything is repaired", [])
        hosts = [world.hosts[name] for name in self._left() if name in leader.members]
        self._demand(
            lambda: all(host.applied >= leader.commit_index for host in hosts), "a member has not caught up", world.plan.patience
        )
        return self._settled_leader()

    # ------------------------------------------------------------------------------------------------------ helpers

    def _begin(self, faults: str, on_battery: Sequence[str]) -> None:
        for name in on_battery:
            self._world.hosts[name].set_battery(True)
        self._faults = faults + (f"; on battery: {', '.join(on_battery)}" if on_battery else "")
        self._world.enter_phase("quorum", self._faults)

    def _left(self) -> list[str]:
        return [name for name, host in self._world.hosts.items() if not host.lost]

    def _term(self) -> int:
        return max([host.view.term for host in self._world.hosts.values() if host.view is not None])


def _reached(name: str, nodes: Sequence[str], cut: Sequence[Link]) -> list[str]:
    """Returns a node and those to which it has a link."""
    return [other for other in nodes if (name, other) not in cut and (other, name) not in cut]
