"""Tests that the reference page lists exactly the faults in the catalogue."""

import json
import re
from pathlib import Path

from sim.faults import reference, shapes
from sim.faults.fault import decode
from sim.virtual.faults.catalogue import KINDS

PAGE = (Path(__file__).parents[2] / "docs/reference/faults.md").read_text(encoding="utf-8")
ROWS = [[cell.strip() for cell in line.strip("|").split("|")] for line in PAGE.splitlines() if line.startswith("| `")]


def names(text: str) -> list[str]:
    return re.findall(r"`([^`]+)`", text)


def test_the_page_lists_exactly_the_kinds_with_their_title_and_whether_they_damage_disks() -> None:
    rows = [(row[0].strip("`"), row[1], row[3] == "yes") for row in ROWS if len(row) == 4]
    assert rows == [(kind.name, kind.title, kind.damages) for kind in KINDS.values()]


def test_the_tables_of_kinds_are_those_of_the_catalogue() -> None:
    assert reference.page() == PAGE, "step 5 of a new fault: run `python -m sim.faults.reference`"


def test_every_variant_is_listed() -> None:
    block = PAGE.split("Variants,")[1].split("## ")[0]
    listed = {}
    for item in re.findall(r"^- (.*?)(?=^- |\Z)", block, re.M | re.S):
        first, *rest = names(item)
        listed[first] = tuple(rest)
    wanted = {name: kind.variants for name, kind in KINDS.items() if kind.variants and name != "partition"}
    assert listed == wanted
    assert KINDS["partition"].variants == tuple(shapes.common())


def test_the_page_lists_exactly_the_shapes_with_their_title_and_whether_a_majority_stays_connected() -> None:
    rows = [(row[0].strip("`"), row[1], row[2] == "yes") for row in ROWS if len(row) == 3]
    titles = shapes.titles()
    assert rows == [(name, titles[name], shapes.parse(name)[0].quorum) for name in shapes.names()]


def test_the_example_in_json_is_a_valid_fault() -> None:
    (block,) = re.findall(r"```json\n(.*?)```", PAGE, re.S)
    (fault,) = decode([json.loads(block)])
    shapes.parse(fault.params["shape"])
