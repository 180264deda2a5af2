"""Tells whether the code that a mutant changes has run. If it has not, no check could have caught the mutant.

The changed source gets a marker before each statement that differs from the original, and in the place of each that was removed.
Until a marker runs, the mutant behaves like the original. Nothing else is traced, so runs are as fast as without markers.
"""

import ast
import sys
from collections.abc import Iterable, Iterator
from difflib import SequenceMatcher
from typing import Any, Final

FLAG: Final = "_mutant_has_run"
"""The global name under which a changed module must find `flag`."""
flag: Final = [False]
_BLOCKS: Final = ("body", "orelse", "finalbody")
_CLAUSES: Final = ("handlers", "cases")
_LOOPS: Final = "loops.py"
"""The end of the names of the ranking model's files that become machine code, which cannot set a marker."""


def has_run(files: Iterable[str]) -> bool:
    """Whether this process has run a change in these files. Machine code counts as run as soon as it is loaded."""
    return flag[0] or ("node.ranking.compiling.linked" in sys.modules and any(file.endswith(_LOOPS) for file in files))


def marked(file: str, original: str, changed: str) -> ast.Module:
    """Returns the changed source with its markers. A change outside of functions runs when its module is imported. Raises
    SyntaxError."""
    before, after = ast.parse(original), ast.parse(changed)
    if file.endswith(_LOOPS):
        return after
    after.body = _marked_block(before.body, after.body)
    # The docstring must stay first, so the module's own marker goes to its end.
    statements = [node for node in after.body if not _is_marker(node)]
    if len(statements) < len(after.body) or not any(map(_is_marker, ast.walk(after))):
        after.body = [*statements, _marker()]
    return ast.fix_missing_locations(after)


def _marker() -> ast.stmt:
    place = ast.Subscript(ast.Name(FLAG, ast.Load()), ast.Constant(0), ast.Store())
    return ast.Assign([place], ast.Constant(True))


def _is_marker(node: ast.AST) -> bool:
    return isinstance(node, ast.Assign) and ast.dump(node) == ast.dump(_marker())


def _marked_block(before: list[ast.stmt], after: list[ast.stmt]) -> list[ast.stmt]:
    block: list[ast.stmt] = []
    matcher = SequenceMatcher(None, list(map(_head, before)), list(map(_head, after)), autojunk=False)
    for kind, old_start, old_end, start, end in matcher.get_opcodes():
        statements = after[start:end]
        if kind == "equal":
            for old, new in zip(before[old_start:old_end], statements, strict=True):
                _mark_inside(old, new)
        elif kind == "insert" and all(isinstance(node, ast.Import | ast.ImportFrom | ast.FunctionDef) for node in statements):
            for node in statements:  # a new helper or import has no effect until something uses it
                if isinstance(node, ast.FunctionDef):
                    node.body.insert(0, _marker())
        else:
            block.append(_marker())
        block += statements
    return block


def _mark_inside(old: ast.AST, new: ast.AST) -> None:
    """Mark the blocks of two statements that have the same `_head`."""
    for name in _BLOCKS:
        if hasattr(new, name):
            setattr(new, name, _marked_block(getattr(old, name), getattr(new, name)))
    for old_clause, new_clause in zip(_clauses(old), _clauses(new), strict=True):
        _mark_inside(old_clause, new_clause)


def _clauses(node: ast.AST) -> Iterator[ast.AST]:
    for name in _CLAUSES:
        yield from getattr(node, name, ())


def _head(node: ast.AST) -> str:
    """Returns a text that identifies a statement without the blocks in it, such as `if` with its condition."""
    fields = [_dump(value) for name, value in ast.iter_fields(node) if name not in (*_BLOCKS, *_CLAUSES)]
    return repr((type(node).__name__, fields, list(map(_head, _clauses(node)))))


def _dump(value: Any) -> Any:
    if isinstance(value, list):
        return list(map(_dump, value))
    return ast.dump(value) if isinstance(value, ast.AST) else value
