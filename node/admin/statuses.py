"""Asks the nodes of a cluster for their statuses, and works out from these who leads and who lags."""

from collections.abc import Callable, Collection, Mapping

import trio

from consensus.quorum import is_quorum
from consensus.raft.membership import read_texts
from node.io.client.client import Client
from node.io.client.types import NodeUnavailable
from node.io.config.config import RAFT
from node.replica.status import StatusFields, epoch_of


async def ask_statuses(client: Client, names: Callable[[], Collection[str]], timeout_s: float) -> dict[str, StatusFields | str]:
    """Ask nodes for their status, all at once. Returns node -> its status, or why it has not answered. `names` returns the nodes
    to ask. It is called again after each answer, because the client may have learned of other members meanwhile."""
    answers: dict[str, StatusFields | str] = {}
    asked: set[str] = set()

    def ask_the_rest() -> None:
        for name in names():
            if name not in asked:
                asked.add(name)
                nursery.start_soon(ask, name)
        if answers.keys() >= set(names()):
            nursery.cancel_scope.cancel()  # do not wait for a node that has turned out to be no member

    async def ask(name: str) -> None:
        try:
            answers[name] = await client.status(name, timeout_s=timeout_s)
        except NodeUnavailable as error:
            answers[name] = str(error)
        ask_the_rest()

    async with trio.open_nursery() as nursery:
        ask_the_rest()
    return answers


def lags(statuses: Mapping[str, StatusFields]) -> dict[str, int]:
    """Return node -> the number of entries between the highest known commit index and its applied index."""
    committed = max((status["commit_index"] for status in statuses.values()), default=0)
    return {name: committed - status["applied_index"] for name, status in statuses.items()}


def leader_among(
    answers: Mapping[str, StatusFields], protocol: str, *, in_turn: bool = False, needed: int = 0,
    blocked: Collection[frozenset[str]] = (), byzantine: Collection[str] = (),
) -> str | None:  # fmt: skip
    """Return the leader, if it is among the nodes that have answered. `blocked`: pairs of nodes that are known to be partitioned.

    A Raft leader that is cut off goes on calling itself the leader for a while. So it counts only if a quorum follows it and is
    not partitioned from it. If the members lead `in_turn`, as with BFT, this is the leader of the highest round that a node is in
    that is not known to be `byzantine`, if it reaches `needed` nodes."""

    def reached_by(name: str) -> list[str]:
        return [other for other in answers if frozenset((name, other)) not in blocked]

    if in_turn:
        honest = [answer for name, answer in answers.items() if name not in byzantine]
        named: str = (
            max(honest, key=lambda answer: (epoch_of(answer), answer["term"])).get("facts", {}).get("leader", "")
            if honest
            else ""
        )
        return named if named in answers and len(reached_by(named)) >= needed else None
    for name, own in sorted(answers.items(), key=lambda item: -item[1]["term"]):
        if own["role"] != "leader":
            continue
        followers = [one for one in reached_by(name) if (answers[one]["leader"], answers[one]["term"]) == (name, own["term"])]
        if protocol != RAFT or is_quorum(read_texts(own["members"]).quorums, followers):
            return name
    return None
