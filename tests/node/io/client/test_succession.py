"""Tests of how a client follows the committee of a BFT cluster."""

from contextlib import asynccontextmanager

import pytest
import trio
from client_peer import CHAIN, CLUSTER
from handovers import handover_of, lineage_of, roster_of
from signed_peers import KEY, SignedWorld

from node.io.client.client import QueryFailed, Signing, open_client
from node.io.config import committees
from node.protocol import Answer, CommitteeRequest, Committees, Query, SignedSubmit

OLD, NEW, SEVEN = "n1 n2 n3 n4", "n5 n6 n7 n8", "n1 n2 n3 n4 n5 n6 n7"

pytestmark = pytest.mark.usefixtures("autojump_clock")


class Cluster(SignedWorld):
    """Eight nodes, which all know `lineage`."""

    def __init__(self) -> None:
        super().__init__(*"ABCDEFGH")
        self.lineage = lineage_of(CLUSTER, OLD)
        for peer in self.peers.values():
            peer.scripts[CommitteeRequest] = self.answer

    def answer(self, peer, request: CommitteeRequest) -> list[Committees]:
        lineage, first = self.lineage, request.epoch or 1
        roster = b"" if request.epoch else lineage.rosters[0].encode()
        return [Committees(request.request, lineage.epoch, first, roster, lineage.handovers_from(first))]

    async def change(self, *later: str, told_by: str = "n1") -> None:
        self.lineage = lineage_of(CLUSTER, OLD, *later)
        epoch = self.lineage.epoch
        self.peers[told_by].push(Committees(0, epoch, epoch - 1, b"", self.lineage.handovers[-1:]))
        await trio.sleep(0.1)

    def let_lie(self, names: str) -> None:
        """These nodes give the same false answer to every query, and the others give none."""
        for name, peer in self.peers.items():
            lies = name in names.split()
            peer.scripts[Query] = lambda peer, query, lies=lies: [Answer(query.request, 9, CHAIN, 1, "fresh", b"false")] * lies

    @asynccontextmanager
    async def client(self, names: str = OLD, **signing):
        members = [member for member in self.members if member.id in names.split()]
        async with open_client(members, cluster=CLUSTER, dial=self.dial, signing=Signing(1, KEY, **signing), seed=1) as client:
            await trio.sleep(0.1)
            yield client


@pytest.fixture
def cluster(nursery) -> Cluster:
    made = Cluster()
    made.nursery = nursery
    return made


async def test_a_client_follows_to_members_that_its_configuration_lacks(cluster) -> None:
    async with cluster.client() as client:
        await cluster.change(NEW)

        assert client.connected == tuple(NEW.split())


async def test_a_client_that_has_missed_a_handover_asks_for_it(cluster) -> None:
    async with cluster.client() as client:
        await cluster.change(SEVEN, NEW)

        assert client.roster.epoch == 3


async def test_a_write_that_the_old_committee_has_kept_goes_to_the_new_one(cluster) -> None:
    async with cluster.client() as client:
        await client.submit(b"first")
        for name in OLD.split():
            cluster.peers[name].keeps = True
        pending = client.begin(b"second")
        await trio.sleep(0.1)

        await cluster.change(NEW)

        assert pending.done
    assert [command for _, _, command in cluster.log] == [b"first", b"second"]
    assert any(type(message) is SignedSubmit for name in NEW.split() for message in cluster.peers[name].heard)


async def test_members_that_have_left_cannot_fool_a_client(cluster) -> None:
    async with cluster.client() as client:
        await cluster.change(NEW)
        cluster.let_lie(OLD)

        with pytest.raises(QueryFailed):
            await client.query(b"q")


async def test_members_that_have_left_cannot_fool_a_client_that_has_restarted(cluster, tmp_path) -> None:
    async with cluster.client(committees=tmp_path):
        await cluster.change(NEW)
    cluster.let_lie(OLD)
    # They also offer another successor, with a handover that is valid for their epoch.
    other = handover_of(CLUSTER, roster_of(1, OLD), roster_of(2, OLD))
    for name in OLD.split():
        cluster.peers[name].scripts[CommitteeRequest] = lambda peer, request: [Committees(0, 2, 1, b"", [other])]

    async with cluster.client(committees=tmp_path) as client:
        with pytest.raises(QueryFailed):
            await client.query(b"q")

        assert client.members == tuple(NEW.split())


async def test_a_larger_committee_needs_more_equal_answers(cluster) -> None:
    async with cluster.client() as client:
        await cluster.change(SEVEN)
        cluster.let_lie("n1 n5")

        with pytest.raises(QueryFailed):
            await client.query(b"q")


@pytest.mark.medium
async def test_an_answer_from_before_the_change_does_not_count_after_it(cluster) -> None:
    async def change_later() -> None:
        await trio.sleep(1)
        await cluster.change("n1 n2 n3 n5")

    cluster.let_lie("n4 n5")  # each committee has only one of the two
    async with cluster.client() as client, trio.open_nursery() as nursery:
        nursery.start_soon(change_later)

        with pytest.raises(QueryFailed):
            await client.query(b"q", patience_ms=2000)


async def test_a_handover_without_a_quorum_is_not_followed(cluster) -> None:
    forged = handover_of(CLUSTER, roster_of(1, OLD), roster_of(2, NEW), ["n1", "n2"])
    async with cluster.client() as client:
        cluster.peers["n1"].push(Committees(0, 2, 1, b"", [forged]))
        await trio.sleep(0.1)

        assert client.members == tuple(OLD.split())


async def test_one_node_cannot_give_a_client_its_first_roster(cluster) -> None:
    for name in OLD.split():
        cluster.peers[name].scripts[CommitteeRequest] = lambda peer, request: []
    cluster.peers["n1"].scripts[CommitteeRequest] = lambda peer, request: (
        [Committees(0, 2, 2, roster_of(2, SEVEN).encode(), [])] * 2
    )

    async with cluster.client() as client:
        assert client.roster is None


async def test_a_client_whose_configuration_is_newer_than_its_roster_finds_the_members(cluster, tmp_path) -> None:
    committees.save_lineage(tmp_path, cluster.lineage)
    cluster.lineage = lineage_of(CLUSTER, OLD, NEW)
    for name in OLD.split():
        cluster.peers[name].reachable = False

    async with cluster.client(NEW, committees=tmp_path) as client:
        assert client.connected == tuple(NEW.split())


async def test_a_client_keeps_the_first_committee_and_then_needs_only_one_node_to_follow(cluster, tmp_path) -> None:
    async with cluster.client(committees=tmp_path):
        pass
    cluster.lineage = lineage_of(CLUSTER, OLD, NEW)
    for name in ("n1", "n2", "n3"):
        cluster.peers[name].reachable = False

    async with cluster.client(committees=tmp_path) as client:
        assert client.connected == tuple(NEW.split())


async def test_a_client_that_cannot_keep_the_committee_goes_on(cluster, tmp_path) -> None:
    (tmp_path / "a file").touch()
    events = []
    async with cluster.client(committees=tmp_path / "a file") as client:
        client.events = events.append

        await cluster.change(NEW)

        assert client.connected == tuple(NEW.split())
    assert "committee_unsaved" in [event.kind for event in events]
