"""Tests that `load` is the inverse of `export`, and what it does to a model that is in use."""

import json
from dataclasses import replace

import pytest
from model_files import MachineClient, export, load
from ranking_calls import do, listing, model, observe, page, ranking, stats

from node.admin.errors import ClusterError
from node.admin.model import loading
from node.admin.model.importing import NoRoom
from node.admin.tables.source import UnreadableTable
from node.ranking import ModelSettings, RankingMachine, commands, switching

ODD_TEXTS = [
    "=1+1", "'=1+1", "''=1+1", "'x", "'", "042", "42", "NULL", "NA", "\\N", "401.0", "1e5", "-5", "'-5", " padded ", " ", "Total",
    "a,b;c", ' say "hi"', '"', "two\nlines", "a\rb", "a\r\nb", "\ttab", "#1", "back\\", "Zoë 猫", "\ufeffmark", "id", "9" * 30,
]  # fmt: skip
OF_THE_CLUSTER = ("first_index", "last_index")


def new_cluster(**settings):
    return MachineClient(model(forgetting=2, **settings))


def shop(**settings):
    machine = model(**{"factors": 3, "half_life": 150, "forgetting": 2} | settings)
    observe(machine, [(user, (user * step) % 11, 1 + step) for step in range(8) for user in range(30)])
    observe(machine, [(user, "recalled") for user in range(30)] + [(0, "disliked", -3)])
    return MachineClient(do(machine, commands.hide(["recalled", "embargo"])))


def content(folder):
    facts = json.loads((folder / "model.json").read_text(encoding="utf-8"))
    tables = {path.name: path.read_bytes() for path in folder.iterdir() if path.name != "model.json"}
    return tables | {key: value for key, value in facts.items() if key not in OF_THE_CLUSTER}


def edit(folder, *, without=(), **changes):
    facts = json.loads((folder / "model.json").read_text(encoding="utf-8")) | changes
    (folder / "model.json").write_text(json.dumps({key: facts[key] for key in facts if key not in without}))


@pytest.mark.parametrize(("ending", "exact"), [("csv", False), ("csv", True), ("parquet", False)])
def test_a_new_cluster_exports_what_it_has_loaded(tmp_path, ending, exact):
    old, new = shop(max_users=500, expire=1), new_cluster()
    observe(old.machine, [(text, text) for text in ODD_TEXTS])
    do(old.machine, commands.upsert_items([(text, None, text) for text in ODD_TEXTS]), commands.hide(["=1+1", "'=2"]))
    do(old.machine, commands.delete_items([4]), commands.forget_users([7]), commands.freeze())
    export(old, tmp_path / "one", [ending], exact=exact)

    load(new, tmp_path / "one")
    export(new, tmp_path / "two", [ending], exact=exact)

    assert content(tmp_path / "two") == content(tmp_path / "one")


def test_recent_popularity_comes_back_exactly_where_one_unit_is_many_votes(tmp_path):
    # With such a half-life, as with a large catalogue, only some numbers of votes can be stored in each phase.
    old, new = shop(half_life=200_000), new_cluster()
    export(old, tmp_path)

    load(new, tmp_path)

    assert page(new.machine, "items").recent.tolist() == page(old.machine, "items").recent.tolist()


def test_an_empty_model_is_loaded_with_its_settings(tmp_path):
    new = new_cluster()
    export(MachineClient(model(factors=5)), tmp_path / "one")

    load(new, tmp_path / "one")
    export(new, tmp_path / "two")

    assert content(tmp_path / "two") == content(tmp_path / "one")


def test_a_visitor_gets_the_same_popular_items_as_before(tmp_path):
    old, new = shop(), new_cluster()
    export(old, tmp_path)

    load(new, tmp_path)

    assert ranking(new.machine, None, 10) == ranking(old.machine, None, 10)


@pytest.mark.parametrize("room_to_hide", [100_000, 0])
def test_a_hidden_item_is_ranked_at_no_moment(tmp_path, monkeypatch, room_to_hide):
    monkeypatch.setattr(loading, "MAX_HIDDEN_IDS", room_to_hide)
    export(shop(), tmp_path)
    new, shown = new_cluster(), set()
    new.after_command = lambda: shown.update(*(ranking(new.machine, user, 100).items for user in (None, 1)))

    load(new, tmp_path)

    assert "disliked" in shown
    assert "recalled" not in shown
    assert ranking(new.machine, 1, candidates=["embargo", 1]).items == [1]


def test_model_2_refuses_a_new_hidden_item_because_it_would_rank_it_first(tmp_path):
    export(shop(), tmp_path)
    second = MachineClient(do(RankingMachine(), commands.configure(ModelSettings(factors=3), model=2)))

    with pytest.raises(ClusterError, match="model=3"):
        load(second, tmp_path)

    assert stats(second.machine)["items"] == 0


def test_a_load_that_is_interrupted_after_any_command_can_be_run_again(tmp_path):
    export(shop(), tmp_path / "one")
    whole = new_cluster()
    load(whole, tmp_path / "one")

    for last in range(1, whole.index + 1):
        new = new_cluster()

        def interrupt(new=new, last=last):
            if new.index == last:
                raise InterruptedError

        new.after_command = interrupt
        with pytest.raises(InterruptedError):
            load(new, tmp_path / "one")
        load(new, tmp_path / "one")
        export(new, tmp_path / "two")

        assert content(tmp_path / "two") == content(tmp_path / "one")


def test_a_model_in_use_keeps_its_counts_its_settings_and_what_it_has_hidden_since(tmp_path):
    client = shop()
    export(client, tmp_path)
    observe(client.machine, [(1, 2)] * 5)
    do(client.machine, commands.hide([2]), switching.change_command(stats(client.machine), {"max_users": 77}))
    before = page(client.machine, "items")

    said = load(client, tmp_path)

    after = page(client.machine, "items")
    assert after.vectors.tolist() != before.vectors.tolist()
    assert after.counts.tolist() == before.counts.tolist()
    assert after.hidden == before.hidden
    assert "max_users=77" in said
    assert "keeps its own popularity" in said


def test_a_setting_that_was_chosen_for_the_new_cluster_stays(tmp_path):
    export(shop(), tmp_path)
    new = new_cluster(factors=8)

    said = load(new, tmp_path)

    settings = stats(new.machine)["settings"]
    assert (settings["factors"], settings["half_life"]) == (8, 150)
    assert "factors=8" in said


def test_a_limit_that_was_chosen_too_low_changes_nothing(tmp_path):
    export(shop(), tmp_path)
    new = new_cluster(max_users=10)

    with pytest.raises(NoRoom, match="max_users"):
        load(new, tmp_path)

    assert new.index == 0


def test_a_model_above_its_lowered_limit_is_copied_whole(tmp_path):
    old, new = shop(), new_cluster()
    do(old.machine, commands.configure(replace(ModelSettings(**stats(old.machine)["settings"]), max_users=10, expire=1)))
    export(old, tmp_path)

    load(new, tmp_path)

    assert stats(new.machine)["users"] == 30


def test_nodes_of_0_8_0_refuse_a_whole_export_but_take_its_tables(tmp_path):
    export(shop(), tmp_path)
    new = new_cluster()
    new.newest_format = 8

    with pytest.raises(ClusterError, match="--items"):
        load(new, tmp_path)
    assert new.index == 0
    load(new, items=tmp_path / "items.csv")

    assert "recalled" not in ranking(new.machine, None, 100).items


def test_a_rescue_is_said_also_for_a_single_table(tmp_path):
    export(shop(), tmp_path)
    edit(tmp_path, rescued=True)

    assert "rescue" in load(new_cluster(), users=tmp_path / "users.csv")


def test_rows_that_were_removed_from_an_export_are_said(tmp_path):
    export(shop(), tmp_path)
    (tmp_path / "users.csv").write_text("id,interactions,u0,u1,u2\n1,,0,0,0\n")

    assert "had 30 users" in load(new_cluster(), tmp_path)


@pytest.mark.parametrize("damage", [{"format": 2}, {"frozen": "no"}, {"hidden_ids": [""]}, {"settings": {"factors": "many"}}])
def test_a_damaged_or_newer_model_file_changes_nothing(tmp_path, damage):
    export(shop(), tmp_path)
    edit(tmp_path, **damage)
    new = new_cluster()

    with pytest.raises(UnreadableTable, match=r"model\.json"):
        load(new, tmp_path)

    assert new.index == 0


def test_a_cell_of_hidden_that_is_no_truth_value_is_refused(tmp_path):
    (tmp_path / "items.csv").write_text("id,v0,hidden\n1,0.5,FALSE\n2,0.5,WAHR\n")

    with pytest.raises(UnreadableTable, match="hidden is 'WAHR'"):
        load(new_cluster(), items=tmp_path / "items.csv")


# Exports of earlier releases

ADDED_AFTER_0_8_0 = ("rescued", "hidden_ids", "popularity_phase", "formats", "exact")


def test_an_export_of_the_first_releases_is_loaded_with_its_popularity(tmp_path):
    (tmp_path / "users.csv").write_text("id,interactions,u0\n1,4,0.5\n")
    (tmp_path / "items.csv").write_text("id,title,popularity,bias,v0,p0\nrare,,1,0.0,0.5,0.0\nhit,Tea,3,0.0,0.5,0.0\n")
    facts = {"version": "live", "first_index": 5, "last_index": 5, "serving": "live", "versions": ["live"], "frozen": False}
    facts |= {"interactions": 4, "users": 1, "items": 2, "settings": {"factors": 1, "rate": 3277, "static": []}}
    (tmp_path / "model.json").write_text(json.dumps(facts))
    new = new_cluster()

    load(new, tmp_path)

    assert ranking(new.machine, None).items == ["hit", "rare"]
    assert stats(new.machine)["settings"]["rate"] == ModelSettings().rate


def test_an_export_of_0_8_0_in_both_formats_is_loaded(tmp_path):
    old, new = shop(), new_cluster()
    export(old, tmp_path, ["csv", "parquet"])
    edit(tmp_path, without=ADDED_AFTER_0_8_0)

    load(new, tmp_path)

    assert ranking(new.machine, None, 10) == ranking(old.machine, None, 10)


def test_a_stale_table_that_0_8_0_has_left_in_the_other_format_is_refused(tmp_path):
    old = shop()
    export(old, tmp_path / "older", ["parquet"])
    do(old.machine, *listing(["new"]))
    export(old, tmp_path / "model", ["csv"])
    edit(tmp_path / "model", without=ADDED_AFTER_0_8_0)
    (tmp_path / "older/items.parquet").rename(tmp_path / "model/items.parquet")

    with pytest.raises(UnreadableTable, match="different rows"):
        load(new_cluster(), tmp_path / "model")
