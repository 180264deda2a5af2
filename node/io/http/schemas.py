"""JSON schemas of the bodies of requests and responses. Limits come from the modules that enforce them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from node.io.http import infer
from node.io.http import test_model as http_test_model
from node.io.http.models import MODELS
from node.io.http.parameters import SCHEMAS, integer_schema
from node.io.http.tensors import INTEGERS
from node.ranking.commands import LIVE, MAX_BIAS, MAX_ROWS, MAX_TITLE, MAX_VALUE, SERVING
from node.ranking.ids import MAX_ID
from node.ranking.queries import MAX_CANDIDATES

Schema = dict[str, Any]

TEXT: Final[Schema] = {"type": "string"}
BOOLEAN: Final[Schema] = {"type": "boolean"}
INTEGER: Final[Schema] = {"type": "integer"}
COUNT: Final[Schema] = {"type": "integer", "minimum": 0}
ANY_OBJECT: Final[Schema] = {"type": "object"}
CHAIN: Final[Schema] = {"type": "string", "pattern": "^[0-9a-f]{64}$", "description": "chain value: a hash of the log up to here"}
_TEXT_ID: Final = {"type": "string", "minLength": 1, "maxLength": MAX_ID, "pattern": r"^[^\u0000]*$"}
_ID: Final = {"anyOf": [COUNT, _TEXT_ID], "description": f"a text has at most {MAX_ID} bytes in UTF-8"}
"""The id of a user or an item."""


def table(required: Mapping[str, Any], optional: Mapping[str, Any] | None = None, *, others: bool = False) -> Schema:
    """Returns the schema of an object. `required`, `optional`: key -> schema of its value. `others`: whether the object may have
    other keys."""
    schema: Schema = {"type": "object", "properties": {**required, **(optional or {})}, "additionalProperties": others}
    return schema | ({"required": list(required)} if required else {})


def array(items: Schema, least: int = 0, most: int | None = None) -> Schema:
    """Returns the schema of a list of `items` with at least `least` and at most `most` elements (None: any number)."""
    schema: Schema = {"type": "array", "items": items}
    return schema | ({"minItems": least} if least else {}) | ({} if most is None else {"maxItems": most})


def nullable(schema: Schema) -> Schema:
    """Returns the schema of a value that may be null."""
    return {**schema, "type": [schema["type"], "null"]}


# ------------------------------------------------------------------------------------------------------ inference


def _input(name: str, most: int, *, distinct: bool = False) -> Schema:
    """Returns the schema of an input tensor with at most `most` ids. `distinct`: no id may occur twice."""
    kinds = []
    for datatypes, element in ((list(INTEGERS), COUNT), (["BYTES"], _TEXT_ID)):
        data = array(element, 1, most) | ({"uniqueItems": True} if distinct else {})
        shape = array(integer_schema(1, most), 1, 4) | {"description": "`[n]`, the length of `data`"}
        required = {"name": {"const": name}, "datatype": {"enum": datatypes}, "shape": shape, "data": data}
        kinds.append(table(required, {"parameters": ANY_OBJECT}))
    return {"anyOf": kinds}


def _exactly(*items: Schema) -> Schema:
    """Returns the schema of a list with exactly these elements."""
    return {"type": "array", "prefixItems": list(items), "items": False, "minItems": len(items), "maxItems": len(items)}


IDENTITY: Final = {"type": ["string", "null"], "minLength": 1, "description": "repeated in the response"}
_USER: Final = _input("user", infer.MAX_USERS)
_CANDIDATES: Final = _input("candidates", MAX_CANDIDATES, distinct=True)
_BINARY_DATA: Final = BOOLEAN | {"description": "send the data as bytes after the JSON object"}


def _outputs(names: Iterable[str]) -> Schema:
    """Returns the schema of `outputs` in a request."""
    parameters = {"binary_data": _BINARY_DATA, "classification": False, "shared_memory_region": False}
    output = table({"name": {"enum": list(names)}}, {"parameters": table({}, parameters, others=True)})
    return nullable(array(output)) | {"description": "the outputs to send; without it, all"}


INFERENCE_REQUEST: Final = table(
    {"inputs": {"anyOf": [_exactly(_USER), _exactly(_USER, _CANDIDATES), _exactly(_CANDIDATES, _USER)]}},
    {
        "id": IDENTITY,
        "parameters": table({}, SCHEMAS, others=True),
        "outputs": _outputs(infer.OUTPUTS),
    },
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
                "ignored": TEXT | {"description": "names of the request's parameters that this node does not know"},
            },
        ),
        "outputs": array(_OUTPUT, 1),
    },
    {"id": TEXT},
)

# The model for tests.
_SIZE: Final = http_test_model.SIZE
_INT32: Final = integer_schema(-(1 << 31), (1 << 31) - 1)


def _test_tensor(name: str) -> Schema:
    fixed = {"name": {"const": name}, "datatype": {"const": "INT32"}, "shape": {"enum": [[1, _SIZE], [_SIZE]]}}
    return table({**fixed, "data": array(_INT32, _SIZE, _SIZE)}, {"parameters": ANY_OBJECT})


TEST_REQUEST: Final = table(
    {"inputs": _exactly(*map(_test_tensor, http_test_model.INPUTS))},
    {
        "id": IDENTITY,
        "parameters": table({}, {"binary_data_output": SCHEMAS["binary_data_output"]}, others=True),
        "outputs": _outputs(http_test_model.OUTPUTS),
    },
)
TEST_RESPONSE: Final = table(
    {"model_name": TEXT, "model_version": TEXT, "outputs": array({"anyOf": [*map(_test_tensor, http_test_model.OUTPUTS)]})},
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
                    "inference_count": COUNT | {"description": "users for whom items were ranked"},
                    "execution_count": COUNT | {"description": "successful requests"},
                    "inference_stats": table({"success": _DURATION, "fail": _DURATION}),
                }
            )
        )
    }
)
INDEX: Final = array(table({"name": MODEL_NAME, "version": TEXT, "state": {"const": "READY"}}), 1)

# --------------------------------------------------------------------------------------------------------- writes

DEADLINE: Final = integer_schema(1, 10_000, 2000, "limits how long the node tries, in milliseconds")
_DEADLINE: Final = {"deadline_ms": DEADLINE}
_INTERACTION: Final = table({"user": _ID, "item": _ID}, {"value": integer_schema(1, MAX_VALUE, 1)})
_ITEM: Final = table(
    {"item": _ID},
    {
        "title": {
            "type": ["string", "null"],
            "maxLength": MAX_TITLE,
            "pattern": r"^[^\u0000]*$",
            "description": f"at most {MAX_TITLE} bytes in UTF-8",
        },
        "bias": nullable(integer_schema(-MAX_BIAS, MAX_BIAS, description="in Q16: 65536 is 1.0")),
    },
)
_VERSION: Final = {"type": "string", "pattern": "^[ -~]{1,64}$"}
OBSERVE: Final = table({"interactions": array(_INTERACTION, 1, MAX_ROWS)}, _DEADLINE)
ITEMS: Final = table({"items": array(_ITEM, 1, MAX_ROWS)}, _DEADLINE)
_EXPECTED: Final = {"expected": nullable(_VERSION) | {"description": "the request fails unless this version serves now"}}
PUBLISH: Final = table({"version": _VERSION | {"not": {"enum": [LIVE, SERVING]}}}, {**_EXPECTED, **_DEADLINE})
ROLLBACK: Final = table({"version": _VERSION | {"not": {"const": SERVING}}}, {**_EXPECTED, **_DEADLINE})
SWITCH: Final = table({}, _DEADLINE)

POSITION: Final = {"index": COUNT, "place": COUNT, "chain": CHAIN, "attempts": COUNT, "visible": BOOLEAN}


def written(**result: Schema) -> Schema:
    """Returns the schema of the response to a write. `result`: the schemas of the fields in its object `result`."""
    return table({**POSITION, "node": TEXT, "result": table(result)})


OBSERVED: Final = written(recorded=COUNT, learned=COUNT, frozen=BOOLEAN, total=COUNT)
UPSERTED: Final = written(new_items=COUNT)
PUBLISHED: Final = written(serving=TEXT, dropped=nullable(TEXT))
ROLLED_BACK: Final = written(serving=TEXT)
SWITCHED: Final = written(changed=BOOLEAN)

# --------------------------------------------------------------------------------------------------------- status

_ROLE: Final = {"role": TEXT, "leader": nullable(TEXT), "applied_index": COUNT, "tier": TEXT}
READY: Final = table({"ready": {"const": True}, "node": TEXT, "domain": TEXT, **_ROLE})
ALIVE: Final = table({"live": {"const": True}, "node": TEXT})
STATUS: Final = table({"node": TEXT, "cluster": TEXT, "domain": TEXT, "machine": TEXT, "protocol": TEXT, **_ROLE}, others=True)
