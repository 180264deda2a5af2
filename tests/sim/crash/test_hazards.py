"""Which steps of a trace depend on unsynced changes, and how long the second run holds these changes."""

import pytest

from sim.crash.record.plan import Plan
from sim.crash.recording.hazards import Unsynced, find_hazards
from sim.crash.recording.recorded_run import RecordedRun, Write
from sim.crash.recording.trace import CHANGING, Call, FileType, Op, Trace
from sim.crash.wording import step_in_words

OLD_BYTES = 10_000


def traced(script: str) -> tuple[RecordedRun, Trace]:
    """Runs commands such as `write log 0; sync log; ack` on paper. The files `log`, `table` and `head` exist."""
    files = {name: name for name in ("log", "table", "head", ".")}
    folders = {"."}
    run, trace = (
        RecordedRun(subject="--run"),
        Trace([Call(Op.CREATE, 0, 0, name, name, size=OLD_BYTES) for name in files if name != "."]),
    )
    for time_us, (verb, *words) in enumerate(map(str.split, script.strip("; ").split(";")), 1):
        if verb == "ack":
            run.writes.append(Write("", "line", 0, 0, acknowledged_us=time_us))
            continue
        name = words[0]
        if verb in ("create", "mkdir"):
            files[name] = str(time_us)
            folders |= {files[name]} if verb == "mkdir" else set()
        kind = FileType.FOLDER if files[name] in folders else FileType.FILE
        call = Call(Op.CREATE if verb == "mkdir" else Op(verb), 0, time_us, name, files[name], kind, ended=0, ended_us=time_us)
        if verb == "write":
            call.offset, call.length = int(words[1]), 1
            call.size = max(call.offset + 1, OLD_BYTES if call.file == name else 0)
        if verb == "rename":
            call.source, call.name = words
            files |= {old.replace(name, call.name, 1): files[old] for old in files if old.startswith(name)}
        trace.calls.append(call)
    return run, trace


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("create next; write next 0; sync next; rename next head; sync .; ack", []),
        ("create next; write next 0; rename next head; sync head; sync .; ack", ["next, the rename of next to head"]),
        ("create next; rename next head; ack; ack", ["., the acknowledgement"]),
        ("write log 0; write table 5000; sync log; sync table", ["log, each overwrite within table"]),
        ("write table 0; remove log", ["table, the removal of log"]),
        ("write log 0; remove log; sync .; ack", []),
        ("write log 10000; write log 0", ["log, the write to log at byte 0"]),
        ("write log 10000; write log 10001", []),
        (
            "mkdir tmp; create tmp/a; write tmp/a 0; rename tmp new; sync new; sync .; ack",
            ["tmp/a, the rename of tmp to new", "tmp, the rename of tmp to new", "new/a, the acknowledgement"],
        ),
    ],
)
def test_each_hazard_names_what_to_sync_and_before_which_step(script, expected):
    assert [f"{hazard.to_sync}, {step_in_words(hazard)}" for hazard in find_hazards(*traced(script))] == expected


def test_a_sync_counts_only_when_it_has_returned():
    run, trace = traced("write log 0; sync log; ack")
    trace.calls[1].ended_us = run.writes[0].acknowledged_us + 1

    assert [hazard.acknowledgement for hazard in find_hazards(run, trace)] == [1]


def held_after_each_call(script: str) -> str:
    """Repeats a run under its own plan. Returns an H for each call after which the file of the first write is held."""
    run, trace = traced(script)
    plan = Plan(run, trace)
    unsynced, write = Unsynced(trace.before, plan.patterns), next(call for call in trace.calls if call.op == Op.WRITE)
    held = ""
    for call in trace.calls:
        plan.follow(call, list(unsynced.hazards(call)) if call.op in CHANGING else [])
        unsynced.follow(call)
        held += "H" if plan.holds(write) else "-"
    return held


def test_a_new_file_is_held_from_its_first_write_until_its_rename():
    assert held_after_each_call("create next; write next 0; write next 1; sync log; rename next head; sync head") == "-HHH--"


def test_a_log_is_held_only_in_every_other_round():
    assert held_after_each_call("write log 0; write table 0; sync log; sync table; ack;" * 3) == "H-------H---"


def test_nothing_is_held_for_a_step_that_the_program_itself_syncs_first():
    assert held_after_each_call("write log 0; write table 0; sync table; sync log") == "----"
