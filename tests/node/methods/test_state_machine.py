"""A class with marked methods, run as a replicated state machine."""

from collections import Counter, OrderedDict, defaultdict, deque, namedtuple
from http import HTTPStatus
from pathlib import Path
from random import Random
from typing import Literal

import numpy as np
import pytest

from node.io.config.call_workload import CallWorkload, examples_of
from node.methods import values
from node.methods.calls import Call
from node.methods.machine import MethodMachine
from ridethrough import (
    BadCommand,
    BadQuery,
    CommandFailed,
    LocalCluster,
    StateMachine,
    command,
    decode_result,
    encode_call,
    query,
)
from sim.examples import locks

PLAIN = [
    None, True, -(10**40), 2**64, -0.0, float("nan"), "\ud800", b"x", bytearray(b"x"), (1, [2]), {3, 1}, frozenset({(1, 2)}),
    {"b": 1, "a": 2, 3: 3, (1, "x"): 4}, deque([1], 2), defaultdict(list, a=[1]), Counter("aab"), OrderedDict(b=1, a=2),
]  # fmt: skip


class Box(StateMachine):
    """Its methods have the names of members of `Machine`."""

    def __init__(self):
        self.items = self.alias = []

    @command
    def apply(self, item):
        self.items.append(item)

    @query
    def limit(self):
        return self.alias.pop()


def call(machine, name, *args):
    return decode_result(machine.apply([encode_call(name, *args)])[0])


def ask(machine, name):
    return decode_result(machine.query(encode_call(name)))


def box_with(**members):
    return MethodMachine(type("Mine", (Box,), members)())


def throw(error):
    raise error


@pytest.mark.parametrize("value", PLAIN, ids=ascii)
def test_a_value_and_an_alias_survive_a_snapshot_exactly(value):
    first, second = box_with(), box_with()

    call(first, "apply", value)
    second.restore(first.snapshot())

    assert repr(ask(second, "limit")) == repr(value)


def test_the_stored_formats_do_not_change():
    assert encode_call("f", {8, 0}, k=1).hex() == "c1019402a166920293030008" + "9305a16b01"
    assert box_with().snapshot() == [b"\xc1\x01\x95\x05\xa5items\xa5alias\x91\x01\x92\x00\x00"]


def test_a_snapshot_of_a_later_release_is_refused_as_such():
    with pytest.raises(ValueError, match="version 2"):
        box_with().restore([b"\xc1\x02\x91\x05"])


def test_numpy_scalars_are_sent_as_python_values():
    assert encode_call("f", np.int64(1), [np.float32(0.5), np.True_, np.str_("a")]) == encode_call("f", 1, [0.5, True, "a"])


@pytest.mark.parametrize("value", [namedtuple("Pair", "a")(1), HTTPStatus.OK, defaultdict(lambda: 1), Path()])
def test_a_value_whose_type_would_change_is_refused_by_name(value):
    with pytest.raises(BadCommand, match=rf"argument 2\['key'\].*{type(value).__name__}"):
        encode_call("f", 0, {"key": value})


@pytest.mark.parametrize(
    ("then", "named"),
    [
        (lambda self: throw(PermissionError("not yours")), "PermissionError: not yours"),
        (lambda self: throw(SystemExit()), "SystemExit"),
        (lambda self: throw(ValueError(object())), "<object object>"),
        (lambda self: throw(ValueError("one of {'b', 'a'}")), "{'a', 'b'}"),
        (lambda self: self.apply(1), "RecursionError"),
        (lambda self: self.items.append(range(1)), r"self.items\[1\].*range"),
        (lambda self: self.items.append(self.items), "contains itself"),
        (lambda self: self.items.append(bytes(1 << 18)), "max_state_bytes"),
        (lambda self: bytes(5000), "4,096"),
        (lambda self: {}.keys(), "result.*dict_keys"),
    ],
)
def test_a_command_that_fails_changes_nothing_and_says_why(then, named):
    machine = box_with(apply=lambda self, item: self.items.append(item) or then(self))
    before = machine.digest()

    with pytest.raises(CommandFailed, match=named):
        call(machine, "apply", 1)

    assert machine.digest() == before


def test_what_a_query_changes_is_discarded():
    machine = box_with()
    call(machine, "apply", 7)

    assert [ask(machine, "limit"), ask(machine, "limit")] == [7, 7]


def test_the_exception_of_a_query_reaches_the_caller():
    with pytest.raises(BadQuery, match="IndexError"):
        ask(box_with(), "limit")


@pytest.mark.parametrize(("name", "named"), [("__init__", "it has apply"), ("limit", "client.ask"), ("apply", "'item'")])
def test_a_call_that_fits_no_command_stays_out_of_the_log(name, named):
    assert named in box_with().check(encode_call(name))


def test_a_damaged_call_gets_a_result():
    rng, intact = Random(1), encode_call("apply", PLAIN)

    for _ in range(500):
        damaged = bytearray(intact)
        damaged[rng.randrange(len(damaged))] = rng.randrange(256)
        machine = MethodMachine(Box())
        machine.check(bytes(damaged))

        assert values.decode(machine.apply([bytes(damaged)])[0], "the result")


@pytest.mark.parametrize(
    ("members", "named"),
    [({"held": {}}, "self.held"), ({"__slots__": ("a",)}, "__slots__"), ({"apply": lambda self, deadline_s: 0}, "deadline_s")],
)
def test_a_class_that_would_lose_data_is_refused(members, named):
    with pytest.raises(TypeError, match=named):
        box_with(**members)


def drawn(machine):
    workload = CallWorkload(machine.methods, examples_of(machine), "c1", Random(1))
    return {str(Call.decode(workload.command(1, seq))) for seq in range(30)}


def test_tests_draw_arguments_by_the_annotations():
    def apply(self, item: tuple[Literal["x"]] | None, *, times=2): ...

    assert drawn(box_with(apply=apply)) == {"apply(('x',), times=2)", "apply(None, times=2)"}


def test_without_annotations_tests_need_example_calls():
    with pytest.raises(TypeError, match="example_calls"):
        drawn(box_with())

    assert drawn(box_with(example_calls=lambda self, rng: [("apply", 5), ("limit",)])) == {"apply(5)"}


def test_the_guide_shows_the_shipped_example():
    code = Path(locks.__file__).read_text().split("\n", 2)[2]

    assert code in (Path(__file__).parents[3] / "docs/how-to/bring-your-own.md").read_text()


@pytest.mark.process
def test_a_client_calls_the_methods_on_a_real_node(tmp_path):
    with LocalCluster(tmp_path / "c", nodes=1, machine="sim.examples.locks:Locks") as cluster, cluster.client() as client:
        assert client.call("acquire", "door", who="anna") is True
        with pytest.raises(CommandFailed, match="ben"):
            client.call("release", "door", "ben")

        assert client.ask("holder", lock="door") == "anna"
