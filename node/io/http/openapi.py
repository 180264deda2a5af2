"""The OpenAPI document of a node, served at /openapi.json.

`render` describes exactly the routes that the server has. A test makes requests from the document, sends them to real nodes, and
checks the responses against the document."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, Final

from node.io.config.config import BFT
from node.io.http import infer as http_infer
from node.io.http import kv
from node.io.http import schemas as http_schemas
from node.io.http import test_model as http_test_model
from node.io.http.calls import JSON
from node.io.http.models import OPENAPI, own_version
from node.io.http.parameters import CONSISTENCY, SCHEMAS, integer_schema
from node.io.http.schemas import CHAIN, TEXT, Schema
from node.io.http.tensors import BINARY, HEADER_LENGTH
from node.io.monitoring.metrics import CONTENT_TYPE

ERRORS: Final[dict[int, tuple[str, tuple[str, ...]]]] = {
    400: ("the request is invalid", ("bad_request", "bad_query", "bad_command", "malformed")),
    403: ("the client may not send this request", ("cross_site", "wrong_certificate")),
    404: ("there is no such page, model, version, key or proof", ("not_found", "unknown", "no_proof")),
    405: ("the page does not exist for this method", ("method_not_allowed",)),
    408: ("the body did not arrive in time", ("too_slow",)),
    409: ("another version serves, or the version exists", ("conflict", "exists")),
    413: ("the body is too long", ("too_large",)),
    415: ("the body is compressed in an unknown way", ("unknown_coding",)),
    421: ("the node does not answer to this name", ("wrong_host",)),
    431: ("the headers are too long", ("too_large",)),
    500: ("an error in the node", ("internal", "failed", "not_stored")),
    503: (
        "the node cannot do this now, and nothing was done",
        (
            "no_quorum",
            "not_leader",
            "too_old",
            "busy",
            "quarantined",
            "witness",
            "stopping",
            "not_done",
            "no_answer",
            "not_ready",
            "expired",
        ),
    ),
    504: ("it is unknown whether the write was applied", ("outcome_unknown", "session_lost")),
    505: ("another version than HTTP/1.0 or 1.1", ("bad_version",)),
    507: ("nothing was written, because a limit is reached or the disks are full", ("full", "no_space", "not_stored")),
}
"""Status -> its meaning, and the values of `code` in the response."""
_EVERYWHERE: Final = (400, 403, 421, 431, 500, 503)
_WITH_BODY: Final = (408, 413, 415)
_WRITE: Final = (504, 507)


@dataclass(frozen=True, slots=True)
class _Operation:
    """The description of one method of a path."""

    summary: str
    response: Schema
    """Schema of the response with status 200."""
    errors: tuple[int, ...] = ()
    """Statuses besides those that are possible everywhere."""
    body: Schema | None = None
    """Schema of the request's body, if it has one."""
    query: dict[str, Schema] = field(default_factory=dict)
    """Parameters in the URL."""
    required: tuple[str, ...] = ("body",)
    """What a request must contain: `body`, or names of URL parameters."""
    response_types: tuple[str, ...] = (JSON,)
    headers: dict[str, Schema] = field(default_factory=dict)
    """Headers of the response."""
    body_type: str = JSON


def _write(summary: str, body: Schema, response: Schema, *errors: int, required: tuple[str, ...] = ("body",)) -> _Operation:
    return _Operation(summary, response, (404, *errors, *_WRITE), body, required=required)


_RANK: Final = _Operation(
    "Rank items for users",
    http_schemas.INFERENCE_RESPONSE,
    (404,),
    http_schemas.INFERENCE_REQUEST,
    response_types=(JSON, BINARY),
    headers={HEADER_LENGTH: TEXT | {"description": "with binary tensors: length of the JSON object before them"}},
)
_TEST: Final = _Operation(
    "Add and subtract two tensors, to test a client",
    http_schemas.TEST_RESPONSE,
    (404,),
    http_schemas.TEST_REQUEST,
    response_types=(JSON, BINARY),
)
_MODEL: Final = _Operation("Metadata of a model", http_schemas.MODEL, (404,))
_MODEL_READY: Final = _Operation("Whether a model can be used", http_schemas.MODEL_READY, (404,))
_MODEL_CONFIG: Final = _Operation("A model's inputs and outputs, in Triton's format", http_schemas.MODEL_CONFIG, (404,))
_LIVE: Final = _Operation("Whether the process answers", http_schemas.ALIVE)
_READY: Final = _Operation("Whether the node answers rank requests", http_schemas.READY)
_KV_STATE: Final = {"x-applied-index": TEXT, "x-chain": CHAIN, "x-tier": TEXT, "x-age-ms": TEXT}

_READ: Final = {
    "consistency": CONSISTENCY,
    "patience_ms": SCHEMAS["patience_ms"],
    "min_index": integer_schema(1, kv.MOST, description="the state must contain this log entry, such as your write"),
}

_OPERATIONS: Final = {
    "POST /v2/models/{name}/infer": _RANK,
    "POST /v2/models/{name}/versions/{version}/infer": _RANK,
    f"POST /v2/models/{http_test_model.NAME}/infer": _TEST,
    f"POST /v2/models/{http_test_model.NAME}/versions/{{version}}/infer": _TEST,
    "POST /v2/models/{name}/observe": _write("Record interactions", http_schemas.OBSERVE, http_schemas.OBSERVED),
    "POST /v2/models/{name}/items": _write("Add or change items", http_schemas.ITEMS, http_schemas.UPSERTED),
    "POST /v2/models/{name}/publish": _write(
        "Publish the live version under a new name", http_schemas.PUBLISH, http_schemas.PUBLISHED, 409
    ),
    "POST /v2/models/{name}/rollback": _write(
        "Let an existing version serve", http_schemas.ROLLBACK, http_schemas.ROLLED_BACK, 409
    ),
    "POST /v2/models/{name}/freeze": _write("Stop learning", http_schemas.SWITCH, http_schemas.SWITCHED, required=()),
    "POST /v2/models/{name}/unfreeze": _write("Resume learning", http_schemas.SWITCH, http_schemas.SWITCHED, required=()),
    "GET /v2/models/{name}": _MODEL,
    "GET /v2/models/{name}/versions/{version}": _MODEL,
    "GET /v2/models/{name}/ready": _MODEL_READY,
    "GET /v2/models/{name}/versions/{version}/ready": _MODEL_READY,
    "GET /v2/models/{name}/config": _MODEL_CONFIG,
    "GET /v2/models/{name}/versions/{version}/config": _MODEL_CONFIG,
    "GET /v2/models/{name}/stats": _Operation("Statistics of a model", http_schemas.STATISTICS, (404,)),
    "GET /v2/models/stats": _Operation("Statistics of all models", http_schemas.STATISTICS),
    "POST /v2/repository/index": _Operation("All models and versions", http_schemas.INDEX),
    "GET /v1/kv/{key}": _Operation(
        "Read the value of a key", {}, (404,), query=_READ, response_types=(BINARY,), headers=_KV_STATE
    ),
    "PUT /v1/kv/{key}": _Operation(
        "Set the value of a key",
        http_schemas.table(http_schemas.POSITION),
        _WRITE,
        {},
        query={"deadline_ms": http_schemas.DEADLINE},
        required=(),
        body_type=BINARY,
    ),
    "POST /v1/query": _Operation(
        "Query the state machine",
        {},
        (),
        {},
        query=_READ,
        response_types=(BINARY,),
        headers=_KV_STATE,
        required=(),
        body_type=BINARY,
    ),
    "POST /v1/command": _Operation(
        "Submit a command to the state machine",
        {},
        _WRITE,
        {},
        query={"deadline_ms": http_schemas.DEADLINE},
        response_types=(BINARY,),
        headers={"x-applied-index": TEXT, "x-place": TEXT, "x-chain": CHAIN},
        required=(),
        body_type=BINARY,
    ),
    "GET /v1/proof": _Operation(
        "The finality proof of a log entry",
        http_schemas.ANY_OBJECT,
        (404,),
        query={"index": {"type": "integer", "minimum": 1, "maximum": (1 << 63) - 1}},
        required=("index",),
    ),
    "GET /livez": _LIVE,
    "GET /v2/health/live": _LIVE,
    "GET /readyz/serve": _READY,
    "GET /v2/health/ready": _READY,
    "GET /readyz/write": _Operation("Whether the node accepts writes", http_schemas.READY),
    "GET /status": _Operation("The status of the node", http_schemas.STATUS),
    "GET /v2": _Operation("Name and version of the server", http_schemas.SERVER),
    "GET /metrics": _Operation("Metrics for Prometheus", TEXT, response_types=(CONTENT_TYPE,)),
    "GET /openapi.json": _Operation("This document", http_schemas.ANY_OBJECT, response_types=(OPENAPI,)),
}


def render(routes: Iterable[tuple[str, str]], protocol: str) -> bytes:
    """Returns the document as JSON. `routes`: the methods and paths of the server. `protocol`: that of the cluster. With `bft`,
    the document says that responses are marked as unverified, because a single node may be Byzantine."""
    paths: dict[str, dict[str, Any]] = {}
    for method, template in routes:
        operation = _OPERATIONS[f"{method} {template}"]
        paths.setdefault(template, {})[method.lower()] = _describe(method, template, operation, protocol == BFT)
    return json.dumps(
        {
            "openapi": "3.1.0",
            "info": {
                "title": "Ridethrough",
                "version": own_version(),
                "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
                "description": "Rank items, train the model, and check the health of a node. HEAD works where GET does. Inference"
                " requests may have binary tensors, as in the Open Inference Protocol's extension.",
            },
            "paths": paths,
            "components": {"responses": {str(status): _error(status) for status in ERRORS}},
        }
    ).encode()


def _describe(method: str, template: str, operation: _Operation, unverified: bool) -> dict[str, Any]:
    """Returns the OpenAPI description of one operation. `unverified`: its responses are marked as coming from a single node,
    which may be Byzantine."""
    schema = operation.response
    if unverified and "properties" in schema:
        schema = {**schema, "properties": {"unverified": {"const": True}, **schema["properties"]}}
    headers = {**operation.headers, **({"x-unverified": {"const": "true"}} if unverified else {})}
    succeeded: dict[str, Any] = {
        "description": "done",
        "content": {kind: {"schema": schema if kind == JSON else {}} for kind in operation.response_types},
    }
    if headers:
        succeeded["headers"] = {name: {"schema": value} for name, value in headers.items()}
    statuses = sorted({*_EVERYWHERE, *operation.errors, *(() if operation.body is None else _WITH_BODY)})
    described: dict[str, Any] = {
        "operationId": re.sub(r"[^a-z0-9]+", "_", f"{method}{template}".lower()).strip("_"),
        "summary": operation.summary,
        "parameters": _parameters(template, operation),
        "responses": {"200": succeeded, **{str(status): {"$ref": f"#/components/responses/{status}"} for status in statuses}},
    }
    if operation.body is not None:
        content = {operation.body_type: {"schema": operation.body}}
        described["requestBody"] = {"required": "body" in operation.required, "content": content}
    return described


def _parameters(template: str, operation: _Operation) -> list[dict[str, Any]]:
    """Returns the parameters in the path and in the query string."""
    in_path = {
        "name": http_schemas.MODEL_NAME if operation.body is None else {"const": http_infer.NAME},
        "version": TEXT | {"minLength": 1, "examples": ["live"]},
        "key": TEXT | {"minLength": 1},
    }
    names = re.findall(r"{(\w+)}", template)
    found = [{"name": name, "in": "path", "required": True, "schema": in_path[name]} for name in names]
    for name, schema in operation.query.items():
        found.append({"name": name, "in": "query", "required": name in operation.required, "schema": schema})
    return found


def _error(status: int) -> dict[str, Any]:
    """Returns the OpenAPI response for an error."""
    meaning, codes = ERRORS[status]
    schema = http_schemas.table({"error": TEXT, "code": {"enum": list(codes)}}, others=True)
    return {"description": meaning, "content": {JSON: {"schema": schema}}}
