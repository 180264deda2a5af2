"""What the handler of a route works with: the request (`Call`), and the functions that pass it on to the node.

Each node has an HTTP server. The rest of the node, which answers queries and submits commands, is called the *backend* here.
"""

import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, Literal, NamedTuple, Protocol
from urllib.parse import parse_qsl

import trio

from node.io.client.types import (
    BadCommand,
    ClientError,
    Declined,
    NoDiskSpace,
    NotDone,
    OutcomeUnknown,
    Overloaded,
    Result,
    SessionLost,
)
from node.io.config.abilities import abilities_of
from node.io.http.limits import Limits
from node.io.http.parameters import read_json_object
from node.io.http.slots import Busy, RequestSlots
from node.io.http.wire import JSON, RETRY_AFTER, Head, HttpError, Response, unavailable
from node.io.monitoring.metrics import Metrics
from node.protocol import Answer, Code, Consistency, QueryRefused, Rights
from node.replica.finality import Proof
from node.requests.queries import OWN, Read

UNMEASURED: Final = ("queue", "compute_input", "compute_infer", "compute_output", "cache_hit", "cache_miss")
"""Durations in Triton's statistics that a node does not measure."""


class Backend(Protocol):
    """What the HTTP server needs from its node. The server calls all methods in its own thread and trio loop."""

    node: str
    cluster: str
    domain: str
    machine: str
    """`ranking`, `kv`, or a plugin (`node.io.config.plugins`)."""
    protocol: str
    """`raft`, `bft`, or a plugin."""
    fresh_us: int
    """Highest age of the state at which answers have the tier `fresh`, in microseconds."""

    async def query(
        self, query: bytes, consistency: Consistency, max_age_us: int, timeout_us: int, caller: str, min_index: int = 0
    ) -> Answer | QueryRefused:
        """Send a query of `caller` (`Request.caller`) to this node's replica. Returns its answer or refusal, after `timeout_us`
        microseconds at the latest. `max_age_us`: the highest acceptable age of the state, for `Consistency.BOUNDED` only.
        `min_index`: the state must contain the log entry with this index."""

    def read_now[T](self, read: Read[T]) -> tuple[Answer, list[T]] | None:
        """Answer queries with `Consistency.ANY` in this thread (`node.requests.queries.QueryScheduler.read_now`). Returns None if
        they must go through `query`: the replica is busy, or would refuse them."""

    def between_turns[T](self, look: Callable[[], T]) -> T | None:
        """Returns the result of `look`, during which the state does not change, even if queries are waiting. Returns None if the
        replica's turn does not end soon."""

    def current_machine(self) -> object:
        """Returns the replica's state machine. Outside of `between_turns`, another thread may be changing it."""

    async def submit(self, command: bytes, deadline_s: float, caller: str) -> Result:
        """Submit a command to the leader, in a client session that belongs to `caller`. It is applied at most once. Returns its
        result after it was committed and applied.

        Raises NotDone if the command was not applied and never will be; BadCommand, NoDiskSpace and Overloaded are special cases.
        Raises OutcomeUnknown (or its special case SessionLost) if the command may have been applied, or may be applied later."""

    async def status(self, *, tries_write: bool = False) -> dict[str, Any]:
        """Returns the replica's status (`Replica.status`) without waiting for other nodes. Its value `stopping` is true while the
        node shuts down. `tries_write`: also make an idle cluster try a write (`node.replica.readiness`), without waiting."""

    async def proof(self, index: int) -> Proof:
        """Returns the finality proof of log entry `index`: signed evidence that the entry is
        committed and will never change. Does not wait for other nodes. Raises NoProof if this node cannot make one."""

    def render_metrics(self) -> bytes:
        """Returns the metrics in Prometheus' text format."""


def mark_unverified(response: Response) -> None:
    """Mark a response as unverified, in a header and in its JSON object. The answers of a BFT cluster over HTTP are marked,
    because each comes from a single node, which may be Byzantine. A client that needs certainty asks several nodes, or requests a
    finality proof (`Backend.proof`)."""
    response.headers["x-unverified"] = "true"
    body = response.body
    if response.media_type == JSON and body[:1] == b"{":
        response.body = b'{"unverified":true' + (b"}\n" if body[1:2] == b"}" else b"," + body[1:])


@dataclass(slots=True)
class Request:
    """A request that has been received completely."""

    head: Head
    body: bytes
    caller: str
    """`client/NAME` from the client's certificate; empty for plain HTTP, which has no certificates."""
    waited: float
    """Seconds that the request waited in the kernel before this process read it."""
    has_disconnected: Callable[[], bool]
    """Returns whether the client has disconnected."""
    rights: Rights
    """Those of the client's certificate or, for plain HTTP, of its account."""


@dataclass(slots=True)
class InferenceStatistics:
    """Counts the inference requests of one model, as Triton's statistics extension of the Open Inference Protocol does."""

    succeeded: int = 0
    failed: int = 0
    rows: int = 0
    """Users for whom items were ranked."""
    succeeded_s: float = 0.0
    """Time of all successful requests together, in seconds."""
    failed_s: float = 0.0
    last_ms: int = 0
    """Time of the last request, in milliseconds since 1970."""

    def add(self, seconds: float, rows: int, requests: int = 1) -> None:
        """Count requests that took this time each. `rows`: number of the users of each; 0 if they failed."""
        self.last_ms = time.time_ns() // 1_000_000
        if rows:
            self.succeeded += requests
            self.succeeded_s += seconds * requests
            self.rows += rows * requests
        else:
            self.failed += requests
            self.failed_s += seconds * requests

    def to_json(self, name: str) -> dict[str, Any]:
        """Returns the statistics of model `name` as an element of `model_stats`. They count all versions together, so `version`
        is empty. Clients expect all fields of the extension, so those that a node does not measure are zero or empty."""
        return {
            "name": name,
            "version": "",
            "last_inference": self.last_ms,
            "inference_count": self.rows,
            "execution_count": self.succeeded,
            "inference_stats": {
                "success": {"count": self.succeeded, "ns": int(self.succeeded_s * 1e9)},
                "fail": {"count": self.failed, "ns": int(self.failed_s * 1e9)},
                **{phase: {"count": 0, "ns": 0} for phase in UNMEASURED},
            },
            "response_stats": {},
            "batch_stats": [],
            "memory_usage": [],
        }


@dataclass(kw_only=True)
class ServerState:
    """The state of the HTTP server that all requests share: limits and counters."""

    backend: Backend
    limits: Limits
    metrics: Metrics | None
    reads: RequestSlots = field(init=False)
    """Slots for requests that need only this node (`Limits.reads`)."""
    waits: RequestSlots = field(init=False)
    """Slots for requests that may wait for other nodes (`Limits.waits`)."""
    waiting_queries: RequestSlots = field(init=False)
    """Slots for queries of other machines than the ranking model that may wait for other nodes (`Limits.waiting_queries`)."""
    checks: RequestSlots = field(init=False)
    """Slots for requests for health, status and metrics (`Limits.checks`)."""
    is_distrusted: bool = field(init=False)
    """Whether a single node may be Byzantine, so that its own responses are marked as unverified."""
    in_progress: int = 0
    """Number of requests that are being handled or queued."""
    connections: int = 0
    """Number of open connections."""
    turned_away: int = 0
    """Rank requests refused without being handled, since the last request for metrics."""
    given_popular: int = 0
    """Rank requests answered with popular items because of overload, since the last request for metrics."""
    ranked_directly_at: float = 0.0
    """When `node.io.http.direct` last answered a request (`time.monotonic`)."""
    inferences: defaultdict[str, InferenceStatistics] = field(default_factory=lambda: defaultdict(InferenceStatistics))
    """Model -> its inference requests since the node started."""

    @property
    def cluster(self) -> str:
        """The node's cluster. Only certificates of this cluster are accepted."""
        return self.backend.cluster

    def __post_init__(self) -> None:
        if self.metrics is not None:
            self.metrics.http_now(lambda: self.connections, lambda: self.in_progress)
        self.is_distrusted = abilities_of(self.backend.protocol).byzantine
        limits = self.limits
        self.reads = RequestSlots(limits.reads, "requests", queue=limits.queue, queue_s=limits.queue_s)
        half = max(1, limits.waits // 2)
        self.waits = RequestSlots(limits.waits, "requests that wait for other nodes", per_caller=half)
        # Each waiting query holds a connection, and health checks must still find one while there is no quorum.
        queries = max(1, min(limits.waiting_queries, limits.connections // 4))
        self.waiting_queries = RequestSlots(queries, "reads that wait for other nodes", per_caller=max(1, queries // 2))
        self.checks = RequestSlots(limits.checks, "requests for health, status or metrics")


class Call:
    """One request, from when it was read to its response."""

    def __init__(self, state: ServerState, request: Request, path: dict[str, str], slots: RequestSlots) -> None:
        """`path`: the values of the parameters in the route's path. `slots`: the limit that this request counts towards. The
        handler may run only when the request has a slot there."""
        self.state = state
        self.backend = state.backend
        self.path = path
        self.body = request.body
        self.caller = request.caller
        self.rights = request.rights
        self._arrived = trio.current_time() - request.waited
        self._request = request
        self._slots = slots

    @property
    def query_string(self) -> str:
        """What follows the `?` in the URL."""
        return self._request.head.query

    @property
    def url_parameters(self) -> dict[str, str]:
        """The parameters of the URL's query string."""
        return dict(parse_qsl(self.query_string, keep_blank_values=True))

    @property
    def headers(self) -> Mapping[str, str]:
        """The request's headers; see `Head.headers`."""
        return self._request.head.headers

    def use_waiting_slot(self) -> None:
        """Exchange the request's slot for one of `ServerState.waits`. A handler calls this before it waits for other nodes.
        Raises HttpError 503 if the request gets no such slot."""
        self.use_slot_of(self.state.waits)

    def use_slot_of(self, waits: RequestSlots) -> None:
        """Exchange the request's slot for one of `waits`. Raises HttpError 503 if the request gets none."""
        if self._slots is not waits:
            try:
                waits.take(self.caller)
            except Busy as busy:
                raise unavailable(str(busy), "busy") from None
            self.release_slot()
            self._slots = waits

    def release_slot(self) -> None:
        """Release the slot of this request, so that another request can use it."""
        self._slots.leave(self.caller)

    def time_left(self, timeout_us: int) -> int:
        """Returns how many microseconds remain of `timeout_us`, which began when the request arrived at this machine. Raises
        HttpError 503 if none remain."""
        remaining = timeout_us - int(1e6 * (trio.current_time() - self._arrived))
        if remaining <= 0:
            raise unavailable(f"the request waited in a queue for all of its {timeout_us // 1000} ms", "expired")
        return remaining

    def json_object(self, *, if_empty: dict[str, Any] | None = None) -> dict[str, Any]:
        """Parse the body as a JSON object and return it. For an empty body, returns `if_empty` unless that is None. Raises
        HttpError 400 if the body is not a JSON object."""
        return if_empty if if_empty is not None and not self.body else read_json_object(self.body)


Handler = Callable[[Call], Awaitable[Response]]


class Route(NamedTuple):
    """What answers one method of a path. Each module of `node.io.http.routes` lists its own."""

    method: str
    template: str
    """The path, with parameters in braces: `/v1/kv/{key}`."""
    handler: Handler
    slots: Literal["reads", "waits", "checks"]
    """The limit that its requests count towards (`Limits`). The routes that write are those with `waits`."""
    rights: Rights
    """What a client needs to use it."""
    url_parameters: tuple[str, ...] = ()
    """The parameters that the handler reads from the URL. Others are reported as ignored."""
    conditions: tuple[str, ...] = ()
    """The conditional headers that the handler honours. A write with any other is refused (`node.io.http.conditions`)."""
    takes_rest: bool = False
    """Whether the last parameter of `template` is all the rest of the path, and so may contain slashes."""


# ---------------------------------------------------------------------------------------- requests to the replica


def code_name(code: int) -> str:
    """Returns the name of a `Code` for use in JSON and metrics: `no_quorum`, `too_old`, ... For an unknown code, returns
    `code_N`."""
    try:
        return Code(code).name.lower()
    except ValueError:
        return f"code_{code}"


async def ask(call: Call, query: bytes, consistency: Consistency, max_age_us: int, timeout_us: int, min_index: int = 0) -> Answer:
    """Query this node's replica and return its answer, from a state that contains log entry `min_index`. Raises HttpError 400 if
    the query is invalid, and 503 if the replica refuses it or does not answer in time. `timeout_us` counts from the request's
    arrival at this machine."""
    timeout_us = call.time_left(timeout_us)
    name = consistency.name.lower()
    began = trio.current_time()
    outcome = "no_answer"
    try:
        with trio.move_on_after(timeout_us / 1e6 + call.state.limits.answer_s):
            answer = await call.backend.query(query, consistency, max_age_us, timeout_us, call.caller, min_index)
            if isinstance(answer, Answer):
                outcome = "ok"
                return answer
            outcome = code_name(answer.code)
            extra = {"leader": answer.leader} if answer.leader else {}
            if answer.code == Code.BAD_QUERY:
                raise HttpError(400, answer.reason, outcome)
            raise HttpError(503, answer.reason, outcome, headers=RETRY_AFTER, extra=extra)
    finally:
        if call.state.metrics is not None:
            call.state.metrics.query("http", name, outcome, trio.current_time() - began)
    raise unavailable("the replica of this node does not answer", "no_answer")


async def submit(call: Call, command: bytes, deadline_ms: int) -> Result:
    """Submit a command to the leader and return its result. Raises HttpError 400 if the command is malformed, 503 or 507 if it
    was not applied and never will be (507: no disk space), and 504 if the outcome is unknown."""
    call.use_waiting_slot()
    unknown = (
        "the command may have been applied, or may still be applied later. Read the state before you send it again, because the"
        " cluster would treat it as a new command"
    )
    try:
        deadline_s = call.time_left(deadline_ms * 1000) / 1e6
        with trio.move_on_after(deadline_s + call.state.limits.answer_s):
            return await call.backend.submit(command, deadline_s, call.caller)
    except Declined as error:
        return error.result  # each route has its own statuses for these
    except BadCommand as error:
        raise HttpError(400, str(error), "bad_command") from None
    except Overloaded as error:
        raise unavailable(f"not applied: {error}", "busy") from None
    except NoDiskSpace as error:
        text = f"not applied, and it will not be: no disk space left; {error}"
        raise HttpError(507, text, "no_space", headers=RETRY_AFTER) from None
    except NotDone as error:
        raise unavailable(f"not applied, and it will not be: {error}", "not_done") from None
    except SessionLost as error:
        raise HttpError(504, f"the outcome is unknown: {error}; {unknown}", "session_lost") from None
    except OutcomeUnknown as error:
        raise HttpError(504, f"the outcome is unknown: {error}; {unknown}", "outcome_unknown") from None
    except ClientError as error:
        raise unavailable(f"not applied: {error}", "not_done") from None
    raise HttpError(504, f"the outcome is unknown: no answer in time; {unknown}", "outcome_unknown")


async def is_visible(call: Call, index: int, query: bytes) -> bool:
    """Wait until this node's replica has applied log entry `index`, so that a client can read its own write here. Returns False
    if that takes longer than `Limits.visible_s`. `query`: any cheap query for the state machine."""
    timeout_us = int(call.state.limits.visible_s * 1e6)
    with trio.move_on_after(2 * call.state.limits.visible_s):
        return isinstance(await call.backend.query(query, Consistency.ANY, 0, timeout_us, OWN, index), Answer)
    return False


async def status_of(call: Call, *, tries_write: bool = False) -> dict[str, Any]:
    """Returns the replica's status. Raises HttpError 503 if the replica does not answer within `Limits.answer_s`."""
    with trio.move_on_after(call.state.limits.answer_s):
        return await call.backend.status(tries_write=tries_write)
    raise unavailable("the replica of this node does not answer", "no_answer")
