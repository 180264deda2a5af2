"""Simplex with a Byzantine member whose messages are far too large. Only real nodes can send all of them."""

import itertools
from collections.abc import Iterator
from typing import Any

import msgpack

from consensus import wire
from node.io.security.keys import SigningKey
from node.kv import put
from node.state.blocks import signed_commands_group
from node.state.signed_requests import submit_statement
from ridethrough import ByzantineContext, ByzantineStrategy, EntryKind
from sim.examples.simplex import NOTARIZE, SKIP, CatchUp, Request, Simplex, Votes, own_vote

MESSAGES = 6
"""How many different messages each peer gets. They are repeated, because the liar can take so long to encode one that it loses
its connections, and the message with them."""


class Wordy(ByzantineStrategy):
    name = "wordy"
    every = 2_000_000

    def __init__(self, own: ByzantineContext) -> None:
        super().__init__(own)
        self._lies_to_tell = itertools.cycle(self._messages())
        self._heard: set[str] = set()

    def incoming(self, sender: str, message: Any, now: int) -> list[tuple[str, Any]]:
        self._heard.add(sender)
        return [(sender, message)]

    def tick(self, now: int) -> list[tuple[str, Any]]:
        if len(self._heard) < len(self.seat.peers):
            return []
        message = next(self._lies_to_tell)
        return [(peer, message) for peer in self.seat.peers]

    def _messages(self) -> Iterator[Any]:
        yield CatchUp(wire.MAX_INT)
        yield self._longest_request()
        yield Votes(SKIP, wire.MAX_INT, b"", ["n1"] * 100_000, [self.seat.sign(0, b"another statement")] * 100_000)
        yield own_vote(self.seat, NOTARIZE, wire.MAX_INT, bytes(7 << 20))
        empty_lists: Any = [[]] * 8_000_000
        yield CatchUp(empty_lists)
        yield CatchUp(0)

    def _longest_request(self) -> Request:
        """Returns a validly signed request that fits into a frame, although a block with it does not."""
        groups = [self._group(60_000)] * 139
        missing = wire.MAX_FRAME_BYTES - 64 - len(msgpack.packb([*groups, self._group(1_000)]))
        return Request(int(EntryKind.BLOCK), msgpack.packb([*groups, self._group(1_000 + missing)]))

    def _group(self, size: int) -> Any:
        key, commands = SigningKey(), [put(b"k", bytes(size))]
        signature = key.sign(submit_statement(self.seat.committee.cluster, 99, 0, [1], commands))
        return signed_commands_group(99, 0, [1], commands, key.public, signature)


class Attacked(Simplex):
    strategies = (Wordy,)
