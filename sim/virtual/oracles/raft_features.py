"""Oracles for what Raft offers besides safety: stable leaders, changes of the members, and prompt reads."""

from typing import Any, ClassVar, Final

from consensus.core import Core, CoreView, EntryKind, entry_position
from consensus.raft import RaftCore
from consensus.raft.messages import PreVote
from node.protocol import ChunkRequest
from sim.check.history import Operation
from sim.virtual.base_world import BaseWorld
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.oracle import Oracle
from sim.virtual.oracles.raft_quorums import KIND, Voters, can_commit, voters_in, voters_of

LEADER_SETTLED_US: Final = 1_000_000
"""Microseconds. An election counts as a violation only if the old leader has led for at least this long, and a partition was the
only fault in this time."""
PIECE_OVERDUE_US: Final = 1_000_000
"""Microseconds. A node that needs a snapshot, and has asked for no piece of it for this long, makes no visible progress."""


class LeaderStability(Oracle):
    """No other node becomes leader while the only fault is one partition that does not change, and the leader and a majority can
    reach each other. A node that cannot reach the leader gets no votes (Raft thesis, 4.2.3 and 9.6). The majority must be in
    enough power domains, and no node may have a higher priority than the leader; otherwise the leader hands over.

    A leader must also step down if it can commit nothing. It may do so if its majority needs a node whose transfer of a snapshot
    is stuck, because that node looks like one with a dead disk."""

    name = "leader stability"
    listens: ClassVar[tuple[type, ...]] = (ChunkRequest,)

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._leader: tuple[str, int, int, int] | None = None
        """The newest leader: (name, term, number of its process, virtual time in microseconds when it became leader)."""
        self._asked_at: dict[str, int] = {}
        """Node -> when it last asked for a piece of a snapshot."""
        self._stuck: list[str] = []
        """If the newest leader has stepped down in its own term: the nodes whose transfers were stuck at that moment."""

    def said(self, host: Host, dest: str, message: Any) -> None:
        self._asked_at[host.name] = self.world.timeline.now

    def changed(self, host: Host, view: CoreView) -> None:
        before = self._leader
        if before is not None and (host.name, view.term) == before[:2] and view.role == "follower":
            self._stuck += [name for name in self.world.names if self._is_stuck(name, view.first_index)]
        if view.role != "leader" or (before is not None and view.term <= before[1]):
            return

        now = self.world.timeline.now
        stuck, self._stuck = self._stuck, []
        self._leader = (host.name, view.term, host.life, now)
        if before is None or now - before[3] < LEADER_SETTLED_US or not self._only_a_partition(now):
            return
        name, term, life, since = before
        if any(other.settings.priority > self.world.hosts[name].settings.priority for other in self.world.hosts.values()):
            return
        able = [other for other in self.world.names if other not in stuck]
        reachable = [other for other in able if other == name or self._can_reach(name, other)]
        core = self.world.core(name)
        if self.world.hosts[name].life == life and core is not None and self._is_quorum(core, reachable):
            self.violated(
                f"{host.name} becomes leader of term {view.term}, although {name} has led term {term} for "
                f"{(now - since) / 1e6:.1f} s, it can reach a majority ({', '.join(reachable)}), and there is only a partition",
                host.name,
                name,
            )

    def _is_stuck(self, name: str, first_index: int) -> bool:
        """Whether a node is fetching a snapshot without visible progress. `first_index`: the leader's first entry in memory."""
        core = self.world.core(name)
        if core is None or name not in self._asked_at:
            return False
        needs_snapshot = core.observe().last_index + 1 < first_index
        return needs_snapshot and self.world.timeline.now - self._asked_at[name] >= PIECE_OVERDUE_US

    def _only_a_partition(self, now: int) -> bool:
        world = self.world
        if world.phase != "faults" or world.plan.weather.loss:
            return False
        near = [
            running.fault
            for running in world.running
            if running.fault.at <= now and running.fault.until >= now - LEADER_SETTLED_US
        ]
        return len(near) == 1 and near[0].kind == "partition" and not near[0].params.get("again") and near[0].until >= now

    def _is_quorum(self, core: Core, nodes: list[str]) -> bool:
        return can_commit(voters_of(core.observe().membership), nodes, self.world.plan)

    def _can_reach(self, one: str, other: str) -> bool:
        links = self.world.network.links
        return self.world.hosts[other].running and not links[one, other].cuts and not links[other, one].cuts


class QuietWitnesses(Oracle):
    """A witness never leads, so its pre-votes ask for no new term. Others would wait for an election that never comes."""

    name = "quiet witnesses"
    listens: ClassVar[tuple[type, ...]] = (PreVote,)

    def said(self, host: Host, dest: str, message: Any) -> None:
        if host.settings.witness and host.view is not None and message.term > host.view.term:
            self.violated(f"{host.name} is a witness, and asks {dest} for a pre-vote in term {message.term}", host.name)


FAREWELL_US: Final = 500_000
"""Microseconds for which a leader may continue to lead after it has committed its own removal."""


class LatestMembers(Oracle):
    """A server counts majorities of the latest members in its log (paper, section 6), also after a restart, after a part of its
    log was replaced, and after it has installed a snapshot."""

    name = "latest members"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._founders = voters_of(world.first_members)
        self._changes: dict[int, Voters] = {}
        """Index of a committed change of the members -> the voters from then on."""

    def entered(self, host: Host, entry: bytes) -> None:
        if entry[KIND] == EntryKind.MEMBERS:
            self._changes[entry_position(entry)[0]] = voters_in(entry)

    def applied(self, host: Host, index: int, chain: bytes) -> None:
        core = host.replica.core if self._changes and host.replica is not None else None
        if not isinstance(core, RaftCore) or core.state.log.membership_index > index:
            return  # the latest members in its log may not be committed yet
        latest = max([change for change in self._changes if change <= index], default=0)
        expected = self._changes.get(latest, self._founders)
        counted = voters_of(core.state.log.membership.texts)
        if counted != expected:
            self.violated(
                f"{host.name} counts the votes of {_named(counted)}, but entry {latest} names {_named(expected)}", host.name
            )


def _named(voters: Voters) -> str:
    return " and ".join(dict.fromkeys(", ".join(sorted(name for name, _ in group)) for group in voters))


class RemovedServers(Oracle):
    """A server asks for no votes once it knows that it is not a voter, and soon stops leading. Otherwise it could disturb the
    cluster that it has left (thesis 4.2.2 and 4.2.3)."""

    name = "removed servers"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._removed: dict[str, int] = {}
        """Leader -> since when it has known that it is no longer a member."""
        self._roles: dict[str, str] = {}

    def changed(self, host: Host, view: CoreView) -> None:
        if view.role != "leader":
            self._removed.pop(host.name, None)
        before = self._roles.get(host.name)
        self._roles[host.name] = view.role
        # A server that is asking for votes already may learn of its removal from a snapshot.
        if view.role == "precandidate" and before == "follower" and self._is_removed(host):
            self.violated(f"{host.name} is a {view.role} of term {view.term}, though it knows that it is not a voter", host.name)

    def applied(self, host: Host, index: int, chain: bytes) -> None:
        view = host.view
        if view is None or view.role != "leader" or host.name in view.members or not self._is_removed(host):
            self._removed.pop(host.name, None)
            return
        now = self.world.timeline.now
        since = self._removed.setdefault(host.name, now)
        if now - max(since, host.paused_until) > FAREWELL_US:
            self.violated(f"{host.name} still leads {(now - since) / 1e6:.1f} s after it was removed", host.name)

    def _is_removed(self, host: Host) -> bool:
        core = host.replica.core if host.replica is not None else None
        if not isinstance(core, RaftCore):
            return False
        log = core.state.log
        return core.state.commit_index >= log.membership_index and host.name not in log.membership.voters


LONGEST_READ_US: Final = 30_000
"""Maximum duration of a read in microseconds. A read needs about eight messages one after the other. If it waited for the next
heartbeat, it could take 50,000 microseconds more."""
FAST_MESSAGE: Final = 500
"""A run is only checked if most messages take at most this many microseconds, and none is lost."""
READS_SETTLED_US: Final = 300_000
"""A read is only checked if it begins at least this many microseconds after all faults have ended, and after the last change of a
leader or a term. Before that, a node may still wait for an answer that was lost."""


class PromptReads(Oracle):
    """A linearizable read starts a round of messages at once, instead of waiting for the leader's next heartbeat. This is only
    checked at the end of a run, when everything is repaired, the leader does not change, and the clients send nothing else."""

    name = "prompt reads"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        links = world.plan.weather
        # With a slow model, a read may wait for the queries before it, long after their clients have stopped sending.
        slow_model = bool(world.plan.settings.get("model"))
        self._fast = links.low + links.spread <= FAST_MESSAGE and not links.loss and not slow_model
        self._changed_at = 0
        self._asked: set[int] = set()
        """`id` of each read that is checked."""

    def changed(self, host: Host, view: CoreView) -> None:
        self._changed_at = self.world.timeline.now
        self._asked.clear()

    def invoked(self, operation: Operation) -> None:
        world = self.world
        if self._fast and world.phase == "healed" and operation.consistency == "linearizable":
            idle = not any(client.active for client in world.any_clients())
            if idle and operation.invoke - max(self._changed_at, world.phase_began) >= READS_SETTLED_US:
                self._asked.add(id(operation))

    def returned(self, operation: Operation) -> None:
        if id(operation) not in self._asked or operation.returned is None:
            return
        self._asked.remove(id(operation))
        took = operation.returned - operation.invoke
        if took > LONGEST_READ_US:
            self.violated(f"a read took {took} us, although the cluster is healthy and idle", operation.node or "")
