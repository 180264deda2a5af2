"""State machines as users write them: some with a mistake, and some that are unusual but correct."""

import time

from ridethrough import StateMachine, command
from sim.examples.bank import Bank


class TextResults(Bank):
    def apply(self, commands):
        return [result.decode() for result in super().apply(commands)]


class NoResults(Bank):
    def apply(self, commands):
        super().apply(commands)


class TooFewResults(Bank):
    def apply(self, commands):
        return super().apply(commands)[1:]


class NumberAnswers(Bank):
    def query(self, query):
        return int(super().query(query))


class BooleanCheck(Bank):
    def check(self, command):
        return super().check(command) is None


class HexDigest(Bank):
    def digest(self):
        return super().digest().hex()


class BareSnapshot(Bank):
    def snapshot(self):
        return super().snapshot()[0]


class WrongParameters(Bank):
    def restore(self): ...


class WithLimit(Bank):
    limit = 10


class WithoutWorkload(Bank):
    workload = None


class Unusual(Bank):
    """Returns a tuple of bytearrays, has no chunk for its first state, and never writes the same snapshot twice."""

    taken = 0

    def apply(self, commands):
        return tuple(map(bytearray, super().apply(commands)))

    def snapshot(self):
        self.taken += 1
        return [] if self.accounts == Bank().accounts else [b"%d" % self.taken, *super().snapshot()]

    def restore(self, chunks):
        super().restore(chunks[1:] if chunks else Bank().snapshot())


class ForgetsOnRestore(Bank):
    def restore(self, chunks): ...


class PicksFromSet(StateMachine):
    @command
    def pick(self, one: str, other: str):
        self.picked = {one, other}.pop()


class ListsASet(Bank):
    """Keeps the contract, but equal states give different snapshots."""

    def snapshot(self):
        return [*super().snapshot(), "".join(set("abcdefgh")).encode()]

    def restore(self, chunks):
        super().restore(chunks[:-1])


class ReadsTheClock(StateMachine):
    def __init__(self):
        self.visits = 0
        self.last_seen = {}

    @command
    def visit(self, user: str):
        self.visits += 1
        self.last_seen[user] = time.perf_counter_ns()
