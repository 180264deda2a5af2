"""Tests that links in the documentation lead somewhere, and that the scenario page lists what a scenario may contain."""

import dataclasses
import re
from pathlib import Path
from typing import get_type_hints

import pytest

from node.io.schema import bounds
from sim.check.verdict import Requirements
from sim.scenario.scenario import (
    ByzantineNode,
    ClusterShape,
    PowerCut,
    Protections,
    Ranking,
    Scenario,
    ScenarioFault,
    ServiceThreshold,
    Workload,
    WriteLoad,
)

ROOT = Path(__file__).parents[2]
BESIDE_DATA = [
    ROOT / folder / "README.md" for folder in ("sim/selfcheck/mutants/tables", "tests/mutants/equivalent", "tests/tools")
]
PAGES = sorted([*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md"), *BESIDE_DATA])
NAMES = [str(page.relative_to(ROOT)) for page in PAGES]
FENCE = re.compile(r"^```(\w*)\n(.*?)^```$", re.M | re.S)
PARTS = {
    "[cluster]": ClusterShape,
    "[workload]": Workload,
    "[writes]": WriteLoad,
    "[rank]": Ranking,
    "[steady]": ServiceThreshold,
    "[stop]": ServiceThreshold,
    "[protections]": Protections,
    "[[cuts]]": PowerCut,
    "[[liars]]": ByzantineNode,
    "[[faults]]": ScenarioFault,
    "[require]": Requirements,
}


def prose(page: Path) -> str:
    return FENCE.sub("", page.read_text(encoding="utf-8"))


def anchors(page: Path) -> set[str]:
    """Returns the anchors of a page's headings, as GitHub creates them."""
    headings = re.findall(r"^#+ (.*)$", prose(page), re.M)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.medium
@pytest.mark.parametrize("page", PAGES, ids=NAMES)
def test_every_relative_link_leads_somewhere(page: Path) -> None:
    for target in re.findall(r"\]\(([^)\s]+)\)", prose(page)):
        if target.startswith(("http://", "https://", "mailto:")):
            continue
        path, _, anchor = target.partition("#")
        file = (page.parent / path).resolve() if path else page
        assert file.exists(), f"{page.name} links to {target}"
        if anchor:
            assert anchor in anchors(file), f"{page.name} links to {target}; there are {sorted(anchors(file))}"


def scenario_sections() -> dict[str, str]:
    text = (ROOT / "docs/reference/scenario-format.md").read_text(encoding="utf-8")
    sections = re.findall(r"^## (.*?)\n(.*?)(?=^## |\Z)", text, re.M | re.S)
    return {name: body for name, body in sections if name == "Top level" or name in PARTS}


def test_the_scenario_page_lists_exactly_the_keys_that_a_scenario_takes() -> None:
    sections = scenario_sections()
    tables = {name.strip("[]") for name in PARTS}
    top = {field.name for field in dataclasses.fields(Scenario)} - tables - {"stated"}
    expected = {"Top level": top} | {name: {field.name for field in dataclasses.fields(kind)} for name, kind in PARTS.items()}
    assert {name: set(re.findall(r"^\| `(\w+)` \|", body, re.M)) for name, body in sections.items()} == expected


def test_the_scenario_page_tells_the_defaults_of_numbers_and_switches() -> None:
    sections = scenario_sections()
    for name, kind in {"Top level": Scenario, **PARTS}.items():
        told = dict(re.findall(r"^\| `(\w+)` \| (\S+) \|", sections[name], re.M))
        for field in dataclasses.fields(kind):
            if type(field.default) is bool:
                assert told[field.name] == str(field.default).lower(), field.name
            elif type(field.default) in (int, float):
                assert float(told[field.name]) == field.default, field.name


def test_the_scenario_page_tells_the_bounds_of_every_number() -> None:
    sections = scenario_sections()
    for name, kind in {"Top level": Scenario, **PARTS}.items():
        limits = {key: (one.low, one.high) for key, one in bounds(kind).items()}
        numbers = {key for key, hint in get_type_hints(kind).items() if hint in (int, float, int | None)}
        assert set(limits) == numbers, f"{name}: a number without bounds"
        told = re.findall(r"^\| `(\w+)` \| [^|]* \| (\S+) to (\S+) \|", sections[name], re.M)
        assert {key: (float(low), float(high)) for key, low, high in told} == limits, name


def test_the_readme_begins_with_install_run_and_test_and_names_only_targets_of_the_makefile() -> None:
    readme = (ROOT / "README.md").read_text(encoding="utf-8")
    makefile = (ROOT / "Makefile").read_text(encoding="utf-8")
    blocks = [body.strip() for kind, body in FENCE.findall(readme) if kind == "shell"]
    assert [line.rpartition("# ")[2].split(":")[0] for line in blocks[0].splitlines()] == ["install", "run", "test"]
    assert blocks[1] == "make drill"
    for target in re.findall(r"`?make ([a-z-]+)`?\b", "\n".join([*blocks, *re.findall(r"`make [a-z-]+`", readme)])):
        assert re.search(rf"^{target}:", makefile, re.M), target
