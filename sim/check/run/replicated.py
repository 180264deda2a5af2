"""Lets `sim.check.run.acknowledged_writes` replay a log with the code that nodes use to apply it."""

from consensus.core import entry_payload, entry_position
from consensus.hashing import has_commands
from node.limits import DEFAULT, Limits
from node.machine import Machine
from node.protocol import Outcome
from node.state import blocks
from node.state.state import ReplicatedState, SignedOutcome
from sim.check.run.acknowledged_writes import Effect


class NodeState:
    """Implements `sim.check.run.acknowledged_writes.ReplayState` with the nodes' own `ReplicatedState`."""

    def __init__(self, machine: Machine, limits: Limits = DEFAULT, first_state: list[bytes] | None = None) -> None:
        """`machine` must be in its initial state. `limits` (of sessions and results) must be those with which the nodes began.
        `first_state`: the snapshot with which a recovered BFT cluster began."""
        self.machine = machine
        self._state = ReplicatedState(machine, limits)
        if first_state is not None:
            self._state.restore(first_state)

    @property
    def chain(self) -> bytes:
        """Chain value at the last applied entry: a hash over the log up to there."""
        return self._state.chain

    def restore(self, chunks: list[bytes], expected: tuple[int, bytes]) -> None:
        """Replace the state by a snapshot. Raises ValueError unless it is one with the `expected` index and chain value."""
        self._state.restore(chunks, expected)

    def apply(self, entry: bytes) -> list[Effect]:
        """Apply the next entry and return the commands that took effect. Raises ValueError if it is not the next one."""
        index, _, kind = entry_position(entry)
        applied = self._state.apply(entry, compare=False)
        if not has_commands(kind):
            return []
        commands: list[bytes] = []
        for group in blocks.decode_block(entry_payload(entry)):
            if group[0] == blocks.COMMANDS or group[0] == blocks.SIGNED_COMMANDS:
                commands += group[4]
            elif group[0] == blocks.OPEN or group[0] == blocks.SIGNED_OPEN:
                commands.append(b"")  # opening a session uses one position in the entry
        effects = []
        taken: set[int] = set()
        for item in applied:
            outcome = item.message if isinstance(item, SignedOutcome) else item
            # An outcome with an earlier index, or with a position (place) seen before, repeats an old answer: nothing took
            # effect.
            if not isinstance(outcome, Outcome) or outcome.index != index:
                continue
            for seq, place, result in zip(outcome.seqs, outcome.places, outcome.results, strict=True):
                if place not in taken:
                    taken.add(place)
                    effects.append(Effect(outcome.session, seq, place, commands[place], result))
        return effects

    def query(self, query: bytes) -> bytes:
        """Answer a query from the current state. Raises node.machine.QueryError, a ValueError."""
        return self._state.query(query)

    def cheaper(self, query: bytes) -> bytes | None:
        """Return the simpler query that a node may answer instead when time is short, or None."""
        return self._state.cheaper(query)

    def digest(self) -> bytes:
        """Return a hash of the state machine and the client sessions."""
        return self._state.digest()
