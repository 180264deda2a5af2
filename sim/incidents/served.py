"""Measures how good the recommendations were that users received during a run: compares each answer with the items that the user
took later."""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Sequence

from node.ranking import queries
from sim.check.history import Operation
from sim.scenario.scenario import Scenario
from sim.workload.quality import DEPTH
from sim.workload.stream import Stream


def served_ndcg(operations: Sequence[Operation], stream: Stream, scenario: Scenario, begin_us: int) -> float:
    """Returns the mean NDCG@10 over the rank requests of users who took another item later, from 0 to 1. It is high if the items
    that the user took later stand at the top of the ranking. A request that was not answered in time counts 0.

    `stream`: all interactions (user, item), in the order in which the model learns them. `begin_us`: when the load began. By
    then, the model had learned the first `scenario.writes.before` interactions."""
    places: dict[int, list[int]] = {}
    for place, user in enumerate(stream.users):
        places.setdefault(user, []).append(place)
    written = sorted(o.invoke for o in operations if o.op == "write" and o.invoke >= begin_us)
    patience_us = scenario.patience_us
    asked, gain = 0, 0.0
    for operation in operations:
        if operation.op != "query" or operation.query is None or operation.invoke < begin_us:
            continue
        wanted = queries.decode_query(operation.query)
        if not isinstance(wanted, queries.Rank) or type(wanted.user) is not int:
            continue
        learned = scenario.writes.before + scenario.writes.batch * bisect_left(written, operation.invoke)
        own = places.get(wanted.user, [])
        following = bisect_left(own, learned)
        if following == len(own):
            continue  # this user took no item later, so there is nothing to compare with
        asked += 1
        in_time = operation.outcome == "ok" and (operation.returned or 0) - operation.invoke <= patience_us
        if in_time and operation.result is not None:
            liked = {stream.items[place] for place in own[following:]}
            found = [item in liked for item in queries.decode_ranking(operation.result).items[:DEPTH]]
            gain += _discounted(found) / _discounted([True] * min(DEPTH, len(liked)))
    return gain / asked if asked else 0.0


def _discounted(found: Sequence[bool]) -> float:
    return sum(1 / math.log2(place + 2) for place, hit in enumerate(found) if hit)
