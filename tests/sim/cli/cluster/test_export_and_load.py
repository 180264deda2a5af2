"""Tests of `export` and `load` with real nodes: moving a model to a new cluster, and a cluster without a majority."""

import json
from pathlib import Path

import pytest
from cluster_cli import Cli

from node.admin.errors import NOT_RUNNING
from node.admin.model import current_queries
from sim.script import LocalCluster

pytestmark = pytest.mark.process


@pytest.fixture(autouse=True)
def in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_a_model_moves_to_a_new_cluster_without_a_warning():
    with LocalCluster("old", nodes=1, settings={"ranking": {"factors": 20}}) as old, old.feed() as feed:
        feed.observe_many([(user, item) for user in ("=1+1", "042", "NULL") for item in ("'x", "recalled")])
        feed.hide(["recalled", "embargo"])
        exported = Cli(old.folder).inside("export", "one")

    with LocalCluster("new", nodes=1) as new:
        loaded = Cli(new.folder).inside("load", "one")
        facts = json.loads(Cli(new.folder).inside("export", "two", "--rescue", "--json").stdout)

    assert "warning" not in exported.stdout + exported.stderr + loaded.stdout + loaded.stderr
    assert (facts["interactions"], facts["hidden_ids"], facts["rescued"]) == (6, ["embargo"], False)
    for name in ("users.csv", "items.csv"):
        assert Path("two", name).read_bytes() == Path("one", name).read_bytes()


def test_without_a_majority_only_a_rescue_is_written(monkeypatch):
    with LocalCluster("c", nodes=3) as cluster, cluster.feed() as feed:
        cli = Cli(cluster.folder)
        cluster.move_leader("n2")
        feed.observe("early", 1)
        cluster.wait_caught_up()
        cluster.partition(["n1"], ["n2", "n3"])  # n1 lags from here on
        feed.observe("late", 1)
        assert json.loads(cli.inside("export", "whole", "--json").stdout)["users"] == 2
        cluster.kill("n3")

        with monkeypatch.context() as hurried:
            hurried.setattr(current_queries, "PATIENCE_MS", 1500)  # longer than the exports of 0.8.0 waited
            refused = cli.inside("export", "refused", code=NOT_RUNNING)
        monkeypatch.setattr(current_queries, "RESCUE_AFTER_MS", 300)
        rescued = cli.inside("export", "rescued", "--rescue")

    assert "--rescue" in refused.stderr
    assert not Path("refused").exists()
    assert "rescue:" in rescued.stdout
    facts = json.loads(Path("rescued/model.json").read_text())
    assert (facts["rescued"], facts["users"]) == (True, 2)
