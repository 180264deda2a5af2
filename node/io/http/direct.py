"""Answers the most common rank request in the moment in which it is read: one user, from a state of any age.

Other requests get a task and a slot, and their queries go to the replica's thread and back. For a model of 10,000 items, that
takes several times as long as the ranking. Here the HTTP thread computes the ranking itself, between two turns of the replica
(`Backend.query_now`). Whatever is unusual is left to the route's handler: errors, late requests, a busy replica, a large model.
Both ways give the same response.
"""

from __future__ import annotations

import json
import re
import time
from dataclasses import replace
from functools import lru_cache
from typing import Final

from node.io.config.config import BFT
from node.io.http.calls import Backend, ServerState, mark_unverified
from node.io.http.origin import Origins
from node.io.http.overload import BEHIND_S, LONGEST_BODY
from node.io.http.parameters import TEXT_IDS
from node.io.http.routes.ranking import INFER_PATH, MODEL_SCALE, NAME, OUTPUTS, Inference, query_for, read_inference, response_to
from node.io.http.tensors import HEADER_LENGTH, split_body
from node.io.http.wire import JSON, Head, HttpError, Response, compress
from node.protocol import Answer, Consistency
from node.ranking import queries
from node.ranking.commands import SERVING
from node.ranking.ids import Id
from node.ranking.queries import MODEL, Ranking

QUICK_S: Final = 0.0004
"""Most CPU time for a ranking that counts as quick. Meanwhile the server reads no other request, and the 24 that a node admits
must not wait for `BEHIND_S`, which would be taken for overload."""
MAX_SLOW: Final = 3
PAUSE_S: Final = 0.02
"""After `MAX_SLOW` slow rankings or vain waits for the replica in a row, requests are left to the handler for this long."""
MAX_FORMS: Final = 64
"""Maximum number of forms that are cached. A *form* is a request's body without the id of its user."""

_ROUTE: Final = "/v2/models/{name}/infer"
_ID: Final = re.compile(rb'"data": ?\[(0|[1-9][0-9]{0,14})\]')
_ABOVE_ANY_ID: Final = 10**15
_ALL_AS_JSON: Final = (tuple(OUTPUTS), ())


class DirectRanking:
    """Answers rank requests without a task."""

    def __init__(self, state: ServerState, origins: Origins) -> None:
        self._state = state
        self._origins = origins
        self._forms: dict[tuple[bytes, bytes], Inference] = {}
        """(body before the id, body after it) -> the parsed request. A program sends the same form for all its users."""
        self._slow = 0
        self._paused_until = 0.0

    def response(self, head: Head, body: bytes, waited: float) -> bytes:
        """Returns a complete response, or b"" if the request must go to its handler. `waited`: seconds since it has arrived."""
        began, state = time.monotonic(), self._state
        if head.path != INFER_PATH or head.method != "POST" or waited > BEHIND_S or began < self._paused_until:
            return b""
        if len(body) > LONGEST_BODY or "content-encoding" in head.headers or state.backend.machine != "ranking":
            return b""
        try:
            self._origins.check(head.headers)
            wanted, user = self._read(head, body)
        except HttpError:
            return b""
        parameters = wanted.parameters
        may_wait = parameters.consistency[0] != Consistency.ANY or parameters.min_index
        if may_wait or len(wanted.users) > 1 or waited * 1e6 >= parameters.timeout_us:
            return b""
        used = time.thread_time()
        answer = state.backend.query_now(query_for(wanted, user, SERVING))
        now = time.monotonic()
        # Waiting for a processor does not count: the handler's way would be slower still.
        is_slow = now - began > QUICK_S and (answer is None or time.thread_time() - used > QUICK_S)
        self._slow = self._slow + 1 if is_slow else 0
        if self._slow >= MAX_SLOW:
            self._paused_until = now + PAUSE_S
        if answer is None:
            return b""
        response = render(wanted, answer, queries.decode_ranking(answer.result), state.backend)
        if state.backend.protocol == BFT:
            mark_unverified(response)
        if accepted := head.headers.get("accept-encoding"):
            compress(response, accepted)
        state.ranked_directly_at = now
        state.inferences[NAME].add(now - began, 1)
        if state.metrics is not None:
            state.metrics.direct_ranking(_ROUTE, now - began)
        return response.render(keep_alive=True)

    def _read(self, head: Head, body: bytes) -> tuple[Inference, Id | None]:
        """Returns the parsed request and its first user, which counts instead of `Inference.users`. Raises HttpError."""
        found = None if HEADER_LENGTH in head.headers else _ID.search(body)
        if found is not None:
            form = body[: found.start(1)], body[found.end(1) :]
            if (known := self._forms.get(form)) is not None:
                return known, int(found[1])
        wanted = read_inference(*split_body(head.headers, body))
        differs_each_time = wanted.identity or wanted.candidates or wanted.exclude or wanted.session
        if found is not None and not differs_each_time and _takes_any_user(form, wanted):
            if len(self._forms) >= MAX_FORMS:
                self._forms.clear()
            self._forms[form] = wanted
        return wanted, wanted.users[0]


def _takes_any_user(form: tuple[bytes, bytes], wanted: Inference) -> bool:
    """Whether the number in the gap of a form is the user of the request `wanted`, and may be any that `_ID` matches."""
    try:
        other = read_inference(*split_body({}, b"%b%d%b" % (form[0], _ABOVE_ANY_ID, form[1])))
    except HttpError:
        return False
    return other != wanted and other == replace(wanted, users=[_ABOVE_ANY_ID])


def render(wanted: Inference, answer: Answer, ranking: Ranking, backend: Backend) -> Response:
    """Returns the same as `response_to` for one row. The usual response is written as text, which takes a fifth of the time."""
    k, items = wanted.parameters.k, repr(ranking.items).replace(" ", "")
    usual_request = wanted.outputs == _ALL_AS_JSON and not wanted.ignored and wanted.parameters.ids != TEXT_IDS
    has_text_ids = "'" in items
    if not usual_request or has_text_ids or len(ranking.items) != k or ranking.source != MODEL or answer.age is None:
        return response_to(wanted, [(answer, ranking)], backend)
    version, tier = _quoted(ranking.version), "fresh" if answer.tier == "fresh" else "stale"
    identity = "" if wanted.identity is None else f'"id":{json.dumps(wanted.identity)},'
    text = (
        f'{{"model_name":"{NAME}","model_version":{version},{identity}"parameters":{{"applied_index":{answer.index},'
        f'"chain":"{answer.chain.hex()}","tier":"{tier}","node_tier":"{tier}","source":"model","node":{_quoted(backend.node)},'
        f'"domain":{_quoted(backend.domain)},"version":{version},"age_ms":{answer.age / 1000}}},"outputs":['
        f'{{"name":"items","shape":[1,{k}],"datatype":"INT64","data":{items}}},'
        f'{{"name":"scores","shape":[1,{k}],"datatype":"INT64","parameters":{{"model_scale":{MODEL_SCALE}}},'
        f'"data":{repr(ranking.scores).replace(" ", "")}}},'
        f'{{"name":"count","shape":[1],"datatype":"INT64","data":[{k}]}},'
        f'{{"name":"source","shape":[1],"datatype":"BYTES","data":["model"]}},'
        f'{{"name":"applied_index","shape":[1],"datatype":"INT64","data":[{answer.index}]}}]}}\n'
    )
    return Response(text.encode(), 200, {}, JSON)


_quoted: Final = lru_cache(maxsize=64)(json.dumps)
