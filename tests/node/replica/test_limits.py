"""Tests that only its owner can use a session, and of the limits of the replicated state."""

import msgpack
import pytest
from replica_bench import Bench

from consensus.core import Refusal, RefusalCode
from node.kv import KvMachine, cas, get, put
from node.kv.machine import FAILED, FULL, KEY_COST_BYTES, OK
from node.limits import DEFAULT, Limits
from node.machine import ApplyFailed
from node.protocol import Code, OpenSession, Outcome, Refused, SessionOpened, Submit
from node.replica.replica import Settings
from node.state.blocks import PLACES, commands_group, decode_block, limits_group, open_group

ANN, EVE = "client/ann", "client/eve"


def propose(bench: Bench, connection: str, message: object, owner: str) -> list[object]:
    """Send a message to the replica. Returns the immediate replies to this connection. Proposals stay with the core."""
    bench.replica.receive_client(connection, message, bench.now, owner)
    return [reply for to, reply in bench.turn().clients if to == connection]


def commit_proposed(bench: Bench) -> list[tuple[object, object]]:
    """Commit the proposed entries. Returns the messages to clients."""
    heard = []
    for _, payload in bench.core.proposed:
        heard += bench.commit(*decode_block(payload)).clients
    bench.core.proposed.clear()
    return heard


def test_a_session_can_be_used_only_with_a_certificate_of_the_name_that_opened_it() -> None:
    bench = Bench()
    bench.lead()
    propose(bench, "ann's", OpenSession(1), ANN)
    ((_, opened),) = commit_proposed(bench)
    assert isinstance(opened, SessionOpened)
    (refused,) = propose(bench, "eve's", Submit(opened.session, 5, [6], [put(b"k", b"eve")]), EVE)
    assert isinstance(refused, Refused)
    assert refused.code == Code.UNKNOWN_SESSION
    assert not bench.core.proposed, "refused commands are not proposed"
    # Ann's certificate was renewed, and she uses another connection.
    propose(bench, "ann's other", Submit(opened.session, 0, [1], [put(b"k", b"ann")]), ANN)
    ((to, outcome),) = commit_proposed(bench)
    assert to == "ann's other"
    assert isinstance(outcome, Outcome)
    assert msgpack.unpackb(bench.state.query(get(b"k"))) == [b"ann"]


def test_a_client_that_guesses_the_number_of_a_future_session_does_not_receive_its_outcomes() -> None:
    bench = Bench()
    bench.lead()
    future = PLACES * (bench.state.applied_index + 1)
    assert propose(bench, "eve's", Submit(future, 0, [1], [put(b"k", b"eve")]), EVE) == []
    bench.commit(open_group("n2", 1, ANN))
    assert bench.commit(commands_group(future, 0, [1], [put(b"k", b"ann")], ANN)).clients == []


def test_a_guessed_session_is_its_owners_also_if_its_opening_is_only_in_a_snapshot() -> None:
    bench, other = Bench(), Bench()
    bench.lead()
    future = PLACES * (bench.state.applied_index + 1)
    propose(bench, "eve's", Submit(future, 0, [1], [put(b"k", b"eve")]), EVE)
    other.commit(open_group("n2", 1, ANN))
    bench.entry(open_group("n2", 1, ANN))
    bench.state.restore(other.state.freeze()())
    assert bench.state.sessions.owner_of(future) == ANN
    assert bench.commit(commands_group(future, 0, [1], [put(b"k", b"ann")], ANN)).clients == []


def test_an_impatient_client_that_repeats_its_request_for_a_session_opens_only_one() -> None:
    """Its certificate may have only few sessions. A second one took the place of the first while the client already used it."""
    bench = Bench()
    bench.lead()
    propose(bench, "ann's", OpenSession(1), ANN)
    proposed = [*bench.core.proposed]
    assert propose(bench, "ann's", OpenSession(1), ANN) == []
    assert bench.core.proposed == proposed, "the first request is still under way"
    ((_, opened),) = commit_proposed(bench)
    assert isinstance(opened, SessionOpened)
    propose(bench, "ann's", OpenSession(1), ANN)
    assert bench.core.proposed, "the answer may be lost, so a later copy opens another session"


def test_a_client_receives_outcomes_even_if_it_used_the_session_before_this_node_applied_its_opening() -> None:
    bench = Bench()
    bench.lead()
    future = PLACES * (bench.state.applied_index + 1)
    propose(bench, "ann's", Submit(future, 0, [1], [put(b"k", b"v")]), ANN)
    bench.commit(open_group("n2", 1, ANN))
    ((to, outcome),) = commit_proposed(bench)
    assert to == "ann's"
    assert isinstance(outcome, Outcome)


def test_a_leader_proposes_its_limits_once_and_those_in_the_log_apply_whatever_the_settings_of_a_node() -> None:
    bench = Bench(Settings(barrier=1 << 50, digest=1_000_000, max_sessions=7, max_state_bytes=5 << 20))
    bench.lead()
    bench.commit(open_group("n2", 1, ANN))
    bench.replica._digest_schedule.deadline = 0
    bench.now += 1
    bench.turn()
    groups = [group for kind, payload in bench.core.proposed if payload for group in decode_block(payload)]
    assert groups == [list(limits_group(Limits(1, 7, 256 << 20, 5 << 20)))]
    theirs = Limits(1, 9, 256 << 20, 5 << 20)
    effects = bench.commit(limits_group(theirs))
    assert bench.state.limits == theirs
    ((name, fields),) = [event for event in effects.events if event[0] == "limits"]
    assert name == "limits"
    assert "max_sessions is 7 here and 9 in the log" in fields["differs"]
    bench.core.proposed.clear()
    bench.now += 2_000_000
    bench.turn()
    assert not any(payload for _, payload in bench.core.proposed)
    assert not [event for event in bench.commit(limits_group(Limits(1, 3, 1, 1))).events if event[0] == "limits"]
    assert bench.state.limits == theirs, "only a higher revision replaces them"


def test_commands_that_would_exceed_the_limit_of_the_state_are_refused_and_others_are_applied() -> None:
    bench = Bench()
    room = 2 * (KEY_COST_BYTES + 1 + 1_000)
    bench.commit(open_group("n2", 1, ANN), limits_group(Limits(1, 9, 1 << 20, room)))
    session = PLACES
    commands = [put(b"a", bytes(1_000)), put(b"b", bytes(1_000)), put(b"c", b""), put(b"a", b""), put(b"a", bytes(1_000))]
    bench.replica.receive_client("ann's", Submit(session, 0, [6], [put(b"c", b"")]), bench.now, ANN)
    effects = bench.commit(commands_group(session, 0, [1, 2, 3, 4, 5], commands, ANN))
    ((_, outcome),) = effects.clients
    assert [msgpack.unpackb(result)[0] == FULL for result in outcome.results] == [False, False, True, False, False]
    chunks = bench.state.snapshot()
    bench.state.restore(chunks)
    ((_, outcome),) = bench.commit(commands_group(session, 0, [6], [put(b"c", b"")], ANN)).clients
    assert msgpack.unpackb(outcome.results[0])[0] == FULL, "a restored state keeps its limit"


class Buggy(KvMachine):
    """A machine with a bug for one value. Another value makes it run out of memory."""

    def _apply_one(self, data: bytes) -> bytes:
        if b"bug" in data:
            raise KeyError("a bug")
        if b"memory" in data:
            raise MemoryError
        return super()._apply_one(data)


def test_a_command_that_triggers_a_bug_changes_nothing_and_the_commands_around_it_take_effect() -> None:
    bench = Bench(machine=Buggy())
    bench.commit(open_group("n2", 1, ANN))
    commands = [put(b"a", b"1"), put(b"b", b"bug"), put(b"c", b"3")]
    before = bench.state.machine.digest()
    state = bench.commit(commands_group(PLACES, 0, [2], [put(b"b", b"bug")], ANN))
    assert bench.state.machine.digest() == before
    assert not state.events
    bench.commit(commands_group(PLACES, 0, [3, 4, 5], commands, ANN))
    results = [bench.state.sessions._table[PLACES].done[seq][4] for seq in (2, 3, 4, 5)]
    assert [msgpack.unpackb(result)[0] for result in results] == [FAILED, OK, FAILED, OK]
    assert msgpack.unpackb(bench.state.query(get(b"b"))) == [None]


def test_an_error_that_only_this_node_may_have_stops_it_so_that_it_skips_no_entry() -> None:
    bench = Bench(machine=Buggy())
    bench.commit(open_group("n2", 1, ANN))
    with pytest.raises(ApplyFailed, match=r"entry 2 could not be applied \(MemoryError"):
        bench.commit(commands_group(PLACES, 0, [1], [put(b"b", b"memory")], ANN))


def test_many_failed_compare_and_sets_on_a_long_value_take_little_memory() -> None:
    bench = Bench()
    bench.commit(open_group("n2", 1, ANN), commands_group(PLACES, 0, [1], [put(b"k", bytes(1 << 20))], ANN))
    commands = [cas(b"k", b"", b"")] * 3_000
    assert sum(map(len, commands)) < 36_000
    effects = bench.commit(commands_group(PLACES, 0, range(2, 3_002), commands, ANN))
    assert sum(map(len, bench.state.snapshot())) < 2 << 20
    assert not effects.events


def test_requests_that_are_never_proposed_leave_nothing_in_memory() -> None:
    """A client that invents session numbers must not fill the memory of a node."""
    bench = Bench()
    bench.lead()
    writes = bench.replica.writes
    for name in range(PLACES * 900, PLACES * 940, PLACES):
        propose(bench, "eve's", Submit(name, 0, [1], [b"no command"]), EVE)
    assert writes._waiters == {}
    for code in RefusalCode:
        bench.core.refusal = Refusal(code, "not now")
        propose(bench, "eve's", Submit(PLACES * 950, 0, [1], [put(b"k", b"")]), EVE)
        assert writes._waiters == {}


def test_the_first_limits_come_from_the_configuration_only_if_requests_are_signed() -> None:
    settings = Settings(max_sessions=7, limits_revision=3)
    first = settings.first_limits(signed=True)
    assert (first.sessions, first.revision) == (7, 0)
    assert settings.first_limits(signed=False) == DEFAULT


@pytest.mark.parametrize("revision", [1, 2])
def test_the_limits_event_names_exactly_the_limits_that_differ(revision: int) -> None:
    log = Limits(2, sessions=9)
    advice = "the limits in the log apply; to replace them, also raise limits.revision"
    differs = f"max_sessions is 7 here and 9 in the log: {advice}"
    assert Limits(revision, sessions=7).compare_with_log(log) == {**log.named(), "differs": differs}


@pytest.mark.parametrize("configured", [Limits(1, sessions=9), Limits(2, sessions=9), Limits(3, sessions=7)])
def test_the_limits_event_has_no_advice_if_the_limits_are_equal_or_will_be_replaced(configured: Limits) -> None:
    log = Limits(2, sessions=9)
    assert configured.compare_with_log(log) == log.named()
