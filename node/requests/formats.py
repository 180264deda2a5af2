"""Keeps commands out of the log that some member could not apply (`node.machine.HasFormats`), and puts the first command of a new
cluster into it.

Three things keep a node that lacks a format from applying a log differently from the others:

1. A command of a newer format than the state uses is accepted only while every member is connected and has said that it knows
   this format (`FormatGate.refusal`).
2. Once the state uses the newer format, nodes refuse the connections of older ones (`node.io.server.incoming`).
3. The entry with such a command begins with a group at which such a node stops (`node.state.blocks.needs_group`). This also
   holds for a node that is started on its own disk, or that gets the entry before the others have applied it.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from consensus.core import NodeId
from node.protocol import NOT_ALL_UPGRADED, Code
from node.state import blocks
from node.state.state import ReplicatedState

LEAD_IN_GROUPS: Final = 2
"""Maximum number of groups that `FormatGate.lead_in` returns."""
_REMEMBERED: Final = 1024


class FormatGate:
    """What one node knows about the formats of the members, and what follows from it for the blocks that it proposes."""

    def __init__(self, node: NodeId, state: ReplicatedState, first_command: bytes = b"") -> None:
        """`first_command`: the command with which the log of a new cluster begins; empty if there is none."""
        self._node = node
        self._state = state
        self._machine = state.abilities.formats
        self._first_command = first_command
        self._accepted: dict[tuple[int, int], None] = {}  # (session, number) of newer commands, oldest first
        self.peers: Mapping[NodeId, int] | None = None
        """Connected peer -> the newest format that it knows. None: all members run this very program, as in a simulation."""
        self.members: Sequence[NodeId] = ()
        self.term = 0
        """With Raft, the term in which this node leads, or -1 while it does not lead. 0 with other protocols."""

    @property
    def active(self) -> bool:
        """Whether there are commands of a newer format than the state uses."""
        return self._machine is not None and self._machine.format_in_use < self._machine.newest_format

    @property
    def founding(self) -> bool:
        """Whether this is a new cluster whose first command has not been applied here."""
        return bool(self._first_command) and self._machine is not None and self._machine.begins_with(self._first_command)

    def needed(self) -> int:
        """Return the format that a peer must know. 0 if the machine has no formats."""
        if self._machine is None:
            return 0
        return self._machine.format_of(self._first_command) if self.founding else self._machine.format_in_use

    def newer(self, commands: Sequence[bytes]) -> dict[int, int]:
        """Return position -> format for those of the well-formed `commands` whose format the state does not use yet."""
        machine = self._machine
        if machine is None or not self.active:
            return {}
        in_use = machine.format_in_use
        return {place: found for place, found in enumerate(map(machine.format_of, commands)) if found > in_use}

    def refusal(self, session: int, seqs: Sequence[int], newer: Mapping[int, int]) -> tuple[Code, str] | None:
        """Return why the commands of a request must not be proposed, or None. `newer`: the result of `newer` for them."""
        # A repeated command may be in the log already. A refusal would tell its client that it has had no effect.
        fresh = [(session, seqs[place]) for place in newer if (session, seqs[place]) not in self._accepted]
        if not fresh or self.founding:
            return None
        if self.term < 0:
            return Code.NOT_LEADER, f"{self._node} is not the leader"
        lacking = self._lacking(max(newer.values()))
        if lacking and self._state.applied_term < self.term:
            # The command may be among the entries of the last leader that are still to be applied.
            return Code.BUSY, f"{self._node} has only just become the leader"
        if lacking:
            return Code.BAD_COMMAND, f"{NOT_ALL_UPGRADED}, and be connected: {'; '.join(lacking)}"
        self._accepted.update(dict.fromkeys(fresh))
        while len(self._accepted) > _REMEMBERED:
            del self._accepted[next(iter(self._accepted))]
        return None

    def _lacking(self, needed: int) -> list[str]:
        """Describe the members that may not know the format `needed`. What a member said over an earlier connection does not
        count, because another release may have been installed since."""
        peers = self.peers
        if peers is None:
            return []
        return [
            f"{name} runs an older release (upgrade it)" if name in peers else f"{self._node} does not hear {name} (start it)"
            for name in self.members
            if name != self._node and peers.get(name, 0) < needed
        ]

    def lead_in(self, groups: Sequence[blocks.Group]) -> list[blocks.Group]:
        """Return the groups that must come before `groups` in their block. Every block has the first command until that has been
        applied, because nobody knows which block will be the first one of the log."""
        if self.founding:
            return [blocks.needs_group(self.needed()), blocks.first_group(self._first_command)]
        commands = [command for group in groups if group[0] in (blocks.COMMANDS, blocks.SIGNED_COMMANDS) for command in group[4]]
        newer = self.newer(commands)
        return [blocks.needs_group(max(newer.values()))] if newer else []
