"""Commands of the ranking machine and their results, as msgpack arrays [kind, *fields].

The meaning and the result of a command never change, because old logs are replayed. Malformed commands are refused before
they enter the log. So are commands of a FORMAT that some member may not know (`node.requests.formats`).

A *version* is a copy of the model's tables under a name. The version `live` is learning; published ones never change. One version
*serves*: it answers the queries that name no version.

Ids of users and items are integers or texts (`node.ranking.ids`).

    OBSERVE   [1, users, items, values | nil]     lists of equal length, 1 .. 256; nil: every value is 1
    DELTA     [2, table, row ids, deltas]         `deltas`: all rows in one list, in Q16 (value x 2**16)
    PUBLISH   [3, version, expected | nil]        no effect if `expected` is given and another version is serving
    ROLLBACK  [4, version, expected | nil]        the same
    FREEZE    [5]        UNFREEZE  [6]
    UPSERT    [7, [[item, bias | nil, title | nil], ...]]   1 .. 256 items
    IMPORT    [8, source, first row, users, items, values | nil]

A machine runs model 1 until CONFIGURE switches it to model 2 or 3. Only these carry out the later kinds. Model 1 answers them
byte for byte like a node that does not know them.

    CONFIGURE [9, 2 | 3 | nil, names, values, expected revision | nil]     the model's number and all its settings
              The last name may be `rules` or `first_rules`, with the value 2 or 3. Before it may come `expire`, and
              then `forgetting` or `first_forgetting`.
    OBSERVE_SIGNED [10, ...]   IMPORT_SIGNED [11, ...]           like OBSERVE and IMPORT; values may be negative
    HIDE      [12, items, hidden]       DELETE [13, items]       FORGET [14, users]       1 .. 256 ids
    SET       [15, table, row ids, values, add]                  like DELTA, but rows may have any length
    RESET     [16, version, expected | nil]

All models carry out the kinds of format 9. The first of them that succeeds puts that format to use, and so does a CONFIGURE that
names `format` with the value 9, directly behind the required settings.

    NOTE_IMPORT [17, source, record, number of records before it]         the record has 1 .. 2,048 bytes
    RETITLE   [18, items, titles, replace]                                1 .. 256 items

These kinds of format 9 need the rules 3 of model 3:

    INHERIT   [19, interactions, phase]                                   the phase is from 0 to 65,535
    COUNTS    [20, ids, counts, votes | nil]       1 .. 256 different ids: items with their votes in Q16, or users with nil

A result is [status, *fields]. With a status other than OK there is one field, a text, and the command has changed nothing."""

import operator
from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Any, Final

import msgpack

from consensus.wire import SMALL, unpack_arrays
from node.encoded import RankingCommand
from node.ranking.ids import EXPECTED, Id, are_small_integers, large_as_text, stored
from node.ranking.settings import EXPIRE_KEY, FORGETTING_KEY, RULES, STEADY_FORGETTING, ModelSettings

FORMAT: Final = 9
"""Version of the command format. Version 2 added text ids and IMPORT, version 3 the kinds of model 2, version 4 model 3,
version 5 its rules 2, version 6 its rules 3 with the setting `expire`, version 7 the setting `forgetting`, version 8 its
value 2, and version 9 NOTE_IMPORT, RETITLE, INHERIT and COUNTS."""
FORMAT_OF_RECORDS: Final = 9
"""The format with which the state has records of imports."""
FORMAT_KEY: Final = "format"
"""Among the names in CONFIGURE: the state uses this format from now on. A new cluster begins so, because a later switch would
need every member."""
RULES_KEY: Final = "rules"
"""Among the names in CONFIGURE: model 3 follows these rules from now on (`settings.RULES`)."""
FIRST_RULES_KEY: Final = "first_rules"
"""The same, but only if this command is the one that switches to model 3."""
FIRST_FORGETTING_KEY: Final = "first_forgetting"
"""Among the names in CONFIGURE: the value of the setting `forgetting`, if this command is the one that switches to model 3."""
MAX_ROWS: Final = 256
"""Maximum number of interactions, delta rows or items in one command."""
MAX_VALUE: Final = 1_000_000
"""Largest value of an interaction. In model 2, values down to -MAX_VALUE are negative feedback. 0 is no value."""
MAX_BIAS: Final = 1 << 24
"""Largest absolute value of a bias or a factor: 256.0 in Q16."""
MAX_SOURCE_BYTES: Final = 256
"""Maximum bytes of the name of an import's source."""
MAX_RECORD_BYTES: Final = 2048
"""Maximum bytes of the record of an import."""
MAX_ROW_NUMBER: Final = 1 << 48
MAX_COUNT: Final = 1 << 53
"""Largest absolute value in INHERIT and COUNTS. Up to here, integers are exact in the 64-bit floats of a table."""
PHASES: Final = 1 << 16
"""A half-life of recent popularity has so many phases (`node.ranking.model.recent`)."""
MAX_HIDDEN_IDS: Final = 100_000
"""In model 3, so many ids can be hidden before their first use. With the rules 2, hidden items that are deleted may exceed this,
because a deletion must never fail. This limit is part of the log's meaning."""
MAX_TITLE_BYTES: Final = 512
"""Maximum bytes of a title in UTF-8."""
LIVE: Final = "live"
"""The version that is still learning."""
SERVING: Final = "serving"
"""In a query: the version that currently serves, whatever its name."""


class Kind(IntEnum):
    OBSERVE = 1
    """Record that users interacted with items, and learn from it. Unknown users and items are created."""
    DELTA = 2
    """Add numbers to rows of a table of the live version. For external trainers. The rows must exist. FREEZE does not prevent
    this. A row has a number for each factor. Before model 3, it must have as many as in model 1."""
    PUBLISH = 3
    """Copy the live tables to a new version, and let it serve. It then answers the queries that name no version."""
    ROLLBACK = 4
    """Let an existing version, or `live`, serve."""
    FREEZE = 5
    """Stop learning. OBSERVE still records histories and counts."""
    UNFREEZE = 6
    """Resume learning."""
    UPSERT = 7
    """Create items, or set the bias or title of existing ones."""
    IMPORT = 8
    """Like OBSERVE, for the rows of a file or another source, from row number `first row` on. The state counts the recorded rows
    of each source. If the rows of a command are not the next ones, the command records nothing. So each row is recorded exactly
    once, however often an import is interrupted and repeated. Only a RESET of model 3 lowers a count."""
    CONFIGURE = 9
    """Set the settings, and switch to the named model if it is a later one. That keeps what was learned. Without a number, model
    1 becomes model 3, and the others stay. It may also switch model 3 to later rules."""
    OBSERVE_SIGNED = 10
    IMPORT_SIGNED = 11
    HIDE = 12
    """Keep items out of all rankings of all versions, or let them in again. The model still learns about hidden items. Model 3
    can also hide an id that is no item yet."""
    DELETE = 13
    """Remove items from all versions. If the id is used again, it is a new item. Until then, model 3 leaves it out of
    candidates. With the rules 2, a hidden id stays hidden."""
    FORGET = 14
    """Remove users, with their ids, histories and factors, from all versions. If the id is used again, it is a new user."""
    SET = 15
    """Replace rows of a table of the live version by factors that were trained elsewhere. Unknown users or items are created.
    FREEZE does not prevent this."""
    RESET = 16
    """Like ROLLBACK, and also set all that the live version has learned, and popularity, back to that version. In model 3,
    so are the counts of imports."""
    NOTE_IMPORT = 17
    """Store a record about a source before its first row, and begin to count its rows. The machine does not read the record. The
    command fails unless the state has the expected number of records. So two importers cannot both begin the same rows."""
    RETITLE = 18
    """Set the titles of those items that exist. Unlike UPSERT, this brings back no item that was deleted or has expired."""
    INHERIT = 19
    """Note how many interactions the model had recorded from whose export this one is loaded. Unless this model has recorded any
    itself, it also takes that model's phase of recent popularity."""
    COUNTS = 20
    """Set the popularity and the recent popularity of items, or the number of interactions of users. Unknown ids are passed over,
    and so are users who have a count in a model that has recorded interactions."""


class Status(IntEnum):
    """Whether a command was carried out, and if not, why."""

    OK = 0
    MALFORMED = 1
    """Not a valid command. `RankingMachine.check` refuses the same ones."""
    CONFLICT = 2
    """The serving version or the revision of the settings is not the expected one, or the number of records is not, or the
    settings do not fit the state."""
    UNKNOWN = 3
    """A version, or the row of a delta, does not exist."""
    EXISTS = 4
    """A version of this name exists; a published version never changes."""
    FULL = 5
    """A limit on users, items or memory is reached."""
    FAILED = 6
    """The command triggered a bug in the machine."""


class Table(IntEnum):
    """Tables that a DELTA or SET may change."""

    USER = 0
    ITEM = 1
    HISTORY = 2
    BIAS = 3


TABLE_NAMES: Final = {"user": Table.USER, "item": Table.ITEM, "history": Table.HISTORY, "bias": Table.BIAS}


class CommandError(ValueError):
    """A malformed command. The text says what is wrong, where, and how to correct it."""


@dataclass(slots=True)
class Result:
    """A decoded result. If it is OK, `fields` holds:

    - OBSERVE: number of interactions in the command, how many of them the model learned from, 1 if learning is frozen, number of
      all interactions recorded so far
    - PUBLISH: serving version, name of the old version that was dropped to make room, or None
    - ROLLBACK, RESET: serving version
    - FREEZE, UNFREEZE: 1 if that changed anything
    - DELTA: number of changed rows
    - UPSERT: number of new items
    - IMPORT: number of interactions that the command recorded, number of all rows recorded from this source so far
    - CONFIGURE: the model's number before the command, the new revision of the settings (how often they were set)
    - HIDE, DELETE, FORGET: number of ids for which that changed anything, number of unknown ids (they are no error)
    - SET: number of rows, how many of them are new
    - NOTE_IMPORT: number of all records, 1 if this command has put format 9 to use
    - RETITLE: number of changed titles
    - INHERIT: nothing
    - COUNTS: number of ids whose counts were set
    """

    status: Status
    fields: tuple[Any, ...]

    @property
    def ok(self) -> bool:
        """Whether the command was carried out."""
        return self.status == Status.OK

    @property
    def needs_switch(self) -> bool:
        """Whether model 1 refused the command because only model 2 knows its kind. The status is then MALFORMED."""
        return self.fields == (_HOW_TO_SWITCH,)

    @property
    def text(self) -> str:
        """What went wrong, and for a full model what to do. Empty if nothing did."""
        if self.ok:
            return ""
        stored_text = str(self.fields[0])
        if self.status != Status.FULL:
            return stored_text
        advice = [text for words, text in _ADVICE.items() if words in stored_text]
        return ". ".join([stored_text, *advice])


def decode_result(data: bytes) -> Result:
    """Decode a result of `RankingMachine.apply`. Raises ValueError if it is malformed."""
    if data == UNKNOWN_KIND:
        return Result(Status.MALFORMED, (_HOW_TO_SWITCH,))
    fields = msgpack.unpackb(data)
    return Result(Status(fields[0]), tuple(fields[1:]))


def encode_result(status: int, *fields: Any) -> bytes:
    data: bytes = msgpack.packb((int(status), *fields))
    return data


MAX_IMPORTS: Final = 1024
"""Maximum number of sources from which models 1 and 2 can import rows. This is part of the log's meaning."""
TOO_MANY_IMPORTS: Final = encode_result(
    Status.FULL, f"the state counts the rows of {MAX_IMPORTS} imports already; nothing was changed"
)
"""The result of an IMPORT from one source more. These bytes must stay, like those of `UNKNOWN_KIND`."""
UNKNOWN_KIND: Final = encode_result(Status.MALFORMED, "a ranking command is [kind, ...] with kind from 1 (OBSERVE) to 8 (IMPORT)")
"""The result of model 1 for everything but its own kinds of commands. Results are part of the replicated state, so these bytes
must stay. `decode_result` turns them into advice."""
_HOW_TO_SWITCH: Final = (
    "the model does not know this kind of command; nothing was changed. Negative values, hiding, deleting, forgetting, setting"
    " factors and resetting need model 2 or later: switch with `ridethrough model configure model=3`"
)
USERS_DO_NOT_FIT: Final = "new users do not fit"
ITEMS_DO_NOT_FIT: Final = "new items do not fit"
STATE_IS_LIMITED: Final = "the state is limited to"
"""These words are in results with the status FULL. Results are part of the state, so their texts can never get new advice.
`Result.text` adds it instead, when it finds these words."""
_OR_EXPIRE: Final = "or let idle ids expire with `ridethrough model configure rules=3 expire=1`"
_ADVICE: Final = {
    USERS_DO_NOT_FIT: f"Raise the setting max_users, forget users, {_OR_EXPIRE}",
    ITEMS_DO_NOT_FIT: f"Raise the setting max_items, delete items, {_OR_EXPIRE}. Hidden items never expire",
    STATE_IS_LIMITED: f"Raise limits.max_state_bytes, forget users or delete items (with rules=3), {_OR_EXPIRE}",
}


# ------------------------------------------------------------------------------------------------------- building


def observe(interactions: Sequence[tuple[Id, Id] | tuple[Id, Id, int]]) -> bytes:
    """Return an OBSERVE command for 1 .. 256 interactions (user, item) or (user, item, value). Like all functions in this
    section, it raises CommandError for values that cannot be encoded. Everything else is checked by `RankingMachine.check`."""
    lengths = set(map(len, interactions))
    if not lengths <= {2, 3} or not {str, bytes, dict}.isdisjoint(map(type, interactions)):
        raise CommandError("each interaction has 2 or 3 fields; write observe([(user, item), (user, item, value), ...])")
    if 3 not in lengths:
        return observe_columns([row[0] for row in interactions], [row[1] for row in interactions])
    values = [row[2] if len(row) == 3 else 1 for row in interactions]
    return observe_columns([row[0] for row in interactions], [row[1] for row in interactions], values)


def observe_columns(users: Sequence[Id], items: Sequence[Id], values: Sequence[int] | None = None) -> bytes:
    """Return an OBSERVE command. Interaction i consists of `users[i]`, `items[i]` and `values[i]`. A value is a weight; a
    negative one says that the user dislikes the item, and needs model 2."""
    kind = Kind.OBSERVE_SIGNED if _has_negative(values) else Kind.OBSERVE
    return _pack(kind, list(users), list(items), None if values is None else list(values))


def import_rows(source: str, first: int, users: Sequence[Id], items: Sequence[Id], values: Sequence[int] | None = None) -> bytes:
    """Return an IMPORT command for the rows `first`, `first + 1`, ... of a source. `source`: a name of 1 to 256 bytes that always
    stands for the same rows in the same order, such as the hash of a file."""
    kind = Kind.IMPORT_SIGNED if _has_negative(values) else Kind.IMPORT
    return _pack(kind, source, first, list(users), list(items), None if values is None else list(values))


def note_import(source: str, record: bytes, expected: int) -> bytes:
    """Return a NOTE_IMPORT command. `expected`: the number of records that the state must have (`queries.import_records`)."""
    return _pack(Kind.NOTE_IMPORT, source, record, expected)


def retitle(items: Sequence[Id], titles: Sequence[str], *, replace: bool) -> bytes:
    """Return a RETITLE command for 1 .. 256 items. Without `replace`, items that have a title keep it."""
    return _pack(Kind.RETITLE, list(items), list(titles), replace)


def _has_negative(values: Sequence[int] | None) -> bool:
    try:
        return values is not None and min(values, default=0) < 0
    except TypeError:  # `decode` says which value is no number
        return False


def delta(table: str, rows: Sequence[Id], deltas: Sequence[Sequence[int]]) -> bytes:
    """Return a DELTA command: it adds the Q16 integers `deltas[i]` to the row with id `rows[i]` of `table` (`user`, `item`,
    `history` or `bias`)."""
    return _pack(Kind.DELTA, table, list(rows), [*row for row in deltas])


def publish(version: str, expected: str | None = None) -> bytes:
    """Return a PUBLISH command. `version`: a new name. `expected`: the version that must be serving; otherwise the command has no
    effect. None: any version may be serving."""
    return _pack(Kind.PUBLISH, version, expected)


def rollback(version: str, expected: str | None = None, *, reset: bool = False) -> bytes:
    """Return a ROLLBACK command. `version`: an existing version or `live`. `expected`: as for `publish`. With `reset`, it is a
    RESET command: the live version and popularity also go back to `version`, which must be published. That needs model 2."""
    return _pack(Kind.RESET if reset else Kind.ROLLBACK, version, expected)


def no_change() -> bytes:
    """Return a command that passes through the log like any other, and leaves every model as it is: it lets the live version
    serve only if that serves already. Tools send it to show or test a cluster that may have a user's data."""
    return rollback(LIVE, expected=LIVE)


def freeze() -> bytes:
    """Return a FREEZE command."""
    return _pack(Kind.FREEZE)


def unfreeze() -> bytes:
    """Return an UNFREEZE command."""
    return _pack(Kind.UNFREEZE)


def upsert_item(item: Id, bias: int | None = None, title: str | None = None) -> bytes:
    """Return an UPSERT command for one item. The bias is in Q16. None keeps the value of an existing item."""
    return upsert_items([(item, bias, title)])


def upsert_items(items: Sequence[tuple[Id, int | None, str | None]]) -> bytes:
    """Return an UPSERT command for 1 .. 256 items (item, bias, title)."""
    return _pack(Kind.UPSERT, [list(item) for item in items])


def configure(
    settings: ModelSettings | None = None,
    expected: int | None = None,
    *,
    model: int | None = None,
    rules: int | None = None,
    format: int | None = None,
) -> bytes:
    """Return a CONFIGURE command with all `settings` (None: the defaults). `expected`: the command has no effect unless the
    settings have this revision (`queries.stats`); that of model 1 is 0. None: any revision. `model`: switch to this model, 2 or
    3, unless the machine has a later one. None: model 1, with which every machine begins, becomes model 3; the others stay.
    `rules`: switch model 3 to these rules, 1 to 3, unless it has later ones. None: a machine that this command switches to
    model 3 gets the newest rules, and `forgetting=2` unless `settings` say otherwise; the others keep theirs.
    `format`: 9 puts that format of commands to use."""
    table = (settings or ModelSettings()).stored_table()
    if format is not None:
        table = {name: table[name] for name in _REQUIRED_SETTINGS} | {FORMAT_KEY: format} | table
    if rules is None and model != 2:
        if FORGETTING_KEY not in table:
            table[FIRST_FORGETTING_KEY] = STEADY_FORGETTING
        table[FIRST_RULES_KEY] = RULES
    elif rules not in (None, 1):
        table[RULES_KEY] = rules
    return _pack(Kind.CONFIGURE, model, list(table), list(table.values()), expected)


def hide(items: Sequence[Id]) -> bytes:
    """Return a HIDE command for 1 .. 256 items."""
    return _pack(Kind.HIDE, _listed(items), True)


def unhide(items: Sequence[Id]) -> bytes:
    """Return a HIDE command that lets 1 .. 256 items be ranked again."""
    return _pack(Kind.HIDE, _listed(items), False)


def delete_items(items: Sequence[Id]) -> bytes:
    """Return a DELETE command for 1 .. 256 items."""
    return _pack(Kind.DELETE, _listed(items))


def forget_users(users: Sequence[Id]) -> bytes:
    """Return a FORGET command for 1 .. 256 users."""
    return _pack(Kind.FORGET, _listed(users))


def set_factors(table: str, rows: Sequence[Id], values: Sequence[Sequence[int]], *, add: bool = False) -> bytes:
    """Return a SET command: the row with id `rows[i]` of `table` (as for `delta`) becomes the Q16 integers `values[i]`. All rows
    have the same length. If the model has more factors, the others become zero. With `add`, the values are added to the rows."""
    if len(set(map(len, values))) > 1 or len(values) != len(rows):
        raise CommandError("SET needs one row of values for each id, all of the same length")
    return _pack(Kind.SET, table, list(rows), [*row for row in values], add)


def inherit(interactions: int, phase: int = 0) -> bytes:
    """Return an INHERIT command. `phase`: the answer of the exported model to `queries.phase`."""
    return _pack(Kind.INHERIT, interactions, phase)


def user_counts(users: Sequence[Id], interactions: Sequence[int]) -> bytes:
    """Return a COUNTS command for 1 .. 256 users."""
    return _pack(Kind.COUNTS, list(users), list(interactions), None)


def item_counts(items: Sequence[Id], popularity: Sequence[int], votes: Sequence[int]) -> bytes:
    """Return a COUNTS command for 1 .. 256 items. `votes`: their recent popularity in Q16, as the query ROWS gives it."""
    return _pack(Kind.COUNTS, list(items), list(popularity), list(votes))


def _listed(ids: Sequence[Id]) -> list[Id]:
    """Return ids as a list. A text is one id, not a sequence of letters."""
    return [ids] if isinstance(ids, str) else list(ids)


def _pack(kind: Kind, *fields: Any) -> bytes:
    try:
        try:
            data: bytes = msgpack.packb((int(kind), *fields), default=_as_integer)
        except OverflowError:
            data = msgpack.packb((int(kind), *large_as_text(fields)), default=_as_integer)
    except OverflowError:
        raise CommandError(f"{kind.name}: a number in it is below -2**63") from None
    except UnicodeEncodeError:
        raise CommandError(f"{kind.name}: a text in it holds half a surrogate pair, which has no UTF-8 encoding") from None
    return RankingCommand(data)


def _as_integer(value: Any) -> int:
    """Convert an integer of another library, such as `numpy.int64`. Raises CommandError for anything else."""
    try:
        return operator.index(value)
    except TypeError:
        raise CommandError(f"a command holds integers and texts, not {show(value)}; convert it first") from None


# ------------------------------------------------------------------------------------------------------- decoding

_INTEGERS: Final = {int}
_FIELDS: Final[dict[int, int]] = {
    Kind.OBSERVE: 3,
    Kind.DELTA: 3,
    Kind.PUBLISH: 2,
    Kind.ROLLBACK: 2,
    Kind.FREEZE: 0,
    Kind.UNFREEZE: 0,
    Kind.UPSERT: 1,
    Kind.IMPORT: 5,
    Kind.CONFIGURE: 4,
    Kind.OBSERVE_SIGNED: 3,
    Kind.IMPORT_SIGNED: 5,
    Kind.HIDE: 2,
    Kind.DELETE: 1,
    Kind.FORGET: 1,
    Kind.SET: 4,
    Kind.RESET: 2,
    Kind.NOTE_IMPORT: 3,
    Kind.RETITLE: 3,
    Kind.INHERIT: 2,
    Kind.COUNTS: 3,
}
_NAMES: Final[dict[int, str]] = {kind: kind.name for kind in Kind}
"""Looking up an enum's member would take a tenth of the time of decoding a small command."""
_OF_MODEL_1: Final = frozenset(range(Kind.OBSERVE, Kind.IMPORT + 1))


class UnknownToModel1(CommandError):
    """A malformed command that is of no kind of model 1. Model 1 answers it with UNKNOWN_KIND."""


def decode(command: bytes) -> list[Any]:
    """Return [kind, *fields] of a command. The name of a table is replaced by its `Table`, and ids by the form in which they are
    stored (`ids.stored`). CONFIGURE becomes [kind, ModelSettings, expected, model, name -> value of what else it names].
    Raises CommandError if it is malformed."""
    fields = _unpack(command)
    if type(fields) is not list or not fields or type(fields[0]) is not int or fields[0] not in _FIELDS:
        raise UnknownToModel1(_HOW_TO_SWITCH)
    try:
        _check(fields)
    except CommandError as error:
        if fields[0] in _OF_MODEL_1:
            raise
        raise UnknownToModel1(str(error)) from None
    return fields


def _unpack(command: bytes) -> Any:
    try:
        return msgpack.unpackb(command) if len(command) <= SMALL else unpack_arrays(command, MAX_ROWS + 2)
    except MemoryError:
        raise  # other replicas may have enough memory (`node.machine.LOCAL_ERRORS`)
    except Exception as error:  # msgpack raises many types of exceptions
        raise CommandError("a ranking command must be one msgpack value; these bytes are not") from error


def _check(fields: list[Any]) -> None:
    kind = fields[0]
    if len(fields) != 1 + _FIELDS[kind]:
        raise CommandError(f"{Kind(kind).name} has {_FIELDS[kind]} fields behind its kind, not {len(fields) - 1}")
    if kind == Kind.OBSERVE or kind == Kind.OBSERVE_SIGNED:
        _check_interactions(fields, 1)
    elif kind == Kind.IMPORT or kind == Kind.IMPORT_SIGNED:
        _check_source(fields)
        _check_interactions(fields, 3)
    elif kind == Kind.DELTA:
        _check_delta(fields)
    elif kind == Kind.UPSERT:
        _check_upsert(fields)
    elif kind in (Kind.PUBLISH, Kind.ROLLBACK, Kind.RESET):
        _check_version(fields[1], "version", kind == Kind.ROLLBACK)
        if fields[2] is not None:
            _check_version(fields[2], "expected version", True)
    elif kind == Kind.CONFIGURE:
        _check_configure(fields)
    elif kind in (Kind.HIDE, Kind.DELETE, Kind.FORGET):
        _check_ids(fields)
    elif kind == Kind.SET:
        _check_set(fields)
    elif kind == Kind.NOTE_IMPORT:
        _check_note(fields)
    elif kind == Kind.RETITLE:
        _check_retitle(fields)
    elif kind == Kind.INHERIT:
        _check_column(fields[1:2], "the number of interactions", 0, MAX_COUNT, "INHERIT, field")
        _check_column(fields[2:3], "the phase", 0, PHASES - 1, "INHERIT, field")
    elif kind == Kind.COUNTS:
        _check_counts(fields)


_REQUIRED_SETTINGS: Final = tuple(ModelSettings().stored_table())
_NAMES_IN_CONFIGURE: Final = [
    [*_REQUIRED_SETTINGS, *format, *expire, *forgetting, *rules]
    for format in ((), (FORMAT_KEY,))
    for expire in ((), (EXPIRE_KEY,))
    for forgetting in ((), (FORGETTING_KEY,), (FIRST_FORGETTING_KEY,))
    for rules in ((), (RULES_KEY,), (FIRST_RULES_KEY,))
]
"""The lists of names that CONFIGURE accepts."""


def _check_configure(fields: list[Any]) -> None:
    _, model, names, values, expected = fields
    if model is not None and (type(model) is not int or model not in (2, 3)):
        raise CommandError(f"CONFIGURE: this release knows the settings of models 2 and 3, not of model {show(model)}")
    if names not in _NAMES_IN_CONFIGURE or type(values) is not list or len(values) != len(names):
        required = ", ".join(_REQUIRED_SETTINGS)
        raise CommandError(f"CONFIGURE takes a value for each of: {required}, and may add expire, forgetting and rules")
    _check_column(values, "value", 0, MAX_ROW_NUMBER, "setting")
    settings = dict(zip(names, values, strict=True))
    no_settings = (RULES_KEY, FIRST_RULES_KEY, FIRST_FORGETTING_KEY, FORMAT_KEY)
    others = {name: settings.pop(name) for name in no_settings if name in settings}
    if others.get(FORMAT_KEY, FORMAT_OF_RECORDS) != FORMAT_OF_RECORDS:
        raise CommandError(f"CONFIGURE: {FORMAT_KEY} must be {FORMAT_OF_RECORDS}, or be left out")
    if names[-1] in (RULES_KEY, FIRST_RULES_KEY) and not 2 <= values[-1] <= RULES:
        raise CommandError(f"CONFIGURE: this release knows the rules 2 and 3, not the rules {values[-1]}")
    if others.get(FIRST_FORGETTING_KEY, 1) not in (1, STEADY_FORGETTING):
        raise CommandError(f"CONFIGURE: {FIRST_FORGETTING_KEY} must be 1 or 2, or be left out")
    if expected is not None and (type(expected) is not int or expected < 0):
        raise CommandError(f"CONFIGURE: the expected revision must be an integer from 0, or nil; not {show(expected)}")
    try:
        fields[1:] = ModelSettings(**settings), expected, model, others
    except ValueError as error:
        raise CommandError(str(error)) from None


def _check_ids(fields: list[Any]) -> None:
    what = "user" if fields[0] == Kind.FORGET else "item"
    if type(fields[1]) is not list or not 1 <= len(fields[1]) <= MAX_ROWS:
        raise CommandError(f"{Kind(fields[0]).name} needs a list of 1 to {MAX_ROWS} {what}s; send several commands for more")
    fields[1] = _stored_ids(fields[1], "id", what)
    if fields[0] == Kind.HIDE and type(fields[2]) is not bool:
        raise CommandError(f"HIDE: hidden must be true or false, not {show(fields[2])}")


def _check_set(fields: list[Any]) -> None:
    _, table, rows, values, add = fields
    if type(add) is not bool:
        raise CommandError(f"SET: add must be true or false, not {show(add)}")
    if type(table) is not str or table not in TABLE_NAMES:
        raise CommandError(f"SET names table {show(table)}; there are: {', '.join(TABLE_NAMES)}")
    if type(rows) is not list or not 1 <= len(rows) <= MAX_ROWS:
        raise CommandError(f"SET needs a list of 1 to {MAX_ROWS} row ids")
    if type(values) is not list or not values or len(values) % len(rows) or (table == "bias" and len(values) != len(rows)):
        raise CommandError(f"SET of {len(rows)} rows needs the same number of integers for each row; a bias is one integer")
    fields[2] = _stored_ids(rows, "id", "row")
    _check_column(values, "a factor in Q16", -MAX_BIAS, MAX_BIAS, "number")
    fields[1] = TABLE_NAMES[table]


def _check_note(fields: list[Any]) -> None:
    _, source, record, expected = fields
    if type(source) is not str or not 1 <= len(source.encode()) <= MAX_SOURCE_BYTES:
        raise CommandError(f"NOTE_IMPORT: the source must be a text of 1 to {MAX_SOURCE_BYTES} bytes, not {show(source)}")
    if type(record) is not bytes or not 1 <= len(record) <= MAX_RECORD_BYTES:
        raise CommandError(f"NOTE_IMPORT: the record must be 1 to {MAX_RECORD_BYTES} bytes, not {show(record)}")
    if type(expected) is not int or expected < 0:
        raise CommandError(f"NOTE_IMPORT: the expected number of records must be an integer from 0, not {show(expected)}")


def _check_retitle(fields: list[Any]) -> None:
    _, items, titles, replace = fields
    if type(items) is not list or not 1 <= len(items) <= MAX_ROWS:
        raise CommandError(f"RETITLE needs a list of 1 to {MAX_ROWS} items; send several commands for more")
    if type(titles) is not list or len(titles) != len(items):
        raise CommandError(f"RETITLE needs as many titles as items ({len(items)})")
    if type(replace) is not bool:
        raise CommandError(f"RETITLE: replace must be true or false, not {show(replace)}")
    fields[1] = _stored_ids(items, "id", "item")
    for place, title in enumerate(titles):
        _check_title(title, place)


def _check_counts(fields: list[Any]) -> None:
    _, ids, counts, votes = fields
    if type(ids) is not list or not 1 <= len(ids) <= MAX_ROWS:
        raise CommandError(f"COUNTS needs a list of 1 to {MAX_ROWS} ids; send several commands for more")
    fields[1] = _stored_ids(ids, "id", "row")
    if len(set(fields[1])) < len(ids):
        raise CommandError("COUNTS names an id twice")
    for column in (counts,) if votes is None else (counts, votes):
        if type(column) is not list or len(column) != len(ids):
            raise CommandError(f"COUNTS needs as many counts, and for items as many votes, as ids ({len(ids)})")
    if votes is None:
        _check_column(counts, "the number of interactions", 0, MAX_COUNT, "row")
    else:
        _check_column(counts, "popularity", -MAX_COUNT, MAX_COUNT, "row")
        _check_column(votes, "recent popularity in Q16", 0, MAX_COUNT, "row")


def _check_interactions(fields: list[Any], first: int) -> None:
    """Check the columns `users`, `items` and `values`, which begin at `fields[first]`. Convert ids to their stored form."""
    name = _NAMES[fields[0]]
    users, items, values = fields[first:]
    if type(users) is not list or type(items) is not list:
        raise CommandError(f"{name} needs a list of users and a list of items")
    count = len(users)
    if not 1 <= count <= MAX_ROWS:
        raise CommandError(f"{name} holds 1 to {MAX_ROWS} interactions, not {count}; send several commands")
    if len(items) != count:
        raise CommandError(f"{name} has {count} users but {len(items)} items; each interaction needs both")
    fields[first] = _stored_ids(users, "user", "interaction")
    fields[first + 1] = _stored_ids(items, "item", "interaction")
    if values is not None:
        if type(values) is not list or len(values) != count:
            raise CommandError(f"{name} needs as many values as interactions ({count}), or none at all")
        signed = fields[0] not in _OF_MODEL_1
        _check_column(values, "value", -MAX_VALUE if signed else 1, MAX_VALUE, "interaction")
        if signed and 0 in values:
            raise CommandError(f"interaction {values.index(0)}: value must not be 0; it is positive for a like, else negative")


def _check_source(fields: list[Any]) -> None:
    _, source, first = fields[:3]
    if type(source) is not str or not 1 <= len(source.encode()) <= MAX_SOURCE_BYTES:
        raise CommandError(f"IMPORT: the source must be a text of 1 to {MAX_SOURCE_BYTES} bytes, not {show(source)}")
    if type(first) is not int or not 0 <= first <= MAX_ROW_NUMBER:
        raise CommandError(f"IMPORT: the number of the first row must be an integer from 0, not {show(first)}")


def _stored_ids(column: list[Any], what: str, row: str) -> list[Id]:
    """Return the ids of a column in their stored form. Raises CommandError if one is not an id. `what`, `row`: what a value and
    its row are called in the error message."""
    if are_small_integers(column):
        return column
    ids = []
    for place, value in enumerate(column):
        identity = stored(value)
        if identity is None:
            raise CommandError(f"{row} {place}: {what} must be {EXPECTED}, not {show(value)}")
        ids.append(identity)
    return ids


def _check_column(column: list[Any], what: str, low: int, high: int, row: str) -> None:
    """Raise CommandError unless all values are integers from `low` to `high`. `what`, `row`: what a value and its row are called
    in the error message."""
    if set(map(type, column)) == _INTEGERS and min(column) >= low and max(column) <= high:
        return
    for place, value in enumerate(column):
        if type(value) is not int or not low <= value <= high:
            raise CommandError(f"{row} {place}: {what} must be an integer from {low} to {high}, not {show(value)}")


def _check_delta(fields: list[Any]) -> None:
    _, table, rows, deltas = fields
    if type(table) is not str or table not in TABLE_NAMES:
        raise CommandError(f"DELTA names table {show(table)}; there are: {', '.join(TABLE_NAMES)}")
    if type(rows) is not list or not 1 <= len(rows) <= MAX_ROWS:
        raise CommandError(f"DELTA needs a list of 1 to {MAX_ROWS} row ids")
    if table == "bias" and (type(deltas) is not list or len(deltas) != len(rows)):
        raise CommandError(f"DELTA of {len(rows)} rows of table bias needs {len(rows)} integers")
    if type(deltas) is not list or not deltas or len(deltas) % len(rows):
        raise CommandError(f"DELTA of {len(rows)} rows of table {table} needs one integer for each factor of each row")
    fields[2] = _stored_ids(rows, "id", "row")
    _check_column(deltas, "delta", -(1 << 31), (1 << 31) - 1, "number")
    fields[1] = TABLE_NAMES[table]


def _check_upsert(fields: list[Any]) -> None:
    items = fields[1]
    if type(items) is not list or not 1 <= len(items) <= MAX_ROWS:
        raise CommandError(f"UPSERT needs a list of 1 to {MAX_ROWS} items")
    for place, row in enumerate(items):
        if type(row) is not list or len(row) != 3:
            raise CommandError(f"item {place}: must be [item, bias or nil, title or nil], not {show(row)}")
        item, bias, title = row
        row[0] = stored(item)
        if row[0] is None:
            raise CommandError(f"item {place}: id must be {EXPECTED}, not {show(item)}")
        if bias is not None and (type(bias) is not int or not -MAX_BIAS <= bias <= MAX_BIAS):
            raise CommandError(f"item {place}: bias must be an integer from {-MAX_BIAS} to {MAX_BIAS} (Q16), not {show(bias)}")
        if title is not None:
            _check_title(title, place)


def _check_title(title: Any, place: int) -> None:
    if type(title) is not str or len(title.encode()) > MAX_TITLE_BYTES or "\0" in title:
        raise CommandError(f"item {place}: title must be a text of at most {MAX_TITLE_BYTES} bytes without NUL")


def _check_version(name: Any, what: str, reserved_allowed: bool) -> None:
    if type(name) is not str or not 1 <= len(name) <= 64 or not name.isascii() or not name.isprintable():
        raise CommandError(f"{what} must be 1 to 64 printable ASCII characters, not {show(name)}")
    if name == SERVING or (name == LIVE and not reserved_allowed):
        raise CommandError(f"{what} cannot be {name!r}: that name is reserved; choose another")


def show(value: Any) -> str:
    """Return a value as text for an error message, with at most 60 characters. For lists and other containers only the type is
    shown: they may be nested too deeply for `repr`."""
    if type(value) in (str, bytes):
        text = repr(value[:60])
    elif value is None or type(value) in (bool, int, float):
        text = repr(value)
    else:
        text = f"a {type(value).__name__}"
    return text if len(text) <= 60 else text[:57] + "..."
