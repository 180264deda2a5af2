"""How a damaged folder is compared with what the program saw, repaired and explained. The traces are written by hand."""

import os
from pathlib import Path
from random import Random

import pytest

from sim.crash.cut import differences
from sim.crash.cut.differences import Comparison
from sim.crash.explain import repair
from sim.crash.explain.diagnosis import diagnose
from sim.crash.recording.recorded_run import RecordedRun, Write
from sim.crash.recording.trace import WRITTEN, Call, FileType, Op, Trace, load_trace
from sim.crash.recording.view import History, View
from sim.crash.subjects.subject import Kind


class Program:
    """Makes a trace, and the folder that a cut leaves. A file's identity is a letter."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.recording, self.data = folder, folder / "data"
        self.data.mkdir()
        self.trace, self.run, self.written, self.identities = Trace(), RecordedRun(subject="--run"), bytearray(), {}
        # Not every file system of a test machine has handles.
        monkeypatch.setattr(differences, "file_identity", lambda path: self.identities.get(os.lstat(path).st_ino, "new"))
        monkeypatch.setattr(repair.sandbox, "give", lambda folder: None)

    def _now(self) -> int:
        return len(self.trace.calls) + len(self.run.writes) + 1

    def had(self, name, file, size):
        self.trace.before.append(Call(Op.CREATE, 0, 0, name, file, size=size))

    def call(self, op, name, file, **more):
        self.trace.calls.append(Call(op, 0, self._now(), name, file, **more))

    def write(self, name, file, offset, data):
        self.call(Op.WRITE, name, file, offset=offset, length=len(data), data=len(self.written))
        self.written += data

    def sync(self, name, file, ended=0, **more):
        self.call(Op.SYNC, name, file, ended=ended, **more)

    def acknowledge(self):
        self.run.writes.append(Write("", "line", 0, 0, acknowledged_us=self._now()))

    def left(self, name, file, content):
        (self.data / name).write_bytes(content)
        os.link(self.data / name, self.recording / file)  # so that the number of its inode is not used again
        self.identities[(self.data / name).stat().st_ino] = file

    def view(self) -> View:
        (self.recording / WRITTEN).write_bytes(self.written)
        self.trace.save(self.recording)
        view = View(History(self.recording, self.run, load_trace(self.recording)))
        view.advance(0)
        return view

    def explain(self, kind=Kind.LOST) -> list[str]:
        view = self.view()
        comparison = Comparison(view, self.data, None)
        return [found.text for one in comparison.differences for found in diagnose(one, comparison, kind, lambda place: 1)]

    def repaired(self) -> dict[str, bytes]:
        view = self.view()
        repair.repair(view, self.data, [one.name for one in Comparison(view, self.data, None).differences])
        return {path.name: path.read_bytes() for path in self.data.iterdir()}


@pytest.fixture
def program(tmp_path, monkeypatch) -> Program:
    return Program(tmp_path, monkeypatch)


def replace_head(program: Program, synced: bool) -> None:
    program.had("head", "a", 3)
    program.call(Op.CREATE, "next", "b")
    program.write("next", "b", 0, b"new")
    if synced:
        program.sync("next", "b")
    program.call(Op.RENAME, "head", "b", source="next", replaces=True)


def test_a_lost_rename_is_named_with_the_acknowledgement_that_followed_it(program):
    program.acknowledge()
    replace_head(program, synced=True)
    program.acknowledge()
    program.left("head", "a", b"old")
    program.left("next", "b", b"new")
    assert program.explain() == ["head was replaced before acknowledgement 2, but its folder was not synced."]
    assert program.repaired() == {"head": b"new"}


def test_a_file_that_is_lost_with_its_name_is_rebuilt_from_the_trace(program):
    replace_head(program, synced=False)
    program.acknowledge()
    program.left("head", "a", b"old")
    assert program.explain() == [
        "next was renamed to head before its data was synced.",
        "head was replaced before acknowledgement 1, but its folder was not synced.",
    ]
    assert program.repaired() == {"head": b"new"}


def test_a_new_file_that_was_written_before_the_acknowledgement_needs_both_syncs(program):
    program.call(Op.CREATE, "log", "a")
    program.write("log", "a", 0, b"1")
    program.acknowledge()
    assert program.explain() == [
        "log was written before acknowledgement 1, but it was not synced.",
        "log was created before acknowledgement 1, but its folder was not synced.",
    ]


def test_a_rename_that_has_overtaken_its_data(program):
    replace_head(program, synced=False)
    program.sync(".", "top", type=FileType.FOLDER)
    program.left("head", "b", b"")
    assert program.explain() == ["next was renamed to head before its data was synced."]
    assert program.repaired() == {"head": b"new"}


def test_a_replacement_in_two_renames(program):
    program.had("db", "a", 3)
    program.had("db.new", "b", 3)
    program.call(Op.RENAME, "db.old", "a", source="db")
    program.call(Op.RENAME, "db", "b", source="db.new")
    program.left("db.old", "a", b"old")
    program.left("db.new", "b", b"new")
    (text,) = program.explain()
    assert text.startswith("db was renamed to db.old before its replacement took its name")
    assert program.repaired() == {"db.old": b"old", "db": b"new"}


def test_a_file_that_is_rewritten_in_place(program):
    program.had("accounts", "a", 5)
    program.call(Op.RESIZE, "accounts", "a", size=0)
    program.sync("accounts", "a")
    program.write("accounts", "a", 0, b"fresh")
    program.left("accounts", "a", b"")
    assert program.explain() == ["accounts was truncated and then written again in place, and the cut came in between."]


@pytest.mark.parametrize(("kind", "words"), [(Kind.NO_START, "log ends in zeros"), (Kind.LOST, "it was not synced yet")])
def test_an_acknowledgement_during_a_sync_is_blamed_only_for_a_lost_write(program, kind, words):
    program.had("log", "a", 3)
    program.write("log", "a", 3, b"x" * 600)
    program.sync("log", "a", ended=None)
    program.acknowledge()
    program.left("log", "a", b"old" + b"x" * 509 + bytes(91))
    assert str(Comparison(program.view(), program.data, None).differences[0]).startswith("log: it ends in 91 zero bytes")
    assert words in program.explain(kind)[0]


def test_a_write_that_has_overtaken_an_earlier_one(program):
    for name, file in (("log", "a"), ("table", "b")):
        program.had(name, file, 3)
        program.write(name, file, 0, b"new")
    program.left("log", "a", b"old")
    program.left("table", "b", b"new")
    assert program.explain() == [
        "The write to table at byte 0 reached the disk, but the write to log at byte 0 before it did not."
    ]


def test_nothing_is_said_of_the_content_of_a_mapped_file(program):
    program.had("map", "a", 3)
    program.call(Op.UNSEEN, "map", "a")
    program.write("map", "a", 0, b"new")
    program.left("map", "a", b"any")
    assert program.explain() == []


def test_a_folder_takes_its_files_along(program):
    program.call(Op.CREATE, "new", "d", type=FileType.FOLDER)
    program.call(Op.CREATE, "new/file", "f")
    program.call(Op.RENAME, "now", "d", source="new", type=FileType.FOLDER)
    assert {name: file.identity for name, file in program.view().names.items()} == {"now": "d", "now/file": "f"}


@pytest.mark.parametrize("seed", range(10))
def test_overlapping_writes_and_truncations_give_the_file_that_the_program_saw(program, seed):
    rng, content = Random(seed), bytearray()
    program.call(Op.CREATE, "file", "a")
    for _ in range(30):
        offset, data = rng.randrange(100), rng.randbytes(rng.randint(1, 40))
        content = content.ljust(offset, b"\0")
        if rng.random() < 0.15:
            program.call(Op.RESIZE, "file", "a", size=offset)
            del content[offset:]
        else:
            program.write("file", "a", offset, data)
            content[offset : offset + len(data)] = data
    program.left("file", "a", content)
    assert program.explain() == []
    (program.data / "file").write_bytes(b"")
    assert program.repaired() == {"file": content}
