"""The client history of a run: a file with one JSON object per line, one for each operation, finished or not.

`HistoryWriter` writes it and `read_history` reads it. Times are integer microseconds on the monotonic clock of the
process that generated the load. `docs/reference/run-folder.md` documents the fields.
"""

import base64
import binascii
import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import Any, Final

from node.io import private_files

OPS: Final = ("write", "query", "open")
OUTCOMES: Final = ("ok", "refused", "unknown", "failed")
CONSISTENCIES: Final = ("any", "bounded", "linearizable")
SYSTEM: Final = "system"
"""The `source` of the writes and answers of another program. They have no sessions and no positions in a log."""
WRITER: Final = "writer-"
"""With another program, the beginning of the names of the clients that write unique keys."""
OVERWRITER: Final = "overwriter-"
"""The same for the clients that overwrite keys of their own."""
READER: Final = "reader-"
"""The same for the clients that only read."""


class HistoryError(ValueError):
    """A history cannot be read. The message names the file and the line."""


@dataclass(slots=True)
class Operation:
    """One operation as its client saw it.

    `outcome` says whether a write or an open took effect:
    - `ok`: it took effect at (`index`, `place`), between `invoke` and `returned`.
    - `refused`: it did not take effect and never will. No attempt is still in flight.
    - `unknown` (no answer in time) and `failed` (the client has given up): it may have taken effect, or may do so later. Checks
      treat it as concurrent with everything after it.

    A query has no effect. For a query, `refused`, `unknown` and `failed` only mean that there was no answer.
    """

    op: str
    """`write` (one command), `query`, or `open` (opens a session, in which the client numbers its commands)."""
    client: str
    invoke: int
    """When the client was given the operation, before it sent anything (us)."""
    returned: int | None
    """When the client learned the outcome (us); None if it never did. The file calls this field `return`."""
    outcome: str
    session: int | None = None
    """Writes and opens: number of the client's session; None if none could be opened."""
    seq: int | None = None
    """Writes only: number of the command within its session."""
    index: int | None = None
    """Log index of the write or open. For a query: the last log entry in the state that answered it."""
    place: int | None = None
    """Position within entry `index`. (index, place) orders all commands."""
    chain: bytes | None = None
    """Chain value at `index` as stated in the reply: a hash over the whole log up to there, 32 bytes."""
    command: bytes | None = None
    query: bytes | None = None
    result: bytes | None = None
    consistency: str | None = None
    """Queries only: `any`, `bounded` or `linearizable`."""
    max_age_us: int | None = None
    """Bounded queries only: the requested maximum age."""
    age_us: int | None = None
    """Answers only: age of the state. It counts from the answering node's last successful read barrier, a request with which a
    node learns from a quorum how far the log is committed. None if no barrier had succeeded yet."""
    tier: str | None = None
    """Answers only: how good the answer is. `fresh` or `stale`, by the age of the state; otherwise the name of the fallback that
    answered instead of the model."""
    source: str | None = None
    """What produced the answer: `model`, or a fallback (`popularity`, `static`, `client`). See also `SYSTEM`."""
    node: str | None = None
    """The node that answered."""
    attempts: int = 1
    """How often the client sent the operation."""
    hedged: bool = False
    """True if the answer came from a node other than the first one asked."""
    error: str | None = None
    """The last error, as text; None if there was none."""


_NAMES: Final = tuple(Operation.__dataclass_fields__)
_DEFAULTS: Final[dict[str, Any]] = {"attempts": 1, "hedged": False}
_OPTIONAL_INTS: Final = ("session", "seq", "index", "place", "max_age_us", "age_us")
_OPTIONAL_TEXTS: Final = ("consistency", "tier", "source", "node", "error")
_BINARIES: Final = ("command", "query", "result")
_KNOWN: Final = frozenset(_NAMES) - {"returned"} | {"return"}

_encoder: Final = json.JSONEncoder(separators=(",", ":"), ensure_ascii=True, check_circular=False)


def encode_operation(operation: Operation) -> str:
    """Return one line of `history.jsonl` without its newline. Omits fields with default values, except `return`."""
    row: dict[str, Any] = {
        "op": operation.op,
        "client": operation.client,
        "invoke": operation.invoke,
        "return": operation.returned,
        "outcome": operation.outcome,
    }
    for name in _NAMES[5:]:
        value = getattr(operation, name)
        if value is None or value == _DEFAULTS.get(name):
            continue
        if name == "chain":
            row[name] = value.hex()
        elif name in _BINARIES:
            row[name] = base64.b64encode(value).decode("ascii")
        else:
            row[name] = value
    return _encoder.encode(row)


def decode_operation(row: Any) -> Operation:
    """Convert one decoded line to an operation. Raises ValueError that names the problem."""
    if type(row) is not dict:
        raise ValueError("expected a JSON object")
    extra = row.keys() - _KNOWN
    if extra:
        raise ValueError(f"unknown field {min(extra)!r}; known are {', '.join(sorted(_KNOWN))}")
    try:
        op, client, invoke, returned, outcome = (row["op"], row["client"], row["invoke"], row["return"], row["outcome"])
    except KeyError as error:
        raise ValueError(f"field {error.args[0]!r} is missing") from None
    if op not in OPS:
        raise ValueError(f"op: expected one of {', '.join(OPS)}, got {op!r}")
    if outcome not in OUTCOMES:
        raise ValueError(f"outcome: expected one of {', '.join(OUTCOMES)}, got {outcome!r}")
    if type(client) is not str:
        raise ValueError(f"client: expected a string, got {client!r}")
    if type(invoke) is not int:
        raise ValueError(f"invoke: expected integer microseconds, got {invoke!r}")
    if returned is not None:
        if type(returned) is not int:
            raise ValueError(f"return: expected integer microseconds or null, got {returned!r}")
        if returned < invoke:
            raise ValueError(f"return {returned} is before invoke {invoke}: the times come from different clocks")
    elif outcome == "ok":
        raise ValueError("outcome is ok, but return is null")
    operation = Operation(op, client, invoke, returned, outcome)
    _decode_optional(operation, row)
    _check_required(operation)
    return operation


def _decode_optional(operation: Operation, row: dict[str, Any]) -> None:
    """Set the fields that a line may lack. Raises ValueError."""
    for name in _OPTIONAL_INTS:
        value = row.get(name)
        if value is not None:
            if type(value) is not int or value < 0:
                raise ValueError(f"{name}: expected an integer of at least 0, got {value!r}")
            setattr(operation, name, value)
    for name in _OPTIONAL_TEXTS:
        value = row.get(name)
        if value is not None:
            if type(value) is not str:
                raise ValueError(f"{name}: expected a string, got {value!r}")
            setattr(operation, name, value)
    for name in _BINARIES:
        value = row.get(name)
        if value is not None:
            try:
                setattr(operation, name, base64.b64decode(value, validate=True))
            except TypeError, ValueError, binascii.Error:
                raise ValueError(f"{name}: expected base64, got {value!r:.40}") from None
    chain = row.get("chain")
    if chain is not None:
        try:
            operation.chain = bytes.fromhex(chain)
        except TypeError, ValueError:
            operation.chain = b""
        if len(operation.chain) != 32:
            raise ValueError(f"chain: expected 64 hexadecimal digits, got {chain!r:.70}")
    operation.attempts = row.get("attempts", 1)
    operation.hedged = row.get("hedged", False)
    if type(operation.attempts) is not int or type(operation.hedged) is not bool:
        raise ValueError("attempts: expected an integer, and hedged: expected true or false")


def _check_required(operation: Operation) -> None:
    """Check that the fields that an operation of this kind and outcome needs are present. Raises ValueError."""
    if operation.consistency is not None and operation.consistency not in CONSISTENCIES:
        raise ValueError(f"consistency: expected one of {', '.join(CONSISTENCIES)}, got {operation.consistency!r}")
    needed: tuple[str, ...] = ()
    if operation.op == "write" and operation.source == SYSTEM:
        needed = ("command", "result") if operation.outcome == "ok" else ("command",)
    elif operation.op == "write":
        needed = ("session", "seq", "command")
        if operation.outcome == "ok":
            needed += ("index", "place", "result")
    elif operation.op == "query":
        needed = ("consistency", "query")
        if operation.consistency == "bounded":
            needed += ("max_age_us",)
        if operation.outcome == "ok":
            needed += ("source",)
            if operation.source == "model":
                needed += ("index", "tier", "result")
    elif operation.outcome == "ok":
        needed = ("session", "index")
    for name in needed:
        # If a session could not be opened, its writes have no session number. They were never sent.
        if getattr(operation, name) is None and not (name in ("session", "seq") and operation.outcome != "ok"):
            raise ValueError(f"a {operation.op} with outcome {operation.outcome} needs the field {name!r}")


class HistoryWriter:
    """Appends operations to a history file.

    Lines are encoded and written in batches. Call `flush` before another process reads the file, and `close` (or leave
    the `with` block) at the end. Not thread-safe.
    """

    def __init__(self, path: Path, bundle: int = 1024) -> None:
        """Create `path` or replace its content. `bundle`: number of operations that are written together. Raises OSError."""
        self._file = open(path, "w", encoding="ascii", newline="\n", opener=private_files.opener)  # noqa: SIM115
        self._bundle = bundle
        self._buffer: list[Operation] = []
        self.count = 0
        """Number of operations added so far."""

    def add(self, operation: Operation) -> None:
        """Add one operation. Do not change it afterwards: it is encoded later."""
        self._buffer.append(operation)
        self.count += 1
        if len(self._buffer) >= self._bundle:
            self.flush()

    def flush(self) -> None:
        """Write all buffered operations to the file. Does not fsync. Raises OSError."""
        if self._buffer:
            self._file.write("\n".join(map(encode_operation, self._buffer)) + "\n")
            self._buffer.clear()
        self._file.flush()

    def close(self) -> None:
        """Flush and close the file. Calling it twice is harmless."""
        if not self._file.closed:
            self.flush()
            self._file.close()

    def __enter__(self) -> HistoryWriter:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()


def iterate_history(path: Path) -> Iterator[Operation]:
    """Yield the operations of a history file in file order. Raises OSError, or HistoryError that names the line."""
    with path.open("rb") as file:
        for number, line in enumerate(file, 1):
            if not line.strip():
                continue
            try:
                yield decode_operation(json.loads(line))
            except ValueError as error:
                cut_short = not line.endswith(b"\n")
                hint = " (the last line is cut short: was the writer closed?)" if cut_short else ""
                raise HistoryError(f"{path}, line {number}: {error}{hint}") from None


def read_history(path: Path | str) -> list[Operation]:
    """Return all operations of a history file. Raises OSError, or HistoryError that names the line."""
    return list(iterate_history(Path(path)))
