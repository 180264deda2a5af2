"""Fetching a backup from scripted BFT members, on a virtual clock. tests/sim/local/test_bft_backup.py has real ones."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

import pytest
import trio
from bft_chain import Growing, batch, committee_of, seal
from trio.testing import MockClock

from consensus import wire
from consensus.bft.certificates import QuorumCertificate
from consensus.bft.timing import Timing
from node.admin.backup import bft_download
from node.admin.backup.bft_history import History, PublicKeys, decode
from node.admin.errors import ClusterError
from node.io.config.config import Address, Member
from node.io.net.frames import HandshakeError
from node.protocol import Code, Hello, HistoryPart, QueryRefused, Status, StatusRequest
from sim.faults.byzantine.keys import Notary, VirtualKeyring

COMMITTEE = committee_of(4)
WRITES = 10
"""The blocks up to this height have a write each. The last of them is acknowledged when the backup begins."""
CHAIN = Growing(COMMITTEE, Timing())
for height in range(1, 2 * WRITES):
    CHAIN.grow([batch(f"write {height}")] if height <= WRITES else [])


class VirtualKeys(PublicKeys):
    def verify(self, node: str, data: bytes, signature: bytes) -> bool:
        return VirtualKeyring(Notary(COMMITTEE.members), "a").verify(node, data, signature)


SIGNERS = VirtualKeys(COMMITTEE, {})


@dataclass
class ScriptedMember:
    """A member and the connection to it. `certified`, `committed`: heights."""

    fault: str = ""
    certified: int = WRITES
    committed: int = 2 * WRITES - 1
    delay_s: float = 0.01
    overtaken: int = 0
    version: int = wire.VERSION
    is_greeted: bool = False
    answers: list[Any] = field(default_factory=list)

    async def send(self, bodies: Sequence[bytes]) -> None:
        self.answers += [self._answer(wire.decode(body)) for body in bodies]

    async def receive(self) -> list[Any]:
        await trio.sleep(self.delay_s)
        answers, self.answers = self.answers, []
        return answers

    async def aclose(self) -> None:
        pass

    def _answer(self, request: Any) -> Any:
        if isinstance(request, Hello):
            self.answers.clear()
            self.is_greeted = request.version <= self.version
            return Hello(min(request.version, self.version), COMMITTEE.cluster, "node")
        assert self.is_greeted, "a member closes a connection that begins with a later version than its own"
        if isinstance(request, StatusRequest):
            return Status(request.request, {"version": "0.8.0"})
        high = seal(COMMITTEE, CHAIN.blocks[self.certified], "abc")
        if self.fault == "boasts":
            high = QuorumCertificate(1000, high.block, high.votes)
        if not request.height:
            return HistoryPart(high.encode(), b"", [], [])
        if self.overtaken:
            self.overtaken -= 1
            return QueryRefused(0, Code.TOO_OLD, "it has deleted the block", None)
        if self.fault == "stalls":
            return QueryRefused(0, Code.BUSY, "wait", None)
        blocks = CHAIN.blocks[request.height : self.committed + 1][:3]
        text = b"\x01wrong %d" if self.fault == "forges" else b"\x01write %d"
        batches = [text % block.height for block in blocks if block.payload]
        return HistoryPart(high.encode(), b"", [block.encoded for block in blocks], batches)


async def fetch(*scripted: ScriptedMember) -> History:
    by_name = dict(zip(COMMITTEE.members, scripted, strict=True))
    members = tuple(Member(name, name, Address("127.0.0.1", 1)) for name in by_name)

    async def dial(member: Member) -> Any:
        if by_name[member.id].fault == "down":
            raise HandshakeError("cannot connect")
        return by_name[member.id]

    history, _ = await bft_download.fetch_with(dial, members, SIGNERS, lambda percent, problem: None)
    return decode(history.encode(), SIGNERS)


def behind() -> ScriptedMember:
    return ScriptedMember(certified=3, committed=6)


async def test_a_slow_member_of_the_quorum_decides_how_far_the_backup_goes(autojump_clock: MockClock) -> None:
    history = await fetch(behind(), behind(), ScriptedMember(delay_s=1), ScriptedMember("down"))
    assert history.final_index == WRITES


@pytest.mark.parametrize("fault", ["down", "boasts", "stalls", "forges", "withholds"])
async def test_one_faulty_member_neither_stops_a_backup_nor_shortens_it(autojump_clock: MockClock, fault: str) -> None:
    first = ScriptedMember(fault, committed=WRITES if fault == "withholds" else 2 * WRITES - 1, delay_s=0.001)
    history = await fetch(first, ScriptedMember(), ScriptedMember(), ScriptedMember())
    assert [entry.endswith(b"write %d" % index) for index, entry in enumerate(history.entries(), 1)] == [True] * WRITES
    assert trio.current_time() < 2 * bft_download.MEMBER_S


@pytest.mark.medium
async def test_the_only_member_that_sends_blocks_is_asked_again_after_each_compaction_but_not_for_ever(
    autojump_clock: MockClock,
) -> None:
    others = (behind(), ScriptedMember("forges"), ScriptedMember("down"))
    assert (await fetch(ScriptedMember(overtaken=20), *others)).final_index >= WRITES
    with pytest.raises(ClusterError, match="it has deleted the block"):
        await fetch(ScriptedMember(overtaken=10**9), *others)


async def test_members_with_the_previous_wire_format_send_a_backup(autojump_clock: MockClock) -> None:
    history = await fetch(*(ScriptedMember(version=wire.VERSION - 1) for _ in COMMITTEE.members))

    assert history.final_index >= WRITES


async def test_there_is_no_backup_without_a_quorum(autojump_clock: MockClock) -> None:
    with pytest.raises(ClusterError, match=r"2 members have said .* a quorum is 3\. c: cannot connect\. d: .* invalid signature"):
        await fetch(ScriptedMember(), ScriptedMember(), ScriptedMember("down"), ScriptedMember("boasts"))


@pytest.mark.medium
async def test_there_is_no_backup_if_nobody_proves_the_newest_writes(autojump_clock: MockClock) -> None:
    with pytest.raises(ClusterError, match="a: it is too slow, or its log does not reach the newest writes"):
        await fetch(ScriptedMember(committed=WRITES), behind(), behind(), ScriptedMember("down"))


PIECES, MIB = 200, 1 << 20


async def race(monkeypatch: pytest.MonkeyPatch, **piece_s: Callable[[], float]) -> int:
    """Fetch a large state from members that need these times for a piece. Returns how many pieces they have sent together."""
    sent = 0

    async def download(source: Any, signers: Any, round: int, arrived: Callable[[int, bool], None]) -> tuple[History, None]:
        nonlocal sent
        for _ in range(PIECES):
            await trio.sleep(piece_s[source._node]())
            sent += 1
            arrived(MIB, True)
        return History(SIGNERS, b""), None

    monkeypatch.setattr(bft_download, "_download", download)
    await fetch(ScriptedMember(certified=WRITES + 1, delay_s=0.001), ScriptedMember(), ScriptedMember(), ScriptedMember())
    return sent


@pytest.mark.parametrize(("quick_until_s", "slow_s"), [(0, 10), (0, 0.5), (8, 10)])
async def test_a_member_that_is_asked_first_and_sends_slowly_does_not_set_the_pace(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, quick_until_s: int, slow_s: float
) -> None:
    def first() -> float:
        return 0.1 if trio.current_time() < quick_until_s else slow_s

    await race(monkeypatch, a=first, b=lambda: 0.1, c=lambda: 0.1, d=lambda: 0.1)
    assert trio.current_time() < quick_until_s + PIECES * 0.1 + 3


@pytest.mark.parametrize("piece_s", [0.1, pytest.param(2, marks=pytest.mark.medium)])
async def test_if_all_members_are_equally_fast_the_first_one_finishes_and_little_is_fetched_twice(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, piece_s: float
) -> None:
    sent = await race(monkeypatch, **dict.fromkeys("abcd", lambda: piece_s))
    assert trio.current_time() < PIECES * piece_s + 1
    assert sent < 1.3 * PIECES


def test_a_child_of_a_later_round_than_the_next_makes_nothing_final() -> None:
    chain = Growing(COMMITTEE, Timing())
    chain.grow([batch("write")])
    chain.grow(mute=chain.schedule()[2:3])
    assert [block.round for block in chain.blocks] == [0, 1, 3]
    history = History(SIGNERS, b"")
    history.add(chain.blocks[1].encoded, [b"\x01write"])
    history.add(chain.top.encoded, [])
    history.certify(seal(COMMITTEE, chain.top, "abc").encode())
    assert (history.final_index, list(history.entries())) == (0, [])
    assert len(list(history.entries(also_certified=True))) == 1
