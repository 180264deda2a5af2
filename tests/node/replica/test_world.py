"""Tests complete replicas with power cuts, partitions, slow disks and retrying clients. Besides the simulator's own oracles, two
more check every run: one counts appended tokens, and one audits the disks."""

import inspect
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgpack
import pytest
from busy_plans import SESSION_TTL_US, faulty_plan

from consensus import marks
from node.kv import KvMachine, append, get
from node.protocol import Code, DigestReport, Outcome, QueryRefused, Refused
from node.storage import journal, snapshot
from sim.check.audit.folders import Damage, Item
from sim.check.run.all_checks import check_everything
from sim.check.run.replicated import NodeState
from sim.virtual.base_world import BaseWorld
from sim.virtual.clients.client import Client
from sim.virtual.clients.connection import SimulatedConnection
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.oracle import Oracle
from sim.virtual.world import World, oracles_of

pytestmark = [pytest.mark.simulation, pytest.mark.medium]

SEEDS = 32
TOKENS_KEY = b"all"
"""The key to which `KvWorkload` appends tokens. Each token names the client, session and sequence number of its command."""


class TokensOccurOnce(Oracle):
    """A token occurs once in the final state if its append was acknowledged, and at most once otherwise. Unlike a replay of the
    log, this check does not rely on the session code."""

    def finished(self) -> None:
        sent, acknowledged = set(), set()
        for write in self.world.history:
            token = f"{write.client}.{write.session}.{write.seq};".encode()
            if write.command == append(TOKENS_KEY, token):
                sent.add(token)
                if write.outcome == "ok":
                    acknowledged.add(token)

        for host in self.world.hosts.values():
            (value,) = msgpack.unpackb(host.replica.state.query(get(TOKENS_KEY)))
            found = Counter(token + b";" for token in (value or b"").split(b";") if token)
            assert not [token for token, count in found.items() if count > 1], "tokens were appended twice"
            assert acknowledged <= set(found) <= sent
        self.world.notes["checked tokens"] += len(acknowledged)


class DisksExplainTheRun(Oracle):
    """The log in the archived segments explains the clients' history, every reported digest, and the final states."""

    listens = (DigestReport,)

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._reports: list[DigestReport] = []

    def said(self, host: Host, dest: str, message: Any) -> None:
        self._reports.append(message)

    def finished(self) -> None:
        world = self.world
        # The log may still grow, because idle sessions expire.
        assert world.timeline.run_until(world.timeline.now + 2_000_000, self._all_have_applied_everything)
        state = NodeState(KvMachine(), world.first_limits)
        checked = check_everything(
            world.history,
            {name: Path(name) for name in world.names},
            state,
            fresh_limit_us=world.settings.fresh,
            digests_at=sorted({report.index for report in self._reports}),
            source=self._read,
        )
        audit, replay = checked.audit, checked.replay

        assert audit.passed, audit
        assert not [finding for finding in checked.findings + replay.findings if not finding.passed]
        assert replay.acked_updates > 0
        assert replay.acked_updates_lost == 0
        for host in world.hosts.values():
            assert (host.applied, host.replica.state.chain.hex()) == (audit.agreed_index, audit.chain)
            assert host.replica.state.digest() == state.digest()
            assert not host.replica.quarantined
        for report in self._reports:
            assert (report.digest, report.chain) == (replay.digests[report.index], replay.chains[report.index])
        world.notes["checked writes"] += replay.acked_updates
        world.notes["checked digests"] += len(self._reports)

    def _all_have_applied_everything(self) -> bool:
        hosts = self.world.hosts.values()
        last_index = max(host.replica.core.observe().last_index for host in hosts)
        return all(host.applied == last_index for host in hosts)

    def _read(self, folder: Path) -> Iterator[Item]:
        for segment in journal.read_segments(self.world.hosts[folder.name].disk):
            for batch in segment.batches:
                for record in batch.records:
                    yield segment.name, record
            if segment.end != "clean":
                yield Damage(segment.name, segment.end, segment.message)


class SessionCounter(Oracle):
    """Counts expired sessions and repeated replies. The marks for these would count every node and every replay of the log."""

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        # Both are by node, as of the end of its previous turn.
        self._applied: Counter[str] = Counter()
        self._sessions: Counter[str] = Counter()

    def replied(self, host: Host, message: Any) -> None:
        if type(message) is Outcome and message.index <= self._applied[host.name]:
            self.world.notes["retries answered from memory"] += len(message.seqs)

    def turned(self, host: Host, local: int, again: bool) -> None:
        sessions = len(host.replica.state.sessions)
        if host.view.role == "leader" and sessions < self._sessions[host.name]:
            self.world.count("sessions expired")
        self._applied[host.name], self._sessions[host.name] = host.applied, sessions

    def went_down(self, host: Host) -> None:
        self._sessions[host.name] = 0


class ShufflingClient(Client):
    """Sometimes sends the commands of a request out of order. Also counts its refusals and hang-ups."""

    def _send_writes(self, session: int, seqs: list[int]) -> None:
        if self.rng.random() < 0.2:
            seqs = self.rng.sample(seqs, len(seqs))
        super()._send_writes(session, seqs)

    def _hang_up(self, name: str) -> None:
        if name in self.connections and self.world.hosts[name].running:
            self.world.count("hang-ups")
        super()._hang_up(name)

    def hear(self, carried: tuple[SimulatedConnection, Any]) -> None:
        _, message = carried
        if type(message) in (Refused, QueryRefused):
            self.world.count(f"{type(message).__name__}: {Code(message.code).name}")
        super().hear(carried)


class WorldWithShufflingClients(World):
    def make_client(self, name: str) -> Client:
        return ShufflingClient(self, self.hosts, name, self.plan.load)


def run_and_count(seed: int) -> Counter[str]:
    """Run and check one seed. Returns counts of the faults' effects, the marks, the answers and the checks."""
    marks.clear()
    plan = replace(faulty_plan(seed), coded=True)
    world = WorldWithShufflingClients(plan, [*oracles_of(plan), DisksExplainTheRun, TokensOccurOnce, SessionCounter])
    world.begin()
    world.timeline.run(plan.duration)

    before = {client: client.done for client in world.clients}
    deadline = plan.duration + 6 * SESSION_TTL_US
    assert world.timeline.run_until(deadline, lambda: all(client.done > done for client, done in before.items())), world.explain()
    world.settle()

    counts = world.notes + Counter(marks.reached())
    counts.update(f"answered: {query.consistency}" for query in world.history if query.op == "query" and query.outcome == "ok")
    return sum((fault.effects for fault in world.running), counts)


@pytest.fixture(scope="module")
def counts() -> Counter[str]:
    """The sum of `run_and_count` over all seeds."""
    total: Counter[str] = Counter()
    for seed in range(SEEDS):
        try:
            total += run_and_count(seed)
        except Exception as error:
            error.add_note(f"in seed {seed}")
            raise
    return total


def test_all_guarantees_hold_after_every_run_and_enough_was_checked(counts: Counter[str]) -> None:
    assert counts["checked writes"] > 100 * SEEDS
    assert counts["checked tokens"] > 30 * SEEDS
    assert counts["checked digests"] > 50 * SEEDS
    assert counts["answered: linearizable"] > 10 * SEEDS
    assert counts["answered: bounded"] > 10 * SEEDS
    assert counts["answered: any"] > 10 * SEEDS


def test_no_power_cut_leaves_a_damaged_snapshot_or_damages_durable_records(counts: Counter[str]) -> None:
    # A node would repair either, so the run would pass.
    damage = {
        "recovery: a damaged snapshot is passed over for an older one",
        "recovery: records that were durable are damaged, and later ones are intact",
    }

    source = inspect.getsource(snapshot) + inspect.getsource(journal)
    assert all(mark in source for mark in damage), "a mark was renamed"
    assert not damage & set(counts)


@pytest.mark.parametrize(
    ("effect", "least"),
    [
        ("nodes without power", 200),
        ("cut with unsynced bytes", 50),
        ("recovery: a torn tail is dropped", 5),
        ("cut that undid names", 3),
        ("snapshot", 300),
        ("installed", 8),
        ("leaders", 100),
        ("hang-ups", 100),
        ("retries answered from memory", 300),
        ("sessions expired", 5),
        ("Refused: UNKNOWN_SESSION", 5),
        ("Refused: FORGOTTEN", 3),
        ("Refused: NOT_LEADER", 100),
        ("QueryRefused: TOO_OLD", 50),
        ("QueryRefused: NO_QUORUM", 50),
    ],
)
def test_the_faults_really_had_effects(counts: Counter[str], effect: str, least: int) -> None:
    assert counts[effect] >= least
