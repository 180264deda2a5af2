"""What a node says about its models: metadata, readiness, configuration, statistics. The pages are those of the Open Inference
Protocol v2 and of its extensions in Triton, whose clients use them."""

from dataclasses import dataclass
from typing import Any, Final

from node.io.http.calls import Call, Route, status_of
from node.io.http.routes import ranking, test_model
from node.io.http.routes.ranking import model_statistics, require_version, unknown_model
from node.io.http.wire import HttpError, Response, json_response
from node.protocol import Rights
from node.ranking.commands import SERVING


@dataclass(frozen=True, slots=True)
class Model:
    """The description of a model."""

    platform: str
    inputs: list[dict[str, Any]]
    """Names, datatypes and shapes of the input tensors."""
    outputs: list[dict[str, Any]]


def _tensor(name: str, datatype: str, *shape: int) -> dict[str, Any]:
    return {"name": name, "datatype": datatype, "shape": list(shape)}


MODELS: Final = {
    ranking.NAME: Model(
        "ridethrough_fism",
        [{**_tensor(name, "INT64", -1), "optional": True} for name in ranking.INPUTS],
        [
            _tensor(name, datatype, *([-1, -1] if name in ("items", "scores") else [-1]))
            for name, datatype in ranking.OUTPUTS.items()
        ],
    ),
    test_model.NAME: Model(
        "ridethrough_test",
        [_tensor(name, "INT32", 1, test_model.SIZE) for name in test_model.INPUTS],
        [_tensor(name, "INT32", 1, test_model.SIZE) for name in test_model.OUTPUTS],
    ),
}
"""The models of a node, by name."""


async def _find(call: Call) -> tuple[str, Model, dict[str, Any]]:
    """Returns the name and the description of the model that the path names, and the replica's statistics about it
    (`model_statistics`). These are empty for the model for tests, which is not in the replica. Raises HttpError 404 if there is
    no such model or version, and 503 if the replica does not answer."""
    name = call.path["name"]
    if name not in MODELS:
        raise unknown_model(name)
    if name == test_model.NAME:
        test_model.check_version(call)
        return name, MODELS[name], {}
    return name, MODELS[name], await require_version(call, call.path.get("version", SERVING))


async def _model(call: Call) -> Response:
    name, model, stats = await _find(call)
    parameters = {key: stats[key] for key in ("users", "items", "recorded", "learned", "frozen", "serving") if key in stats}
    return json_response(
        {
            "name": name,
            "versions": ["live", *stats["versions"]] if stats else [test_model.VERSION],
            "platform": model.platform,
            "inputs": model.inputs,
            "outputs": model.outputs,
            "parameters": parameters,
        }
    )


async def _ready(call: Call) -> Response:
    status = await status_of(call)
    name = call.path["name"]
    try:
        await _find(call)
    except HttpError as error:
        if error.status == 404 and "version" in call.path and call.rights < Rights.MONITORING:
            raise HttpError(404, "there is no such model or version", "not_found") from None  # without the versions' names
        if error.status != 503:
            raise
        error.extra |= {"name": name, "ready": False}
        raise
    return json_response({"name": name, "ready": True, "applied_index": status.get("applied_index")})


async def _config(call: Call) -> Response:
    """GET /v2/models/{name}/config: the model's tensors in the form of Triton's model configuration."""
    name, model, _ = await _find(call)
    parts = {
        kind: [
            {
                "name": tensor["name"],
                "data_type": "TYPE_STRING" if tensor["datatype"] == "BYTES" else f"TYPE_{tensor['datatype']}",
                "dims": tensor["shape"],
                "optional": tensor.get("optional", False),
            }
            for tensor in tensors
        ]
        for kind, tensors in (("input", model.inputs), ("output", model.outputs))
    }
    return json_response({"name": name, "platform": model.platform, "backend": "ridethrough", "max_batch_size": 0, **parts})


async def _statistics(call: Call) -> Response:
    """GET /v2/models/{name}/stats, and GET /v2/models/stats for all models. A version in the path must exist, but the
    statistics are those of all versions."""
    name = call.path.get("name")
    if "version" in call.path:
        await _find(call)
    elif name is not None and name not in MODELS:
        raise unknown_model(name)
    shown = MODELS if name is None else [name]
    counted = call.state.inferences
    return json_response({"model_stats": [counted[model].to_json(model) for model in shown]})


async def _index(call: Call) -> Response:
    """POST /v2/repository/index: all models and versions. Each of them is always ready."""
    stats = await model_statistics(call)
    versions = {ranking.NAME: ["live", *stats["versions"]], test_model.NAME: [test_model.VERSION]}
    entries = [{"name": name, "version": version, "state": "READY"} for name in versions for version in versions[name]]
    return json_response(entries)


ROUTES: Final = (
    Route("GET", "/v2/models/stats", _statistics, "reads", Rights.MONITORING),
    Route("GET", "/v2/models/{name}", _model, "reads", Rights.MONITORING),
    Route("GET", "/v2/models/{name}/ready", _ready, "reads", Rights.PROBE),
    Route("GET", "/v2/models/{name}/config", _config, "reads", Rights.MONITORING),
    Route("GET", "/v2/models/{name}/stats", _statistics, "reads", Rights.MONITORING),
    Route("GET", "/v2/models/{name}/versions/{version}", _model, "reads", Rights.MONITORING),
    Route("GET", "/v2/models/{name}/versions/{version}/ready", _ready, "reads", Rights.PROBE),
    Route("GET", "/v2/models/{name}/versions/{version}/config", _config, "reads", Rights.MONITORING),
    Route("GET", "/v2/models/{name}/versions/{version}/stats", _statistics, "reads", Rights.MONITORING),
    Route("POST", "/v2/repository/index", _index, "reads", Rights.MONITORING),
)
