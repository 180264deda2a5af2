"""Tests that an export contains the whole model, as documented."""

import csv
import json
import math
import re
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio
from kills import killed_at_each_step
from pyarrow import parquet

from node.admin.model import export_folder
from node.admin.model.exporting import Exporter, NoVersion
from node.admin.tables.source import UnreadableTable
from node.io.client.client import Client
from node.ranking import RankingMachine, RankingSettings, commands, queries

PAGE = Path(__file__).parents[4] / "docs/reference/model-files.md"
SETTINGS = RankingSettings(factors=128, window=16)


class Cluster:
    """Stands in for a client and its cluster. After each query, the model learns something new."""

    def __init__(self, settings: RankingSettings = SETTINGS, items: int = 600) -> None:
        self.machine = RankingMachine(settings)
        self.index = 0
        for first in range(0, items, 200):
            self.apply(commands.observe([(f"user {user % 40}", user) for user in range(first, first + 200)]))

    def apply(self, command: bytes) -> None:
        self.index += 1
        assert commands.decode_result(self.machine.apply([command])[0]).ok

    async def query(self, query: bytes, *_: Any, min_index: int = 0, **__: Any) -> Any:
        await trio.lowlevel.checkpoint()
        assert min_index <= self.index
        answer = SimpleNamespace(result=self.machine.query(query), index=self.index)
        self.apply(commands.observe([(f"late {self.index}", 3), ("user 0", 10_000 + self.index)]))
        return answer


def export(cluster: Cluster, folder: Path, version: str = "serving") -> dict[str, Any]:
    async def main() -> dict[str, Any]:
        exporter = await Exporter.find(cast(Client, cluster), version)
        return await exporter.write(folder, ("csv", "parquet"), lambda done, problem: None)

    return trio.run(main)


def rows(path: Path) -> dict[str, dict[str, str]]:
    with path.open(encoding="utf-8", newline="") as file:
        return {row["id"]: row for row in csv.DictReader(file)}


def numbers(row: dict[str, str], letter: str) -> list[float]:
    return [float(row[f"{letter}{place}"]) for place in range(SETTINGS.factors)]


def test_the_exported_numbers_give_the_scores_of_the_model(tmp_path: Path) -> None:
    cluster = Cluster()
    cluster.apply(commands.upsert_item(7, title="Brazil"))
    cluster.apply(commands.publish("v1"))
    scores = cluster.machine.query(queries.rank("user 1", 600, version="v1"))
    ranking = queries.decode_ranking(scores)
    facts = export(cluster, tmp_path)
    users, items = rows(tmp_path / "users.csv"), rows(tmp_path / "items.csv")
    assert items["7"]["title"] == "Brazil"
    history = [numbers(items[str(item)], "p") for item in range(1, 600, 40)]
    scale = 1 / math.sqrt(len(history))
    context = [own + scale * sum(taken) for own, *taken in zip(numbers(users["user 1"], "u"), *history, strict=True)]
    for item, score in zip(ranking.items, ranking.scores, strict=True):
        row = items[str(item)]
        expected = float(row["bias"]) + sum(a * b for a, b in zip(numbers(row, "v"), context, strict=True))
        assert score / 2**32 == pytest.approx(expected, abs=0.01)
    assert (facts["version"], facts["items"]) == ("v1", 600)


@pytest.mark.medium
def test_a_published_version_is_the_same_in_every_export_and_in_both_formats(tmp_path: Path) -> None:
    cluster = Cluster()
    cluster.apply(commands.publish("v1"))
    exports = []
    for name in ("one", "two"):
        assert export(cluster, tmp_path / name, "v1")["users"] == 40
        exports.append({key: numbers(row, "v") for key, row in rows(tmp_path / name / "items.csv").items()})
        table = parquet.read_table(tmp_path / name / "items.parquet").to_pylist()
        assert {row["id"]: [row[f"v{place}"] for place in range(SETTINGS.factors)] for row in table} == exports[-1]
    assert exports[0] == exports[1]


def test_the_live_version_may_change_during_its_export(tmp_path: Path) -> None:
    facts = export(Cluster(), tmp_path)
    assert facts["last_index"] > facts["first_index"]
    assert facts["items"] == len(rows(tmp_path / "items.csv")) > 600


def test_the_documentation_describes_every_column_and_key(tmp_path: Path) -> None:
    facts = export(Cluster(), tmp_path)
    described = set(re.findall(r"`(\w+)`", " ".join(re.findall(r"^\| (`.*?) \|", PAGE.read_text(encoding="utf-8"), re.M))))
    columns = {name for table in ("users", "items") for name in next(iter(rows(tmp_path / f"{table}.csv").values()))}
    assert {name for name in columns if not re.fullmatch(r"\w\d+", name) or name[1:] in "01"} <= described
    assert {*facts} == {*json.loads((tmp_path / "model.json").read_text(encoding="utf-8"))} <= described


def test_an_unknown_version_is_refused_with_the_names_of_those_that_exist() -> None:
    async def main() -> None:
        await Exporter.find(cast(Client, Cluster()), "v9")

    with pytest.raises(NoVersion, match="there is no version 'v9'; there are: live"):
        trio.run(main)


@pytest.mark.medium
def test_a_killed_export_leaves_the_old_one_or_the_new_one_or_one_that_load_refuses(tmp_path: Path) -> None:
    def files(folder: Path) -> dict[str, bytes]:
        return {path.name: path.read_bytes() for path in folder.iterdir() if path.is_file()}

    def write(folder: Path, user: str) -> None:
        cluster = Cluster(RankingSettings(factors=2), 0)
        cluster.apply(commands.observe([(user, f"item of {user}")]))
        export(cluster, folder)

    old, new = tmp_path / "old", tmp_path / "new"
    for folder in (old, new):
        write(folder, folder.name)
        (folder / "notes.txt").write_text("the user's")
    outcomes = set()
    for folder in killed_at_each_step(lambda folder: write(folder, "new"), tmp_path, old):
        try:
            export_folder.files_in(folder)
        except UnreadableTable:
            outcomes.add("refused")
            assert "model.json" not in files(folder) or files(folder) == files(old)
        else:
            assert files(folder) in (files(old), files(new))
            outcomes.add("old" if files(folder) == files(old) else "new")
        write(folder, "new")
        assert files(folder) == files(new)
        assert len(list(folder.iterdir())) == len(files(new))
    assert outcomes == {"old", "refused", "new"}
