"""What the faults `older disk` and `wipe` do with the parameter `blackout`: the most dangerous order of events for a node that
has gone back in time, and is not told so.

1. The node's disk is copied. For `wipe`, the copy is the disk of a new installation.
2. All nodes run on for `met` microseconds, so that they can get to know the later disk. Some may miss that.
3. The nodes that a quorum does not need lose power. The bare quorum commits entries, for at least `age` microseconds.
4. All lose power, and the node gets the copy back.
5. It starts again after `rest`, with the nodes that lack the entries. The intact ones that have them return `late` after that.

With Raft, entries can then really be lost, but only if no voter knew the later disk (`sim.virtual.oracles.raft_older_disks`).

With BFT, the restored member may sign twice before it notices, so it counts as Byzantine from then on. In a plan that is
`over_budget`, so many members are restored that a quorum is without any intact one of step 3. Step 2 then lasts until the others
have certificates that are newer than the copies, so no loss is excused.
"""

from collections.abc import Collection, Generator, Iterable
from typing import Final

from consensus.core import CoreView
from consensus.raft import RaftCore
from consensus.raft.extensions.probes import Pulse
from consensus.raft.records import Position
from sim.faults.fault import FaultError
from sim.virtual.base_world import BaseWorld
from sim.virtual.context import ActiveFault, Course
from sim.virtual.faults.settled_follower import SettledFollower, leading_core, settled
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.raft_evidence import entry_at_risk
from sim.virtual.oracles.raft_quorums import can_commit, is_quorum, voters_of
from sim.virtual.records.damage import DiskCopy

_POLL_US: Final = 3_000
"""Microseconds between two looks at the nodes."""
_COMMIT_WAIT_US: Final = 1_000_000
"""How long a bare quorum gets to commit an entry, after `age`. Then the other nodes return, and the fault begins again."""
_STRANGER_SHARE: Final = 0.3
"""The chance that a Raft node which will lack the entries loses power before step 2 already."""
_RESTART_SHARE: Final = 0.3
"""The chance that the Raft node restarts just after the copy, as it does if an operator has stopped it for that."""
_DEAF_SHARE: Final = 0.5
"""The chance that the restored Raft node hears only one node in step 5, and no probes. Evidence can then reach it only during
the election, and that of other nodes only if this one passes it on."""


class _Switches:
    """Cuts the power of nodes, and later starts just those again."""

    def __init__(self, world: BaseWorld, running: ActiveFault) -> None:
        self._world = world
        self._running = running
        self._dark: list[Host] = []

    def cut(self, names: Iterable[str]) -> None:
        for name in names:
            host = self._world.hosts[name]
            if host.running:
                host.cut_power(self._running)
                self._dark.append(host)

    def start(self, names: Collection[str]) -> None:
        for host in [host for host in self._dark if host.name in names]:
            self._dark.remove(host)
            host.boot()


def strike_before_blackout(world: BaseWorld, running: ActiveFault, *, is_fresh: bool) -> Course:
    """The course of the fault. `is_fresh`: the node is installed anew. Raises FaultError for the protocol of a plugin."""
    if world.plan.protocol not in ("raft", "bft"):
        raise FaultError(f"{running.fault}: `blackout` needs the protocol raft or bft; leave it out")
    switches = _Switches(world, running)
    course = _with_raft if world.plan.protocol == "raft" else _with_bft
    try:
        yield from course(world, running, switches, is_fresh)
    finally:
        switches.start(world.names)


# ------------------------------------------------------------------------------------------------------------------------- Raft


def _with_raft(world: BaseWorld, running: ActiveFault, switches: _Switches, is_fresh: bool) -> Course:
    params, rng = running.fault.params, running.rng
    host = world.hosts[params["node"]]
    while True:
        switches.start(world.names)
        yield _POLL_US
        then = settled(world, host)
        if then is None or entry_at_risk(world) is not None or not _all_have_entered(world, then.term):
            continue
        older = host.fresh_image() if is_fresh else host.disk.image()
        world.damage.copy = DiskCopy(host.name, 0, 0) if is_fresh else DiskCopy(host.name, then.position[1], host.life)

        if params.get("met"):
            then = yield from _meet(world, running, switches, then)
        majority = _bare_majority(world, host, then)
        switches.cut(name for name in world.names if name not in majority)
        yield params.get("age", 0)
        found = yield from _wait_for_commit(world, host, then, majority)
        if found is not None:
            break

    world.damage.at_risk, acknowledged = found
    switches.cut(world.names)
    host.restore(older, (then.leader, then.term, acknowledged))
    world.damage.restored[host.name] = None
    running.took_effect("restored in a blackout")
    yield params.get("rest", 0)

    laggards = [name for name in world.names if name not in majority]
    if laggards and rng.random() < _DEAF_SHARE:
        heard = rng.choice(laggards)
        host.hears_only = lambda sender, message: sender == heard and type(message) is not Pulse
    try:
        switches.start([host.name, *laggards])
        yield params.get("late", 0)
    finally:
        host.hears_only = None


def _all_have_entered(world: BaseWorld, term: int) -> bool:
    """Whether every node has this term on its disk. A forgotten vote could otherwise give the term a second leader, and no check
    could tell the two histories apart."""
    cores = [world.core(name) for name in world.names]
    return all(isinstance(core, RaftCore) and core.term == term and core.state.vote_durable for core in cores)


def _meet(
    world: BaseWorld, running: ActiveFault, switches: _Switches, then: SettledFollower
) -> Generator[int, None, SettledFollower]:
    """Carry out step 2. Returns the follower as it is afterwards."""
    params, rng = running.fault.params, running.rng
    host = world.hosts[params["node"]]
    needed = _bare_majority(world, host, then)
    switches.cut([name for name in world.names if name not in needed and rng.random() < _STRANGER_SHARE])
    if rng.random() < _RESTART_SHARE:
        host.kill()
        host.boot()
    yield params["met"]

    for _ in range(_COMMIT_WAIT_US // _POLL_US):
        now = settled(world, host)
        if now is not None and now.term == then.term:
            return now
        yield _POLL_US
    return then  # its term is over, so `_wait_for_commit` gives up


def _bare_majority(world: BaseWorld, host: Host, follower: SettledFollower) -> list[str]:
    """Returns the follower, its leader, and as few other nodes as they need to commit."""
    voters = voters_of(follower.members)
    chosen = [host.name, follower.leader]
    for name in world.names:
        if name not in chosen and world.hosts[name].running and not can_commit(voters, chosen, world.plan):
            chosen.append(name)
    return chosen


def _committed_since(world: BaseWorld, then: SettledFollower, majority: list[str]) -> Position | None:
    """Returns the last committed entry, if the leader of `then` has committed it since, and no later leader can exist."""
    leader = leading_core(world, then.leader, then.term)
    in_term = [name for name in majority if (view := world.hosts[name].view) is not None and view.term == then.term]
    if leader is None or not is_quorum(voters_of(then.members), in_term):
        return None
    index = leader.state.commit_index
    is_new = index > then.position[1] and leader.state.log.agrees(index, then.term)
    return (then.term, index) if is_new else None


def _wait_for_commit(
    world: BaseWorld, host: Host, then: SettledFollower, majority: list[str]
) -> Generator[int, None, tuple[Position, int] | None]:
    """Wait until an entry is committed that the node lacked `then`. Returns that entry, and the last index that the node has
    acknowledged. Returns None if the term ends first, or if it takes too long."""
    for _ in range(_COMMIT_WAIT_US // _POLL_US):
        if leading_core(world, then.leader, then.term) is None:
            break
        now, entry = settled(world, host), _committed_since(world, then, majority)
        if now is not None and entry is not None and now.has_only_added_entries(then):
            return entry, now.position[1]
        yield _POLL_US
    return None


# -------------------------------------------------------------------------------------------------------------------------- BFT


def _with_bft(world: BaseWorld, running: ActiveFault, switches: _Switches, is_fresh: bool) -> Course:
    params = running.fault.params
    first = world.names.index(params["node"])
    in_turn = [*world.names[first:], *world.names[:first]]
    quorum, laggards = in_turn[: world.quorum], in_turn[world.quorum :]
    victims = quorum[: world.quorum - len(laggards)] if world.plan.over_budget else quorum[:1]
    hosts = [world.hosts[name] for name in victims]

    while not all(host.replica is not None and not host.replica.busy for host in hosts):
        yield _POLL_US
    copies = [host.fresh_image() if is_fresh else host.disk.image() for host in hosts]
    copied_round = max(_fact(world, name, "round") for name in victims)
    yield params.get("met", 0)

    while not all(_is_idle_above(world, name, copied_round) for name in laggards):
        yield _POLL_US
    known_index = max((view.last_index for view in _views(world)), default=0)
    switches.cut(laggards)
    yield params.get("age", 0)
    while not any(view.commit_index > known_index for view in _views(world)):
        yield _POLL_US

    switches.cut(world.names)
    for host, copy in zip(hosts, copies, strict=True):
        host.lied = True
        world.byzantine.setdefault(host.name, running.fault.kind)
        world.damage.restored[host.name] = None
        host.restore(copy, None)
    running.took_effect("restored in a blackout")
    yield params.get("rest", 0)
    switches.start([*victims, *laggards])
    yield params.get("late", 0)


def _views(world: BaseWorld) -> list[CoreView]:
    return [core.observe() for name in world.names if (core := world.core(name)) is not None]


def _fact(world: BaseWorld, name: str, fact: str) -> int:
    """Returns a round from the status of a member, or 0 if it is down."""
    core = world.core(name)
    return 0 if core is None else int(core.observe().facts[fact])


def _is_idle_above(world: BaseWorld, name: str, round: int) -> bool:
    """Whether a member has on its disk the certificates that have committed a later round than `round`."""
    replica = world.hosts[name].replica
    if replica is None or replica.busy:
        return False
    # A member records its highest certificate with its next vote.
    is_recorded = _fact(world, name, "high_qc_round") < _fact(world, name, "voted_round")
    return is_recorded and round < _fact(world, name, "committed_round")
