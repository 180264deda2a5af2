"""The types shared by all parts of a client: errors, results, settings, and the budget and the waits of retries."""

import random
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from consensus.bft.roster import Roster, Verify
from consensus.hashing import SHA256
from node.io.security import keys
from node.io.security.keys import SigningKey
from node.plain import make_fields_plain
from node.protocol import Code, Consistency
from node.ranking.commands import Status


class ClientError(Exception):
    """Base class of the errors that a client raises."""


class NotDone(ClientError):
    """The command was not applied, and never will be."""


class BadCommand(NotDone):
    """The command is malformed. Retrying does not help."""


class NoDiskSpace(NotDone):
    """The command was not applied before its deadline, because too few nodes have disk space. Writes work again as soon as
    enough nodes have space."""


class Overloaded(NotDone):
    """Too many commands are waiting in this client already (`Settings.queue`). For a write over HTTP: too many other callers are
    writing through the same node."""


class OutcomeUnknown(ClientError):
    """The command may have been applied, or may still be applied later."""


class SessionLost(OutcomeUnknown):
    """The command's session has ended, so nobody remembers the outcome of the command any more."""


class Declined(ClientError):
    """The ranking model or the key-value store has turned a command down, and changed nothing. `status` says why, for example
    FULL, CONFLICT or EXISTS. The log entry `index` holds the command, and `result` is the machine's answer."""

    def __init__(self, status: Status, text: str, result: Result) -> None:
        super().__init__(status, text, result)
        self.status = status
        self.result = result
        self.index = result.index

    def __str__(self) -> str:
        return str(self.args[1])


class CommandFailed(ClientError):
    """A command of a `StateMachine` has raised an exception, and so has changed nothing. `method`: its name. `kind`: the name of
    the exception's class, such as "ValueError". `text`: the exception's message."""

    def __init__(self, method: str, kind: str, text: str) -> None:
        super().__init__(method, kind, text)
        self.method = method
        self.kind = kind
        self.text = text

    def __str__(self) -> str:
        return f"{self.method} failed with {self.kind}{': ' if self.text else ''}{self.text} (nothing was changed)"


class QueryFailed(ClientError):
    """No acceptable answer arrived in time. `reasons` maps each node to its latest error."""

    def __init__(self, text: str, reasons: dict[str, str]) -> None:
        self.reasons = reasons
        listed = "; ".join(f"{node}: {reason}" for node, reason in reasons.items())
        super().__init__(f"{text} ({listed})" if listed else text)


class BadQuery(QueryFailed):
    """The query is malformed or names something unknown. Retrying does not help."""


class NodeUnavailable(ClientError):
    """The requested node is not connected or did not answer."""


class ProtocolViolation(Exception):
    """A node sent an invalid message. Its connection is closed."""


@dataclass(slots=True)
class Result:
    """The result of a command that was committed and applied.

    `index`: the log entry that contains the command. `place`: its place within that entry. `chain`: a hash of the log up to this
    entry. `result`: the answer of the state machine. `attempts`: how often the command was sent.

    `succeeded`: False if the command has changed nothing, because a compare-and-set has found another value, or because a method
    of a `StateMachine` has raised an exception. The result itself is then false, too."""

    index: int
    place: int
    chain: bytes
    result: bytes
    attempts: int
    succeeded: bool = True

    def __bool__(self) -> bool:
        return self.succeeded


@dataclass(slots=True)
class QueryResult:
    """The answer to a query, computed from the state after log entry `index`.

    `chain`: a hash of the log up to `index`. `age_us`: the age of the state, which is the time in microseconds since `node` last
    asked successfully how far the log is committed (None: it never has). `tier`: `fresh` or `stale`, according to the age.
    `result`: the answer of the state machine. `consistency`: the one that the answering node was asked for. After a fallback, it
    may be weaker than requested. `hedged`: whether the answer came from a node other than the first one asked."""

    index: int
    chain: bytes
    age_us: int | None
    tier: str
    result: bytes
    node: str
    hedged: bool
    consistency: Consistency


@dataclass(slots=True)
class Event:
    """Something that happened in a client, for metrics and timelines. `at`: time in seconds, by trio's clock.

    Kinds: `connected`, `disconnected`, `dial_failed` (no connection could be opened), `leader` (the client now sends commands to
    `node`; None: it knows no leader), `session` (a session was opened), `session_lost`, `resend` (`count` commands were sent
    again), `hedge` (a query was sent to another node because the answer is late), `fallback` (a weaker consistency is accepted
    from now on), `route` (commands now reach the leader through `node`, which may be the leader itself),
    `committee` (a BFT cluster has other members), `committee_unsaved` (they cannot be written to `Signing.committees`)."""

    at: float
    kind: str
    node: str | None
    detail: str
    count: int = 1


type EventHook = Callable[[Event], None]


@dataclass(frozen=True, slots=True)
class Settings:
    """Timeouts and limits of a client. Names ending in `_ms` are milliseconds.

    `silence_ms`, `answer_ms` and the two waits before resending are those for a quick cluster. They grow with the
    times that the client measures, and are back within seconds when the cluster is quick again."""

    ping_ms: int = 100
    """Interval between heartbeats to each node."""
    silence_ms: int = 300
    """A connection on which nothing arrives for this long is closed. A node that loses power does not close its connections."""
    dial_ms: int = 1000
    """If opening a connection takes longer, TCP and TLS together, the client begins another attempt."""
    reconnect_min_ms: int = 20
    reconnect_max_ms: int = 1000
    """The wait before connecting again is drawn from [0, ceiling). The ceiling starts at the minimum and doubles up to the
    maximum."""
    window: int = 4096
    """Maximum number of commands that were sent and have no outcome yet."""
    queue: int = 65_536
    """Maximum number of commands that may wait to be sent. If there are more, `Overloaded` is raised."""
    resend_min_ms: int = 10
    resend_max_ms: int = 500
    """The wait before a refused command is sent again. It is drawn like the wait before a reconnection, with these two bounds."""
    answer_ms: int = 1000
    """A command without an answer is sent again after this time plus four round trips, then after twice as long, and so on."""
    retry_ratio: float = 0.2
    retry_floor_per_s: float = 10.0
    """Retries are limited to this share of all commands, plus this many per second."""
    hedge_ratio: float = 0.1
    hedge_floor_per_s: float = 10.0
    """Hedged queries, which are sent because an answer is late, are limited to this share of all queries, plus this many per
    second."""
    outbox_bytes: int = 32 << 20
    """Maximum number of bytes that may wait to be sent to one node."""
    bundle: int = 4096
    """In a BFT cluster: maximum number of commands under one signature."""

    def __post_init__(self) -> None:
        make_fields_plain(self)


@dataclass(frozen=True, slots=True)
class Signing:
    """Settings for a BFT cluster: the client signs its requests, and accepts a reply only if `lie + 1` nodes send the same
    one."""

    lie: int
    """Number of Byzantine nodes to tolerate."""
    key: SigningKey = field(default_factory=SigningKey)
    """Signs the requests. Sessions belong to the key, so two clients must not use it at the same time."""
    clock: Callable[[], int] = time.time_ns
    """Returns the time in nanoseconds. The time must be later than in every earlier process that used the key, because it
    distinguishes a request for a new session from a retry."""
    hash: str = SHA256
    """The hash function for bundles of commands. "blake3" is faster, and needs nodes with that `storage.hash`."""
    committees: Path | None = None
    """The folder in which the client keeps the newest committee (`node.io.config.committees`). Without one, it still follows
    changes of the members, but trusts those of its configuration again after a restart."""
    roster: Roster | None = None
    """The newest committee that the caller knows. It decides over `lie` and the members, unless the folder has a later one."""
    verify: Verify | None = keys.verify
    """Checks the signatures of members. None: the client does not follow changes of the members."""


@dataclass(slots=True)
class Budget:
    """A token bucket that limits extra requests, such as retries and hedged queries. Each normal request adds `ratio` tokens,
    each second adds `floor_per_s`, and each extra request costs one. The bucket has at most `cap` tokens.

    Without a limit, clients send more requests just when the cluster is overloaded. This can prolong an outage after its cause
    is gone (Bronson et al., HotOS 2021; Huang et al., OSDI 2022)."""

    ratio: float
    floor_per_s: float
    cap: float
    tokens: float = field(default=0.0)
    _at: float = field(default=0.0)
    """The time up to which the tokens of `floor_per_s` have been added."""

    def start(self, now: float) -> None:
        """Fill the bucket, and start to count time."""
        self.tokens = self.cap
        self._at = now

    def earn(self, requests: int) -> None:
        """Add the tokens for `requests` first attempts."""
        self.tokens = min(self.cap, self.tokens + self.ratio * requests)

    def take(self, wanted: int, now: float) -> int:
        """Returns how many of `wanted` extra requests may be made now, and pays for them."""
        self.tokens = min(self.cap, self.tokens + self.floor_per_s * max(0.0, now - self._at))
        self._at = now
        granted = min(wanted, int(self.tokens))
        self.tokens -= granted
        return granted


def backoff(rng: random.Random, min_ms: int, max_ms: int, attempts: int) -> float:
    """Returns a random wait in seconds. Its upper limit starts at `min_ms`, and doubles with each attempt up to `max_ms`."""
    return rng.uniform(0, min(max_ms, min_ms << min(attempts, 16)) / 1000)


def code_name(code: int) -> str:
    """Returns the name of a refusal code (`node.protocol.Code`), or the number if it is unknown."""
    try:
        return Code(code).name
    except ValueError:
        return f"code {code}"
