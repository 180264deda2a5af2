"""Ranking over HTTP, in the form of the Open Inference Protocol v2."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

import trio

from node.io.http.calls import Backend, Call, Handler, HttpError, ask, bad_request, first_duplicate, show
from node.io.http.parameters import TEXT_IDS, RankParameters, read_rank_parameters
from node.io.http.tensors import BinaryData, Outputs, inference_response, read_identity, read_ids, read_outputs, split_body
from node.io.http.wire import Response
from node.protocol import Answer, Consistency
from node.ranking import queries
from node.ranking.commands import SERVING
from node.ranking.ids import Id
from node.ranking.queries import MAX_CANDIDATES, MODEL, Ranking

NAME: Final = "feed"
"""Name of the ranking model."""
MAX_USERS: Final = 64
"""Maximum number of users in one request."""
USERS_AT_ONCE: Final = 4
"""Maximum number of users of one request that are ranked concurrently. With more, a single client could fill the replica's
queue."""
MAX_CELLS: Final = 10_000
"""Maximum number of items in one response: the number of users times `k`, the number of items for each."""
NO_ITEM: Final = -1
"""Fills the rest of a row in output `items` if there are fewer than k items. With text ids, an empty text is used instead."""
NO_SCORE: Final = -(1 << 63)
"""Fills the rest of a row in output `scores`. It is lower than every real score."""
MODEL_SCALE: Final = 1 << 32
"""Scores are integers. Divide by this number to get the model's value."""

INFER_PATH: Final = f"/v2/models/{NAME}/infer"
"""Path of rank requests that name no version."""

OUTPUTS: Final = {"items": "INT64", "scores": "INT64", "count": "INT64", "source": "BYTES", "applied_index": "INT64"}
"""Output tensor -> its datatype. `items` is BYTES if it has text ids."""
_OUTPUT_NAMES: Final = tuple(OUTPUTS)


@dataclass(slots=True)
class Inference:
    """A rank request, parsed and validated."""

    identity: str | None
    """`id` of the request, which the response repeats."""
    users: list[Id]
    candidates: list[Id] | None
    parameters: RankParameters
    ignored: tuple[str, ...]
    """Names of parameters that this node does not know."""
    outputs: Outputs


# ---------------------------------------------------------------------------------------------- parsing requests


def read_inference(table: dict[str, Any], binary: BinaryData | None = None) -> Inference:
    """Parse and validate an inference request. `table`: its JSON object. `binary`: the data after it. Raises HttpError 400."""
    identity = read_identity(table)
    parameters, ignored = read_rank_parameters(table.get("parameters", {}))
    inputs = _read_inputs(table.get("inputs"), binary)
    if "user" not in inputs:
        raise bad_request("input user is missing: a tensor [n] of user ids, INT64 or BYTES")
    users = inputs["user"]
    if len(users) > MAX_USERS:
        raise bad_request(f"input user has {len(users)} users; at most {MAX_USERS} are allowed in one request")
    candidates = inputs.get("candidates")
    if candidates is not None and len(set(candidates)) != len(candidates):
        raise bad_request(f"input candidates contains item {first_duplicate(candidates)} twice")
    if parameters.k * len(users) > MAX_CELLS:
        text = f"{len(users)} users times k = {parameters.k} is more than {MAX_CELLS}; split it into several requests"
        raise bad_request(text)
    outputs = read_outputs(table.get("outputs"), _OUTPUT_NAMES, parameters.binary_data_output)
    return Inference(identity, users, candidates, parameters, ignored, outputs)


def _read_inputs(inputs: Any, binary: BinaryData | None) -> dict[str, list[Id]]:
    """Returns the data of the input tensors by name. Raises HttpError 400 if they are invalid."""
    if type(inputs) is not list:
        raise bad_request(f"inputs must be a list of tensors, not {show(inputs)}")
    found: dict[str, list[Id]] = {}
    for place, tensor in enumerate(inputs):
        where = f"inputs[{place}]"
        if type(tensor) is not dict:
            raise bad_request(f"{where} must be an object, not {show(tensor)}")
        name = tensor.get("name")
        if name not in ("user", "candidates"):
            raise bad_request(f"{where}.name is {show(name)}; the inputs are user and candidates")
        if name in found:
            raise bad_request(f"{where}: input {name} occurs twice")
        found[name] = read_ids(tensor, where, MAX_CANDIDATES, binary)
    if binary is not None:
        binary.check_end()
    return found


# ------------------------------------------------------------------------------------------------------ inference


def require_model(call: Call) -> None:
    """Raises HttpError 404 if the path does not name the ranking model."""
    if call.path["name"] != NAME:
        raise unknown_model(call.path["name"])


def unknown_model(name: str) -> HttpError:
    """Returns the error for a request that names another model. Clients of the protocol recognise it by its first words."""
    return HttpError(404, f"Request for unknown model: there is no model {name!r:.80}; the ranking model is {NAME}", "not_found")


async def _infer(call: Call) -> Response:
    require_model(call)
    began, users = trio.current_time(), 0
    try:
        wanted = read_inference(*split_body(call.headers, call.body))
        rows = await _answer(call, wanted, call.path.get("version", SERVING))
        users = len(rows)
        return response_to(wanted, rows, call.backend)
    finally:
        call.state.inferences[NAME].add(trio.current_time() - began, users)


async def _answer(call: Call, wanted: Inference, version: str) -> list[tuple[Answer, Ranking]]:
    """Returns the replica's answer for each user. Raises HttpError 404 if there is no such version, and as `ask` does."""
    if wanted.parameters.consistency[0] != Consistency.ANY or wanted.parameters.min_index:
        call.use_waiting_slot()
    try:
        return await _rank_all(call, wanted, version)
    except HttpError as error:
        # The replica refused the query as invalid, but does not say whether the version is unknown or something else is wrong.
        # For an unknown version, raise a 404 that lists the known ones.
        if error.code == "bad_query" and version != SERVING:
            await require_version(call, version)
        raise


async def _rank_all(call: Call, wanted: Inference, version: str) -> list[tuple[Answer, Ranking]]:
    """Rank items for each user. Returns one answer per user, in the order of the request.

    All users are ranked with the same version of the model. `version` can be `serving`: the version that serves at the moment,
    which may change between two queries. So the first user is ranked alone, and the others with the version that the first answer
    names.

    Raises HttpError if the ranking fails for a user. If it fails for several, the error is that of the first in the request."""
    first = await _rank(call, wanted, wanted.users[0], version)
    rows: list[tuple[Answer, Ranking]] = [first] * len(wanted.users)
    failures: dict[int, HttpError] = {}

    others = iter(enumerate(wanted.users[1:], 1))

    async def rank_some() -> None:
        for place, user in others:
            try:
                rows[place] = await _rank(call, wanted, user, first[1].version)
            except HttpError as error:
                failures[place] = error
                return

    if len(rows) > 1:
        async with trio.open_nursery() as nursery:
            for _ in range(min(USERS_AT_ONCE, len(rows) - 1)):
                nursery.start_soon(rank_some)
    if failures:
        raise failures[min(failures)]
    return rows


async def _rank(call: Call, wanted: Inference, user: Id, version: str) -> tuple[Answer, Ranking]:
    parameters = wanted.parameters
    query = queries.rank(
        user,
        parameters.k,
        wanted.candidates,
        exclude_seen=parameters.exclude_seen,
        version=version,
        strict=parameters.strict,
        fallback=parameters.fallback,
    )
    answer = await ask(call, query, *parameters.consistency, parameters.patience_us, parameters.min_index)
    return answer, queries.decode_ranking(answer.result)


def response_to(wanted: Inference, rows: list[tuple[Answer, Ranking]], backend: Backend) -> Response:
    """Returns the response to a rank request. `rows`: one answer of the replica per user, in the order of the request."""
    users, k = len(rows), wanted.parameters.k
    rankings = [ranking for _, ranking in rows]
    tensors: dict[str, dict[str, Any]] = {
        "items": _item_tensor(rankings, k, wanted.parameters.ids == TEXT_IDS),
        "scores": {
            "shape": [users, k],
            "datatype": "INT64",
            "parameters": {"model_scale": MODEL_SCALE},
            "data": _cells([row.scores for row in rankings], k, NO_SCORE),
        },
        "count": {"shape": [users], "datatype": "INT64", "data": [len(row.items) for row in rankings]},
        "source": {"shape": [users], "datatype": "BYTES", "data": [row.source for row in rankings]},
        "applied_index": {"shape": [users], "datatype": "INT64", "data": [answer.index for answer, _ in rows]},
    }
    body: dict[str, Any] = {"model_name": NAME, "model_version": rankings[0].version}
    if wanted.identity is not None:
        body["id"] = wanted.identity
    body["parameters"] = _response_parameters(backend, rows)
    if wanted.ignored:
        body["parameters"]["ignored"] = ", ".join(wanted.ignored)
    return inference_response(body, tensors, wanted.outputs)


def _item_tensor(rankings: list[Ranking], k: int, as_text: bool) -> dict[str, Any]:
    """Returns the output `items`. `as_text`: use text ids even if all items have integers."""
    rows: list[list[Any]] = [ranking.items for ranking in rankings]
    items = _cells(rows, k, NO_ITEM)
    if as_text or str in map(type, items):
        datatype, items = "BYTES", _cells([list(map(str, row)) for row in rows], k, "")
    else:
        datatype = "INT64"
    return {"shape": [len(rows), k], "datatype": datatype, "data": items}


def _cells(rows: list[list[Any]], size: int, filler: Any) -> list[Any]:
    """Returns the values of all rows as one list. Rows with fewer than `size` values are filled up with `filler`."""
    cells: list[Any] = []
    for row in rows:
        cells += row
        if len(row) < size:
            cells += [filler] * (size - len(row))
    return cells


def _response_parameters(backend: Backend, rows: list[tuple[Answer, Ranking]]) -> dict[str, Any]:
    """Returns the `parameters` of a response. They include the worst values of its rows: the lowest applied log index, the
    highest age of the state, and the lowest tier.

    The *tier* says where a row comes from. From highest to lowest: `fresh` (the model, from a state that was recently confirmed
    to be current), `stale` (the model, from an older state), `popularity` (the most popular items), `static` (a fixed list of
    items, used until the first interaction is recorded)."""
    oldest = min((answer for answer, _ in rows), key=lambda answer: answer.index)
    ages = [answer.age for answer, _ in rows]
    stale = any(answer.tier != "fresh" for answer, _ in rows)
    # A fallback row (popularity or static) counts as a lower tier than a stale row from the model.
    sources = [ranking.source for _, ranking in rows]
    source = max(sources, key=(MODEL, queries.POPULARITY, queries.STATIC).index)
    parameters: dict[str, Any] = {
        "applied_index": oldest.index,
        "chain": oldest.chain.hex(),
        "tier": ("stale" if stale else "fresh") if source == MODEL else source,
        "node_tier": "stale" if stale else "fresh",
        "source": source,
        "node": backend.node,
        "domain": backend.domain,
        "version": rows[0][1].version,
    }
    known = [age for age in ages if age is not None]
    # The age counts from the last read barrier: a round of messages in which a quorum confirms how far the log is committed. A
    # node that has completed none since its start does not know the age. The Open Inference Protocol forbids null here, so the
    # key is left out.
    if len(known) == len(ages):
        parameters["age_ms"] = max(known) / 1000
    return parameters


async def model_statistics(call: Call) -> dict[str, Any]:
    """Returns the model's statistics from this node's replica (`queries.stats`). Raises HttpError 503 if it does not answer."""
    answer = await ask(call, queries.stats(), Consistency.ANY, 0, 500_000)
    return queries.decode_stats(answer.result)


async def require_version(call: Call, version: str) -> dict[str, Any]:
    """Returns the model's statistics. Raises HttpError 404 if the model has no such version, and 503 if the replica does not
    answer."""
    stats = await model_statistics(call)
    names = ["live", *stats["versions"]]
    if version not in (SERVING, *names):
        text = f"there is no version {version!r:.80} of {NAME}; there are: {', '.join(names)}"
        raise HttpError(404, text, "not_found")
    return stats


INFERENCE: Final[dict[str, Handler]] = {"/v2/models/{name}/infer": _infer, "/v2/models/{name}/versions/{version}/infer": _infer}
