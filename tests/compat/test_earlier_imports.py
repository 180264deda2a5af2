"""Imports tables with the code of earlier releases, and then again with today's: no row may be recorded twice."""

import io
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
import trio
from cluster_cli import ROOT, Cli
from exported_tables import EXPORTS

from node.admin.model import requests
from node.admin.model.importing import model_stats
from sim.local import access
from sim.script import LocalCluster

pytestmark = pytest.mark.process

RELEASED_IMPORTS = """
import json, sys
from pathlib import Path
from node.admin import interactions
from sim.cli.cluster.import_export import import_file

assert Path(interactions.__file__).is_relative_to(Path.cwd())
chunks = interactions.Rows.chunks
for words, rows in json.loads(sys.argv[1]):
    interactions.Rows.chunks = lambda self: iter([next(chunks(self))[:rows]])  # as if it was interrupted there
    import_file.main(words, standalone_mode=False)
"""
TABLES = {
    "events": ("user,item,event_type\n1,1,view\n1,2,remove_from_cart\n2,1,dislike\n2,2,purchase\n", []),
    "unknown types": ("user,item,action_type\n3,1,zip\n3,2,zap\n4,1,zip\n4,3,zip\n", []),
    "labels": ("user,item,label\n5,1,0\n5,2,1\n6,1,0\n6,2,1\n", []),
    "order lines": ("item_id,customer_id,product_id\n1,7,1\n2,7,1\n3,8,1\n4,8,2\n", []),
    "negative ids": ("".join(f'{{"user": {user}, "item": 1}}\n' for user in (9, -5, 10, 11, 12)), ["--skip-invalid"]),
    "late key": ("\n".join([*['{"user": 13, "item": 1}'] * 200, '{"user": 13, "item": 2, "count": 5}']), []),
    "joined files": ("user,item\n14,1\n14,2\nitem,user\n3,15\n", []),
    "units": ("user,item,ts\n16,1,1600000002\n16,2,1600000003\n16,3,1600000001000\n16,4,1600000004\n", ["--time", "ts"]),
}
"""Name -> content and options. Today's reader understands each in another way."""
ROWS = {name: 201 if name == "late key" else 4 for name in TABLES}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with LocalCluster(tmp_path_factory.mktemp("imports") / "c", nodes=1) as made:
        yield made


@pytest.fixture(scope="module")
def files(cluster, tmp_path_factory):
    """A folder with `TABLES`, of which the release has imported the first 2 rows; and with `finished`, which it has imported."""
    folder = tmp_path_factory.mktemp("tables")
    (folder / "parts").mkdir()
    (folder / "parts/1.csv").write_text("user,item,event\n30,1,view\n")
    finished = dict.fromkeys(("finished", "parts/2.csv"), ("user,item,event\n20,1,view\n20,2,dislike\n", []))
    imports = []
    for name, (content, options) in (TABLES | finished).items():
        (folder / name).write_text(content)
        imports.append(([str(folder / name), *options, "--folder", str(cluster.folder)], 2))
    import_with("31bbd3b0", RELEASED_IMPORTS, imports, tmp_path_factory.mktemp("released"))
    return folder


def import_with(commit: str, program: str, imports: list[tuple[list[str], int]], released: Path) -> None:
    """Imports the first rows of files with the code of a release, which is unpacked in the folder `released`."""
    done = subprocess.run(["git", "archive", commit, "consensus", "node", "sim"], cwd=ROOT, capture_output=True, check=False)
    if done.returncode:
        pytest.skip("needs a clone with the commit of the release")
    subprocess.run(["tar", "-x"], input=done.stdout, cwd=released, check=True)
    command = [sys.executable, "-c", program, json.dumps(imports)]
    subprocess.run(command, cwd=released, env=os.environ | {"PYTHONPATH": str(released)}, check=True, timeout=120)


def imported(cluster, file: Path | str, *options: str, code: int = 0):
    """Returns the result of an import, and by how many interactions the model has grown."""

    async def recorded():
        async with requests.connected_to_model(requests.require_model(access.load(cluster.folder))) as client:
            return (await model_stats(client))["recorded"]

    before = trio.run(recorded)
    result = json.loads(Cli(cluster.folder).inside("import", str(file), *options, "--json", code=code).stdout)
    return result, trio.run(recorded) - before


@pytest.mark.parametrize("name", TABLES)
def test_an_import_that_the_release_began_is_finished_as_it_read_the_file(cluster, files, name):
    for before in (2, ROWS[name]):
        result, grown = imported(cluster, files / name, *TABLES[name][1])
        assert (result["before"], grown) == (before, ROWS[name] - before)
        assert "an earlier release" in result["warnings"][0]


def test_an_import_that_the_release_finished_is_not_repeated(cluster, files, monkeypatch):
    assert imported(cluster, files / "finished")[1] == 0
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO((files / "finished").read_bytes())))
    assert imported(cluster, "-")[1] == 0
    for file, options in (("finished", ["--weights", "view=3"]), ("finished", ["--ignore", "dislike"]), ("parts", [])):
        result, grown = imported(cluster, files / file, *options, code=2)
        assert ("2 of 2 rows were imported before" in result["error"], grown) == (True, 0)


@pytest.mark.parametrize("has_notes", [True, False])
def test_an_import_of_release_0_4_0_keeps_its_reading(tmp_path, has_notes):
    cases = {"Yelp's tips": (100, 2, []), "Snowplow": (300, 2, []), "coordinates": (200, 200, ["--again"])}
    """Name -> its rows as the release read it, how many of them it has recorded, and the options."""
    with LocalCluster(tmp_path / "c", nodes=1) as cluster:
        for name in cases:
            (tmp_path / name).write_text(EXPORTS[name].text)
        folder = ["--folder", str(cluster.folder)]
        imports = [([str(tmp_path / name), *options, *folder], begun) for name, (_, begun, options) in cases.items()]
        import_with("1f3032a7", RELEASED_IMPORTS.replace("sim.cli.cluster", "sim.cli.model"), imports, tmp_path)
        if not has_notes:
            (cluster.folder / "imports.jsonl").unlink()
        for name, (rows, begun, options) in cases.items():
            for before in (begun, rows):
                result, grown = imported(cluster, tmp_path / name, *options)
                assert (result["before"], grown, "an earlier release" in result["warnings"][0]) == (before, rows - before, True)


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
