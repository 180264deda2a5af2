"""Imports tables again, with the same or other options: no row may be recorded twice unless that is asked for."""

import json
from pathlib import Path

import pytest
import trio
from cluster_cli import Cli

from node.admin.model import requests
from node.admin.model.importing import model_stats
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


def test_again_repeats_once_what_a_reset_has_undone_or_a_frozen_model_has_not_learned(tmp_path):
    file, other = tmp_path / "log.csv", tmp_path / "other.csv"
    file.write_text("user,item\n1,1\n1,2\n2,1\n")
    other.write_text("user,item\n3,1\n3,2\n")
    with LocalCluster(tmp_path / "c", nodes=1, settings={"ranking": {"model": 2}}) as cluster, cluster.feed() as feed:
        feed.publish("monday")
        assert imported(cluster, file)[1] == 3
        feed.configure(model=3)
        feed.rollback("monday", reset=True)
        result, grown = imported(cluster, file)
        assert ("--again repeats" in result["warnings"][0], grown) == (True, 0)
        assert [imported(cluster, file, "--again")[1] for _ in "12"] == [3, 0]
        feed.freeze()
        assert "frozen" in imported(cluster, other)[0]["warnings"][0]
        assert imported(cluster, other, "--again")[1] == 0
        feed.unfreeze()
        assert imported(cluster, other, "--again")[1] == 2
        result, grown = imported(cluster, other, "--again")
        assert ("--again records nothing" in result["warnings"][0], grown) == (True, 0)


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


def test_a_file_is_not_imported_again_with_other_files(cluster, tmp_path):
    def write(day):
        (tmp_path / f"day={day}").mkdir()
        (tmp_path / f"day={day}/0.csv").write_text("user,item\n")
        (tmp_path / f"day={day}/1.csv").write_text(f"user,item\n6{day},1\n")

    write(1)
    write(2)
    assert imported(cluster, tmp_path)[1] == 2
    write(3)
    for path, said in ((tmp_path, "day=1/1.csv and 1 more"), (tmp_path / "day=2/1.csv", "day=2/1.csv")):
        assert f"{said}: imported before" in imported(cluster, path, code=2)[0]["error"]
    assert imported(cluster, tmp_path / "day=3")[1] == 1


def test_a_table_that_has_grown_since_its_import_has_a_warning(cluster, tmp_path):
    file = tmp_path / "log.csv"
    for rows, warnings in ((300, 0), (301, 1)):
        file.write_text("user,item\n" + "".join(f"50,{row % 9}\n" for row in range(rows)))
        assert sum("count twice" in warning for warning in imported(cluster, file)[0]["warnings"]) == warnings
