"""The list of crash states, and the order in which they are tried."""

from pathlib import Path
from random import Random

import pytest

from sim.crash import CrashTestError
from sim.crash.choose.numbering import MAX_DRAWN, Chooser
from sim.crash.choose.states import crash_states
from sim.crash.recording.recorded_run import KernelActivity, Provocation, Provoked, RecordedRun, Write
from sim.crash.recording.trace import Call, Op, Patterns, Trace, pattern
from sim.foreign.recorded_disk.files import Extent
from sim.foreign.recorded_disk.recording import LOSSES, Log, Recording
from tests.sim.crash.test_crash_logic import log_of

SIZE = 1 << 16


def block(number: int, size: int = 4096):
    return 4096 * number, bytes([number]) * size


def disk_of(recording: Recording, state) -> bytes:
    disk = memoryview(bytearray(SIZE))
    list(recording.disks([state.cut], Random(0), disk))
    return bytes(disk)


def chooser(run, log, trace=None, seed=0) -> Chooser:
    return Chooser(folder=Path("f"), run=run, log=log, trace=trace, seed=seed, losses=list(LOSSES), first_cut=1, cut_step=2)


@pytest.mark.parametrize("seed", range(8))
def test_no_disk_is_listed_twice(seed):
    rng = Random(seed)
    writes = [None if rng.random() < 0.35 else block(number, rng.choice([512, 1024, 4096])) for number in range(1, 15)]
    recording = Recording(bytes(SIZE), log_of(*writes))
    states = crash_states(RecordedRun(subject="s", end=len(recording.log)), recording, seed, list(LOSSES))
    assert len({disk_of(recording, state) for state in states}) == len(states) > 10
    assert len({recording.fingerprint(state.cut, rng) for state in states}) == len(states)


def test_up_to_three_writes_between_flushes_survive_in_every_combination():
    recording = Recording(bytes(SIZE), log_of(block(1), block(2), block(3), None))
    states = crash_states(RecordedRun(subject="s", end=len(recording.log)), recording, 0, ["nothing", "writes", "everything"])
    assert len({frozenset(disk_of(recording, state)) for state in states}) == len(states) == 8


def test_a_disk_is_judged_at_its_last_moment_and_the_journal_is_never_torn():
    log = Log(log_of(block(1), None, None, block(8), block(9), None))
    run = RecordedRun(subject="s", first=log.entries[1].end, end=len(log.log), extents=[Extent(32768, 8192, "ext4's journal", 0)])
    cuts = [(state.cut.position, state.cut.loss) for state in crash_states(run, log, 0, list(LOSSES))]
    assert cuts == [(len(log.log) - 1, "everything"), (len(log.log), "everything")]


@pytest.mark.parametrize("loss", LOSSES)
def test_only_the_given_losses_are_listed(loss):
    log = Log(log_of(block(1, 8192), block(4), None))
    assert {state.cut.loss for state in crash_states(RecordedRun(subject="s", end=len(log.log)), log, 0, [loss])} == {loss}


def appends_with_one_oddity(odd: int):
    """A hundred appends, each synced and acknowledged. One of them is followed by a rename that is not synced."""
    log = Log(log_of(*[block(1), None] * 100))
    flushes = [0, *(entry.end for entry in log.entries if entry.is_flush)]
    calls, writes = [], []
    for number in range(100):
        began, ended, time_us = flushes[number], flushes[number + 1], 10 * number
        calls.append(Call(Op.WRITE, began, time_us + 1, "log", "f"))
        calls.append(Call(Op.SYNC, began, time_us + 2, "log", "f", ended=ended, ended_us=time_us + 3))
        if number == odd:
            calls.append(Call(Op.RENAME, ended, time_us + 4, "head", "g", source="next"))
        writes.append(Write("", str(number), 0, ended, acknowledged_us=time_us + 5))
    run = RecordedRun(subject="s", end=len(log.log), writes=writes, extents=[Extent(4096, 4096, "log", 0)], cut_step=2)
    return run, log, Trace(calls=calls), flushes


@pytest.mark.parametrize("seed", range(5))
def test_the_one_unusual_state_of_hundreds_is_tried_first(seed):
    run, log, trace, flushes = appends_with_one_oddity(odd=63)
    (cut,) = chooser(run, log, trace, seed).first(1).cuts
    assert (cut.cut.position, cut.cut.loss) == (flushes[65] - 1, "everything")


def test_a_provoked_commit_during_an_append_comes_early():
    run, log, trace, flushes = appends_with_one_oddity(odd=-1)
    run.kernel = KernelActivity(provoked=[Provoked(flushes[40], Provocation.SIZE_FIRST, 392)])
    assert chooser(run, log, trace).first(1).cuts[0].cut.position == flushes[41] - 1


def test_all_states_are_tried_once_and_a_number_means_the_same_in_any_test():
    run, log, trace, _ = appends_with_one_oddity(odd=5)
    everything = chooser(run, log, trace).first(None)
    by_number = {cut.number: cut for cut in everything.cuts}
    assert len({cut.cut for cut in everything.cuts}) == everything.states == 201
    assert sorted(by_number) == list(range(1, 402, 2))
    assert all(cut == by_number[cut.number] for cut in chooser(run, log, trace).first(30).cuts)
    assert chooser(run, log, trace).only(77).cuts == [by_number[77]]
    assert len(chooser(run, log, trace).first(1000).cuts) == 201
    with pytest.raises(CrashTestError, match="has no cut 403"):
        chooser(run, log, trace).only(403)


def test_the_order_of_format_3_stays():
    run, log, trace, _ = appends_with_one_oddity(odd=5)
    run.format = 3
    cuts = sorted(chooser(run, log, trace).first(6).cuts, key=lambda cut: cut.number)
    assert [(cut.cut.position, cut.cut.loss, cut.cut.tear) for cut in cuts] == [
        (28895, "everything", 0),
        (33023, "everything", 0),
        (37151, "everything", 0),
        (16511, "sectors", 30),
        (284831, "sectors", 187),
        (94943, "everything", 0),
    ]


def test_an_older_recording_keeps_its_drawn_cuts_and_numbers_its_states_above_them():
    run, log, _, _ = appends_with_one_oddity(odd=5)
    run.format = 2
    drawn, listed = chooser(run, log).first(5), chooser(run, log).first(None)
    assert (sorted(cut.number for cut in drawn.cuts), drawn.states) == ([1, 3, 5, 7, 9], None)
    assert listed.cuts[0].number == MAX_DRAWN + 1
    assert chooser(run, log).only(MAX_DRAWN + 1).cuts == listed.cuts[:1]


def test_files_with_the_same_purpose_have_the_same_pattern():
    assert pattern("wal/000012.log") == pattern("wal/7.log") != pattern("wal/7.sst")
    assert pattern(".tmpAbCdEf") == pattern(".tmpXyZzzz")
    keys = [f"keys/{first}{second}" for first in "abcde" for second in "abcde"]
    assert {Patterns([*keys, "head"]).of(name) for name in [*keys, "head"]} == {"keys/*", "head"}
