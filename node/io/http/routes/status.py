"""The routes that describe the node itself: health checks, status, metrics, and the finality proofs of a BFT cluster."""

from typing import Any, Final

import trio

from node.io.http.calls import Call, Route, status_of
from node.io.http.wire import RETRY_AFTER, HttpError, Response, bad_request, json_response, unavailable
from node.io.monitoring.metrics import CONTENT_TYPE
from node.protocol import Rights
from node.replica.finality import NoProof, to_json
from node.replica.status import is_rejoining
from node.version import VERSION

_EXTENSIONS: Final = ["binary_tensor_data", "model_configuration", "parameters", "statistics"]


async def _live(call: Call) -> Response:
    return json_response({"live": True, "node": call.backend.node})


async def _ready_to_serve(call: Call) -> Response:
    status = await status_of(call)
    reason = reason_not_to_serve(status)
    return _readiness(call, status, reason)


async def _ready_to_write(call: Call) -> Response:
    status = await status_of(call, tries_write=True)
    reason = reason_not_to_serve(status) or status.get("write_obstacle")
    return _readiness(call, status, reason)


def reason_not_to_serve(status: dict[str, Any]) -> str | None:
    """Returns why this node does not answer queries, or None if it does. A node without a quorum still answers from its own
    state, which may be stale. It counts as ready, because otherwise a load balancer would remove all nodes during an outage.
    A node that will never take part again is not ready: its answers would grow older for ever, and whoever counts the ready
    nodes before stopping one, as Kubernetes does, would count a vote that is gone."""
    if status.get("conflict_index"):
        return (
            f"the others have lost entry {status['conflict_index']}, which this node has committed (CommittedEntriesLost), so "
            "it takes no further part; keep its disk, and see docs/how-to/replace-a-node.md"
        )
    if status.get("quarantined"):
        return str(status["quarantined"])
    if status.get("not_a_member"):
        return str(status["not_a_member"])
    if status.get("witness"):
        return "this node is a witness: it votes and stores the log, but answers no queries"
    if is_rejoining(status):
        return "this member's disk was lost or set back, and it has not rejoined yet; for that, a quorum of the others must run"
    if status.get("stopping"):
        return "the node is shutting down"
    return None


def _readiness(call: Call, status: dict[str, Any], reason: str | None) -> Response:
    # The Open Inference Protocol names the answer `live`, and KServe's client reads `ready`.
    body = {"ready": reason is None, "live": True, "node": call.backend.node, "domain": call.backend.domain}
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
            return json_response(to_json(await call.backend.proof(int(text))))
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


async def _server(call: Call) -> Response:
    """GET /v2: name and version of the server."""
    backend = call.backend
    where = {"node": backend.node, "cluster": backend.cluster, "domain": backend.domain}
    extensions = _EXTENSIONS if backend.machine == "ranking" else []
    return json_response({"name": "ridethrough", "version": VERSION, "extensions": extensions, "parameters": where})


ROUTES: Final = (
    Route("GET", "/livez", _live, "checks", Rights.PROBE),
    Route("GET", "/readyz/serve", _ready_to_serve, "checks", Rights.PROBE),
    Route("GET", "/readyz/write", _ready_to_write, "checks", Rights.PROBE),
    Route("GET", "/metrics", _metrics, "checks", Rights.PROBE),
    Route("GET", "/status", _status, "checks", Rights.MONITORING),
    Route("GET", "/v2", _server, "checks", Rights.MONITORING),
    Route("GET", "/v2/health/live", _live, "checks", Rights.PROBE),
    Route("GET", "/v2/health/ready", _ready_to_serve, "checks", Rights.PROBE),
)
BFT_ROUTES: Final = (Route("GET", "/v1/proof", _proof, "reads", Rights.OPERATOR, ("index",)),)
"""A proof contains its entry, with the commands of all clients. So whoever may ask for proofs can read the log."""
