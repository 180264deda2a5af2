"""Fetches the history of a running BFT cluster over the network, for a backup. No member is trusted. There are three steps:

1. Ask all members for their highest quorum certificate, until a quorum has answered. Every acknowledged write is in the block of
   the highest one, or below it (the proof is in `consensus.bft.storage.reads`).
2. From one member, fetch its newest checkpoint certificate and the blocks after it, until a block of that round or a later one is
   final. A member that is behind must catch up first.
3. From the same member, fetch the snapshot that the checkpoint names, as for Raft (`node.admin.backup.download`).

Everything is verified as it arrives. If a member fails, the next one is asked. Only a comparison shows whether a member is
slow or the network is. So while steps 2 and 3 go on, other members are tried beside it, and the first complete download wins.

If a member shows the handover of a later committee, all steps begin again with that one. No backup is made of a history that ends
its epoch, because the next committee may have acknowledged writes. Once it has, every quorum in step 1 has an honest member that
shows the handover, or leads step 2 to that end (`consensus.bft.epochs.lineage`)."""

import math
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass
from itertools import islice
from typing import Final

import trio

from consensus.bft.block import decode_block
from consensus.bft.certificates import decode_qc
from consensus.bft.roster import Roster
from node.admin.backup.bft_history import History, PublicKeys
from node.admin.backup.bft_salvage import Snapshot
from node.admin.backup.download import FAILURES, POLL_S, Dial, Overtaken, Source, dialer, open_source
from node.admin.errors import FAILED, ClusterError
from node.admin.progress import Watch
from node.io.client.file import ClusterAddress
from node.io.config.committees import member_of
from node.io.config.config import Member
from node.protocol import Chunk, ChunkRequest, HistoryPart, HistoryRequest

MEMBER_S: Final = 20.0
SLOWEST_BYTES_A_SECOND: Final = 100_000
"""A member has MEMBER_S, and the time that the verified data of all members takes at this rate, because they may share a link."""
RIVAL_AFTER_S: Final = 2.0
"""After this time, one more member is asked. At most one more than may fail are asked at once, so one of them is correct."""
TRIAL_S: Final = 1.0
TRIAL_BYTES: Final = 4 << 20
REST_FACTOR: Final = 3
"""After TRIAL_S or later, a rival is dropped if an earlier member has sent TRIAL_BYTES of its snapshot meanwhile, and the rival
less than twice as much. The next one is asked after REST_FACTOR times as long as that took. So where all are equally fast, little
is fetched twice."""
ATTEMPTS: Final = 3
"""How often each member is asked, whatever its failure."""
OVERTAKEN_S: Final = 60.0
"""For so long after that, a member is asked again if it lacks what it has named. Under load, an honest one may not have written
the signed snapshot yet, or delete the blocks after it. With several operators, there is no other member to ask."""


class _Succeeded(Exception):
    """The committee has ended. `signers`: a later one."""

    def __init__(self, signers: PublicKeys) -> None:
        super().__init__(f"the committee of epoch {signers.committee.epoch} has taken over")
        self.signers = signers


async def fetch(where: ClusterAddress, signers: PublicKeys, progress: Watch) -> tuple[History, Snapshot | None]:
    """Return a history in which every write that was acknowledged before this call is final, and the snapshot of its checkpoint
    if it has one. `where`: with the operator's certificate. The history is of a later committee than `signers` if that has
    ended. Raises ClusterError, with the reason of each member."""
    while True:
        roster = signers.lineage.newest
        dial = dialer(where, [member.authority for member in roster.members])
        try:
            return await fetch_with(dial, _addresses(roster, where.members), signers, progress)
        except* _Succeeded as news:
            signers = next(error.signers for error in news.exceptions if isinstance(error, _Succeeded))


def _addresses(roster: Roster, configured: tuple[Member, ...]) -> tuple[Member, ...]:
    """Return the roster's members. An address in the client's file has priority, because this machine may need another one."""
    by_name = {member.id: member for member in configured}
    found = [by_name.get(member.name) or member_of(member) for member in roster.members]
    return tuple(member for member in found if member is not None)


async def fetch_with(
    dial: Dial, members: tuple[Member, ...], signers: PublicKeys, progress: Watch
) -> tuple[History, Snapshot | None]:
    """Like `fetch`, for one committee, on the connections that `dial` opens. Raises a group of `_Succeeded` if it has ended."""
    progress(0, "asking a quorum how far the log is")
    rounds = await _certified_rounds(dial, members, signers)
    # Those that have answered come first, the furthest before the others.
    candidates = sorted(members, key=lambda member: rounds.get(member.id, -1), reverse=True)
    return await _Race(dial, candidates, signers, max(rounds.values()), progress).run()


@dataclass(eq=False)
class _Attempt:
    """The download from one member. `earlier`: the attempts that were running when it began -> their `snapshot_bytes` then."""

    member: Member
    limit: trio.CancelScope
    began_s: float
    earlier: dict[_Attempt, int]
    verified_bytes: int = 0
    snapshot_bytes: int = 0
    percent: int = 0
    dropped: bool = False

    def is_needless(self, running: list[_Attempt]) -> bool:
        """Return whether an earlier attempt is about as fast as this one. Count only the bytes of the earlier attempt's snapshot,
        because a Byzantine member can fake progress by sending old blocks."""
        gains = [other.snapshot_bytes - before for other, before in self.earlier.items() if other in running]
        gained = max(gains, default=0)
        return gained >= TRIAL_BYTES and self.verified_bytes < 2 * gained


class _Race:
    """Downloads from the candidates, in their order, until one has sent a history that is final up to `round`."""

    def __init__(self, dial: Dial, candidates: list[Member], signers: PublicKeys, round: int, progress: Watch) -> None:
        self._dial = dial
        self._signers = signers
        self._round = round
        self._progress = progress
        self._waiting = deque(candidates)
        self._running: list[_Attempt] = []
        self._rival_at_s = 0.0
        self._failures: Counter[str] = Counter()
        self._overtaken_until_s = math.inf
        self._reasons: dict[str, str] = {}
        self._result: tuple[History, Snapshot | None] | None = None

    async def run(self) -> tuple[History, Snapshot | None]:
        """Return the first complete download. Raises ClusterError."""
        async with trio.open_nursery() as nursery:
            while self._waiting or self._running:
                now = trio.current_time()
                self._drop_needless(now)
                has_room = len(self._running) <= self._signers.committee.stop and now >= self._rival_at_s
                if self._waiting and (has_room or not self._running):
                    earlier = {other: other.snapshot_bytes for other in self._running}
                    attempt = _Attempt(self._waiting.popleft(), trio.CancelScope(deadline=now + MEMBER_S), now, earlier)
                    self._running.append(attempt)
                    self._rival_at_s = now + RIVAL_AFTER_S
                    nursery.start_soon(self._try, attempt, nursery.cancel_scope)
                await trio.sleep(POLL_S)
        if self._result is None:
            raise ClusterError(f"there is no backup, because no member could send one. {_listed(self._reasons)}", FAILED)
        return self._result

    def _drop_needless(self, now: float) -> None:
        for attempt in self._running:
            if not attempt.dropped and now - attempt.began_s >= TRIAL_S and attempt.is_needless(self._running):
                attempt.dropped = True
                attempt.limit.cancel()
                self._rival_at_s = now + max(RIVAL_AFTER_S, REST_FACTOR * (now - attempt.began_s))

    async def _try(self, attempt: _Attempt, race: trio.CancelScope) -> None:
        def arrived(size_bytes: int, of_snapshot: bool) -> None:
            attempt.verified_bytes += size_bytes
            attempt.snapshot_bytes += size_bytes if of_snapshot else 0
            for running in self._running:
                running.limit.deadline += size_bytes / SLOWEST_BYTES_A_SECOND

        def progress(percent: int, problem: str) -> None:
            attempt.percent = percent
            if percent >= max(running.percent for running in self._running):
                self._progress(percent, problem)

        member, overtaken = attempt.member, False
        reason = "it is too slow, or its log does not reach the newest writes"
        with attempt.limit:
            try:
                async with open_source(self._dial, member, self._signers.committee.cluster, progress) as (source, _):
                    self._result = await _download(source, self._signers, self._round, arrived)
            except (*FAILURES, ValueError) as error:
                reason, overtaken = str(error) or "the connection broke", isinstance(error, Overtaken)
        self._running.remove(attempt)
        if self._result is not None:
            race.cancel()
        elif attempt.dropped or self._may_try_again(member, reason, overtaken):
            self._waiting.append(member)

    def _may_try_again(self, member: Member, reason: str, overtaken: bool) -> bool:
        """Count a failure, and return whether to ask that member again."""
        self._reasons[member.id] = reason
        self._failures[member.id] += 1
        if self._failures[member.id] < ATTEMPTS:
            return True
        if overtaken:
            self._overtaken_until_s = min(self._overtaken_until_s, trio.current_time() + OVERTAKEN_S)
        return overtaken and trio.current_time() < self._overtaken_until_s


async def _certified_rounds(dial: Dial, members: tuple[Member, ...], signers: PublicKeys) -> dict[str, int]:
    """Return member -> the round of its highest certificate, for a quorum. Raises ClusterError."""
    committee = signers.committee
    rounds: dict[str, int] = {}
    reasons = {member.id: f"no answer within {MEMBER_S:g} s" for member in members}

    async def ask(member: Member) -> None:
        try:
            async with open_source(dial, member, committee.cluster, lambda percent, problem: None) as (source, _):
                part = await _certificates(source, signers)
                rounds[member.id] = signers.certified_round(decode_qc(part.high_qc))
                del reasons[member.id]
                if committee.is_quorum(rounds):
                    nursery.cancel_scope.cancel()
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


async def _certificates(source: Source, signers: PublicKeys) -> HistoryPart:
    """Return a member's highest certificates in the epoch of `signers`."""
    await _require_epoch(source, signers)
    part = await source.ask_until_done(HistoryRequest(0), HistoryPart)
    # The certificate with which the next epoch begins has no signatures, and would pass for one of this epoch.
    await _require_epoch(source, signers)
    return part


async def _require_epoch(source: Source, signers: PublicKeys) -> None:
    """Wait until a member has reached the epoch of `signers`. Raises _Succeeded if it proves that it is in a later one, and
    ValueError if it only says so."""
    epoch = signers.committee.epoch
    while (claimed := await source.epoch()) < epoch:
        await trio.sleep(POLL_S)
    if claimed > epoch:
        handovers = await source.handovers_from(epoch)
        if not handovers:
            raise ValueError(f"it says that it is in epoch {claimed}, but has no handover of epoch {epoch}")
        raise _Succeeded(signers.after(handovers))


async def _download(
    source: Source, signers: PublicKeys, round: int, arrived: Callable[[int, bool], None]
) -> tuple[History, Snapshot | None]:
    """Fetch a history that is final up to `round`. `arrived` is called with each number of verified bytes, and whether they are
    of the snapshot. Raises ValueError if something is invalid, or one of `FAILURES`."""
    history = History(signers, (await _certificates(source, signers)).checkpoint)
    meta = None
    if history.checkpoint is not None:
        signed = history.checkpoint.checkpoint
        meta = signed.meta(signers.lineage.roster_at(signed.index).names)
    # The member keeps a snapshot that is being fetched, but not the blocks. So claim the snapshot, and fetch the blocks first.
    if meta is not None and not (await source.ask_until_done(ChunkRequest(meta.index, 0), Chunk)).pieces:
        raise Overtaken(f"it does not have the signed snapshot of entry {meta.index}")
    while history.final_round < round or history.has_ended:
        part = await source.ask_until_done(HistoryRequest(history.height + 1), HistoryPart)
        remaining = iter(part.batches)
        for encoded in part.blocks:
            batches = list(islice(remaining, len(decode_block(encoded).payload)))
            history.add(encoded, batches)
            arrived(len(encoded) + sum(map(len, batches)), False)
        if not part.blocks:
            await trio.sleep(POLL_S)
            await _require_epoch(source, signers)
    if meta is None:
        return history, None
    assembly = await source.pieces(meta, lambda size_bytes: arrived(size_bytes, True))
    return history, (assembly.manifest, assembly.chunks)


def _listed(reasons: dict[str, str]) -> str:
    return ". ".join(f"{node}: {reason}" for node, reason in sorted(reasons.items()))
