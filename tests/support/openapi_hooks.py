"""Corrects the valid requests that schemathesis makes, where a rule cannot be written as a JSON schema."""

from __future__ import annotations

from typing import Any

import schemathesis
from schemathesis import Case, GenerationMode, HookContext

from node.io.http.routes.ranking import MAX_CELLS


@schemathesis.hook
def before_call(context: HookContext, case: Case, kwargs: dict[str, Any]) -> None:
    """Let the shape of each tensor be the length of its data, and limit the number of items for all users together."""
    if case.meta is None or case.meta.generation.mode != GenerationMode.POSITIVE or not case.path.endswith("/infer"):
        return
    if "simple" in case.path or type(case.body) is not dict:
        return
    for tensor in case.body["inputs"]:
        tensor["shape"] = [len(tensor["data"])]
        if tensor["datatype"] == "BYTES":  # today, all ids are integers
            tensor["data"] = [str(place) for place in range(len(tensor["data"]))]
        parameters = case.body.get("parameters", {})
        parameters.pop("strict", None)  # refuses unknown users
        if tensor["name"] == "user" and "k" in parameters:
            parameters["k"] = min(parameters["k"], MAX_CELLS // len(tensor["data"]))
