"""Conformance tests for all implementations of `consensus.core.Core`.

For a protocol of your own: `ridethrough partition conform --protocol module:Class`, with `Class(node, members,
rng)` or a `sim.virtual.subjects.ProtocolSubject` of that name. Most rules are checked by `protocol_bench.Bench`, after every
input of every core in all of these tests.
"""

import dataclasses
import itertools
from collections.abc import Callable, Sequence
from random import Random
from typing import Any

import pytest

from consensus import wire
from consensus.bft.core import BftCore
from consensus.bft.timing import Timing
from consensus.core import Core, Out
from sim.conformance.options import chosen
from sim.conformance.protocol_bench import LEADERLESS, Bench, durable_state, storm
from sim.explore.replay import verdict_lines
from sim.explore.request import Request
from sim.explore.swarm import Options, draw, usual_nodes
from sim.explore.walks.search import walk_seed
from sim.explore.worker import run_plan
from sim.faults.byzantine.committee import committee, notary
from sim.virtual import subjects
from sim.virtual.plan import Plan
from sim.virtual.records.result import LIVENESS
from sim.virtual.records.trace import Trace
from sim.virtual.subjects import ProtocolSubject
from sim.virtual.world import observed

pytestmark = pytest.mark.simulation

BUILT_IN = ["raft", "bft"]
SMALL = Plan(0, timing={"retain_bytes": 300})
"""For protocols with this option: compaction keeps only few old entries."""


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "spec" in metafunc.fixturenames:
        chosen(metafunc.config, "protocol")  # raises an error if the option is invalid
        own = getattr(metafunc.config.option, "contract_protocol", None)
        metafunc.parametrize("spec", BUILT_IN if own is None else [own], scope="module")


@pytest.fixture(scope="module")
def subject(spec: str) -> ProtocolSubject:
    return subjects.protocol(spec)


@pytest.fixture(scope="module")
def make(subject: ProtocolSubject) -> Callable[[str, Sequence[str], Random], Core]:
    if subject.name == "bft":
        return plain_bft
    plan = dataclasses.replace(SMALL, timing=SMALL.timing if subject.name == "raft" else {})
    return lambda node, members, rng: subject.core(node, members, rng, plan)


def plain_bft(node: str, members: Sequence[str], rng: Random) -> Core:
    """Returns the simulator's BFT core with small limits. It does not check requests, because the payloads in these tests are
    arbitrary bytes."""
    timing = Timing(round=100_000, idle=50_000, resend=80_000, mark_heights=4, snapshot_bytes=3_000, turns=4, exile=12)
    keyring = notary(tuple(members), 0).keyring(node)
    return BftCore(node, committee(members), keyring, rng, timing)


def lead(bench: Bench) -> Any:
    """Wait until there is a leader, and return it."""
    assert bench.run(20_000_000, lambda: bench.leader() is not None), f"nobody leads: {bench.explain()}"
    return bench.leader()


def expendable(bench: Bench, subject: ProtocolSubject) -> list[str]:
    """Returns as many nodes as may fail at the same time. Skips the test if the protocol needs every node for progress."""
    count = len(bench.names)
    spare = min(subject.budget(count), count - subject.quorum(count))
    found = bench.names[max(subject.vital, 1) :][: max(spare, 0)]
    if not found:
        pytest.skip(f"{subject.name} makes no progress without any of its {count} nodes")
    return found


# ------------------------------------------------------------------------------------------------------ progress


@pytest.mark.parametrize("size", [2, 3, 4, 5, 7])
def test_every_node_delivers_the_entries_proposed_to_the_leader_in_order(size: int, make: Any) -> None:
    bench = Bench(make, size, seed=size)
    leader = lead(bench)
    for number in range(20):
        assert bench.propose(leader, b"%d/a" % number, b"%d/b" % number) is None
        bench.run(3_000)
    bench.settle()
    wanted = [b"%d/%s" % (number, half) for number in range(20) for half in (b"a", b"b")]
    if bench.leaderless:
        # Payloads are distributed separately, so they are committed once each, in any order.
        assert bench.run(10_000_000, lambda: len(bench.payloads()) > len(wanted))
        assert sorted(set(bench.payloads()) & set(wanted)) == sorted(wanted)
        assert len(bench.payloads()) == len(set(bench.payloads()))
    else:
        assert bench.payloads()[: len(wanted)] == wanted


def test_a_cluster_of_one_node_commits_entries_or_is_refused_with_a_reason(make: Any) -> None:
    try:
        bench = Bench(make, 1)
    except ValueError as error:
        if not str(error):
            pytest.fail("a cluster of one node is refused without a reason")
        return
    leader = lead(bench)
    assert bench.propose(leader, b"alone") is None
    bench.settle()
    assert b"alone" in bench.payloads()
    bench.crash("n1")
    bench.settle()


@pytest.mark.parametrize("size", [3, 5])
def test_a_minority_can_be_down_and_catches_up_afterwards(size: int, make: Any, subject: ProtocolSubject) -> None:
    bench = Bench(make, size, seed=1)
    away = expendable(bench, subject)
    bench.settle()
    for name in away:
        bench.crash(name)
    for number in range(30):
        assert bench.run(20_000_000, lambda: bench.leader() is not None)
        node = bench.leader()
        assert node is not None
        bench.propose(node, b"%d" % number * 20)
        bench.run(20_000)
        if number % 10 == 9:
            for name in bench.names:
                bench.snapshot(name)
    assert len(bench.payloads()) > 25
    bench.settle()


def test_read_barriers_are_answered_or_refused_and_cover_all_earlier_commits(make: Any) -> None:
    """`Bench` checks for every answer that it is not too old."""
    bench = Bench(make, 3, seed=2)
    bench.settle()
    for token in range(40):
        leader = lead(bench)
        bench.propose(leader, b"%d" % token)
        for number, node in enumerate(bench.hosts.values()):
            bench.read(node, 10 * token + number)
        bench.run(token * 200)
    assert bench.run(20_000_000, lambda: not any(node.reads for node in bench.hosts.values()))
    assert bench.stats["reads"] >= 20


def test_every_node_serves_read_barriers_unless_the_protocol_has_vital_members(make: Any, subject: ProtocolSubject) -> None:
    bench = Bench(make, 3, seed=7)
    bench.settle()
    tokens = itertools.count()
    for node in [lead(bench)] if subject.vital else bench.hosts.values():
        served = bench.stats["reads"]
        for _ in range(20):
            bench.read(node, next(tokens))
            if bench.run(500_000, lambda: bench.stats["reads"] > served):  # noqa: B023 (it is called at once)
                break
        else:
            pytest.fail(f"{node.name} serves no read barrier in a healthy cluster; a follower must ask its leader for one")


@pytest.mark.parametrize("seed", range(3))
def test_a_leader_that_is_cut_off_passes_no_read_barrier_that_misses_its_successors_entries(seed: int, make: Any) -> None:
    """Campaigns seldom find this: their clients also write to the old leader, and its barriers may wait for those entries."""
    bench = Bench(make, 4, seed)
    bench.settle()
    old, before = lead(bench), len(bench.payloads())
    bench.arrives = lambda source, dest, data: old.name not in (source, dest)
    for token in range(600):
        for node in bench.hosts.values():
            if node is not old and node.up.observe().role in ("leader", LEADERLESS):
                bench.propose(node, b"%d" % token)
                break
        bench.run(5_000)
        bench.read(old, token)  # `Bench` checks the answer
        if len(bench.payloads()) > before + 5:
            break
    bench.arrives = lambda source, dest, data: True
    bench.settle()


# ------------------------------------------------------------------------------------------------------ rules 1 to 5


@pytest.mark.parametrize("seed", range(3))
def test_random_walks_break_no_rule_of_safety(seed: int, spec: str) -> None:
    request = Request(Options(protocol=spec, nodes=usual_nodes(spec))).with_machine(None)
    failure = walk_seed(request, seed).failure
    if failure is not None and failure.outcome != LIVENESS:
        pytest.fail("\n".join(verdict_lines(run_plan(request, failure.plan, Trace())[0])), pytrace=False)


@pytest.mark.parametrize("seed", range(4))
def test_after_power_cuts_of_all_nodes_no_delivered_entry_is_lost(seed: int, make: Any) -> None:
    bench = Bench(make, 3, seed)
    for moment in range(25):
        node = bench.leader()
        if node is not None:
            bench.propose(node, b"%d" % moment)
        for _ in range(bench.rng.randrange(60)):
            bench.step()
        for name in bench.names:
            bench.crash(name)
        for name in bench.names:
            bench.boot(name)
    bench.settle(60_000_000)


def test_no_entries_are_delivered_while_all_disks_are_stalled(make: Any) -> None:
    bench = Bench(make, 3, seed=3)
    bench.settle()
    for node in bench.hosts.values():
        node.stalled = True
    before = {name: node.index for name, node in bench.hosts.items()}
    durable = len(bench.committed)
    leader = lead(bench)
    for number in range(10):
        bench.propose(leader, b"%d" % number)
        bench.run(20_000)
    assert len(bench.committed) == durable
    assert {name: node.index for name, node in bench.hosts.items()} == before
    bench.settle()


def test_a_node_whose_disk_does_not_sync_delivers_no_entries_while_the_others_do(make: Any, subject: ProtocolSubject) -> None:
    bench = Bench(make, 3, seed=4)
    bench.settle()
    slow = bench.hosts[expendable(bench, subject)[0]]
    slow.stalled = True
    bench.run(50_000)  # finish what was in progress when the disk stalled
    before, common = slow.index, len(bench.committed)
    for number in range(30):
        node = lead(bench)
        bench.propose(node, b"%d" % number)
        bench.run(60_000)
    assert len(bench.committed) > common + 10
    assert slow.index == before
    bench.settle()


@pytest.mark.parametrize("seed", range(4))
def test_state_records_and_snapshot_are_all_that_a_restart_needs(seed: int, make: Any) -> None:
    """Each snapshot replaces the whole journal by the state records. After about half of them, the node restarts."""
    bench = Bench(make, 3, seed)
    for number in range(25):
        node = bench.leader()
        if node is not None:
            bench.propose(node, b"%d" % number * 10)
        bench.run(bench.rng.choice((20_000, 200_000)))
        name = bench.rng.choice(bench.names)
        bench.snapshot(name)
        if bench.rng.random() < 0.5:
            bench.crash(name)
            bench.boot(name)
    bench.settle(60_000_000)
    assert any(node.snapshot is not None for node in bench.hosts.values())


@pytest.mark.parametrize("seed", range(3))
def test_the_same_inputs_lead_to_the_same_outputs(seed: int, make: Any) -> None:
    bench = Bench(make, 3, seed, loss=0.05)
    storm(bench, 60)
    bench.replay()
    assert sum(len(life.inputs) for life in bench.lives) > 200


# ------------------------------------------------------------------------------------------------------ other rules


def test_a_node_that_does_not_lead_refuses_entries_and_they_are_never_committed(make: Any) -> None:
    bench = Bench(make, 5, seed=5)
    if bench.leaderless:
        everybody_takes_requests(bench)
        return
    refused = 0
    for number in range(60):
        for node in bench.hosts.values():
            payload = b"%d/%s" % (number, node.name.encode())
            leads = node.up.observe().role == "leader"
            refusal = bench.propose(node, payload)
            assert leads or refusal is not None, f"{node.name} does not lead, and accepts"
            refused += refusal is not None
        bench.run(10_000)
    assert refused > 100
    bench.settle()
    assert bench.refused


def everybody_takes_requests(bench: Bench) -> None:
    """Every node accepts requests. Each payload is eventually committed, or was refused with a reason."""
    for number in range(20):
        for node in bench.hosts.values():
            bench.propose(node, b"%d/%s" % (number, node.name.encode()))
        bench.run(10_000)
    bench.settle()
    assert bench.run(10_000_000, lambda: set(bench.accepted) <= set(bench.payloads()))
    assert len(bench.accepted) > 80


class Stranger:
    """A message that belongs to no protocol."""


def test_messages_from_other_senders_than_peers_and_of_other_protocols_are_ignored(make: Any) -> None:
    bench = Bench(make, 3, seed=6)
    heard: list[Any] = []
    plain = bench.deliver

    def deliver(sender: str, receiver: str, data: bytes) -> None:
        heard.append(wire.decode(data))
        plain(sender, receiver, data)

    bench.deliver = deliver  # type: ignore[method-assign]
    bench.settle()
    bench.run(200_000)
    assert heard
    kinds = {type(message): message for message in heard}
    for node in bench.hosts.values():
        core = node.up
        before = durable_state(core.observe()), core.state_records(), core.deadline
        # If the members can change, an unknown sender may be a new one.
        strangers = () if hasattr(core, "change_members") else ("n9", "")
        given = [(sender, message) for message in kinds.values() for sender in (*strangers, node.name)]
        foreign: tuple[Any, ...] = (None, b"", 7, [], {}, Stranger())
        given += [(other, what) for other in bench.names for what in foreign]
        for sender, message in given:
            out = Out()
            out.ticket = node.out.ticket
            core.receive(sender, message, bench.now, out)
            asked = out.records, out.now, out.wait, out.committed, out.reads, out.refused_reads, out.install
            assert not any(asked), f"{node.name} answers {sender!r} who says {message}: {asked}"
            assert (durable_state(core.observe()), core.state_records(), core.deadline) == before
    bench.settle()


@pytest.mark.parametrize("seed", range(4))
def test_messages_that_arrive_again_much_later_do_no_harm(seed: int, make: Any) -> None:
    bench = Bench(make, 3, seed)
    heard: list[tuple[str, str, bytes]] = []
    plain = bench.deliver

    def deliver(sender: str, receiver: str, data: bytes) -> None:
        heard.append((sender, receiver, data))
        plain(sender, receiver, data)

    bench.deliver = deliver  # type: ignore[method-assign]
    storm(bench, 50)
    for _ in range(150):
        plain(*bench.rng.choice(heard))
        if bench.rng.random() < 0.3:
            bench.run(20_000)
    bench.settle(60_000_000)


@pytest.mark.parametrize("seed", range(3))
def test_resigning_is_safe_at_any_time_and_a_node_that_has_resigned_never_leads_again(
    seed: int, make: Any, subject: ProtocolSubject
) -> None:
    """`Bench` checks after every input that the node does not lead."""
    bench = Bench(make, 5, seed)
    bench.run(bench.rng.choice((0, 100_000, 400_000)))
    others = bench.names[subject.vital :]
    for name in bench.rng.sample(others, min(2, len(others))):
        bench.resign(bench.hosts[name])
        bench.run(bench.rng.choice((1_000, 300_000)))
        bench.resign(bench.hosts[name])
    if not subject.vital:
        leader = lead(bench)
        bench.resign(leader)
        bench.crash(leader.name)
        bench.run(100_000)
        bench.boot(leader.name)
    bench.settle()
    for node in bench.hosts.values():
        bench.resign(node)
    bench.run(2_000_000)
    assert bench.leader() is None
    before = len(bench.committed)
    bench.run(2_000_000)
    assert len(bench.committed) == before, "the log grows although no node leads"


def test_a_simulated_cluster_of_replicas_with_this_protocol_survives_random_faults(spec: str) -> None:
    """Runs the simulator with all oracles and checks, and with random faults."""
    for seed in range(4):
        plan = draw(seed, Options(protocol=spec))
        result = observed(dataclasses.replace(plan, duration=4_000_000, operations=60, coded=seed == 0)).run()
        assert result.outcome == "ok", f"seed {seed}: {result.oracle}: {result.text}"
        assert result.acknowledged > 20
