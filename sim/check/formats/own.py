"""Converts this project's own histories (`sim.check.history`) of the key-value machine for the general checker."""

from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgpack

from node.kv import machine as kv
from sim.check.formats.events import FormatError, LoadedHistory
from sim.check.general.operations import APPEND, CAS, READ, WRITE, Op
from sim.check.history import SYSTEM, Operation, decode_operation

_KINDS: Final = {kv.PUT: WRITE, kv.APPEND: APPEND, kv.CAS: CAS}
_UNINFORMATIVE: Final = (kv.BAD, kv.FULL, kv.FAILED)
"""Results that say nothing about the value, so no check can use them."""


def convert(operations: Iterable[Operation]) -> list[Op]:
    """Convert operations of the key-value machine for `check_history`.

    Leaves out operations that do not restrict the order: opened sessions, refused writes, queries that are not linearizable or
    were not answered by the machine, and commands that the machine rejected. A failed compare-and-set becomes a read of the value
    it found, or is left out if the reply does not contain this value. Raises ValueError for bytes that are not a command of this
    machine.
    """
    made: list[Op] = []
    for number, operation in enumerate(operations, 1):
        if operation.op not in ("write", "query"):
            continue
        op = _write(operation) if operation.op == "write" else _query(operation)
        if op is not None:
            op.line = number
            made.append(op)
    return made


def as_texts(operations: Sequence[Operation]) -> list[Op]:
    """Convert operations for the general checker. Keys and values become texts, as the system knows them."""
    ops = convert(operations)
    for op in ops:
        op.key, op.value, op.expected = (
            one.decode() if isinstance(one, bytes) else one for one in (op.key, op.value, op.expected)
        )
    return ops


def _unpacked(data: bytes | None, what: str) -> Any:
    try:
        value = msgpack.unpackb(data or b"", raw=False)
    except Exception:
        value = None
    if type(value) is not list or not value:
        raise ValueError(
            f"{what} does not belong to the key-value machine: {(data or b'')[:20].hex()}; is it from another machine?"
        )
    return value


def _write(operation: Operation) -> Op | None:
    if operation.outcome == "refused":
        return None
    command = _unpacked(operation.command, "the command")
    kind = _KINDS.get(command[0]) if type(command[0]) is int else None
    if kind is None or len(command) != (4 if kind == CAS else 3):
        raise ValueError(f"not a command of the key-value machine: kind {command[0]!r:.60}")
    result = _unpacked(operation.result, "the result") if operation.outcome == "ok" else [None]
    told = result[0]
    if told in _UNINFORMATIVE or (told == kv.LONG_MISMATCH and kind == CAS):
        return None
    key, value = command[1], command[-1]
    if type(key) is not bytes or type(value) is not bytes or (kind == CAS and not _is_value(command[2])):
        raise ValueError(f"not a command of the key-value machine: its key and values must be bytes, got {command[1:]!r:.60}")
    op = Op(kind, key, operation.client, operation.invoke, None, value)
    if kind == CAS:
        op.expected = command[2]
    if operation.outcome != "ok":
        return op
    op.returned = operation.returned
    if told == kv.OK and len(result) == (2 if kind == APPEND else 1) and type(result[-1]) is int:
        op.length = result[1] if kind == APPEND else None
        return op
    found = result[-1]
    if told == kv.MISMATCH and kind == CAS and len(result) == 2 and found != op.expected and _is_value(found):
        return Op(READ, op.key, op.process, op.invoke, op.returned, found)
    return Op(READ, op.key, op.process, op.invoke, op.returned, _impossible(operation))


def _is_value(value: Any) -> bool:
    return value is None or type(value) is bytes


def _impossible(operation: Operation) -> bytes:
    """Return a value that no client wrote. It replaces an answer that the machine can never give, so that the check fails."""
    return b"impossible answer " + (operation.result or b"").hex().encode()


def _query(operation: Operation) -> Op | None:
    if operation.outcome != "ok" or operation.source not in ("model", SYSTEM) or operation.consistency != "linearizable":
        return None
    query = _unpacked(operation.query, "the query")
    if query[0] != kv.GET or len(query) != 2:
        raise ValueError(f"not a query of the key-value machine: kind {query[0]!r:.60}")
    if type(query[1]) is not bytes:
        raise ValueError(f"not a query of the key-value machine: the key must be bytes, not {query[1]!r:.60}")
    value = _unpacked(operation.result, "the answer")[0]
    if not _is_value(value):
        value = _impossible(operation)
    return Op(READ, query[1], operation.client, operation.invoke, operation.returned, value)


def from_rows(rows: Sequence[tuple[int, dict[str, Any]]], model: str, source: str) -> LoadedHistory:
    """Convert the rows of a `history.jsonl`, each as (line, JSON object). `model` must be `kv`. `source`: the file's name for
    error messages. Raises FormatError."""
    if model != "kv":
        raise FormatError(f"{source}: this is a history of the project's own key-value machine; give --model kv")
    loaded = LoadedHistory(source=source, format="jsonl", model=model)
    for line, row in rows:
        try:
            operation = decode_operation(row)
            made = convert([operation])
        except ValueError as error:
            raise FormatError(f"{source}:{line}: {error}") from None
        for op in made:
            op.line = line
            loaded.ops.append(op)
            loaded.unanswered += op.returned is None
        loaded.failed += operation.op == "write" and operation.outcome == "refused"
    if not loaded.ops:
        raise FormatError(f"{source}: contains no write and no linearizable query of the key-value machine")
    loaded.ops.sort(key=lambda op: op.invoke)
    return loaded
