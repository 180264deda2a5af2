"""Shows that each bug in `tests/support/tendermint` is real: its script does harm with the bug, and none without it.

The members a, b and c are bare cores. The script plays the network and the Byzantine member z, which signs only with its own key.
"""

from hashlib import sha512
from random import Random
from types import ModuleType
from unittest.mock import patch

import pytest

from consensus.bft.committee import Committee
from ridethrough import Out, Seat
from tests.support import tendermint


def load(bug=""):
    module = ModuleType("variant")
    with patch("ridethrough.register", lambda kind: lambda cls: cls):  # nothing is encoded here
        exec(tendermint.source(bug), module.__dict__)
    return module


class Keys:
    def __init__(self, node):
        self.node = node

    def sign(self, data):
        return sha512(self.node.encode() + data).digest()

    def verify(self, node, data, signature):
        return signature == Keys(node).sign(data)


class Cluster:
    """`order` is the order of the leaders. A message arrives only if the script delivers it."""

    def __init__(self, protocol, order):
        self.p, self.committee = protocol, Committee("by hand", 0, tuple(order), 1, 1)
        self.z = Seat("z", self.committee, Keys("z"))
        self.cores, self.outs, self.logs, self.answers, self.sent = {}, {}, {}, {}, []
        self.disks, self.clocks = {node: [] for node in "abc"}, dict.fromkeys("abc", 0)
        for node in "abc":
            self.boot(node)
            self.call(node, "propose", [(1, node.encode())])

    def boot(self, node):
        self.cores[node] = self.p.Tendermint(Seat(node, self.committee, Keys(node)), Random(0))
        self.outs[node], self.logs[node] = Out(), []
        self.cores[node].recover(self.disks[node], None)
        self.call(node, "start")

    def call(self, node, method, *arguments):
        out = self.outs[node]
        getattr(self.cores[node], method)(*arguments, self.clocks[node], out)
        while out.records:
            self.disks[node] += out.records
            out.records.clear()
            self.cores[node].persisted(out.ticket, self.clocks[node], out)
        self.sent += [(node, receiver, message) for receiver, message in out.now + out.wait]
        self.logs[node] += out.committed
        self.answers.update(out.reads)
        out.clear()

    def tick(self, node):
        self.clocks[node] = max(self.clocks[node], self.cores[node].deadline)
        self.call(node, "timeout")

    def wait(self, node, condition):
        for _ in range(50):
            if condition(self.cores[node]):
                return
            self.tick(node)
        raise AssertionError(f"the script is stuck at {node}")

    def mail(self, node, cls, **fields):
        """Return sender -> its latest such message to `node`."""
        return {
            sender: message
            for sender, receiver, message in self.sent
            if receiver == node and isinstance(message, cls) and all(getattr(message, key) == fields[key] for key in fields)
        }

    def deliver(self, senders, node, cls, **fields):
        for sender, message in self.mail(node, cls, **fields).items():
            if sender in senders:
                self.call(node, "receive", sender, message)

    def tell(self, nodes, message):
        for node in nodes:
            self.call(node, "receive", "z", message)

    def fork(self):
        logs = self.logs.values()
        return "a fork" if any(x != y for one in logs for other in logs for x, y in zip(one, other, strict=False)) else None

    def vote(self, step, round, block_id):
        return self.p.Vote(step, 1, round, block_id, self.z.sign(None, self.p.vote_statement(step, 1, round, block_id)))

    def polka(self, proposal):
        """Return the signers and signatures of the prevotes that z has for a proposal."""
        block_id = self.p.id_of(proposal)
        votes = self.mail("z", self.p.Vote, step="prevote", round=proposal.round, block_id=block_id)
        votes["z"] = self.vote("prevote", proposal.round, block_id)
        return list(votes), [vote.signature for vote in votes.values()]

    def proposal(self, round, payloads, valid_round=None, polka=([], [])):
        proposal = self.p.Proposal(1, round, [1] * len(payloads), payloads, valid_round, *polka, b"")
        proposal.signature = self.z.sign(None, self.p.proposal_statement(proposal))
        return proposal

    def play(self, round, proposal=None, lock="", decide=""):
        """Play a round of height 1. Members in `lock` get all prevotes, with z's for the block, and those in `decide` all
        precommits. The others get the vote of one peer, and nil from z."""
        active = [node for node in "abc" if self.cores[node].height == 1]
        proposer = self.committee.members[round % 4]
        proposal = proposal or self.mail("z", self.p.Proposal, height=1, round=round)[proposer]
        for node in active:
            self.call(node, "receive", proposer, proposal)
        for step, favoured in (("prevote", lock), ("precommit", decide)):
            for node in active:
                self.wait(node, lambda core, step=step: core.has_voted(step, round))
            for node in active:
                peers = [peer for peer in active if peer != node]
                self.deliver(peers if node in favoured else peers[:1], node, self.p.Vote, step=step, height=1, round=round)
                self.tell(node, self.vote(step, round, self.p.id_of(proposal) if node in favoured else b""))
        for node in active:
            self.wait(node, lambda core: (core.height, core.round) > (1, round))
        return proposal


def no_locks(protocol):
    net = Cluster(protocol, "acbz")
    net.play(0, lock="ab", decide="a")
    net.play(1, lock="bc", decide="bc")
    return net.fork()


def lock_lost_in_restart(protocol):
    net = Cluster(protocol, "acbz")
    net.play(0, lock="ab", decide="a")
    net.boot("b")
    net.play(1, lock="bc", decide="bc")
    return net.fork()


def old_polka_unlocks(protocol):
    net = Cluster(protocol, "cazb")
    rival = net.play(0)
    net.play(1, lock="ab", decide="a")
    net.play(2, net.proposal(2, rival.payloads, 0, net.polka(rival)), lock="bc", decide="bc")
    return net.fork()


def relock_keeps_old_round(protocol):
    net = Cluster(protocol, "acbz")
    net.play(0, lock="b")
    rival = net.play(1)
    net.play(2, lock="ab", decide="a")
    net.play(3, net.proposal(3, rival.payloads, 1, net.polka(rival)), lock="bc", decide="bc")
    return net.fork()


def valid_round_on_trust(protocol):
    net = Cluster(protocol, "azbc")
    net.play(0, lock="ab", decide="a")
    net.play(1, net.proposal(1, [b"z"], valid_round=0), lock="bc", decide="bc")
    return net.fork()


def step_not_signed(protocol):
    net = Cluster(protocol, "abcz")
    first = net.play(0)
    net.tell("a", protocol.Certificate("precommit", 1, 0, first.kinds, first.payloads, *net.polka(first)))
    net.play(1, lock="bc", decide="bc")
    return net.fork()


def valid_value_not_proposed(protocol):
    net = Cluster(protocol, "zabc")
    net.play(0, net.proposal(0, [b"z"]), lock="b")
    while min(net.clocks.values()) < 60_000_000:  # z is silent, and the network is perfect
        while net.sent:
            sender, receiver, message = net.sent.pop(0)
            if receiver != "z":
                net.call(receiver, "receive", sender, message)
        for node in "abc":
            net.clocks[node] += 10_000
            net.call(node, "timeout")
    return None if all(net.logs.values()) else "a lasting stop"


@pytest.mark.medium
@pytest.mark.parametrize("bug", tendermint.BUGS)
def test_the_script_of_a_bug_does_harm_only_with_that_bug(bug):
    script = globals()[bug.replace("-", "_")]

    assert script(load(bug))
    assert not script(load())
