"""The oracle for Raft's use of commit indexes after a blackout, and the only place where a loss of entries is excused."""

from collections.abc import Sequence
from typing import Any, ClassVar, Final

from consensus.core import CoreView, Record
from consensus.raft import RaftCore, Timing
from consensus.raft.messages import PreVote, RequestVote
from sim.virtual.base_world import BaseWorld
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.oracle import Oracle
from sim.virtual.oracles.raft import RaftLog
from sim.virtual.oracles.raft_quorums import is_quorum, names_of, voters_of

BINDS_FOR_TIMEOUTS: Final = 19
"""A node must act on an announcement for this many election timeouts."""


def entry_at_risk(world: BaseWorld) -> tuple[int, int] | None:
    """Returns `world.damage.at_risk`, or None if a later entry has been committed since: a majority then has this one again."""
    for oracle in world.observers.oracles:
        if world.damage.at_risk is not None and isinstance(oracle, RaftLog) and len(oracle.log()) > world.damage.at_risk[1]:
            world.damage.at_risk = None
    return world.damage.at_risk


def lacked_entry(world: BaseWorld, host: Host, view: CoreView) -> tuple[int, int] | None:
    """Returns the entry at risk, if this node leads without it."""
    core = world.core(host.name)
    if view.role != "leader" or not isinstance(core, RaftCore) or core.leading is None:
        return None
    entry, log = entry_at_risk(world), core.state.log
    if entry is None or entry[1] < log.base_index or log.agrees(entry[1], entry[0]):
        return None
    return entry


class AnnouncedCommits(Oracle):
    """A node that starts announces its commit index. If a leader is elected without entries that an older disk has put at risk,
    then neither it nor the voters that it needed had heard such an announcement against its log.

    In that case the loss is excused, unless `RememberedDisks` has objected before. All oracles then stop, because they assume one
    history (`sim.virtual.phases.lost_entries`). In every other case, they report the loss."""

    name = "announced commits"
    listens: ClassVar[tuple[type, ...]] = (PreVote,)
    hears: ClassVar[tuple[type, ...]] = (PreVote, RequestVote)

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._binds_us = BINDS_FOR_TIMEOUTS * world.plan.timing.get("election", Timing().election)
        self._told: dict[str, set[str]] = {}
        """Node -> the peers to which it has announced anything since its start."""
        self._heard: dict[str, dict[str, tuple[int, PreVote]]] = {}
        """Node -> peer -> (time on the node's clock, message) of the latest announcement since the node's start."""
        self._uninformed: dict[tuple[str, int], list[str]] = {}
        """(candidate, term) -> the nodes that knew nothing against its log when it asked for their votes."""

    def recovered(self, host: Host, records: Sequence[Record]) -> None:
        self._told[host.name] = set()
        self._heard[host.name] = {}
        self.world.timeline.after(0, self._check_start, (host, host.life))

    def said(self, host: Host, dest: str, message: Any) -> None:
        self._told[host.name].add(dest)

    def _check_start(self, started: tuple[Host, int]) -> None:
        host, life = started
        view = host.view
        if host.life != life or view is None or not view.commit_index or view.conflict_index:
            return
        if host.name not in view.members:
            return  # a removed node stays silent
        told = self._told[host.name]
        untold = [name for name in names_of(voters_of(view.membership)) if name != host.name and name not in told]
        if untold:
            text = f"{host.name} starts with commit index {view.commit_index}, and does not tell {', '.join(untold)}"
            self.violated(text, host.name)

    def heard(self, host: Host, sender: str, message: Any) -> None:
        if self.world.damage.at_risk is None or host.replica is None:
            return
        if type(message) is RequestVote:
            if not self._informers(host, message.last_term, message.last_index):
                self._uninformed.setdefault((sender, message.term), []).append(host.name)
        elif host.replica.view.role != "leader":  # else it has just won, and this comes too late
            self._heard[host.name][sender] = (host.clock.read(self.world.timeline.now), message)

    def _informers(self, host: Host, last_term: int, last_index: int) -> list[str]:
        """Returns the peers that have recently told this node of a commit index beyond the end of that log."""
        now = host.clock.read(self.world.timeline.now)
        return [
            peer
            for peer, (at, told) in self._heard[host.name].items()
            if now - at < self._binds_us and last_index < told.commit and last_term <= told.last_term
        ]

    def changed(self, host: Host, view: CoreView) -> None:
        world = self.world
        entry, core = lacked_entry(world, host, view), world.core(host.name)
        if entry is None or not isinstance(core, RaftCore) or core.leading is None:
            return
        end = core.leading.term_start - 1
        informers = self._informers(host, core.state.log.term_at(end), end)
        loss = f"{host.name} leads term {view.term} without the committed entry {entry[1]}"
        if informers:
            self.violated(f"{loss}, although {informers[0]} had told it that its log is too short", host.name)
        if not is_quorum(voters_of(view.membership), [host.name, *self._uninformed.get((host.name, view.term), [])]):
            self.violated(f"{loss}, with the vote of a node that had been told that this log is too short", host.name)
        world.damage.loss_excused = True
        world.observers.silence()
