"""Tests that no command-line option accepts an infinite number or NaN, with which a wait would never end."""

from __future__ import annotations

from pathlib import Path

import click
import pytest

from sim.cli.command_line import Finite

ROOT = Path(__file__).resolve().parents[3]


@pytest.mark.parametrize("text", ["nan", "inf", "-inf", "1e999", "NaN"])
def test_infinite_numbers_and_nan_are_refused(text: str) -> None:
    with pytest.raises(click.BadParameter):
        Finite(0, 1e9).convert(text, None, None)
    with pytest.raises(click.BadParameter, match=r"finite number|range"):
        Finite(min=0, min_open=True).convert(text, None, None)


def test_finite_numbers_outside_the_range_are_refused() -> None:
    assert Finite(0, 5).convert("2.5", None, None) == 2.5
    with pytest.raises(click.BadParameter, match="range"):
        Finite(0, 5).convert("6", None, None)


def test_every_option_with_a_fractional_number_uses_this_type() -> None:
    for folder in ("scripts", "sim", "node"):
        for path in (ROOT / folder).rglob("*.py"):
            text = path.read_text(encoding="utf-8")
            if path.name != "finite.py":
                assert "click.FloatRange(" not in text, path
                assert "type=float" not in text, path
