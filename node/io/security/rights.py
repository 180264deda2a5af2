"""The rights that the requests of the binary protocol need, and the words with which a client is refused that lacks them.

The routes of HTTP name their rights themselves (`node.io.http.calls.Route`). A node checks a request where it arrives from the
client, because it passes HTTP writes on under its own certificate. Only requests in a tunnel are checked by the leader, which is
the first to decode them. The log does not record rights, so no entry's effect depends on them."""

from typing import Any, Final

import msgpack

from node.protocol import (
    NOT_PERMITTED,
    ChangeCommittee,
    ChangeMembers,
    Code,
    CommitteeRequest,
    Introduce,
    MembersAnswer,
    MoveLeadership,
    OpenSession,
    Query,
    QueryRefused,
    Refused,
    Rights,
    SignedOpen,
    SignedSubmit,
    StatusRequest,
    Submit,
    ToLeader,
    UnreachableMembers,
)
from node.ranking.commands import Kind
from node.ranking.queries import QueryKind

_OF_MESSAGES: Final[dict[type, Rights]] = {
    **dict.fromkeys((StatusRequest, CommitteeRequest, UnreachableMembers, ToLeader), Rights.MONITORING),
    **dict.fromkeys((OpenSession, SignedOpen, Introduce), Rights.APPLICATION),
}
_OF_COMMANDS: Final[dict[int, Rights]] = dict.fromkeys(
    (
        *(Kind.OBSERVE, Kind.OBSERVE_SIGNED, Kind.IMPORT, Kind.IMPORT_SIGNED, Kind.NOTE_IMPORT),
        *(Kind.UPSERT, Kind.RETITLE, Kind.HIDE, Kind.DELETE, Kind.FORGET),
    ),
    Rights.APPLICATION,
)
_OF_QUERIES: Final[dict[int, Rights]] = {
    QueryKind.STATS: Rights.MONITORING,
    **dict.fromkeys((QueryKind.RANK, QueryKind.SIMILAR), Rights.APPLICATION),
    **dict.fromkeys((QueryKind.IMPORTED, QueryKind.IMPORT_RECORDS, QueryKind.IMPORT_COUNTS), Rights.APPLICATION),
}
"""Whatever these three tables lack needs an operator, so a new message, command or query is closed to others at first."""

_SHORT_ARRAYS: Final = range(0x91, 0xA0)
_SMALL_INTEGERS: Final = range(0x80)
"""The first bytes of these values in msgpack."""
_LONGEST_KIND_BYTES: Final = 14
"""The longest head of an array, and the longest integer."""

_HOLDERS: Final[dict[int, str]] = {
    Rights.PROBE: "probes",
    Rights.MONITORING: "monitoring",
    Rights.APPLICATION: "an application",
    Rights.OPERATOR: "an operator",
}


def refusal(what: str, needed: Rights, held: int) -> str:
    """Return what a client is told whose certificate does not allow `what`."""
    if needed == Rights.OPERATOR:
        advice = "use the cluster's own folder, or clients/operator of a deployed one"
    else:
        advice = f"the operator can make one with `ridethrough cluster certificates issue NAME {needed.name.lower()}`"
    return f"{NOT_PERMITTED}: {what} needs a certificate for {_HOLDERS[needed]}, and this one is for {_HOLDERS[held]}; {advice}"


class Permissions:
    """Checks the requests to a node whose state machine is `machine`. Only the ranking model has commands and queries that need
    other rights than an application's."""

    def __init__(self, machine: str) -> None:
        self._is_ranking = machine == "ranking"

    def screen(self, request: Any, rights: int) -> tuple[Any, Any]:
        """Return what a client with these `Rights` may have done of a request, and the reply that refuses the rest. Either may be
        None."""
        if rights >= Rights.OPERATOR:
            return request, None
        kind = type(request)
        if kind is Submit or kind is SignedSubmit:
            return self._screen_commands(request, rights)

        needed = self._needed(request.query, _OF_QUERIES) if kind is Query else _OF_MESSAGES.get(kind, Rights.OPERATOR)
        if rights >= needed:
            return request, None
        return None, _refuse(request, needed, rights)

    def _screen_commands(self, request: Any, rights: int) -> tuple[Any, Any]:
        needs = [self._needed(command, _OF_COMMANDS) for command in request.commands]
        highest = max(needs, default=Rights.APPLICATION)
        if rights >= highest:
            return request, None

        reason = refusal("this command", highest, rights)
        # A signature covers all commands of a request. The client then sends them again in smaller parts.
        if type(request) is SignedSubmit or len(request.seqs) != len(needs):
            return None, Refused(0, request.session, request.seqs, int(Code.BAD_COMMAND), reason, None)

        # A client sends the commands of unrelated calls together, so the permitted ones must go on.
        refused = [seq for seq, needed in zip(request.seqs, needs, strict=True) if needed > rights]
        kept = [place for place, needed in enumerate(needs) if needed <= rights]
        seqs, commands = [request.seqs[place] for place in kept], [request.commands[place] for place in kept]
        rest = Submit(request.session, request.low, seqs, commands) if kept else None
        return rest, Refused(0, request.session, refused, int(Code.BAD_COMMAND), reason, None)

    def _needed(self, encoded: bytes, table: dict[int, Rights]) -> Rights:
        kind = _kind_of(encoded) if self._is_ranking else None
        if kind is None:
            return Rights.APPLICATION  # the ranking model refuses such bytes, and says better why
        return table.get(kind, Rights.OPERATOR)


def _kind_of(encoded: bytes) -> int | None:
    """Return the integer with which a msgpack array begins, or None if the bytes begin with anything else."""
    if len(encoded) > 1 and encoded[0] in _SHORT_ARRAYS and encoded[1] in _SMALL_INTEGERS:
        return encoded[1]

    # The model also accepts longer encodings of the same values.
    unpacker = msgpack.Unpacker(max_buffer_size=_LONGEST_KIND_BYTES)
    unpacker.feed(encoded[:_LONGEST_KIND_BYTES])
    try:
        unpacker.read_array_header()
        kind = unpacker.unpack()
    except Exception:  # msgpack raises many types of exceptions
        return None
    return kind if type(kind) is int else None


def _refuse(request: Any, needed: Rights, held: int) -> Any:
    """Return the reply with which a request is refused, or None if that kind has no reply."""
    kind = type(request)
    if kind is Introduce:
        return None  # every client of a BFT cluster sends this when it connects
    if kind is Query:
        return QueryRefused(request.request, int(Code.BAD_QUERY), refusal("this query", needed, held), None)
    if kind is OpenSession or kind is SignedOpen:
        number = request.request if kind is OpenSession else request.nonce
        return Refused(number, 0, [], int(Code.BAD_COMMAND), refusal("writing", needed, held), None)
    if kind in (ChangeMembers, ChangeCommittee, MoveLeadership):
        return MembersAnswer(request.request, int(Code.BAD_COMMAND), refusal("this change", needed, held), None)
    return QueryRefused(0, int(Code.BAD_QUERY), refusal("a backup", needed, held), None)
