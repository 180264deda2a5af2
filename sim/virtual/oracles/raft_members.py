"""Oracles (checks that watch a simulated run) for changes of a Raft cluster's members."""

from __future__ import annotations

from typing import Final

from consensus.core import CoreView, EntryKind, entry_position
from consensus.raft import RaftCore
from sim.virtual.base_world import BaseWorld
from sim.virtual.host import Host
from sim.virtual.oracles.oracle import Oracle
from sim.virtual.oracles.raft_quorums import KIND, Voters, voters_in, voters_of

FAREWELL: Final = 500_000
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
        if now - max(since, host.paused_until) > FAREWELL:
            self.violated(f"{host.name} still leads {(now - since) / 1e6:.1f} s after it was removed", host.name)

    def _is_removed(self, host: Host) -> bool:
        core = host.replica.core if host.replica is not None else None
        if not isinstance(core, RaftCore):
            return False
        log = core.state.log
        return core.state.commit_index >= log.membership_index and host.name not in log.membership.voters
