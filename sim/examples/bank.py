"""An example of a state machine: accounts that transfer money to each other. The total of all accounts never changes."""

from collections.abc import Sequence
from hashlib import sha256
from random import Random

import msgpack

from ridethrough import QueryError

ACCOUNTS = 12
EACH = 100  # initial balance of each account
TOTAL = msgpack.packb("total")  # the query for the total of all accounts


class Bank:
    """A command is the msgpack array [from, to, amount]. Its result is the new balance of `from`, or the reason why nothing was
    transferred. A query is the number of an account or "total", in msgpack. The answer is the balance or the total."""

    def __init__(self) -> None:
        self.accounts = [EACH] * ACCOUNTS

    def _parse(self, command: bytes) -> tuple[int, int, int] | str:
        """Return (from, to, amount), or the reason why the command is malformed."""
        try:
            source, dest, amount = msgpack.unpackb(command)
        except ValueError, TypeError, msgpack.UnpackException:
            return "a command must be the msgpack array [from, to, amount]"
        if not all(type(value) is int for value in (source, dest, amount)):
            return "from, to and amount must be integers"
        if not (0 <= source < ACCOUNTS and 0 <= dest < ACCOUNTS and source != dest):
            return f"from and to must be two different accounts, 0 to {ACCOUNTS - 1}"
        return (source, dest, amount) if 0 < amount < 1 << 32 else "amount must be above 0 and below 2^32"

    def check(self, command: bytes) -> str | None:
        parsed = self._parse(command)
        return parsed if isinstance(parsed, str) else None

    def apply(self, commands: Sequence[bytes]) -> list[bytes]:
        return [self._pay(command) for command in commands]

    def _pay(self, command: bytes) -> bytes:
        parsed = self._parse(command)
        if isinstance(parsed, str):
            return parsed.encode()
        source, dest, amount = parsed
        if self.accounts[source] < amount:
            return b"not enough money"
        self.accounts[source] -= amount
        self.accounts[dest] += amount
        return b"%d" % self.accounts[source]

    def query(self, query: bytes) -> bytes:
        if query == TOTAL:
            return b"%d" % sum(self.accounts)
        if len(query) != 1 or query[0] >= ACCOUNTS:
            raise QueryError(f'a query must be an account, 0 to {ACCOUNTS - 1}, or "total", in msgpack')
        return b"%d" % self.accounts[query[0]]

    def digest(self) -> bytes:
        return sha256(msgpack.packb(self.accounts)).digest()

    def snapshot(self) -> list[bytes]:
        return [msgpack.packb(self.accounts)]

    def restore(self, chunks: Sequence[bytes]) -> None:
        try:
            accounts = msgpack.unpackb(b"".join(chunks))
        except (ValueError, TypeError, msgpack.UnpackException) as error:
            raise ValueError(f"malformed snapshot: {error}") from None
        valid = type(accounts) is list and all(type(balance) is int and balance >= 0 for balance in accounts)
        if not valid or len(accounts) != ACCOUNTS or sum(accounts) != ACCOUNTS * EACH:
            raise ValueError(f"a snapshot must have {ACCOUNTS} accounts with a total of {ACCOUNTS * EACH}")
        self.accounts = accounts

    @staticmethod
    def workload(client: str, rng: Random) -> Customers:
        return Customers(rng)


class Customers:
    """The commands and queries of one simulated client."""

    def __init__(self, rng: Random) -> None:
        self.rng, self.most = rng, 60  # `most`: highest amount of a transfer

    def command(self, session: int, seq: int) -> bytes:
        packed: bytes = msgpack.packb([*self.rng.sample(range(ACCOUNTS), 2), self.rng.randint(1, self.most)])
        return packed

    def query(self) -> bytes:
        return self.rng.choice((TOTAL, bytes([self.rng.randrange(ACCOUNTS)])))

    def sizes(self, variant: str) -> None:
        """Some faults call this to make the following commands `huge` or `empty`. Here, that changes the amounts."""
        self.most = {"huge": 10 * EACH, "empty": 1}.get(variant, 60)
