"""The write path of a client of a Raft cluster: numbers commands, sends them in batches, and retries until each has an outcome.

Two rules ensure that a command is applied at most once:

- All copies of a command have the same session and sequence number. The replicated session table applies each number at most
  once.
- A command gets a new number, in a new session, only if every copy with the old number was refused, and every refusal says that
  the copy was not applied.

A connection loses nothing, so a command without an answer is usually just slow. It is not sent again while the leader is still
answering the commands before it, or while data is on its way to the leader. But the leader of a new term gets all unanswered
commands at once, even if it has also led the last one.
"""

import heapq
import random
from collections.abc import Callable, Iterable
from itertools import islice
from typing import Final

from node.io.client.commands import COPY_BYTES, NEVER, TICK_S, Commands, PendingCommand, doubled
from node.io.client.link import Channel, Links, Sender, outdated_members
from node.io.client.routes import Routes
from node.io.client.types import (
    BadCommand,
    Event,
    EventHook,
    NoDiskSpace,
    NotDone,
    OutcomeUnknown,
    ProtocolViolation,
    SessionLost,
    Settings,
    code_name,
)
from node.protocol import NOT_PERMITTED, Code, FromLeader, Leader, OpenSession, Outcome, Refused, SessionOpened, Submit

_FRAME_BYTES: Final = 1 << 20
_FRAME_COMMANDS: Final = 4096
"""Maximum number of bytes and of commands in one message."""
_PIPELINE_FROM_COMMANDS: Final = 256
"""With at least this many commands in flight, the client sends new ones in batches of half that number. The nodes can then work
on one half while the client prepares the other."""
_MAX_HINTS: Final = 3
"""How many times in a row the client follows a refusal that names another leader. Two nodes may name each other forever."""

_LOST: Final = int(Code.LOST)
_UNKNOWN_SESSION: Final = int(Code.UNKNOWN_SESSION)
_BAD_COMMAND: Final = int(Code.BAD_COMMAND)
_FORGOTTEN: Final = int(Code.FORGOTTEN)
_NOT_LEADER: Final = int(Code.NOT_LEADER)
_NO_SPACE: Final = int(Code.NO_SPACE)


class RaftWrites(Commands):
    """All commands of one client, which are sent to the leader, if necessary through a follower (`node.io.client.routes`)."""

    def __init__(
        self, settings: Settings, rng: random.Random, sender: Sender, links: Links, wake: Callable[[], None], events: EventHook,
        *, next_request: Callable[[], int],
    ) -> None:  # fmt: skip
        super().__init__(settings, rng, sender, links, wake, events)
        self.term = 0
        """The highest term that a node has announced."""
        self.tick_s = TICK_S
        """The time between two ticks. A longer one saves CPU time, but retries and deadlines may come that much later."""
        self._hinted = False
        """Whether `leader` is a guess, and not from the announcement with the highest term."""
        self._led_term = 0
        """The highest term whose leader was announced."""
        self._announced: dict[Channel, Leader] = {}
        """The latest announcement of each connected node."""
        self._hints = 0
        """How many hints were followed in a row; see `_MAX_HINTS`."""
        self._no_space = False
        """Whether the latest refusal was for lack of disk space."""
        self._next_request = next_request
        self._retries: list[tuple[float, int]] = []
        """A heap of (time, sequence number): when to send refused commands again."""
        self._session_request: int | None = None
        """Number of the request for a session; None if there is none."""
        self._session_request_channel: Channel | None = None
        """The connection over which that request was sent, while it is unanswered."""
        self._session_asked_at = 0.0
        self._session_retry_at = 0.0
        self._session_attempts = 0
        """How many times that request was sent."""
        self._session_problem = ""
        """Why the latest request for a session was refused, as the continuation of an error message."""
        self._session_lost_at: float | None = None
        """When a node reported that the session does not exist any more. Nothing is sent until the commands in flight are
        answered, or their answers are late."""
        self._probe_after = 0.0
        self._probes = 0
        """How many times in a row the client has looked for a leader; see `_probe`."""
        self._answered_seq = 0
        """The last command in the latest outcome."""
        self._progress_at = 0.0
        """When an outcome last arrived, or unanswered commands were last sent again."""
        self._routes = Routes(settings, sender, links, lost=self.on_down, moved=self._route_changed)

    # ------------------------------------------------------------------------------------------------ sending

    def flush(self) -> None:
        """Send new commands to the leader. Without a session, ask the leader for one instead. Does nothing while the leader is
        not connected."""
        if self._routes.tunnels and not self._in_flight:
            self._routes.close_neglected(self._sender.now())
        channel = self._leader_channel()
        if channel is None or self._session_lost_at is not None:
            return
        if self.session is None:
            if self._unsent and self._session_request_channel is not channel and self._sender.now() >= self._session_retry_at:
                self._ask_for_session(channel)
            return
        unsent, in_flight, seq = self._unsent, self._in_flight, self._next_seq
        room = min(len(unsent), self._settings.window - len(in_flight))
        if room <= 0:
            return
        session = self.session
        batch = [unsent.popleft() for _ in range(room)]
        for pending in batch:
            pending.seq = seq
            pending.session = session
            in_flight[seq] = pending
            seq += 1
        self._next_seq = seq
        self.budget.earn(room)
        self._send(channel, batch)

    def _send(self, channel: Channel, batch: list[PendingCommand]) -> None:
        """Send a copy of each command to `channel`, in frames of bounded size."""
        now = self._sender.now()
        low = next(iter(self._in_flight)) - 1
        session = self.session
        assert session is not None
        start = 0
        while start < len(batch):
            size = 0
            end = start
            while end < len(batch) and end - start < _FRAME_COMMANDS:
                size += len(batch[end].command) + 12
                if size > _FRAME_BYTES and end > start:
                    break
                end += 1
            part = batch[start:end] if end - start < len(batch) else batch
            start = end
            message = Submit(session, low, [p.seq for p in part], [p.command for p in part])
            queued = channel.put(message)
            for pending in part:
                if pending.awaiting is not None:
                    pending.maybe_applied = True
                if queued:
                    if pending.awaiting is not channel:
                        pending.awaited_since = now
                    pending.awaiting = channel
                    pending.attempts += 1
                    pending.sent_at = now
                else:
                    pending.awaiting = None
                    pending.last_problem = f"too much is waiting to be sent to {channel.node}"
                    self._send_later(pending, now)

    def _send_again(self, channel: Channel, batch: list[PendingCommand], why: str) -> None:
        self._events(Event(self._sender.now(), "resend", channel.node, why, len(batch)))
        self._send(channel, batch)

    def _send_later(self, pending: PendingCommand, now: float) -> None:
        """Send a command again after a random wait, whose upper limit doubles with each attempt."""
        heapq.heappush(self._retries, (now + self._resend_wait(pending.attempts), pending.seq))

    def _leader_channel(self) -> Channel | None:
        return None if self.leader is None else self._routes.channel_to(self.leader)

    def _route_changed(self, why: str) -> None:
        channel = self._leader_channel()
        if channel is not None and self._closed is None:
            self._events(Event(self._sender.now(), "route", channel.link.member.id, why))
        self._leader_moved(why)

    def _leader_moved(self, why: str) -> None:
        """Called when the leader has changed or is connected again. Sends it all commands without an outcome, except those whose
        answer is still expected over this connection. This counts as only one retry against the client's limit, however many
        commands there are, because it happens once for each change."""
        channel = self._leader_channel()
        if channel is None:
            return
        if self.session is not None and self._session_lost_at is None:
            batch = [pending for pending in self._in_flight.values() if pending.awaiting is not channel]
            if batch:
                self.budget.take(1, self._sender.now())
                self._send_again(channel, batch, why)
        else:
            self._session_retry_at = 0.0
        self._wake()

    # -------------------------------------------------------------------------------------- messages from nodes

    def on_leader(self, channel: Channel, message: Leader) -> None:
        """A node announces a leader. The announcement with the highest term counts."""
        term, leader = message.term, message.leader
        self._announced[channel] = message
        if term == self.term and leader == self.leader == channel.node and not self._hinted:
            self._leader_moved(f"{leader} has taken up term {term} again")  # what it has refused meanwhile need not wait
            return
        if term < self.term or (term == self.term and (leader is None or (self.leader is not None and not self._hinted))):
            return
        changed = leader != self.leader
        self.term, self.leader, self._hinted, self._hints = term, leader, False, 0
        self._probe_after = 0.0
        self._probes = 0
        if changed:
            self._events(Event(self._sender.now(), "leader", leader, f"announced by {channel.node}, term {term}"))
        if leader is not None and term > self._led_term:
            self._led_term = term
            self._stop_waiting_for(leader)
        self._leader_moved(f"{leader} is the leader of term {term}")

    def _stop_waiting_for(self, leader: str) -> None:
        """Expect no answer to what this node was sent before its new term. A leader in between may have overwritten those
        entries. And nodes of 0.8.0 forget who waits when they stop leading."""
        if self._session_lost_at is not None:
            return  # nothing is sent again in this session, and a refusal may still prove that a command was not applied
        for pending in self._in_flight.values():
            if pending.awaiting is not None and pending.awaiting.node == leader:
                pending.awaiting, pending.maybe_applied = None, True

    def _is_outdated(self, channel: Channel) -> bool:
        """Whether another connected node knows the leader of a later term than this node has announced. A leader that is cut off
        from the majority may not notice for seconds that it was replaced, and neither may its followers."""
        own = self._announced.get(channel)
        return own is not None and any(other.leader is not None and other.term > own.term for other in self._announced.values())

    def on_up(self, channel: Channel) -> None:
        """A connection was opened."""
        if channel.node == self.leader:
            self._leader_moved(f"connected to {channel.node} again")
        else:
            self._wake()

    def on_down(self, channel: Channel, reason: str) -> None:
        """A connection was lost. Answers that were expected over it will not arrive."""
        self._routes.close(channel, reason)
        self._announced.pop(channel, None)
        for pending in self._in_flight.values():
            if pending.awaiting is channel:
                pending.awaiting = None
                pending.maybe_applied = True
                pending.last_problem = f"{channel.node}: {reason}"
        if self._session_request_channel is channel:
            self._session_request_channel = None
        if self._session_lost_at is not None:
            self._end_session("the connection was lost", wait=True)

    def on_forwarded(self, carrier: Channel, message: FromLeader) -> None:
        """A follower passes on a reply of the leader. Raises ProtocolViolation if it is invalid."""
        tunnel = self._routes.tunnels.get(carrier)
        if tunnel is None or tunnel.number != message.tunnel:
            return
        reply = tunnel.receive(message)
        if type(reply) is Outcome:
            self.on_outcome(tunnel, reply)
        elif type(reply) is Refused:
            self.on_refused(tunnel, reply)
        elif type(reply) is SessionOpened:
            self.on_opened(tunnel, reply)
        elif reply is not None:
            raise ProtocolViolation(f"unexpected {type(reply).__name__} from the leader")
        elif tunnel.end_reason:
            self._routes.close(carrier, tunnel.end_reason)

    def on_opened(self, channel: Channel, message: SessionOpened) -> None:
        """A session was opened. If the request was sent twice, it may have opened two. The second one is ignored, and expires."""
        if message.request != self._session_request or self.session is not None:
            return
        self.session = message.session
        self._no_space = False
        self._session_request = self._session_request_channel = None
        self._session_attempts = 0
        self._next_seq = 1
        self._answered_seq = 0
        self._answer_timeout.note(self._sender.now() - self._session_asked_at, self._sender.now())
        self._events(Event(self._sender.now(), "session", channel.node, f"session {message.session} at {message.index}"))
        self._wake()

    def on_outcome(self, channel: Channel, message: Outcome) -> None:
        """A node reports results of commands. Raises ProtocolViolation if the lists in the message differ in length."""
        if message.session != self.session:
            return
        seqs, places, results = message.seqs, message.places, message.results
        if not len(seqs) == len(places) == len(results):
            raise ProtocolViolation(f"an Outcome with {len(seqs)} numbers, {len(places)} places and {len(results)} results")
        self._no_space = False
        self._flush_threshold = len(self._in_flight) // 2 if len(self._in_flight) >= _PIPELINE_FROM_COMMANDS else NEVER
        if seqs:
            self._note_progress(channel, seqs)
        take, index, chain = self._in_flight.pop, message.index, message.chain
        for seq, place, result in zip(seqs, places, results, strict=True):
            pending = take(seq, None)
            if pending is not None:  # else: already settled by the answer to another copy
                pending.index = index
                pending.place = place
                pending.chain = chain
                pending.result = result
                pending.settle()
        self._hints = 0
        if self._hinted:
            self._links.on_commit(channel)
        if self._session_lost_at is not None:
            self._end_session("a node has said so", wait=True)
        if self._unsent:
            self._wake()

    def _note_progress(self, channel: Channel, seqs: list[int]) -> None:
        """Note that these commands are answered, and how long the first of them has taken. A connection keeps its order, so
        the answer is to the earliest copy. Timed from a later one, a slow cluster would look quick."""
        now = self._progress_at = self._sender.now()
        self._answered_seq = seqs[-1]
        first = self._in_flight.get(seqs[0])
        if first is not None and first.awaiting is channel:
            self._answer_timeout.note(now - first.awaited_since, now)

    def on_refused(self, channel: Channel, message: Refused) -> None:
        """A node refused commands, or a request for a session."""
        now = self._sender.now()
        self._no_space = message.code == _NO_SPACE
        if not message.seqs:
            if message.request != self._session_request:
                return
            self._session_request_channel = None
            if message.reason.startswith(NOT_PERMITTED):
                self._session_attempts, self._session_retry_at = 0, now
                self._fail_unsent(message.reason)
                return
            self._session_problem = f"; no session was opened: {channel.node}: {code_name(message.code)}: {message.reason}"
            self._session_retry_at = now + self._resend_wait(self._session_attempts)
            self._follow_hint(channel, message)
            return
        if message.session != self.session:
            return
        code = message.code
        problem = f"{channel.node}: {code_name(code)}: {message.reason}"
        again: list[PendingCommand] = []
        for seq in message.seqs:
            pending = self._in_flight.get(seq)
            if pending is None or (pending.awaiting is not channel and code != _BAD_COMMAND):
                continue  # settled, or this answers an older copy while a newer one is in flight
            pending.last_problem = problem
            if code == _BAD_COMMAND:
                del self._in_flight[seq]
                # Nodes may have different limits, so another one may have accepted an earlier copy.
                doubt = f"an earlier copy may have been applied, and the latest was refused: {problem}"
                pending.fail(OutcomeUnknown(doubt) if pending.maybe_applied else BadCommand(message.reason))
                continue
            pending.awaiting = None
            if code == _FORGOTTEN:
                del self._in_flight[seq]
                pending.fail(OutcomeUnknown(f"the session does not accept number {seq}: {problem}"))
                continue
            if code == _LOST:
                pending.maybe_applied = True
            again.append(pending)
        if code == _UNKNOWN_SESSION and self._session_lost_at is None:
            self._session_lost_at = now
            self._events(Event(now, "session_lost", channel.node, message.reason, len(self._in_flight)))
        if self._session_lost_at is not None:
            self._end_session(message.reason, wait=True)
            return
        if not self._follow_hint(channel, message):
            for pending in again:
                self._send_later(pending, now)
        if self._unsent:
            self._wake()

    def _follow_hint(self, channel: Channel, message: Refused) -> bool:
        """If a refusal names another leader, send all commands without an outcome to that node. Returns False if this was not
        done: the refusal names no leader, too many such hints were followed in a row, the named node is not connected, or the
        client knows better. It does if it is connected to a leader that has not refused, or if the refusing node is outdated."""
        if channel.node != self.leader and (self._leader_channel() is not None or self._is_outdated(channel)):
            return False
        hint = message.leader
        if hint is not None and hint != channel.node and self._hints < _MAX_HINTS:
            self._hints += 1
            if hint != self.leader:
                self.leader, self._hinted = hint, True
                self._events(Event(self._sender.now(), "leader", hint, f"named by {channel.node}"))
            self._leader_moved(f"{channel.node} names {hint} as leader")
            return self._leader_channel() is not None
        if message.code == _NOT_LEADER:
            self.leader, self._hinted = None, True
        return False

    # --------------------------------------------------------------------------------------------- the session

    def _ask_for_session(self, channel: Channel) -> None:
        """Send the request for a session. A retry has the same request number."""
        if self._session_request is None:
            self._session_request = self._next_request()
        if channel.put(OpenSession(self._session_request)):
            self._session_request_channel = channel
            now = self._session_asked_at = self._sender.now()
            # Refusals count as attempts, too, but they say nothing about how long a session takes. So it doubles only twice.
            self._session_retry_at = now + doubled(self._timeout_s(now), min(self._session_attempts, 2))
            self._session_attempts += 1

    def _end_session(self, reason: str, wait: bool = False) -> None:
        """The session does not exist any more. Commands that were certainly not applied are sent in the next session. Commands
        that may have been applied fail with SessionLost. With `wait`, the session ends only when no command expects an answer."""
        for seq, pending in list(self._in_flight.items()):
            is_awaited = pending.awaiting is not None
            if is_awaited and wait:
                continue
            if pending.maybe_applied or is_awaited:
                del self._in_flight[seq]
                pending.fail(SessionLost(f"session {self.session} does not exist any more ({reason}); {pending.last_problem}"))
        if any(pending.awaiting is not None for pending in self._in_flight.values()):
            return
        # They go back to the queue together, so that they keep their order.
        for pending in reversed(self._in_flight.values()):
            pending.seq, pending.session = 0, None
            self._unsent.appendleft(pending)
        self._in_flight.clear()
        self.session = None
        self._session_lost_at = None
        self._retries.clear()
        self._session_retry_at = 0.0
        self._wake()

    # ------------------------------------------------------------------------------------------------- time

    def _next_tick(self, now: float) -> float:
        return now + self.tick_s

    def _timeout_s(self, now: float) -> float:
        return self._answer_timeout.seconds(self._links.round_trip_s(1), now)

    def tick(self) -> None:
        """Handle deadlines, retries, missing answers and a missing leader. Called about every `tick_s`."""
        now = self._sender.now()
        if now >= self._earliest:
            self._expire(now)
        self._routes.check(self.leader, now)
        if self._session_lost_at is not None:
            if now - self._session_lost_at > self._timeout_s(now):
                self._end_session("no answer")
            return
        channel = self._leader_channel()
        if channel is None:
            if self.busy and now >= self._probe_after:
                self._probe(now)
            return
        if self.session is None:
            if self._session_request_channel is channel and now >= self._session_retry_at:
                self._session_request_channel = None
            if self._unsent and now >= self._session_retry_at:
                self._wake()
            return
        self._retry_refused(channel, now)
        if now >= self._next_check_at:
            self._next_check_at = now + 0.05
            self._retry_unanswered(channel, now)

    def _give_up(self, pending: PendingCommand, why: str) -> None:
        problem = f"; latest problem: {pending.last_problem}" if pending.last_problem else ""
        refused = self._barred_nodes()
        outdated = outdated_members(self._links.all)
        if pending.maybe_applied or pending.awaiting is not None:
            pending.fail(OutcomeUnknown(f"{why}, {pending.attempts} copies sent{refused}{problem}{outdated}"))
        elif refused and not self._links.channels():
            pending.fail(NotDone(f"{why}{refused}{problem}"))  # without a guess about leaders, which would mislead
        else:
            where = ""
            if self.leader is None:
                where = "; no leader is known" + ("" if outdated else "; perhaps a majority of the members is unreachable")
            elif self._leader_channel() is None:
                where = f"; {self.leader}, the last known leader, is not connected"
            elif self.session is None:
                where = self._session_problem
            no_space = self._no_space and self._leader_channel() is not None
            pending.fail((NoDiskSpace if no_space else NotDone)(f"{why}{where}{refused}{problem}{outdated}"))

    def _due(self, now: float) -> Iterable[PendingCommand]:
        """Take all due retries off the heap. Yields their commands, except those that are settled or have been sent again in the
        meantime."""
        while self._retries and self._retries[0][0] <= now:
            pending = self._in_flight.get(heapq.heappop(self._retries)[1])
            if pending is not None and pending.awaiting is None:
                yield pending

    def _retry_refused(self, channel: Channel, now: float) -> None:
        due = {pending.seq: pending for pending in self._due(now)}
        if not due:
            return
        waiting = [due[seq] for seq in sorted(due)]
        granted = self.budget.take(len(waiting), now)
        for pending in waiting[granted:]:
            heapq.heappush(self._retries, (now + self._rng.uniform(0, self._settings.resend_max_ms / 1000), pending.seq))
        if granted:
            self._send_again(channel, waiting[:granted], "after a refusal")

    def _retry_unanswered(self, channel: Channel, now: float) -> None:
        if channel.link.suspect(now) or channel.link.slow:
            return  # another copy would only wait behind the first one, until the node answers or the connection is closed
        timeout = self._timeout_s(now)
        is_stalled = now - self._progress_at > timeout
        stale: list[PendingCommand] = []
        size = 0
        for pending in islice(self._in_flight.values(), 256):
            was_passed_over = pending.seq < self._answered_seq
            if size >= COPY_BYTES or not (is_stalled or was_passed_over):
                break
            if pending.awaiting is channel and now - pending.sent_at > doubled(timeout, pending.attempts - 1):
                stale.append(pending)
                size += len(pending.command)
        granted = self.budget.take(len(stale), now) if stale else 0
        if granted:
            self._progress_at = now
            self._send_again(channel, stale[:granted], "no answer")

    def _probe(self, now: float) -> None:
        """Look for a leader when none is known or connected, by sending one request to some node. Its refusal may name the
        leader. The first call only starts a short wait: nodes announce every new leader, so a request is needed only if that
        message is lost. New commands are not used for this: until they are sent, they are certainly not applied."""
        ceiling = min(self._settings.resend_max_ms, 100 << min(self._probes, 8)) / 1000
        self._probe_after = now + ceiling / 2 + self._rng.uniform(0, ceiling / 2)
        self._probes += 1
        channels = self._links.channels()
        if self._probes < 2 or not channels or self.budget.take(1, now) == 0:
            return
        channel = channels[self._probes % len(channels)]
        self._hints = 0
        if self.session is None:
            self._ask_for_session(channel)
            return
        for pending in self._in_flight.values():
            if pending.awaiting is None:
                self._send_again(channel, [pending], "looking for a leader")
                return
        self._follow_claim()

    def _follow_claim(self) -> None:
        """Turn to a node that says that it leads, although a higher term was announced. That term may belong to a candidate that
        is cut off, or older copies of disks have forgotten it. No further announcement would come then."""
        claimants = [channel for channel, said in self._announced.items() if said.leader == channel.node]
        claimant = max(claimants, key=lambda channel: self._announced[channel].term, default=None)
        if claimant is None or self._is_outdated(claimant):
            return
        node = claimant.node
        self.leader, self._hinted = node, True
        self._events(Event(self._sender.now(), "leader", node, "claimed by itself"))
        self._leader_moved(f"{node} says that it leads")
