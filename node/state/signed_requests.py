"""Signed client requests for a BFT log: defines which bytes are signed, and checks which requests may enter the log.

The node that proposes a batch of requests (the payload of a log entry) may be Byzantine. So each request (a *group*, see
`node.state.blocks`) carries the signature of the client's key. The signed bytes begin with a fixed tag, the name of the cluster
and the type of the request, so nobody can use the signature for anything else. Each session has a new number, so an old signature
is not valid in a later session."""

import struct
from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from consensus.hashing import BLAKE3, BLOCK_KINDS, SHA256, hash_of
from consensus.marks import sometimes
from consensus.wire import MAX_INT, is_bytes_list, is_int_list, pack
from node.machine import HasFormats, check_command
from node.state.blocks import (
    FIRST,
    LIMITS,
    MAX_GROUPS,
    NEEDS,
    PLACES,
    SIGNED_COMMANDS,
    SIGNED_OPEN,
    WINDOW,
    decode_block,
    encode_block,
    signed_open_group,
)

DOMAIN: Final = b"ridethrough/request/1"
KEY_BYTES: Final = 32
SIGNATURE_BYTES: Final = 64
SUFFIXES: Final = {SHA256: b"", BLAKE3: b"\x03"}
"""Name of a hash function -> what follows the signature of a bundle that was hashed with it."""
BUNDLE_BYTES: Final = 1 << 20
"""Maximum total bytes of the commands in a bundle, which is a group of commands with one signature. Only a bundle of a single
command may have more. A bundle is never split, and must fit into a batch."""
FORGED: Final = "the signature does not verify: another key, cluster, session or content was signed"
"""The result of `RequestCheck` for an invalid signature. No correct client sends one."""
_MAX_ARRAYS: Final = 1 + 3 * MAX_GROUPS
"""Maximum number of arrays in a batch: the batch itself, its groups, and two lists in each."""
REMEMBERED: Final = 4096
"""Number of verified signatures to remember, so that a request that arrives from several nodes is verified once."""

# Types of signed statements.
_OPEN: Final = 1
_SUBMIT: Final = {SHA256: 2, BLAKE3: 3}

_HEAD: Final = struct.Struct(">BB")

Verify = Callable[[bytes, bytes, bytes], bool]
"""(public key, data, signature) -> whether the signature is valid. False if the bytes are not a key or not a signature."""

Signed = tuple[bytes, bytes, bytes]
"""(public key, statement, signature): the arguments of `Verify`."""


def _statement(cluster: str, kind: int, body: bytes) -> bytes:
    name = cluster.encode()
    return b"".join((DOMAIN, _HEAD.pack(kind, len(name)), name, body))


def open_statement(cluster: str, key: bytes, nonce: int) -> bytes:
    """Return the bytes that `key` signs to open a session in this cluster with this nonce."""
    return _statement(cluster, _OPEN, key + nonce.to_bytes(8, "big"))


def submit_statement(
    cluster: str, session: int, low: int, seqs: Sequence[int], commands: Sequence[bytes], hash: str = SHA256
) -> bytes:
    """Return the bytes that the key of `session` signs for a bundle. They contain a hash of the whole bundle. `hash` names the
    hash function. The other arguments are the fields of `node.protocol.Submit`."""
    packed = pack((session, low, seqs, commands))
    return _statement(cluster, _SUBMIT[hash], hash_of(BLOCK_KINDS[hash], b"", packed))


def nonce_batch(cluster: str, key: bytes, sign: Callable[[bytes], bytes]) -> tuple[int, bytes]:
    """Return (kind, payload) of a batch with which a member can rejoin (`consensus.bft.storage.rejoining`). `key` is the public
    half of a new random key, and `sign` signs with it. The batch opens a session that is never used, so it needs no kind of its
    own."""
    opening = signed_open_group(key, 0, sign(open_statement(cluster, key, 0)))
    return BLOCK_KINDS[SHA256], encode_block([opening])


def _signed(cluster: str, group: Sequence[Any]) -> Signed:
    """Return the key, the signed bytes and the signature of a well-formed group."""
    if group[0] == SIGNED_OPEN:
        return group[1], open_statement(cluster, group[1], group[2]), group[3]
    _, session, low, seqs, commands, key, signature = group
    hash = SHA256 if len(signature) == SIGNATURE_BYTES else BLAKE3
    return key, submit_statement(cluster, session, low, seqs, commands, hash), signature[:SIGNATURE_BYTES]


def _shape_problem(group: Sequence[Any], hash: str) -> str | None:
    """Return what is wrong with the types and sizes of a group's fields, or None. `hash`: as in `RequestCheck`."""
    kind = group[0]
    if type(kind) is not int or kind not in (SIGNED_COMMANDS, SIGNED_OPEN):
        # Never show a value of a stranger: to format a deeply nested list raises an exception.
        what = kind if type(kind) is int else type(kind).__name__
        return f"a group of kind {what}; only signed commands and signed openings are accepted"
    if kind == SIGNED_OPEN:
        if len(group) != 4:
            return f"an opening of {len(group)} fields, not 4"
        _, key, nonce, signature = group
        numbers: list[Any] = [nonce]
    else:
        if len(group) != 7:
            return f"a bundle of {len(group)} fields, not 7"
        _, session, low, seqs, commands, key, signature = group
        if type(seqs) is not list or type(commands) is not list or len(seqs) != len(commands):
            return "there must be one sequence number for each command"
        if not is_bytes_list(commands):
            return "a command that is not bytes"
        numbers = [session, low, *seqs]
    if not is_int_list(numbers):
        return f"a number is not an integer from 0 to {MAX_INT}"
    if type(key) is not bytes or len(key) != KEY_BYTES:
        return f"a key that is not {KEY_BYTES} bytes long"
    if kind == SIGNED_COMMANDS and type(signature) is bytes and signature[SIGNATURE_BYTES:] == SUFFIXES[BLAKE3]:
        return None if hash == BLAKE3 else f'this cluster does not use {BLAKE3}; set hash = "{hash}" for the client'
    if type(signature) is not bytes or len(signature) != SIGNATURE_BYTES:
        return f"a signature that is not {SIGNATURE_BYTES} bytes long"
    return None


@dataclass(slots=True, eq=False)
class RequestCheck:
    """Checks signed requests, alone and in batches. All members must get the same result, so it depends on the request only, not
    on the replicated state. No correct member votes for a batch with an invalid request, so such a request is never applied."""

    cluster: str
    _verify: Verify
    _machine_check: Callable[[bytes], str | None]
    """`Machine.check`. This function, `_max_command_bytes`, `_hash` and `cluster` must be the same on all members."""
    _max_command_bytes: int = 65_536
    _hash: str = SHA256
    """The hash function that is allowed besides SHA-256."""
    _formats: HasFormats | None = None
    """The machine, if it has formats of commands."""
    _verified: OrderedDict[Signed, None] = field(default_factory=OrderedDict)
    """Requests with a valid signature, oldest first. A plain dict would scan its deleted entries to find the oldest one."""

    def check(self, kind: int, payload: bytes) -> str | None:
        """Return None if a batch may enter the log, else what is wrong with it. Never raises an exception."""
        if kind not in (BLOCK_KINDS[SHA256], BLOCK_KINDS[self._hash]):
            return f"a batch of kind {kind}; client requests have kind {BLOCK_KINDS[self._hash]}"
        try:
            groups = decode_block(payload, _MAX_ARRAYS)
        except ValueError as error:
            return str(error)
        if not groups:
            return "an empty block"
        if len(groups) > MAX_GROUPS:
            return f"{len(groups)} signed requests in a batch; the limit is {MAX_GROUPS}"
        places = 0
        for number, group in enumerate(groups):
            if self._is_lead_in(group):
                continue
            problem = self.check_group(group)
            if problem is not None:
                return f"group {number}: {problem}"
            places += len(group[3]) if group[0] == SIGNED_COMMANDS else 1
        if places > PLACES:
            return f"{places} commands and new sessions in a block; the limit is {PLACES}"
        return None

    def _is_lead_in(self, group: Sequence[Any]) -> bool:
        """Return whether this is one of the two groups that need no signature (`node.requests.formats`). They give a Byzantine
        member no further power, because it could sign the same command with a key of its own."""
        formats = self._formats
        if formats is None or type(group[0]) is not int:
            return False
        if group[0] == LIMITS and len(group) == 3:
            return group[1] == NEEDS and type(group[2]) is int and 0 < group[2] <= formats.newest_format
        if group[0] != FIRST or len(group) != 2 or type(group[1]) is not bytes or len(group[1]) > self._max_command_bytes:
            return False
        return check_command(self._machine_check, group[1]) is None

    def check_commands_with(self, check: Callable[[bytes], str | None]) -> None:
        """Use this function in place of the machine's `check`."""
        self._machine_check = check

    def check_group(self, group: Sequence[Any]) -> str | None:
        """Return None if a group may enter the log, else what is wrong with it."""
        problem = _shape_problem(group, self._hash)
        if problem is not None:
            return problem
        signed = _signed(self.cluster, group)
        if signed in self._verified:
            # The signed bytes cover everything that is checked below, so the result would be the same again.
            sometimes("a signed request comes again and is not verified twice")
            return None
        if group[0] == SIGNED_COMMANDS:
            problem = self._bad_bundle(group[2], group[3], group[4])
            if problem is not None:
                return problem
        if not self._verify(*signed):
            sometimes("a request's signature does not verify")
            return FORGED
        # This comes last, because checking thousands of commands costs more than verifying one signature.
        if group[0] == SIGNED_COMMANDS:
            problem = self._bad_command(group[3], group[4])
            if problem is not None:
                return problem
        if len(self._verified) >= REMEMBERED:
            self._verified.popitem(last=False)
        self._verified[signed] = None
        return None

    def _bad_command(self, seqs: list[int], commands: list[bytes]) -> str | None:
        """Return what the machine finds wrong with the first malformed command, or None."""
        check = self._machine_check
        for position, command in enumerate(commands):
            problem = check_command(check, command)
            if problem is not None:
                return f"command {seqs[position]}: {problem}"
        return None

    def _bad_bundle(self, low: int, seqs: list[int], commands: list[bytes]) -> str | None:
        """Return which limit a well-formed bundle exceeds, or None. Every member runs this for every command, so it has plain
        loops over typed lists: compiled, they are several times as fast as `min`, `max`, `sum` and `zip`."""
        if not seqs:
            return "a bundle without commands"
        if len(seqs) > WINDOW:
            return f"{len(seqs)} commands at once; the limit is {WINDOW}"
        highest = low + WINDOW
        for seq in seqs:
            if not 1 <= seq <= highest:
                return f"sequence numbers must lie between 1 and {highest} ({WINDOW} above the settled ones)"
        size = 0
        for command in commands:
            size += len(command)
        if len(commands) > 1 and size > BUNDLE_BYTES:
            return f"a bundle of more than {BUNDLE_BYTES} bytes; sign fewer commands at once"
        limit = self._max_command_bytes
        if size <= limit:
            return None
        for position, command in enumerate(commands):
            if len(command) > limit:
                setting = "the setting limits.max_command_bytes"
                return f"command {seqs[position]} has {len(command)} bytes; the limit is {limit} ({setting})"
        return None
