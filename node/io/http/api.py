"""The HTTP interface of a node: ranking and writes in the style of the Open Inference Protocol v2, health checks, metrics.

The HTTP server runs in its own thread with its own trio loop, so that parsing requests hardly delays the heartbeats of the
consensus protocol. The API is described in docs/reference/http-api.md.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

import structlog
import trio

from node.io.config import plugins
from node.io.config.config import BFT, Address, TlsFiles
from node.io.http import commands, kv, models, plugin
from node.io.http import infer as http_infer
from node.io.http import test_model as http_test_model
from node.io.http.calls import (
    RETRY_AFTER,
    Backend,
    Call,
    Handler,
    HttpError,
    Limits,
    Request,
    ServerState,
    bad_request,
    json_response,
    mark_unverified,
    status_of,
    unavailable,
)
from node.io.http.coding import compress, unpack_body
from node.io.http.connection import Disconnected
from node.io.http.listen import HttpServer
from node.io.http.origin import Foreign, Origins, host_names
from node.io.http.rank_overload import Overload
from node.io.http.slots import Busy, RequestSlots
from node.io.http.wire import Response, split_path
from node.io.monitoring.metrics import CONTENT_TYPE, Metrics
from node.io.security.credentials import Credentials
from node.replica.finality import NoProof

__all__ = ["App", "Backend", "Limits", "serve_http"]

CLIENT_CLOSED_REQUEST: Final = 499
"""Status in the metrics for requests whose client disconnected before the response. It is never sent."""

MOST_CACHED: Final = 64
"""Maximum number of paths whose route is cached."""

_OVERLOADED: Final = frozenset({"busy", "expired", "no_answer"})
"""Codes of errors that mean this node is overloaded. The node then answers a rank request with popular items, unless the request
excludes that."""

log = structlog.get_logger()


async def serve_http(
    backend: Backend,
    listen: Address,
    tls: Credentials | TlsFiles | None,
    *,
    names: Iterable[str] = (),
    metrics: Metrics | None = None,
    limits: Limits | None = None,
    listeners: Sequence[trio.SocketListener] = (),
    task_status: trio.TaskStatus[Address] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Answer HTTP requests until cancelled, then let requests in progress finish (`Limits.drain_s`). Reports the bound address
    through `task_status` as soon as connections are accepted.

    `backend`: the node that requests are passed to. `listen`: the address to bind. `tls`: if given, the server speaks HTTPS only,
    and every client must show a client certificate of this cluster, signed by the authority `tls.ca`. Without `tls`, the server
    speaks plain HTTP, which is allowed on loopback addresses only. `names`: host names of this node, besides `localhost` and
    those in its certificate. `metrics`: counts the requests; GET /metrics also copies the replica's status into it. `limits`:
    limits on requests, connections and waiting times. `listeners`: sockets already bound to `listen`, which this function takes
    over. If the caller binds them early, clients that connect while this module is still loading wait instead of being refused.

    Raises ConfigError for plain HTTP on an address that is not loopback, CertificateError for unusable certificate files, and
    OSError if the server cannot listen."""
    files = tls.files if isinstance(tls, Credentials) else tls
    names = [listen.host, *names, *(host_names(files.certificate) if files is not None else ())]
    app = App(backend, names=names, metrics=metrics, limits=limits)
    popular = app.overload.popular
    background = [] if popular is None else [popular.run]
    await HttpServer(app.state, app.answer, app.overload.response, listen, tls, listeners).run(task_status, background)


@dataclass(frozen=True, slots=True)
class _Route:
    method: str
    template: str
    """The path, with parameters in braces: `/v1/kv/{key}`."""
    parts: tuple[str, ...]
    """The segments of `template`."""
    handler: Handler
    slots: RequestSlots
    """The limit that requests of this route count towards."""

    def match(self, parts: list[str]) -> dict[str, str] | None:
        """Returns the values of the parameters in `template`, or None if the path does not match it."""
        if len(parts) != len(self.parts):
            return None
        found = {}
        for expected, given in zip(self.parts, parts, strict=True):
            if expected[:1] == "{" and given:
                found[expected[1:-1]] = given
            elif expected != given:
                return None
        return found


class App:
    """Finds the handler of a request and returns its response."""

    def __init__(
        self, backend: Backend, *, names: Iterable[str] = (), metrics: Metrics | None = None, limits: Limits | None = None
    ) -> None:
        self.state = state = ServerState(backend, limits or Limits(), metrics)
        self._origins = Origins(names)
        self.overload = Overload(state, self._origins)
        self._document: bytes | None = None  # the OpenAPI document, once it has been requested
        self._routes: list[_Route] = []
        self._cache: dict[tuple[str, str], tuple[_Route, dict[str, str]]] = {}  # method and path -> route, path parameters
        if backend.machine == "ranking":
            for template, handler in {**http_test_model.INFERENCE, **http_infer.INFERENCE}.items():
                self._add("POST", template, handler, state.reads)
            for template, handler in commands.COMMANDS.items():
                self._add("POST", template, handler, state.waits)
            for template, handler in models.MODEL_PAGES.items():
                self._add("GET", template, handler, state.reads)
            for template, handler in models.REPOSITORY.items():
                self._add("POST", template, handler, state.reads)
        elif plugins.is_plugin(backend.machine):
            self._add("POST", "/v1/query", plugin.query, state.reads)
            self._add("POST", "/v1/command", plugin.command, state.waits)
        else:
            self._add("GET", "/v1/kv/{key}", kv.get, state.reads)
            self._add("PUT", "/v1/kv/{key}", kv.put, state.waits)
        if backend.protocol == BFT:
            self._add("GET", "/v1/proof", _proof, state.reads)
        for template, handler in _CHECKS.items():
            self._add("GET", template, handler, state.checks)
        self._add("GET", "/openapi.json", self._describe, state.checks)

    def _add(self, method: str, template: str, handler: Handler, slots: RequestSlots) -> None:
        self._routes.append(_Route(method, template, tuple(template[1:].split("/")), handler, slots))

    async def _describe(self, call: Call) -> Response:
        """GET /openapi.json: describes all routes of this node."""
        if self._document is None:
            from node.io.http import openapi  # imported here, because it would slow down the start of a node

            routes = [(route.method, route.template) for route in self._routes]
            self._document = openapi.render(routes, call.backend.protocol)
        return Response(self._document, media_type=models.OPENAPI)

    async def answer(self, request: Request) -> Response:
        """Handle a request and return its response. An error becomes an error response; only trio.Cancelled is raised."""
        state = self.state
        began = trio.current_time()
        template = "(none)"
        state.in_progress += 1
        try:
            self._origins.check(request.head.headers)
            route, path = self._route(request)
            template = route.template
            response = await self._respond(route, path, request)
        except HttpError as error:
            popular = self.overload.popular_items(request.head, request.body) if error.code in _OVERLOADED else None
            response = popular or error.response()
        except Foreign as error:
            response = HttpError(error.status, str(error), error.code).response()
        except Disconnected:
            response = Response(b"", CLIENT_CLOSED_REQUEST)
        except Exception:
            log.exception("http_handler_failed", path=template)
            response = HttpError(500, "internal error; see the log of this node", "internal").response()
        finally:
            state.in_progress -= 1
        if state.backend.protocol == BFT:
            mark_unverified(response)
        accepted = request.head.headers.get("accept-encoding")
        if accepted and response.status == 200 and template.endswith("/infer"):
            # Clients of the Open Inference Protocol accept compression for all responses, but unpack only those of inference.
            compress(response, accepted)
        if state.metrics is not None:
            state.metrics.http_request(template, response.status, trio.current_time() - began)
        return response

    async def _respond(self, route: _Route, path: dict[str, str], request: Request) -> Response:
        """Wait until the route has a free slot, then run its handler. Raises HttpError, or Disconnected if the client has closed
        the connection."""
        if request.has_disconnected():
            raise Disconnected
        call = Call(self.state, request, path, route.slots)  # now, because its time limit includes the wait for a slot
        try:
            await route.slots.enter(request.caller, request.has_disconnected)
        except Busy as busy:
            raise unavailable(str(busy), "busy") from None
        try:
            if "content-encoding" in request.head.headers:
                call.body = unpack_body(request.head.headers, request.body, self.state.limits.body_bytes)
            return await route.handler(call)
        finally:
            call.release_slot()

    def _route(self, request: Request) -> tuple[_Route, dict[str, str]]:
        """Returns the route of a request and its path parameters. Raises HttpError 400 if the path is not UTF-8, 404 if no route
        has this path, and 405 if there are routes with this path, but none for the request's method."""
        method, path = request.head.method, request.head.path
        cached = self._cache.get((method, path))
        if cached is not None:
            return cached
        try:
            parts = split_path(path)
        except UnicodeDecodeError:
            raise bad_request(f"the path {path:.200} is not UTF-8") from None
        allowed: list[str] = []
        for route in self._routes:
            found = route.match(parts)
            if found is not None:
                if method == route.method or (method == "HEAD" and route.method == "GET"):
                    if len(self._cache) < MOST_CACHED:
                        self._cache[method, path] = route, found
                    return route, found
                allowed += ["GET", "HEAD"] if route.method == "GET" else [route.method]
        if allowed:
            methods = ", ".join(sorted(set(allowed)))
            text = f"{method:.20} is not possible at {path:.200}; possible: {methods}"
            raise HttpError(405, text, "method_not_allowed", headers={"allow": methods})
        machine = self.state.backend.machine
        if path.startswith("/v2/models") and machine != "ranking":
            paths = "/v1/command and /v1/query" if plugins.is_plugin(machine) else "/v1/kv/KEY"
            text = f"this node runs the {machine} machine, which has no models; see {paths}"
            raise HttpError(404, text, "not_found")
        text = f"there is nothing at {path:.200}; docs/reference/http-api.md lists all paths"
        raise HttpError(404, text, "not_found")


# ------------------------------------------------------------------------------------------------ health and status


async def _live(call: Call) -> Response:
    return json_response({"live": True, "node": call.backend.node})


async def _ready_to_serve(call: Call) -> Response:
    status = await status_of(call)
    reason = reason_not_to_serve(status)
    return _readiness(call, status, reason)


async def _ready_to_write(call: Call) -> Response:
    status = await status_of(call)
    reason = reason_not_to_serve(status) or _reason_not_to_write(status)
    return _readiness(call, status, reason)


def reason_not_to_serve(status: dict[str, Any]) -> str | None:
    """Returns why this node does not answer queries, or None if it does. A node without a quorum still answers from its own
    state, which may be stale. It counts as ready, because otherwise a load balancer would remove all nodes during an outage."""
    if status.get("quarantined"):
        return str(status["quarantined"])
    if status.get("not_a_member"):
        return str(status["not_a_member"])
    if status.get("witness"):
        return "this node is a witness: it votes and stores the log, but answers no queries"
    if status.get("stopping"):
        return "the node is shutting down"
    return None


def _reason_not_to_write(status: dict[str, Any]) -> str | None:
    if status.get("leader") is None:
        return "no leader is known; a majority of the members may be unreachable"
    if status.get("tier") != "fresh":
        age = status.get("age_us")
        since = "since this node started" if age is None else f"for {age // 1000} ms"
        return f"no read barrier has succeeded {since}: no quorum confirms that the leader still leads"
    return None


def _readiness(call: Call, status: dict[str, Any], reason: str | None) -> Response:
    body = {"ready": reason is None, "node": call.backend.node, "domain": call.backend.domain}
    body |= {key: status.get(key) for key in ("role", "leader", "applied_index", "tier")}
    if reason is not None:
        return json_response({"error": reason, "code": "not_ready", **body}, 503, RETRY_AFTER)
    return json_response(body)


async def _status(call: Call) -> Response:
    backend = call.backend
    named = {"cluster": backend.cluster, "domain": backend.domain, "machine": backend.machine}
    return json_response({**plain(await status_of(call)), **named, "protocol": backend.protocol})


async def _proof(call: Call) -> Response:
    """GET /v1/proof?index=N: returns the finality proof of log entry N of a BFT cluster. With the proof and the public keys of
    the members, anyone can check that the entry is committed and will never change. Raises HttpError 400 if N is invalid, 404 if
    this node has no proof of the entry, and 503 if the replica does not answer."""
    text = call.url_parameters.get("index", "")
    if not (text.isascii() and text.isdigit() and len(text) < 20 and 0 < int(text) < 1 << 63):
        raise bad_request(f"index={text:.40} is not the index of a log entry; use /v1/proof?index=N with N from 1")
    with trio.move_on_after(call.state.limits.answer_s):
        try:
            return json_response(await call.backend.proof(int(text)))
        except NoProof as error:
            raise HttpError(404, str(error), "no_proof") from None
    raise unavailable("the replica of this node does not answer", "no_answer")


def plain(value: Any) -> Any:
    """Converts a value to one that JSON can represent. Bytes become hexadecimal text."""
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, dict):
        return {str(key): plain(item) for key, item in value.items()}
    return [plain(item) for item in value] if isinstance(value, list | tuple) else value


async def _metrics(call: Call) -> Response:
    metrics = call.state.metrics
    if metrics is not None:
        metrics.rank_overload(call.state.turned_away, call.state.given_popular)
        call.state.turned_away = call.state.given_popular = 0
        try:
            metrics.update(await status_of(call))
        except HttpError:
            metrics.update({})  # leave out the values of the status: old ones would look current
    return Response(call.backend.render_metrics(), media_type=CONTENT_TYPE)


_CHECKS: Final[dict[str, Handler]] = {
    "/livez": _live,
    "/readyz/serve": _ready_to_serve,
    "/readyz/write": _ready_to_write,
    "/metrics": _metrics,
    "/status": _status,
    "/v2": models.server_metadata,
    "/v2/health/live": _live,
    "/v2/health/ready": _ready_to_serve,
}
