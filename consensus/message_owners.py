"""Tells which message classes belong together, so that several plugin protocols in one process can use the same kinds.

A protocol does not list its messages, and its module does not tell them either: a notebook has all its protocols in one, and a
test imports several. So the messages of a protocol are the classes that its code names.
"""

import dis
import gc
import sys
from collections.abc import Iterator
from functools import partial
from types import CellType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any, Final

_WRAPPERS: Final = (list, tuple, set, frozenset, partial, property, staticmethod, classmethod, CellType, MethodType)
"""The objects that the search looks into, besides dicts. Others, such as a logger, could lead to everything in the process."""
_WITHOUT_MESSAGES: Final = sys.stdlib_module_names | {"consensus", "node"}


def place_of_registration() -> tuple[CodeType, int]:
    """Return the code that is calling `wire.register`, and its line. Each import or run of a cell has a new code object."""
    frame = sys._getframe(1)
    while frame.f_back is not None and frame.f_globals.get("__name__") == "consensus.wire":  # no such frames if it is compiled
        frame = frame.f_back
    return frame.f_code, frame.f_lineno


def classes_used_by(root: object) -> list[type]:
    """Return the classes among `objects_used_by`."""
    return [found for found in objects_used_by(root) if isinstance(found, type)]


def objects_used_by(root: object) -> list[object]:
    """Return what a class or function names, itself or through its bases and the functions and classes it names."""
    seen: dict[int, object] = {}
    waiting = [root]
    while waiting:
        found = waiting.pop()
        if id(found) not in seen:
            seen[id(found)] = found
            waiting += _named_by(found)
    return list(seen.values())


def _named_by(found: Any) -> list[Any]:
    if type(found) is dict:
        return [*found, *found.values()]
    if type(found) in _WRAPPERS:
        return gc.get_referents(found)
    if not isinstance(found, type | FunctionType):
        return []
    if str(found.__module__).partition(".")[0] in _WITHOUT_MESSAGES:
        return []
    if isinstance(found, type):
        return [*found.__bases__, *vars(found).values()]
    return [found.__closure__, found.__defaults__, *_globals_in(found.__code__, found.__globals__)]


def _globals_in(code: CodeType, scope: dict[str, Any]) -> Iterator[Any]:
    """Yield the values of names such as `Append` and `messages.Append`."""
    value = None
    for instruction in dis.get_instructions(code):
        if instruction.opname == "LOAD_GLOBAL":
            value = scope.get(instruction.argval)
        elif instruction.opname in ("LOAD_ATTR", "LOAD_METHOD") and isinstance(value, ModuleType):
            value = vars(value).get(instruction.argval)
        elif instruction.opname != "EXTENDED_ARG":
            value = None
        yield value
    for constant in code.co_consts:
        if isinstance(constant, CodeType):  # a comprehension or a nested function
            yield from _globals_in(constant, scope)
