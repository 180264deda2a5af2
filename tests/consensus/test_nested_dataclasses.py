"""Messages that contain dataclasses."""

import re
from dataclasses import dataclass, make_dataclass
from typing import Any

import msgpack
import pytest

from consensus import wire
from consensus.nesting import MAX_NESTED_VALUES
from consensus.sendable import Unsendable, as_received

KIND = 980


@dataclass(frozen=True)
class Ballot:
    number: int
    node: str

    def __post_init__(self) -> None:
        if not self.node:
            raise ValueError("a ballot needs a node")


@dataclass(slots=True)
class Accepted:
    ballot: Ballot | None
    values: list[bytes]
    extra: Any = None


@wire.register(KIND)
@dataclass(slots=True)
class Promise:
    ballot: Ballot
    accepted: list[Accepted]


@dataclass
class Chain:
    parent: Chain | None


BALLOT = Ballot(1, "n1")


@pytest.mark.parametrize("accepted", [None, {KIND}], ids=["trusted", "untrusted"])
@pytest.mark.parametrize("count", [1, wire.SHORT_BYTES], ids=["short", "long"])
def test_dataclasses_arrive_as_they_were_sent(count: int, accepted: set[int] | None) -> None:
    sent = Promise(BALLOT, [Accepted(BALLOT, [b"x"]), Accepted(None, [], {"a": [1]})] * count)

    assert wire.decode(wire.encode(sent), accepted) == sent
    assert as_received(sent) == sent


def test_a_dataclass_travels_as_the_array_of_its_fields() -> None:
    assert msgpack.unpackb(wire.encode(Promise(BALLOT, [Accepted(None, [])]))) == [KIND, [1, "n1"], [[None, [], None]]]


def test_the_receiver_shares_nothing_with_the_sender() -> None:
    sent = Promise(BALLOT, [Accepted(None, [b"x"])])

    as_received(sent).accepted[0].values.clear()

    assert sent.accepted[0].values == [b"x"]


@pytest.mark.parametrize("ballot", [None, 1, "ab", [1], [1, "n1", 2], [-1, "n1"], [[1], "n1"], [1, ""]])
def test_a_malformed_dataclass_is_a_wire_error(ballot: Any) -> None:
    with pytest.raises(wire.WireError, match="Promise"):
        wire.decode(msgpack.packb([KIND, ballot, []]), {KIND})


@pytest.mark.parametrize(
    ("item", "words"),
    [
        (Accepted(Ballot(-1, "n1"), []), ".ballot.number is -1"),
        (BALLOT, "the declared type is Accepted"),
        (Accepted(None, [], BALLOT), "in a dict or an Any field"),
        (Accepted.__new__(Accepted), ".ballot is not set"),
    ],
    ids=["value", "class", "undeclared", "unset"],
)
def test_the_sender_is_told_where_its_mistake_is(item: Any, words: str) -> None:
    with pytest.raises(Unsendable, match=rf"Promise\.accepted\[0\].*{re.escape(words)}"):
        as_received(Promise(BALLOT, [item]))


@pytest.mark.parametrize("values", [[b""] * MAX_NESTED_VALUES, [bytes(wire.MAX_FRAME_BYTES)]], ids=["values", "bytes"])
def test_the_contents_of_dataclasses_count_towards_the_limits(values: list[bytes]) -> None:
    with pytest.raises(Unsendable, match="send it in parts"):
        as_received(Promise(BALLOT, [Accepted(None, values)]), untrusted=True)


@pytest.mark.parametrize(
    ("hint", "words"),
    [(Chain, "cannot contain itself"), ("Later", "Later"), (make_dataclass("Odd", [("seen", set[int])]), r"Odd\.seen")],
)
def test_register_refuses_a_dataclass_that_cannot_travel(hint: Any, words: str) -> None:
    with pytest.raises(TypeError, match=f"Sample.*{words}"):
        wire.register(KIND + 1)(make_dataclass("Sample", [("value", hint)]))
