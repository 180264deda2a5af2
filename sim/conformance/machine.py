"""Conformance tests for all implementations of `node.machine.Machine`.

For a machine of your own: `ridethrough partition conform --machine module:Class`. The simulator must be able to
use the class: the tests take its commands and queries from `workload(client, rng)`, and also try damaged ones.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Any

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from node.kv import KvMachine, append, cas, get, put
from node.kv import machine as kv
from node.machine import Machine, QueryError
from node.ranking import RankingMachine, RankingSettings, commands, queries
from node.ranking.commands import Status, decode_result
from sim.conformance.options import chosen
from sim.virtual import subjects

_pairs = st.lists(st.tuples(st.integers(0, 20), st.integers(0, 60)), min_size=1, max_size=6)


@dataclass
class Kind:
    """A machine to test: how to create it, valid commands, queries, and how it reports a malformed command."""

    make: Callable[[], Machine]
    commands: st.SearchStrategy[bytes]
    queries: list[bytes]
    malformed: Callable[[bytes], str | None] | None
    """Takes the result of a command, and returns the reason if it says that the command is malformed, else None. The field itself
    is None if the tests cannot interpret this machine's results."""
    fixed_result: Callable[[bytes], bytes | None] = lambda command: None
    """Takes a command, and returns the result that it must have in place of the reason of `check`, if there is such a one."""


def _kv_malformed(result: bytes) -> str | None:
    fields = msgpack.unpackb(result)
    return fields[1] if fields[0] == kv.BAD else None


def _ranking_malformed(result: bytes) -> str | None:
    said = decode_result(result)
    return said.text if said.status == Status.MALFORMED else None


def _unknown_to_model_1(command: bytes) -> bytes | None:
    """Model 1 answers what is none of its eight kinds as it was released, though `check` knows the kinds of model 2."""
    try:
        fields = msgpack.unpackb(command)
    except Exception:  # msgpack raises many types of exceptions
        return None
    known = type(fields) is list and fields and type(fields[0]) is int and 1 <= fields[0] <= 8
    return None if known else commands.UNKNOWN_KIND


_key, _value = st.sampled_from([b"a", b"b", b"c"]), st.binary(max_size=8)
KINDS = {
    "kv": Kind(
        KvMachine,
        st.one_of(
            st.builds(put, _key, _value), st.builds(append, _key, _value), st.builds(cas, _key, st.none() | _value, _value)
        ),
        [get(b"a"), get(b"b"), get(b"c")],
        _kv_malformed,
    ),
    "ranking": Kind(
        lambda: RankingMachine(RankingSettings(factors=4, negatives=2, history=5, window=4, max_users=15, max_items=40)),
        st.one_of(
            _pairs.map(commands.observe),
            _pairs.map(commands.observe),
            st.sampled_from(["v1", "v2", "v3"]).map(commands.publish),
            st.sampled_from(["live", "v1", "v2"]).map(commands.rollback),
            st.sampled_from([commands.freeze(), commands.unfreeze()]),
            st.tuples(st.integers(0, 60), st.integers(-99, 99)).map(
                lambda drawn: commands.upsert_item(drawn[0], drawn[1], f"title {drawn[1]}")
            ),
            st.tuples(st.integers(0, 20), st.integers(-(1 << 31), (1 << 31) - 1)).map(
                lambda drawn: commands.delta("user", [drawn[0]], [[drawn[1]] * 4])
            ),
        ),
        [queries.stats(), *(queries.rank(user, 10) for user in (0, 1, 5, 19))],
        _ranking_malformed,
        _unknown_to_model_1,
    ),
}


def own(spec: str) -> Kind:
    """Returns the machine that was named on the command line."""
    subject = subjects.machine(spec)

    def command(drawn: tuple[int, str]) -> bytes:
        client = subject.workload("c1", Random(drawn[0]))
        if drawn[1]:
            client.sizes(drawn[1])
        return client.command(1, drawn[0] % 1000)

    seeds = st.tuples(st.integers(0, 10_000), st.sampled_from(["", "", "", "huge", "empty"]))
    asked = [subject.workload("c1", Random(seed)).query() for seed in range(6)]
    return Kind(subject.make, seeds.map(command), list(dict.fromkeys(asked)), None)


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "name" in metafunc.fixturenames:
        chosen(metafunc.config, "machine")  # raises an error if the option is invalid
        spec = getattr(metafunc.config.option, "contract_machine", None)
        if spec is not None:
            KINDS["chosen"] = own(spec)
        metafunc.parametrize("name", sorted(KINDS) if spec is None else ["chosen"])


_scalar = st.one_of(
    st.none(), st.booleans(), st.integers(-(1 << 63), (1 << 64) - 1), st.floats(), st.text(max_size=5), st.binary(max_size=5)
)
_tree = st.recursive(_scalar, lambda inner: st.lists(inner, max_size=4), max_leaves=8)
_garbage = st.one_of(
    st.binary(max_size=30),
    _tree.map(msgpack.packb),
    # Almost a command: a valid kind and number of fields, with random values in them.
    st.tuples(st.integers(0, 9), st.lists(_tree, max_size=4)).map(lambda drawn: msgpack.packb([drawn[0], *drawn[1]])),
    st.sampled_from([b"\x91" * 2000, b"\xdd\xff\xff\xff\xff", b"\xdf\xff\xff\xff\xff", b"\xc6\xff\xff\xff\xff"]),
)


def mixed(data: st.DataObject, kind: Kind, most: int = 20) -> list[bytes]:
    """Returns random commands: valid ones, random bytes, and valid ones that are truncated or have a flipped bit."""
    found = []
    for command in data.draw(st.lists(kind.commands | kind.commands | kind.commands | _garbage, max_size=most)):
        damage = data.draw(st.integers(0, 11))
        if damage == 0 and command:
            command = command[: data.draw(st.integers(0, len(command) - 1))]
        elif damage == 1 and command:
            place = data.draw(st.integers(0, len(command) - 1))
            command = command[:place] + bytes([command[place] ^ 1 << data.draw(st.integers(0, 7))]) + command[place + 1 :]
        found.append(command)
    return found


def view(machine: Machine, kind: Kind) -> list[Any]:
    """Returns everything that is visible of a machine from outside."""
    return [machine.digest(), machine.snapshot(), [answer(machine, query) for query in kind.queries]]


def answer(machine: Machine, query: bytes) -> bytes | str:
    """Returns the answer to a query, or the text of the error."""
    try:
        return machine.query(query)
    except QueryError as error:
        return str(error)


@pytest.mark.simulation
@settings(max_examples=35, deadline=None)
@given(data=st.data())
def test_the_state_does_not_depend_on_how_commands_are_grouped_or_on_reads_in_between(name: str, data: st.DataObject) -> None:
    kind = KINDS[name]
    history = mixed(data, kind)
    together, apart = kind.make(), kind.make()
    results = together.apply(history)
    singly: list[bytes] = []
    while len(singly) < len(history):
        stop = data.draw(st.integers(len(singly) + 1, len(history)))
        singly += apart.apply(history[len(singly) : stop])
        looks = data.draw(st.integers(0, 3))
        if looks == 1:
            apart.digest()
        elif looks == 2:
            apart.snapshot()
        elif looks == 3:
            view(apart, kind)
    assert singly == results
    assert view(apart, kind) == view(together, kind)


@pytest.mark.simulation
@settings(max_examples=35, deadline=None)
@given(data=st.data())
def test_apply_never_raises_an_exception_and_check_predicts_which_commands_are_malformed(name: str, data: st.DataObject) -> None:
    kind = KINDS[name]
    machine = kind.make()
    machine.apply(data.draw(st.lists(kind.commands, max_size=5)))
    for command in mixed(data, kind, 12):
        problem = machine.check(command)
        before = machine.digest()
        (result,) = machine.apply([command])
        assert type(result) is bytes
        assert kind.make().check(command) == problem, "the result of `check` may depend on the command only"
        if (fixed := kind.fixed_result(command)) is not None:
            assert result == fixed
        elif kind.malformed is not None:
            assert kind.malformed(result) == problem
        if problem is not None:
            assert problem, "`check` returned an empty reason"
            assert machine.digest() == before
            assert kind.make().apply([command]) == [result], "what is malformed does not depend on the state"


@pytest.mark.simulation
@settings(max_examples=25, deadline=None)
@given(data=st.data())
def test_a_machine_restored_from_a_snapshot_behaves_like_the_original(name: str, data: st.DataObject) -> None:
    kind = KINDS[name]
    machine, other = kind.make(), kind.make()
    machine.apply(mixed(data, kind))
    chunks = machine.snapshot()
    seen = view(machine, kind)
    other.apply(data.draw(st.lists(kind.commands, max_size=5)))
    other.digest()
    other.restore(chunks)
    assert view(other, kind) == seen
    then = mixed(data, kind, 8)
    assert other.apply(then) == machine.apply(then)
    assert view(other, kind) == view(machine, kind)
    assert all(len(chunk) <= 1 << 20 for chunk in chunks)


@settings(max_examples=25, deadline=None)
@given(data=st.data())
def test_later_commands_do_not_change_a_snapshot(name: str, data: st.DataObject) -> None:
    kind = KINDS[name]
    machine, other = kind.make(), kind.make()
    machine.apply(data.draw(st.lists(kind.commands, max_size=8)))
    chunks, digest = machine.snapshot(), machine.digest()
    copies = [bytes(bytearray(chunk)) for chunk in chunks]
    machine.apply(data.draw(st.lists(kind.commands, min_size=1, max_size=8)))
    assert chunks == copies
    other.restore(chunks)
    assert other.digest() == digest


@settings(max_examples=25, deadline=None)
@given(data=st.data())
def test_digests_are_equal_exactly_if_the_snapshots_are(name: str, data: st.DataObject) -> None:
    kind = KINDS[name]
    one, other = kind.make(), kind.make()
    history = data.draw(st.lists(kind.commands, max_size=6))
    one.apply(history)
    other.apply(history)
    one.apply(data.draw(st.lists(kind.commands, max_size=2)))
    other.apply(data.draw(st.lists(kind.commands, max_size=2)))
    assert (one.digest() == other.digest()) == (one.snapshot() == other.snapshot())
    assert len(one.digest()) == 32


@pytest.mark.simulation
@settings(max_examples=40, deadline=None)
@given(data=st.data())
def test_a_query_changes_nothing_and_a_malformed_one_raises_a_query_error(name: str, data: st.DataObject) -> None:
    kind = KINDS[name]
    machine = kind.make()
    machine.apply(data.draw(st.lists(kind.commands, max_size=5)))
    before = machine.digest(), machine.snapshot()
    for query in [*kind.queries, *data.draw(st.lists(_garbage, max_size=5))]:
        first = answer(machine, query)
        assert type(first) is bytes or first, "a QueryError without a text"
        assert answer(machine, query) == first
    assert (machine.digest(), machine.snapshot()) == before


@settings(max_examples=25, deadline=None)
@given(data=st.data())
def test_a_malformed_snapshot_raises_a_value_error_and_the_old_state_stays(name: str, data: st.DataObject) -> None:
    kind = KINDS[name]
    machine, source = kind.make(), kind.make()
    machine.apply(data.draw(st.lists(kind.commands, max_size=4)))
    source.apply(data.draw(st.lists(kind.commands, max_size=6)))
    chunks = source.snapshot()
    place = data.draw(st.integers(0, len(chunks) - 1))
    cut = data.draw(st.integers(0, max(0, len(chunks[place]) - 1)))
    chunks[place] = data.draw(st.sampled_from([chunks[place][:cut], b"\xc1" + chunks[place], b"", b"\x93\x01\x02\x03"]))
    before = view(machine, kind)
    refusal = None
    try:
        machine.restore(chunks)
    except ValueError as error:
        refusal = str(error)
    if refusal is not None:
        assert view(machine, kind) == before
        assert refusal, "the ValueError must say what is wrong"
    else:  # a shortened snapshot that is valid by itself must behave like any other state
        assert machine.snapshot() is not None
        other = kind.make()
        other.restore(machine.snapshot())
        assert other.digest() == machine.digest()


@settings(max_examples=25, deadline=None)
@given(data=st.data())
def test_commands_of_clients_are_well_formed_and_some_of_them_change_the_state(name: str, data: st.DataObject) -> None:
    kind = KINDS[name]
    machine = kind.make()
    history = data.draw(st.lists(kind.commands, min_size=30, max_size=30))
    assert [machine.check(command) for command in history] == [None] * len(history)
    machine.apply(history)
    assert machine.digest() != kind.make().digest()


def test_an_empty_call_does_nothing(name: str) -> None:
    kind = KINDS[name]
    machine = kind.make()
    before = view(machine, kind)
    assert machine.apply([]) == []
    assert view(machine, kind) == before
