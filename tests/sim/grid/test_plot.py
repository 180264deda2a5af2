"""Where the plots of a grid put its values, and what `--plot` may ask for."""

from typing import Any

import pytest

from sim.grid.axes import Axis
from sim.grid.cells import Cell
from sim.grid.horizontal import Horizontal, horizontal_of, title_of
from sim.grid.phases import FIGURES
from sim.grid.single_plot import TITLES, Panel, panels_of
from sim.scenario.scenario import ScenarioError

CELLS = [Cell(((5,),), {"faults.2.delay_ms": 5}, "", {"cuts": [1], "faults": [1, 2]})]


def axis_of(*values: Any) -> Horizontal:
    return horizontal_of(Axis(("key",), tuple((value,) for value in values)))


@pytest.mark.parametrize(
    ("values", "is_log"), [((1, 2, 50), True), ((4, 7, 13), False), ((0, 1, 100), False), ((10, 40, 70, 100), False)]
)
def test_numbers_are_placed_by_their_value(values: tuple[int, ...], is_log: bool) -> None:
    axis = axis_of(*values)
    assert axis.is_log == is_log
    assert [axis.place(step) for step in range(len(values))] == pytest.approx(values)


def test_a_line_joins_numbers_in_rising_order_and_nothing_else() -> None:
    axis = axis_of(5, None, 1, 3)
    assert list(axis.joined) == [2, 3, 0]
    assert axis.place(1) < 1
    assert not axis_of("raft", "bft").joined
    assert not axis_of(True, False).joined


def test_keys_and_figures_have_words_and_units() -> None:
    assert title_of("faults.1.jitter_ms") == "Jitter (ms)"
    assert title_of("cluster.timing.election_ms") == "Election timeout (ms)"
    assert tuple(TITLES) == FIGURES


def test_a_plot_shows_the_varied_fault_unless_it_is_told_otherwise_and_an_outage_as_a_whole() -> None:
    assert panels_of("write_p50_ms", CELLS) == [Panel("fault 2", "during", "write_p50_ms")]
    assert panels_of("write_p50_ms:cut-1:after", CELLS) == [Panel("cut 1", "after", "write_p50_ms")]
    assert panels_of("write_outage_ms", CELLS)[0].event == "load"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("write_p50", "did you mean 'write_p50_ms'"),
        ("write_p50_ms:cut-2", "no event 'cut-2'"),
        ("write_p50_ms:load:after", "no phase 'after'"),
        ("a:b:c:d", "write FIGURE"),
    ],
)
def test_a_plot_that_cannot_be_drawn_is_refused(text: str, message: str) -> None:
    with pytest.raises(ScenarioError, match=message):
        panels_of(text, CELLS)
