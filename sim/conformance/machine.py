"""Conformance tests for all implementations of `node.machine.Machine`.

For a machine of your own: `ridethrough partition conform --machine module:Class`. The simulator must be able to
use the class: the tests take its commands and queries from `workload(client, rng)`, and also try damaged ones. They demand only
what docs/reference/plugins.md promises. The built-in machines promise more (`Kind.built_in`).
"""

import warnings
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from random import Random
from typing import Any, Final, NoReturn, cast

import msgpack
import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st

from node.kv import KvMachine, append, cas, get, put
from node.kv import machine as kv
from node.machine import Machine, QueryError
from node.methods import calls, values
from node.ranking import RankingMachine, RankingSettings, commands, queries
from node.ranking.commands import Status, decode_result
from node.state.checked_machine import CheckedMachine
from sim.check.run.nondeterminism import differing
from sim.conformance.machine_replay import History, Step, replay, replay_elsewhere
from sim.conformance.options import chosen
from sim.virtual import subjects

HASH_SEEDS: Final = (1, 2, 3, 4, 5, 6)
"""A set of two items has the same order under half of all seeds, so one more process would not be enough."""
HISTORIES: Final = ((2, 40), (3, 100), (5, 150), (8, 300))
"""(clients, commands) of the histories that are taken from a workload."""

NOT_FOR_BFT: Final = (
    "this machine cannot run on the BFT log, because equal states give snapshots with different bytes in another process or after"
    " `restore`. The members could sign no checkpoint. Let `snapshot` sort its sets. With Raft, the machine works as it is"
)

_PATIENT: Final = settings(deadline=None, suppress_health_check=list(HealthCheck), phases=(Phase.generate, Phase.shrink))
"""A slow machine or workload breaks no contract. The phase `explain` would repeat a failed test hundreds of times."""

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
    built_in: bool = True
    """Whether equal states must also have equal snapshots, and every error a text that does not depend on the state."""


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


def _fail(text: str) -> NoReturn:
    pytest.fail(text, pytrace=False)


def make_own(spec: str) -> Machine:
    """Returns a user's machine as a node sees it. A result of the wrong type fails the test."""
    machine = CheckedMachine(subjects.machine(spec).make())
    machine.report = _fail
    return machine


def histories_of(spec: str, variant: str = "") -> list[History]:
    """Returns what several clients of a machine's workload send in turns. `variant`: see `subjects.Workload.sizes`."""
    workload = subjects.machine(spec).workload
    found: list[History] = []
    for count, length in HISTORIES[: 1 if variant else None]:
        rng = Random(count)
        clients = [workload(f"c{number + 1}", Random(rng.random())) for number in range(count)]
        for client in clients:
            if variant and hasattr(client, "sizes"):
                client.sizes(variant)
        sent = [0] * count
        history = []
        for number in rng.choices(range(count), k=length):
            sent[number] += 1
            history.append((bytes(clients[number].command(number + 1, sent[number])), bytes(clients[number].query())))
        found.append(history)
    return found


def own(spec: str) -> Kind:
    """Returns the machine that was named on the command line."""
    steps = [step for variant in ("", "huge", "empty") for history in histories_of(spec, variant) for step in history]
    asked = list(dict.fromkeys(query for _, query in steps))[:12]
    return Kind(lambda: make_own(spec), st.sampled_from([command for command, _ in steps]), asked, None, built_in=False)


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    chosen(metafunc.config, "machine")  # raises an error if the option is invalid
    spec = getattr(metafunc.config.option, "contract_machine", None)
    if "name" in metafunc.fixturenames:
        if spec is not None:
            KINDS["chosen"] = own(spec)
        metafunc.parametrize("name", sorted(KINDS) if spec is None else ["chosen"])
    if "spec" in metafunc.fixturenames:
        metafunc.parametrize("spec", [spec or "sim.examples.locks:Locks"], ids=["chosen" if spec else "locks"])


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
    return [machine.digest(), machine.snapshot() if kind.built_in else None, [answer(machine, query) for query in kind.queries]]


def answer(machine: Machine, query: bytes) -> bytes | str:
    """Returns the answer to a query, or the text of the error."""
    try:
        return machine.query(query)
    except QueryError as error:
        return str(error)


@pytest.mark.simulation
@settings(_PATIENT, max_examples=35)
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
@settings(_PATIENT, max_examples=35)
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
        if problem is not None and kind.built_in:
            assert machine.digest() == before
            assert kind.make().apply([command]) == [result], "what is malformed does not depend on the state"


@pytest.mark.simulation
@settings(_PATIENT, max_examples=25)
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


@settings(_PATIENT, max_examples=25)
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


@settings(_PATIENT, max_examples=25)
@given(data=st.data())
def test_equal_states_have_equal_digests_of_32_bytes(name: str, data: st.DataObject) -> None:
    kind = KINDS[name]
    one, other = kind.make(), kind.make()
    history = data.draw(st.lists(kind.commands, max_size=6))
    one.apply(history)
    other.apply(history)
    one.apply(data.draw(st.lists(kind.commands, max_size=2)))
    other.apply(data.draw(st.lists(kind.commands, max_size=2)))
    if one.snapshot() == other.snapshot():
        assert one.digest() == other.digest(), "two states have the same snapshot, but different digests"
    if one.digest() == other.digest():
        assert view(one, kind) == view(other, kind), "two different states have the same digest"
    assert len(one.digest()) == 32, "`digest` must return 32 bytes"


@pytest.mark.simulation
@settings(_PATIENT, max_examples=40)
@given(data=st.data())
def test_a_query_changes_nothing_and_a_malformed_one_raises_a_query_error(name: str, data: st.DataObject) -> None:
    kind = KINDS[name]
    machine = kind.make()
    machine.apply(data.draw(st.lists(kind.commands, max_size=5)))
    digest, before = machine.digest(), view(machine, kind)
    for query in [*kind.queries, *data.draw(st.lists(_garbage, max_size=5))]:
        first = answer(machine, query)
        assert type(first) is bytes or first or not kind.built_in, "a QueryError without a text"
        assert answer(machine, query) == first
    assert (machine.digest(), view(machine, kind)) == (digest, before), "a query has changed the state"


@settings(_PATIENT, max_examples=25)
@given(data=st.data())
def test_a_malformed_snapshot_raises_a_value_error_and_the_old_state_stays(name: str, data: st.DataObject) -> None:
    kind = KINDS[name]
    machine, source = kind.make(), kind.make()
    machine.apply(data.draw(st.lists(kind.commands, max_size=4)))
    source.apply(data.draw(st.lists(kind.commands, max_size=6)))
    chunks = source.snapshot() or [b""]  # an empty state needs no chunk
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
        assert refusal or not kind.built_in, "the ValueError must say what is wrong"
    else:  # a shortened snapshot that is valid by itself must behave like any other state
        assert machine.snapshot() is not None
        other = kind.make()
        other.restore(machine.snapshot())
        assert other.digest() == machine.digest()


def test_some_command_of_the_workload_is_well_formed_and_changes_the_digest(spec: str) -> None:
    first = make_own(spec).digest()
    _warn_of_commands_that_never_succeed(spec)

    for history in histories_of(spec):
        for step in replay(make_own(spec), history):
            if step.check is None and step.digest != first:
                return

    _fail(
        "no command of the workload passes `check` and changes the digest, so the other tests prove nothing. "
        f"The last one was {_shown(history[-1][0])}, with the outcome {_shown(step.check or step.result)}"
    )


def _warn_of_commands_that_never_succeed(spec: str) -> None:
    """That breaks no contract, but the other tests then say nothing about the command."""
    succeeded, errors = set(), {}
    for history in histories_of(spec):
        for (command, _), step in zip(history, replay(make_own(spec), history), strict=True):
            with suppress(ValueError):  # only the calls of a `StateMachine` can be read
                name = calls.Call.decode(command).name
                if values.decode(step.result, "the result")[0] == calls.RETURNED:
                    succeeded.add(name)
                else:
                    errors[name] = _shown(step.result)

    for name in sorted(errors.keys() - succeeded):
        warnings.warn(f"every call of {name} has raised an exception, so it is hardly tested: {errors[name]}", stacklevel=1)


def test_a_replica_that_often_restarts_from_its_snapshot_agrees_with_one_that_never_does(spec: str) -> None:
    for history in histories_of(spec):
        steps: list[Step] = []
        machine = make_own(spec)
        for start in range(0, len(history), 7):
            steps += replay(machine, history[start : start + 7])
            chunks, machine = machine.snapshot(), make_own(spec)
            machine.restore(chunks)

        advice = "The snapshot must contain the whole state, and the machine must be deterministic"
        _compare(history, list(replay(make_own(spec), history)), steps, "after a restart", advice)


@pytest.mark.process
def test_processes_with_other_hash_seeds_get_the_same_results_and_digests(spec: str) -> None:
    histories = histories_of(spec)
    here = [list(replay(make_own(spec), history)) for history in histories]
    advice = "A machine must not depend on the order of a set (use `sorted`), `hash`, `id`, a clock or random numbers"

    for seed in HASH_SEEDS:
        for history, steps, other_steps in zip(histories, here, replay_elsewhere(spec, histories, seed), strict=True):
            _compare(history, steps, other_steps, f"in a process with PYTHONHASHSEED={seed}", advice)


def _compare(history: History, steps: list[Step], other_steps: list[Step], where: str, advice: str) -> None:
    """Fail at the first difference between two replays of a history. `where` describes the second one."""
    for number, ((command, query), step, other) in enumerate(zip(history, steps, other_steps, strict=True), 1):
        for field, mine, theirs in zip(Step._fields, step, other, strict=True):
            if mine == theirs or field == "snapshot":
                continue
            if field == "attributes":
                difference = f"the value of {', '.join(differing(step.attributes, other.attributes))} is another one"
            else:
                what = f"answer to {_shown(query)}" if field == "answer" else field
                both = [value.hex()[:16] if field == "digest" else _shown(value) for value in cast(Any, (mine, theirs))]
                difference = f"the {what} is {both[0]} here, but {both[1]}"
            _fail(f"replicas diverge at command {number}, {_shown(command)}: {difference} {where}.\n{advice}.")

    if any(step.snapshot != other.snapshot for step, other in zip(steps, other_steps, strict=True)):
        # Python shows a warning once for each text, so this one does not say where they differ.
        warnings.warn(NOT_FOR_BFT, stacklevel=1)


def _shown(data: object) -> str:
    """Returns a command, query or result as a short text. Those of a `StateMachine` are decoded."""
    if isinstance(data, bytes):
        with suppress(ValueError):
            return str(calls.Call.decode(data))[:200]
        with suppress(ValueError):
            return ", ".join(map(repr, values.decode(data, "the result")[1:]))[:400]
    return repr(data)[:200]


def test_an_empty_call_does_nothing(name: str) -> None:
    kind = KINDS[name]
    machine = kind.make()
    before = view(machine, kind)
    assert machine.apply([]) == []
    assert view(machine, kind) == before
