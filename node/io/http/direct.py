"""Answers the most common rank requests in the moment in which they are read: for one user, from a state of any age.

Other requests get a task and a slot, and their queries go to the replica's thread and back. For a model of 10,000 items, that
takes several times as long as the ranking. Here the HTTP thread computes the rankings itself, between two turns of the replica
(`Backend.read_now`). Requests that have arrived together and differ only in the user share most work except the scoring. None
waits for others to arrive. Whatever is unusual is left to the route's handler: errors, late requests, parameters in the URL, a
busy replica, a large model. Both ways give the same response.
"""

import json
import re
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Final

from node.io.http.calls import Backend, ServerState, mark_unverified
from node.io.http.listen import Offer
from node.io.http.origin import Origins
from node.io.http.overload import BEHIND_S, MAX_PARSED_BODY_BYTES
from node.io.http.parameters import TEXT_IDS
from node.io.http.routes.ranking import INFER_PATH, MODEL_SCALE, NAME, OUTPUTS, Inference, query_for, read_inference, response_to
from node.io.http.tensors import HEADER_LENGTH, split_body
from node.io.http.wire import JSON, Head, HttpError, Response, compress
from node.machine import QueryError
from node.protocol import Answer, Consistency
from node.ranking.commands import SERVING
from node.ranking.ids import Id
from node.ranking.queries import MODEL, Rank, Ranking, decode_query
lazy from node.ranking.machine import RankingMachine

QUICK_S: Final = 0.0004
"""Most CPU time for a ranking that counts as quick. Meanwhile the server reads no other request, and the 24 that a node admits
must not wait for `BEHIND_S`, which would be taken for overload."""
SHARED_S: Final = 0.002
"""Requests that were read together may take so much longer in all. That is for the pass over a large catalogue that they share.
Over TLS, each request is read alone."""
HOLD_S: Final = 0.002
"""After this time, no further ranking or shared pass begins before the replica could take a turn."""
MAX_SLOW: Final = 3
PAUSE_FACTOR: Final = 100
LONGEST_PAUSE_S: Final = 1.0
"""After `MAX_SLOW` slow rankings or vain waits for the replica in a row, requests are left to the handler for `PAUSE_FACTOR`
times as long as the last one took. So the attempts cost a large model a hundredth of the time."""
MAX_FORMS: Final = 64
"""Maximum number of forms that are cached."""

_ROUTE: Final = "/v2/models/{name}/infer"
_ID: Final = re.compile(rb'"data": ?\[(0|[1-9][0-9]{0,14})\]')
_ABOVE_ANY_ID: Final = 10**15
_ALL_AS_JSON: Final = (tuple(OUTPUTS), ())


@dataclass(slots=True, eq=False)
class _Form:
    """A parsed request, apart from its user. A program sends the same form for all its users."""

    wanted: Inference
    query: Rank
    timeout_s: float


class DirectRanking:
    """Answers rank requests without a task."""

    def __init__(self, state: ServerState, origins: Origins) -> None:
        self._state = state
        self._origins = origins
        self._forms: dict[tuple[bytes, bytes], _Form] = {}
        """By the body before the user's id, and after it."""
        self._slow = 0
        self._shared_s = 0.0
        """What is left of `SHARED_S`."""
        self._paused_until = 0.0

    def responses(self, offers: Sequence[Offer], is_crowded: bool) -> list[bytes]:
        """Returns for each request a complete response, or b"" if it must go to its handler.

        If the node is not crowded, a request is late because the process had no CPU for a moment. Working off so few requests is
        quicker than any other way of catching up."""
        began, state, responses = time.monotonic(), self._state, [b""] * len(offers)
        if began < self._paused_until or state.backend.machine != "ranking":
            return responses
        longest_wait = BEHIND_S if is_crowded else state.limits.queue_s
        batches: dict[_Form, tuple[list[int], list[Id | None]]] = {}
        for place, (head, body, waited) in enumerate(offers):
            if waited <= longest_wait and (found := self._read(head, body)) and waited < found[0].timeout_s:
                places, users = batches.get(found[0]) or batches.setdefault(found[0], ([], []))
                places.append(place)
                users.append(found[1])
        self._shared_s = 0.0 if is_crowded else SHARED_S
        answered = 0
        for form, (places, users) in batches.items():
            while users and (ranked := self._rank(form.query, users)):
                for place, response in zip(places, render(form.wanted, *ranked, state.backend), strict=False):
                    if state.is_distrusted:
                        mark_unverified(response)
                    if accepted := offers[place][0].headers.get("accept-encoding"):
                        compress(response, accepted)
                    responses[place] = response.render(keep_alive=True)
                count = len(ranked[1])
                del places[:count], users[:count]
                answered += count
        if answered:
            now = state.ranked_directly_at = time.monotonic()
            state.inferences[NAME].add(now - began, 1, answered)
            if state.metrics is not None:
                state.metrics.direct_rankings(_ROUTE, now - began, answered)
        return responses

    def _rank(self, query: Rank, users: list[Id | None]) -> tuple[Answer, list[Ranking]] | None:
        """Returns the rankings of the first users, or None if the replica is busy or the model too slow."""

        def read(machine: RankingMachine) -> list[Ranking]:
            return list(machine.rank_each(query, _until(time.monotonic() + HOLD_S, users)))

        began, used = time.monotonic(), time.thread_time()
        if began < self._paused_until:
            return None
        ranked = self._state.backend.read_now(read)
        now = time.monotonic()
        if ranked is None:
            is_slow = now - began > QUICK_S
        else:
            # Waiting for a processor does not count: the handler's way would be slower still.
            excess = max(time.thread_time() - used - QUICK_S * len(ranked[1]), 0.0)
            is_slow = excess > self._shared_s
            self._shared_s = max(self._shared_s - excess, 0.0)
        self._slow = self._slow + 1 if is_slow else 0
        if self._slow >= MAX_SLOW:
            self._paused_until = now + min(PAUSE_FACTOR * (now - began), LONGEST_PAUSE_S)
        return ranked

    def _read(self, head: Head, body: bytes) -> tuple[_Form, Id | None] | None:
        """Returns the form and the user of a request, or None if it must go to its handler."""
        headers = head.headers
        if head.path != INFER_PATH or head.method != "POST" or len(body) > MAX_PARSED_BODY_BYTES or "content-encoding" in headers:
            return None
        if head.query:
            return None  # the handler reports its parameters as ignored
        try:
            self._origins.check(headers)
            found = None if HEADER_LENGTH in headers else _ID.search(body)
            if found is not None:
                start, end = found.span(1)
                around = body[:start], body[end:]
                if (known := self._forms.get(around)) is not None:
                    return known, int(found[1])
            wanted = read_inference(*split_body(headers, body))
            parameters = wanted.parameters
            if parameters.consistency[0] != Consistency.ANY or parameters.min_index or len(wanted.users) > 1:
                return None
            query = decode_query(query_for(wanted, wanted.users[0], SERVING))
        except HttpError, QueryError:
            return None
        assert isinstance(query, Rank)
        form = _Form(wanted, query, parameters.timeout_us / 1e6)
        differs_each_time = wanted.identity or wanted.candidates or wanted.exclude or wanted.session or wanted.similar
        if found is not None and not differs_each_time and _takes_any_user(around, wanted):
            if len(self._forms) >= MAX_FORMS:
                self._forms.clear()
            self._forms[around] = form
        return form, query.user


def _until(deadline: float, users: list[Id | None]) -> Iterator[Id | None]:
    """Yield users, at least one, until one is asked for after the deadline."""
    for user in users:
        yield user
        if time.monotonic() > deadline:
            return


def _takes_any_user(around: tuple[bytes, bytes], wanted: Inference) -> bool:
    """Whether the number between two parts of a body is the user of the request `wanted`, and may be any that `_ID` matches."""
    try:
        other = read_inference(*split_body({}, b"%b%d%b" % (around[0], _ABOVE_ANY_ID, around[1])))
    except HttpError:
        return False
    return other != wanted and other == replace(wanted, users=[_ABOVE_ANY_ID])


def render(wanted: Inference, answer: Answer, rankings: list[Ranking], backend: Backend) -> list[Response]:
    """Returns the same as `response_to` for each of some rankings from one version. The usual response is written as text, which
    takes a fifth of the time."""
    if wanted.outputs != _ALL_AS_JSON or wanted.ignored or wanted.parameters.ids == TEXT_IDS or answer.age is None:
        return [response_to(wanted, [(answer, ranking)], backend) for ranking in rankings]
    k, version, tier = wanted.parameters.k, _quoted(rankings[0].version), "fresh" if answer.tier == "fresh" else "stale"
    identity = "" if wanted.identity is None else f'"id":{json.dumps(wanted.identity)},'
    before = (
        f'{{"model_name":"{NAME}","model_version":{version},{identity}"parameters":{{"applied_index":{answer.index},'
        f'"chain":"{answer.chain.hex()}","tier":"{tier}","node_tier":"{tier}","source":"model","node":{_quoted(backend.node)},'
        f'"domain":{_quoted(backend.domain)},"version":{version},"age_ms":{answer.age / 1000}}},"outputs":['
        f'{{"name":"items","shape":[1,{k}],"datatype":"INT64","data":'
    )
    between = f'}},{{"name":"scores","shape":[1,{k}],"datatype":"INT64","parameters":{{"model_scale":{MODEL_SCALE}}},"data":'
    after = (
        f'}},{{"name":"count","shape":[1],"datatype":"INT64","data":[{k}]}},'
        f'{{"name":"source","shape":[1],"datatype":"BYTES","data":["model"]}},'
        f'{{"name":"applied_index","shape":[1],"datatype":"INT64","data":[{answer.index}]}}]}}\n'
    )
    responses = []
    for ranking in rankings:
        items = repr(ranking.items).replace(" ", "")
        has_text_ids = "'" in items
        if has_text_ids or len(ranking.items) != k or ranking.source != MODEL:
            responses.append(response_to(wanted, [(answer, ranking)], backend))
        else:
            text = f"{before}{items}{between}{repr(ranking.scores).replace(' ', '')}{after}"
            responses.append(Response(text.encode(), 200, {}, JSON))
    return responses


_quoted: Final = lru_cache(maxsize=64)(json.dumps)
