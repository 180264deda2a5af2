"""Tests that a text comes out of each kind of output as the same text."""

import csv
import io
import sys
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

import pytest
from hypothesis import given
from hypothesis import strategies as st
from markdown_it import MarkdownIt
from pyarrow import parquet
from rich.table import Table
from rich.text import Text

from node import escape
from node.admin.console import Console
from node.admin.deployment.kubernetes import Kubernetes
from node.admin.errors import ClusterError
from node.admin.tables.table_files import TableWriter
from node.io.terminal import echo

MARKUP = st.lists(st.sampled_from([*"\\`*_[]()<>|~$#!&;-+=.:1a é\n", "&amp;", "<b>", "1. ", "http://a"]), min_size=1).map("".join)


@pytest.mark.medium
@given(MARKUP)
def test_markdown_shows_a_text_in_a_paragraph_a_heading_and_a_table(text: str) -> None:
    line, plain = escape.markdown(text), " ".join(text.split())
    tokens = MarkdownIt("commonmark").enable(["table", "strikethrough"]).parse(f"{line}\n\n# {line}\n\n| {line} |\n|---|")
    shown = [(part.type, part.content) for token in tokens for part in token.children or ()]
    assert shown == ([("text", plain)] * 3 if plain else [])


@given(MARKUP)
def test_markdown_shows_code(text: str) -> None:
    (line,) = MarkdownIt("commonmark").parseInline(escape.markdown_code(f"a{text}"))
    assert [(part.type, part.content) for part in line.children or ()] == [("code_inline", escape.one_line(f"a{text}"))]


def test_any_text_is_valid_in_svg() -> None:
    text = escape.html('<b a="&">\x00\x1b\udcff')
    element = ElementTree.fromstring(f'<text label="{text}">{text}</text>'.encode())
    assert element.text == element.get("label") == r'<b a="&">\x00\x1b\udcff'


def test_a_terminal_gets_no_markup_and_no_control_characters(capsys: pytest.CaptureFixture[str]) -> None:
    text, shown = "[/var/lib] [b]:100: \x1b[2J\x9b\u202e", r"[/var/lib] [b]:100: \x1b[2J\x9b\u202e"
    table = Table(text, title=text)
    table.add_row(text)
    console = Console(force_terminal=True, color_system=None, width=100)
    console.print(text, Text(text), table)
    echo(text)
    assert capsys.readouterr().out.count(shown) == 6
    with console.working(text) as update:
        update(text)
    assert shown in capsys.readouterr().out


def test_other_alphabets_and_emoji_are_not_spelt() -> None:
    text = "می\u200cخواهم 日本\u3000語 👩\u200d🔬 5\xa0€"
    assert escape.one_line(text) == text


@pytest.mark.parametrize(("encoding", "shown"), [("ascii", rb"\xe9\u20ac"), ("latin-1", b"\xe9\\u20ac")])
def test_a_locale_need_not_have_all_characters(monkeypatch: pytest.MonkeyPatch, encoding: str, shown: bytes) -> None:
    data = io.BytesIO()
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(data, encoding))
    Console().print("é€")
    assert data.getvalue() == shown + b"\n"


@dataclass
class Row:
    title: str
    factor: float


@pytest.mark.parametrize("exact", [False, True])
def test_csv_has_no_formulas_unless_it_is_exact(tmp_path: Path, exact: bool) -> None:
    formulas, others = ["=1+1", "+a", "-2+3", "@SUM(1)", "\t=1", "\r=1", " =1"], ["-5", "-1.5e3", "-", "a=b", "one\rtwo", "a\r\n"]
    with TableWriter(Row, [tmp_path / "t.csv", tmp_path / "t.parquet"], exact=exact) as table:
        for title in formulas + others:
            table.add(Row(title, -0.5))
    with (tmp_path / "t.csv").open(newline="", encoding="utf-8") as file:
        written = [title if exact else f"'{title}" for title in formulas] + others
        assert list(csv.reader(file))[1:] == [[title, "-0.5"] for title in written]
    assert table.guarded == (0 if exact else len(formulas))
    assert parquet.read_table(tmp_path / "t.parquet").column("title").to_pylist() == formulas + others


@pytest.mark.parametrize("image", ["x:1 $(y)", "x\nhostNetwork: true", "--help", "x #1"])
def test_an_image_must_have_the_name_of_one(image: str) -> None:
    with pytest.raises(ClusterError, match="--image"):
        Kubernetes(image)
