"""Tests that an export has all of a model that changes meanwhile, or fails."""

import csv

import pytest
from model_files import MachineClient, export
from ranking_calls import do, in_commands, model, observe

from node.admin.model.export_folder import files_in
from node.admin.model.exporting import Incomplete
from node.io.client.types import QueryFailed
from node.machine import QueryError
from node.protocol import Consistency
from node.ranking import commands, queries
from node.ranking.answering import rows

USERS = range(40)


@pytest.fixture
def client(monkeypatch):
    monkeypatch.setattr(rows, "ANSWER_BYTES", 4096)  # about ten rows in a page
    machine = model(factors=2)
    observe(machine, [(user, user % 5) for user in USERS])
    return MachineClient(machine)


def after(client, query, *batch):
    """Apply commands just after the first answer to this query."""
    waiting = [batch]
    client.after_query = lambda asked: asked == query and waiting and do(client.machine, *waiting.pop())


def after_the_first_page(client, *batch):
    after(client, queries.rows("users", "live", 0, details=True), *batch)


def exported_users(folder):
    with (folder / "users.csv").open(encoding="utf-8") as file:
        return [row["id"] for row in csv.DictReader(file)]


def test_a_user_who_is_forgotten_and_returns_in_a_later_row_is_written_once(client, tmp_path):
    # The newcomer takes the row of user 0, who then gets the last one.
    after_the_first_page(client, commands.forget_users([0]), commands.observe([("newcomer", 1), (0, 1)]))

    facts = export(client, tmp_path)

    assert exported_users(tmp_path) == [str(user) for user in USERS]
    assert facts["users"] == len(USERS)


def test_the_users_who_stay_are_written_while_the_table_shrinks(client, tmp_path):
    after_the_first_page(client, commands.forget_users([*range(5), *range(25, 40)]))

    export(client, tmp_path)

    assert {str(user) for user in range(5, 25)} <= set(exported_users(tmp_path))


def test_no_hidden_id_is_missed_while_others_leave_the_list(client, tmp_path):
    embargo = [f"embargo-{number}" for number in range(50)]
    do(client.machine, *in_commands(commands.hide, embargo))
    client.after_query = lambda query: do(client.machine, commands.unhide([embargo.pop(0)]))

    facts = export(client, tmp_path)

    assert embargo
    assert set(embargo) <= set(facts["hidden_ids"])


def test_a_hidden_item_that_is_deleted_meanwhile_stays_hidden(client, tmp_path):
    do(client.machine, commands.hide([3]))
    after_the_first_page(client, commands.delete_items([3]))

    assert export(client, tmp_path)["hidden_ids"] == ["3"]


def test_a_published_version_names_the_hidden_items_that_came_after_it(client, tmp_path):
    do(client.machine, commands.publish("v1"), commands.observe([(0, "recalled")]), commands.hide(["recalled"]))

    assert export(client, tmp_path, version="v1")["hidden_ids"] == ["recalled"]


def test_a_reset_fails_the_export_and_leaves_the_earlier_one(client, tmp_path):
    do(client.machine, commands.publish("v1"), commands.observe([(0, 1)]))
    export(client, tmp_path, ["parquet"])
    before = {path.name: path.read_bytes() for path in tmp_path.iterdir()}
    after_the_first_page(client, commands.rollback("v1", reset=True))

    with pytest.raises(Incomplete, match="reset"):
        export(client, tmp_path, version="live")

    assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == before


def test_the_tables_of_an_earlier_export_in_the_other_format_stay_and_are_not_loaded(client, tmp_path):
    export(client, tmp_path, ["parquet"])

    export(client, tmp_path, ["csv"])

    assert files_in(tmp_path) == {"users": [tmp_path / "users.csv"], "items": [tmp_path / "items.csv"]}
    assert (tmp_path / "users.parquet").exists()


class Survivors:
    """A client of nodes that are no majority. The first of them answers whenever its state is acceptable."""

    def __init__(self, **nodes):
        self.members = tuple(nodes)
        self._nodes = nodes

    async def query(self, query, consistency, *, prefer=None, min_index=0, **_):
        if consistency == Consistency.LINEARIZABLE:
            raise QueryFailed("no leader", {})
        nodes = [self._nodes[prefer]] if prefer else self._nodes.values()
        return await next(node for node in nodes if node.index >= min_index).query(query)


def test_a_rescue_passes_over_a_nearer_node_that_lags(client, tmp_path):
    client.index = 7

    facts = export(Survivors(n1=MachineClient(model(factors=2)), n2=client), tmp_path, rescue=True)

    assert (facts["rescued"], facts["users"]) == (True, len(USERS))


@pytest.fixture
def old_nodes(client, monkeypatch):
    """A client of nodes that know only the queries of 0.8.0."""
    answer = client.machine.query

    def query(query):
        if query[1] > queries.QueryKind.SIMILAR:
            raise QueryError("unknown kind")
        return answer(query)

    monkeypatch.setattr(client.machine, "query", query)
    return client


def test_nodes_of_0_8_0_give_a_complete_export_with_hidden_items(old_nodes, tmp_path):
    do(old_nodes.machine, commands.hide([3]))

    assert not export(old_nodes, tmp_path)["rescued"]


def test_hidden_ids_that_nodes_of_0_8_0_cannot_list_need_a_rescue(old_nodes, tmp_path):
    do(old_nodes.machine, commands.hide(["embargo"]))

    with pytest.raises(Incomplete, match="--rescue"):
        export(old_nodes, tmp_path)

    assert export(old_nodes, tmp_path, rescue=True)["rescued"]
