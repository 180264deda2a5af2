"""Serves the dashboard's page, and carries out what is switched there.

The connections are handled by the same HTTP server code that nodes use, which limits their number. This module maps paths to
answers, and refuses the requests of other accounts, and those that pages of other sites send.
"""

import secrets
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import jinja2
import structlog
import trio

from node.admin.errors import ClusterError
from node.io.config.config import Address
from node.io.http.calls import Request
from node.io.http.limits import Limits
from node.io.http.listen import HttpServer
from node.io.http.origin import Foreign, Origins
from node.io.http.parameters import check_text, read_json_object
from node.io.http.wire import HttpError, Response, bad_request, json_response
from node.io.security import accounts
from node.protocol import Rights
from sim import report
from sim.dashboard.feed import Feed
from sim.local.folder.ports import HOST
from sim.local.process import now_us

_PAGE: Final = Path(__file__).parent / "page"
_FILES: Final = {
    "/theme.css": (Path(report.__file__).parent / "style.css", "text/css"),
    "/page.css": (_PAGE / "page.css", "text/css"),
    "/page.js": (_PAGE / "page.js", "text/javascript"),
    "/charts.js": (_PAGE / "charts.js", "text/javascript"),
    "/icon.svg": (_PAGE / "icon.svg", "image/svg+xml"),
}
_HEADERS: Final = {
    "cache-control": "no-store",
    "content-security-policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self';"
    " base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    "referrer-policy": "no-referrer",
    "x-content-type-options": "nosniff",
}
PORTS_TO_TRY: Final = 20
"""How many ports are tried, from the default port on, if no port is given."""

log = structlog.get_logger()

type Switch = Callable[[str, str], Awaitable[None]]
"""Carries out an action on a target; see `sim.dashboard.live.LiveCluster.switch`."""


@dataclass(slots=True)
class _Service:
    """Implements `node.io.http.listen.Service`."""

    cluster: str = ""
    limits: Limits = field(default_factory=lambda: Limits(body_bytes=4096, connections=64))
    connections: int = 0


class Dashboard:
    """Answers the requests of the page."""

    def __init__(self, feed: Feed, switch: Switch | None) -> None:
        """`switch`: None if nothing can be switched, because a finished run is shown."""
        self._feed = feed
        self._switch = switch
        self._origins = Origins(())
        self.token = secrets.token_urlsafe(24)
        """Only this server's page knows it. Requests that switch something must contain it."""
        environment = jinja2.Environment(loader=jinja2.FileSystemLoader(_PAGE), autoescape=True, undefined=jinja2.StrictUndefined)
        self._page = environment.get_template("page.html.j2").render(token=self.token)

    async def answer(self, request: Request) -> Response:
        """Return the response to a request. Errors become error responses."""
        try:
            if request.rights != Rights.OPERATOR:
                raise HttpError(403, accounts.refusal("the cluster's cluster.toml"), "wrong_account")
            self._origins.check(request.head.headers)
            response = await self._respond(request)
        except Foreign as error:
            text = "open the dashboard at http://127.0.0.1, with its port" if error.code == "wrong_host" else str(error)
            response = HttpError(error.status, text, error.code).response()
        except HttpError as error:
            response = error.response()
        except Exception:
            log.exception("dashboard_request_failed", path=request.head.path)
            response = HttpError(500, "internal error; the terminal of the dashboard shows it", "internal").response()
        response.headers.update(_HEADERS)
        return response

    async def _respond(self, request: Request) -> Response:
        method, path = request.head.method, request.head.path
        if method == "POST" and path == "/switch":
            return await self._carry_out(request)
        if method not in ("GET", "HEAD"):
            raise HttpError(405, f"{method:.20} is not possible here", "method_not_allowed")
        if path == "/":
            return Response(self._page.encode(), media_type="text/html; charset=utf-8")
        if path == "/frames":
            return self._frames(request.head.query)
        if path in _FILES:
            file, media_type = _FILES[path]
            return Response(file.read_bytes(), media_type=f"{media_type}; charset=utf-8")
        raise HttpError(404, f"there is nothing at {path:.200}", "not_found")

    def _frames(self, query: str) -> Response:
        """Return the frames (states of the cluster) after the one that the query names, as `after=NUMBER`."""
        number = query.removeprefix("after=")
        if not (number.isascii() and number.isdigit() and len(number) < 16):
            raise bad_request("the query must be after=NUMBER, the number of the last frame that is known")
        clock = {"us": now_us(), "ms": time.time_ns() // 1_000_000}
        return json_response({**self._feed.since(int(number)), "clock": clock})

    async def _carry_out(self, request: Request) -> Response:
        given = request.head.headers.get("x-token", "")
        if not secrets.compare_digest(given.encode(), self.token.encode()):
            raise HttpError(403, "this page is out of date; reload it", "wrong_token")
        if self._switch is None:
            raise HttpError(409, "this is a finished run; nothing can be switched", "not_possible")
        body = read_json_object(request.body)
        try:
            await self._switch(check_text(body.get("action"), "action"), check_text(body.get("target"), "target"))
        except ClusterError as error:
            raise HttpError(409, str(error), "not_possible") from None
        return json_response({"done": True})


async def listen(port: int | None, default: int) -> list[trio.SocketListener]:
    """Open a port on the loopback address. If `port` is None, this is the port `default` or, if that is in use, one of the next
    ones. Raises ClusterError."""
    ports = [port] if port is not None else range(default, default + PORTS_TO_TRY)
    for number in ports:
        try:
            return list(await trio.open_tcp_listeners(number, host=HOST))
        except OSError as error:
            problem = (error.strerror or str(error)).lower()
    raise ClusterError(f"port {ports[-1]} cannot be opened: {problem}; give another --port")


async def serve(
    dashboard: Dashboard,
    listeners: Sequence[trio.SocketListener],
    further_accounts: Sequence[str] = (),
    task_status: trio.TaskStatus[Address] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Answer requests until cancelled. `further_accounts`: see `accounts.Accounts`."""
    address = Address(HOST, listeners[0].socket.getsockname()[1])
    server = HttpServer(
        state=_Service(),
        answer=dashboard.answer,
        overload_response=lambda *_: b"",
        address=address,
        tls=None,
        listeners=listeners,
        further_accounts=further_accounts,
    )
    await server.run(task_status)
