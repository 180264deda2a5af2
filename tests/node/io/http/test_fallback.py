"""Tests that the popular items of an overloaded node respect hidden and deleted items and dislikes, with a real model. They come
from the HTTP server's list, or from the replica (`RankingMachine.cheaper`)."""

from collections.abc import Callable
from typing import Any

import pytest
from http_front import INFER
from http_world import FakeNode, ask_for, request

from node.io.http.api import App, Limits
from node.protocol import Answer
from node.ranking import ModelSettings, RankingMachine, commands, queries
from node.ranking.answering.fallback import Fallback
from node.ranking.commands import decode_result

ITEMS = 250


class OverloadedNode(FakeNode):
    """Has a model with `ITEMS` items, of which 1, 2, 3, 4 and 5 are the most popular, in this order."""

    def __init__(self, protocol: str = "raft") -> None:
        super().__init__()
        self.protocol, self.model = protocol, RankingMachine()
        self.is_in_long_turn = False
        self.after_query: Callable[[], None] = lambda: None
        self.do(commands.configure(ModelSettings()))
        self.do(commands.observe([(1000 + item, item) for item in range(1, ITEMS + 1)]))
        self.do(commands.observe([(2000 + user, item) for item in range(1, 6) for user in range(60 - 10 * item)]))
        self.app = App(self, limits=Limits(reads=1, queue=0))
        self.app.state.reads.take("")

    def do(self, command: bytes) -> None:
        assert decode_result(self.model.apply([command])[0]).ok

    async def query(self, query: bytes, *_: Any) -> Answer:
        answer = Answer(1, self.index, bytes(32), self.age, self.tier, self.model.query(query))
        self.after_query()
        return answer

    def between_turns(self, look: Callable[[], Any]) -> Any:
        return None if self.is_in_long_turn else look()

    def current_machine(self) -> object:
        return self.model

    async def fetch(self) -> None:
        assert self.app.overload.popular is not None
        await self.app.overload.popular.fetch()

    async def from_list(self, *users: int) -> list[int] | None:
        reply = await request(self.app, "POST", INFER, ask_for(*users, k=3))
        if reply.status == 503:
            return None
        assert reply.json["parameters"]["source"] == "popularity"
        return list(reply.json["outputs"][0]["data"])

    def from_replica(self, user: int) -> list[Any] | None:
        query = self.model.cheaper(queries.rank(user, 3))
        if query is None:
            return None
        ranking = queries.decode_ranking(self.model.query(query))
        assert ranking.source == "popularity"
        return ranking.items


@pytest.mark.parametrize("protocol", ["raft", "bft"])
@pytest.mark.parametrize("withdraw", [commands.hide, commands.delete_items])
async def test_an_item_leaves_the_fallback_as_soon_as_it_is_withdrawn(protocol: str, withdraw: Any) -> None:
    node = OverloadedNode(protocol)
    await node.fetch()
    assert await node.from_list(7) == node.from_replica(7) == [1, 2, 3]
    node.do(withdraw([2]))
    assert await node.from_list(7) == node.from_replica(7) == [1, 3, 4]


async def test_a_request_that_excludes_items_gets_no_fallback() -> None:
    node = OverloadedNode()
    await node.fetch()
    body = ask_for(7, k=3)
    body["inputs"].append({"name": "exclude", "datatype": "INT64", "shape": [1], "data": [1]})
    assert (await request(node.app, "POST", INFER, body)).status == 503
    assert (await request(node.app, "POST", INFER, ask_for(7, k=3, exclude_seen=True))).status == 503
    assert node.model.cheaper(queries.rank(7, 3, exclude=[1])) is None
    assert node.model.cheaper(queries.rank(7, 3, exclude_seen=True)) is None


async def test_a_request_that_reserves_places_gets_popular_items_of_which_none_is_marked() -> None:
    node = OverloadedNode()
    await node.fetch()
    await node.from_list(7)  # this response is cached, and lacks the output `new`

    reply = await request(node.app, "POST", INFER, ask_for(7, k=3, new_items=1))

    outputs = {output["name"]: output["data"] for output in reply.json["outputs"]}
    assert (outputs["items"], outputs["new"]) == ([1, 2, 3], [0, 0, 0])


async def test_an_id_that_was_hidden_before_its_first_use_stays_out_of_the_fallback() -> None:
    node = OverloadedNode()
    node.do(commands.hide([999]))
    node.do(commands.observe([(3000 + user, 999) for user in range(100)]))
    await node.fetch()
    assert await node.from_list(7) == node.from_replica(7) == [1, 2, 3]


async def test_an_item_that_is_hidden_while_the_list_is_on_its_way_is_left_out() -> None:
    node = OverloadedNode()
    node.after_query = lambda: node.do(commands.hide([1]))
    await node.fetch()
    assert await node.from_list(7) == [2, 3, 4]


async def test_a_user_gets_no_disliked_item_until_liking_it_or_being_forgotten() -> None:
    node = OverloadedNode()
    await node.fetch()
    node.do(commands.observe([(7, 1, -1), (8, 2, -1)]))
    node.do(commands.observe([(7, item) for item in range(100, 200)]))  # the dislike leaves the user's row
    assert await node.from_list(7, 8, 9) == [2, 3, 4, 1, 3, 4, 1, 2, 3]
    assert [node.from_replica(user) for user in (7, 8, 9)] == [[2, 3, 4], [1, 3, 4], [1, 2, 3]]
    node.do(commands.observe([(7, 1)]))
    node.do(commands.forget_users([8]))
    for user in (7, 8):
        assert await node.from_list(user) == node.from_replica(user) == [1, 2, 3]


async def test_the_fallback_respects_what_a_snapshot_brings() -> None:
    node, ahead = OverloadedNode(), OverloadedNode()
    await node.fetch()
    ahead.do(commands.hide([1]))
    ahead.do(commands.observe([(7, 2, -1)]))
    node.model.restore(ahead.model.snapshot())
    assert await node.from_list(7) == node.from_replica(7) == [3, 4, 5]


async def test_there_is_no_fallback_for_a_user_who_dislikes_all_popular_items() -> None:
    node = OverloadedNode()
    node.do(commands.publish("v"))
    await node.fetch()
    node.do(commands.observe([(7, item, -1) for item in range(1, ITEMS + 1)]))
    assert await node.from_list(7) is None
    assert node.from_replica(7) is None


async def test_a_long_turn_stops_the_list_only_if_the_state_must_be_read() -> None:
    node = OverloadedNode()
    await node.fetch()
    node.do(commands.observe([(7, 9)]))
    node.is_in_long_turn = True
    assert await node.from_list(7) == [1, 2, 3]
    node.do(commands.hide([1]))
    assert await node.from_list(7) is None
    node.is_in_long_turn = False
    assert await node.from_list(7) == [2, 3, 4]
    node.is_in_long_turn = True
    assert await node.from_list(7) == [2, 3, 4]


def test_users_with_different_dislikes_share_one_pass_over_all_items() -> None:
    node, passes = OverloadedNode(), []
    node.do(commands.observe([(user, user, -1) for user in (1, 2, 3)]))
    node.model.fallback = Fallback(node.model._state, lambda *query: passes.append(query) or node.model._popular(*query))
    instead = [queries.decode_query(node.model.cheaper(queries.rank(user, 3))) for user in (1, 2, 3)]
    assert [query.candidates for query in instead] == [[2, 3, 4], [1, 3, 4], [1, 2, 4]]
    assert len(passes) == 1
    node.do(commands.hide([4]))
    assert node.from_replica(1) == [2, 3, 5]
