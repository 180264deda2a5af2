"""The OpenAPI document of a node, served at /openapi.json.

`render` describes exactly the routes that the server has. A test makes requests from the document, sends them to real nodes, and
checks the responses against the document. The limits in the schemas come from the modules that enforce them."""

import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import KW_ONLY, dataclass, field
from typing import Any, Final

from node.io.config.abilities import abilities_of
from node.io.http.calls import UNMEASURED
from node.io.http.conditions import TAG_LIST
from node.io.http.ignored import IGNORED_HEADER, MAX_NAMES
from node.io.http.parameters import CONSISTENCY, MAX_INDEX, MAX_TIMEOUT_MS, SCHEMAS, integer_schema
from node.io.http.routes import manage, ranking, raw, test_model
from node.io.http.routes.models import MODELS
from node.io.http.tensors import FLOATS, HEADER_LENGTH, INTEGERS, MAX_DIMENSIONS
from node.io.http.wire import BINARY, JSON, NOT_MODIFIED, OPENAPI
from node.io.monitoring.metrics import CONTENT_TYPE
from node.ranking.batches import LARGEST_FACTOR
from node.ranking.commands import LIVE, MAX_BIAS, MAX_ROWS, MAX_TITLE_BYTES, MAX_VALUE, SERVING, TABLE_NAMES
from node.ranking.ids import MAX_ID_BYTES
from node.ranking.settings import MODEL_SETTING_NAMES, model_bounds
from node.version import VERSION

Schema = dict[str, Any]

TEXT: Final[Schema] = {"type": "string"}
BOOLEAN: Final[Schema] = {"type": "boolean"}
INTEGER: Final[Schema] = {"type": "integer"}
COUNT: Final[Schema] = {"type": "integer", "minimum": 0}
ANY_OBJECT: Final[Schema] = {"type": "object"}
CHAIN: Final[Schema] = {"type": "string", "pattern": "^[0-9a-f]{64}$", "description": "chain value: a hash of the log up to here"}
_TEXT_ID: Final = {"type": "string", "minLength": 1, "maxLength": MAX_ID_BYTES, "pattern": r"^[^\u0000]*$"}
_ID: Final = {"anyOf": [COUNT, _TEXT_ID], "description": f"a text has at most {MAX_ID_BYTES} bytes in UTF-8"}
"""The id of a user or an item."""


def table(required: Mapping[str, Any], optional: Mapping[str, Any] = frozendict(), *, others: bool = False) -> Schema:
    """Returns the schema of an object. `required`, `optional`: key -> schema of its value. `others`: whether the object may have
    other keys."""
    schema: Schema = {"type": "object", "properties": {**required, **optional}, "additionalProperties": others}
    return schema | ({"required": list(required)} if required else {})


def array(items: Schema, least: int = 0, most: int | None = None) -> Schema:
    """Returns the schema of a list of `items` with at least `least` and at most `most` elements (None: any number)."""
    schema: Schema = {"type": "array", "items": items}
    if least:
        schema["minItems"] = least
    if most is not None:
        schema["maxItems"] = most
    return schema


def nullable(schema: Schema) -> Schema:
    """Returns the schema of a value that may be null."""
    return {**schema, "type": [schema["type"], "null"]}


# ------------------------------------------------------------------------------------------------------ inference


_PARAMETERS: Final = nullable(ANY_OBJECT)


def _data(element: Schema, least: int, most: int) -> Schema:
    """Returns the schema of a tensor's data: `least` to `most` elements, in a flat list or in nested ones."""
    nested = array({"type": "array", "minItems": 1}, 1, most) | {"description": "the same elements in lists of equal length"}
    return {"anyOf": [array(element, least, most), nested]}


def _shape(most: int) -> Schema:
    length = {"anyOf": [integer_schema(1, most), {"const": -1}]}
    return array(length, 0, MAX_DIMENSIONS) | {"description": "`[n]`, the number of elements, or `[-1]`; other lengths must be 1"}


def _input(name: str, most: int, *, distinct: bool = False) -> Schema:
    """Returns the schema of an input tensor with at most `most` ids. `distinct`: no id may occur twice."""
    exact = ", ".join(f"below {inexact} in {datatype}" for datatype, inexact in FLOATS.items())
    number = COUNT | {"description": exact}
    kinds = []
    for datatypes, element in (([*INTEGERS, *FLOATS], number), (["BYTES"], _TEXT_ID)):
        data = _data(element, 1, most) | ({"uniqueItems": True} if distinct else {})
        required = {"name": {"const": name}, "datatype": {"enum": datatypes}, "shape": _shape(most), "data": data}
        kinds.append(table(required, {"parameters": _PARAMETERS}, others=True))
    if name in ranking.MAY_BE_EMPTY:
        empty = {"name": {"const": name}, "shape": {"enum": [[0], [1, 0], [0, 1]]}}
        kinds.append(table(empty, {"data": {"enum": [None, [], [[]]]}, "datatype": {}}, others=True))
    return {"anyOf": kinds}


def _optional(parameters: Mapping[str, Schema]) -> Schema:
    """Returns the schema of `parameters` in a request. Null stands for the default."""
    return nullable(table({}, {name: {"anyOf": [schema, {"type": "null"}]} for name, schema in parameters.items()}, others=True))


def _exactly(*items: Schema) -> Schema:
    """Returns the schema of a list with exactly these elements."""
    return {"type": "array", "prefixItems": list(items), "items": False, "minItems": len(items), "maxItems": len(items)}


IDENTITY: Final = {"type": ["string", "null"], "description": "repeated in the response"}
_BINARY_DATA: Final = BOOLEAN | {"description": "send the data as bytes after the JSON object"}


def _inputs() -> Schema:
    """Returns the schema of `inputs` in a rank request."""

    def has(*names: str) -> Schema:
        return {"contains": {"type": "object", "properties": {"name": {"enum": list(names)}}, "required": ["name"]}}

    tensors = [_input(name, most, distinct=name == "candidates") for name, most in ranking.INPUTS.items()]
    once = [has(name) | {"minContains": 0, "maxContains": 1} for name in ranking.INPUTS]
    subject = {"oneOf": [has("user", "session"), has("item")]}
    meaning = "each input at most once; `user` or `session` or both for a ranking, or `item` for similar items"
    return array({"anyOf": tensors}, 1, len(tensors)) | {"allOf": [*once, subject], "description": meaning}


def _outputs(names: Iterable[str]) -> Schema:
    """Returns the schema of `outputs` in a request."""
    unsupported = {"enum": [0, False, "", [], {}], "description": "not supported"}
    parameters = {"binary_data": _BINARY_DATA, "classification": unsupported, "shared_memory_region": unsupported}
    output = table({"name": {"enum": list(names)}}, {"parameters": _optional(parameters)}, others=True)
    return nullable(array(output)) | {"description": "the outputs to send; without it, all"}


INFERENCE_REQUEST: Final = table(
    {"inputs": _inputs()},
    {
        "id": IDENTITY,
        "parameters": _optional(SCHEMAS),
        "outputs": _outputs(ranking.ALL_OUTPUTS),
        **dict.fromkeys(SCHEMAS, False),
    },
    others=True,
)  # fmt: skip

_OUTPUT: Final = {
    "anyOf": [
        table(
            {
                "name": TEXT,
                "shape": array(COUNT, 1),
                "datatype": {"const": datatype},
                "data": array(element) | {"description": "missing if the data is sent as bytes after the JSON object"},
            },
            {"parameters": ANY_OBJECT},
        )
        for datatype, element in (("INT64", INTEGER), ("BYTES", TEXT))
    ]
}
INFERENCE_RESPONSE: Final = table(
    {
        "model_name": TEXT,
        "model_version": TEXT,
        "parameters": table(
            {
                "applied_index": COUNT,
                "chain": CHAIN,
                "tier": {"enum": ["fresh", "stale", "popularity", "static"]},
                "node_tier": {"enum": ["fresh", "stale"]},
                "source": {"enum": ["model", "popularity", "static"]},
                "node": TEXT,
                "domain": TEXT,
                "version": TEXT,
            },
            {
                "age_ms": {"type": "number", "minimum": 0},
                "ignored": TEXT | {"description": "names of the parameters and keys in the URL and body that have no effect"},
            },
        ),
        "outputs": array(_OUTPUT, 1),
    },
    {"id": TEXT},
)

# The model for tests.
_SIZE: Final = test_model.SIZE
_INT32: Final = integer_schema(-(1 << 31), (1 << 31) - 1)


def _test_tensor(name: str) -> Schema:
    fixed = {"name": {"const": name}, "datatype": {"const": "INT32"}, "shape": _shape(_SIZE)}
    return table({**fixed, "data": _data(_INT32, _SIZE, _SIZE)}, {"parameters": _PARAMETERS}, others=True)


TEST_REQUEST: Final = table(
    {"inputs": {"anyOf": [_exactly(*map(_test_tensor, names)) for names in (test_model.INPUTS, test_model.INPUTS[::-1])]}},
    {
        "id": IDENTITY,
        "parameters": _optional({"binary_data_output": SCHEMAS["binary_data_output"]}),
        "outputs": _outputs(test_model.OUTPUTS),
    },
    others=True,
)
TEST_RESPONSE: Final = table(
    {"model_name": TEXT, "model_version": TEXT, "outputs": array({"anyOf": [*map(_test_tensor, test_model.OUTPUTS)]})},
    {"id": TEXT},
)

# --------------------------------------------------------------------------------------------------------- models

_TENSOR: Final = table({"name": TEXT, "datatype": TEXT, "shape": array(INTEGER)}, {"optional": BOOLEAN})
SERVER: Final = table({"name": TEXT, "version": TEXT, "extensions": array(TEXT), "parameters": ANY_OBJECT})
MODEL_NAME: Final = {"enum": list(MODELS)}
MODEL: Final = table(
    {
        "name": MODEL_NAME,
        "versions": array(TEXT, 1),
        "platform": TEXT,
        "inputs": array(_TENSOR, 1),
        "outputs": array(_TENSOR, 1),
        "parameters": table(
            {}, dict.fromkeys(("users", "items", "recorded", "learned"), COUNT) | {"frozen": BOOLEAN, "serving": TEXT}
        ),
    }
)
MODEL_READY: Final = table({"name": MODEL_NAME, "ready": {"const": True}, "applied_index": COUNT})
_CONFIGURED: Final = table({"name": TEXT, "data_type": TEXT, "dims": array(INTEGER), "optional": BOOLEAN})
MODEL_CONFIG: Final = table(
    {
        "name": MODEL_NAME,
        "platform": TEXT,
        "backend": TEXT,
        "max_batch_size": COUNT,
        "input": array(_CONFIGURED, 1),
        "output": array(_CONFIGURED, 1),
    }
)
_DURATION: Final = table({"count": COUNT, "ns": COUNT})
STATISTICS: Final = table(
    {
        "model_stats": array(
            table(
                {
                    "name": MODEL_NAME,
                    "version": TEXT,
                    "last_inference": COUNT | {"description": "in milliseconds since 1970; 0 before the first request"},
                    "inference_count": COUNT | {"description": "users for whom items were ranked"},
                    "execution_count": COUNT | {"description": "successful requests"},
                    "inference_stats": table(dict.fromkeys(("success", "fail", *UNMEASURED), _DURATION)),
                    "response_stats": table({}),
                    "batch_stats": array(ANY_OBJECT, 0, 0),
                    "memory_usage": array(ANY_OBJECT, 0, 0),
                }
            )
        )
    }
)
INDEX: Final = array(table({"name": MODEL_NAME, "version": TEXT, "state": {"const": "READY"}}), 1)

# --------------------------------------------------------------------------------------------------------- writes

DEADLINE: Final = integer_schema(1, MAX_TIMEOUT_MS, 2000, "limits how long the node tries, in milliseconds")
_DEADLINE: Final = {"deadline_ms": DEADLINE}
_VALUE: Final = integer_schema(-MAX_VALUE, MAX_VALUE, 1, "the weight; negative for a dislike") | {"not": {"const": 0}}
_INTERACTION: Final = table({"user": _ID, "item": _ID}, {"value": _VALUE})
_ITEM: Final = table(
    {"item": _ID},
    {
        "title": {
            "type": ["string", "null"],
            "maxLength": MAX_TITLE_BYTES,
            "pattern": r"^[^\u0000]*$",
            "description": f"at most {MAX_TITLE_BYTES} bytes in UTF-8",
        },
        "bias": nullable(integer_schema(-MAX_BIAS, MAX_BIAS, description="in Q16: 65536 is 1.0")),
    },
)
_VERSION: Final = {"type": "string", "pattern": "^[ -~]{1,64}$"}
OBSERVE: Final = table({"interactions": array(_INTERACTION, 1, MAX_ROWS)}, _DEADLINE)
ITEMS: Final = table({"items": array(_ITEM, 1, MAX_ROWS)}, _DEADLINE)
_EXPECTED: Final = {"expected": nullable(_VERSION) | {"description": "the request fails unless this version serves now"}}
PUBLISH: Final = table({"version": _VERSION | {"not": {"enum": [LIVE, SERVING]}}}, {**_EXPECTED, **_DEADLINE})
_RESET: Final = BOOLEAN | {"description": "also set the model that learns, and popularity, back to this published version"}
ROLLBACK: Final = table({"version": _VERSION | {"not": {"const": SERVING}}}, {**_EXPECTED, "reset": _RESET, **_DEADLINE})
SWITCH: Final = table({}, _DEADLINE)
OF_ITEMS: Final = table({"items": array(_ID, 1, MAX_ROWS)}, _DEADLINE)
OF_USERS: Final = table({"users": array(_ID, 1, MAX_ROWS)}, _DEADLINE)
_FACTOR: Final = {"type": "number", "minimum": -LARGEST_FACTOR, "maximum": LARGEST_FACTOR}


def _factors(tables: list[str], most: int) -> Schema:
    row = table({"id": _ID, "factors": array(_FACTOR, 1, most)})
    return table({"table": {"enum": tables}, "rows": array(row, 1, MAX_ROWS)}, _DEADLINE)


FACTORS: Final = {
    "anyOf": [_factors([name for name in TABLE_NAMES if name != "bias"], manage.MAX_FACTORS), _factors(["bias"], 1)]
}
_SETTINGS: Final = {"model": {"enum": [1, 2, 3]}, "rules": {"enum": [1, 2, 3]}} | {
    name: integer_schema(*model_bounds(name)) for name in MODEL_SETTING_NAMES
}
CONFIGURE: Final = table({}, {"settings": nullable(table({}, _SETTINGS)), **_DEADLINE})
SETTINGS: Final = table({"revision": COUNT | {"description": "how often they were set"}, "settings": table({}, _SETTINGS)})

POSITION: Final = {"index": COUNT, "place": COUNT, "chain": CHAIN, "attempts": COUNT, "visible": BOOLEAN}


def written(**result: Schema) -> Schema:
    """Returns the schema of the response to a write. `result`: the schemas of the fields in its object `result`."""
    return table({**POSITION, "node": TEXT, "result": table(result)})


OBSERVED: Final = written(recorded=COUNT, learned=COUNT, frozen=BOOLEAN, total=COUNT)
UPSERTED: Final = written(new_items=COUNT)
PUBLISHED: Final = written(serving=TEXT, dropped=nullable(TEXT))
ROLLED_BACK: Final = written(serving=TEXT)
SWITCHED: Final = written(changed=BOOLEAN)
COUNTED: Final = written(count=COUNT | {"description": "ids for which this changed anything"}, unknown=COUNT)
FACTORS_SET: Final = written(count=COUNT, new=COUNT)
CONFIGURED: Final = written(model_before=COUNT, revision=COUNT) | {"required": ["result"]}

# --------------------------------------------------------------------------------------------------------- status

_ROLE: Final = {"role": TEXT, "leader": nullable(TEXT), "applied_index": COUNT, "tier": TEXT}
READY: Final = table({"ready": {"const": True}, "live": {"const": True}, "node": TEXT, "domain": TEXT, **_ROLE})
ALIVE: Final = table({"live": {"const": True}, "node": TEXT})
STATUS: Final = table({"node": TEXT, "cluster": TEXT, "domain": TEXT, "machine": TEXT, "protocol": TEXT, **_ROLE}, others=True)


# ---------------------------------------------------------------------------------------------------- operations


ERRORS: Final[dict[int, tuple[str, tuple[str, ...]]]] = {
    400: ("the request is invalid", ("bad_request", "bad_query", "bad_command", "malformed", "unsupported_condition")),
    403: ("the client may not send this request", ("cross_site", "wrong_certificate", "wrong_account", "not_permitted")),
    404: ("there is no such page, model, version, key or proof", ("not_found", "unknown", "no_proof")),
    405: ("the page does not exist for this method", ("method_not_allowed",)),
    408: ("the body did not arrive in time", ("too_slow",)),
    409: ("another version serves, the version exists, or the model or a member does not allow this", ("conflict", "exists")),
    412: ("the condition in If-Match or If-None-Match is false, and nothing was written", ("condition_failed",)),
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
    _: KW_ONLY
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
    is_conditional: bool = False
    """Whether it honours `If-Match` and `If-None-Match`."""


def _write(summary: str, body: Schema, response: Schema, *errors: int, required: tuple[str, ...] = ("body",)) -> _Operation:
    return _Operation(summary, response, errors=(404, *errors, *_WRITE), body=body, required=required)


_RANK: Final = _Operation(
    "Rank items for users",
    INFERENCE_RESPONSE,
    errors=(404,),
    body=INFERENCE_REQUEST,
    response_types=(JSON, BINARY),
    headers={HEADER_LENGTH: TEXT | {"description": "with binary tensors: length of the JSON object before them"}},
)
_TEST: Final = _Operation(
    "Add and subtract two tensors, to test a client",
    TEST_RESPONSE,
    errors=(404,),
    body=TEST_REQUEST,
    response_types=(JSON, BINARY),
)
_MODEL: Final = _Operation("Metadata of a model", MODEL, errors=(404,))
_MODEL_READY: Final = _Operation("Whether a model can be used", MODEL_READY, errors=(404,))
_MODEL_CONFIG: Final = _Operation("A model's inputs and outputs, in Triton's format", MODEL_CONFIG, errors=(404,))
_LIVE: Final = _Operation("Whether the process answers", ALIVE)
_READY: Final = _Operation("Whether the node answers rank requests", READY)
_KV_STATE: Final = {"x-applied-index": TEXT, "x-chain": CHAIN, "x-tier": TEXT, "x-age-ms": TEXT}
_ETAG: Final = {"etag": TEXT | {"description": "the strong entity tag of the value"}}
_CONDITIONS: Final = {
    "If-Match": "`*` or entity tags: the key must exist, and its value must have one of these tags",
    "If-None-Match": "`*`: the key must not exist; or entity tags, of which its value must have none",
}
_IGNORED: Final = {
    IGNORED_HEADER: TEXT | {"description": f"up to {MAX_NAMES} parameters of the URL that have no effect, percent-encoded"}
}

_READ: Final = {
    "consistency": CONSISTENCY | {"default": raw.DEFAULT_CONSISTENCY},
    "patience_ms": integer_schema(
        1,
        MAX_TIMEOUT_MS,
        description=f"how long the request may wait before the node refuses it; by default {raw.LINEARIZABLE_PATIENCE_MS} if it"
        f" is linearizable, and otherwise {raw.PATIENCE_MS}",
    ),
    "min_index": integer_schema(1, MAX_INDEX, description="the state must contain this log entry, such as your write"),
}

_OPERATIONS: Final = {
    "POST /v2/models/{name}/infer": _RANK,
    "POST /v2/models/{name}/versions/{version}/infer": _RANK,
    f"POST /v2/models/{test_model.NAME}/infer": _TEST,
    f"POST /v2/models/{test_model.NAME}/versions/{{version}}/infer": _TEST,
    "POST /v2/models/{name}/observe": _write("Record interactions", OBSERVE, OBSERVED, 409),
    "POST /v2/models/{name}/items": _write("Add or change items", ITEMS, UPSERTED),
    "POST /v2/models/{name}/publish": _write("Publish the live version under a new name", PUBLISH, PUBLISHED, 409),
    "POST /v2/models/{name}/rollback": _write("Let an existing version serve", ROLLBACK, ROLLED_BACK, 409),
    "POST /v2/models/{name}/freeze": _write("Stop learning", SWITCH, SWITCHED, required=()),
    "POST /v2/models/{name}/unfreeze": _write("Resume learning", SWITCH, SWITCHED, required=()),
    "POST /v2/models/{name}/hide": _write("Keep items out of all rankings", OF_ITEMS, COUNTED, 409),
    "POST /v2/models/{name}/unhide": _write("Let hidden items be ranked again", OF_ITEMS, COUNTED, 409),
    "POST /v2/models/{name}/delete": _write("Remove items from all versions", OF_ITEMS, COUNTED, 409),
    "POST /v2/models/{name}/forget": _write("Remove users from all versions", OF_USERS, COUNTED, 409),
    "POST /v2/models/{name}/factors": _write("Set factors that were trained elsewhere", FACTORS, FACTORS_SET, 409),
    "POST /v2/models/{name}/configure": _write("Change settings, or switch to a later model", CONFIGURE, CONFIGURED, 409),
    "GET /v2/models/{name}/settings": _Operation("The model's settings and limits", SETTINGS, errors=(404,)),
    "GET /v2/models/{name}": _MODEL,
    "GET /v2/models/{name}/versions/{version}": _MODEL,
    "GET /v2/models/{name}/ready": _MODEL_READY,
    "GET /v2/models/{name}/versions/{version}/ready": _MODEL_READY,
    "GET /v2/models/{name}/config": _MODEL_CONFIG,
    "GET /v2/models/{name}/versions/{version}/config": _MODEL_CONFIG,
    "GET /v2/models/{name}/stats": _Operation("Statistics of a model", STATISTICS, errors=(404,)),
    "GET /v2/models/{name}/versions/{version}/stats": _Operation(
        "Statistics of all versions of a model", STATISTICS, errors=(404,)
    ),
    "GET /v2/models/stats": _Operation("Statistics of all models", STATISTICS),
    "POST /v2/repository/index": _Operation("All models and versions", INDEX),
    "GET /v1/kv/{key}": _Operation(
        "Read the value of a key",
        {},
        errors=(404, 412),
        query=_READ,
        response_types=(BINARY,),
        headers=_KV_STATE | _ETAG,
        is_conditional=True,
    ),
    "PUT /v1/kv/{key}": _Operation(
        "Set the value of a key",
        table(POSITION),
        errors=(412, *_WRITE),
        headers=_ETAG,
        is_conditional=True,
        body={},
        query={"deadline_ms": DEADLINE},
        required=(),
        body_type=BINARY,
    ),
    "POST /v1/query": _Operation(
        "Query the state machine",
        {},
        errors=(),
        body={},
        query=_READ,
        response_types=(BINARY,),
        headers=_KV_STATE,
        required=(),
        body_type=BINARY,
    ),
    "POST /v1/command": _Operation(
        "Submit a command to the state machine",
        {},
        errors=_WRITE,
        body={},
        query={"deadline_ms": DEADLINE},
        response_types=(BINARY,),
        headers={"x-applied-index": TEXT, "x-place": TEXT, "x-chain": CHAIN},
        required=(),
        body_type=BINARY,
    ),
    "GET /v1/proof": _Operation(
        "The finality proof of a log entry",
        ANY_OBJECT,
        errors=(404,),
        query={"index": {"type": "integer", "minimum": 1, "maximum": MAX_INDEX}},
        required=("index",),
    ),
    "GET /livez": _LIVE,
    "GET /v2/health/live": _LIVE,
    "GET /readyz/serve": _READY,
    "GET /v2/health/ready": _READY,
    "GET /readyz/write": _Operation("Whether writes succeed; 503 within five seconds after they have stopped", READY),
    "GET /status": _Operation("The status of the node", STATUS),
    "GET /v2": _Operation("Name and version of the server", SERVER),
    "GET /metrics": _Operation("Metrics for Prometheus", TEXT, response_types=(CONTENT_TYPE,)),
    "GET /openapi.json": _Operation("This document", ANY_OBJECT, response_types=(OPENAPI,)),
}


def render(routes: Iterable[tuple[str, str]], protocol: str) -> bytes:
    """Returns the document as JSON. `routes`: the methods and paths of the server. `protocol`: that of the cluster. With `bft`,
    the document says that responses are marked as unverified, because a single node may be Byzantine."""
    byzantine = abilities_of(protocol).byzantine
    paths: dict[str, dict[str, Any]] = {}
    for method, template in routes:
        operation = _OPERATIONS[f"{method} {template}"]
        paths.setdefault(template, {})[method.lower()] = _describe(method, template, operation, byzantine)
    return json.dumps(
        {
            "openapi": "3.1.0",
            "info": {
                "title": "Ridethrough",
                "version": VERSION,
                "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
                "description": "Rank items, train the model, and check the health of a node. HEAD works where GET does. Inference"
                " requests may have binary tensors, as in the Open Inference Protocol's extension. A parameter in the URL that an"
                f" operation does not list has no effect, and the response names it in the header {IGNORED_HEADER}."
                " A write with a conditional header that its operation does not list is refused.",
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
    headers = {**operation.headers, **_IGNORED, **({"x-unverified": {"const": "true"}} if unverified else {})}
    succeeded: dict[str, Any] = {
        "description": "done",
        "content": {kind: {"schema": schema if kind == JSON else {}} for kind in operation.response_types},
        "headers": {name: {"schema": value} for name, value in headers.items()},
    }
    statuses = sorted({*_EVERYWHERE, *operation.errors, *(() if operation.body is None else _WITH_BODY)})
    described: dict[str, Any] = {
        "operationId": re.sub(r"[^a-z0-9]+", "_", f"{method}{template}".lower()).strip("_"),
        "summary": operation.summary,
        "parameters": _parameters(template, operation),
        "responses": {"200": succeeded, **{str(status): {"$ref": f"#/components/responses/{status}"} for status in statuses}},
    }
    if operation.is_conditional and method == "GET":
        described["responses"][str(NOT_MODIFIED)] = {
            "description": "the value matches If-None-Match",
            "headers": succeeded["headers"],
        }
    if operation.body is not None:
        content = {operation.body_type: {"schema": operation.body}}
        described["requestBody"] = {"required": "body" in operation.required, "content": content}
    return described


def _parameters(template: str, operation: _Operation) -> list[dict[str, Any]]:
    """Returns the parameters in the path, in the query string and in headers."""
    in_path = {
        "name": MODEL_NAME if operation.body is None and operation.response is not SETTINGS else {"const": ranking.NAME},
        "version": TEXT | {"minLength": 1, "examples": ["live"]},
        "key": TEXT | {"minLength": 1, "description": "a slash in it may be sent as it is, or as %2F"},
    }
    names = re.findall(r"{(\w+)}", template)
    found = [{"name": name, "in": "path", "required": True, "schema": in_path[name]} for name in names]
    for name, schema in operation.query.items():
        found.append({"name": name, "in": "query", "required": name in operation.required, "schema": schema})
    if operation.is_conditional:
        for name, meaning in _CONDITIONS.items():
            found.append({"name": name, "in": "header", "description": meaning, "schema": TEXT | {"pattern": TAG_LIST}})
    return found


def _error(status: int) -> dict[str, Any]:
    """Returns the OpenAPI response for an error."""
    meaning, codes = ERRORS[status]
    schema = table({"error": TEXT, "code": {"enum": list(codes)}}, others=True)
    return {"description": meaning, "content": {JSON: {"schema": schema}}}
