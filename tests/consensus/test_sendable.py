"""Tests of the rules for the messages of a plugin protocol, and of the manual's table of them."""

import dataclasses
import re
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from consensus import wire
from consensus.core import Core, Out, Role
from consensus.sendable import MAX_DEPTH, Unsendable, as_received

PAGE = (Path(__file__).parents[2] / "docs/reference/plugins.md").read_text(encoding="utf-8")
KIND = 990


@pytest.fixture(autouse=True)
def own_tables(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the message classes of these tests out of the real table."""
    for table in ("_by_kind", "_kind_of", "_fields_of", "_lists_of", "_types_of", "_since"):
        monkeypatch.setattr(wire, table, dict(getattr(wire, table)))


def sample(hint: Any, kind: int = KIND, **options: Any) -> Any:
    """Returns a new message class with one field."""
    made = dataclasses.make_dataclass("Sample", [("value", hint)], slots=True, **options)
    return wire.register(kind)(made)


def rows(title: str) -> list[list[str]]:
    """Returns the cells of the table in a section of the page."""
    section = PAGE.split(f"## {title}\n")[1].split("\n## ")[0]
    lines = [line for line in section.splitlines() if line.startswith("| `")]
    return [[cell.replace("\\|", "|") for cell in line[2:-2].split(" | ")] for line in lines]


def values(cell: str) -> list[Any]:
    return [eval(code, {"Any": Any}) for code in re.findall(r"`([^`]+)`", cell)]


def survives_the_wire(message: Any) -> bool:
    try:
        return repr(wire.decode(wire.encode(message))) == repr(message)
    except ValueError, TypeError, OverflowError:
        return False


@pytest.mark.parametrize("row", rows("Messages"), ids=lambda row: row[0])
def test_the_table_of_types_is_true(row: list[str]) -> None:
    (hint,), carried, refused = values(row[0]), values(row[2]), values(row[3])
    assert carried
    assert refused
    cls = sample(hint)
    for value in carried:
        assert survives_the_wire(cls(value))
        assert as_received(cls(value)) == cls(value)
    for value in refused:
        assert not survives_the_wire(cls(value))
        with pytest.raises(Unsendable, match=r"Sample\.value.* is .*, but "):
            as_received(cls(value))


def test_the_page_has_the_types_and_limits_of_the_code() -> None:
    with pytest.raises(TypeError) as refusal:
        sample(complex)
    named = re.split(", | and ", str(refusal.value).split("the wire format has ")[1].replace("str, T", "str,T"))
    in_table = [
        row[0].strip("`").replace(", Any]", ",T]").replace("[int]", "[T]").replace("int |", "T |") for row in rows("Messages")
    ]
    assert sorted([*in_table, "dataclasses"]) == sorted(named)
    for words in (f"at most {wire.MAX_FRAME_BYTES >> 20} MiB", f"up to {MAX_DEPTH} deep", f"from {wire.FIRST_PLUGIN_KIND} on"):
        assert words in PAGE


def test_the_contract_on_the_page_has_every_method_of_a_core() -> None:
    named = [name for row in rows("The contract of a core") for name in re.findall(r"(\w+)\(", row[0])]
    assert sorted(named) == sorted(name for name in vars(Core) if not name.startswith("_"))


def test_the_contract_on_the_page_has_every_field_of_out() -> None:
    named = [name for row in rows("The output of a core") for name in re.findall(r"\w+", row[0])]
    assert sorted(named) == sorted(Out.__slots__)


@pytest.mark.parametrize("hint", [tuple[int, int], set[str], int | str, list, Role, Out, list[tuple[int, int]]])
def test_a_type_that_the_wire_lacks_is_refused_with_class_and_field(hint: Any) -> None:
    with pytest.raises(TypeError, match=r"Sample\.value: .*the wire format has int, "):
        sample(hint)


SINGLE = st.sampled_from([None, True, 0, 7, -1, 2**63, 2**64, -(2**63) - 1, 0.5, "", "\ud800", b"", bytearray(), Role.LEADER])
ANYTHING = st.recursive(
    SINGLE,
    lambda inner: (
        st.lists(inner, max_size=2) | st.tuples(inner) | st.dictionaries(st.sampled_from(["a", b"a", 1, "\ud800"]), inner)
    ),
    max_leaves=3,
)


@pytest.mark.medium
@pytest.mark.parametrize("hint", [int, float | None, list[int], list[bytes], list[list[str] | None], dict[str, int], Any])
def test_a_message_is_refused_exactly_if_the_wire_would_lose_or_change_it(hint: Any) -> None:
    cls = sample(hint)

    @given(ANYTHING)
    @settings(max_examples=100, derandomize=True, deadline=None)
    def compare(value: Any) -> None:
        if survives_the_wire(cls(value)):
            as_received(cls(value))
        else:
            with pytest.raises(Unsendable):
                as_received(cls(value))

    compare()


def test_the_error_names_the_place_inside_a_field() -> None:
    with pytest.raises(Unsendable, match=re.escape("Sample.value[1][0] is -1 (int), but an int must be from 0 to 2**63 - 1")):
        as_received(sample(list[list[int]])([[], [-1]]))


def test_a_message_may_be_as_long_as_a_frame_and_no_longer() -> None:
    cls = sample(bytes)
    room = wire.MAX_FRAME_BYTES - (len(wire.encode(cls(bytes(1 << 16)))) - (1 << 16))
    as_received(cls(bytes(room)))
    with pytest.raises(Unsendable, match=r"Sample\.value makes the message 8,388,609 bytes long"):
        as_received(cls(bytes(room + 1)))


@pytest.mark.parametrize("hint", [list[bytes], list[str], list[bytes | None], Any])
def test_a_long_message_is_noticed_whatever_makes_it_long(hint: Any) -> None:
    half = wire.MAX_FRAME_BYTES // 2
    part = "é" * (half // 2) if hint == list[str] else bytes(half)
    with pytest.raises(Unsendable, match="send it in parts"):
        as_received(sample(hint)([part, part]))


def test_the_receiver_shares_no_container_with_the_sender() -> None:
    sent = sample(Any)([{"a": [1]}])
    as_received(sent).value[0]["a"].clear()
    assert sent.value == [{"a": [1]}]


def test_a_list_that_contains_itself_is_refused() -> None:
    endless: list[Any] = []
    endless.append(endless)
    with pytest.raises(Unsendable, match="nested at most"):
        as_received(sample(Any)(endless))


def test_a_class_that_cannot_travel_is_refused() -> None:
    def doubled(self: Any) -> None:
        self.value *= 2

    for message, words in (
        ({"term": 1}, "the class dict is not registered"),
        (type("Derived", (sample(int),), {})(1), "the class Derived is not registered"),
        (sample(int, kind=59)(1), "Sample has the kind 59"),
        (sample(int, kw_only=True)(value=1), r"Sample\.value has kw_only"),
        (sample(int, namespace={"__post_init__": doubled})(1), r"Sample\.value is 2 \(int\), but arrives as 4"),
    ):
        with pytest.raises(Unsendable, match=words):
            as_received(message)
