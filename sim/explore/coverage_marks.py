"""Lists all coverage marks: the calls of `sometimes("...")`, which count how often a rare branch of the code is taken
(`consensus.marks`).

The list is made by parsing the source code, so it also contains marks that were never reached.
"""

from __future__ import annotations

import ast
from pathlib import Path
from typing import Final

import consensus
import node

PACKAGES: Final = (consensus, node)
"""The packages that may contain marks: the code that runs on nodes, not the test tools."""


class MarkError(ValueError):
    """The name of a mark is not a literal string, or is used twice. The text says where."""


def places() -> dict[str, str]:
    """Returns name -> place of every mark, ordered by place. A place is a text such as `consensus/raft/leader.py:93`. Raises
    MarkError."""
    found: dict[str, str] = {}
    for package in PACKAGES:
        root = Path(package.__path__[0])
        for path in sorted(root.rglob("*.py")):
            name = path.relative_to(root.parent).as_posix()
            for mark, place in in_source(path.read_text(encoding="utf-8"), name):
                if mark in found:
                    raise MarkError(f"{place}: {mark!r} is already used at {found[mark]}; each branch needs its own mark")
                found[mark] = place
    return found


def in_source(source: str, name: str) -> list[tuple[str, str]]:
    """Returns (mark, `name:line`) for the marks in a module's source, ordered by line. Raises MarkError."""
    calls = [
        call
        for call in ast.walk(ast.parse(source, name))
        if isinstance(call, ast.Call)
        and (
            (isinstance(call.func, ast.Name) and call.func.id == "sometimes")
            or (isinstance(call.func, ast.Attribute) and call.func.attr == "sometimes")
        )
    ]
    found: list[tuple[str, str]] = []
    for call in sorted(calls, key=lambda call: (call.lineno, call.col_offset)):
        place = f"{name}:{call.lineno}"
        argument = call.args[0] if len(call.args) == 1 and not call.keywords else None
        if not isinstance(argument, ast.Constant) or type(argument.value) is not str:
            raise MarkError(f"{place}: the name of a mark must be a literal string")
        found.append((argument.value, place))
    return found
