"""Checks what the methods of a user's state machine return, so that a mistake is named where it is made."""

from collections.abc import Callable, Collection, Mapping, Sequence, Set
from numbers import Real
from typing import Any, Final

from node.machine import NO_RESULT, Machine, MachineMistake, QueryError, wrong_type

_BYTES: Final = (bytes, bytearray, memoryview)
_MAX_CHUNK_BYTES: Final = 1 << 20


def _is_list(value: object) -> bool:
    return isinstance(value, Collection) and not isinstance(value, (str, Set, Mapping, *_BYTES))


_NUMBER: Final = ("an int", lambda value: isinstance(value, Real))
OPTIONAL_METHODS: Final[dict[str, tuple[str, Callable[[Any], bool]]]] = {
    "limit": ("anything", lambda value: True),
    "cost": _NUMBER,
    "is_bulk": ("a bool", lambda value: isinstance(value, bool)),
    "keeps_too_much": ("a bool", lambda value: isinstance(value, bool)),
    "extra_bytes": _NUMBER,
    "queries_a_turn": ("an int", lambda value: value is None or isinstance(value, Real)),
    "cheaper": ("bytes or None", lambda value: value is None or isinstance(value, _BYTES)),
    "query_together": ("a list of bytes", lambda value: _is_list(value) and all(isinstance(one, _BYTES) for one in value)),
    "begin_digest": ("a number and a function", lambda value: _is_list(value) and [*map(callable, value)] == [False, True]),
    "freeze": ("a function", callable),
    "freeze_lazily": ("a function", callable),
    "prepare_restore": ("a function", callable),
}
"""Name -> (what the method must return, a test for that)."""


def is_built_in(machine: Machine) -> bool:
    """Whether a machine is one of the package `node`, whose results need no check."""
    return type(machine).__module__.startswith("node.")


class CheckedMachine:
    """A machine that passes every call on to another one, and checks the result.

    After a mistake in `check`, `apply` or `query`, the client gets a description in place of its result, and the node continues.
    If it stopped, every replica would stop at the same request, and the client would wait until its deadline. A node cannot do
    without the results of the other methods, so these raise MachineMistake."""

    def __init__(self, machine: Machine) -> None:
        self._machine: Any = machine
        self.mistakes: dict[str, str] = {}
        """Method -> its first mistake."""
        self.report: Callable[[str], None] | None = None
        """Is called with the first mistake of each method."""

    @property
    def wrapped(self) -> Machine:
        machine: Machine = self._machine
        return machine

    def _note(self, method: str, text: str) -> str:
        if method not in self.mistakes:
            self.mistakes[method] = text
            if self.report is not None:
                self.report(text)
        return text

    def check(self, command: bytes) -> str | None:
        problem = self._machine.check(command)
        if problem is None or (isinstance(problem, str) and problem):
            return problem
        return self._note("check", wrong_type("check", "None for a valid command, or else the reason as a str", problem))

    def apply(self, commands: Sequence[bytes]) -> list[bytes]:
        results = self._machine.apply(commands)
        if not _is_list(results):
            mistake = wrong_type("apply", "a list with bytes for each command", results)
        elif len(results) != len(commands):
            mistake = (
                "the state machine's apply must return a list with one result (bytes) for each command, "
                f"but it returned {len(results)} for {len(commands)}"
            )
        else:
            return [self._result(result) for result in results]
        return [NO_RESULT + self._note("apply", mistake).encode()] * len(commands)

    def _result(self, result: object) -> bytes:
        if isinstance(result, _BYTES):
            return bytes(result)
        return NO_RESULT + self._note("apply", wrong_type("apply", "bytes for each command", result)).encode()

    def query(self, query: bytes) -> bytes:
        answer = self._machine.query(query)
        if not isinstance(answer, _BYTES):
            raise QueryError(self._note("query", wrong_type("query", "bytes", answer)))
        return bytes(answer)

    def digest(self) -> bytes:
        digest = self._machine.digest()
        if not isinstance(digest, _BYTES):  # other lengths than 32 do no harm
            raise MachineMistake(wrong_type("digest", "32 bytes", digest))
        return bytes(digest)

    def snapshot(self) -> list[bytes]:
        return _chunks("snapshot", self._machine.snapshot())

    def restore(self, chunks: Sequence[bytes]) -> None:
        self._machine.restore(chunks)

    def __getattr__(self, name: str) -> Any:
        """Returns an optional member of the machine."""
        if name.startswith("_"):
            raise AttributeError(name)
        member = getattr(self._machine, name)
        if member is None or name not in OPTIONAL_METHODS:
            return member
        wanted, is_valid = OPTIONAL_METHODS[name]

        def checked(*arguments: object) -> Any:
            result = member(*arguments)
            if not is_valid(result):
                raise MachineMistake(self._note(name, wrong_type(name, wanted, result)))
            return (lambda: _chunks("function from freeze", result())) if name == "freeze" else result

        return checked


def _chunks(method: str, chunks: Any) -> list[bytes]:
    if not _is_list(chunks):
        raise MachineMistake(wrong_type(method, "a list of bytes", chunks))
    for chunk in chunks:
        if not isinstance(chunk, _BYTES):
            raise MachineMistake(wrong_type(method, "bytes for each chunk", chunk))
        if len(chunk) > _MAX_CHUNK_BYTES:
            raise MachineMistake(f"the state machine's {method} must return chunks of at most 1 MiB, not of {len(chunk):,} bytes")
    return [bytes(chunk) for chunk in chunks]
