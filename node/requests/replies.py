"""Rules for replies on any way to a client: how long they may be, and which of them count against the client."""

from typing import Any, Final

from consensus import wire
from node.protocol import Answer, Code, FromLeader, Outcome, QueryRefused, Refused

_WRONG: Final = frozenset({Code.UNKNOWN_SESSION, Code.BAD_COMMAND, Code.FORGOTTEN})
"""Refusals of commands that are the client's fault. Refused queries do not count: refusing one is as fast as answering it."""
LONGEST_ANSWER: Final = wire.MAX_FRAME_BYTES // 2
"""Maximum length of the answer to a query, in bytes."""
MAX_RESULT_BYTES: Final = LONGEST_ANSWER - (2 << 20)
"""Maximum number of bytes of results in a frame with several results. The rest of the frame contains their sequence numbers and
log positions."""


def is_mistake(reply: Any) -> bool:
    """Whether `reply` refuses commands that were wrong."""
    if type(reply) is FromLeader:
        return reply.mistake
    return type(reply) is Refused and reply.code in _WRONG


def in_frames(message: Any) -> list[Any]:
    """Split a message into messages that fit into frames. An answer that is too long is replaced by a refusal."""
    kind = type(message)
    if kind is Answer and len(message.result) > LONGEST_ANSWER:
        reason = f"the answer has {len(message.result)} bytes; the limit is {LONGEST_ANSWER}"
        return [QueryRefused(message.request, Code.BAD_QUERY, reason, None)]
    if kind is not Outcome or sum(map(len, message.results)) <= MAX_RESULT_BYTES:
        return [message]
    parts: list[Any] = []
    start = size = 0
    for place, result in enumerate(message.results):
        if place > start and size + len(result) > MAX_RESULT_BYTES:
            parts.append(_part(message, start, place))
            start, size = place, 0
        size += len(result)
    return [*parts, _part(message, start, len(message.results))]


def _part(whole: Outcome, start: int, end: int) -> Outcome:
    return Outcome(
        whole.session, whole.index, whole.chain, whole.seqs[start:end], whole.places[start:end], whole.results[start:end]
    )  # fmt: skip
