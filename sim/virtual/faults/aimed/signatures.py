"""What the adversary knows of signatures: who has made them, for which statement, and on which side of the partition."""

from itertools import islice
from typing import Any, Final, NamedTuple

from consensus import wire
from sim.faults.byzantine.strategy import trim

MAX_UNSENT: Final = 16
"""How many of a member's latest signatures are looked for in its messages."""


class Signed(NamedTuple):
    member: str
    statement: bytes


class Signatures:
    """A liar may use a signature of another member only after that member has sent it. One that a power cut has destroyed before
    it left is known to nobody, and using it would blame a correct protocol."""

    def __init__(self) -> None:
        self._made: dict[bytes, Signed] = {}
        self._unsent: dict[str, dict[bytes, None]] = {}
        self._sent: dict[Signed, bytes] = {}
        self.makers: dict[bytes, list[str]] = {}
        """Signature -> the instances that have made it during this attack, while not everybody could hear them."""

    def made(self, member: str, statement: bytes, signature: bytes) -> None:
        self._made[signature] = Signed(member, statement)
        unsent = self._unsent.setdefault(member, {})
        unsent[signature] = None
        trim(unsent, MAX_UNSENT)

    def sent(self, member: str, message: Any) -> None:
        """Note which signatures leave with a message."""
        unsent = self._unsent.get(member)
        if not unsent:
            return
        data = wire.encode(message)
        for signature in [signature for signature in unsent if signature in data]:
            del unsent[signature]
            self._sent[self._made[signature]] = signature

    def signer(self, signature: bytes) -> str:
        return self._made[signature].member if signature in self._made else ""

    def in_name_of(self, member: str, signature: bytes) -> bytes:
        """Returns the member's real signature of the same bytes if it has sent one, and otherwise `signature`. It may have done
        so in another round or phase, if the protocol forgets to put these into its statements."""
        if signature not in self._made:
            return signature
        return self._sent.get(Signed(member, self._made[signature].statement), signature)

    def makers_in(self, message: Any) -> list[list[str]]:
        """Returns the instances that have made it, for each signature in a message that `makers` has."""
        data = wire.encode(message)
        return [makers for signature, makers in self.makers.items() if signature in data]

    def count(self) -> int:
        return len(self._made)

    def has_one_since(self, count: int, message: Any) -> bool:
        """Whether a message has a signature that is not among the first `count`."""
        data = wire.encode(message)
        return any(signature in data for signature in islice(reversed(self._made), len(self._made) - count))
