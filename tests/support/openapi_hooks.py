"""Corrects the valid requests that schemathesis makes, where a rule cannot be written as a JSON schema."""

from typing import Any

import schemathesis
from schemathesis import Case, GenerationMode, HookContext

from node.io.http.parameters import SCHEMAS
from node.io.http.routes import test_model
from node.io.http.routes.ranking import MAX_CELLS
from node.io.http.tensors import INTEGERS


@schemathesis.hook
def before_call(context: HookContext, case: Case, kwargs: dict[str, Any]) -> None:
    """Let each tensor have rows of equal length and the shape of its data. Limit the number of items for all users together,
    and that of reserved places. Let conditions follow their pattern."""
    if case.meta is None or case.meta.generation.mode != GenerationMode.POSITIVE:
        return
    for name in ("If-Match", "If-None-Match"):
        if case.headers.get(name) == "0":  # schemathesis' coverage phase sends this as valid, although the pattern excludes it
            case.headers[name] = "*"
    if type(case.body) is not dict:
        return
    if case.path.endswith("/configure"):  # settings depend on each other, and low limits would refuse the other requests
        case.body["settings"] = {"model": 3}
    if case.body.get("version") == "live":
        case.body.pop("reset", None)
    for tensor in case.body["inputs"] if case.path.endswith("/infer") else ():
        if tensor.get("data") in (None, [], [[]]):
            continue
        if tensor["name"] == "item":  # an unknown item is refused
            tensor["name"] = "user"
        size = test_model.SIZE if "simple" in case.path else len(tensor["data"])
        is_nested = type(tensor["data"][0]) is list
        if is_nested or tensor["datatype"] not in INTEGERS:  # limits on the bytes of texts, and on floating-point ids
            ids = [str(place) if tensor["datatype"] == "BYTES" else place for place in range(size)]
            tensor["data"] = [ids] if is_nested else ids
        tensor["shape"] = [1, size] if is_nested else [size]
        parameters = case.body.get("parameters") or {}
        parameters.pop("strict", None)  # refuses unknown users
        if tensor["name"] == "user" and parameters.get("k"):
            parameters["k"] = min(parameters["k"], MAX_CELLS // size)
        if parameters.get("new_items"):
            most = min(parameters.get("k") or SCHEMAS["k"]["default"], parameters.get("newest") or SCHEMAS["newest"]["default"])
            parameters["new_items"] = min(parameters["new_items"], most)
