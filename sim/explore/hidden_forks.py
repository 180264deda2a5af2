"""Finds out whether a fork is the reason why a member of a Byzantine plugin has raised an exception.

A protocol's own assertion often sees a fork first: a member has one block as final, and refuses to apply a conflicting one. No
two logs differ then, and the text of the exception is not for us to interpret. So two experiments decide:

1. The run is repeated, and the other members go on after the exception. One of them may apply the other block.
2. A new core gets the signed messages of the run, except for those that make the latest entries final. If it then commits other
   entries in their place, the messages prove two logs. It has the seat of a Byzantine member, so its own votes add nothing that
   the protocol need not tolerate.
"""

from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from random import Random
from typing import Any, Final

from consensus import wire
from consensus.core import Out, entry_position
from consensus.sendable import as_received
from sim.faults.byzantine.forger import RecentMessages
from sim.faults.byzantine.message_tree import signatures_in, tree_of
from sim.virtual.base_world import BaseWorld
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.byzantine import AGREEMENT, SignedLog
from sim.virtual.oracles.oracle import Oracle, Violation
from sim.virtual.plan import Plan
from sim.virtual.world import World

GO_ON_US: Final = 2_000_000
"""How long the other members go on."""
REPEATED_PROPOSALS: Final = 24
MAX_WITHHELD: Final = 24
"""How many messages are withheld from the new core at most. For each, another core reads all the others."""


class SignedMessages(Oracle):
    """Collects what is sent until the first exception, and ends the run a little later."""

    name = "signed messages"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self.sent: dict[bytes, tuple[str, Any]] = {}

    def message_classes(self) -> Sequence[type]:
        return wire.plugin_classes()

    def said(self, host: Host, dest: str, message: Any) -> None:
        if not self.world.core_error:
            self.sent.setdefault(wire.encode(message), (host.name, message))

    def overheard(self, host: Host, dest: str, message: Any) -> None:
        self.said(host, dest, message)

    def crashed(self, host: Host, text: str) -> None:
        self.world.timeline.after(GO_ON_US, self._end)

    def _end(self, _nothing: None) -> None:
        raise Violation(self.name, "the others have gone on for long enough")


def find(plan: Plan) -> str:
    """Returns a description of the fork behind the exception with which a plan ends, or an empty text if none is found."""
    world = World(plan, [SignedLog, SignedMessages], on_crash="go_on")
    result = world.run()
    if result.oracle == AGREEMENT:
        return result.text
    if not world.byzantine:
        return ""
    log, collected = world.observers.oracles
    assert isinstance(log, SignedLog)
    assert isinstance(collected, SignedMessages)
    entries = log.log()
    messages = [(sender, message) for sender, message in collected.sent.values() if signatures_in(tree_of(message))]
    for _ in range(MAX_WITHHELD + 1):
        witness = FreshCore(world)
        witness.read(messages)
        for entry, applied in zip(witness.entries, entries, strict=False):
            if entry != applied:
                return f"the messages of this run make two different entries final at index {entry_position(entry)[0]}"
        if witness.decisive is None:
            break
        del messages[witness.decisive]
    return ""


class FreshCore:
    """The new core of the second experiment. Its time stands still, so it never gives up a round."""

    def __init__(self, world: World) -> None:
        self._member = next(iter(world.byzantine))
        self._peer = next(name for name in world.names if name != self._member)
        self._core, self._out = world.protocol.core(self._member, world.names, Random(0), world.plan), Out()
        self._recent = RecentMessages()
        self._proposals: deque[tuple[str, Any]] = deque(maxlen=REPEATED_PROPOSALS)
        self.entries: list[bytes] = []
        self.decisive: int | None = None
        """The position of the last message after which more entries were final."""

    def read(self, messages: list[tuple[str, Any]]) -> None:
        with suppress(Exception):  # most likely the same assertion
            self._core.recover([], None)
            self._core.start(0, self._out)
            for place, (sender, message) in enumerate(messages):
                before = self._core.observe()
                try:
                    self._take(sender, message, before.term)
                finally:
                    if self._core.observe().commit_index > before.commit_index:
                        self.decisive = place

    def _take(self, sender: str, message: Any, round: int) -> None:
        self._receive(sender, message)
        if self._core.observe().term != round:
            # A core may have ignored the second block of a leader, and want it now that it has seen the votes for it.
            for proposal in self._proposals:
                self._receive(*proposal)
        self._recent.add(message)
        if self._recent.is_proposal(message):
            self._proposals.append((sender, message))

    def _receive(self, sender: str, message: Any) -> None:
        core, out = self._core, self._out
        # A core takes no message from itself, so such a message comes as if a peer had passed it on.
        core.receive(self._peer if sender == self._member else sender, as_received(message), 0, out)
        while out.records:
            out.records.clear()
            core.persisted(out.ticket, 0, out)
        self.entries += out.committed
        out.clear()
