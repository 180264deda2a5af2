"""Imports tables again, with the same or other options: no row may be recorded twice unless that is asked for."""

import json
from pathlib import Path

import pytest
import trio
from cluster_cli import Cli

from node.admin.model import import_job, import_records, requests
from node.admin.model.importing import model_stats
from node.ranking import commands
from sim.local import access
from sim.script import LocalCluster

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with LocalCluster(tmp_path_factory.mktemp("imports") / "c", nodes=1) as made:
        yield made


def imported(cluster, file: Path | str, *options: str, code: int = 0):
    """Returns the result of an import, and by how many interactions the model has grown."""

    async def recorded():
        async with requests.connected_to_model(requests.require_model(access.load(cluster.folder))) as client:
            return (await model_stats(client))["recorded"]

    before = trio.run(recorded)
    result = json.loads(Cli(cluster.folder).inside("import", str(file), *options, "--json", code=code).stdout)
    return result, trio.run(recorded) - before


def test_a_cluster_of_an_earlier_release_switches_once_and_again_repeats_what_its_reset_has_undone(tmp_path):
    file = tmp_path / "log.csv"
    file.write_text("user,item\n1,1\n1,2\n2,1\n")
    with LocalCluster(tmp_path / "c", nodes=1, settings={"ranking": {"model": 2}}) as cluster, cluster.feed() as feed:
        feed.publish("monday")
        [statement] = imported(cluster, file)[0]["warnings"]
        assert "0.8.0" in statement
        assert "model=3" in Cli(cluster.folder).inside("status", "--json").stdout

        for _ in range(2):
            feed.rollback("monday", reset=True)  # model 2 keeps the counts
            assert imported(cluster, file)[1] == 0
            assert [imported(cluster, file, "--again")[1] for _ in range(2)] == [3, 0]


@pytest.mark.parametrize(("settings", "code"), [({}, 0), ({"rules": 3}, 1)], ids=["new", "upgraded"])
def test_only_an_upgraded_cluster_needs_all_nodes_for_its_first_import(tmp_path, monkeypatch, settings, code):
    monkeypatch.setattr(import_records, "_CONNECTING_S", 0)
    file = tmp_path / "log.csv"
    file.write_text("user,item\n1,1\n")
    with LocalCluster(tmp_path / "c", nodes=3, settings={"ranking": settings}) as cluster:
        cluster.stop("n3")

        result, grown = imported(cluster, file, code=code)

        assert grown == 1 - code
        assert ("n3 (start it)" in result.get("error", "")) == bool(code)


def test_a_table_of_release_0_8_0_that_has_changed_is_refused_and_another_one_is_not(tmp_path):
    users, items = list(range(1, 61)), [user % 7 for user in range(1, 61)]
    changed, other = tmp_path / "changed.csv", tmp_path / "other.csv"
    changed.write_text("user,item\n" + "".join(f"{user},{user % 7}\n" for user in reversed(users[5:])))
    other.write_text("user,item\n" + "".join(f"{user},{(user + 1) % 7}\n" for user in users))
    with LocalCluster(tmp_path / "c", nodes=1) as cluster, cluster.client() as client:
        client.submit(commands.import_rows("rows/without-a-record", 0, users, items))

        result, grown = imported(cluster, changed, code=2)

        assert "--again" in result["error"]
        assert grown == 0
        assert imported(cluster, other)[1] == len(users)


def test_a_frozen_model_takes_no_new_rows(cluster, tmp_path):
    file = tmp_path / "log.csv"
    file.write_text("user,item\n30,1\n")
    with cluster.feed() as feed:
        feed.freeze()
        result, grown = imported(cluster, file, code=2)
        feed.unfreeze()

    assert "unfreeze" in result["error"]
    assert grown == 0
    assert imported(cluster, file)[1] == 1


def test_the_reading_is_shown_also_with_json(cluster, tmp_path):
    (tmp_path / "log.csv").write_text("user,item\n70,1\n70,2\n71,3\n")
    shown = Cli(cluster.folder).inside("import", str(tmp_path / "log.csv"), "--json").stderr
    assert ("user: user, item: item" in shown, "2 users, 3 items" in shown) == (True, True)


def test_other_options_record_a_table_again_only_if_that_is_asked_for(cluster, tmp_path):
    file = tmp_path / "log.csv"
    file.write_text("user,item,event\n40,1,view\n40,2,purchase\n40,3,dislike\n")
    result, grown = imported(cluster, file, "--weights", "purchase=5", "--ignore", "dislike")
    assert (result["types"]["event"]["purchase"], grown) == ({"weight": 5, "used": 1, "left_out": 0}, 2)
    result, grown = imported(cluster, file, "--weights", "purchase=4", code=2)
    assert ("with --weights purchase=5 --ignore dislike" in result["error"], grown) == (True, 0)
    assert [imported(cluster, file, "--weights", "purchase=4", "--again")[1] for _ in "12"] == [2, 0]


def test_a_log_that_has_grown_brings_back_no_user_and_no_item(cluster, tmp_path):
    file, old = tmp_path / "log.csv", "user,item,title\nanna,kept,Kept\nben,recalled,Recalled\n"
    file.write_text(old)
    imported(cluster, file)
    with cluster.feed() as feed:
        feed.forget_users(["anna"])
        feed.delete_items(["recalled"])
        file.write_text(old + "ben,new,New\n")

        result, grown = imported(cluster, file)

        assert (result["before"], result["imported"], result["warnings"], grown) == (2, 1, [], 1)
        assert feed.forget_users(["anna"]).changed == 0
        assert feed.delete_items(["recalled"]).changed == 0


def test_an_importer_that_another_one_has_overtaken_records_no_row_twice(cluster, tmp_path, monkeypatch):
    early, late = tmp_path / "early.csv", tmp_path / "late.csv"
    for file, rows in ((early, 20), (late, 30)):
        file.write_text("user,item\n" + "".join(f"8{row},80\n" for row in range(rows)))
    store = import_job.store

    async def overtaken(*arguments):
        monkeypatch.setattr(import_job, "store", store)
        await trio.to_thread.run_sync(Cli(cluster.folder), "import", str(early))
        return await store(*arguments)

    monkeypatch.setattr(import_job, "store", overtaken)
    result, grown = imported(cluster, late)

    assert (result["imported"], grown) == (10, 30)
