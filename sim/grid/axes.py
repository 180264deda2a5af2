"""What a grid varies: keys of a scenario, named by paths such as `cluster.nodes` or `cuts.1.dark_s`, and their values."""

import dataclasses
import itertools
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, get_args, get_type_hints

from node.io.documents import parse_toml
from node.io.schema import Keys, shown, suggest
from sim.scenario.from_python import file_value
from sim.scenario.scenario import Scenario, ScenarioError
from sim.scenario.tables import placement_text, read_placement
from sim.values import plain

NONE: Final = "none"
"""On a command line and in results: the key is left out."""
TOGETHER: Final = "+"
"""Joins keys that vary together, and their values."""
MAX_VALUES: Final = 2000
PLACEMENT: Final = "cluster.placement"
REPEATED: Final = ("cuts", "faults", "liars")
"""The tables that a file may have several times."""


@dataclass(slots=True, frozen=True)
class Axis:
    """One `--vary`: a key, or several that vary together."""

    keys: tuple[str, ...]
    steps: tuple[tuple[Any, ...], ...]
    """Each step has a value for each key. None leaves the key out."""

    @property
    def name(self) -> str:
        return TOGETHER.join(self.keys)


def text_of(value: Any) -> str:
    """Returns a value as a user would type it."""
    if value is None:
        return NONE
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, list):
        return ";".join(map(text_of, value))
    return str(value)


def label_of(step: Sequence[Any]) -> str:
    """Returns the values of a step as a user would type them."""
    return TOGETHER.join(map(text_of, step))


def parse(arguments: Sequence[str]) -> dict[str, list[Any]]:
    """Returns the `vary` of `run_grid` for arguments such as `cluster.nodes=4,7`. Raises ScenarioError."""
    vary: dict[str, list[Any]] = {}
    for argument in arguments:
        name, equals, values = argument.partition("=")
        if not equals:
            raise ScenarioError(f"--vary {shown(argument)}: write KEY=A,B,..., as in cluster.nodes=4,7")
        if name in vary:
            raise ScenarioError(f"{name} is varied twice; give all its values at once")
        vary[name] = []
        for step in _split(values, ","):
            parts = _split(step, TOGETHER) if TOGETHER in name else [step]
            if not all(parts):
                raise ScenarioError(f"--vary {shown(argument)} has an empty value; `{NONE}` leaves a key out")
            vary[name].append(tuple(map(_value, parts)) if len(parts) > 1 else _value(step))
    return vary


def _split(text: str, separator: str) -> list[str]:
    """Split a text, but not inside quotes or a list."""
    parts = [""]
    for piece in re.findall(r"""\[[^\]]*\]|"[^"]*"|'[^']*'|.""", text, re.S):
        if piece == separator:
            parts.append("")
        else:
            parts[-1] += piece
    return [part.strip() for part in parts]


def _value(text: str) -> Any:
    """Returns a value that is written as in TOML. A text needs no quotes, which the shell would remove."""
    if text == NONE:
        return None
    try:
        return parse_toml(f"value = {text}")["value"]
    except ValueError:
        return [_value(item) for item in _split(text[1:-1], ",")] if re.fullmatch(r"\[[^\[\]]*\]", text) else text


def axes_of(vary: Mapping[str, Iterable[Any]], base: Mapping[str, Any], *, other_processes: bool = False) -> list[Axis]:
    """Check what a user wants to vary in a scenario whose file has the tables `base`. `other_processes`: see
    `sim.values.plugin_name`. Raises ScenarioError."""
    if not isinstance(vary, Mapping) or not all(isinstance(name, str) for name in vary):
        raise ScenarioError(f"vary must be a dict such as {{'cluster.nodes': [3, 5]}}, not {shown(vary)}")
    if not vary:
        raise ScenarioError("a grid needs a key to vary, as in --vary cluster.nodes=3,5")
    axes = [_axis(name, values, other_processes) for name, values in vary.items()]
    keys = [*axis.keys for axis in axes]
    for key in keys:
        if keys.count(key) > 1:
            raise ScenarioError(f"{key} is varied twice; give all its values at once")
        _check_key(key, base)
    return axes


def _axis(name: str, values: Iterable[Any], other_processes: bool) -> Axis:
    keys = tuple(key.strip() for key in name.split(TOGETHER))
    # A tuple has a value for each key, unless it is a placement.
    steps = [
        value if isinstance(value, tuple) and keys != (PLACEMENT,) else (value,) * len(keys) for value in _listed(name, values)
    ]
    for step in steps:
        if len(step) != len(keys):
            hint = "; write a placement as [3,1,1] here" if PLACEMENT in keys else ""
            raise ScenarioError(
                f"{name}: {label_of(step)} must be one value for all keys, or one for each of the {len(keys)}{hint}"
            )
    convert = partial(_cell_value, other_processes=other_processes)
    steps = [tuple(map(convert, step, keys, strict=True)) for step in steps]
    for step in steps:
        if steps.count(step) > 1:
            raise ScenarioError(f"{name} has the value {label_of(step)} twice")
    return Axis(keys, tuple(steps))


def _cell_value(value: Any, key: str, *, other_processes: bool) -> Any:
    """Returns a value as the file of a cell has it. A placement becomes a text such as `3+1+1`, for tables and plots."""
    if key != PLACEMENT or value is None:
        return file_value(value, key, other_processes=other_processes)
    try:
        return placement_text(read_placement(value)) or None
    except ValueError as error:
        raise ScenarioError(str(error)) from None


def _listed(name: str, values: object) -> list[Any]:
    """Returns the values of a list, range, array or generator. The rows of an array are for keys that vary together."""
    given, found = plain(values), []
    if isinstance(given, Iterable) and not isinstance(given, str | bytes | Mapping):
        found = list(itertools.islice(given, MAX_VALUES + 1))
    if not found:
        raise ScenarioError(f"{name} needs a list of values, not {shown(values)}")
    if len(found) > MAX_VALUES:
        raise ScenarioError(f"{name} has more than {MAX_VALUES:,} values; give fewer, or make several grids")
    if isinstance(values, set | frozenset):
        found.sort(key=lambda value: (value if isinstance(value, int | float) else 0, str(value)))
    return list(map(tuple, found)) if TOGETHER in name and getattr(values, "ndim", 1) == 2 else found


def is_required(key: str) -> bool:
    """Whether a key belongs to a cut, fault or Byzantine node that cannot do without it."""
    table, *rest = key.split(".")
    if table not in REPEATED:
        return False
    kind = get_args(get_type_hints(Scenario)[table])[0]
    (field,) = (field for field in dataclasses.fields(kind) if field.name == rest[1])
    return field.default is field.default_factory is dataclasses.MISSING


def _keys_of(kind: Any, prefix: str, base: Mapping[str, Any]) -> Iterator[str]:
    """Yield the paths of all keys of a table. Of cuts, faults and Byzantine nodes there may be one more than the file has."""
    for name, hint in get_type_hints(kind, include_extras=True).items():
        path, arguments = prefix + name, get_args(hint)
        if dataclasses.is_dataclass(hint):
            yield from _keys_of(hint, f"{path}.", base)
        elif path in REPEATED:
            for number in range(1, len(base.get(name, ())) + 2):
                yield from _keys_of(arguments[0], f"{path}.{number}.", base)
        elif arguments and isinstance(arguments[-1], Keys):
            yield from (f"{path}.{inner}" for inner in arguments[-1].checks)
        elif path != "stated":  # a field, but no key of the file
            yield path


def _check_key(key: str, base: Mapping[str, Any]) -> None:
    known = list(_keys_of(Scenario, "", base))
    if key in known:
        return
    table, _, rest = key.partition(".")
    number = rest.partition(".")[0]
    count = len(base.get(table, ())) if table in REPEATED else None
    if count is not None and number.isdigit() and not any(path.startswith(f"{table}.{number}.") for path in known):
        raise ScenarioError(f"{key}: the scenario has {count} of [[{table}]], counted from 1; {table}.{count + 1} adds one")
    if inside := [path for path in known if path.startswith(f"{key}.")]:
        raise ScenarioError(f"{key} is a table; vary one of its keys, such as {inside[0]}")
    # A key without its table is the most likely mistake.
    if same_end := [path for path in known if path.endswith(f".{key}")]:
        hint = f"did you mean {' or '.join(map(repr, same_end[:3]))}?"
    else:
        hint = suggest(key, known, "write a path such as cluster.nodes or cuts.1.dark_s")
    raise ScenarioError(f"{shown(key)} is no key of a scenario; {hint}")
