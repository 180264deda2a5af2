"""Keeps users' text from being taken as instructions by what shows it. There is one function for each kind of output.

Shell lines are made with `shlex`, TOML with `node.io.documents.dump`, and values in YAML are written as JSON.
"""

import re
from html import escape as _html
from typing import Final

_CONTROLS: Final = r"\x00-\x08\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff\ufffe\uffff"
"""Characters that control a terminal, reverse the text after them, or cannot be encoded. Without line feed and tab."""
_IN_LINES: Final = re.compile(f"[{_CONTROLS}]")
_IN_ONE_LINE: Final = re.compile(rf"[\t\n{_CONTROLS}]")
_MARKDOWN: Final = re.compile(r"[\\`*\[\]|~$#<]|&(?=#?\w+;)|(?<![^\W_])_|_(?![^\W_])|^[-+=>]")
_ENTITIES: Final = {"<": "&lt;", "&": "&amp;"}
_FORMULA: Final = re.compile(r"[\t\r\n]|\s*[-=+@＝＋－＠].", re.DOTALL)
_NUMBER: Final = re.compile(r"[-+]([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][-+]?[0-9]+)?")


def _spelt(found: re.Match[str]) -> str:
    return found[0].encode("unicode_escape").decode("ascii")


def lines(text: str) -> str:
    """Returns a text for a terminal. Control characters other than line feed and tab are spelt as in Python."""
    return _IN_LINES.sub(_spelt, text)


def one_line(text: str) -> str:
    """Like `lines`, for a value within a line or a table: line feeds and tabs are spelt, too."""
    return _IN_ONE_LINE.sub(_spelt, text)


def html(text: str) -> str:
    """Returns a text for an element or a quoted attribute of HTML or SVG."""
    return _html(lines(text))


def markdown(text: str) -> str:
    """Returns one line of Markdown that shows a text, for a paragraph, a heading or a cell of a table."""
    plain = lines(re.sub(r"[ \t\r\n]+", " ", text).strip())
    escaped = _MARKDOWN.sub(lambda found: _ENTITIES.get(found[0], "\\" + found[0]), plain)
    return re.sub(r"^(\d+)([.)])(?= |$)", r"\1\\\2", escaped)  # would begin a list


def markdown_code(text: str) -> str:
    """Returns Markdown that shows a text as code, outside of tables."""
    fence = "`" * (1 + max(map(len, re.findall("`+", text)), default=0))
    space = " " if "`" in text else ""
    return f"{fence}{space}{one_line(text)}{space}{fence}"


def spreadsheet(text: str) -> str:
    """Returns a cell of a CSV file. If a spreadsheet would take it as a formula, it gets an apostrophe in front. Numbers stay.
    A formula that has apostrophes in front already gets one more, so that `from_spreadsheet` can tell the two apart."""
    bare = text.lstrip("'")
    return "'" + text if _FORMULA.match(bare) and not _NUMBER.fullmatch(bare) else text


def from_spreadsheet(cell: str) -> str:
    """The reverse of `spreadsheet`."""
    return cell[1:] if cell and spreadsheet(cell[1:]) == cell else cell
