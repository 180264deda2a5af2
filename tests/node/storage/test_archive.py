"""The limit of the archive, and what an erasure and an upgrade do to it, on a node whose power can fail at any operation."""

from dataclasses import replace
from random import Random

import pytest

from node.ranking import RankingMachine, commands
from node.replica.replica import Settings
from node.storage import journal, snapshot
from node.storage.archive import ArchiveSettings, generations
from tests.support.replica_bench import Alone

SEGMENT_BYTES = 4000
LIMIT_BYTES = 24_000
LIMITED = ArchiveSettings(is_on=True, limit_bytes=LIMIT_BYTES)
ANNA = "anna@example.org"


class Node(Alone):
    """Until `upgrade`, its archive has no limit and no generations, like that of 0.8.0."""

    def __init__(self):
        super().__init__(replace(Settings(), snapshot_bytes=SEGMENT_BYTES), machine=RankingMachine)
        self.session, self.seq = self.open_session(), 0
        self.send(commands.configure(model=3))

    def upgrade(self):
        self.archive = LIMITED
        self.boot()
        self.run(0.5)

    def send(self, command):
        self.seq += 1
        self.submit(self.session, self.seq, command)
        return self.run(0.05)

    def run(self, seconds):
        """Returns False if the power has failed."""
        return all(self.turn() for _ in range(round(seconds * 100)))

    def fill(self, segments):
        for number in range(segments * SEGMENT_BYTES // 500):
            self.send(commands.upsert_item(1, title=f"{number:500}"))
        self.run(0.5)

    def archived(self):
        return journal.segment_numbers(self.disk.names(), "archive")

    def archived_bytes(self, first=0):
        return sum(self.disk.size(journal.archive_name(number)) for number in self.archived() if number >= first)

    def holders(self):
        return [name for name in self.disk.names() if ANNA.encode() in self.disk.read(name)]


def test_the_archive_stays_within_its_limit_and_keeps_half_of_it():
    node = Node()
    node.upgrade()
    node.fill(8)

    sizes = []
    for _ in range(12):
        node.fill(1)
        sizes.append(node.archived_bytes())

    # A generation ends with the segment that crosses half of the limit, and a segment with the entry that fills it.
    assert max(sizes) < LIMIT_BYTES + 3 * SEGMENT_BYTES
    assert min(sizes) >= LIMIT_BYTES // 2


def test_each_generation_keeps_its_snapshot_and_all_later_segments_across_a_restart():
    node = Node()
    node.upgrade()
    node.fill(12)

    node.boot()
    node.fill(1)

    older, newer = generations(node.disk.names())
    assert {older.after_index, newer.after_index} <= set(snapshot.snapshot_indexes(node.disk.names()))
    assert node.archived() == list(range(older.segment, node.archived()[-1] + 1))


def test_an_archive_that_is_switched_off_keeps_its_segments_but_promises_no_more():
    node = Node()
    node.upgrade()
    node.fill(2)
    before = node.archived()

    node.archive = replace(LIMITED, is_on=False)
    node.boot()
    node.run(0.5)

    assert node.archived() == before != []
    assert not generations(node.disk.names())


def test_the_archive_of_an_earlier_release_stays_and_only_the_new_one_is_limited():
    node = Node()
    node.fill(10)
    inherited = node.archived()

    node.upgrade()
    node.fill(20)

    assert set(inherited) <= set(node.archived())
    assert node.archived_bytes(first=inherited[-1] + 1) < LIMIT_BYTES + 3 * SEGMENT_BYTES


@pytest.mark.parametrize("segments", [0, 2], ids=["only the live segment", "archived segments"])
def test_an_upgrade_that_applies_an_old_forget_again_keeps_the_whole_log_and_names_it(segments):
    node = Node()
    node.send(commands.observe([(ANNA, 1)]))
    node.fill(segments)
    node.send(commands.forget_users([ANNA]))

    node.upgrade()
    node.boot()
    node.run(3)

    assert node.archived() == list(range(1, node.archived()[-1] + 1))
    erasure = node.replica.status(node.now)["erasure"]
    assert erasure["done_index"] == erasure["due_index"]
    assert "archive-*.seg" in erasure["files"]


def test_a_forget_after_the_upgrade_deletes_the_archive_of_the_earlier_release():
    node = Node()
    node.send(commands.observe([(ANNA, 1)]))
    node.fill(2)
    node.upgrade()

    node.send(commands.forget_users([ANNA]))
    node.run(3)

    assert not node.holders()
    (generation,) = generations(node.disk.names())
    assert snapshot.snapshot_indexes(node.disk.names()) == [generation.after_index]


@pytest.mark.medium
def test_a_power_cut_at_any_operation_only_delays_an_erasure():
    for cut_after in range(1000):
        node = Node()
        node.upgrade()
        node.send(commands.observe([(ANNA, 1), ("ben", 1)]))
        node.fill(1)
        node.send(commands.forget_users([ANNA]))
        node.dies_at = node.operations + cut_after
        if node.run(3):
            break

        node.disk.cut(Random(cut_after))
        node.dies_at = None
        node.boot()
        node.run(3)

        assert not node.holders(), cut_after
        assert node.replica.state.machine.usage_of_limits()["users"].used == 1
    assert cut_after > 30, "the erasure has not happened"
