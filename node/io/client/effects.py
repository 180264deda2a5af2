"""Finds out from the result of a command whether the state machine has carried it out."""

from contextlib import suppress
from typing import Final

import msgpack

from node.encoded import KvCommand, MethodCall, RankingCommand
from node.io.client.types import Declined, Result
from node.kv import machine as kv
from node.methods import calls
from node.ranking import commands
from node.ranking.commands import Status

_KV_REFUSALS: Final = {kv.FULL: Status.FULL, kv.BAD: Status.MALFORMED, kv.FAILED: Status.FAILED}
_KV_LIMITS: Final = "nothing was stored. The setting limits.max_state_bytes limits the store, and a value can grow to 1 MiB"


def judge(command: bytes, result: Result) -> None:
    """Set `result.succeeded` to False if the command has changed nothing. Raises Declined if the reason is a refusal of the
    machine, and not a condition of the caller's own. Of a machine with an encoding of its own, the client knows nothing."""
    # A user's machine may take the commands of a built-in one, and answer in a format of its own.
    with suppress(ValueError, TypeError, LookupError):
        if type(command) is KvCommand:
            _judge_kv(result)
        elif type(command) is RankingCommand:
            _judge_ranking(result)
        elif type(command) is MethodCall:
            result.succeeded = not calls.has_raised(result.result)


def _judge_kv(result: Result) -> None:
    code, *details = msgpack.unpackb(result.result)
    result.succeeded = code not in (kv.MISMATCH, kv.LONG_MISMATCH, *_KV_REFUSALS)
    if code == kv.FULL:
        raise Declined(Status.FULL, f"{details[0]}; {_KV_LIMITS}", result)
    if code in _KV_REFUSALS:
        raise Declined(_KV_REFUSALS[code], details[0], result)


def _judge_ranking(result: Result) -> None:
    done = commands.decode_result(result.result)
    result.succeeded = done.ok
    if not done.ok:
        raise Declined(done.status, done.text, result)
