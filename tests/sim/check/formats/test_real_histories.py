"""Histories as Jepsen writes them and people save them, and damaged ones."""

import gzip
import json
import lzma
import random
import zipfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sim.check.formats import FormatError, files, load, readers
from sim.check.formats.times import outcome_by_time
from sim.check.general import Outcome, check_history

Row = tuple[int, str, str, Any]
STALE: list[Row] = [(0, "invoke", "write", 3), (0, "ok", "write", 3), (1, "invoke", "read", None), (1, "ok", "read", None)]
PRINTED = [
    '#object[java.lang.Object 0x5e9f23b4 "java.lang.Object@5e9f23b4"]',
    '#error {\n :cause "a \\"b\\" }"\n :via\n [{:type java.io.IOException\n   :at [a.b$fn__1 invoke "b.clj" -1]}]}',
    "#<Atom@1f: #<Thread a->b>>",
    r'#"\d+\"[)"',
    "[1/3 -7/2 12N 1.5M 1.0E-9 ##Inf ##NaN 0x1F 1st]",
    r"[\a \newline \formfeed \o101 \( \" \;]",
    "#:db{:id 1, :_/x {{:a 1} 2}}",
    "#'jepsen.core/run!",
    "^{:line 1} (a ... #)",
    ":no such key",
    "#=(java.util.Date. 1)",
    '"jepsen.util - 0 :ok :read 1"',
]


def edn(value: Any) -> str:
    return json.dumps(value).replace("null", "nil").replace(",", "")


def bare(row: Row, error: str) -> str:
    # Jepsen prints a string in :error without its quotation marks; this one would be a second event.
    tail = f"\t{error}" if error and row[1] != "invoke" and "jepsen.util" not in error else ""
    return f"{row[0]}\t:{row[1]}\t:{row[2]}\t{edn(row[3])}{tail}"


def record(row: Row, error: str) -> str:
    return f"{{:process {row[0]}, :error {error or 'nil'}, :type :{row[1]}, :f :{row[2]}, :value {edn(row[3])}}}"


def as_json(row: Row, error: str) -> str:
    return json.dumps({"Process": row[0], "type": f":{row[1]}", "f": row[2].upper(), "value": row[3], "error": error}, indent=1)


LAYOUTS: dict[str, tuple[str, Callable[[Row, str], str]]] = {
    "history.edn": ("%s", record),
    "records": ("%s", lambda *event: f"#jepsen.history.Op{record(*event)}"),
    "vector": ("[%s]", record),
    "history.txt": (":nemesis\t:info\t:start\t#object[x\n%s", bare),
    "jepsen.log": ("%s", lambda *event: f"2026-01-02 10:00:00,000{{GMT}}\tINFO\t[jepsen worker 0] jepsen.print: {bare(*event)}"),
    "console": ("%s", lambda *event: f"\x1b[32mINFO\x1b[0m [2026-01-02 10:00:00,000] worker 0 - jepsen.util {bare(*event)}"),
    "json log": ("%s", lambda *event: json.dumps({"message": bare(*event), "logger_name": "jepsen.print"})),
    "json": ("%s", as_json),
}


def written(rows: list[Row], layout: str, error: str = "") -> str:
    around, line = LAYOUTS[layout]
    return around % "\n".join(line(row, error) for row in rows) + "\n"


@pytest.mark.parametrize("layout", LAYOUTS)
def test_whatever_is_printed_into_other_fields_leaves_the_verdict_alone(layout: str) -> None:
    for error in PRINTED:
        loaded = load(written(STALE, layout, error).encode(), "cas-register")
        assert [(op.kind, op.value) for op in loaded.ops] == [("write", 3), ("read", None)], error
        assert check_history(loaded.ops).outcome is Outcome.NOT


VALUES = st.none() | st.integers() | st.text('aä€😀 \t\n"\\;]', max_size=4)
CALLS = st.tuples(st.sampled_from(["read", "write", "cas"]), st.sampled_from(["ok", "info", "fail"]), VALUES, VALUES)


@pytest.mark.medium
@settings(max_examples=80, derandomize=True, deadline=None)
@given(
    st.lists(CALLS, max_size=5),
    st.booleans(),
    st.sampled_from(list(LAYOUTS)),
    st.sampled_from(PRINTED),
    st.sampled_from(["utf-8", "utf-8-sig"]),
    st.sampled_from(["\n", "\r\n", "\r"]),
)
def test_every_layout_and_encoding_gives_the_operations_that_were_written(
    calls: list[tuple[str, str, Any, Any]], keyed: bool, layout: str, error: str, encoding: str, end: str
) -> None:
    rows: list[Row] = []
    wanted = []
    for process, (f, kind, old, new) in enumerate([("read", "ok", None, 1), *calls]):
        value = [old, new] if f == "cas" else new
        for step, shown in (("invoke", None if f == "read" else value), (kind, value)):
            rows.append((process, step, f, [process % 2, shown] if keyed else shown))
        if kind != "fail":
            read = None if (f, kind) == ("read", "info") else new
            wanted.append((f, process % 2 if keyed else None, old if f == "cas" else None, read, kind == "ok"))
    loaded = load(written(rows, layout, error).replace("\n", end).encode(encoding), "cas-register")
    assert [(op.kind, op.key, op.expected, op.value, op.returned is not None) for op in loaded.ops] == wanted


def lines(rows: list[Row], names: str = "process type f value", **more: list[Any]) -> bytes:
    objects = [dict(zip(names.split(), row, strict=False)) for row in rows]
    return "\n".join(json.dumps(row | {name: each[at] for name, each in more.items()}) for at, row in enumerate(objects)).encode()


@pytest.mark.parametrize(
    ("data", "words"),
    [
        (lines(STALE, "process type f val"), "h:1: the invocation of write has no value; it has the field 'val'"),
        (lines(STALE[2:], "process type f"), "h:2: an answer of :ok to read has no value"),
        (lines(STALE, "client type f value"), "the field 'process' is missing; .* has client, type"),
        (lines(STALE, result=[None, None, None, 4]), "h:4: .* is the field 'result' what was read"),
        (lines(STALE, k=[1, 1, 2, 2]), "h:3: is the field 'k' the key"),
        (lines(STALE, key=[1, 1, None, None]), "h:3: read has no key, but the write on line 1 has one"),
        (lines(STALE, Value=[1, 1, 1, 1]), "the field 'value' is there twice"),
        (lines(STALE, time=["02/01/2026 10:00"] * 4), "unambiguous date"),
        (lines(STALE, time=["noon"] * 4), "the time 'noon' .* --order lines"),
        (b"0 :invoke :write\n0 :ok :write\n", "h:1: the invocation of write has no value"),
        (b"0 :invoke :read [1 2]\n0 :ok :read [1 2]\n", "a key with a value, or one value"),
        (b"0 :invoke :read nil\n0 ok read 1\n", "h:2: expected PROCESS"),
        (b"0 :invoke :read nil\n0 :ok :read nil\nread 4\n", "h:3: expected PROCESS"),
        (b"I jepsen.util - 0 :invoke :read nil\nI jepsen.util - :ok :read 1\n", "h:2: expected PROCESS"),
        (b"0 :invoke :read nil\n0 :ok :read :timed-out\n", "h:2: .* which nobody wrote"),
        (b"I jepsen.util - 0 :invoke :read nil\nI jepsen.other - 0 :ok :read 1\n", "h:2: expected PROCESS"),
        (b'{:process 0 :type :invoke :f :write :value #object["[B" 0x1 "x"]}', "'value' cannot be read: a Java object"),
        (b"{:process 0 :type :invoke :f :write :value [1 ...]}", "print-length"),
        (b"{:valid? true, :configs ()}", "Jepsen's results.*history.edn"),
        (b"JEPSEN\0\0\0\1\0\0\0\0", "test.jepsen; give the file history.edn"),
        (bytes(range(256)), "binary data.*history.edn"),
        (b"[" * 100_000, "nested deeper"),
        (b'{:process "' + b"a" * (5 << 20) + b'"}', "longer than 4 MiB"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_file_that_is_not_understood_is_refused(data: bytes, words: str) -> None:
    with pytest.raises(FormatError, match=words):
        load(data, "cas-register", "h")


@pytest.mark.parametrize(
    ("times", "outcome"),
    [
        ([30, 40, 10, 20], Outcome.NOT),
        ([f"2026-01-02T10:00:0{second}Z" for second in (3, 4, 1, 2)], Outcome.NOT),
        ([f"2 Jan 2026 10:00:0{second}" for second in (3, 4, 1, 2)], Outcome.NOT),
        ([10, 21, 20, 30], Outcome.LINEARIZABLE),
        ([11, 10, 20, 30], Outcome.LINEARIZABLE),
    ],
)
def test_times_that_go_back_are_a_second_opinion(times: list[Any], outcome: Outcome) -> None:
    data = lines(STALE[2:] + STALE[:2], time=times)
    loaded = load(data, "cas-register")
    verdict = check_history(loaded.ops)
    assert verdict.outcome is Outcome.LINEARIZABLE
    assert loaded.by_time is not None
    assert outcome_by_time(loaded.by_time, verdict, 60, None) is outcome
    assert check_history(load(data, "cas-register", order="time").ops).outcome is outcome
    assert load(data, "cas-register", order="lines").by_time is None


def test_a_history_is_found_in_packed_files_archives_and_folders(tmp_path: Path) -> None:
    data = written(STALE, "history.edn").encode()
    for name, content in (("history.edn", data), ("a", gzip.compress(data)), ("b", lzma.compress(data))):
        (tmp_path / name).write_bytes(content)
    with zipfile.ZipFile(tmp_path / "c", "w") as archive:
        for name in ("t/jepsen.log", "t/independent/0/history.edn", "t/history.edn"):
            archive.writestr(name, data if name == "t/history.edn" else b"other")
    assert [files.read_file(tmp_path / name)[0] for name in ("", "a", "b", "c")] == [data] * 4
    (tmp_path / "a").write_bytes(gzip.compress(data)[:-9])
    with pytest.raises(FormatError, match="damaged or incomplete gzip"):
        files.read_file(tmp_path / "a")


def test_long_lines_and_large_files_are_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(readers, "MAX_LINE_BYTES", 100)
    monkeypatch.setattr(files, "MAX_FILE_BYTES", 100)
    data = written(STALE, "history.edn").encode()
    assert len(load(data, "cas-register").ops) == 2
    with pytest.raises(FormatError, match="h:5: the line is longer"):
        load(data + b";" * 101, "cas-register", "h")
    (tmp_path / "a").write_bytes(gzip.compress(data))
    with pytest.raises(FormatError, match="larger than"):
        files.read_file(tmp_path / "a")


PIECES = [
    *(bytes([byte]) for byte in b'[]{}()#^"\\:;, \t\n\0\xff'),
    *rb"#_ #< #:a{ ## nil null {} [] #{} 1e999 -0x1 1M NaN \ud800 :key :time :value :info :cas :append :nemesis".split(),
    *(b'"key": [{}],', b'"time": 1e999,', b'"op": 1, "client": 2,', b":time 5 ", b":key {} ", b":k {} "),
]


def fuzz(seed: int) -> bool:
    """Damage a history, and read and check it. Returns whether it was readable; any error but a refusal is raised."""
    rng = random.Random(seed)
    rows: list[Row] = [*STALE, (2, "invoke", "cas", [3, 4]), (2, "info", "cas", [3, 4])]
    if rng.random() < 0.5:
        rows = [(*row[:3], [7, row[3]]) for row in rows]
    text = written(rows, rng.choice(list(LAYOUTS)), rng.choice(PRINTED)).encode()
    clock = rng.choice(("%d", "2026-01-02T10:00:0%d", "31.01.2026 10:0%d", "1%d Jan 2026 2:00 PM"))
    data = bytearray(text if rng.random() < 0.8 else lines(rows, time=[clock % rng.randrange(9) for _ in rows]))
    for _ in range(rng.choice((1, 1, 2, 5))):
        at, other = rng.randrange(len(data) + 1), rng.randrange(len(data) + 1)
        data[at : at + rng.choice((0, 0, 1, 4, 30))] = rng.choice((b"", rng.choice(PIECES), data[other : other + 20]))
    try:
        loaded = load(bytes(data), rng.choice(("cas-register", "cas-register", "kv")), "h")
    except FormatError as error:
        message = str(error)
    else:
        verdict = check_history(loaded.ops)
        if loaded.by_time is not None:
            outcome_by_time(loaded.by_time, verdict, 60, None)
        return True
    assert message.startswith("h:"), message
    return False


def test_a_damaged_history_is_read_or_refused_with_its_name() -> None:
    assert {fuzz(seed) for seed in range(1500)} == {True, False}
