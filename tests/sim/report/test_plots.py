"""Tests of the common style of plots."""

from io import StringIO
from xml.etree import ElementTree

import pytest

from sim.report.plots import plotting


@pytest.mark.medium
def test_dollar_signs_begin_no_formula() -> None:
    svg, text = StringIO(), r"from $5 to \frac $6"
    with plotting(svg, 4, 3, caption=text) as canvas:
        axes = canvas.subplots()
        axes.semilogy([1, 1000])
        axes.set_title(f"{text}\x1b")
    shown = {element.text for element in ElementTree.fromstring(svg.getvalue()).iter()}
    assert {text, rf"{text}\x1b", "1", "1,000"} <= shown
