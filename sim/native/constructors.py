"""Writes out the constructors of dataclasses before compilation, because mypyc does not compile generated ones.

This happens in the copy of the sources that is compiled. The compiler leaves the `__init__` of a dataclass to Python's
`dataclasses` module. It stays interpreted, and each call builds a tuple and a dict. For a class of six fields, this takes longer
than everything else that compiled code does with the object. An `__init__` that is written out in the source is compiled. The new
methods replace the two empty lines after a class, so all line numbers stay the same.

Such a class can no longer be created without arguments, as `pickle` and `copy` do. The added `__reduce__` makes them call the
constructor instead, which runs `__post_init__` a second time.

The decorator `consensus.wire.register`, which defines how a message is encoded, is removed: mypyc does not compile a class with a
decorator that it does not know. `register` is called at the end of the module instead. The call names the types of all fields,
because a compiled class no longer knows the element types of lists.
"""

import ast
from dataclasses import dataclass
from pathlib import Path
from typing import Final

_KNOWN: Final = {"slots", "frozen", "eq", "repr", "order"}
"""Arguments of `dataclass` that do not affect `__init__`."""
_NO_PARAMETER: Final = {"init", "kw_only"}
"""Arguments of `field` with which the field is no ordinary parameter of `__init__`."""


@dataclass(slots=True, frozen=True)
class _Field:
    """A field of a dataclass, as source text: its type hint, and its default value or default factory (empty if it has none)."""

    name: str
    hint: str
    default: str = ""
    factory: str = ""

    def parameter(self) -> str:
        if self.factory:
            return f"{self.name}: {self.hint} | None = None"
        return f"{self.name}: {self.hint}" + (f" = {self.default}" if self.default else "")

    def assignment(self) -> str:
        made = f"({self.factory})() if {self.name} is None else " if self.factory else ""
        return f"self.{self.name} = {made}{self.name}"


@dataclass(slots=True, frozen=True)
class _Class:
    node: ast.ClassDef
    fields: list[_Field]
    frozen: bool
    register: list[ast.Call]
    """The `register` decorator, if the class is a message between processes."""

    def methods(self) -> list[str]:
        """Returns the methods to add to the class, one line each."""
        parameters = ", ".join(["self", *(one.parameter() for one in self.fields)])
        body = "; ".join(one.assignment() for one in self.fields)
        if "__post_init__" in _methods(self.node):
            body += "; self.__post_init__()"
        # The compiler does not allow assignments to fields of a frozen class.
        ignored = "  # type: ignore[misc]" if self.frozen else ""
        values = "".join(f"self.{one.name}, " for one in self.fields)
        constructor = f"def __init__({parameters}) -> None: {body}{ignored}"
        if "__reduce__" in _methods(self.node):
            return [constructor]
        return [constructor, f"def __reduce__(self) -> tuple[object, ...]: return type(self), ({values})"]


def write_constructors(path: Path) -> list[str]:
    """Rewrite a module in place and return the names of the changed classes. A class is left unchanged if its constructor does
    not follow from its fields in their order: if it inherits, has its own `__init__`, or has fields that are no parameters."""
    text = path.read_text(encoding="utf-8")
    lines = [*text.splitlines(), "", ""]
    done: list[str] = []
    for node in ast.walk(ast.parse(text)):
        found = _parse_dataclass(node, text) if isinstance(node, ast.ClassDef) else None
        if found is None:
            continue
        end = found.node.end_lineno or 0
        added = found.methods()
        if lines[end : end + len(added)] != [""] * len(added):
            continue
        lines[end : end + len(added)] = [" " * (found.node.col_offset + 4) + method for method in added]
        for call in found.register:
            for line in range(call.lineno - 1, call.end_lineno or call.lineno):
                lines[line] = ""
            kind = ast.unparse(call.args[0])
            hints = ", ".join(f'"{one.name}": {one.hint}' for one in found.fields)
            more = "".join(f", {ast.unparse(one)}" for one in call.keywords)
            lines.append(f"register({kind}, {{{hints}}}{more})({found.node.name})")
        done.append(found.node.name)
    if done:
        path.write_text("\n".join([*lines, ""]), encoding="utf-8")
    return done


def _methods(node: ast.ClassDef) -> set[str]:
    return {inner.name for inner in node.body if isinstance(inner, ast.FunctionDef)}


def _parse_dataclass(node: ast.ClassDef, text: str) -> _Class | None:
    """Returns the parts of a dataclass whose constructor follows from its fields alone, else None."""
    decorators = {_name(one): one for one in node.decorator_list}
    if "dataclass" not in decorators or decorators.keys() - {"dataclass", "register"}:
        return None
    arguments = _keywords(decorators["dataclass"])
    if not arguments.keys() <= _KNOWN or node.bases or node.keywords or "__init__" in _methods(node):
        return None
    register = [one for one in node.decorator_list if isinstance(one, ast.Call) and _name(one) == "register"]
    if any(len(one.args) != 1 for one in register):
        return None
    fields: list[_Field] = []
    for inner in node.body:
        if isinstance(inner, ast.AnnAssign):
            if (one := _field(inner, text)) is None:
                return None
            fields.append(one)
    frozen = arguments.get("frozen")
    is_frozen = isinstance(frozen, ast.Constant) and frozen.value is True
    return _Class(node, fields, is_frozen, register) if fields else None


def _name(call: ast.expr) -> str:
    """Returns the name of a decorator, called function or type, or an empty string if it is not a simple name."""
    called = call.func if isinstance(call, ast.Call) else call
    return called.id if isinstance(called, ast.Name) else ""


def _keywords(call: ast.expr) -> dict[str | None, ast.expr]:
    return {one.arg: one.value for one in call.keywords} if isinstance(call, ast.Call) else {}


def _field(statement: ast.AnnAssign, text: str) -> _Field | None:
    """Returns a field, or None if the statement does not define a simple constructor parameter."""
    hint = _on_one_line(statement.annotation, text)
    if not isinstance(statement.target, ast.Name) or not hint or "ClassVar" in hint or "InitVar" in hint:
        return None
    name = statement.target.id
    if statement.value is None:
        return _Field(name, hint)
    if not isinstance(statement.value, ast.Call):
        value = _on_one_line(statement.value, text)
        return _Field(name, hint, default=value) if value else None
    arguments = _keywords(statement.value)
    if _name(statement.value) != "field" or arguments.keys() & _NO_PARAMETER:
        return None
    if "default" in arguments:
        return _Field(name, hint, default=ast.unparse(arguments["default"]))
    if "default_factory" in arguments:
        factory = ast.unparse(arguments["default_factory"])
        is_own_class = hint == factory != "object"
        if not is_own_class and not _container(statement.annotation):
            return None  # the added `__init__` uses None for "not given", so None must not be a valid value
        return _Field(name, hint, factory=factory)
    return _Field(name, hint)


def _container(hint: ast.expr) -> bool:
    """Whether a type hint is that of a container, for which None is not a valid value."""
    name = _name(hint.value if isinstance(hint, ast.Subscript) else hint)
    return name in ("list", "dict", "OrderedDict", "set", "deque", "bytearray")


def _on_one_line(expression: ast.expr, text: str) -> str:
    segment = ast.get_source_segment(text, expression) or ""
    return "" if "\n" in segment else segment
