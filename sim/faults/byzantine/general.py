"""Strategies of Byzantine nodes that need no knowledge of the protocol."""

import dataclasses
from collections import deque
from typing import Any, Final

from consensus import wire
from consensus.core import NodeId
from node.protocol import Answer, Code, Outcome, QueryRefused, Refused, SessionOpened
from sim.faults.byzantine.base import ByzantineContext, ByzantineStrategy, Send
from sim.faults.byzantine.forger import Forger, RecentMessages, numbers_in
from sim.faults.byzantine.message_tree import messages_of, signatures_in, tree_of

REMEMBERED: Final = 512
"""How many messages `Echo` keeps."""


class Silent(ByzantineStrategy):
    """Receives everything, but sends nothing to some or all of the members. Clients still get replies."""

    name = "silent"

    def __init__(self, own: ByzantineContext) -> None:
        super().__init__(own)
        peers = own.peers
        self._shunned = peers if self.rng.random() < 0.4 else self.rng.sample(peers, self.rng.randint(1, len(peers)))

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        return [] if dest in self._shunned else [(dest, message)]


class Dawdling(ByzantineStrategy):
    """Delays many of its messages, each by a time of its own, so that they also overtake each other."""

    name = "late"
    every = 5_000

    def __init__(self, own: ByzantineContext) -> None:
        super().__init__(own)
        self._longest_us = self.rng.choice((20_000, 200_000, 800_000))

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        if self.rng.random() < 0.3:
            return [(dest, message)]
        return self.later(self.rng.randrange(self._longest_us), dest, message, now)


class Echo(ByzantineStrategy):
    """Sends its messages twice, and later sends old messages again, both its own and those that it has heard from others."""

    name = "replay"

    def __init__(self, own: ByzantineContext) -> None:
        super().__init__(own)
        self._seen: deque[Any] = deque(maxlen=REMEMBERED)

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        self._seen.append(message)
        return [(dest, message)] * 2

    def incoming(self, sender: NodeId, message: Any, now: int) -> list[Send]:
        self._seen.append(message)
        return [(sender, message)]

    def tick(self, now: int) -> list[Send]:
        return [(self.rng.choice(self.own.peers), self.rng.choice(self._seen)) for _ in range(3)] if self._seen else []


class Garbling(ByzantineStrategy):
    """Changes one field in many of the messages that it sends, and also passes on such copies of what it hears. The field keeps
    its type, because a real node would drop a message that cannot be decoded before the protocol sees it."""

    name = "garbage"

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        if self.rng.random() < 0.5:
            return [(dest, message)]
        return [(dest, self._garbled(message)), (dest, message)][: self.rng.randint(1, 2)]

    def incoming(self, sender: NodeId, message: Any, now: int) -> list[Send]:
        if self.rng.random() < 0.2:
            self.send(self.rng.choice(self.own.peers), self._garbled(message))
        return [(sender, message)]

    def _garbled(self, message: Any) -> Any:
        values = [getattr(message, field.name) for field in dataclasses.fields(message)]
        if values:
            place = self.rng.randrange(len(values))
            values[place] = self._other(values[place])
        try:
            return type(message)(*values)
        except ValueError, TypeError, AssertionError:  # the class may check its fields itself
            return message

    def _other(self, value: Any) -> Any:
        """Returns another value of the same type, mostly a close one."""
        rng = self.rng
        if type(value) is bool:
            return not value
        if type(value) is int:
            return min(max(0, rng.choice((value - 1, value + 1, value + 1_000, 0, wire.MAX_INT))), wire.MAX_INT)
        if type(value) is str:
            return rng.choice((*self.own.committee.members, "stranger", ""))
        if type(value) is bytes:
            return rng.choice((b"", value[:-1], rng.randbytes(len(value) or 32)))
        if type(value) is list and value:
            return rng.choice(([], value[1:], value[:1] * len(value), value + value, [self._other(value[0]), *value[1:]]))
        if dataclasses.is_dataclass(value):
            return self._garbled(value)
        return value


class Forging(ByzantineStrategy):
    """Sends changed copies of signed messages, both of its own and of those that it hears, and passes its votes off as those of a
    quorum. In the simulator, it signs the copies again."""

    name = "forgery"

    def __init__(self, own: ByzantineContext) -> None:
        super().__init__(own)
        self._recent = RecentMessages()
        self._forger = Forger(own, self._recent)

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        return [*self._forgeries(message, share=0.7), (dest, message)]

    def incoming(self, sender: NodeId, message: Any, now: int) -> list[Send]:
        for peer, forged in self._forgeries(message, share=0.1):
            self.send(peer, forged)
        return [(sender, message)]

    def _forgeries(self, message: Any, share: float) -> list[Send]:
        rng, forger, earlier = self.rng, self._forger, self._recent.like(message)
        if message in earlier:  # the same message for the next peer
            return []
        self._recent.add(message)
        tree = tree_of(message)
        if not signatures_in(tree) or rng.random() >= share:
            return []
        tree = forger.changed(tree, tree_of(rng.choice(earlier)))
        if rng.random() < 0.5:
            tree = forger.with_new_request(tree)
        if rng.random() < 0.8:  # otherwise it hopes that the signature does not cover the change
            tree = forger.signed_again(tree, lambda _: True)
        if rng.random() < 0.3:
            tree = forger.padded(tree, rng.choice((None, lambda _, signature: signature)))
        return [(peer, forged) for forged in messages_of(type(message), tree) for peer in self.own.peers]


class Impostor(ByzantineStrategy):
    """Gets ahead of every leader: in each round, it sends an old proposal again, as that of the next rounds."""

    name = "impostor"

    def __init__(self, own: ByzantineContext) -> None:
        super().__init__(own)
        self._recent = RecentMessages()
        self._forger = Forger(own, self._recent)
        self._proposal: Any = None
        self._numbers = self.rng.choice((1, 1, 2))
        """It guesses that a signed message begins with a round, or with a height and a round."""
        self._round: list[int] = []

    def incoming(self, sender: NodeId, message: Any, now: int) -> list[Send]:
        self._recent.add(message)
        if self._recent.is_proposal(message):
            self._proposal = message
        tree = tree_of(message)
        round = [parent[place] for parent, place in numbers_in(tree)[: self._numbers]]
        if self._proposal is not None and signatures_in(tree) and round > self._round:
            self._round = round
            for ahead in (1, 2):  # the next leader may learn of this round just as early
                self._propose([*round[:-1], round[-1] + ahead])
        return [(sender, message)]

    def _propose(self, round: list[int]) -> None:
        tree = tree_of(self._proposal)
        for (parent, place), number in zip(numbers_in(tree), round, strict=False):
            parent[place] = number
        for forged in messages_of(type(self._proposal), self._forger.signed_again(tree, lambda _: True)):
            for peer in self.own.peers:
                self.send(peer, forged)


class LiesToClients(ByzantineStrategy):
    """Sends clients wrong outcomes, answers or sessions, refuses commands that were applied, or does not reply."""

    name = "lies to clients"

    def replying(self, message: Any, now: int) -> list[Any]:
        rng = self.rng
        kind = type(message)
        if rng.random() < 0.25:
            return []
        if kind is Outcome:
            how = rng.randrange(4)
            if how == 0:
                return [dataclasses.replace(message, results=[rng.randbytes(5) for _ in message.results])]
            if how == 1:
                return [dataclasses.replace(message, index=message.index + rng.choice((-1, 1)))]
            if how == 2:
                places = [place + 1 for place in message.places]
                return [dataclasses.replace(message, places=places), message]
            return [Refused(0, message.session, message.seqs, int(Code.UNKNOWN_SESSION), "never heard of it", None)]
        if kind is Answer:
            how = rng.randrange(4)
            if how == 0:
                return [dataclasses.replace(message, result=rng.randbytes(4))]
            if how == 1:
                return [dataclasses.replace(message, age=0, tier="fresh", index=max(0, message.index - 1))]
            if how == 2:
                return [dataclasses.replace(message, chain=rng.randbytes(32))]
            return [QueryRefused(message.request, int(Code.BAD_QUERY), "no such thing", None)]
        if kind is SessionOpened:
            return [dataclasses.replace(message, session=message.session + 1)]
        if kind is Refused:
            return [dataclasses.replace(message, code=int(rng.choice(tuple(Code))), leader="nobody")]
        return [message]


GENERAL: Final[tuple[type[ByzantineStrategy], ...]] = (Silent, Dawdling, Echo, Garbling, LiesToClients)
"""The strategies that every plugin protocol meets. Against the built-in protocol, `late`, `replay` and `garbage` are the names of
strategies that know its messages."""
FORGERS: Final[tuple[type[ByzantineStrategy], ...]] = (Forging, Impostor)
"""Every plugin protocol meets these, too, unless it has a strategy of its own under the same name."""
