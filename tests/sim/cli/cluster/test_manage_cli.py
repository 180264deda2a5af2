"""Tests of managing the model on the command line, over HTTP and with a feed, with real nodes."""

import json
import re
import shlex
import urllib.error
import urllib.request
from pathlib import Path

import pyarrow
import pytest
from cluster_cli import Cli
from pyarrow import parquet

from node.io.client import BadCommand, BadQuery, Declined
from node.io.config import file as config_file
from sim.script import LocalCluster

pytestmark = pytest.mark.process

PAGE = Path(__file__).parents[4] / "docs/how-to/manage-the-model.md"
FEED_PAGE = PAGE.with_name("serve-a-feed.md")


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with LocalCluster(tmp_path / "c", nodes=1, settings={"ranking": {"max_users": 50, "factors": 4}}) as made:
        yield made


def run(cluster, *words, code=0):
    return json.loads(Cli(cluster.folder).inside(*words, "--json", code=code).stdout)


def http(cluster, page, body=None):
    data = None if body is None else json.dumps(body).encode()
    try:
        with urllib.request.urlopen(f"{cluster.http_url('n1')}/v2/models/feed/{page}", data, 20) as answer:
            return json.load(answer)
    except urllib.error.HTTPError as error:
        with error:
            return {"status": error.code, **json.load(error)}


def ranked(cluster, parameters=None, **inputs):
    tensors = [{"name": name, "shape": [len(ids)], "datatype": "INT64", "data": ids} for name, ids in inputs.items()]
    answer = http(cluster, "infer", {"inputs": tensors, "parameters": {"k": 200, **(parameters or {})}})
    return answer.get("status") or [item for item in answer["outputs"][0]["data"] if item >= 0]


def test_the_commands_of_the_page_do_what_it_says(cluster):
    lines = re.findall(r"^ridethrough model (.*)$", PAGE.read_text(encoding="utf-8"), re.M)
    got = {line: run(cluster, *shlex.split(line)) for line in lines}
    assert (got["configure"]["model"], got["configure"]["settings"]["max_users"]) == (3, 50)
    assert got["rank --user 2 --exclude-seen --exclude 14"]["items"] == [12]
    assert got["rank --session 10 --exclude-seen"]["items"][0] == got["rank --similar-to 10"]["items"][0] == 11
    assert [got[line]["changed"] for line in ("hide 11", "unhide 11", "delete 12", "forget 1")] == [1] * 4
    stats = run(cluster, "configure")
    assert (stats["settings"]["max_users"], stats["settings"]["factors"], stats["serving"]) == (5_000_000, 4, "monday")
    assert "there is no model setting 'max_user'" in run(cluster, "configure", "max_user=1", code=2)["error"]
    assert "factors" in run(cluster, "configure", "factors=8", code=1)["error"]

    facts = run(cluster, "export", "after", "--version", "live", "--format", "parquet")
    assert (facts["model"], facts["settings"]["max_items"]) == (3, 1_000_000)
    items = parquet.read_table("after/items.parquet").to_pydict()
    assert (items["id"], items["hidden"]) == (["10", "11", "13"], [False] * 3)
    assert items["recent_popularity"][0] > 0


def test_python_http_and_the_command_line_reserve_the_same_places(cluster):
    with cluster.feed() as feed:
        feed.observe_many([(user, item) for user in range(3) for item in range(5)])
        feed.set_titles(dict.fromkeys(range(100, 120), "New"))
        page = feed.rank(1, k=4, new_items=2, newest=20)
    words = ["rank", "--user", "1", "--k", "4", "--new-items", "2", "--newest", "20"]
    user = {"name": "user", "shape": [1], "datatype": "INT64", "data": [1]}

    answer = http(cluster, "infer", {"inputs": [user], "parameters": {"k": 4, "new_items": 2, "newest": 20}})
    result, table = run(cluster, *words), Cli(cluster.folder).inside(*words).stdout

    outputs = {output["name"]: output["data"] for output in answer["outputs"]}
    assert page.new == page.items[2:] == result["new"]
    assert page.items == outputs["items"] == result["items"]
    assert outputs["new"] == [0, 0, 1, 1]
    assert table.count("new item") == 2
    assert ranked(cluster, {"new_items": 201}, user=[1]) == ranked(cluster, {"new_items": 1}, item=[1]) == 400
    assert "--newest" in run(cluster, "rank", "--user", "1", "--new-items", "3", "--newest", "2", code=2)["error"]


def test_every_interface_can_keep_the_reserved_places_for_items_with_a_title(cluster):
    with cluster.feed() as feed:
        feed.set_titles({"announced": "A new video"})
        feed.observe("crawler", "dead link")
        page = feed.rank(1, k=1, new_items=1, newest=1, new_with_title=True)
    parameters = {"k": 1, "new_items": 1, "newest": 1, "new_with_title": True}
    user = {"name": "user", "shape": [1], "datatype": "INT64", "data": [1]}

    answer = http(cluster, "infer", {"inputs": [user], "parameters": parameters})
    result = run(cluster, "rank", "--user", "1", "--k", "1", "--new-items", "1", "--newest", "1", "--new-with-title")

    outputs = {output["name"]: output["data"] for output in answer["outputs"]}
    assert page.new == result["new"] == outputs["items"] == ["announced"]


def test_the_loop_of_the_guide_to_feeds_shows_new_items(cluster, capsys):
    (program,) = re.findall(r"^```python\n(.*?)^```$", FEED_PAGE.read_text(encoding="utf-8"), re.M | re.S)

    exec(program.replace("clusters/default", str(cluster.folder)), {})

    assert capsys.readouterr().out.splitlines()[-1] in FEED_PAGE.read_text(encoding="utf-8")


def test_an_import_warns_if_the_rule_against_floods_takes_many_of_its_votes(cluster):
    for users, warned in ((10, False), (2, True)):
        Path("rows.csv").write_text("user,item\n" + "".join(f"{users}-{row % users},{row // users}\n" for row in range(4000)))
        warnings = run(cluster, "import", "rows.csv")["warnings"]
        assert any("the rule against floods took away" in text for text in warnings) == warned


def test_http_and_a_feed_manage_the_same_model(cluster):
    with cluster.feed() as feed:
        feed.observe_many([(1, item) for item in range(100)] + [(2, 500), (2, 501), (3, 500), (3, 501)])
        assert http(cluster, "observe", {"interactions": [{"user": 3, "item": 7, "value": -2}]})["result"]["recorded"] == 1
        assert sorted(ranked(cluster, {"exclude_seen": True}, user=[1], exclude=[])) == [500, 501]
        assert ranked(cluster, {"exclude_seen": True}, user=[1], exclude=[500]) == [501]
        assert ranked(cluster, item=[500])[0] == feed.similar(500).items[0] == 501
        assert ranked(cluster, {"exclude_seen": True}, session=[500])[0] == 501
        assert feed.rank(None, 1, session=[500], exclude=500).items == [501]
        assert ranked(cluster, item=[500], user=[1]) == ranked(cluster, item=[999]) == ranked(cluster, exclude=[1]) == 400

        assert http(cluster, "hide", {"items": [501, 999]})["result"] == {"count": 2, "unknown": 1}
        assert 501 not in feed.rank(2, 200).items
        assert feed.unhide(501).changed == 1
        feed.publish("v1")
        assert http(cluster, "factors", {"table": "bias", "rows": [{"id": 3, "factors": [200.5]}]})["result"]["count"] == 1
        assert feed.rank(2, 1, version="live", min_index=feed.freeze()).items == [3]
        assert http(cluster, "rollback", {"version": "v1", "reset": True})["result"] == {"serving": "v1"}
        assert feed.rank(2, 1, version="live", min_index=feed.unfreeze()).items != [3]
        assert http(cluster, "delete", {"items": [500]})["result"]["count"] == 1
        with pytest.raises(BadQuery):
            feed.similar(500)
        feed.observe_many([("Anna", 1), ("A", 1)])
        assert (feed.forget_users("Anna").changed, http(cluster, "forget", {"users": ["A"]})["result"]["count"]) == (1, 1)

        assert http(cluster, "configure", {"settings": {"max_users": 3}})["result"] == {"model_before": 3, "revision": 2}
        assert http(cluster, "settings")["settings"]["max_users"] == 3
        with pytest.raises(Declined, match="do not fit"):
            feed.observe("one too many", 1)
        assert [http(cluster, "configure", {"settings": one})["status"] for one in ({"model": 1}, {"rate": -1})] == [409, 400]


def test_import_uses_the_limits_of_the_cluster_and_takes_dislikes(cluster):
    Path("f.csv").write_text("user,item,value\n" + "".join(f"{user},1,{user % 2 * 3 - 1}\n" for user in range(60)))
    assert "more than 50 different users" in run(cluster, "import", "f.csv", code=2)["error"]
    run(cluster, "configure", "max_users=60")
    assert run(cluster, "import", "f.csv")["imported"] == 60
    run(cluster, "forget", "0", "1")
    Path("g.csv").write_text("user,item\n59,2\n100,2\n101,2\n102,2\n")
    assert "the file has 3 others" in run(cluster, "import", "g.csv", code=2)["error"]


def test_factors_from_elsewhere_rank_and_what_export_writes_loads(cluster):
    def write(name, **columns):
        parquet.write_table(pyarrow.table(columns), name)
        return name

    users = write("u.parquet", id=[1, 2], features=[[1.0, 0.0], [0.0, 1.0]])
    items = write("i.parquet", id=["=a", "b"], v0=[2.5, -1.0], v1=[-0.5, 3.0], title=["-A-", None])
    for columns, why in (
        ({"id": [1, 1], "v0": [0, 0], "v1": [0, 0]}, "row 2: the id 1 has an earlier row"),
        ({"id": [1], "v0": [float("nan")], "v1": [0]}, "row 1: v0 is missing"),
        ({"id": [1], "v0": [0], "v2": [0]}, "v1 is missing"),
        ({"id": [1], "vector": [[0.0] * 5]}, "the same number of factors"),
        ({"item": [1], "v0": [0]}, "need the column id"),
    ):
        assert why in run(cluster, "load", "--users", users, "--items", write("bad.parquet", **columns), code=2)["error"]
    assert run(cluster, "configure")["users"] == 0
    assert run(cluster, "load", "--users", users, "--items", items)["items"] == 2
    assert [run(cluster, "rank", "--user", user)["items"] for user in "12"] == [["=a", "b"], ["b", "=a"]]

    run(cluster, "export", "one")
    run(cluster, "delete", "=a", "b")
    run(cluster, "forget", "1", "2")
    run(cluster, "load", "one")
    run(cluster, "export", "two")
    for name in ("users.csv", "items.csv"):
        assert Path("one", name).read_text() == Path("two", name).read_text()


def test_a_finished_import_changes_nothing_until_a_reset_undoes_it(cluster):
    Path("t.csv").write_text("user,item,title\n1,10,Kettle\n1,11,Heater\n2,10,Kettle\n")
    with cluster.feed() as feed:
        feed.publish("empty")
        assert run(cluster, "import", "t.csv")["imported"] == 3
        feed.delete_items([11])
        feed.set_titles({10: "A kettle with a longer title"})
        before = feed.stats()
        assert run(cluster, "import", "t.csv")["imported"] == 0
        assert feed.stats() == before
        feed.rollback("empty", reset=True)
        assert [run(cluster, "import", "t.csv")["imported"] for _ in range(2)] == [3, 0]


def test_a_cluster_keeps_model_1_and_recovery_keeps_model_and_settings(tmp_path):
    with LocalCluster(tmp_path / "old", nodes=1, settings={"ranking": {"model": 1}}) as old, old.feed() as feed:
        run(old, "backup", str(tmp_path / "empty"))
        feed.observe(1, 2)
        with pytest.raises(Declined, match="configure model=3"):
            feed.hide(2)
        with pytest.raises(BadCommand, match="model=3 switches"):
            feed.configure(max_users=5)
        assert http(old, "forget", {"users": [1]})["status"] == 409
        assert run(old, "configure", "model=2", "max_items=77")["users"] == 1
        run(old, "backup", str(tmp_path / "switched"))
    for backup, expected in (("empty", (1, 200_000)), ("switched", (2, 77))):
        run(old, "recover", str(tmp_path / backup), str(tmp_path / f"{backup}2"), "--nodes", "1")
        with LocalCluster(tmp_path / f"{backup}2") as new, new.feed() as feed:
            feed.observe(3, 4)
            stats = feed.stats()
            assert (stats["model"], stats["settings"]["max_items"]) == expected


@pytest.mark.parametrize("platform", ["--to systemd --host 127.0.0.1=A", "--to kubernetes --image i --nodes 1"])
def test_deployed_nodes_begin_with_model_3(tmp_path, platform):
    cli = Cli(tmp_path / "d")
    assert "max_users" in cli.inside("deploy", str(cli.folder), *platform.split(), "--set", "max_users=0", code=2).stderr
    cli.inside("deploy", str(cli.folder), *platform.split(), "--set", "max_users=9")
    config, _ = config_file.load(next(cli.folder.glob("nodes/*/config.toml")), check_files=False)
    assert config.ranking == {"model": 3, "rules": 3, "forgetting": 2, "format": 9, "max_users": 9}
