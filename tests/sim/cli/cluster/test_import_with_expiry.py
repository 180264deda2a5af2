"""Tests that `import` and `load` give a model whose ids expire all that a client could give it, with a real node."""

import csv
import json

import pytest
from cluster_cli import Cli

from sim.script import LocalCluster

pytestmark = pytest.mark.process

LIMIT = 40
"""Fewer ids than one command has."""


@pytest.fixture(scope="module")
def cli(tmp_path_factory):
    settings = {"ranking": {"max_users": LIMIT, "max_items": LIMIT, "expire": 1, "factors": 1}}
    with LocalCluster(tmp_path_factory.mktemp("expiry") / "c", nodes=1, settings=settings) as cluster:
        yield Cli(cluster.folder)


def written(folder, header, rows):
    path = folder / "table.csv"
    path.write_text("\n".join([header, *rows]))
    return str(path)


def items_of(cli, folder):
    cli.inside("export", str(folder / "model"))
    with (folder / "model/items.csv").open() as file:
        return {row["id"]: row for row in csv.DictReader(file)}


def test_a_file_with_more_users_than_the_limit_is_imported_and_the_expiry_is_said(cli, tmp_path):
    path = written(tmp_path, "user,item", (f"{user},1" for user in range(100)))

    done = cli.inside("import", path, "--json")

    assert json.loads(done.stdout)["imported"] == 100
    assert "max_users" in done.stderr
    assert "users expired" in done.stderr


def test_a_file_with_only_known_ids_says_nothing_of_expiry(cli, tmp_path):
    cli.inside("observe", "7:1")

    done = cli.inside("import", written(tmp_path, "user,item", ["7,1"]))

    assert "expire" not in done.stdout.replace(str(tmp_path), "") + done.stderr


def test_the_items_that_stay_have_their_titles(cli, tmp_path):
    cli.inside("import", written(tmp_path, "user,item,title", (f"1,a{item},about a{item}" for item in range(300))))

    titles = {item: row["title"] for item, row in items_of(cli, tmp_path).items() if item.startswith("a")}

    assert "a299" in titles
    assert titles == {item: f"about {item}" for item in titles}


def test_a_repeated_import_sets_missing_titles_and_brings_no_item_back(cli, tmp_path):
    # The same rows without titles leave the model as an interruption after the last row does.
    cli.inside("import", written(tmp_path, "user,item", ["2,kept", "2,gone"]))
    cli.inside("delete", "gone")

    cli.inside("import", written(tmp_path, "user,item,title", ["2,kept,Kept", "2,gone,Gone"]))

    items = items_of(cli, tmp_path)
    assert items["kept"]["title"] == "Kept"
    assert "gone" not in items


def test_loaded_items_that_stay_have_all_their_columns(cli, tmp_path):
    path = written(tmp_path, "id,v0,bias,title", (f"b{item},0.5,0.25,loaded" for item in range(100)))

    done = cli.inside("load", "--items", path)

    rows = [row for item, row in items_of(cli, tmp_path).items() if item.startswith("b")]
    assert {(float(row["v0"]), float(row["bias"]), row["title"]) for row in rows} == {(0.5, 0.25, "loaded")}
    assert "items expired" in done.stdout
