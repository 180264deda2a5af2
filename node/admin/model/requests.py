"""Single requests to the ranking model of a running cluster, for `ridethrough model rank` and `observe`. They return plain data,
and raise ClusterError."""

import contextlib
from collections.abc import AsyncIterator, Sequence
from typing import Any, Final

from node.admin import blocking, connection
from node.admin.access import Access
from node.admin.errors import FAILED, ClusterError
from node.io.client.client import Client
from node.io.client.types import BadQuery, Declined
from node.protocol import Consistency
from node.ranking import commands, queries
from node.ranking.batches import observe_batches
from node.ranking.ids import LARGEST_ID, Id

_NEEDS_RANKING: Final = "this command needs the state machine 'ranking'"


def parse_consistency(text: str) -> tuple[Consistency, int]:
    """Parse `any`, `linearizable` or `bounded:MILLISECONDS`. Returns the consistency and, for `bounded`, the maximum age
    of the state that answers, in milliseconds (otherwise 0)."""
    if text == "any":
        return Consistency.ANY, 0
    if text == "linearizable":
        return Consistency.LINEARIZABLE, 0
    kind, _, age = text.partition(":")
    if kind == "bounded" and age.isascii() and age.isdigit() and int(age) > 0:
        return Consistency.BOUNDED, int(age)
    raise ClusterError(f"consistency {text!r}: write any, linearizable or bounded:MILLISECONDS (for example bounded:500)")


def parse_interaction(text: str) -> tuple[int, int, int]:
    """Parse `USER:ITEM` or `USER:ITEM:VALUE`, all integers. USER and ITEM are at least 0. VALUE is not 0; by default 1."""
    parts = text.split(":")
    dislike = len(parts) == 3 and parts[2].startswith("-")
    if dislike:
        parts[2] = parts[2][1:]
    if len(parts) not in (2, 3) or not all(part.isascii() and part.isdigit() for part in parts):
        raise ClusterError(
            f"{text!r} is not an interaction; write USER:ITEM or USER:ITEM:VALUE with non-negative integers, for example 42:7. "
            "For ids that are texts, use --user and --item"
        )
    # int() fails for thousands of digits. The first 20 are enough to see that a number is too large.
    user, item, value = (int(part.lstrip("0")[:20] or "0") for part in (*parts, "1")[:3])
    if max(user, item) > LARGEST_ID or not 1 <= value <= commands.MAX_VALUE:
        raise ClusterError(
            f"{text if len(text) < 80 else text[:76] + '...'}: users and items go from 0 to {LARGEST_ID}, values from 1 to "
            f"{commands.MAX_VALUE}, or from -1 to -{commands.MAX_VALUE} for a dislike"
        )
    return user, item, -value if dislike else value


def require_model(where: Access) -> Access:
    """Return `where`. Raises ClusterError if its folder says that the state machine is not the ranking model."""
    if where.machine not in (None, "ranking"):
        raise ClusterError(f"{where.folder}: {_NEEDS_RANKING}, and this cluster has {where.machine!r}")
    return where


@contextlib.asynccontextmanager
async def connected_to_model(where: Access) -> AsyncIterator[Client]:
    """Like `connected`, for a result of `require_model`. If the folder does not name the state machine, the cluster is asked:
    another machine could take a command for the model as one of its own."""
    async with connection.connected(where) as client:
        if where.machine is None and not await _has_model(client):
            raise ClusterError(f"{where.folder}: {_NEEDS_RANKING}, and this cluster has another one")
        yield client


async def _has_model(client: Client) -> bool:
    try:
        answer = await client.query(queries.stats(), patience_ms=round(connection.CONNECT_SECONDS * 1000))
        return "users" in queries.decode_stats(answer.result)
    except BadQuery, ValueError, TypeError:
        return False


def rank(
    where: Access, user: Id | None, k: int = 10, consistency: str = "any", patience_ms: int = 2000, *, session: Sequence[Id] = (),
    exclude: Sequence[Id] = (), exclude_seen: bool = False, similar_to: Id | None = None, version: str = commands.SERVING,
    new_items: int = 0, newest: int = queries.DEFAULT_NEWEST, new_with_title: bool = False,
) -> dict[str, Any]:  # fmt: skip
    """Ask the model for the best `k` items for a user. `consistency`: see `parse_consistency`. `patience_ms`: how long to wait
    for an answer. `similar_to`: ask for the items that are most like this one instead. For the others, see `Feed.rank`."""
    wanted, max_age = parse_consistency(consistency)
    connecting = connected_to_model(require_model(where))
    if similar_to is None:
        query = queries.rank(
            user,
            k,
            session=session,
            exclude=exclude,
            exclude_seen=exclude_seen,
            version=version,
            new_items=new_items,
            newest=newest,
            new_with_title=new_with_title,
        )
    else:
        query = queries.similar(similar_to, k, exclude=exclude, version=version)

    async def ask() -> dict[str, Any]:
        async with connecting as client:
            answer = await client.query(query, wanted, max_age_ms=max_age, patience_ms=patience_ms)
        found = queries.decode_ranking(answer.result)
        return {
            "user": user,
            "items": found.items,
            "scores": found.scores,
            "new": found.new,
            "source": found.source,
            "version": found.version,
            "node": answer.node,
            "tier": answer.tier,
            "age_us": answer.age_us,
            "index": answer.index,
            "chain": answer.chain.hex(),
            "consistency": answer.consistency.name.lower(),
        }

    return blocking.run(ask)


def observe(where: Access, interactions: Sequence[tuple[Id, Id, int]], deadline_s: float = 3.0) -> dict[str, Any]:
    """Train the model with interactions (user, item, value), in order and exactly once. Waits until they are durable on a
    quorum. Returns how many were recorded (`observed`), how many the model learned from, and the log index of the last."""
    if not interactions:
        raise ClusterError("no interaction was given; write USER:ITEM, or --user and --item")
    connecting = connected_to_model(require_model(where))
    rows = observe_batches(interactions)

    async def submit() -> dict[str, Any]:
        async with connecting as client:
            try:
                results = await client.submit_many(rows, deadline_s=deadline_s)
            except Declined as error:
                raise ClusterError(f"the model refused: {error}", FAILED) from None
        done = [commands.decode_result(result.result) for result in results]
        return {
            "observed": sum(result.fields[0] for result in done),
            "learned": sum(result.fields[1] for result in done),
            "index": results[-1].index,
            "chain": results[-1].chain.hex(),
        }

    return blocking.run(submit)
