"""Lets the process of a BFT node follow its core from one committee to the next: its connections, the certificates that it
accepts, and the files beside its configuration."""

from collections.abc import Callable
from typing import Final

import structlog
import trio

from consensus.bft.core import BftCore
from consensus.bft.roster import Roster
from node.io.config import committees
from node.io.config.config import EPOCH, Member, NodeConfig
from node.io.security.credentials import Credentials
from node.io.server.peers import Peers
from node.replica.status import OptionalFields

WATCH_S: Final = 0.2
"""Interval between checks for a change that the operator has requested."""
UNUSED_S: Final = 5.0
"""The connection to a node outside the committee is closed if there was no message for it for this long."""
FAREWELL_S: Final = 60.0
"""With several operators: for how long after a change those who have left are still accepted. Their nodes learn of the change in
this time. They are accepted for longer if this node still needs the state from them."""
SAVE_AGAIN_S: Final = 5.0
"""Time between two attempts to write the committees."""

log = structlog.get_logger()


class CommitteeWatch:
    """See the module docstring. `find` returns the address of a node. All methods must be called in the replica's thread."""

    def __init__(
        self, config: NodeConfig, core: BftCore, status: OptionalFields, peers: Peers, tls: Credentials,
        find: Callable[[str], Member | None],
    ) -> None:  # fmt: skip
        assert core.lineage is not None
        self._config = config
        self._core = core
        self._lineage = core.lineage
        self._status = status
        self._peers = peers
        self._tls = tls
        self._find = find
        self._epoch = self._lineage.epoch
        self._farewell_ends = 0.0
        self._saved_epoch = EPOCH
        """Nothing is written for a cluster that has never changed."""
        self._changed = trio.Event()

    @property
    def roster(self) -> Roster:
        """The present committee."""
        return self._lineage.newest

    def members(self) -> list[Member]:
        """Return the members of the present committee whose addresses are known."""
        return [member for member in map(self._find, self.roster.names) if member is not None]

    def listed(self, name: str) -> Member | None:
        """Return a node with the address that the newest roster gives it, or None. The requested roster counts, too."""
        wanted = self._core.wanted_roster
        for roster in reversed([*([] if wanted is None else [wanted]), *self._lineage.rosters]):
            if (found := roster.member(name)) is not None and found.address:
                return committees.member_of(found)
        return None

    def why_outside(self) -> str | None:
        """Return a sentence for the operator if this node is not in the committee, else None."""
        node, roster = self._config.node, self.roster
        if node in roster.names:
            return None
        if any(node in earlier.names for earlier in self._lineage.rosters):
            return (
                f"this node has left the committee, whose members are {', '.join(roster.names)}. Stop it when they have the state"
            )
        return "this node is not a member: it has not joined yet"

    def update(self) -> None:
        """Act on the committee that the core has now."""
        if self._epoch != self._lineage.epoch:
            self._epoch = self._lineage.epoch
            self._farewell_ends = trio.current_time() + FAREWELL_S
            self._changed.set()
        rosters = [self.roster]
        if self._core.ledger.lacks_state or trio.current_time() < self._farewell_ends:
            rosters += self._lineage.rosters[-2:-1]
        if self._core.wanted_roster is not None:
            rosters.append(self._core.wanted_roster)
        accepted = {member.name: member.authority for roster in reversed(rosters) for member in roster.members}
        self._tls.set_members(accepted)
        self._tls.set_operators([self._config.node, *accepted])
        self._tls.set_further_authorities(accepted.values())
        self._peers.connect([name for name in self.roster.names if name != self._config.node])
        self._peers.keep(self.roster.names, UNUSED_S)

    async def run(self) -> None:
        """Watch until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._keep_saved)
            while True:
                self.update()
                await trio.sleep(WATCH_S)

    async def _keep_saved(self) -> None:
        folder = committees.folder_of(self._config)
        while folder is not None:
            epoch, self._changed = self._lineage.epoch, trio.Event()
            if epoch == self._saved_epoch:
                await self._changed.wait()
                continue
            try:
                await trio.to_thread.run_sync(committees.save_lineage, folder, self._lineage, abandon_on_cancel=True)
            except OSError as error:
                # The journal has the handovers, too. So the node can go on, and is at risk only if it loses its disk.
                reason = f"cannot write {folder}: {error.strerror or error}; let the node's user write this folder"
                if reason != self._status.get("committee_unsaved"):
                    log.error("committee_unsaved", reason=reason)
                self._status["committee_unsaved"] = reason
                await trio.sleep(SAVE_AGAIN_S)
            else:
                self._status.pop("committee_unsaved", None)
                self._saved_epoch = epoch
