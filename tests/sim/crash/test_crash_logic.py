"""The parts of the crash test that need no disk."""

import json
from collections import Counter
from pathlib import Path
from random import Random

import pytest
from click.testing import CliRunner

from sim.cli import crash_test
from sim.crash.choose.drawn_cuts import draw_cuts
from sim.crash.cut.job import Outcome
from sim.crash.explain.timeline import timeline, unsynced_files
from sim.crash.recording import recorded_run
from sim.crash.recording.recorded_run import DirtyFiles, KernelActivity, NumberedCut, RecordedRun, Write
from sim.crash.report.verdict import Evidence, TriedRun, verdict
from sim.crash.subjects.allowed_values import compare
from sim.foreign.recorded_disk.file_systems import Xfs
from sim.foreign.recorded_disk.files import Extent
from sim.foreign.recorded_disk.images import Images
from sim.foreign.recorded_disk.recording import FLUSH, LOSSES, Cut, Log, Recording, write_head

HISTORY = [
    Write("k", "first", 0, 10),
    Write("k", "unknown", 10),
    Write("k", "refused", 15, refused=True),
    Write("k", "second", 20, 30),
    Write("k", "third", 40, 50),
]


def log_of(*writes: tuple[int, bytes] | None) -> bytes:
    """Returns the log of these writes (offset, data) and flushes (None)."""
    return b"".join(FLUSH if write is None else write_head(write[0], len(write[1])) + write[1] for write in writes)


@pytest.mark.parametrize(
    ("position", "value", "kind"),
    [
        (9, None, None),
        (9, "first", None),
        (10, None, "lost"),
        (29, "first", None),
        (29, "second", None),
        (30, "first", "lost"),
        (30, "unknown", None),  # it may have taken effect late
        (30, "refused", "wrong"),
        (39, "third", "wrong"),
        (40, "third", None),
        (30, "secon", "wrong"),
        (30, b"second", "wrong"),
    ],
)
def test_only_what_was_acknowledged_before_a_cut_must_be_there(position, value, kind):
    finding = compare(HISTORY, position, {} if value is None else {"k": value})
    assert (finding and finding.kind) == kind


def test_a_drawn_cut_depends_only_on_its_number_and_most_cuts_are_aimed():
    log = Log(log_of(*[(8192, b"x" * 512), (12288, b"y" * 512), None] * 50))
    ends = [entry.end for entry in log.entries]
    run = RecordedRun(
        subject="s",
        first=ends[9],
        end=ends[-1],
        writes=[Write("k", "v", 0, end) for end in ends[9::7]],
        name_changes=[(ends[50], "rename a to b")],
    )
    cuts = draw_cuts(run, log, 1, range(1, 301), list(LOSSES))
    positions = [one.cut.position for one in cuts]
    assert positions == sorted(positions)
    assert run.first <= positions[0] <= positions[-1] <= run.end
    assert all(draw_cuts(run, log, 1, [one.number], list(LOSSES)) == [one] for one in cuts[::30])
    aims = Counter(one.aim for one in cuts)
    assert aims["right after an acknowledgement"] > 120
    assert min(aims["just before a flush"], aims["soon after a rename"]) > 25
    assert {one.cut.loss for one in cuts} == set(LOSSES)
    assert {one.cut.loss for one in draw_cuts(run, log, 1, range(50), ["blocks"])} == {"blocks"}


def test_sparse_images_equal_whole_ones_whichever_cuts_came_before(tmp_path: Path):
    rng, size = Random(0), 1 << 18
    log = log_of(*[None if rng.random() < 0.2 else (rng.randrange(60) * 4096, rng.randbytes(8192)) for _ in range(40)])
    recording = Recording(bytes(size), log)
    with open(tmp_path / "durable", "w+b") as durable, open(tmp_path / "image", "wb") as image:
        durable.truncate(size)
        images = Images(Log(log + write_head(0, 4096) + b"unfinished"), durable.fileno())
        for number, cut in enumerate(recording.draw(rng, 30)):
            images.make(cut, Random(number), image.fileno())
            whole = memoryview(bytearray(size))
            list(recording.disks([cut], Random(number), whole))
            assert (tmp_path / "image").read_bytes() == whole


def test_the_surroundings_of_a_cut_name_files_and_what_was_lost():
    log = Log(log_of((8192, b"a" * 4096), None, (12288, b"b" * 4096), None))
    ends = [entry.end for entry in log.entries]
    writes = [Write("", "one", 0, ends[1]), Write("", "two", 0, ends[2]), Write("", "three", 0, ends[2])]
    run = RecordedRun(
        subject="s",
        first=0,
        end=ends[-1],
        writes=writes,
        name_changes=[(0, "rename new to wal")],
        extents=[Extent(8192, 8192, "wal", 0)],
    )
    assert timeline(run, log, NumberedCut(1, 0, Cut(ends[2], "everything"), "")) == [
        "rename new to wal",
        "the disk gets 4 KiB: wal at byte 0",
        "the disk is flushed",
        "acknowledged: one",
        "the disk gets 4 KiB: wal at byte 4,096  [not flushed: LOST]",
        "acknowledged: 2 writes, the last three",
        "---- POWER CUT; the following steps did not happen ----",
        "the disk is flushed",
    ]


def test_a_recording_is_read_back_unless_its_log_is_cut_short(tmp_path: Path):
    log = log_of((0, b"x"), None)
    run = RecordedRun(
        subject="s", first=0, end=len(log), writes=HISTORY, name_changes=[(3, "create \udcff")], extents=[Extent(0, 1, "a", 0)]
    )
    run.save(tmp_path)
    (tmp_path / recorded_run.BEFORE).write_bytes(b"\0")
    (tmp_path / recorded_run.LOG).write_bytes(log)
    assert recorded_run.load(tmp_path)[0] == run
    (tmp_path / recorded_run.LOG).write_bytes(log[:-1])
    with pytest.raises(ValueError, match="incomplete"):
        recorded_run.load(tmp_path)


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("--run true", "both --run and --check"),
        ("--system sqlite --check true", "either --system"),
        ("--system sqlite --setup true", "--setup belongs to --run"),
        ("--system nonesuch", "no system 'nonesuch'"),
        ("--system sqlite --cut 3", "--recording"),
        ("--system sqlite --seconds 0", "--seconds must be from"),
        ("--system sqlite --file-system xfs --size 100", "at least 300 for xfs"),
    ],
)
def test_options_that_do_not_fit_are_refused(words, error):
    done = CliRunner().invoke(crash_test.main, words.split())
    assert done.exit_code == 2
    assert error in done.output


def test_a_recording_of_format_1_is_of_ext4_and_keeps_its_cuts(tmp_path: Path):
    data = log_of(*[(8192, b"x" * 512), None] * 20)
    write = {"key": "k", "value": "v", "began": 0, "acknowledged": 544, "refused": False}
    fields = {"format": 1, "subject": "s", "first": 0, "end": len(data), "writes": [write], "name_changes": [], "extents": []}
    (tmp_path / recorded_run.RUN).write_text(json.dumps(fields))
    (tmp_path / recorded_run.BEFORE).write_bytes(b"\0")
    (tmp_path / recorded_run.LOG).write_bytes(data)
    run, log = recorded_run.load(tmp_path)
    assert str(run.mounted_as()) == "ext4"
    cuts = [(one.number, one.cut.position, one.cut.loss) for one in draw_cuts(run, log, 0, range(1, 6), list(LOSSES))]
    assert cuts == [
        (1, 544, "everything"),
        (2, 544, "sectors"),
        (5, 544, "sectors"),
        (4, 5439, "blocks"),
        (3, 9247, "everything"),
    ]


def test_some_cuts_keep_a_write_back_and_lose_the_write_before_it_if_the_losses_allow():
    log = Log(log_of(*[(8192, b"l" * 4096), (16384, b"d" * 4096), None] * 10))
    kernel = KernelActivity(write_backs=[entry.end for entry in log.entries[1::3]])
    run = RecordedRun(subject="s", end=len(log.log), writes=[Write("k", "v", 0, 0)], kernel=kernel)
    cuts = draw_cuts(run, log, 0, range(1, 201), list(LOSSES))
    assert sum([part.offset for part in log.survivors(one.cut, one.rng())] == [16384] for one in cuts) > 40
    assert {one.cut.loss for one in draw_cuts(run, log, 0, range(1, 201), ["everything"])} == {"everything"}


def test_two_cuts_have_the_same_fingerprint_exactly_if_they_leave_the_same_disk():
    writes = [None if place % 4 == 3 else (4096 + place * 1024, bytes([place + 1]) * 1024) for place in range(12)]
    recording = Recording(bytes(1 << 15), log_of(None, *writes, None))
    pairs, disk = set(), memoryview(bytearray(1 << 15))
    for number, cut in enumerate(recording.draw(Random(0), 400)):
        list(recording.disks([cut], Random(number), disk))
        pairs.add((recording.fingerprint(cut, Random(number)), bytes(disk)))
    assert 20 < len(pairs) == len(dict(pairs)) == len({content for _, content in pairs})


def test_no_cut_tears_a_superblock():
    log = Log(log_of((65536, bytes(4096))), superblocks=[65536])
    kept = {sum(part.end - part.start for part in log.survivors(Cut(len(log.log), "sectors"), Random(seed))) for seed in range(9)}
    assert kept == {0, 4096}


def test_unsynced_files_are_those_with_dirty_pages_or_unflushed_writes():
    log = Log(log_of((8192, bytes(4096)), None, (12288, bytes(4096)), (1 << 20, bytes(4096)), None))
    ends = [entry.end for entry in log.entries]
    dirty = [DirtyFiles(ends[1], 3, {"table": 8192}), DirtyFiles(ends[4], 0, {})]
    extents = [Extent(8192, 8192, "wal", 0), Extent(1 << 20, 4096, "ext4's journal", 0)]
    run = RecordedRun(subject="s", extents=extents, kernel=KernelActivity(shows_dirty_pages=True, dirty=dirty))
    assert unsynced_files(run, log, ends[3]) == [
        "table: 8 KiB only in memory",
        "2 more files with data only in memory",
        "wal: 4 KiB written, but not flushed",
    ]
    assert unsynced_files(run, log, ends[4]) == []


@pytest.mark.parametrize(("refused", "exit_code"), [(1, 0), (2, 2)])
def test_a_disk_that_cannot_be_mounted_is_not_counted_and_each_run_needs_enough_others(tmp_path: Path, refused, exit_code):
    cut = NumberedCut(1, 0, Cut(0, "nothing"), "")
    recorded = RecordedRun(subject="--run", writes=[Write("", "1", 0, 0)])
    same, unmountable = Outcome(cut, None, disk=b"same"), Outcome(cut, None, "bad superblock")
    runs = [
        TriedRun(recorded, tmp_path, False, [same] * 4),
        TriedRun(recorded, tmp_path, True, [unmountable] * refused + [same] * (4 - refused)),
    ]
    result = verdict(Evidence(planned_cuts=8, file_system=Xfs(), seed=0, folder=tmp_path, system={}, runs=runs), [])
    assert (result.exit_code, result.cuts, result.distinct_disks) == (exit_code, 8 - refused, 2)
    assert ("xfs can hide" in str(result)) == result.passed
