"""The write path of a client of a BFT cluster: signs commands in bundles (one signature for many), and waits until enough nodes
give equal replies.

At most `lie` nodes are Byzantine. If `lie + 1` nodes report the same result or refusal of a command, at least one of them is
honest, and the command is settled. Reports from fewer nodes can only make the client try another node.

While a session exists, any node that has seen a bundle can submit it to the log again. So a command that was sent may still be
applied much later. If the client gives up on it, the error is OutcomeUnknown, not NotDone. The command never gets a second
sequence number.

The client's time-out follows the time that bundles take. A Byzantine node could stretch that time by holding back the bundles
that it gets. So a bundle is timed only from when `lie + 1` nodes have it, of which one is honest. While outcomes are slow, the
client now and then sends a new command to that many nodes at once, in order to time it. The bundles in between can
keep the time-out at what the timed one has needed, but cannot raise it further.
"""

import random
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Any, Final

from consensus.bft.tuning.pauses import FULL_BYTES
from node.io.client.bft_pacing import BundlePacing
from node.io.client.commands import COPY_BYTES, NEVER, TICK_S, Commands, PendingCommand, doubled
from node.io.client.link import Channel, Links, Sender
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
    Signing,
    code_name,
)
from node.protocol import (
    NOT_ALL_UPGRADED,
    NOT_PERMITTED,
    Code,
    Introduce,
    Leader,
    Outcome,
    Refused,
    SessionOpened,
    SignedOpen,
    SignedSubmit,
)
from node.state.signed_requests import BUNDLE_BYTES, SUFFIXES, open_statement, submit_statement

_BUNDLE_COMMANDS: Final = 4096

_FULL_COMMANDS: Final = 128
"""This many new commands do not wait for the end of a pause (`bft_pacing`), however short they are."""

_NONCE_TIMEOUTS: Final = 10
"""A request for a session gets a new nonce when it has been unconfirmed for this many time-outs."""
_NONCE_STEP: Final = 1 << 40
"""Added to the number (nonce) of a request if it is too low. These numbers are times in microseconds, so this is about 13
days."""

_SWITCH_AT_ONCE: Final = (Code.STOPPING, Code.QUARANTINED)
"""After one such refusal by the preferred node, to which new commands go, the client prefers another node."""
_CHECK_INTERVAL_S: Final = 0.02
"""How often to look for bundles without an answer, and for a preferred node that is silent."""
_MAX_REFUSALS: Final = 3
"""After this many other refusals by the preferred node, the client prefers another node. It does so at most once per time-out,
because each switch sends all unsettled commands again."""
_TIMING_INTERVAL_S: Final = 2.0
"""The shortest time between two commands that go to several nodes only in order to be timed."""
_UNTIMED_BUNDLES: Final = 7
"""So many bundles go to one node only between two such commands, because each node that gets a copy sends it to all others."""
_MAX_DOUBLINGS: Final = 3
"""How often the time-out doubles while switching to other nodes does not help."""


class Bundle:
    """Commands with one signature, where they were sent, and what nodes have reported about all of them together.

    Usually every node reports the same outcome for the whole bundle. Comparing these messages is much cheaper than keeping the
    reports of each command. As soon as anything else happens, the bundle is *itemised*: the reports move to the commands
    (`PendingCommand.reports`), and are counted there from then on."""

    __slots__ = (
        "_itemised", "_outcome", "_reporters", "attempts", "carriers", "commands", "full", "holders", "message", "retry_at",
        "sent_at", "sent_to", "shared_at", "unsettled", "was_cut_off",
    )  # fmt: skip

    def __init__(self, message: SignedSubmit, commands: list[PendingCommand]) -> None:
        self.message = message
        self.commands = commands
        """In the order of `message.seqs`, including those that are settled by now."""
        self.unsettled = len(message.seqs)
        """How many of its commands have no outcome yet."""
        self.attempts = 0
        """How many copies were sent."""
        self.full = False
        """Whether a node has refused it because the replicated state had no room for the results (`Code.FULL`)."""
        self.sent_at = 0.0
        self.sent_to: dict[str, Channel] = {}
        """Nodes that it was sent to, with the connection used. If all nodes have had it and it must be sent again, this record is
        cleared first."""
        self.holders: list[str] = []
        """For each copy that was sent and not refused, the node that got it."""
        self.carriers: set[str] = set()
        """The nodes that got it over a connection that is still open, and have not refused it."""
        self.shared_at = 0.0
        """When it last came to have so many carriers that one of them is honest."""
        self.was_cut_off = False
        """Whether a connection was lost since it was signed, and with it perhaps a report on it."""
        self.retry_at: float | None = None
        """When to send it again, for example after a refusal. If None, it is sent again when no answer has come in time."""
        self._outcome: Outcome | None = None
        self._reporters: set[str] = set()
        """The nodes that have reported `_outcome`."""
        # Commands that are signed again bring their reports with them.
        self._itemised = any(pending.reports is not None for pending in commands)

    def count_whole(self, node: str, outcome: Outcome) -> int:
        """Record a node's report on the whole bundle, and return how many nodes have reported the same. Returns 0 and records
        nothing if the report must be counted for each command instead."""
        if self._itemised or outcome.seqs != self.message.seqs:
            return 0
        if self._outcome is None:
            self._outcome = outcome
        elif outcome != self._outcome:
            return 0
        self._reporters.add(node)
        return len(self._reporters)

    def start_over(self) -> None:
        """Forget where the bundle was sent and what was reported, because the committee has changed."""
        self.itemise()
        for pending in self.commands:
            pending.reports = None
        self.sent_to.clear()
        self.carriers.clear()
        self.attempts = 0
        self.was_cut_off = True

    def itemise(self) -> None:
        """Move the reports on the whole bundle to its unsettled commands. Call this before `PendingCommand.reports` is used."""
        self._itemised = True
        outcome, self._outcome = self._outcome, None
        if outcome is None:
            return
        for position, pending in enumerate(self.commands):
            if not pending.done:
                pending.reports = dict.fromkeys(sorted(self._reporters), _report(outcome, position))


def _report(outcome: Outcome, position: int) -> tuple[int, int, bytes, bytes]:
    """Returns what an outcome says about one of its commands. Nodes must agree on all of it."""
    return outcome.index, outcome.places[position], outcome.results[position], outcome.chain


class Bundles:
    """The bundles with unsettled commands of the current session, in the order in which they were signed."""

    def __init__(self, signing: Signing, cluster: str) -> None:
        self.signatures = 0
        """Bundles signed so far."""
        self._key = signing.key
        self._hash = signing.hash
        self._cluster = cluster
        self._bundles: dict[Bundle, None] = {}
        self._bundle_of: dict[int, Bundle] = {}
        """Sequence number -> the bundle that contains the command."""

    def __iter__(self) -> Iterator[Bundle]:
        """Iterates over a copy, so that bundles can be added and removed during the iteration."""
        return iter(list(self._bundles))

    def __contains__(self, bundle: Bundle) -> bool:
        return bundle in self._bundles

    def find(self, seq: int) -> Bundle | None:
        """Returns the bundle that contains an unsettled command, or None if there is no such command."""
        return self._bundle_of.get(seq)

    def sign(self, session: int, low: int, part: list[PendingCommand]) -> Bundle:
        """Sign the commands `part` as one bundle, add it, and return it. The bundle tells the nodes that all commands up to
        sequence number `low` are settled."""
        seqs, commands = [pending.seq for pending in part], [pending.command for pending in part]
        key = self._key
        signature = key.sign(submit_statement(self._cluster, session, low, seqs, commands, self._hash)) + SUFFIXES[self._hash]
        bundle = Bundle(SignedSubmit(session, low, seqs, commands, key.public, signature), part)
        self._bundles[bundle] = None
        self.signatures += 1
        for seq in seqs:
            self._bundle_of[seq] = bundle
        return bundle

    def itemise(self, seq: int) -> None:
        """Call `Bundle.itemise` for the bundle that contains an unsettled command."""
        self._bundle_of[seq].itemise()

    def settle(self, seq: int) -> None:
        """A command was settled. Removes its bundle if all commands in it are settled now."""
        bundle = self._bundle_of.pop(seq)
        bundle.unsettled -= 1
        if not bundle.unsettled:
            del self._bundles[bundle]

    def remove(self, bundle: Bundle) -> None:
        """Remove a bundle whose unsettled commands will be signed again."""
        bundle.itemise()
        del self._bundles[bundle]

    def clear(self) -> None:
        """Remove all bundles, because their session was lost."""
        self._bundles.clear()
        self._bundle_of.clear()


def split(batch: list[PendingCommand], most: int) -> Iterator[list[PendingCommand]]:
    """Split commands into parts, one for each bundle. A part has no more than `most` commands. It has no more than `BUNDLE_BYTES`
    bytes, unless a single command is longer."""
    most = min(most, _BUNDLE_COMMANDS)
    start = 0
    while start < len(batch):
        end = start
        size = 0
        while end < len(batch) and end - start < most:
            size += len(batch[end].command)
            if size > BUNDLE_BYTES and end > start:
                break
            end += 1
        yield batch[start:end]
        start = end


def confirmed(pending: PendingCommand, node: str, report: Any, need: int) -> bool:
    """Record what a node reports about a command. The new report replaces the node's earlier one. Returns whether `need` nodes
    have now reported the same."""
    reports = pending.reports
    if reports is None:
        pending.reports = {node: report}
        return need <= 1
    reports[node] = report
    return list(reports.values()).count(report) >= need


class SessionOpening:
    """The request for the next session. It goes to more and more nodes, until enough of them report the same session number."""

    def __init__(self, signing: Signing, cluster: str) -> None:
        self.nonce = signing.clock() // 1000
        """Identifies the request. It must be higher than in every earlier request that this key has signed."""
        self.ask_after = 0.0
        """The request must not be sent before this time."""
        self.shared_at: float | None = None
        """When the request had been sent to so many nodes that one of them is honest. None before that, and after a refusal."""
        self.attempts = 0
        """How many times a request was sent since the last session was opened."""
        self._key = signing.key
        self._need = signing.lie + 1
        self._cluster = cluster
        self._reports: dict[str, int | None] = {}
        """The nodes that were asked, with the session number that each reported (None: no report yet)."""
        self._too_low: dict[str, None] = {}
        """Nodes that have refused the request because its nonce is too low."""
        self._forbidden: dict[str, None] = {}
        """Nodes that have refused it because of the client's certificate."""
        self._renew_at = 0.0
        self._message: SignedOpen | None = None
        self._sent_over: dict[str, Channel] = {}
        """The nodes that were asked, with the connection used."""

    @property
    def in_progress(self) -> bool:
        """Whether the request was sent, and has not been confirmed yet."""
        return bool(self._reports)

    @property
    def confirmations(self) -> int:
        """How many nodes have reported a session number."""
        return sum(session is not None for session in self._reports.values())

    def ask(self, channels: Collection[Channel], timeout: float, now: float) -> None:
        """Sign the request, and send it to these nodes. `timeout`: how long the first copy may take."""
        if self.in_progress and now >= self._renew_at:
            # The session may have been opened and evicted while its confirmations were lost. The log accepts the same bytes
            # only once, so nobody would answer another copy.
            self._restart(self.nonce + 1, now)
        if not self.in_progress:
            self.shared_at = None
            self._renew_at = now + _NONCE_TIMEOUTS * timeout
        if self.shared_at is None and len(channels) >= self._need:
            self.shared_at = now
        self.ask_after = now + doubled(timeout, min(self.attempts, 2))
        self.attempts += 1
        key = self._key
        signature = key.sign(open_statement(self._cluster, key.public, self.nonce))
        self._message = SignedOpen(key.public, self.nonce, signature)
        for channel in channels:
            self._send(channel)

    def also_ask(self, channel: Channel) -> None:
        """If the request is in progress, send it over this connection, too, unless that was done. The time-out stays."""
        if self.in_progress and self._sent_over.get(channel.node) is not channel:
            self._send(channel)

    def _send(self, channel: Channel) -> None:
        self._reports.setdefault(channel.node, None)
        self._sent_over[channel.node] = channel
        channel.put(self._message)

    def on_opened(self, node: str, message: SessionOpened) -> bool:
        """A node reports that the session is open. Returns whether enough nodes have now reported the same session number."""
        if message.request != self.nonce or not self._reports:
            return False
        self._reports[node] = message.session
        if sum(session == message.session for session in self._reports.values()) < self._need:
            return False
        self._reports.clear()
        self._sent_over.clear()
        self.attempts = 0
        return True

    def on_refused(self, node: str, message: Refused, wait: float, now: float) -> bool:
        """A node refuses to open a session, and the request should be repeated after `wait`. Returns False if the refusal belongs
        to an earlier request.

        If enough nodes report that the nonce is too low, this request is given up (`in_progress` is False then), and the next one
        has a higher nonce."""
        if message.request != self.nonce or not self._reports:
            return False
        if message.code == Code.FORGOTTEN:
            self._too_low[node] = None
            if len(self._too_low) >= self._need:
                # The key was used before by a process whose clock was ahead of this one's.
                self._restart(self.nonce + _NONCE_STEP, now)
            return True
        self.shared_at = None
        self.ask_after = min(self.ask_after, now + wait)
        return True

    def on_forbidden(self, node: str) -> bool:
        """A node says that this client may not write. Returns whether enough nodes have said so; the request then ends."""
        self._forbidden[node] = None
        if len(self._forbidden) < self._need:
            return False
        self.attempts = 0
        self._restart(self.nonce + 1, 0.0)
        return True

    def change_committee(self, need: int) -> None:
        """Ask the new committee, of which `need` members must agree. The nonce stays, because the session may be open already."""
        self._need = need
        self._restart(self.nonce, 0.0)

    def on_lost(self) -> None:
        """The session was lost. The next request asks for a new one."""
        self._restart(self.nonce + 1, 0.0)

    def _restart(self, nonce: int, ask_after: float) -> None:
        self.nonce = nonce
        self.ask_after = ask_after
        self._reports.clear()
        self._sent_over.clear()
        self._too_low.clear()
        self._forbidden.clear()


class BftWrites(Commands):
    """All commands of one client.

    The client sends new bundles to one node, the preferred node (`leader`). Other nodes get them if that node does not answer."""

    def __init__(
        self, settings: Settings, rng: random.Random, sender: Sender, links: Links, wake: Callable[[], None], events: EventHook,
        *, signing: Signing, cluster: str,
    ) -> None:  # fmt: skip
        super().__init__(settings, rng, sender, links, wake, events)
        self._key = signing.key
        self._need = signing.lie + 1
        self.opening = SessionOpening(signing, cluster)
        self.bundles = Bundles(signing, cluster)
        self._pacing = BundlePacing()
        self._no_space: dict[str, None] = {}
        """Nodes whose latest refusal was for lack of disk space."""
        self._session_unknown: dict[str, None] = {}
        """Nodes that report that the session does not exist any more."""
        self._standing_aside: set[str] = set()
        """Nodes that say that they are slow."""
        self._refusals = 0
        """Refusals by the preferred node since it became the preferred one."""
        self._next_switch_at = 0.0
        self._preferred_since = 0.0
        self._vain_switches = 0
        """How often the client has left a node for lack of outcomes, since a bundle was last settled in time."""
        self._is_slow = False
        """Whether a bundle has taken so long that the time-out may have to grow, since a command was last sent to be timed."""
        self._next_timing_at = 0.0
        self._next_timing_bundle = 0
        """No command is sent to be timed before so many bundles were signed."""
        self._timed_s = 0.0
        """How long the latest bundle took that an honest node had."""
        self._timed_until = NEVER
        """When that time stops counting, because a command that was sent to be timed has not renewed it."""

    # ------------------------------------------------------------------------------------------------ sending

    def flush(self) -> None:
        """Sign and send new commands. Without a session, send a request for one instead."""
        if not self._unsent:
            return
        now = self._sender.now()
        if self.session is None:
            if not self.opening.in_progress and now >= self.opening.ask_after:
                self._ask_for_session(now, 1)
            return
        full = self._is_full()
        if now < self._pacing.until and not full:
            return
        preferred = self._preferred(now)
        if preferred is None:
            return
        fresh, in_flight = self._unsent, self._in_flight
        room = min(len(fresh), self._settings.window - len(in_flight))
        if room <= 0:
            return
        self._pacing.sent(alone=not in_flight, full=full, last_begun=self._last_begun, now=now)
        batch: list[PendingCommand] = []
        for _ in range(room):
            pending = fresh.popleft()
            pending.seq = self._next_seq
            pending.session = self.session
            in_flight[pending.seq] = pending
            self._next_seq += 1
            batch.append(pending)
        self.budget.earn(room)
        if self._is_slow and now >= self._next_timing_at and self.bundles.signatures >= self._next_timing_bundle:
            self._send_timed(self._sign([batch.pop(0)]), preferred, now)
        for part in split(batch, self._settings.bundle):
            self._send(self._sign(part), preferred, now)

    def _send_timed(self, timed: Bundle, preferred: Channel, now: float) -> None:
        """Send a new bundle to so many nodes that one of them is honest."""
        self._is_slow = False
        self._next_timing_at = now + _TIMING_INTERVAL_S
        self._next_timing_bundle = self.bundles.signatures + _UNTIMED_BUNDLES
        # Or a node could keep an old time in force by refusing these bundles.
        self._timed_until = min(self._timed_until, now + self._timeout_s(now))
        self._send(timed, preferred, now)
        self._send_again(timed, self._next_channels(timed.sent_to, now)[: self._need - 1], "to time the cluster", now)

    def _is_full(self) -> bool:
        """Whether so many new commands wait that waiting for more would save little, or nothing."""
        if len(self._unsent) >= min(_FULL_COMMANDS, self._settings.bundle, self._settings.window - len(self._in_flight)):
            return True
        return sum([len(pending.command) for pending in self._unsent]) >= FULL_BYTES

    def _sign(self, part: list[PendingCommand]) -> Bundle:
        assert self.session is not None
        return self.bundles.sign(self.session, next(iter(self._in_flight)) - 1, part)

    def _sign_again(self, bundle: Bundle) -> Bundle:
        """Replace a bundle by a new one with its unsettled commands, and return the new one.

        Used when the replicated state had no room for the results. The log accepts the same bytes only once, so the commands need
        a new signature. The new bundle also states which outcomes have arrived. The nodes then forget those, which frees room."""
        replacement = self._sign(self._take_apart(bundle))
        replacement.full, replacement.attempts = True, bundle.attempts
        return replacement

    def _take_apart(self, bundle: Bundle) -> list[PendingCommand]:
        """Remove a bundle, and return its unsettled commands."""
        self.bundles.remove(bundle)
        return [self._in_flight[seq] for seq in bundle.message.seqs if seq in self._in_flight]

    def _send(self, bundle: Bundle, channel: Channel, now: float) -> bool:
        """Send a bundle to a node. Returns False if too much is waiting to be sent to it; the bundle is then sent later."""
        sent = channel.put(bundle.message)
        for pending in bundle.commands:
            if pending.done:
                continue
            if sent:
                pending.attempts += 1
                pending.sent_at = now
            else:
                pending.last_problem = f"too much is waiting to be sent to {channel.node}"
        bundle.sent_to[channel.node] = channel
        bundle.sent_at = now
        if sent:
            bundle.attempts += 1
            bundle.holders.append(channel.node)
            bundle.retry_at = None
            if len(bundle.carriers) < self._need:
                bundle.shared_at = now
            bundle.carriers.add(channel.node)
        else:
            self._send_later(bundle, now)
        return sent

    def _send_later(self, bundle: Bundle, now: float) -> None:
        bundle.retry_at = now + self._resend_wait(len(bundle.sent_to) + bundle.attempts)

    def _send_again(self, bundle: Bundle, channels: Iterable[Channel], why: str, now: float) -> None:
        for channel in channels:
            if self._send(bundle, channel, now):
                self._events(Event(now, "resend", channel.node, why, bundle.unsettled))

    def _next_channels(self, sent_to: dict[str, Channel], now: float) -> list[Channel]:
        """Returns the connections over which a message can be sent next, those to responsive nodes first. `sent_to`: the
        connections already used for it; they are left out. If all were used, clears `sent_to` and returns all connections."""
        channels = self._links.channels()
        left = [channel for channel in channels if sent_to.get(channel.node) is not channel]
        if not left:
            sent_to.clear()
            left = channels
        start = self._rng.randrange(len(left)) if left else 0
        left = left[start:] + left[:start]
        return sorted(left, key=lambda channel: channel.link.suspect(now))

    # ---------------------------------------------------------------------------------------- the preferred node

    def _preferred(self, now: float) -> Channel | None:
        """Returns the connection to the preferred node. If that node is not connected, another one becomes the preferred node.
        Returns None if no node is connected. The preferred node only changes for a reason, so that commands are usually applied
        in order."""
        for channel in self._links.channels():
            if channel.node == self.leader:
                return channel
        return self._switch(now, "")

    def _switch(self, now: float, why: str) -> Channel | None:
        """Make another node the preferred one, and send it what it has not been sent yet: the bundles, or the request for a
        session. Returns the connection to it, or None if no other node is connected. `why`: the reason, for events."""
        old = self.leader
        others = [channel for channel in self._links.channels() if channel.node != old]
        if not others:
            return None
        responsive = [channel for channel in others if not channel.link.suspect(now)]
        healthy = [channel for channel in others if self._is_healthy(channel, now)]
        channel = self._rng.choice(healthy or responsive or others)
        self.leader = channel.node
        self._refusals = 0
        self._preferred_since = now
        self._events(Event(now, "leader", channel.node, why or "chosen at random"))
        if old is not None:
            self.budget.take(1, now)
            self.opening.also_ask(channel)
            for bundle in self.bundles:
                if bundle.sent_to.get(channel.node) is not channel:  # it may have been sent on an earlier connection
                    self._send_again(bundle, [channel], why, now)
        self._wake()
        return channel

    # -------------------------------------------------------------------------------------- messages from nodes

    def on_leader(self, channel: Channel, message: Leader) -> None:
        """Every node accepts requests, but one that names no leader asks clients to prefer another. It cannot say which, or a
        Byzantine node could attract all clients."""
        if message.leader is None:
            self._standing_aside.add(channel.node)
        else:
            self._standing_aside.discard(channel.node)
        now = self._sender.now()
        if self.leader in self._standing_aside and any(self._is_healthy(other, now) for other in self._links.channels()):
            self._switch(now, f"{self.leader} is slow")

    def _is_healthy(self, channel: Channel, now: float) -> bool:
        return channel.node not in self._standing_aside and not channel.link.suspect(now)

    def on_up(self, channel: Channel) -> None:
        """A connection was opened. Send this client's public key. The node then reports the outcomes of all requests that are
        signed with it."""
        channel.put(Introduce(self._key.public))
        if self.leader is None:
            self._preferred(self._sender.now())
        if len(self._links.channels()) < 2 * self._need and self.budget.take(1, self._sender.now()):
            # Nodes report an outcome once, to those who are connected then. So this client may lack reports of honest nodes.
            self.opening.also_ask(channel)
            # Of a backlog that was signed since the outage, only the oldest bundles can have been applied already.
            size = 0
            for bundle in self.bundles:
                size += sum([len(command) for command in bundle.message.commands])
                if (bundle.was_cut_off or size <= COPY_BYTES) and bundle.sent_to.get(channel.node) is not channel:
                    self._send_again(bundle, [channel], "connected again", self._sender.now())
        self._wake()

    def on_down(self, channel: Channel, reason: str) -> None:
        """A connection was lost. If it was the one to the preferred node, prefer another node."""
        self.opening.shared_at = None
        for bundle in self.bundles:
            bundle.was_cut_off = True
            bundle.carriers.discard(channel.node)
            if bundle.sent_to.get(channel.node) is channel:
                for seq in bundle.message.seqs:
                    pending = self._in_flight.get(seq)
                    if pending is not None:
                        pending.last_problem = f"{channel.node}: {reason}"
        if channel.node == self.leader:
            self._switch(self._sender.now(), f"the connection to {channel.node} was lost")

    def change_committee(self, need: int) -> None:
        """The links now lead to another committee, of which `need` members must agree. What the old one has reported does not
        count any more, and what it had not ordered yet is lost."""
        now = self._sender.now()
        self._need = need
        self.opening.change_committee(need)
        self._session_unknown.clear()
        self._no_space.clear()
        self._vain_switches = 0
        self.budget.start(now)
        for bundle in self.bundles:
            bundle.start_over()
            self._send_later(bundle, now)
            # If the bundle was applied, each node that gets it reports the outcome. So many nodes include `need` honest ones.
            self._send_again(bundle, self._next_channels(bundle.sent_to, now)[: 2 * need - 1], "the committee has changed", now)
        self._wake()

    def on_opened(self, channel: Channel, message: SessionOpened) -> None:
        """A node reports that the session is open. The session is used once enough nodes report the same number."""
        if self.session is not None or not self.opening.on_opened(channel.node, message):
            return
        self.session = message.session
        self._next_seq = 1
        self._session_unknown.clear()
        if self.opening.shared_at is not None:
            self._answer_timeout.note(self._sender.now() - self.opening.shared_at, self._sender.now())
        detail = f"session {message.session} at {message.index}"
        self._events(Event(self._sender.now(), "session", channel.node, detail))
        self._wake()

    def on_outcome(self, channel: Channel, message: Outcome) -> None:
        """A node reports results. A command is settled once enough nodes report the same result. Raises ProtocolViolation if
        the lists in the message differ in length."""
        if message.session != self.session:
            return
        seqs, places, results = message.seqs, message.places, message.results
        if not len(seqs) == len(places) == len(results):
            raise ProtocolViolation(f"an Outcome with {len(seqs)} numbers, {len(places)} places and {len(results)} results")
        node, need = channel.node, self._need
        bundle = self.bundles.find(seqs[0]) if seqs else None
        agreeing = 0 if bundle is None else bundle.count_whole(node, message)
        if bundle is not None and agreeing >= need:
            now = self._sender.now()
            self._pacing.settled(now - bundle.sent_at, bool(self._unsent), now)
            self._time(bundle, now)
            self._settle_whole(message)
        elif not agreeing and not self._in_flight.keys().isdisjoint(seqs):  # the slower nodes report on settled commands
            self._count_each(node, message)
        if self._unsent:
            self._wake()

    def _time(self, bundle: Bundle, now: float) -> None:
        """Note how long a bundle has taken, now that it has an outcome."""
        took = now - bundle.shared_at
        if len(bundle.carriers) >= self._need:
            self._timed_s, self._timed_until = took, NEVER
        elif now > self._timed_until:
            self._timed_s = 0.0
        if took > self._answer_timeout.quick_s:
            self._is_slow = True
        self._answer_timeout.note(min(took, self._timed_s), now)
        if self._vain_switches and took <= self._timeout_s(now):
            self._vain_switches = 0

    def _settle_whole(self, outcome: Outcome) -> None:
        """Settle the commands of a bundle, because enough nodes have reported this outcome."""
        for position, seq in enumerate(outcome.seqs):
            pending = self._in_flight.get(seq)
            if pending is not None:  # the callback of an earlier command may have closed the client
                self._settle(pending, outcome, position)

    def _count_each(self, node: str, outcome: Outcome) -> None:
        """Record a node's report for each command in it, and settle those on which enough nodes agree now."""
        for position, seq in enumerate(outcome.seqs):
            pending = self._in_flight.get(seq)
            if pending is None:
                continue  # already settled
            self.bundles.itemise(seq)
            if confirmed(pending, node, _report(outcome, position), self._need):
                bundle = self.bundles.find(seq)
                if bundle is not None and bundle.unsettled == 1:
                    self._time(bundle, self._sender.now())
                self._settle(pending, outcome, position)

    def _settle(self, pending: PendingCommand, outcome: Outcome, position: int) -> None:
        del self._in_flight[pending.seq]
        self.bundles.settle(pending.seq)
        pending.index = outcome.index
        pending.place = outcome.places[position]
        pending.chain = outcome.chain
        pending.result = outcome.results[position]
        pending.reports = None
        pending.settle()

    def on_refused(self, channel: Channel, message: Refused) -> None:
        """A node refuses commands or a request for a session. It does so when they arrive, or when their log entry is
        applied."""
        now = self._sender.now()
        if message.code == Code.NO_SPACE:
            self._no_space[channel.node] = None
        else:
            self._no_space.pop(channel.node, None)
        if not message.seqs:
            self._opening_refused(channel, message, now)
            return
        if message.session != self.session:
            return
        code, node = message.code, channel.node
        problem = f"{node}: {code_name(code)}: {message.reason}"
        bundles: dict[Bundle, None] = {}
        for seq in message.seqs:
            bundle = self.bundles.find(seq)
            if bundle is not None:
                bundles[bundle] = None
                self._in_flight[seq].last_problem = problem
        if not bundles:
            return
        for bundle in bundles:
            bundle.carriers.discard(node)
            if node in bundle.holders and message.seqs == bundle.message.seqs:
                bundle.holders.remove(node)
        if code == Code.UNKNOWN_SESSION:
            self._session_unknown[node] = None
            if len(self._session_unknown) >= self._need:
                self._end_session(message.reason, node, now)
                return
        if code in (Code.BAD_COMMAND, Code.FORGOTTEN):
            for bundle in bundles:
                self._rejected(bundle, message, node, now)
        if node == self.leader:
            self._refusals += 1
            if code in _SWITCH_AT_ONCE or (self._refusals >= _MAX_REFUSALS and now >= self._next_switch_at):
                # The node may only be overloaded. But it may also be Byzantine, and refuse forever.
                self._next_switch_at = now + self._timeout_s(now)
                self._switch(now, problem)
        for bundle in bundles:
            bundle.full = bundle.full or code == Code.FULL
            if bundle in self.bundles and bundle.retry_at is None:
                self._send_later(bundle, now)

    def _rejected(self, bundle: Bundle, message: Refused, node: str, now: float) -> None:
        """A node rejects commands of a bundle as malformed, or because the session does not accept their sequence numbers any
        more. Once enough nodes have done so, at least one of them is honest, and the commands fail. A malformed bundle with
        several commands is halved first, because perhaps only one of them is malformed. A malformed command can never take
        effect, because all members apply the same check to the same bytes."""
        if message.code == Code.BAD_COMMAND and message.seqs != bundle.message.seqs:
            return  # a late refusal of an earlier, larger bundle; the malformed command may be in the other half
        bundle.itemise()
        refused = set(message.seqs)
        unsettled = [self._in_flight[seq] for seq in bundle.message.seqs if seq in refused and seq in self._in_flight]
        rejected = [pending for pending in unsettled if confirmed(pending, node, message.code, self._need)]
        if not rejected:
            return
        if bundle.holders and message.reason.startswith(NOT_ALL_UPGRADED):
            return  # each node decides this by its own connections, so another one may have accepted its copy
        if message.code == Code.FORGOTTEN or len(bundle.message.seqs) == 1:
            for pending in rejected:
                del self._in_flight[pending.seq]
                self.bundles.settle(pending.seq)
                if message.code == Code.BAD_COMMAND:
                    pending.fail(BadCommand(message.reason))
                else:
                    pending.fail(OutcomeUnknown(f"the session does not accept number {pending.seq}: {message.reason}"))
            return
        # One malformed command makes the whole bundle invalid. Halving the bundle repeatedly isolates that command.
        rest = self._take_apart(bundle)
        preferred = self._preferred(now)
        for half in filter(None, (rest[: len(rest) // 2], rest[len(rest) // 2 :])):
            for pending in half:
                pending.reports = None
            smaller = self._sign(half)
            if preferred is None:
                self._send_later(smaller, now)
            else:
                self._send(smaller, preferred, now)

    # --------------------------------------------------------------------------------------------- the session

    def _ask_for_session(self, now: float, nodes: int) -> None:
        """Send the request for a session. `nodes`: to how many nodes. The preferred node is always one of them."""
        preferred = self._preferred(now)
        if preferred is None:
            return
        others = [channel for channel in self._next_channels({}, now) if channel is not preferred]
        self.opening.ask([preferred, *others][:nodes], self._timeout_s(now), now)

    def _retry_opening(self, now: float) -> None:
        """Ask more nodes for a session, because the preferred one may be Byzantine, or cut off from the others."""
        is_first_retry = self.opening.attempts == 1
        self._ask_for_session(now, 1 + self._need * self.opening.attempts)
        if is_first_retry:  # or the first commands would wait for the same node again
            self._switch(now, f"{self.leader} has not opened a session")

    def _opening_refused(self, channel: Channel, message: Refused, now: float) -> None:
        if self.session is not None:
            return
        if not self.opening.on_refused(channel.node, message, self._resend_wait(self.opening.attempts), now):
            return
        if not self.opening.in_progress:
            self._wake()
        elif message.reason.startswith(NOT_PERMITTED):
            if self.opening.on_forbidden(channel.node):
                self._fail_unsent(message.reason)
        elif message.code in _SWITCH_AT_ONCE and channel.node == self.leader:
            self._switch(now, f"{channel.node}: {code_name(message.code)}: {message.reason}")

    def _end_session(self, reason: str, node: str, now: float) -> None:
        """The session does not exist any more. Commands that were sent fail with SessionLost, because nobody remembers their
        outcomes. The others are sent in the next session."""
        self._events(Event(now, "session_lost", node, reason, len(self._in_flight)))
        lost, self._in_flight = self._in_flight, {}
        self.bundles.clear()
        self.opening.on_lost()
        session, self.session = self.session, None
        again: list[PendingCommand] = []
        for pending in lost.values():
            if pending.attempts:
                pending.fail(SessionLost(f"session {session} does not exist any more ({reason})"))
            else:
                pending.seq, pending.session = 0, None
                again.append(pending)
        self._unsent.extendleft(reversed(again))
        self._wake()

    # ------------------------------------------------------------------------------------------------- time

    def _next_tick(self, now: float) -> float:
        until = self._pacing.until
        return until if now < until < now + TICK_S else now + TICK_S

    def tick(self) -> None:
        """Handle deadlines, the end of a pause, bundles without an answer, and a preferred node that is silent. Called about
        every 10 ms."""
        now = self._sender.now()
        if self._unsent and 0 < self._pacing.until <= now:
            self._wake()
        if now >= self._earliest:
            self._expire(now)
        if self.session is None and self._unsent and now >= self.opening.ask_after:
            if self.opening.in_progress:
                self._retry_opening(now)
            else:
                self._wake()
        if now < self._next_check_at:
            return
        attentive = now < self._next_check_at + _CHECK_INTERVAL_S  # else this process was busy, and answers may be unread
        self._next_check_at = now + _CHECK_INTERVAL_S
        first_timeout = self._timeout_s(now)  # also without a connection, so that an outage does not count as idleness
        preferred = self._preferred(now)
        if preferred is None:
            return
        if attentive and self.busy and preferred.link.suspect(now) and self._is_alone_silent(preferred, now):
            preferred = self._switch(now, f"{preferred.node} is silent") or preferred
        self._retry_bundles(preferred, first_timeout, now)

    def _is_alone_silent(self, preferred: Channel, now: float) -> bool:
        """Whether another node answers, and the preferred one has been silent for longer than all nodes sometimes are."""
        configured_s = self._settings.silence_ms / 1000
        # Long batches may hold up a node's answers more seldom than its link remembers. The time of the writes still shows it.
        usual_s = max(self._links.silence_s(self._need), configured_s * self._answer_timeout.stretch(now)) - configured_s
        return preferred.link.suspect(now - usual_s) and any(not other.link.suspect(now) for other in self._links.channels())

    def _timeout_s(self, now: float) -> float:
        return self._answer_timeout.seconds(self._links.round_trip_s(self._need), now)

    def _retry_bundles(self, preferred: Channel, first_timeout: float, now: float) -> None:
        """Resend bundles that were refused or have been unanswered for too long, as far as the limit on retries allows."""
        # Once more nodes were tried than may be Byzantine, the whole cluster is probably slow, and copies only add to its load.
        doublings = min(self._vain_switches // max(1, self._need - 1), _MAX_DOUBLINGS)
        for bundle in self.bundles:
            unanswered = bundle.retry_at is None
            if bundle.retry_at is not None:
                if bundle.retry_at > now:
                    continue
            elif now - bundle.sent_at <= doubled(first_timeout, max(doublings, bundle.attempts - 1)):
                continue
            why = "no answer" if unanswered else "after a refusal"
            if not self.budget.take(1, now):
                bundle.retry_at = now + self._rng.uniform(0, self._settings.resend_max_ms / 1000)
                continue
            if bundle.full:
                bundle = self._sign_again(bundle)
            self._send_again(bundle, self._next_channels(bundle.sent_to, now)[: self._need], why, now)
            had_its_time = now - self._preferred_since >= doubled(first_timeout, doublings)
            if unanswered and had_its_time:
                # The network may be at fault, or the node does not pass requests on to the other members.
                self._vain_switches += 1
                self._is_slow = True
                self._next_timing_bundle = 0
                self._switch(now, f"commands sent to {preferred.node} have no outcome")

    # ---------------------------------------------------------------------------------------------- settling

    def _give_up(self, pending: PendingCommand, why: str) -> None:
        problem = f"; latest problem: {pending.last_problem}" if pending.last_problem else ""
        refused = self._barred_nodes()
        if pending.session is not None:
            self.bundles.itemise(pending.seq)
            self.bundles.settle(pending.seq)
        if pending.attempts:
            reports = f"; {len(pending.reports)} nodes reported on it, {self._need} must agree" if pending.reports else ""
            pending.fail(OutcomeUnknown(f"{why}, {pending.attempts} copies sent{reports}{refused}{problem}"))
            return
        where = ""
        if self.leader is None:
            where = "; no node is connected"
        elif self.session is None and self.opening.in_progress:
            where = f"; {self._need} nodes must confirm that the session is open, {self.opening.confirmations} did"
        no_space = len(self._no_space) >= self._need
        pending.fail((NoDiskSpace if no_space else NotDone)(f"{why}{where}{refused}{problem}"))
