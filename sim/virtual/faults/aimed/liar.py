"""The second instance of a twin during one attack, with the lies of `sim.faults.aimed.attacks.LIES`.

The best forger of a protocol's messages is the protocol's own code. So where it can, the liar deceives its own core, and lets the
core do the rest: a core that takes itself for a quorum makes well-formed certificates, and builds on them. The other lies change
the core's messages on their way out. A liar has no key but that of its own member.
"""

from collections.abc import Hashable
from dataclasses import replace
from typing import Any, Final

from consensus import wire
from consensus.bft.committee import Committee
from consensus.core import NEVER, Core
from consensus.seat import Seat
from consensus.sendable import Unsendable, as_received
from node.io.config.plugins import is_plugin
from sim.faults.aimed import attacks
from sim.faults.byzantine import view_changes
from sim.faults.byzantine.base import ByzantineContext
from sim.faults.byzantine.forger import Forger, RecentMessages, is_vote, single_signatures, with_old_claims
from sim.faults.byzantine.message_tree import Tree, messages_of, requests_in, signatures_in, tree_of
from sim.faults.twins import PRIME
from sim.virtual.base_world import BaseWorld
from sim.virtual.faults.aimed.signatures import Signatures
from sim.virtual.faults.aimed.switchboard import Delivery, Switchboard
from sim.virtual.faults.second_core import SecondCore
from sim.virtual.hosts.host import TURN_US
from sim.virtual.records.result import FORGERIES

MAX_SIGNATURES: Final = 400
"""A second core stops after this many signatures. One that takes itself for a quorum might otherwise never wait for anybody."""
MAX_REQUESTS: Final = 4
"""How many requests of its own a second core gets in one step."""
VARIANTS: Final = 10
"""How many changed copies of a message are sent before the message itself. A member acts on the first that it accepts."""
_CHANGED_CLASSES_SHARE: Final = 0.3
"""With the lie `changed claim`, this share of the classes of messages is changed."""
_STRANGERS_SHARE: Final = 0.2
"""With the lie `invented signers`, this share of the liars invents names that are no members, instead of naming other members."""
_WITH_SMALL_QUORUM: Final = frozenset((attacks.TOO_FEW_SIGNERS, attacks.REPEATED_SIGNERS, attacks.INVENTED_SIGNERS))
"""For these lies, the second core is told that a quorum is smaller than it is."""
_WITHOUT_VERIFYING: Final = frozenset((attacks.OTHER_NAMES, attacks.OUT_OF_TURN, *attacks.VIEW_CHANGE_LIES))
"""For these lies, the second core takes every signature for valid."""


class TooManySignatures(Exception):
    """See `MAX_SIGNATURES`."""


class CredulousKeyring:
    """The keys of a second core, which accepts the forgeries that its liar shows it."""

    def __init__(self, own: ByzantineContext, accepts_all: bool) -> None:
        self._real, self._accepts_all = own.keyring, accepts_all
        self.accepted: set[bytes] = set()

    def sign(self, data: bytes) -> bytes:
        return self._real.sign(data)

    def verify(self, node: str, data: bytes, signature: bytes) -> bool:
        return self._accepts_all or signature in self.accepted or self._real.verify(node, data, signature)


class Liar:
    def __init__(
        self, world: BaseWorld, own: ByzantineContext, lies: tuple[str, ...], board: Switchboard, signatures: Signatures,
        recent: RecentMessages,
    ) -> None:  # fmt: skip
        self.name = own.node + PRIME
        self.is_signing = False
        """Whether a signature that is being reported for the member comes from this instance."""
        self._world, self._own, self._lies = world, own, lies
        self._board, self._signatures, self._recent = board, signatures, recent
        self._host = world.hosts[own.node]
        self._is_plugin = is_plugin(world.plan.protocol)
        self._forger = Forger(own, recent)
        self._keyring = CredulousKeyring(own, accepts_all=not _WITHOUT_VERIFYING.isdisjoint(lies))
        self._signed = self._requests = 0
        self._round = -1
        self._timer_at = NEVER
        self._forged: dict[bytes, list[Any]] = {}
        """An encoded message -> what is sent in its place. All receivers get the same, or no quorum could agree on it."""
        self._copied_votes: dict[bytes, tuple[list[Any], list[str]]] = {}
        """A member's signature -> the same vote of the liar, and who has got it."""
        self._signed_on_this_side: set[tuple[str, bytes]] = set()
        """The pairs of a member and a signature that it has made while it was on the liar's side."""
        self._lies_in_view_change = any(lie in attacks.VIEW_CHANGE_LIES for lie in lies)
        self._true_reports: dict[bytes, Tree] = {}
        self._false_reports: dict[bytes, list[Any]] = {}
        """The signature of a member's report -> what the core gets in its place."""
        self._raised: dict[bytes, Tree] = {}
        """The signature of a member's report -> a report of the liar that outbids it."""
        self._outbid_classes: set[type] = set()
        self._is_changed: dict[type, bool] = {}
        self._numbers_of_a_round = own.rng.choice((1, 1, 2))
        """A guess at how many of a message's first numbers say when it was sent: a round, or a height and a round."""
        self._invents_strangers = own.rng.random() < _STRANGERS_SHARE
        self._core = SecondCore(self._host, self._new_core(), own.rng)

    # --------------------------------------------------------------------------------------------------------- the core

    def _new_core(self) -> Core:
        own, world = self._own, self._world
        if not self._lies:
            return world.protocol.core(own.node, world.names, own.rng, world.plan, self._has_signed)
        assert world.protocol.seated is not None
        return world.protocol.seated(Seat(own.node, self._false_committee(), self._keyring, on_sign=self._has_signed), own.rng)

    def _false_committee(self) -> Committee:
        committee, rng = replace(self._own.committee), self._own.rng
        if attacks.OUT_OF_TURN in self._lies:  # with the members in another order, the core leads in the rounds of another
            shift = rng.randrange(1, len(committee.members))
            committee = replace(committee, members=committee.members[shift:] + committee.members[:shift])
        if _WITH_SMALL_QUORUM.intersection(self._lies):
            # No valid committee has such a quorum, so it cannot be given to the constructor.
            one_too_few = max(1, committee.quorum - 1)
            object.__setattr__(committee, "quorum", rng.choice((1, one_too_few)))
        return committee

    def _has_signed(self, slot: Hashable, statement: bytes, signature: bytes) -> None:
        self._signed += 1
        if self._signed > MAX_SIGNATURES:
            raise TooManySignatures
        self.is_signing = True
        self._host.has_signed(slot, statement, signature)
        self.is_signing = False

    def start(self) -> None:
        self._give("start")

    def stop(self) -> None:
        self._core.is_running = False

    def begin_step(self) -> None:
        self._requests = 0

    def _give(self, method: str, *arguments: Any) -> None:
        """Call a method of the second core, and send its messages, or the forgeries that replace them."""
        signed_before = self._signed
        for dest, message in self._core.give(method, *arguments):
            if self._ends_starving(message, has_signed=self._signed > signed_before):
                self._board.starves = False
            for sent in self._in_place_of(message):
                self._send(dest, sent)
        view = self._core.observe()
        if view is not None and view.term != self._round and self._requests < MAX_REQUESTS:
            self._round = view.term
            self._requests += 1
            self._give("propose", [self._new_request()])  # so that the blocks of its side differ from those of the other
        self._set_timer()

    def _ends_starving(self, message: Any, has_signed: bool) -> bool:
        if self._lies_in_view_change:  # a proposal in the old view is not yet the turn that the liar waits for
            return bool(self._falsified_in(tree_of(message)))
        # The proposal must be the liar's own, and not one that it only passes on.
        return self._recent.is_proposal(message) and (has_signed or self._leads())

    def _new_request(self) -> tuple[int, bytes]:
        assert self._own.new_request is not None
        kind, payload = self._own.new_request()
        if attacks.UNSIGNED_REQUEST in self._lies:
            self._world.count(FORGERIES)
            return kind, payload[:-1] + bytes([payload[-1] ^ 1])  # a request ends with its client's signature
        return kind, payload

    def _set_timer(self) -> None:
        if self._core.deadline < NEVER:
            timeline = self._world.timeline
            due = max(self._host.clock.when(self._core.deadline), timeline.now + TURN_US)
            if due < self._timer_at:
                self._timer_at = due
                timeline.at(due, self._timer_fired, due)

    def _timer_fired(self, due: int) -> None:
        if due != self._timer_at:
            return
        self._timer_at = NEVER
        if self._core.deadline <= self._host.clock.read(due):
            self._give("timeout")
        else:
            self._set_timer()

    def _send(self, dest: str, message: Any) -> None:
        try:
            sent = as_received(message, untrusted=True) if self._is_plugin else message
        except Unsendable:
            return  # a deceived core may compute anything, such as a negative round
        self._board.send_as_second_instance(self._own.node, dest, sent)

    # ---------------------------------------------------------------------------------------------------- what it hears

    def hear(self, delivery: Delivery) -> None:
        sender, message = delivery.link.source, delivery.message
        if self._lies_in_view_change and self._board.reveals(message, self.name):
            for false in self._falsified(sender, message):
                self._give("receive", sender, false)
            return
        if attacks.IGNORED_CLAIMS in self._lies and self._board.reveals(message, self.name):
            for harmless in self._without_news(message):
                self._give("receive", sender, harmless)
            return
        self._give("receive", sender, as_received(message) if self._is_plugin else message)
        if attacks.OTHER_NAMES in self._lies and sender not in self._world.byzantine:
            for name, vote in self._in_other_names(message, sender):
                self._give("receive", name, vote)

    def _without_news(self, message: Any) -> list[Any]:
        """Returns the message with the claims of an earlier one, so that it says nothing about the other side. The list is empty
        if that cannot be done."""
        harmless = [one for one in self._recent.like(message) if not self._board.reveals(one, self.name)]
        if not harmless or self._recent.is_proposal(message):
            return []
        tree = with_old_claims(tree_of(message), tree_of(harmless[-1]), self._numbers_of_a_round)
        # The sender's signature no longer fits the message, but the core must believe it.
        self._keyring.accepted.update(parent[index] for parent, index in single_signatures(tree))
        return messages_of(type(message), tree)

    def see_signature(self, member: str, signature: bytes) -> None:
        """Note a signature if it is made on the liar's side. Only such votes are copied, because a pivot may later repeat the
        votes that it has cast on the other side, and the liar must not help these to a quorum."""
        if self._board.are_connected(member, self.name):
            self._signed_on_this_side.add((member, signature))

    def overhear(self, sender: str, dest: str, message: Any) -> None:
        """See a message of a correct member, whoever it is for."""
        if not self._board.are_connected(sender, self.name):
            return
        if attacks.RAISED_CLAIM in self._lies and self._board.reveals(message, self.name):
            self._outbid(sender, dest, message)
        if attacks.ANY_VOTE in self._lies:
            self._copy_vote(sender, dest, message)

    def _copy_vote(self, sender: str, dest: str, message: Any) -> None:
        tree = tree_of(message)
        if not is_vote(tree) or self._own.blank_signature is None:
            return
        [(parent, index)] = single_signatures(tree)
        signature = parent[index]
        if (sender, signature) not in self._signed_on_this_side or self._board.reveals(message, self.name):
            return
        if signature not in self._copied_votes:
            blank = self._own.blank_signature()
            own_vote = self._forger.renamed(tree, sender, self._own.node, lambda *_: blank)
            self._copied_votes[signature] = (messages_of(type(message), own_vote), [])
        votes, receivers = self._copied_votes[signature]
        for receiver in (dest, sender):
            if receiver not in receivers and self._board.are_connected(receiver, self.name):
                receivers.append(receiver)
                for vote in votes:
                    self._send(receiver, vote)

    # -------------------------------------------------------------------------------------------------- changes of view

    def _falsified(self, sender: str, message: Any) -> list[Any]:
        """Returns what the core gets in place of a message that tells of the other side. If the core leads the next view, it
        then builds that view on the false report, with all the digests that a forger could not compute."""
        tree = tree_of(message)
        signature = view_changes.report_signature(tree)
        if signature is None or self._signatures.signer(signature) != sender:
            # The core must catch up with what is decided, but it must not help an open request to a quorum in the old view.
            is_open = bool(requests_in(tree)) and not self._is_behind(sender)
            return [] if is_open else [as_received(message)]
        if self._recent.is_proposal(message) or view_changes.report_signatures_in(tree):
            return [as_received(message)]  # a correct leader that has believed the liar needs its vote
        if not self._false_reports.get(signature):
            if attacks.RAISED_CLAIM in self._lies:
                false = view_changes.with_raised_claim(tree, list(map(tree_of, self._recent)), self._forger, self._own.rng)
                self._raised[signature] = self._in_own_name(false, sender)
            else:
                false = view_changes.without_claims(tree, lambda one: self._board.is_hidden(one, self.name))
            self._true_reports[signature] = tree
            if false == tree:  # the claim is a field of its own, and in no list
                self._false_reports[signature] = self._without_news(message)
            else:
                self._false_reports[signature] = messages_of(type(message), false)
        return self._false_reports[signature]

    def _is_behind(self, member: str) -> bool:
        view = self._core.observe()
        return view is not None and view.commit_index < self._world.hosts[member].applied

    def _falsified_in(self, tree: Tree) -> list[bytes]:
        return [signature for signature in signatures_in(tree) if signature in self._true_reports]

    def _in_own_name(self, report: Tree, author: str) -> Tree:
        signature = view_changes.report_signature(report)
        renamed = self._forger.renamed(report, author, self._own.node, lambda _, same: same)
        return self._forger.signed_again(renamed, lambda one: one == signature)

    def _outbid(self, sender: str, dest: str, message: Any) -> None:
        """Answer a member's report with one that has a later claim. The liar's own core has no claim that it could raise."""
        if self._board.starves:
            return  # the liar waits for its own view, which would never come if members refused its reports
        self._falsified(sender, message)
        signature = view_changes.report_signature(tree_of(message))
        if signature not in self._raised:
            return
        self._outbid_classes.add(type(message))
        for forged in messages_of(type(message), self._raised[signature]):
            self._world.count(FORGERIES)
            self._send(dest, forged)
            self._send(sender, forged)

    def _new_views(self, tree: Tree, falsified: list[bytes]) -> list[Tree]:
        """Returns the ways to hide that a message of the core rests on the false reports with these signatures. Each way
        passes if another check is missing."""
        unsupported = view_changes.replaced(tree, self._true_reports)  # the reports are true, but the conclusion is not
        too_few = self._forger.without_signers(tree, falsified)
        variants = [unsupported, too_few, self._forger.padded(too_few, signature_of=None)]
        if attacks.RAISED_CLAIM in self._lies:
            # The false claim moves into the liar's own report, where its signature is valid.
            own = [one for one in view_changes.report_signatures_in(tree) if self._signatures.signer(one) == self._own.node]
            variants += [view_changes.replaced(unsupported, dict.fromkeys(own, self._raised[one])) for one in falsified]
        return variants

    # ---------------------------------------------------------------------------------------------------- what it sends

    def _in_place_of(self, message: Any) -> list[Any]:
        if not self._lies:
            return [message]
        key = wire.encode(message)
        if key not in self._forged:
            self._forged[key] = sent = self._forge(message)
            if sent and sent != [message]:
                self._world.count(FORGERIES)
        return self._forged[key]

    def _forge(self, message: Any) -> list[Any]:
        """Returns what to send in place of a message. The first of the liar's lies that fits the message decides."""
        tree, lies = tree_of(message), self._lies
        is_signed = bool(signatures_in(tree))
        if falsified := self._falsified_in(tree):
            return [*self._signed_again(message, tree, *self._new_views(tree, falsified)), message]
        if type(message) in self._outbid_classes:
            return []  # members may count only the first report of the liar
        if attacks.CHANGED_PROPOSAL in lies and self._recent.is_proposal(message):
            return [*self._variants(message, tree), message]
        if attacks.CHANGED_PROPOSAL in lies and attacks.ANY_VOTE in lies and is_vote(tree) and self._leads():
            return []  # the core would vote for its own proposal, and members may count only the first vote of the liar
        if attacks.CHANGED_CLAIM in lies and self._changes(message, tree):
            return [*self._variants(message, tree), message]
        if attacks.REPEATED_SIGNERS in lies and is_signed:
            repeats = self._own.committee.quorum if is_vote(tree) else 1
            padded = self._forger.padded(tree, signature_of=None)
            return self._signed_again(message, tree, padded) + [message] * repeats
        if attacks.INVENTED_SIGNERS in lies and is_signed:
            padded = self._forger.padded(tree, self._signatures.in_name_of, self._invents_strangers)
            return [*self._signed_again(message, tree, padded), message]
        if attacks.OTHER_NAMES in lies:
            return [message, *(vote for _, vote in self._in_other_names(message, self._own.node) if vote != message)]
        return [message]

    def _changes(self, message: Any, tree: Tree) -> bool:
        """A liar that spoils all its own votes gets nowhere, so it changes only some classes, and every bare certificate."""
        is_certificate = bool(signatures_in(tree)) and not single_signatures(tree)
        if is_certificate:
            return True
        return self._is_changed.setdefault(type(message), self._own.rng.random() < _CHANGED_CLASSES_SHARE)

    def _leads(self) -> bool:
        view = self._core.observe()
        return view is not None and view.facts.get("leader") == self._own.node

    def _variants(self, message: Any, tree: Tree) -> list[Any]:
        earlier = self._own.rng.choices(self._recent.like(message) or [message], k=VARIANTS)
        changed = [self._forger.changed(tree, tree_of(one)) for one in earlier]
        # The variant that differs only in its request comes last. It is often valid, and members would ignore all after it.
        variants = [*(one for one in changed if one != tree), tree]
        return self._signed_again(message, tree, *map(self._forger.with_new_request, variants))

    def _signed_again(self, message: Any, tree: Tree, *changed: Tree) -> list[Any]:
        def is_own(signature: bytes) -> bool:
            return self._signatures.signer(signature) == self._own.node

        return messages_of(type(message), *(self._forger.signed_again(one, is_own) for one in changed if one != tree))

    def _in_other_names(self, message: Any, signer: str) -> list[tuple[str, Any]]:
        """Returns a copy of a message in the name of each other member, with that name. It must have one signer."""
        tree = tree_of(message)
        if len(single_signatures(tree)) != 1:
            return []
        return [
            (name, forged)
            for name in self._own.peers
            if name != signer
            for forged in messages_of(type(message), self._forger.renamed(tree, signer, name, self._signatures.in_name_of))
        ]
