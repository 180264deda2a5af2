"""Scripted nodes of a BFT cluster, for tests of the client. Any node accepts signed requests, and all nodes report the
results."""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Any

import client_peer
from client_peer import CHAIN, CLUSTER, Peer, PeerWorld

from consensus import wire
from node.io.client.client import Client, Event, Signing
from node.io.security import keys
from node.protocol import Answer, Code, Hello, Introduce, Leader, Outcome, Query, Refused, SessionOpened, SignedOpen, SignedSubmit
from node.state.blocks import SIGNED_COMMANDS, SIGNED_OPEN
from node.state.signed_requests import RequestCheck

KEY = keys.SigningKey()


class SignedWorld(PeerWorld):
    """The state that the honest nodes share. `bad`: commands that the state machine rejects."""

    def __init__(self, *domains: str) -> None:
        super().__init__(*domains)
        self.peers = {name: SignedPeer(self, name, peer.domain) for name, peer in self.peers.items()}
        self.owner: dict[int, bytes] = {}
        self.by_nonce: dict[tuple[bytes, int], int] = {}
        self.bad: set[bytes] = set()
        self.lowest_nonce = 0
        self.check = RequestCheck(CLUSTER, keys.verify, lambda command: "it is bad" if command in self.bad else None)

    def tell(self, key: bytes, message: Any) -> None:
        """Let every node send a message to the clients that have introduced themselves with this public key."""
        for peer in self.peers.values():
            assert isinstance(peer, SignedPeer)
            if key in peer.introduced:
                for said in peer.lie(message) if peer.lie else [message]:
                    peer.push(said)

    def order(self, message: SignedOpen | SignedSubmit) -> None:
        """Add a request to the log, and let all nodes report the result."""
        if type(message) is SignedOpen:
            if message.nonce < self.lowest_nonce:
                self.tell(message.key, Refused(message.nonce, 0, [], int(Code.FORGOTTEN), "too low", None))
                return
            session = self.by_nonce.get((message.key, message.nonce))
            if session is None:
                session = self.by_nonce[message.key, message.nonce] = self.open_session()
                self.owner[session] = message.key
            self.tell(message.key, SessionOpened(message.nonce, session, 1, CHAIN))
            return
        assert type(message) is SignedSubmit
        session, seqs = message.session, message.seqs
        if self.owner.get(session) != message.key:
            self.tell(message.key, Refused(0, session, seqs, int(Code.UNKNOWN_SESSION), "gone", None))
            return
        for seq, command in zip(seqs, message.commands, strict=True):
            index, result = self.apply(session, seq, command)
            self.tell(message.key, Outcome(session, index, CHAIN, [seq], [0], [result]))


class SignedPeer(Peer):
    """One of the nodes. `keeps`: it accepts requests but never adds them to the log. `lie`: a function that returns the messages
    that it sends in place of a correct message about a session."""

    def __init__(self, world: PeerWorld, name: str, domain: str) -> None:
        super().__init__(world, name, domain)
        self.introduced: set[bytes] = set()
        self.keeps = False
        self.lie: Callable[[Any], list[Any]] | None = None

    def usual(self, message: Any) -> list[Any]:
        world = self.world
        assert isinstance(world, SignedWorld)
        match message:
            case Hello():
                return [Hello(wire.VERSION, CLUSTER, "peer"), Leader(self.name, 1)]
            case Introduce():
                self.introduced.add(message.key)
                return []
            case SignedOpen():
                group: tuple[Any, ...] = (SIGNED_OPEN, message.key, message.nonce, message.signature)
            case SignedSubmit():
                group = (
                    SIGNED_COMMANDS, message.session, message.low, message.seqs, message.commands, message.key,
                    message.signature,
                )  # fmt: skip
            case Query():
                return [Answer(message.request, 7, CHAIN, 1000, "fresh", b"the state")]
            case _:
                return super().usual(message)
        problem = world.check.check_group(list(group))
        if problem is not None:
            if type(message) is SignedOpen:
                return [Refused(message.nonce, 0, [], int(Code.BAD_COMMAND), problem, None)]
            return [Refused(0, message.session, message.seqs, int(Code.BAD_COMMAND), problem, None)]
        if not self.keeps:
            world.order(message)
        return []


def client_of(
    world: SignedWorld, events: list[Event] | None = None, lie: int = 1, **more: Any
) -> AbstractAsyncContextManager[Client]:
    """A connected client that signs with `KEY`. `lie`: the number of nodes that may be Byzantine."""
    return client_peer.client_of(world, events, Signing(lie, KEY), **more)


def first_of(client: Client, world: SignedWorld) -> SignedPeer:
    """Returns the node that the client contacts first."""
    peer = world.peers[client.leader or ""]
    assert isinstance(peer, SignedPeer)
    return peer
