"""The format of blocks. A block is the payload of a log entry that contains client requests.

A block is a msgpack array of groups. A group is one of

    [COMMANDS, session, low, [seq...], [command...], owner]
                                               commands of one session, numbered by `seq`. The client needs no more answers to
                                               commands up to number `low`
    [OPEN, origin, nonce, owner]               open a session. `origin`: the node that proposed it. `nonce`: the number of
                                               the request at that node
    [EXPIRE, session, last_index]              forget a session, if it was last used at `last_index`
    [SIGNED_COMMANDS, session, low, [seq...], [command...], key, signature]
                                               commands of a session of that key
    [SIGNED_OPEN, key, nonce, signature]       open a session that belongs to a key
    [LIMITS, revision, sessions, results, state]
                                               set the limits of the replicated state (`node.limits`)
    [LIMITS, "format", number]                 only a machine that knows this format of commands may apply the rest of the log
    [FIRST, command]                           the first command of a new cluster. It belongs to no session and has no place

A BFT log holds signed groups and the last two only (`node.state.signed_requests` checks this before a member votes). A Raft log
holds no signed groups. `owner` is the `role/name` of the client that opened the session. Groups written before sessions had
owners lack this field; their owner is the empty name, which no client has."""

from collections.abc import Sequence
from typing import Any, Final

import msgpack

from consensus.wire import unpack_arrays
from node.limits import Limits

COMMANDS: Final = 0
OPEN: Final = 1
EXPIRE: Final = 2
SIGNED_COMMANDS: Final = 3
SIGNED_OPEN: Final = 4
LIMITS: Final = 5
FIRST: Final = 6
WITH_COMMANDS: Final = (COMMANDS, SIGNED_COMMANDS)

NEEDS: Final = "format"

WINDOW: Final = 65536
"""Maximum distance of a sequence number above the client's `low`, the number up to which the client needs no more answers."""

PLACES: Final = 1 << 20
"""Maximum number of places in a block. A place is the position of a command or session opening in its entry. A session is named
by the number `index * PLACES + place`, where `index` is the log index of the entry that opened it. So names are unique."""

MAX_GROUPS: Final = 512
"""Maximum number of groups in a block made by this node. With signed requests it also limits blocks from other nodes: each group
costs one signature verification, and the node does nothing else while it verifies a block."""

Group = tuple[Any, ...]

PACKER: Final = msgpack.Packer(use_bin_type=True, autoreset=True)
"""Shared, because making a packer takes longer than packing a typical value. Only the replica's thread may use it."""


def commands_group(session: int, low: int, seqs: Sequence[int], commands: Sequence[bytes], owner: str = "") -> Group:
    """A group of commands of a session that belongs to `owner`."""
    return COMMANDS, session, low, list(seqs), list(commands), owner


def open_group(origin: str, nonce: int, owner: str = "") -> Group:
    """A group that opens a session for `owner`."""
    return OPEN, origin, nonce, owner


def expire_group(session: int, last_index: int) -> Group:
    """A group that forgets an idle session."""
    return EXPIRE, session, last_index


def limits_group(limits: Limits) -> Group:
    """A group that sets the limits of the replicated state."""
    return (LIMITS, *limits.fields())


def needs_group(format: int) -> Group:
    """A group that stops every node whose machine lacks this format of commands. It has the kind LIMITS, as in every stored log:
    a group of an unknown kind would be skipped."""
    return LIMITS, NEEDS, format


def first_group(command: bytes) -> Group:
    """A group with the first command of a new cluster. It has no effect on any other (`node.machine.HasFormats.begins_with`)."""
    return FIRST, command


def signed_commands_group(
    session: int, low: int, seqs: Sequence[int], commands: Sequence[bytes], key: bytes, signature: bytes
) -> Group:
    """A group of commands under one signature."""
    return SIGNED_COMMANDS, session, low, list(seqs), list(commands), key, signature


def signed_open_group(key: bytes, nonce: int, signature: bytes) -> Group:
    """A group that opens a session of `key`."""
    return SIGNED_OPEN, key, nonce, signature


def encode_block(groups: Sequence[Group]) -> bytes:
    """Encode the groups of a block."""
    packed: bytes = PACKER.pack(groups)
    return packed


def decode_block(payload: bytes, max_arrays: int = 0) -> list[list[Any]]:
    """Decode a block into its groups. Checks only that each group is a non-empty array, not the fields of the groups. Raises
    ValueError if the block is malformed. `max_arrays`: the maximum number of arrays, for a block that may come from a Byzantine
    node; 0 means no limit."""
    try:
        groups = unpack_arrays(payload, max_arrays, strict=True) if max_arrays else msgpack.unpackb(payload)
    except Exception as error:
        raise ValueError(f"the block is not valid msgpack: {error}") from None
    if type(groups) is not list:
        raise ValueError("a block is an array of groups")
    for group in groups:
        if type(group) is not list or not group:
            raise ValueError("a block is an array of groups")
    return groups
