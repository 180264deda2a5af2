"""A hall that sells seats, and what its author may make of it."""

from collections.abc import Sequence
from hashlib import sha256

from ridethrough import StateMachine, command, query


class Hall(StateMachine):
    def __init__(self):
        self.seats = 3
        self.guests = []

    @command
    def book(self, who):
        if len(self.guests) >= self.seats:
            raise ValueError("sold out")
        self.guests.append(who)


class SmallerHall(Hall):
    """Gives other results."""

    def __init__(self):
        super().__init__()
        self.seats = 1


class ShoutingHall(Hall):
    """Gives the same results, but leaves another state."""

    def book(self, who):
        super().book(who.upper())


class OverbookedHall(Hall):
    """Differs only once the hall is full."""

    def book(self, who):
        self.guests.append(who)


class OtherError(Hall):
    def book(self, who):
        try:
            super().book(who)
        except ValueError:
            raise LookupError("sold out") from None


class PoliteHall(Hall):
    """Has other wording, a new query and a new command, but the same meaning."""

    def book(self, who):
        try:
            super().book(who)
        except ValueError:
            raise ValueError("we are sorry, but there is no seat left") from None

    @command
    def cancel(self, who):
        self.guests.remove(who)

    @query
    def free(self):
        return self.seats - len(self.guests)


class HallWithQueue(Hall):
    def __init__(self):
        super().__init__()
        self.queue = []

    @command
    def wait(self, who):
        self.queue.append(who)
        return len(self.queue)


class Tape:
    """A `Machine` whose results say nothing about its state."""

    def __init__(self) -> None:
        self.text = b""

    def check(self, command: bytes) -> None:
        return None

    def apply(self, commands: Sequence[bytes]) -> list[bytes]:
        self.text += b"".join(commands)
        return [b"ok"] * len(commands)

    def query(self, query: bytes) -> bytes:
        return self.text

    def digest(self) -> bytes:
        return sha256(self.text).digest()

    def snapshot(self) -> list[bytes]:
        return [self.text]

    def restore(self, chunks: Sequence[bytes]) -> None:
        self.text = b"".join(chunks)


class ShoutingTape(Tape):
    def apply(self, commands: Sequence[bytes]) -> list[bytes]:
        return super().apply([one.upper() for one in commands])


class BrokenTape(Tape):
    def apply(self, commands: Sequence[bytes]) -> list[bytes]:
        raise KeyError("a bug")


class UnreadableTape(Tape):
    def restore(self, chunks: Sequence[bytes]) -> None:
        raise ValueError("another format")
