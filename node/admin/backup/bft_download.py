"""Fetches the history of a running BFT cluster over the network, for a backup. No member is trusted. There are three steps:

1. Ask all members for their highest quorum certificate, until a quorum has answered. Every acknowledged write is in the block of
   the highest one, or below it (the proof is in `consensus.bft.reads`).
2. From one member, fetch its newest checkpoint certificate and the blocks after it, until a block of that round or a later one is
   final. A member that is behind must catch up first.
3. From the same member, fetch the snapshot that the checkpoint names, as for Raft (`node.admin.backup.download`).

Everything is verified as it arrives. If a member fails or is too slow, the next one is asked."""

from __future__ import annotations

import math
from contextlib import aclosing
from itertools import islice
from typing import Final

import trio

from consensus.bft.block import decode_block
from consensus.bft.certificates import decode_qc
from node.admin.backup.bft_history import History, PublicKeys
from node.admin.backup.bft_salvage import Snapshot
from node.admin.backup.download import FAILURES, POLL_S, Dial, Overtaken, Source, dialer
from node.admin.errors import FAILED, ClusterError
from node.admin.progress import Watch
from node.io.client.file import ClusterAddress
from node.io.config.config import Member
from node.protocol import Chunk, ChunkRequest, HistoryPart, HistoryRequest

MEMBER_S: Final = 20.0
SLOWEST_BYTES_A_SECOND: Final = 100_000
"""A member has MEMBER_S, and the time that its verified data takes at this rate. So a Byzantine one cannot hold a backup up."""
ATTEMPTS: Final = 3
"""How often each member is asked, whatever its failure."""
OVERTAKEN_S: Final = 60.0
"""For so long after that, a member is asked again if it lacks what it has named. Under load, an honest one may not have written
the signed snapshot yet, or delete the blocks after it. With several operators, there is no other member to ask."""


async def fetch(where: ClusterAddress, signers: PublicKeys, progress: Watch) -> tuple[History, Snapshot | None]:
    """Return a history in which every write that was acknowledged before this call is final, and the snapshot of its checkpoint
    if it has one. `where`: with the operator's certificate. Raises ClusterError, with the reason of each member."""
    return await fetch_with(dialer(where), where.members, signers, progress)


async def fetch_with(
    dial: Dial, members: tuple[Member, ...], signers: PublicKeys, progress: Watch
) -> tuple[History, Snapshot | None]:
    """Like `fetch`, on the connections that `dial` opens."""
    progress(0, "asking a quorum how far the log is")
    rounds = await _certified_rounds(dial, members, signers)
    # Those that have answered come first, the furthest before the others.
    candidates = sorted(members, key=lambda member: rounds.get(member.id, -1), reverse=True)
    reasons: dict[str, str] = {}
    attempt, deadline = 0, math.inf
    while candidates:
        attempt += 1
        overtaken = []
        for member in candidates:
            reasons[member.id] = "it is too slow, or its log does not reach the newest writes"
            with trio.move_on_after(MEMBER_S) as limit:
                try:
                    async with aclosing(await dial(member)) as frames:
                        source = Source(member.id, frames, signers.committee.cluster, progress)
                        return await _download(source, signers, max(rounds.values()), limit)
                except (*FAILURES, ValueError) as error:
                    reasons[member.id] = str(error) or "the connection broke"
                    if isinstance(error, Overtaken):
                        overtaken.append(member)
        if attempt >= ATTEMPTS:
            deadline = min(deadline, trio.current_time() + OVERTAKEN_S)
            candidates = overtaken if trio.current_time() < deadline else []
            await trio.sleep(POLL_S)
    raise ClusterError(f"there is no backup, because no member could send one. {_listed(reasons)}", FAILED)


async def _certified_rounds(dial: Dial, members: tuple[Member, ...], signers: PublicKeys) -> dict[str, int]:
    """Return member -> the round of its highest certificate, for a quorum. Raises ClusterError."""
    committee = signers.committee
    rounds: dict[str, int] = {}
    reasons = {member.id: f"no answer within {MEMBER_S:g} s" for member in members}

    async def ask(member: Member) -> None:
        try:
            frames = await dial(member)
            try:
                source = Source(member.id, frames, committee.cluster, lambda percent, problem: None)
                await source.greet()
                part = await source.ask_until_done(HistoryRequest(0), HistoryPart)
                rounds[member.id] = signers.certified_round(decode_qc(part.high_qc))
                del reasons[member.id]
                if committee.is_quorum(rounds):
                    nursery.cancel_scope.cancel()
            finally:
                await frames.aclose()
        except (*FAILURES, ValueError) as error:
            reasons[member.id] = str(error) or "the connection broke"

    with trio.move_on_after(MEMBER_S):
        async with trio.open_nursery() as nursery:
            for member in members:
                nursery.start_soon(ask, member)
    if not committee.is_quorum(rounds):
        raise ClusterError(
            f"there is no backup: it could lack acknowledged writes, because {len(rounds)} members have said how far the log is,"
            f" and a quorum is {committee.quorum}. {_listed(reasons)}. If too many members have lost their disks, recover"
            " from copies of the intact ones, with --disk; see docs/how-to/back-up-and-recover.md",
            FAILED,
        )
    return rounds


async def _download(source: Source, signers: PublicKeys, round: int, limit: trio.CancelScope) -> tuple[History, Snapshot | None]:
    """Fetch a history that is final up to `round`. Raises ValueError if something is invalid, or one of `FAILURES`."""

    def arrived(size_bytes: int) -> None:
        limit.deadline += size_bytes / SLOWEST_BYTES_A_SECOND

    await source.greet()
    history = History(signers, (await source.ask_until_done(HistoryRequest(0), HistoryPart)).checkpoint)
    meta = history.checkpoint.checkpoint.meta(signers.committee.members) if history.checkpoint else None
    # The member keeps a snapshot that is being fetched, but not the blocks. So claim the snapshot, and fetch the blocks first.
    if meta is not None and not (await source.ask_until_done(ChunkRequest(meta.index, 0), Chunk)).pieces:
        raise Overtaken(f"it does not have the signed snapshot of entry {meta.index}")
    while history.final_round < round:
        part = await source.ask_until_done(HistoryRequest(history.height + 1), HistoryPart)
        remaining = iter(part.batches)
        for encoded in part.blocks:
            batches = list(islice(remaining, len(decode_block(encoded).payload)))
            history.add(encoded, batches)
            arrived(len(encoded) + sum(map(len, batches)))
        if not part.blocks:
            await trio.sleep(POLL_S)
    if meta is None:
        return history, None
    assembly = await source.pieces(meta, arrived)
    return history, (assembly.manifest, assembly.chunks)


def _listed(reasons: dict[str, str]) -> str:
    return ". ".join(f"{node}: {reason}" for node, reason in sorted(reasons.items()))
