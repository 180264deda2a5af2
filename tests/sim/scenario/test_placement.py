"""Tests of placing a stated number of nodes in each power domain."""

import pytest
from virtual_drills import explained, made, run

from node.admin.errors import ClusterError
from sim.grid.axes import axes_of, parse
from sim.grid.cells import cells_of
from sim.local.folder import layout
from sim.scenario.tables import ScenarioError, placement_of, read_placement


@pytest.mark.parametrize("written", ["[1, 3]", '"1 + 3"'])
def test_nodes_and_domains_follow_from_a_placement(tmp_path, written):
    shape = made(tmp_path, f"cluster.placement = {written}").cluster

    assert (shape.nodes, shape.domains) == (4, 2)
    assert shape.domain_of == {"n1": "A", "n2": "B", "n3": "B", "n4": "B"}


@pytest.mark.parametrize("value", ["", "3+", "3,1", [3, 0], [1.5], [True], [[1]], {3, 1}, None, [20, 6]])
def test_an_invalid_placement_is_refused(value):
    with pytest.raises(ValueError, match="placement"):
        read_placement(value)


@pytest.mark.parametrize("key", ["nodes", "domains"])
def test_a_number_that_contradicts_the_placement_is_refused(tmp_path, key):
    with pytest.raises(ScenarioError, match=f"placement.*{key}"):
        made(tmp_path, f"[cluster]\nplacement = [3, 1, 1]\n{key} = 4")
    with pytest.raises(ClusterError, match=f"placement.*{key}"):
        layout.create(tmp_path / "c", placement=(3, 1, 1), **{key: 4})


def test_the_folder_of_a_cluster_has_the_placement(tmp_path):
    cluster = layout.create(tmp_path / "c", machine="kv", placement=(1, 2), settings={"storage": {"reserve_bytes": 0}})

    assert placement_of({place.id: place.domain for place in cluster.nodes}) == (1, 2)


@pytest.mark.parametrize("vary", [parse(["cluster.placement=3+1+1,[2,2],3"]), {"cluster.placement": [(3, 1, 1), [2, 2], "3"]}])
def test_a_placement_in_a_grid_replaces_the_numbers_of_the_scenario(tmp_path, vary):
    base = {"cluster": {"nodes": 7, "domains": 7}}

    cells = cells_of(base, axes_of(vary, base), 1)

    assert [cell.values["cluster.placement"] for cell in cells] == ["3+1+1", "2+2", "3"]
    assert [made(tmp_path, cell.text).cluster.nodes for cell in cells] == [5, 4, 3]


@pytest.mark.medium
@pytest.mark.simulation
def test_the_verdict_says_that_the_cut_of_a_domain_with_most_nodes_left_no_quorum(tmp_path):
    text = 'cluster.placement = [3, 1, 1]\nworkload.machine = "kv"\ncuts = [{ at_s = 1, dark_s = 3, domain = "A" }]'

    verdict = run(made(tmp_path, text), tmp_path / "run")

    assert not explained(verdict)
    assert "no quorum" in str(verdict)
