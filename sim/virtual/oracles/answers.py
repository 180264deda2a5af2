"""Oracles for the time from the commit of a write to its answer. A late answer breaks no rule of safety, and a client that
repeats its request gets it in the end, so no other check notices one."""

from dataclasses import dataclass, field
from typing import Any, ClassVar, Final

from consensus import wire
from node.protocol import FromClient, Outcome, Refused, SignedSubmit, Submit
from sim.check.history import Operation
from sim.virtual.base_world import BaseWorld
from sim.virtual.hosts.host import TURN_US, Host
from sim.virtual.oracles.oracle import Oracle
from sim.virtual.oracles.slow_progress import ANSWER_COMMITS, QUICK_STEP_US, STEPS
from sim.virtual.plan import Plan

REPLIES_JUDGED: Final = "replies to writes judged"
ANSWERS_JUDGED: Final = "answers to committed writes judged"
"""Counters in `RunResult.notes`."""

NOTICE_US: Final = 500_000
"""The manual promises that a client needs at most this long to notice that it must ask again."""
LOOK_US: Final = 20_000
"""How often the oracle looks whether a committed write can be answered."""
TAIL_FACTOR: Final = 10
"""The slowest messages of a link without faults take this many times as long as the others (`LinkProperties.tail`)."""

Command = tuple[int, int]
"""(session, sequence number)."""


@dataclass(slots=True)
class _Accepted:
    """The commands that a node has received from one client, and has neither refused nor answered."""

    connection: Any
    copies: dict[Command, int] = field(default_factory=dict)
    """How often each has arrived, less the refusals."""


class AcceptedWrites(Oracle):
    """A node that has accepted a command answers it in the turn in which it applies it, whoever leads by then. This holds while
    the client uses the same connection to that node, and the node is not in quarantine."""

    name = "accepted writes"
    hears: ClassVar[tuple[type, ...]] = (FromClient,)

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._accepted: dict[str, dict[str, _Accepted]] = {name: {} for name in world.names}
        """Node -> client -> its commands."""
        self._client_of: dict[int, str] = {}
        """Session -> the client that has used it first, which is its owner unless the name was guessed."""
        self._due: list[tuple[_Accepted, Command]] = []
        """The commands that must be answered in the present turn."""

    def submitted(self, host: Host, connection: Any, message: Any) -> None:
        by_client = self._accepted[host.name]
        accepted = by_client.get(connection.client)
        if type(message) is Refused:
            if accepted is not None and accepted.connection is connection:
                self._note_refusal(accepted, message)
            return
        if accepted is None or accepted.connection is not connection:
            accepted = by_client[connection.client] = _Accepted(connection)
        self._client_of.setdefault(message.session, connection.client)
        for seq in message.seqs:
            command = (message.session, seq)
            accepted.copies[command] = accepted.copies.get(command, 0) + 1

    def _note_refusal(self, accepted: _Accepted, message: Refused) -> None:
        for seq in message.seqs:
            command = (message.session, seq)
            copies = accepted.copies.pop(command, 0)
            if copies > 1:
                accepted.copies[command] = copies - 1

    def heard(self, host: Host, sender: str, message: Any) -> None:
        self._accepted[host.name].pop(message.owner, None)  # the answers now go through a follower

    def executed(self, host: Host, outcome: Outcome) -> None:
        accepted = self._accepted[host.name].get(self._client_of.get(outcome.session, ""))
        if accepted is not None:
            self._due += [(accepted, (outcome.session, seq)) for seq in outcome.seqs if (outcome.session, seq) in accepted.copies]

    def replied(self, host: Host, message: Any) -> None:
        if type(message) is not Outcome:
            return
        accepted = self._accepted[host.name].get(self._client_of.get(message.session, ""))
        if accepted is None:
            return
        for seq in message.seqs:
            if accepted.copies.pop((message.session, seq), 0):
                self.world.count(REPLIES_JUDGED)

    def turned(self, host: Host, local: int, again: bool) -> None:
        if not self._due:
            return
        due, self._due = self._due, []
        replica = host.replica
        # A leader that holds a bulk load back has not proposed its copy yet, and answers when that is applied.
        if replica is None or host.lied or replica.quarantined or replica.holds_bulk_load:
            return
        for accepted, command in due:
            connection = accepted.connection
            is_current = self._accepted[host.name].get(connection.client) is accepted
            if command in accepted.copies and is_current and not connection.closed and connection.life == host.life:
                self.violated(
                    f"{host.name} has accepted command {command[0]}:{command[1]} from {connection.client} and has now "
                    "applied it, but does not answer",
                    host.name,
                )

    def event(self, host: Host, name: str, fields: dict[str, Any]) -> None:
        if name == "repaired":
            self._accepted[host.name].clear()

    def went_down(self, host: Host) -> None:
        self._accepted[host.name].clear()
        self._due.clear()


def answer_limit_us(plan: Plan) -> int:
    """Returns how long a client may lack the outcome of a committed write, while nothing is in the way."""
    messages, syncs = STEPS[plan.protocol]
    message_us = max(TAIL_FACTOR * (plan.weather.low + plan.weather.spread), QUICK_STEP_US)
    return NOTICE_US + ANSWER_COMMITS * (messages * message_us + syncs * QUICK_STEP_US)


@dataclass(slots=True)
class _Unanswered:
    """A committed write whose client has no outcome yet."""

    client: str
    index: int
    committed_at: int
    way: list[Any] = field(default_factory=list)
    """The result of `PromptAnswers._way` at the last look."""
    way_since: int = 0
    is_counted: bool = False


class PromptAnswers(Oracle):
    """The project's client has the outcome of a committed write within half a second plus the time of three commits, which
    follows from the plan's links. The time runs while nothing is in the way. With Raft, no fault is active then, and the client
    is connected to a leader that has applied the write. With the BFT log, it is connected to enough honest members that have
    applied it, whatever happens to the others."""

    name = "prompt answers"
    hears: ClassVar[tuple[type, ...]] = (FromClient,)

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._client_of: dict[int, str] = {}
        """Session -> its owner."""
        self._seen: set[Command] = set()
        """The writes that were committed, or that their clients have given up."""
        self._unanswered: dict[Command, _Unanswered] = {}
        self._is_looking = False

    def overrides(self, hook: str) -> bool:
        # Simulated clients repeat their requests whenever their plan says so. Drills and scripts have limits of their own.
        return self.world.plan.project_client and super().overrides(hook)

    def submitted(self, host: Host, connection: Any, message: Any) -> None:
        if type(message) is Submit or type(message) is SignedSubmit:
            self._client_of[message.session] = connection.client

    def heard(self, host: Host, sender: str, message: Any) -> None:
        request = wire.decode(message.body)
        if type(request) is Submit:
            self._client_of[request.session] = message.owner

    def executed(self, host: Host, outcome: Outcome) -> None:
        client = self._client_of.get(outcome.session)
        if client is None or host.lied or host.name in self.world.damage.diverged:
            return
        for seq in outcome.seqs:
            command = (outcome.session, seq)
            if command not in self._seen:
                self._seen.add(command)
                self._unanswered[command] = _Unanswered(client, outcome.index, self.world.timeline.now)
        if self._unanswered and not self._is_looking:
            self._is_looking = True
            self.world.timeline.after(0, self._look, None)

    def returned(self, operation: Operation) -> None:
        if operation.session is not None and operation.seq is not None:
            self._seen.add((operation.session, operation.seq))
            self._unanswered.pop((operation.session, operation.seq), None)

    def _look(self, _: None) -> None:
        world, now = self.world, self.world.timeline.now
        limit_us = answer_limit_us(world.plan)
        diallers = {client.name: client for client in world.any_clients() if hasattr(client, "connection_to")}
        for command, write in list(self._unanswered.items()):
            if write.client not in diallers:  # a simulated client, or the project's clients have ended
                del self._unanswered[command]
                continue
            way = self._way(diallers[write.client], write.index)
            if not way or way != write.way:
                write.way, write.way_since = way, now
            if way and not write.is_counted:
                write.is_counted = True
                world.count(ANSWERS_JUDGED)
            if now - write.way_since > limit_us:
                self.violated(
                    f"command {command[0]}:{command[1]} was committed at {write.committed_at / 1e6:.3f} s, and could have been "
                    f"answered since {write.way_since / 1e6:.3f} s, but {write.client} still has no outcome; the limit is "
                    f"{limit_us / 1e6:.2f} s"
                )
        self._is_looking = bool(self._unanswered)
        if self._is_looking:
            world.timeline.after(LOOK_US, self._look, None)

    def _way(self, dialler: Any, index: int) -> list[Any]:
        """Returns what an answer about entry `index` depends on, or nothing if no answer is possible now. The client's time
        begins anew whenever the result changes."""
        world = self.world
        if world.protocol.byzantine:
            if world.lineage is not None and dialler.epoch != world.lineage.newest.epoch:
                return []
            connections = [dialler.connection_to(name) for name in world.members if self._can_answer(world.hosts[name], index)]
            connections = [connection for connection in connections if connection is not None]
            return connections if len(connections) > world.may_lie else []

        # The client may have to send a copy, and that is answered only when it has been committed, too.
        is_calm = not world.unplanned_faults and all(running.course is None for running in world.running)
        leader = world.leader()
        if leader is None or not is_calm or not all(host.running for host in world.hosts.values()):
            return []
        host, connection = world.hosts[leader], dialler.connection_to(leader)
        if host.view is None or connection is None or not self._can_answer(host, index):
            return []
        return [connection, host.view.term]

    def _can_answer(self, host: Host, index: int) -> bool:
        replica = host.replica
        if replica is None or host.lied or host.name in self.world.damage.diverged or replica.quarantined or replica.stopping:
            return False
        return host.applied >= index and host.paused_until <= self.world.timeline.now and host.turn_cost <= TURN_US
