"""Goes through the attacks of the fault `aimed`. It watches the members through the same hooks as the oracles, and ends a step
when the member that the step names has signed, stored, committed or begun to lead."""

from collections import Counter
from collections.abc import Hashable, Iterator, Sequence
from random import Random
from typing import Any, Final

from consensus.core import NEVER, Record
from sim.faults.aimed import attacks, drawing
from sim.faults.aimed.attacks import COMMITS, KIND, LEADS, LIES, SIGNS, STORES, Attack, Step
from sim.faults.byzantine.forger import RecentMessages
from sim.faults.fault import FaultError
from sim.virtual.base_world import BaseWorld
from sim.virtual.clients.client import Client
from sim.virtual.context import ActiveFault, Course
from sim.virtual.faults.aimed.liar import Liar
from sim.virtual.faults.aimed.signatures import Signatures
from sim.virtual.faults.aimed.switchboard import Switchboard
from sim.virtual.faults.kind import UNTIL_THE_END, built_in
from sim.virtual.hosts.disk_lanes import SLOW_JOURNAL_SYNC_US
from sim.virtual.hosts.host import Host
from sim.virtual.net.network import Link
from sim.virtual.records.result import AIMED_RESTARTS

ACTS_A_MEMBER: Final = 3
"""A step whose event does not come ends when one member has signed this many times for each member, which gives every member
a turn as the leader. In a protocol without signatures, writes to the journal count instead."""
QUIET_TIMEOUTS: Final = 3
"""A step also ends when no correct member has done anything for this many of the protocol's time-outs. As time-outs grow,
the longest pause in the attack so far counts as one, too, up to `LONGEST_PAUSE_US`."""
LONGEST_PAUSE_US: Final = 600_000
TIMEOUTS_AN_ATTACK: Final = 20
"""An attack ends after about this many time-outs, or growing time-outs would keep the members from recovering."""
SLOWNESS: Final = 5
"""The syncs of a member that will lose power take this many times as long, so a vote that does not wait for them gets ahead."""
WRITES_A_STEP: Final = 4
"""During one step, the adversary lets clients write in at most this many rounds."""
TIMEOUT_US: Final = (200_000, 2_000_000)
"""The protocol's time-out is read from the deadlines of the cores, and taken to lie in this range."""


class Adversary:
    """Carries out one fault. `doubled`: the members that are twins."""

    def __init__(self, world: BaseWorld, running: ActiveFault, doubled: list[str]) -> None:
        self._world, self._running, self._doubled = world, running, doubled
        self._signatures, self._recent = Signatures(), RecentMessages()
        self._acts = SIGNS if world.protocol.byzantine else STORES
        """The event that shows that a member takes part in the protocol."""
        self._script = self._attacks()
        """Each `next` ends the present wait, and runs until the next one."""
        self._board: Switchboard | None = None
        self._liars: list[Liar] = []
        self._timeout_us = self._longest_pause_us = self._attack_ends_at = 0

        self._wait = 0
        """The number of the present wait. Timers of earlier waits are ignored."""
        self._step: Step | None = None
        """None between two attacks."""
        self._events: Counter[tuple[str, str]] = Counter()
        """(member, event) -> how often that has happened during the present wait."""
        self._active_at = 0
        """When the present wait began, or a correct member last did something in the present step."""
        self._sent_before = 0
        """The number of the last message that was sent before the present step."""
        self._applied: dict[str, int] = {}
        """The highest index that each member has applied. After a restart it applies old entries again, which is no commit."""
        self._top_index = 0
        """The highest index that a correct member had applied when the present wait began."""
        self._rounds_with_writes: set[int] = set()

    def start(self) -> None:
        for hooks, hook in self._hooks():
            hooks.append(hook)
        for link in self._world.network.peer_links():
            link.set_gate(self._arrive)
        self._applied = {name: host.applied for name, host in self._world.hosts.items()}
        next(self._script, None)

    def stop(self) -> None:
        self._wait += 1  # the timers that are still set must do nothing
        self._heal()
        for link in self._world.network.peer_links():
            if link.gate == self._arrive:
                link.set_gate(None)
        for hooks, hook in self._hooks():
            if hook in hooks:
                hooks.remove(hook)

    def _hooks(self) -> list[tuple[list[Any], Any]]:
        observers = self._world.observers
        return [(observers.signed, self._signed), (observers.recorded, self._recorded), (observers.applied, self._has_applied)]

    # ------------------------------------------------------------------------------------------------ attacks and steps

    def _attacks(self) -> Iterator[None]:
        """Yields whenever it waits for the members."""
        params = self._running.fault.params
        for attack in attacks.read(params["attacks"]):
            self._begin_wait(None)
            yield
            if not self._is_done():
                break  # the members do not recover, which the checks of liveness will explain
            self._begin_attack(attack)
            for step in attack.steps:
                if self._world.timeline.now < self._attack_ends_at:
                    self._begin_step(step)
                    yield
            self._heal()
            self._world.tell_step("All links heal.")
        self._world.end_fault(self._running)

    def _begin_attack(self, attack: Attack) -> None:
        world = self._world
        if not self._timeout_us:  # it is read only once, because each attack makes the members' time-outs grow
            self._timeout_us = self._longest_timer()
        self._attack_ends_at = world.timeline.now + TIMEOUTS_AN_ATTACK * self._timeout_us
        self._longest_pause_us = 0
        self._signatures.makers.clear()
        self._board = board = Switchboard(world, self._running, attack, self._signatures, self._recent)
        world.steps.clear()
        for host in world.hosts.values():
            if host.slowness == 1 and any(host.name in step.restart for step in attack.steps):
                host.slowed_by, host.slowness = self._running, SLOWNESS
        for name in self._doubled:
            assert world.protocol.context is not None
            own = world.protocol.context(world, name, Random(f"{attack.seed}/{name}"))
            # Requests must be new in every attack, even if two attacks have the same seed.
            own.new_request = world.protocol.context(world, name, self._running.rng).new_request
            liar = Liar(world, own, attack.lies, board, self._signatures, self._recent)
            board.second_instances[liar.name] = liar.hear
            self._liars.append(liar)
            lies = "".join(f" It {LIES[lie]}." for lie in attack.lies)
            self._world.tell_step(f"{liar.name} starts as a copy of {name}, with the same key.{lies}")
        for liar in self._liars:
            liar.start()

    def _longest_timer(self) -> int:
        now = self._world.timeline.now
        cores = [(host.replica.core, host.clock) for host in self._correct() if host.replica is not None]
        timers = [clock.when(core.deadline) - now for core, clock in cores if core.deadline < NEVER]
        shortest_us, longest_us = TIMEOUT_US
        return min(max([shortest_us, *timers]), longest_us)

    def _begin_step(self, step: Step) -> None:
        assert self._board is not None
        self._running.took_effect("steps")
        self._world.tell_step(_describe_partition(step))
        if step.starve:
            self._world.tell_step("The proposals of correct members are lost until a second instance proposes.")
        self._sent_before = self._world.sent
        self._board.restarting = list(step.restart)
        for name in step.restart:
            self._world.timeline.after(SLOW_JOURNAL_SYNC_US, self._restart, name)  # in case it sends nothing
        self._board.connect(step)
        for liar in self._liars:
            liar.begin_step()
        self._begin_wait(step)

    def _restart(self, name: str) -> None:
        if self._board is None or name not in self._board.restarting:
            return
        self._board.restarting.remove(name)
        host = self._world.hosts[name]
        if host.running:
            self._world.tell_step(f"{name} loses power, and starts again.")
            self._world.count(AIMED_RESTARTS)
            host.cut_power(self._running)
            host.boot()
        self._board.release()

    def _heal(self) -> None:
        for liar in self._liars:
            liar.stop()
        if self._board is not None:
            self._board.restarting.clear()
            self._board.second_instances.clear()
            self._board.connect(None)
        for host in self._world.hosts.values():
            if host.slowed_by is self._running:
                host.slowness = 1
        self._board, self._step, self._liars = None, None, []

    # ---------------------------------------------------------------------------------------------------------- waiting

    def _begin_wait(self, step: Step | None) -> None:
        """Wait for the event of a step. Without a step, wait until all correct members have committed something new."""
        self._wait += 1
        self._step = step
        self._events.clear()
        self._top_index = max(self._applied[host.name] for host in self._correct())
        self._active_at = self._world.timeline.now
        self._end_if_quiet(self._wait)
        self._rounds_with_writes.clear()
        if step is None:
            self._send_a_write(self._running.rng.choice(self._correct()).name)
        else:
            self._write_in_each_round(step.member)

    def _send_a_write(self, member: str) -> None:
        """Let the least busy client write. Without writes the blocks would be empty. Those make no log entries, so neither a
        commit nor a fork of them could be seen."""
        clients = [client for client in self._world.clients if isinstance(client, Client) and client.session is not None]
        client = min(clients, key=lambda one: len(one.open), default=None)
        if client is not None and len(client.open) < client.load.window:
            if self._world.protocol.byzantine:
                client.leader = member
            client.write_once()

    def _end_if_quiet(self, wait: int) -> None:
        if wait != self._wait:
            return
        timeline = self._world.timeline
        if self._step is None:  # the members recover from an attack, which takes longer than a step
            patience_us = self._world.plan.patience // 2
        else:
            timeout_us = max(self._timeout_us, min(self._longest_pause_us, LONGEST_PAUSE_US))
            patience_us = QUIET_TIMEOUTS * timeout_us
        if timeline.now < self._active_at + patience_us:
            timeline.at(self._active_at + patience_us, self._end_if_quiet, wait)
        else:
            next(self._script, None)

    def _end_if_done(self, wait: int) -> None:
        if wait != self._wait:
            return
        if self._is_done():
            next(self._script, None)
        elif self._step is not None:
            self._write_in_each_round(self._step.member)

    def _write_in_each_round(self, member: str) -> None:
        core, board = self._world.core(member), self._board
        if core is None or board is None or len(self._rounds_with_writes) >= WRITES_A_STEP:
            return
        if any(board.are_connected(member, liar.name) for liar in self._liars):
            return  # a second instance brings requests of its own
        if (round := core.observe().term) not in self._rounds_with_writes:
            self._rounds_with_writes.add(round)
            self._send_a_write(member)

    def _is_done(self) -> bool:
        step, correct = self._step, self._correct()
        if step is None:
            return all(host.applied > self._top_index for host in correct if host.running)
        member, event = step.member, step.event
        if self._events[member, event] >= step.times or (event == LEADS and self._world.leader() == member):
            return True
        if self._world.timeline.now >= self._attack_ends_at:
            return True
        # The event will not come if the others go on and on without it.
        most = step.times + ACTS_A_MEMBER * len(self._world.names)
        return any(self._events[host.name, self._acts] > most for host in correct)

    def _correct(self) -> list[Host]:
        return [host for host in self._world.hosts.values() if host.name not in self._doubled]

    # --------------------------------------------------------------------------------------------- what the members do

    def _note(self, host: Host, event: str) -> None:
        self._events[host.name, event] += 1
        if self._step is not None and host.name not in self._doubled and event in (self._acts, COMMITS):
            self._longest_pause_us = max(self._longest_pause_us, self._world.timeline.now - self._active_at)
            self._active_at = self._world.timeline.now
        self._world.timeline.after(0, self._end_if_done, self._wait)  # the member is in the middle of its turn

    def _signed(self, host: Host, slot: Hashable, statement: bytes, signature: bytes) -> None:
        # Both instances of a twin report their signatures through its one host.
        instance = next((liar.name for liar in self._liars if liar.is_signing), host.name)
        self._signatures.made(host.name, statement, signature)
        if self._board is not None and instance not in self._board.heard:
            self._signatures.makers.setdefault(signature, []).append(instance)
        elif self._board is not None:
            self._board.see_signature(instance)
            self._world.tell_step(f"{instance} signs." if slot is None else f"{instance} signs for the slot {slot!r:.60}.")
        if instance == host.name:
            for liar in self._liars:
                liar.see_signature(host.name, signature)
            self._note(host, SIGNS)

    def _recorded(self, host: Host, records: Sequence[Record]) -> None:
        self._note(host, STORES)

    def _has_applied(self, host: Host, index: int, chain: bytes) -> None:
        if index <= self._applied[host.name]:
            return
        self._applied[host.name] = index
        if self._step is not None:
            self._world.tell_step(f"{host.name} commits up to index {index}.")
        if index >= self._top_index:  # until then it is only catching up, and may still contradict the others
            self._note(host, COMMITS)

    def _arrive(self, link: Link, message: Any, number: int) -> None:
        """Every message between two members comes here first, in place of `link.admit`."""
        if self._doubled:
            self._signatures.sent(link.source, message)
        # Liars build their forgeries from real messages. During an attack, what a twin sends may be a forgery itself.
        if self._doubled and (link.source not in self._doubled or self._board is None):
            self._recent.add(message)
            for liar in self._liars:
                liar.overhear(link.source, link.dest, message)
        if self._board is None:
            link.admit(message, number)
            return
        self._board.arrive(link, message, number)
        if number > self._sent_before:  # a member that is to lose power does so once a message of this step has left it
            self._restart(link.source)


def _describe_partition(step: Step) -> str:
    if not step.partition:
        return "There is no partition."
    if not step.heard:
        return f"The partition is {{{step.partition}}}."
    return f"The partition is {{{step.partition}}}, and every side hears {', '.join(step.heard)}."


def _aimed(world: BaseWorld, running: ActiveFault) -> Course:
    doubled = running.fault.params.get("twins", [])
    if doubled and not world.protocol.byzantine:
        raise FaultError(f"fault #{running.fault.number}: {world.protocol.name} does not tolerate twins, which are Byzantine")
    if len(doubled) >= len(world.names):
        raise FaultError(f"fault #{running.fault.number}: twins must leave at least one correct node")
    if len({*world.byzantine, *doubled}) > world.may_lie and not world.plan.over_budget:
        running.took_effect("no effect: no more nodes may be Byzantine")
        return
    if any(link.gate is not None for link in world.network.peer_links()):
        return  # another such fault controls the links
    for name in doubled:
        world.hosts[name].turn_byzantine()
        world.hosts[name].judged = False
        world.byzantine.setdefault(name, KIND)
    if not running.fault.params["attacks"]:
        return
    adversary = Adversary(world, running, doubled)
    try:
        adversary.start()
        yield UNTIL_THE_END
    finally:
        adversary.stop()


KINDS: Final = (built_in(KIND, _aimed, drawing.draw),)
