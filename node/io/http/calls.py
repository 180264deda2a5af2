"""Types and helpers for handling one HTTP request: limits, JSON body, errors, response.

Each node has an HTTP server. The rest of the node, which answers queries and submits commands, is called the *backend* here.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, Protocol, TypeVar
from urllib.parse import parse_qsl

import trio

from node.io.client.types import BadCommand, ClientError, NoDiskSpace, NotDone, OutcomeUnknown, Overloaded, Result, SessionLost
from node.io.http.slots import Busy, RequestSlots
from node.io.http.statistics import InferenceStatistics
from node.io.http.wire import Head, Response
from node.io.monitoring.metrics import Metrics
from node.io.server.descriptors import HTTP_CONNECTIONS, HTTP_NEW
from node.protocol import Answer, Code, Consistency, QueryRefused
from node.ranking.ids import EXPECTED, Id, stored
from node.requests.queries import OWN

T = TypeVar("T")

_ENCODER: Final = json.JSONEncoder(allow_nan=False, separators=(",", ":"))
JSON: Final = "application/json"
RETRY_AFTER: Final = {"retry-after": "1"}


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
        self, query: bytes, consistency: Consistency, max_age_us: int, patience_us: int, caller: str, min_index: int = 0
    ) -> Answer | QueryRefused:
        """Send a query of `caller` (`Request.caller`) to this node's replica. Returns its answer or refusal, after `patience_us`
        microseconds at the latest. `max_age_us`: the highest acceptable age of the state, for `Consistency.BOUNDED` only.
        `min_index`: the state must contain the log entry with this index."""

    async def submit(self, command: bytes, deadline_s: float, caller: str) -> Result:
        """Submit a command to the leader, in a client session that belongs to `caller`. It is applied at most once. Returns its
        result after it was committed and applied.

        Raises NotDone if the command was not applied and never will be; BadCommand, NoDiskSpace and Overloaded are special cases.
        Raises OutcomeUnknown (or its special case SessionLost) if the command may have been applied, or may be applied later."""

    async def status(self) -> dict[str, Any]:
        """Returns the replica's status (`Replica.status`) without waiting for other nodes. Its value `stopping` is true while the
        node shuts down."""

    async def proof(self, index: int) -> dict[str, Any]:
        """Returns the finality proof of log entry `index` (`node.replica.finality.to_json`): signed evidence that the entry is
        committed and will never change. Does not wait for other nodes. Raises NoProof if this node cannot make one."""

    def render_metrics(self) -> bytes:
        """Returns the metrics in Prometheus' text format."""


@dataclass(frozen=True, slots=True)
class Limits:
    """Limits of a node's HTTP server. Requests that exceed them are refused. Only a few may wait in a queue (`queue`)."""

    body_bytes: int = 1 << 20
    body_s: float = 5.0
    """Longest time for a body to arrive."""
    arriving_bytes: int = 32 << 20
    """Maximum total size of the bodies that are still being received."""
    reads: int = 8
    """How many requests that need only this node are handled at once. With more, each of them would take longer."""
    queue: int = 16
    """Maximum number of requests that wait in a queue while `reads` others are being handled."""
    queue_s: float = 0.1
    """Longest wait in that queue. After a longer wait the client has usually given up, so the answer would be wasted work."""
    waits: int = 64
    """How many requests that may wait for other nodes are handled at once: writes, and reads that are `bounded`, `linearizable`
    or have a `min_index`. Their limit is separate, so that they cannot block all other requests when the cluster has no
    quorum."""
    checks: int = 32
    """How many requests for health, status and metrics are handled at once. They never queue behind other requests."""
    connections: int = HTTP_CONNECTIONS
    """Connections that may be open at once."""
    silent_s: float = 1.0
    """When all connections are in use, one whose client has been silent for this long is closed to make room for a new one."""
    idle_s: float = 5.0
    """If a client takes longer than this to read a response and send the next request, its connection is closed."""
    answer_s: float = 1.0
    """Longest wait for an answer that the replica gives without asking other nodes."""
    visible_s: float = 1.0
    """After a write was committed, the server waits at most this long until this node's replica has applied it, too."""
    drain_s: float = 1.0
    """Longest time for requests in progress to finish when the HTTP server stops."""
    new_connections: int = HTTP_NEW
    """Maximum number of new connections that are accepted at once. More are a sign of overload."""
    burst: int = 512
    """How many new connections are admitted despite signs of overload (`http_accept.Burst`)."""


class HttpError(Exception):
    """An error response: HTTP status `status`, and a JSON object with `error` (the text), `code`, and the fields of `extra`."""

    def __init__(
        self,
        status: int,
        text: str,
        code: str,
        *,
        headers: Mapping[str, str] | None = None,
        extra: Mapping[str, Any] | None = None,
    ) -> None:
        super().__init__(text)
        self.status = status
        self.text = text
        self.code = code
        self.headers = dict(headers or {})
        self.extra = dict(extra or {})

    def response(self) -> Response:
        return json_response({"error": self.text, "code": self.code, **self.extra}, self.status, self.headers)


def bad_request(text: str) -> HttpError:
    """Returns an error with status 400: the request is invalid. `text` should say which part, and what would be valid."""
    return HttpError(400, text, "bad_request")


def unavailable(text: str, code: str) -> HttpError:
    """Returns an error with status 503: the client may retry later, or at another node."""
    return HttpError(503, text, code, headers=RETRY_AFTER)


def json_response(body: Any, status: int = 200, headers: Mapping[str, str] | None = None) -> Response:
    """Returns a JSON response. Raises ValueError if `body` contains NaN or infinity."""
    return Response(_ENCODER.encode(body).encode() + b"\n", status, dict(headers or {}), JSON)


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


@dataclass
class ServerState:
    """The state of the HTTP server that all requests share: limits and counters."""

    backend: Backend
    limits: Limits
    metrics: Metrics | None
    reads: RequestSlots = field(init=False)
    """Slots for requests that need only this node (`Limits.reads`)."""
    waits: RequestSlots = field(init=False)
    """Slots for requests that may wait for other nodes (`Limits.waits`)."""
    checks: RequestSlots = field(init=False)
    """Slots for requests for health, status and metrics (`Limits.checks`)."""
    in_progress: int = 0
    """Number of requests that are being handled or queued."""
    connections: int = 0
    """Number of open connections."""
    turned_away: int = 0
    """Rank requests refused without being handled, since the last request for metrics."""
    given_popular: int = 0
    """Rank requests answered with popular items because of overload, since the last request for metrics."""
    inferences: defaultdict[str, InferenceStatistics] = field(default_factory=lambda: defaultdict(InferenceStatistics))
    """Model -> its inference requests since the node started."""

    @property
    def cluster(self) -> str:
        """The node's cluster. Only certificates of this cluster are accepted."""
        return self.backend.cluster

    def __post_init__(self) -> None:
        if self.metrics is not None:
            self.metrics.http_now(lambda: self.connections, lambda: self.in_progress)
        limits = self.limits
        self.reads = RequestSlots(limits.reads, "requests", queue=limits.queue, queue_s=limits.queue_s)
        half = max(1, limits.waits // 2)
        self.waits = RequestSlots(limits.waits, "requests that wait for other nodes", per_caller=half)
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
        self._arrived = trio.current_time() - request.waited
        self._request = request
        self._slots = slots

    @property
    def url_parameters(self) -> dict[str, str]:
        """The parameters of the URL's query string."""
        return dict(parse_qsl(self._request.head.query, keep_blank_values=True))

    @property
    def headers(self) -> Mapping[str, str]:
        """The request's headers; see `Head.headers`."""
        return self._request.head.headers

    def use_waiting_slot(self) -> None:
        """Exchange the request's slot for one of `ServerState.waits`. A handler calls this before it waits for other nodes.
        Raises HttpError 503 if the request gets no such slot."""
        waits = self.state.waits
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

    def time_left(self, patience_us: int) -> int:
        """Returns how many microseconds remain of `patience_us`, which began when the request arrived at this machine. Raises
        HttpError 503 if none remain."""
        remaining = patience_us - int(1e6 * (trio.current_time() - self._arrived))
        if remaining <= 0:
            raise unavailable(f"the request waited in a queue for all of its {patience_us // 1000} ms", "expired")
        return remaining

    def json_object(self, *, if_empty: dict[str, Any] | None = None) -> dict[str, Any]:
        """Parse the body as a JSON object and return it. For an empty body, returns `if_empty` unless that is None. Raises
        HttpError 400 if the body is not a JSON object."""
        return if_empty if if_empty is not None and not self.body else read_json_object(self.body)


def read_json_object(body: bytes) -> dict[str, Any]:
    """Parse a body as a JSON object and return it. Raises HttpError 400 if it is something else, or if a key occurs twice."""
    try:
        value = _DECODER.decode(body.decode())
    except RecursionError:
        raise bad_request("the body is nested too deeply") from None
    except ValueError as error:
        raise bad_request(f"the body is not JSON: {error}") from None
    if type(value) is not dict:
        raise bad_request(f"the body must be a JSON object, not {show(value)}")
    return value


def first_duplicate(values: Iterable[T]) -> T | None:
    """Returns the first value that repeats an earlier one, or None if all differ. Takes linear time, because a body can hold
    100,000 values."""
    seen: set[T] = set()
    for value in values:
        if value in seen:
            return value
        seen.add(value)
    return None


def _reject_duplicate_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    table = dict(pairs)
    if len(table) != len(pairs):
        duplicate = first_duplicate(name for name, _ in pairs)
        raise ValueError(f"key {duplicate!r:.60} occurs twice in one object")
    return table


def _read_number(text: str) -> float:
    """Returns the value of a JSON number with a fraction or an exponent: an int if it is whole, because some languages write the
    integer 42 as 42.0."""
    value = float(text)
    return int(value) if value.is_integer() else value


_DECODER: Final = json.JSONDecoder(object_pairs_hook=_reject_duplicate_keys, parse_float=_read_number)
"""Created once, because creating a decoder takes longer than parsing a rank request."""

Handler = Callable[[Call], Awaitable[Response]]


# ---------------------------------------------------------------------------------------- requests to the replica


def code_name(code: int) -> str:
    """Returns the name of a `Code` for use in JSON and metrics: `no_quorum`, `too_old`, ... For an unknown code, returns
    `code_N`."""
    try:
        return Code(code).name.lower()
    except ValueError:
        return f"code_{code}"


async def ask(
    call: Call, query: bytes, consistency: Consistency, max_age_us: int, patience_us: int, min_index: int = 0
) -> Answer:
    """Query this node's replica and return its answer, from a state that contains log entry `min_index`. Raises HttpError 400 if
    the query is invalid, and 503 if the replica refuses it or does not answer in time. `patience_us` counts from the request's
    arrival at this machine."""
    patience_us = call.time_left(patience_us)
    name = consistency.name.lower()
    began = trio.current_time()
    outcome = "no_answer"
    try:
        with trio.move_on_after(patience_us / 1e6 + call.state.limits.answer_s):
            answer = await call.backend.query(query, consistency, max_age_us, patience_us, call.caller, min_index)
            if isinstance(answer, Answer):
                outcome = "ok"
                return answer
            outcome = code_name(answer.code)
            extra = {"leader": answer.leader} if answer.leader else None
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
    patience_us = int(call.state.limits.visible_s * 1e6)
    with trio.move_on_after(2 * call.state.limits.visible_s):
        return isinstance(await call.backend.query(query, Consistency.ANY, 0, patience_us, OWN, index), Answer)
    return False


async def status_of(call: Call) -> dict[str, Any]:
    """Returns the replica's status. Raises HttpError 503 if the replica does not answer within `Limits.answer_s`."""
    with trio.move_on_after(call.state.limits.answer_s):
        return await call.backend.status()
    raise unavailable("the replica of this node does not answer", "no_answer")


# ------------------------------------------------------------------------------------------- checks of JSON values
# `where` is the name of the value in error messages, such as `interactions[1].user`.


def show(value: Any) -> str:
    """Returns a value as text for an error message, shortened to 60 characters."""
    try:
        text = repr(value) if isinstance(value, float) else json.dumps(value, ensure_ascii=False)
    except RecursionError:
        return f"a deeply nested {type(value).__name__}"
    return text if len(text) <= 60 else text[:57] + "..."


def reject_unknown_keys(table: Mapping[str, Any], known: tuple[str, ...], where: str = "") -> None:
    """Raises HttpError 400 if the table has a key that is not in `known`. `where`: prefix of the keys in the error message."""
    for key in table:
        if key not in known:
            raise bad_request(f"unknown key {show(f'{where}{key}')}; known here: {', '.join(known)}")


def check_integer(value: Any, where: str, low: int, high: int) -> int:
    """Returns `value` if it is an integer from `low` to `high`. Raises HttpError 400 otherwise. `where`: the value's name in the
    error message, here and in the functions below."""
    if type(value) is not int or not low <= value <= high:
        raise bad_request(f"{where} must be an integer from {low} to {high}, not {show(value)}")
    return value


def check_id(value: Any, where: str) -> Id:
    """Returns the id of a user or an item in its stored form (`node.ranking.ids`). Raises HttpError 400 if it is invalid."""
    identity = stored(value)
    if identity is None:
        raise bad_request(f"{where} must be {EXPECTED}, not {show(value)}")
    return identity


def check_boolean(value: Any, where: str) -> bool:
    """Returns `value` if it is a boolean. Raises HttpError 400 otherwise."""
    if type(value) is not bool:
        raise bad_request(f"{where} must be true or false, not {show(value)}")
    return value


def check_text(value: Any, where: str) -> str:
    """Returns `value` if it is a non-empty string. Raises HttpError 400 otherwise."""
    if type(value) is not str or not value:
        raise bad_request(f"{where} must be a non-empty string, not {show(value)}")
    return value


def read_deadline_ms(table: Mapping[str, Any]) -> int:
    """Returns the value `deadline_ms` of a write request, 2,000 if it is missing. Raises HttpError 400 if it is invalid."""
    return check_integer(table.get("deadline_ms", 2000), "deadline_ms", 1, 10_000)
