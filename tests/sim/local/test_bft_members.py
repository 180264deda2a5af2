"""What `add`, `remove` and `replace --new-key` do to the folder of a local BFT cluster. The nodes are invented."""

import contextlib
import shutil
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import handovers
import pytest
from kills import killed_at_each_step

from consensus.bft.epochs.lineage import Lineage
from consensus.bft.roster import Roster
from node.admin import joining
from node.admin.errors import ClusterError
from node.admin.folder import node_names
from node.admin.members import changes, committee_change
from node.admin.members.member_changes import ChangeRefused
from node.io.client import file as client_file
from node.io.config import committees
from node.io.config import file as config_file
from node.io.security import keys
from node.io.security.revocation import read_revoked
from sim.local import committee, disaster, members, operate
from sim.local.folder import layout
from sim.local.folder.layout import LocalClusterFolder
from sim.script import LocalCluster

AGREED = "agreed"
"""The folder in which the invented nodes keep their committees, so that these outlive a killed command."""


class Members:
    """Stands in for the operator's client, and for the nodes that it reaches."""

    def __init__(self, cluster: LocalClusterFolder, state: SimpleNamespace) -> None:
        self._cluster, self._state = cluster, state
        self._agreed = committees.load_lineage(cluster.folder / AGREED, cluster.cluster) or cluster.lineage()
        self.connected = [place.id for place in cluster.nodes]

    async def wait_connected(self, count: int, timeout_s: float) -> None:
        pass

    async def lineage(self, known: Lineage, timeout_s: float = 0) -> Lineage:
        for handover in self._agreed.handovers_from(known.epoch):
            known.extend(handover)
        return known

    async def status(self, name: str, timeout_s: float) -> dict[str, Any]:
        self._state.height += 1
        facts = {"epoch": self._agreed.epoch, "committed_height": self._state.height, "snapshots_differ": None}
        return {"facts": facts, "members_settled": True, "snapshot_index": 99}

    async def change_committee(self, name: str, roster: Roster | None, seconds: int, timeout_s: float) -> None:
        present = self._agreed.newest
        if roster is None or roster == present or self._state.refuse:
            return
        signers = present.names[-present.quorum :]  # tests take the key of n1 away
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(handovers, "key_of", lambda name: keys.load_key(self._cluster.node_folder(name) / "signing.pem"))
            self._agreed.extend(handovers.handover_of(self._cluster.cluster, present, roster, signers, present.epoch - 1))
        committees.save_lineage(self._cluster.folder / AGREED, self._agreed)


@pytest.fixture(autouse=True)
def nodes(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """A test may set `refuse`, which keeps the members from consenting."""
    state = SimpleNamespace(refuse=False, height=0)

    def control(folder: Path) -> SimpleNamespace:
        def ask(*_: object, **__: object) -> SimpleNamespace:
            found = layout.load(folder)
            running = {place.id: SimpleNamespace(pid=1) for place in found.nodes}
            return SimpleNamespace(ended={}, usable_domains=lambda: dict.fromkeys(found.domains, True), nodes=running)

        return SimpleNamespace(running=True, ask=ask)

    monkeypatch.setattr(operate, "connected", lambda cluster: contextlib.nullcontext(Members(cluster, state)))
    monkeypatch.setattr(committee_change, "_POLL_SECONDS", 0)
    monkeypatch.setattr(committee, "Control", control)
    monkeypatch.setattr(members, "Control", control)
    monkeypatch.setattr(changes, "show", lambda where: {"leader": None, "members": seated(where.folder), "spare": 0})
    return state


@pytest.fixture
def cluster(tmp_path: Path) -> LocalCluster:
    made = LocalCluster(tmp_path / "start", protocol="bft", machine="kv", settings={"storage": {"reserve_bytes": 0}})
    made.init()
    return made


def seated(folder: Path) -> list[str]:
    return list(layout.load(folder).lineage().newest.names)


def toml_files(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in folder.rglob("*.toml")}


def assert_files_describe(folder: Path, names: list[str], epoch: int) -> None:
    found, lie = layout.load(folder), (len(names) - 1) // 3
    assert [place.id for place in found.nodes] == list(found.committee().members) == seated(folder) == names
    assert (found.epoch, found.stop, found.lie) == (epoch, lie, lie)
    for path in folder.rglob("client.toml"):
        address = client_file.load(path)
        assert ([member.id for member in address.members], address.lie) == (names, lie)
    for name in names:
        config = config_file.load(found.node_folder(name) / "config.toml")[0]
        assert [member.id for member in config.members] == names
        assert committees.lineage_of(config).epoch == config.committee.epoch == epoch
    assert not (folder / joining.FILE).exists()


def test_several_nodes_join_in_one_change_and_no_domain_gets_more_than_may_fail(cluster: LocalCluster) -> None:
    (cluster.folder / "clients/shop").mkdir()
    shutil.copy(cluster.folder / "client.toml", cluster.folder / "clients/shop")

    cluster.add(count=3)

    assert_files_describe(cluster.folder, [f"n{number}" for number in range(1, 8)], epoch=2)
    assert Counter(map(len, cluster.domains.values())) == {2: 3, 1: 1}
    LocalCluster(cluster.folder, protocol="bft", nodes=4, stop=1, lie=1)  # a script that has made the cluster can run again


def test_a_fifth_member_gets_a_domain_of_its_own_because_only_one_may_fail(cluster: LocalCluster) -> None:
    cluster.add()

    assert cluster.domains["E"] == ["n5"]


def test_a_member_whose_whole_folder_is_lost_is_replaced_and_its_certificate_revoked(cluster: LocalCluster) -> None:
    shutil.rmtree(cluster.folder / "nodes/n1")

    result = cluster.replace("n1", new_key=True)

    assert (result.node, result.removed, cluster.domain_of("n5")) == ("n5", "n1", "A")
    assert_files_describe(cluster.folder, ["n2", "n3", "n4", "n5"], epoch=2)
    assert list(read_revoked(cluster.folder / "ca/revoked.txt")[0]) == ["node/n1"]


def test_a_node_that_a_stored_folder_has_left_out_of_a_change_gets_the_members_when_it_starts(cluster: LocalCluster) -> None:
    before = toml_files(cluster.folder / "nodes/n4")
    cluster.replace("n1", new_key=True)
    shutil.rmtree(cluster.folder / "nodes/n4" / committees.FOLDER)
    for path, content in before.items():
        path.write_bytes(content)

    layout.upgrade_config(layout.load(cluster.folder), "n4")
    assert_files_describe(cluster.folder, ["n2", "n3", "n4", "n5"], epoch=2)


def test_a_late_refusal_leaves_the_members_as_they_were_and_its_name_is_not_used_again(cluster: LocalCluster, nodes: Any) -> None:
    nodes.refuse = True

    with pytest.raises(ChangeRefused):
        cluster.add(wait=0.01)

    assert_files_describe(cluster.folder, ["n1", "n2", "n3", "n4"], epoch=1)
    assert node_names(cluster.folder) == ["n1", "n2", "n3", "n4"]
    nodes.refuse = False
    assert cluster.add().node == "n6"


def test_a_new_node_that_is_given_up_leaves_the_members_as_they_were(cluster: LocalCluster) -> None:
    def interrupt(line: str) -> None:
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        cluster.add(progress=interrupt)
    assert [member.id for member in client_file.load(cluster.folder).members] == ["n1", "n2", "n3", "n4"]

    cluster.remove("n5")

    assert_files_describe(cluster.folder, ["n1", "n2", "n3", "n4"], epoch=1)


def test_clients_have_the_keys_of_the_first_committee_before_they_have_ever_run(cluster: LocalCluster) -> None:
    where = client_file.load(cluster.folder)

    roster = committees.load_newest(where.committees, where.cluster)

    assert {member.name: member.key for member in roster.members} == layout.load(cluster.folder).public_keys()


@pytest.mark.parametrize("epoch", [1, 2, 3])
def test_recover_names_a_missing_committee(cluster: LocalCluster, tmp_path: Path, epoch: int) -> None:
    cluster.add()
    cluster.remove("n1")
    [path] = (cluster.folder / committees.FOLDER).glob(f"*-{epoch}.toml")
    path.unlink()

    with pytest.raises(ClusterError, match=f"(?s){path.name}.*missing"):
        disaster.survey(cluster.folder)


@pytest.mark.parametrize(
    ("command", "mentioned"),
    [
        (lambda cluster: cluster.add(learner=True), "--learner"),
        (lambda cluster: cluster.add(witness=True), "--witness"),
        (lambda cluster: cluster.add(votes=2), "--votes"),
        (lambda cluster: cluster.add(count=0), "count=0"),
        (lambda cluster: cluster.add(count=22), "at most 25"),
        (lambda cluster: cluster.promote("n1"), "learner"),
        (lambda cluster: cluster.remove("n1"), "too few members"),
        (lambda cluster: cluster.remove("n1", "n9"), "no node 'n9'"),
    ],
)
def test_what_bft_cannot_do_is_refused_before_anything_is_written(
    cluster: LocalCluster, command: Callable[[LocalCluster], object], mentioned: str
) -> None:
    before = toml_files(cluster.folder)

    with pytest.raises(ClusterError, match=mentioned):
        command(cluster)

    assert toml_files(cluster.folder) == before


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize(
    ("command", "names"),
    [
        (lambda cluster: cluster.add(count=2), "n1 n2 n3 n4 n5 n6 n7"),
        (lambda cluster: cluster.replace("n1", new_key=True), "n2 n3 n4 n5 n6"),
        (lambda cluster: cluster.remove("n1"), "n2 n3 n4 n5"),
    ],
    ids=["add", "replace", "remove"],
)
def test_a_command_that_is_killed_at_any_step_finishes_the_same_change_when_it_is_repeated(
    tmp_path: Path, command: Callable[[LocalCluster], object], names: str
) -> None:
    start = layout.create(tmp_path / "start", 5, 5, "kv", protocol="bft", settings={"storage": {"reserve_bytes": 0}}).folder

    for folder in killed_at_each_step(lambda folder: command(LocalCluster(folder)), tmp_path, start):
        has_ended = [place.id for place in layout.load(folder).nodes] == names.split() and not (folder / joining.FILE).exists()
        if not has_ended:
            command(LocalCluster(folder))

        assert_files_describe(folder, names.split(), epoch=2)
