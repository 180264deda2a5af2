"""The base class and the decorators with which a user declares a state machine, and the rules for such a class."""

import dis
import inspect
from collections.abc import Callable, MutableMapping, MutableSequence, MutableSet
from dataclasses import dataclass
from types import CodeType
from typing import Any, ClassVar, Final

from consensus.signatures import signature_of

COMMAND: Final = "command"
QUERY: Final = "query"
CLIENT_OPTIONS: Final = {COMMAND: ("deadline_s",), QUERY: ("consistency", "max_age_ms", "patience_ms", "prefer")}
"""The keyword arguments that `Client.call` and `Client.ask` keep for themselves."""

_ROLE: Final = "_ridethrough_role"


class StateMachine:
    """Base class of a replicated state machine whose state is its attributes.

        class Counter(StateMachine):
            def __init__(self):
                self.count = 0

            @command
            def add(self, amount: int):
                self.count += amount
                return self.count

    A client runs a command with `client.call("add", 5)`, and a query with `client.ask`. Attributes, arguments and results must be
    plain data: None, bool, int, float, str, bytes, bytearray, list, tuple, dict, set, frozenset, deque, defaultdict, OrderedDict
    and Counter. Methods must be deterministic, so they must not use a clock, random numbers, global variables or the order of a
    set. Outside of a cluster, an instance is an ordinary object."""

    max_state_bytes: ClassVar[int] = 256 << 10
    """A command fails if it makes the encoded state larger than this. Every call copies the state, so a class that raises the
    limit gets slower. The limit decides what the commands in the log do, so changing it is like changing a command."""


def command[F: Callable[..., Any]](method: F) -> F:
    """Mark a method of a `StateMachine` as a command, which may change the state. If it raises an exception, nothing changes."""
    return _marked(method, COMMAND)


def query[F: Callable[..., Any]](method: F) -> F:
    """Mark a method of a `StateMachine` as a query. It runs on a copy of the state, so whatever it changes is discarded."""
    return _marked(method, QUERY)


def _marked[F: Callable[..., Any]](method: F, role: str) -> F:
    if not inspect.isfunction(method) or inspect.iscoroutinefunction(method) or inspect.isgeneratorfunction(method):
        raise TypeError(f"@{role} needs an ordinary method, without async, yield, @staticmethod or @property; got {method!r}")
    if getattr(method, _ROLE, role) != role:
        raise TypeError(f"{method.__name__} cannot be both a command and a query")
    setattr(method, _ROLE, role)
    return method


def role_of(member: object) -> str | None:
    """Returns COMMAND or QUERY for a marked method, else None."""
    return getattr(member, _ROLE, None)


@dataclass(slots=True, frozen=True)
class Method:
    """A method that clients may call. `role`: COMMAND or QUERY. `signature` includes `self`."""

    role: str
    function: Callable[..., Any]
    signature: inspect.Signature


def methods_of(cls: type[StateMachine]) -> dict[str, Method]:
    """Returns the commands and queries of a class by name. A method that overrides one of them need not be marked again. Raises
    TypeError if the class breaks a rule."""
    roles = {name: role for base in reversed(cls.__mro__) for name, member in vars(base).items() if (role := role_of(member))}
    if COMMAND not in roles.values():
        raise TypeError(f"{cls.__name__} has no command; mark a method with @command")
    return {name: _method(cls, name, role) for name, role in roles.items()}


def _method(cls: type[StateMachine], name: str, role: str) -> Method:
    function = inspect.getattr_static(cls, name)
    if not inspect.isfunction(function) or not signature_of(function).parameters:
        raise TypeError(f"the {role} {name} must be an ordinary method, whose first parameter is self")
    signature = signature_of(function)
    for option in CLIENT_OPTIONS[role]:
        if option in signature.parameters:
            raise TypeError(f"the {role} {name} has a parameter {option}, which is an option of the client; rename it")
    return Method(role, function, signature)


def deleted_attributes(cls: type[StateMachine]) -> set[str] | None:
    """Returns the attributes that the methods of a class delete with `del`. None if they may delete any, with `delattr`."""
    members = [inspect.unwrap(member) for base in cls.__mro__ for member in vars(base).values() if inspect.isfunction(member)]
    unread = [member.__code__ for member in members if inspect.isfunction(member)]
    deleted: set[str] = set()
    while unread:
        code = unread.pop()
        if {"delattr", "__delattr__"} & {*code.co_names}:
            return None
        deleted.update(step.argval for step in dis.get_instructions(code) if step.opname == "DELETE_ATTR")
        unread += [constant for constant in code.co_consts if isinstance(constant, CodeType)]
    return deleted


def refuse_hidden_state(cls: type[StateMachine]) -> None:
    """Raises TypeError if the class keeps data outside of its instances' `__dict__`, where no snapshot would include it."""
    for base in cls.__mro__[:-1]:
        if vars(base).get("__slots__"):
            raise TypeError(f"{base.__name__} has __slots__, but the state must be in ordinary attributes")
        if base.__module__ in ("builtins", "collections"):
            raise TypeError(f"{cls.__name__} must not derive from {base.__name__}; keep one in an attribute")
        for name, member in vars(base).items():
            is_exempt = name.isupper() or name.startswith("__")
            if isinstance(member, MutableMapping | MutableSequence | MutableSet) and not is_exempt:
                raise TypeError(
                    f"{base.__name__}.{name} is a class attribute, which is not replicated; set self.{name} in __init__, "
                    f"or call it {name.upper()} if it never changes"
                )
