"""Tests of a diverged BFT member that asks a Byzantine peer for a snapshot."""

from collections.abc import Callable

import pytest

from node.kv import put
from node.protocol import Chunk, StateOffer
from node.storage.snapshot import make_manifest, newest
from sim.virtual.hosts.host import Host
from sim.virtual.plan import Plan
from sim.virtual.world import World, oracles_of

FALSE_ROUND = 1_000_000
"""The journal has no block of this round, and so none from which a restart could continue."""


def run_until(world: World, condition: Callable[[], object]) -> None:
    assert world.timeline.run_until(world.timeline.now + 20_000_000, lambda: bool(condition()))


def diverged_member(patch: pytest.MonkeyPatch) -> tuple[World, Host, Host]:
    """Return a cluster, a member in quarantine, and the peer that it has just asked for a snapshot. No peer answers by itself."""
    plan = Plan(3, protocol="bft", nodes=4, clients=2, timing={"snapshot_bytes": 30_000, "mark_heights": 4})
    world = World(plan, oracles_of(plan))
    world.begin()
    victim = world.hosts["n1"]
    run_until(world, lambda: victim.replica.snapshot_index)

    asked = []
    for peer in world.hosts.values():
        patch.setattr(peer.replica._snapshots, "offer", lambda *_, peer=peer: asked.append(peer))
    victim.replica.state.machine.apply([put(b"not in", b"the log")])
    world.damage.note_divergence(victim.name, victim.applied, "its memory was at fault")
    run_until(world, lambda: asked and victim.applied <= asked[0].applied <= victim.replica._backlog.last_index)

    return world, victim, asked[0]


def send_snapshot(sender: Host, receiver: Host, index: int, term: int, chain: bytes, chunks: list[bytes]) -> None:
    manifest = make_manifest(sender.identity, index, term, chain, sender.world.names, chunks)
    meta = manifest.meta
    receiver.hear_peer(sender.name, StateOffer(index, term, chain, [*meta.members], meta.root, meta.size))
    pieces = [manifest.encode(), *chunks]
    for number, piece in enumerate(pieces):
        receiver.hear_peer(sender.name, Chunk(index, number, len(pieces), piece))


def send_checkpoint_with_a_false_round(liar: Host, victim: Host) -> None:
    meta, chunks = newest(liar.disk, liar.identity)
    send_snapshot(liar, victim, meta.index, FALSE_ROUND, meta.chain, chunks)


def send_state_between_checkpoints(liar: Host, victim: Host) -> None:
    state = liar.replica.state
    send_snapshot(liar, victim, state.applied_index, FALSE_ROUND, state.chain, state.snapshot())


@pytest.mark.parametrize("lie", [send_checkpoint_with_a_false_round, send_state_between_checkpoints])
def test_a_diverged_member_stores_no_snapshot_that_contradicts_its_log(lie: Callable[[Host, Host], None]) -> None:
    with pytest.MonkeyPatch.context() as patch:
        world, victim, liar = diverged_member(patch)
        lie(liar, victim)
        world.timeline.run(world.timeline.now + 50_000)  # long enough to write a snapshot

    victim.cut_power()
    victim.boot()

    assert victim.replica is not None, victim.lost
    stored, _ = newest(victim.disk, victim.identity)
    assert stored.term != FALSE_ROUND, "a start from it drops the blocks after the checkpoint"
    run_until(world, lambda: not victim.replica.quarantined)


def test_an_honest_peers_checkpoint_repairs_the_member_without_waiting_for_the_next_one(monkeypatch: pytest.MonkeyPatch) -> None:
    world, victim, peer = diverged_member(monkeypatch)
    meta, chunks = newest(peer.disk, peer.identity)

    send_snapshot(peer, victim, meta.index, meta.term, meta.chain, chunks)

    run_until(world, lambda: not victim.replica.quarantined)
    assert victim.replica.snapshot_index == meta.index
