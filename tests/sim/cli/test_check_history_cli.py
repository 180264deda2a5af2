"""Tests of scripts/check_history.py: exit codes, output, and refused input."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from script_inside import run_inside
from wing_gong import hard

from sim.check.general import CAS, Outcome

pytestmark = pytest.mark.process

ROOT = Path(__file__).parents[3]
COMMAND = [sys.executable, str(ROOT / "scripts/check_history.py")]

GOOD = """INFO  jepsen.util - 0 :invoke :write 1
INFO  jepsen.util - 0 :ok :write 1
INFO  jepsen.util - 1 :invoke :read nil
INFO  jepsen.util - 1 :ok :read 1
"""
BAD = GOOD.replace(":ok :read 1", ":ok :read 2")


def run(*arguments: str, text: str = "") -> subprocess.CompletedProcess[str]:
    return run_inside("check_history.py", *arguments, text=text)


def hard_log() -> str:
    """Returns a log that is too hard to decide within a minute."""
    events = []
    for op in hard():
        value = f"[{op.expected} {op.value}]" if op.kind == CAS else str(op.value)
        events.append((op.invoke, 0, op, f":invoke :{op.kind} {value}"))
        events.append((op.returned or 0, 1, op, f":ok :{op.kind} {value}"))
    events.sort(key=lambda event: event[:2])
    return "\n".join(f"INFO jepsen.util - {op.process} {text}" for _, _, op, text in events)


def test_the_exit_code_says_the_verdict(tmp_path: Path) -> None:
    file = tmp_path / "history.log"
    file.write_text(GOOD)
    good = run(str(file), "--model", "cas-register")
    assert (good.returncode, good.stderr) == (0, "")
    assert f"{file}: linearizable" in good.stdout
    bad = run("-", "--model", "cas-register", text=BAD)
    assert bad.returncode == 1
    assert "cannot be explained: process 1: read -> 2 (line 3)" in bad.stdout
    assert "possible values when it returned: 1" in bad.stdout
    assert "✗" in bad.stdout
    unreadable = run("-", "--model", "cas-register", text="what?")
    assert unreadable.returncode == 2
    assert "<stdin>: unknown format" in unreadable.stderr
    assert run(str(tmp_path / "absent"), "--model", "kv").returncode == 2
    undecided = run("-", "--model", "cas-register", "--budget", "0.1", text=hard_log())
    assert undecided.returncode == 3
    assert "undecided: the time limit is exceeded" in undecided.stdout


def test_the_result_can_be_written_as_one_json_object_and_as_a_picture(tmp_path: Path) -> None:
    picture = tmp_path / "picture.html"
    done = run("-", "--model", "cas-register", "--format", "jepsen-log", "--json", "--picture", str(picture), text=BAD)
    assert done.returncode == 1
    answer = json.loads(done.stdout)
    assert answer["linearizable"] is False
    assert answer["failed"]["line"] == 3
    assert answer["cells"][0]["possible_values"] == [1]
    page = picture.read_text()
    assert 'class="illegal"' in page
    assert "http" not in page.replace("http://www.w3.org/2000/svg", "")
    error = run("-", "--model", "kv", "--json", text="[")
    assert error.returncode == 2
    assert "never closed" in json.loads(error.stdout)["error"]


def test_a_history_without_operations_of_clients_is_refused() -> None:
    text = "INFO  jepsen.util - :nemesis :info :start nil"
    done = run("-", "--model", "cas-register", "--json", text=text)
    assert done.returncode == 2
    assert "<stdin>: nothing to check" in done.stderr
    assert "1 nemesis event" in json.loads(done.stdout)["error"]


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("0 :invoke :read nil\n0 :fail :read nil", "1 more failed"),
        ("0 :invoke :write 1\n0 :info :write :timed-out", "1 of them without an answer"),
    ],
)
def test_a_history_without_successful_operations_passes_with_the_remark_that_nothing_was_checked(text: str, words: str) -> None:
    lines = "\n".join(f"INFO  jepsen.util - {line}" for line in text.split("\n"))
    done = run("-", "--model", "cas-register", text=lines)
    assert done.returncode == 0
    assert "Nothing was checked" in done.stdout
    assert words in done.stdout
    assert "Nothing was checked" in json.loads(run("-", "--model", "cas-register", "--json", text=lines).stdout)["notes"][0]


def test_ignored_events_and_lines_are_reported() -> None:
    text = f"INFO  jepsen.util - :nemesis :info :start nil\nINFO  jepsen.core - up\nINFO  jepsen.core - well\n{GOOD}"
    shown = run("-", "--model", "cas-register", text=text).stdout
    assert "ignored: 1 nemesis event, 2 log lines without an event" in shown
    answer = json.loads(run("-", "--model", "cas-register", "--json", text=text).stdout)
    assert (answer["passed_over_events"], answer["passed_over_lines"]) == (1, 2)


@pytest.mark.parametrize("name", ["\ud800", "\x1b[31mred", "a\nb"])
def test_special_characters_in_the_name_of_a_process_are_escaped(name: str, tmp_path: Path) -> None:
    def history(value: int | None) -> str:
        events = (("invoke", "read", None), ("ok", "read", value))
        return "\n".join(json.dumps({"process": name, "type": kind, "f": f, "value": found}) for kind, f, found in events)

    picture = tmp_path / "picture.html"
    for value, code in ((7, 1), (None, 0)):
        done = run("-", "--model", "cas-register", "--picture", str(picture), text=history(value))
        assert (done.returncode, done.stderr) == (code, "")
        escaped = name.encode("unicode_escape").decode()
        assert f"process {escaped}" in done.stdout
        assert "\x1b" not in done.stdout + picture.read_text()
    twice = run("-", "--model", "cas-register", text=history(7).replace('"ok"', '"invoke"'))
    assert twice.returncode == 2
    assert "\x1b" not in twice.stderr
    assert len(twice.stderr.splitlines()) == 1


def test_infinity_and_nan_are_strings_in_the_json_output() -> None:
    log = GOOD.replace(":write 1", ":write ##NaN").replace(":ok :read 1", ":ok :read ##Inf")
    done = run("-", "--model", "cas-register", "--json", text=log)
    assert done.returncode == 1

    def refuse(name: str) -> None:
        raise AssertionError(name)

    answer = json.loads(done.stdout, parse_constant=refuse)
    assert answer["failed"]["value"] == "inf"
    assert answer["cells"][0]["possible_values"] == ["nan"]


def test_with_json_an_invalid_option_is_reported_as_an_object_too() -> None:
    for arguments in (("--budget", "nan"), ("--model", "none"), ("--no-such-option",)):
        done = run("-", "--model", "cas-register", "--json", *arguments, text=GOOD)
        assert done.returncode == 2
        assert list(json.loads(done.stdout)) == ["error", "exit_code"]
        assert done.stderr
        assert run("-", "--model", "cas-register", *arguments, text=GOOD).stdout == ""


def test_values_of_incompatible_types_are_reported_with_file_and_line() -> None:
    names = ("process", "type", "f", "key", "value")
    events = (
        (0, "invoke", "put", "k", 5),
        (0, "ok", "put", "k", 5),
        (0, "invoke", "append", "k", "x"),
        (0, "ok", "append", "k", "x"),
    )
    text = "\n".join(json.dumps(dict(zip(names, event, strict=True))) for event in events)
    done = run("-", "--model", "kv", text=text)
    assert done.returncode == 2
    assert "<stdin>: line 1: a key with appended str values also holds 5" in done.stderr


def test_the_exit_code_is_two_if_the_picture_cannot_be_written(tmp_path: Path) -> None:
    done = run("-", "--model", "cas-register", "--picture", str(tmp_path / "no" / "where.html"), text=GOOD)
    assert done.returncode == 2
    assert "cannot write the picture" in done.stderr


@pytest.mark.parametrize(
    ("read", "initial", "code"),
    [("0", "0", 0), ("0", "1", 1), ("nil", "0", 1), ("nil", "null", 0), ('"a"', "a", 0), ("[1 2]", "[1,2]", 0), ("0", "[", 2)],
)
def test_the_first_value_can_be_given(read: str, initial: str, code: int) -> None:
    text = f"0 :invoke :read nil\n0 :ok :read {read}\n"
    assert run("-", "--model", "cas-register", "--initial", initial, text=text).returncode == code
    assert ("--initial" in run("-", "--model", "cas-register", text=text).stdout) == (read != "nil")


def with_times_that_go_back(read: str) -> str:
    return f"""{{:process 0 :type :invoke :f :read :time 30}} {{:process 0 :type :ok :f :read :value {read} :time 40}}
    {{:process 1 :type :invoke :f :write :value 3 :time 10}} {{:process 1 :type :ok :f :write :value 3 :time 20}}"""


def test_a_history_is_undecided_if_the_check_by_its_times_is(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sim.cli.check_history.outcome_by_time", lambda *_: Outcome.UNDECIDED)

    assert run("-", "--model", "cas-register", text=with_times_that_go_back("nil")).returncode == 3


@pytest.mark.parametrize(("read", "codes"), [("nil", [2, 0, 1]), ("3", [1, 1, 0])])
def test_times_that_would_change_the_verdict_are_reported(read: str, codes: list[int]) -> None:
    text = with_times_that_go_back(read)
    done = [run("-", "--model", "cas-register", *order, text=text) for order in ((), ("--order", "lines"), ("--order", "time"))]
    assert [each.returncode for each in done] == codes
    assert "the time goes back from line 1 to line 2" in done[0].stdout + done[0].stderr


@pytest.mark.parametrize(("text", "code"), [(GOOD, 0), ("what?", 2)], ids=["linearizable", "unreadable"])
def test_the_exit_code_is_the_verdict_if_nobody_reads_the_output(text: str, code: int) -> None:
    reading, writing = os.pipe()
    os.close(reading)
    with open(writing, "wb") as pipe:
        done = subprocess.run([*COMMAND, "-", "--model", "cas-register"], input=text.encode(), stdout=pipe, stderr=pipe)
    assert done.returncode == code


@pytest.mark.skipif(os.name != "posix", reason="sends a signal")
def test_an_interrupted_check_ends_without_a_verdict_and_without_a_traceback() -> None:
    with subprocess.Popen(
        [*COMMAND, "-", "--model", "cas-register"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        assert process.stdin is not None
        # This is more than fits into a pipe. So the process has begun to read when everything is written.
        process.stdin.write("INFO  jepsen.core - nothing of note\n" * 10_000 + hard_log())
        process.stdin.close()
        process.send_signal(signal.SIGINT)  # it may be reading or searching; the result must be the same
        assert process.wait(30) == 130
        assert process.stderr is not None
        assert process.stderr.read().strip() == "check_history.py: interrupted"
