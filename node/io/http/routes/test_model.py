"""The model `simple`, which adds and subtracts two tensors. With it, you can test a client, a certificate or a gateway without
data and without the ranking model.

Its name and tensors are those of the model that the examples of Triton's clients use, so these examples run against a node."""

from typing import Any, Final

import trio

from node.io.http.calls import Call, Route
from node.io.http.parameters import check_boolean, check_integer, check_object, show
from node.io.http.tensors import inference_response, read_data, read_identity, read_outputs, split_body
from node.io.http.wire import HttpError, Response, bad_request
from node.protocol import Rights

NAME: Final = "simple"
VERSION: Final = "1"
INPUTS: Final = ("INPUT0", "INPUT1")
OUTPUTS: Final = ("OUTPUT0", "OUTPUT1")
"""The sum and the difference."""
SIZE: Final = 16
"""Elements in each tensor. Its shape is [1, 16]."""
_LIMIT: Final = 1 << 31


def check_version(call: Call) -> None:
    """Raises HttpError 404 if the path names a version other than `VERSION`."""
    version = call.path.get("version", VERSION)
    if version != VERSION:
        raise HttpError(404, f"there is no version {version!r:.80} of {NAME}; there is only {VERSION}", "not_found")


async def _infer(call: Call) -> Response:
    began, rows = trio.current_time(), 0
    try:
        response, rows = _add_and_subtract(call), 1
        return response
    finally:
        call.state.inferences[NAME].add(trio.current_time() - began, rows)


def _add_and_subtract(call: Call) -> Response:
    """Returns the sum and the difference of the inputs. Raises HttpError if the request is invalid."""
    check_version(call)
    table, binary = split_body(call.headers, call.body)
    identity = read_identity(table)
    given: dict[str, list[int]] = {}
    tensors = table.get("inputs")
    for place, tensor in enumerate(tensors if type(tensors) is list else []):
        where = f"inputs[{place}]"
        if type(tensor) is not dict or tensor.get("name") not in INPUTS or tensor.get("datatype") != "INT32":
            raise bad_request(f"{where} must be a tensor INPUT0 or INPUT1 of datatype INT32, not {show(tensor)}")
        if tensor["name"] in given:
            raise bad_request(f"{where}: {tensor['name']} appears twice")
        data = read_data(tensor, where, SIZE, binary)
        given[tensor["name"]] = [check_integer(value, f"{where}.data", -_LIMIT, _LIMIT - 1) for value in data]
    if len(given) != len(INPUTS) or any(len(data) != SIZE for data in given.values()):
        raise bad_request(f"inputs must be INPUT0 and INPUT1, each with the datatype INT32 and the shape [1, {SIZE}]")
    if binary is not None:
        binary.check_end()
    pairs = list(zip(given["INPUT0"], given["INPUT1"], strict=True))
    results = {"OUTPUT0": _tensor([a + b for a, b in pairs]), "OUTPUT1": _tensor([a - b for a, b in pairs])}
    body: dict[str, Any] = {"model_name": NAME, "model_version": VERSION}
    if identity is not None:
        body["id"] = identity
    wanted = check_object(table.get("parameters"), "parameters").get("binary_data_output")
    as_bytes = wanted is not None and check_boolean(wanted, "parameters.binary_data_output")
    return inference_response(body, results, read_outputs(table.get("outputs"), OUTPUTS, as_bytes))


def _tensor(values: list[int]) -> dict[str, Any]:
    """Returns an output. Numbers that do not fit into 32 bits wrap around, as they do in other implementations of this model."""
    data = [(value + _LIMIT) % (2 * _LIMIT) - _LIMIT for value in values]
    return {"shape": [1, SIZE], "datatype": "INT32", "data": data}


ROUTES: Final = (
    Route("POST", f"/v2/models/{NAME}/infer", _infer, "reads", Rights.MONITORING),
    Route("POST", f"/v2/models/{NAME}/versions/{{version}}/infer", _infer, "reads", Rights.MONITORING),
)
