"""Tests of the search for parts of the power supply that several nodes depend on, and for better placements of the nodes."""

import random
from dataclasses import replace
from itertools import combinations, product
from pathlib import Path

import pytest

from sim.incidents.power import placement, site
from sim.incidents.power.grid import Grid, Part
from sim.incidents.power.placement import advice, search, study
from sim.scenario.scenario import ScenarioError

EXAMPLE = Path(__file__).parents[4] / "docs" / "examples" / "site.toml"


def test_two_zones_on_one_switchboard_are_named() -> None:
    grid, nodes = site.load(EXAMPLE)
    found = study(grid, nodes)
    assert found.shared == {"board 1": ("zone A", "zone B")}
    assert found.survives == 0
    assert found.stops_writes[0].parts == ("board 1",)
    assert any("all depend on board 1" in line for line in advice(found, search(grid, nodes)))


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


def random_site(seed):
    """Returns a small site with chains, generators, batteries and double feeds, and the domains of its nodes."""
    rng = random.Random(seed)
    parts = [Part(f"utility {number}") for number in range(rng.randint(1, 3))]
    if rng.random() < 0.4:
        parts.append(Part("generator", backs="utility 0"))
    for kind, most in (("board", 3), ("rack", 3), ("n", 5)):
        above = [part.name for part in parts[-3:]]
        for number in range(rng.randint(2, most)):
            feeds = rng.sample(above, 2 if len(above) > 1 and rng.random() < 0.2 else 1)
            parts.append(Part(f"{kind}{number}", tuple(feeds), battery_min=rng.choice([0, 0, 10])))
    return Grid(parts), {part.name: rng.choice("ABC") for part in parts if part.name.startswith("n")}


def stopping(grid, nodes, size):
    """Switch off each set of `size` parts and count. Returns the sets that stop writes, and those that stop rankings."""
    lit = {parts: len(set(nodes) - grid.without(parts)) for parts in combinations(grid.parts, size)}
    return [parts for parts in lit if lit[parts] <= len(nodes) / 2], [parts for parts in lit if lit[parts] == 0]


def dangers(grid, nodes, moves):
    moved = Grid(replace(part, feeds=(moves[name],)) if name in moves else part for name, part in grid.parts.items())
    return tuple(len(sets) for size in (1, 2) for sets in stopping(moved, nodes, size))


@pytest.mark.parametrize("seed", range(25))
def test_a_study_names_what_switching_off_the_parts_finds(seed) -> None:
    grid, nodes = random_site(seed)
    found = study(grid, nodes)
    text = "\n".join(advice(found, search(grid, nodes)))

    for service, listed in enumerate((found.stops_writes, found.stops_ranking)):
        fatal = [parts for size in (1, 2, 3) for parts in stopping(grid, nodes, size)[service]]
        minimal = [parts for parts in fatal if not any(set(other) < set(parts) for other in fatal)]
        assert [one.parts for one in listed] == minimal
        assert all(set(one.dark) == set(nodes) & grid.without(one.parts) for one in listed)
        assert all(f"  {parts[0]} (no power" in text for parts in minimal if len(parts) == 1)

    assert found.survives == next((size - 1 for size in (1, 2, 3) if stopping(grid, nodes, size)[0]), 3)
    assert len(found.widest[1]) == max(len(set(nodes) & grid.without([part])) for part in grid.parts)
    for part in grid.parts.keys() - nodes.keys():
        dark = set(nodes.values()) - {nodes[node] for node in set(nodes) - grid.without([part])}
        assert set(found.shared.get(part, ())) == (dark if len(dark) > 1 else set())


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(25))
def test_the_advice_is_the_best_of_all_placements(seed) -> None:
    grid, nodes = random_site(seed)
    racks = {feed for node in nodes for feed in grid.parts[node].feeds}
    movable = [node for node in nodes if len(grid.parts[node].feeds) == 1]
    placements = {tuple(sorted(filled)) for filled in product(racks, repeat=len(movable))}
    best = min(dangers(grid, nodes, dict(zip(movable, filled, strict=True))) for filled in placements)

    searched = search(grid, nodes)
    assert searched.before == dangers(grid, nodes, {})
    assert searched.after == dangers(grid, nodes, searched.moves) == best
    assert bool(searched.moves) == (best < searched.before)
    text = "\n".join(advice(study(grid, nodes), searched))
    assert ("no placement in these racks survives" in text) == (best[0] > 0)


def test_a_search_that_ends_early_says_so_and_still_gets_past_moves_that_gain_nothing(monkeypatch) -> None:
    racks = [Part(f"rack{number}") for number in range(5)]
    nodes = {f"n{number}": "A" for number in range(15)}
    grid = Grid([*racks, *(Part(node, (f"rack{max(0, number - 10)}",)) for number, node in enumerate(nodes))])
    monkeypatch.setattr(placement, "MAX_PLACEMENTS", 100)
    searched = search(grid, nodes)
    assert (searched.before.parts_stop_writes, searched.after.parts_stop_writes, searched.complete) == (1, 0, False)

    monkeypatch.setattr(placement, "MAX_PLACEMENTS", 2)
    assert "no placement among the 2 that were compared survives" in "\n".join(advice(study(grid, nodes), search(grid, nodes)))


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("", "`nodes` must name"),
        ('nodes = ["n1"]', "(?s)must be a table.*A site names the power domain"),
        ('[[racks]]\nname = "a"', "(?s)racks: is not a known key.*A site names the power domain"),
        ('nodes = { n1 = "A" }\nparts = [{ name = "a", feeds = ["n1"] }, { name = "n1" }]', "that key lists what supplies"),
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


def test_the_example_in_the_messages_is_a_valid_site(tmp_path: Path) -> None:
    path = tmp_path / "site.toml"
    path.write_text(site.EXAMPLE.split("\n", 1)[1])
    assert site.load(path)[1] == {"n1": "zone A"}
