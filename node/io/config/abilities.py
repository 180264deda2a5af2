"""What a protocol can do. Code outside the protocols asks here, and does not compare their names."""

from dataclasses import dataclass
from typing import Final

from node.io.config import plugins
from node.io.config.config import BFT, RAFT

NEEDS_BYZANTINE: Final = "or a plugin that has `byzantine = True`"
"""Follows the name of the built-in BFT protocol in an error message about something that needs a committee."""
NO_REPLACEMENT: Final = (
    "A node of a plugin protocol cannot get the state from the others, so go on without this node, or make a new cluster"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ProtocolAbilities:
    """The defaults are those of a plugin."""

    name: str
    changes_members: bool = False
    """Nodes can be added, removed and replaced, as with Raft."""
    changes_committee: bool = False
    """Nodes can be added, removed and replaced by ending an epoch (`consensus.bft.epochs.lineage`)."""
    moves_leadership: bool = False
    """The operator can choose the leader."""
    rejoins: bool = False
    """A member that has lost its disk can come back under its own name."""
    repairs_damage: bool = False
    """A node with damaged files gets the data from the others."""
    has_backups: bool = False
    can_be_deployed: bool = False
    has_finality_proofs: bool = False
    has_leader_schedules: bool = False
    """The operator can choose in which order the members lead."""
    has_signed_journal: bool = False
    """The journal has signed votes in a format that a drill can audit, and nodes report evidence against Byzantine members."""

    @property
    def byzantine(self) -> bool:
        """Whether it tolerates Byzantine members. It then has a committee with keys, its members lead in turn, and clients sign
        their requests. Unlike the fields, this loads a plugin, and so may raise PluginError."""
        return plugins.protocol(self.name).byzantine if plugins.is_plugin(self.name) else self.name == BFT

    @property
    def compares_states(self) -> bool:
        """Whether its log has marks at which all nodes hash their state. A Byzantine plugin orders only what clients have signed.
        May raise PluginError."""
        return not (plugins.is_plugin(self.name) and self.byzantine)


_BUILT_IN: Final = {
    RAFT: ProtocolAbilities(
        name=RAFT, changes_members=True, moves_leadership=True, repairs_damage=True, has_backups=True, can_be_deployed=True
    ),
    BFT: ProtocolAbilities(
        name=BFT,
        changes_committee=True,
        rejoins=True,
        repairs_damage=True,
        has_backups=True,
        can_be_deployed=True,
        has_finality_proofs=True,
        has_leader_schedules=True,
        has_signed_journal=True,
    ),
}


def abilities_of(protocol: str) -> ProtocolAbilities:
    """Returns the abilities of `raft`, `bft` or `module:Class`. Any other name, such as that of another program, has none."""
    return _BUILT_IN.get(protocol) or ProtocolAbilities(name=protocol)
