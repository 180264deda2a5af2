"""Tests of the search for parts of the power supply that several nodes depend on, and for better placements of the nodes."""

from __future__ import annotations

from pathlib import Path

import pytest

from sim.incidents.power import site
from sim.incidents.power.placement import advice, better, study
from sim.scenario.scenario import ScenarioError

EXAMPLE = Path(__file__).parents[4] / "docs" / "examples" / "site.toml"


def test_two_zones_on_one_switchboard_are_named() -> None:
    grid, nodes = site.load(EXAMPLE)
    found = study(grid, nodes)
    assert found.shared == {"board 1": ("zone A", "zone B")}
    assert found.survives == 0
    assert found.stops_writes[0].parts == ("board 1",)
    assert any("all depend on board 1" in line for line in advice(grid, nodes, found))


def test_every_set_that_stops_writes_is_minimal() -> None:
    grid, nodes = site.load(EXAMPLE)
    for found in study(grid, nodes).stops_writes:
        for part in found.parts:
            left = grid.without(set(found.parts) - {part})
            assert sum(node not in left for node in nodes) >= 3


def test_a_part_that_a_generator_cannot_replace_is_a_single_point_of_failure(tmp_path: Path) -> None:
    """The generator starts only if the utility fails. So if the transformer fails, the board has no power."""
    path = tmp_path / "site.toml"
    path.write_text(
        """
        nodes = { n1 = "A" }
        parts = [
            { name = "utility" }, { name = "transformer", feeds = ["utility"] }, { name = "generator", backs = "utility" },
            { name = "board", feeds = ["transformer", "generator"] }, { name = "n1", feeds = ["board"] },
        ]
        """,
        encoding="utf-8",
    )
    assert ("transformer",) in [found.parts for found in study(*site.load(path)).stops_writes]


@pytest.mark.medium
def test_with_a_better_placement_fewer_nodes_lose_power_at_once() -> None:
    grid, nodes = site.load(EXAMPLE)
    instead = better(grid, nodes, ["rack A", "rack B", "rack C"])
    assert instead is not None
    assert len(instead[1].widest[1]) < len(study(grid, nodes).widest[1])


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("", r"\[nodes\] must name"),
        ('nodes = { n1 = "A" }', "needs a table"),
        ('nodes = { n1 = "A" }\n[[parts]]\nname = "n1"\nfeed = ["x"]', "did you mean 'feeds'"),
        ('moon = 1\nnodes = { n1 = "A" }', "moon: is not a known key"),
    ],
)
def test_an_invalid_site_is_refused_with_the_reason(text: str, words: str, tmp_path: Path) -> None:
    path = tmp_path / "site.toml"
    path.write_text(text)
    with pytest.raises(ScenarioError, match=words):
        site.load(path)
