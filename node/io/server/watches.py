"""The background tasks of a node, which watch its certificates, its power supply, its load, the members of its cluster, and
whether it is one of them."""

import contextlib
import itertools
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any, Final

import structlog
import trio

from consensus import wire
from consensus.core import WeighsLoad
from consensus.raft import RaftCore
from consensus.raft.membership import read_texts
from node.io.config.config import RAFT, Member, NodeConfig
from node.io.file_lookup import exists
from node.io.net.frames import FrameError, FrameStream, HandshakeError
from node.io.net.load import LoadMeter
from node.io.security.credentials import POLL_S, Credentials, ExpiryWatch, revoked_text
from node.io.server.peers import PING_S, Peers
from node.protocol import Goodbye, Hello, Status, StatusRequest
from node.replica.replica import Replica
from node.replica.status import OptionalFields
lazy from node.io.server.committee_watch import CommitteeWatch

BATTERY_S: Final = 0.1
"""Interval between checks whether the node runs on battery."""

WATCH_S: Final = 0.5
"""Interval between checks of the members."""

NOT_A_MEMBER: Final = "not_a_member"
"""The field of the status that says why this node is outside its cluster. None if it is not."""
FIRST_S: Final = 0.3
"""Time from the start to the first question. Usually, a leader is known by then."""
ASK_EVERY_S: Final = 2.0
"""Time between two questions to the same member."""
QUESTION_LIMITS_S: Final = (30.0, 4.0, 4.0, 4.0, 4.0, 4.0)
"""The time limits of successive questions to a member. A question takes four round trips, with the new connection. Only some may
wait for a slow link, because those to a member without power would pile up."""
MAX_ANSWER_BYTES: Final = 256 << 10
MAX_READS: Final = 8
"""Limits on what is read in answer to one question, because a Byzantine member could go on sending other messages."""
SILENT_US: Final = 1_000_000
"""A node asks if it has heard no leader for this long, or none since its start."""

log = structlog.get_logger()


async def watch_certificates(status: OptionalFields, node: Credentials, http: Credentials | None) -> None:
    """Update the field `certificates` of `status`: certificate -> whole days until it expires. `node`: the credentials for
    connections to peers and clients. `http`: those of the HTTP server. Runs until cancelled."""
    watch = ExpiryWatch()
    while True:
        lives = dict(node.lives)
        if http is not None:
            lives |= {f"http_{name}": life for name, life in http.lives.items()}
        status["certificates"] = watch.look(lives)
        await trio.sleep(POLL_S)


async def watch_battery(set_battery: Callable[[bool], None], flag: Path) -> None:
    """Tell the replica regularly whether this node runs on battery power. The program that monitors the power supply creates the
    file `flag` when battery operation begins, and removes it afterwards. Runs until cancelled."""
    while True:
        with contextlib.suppress(OSError):  # if the folder cannot be read, the last value stays
            set_battery(exists(flag))
        await trio.sleep(BATTERY_S)


def report_load(meter: LoadMeter, core: WeighsLoad) -> Iterator[float]:
    """Tell the core regularly how busy this node is. Yields when to continue (`node.io.net.reactor.run_timer`)."""
    while True:
        now = trio.current_time()
        core.set_load(*meter.sample(now))
        yield (round(now / PING_S) + 1) * PING_S  # the node wakes up for its pings then anyway


async def watch_members(config: NodeConfig, replica: Replica, peers: Peers, tls: Credentials, leave: Callable[[], None]) -> None:
    """Keep connections to the members that this node's log names. When a change of the members has removed this node, call
    `leave` and return. Returns at once if the protocol is not Raft."""
    known: tuple[str, ...] = ()
    core: Any = replica.core
    while config.protocol == RAFT:
        view = replica.view
        if view.members != known:
            known = view.members
            # A new node's log may still name members that were replaced since. Its configuration names the present ones.
            tls.set_members({*known, *(member.id for member in config.members)})
            peers.connect([name for name in known if name != config.node])
        elif known:
            # A new member may ask for votes before this node's log names it. The first answer is lost, because it only opens the
            # connection. So this must stay open until the member asks again: at most for twice the present election timeout. It
            # also stays open for a removed member, which thus learns of its removal.
            unused_s = 2 * max(config.timing.election_ms / 1000, view.timeout / 1e6) + WATCH_S
            # The leader may be a new member, of which this node's log does not know yet.
            peers.keep({*known, view.leader or ""}, unused_s)
        if core.is_removed:
            log.warning("removed", node=config.node, members=list(known), data=str(config.data))
            leave()
            return
        await trio.sleep(WATCH_S)


class RemovalWatch:
    """Finds out whether a Raft node is outside its cluster: not a member yet, or removed while it was down or cut off.

    A leader sends a removed member its log only for a moment. A node that has missed this would take the silence for an outage,
    and report itself ready for ever. So a node that hears no leader asks the other members. It does not shut down on their word:
    it only reports that it is not ready, until it hears a leader again."""

    def __init__(
        self, config: NodeConfig, core: RaftCore, status: OptionalFields, find: Callable[[str], Member | None],
        dial: Callable[[Member], Awaitable[FrameStream]], now_us: Callable[[], int],
    ) -> None:  # fmt: skip
        """`find` returns the address of a member, and `dial` connects to it. `now_us`: the replica's clock."""
        self._config = config
        self._core = core
        self._status = status
        self._find = find
        self._dial = dial
        self._now_us = now_us
        self._told = ""
        """What another member has said about the removal of this node, since a leader was last heard."""
        self._update()

    async def run(self) -> None:
        """Watch until cancelled."""
        ask_at, limits_s = 0.0, itertools.cycle(QUESTION_LIMITS_S)
        await trio.sleep(FIRST_S)
        async with trio.open_nursery() as nursery:
            while True:
                if self._has_leader():
                    self._told = ""
                elif not self._told and self._is_in_own_log() and trio.current_time() >= ask_at:
                    ask_at, limit_s = trio.current_time() + ASK_EVERY_S, next(limits_s)
                    names = [*self._core.state.log.membership.names, *(member.id for member in self._config.members)]
                    for name in dict.fromkeys(names):
                        if name != self._config.node and (member := self._find(name)) is not None:
                            nursery.start_soon(self._ask, member, limit_s)
                self._update()
                await trio.sleep(WATCH_S)

    def _has_leader(self) -> bool:
        view = self._core.observe()
        return view.role == "leader" or any(self._now_us() - at < SILENT_US for at in view.heard.values())

    def _is_in_own_log(self) -> bool:
        return self._config.node in self._core.state.log.membership.names

    def _update(self) -> None:
        unnamed = "" if self._is_in_own_log() else "this node is not a member: it has not joined yet, or it was removed"
        self._status[NOT_A_MEMBER] = self._told or unnamed or None

    async def _ask(self, member: Member, limit_s: float) -> None:
        answer = await _status_of(member, self._dial, self._config.cluster, limit_s)
        reason = "" if answer is None else self._sign_of_removal(member.id, answer)
        if reason and not self._told and not self._has_leader():
            self._told = reason
            log.error("not_a_member", reason=reason)
            self._update()

    def _sign_of_removal(self, peer: str, answer: Status | Goodbye) -> str:
        """Return a sentence for the operator if the answer of a peer shows that this node was removed, else an empty string."""
        node = self._config.node
        if isinstance(answer, Goodbye):
            if answer.reason != revoked_text(f"node/{node}"):
                return ""
            return (
                f"{peer} refuses the revoked certificate of this node. If {node} was removed, stop it; else renew the certificate"
            )
        status = answer.status
        try:
            names = read_texts(status["members"]).names
            # A peer that lags behind may not know yet that this node has joined.
            knows = status["members_settled"] and status["commit_index"] >= self._core.state.log.membership_index
        except KeyError, TypeError, ValueError, AttributeError:
            return ""  # a peer's malformed status must not stop this node
        if not knows or node in names:
            return ""
        return f"this node was removed from the cluster: {peer} has the members {', '.join(names)}. Stop it"


class RevocationWatch:
    """Finds out whether the other members of a BFT cluster refuse this node's certificate. Its state then only grows older.

    A member that is not in touch with a quorum asks the others. A Byzantine one may refuse anybody, so this node reports that it
    is not ready only while more of them refuse it than may lie."""

    def __init__(
        self, config: NodeConfig, lie: int, status: OptionalFields, dial: Callable[[Member], Awaitable[FrameStream]],
        is_fresh: Callable[[], bool], certificate: Callable[[], object], committee: CommitteeWatch | None = None,
    ) -> None:  # fmt: skip
        """`lie`: how many members may be Byzantine. `is_fresh`: whether a quorum has confirmed this node's state a moment ago.
        `certificate` returns a value that changes when the node's certificate is renewed. With `committee`, its members and its
        tolerance count, and not those of the configuration."""
        self._committee = committee
        self._config = config
        self._lie = lie
        self._status = status
        self._dial = dial
        self._is_fresh = is_fresh
        self._certificate = certificate
        self._refusing: set[str] = set()
        """The members whose latest answer was that the certificate is revoked."""

    async def run(self) -> None:
        """Watch until cancelled."""
        ask_at, judged = trio.current_time() + ASK_EVERY_S, self._certificate()
        limits_s = itertools.cycle(QUESTION_LIMITS_S)
        async with trio.open_nursery() as nursery:
            while True:
                if self._is_fresh() or self._certificate() != judged:
                    judged = self._certificate()
                    self._refusing.clear()
                    ask_at = trio.current_time() + ASK_EVERY_S
                elif trio.current_time() >= ask_at:
                    ask_at, limit_s = trio.current_time() + ASK_EVERY_S, next(limits_s)
                    for member in self._config.members if self._committee is None else self._committee.members():
                        if member.id != self._config.node:
                            nursery.start_soon(self._ask, member, limit_s)
                self._update()
                await trio.sleep(WATCH_S)

    async def _ask(self, member: Member, limit_s: float) -> None:
        answer = await _status_of(member, self._dial, self._config.cluster, limit_s)
        if isinstance(answer, Goodbye) and answer.reason == revoked_text(f"node/{self._config.node}"):
            self._refusing.add(member.id)
        elif answer is not None:
            self._refusing.discard(member.id)

    def _update(self) -> None:
        reason, lie = None, self._lie
        if self._committee is not None:
            reason, lie = self._committee.why_outside(), self._committee.roster.lie
            self._refusing.intersection_update(self._committee.roster.names)
        if reason is None and len(self._refusing) > lie:
            reason = f"{', '.join(sorted(self._refusing))} refuse the revoked certificate of this node; renew it"
            if not self._status.get(NOT_A_MEMBER):
                log.error("not_a_member", reason=reason)
        self._status[NOT_A_MEMBER] = reason


async def _status_of(
    member: Member, dial: Callable[[Member], Awaitable[FrameStream]], cluster: str, limit_s: float
) -> Status | Goodbye | None:
    """Ask a member for its status, as a client would. Returns its answer, or None if there is none."""
    with trio.move_on_after(limit_s), contextlib.suppress(HandshakeError, FrameError, trio.BrokenResourceError):
        async with contextlib.aclosing(await dial(member)) as frames:
            # Every member speaks the oldest version of the wire format, so there is nothing to negotiate.
            await frames.send([wire.encode(Hello(wire.OLDEST, cluster, "client"))])
            frames.max_frame = MAX_ANSWER_BYTES
            for read in range(MAX_READS):
                messages = await frames.receive()
                if not messages:
                    return None
                for message in messages:
                    if isinstance(message, Status | Goodbye):
                        return message
                if read == 0:
                    # Until a BFT member has answered the Hello, it takes this node for a peer, and refuses requests.
                    await frames.send([wire.encode(StatusRequest(1))])
    return None
