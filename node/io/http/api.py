"""The HTTP interface of a node: ranking and writes in the style of the Open Inference Protocol v2, health checks, metrics.

The HTTP server runs in its own thread with its own trio loop, so that parsing requests hardly delays the heartbeats of the
consensus protocol. The API is described in docs/reference/http-api.md.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

import structlog
import trio

from node.io.config import plugins
from node.io.config.abilities import abilities_of
from node.io.config.config import Address, TlsFiles
from node.io.http.calls import Backend, Call, Handler, Request, Route, ServerState, mark_unverified
from node.io.http.conditions import refuse_conditions
from node.io.http.connection import Disconnected
from node.io.http.direct import DirectRanking
from node.io.http.ignored import report_unused
from node.io.http.limits import Limits
from node.io.http.listen import HttpServer
from node.io.http.origin import Origins, host_names
from node.io.http.overload import Overload
from node.io.http.routes import manage, models, ranking, raw, status, test_model
from node.io.http.slots import Busy, RequestSlots
from node.io.http.wire import OPENAPI, HttpError, Response, bad_request, compress, split_path, unavailable, unpack_body
from node.io.monitoring.metrics import Metrics
from node.io.security import accounts, rights
from node.io.security.credentials import Credentials
from node.protocol import Rights
lazy from node.io.http import openapi

__all__ = ["App", "Backend", "Limits", "serve_http"]

CLIENT_CLOSED_REQUEST: Final = 499
"""Status in the metrics for requests whose client disconnected before the response. It is never sent."""

MAX_CACHED: Final = 64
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
    further_accounts: Sequence[str] = (),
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
    those in its certificate. `further_accounts`: who may use plain HTTP besides this process's account (`accounts.Accounts`).
    `metrics`: counts the requests; GET /metrics also copies the replica's status into it. `limits`: limits on requests,
    connections and waiting times. `listeners`: sockets already bound to `listen`, which this function takes over. If the caller
    binds them early, clients that connect while this module is still loading wait instead of being refused.

    Raises ConfigError for plain HTTP on an address that is not loopback, CertificateError for unusable certificate files, and
    OSError if the server cannot listen."""
    files = tls.files if isinstance(tls, Credentials) else tls
    names = [listen.host, *names, *(host_names(files.certificate) if files is not None else ())]
    app = App(backend, names=names, metrics=metrics, limits=limits)
    popular = app.overload.popular
    background = [] if popular is None else [popular.run]
    server = HttpServer(
        state=app.state,
        answer=app.answer,
        overload_response=app.overload.response,
        address=listen,
        tls=tls,
        listeners=listeners,
        further_accounts=further_accounts,
        direct_responses=app.direct.responses,
    )
    await server.run(task_status, background)


def _routes_of(backend: Backend) -> list[Route]:
    """Returns the routes that a node has with its machine and protocol. Of two that match a path, the first one counts."""
    if backend.machine == "ranking":
        of_machine = [*test_model.ROUTES, *ranking.ROUTES, *manage.ROUTES, *models.ROUTES]
    else:
        of_machine = [*(raw.PLUGIN_ROUTES if plugins.is_plugin(backend.machine) else raw.KV_ROUTES)]
    return [*of_machine, *(status.BFT_ROUTES if abilities_of(backend.protocol).byzantine else ()), *status.ROUTES]


@dataclass(frozen=True, slots=True)
class _BoundRoute:
    """A `Route` of one server, ready to be matched."""

    method: str
    template: str
    parts: tuple[str, ...]
    """The segments of `template`."""
    handler: Handler
    slots: RequestSlots
    rights: Rights
    writes: bool
    url_parameters: tuple[str, ...]
    conditions: tuple[str, ...]
    takes_rest: bool

    def match(self, parts: list[str]) -> dict[str, str] | None:
        """Returns the values of the parameters in `template`, or None if the path does not match it."""
        if self.takes_rest and len(parts) > len(self.parts):
            last = len(self.parts) - 1
            parts = [*parts[:last], "/".join(parts[last:])]
        if len(parts) != len(self.parts):
            return None
        found = {}
        for expected, given in zip(self.parts, parts, strict=True):
            if expected[:1] == "{" and given:
                found[expected[1:-1]] = given
            elif expected != given:
                return None
        return found


def _forbidden(route: _BoundRoute, request: Request) -> HttpError:
    if request.caller:
        return HttpError(403, rights.refusal(f"{route.method} {route.template}", route.rights, request.rights), "not_permitted")
    return HttpError(403, accounts.refusal("a local cluster's cluster.toml, or else of the node's config.toml"), "wrong_account")


class App:
    """Finds the handler of a request and returns its response."""

    def __init__(
        self, backend: Backend, *, names: Iterable[str] = (), metrics: Metrics | None = None, limits: Limits | None = None
    ) -> None:
        self.state = state = ServerState(backend=backend, limits=limits or Limits(), metrics=metrics)
        self._origins = Origins(names)
        self.overload = Overload(state, self._origins)
        self.direct = DirectRanking(state, self._origins)
        self._document: bytes | None = None  # the OpenAPI document, once it has been requested
        slots = {"reads": state.reads, "waits": state.waits, "checks": state.checks}
        routes = [*_routes_of(backend), Route("GET", "/openapi.json", self._describe, "checks", Rights.MONITORING)]
        self._routes = [
            _BoundRoute(
                method=route.method,
                template=route.template,
                parts=tuple(route.template[1:].split("/")),
                handler=route.handler,
                slots=slots[route.slots],
                rights=route.rights,
                writes=route.slots == "waits",
                url_parameters=route.url_parameters,
                conditions=route.conditions,
                takes_rest=route.takes_rest,
            )
            for route in routes
        ]
        self._cache: dict[tuple[str, str], tuple[_BoundRoute, dict[str, str]]] = {}  # method and path -> route, path parameters

    async def _describe(self, call: Call) -> Response:
        """GET /openapi.json: describes all routes of this node."""
        if self._document is None:
            routes = [(route.method, route.template) for route in self._routes]
            self._document = openapi.render(routes, call.backend.protocol)
        return Response(self._document, media_type=OPENAPI)

    async def answer(self, request: Request) -> Response:
        """Handle a request and return its response. An error becomes an error response; only trio.Cancelled is raised."""
        state = self.state
        began = trio.current_time()
        template = "(none)"
        route: _BoundRoute | None = None
        state.in_progress += 1
        try:
            self._origins.check(request.head.headers)
            route, path = self._route(request)
            template = route.template
            if request.rights < route.rights:
                raise _forbidden(route, request)
            response = await self._respond(route, path, request)
        except HttpError as error:
            popular = self.overload.popular_items(request.head, request.body) if error.code in _OVERLOADED else None
            response = popular or error.response()
        except Disconnected:
            response = Response(b"", CLIENT_CLOSED_REQUEST)
        except Exception:
            log.exception("http_handler_failed", path=template)
            response = HttpError(500, "internal error; see the log of this node", "internal").response()
        finally:
            state.in_progress -= 1
        if request.head.query and route is not None:
            report_unused(response, request.head.query, route.url_parameters)
        if state.is_distrusted:
            mark_unverified(response)
        accepted = request.head.headers.get("accept-encoding")
        if accepted and response.status == 200 and template.endswith("/infer"):
            # Clients of the Open Inference Protocol accept compression for all responses, but unpack only those of inference.
            compress(response, accepted)
        if state.metrics is not None:
            state.metrics.http_request(template, response.status, trio.current_time() - began)
        return response

    async def _respond(self, route: _BoundRoute, path: dict[str, str], request: Request) -> Response:
        """Wait until the route has a free slot, then run its handler. Raises HttpError, or Disconnected if the client has closed
        the connection."""
        if request.has_disconnected():
            raise Disconnected
        if route.writes:
            refuse_conditions(request.head.headers, route.conditions)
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

    def _route(self, request: Request) -> tuple[_BoundRoute, dict[str, str]]:
        """Returns the route of a request and its path parameters. Raises HttpError 400 if the path is not UTF-8, 404 if no route
        has this path, and 405 if there are routes with this path, but none for the request's method."""
        method, path = request.head.method, request.head.path
        cached = self._cache.get((method, path))
        if cached is not None:
            return cached
        try:
            # The OpenAPI document of the Open Inference Protocol has the path `/v2/`, so clients made from it send that.
            parts = split_path("/v2" if path == "/v2/" else path)
        except UnicodeDecodeError:
            raise bad_request(f"the path {path:.200} is not UTF-8") from None
        allowed: list[str] = []
        for route in self._routes:
            found = route.match(parts)
            if found is not None:
                if method == route.method or (method == "HEAD" and route.method == "GET"):
                    if len(self._cache) < MAX_CACHED:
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
