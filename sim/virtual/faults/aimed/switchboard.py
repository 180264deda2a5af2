"""Decides, during one attack, which message reaches which instance, and when.

A message is judged when it arrives, not when it is sent, and each instance gets one message in a turn. So a partition can fall
between any two messages, even if both were already under way.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from sim.faults import twins
from sim.faults.aimed.attacks import Attack, Step
from sim.faults.byzantine.forger import RecentMessages
from sim.faults.byzantine.message_tree import tree_of
from sim.faults.byzantine.view_changes import report_signatures_in
from sim.virtual.base_world import BaseWorld
from sim.virtual.context import ActiveFault
from sim.virtual.faults.aimed.signatures import Signatures
from sim.virtual.hosts.disk_lanes import JOURNAL_SYNC_US
from sim.virtual.hosts.host import TURN_US
from sim.virtual.net.network import Link

MAX_HELD: Final = 24
"""At most this many messages of one class wait on their way from one instance to another. Later ones are lost."""


@dataclass(slots=True)
class Delivery:
    """A message on its way between two instances. `number` names it in the trace."""

    source: str
    dest: str
    message: Any
    link: Link
    number: int

    # A link knows only members, so its ends differ from the names of second instances.

    @property
    def is_from_second_instance(self) -> bool:
        return self.source != self.link.source

    @property
    def is_for_second_instance(self) -> bool:
        return self.dest != self.link.dest


class Switchboard:
    def __init__(
        self, world: BaseWorld, running: ActiveFault, attack: Attack, signatures: Signatures, recent: RecentMessages
    ) -> None:
        self._world, self._running, self._attack = world, running, attack
        self._signatures, self._recent = signatures, recent
        self.second_instances: dict[str, Callable[[Delivery], None]] = {}
        """The name of a second instance -> what takes its messages."""
        self.restarting: list[str] = []
        """Members that hear nothing more before they lose power."""
        self.heard: tuple[str, ...] = ()
        """Members whose messages reach every side."""
        self.starves = False
        """Whether new proposals of correct members are lost. A liar ends that when it proposes."""
        self._signed_before = 0
        """How many signatures were made before the present step."""
        self._sides: dict[str, int] = {}
        """An instance -> the number of its side."""
        self._sent_by_second_instances: set[int] = set()
        self._held: list[Delivery] = []
        self._held_by_kind: dict[tuple[str, str, type], list[Any]] = {}
        self._free_at: dict[str, int] = {}
        """An instance -> the earliest time at which it gets its next message."""
        self._paused_until: dict[str, int] = {}
        links = world.plan.weather
        # A message travels, waits for two messages of each member that are ahead of it, and causes a sync.
        hop_us = links.low + links.spread + 2 * len(world.names) * TURN_US + sum(JOURNAL_SYNC_US)
        self._lag_us = 2 * hop_us
        """Pivots hear everything this much later, so the others can complete a phase of the protocol before they do."""

    def connect(self, step: Step | None) -> None:
        """Change to the partition of a step, or heal all links."""
        self._signed_before = self._signatures.count()
        if step is None:
            self._sides, self.heard, self.starves = {}, (), False
            # The second instances are gone, and with them all that only they have stored.
            self._held = [delivery for delivery in self._held if not delivery.is_from_second_instance]
        else:
            self._sides, self.heard, self.starves = twins.read(step.partition), step.heard, step.starve
        self.release()

    def see_signature(self, member: str) -> None:
        """A pivot that has voted hears nothing for a moment. If it decided together with its side, it would have no mere claim
        to report, and a liar nothing to deny."""
        if self._attack.lies_in_view_change and member in self.heard:
            self._paused_until[member] = self._world.timeline.now + self._lag_us

    def release(self) -> None:
        """Deliver the waiting messages that may pass now."""
        held, self._held, self._held_by_kind = self._held, [], {}
        for delivery in held:
            self._route(delivery)

    def send_as_second_instance(self, member: str, dest: str, message: Any) -> None:
        """Both instances use the links of their member, so their messages are told apart by their numbers."""
        host = self._world.hosts[member]
        if dest in host.sender.links:
            for hook in self._world.observers.overheard.get(type(message), ()):
                hook(host, dest, message)
            host.sender.links[dest].send(message)
            self._sent_by_second_instances.add(self._world.sent)

    def arrive(self, link: Link, message: Any, number: int) -> None:
        """Take a message from its link. If it is for a twin, each instance gets a copy."""
        source = link.source
        if number in self._sent_by_second_instances:
            source += twins.PRIME
        self._route(Delivery(source, link.dest, message, link, number))
        if link.dest + twins.PRIME in self.second_instances:
            self._route(Delivery(source, link.dest + twins.PRIME, message, link, number))

    def are_connected(self, one: str, other: str) -> bool:
        return twins.are_connected(self._sides, one, other)

    def reveals(self, message: Any, dest: str) -> bool:
        """Whether a message has a signature that was made only by instances that `dest` cannot hear."""
        return any(not self._hears_one_of(dest, makers) for makers in self._signatures.makers_in(message))

    def is_hidden(self, signature: bytes, dest: str) -> bool:
        """Whether a signature was made only by instances that `dest` cannot hear."""
        makers = self._signatures.makers.get(signature)
        return makers is not None and not self._hears_one_of(dest, makers)

    def _hears_one_of(self, instance: str, others: list[str]) -> bool:
        return any(self.are_connected(other, instance) for other in others)

    def _passes(self, delivery: Delivery) -> bool:
        if delivery.dest in self.restarting:
            return False
        if delivery.source in self.heard:
            return not (self._attack.censor and self.reveals(delivery.message, delivery.dest))
        return self.are_connected(delivery.source, delivery.dest)

    def _route(self, delivery: Delivery) -> None:
        if not self._passes(delivery):
            self._hold(delivery)
            return
        timeline, dest = self._world.timeline, delivery.dest
        lag_us = self._lag_us if dest in self.heard else 0
        due = max(timeline.now + lag_us, self._free_at.get(dest, 0))
        self._free_at[dest] = due + TURN_US + 1
        timeline.at(due, self._deliver, delivery)

    def _deliver(self, delivery: Delivery) -> None:
        if not self._passes(delivery):  # the partition may have changed since `_route`
            self._hold(delivery)
        elif self._world.timeline.now < self._paused_until.get(delivery.dest, 0):
            self._route(delivery)
        elif self.starves and self._is_new_proposal(delivery):
            self._lose(delivery)
        elif not delivery.is_for_second_instance:
            delivery.link.admit(delivery.message, delivery.number)
        elif delivery.dest in self.second_instances:
            self.second_instances[delivery.dest](delivery)

    def _is_new_proposal(self, delivery: Delivery) -> bool:
        """Older proposals must pass, because a second instance may need them as the ancestors of its own."""
        if delivery.source in self.second_instances:
            return False
        if not self._recent.is_proposal(delivery.message) and not self._begins_view(delivery):
            return False
        return self._signatures.has_one_since(self._signed_before, delivery.message)

    def _begins_view(self, delivery: Delivery) -> bool:
        """A new-view message may propose the prepared values itself, which would leave nothing for a liar to deny."""
        core = self._world.core(delivery.source)
        if not self._attack.lies_in_view_change or core is None or core.observe().facts.get("leader") != delivery.source:
            return False
        return bool(report_signatures_in(tree_of(delivery.message)))

    def _hold(self, delivery: Delivery) -> None:
        alike = self._held_by_kind.setdefault((delivery.source, delivery.dest, type(delivery.message)), [])
        if not self._attack.lose and len(alike) < MAX_HELD and delivery.message not in alike:
            alike.append(delivery.message)
            self._held.append(delivery)
        else:
            self._lose(delivery)

    def _lose(self, delivery: Delivery) -> None:
        if not delivery.is_for_second_instance:
            delivery.link.refuse(delivery.message, delivery.number, self._running)
