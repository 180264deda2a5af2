"""Draws the calls that the clients of a test send to a `StateMachine`. See `sim.virtual.subjects.Workload`."""

import inspect
from annotationlib import Format
from collections.abc import Callable
from random import Random
from types import NoneType, UnionType
from typing import Any, Final, Literal, Union, get_args, get_origin, get_type_hints

from node.methods.calls import DIGEST_QUERY, Call
from node.methods.declaration import COMMAND, QUERY, Method
from node.methods.machine import MethodMachine

type Draw = Callable[[Random], Any]
type Examples = Callable[[Random], list[Call]]

_VALUES: Final[dict[object, tuple[object, ...]]] = {
    str: ("a", "b", "c", "d"),
    bytes: (b"a", b"b", b"c", b"d"),
    int: (0, 1, 2, 3, 10),
    float: (0.0, 0.1, 1.0, 2.5),
    bool: (False, True),
    NoneType: (None,),
    Any: ("a", "b", 1, 2),
    object: ("a", "b", 1, 2),
}
"""There are few values of each type, so that clients often use the same keys."""
_TRIES: Final = 100


class CallWorkload:
    """The calls of one client. `examples` draws some calls, of which one is sent."""

    def __init__(self, methods: dict[str, Method], examples: Examples, client: str, rng: Random) -> None:
        self._methods = methods
        self._examples = examples
        self._rng = rng

    def command(self, session: int, seq: int) -> bytes:
        for _ in range(_TRIES):
            if found := self._draw(COMMAND):
                return self._rng.choice(found).encode()
        raise TypeError("example_calls returns no call of a command")

    def query(self) -> bytes:
        return self._rng.choice(self._draw(QUERY) or [Call(DIGEST_QUERY, (), {})]).encode()

    def sizes(self, variant: str) -> None:
        """Calls have only one size."""

    def _draw(self, role: str) -> list[Call]:
        return [call for call in self._examples(self._rng) if self._methods[call.name].role == role]


def examples_of(machine: MethodMachine) -> Examples:
    """Returns a function that draws calls: by the class's method `example_calls(rng)`, or else by the annotations of the
    parameters. Raises TypeError if there is neither."""
    own = getattr(machine.instance(), "example_calls", None)
    if own is not None:
        return lambda rng: [_own_call(example, machine.methods) for example in own(rng)]
    draws = [_call_draw(name, method) for name, method in machine.methods.items()]
    return lambda rng: [draw(rng) for draw in draws]


def _own_call(example: object, methods: dict[str, Method]) -> Call:
    if not isinstance(example, tuple | list) or not example or example[0] not in methods:
        raise TypeError(f"example_calls must return a list of tuples that begin with {' or '.join(methods)}; it has {example!r}")
    name, *args = example
    try:
        methods[name].signature.bind(None, *args)
    except TypeError as error:
        raise TypeError(f"example_calls returns {example!r}: {error}") from None
    return Call(name, tuple(args), {})


def _call_draw(name: str, method: Method) -> Draw:
    hints = get_type_hints(method.function, format=Format.FORWARDREF)  # some names may exist only for a type checker
    positional: list[Draw] = []
    named: dict[str, Draw] = {}
    for parameter in list(method.signature.parameters.values())[1:]:
        if parameter.kind is parameter.KEYWORD_ONLY:
            named[parameter.name] = _argument_draw(name, parameter, hints)
        elif parameter.kind is not parameter.VAR_KEYWORD:
            positional.append(_argument_draw(name, parameter, hints))
    return lambda rng: Call(name, tuple(draw(rng) for draw in positional), {key: draw(rng) for key, draw in named.items()})


def _argument_draw(method: str, parameter: inspect.Parameter, hints: dict[str, Any]) -> Draw:
    try:
        return _value_draw(hints[parameter.name])
    except KeyError:
        if parameter.default is not parameter.empty:
            return lambda rng: parameter.default
        raise TypeError(
            f"a test must know what to pass to {method}: annotate its parameters with plain types, as in "
            f'`{parameter.name}: str`, or add a method `example_calls(self, rng)` that returns a list like [("{method}", ...)]'
        ) from None


def _value_draw(hint: Any) -> Draw:
    """Returns a function that draws a value of a type. Raises KeyError if the type is not known."""
    kind, inner = get_origin(hint) or hint, get_args(hint)
    if kind not in (Union, UnionType, tuple, list, set, frozenset, dict):
        choices = inner if kind is Literal else _VALUES[kind]
        return lambda rng: rng.choice(choices)
    parts = [_value_draw(part) for part in inner or (str, int) if part is not ...]
    if kind in (Union, UnionType):
        return lambda rng: rng.choice(parts)(rng)
    if kind is tuple and ... not in inner:
        return lambda rng: tuple(part(rng) for part in parts)
    if kind is dict:
        return lambda rng: {parts[0](rng): parts[1](rng) for _ in range(rng.randrange(4))}
    return lambda rng: kind(parts[0](rng) for _ in range(rng.randrange(4)))
