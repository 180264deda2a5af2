"""Tests of fetching a snapshot from another replica, piece by piece."""

import pytest

from consensus.core import NEVER, SnapshotMeta
from node.disk import Remove, Truncate
from node.protocol import Chunk, ChunkRequest
from node.storage.segment import Identity
from node.storage.snapshot import Manifest, SnapshotCorrupt, make_manifest, snapshot_name, write_ops
from node.storage.transfer import (
    FETCHING_US,
    MAX_PIECE_TIMEOUT,
    OPENING_BYTES,
    PIECE_TIME,
    PIECE_TIMEOUT_US,
    SERVED_BYTES,
    SERVED_EVERY_US,
    STALLED,
    Transfer,
)
from sim.virtual.hosts.disk.memory_disk import MemoryDisk

ME = Identity("c", "me")
CHUNKS = [b"first" * 100, b"second" * 200, b""]
EXTREMES = [b"", bytes(1 << 20)]
EMPTY, LARGE = 1, 2  # the pieces that hold these chunks


def source(index: int = 9, chunks: list[bytes] = CHUNKS) -> tuple[Transfer, SnapshotMeta, MemoryDisk]:
    """Returns the `Transfer` of a node that has a snapshot, a description of the snapshot, and the node's disk."""
    disk = MemoryDisk()
    manifest = make_manifest(Identity("c", "you"), index, 3, bytes(32), ["me", "you"], chunks)
    disk.perform(write_ops(manifest, chunks))
    return Transfer(disk, ME), manifest.meta, disk


def served(far: Transfer, request: ChunkRequest) -> Chunk:
    piece = far.serve("me", request, 0)
    assert piece is not None
    return piece


def receiver() -> Transfer:
    return Transfer(MemoryDisk(), ME)


def test_a_snapshot_is_requested_piece_by_piece_until_it_is_complete() -> None:
    far, meta, _ = source()
    here = receiver()
    asked = here.fetch("you", meta, 0)
    pieces = []
    while asked:
        ((dest, request),) = asked
        assert dest == "you"
        pieces.append(request.piece)
        asked = here.receive("you", served(far, request), 1)
    assert pieces == [0, 1, 2, 3]
    whole = here.complete()
    assert whole is not None
    assert whole.chunks == CHUNKS
    assert here.deadline == NEVER
    here.stop()
    assert here.complete() is None


def test_a_repeated_offer_of_the_leader_causes_no_further_request() -> None:
    far, meta, _ = source()
    here = receiver()
    first = here.fetch("you", meta, 0)
    assert here.fetch("you", meta, 1) == []
    here.receive("you", served(far, first[0][1]), 2)
    assert here.fetch("you", meta, 3) == []
    assert here.assembly is not None
    assert here.assembly.wanted == 1


def test_a_piece_that_does_not_come_is_asked_for_again_after_a_while() -> None:
    _, meta, _ = source()
    here = receiver()
    first = here.fetch("you", meta, 0)
    assert here.deadline == PIECE_TIMEOUT_US
    assert here.timeout(PIECE_TIMEOUT_US - 1) == []
    assert here.timeout(PIECE_TIMEOUT_US) == first
    assert here.deadline == 3 * PIECE_TIMEOUT_US, "the link may be slow, so the next wait is twice as long"


def test_the_wait_for_a_piece_adapts_to_the_speed_of_the_link() -> None:
    far, meta, _ = source()
    here = receiver()
    here.fetch("you", meta, 0)
    here.timeout(PIECE_TIMEOUT_US)
    now = 5 * PIECE_TIMEOUT_US
    here.receive("you", served(far, ChunkRequest(9, 0)), now)
    assert here.deadline == now + 2 * 5 * PIECE_TIMEOUT_US
    here.receive("you", served(far, ChunkRequest(9, 1)), now + 1)
    assert here.deadline == now + 1 + PIECE_TIMEOUT_US


@pytest.mark.parametrize("returns", ["you", "another"])
def test_after_an_outage_the_next_offer_is_answered_at_once_and_the_waits_are_short_again(returns: str) -> None:
    far, meta, _ = source()
    here = receiver()
    here.fetch("you", meta, 0)
    here.receive("you", served(far, ChunkRequest(9, 0)), 1)
    now = 1
    while now < 60 * PIECE_TIMEOUT_US:
        now = here.deadline
        here.timeout(now)
    now += PIECE_TIMEOUT_US // 2
    assert here.fetch(returns, meta, now) == [(returns, ChunkRequest(9, 1))]
    assert here.deadline == now + PIECE_TIMEOUT_US
    here.receive(returns, served(far, ChunkRequest(9, 1)), now + 5)
    assert here.deadline == now + 5 + PIECE_TIMEOUT_US, "the outage does not count as a slow link"


def test_repeated_late_and_foreign_pieces_change_nothing() -> None:
    far, meta, _ = source()
    here = receiver()
    here.fetch("you", meta, 0)
    manifest = served(far, ChunkRequest(9, 0))
    assert here.receive("stranger", manifest, 1) == []
    assert here.receive("you", Chunk(8, 0, 4, manifest.data), 1) == []
    assert here.receive("you", served(far, ChunkRequest(9, 2)), 1) == []
    assert here.receive("you", manifest, 1) == [("you", ChunkRequest(9, 1))]
    assert here.receive("you", manifest, 1) == []


def test_a_piece_that_does_not_match_its_hash_ends_the_transfer() -> None:
    far, meta, _ = source()
    here = receiver()
    here.fetch("you", meta, 0)
    here.receive("you", served(far, ChunkRequest(9, 0)), 1)
    good = served(far, ChunkRequest(9, 1))
    forged = Chunk(9, 1, 4, good.data[:-1] + b"!")
    with pytest.raises(SnapshotCorrupt, match="does not match its hash"):
        here.receive("you", forged, 2)
    assert here.assembly is None
    assert here.fetch("you", meta, 3) == [("you", ChunkRequest(9, 0))], "the next offer starts another transfer"


def test_the_transfer_ends_if_the_peer_no_longer_has_the_snapshot() -> None:
    far, meta, disk = source()
    here = receiver()
    (request,) = here.fetch("you", meta, 0)
    disk.perform([Remove(snapshot_name(9))])
    gone = served(far, request[1])
    assert (gone.pieces, gone.data) == (0, b"")
    assert here.receive("you", gone, 1) == []
    assert (here.assembly, here.deadline) == (None, NEVER)


def test_the_offer_of_a_newer_snapshot_replaces_the_transfer_and_that_of_an_older_one_does_not() -> None:
    _, old, _ = source(9)
    _, new, _ = source(12)
    here = receiver()
    here.fetch("you", old, 0)
    assert here.fetch("you", new, 1) == [("you", ChunkRequest(12, 0))]
    assert here.fetch("you", old, 2) == []
    assert here.assembly is not None
    assert here.assembly.meta == new


def test_when_another_leader_offers_the_snapshot_the_missing_pieces_are_requested_from_it() -> None:
    far, meta, _ = source()
    here = receiver()
    here.fetch("you", meta, 0)
    here.receive("you", served(far, ChunkRequest(9, 0)), 1)
    assert here.fetch("other", meta, 2) == [("other", ChunkRequest(9, 1))]
    late = served(far, ChunkRequest(9, 1))
    assert here.receive("you", late, 3) == [], "only the peer that was asked last may send pieces"
    assert here.receive("other", late, 3) == [("other", ChunkRequest(9, 2))]


def test_pieces_of_a_damaged_file_are_not_sent() -> None:
    far, _, disk = source()
    name = snapshot_name(9)
    data = disk.read(name)
    disk._files[name].data[-3] ^= 1
    assert disk.read(name) != data
    pieces = [served(far, ChunkRequest(9, piece)).pieces for piece in range(4)]
    assert 0 in pieces
    assert served(far, ChunkRequest(9, 99)).pieces == 0
    assert served(far, ChunkRequest(8, 0)).pieces == 0


def test_if_peers_may_be_byzantine_each_of_them_gets_a_limited_number_of_bytes_in_an_interval() -> None:
    _, _, disk = source(chunks=[bytes(1 << 20)])
    far = Transfer(disk, ME, distrust=True)
    request = ChunkRequest(9, 1)
    given = [far.serve("greedy", request, 5) is not None for _ in range(40)]
    assert 8 <= sum(given) <= 9
    assert given == sorted(given, reverse=True)
    assert far.serve("modest", request, 5) is not None
    assert far.serve("greedy", request, 4 + SERVED_EVERY_US) is None
    assert far.serve("greedy", request, 5 + SERVED_EVERY_US) is not None


def test_requests_for_snapshots_that_do_not_exist_count_towards_that_limit() -> None:
    far = Transfer(MemoryDisk(), ME, distrust=True)
    answers = [far.serve("greedy", ChunkRequest(7, 0), 5) for _ in range(10_000)]
    assert answers[0] is not None
    assert answers[-1] is None


def test_if_peers_may_be_byzantine_a_newer_snapshot_replaces_only_a_transfer_that_has_stalled() -> None:
    """In a BFT cluster under load, checkpoints are certified faster than a large state can be fetched."""
    far, meta, _ = source()
    here = Transfer(MemoryDisk(), ME, distrust=True)
    asked = here.fetch("you", meta, 0)
    for number in range(1, 5):
        now = number * PIECE_TIME + STALLED - PIECE_TIME - 1
        assert here.fetch("you", source(9 + number)[1], now) == []
        asked = here.receive("you", served(far, asked[0][1]), now)
    assert here.complete() is not None
    here.stop()
    (_, request), *_ = here.fetch("you", meta, 0)
    here.receive("you", served(far, request), 1)  # one piece extends the time only a little
    newer = source(20)[1]
    here.fetch("you", newer, STALLED + PIECE_TIME)
    assert here.assembly is not None
    assert here.assembly.meta == newer


def test_over_a_slow_link_one_snapshot_is_complete_in_the_end_although_a_newer_one_is_offered_every_second() -> None:
    chunks = [b"piece"] * 20
    here = Transfer(MemoryDisk(), ME, distrust=True)
    asked: list[tuple[str, ChunkRequest]] = []
    for second in range(1, 60):
        now = second * 1_000_000
        asked = here.fetch("you", source(second, chunks)[1], now) or asked
        ((_, request),) = asked
        asked = here.receive("you", served(source(request.index, chunks)[0], request), now)
        if not asked:
            break
    assert here.complete() is not None


def test_if_peers_may_be_byzantine_pieces_are_accepted_from_every_peer_that_was_asked() -> None:
    """The core regularly names another peer to fetch from. On a link on which a piece takes longer than that, the transfer would
    otherwise never finish."""
    far, meta, _ = source()
    here = Transfer(MemoryDisk(), ME, distrust=True)
    peers = ["you", "he", "she"]
    under_way: list[tuple[str, ChunkRequest]] = []
    for turn in range(30):
        # Each reply arrives after the next peer has already been asked.
        under_way += here.fetch(peers[turn % 3], meta, turn)
        if turn and under_way:
            peer, request = under_way.pop(0)
            under_way += here.receive(peer, served(far, request), turn)
        if here.complete() is not None:
            break
    assert here.complete() is not None
    stranger = Transfer(MemoryDisk(), ME, distrust=True)
    stranger.fetch("you", meta, 0)
    assert stranger.receive("nobody asked", served(far, ChunkRequest(9, 0)), 1) == []


FOUR = ("a", "b", "c", "me")


def manifest(index: int, members: tuple[str, ...] = ("me", "you")) -> Manifest:
    return make_manifest(ME, index, 1, bytes(32), members, [b"state"])


def of_four(index: int) -> SnapshotMeta:
    return manifest(index, FOUR).meta


def meta(index: int) -> SnapshotMeta:
    return manifest(index).meta


def disk_with(*indexes: int, chunks: list[bytes] = EXTREMES[:1]) -> MemoryDisk:
    disk = MemoryDisk()
    for index in indexes:
        disk.perform(write_ops(make_manifest(ME, index, 1, bytes(32), ["me", "you"], chunks), chunks))
    return disk


@pytest.mark.parametrize(("gap", "asked"), [(STALLED, []), (STALLED + 1, [("you", ChunkRequest(9, 0))])])
def test_a_repeated_offer_renews_the_request_only_after_a_long_gap(gap: int, asked: list[tuple[str, ChunkRequest]]) -> None:
    here = Transfer(MemoryDisk(), ME)
    here.fetch("you", meta(9), 0)
    assert here.fetch("you", meta(9), gap) == asked


def test_repeated_offers_do_not_shorten_the_growing_wait_for_a_piece() -> None:
    here = Transfer(MemoryDisk(), ME)
    here.fetch("you", meta(9), 0)
    here.timeout(PIECE_TIMEOUT_US)
    here.fetch("you", meta(9), 2 * PIECE_TIMEOUT_US)
    here.timeout(3 * PIECE_TIMEOUT_US)
    assert here.deadline == (3 + 4) * PIECE_TIMEOUT_US


@pytest.mark.parametrize("distrust", [False, True])
@pytest.mark.parametrize(("sender", "repeated_at"), [("you", MAX_PIECE_TIMEOUT), ("somebody else", PIECE_TIMEOUT_US)])
def test_bytes_from_the_source_put_off_the_next_request_but_not_for_ever(distrust: bool, sender: str, repeated_at: int) -> None:
    here = Transfer(MemoryDisk(), ME, distrust=distrust)
    here.fetch("you", meta(9), 0)

    for now in range(0, repeated_at, 100_000):
        here.receiving(sender, now)
        assert here.timeout(now) == []

    assert here.timeout(repeated_at) == [("you", ChunkRequest(9, 0))]


def test_an_offer_that_has_waited_behind_a_piece_does_not_renew_the_request() -> None:
    here = Transfer(MemoryDisk(), ME)
    here.fetch("you", meta(9), 0)
    here.receiving("you", STALLED)
    assert here.fetch("you", meta(9), STALLED + 1) == []


def test_each_piece_of_the_first_snapshot_protects_it_from_newer_ones_for_one_more_piece_time() -> None:
    here = Transfer(MemoryDisk(), ME, distrust=True)
    here.fetch("you", meta(9), 0)
    here.receive("you", Chunk(9, 0, 2, manifest(9).encode()), PIECE_TIMEOUT_US)
    assert here.fetch("you", meta(9), PIECE_TIMEOUT_US) == []
    assert here.fetch("you", meta(12), STALLED + PIECE_TIME - 1) == []
    assert here.fetch("you", meta(12), STALLED + PIECE_TIME) == [("you", ChunkRequest(12, 0))]


@pytest.mark.parametrize(
    ("asked", "denying", "next_index"),
    [
        ("ab", "ab", 12),
        ("a", "a", 9),  # it may be Byzantine
        ("abc", "ab", 9),  # a piece from `c` may be on its way
    ],
)
def test_a_snapshot_is_given_up_at_once_only_if_honest_peers_have_deleted_it(asked: str, denying: str, next_index: int) -> None:
    here = Transfer(MemoryDisk(), ME, distrust=True)
    for peer in asked:
        here.fetch(peer, of_four(9), 0)
    here.receive("a", Chunk(9, 0, 2, manifest(9, FOUR).encode()), 0)
    for peer in denying:
        here.receive(peer, Chunk(9, 1, 0, b""), 1)
    here.fetch("c", of_four(12), 2)
    assert here.assembly is not None
    assert here.assembly.meta.index == next_index


def test_one_denial_is_enough_to_give_up_a_snapshot_of_which_nothing_has_arrived() -> None:
    here = Transfer(MemoryDisk(), ME, distrust=True)
    here.fetch("a", of_four(9), 0)
    here.receive("a", Chunk(9, 0, 0, b""), 1)
    assert here.fetch("a", of_four(12), 2) == [("a", ChunkRequest(12, 0))]


def test_a_newer_snapshot_that_had_to_wait_is_requested_as_soon_as_the_last_denial_arrives() -> None:
    here = Transfer(MemoryDisk(), ME, distrust=True)
    for peer in "ab":
        here.fetch(peer, of_four(9), 0)
    assert here.fetch("b", of_four(12), 1) == []
    assert here.receive("a", Chunk(9, 0, 0, b""), 2) == []
    assert here.receive("b", Chunk(9, 0, 0, b""), 3) == [("b", ChunkRequest(12, 0))]


def test_exactly_a_third_of_the_members_includes_an_honest_one() -> None:
    six = (*FOUR, "d", "e")
    here = Transfer(MemoryDisk(), ME, distrust=True)
    for peer in "ab":
        here.fetch(peer, manifest(9, six).meta, 0)
    here.receive("a", Chunk(9, 0, 2, manifest(9, six).encode()), 0)
    for peer in "ab":
        here.receive(peer, Chunk(9, 1, 0, b""), 0)
    assert here.fetch("c", manifest(12, six).meta, 0) == [("c", ChunkRequest(12, 0))]


def test_denials_do_not_count_against_the_next_snapshot_or_after_a_piece() -> None:
    here = Transfer(MemoryDisk(), ME, distrust=True)
    for peer in "ab":
        here.fetch(peer, of_four(9), 0)
        here.receive(peer, Chunk(9, 0, 0, b""), 0)
    assert here.fetch("a", of_four(9), 0) == [("a", ChunkRequest(9, 0))]
    assert here.fetch("b", of_four(12), 0) == [("b", ChunkRequest(12, 0))]
    assert here.fetch("a", of_four(15), 0) == [("a", ChunkRequest(12, 0))]
    here.fetch("a", of_four(12), 0)  # so that no newer offer is waiting when the denials arrive
    for peer in "ab":
        here.receive(peer, Chunk(12, 0, 0, b""), 0)
    here.receive("a", Chunk(12, 0, 2, manifest(12, FOUR).encode()), 0)
    assert here.fetch("b", of_four(15), 0) == [("b", ChunkRequest(12, 1))]


def test_a_piece_that_arrives_after_the_transfer_was_given_up_is_ignored() -> None:
    here = Transfer(MemoryDisk(), ME)
    here.fetch("you", meta(9), 0)
    here.stop()
    assert here.receive("you", Chunk(9, 0, 2, manifest(9).encode()), 1) == []


def test_a_trusted_peer_gets_pieces_without_a_limit() -> None:
    far = Transfer(disk_with(9, chunks=EXTREMES), ME)
    assert all(far.serve("you", ChunkRequest(9, LARGE), 0) is not None for _ in range(SERVED_BYTES // len(EXTREMES[1]) + 1))


@pytest.mark.parametrize(("indexes", "answered"), [((8, 9), SERVED_BYTES // OPENING_BYTES), ((9, 9), 100)])
def test_opening_another_snapshot_counts_towards_the_limit_of_a_peer(indexes: tuple[int, int], answered: int) -> None:
    far = Transfer(disk_with(8, 9), ME, distrust=True)
    assert sum(far.serve("you", ChunkRequest(index, EMPTY), 0) is not None for index in indexes * 50) == answered


def test_a_clock_that_goes_back_does_not_keep_a_peer_at_its_limit() -> None:
    far = Transfer(disk_with(8, 9), ME, distrust=True)
    answers = [far.serve("you", ChunkRequest(index, EMPTY), 5) for index in (8, 9) * 50]
    assert answers[-1] is None
    assert far.serve("you", ChunkRequest(9, EMPTY), 4) is not None


@pytest.mark.parametrize("bft", [False, True])
def test_a_peer_counts_as_fetching_for_a_while_after_it_got_a_piece(bft: bool) -> None:
    far = Transfer(disk_with(9), ME, distrust=bft)
    far.serve("you", ChunkRequest(9, 0), 5)
    far.serve("you", ChunkRequest(7, 0), 6)  # does not exist
    assert far.fetched_by_peers(4 + FETCHING_US) == {9}
    assert far.fetched_by_peers(5 + FETCHING_US) == set()


def test_a_corrupt_snapshot_is_noted_as_damage_and_a_missing_one_changes_nothing() -> None:
    disk = disk_with(9)
    disk.perform([Truncate(snapshot_name(9), 10)])
    far = Transfer(disk, ME)
    noted = []
    for index in (7, 9, 7):
        far.serve("you", ChunkRequest(index, 0), 0)
        noted.append(far.damaged)
    assert noted == [False, True, True]


def fetch_in_turn(piece_us: dict[str, int], pieces: int = 20) -> tuple[int, int]:
    """Fetch a snapshot while the core names another peer five times a second. Each peer sends one piece after the other, and
    needs these times for each. Returns how long it took, and the number of requests."""
    far, wanted, _ = source(chunks=[b"piece"] * (pieces - 1))
    here = Transfer(MemoryDisk(), ME, distrust=True)
    peers, free_at = list(piece_us), dict.fromkeys(piece_us, 0)
    under_way: dict[int, list[tuple[str, ChunkRequest]]] = {}
    requests = 0
    for now in range(0, 1_000_000_000, 10_000):
        asked = [] if now % 200_000 else here.fetch(peers[now // 200_000 % len(peers)], wanted, now)
        for peer, request in under_way.pop(now, []):
            asked += here.receive(peer, served(far, request), now)
        if here.complete() is not None:
            return now, requests
        for peer, request in asked + here.timeout(now):
            requests += 1
            free_at[peer] = max(now, free_at[peer]) + piece_us[peer]
            under_way.setdefault(free_at[peer], []).append((peer, request))
    raise AssertionError("the snapshot is never complete")


@pytest.mark.parametrize("piece_us", [900_000, 5_000_000])
def test_slow_links_are_not_filled_with_copies_although_the_core_names_another_peer_all_the_time(piece_us: int) -> None:
    took, requests = fetch_in_turn(dict.fromkeys("abc", piece_us))
    assert took < 1.6 * 20 * piece_us
    assert requests <= 3 * 20 + 30, "one for each peer and piece, and some until the speed of the links is known"


@pytest.mark.parametrize("slow_us", [190_000, 900_000, 100_000_000])
def test_a_slow_peer_that_is_asked_first_wastes_only_its_share_of_the_time(slow_us: int) -> None:
    took, _ = fetch_in_turn({"slow": slow_us, "b": 10_000, "c": 10_000}, pieces=100)
    assert took <= 1.5 * 100 * 10_000 + 200_000


def test_a_snapshot_that_only_one_peer_of_three_has_kept_is_given_up_although_its_pieces_arrive() -> None:
    chunks = [b"piece"] * 100
    old = make_manifest(ME, 9, 1, bytes(32), FOUR, chunks)
    here = Transfer(MemoryDisk(), ME, distrust=True)
    for peer in "abc":
        here.fetch(peer, old.meta, 0)
    for peer in "ab":
        here.receive(peer, Chunk(9, 0, 0, b""), 0)
    for piece, data in enumerate([old.encode(), *chunks[: STALLED // PIECE_TIME]]):
        here.receive("c", Chunk(9, piece, 101, data), piece * PIECE_TIME)
    assert here.fetch("a", of_four(12), STALLED) == [("a", ChunkRequest(12, 0))]
