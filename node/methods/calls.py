"""The commands, queries and results of a `StateMachine` as bytes.

These are stored formats, encoded by `node.methods.values`. A call is the tuple (name, arguments, keyword arguments). A result is
(RETURNED, value), or (COMMAND_RAISED or QUERY_RAISED, name of the method, name of the exception's class, its text).
"""

import re
from typing import Any, Final, NamedTuple

from node.methods import values

RETURNED: Final = 0
COMMAND_RAISED: Final = 1
QUERY_RAISED: Final = 2

DIGEST_QUERY: Final = ""
"""The name of a query that every machine has. It returns the digest, so that tests can read from a class without queries."""
MAX_ERROR_CHARACTERS: Final = 500

_COMMAND_RAISED_PREFIX: Final = values.encode((COMMAND_RAISED, "", "", ""))[:-3]  # an empty text takes one byte


class Call(NamedTuple):
    """The call of a method."""

    name: str
    args: tuple[Any, ...]
    kwargs: dict[str, Any]

    def encode(self) -> bytes:
        """Raises TypeError if the name is no text, or an argument is not plain data."""
        if not isinstance(self.name, str):
            raise TypeError(f'a call begins with the name of a method, such as "acquire", not with a {type(self.name).__name__}')
        try:
            return values.encode((str(self.name), self.args, self.kwargs))
        except values.NotPlainData as error:
            which = error.path[1]
            raise TypeError(error.explain(f"{self.name}: argument {which + 1 if isinstance(which, int) else which}", 2)) from None

    @classmethod
    def decode(cls, data: bytes) -> Call:
        """Raises ValueError."""
        fields = values.decode(data, "the call")
        if type(fields) is not tuple or [*map(type, fields)] != [str, tuple, dict] or {*map(type, fields[2])} - {str}:
            raise ValueError("the call is malformed")
        return cls(*fields)

    def __str__(self) -> str:
        return f"{self.name}({', '.join([*map(repr, self.args), *(f'{key}={value!r}' for key, value in self.kwargs.items())])})"


def returned(value: object, max_bytes: int) -> bytes:
    """Encode what a method has returned. Raises TypeError if that is not plain data, and ValueError if it is too long."""
    try:
        result = values.encode((RETURNED, value))
    except values.NotPlainData as error:
        raise TypeError(error.explain("the result", 1)) from None
    if len(result) > max_bytes:
        raise ValueError(f"the result has {len(result):,} bytes, and the limit is {max_bytes:,}; read it in parts, with a query")
    return result


def raised(status: int, method: str, error: BaseException) -> bytes:
    """Encode what a method has raised."""
    return values.encode((status, method, type(error).__name__, _stable_text(error)))


def has_raised(result: bytes) -> bool:
    """Returns whether this is the result of a command that has raised an exception."""
    return result.startswith(_COMMAND_RAISED_PREFIX)


def without_text(result: bytes) -> bytes:
    """Returns the result of a command without the text of its exception, if it has raised one."""
    if not has_raised(result):
        return result
    return values.encode(values.decode(result, "the result")[:-1])


def _stable_text(error: BaseException) -> str:
    """Returns the text of an exception without what differs between processes: addresses, and the order of a printed set.
    Results are part of the replicated state, so replicas with different texts would have diverged."""
    if isinstance(error, RecursionError):
        return "maximum recursion depth exceeded"  # Python adds where, which depends on the callers
    try:
        text = str(error)
    except Exception:
        return ""
    text = re.sub(r" at 0x[0-9a-fA-F]+(?=[>;,])", "", text)
    return re.sub(r"(?<=\{)[^{}]*(?=\})", _sorted_if_set, text)[:MAX_ERROR_CHARACTERS]


def _sorted_if_set(braced: re.Match[str]) -> str:
    is_dict = re.search(r"""['"\d)]: """, braced[0])
    return braced[0] if is_dict else ", ".join(sorted(re.split(r", (?![^()]{0,200}\))", braced[0])))
