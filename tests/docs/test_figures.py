"""Tests that the page of benchmarks names a command for its figures, and that its summary and the README repeat its tables."""

import re
from typing import Final

import pytest
from documented_commands import ROOT, parse

PAGE: Final = (ROOT / "docs/reference/benchmarks.md").read_text(encoding="utf-8")
NUMBER: Final = r"\d[\d,]*(?:\.\d+)?"
FIGURE: Final = re.compile(rf"{NUMBER} (?:± {NUMBER}|\({NUMBER} to {NUMBER}\))")
"""A mean or a ratio with its confidence interval."""


def sections(level: int) -> dict[str, str]:
    """Returns anchor -> the text below a heading of this level, with its subsections."""
    found = re.findall(rf"^#{{{level}}} ([^\n]*)\n(.*?)(?=^#{{1,{level}}} |\Z)", PAGE, re.M | re.S)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-"): text for heading, text in found}


def table_rows(text: str) -> list[str]:
    return [line for line in text.splitlines() if line.startswith("|")]


def figures_in_tables(text: str) -> set[str]:
    return {figure for row in table_rows(text) for figure in FIGURE.findall(row)}


def test_each_figure_of_the_summary_stands_in_a_table_of_the_section_that_it_links_to() -> None:
    by_anchor = sections(2) | sections(3)
    assert next(iter(by_anchor)) == "summary"
    rows = table_rows(by_anchor.pop("summary"))[2:]
    assert rows
    for row in rows:
        (anchor,) = re.findall(r"\]\(#([\w-]+)\)", row)
        figures = set(FIGURE.findall(row))
        assert figures, f"no figure with its interval: {row}"
        assert figures <= figures_in_tables(by_anchor[anchor]), f"copy the measured figure into the summary: {row}"


def test_each_rounded_figure_of_the_summary_lies_within_its_interval() -> None:
    rows = re.findall(
        rf"\| about ({NUMBER}) .*?\| ({NUMBER}) (?:± ({NUMBER})|\(({NUMBER}) to ({NUMBER})\))", sections(2)["summary"]
    )
    assert len(rows) > 5
    for row in rows:
        rounded, mean, half, low, high = (float(number.replace(",", "") or "nan") for number in row)
        assert mean - half <= rounded <= mean + half or low <= rounded <= high, row


def test_each_figure_of_the_readme_stands_on_the_page() -> None:
    readme = (ROOT / "README.md").read_text(encoding="utf-8").partition("## Figures")[2].partition("\n## ")[0]
    rounded = re.compile(rf"about\s({NUMBER})")
    assert rounded.findall(readme)
    assert set(rounded.findall(readme)) <= set(rounded.findall(PAGE))


def test_each_section_names_a_command_that_repeats_its_figures() -> None:
    command = re.compile(r"(`|```shell\n)(ridethrough|pytest|python -m tests\.tools) ")
    assert [anchor for anchor, text in sections(2).items() if not command.search(text)] == ["summary"]


@pytest.mark.process
def test_the_commands_in_the_text_are_accepted_by_their_parsers() -> None:
    commands = re.findall(r"`((?:ridethrough|python -m tests\.tools) [^`]*)`", PAGE)
    assert len(commands) > 5
    for command in commands:
        assert parse(command), command
