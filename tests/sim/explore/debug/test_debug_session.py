"""The debugger stops a run where it is asked to, shows what is there, and does not change the run."""

import json
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from typing import Any

import pytest
from click.testing import CliRunner, Result

from sim.cli.partition.command import main
from sim.explore.debug.language import CommandError, parse
from sim.explore.debug.paused_run import PausedRun
from sim.explore.debug.session import Answer, Session
from sim.explore.request import Request, play
from sim.explore.swarm import Options
from sim.faults.fault import Fault
from sim.virtual.plan import Load, Plan

pytestmark = pytest.mark.simulation

SEED = 3
FIXED_LEADER = Options(protocol="sim.examples.fixed_leader:FixedLeader", machine="sim.examples.bank:Bank")


@pytest.fixture
def session() -> Iterator[Session]:
    session = Session(Request(), Request().plan(SEED))
    yield session
    session.close()


def do(session: Session, line: str) -> Answer:
    """Carry out commands, and return the answer to the last one."""
    return [session.execute(command) for command in parse(line, session.names)][-1]


@pytest.mark.medium
@pytest.mark.parametrize("options", [Options(), Options(protocol="bft", nodes=4), FIXED_LEADER], ids=["raft", "bft", "plugin"])
def test_a_run_with_stops_is_the_same_as_one_without(options: Options) -> None:
    request = Request(options)
    plan = request.plan(SEED)
    result, _ = play(request, plan)
    run = PausedRun(request, plan)
    for event in (1, 500, 501):
        run.advance(lambda event=event: run.position == event)  # type: ignore[misc]
        assert (run.position, run.result) == (event, None)
    run.advance(lambda: False)
    run.close()
    assert run.result is not None
    assert run.result.trace_hash == result.trace_hash


@pytest.mark.medium
def test_going_back_leads_to_the_same_state_as_stopping_there_the_first_time(session: Session) -> None:
    first = [do(session, f"goto 400; {command}").data for command in ("show", "messages", "events 50", "show n2", "entry 2")]
    do(session, "step 200")
    again = [do(session, f"goto 400; {command}").data for command in ("show", "messages", "events 50", "show n2", "entry 2")]
    assert first == again
    assert do(session, "step 7; back 7").data["event"] == 400
    assert do(session, "back 400").lines == ["before the first event"]


def test_until_stops_at_the_event_that_makes_the_condition_true(session: Session) -> None:
    elected = do(session, "until leader")
    leader = elected.data["shows"][0].partition("->")[2].split()[0]
    assert f"{leader} is leader in term 1, leader {leader}" in elected.lines
    assert do(session, f"until {leader} commit >= 5; show {leader}").data["commit"] >= 5
    assert do(session, "back; show " + leader).data["commit"] < 5
    assert 1_300_000 <= do(session, "until 1.3s").data["at"] < 1_400_000
    assert do(session, "back until leader").data == elected.data
    assert do(session, "next n2").data["event"] > elected.data["event"]
    assert "n2" in do(session, "events").lines[0]


def test_the_name_of_a_message_does_not_match_a_longer_one(session: Session) -> None:
    do(session, "until leader")

    assert " RequestVote arrives" in do(session, "back until deliver RequestVote").data["shows"][0]


def test_a_condition_that_is_true_already_is_refused(session: Session) -> None:
    do(session, "until commit > 2")
    with pytest.raises(CommandError, match="this is true already"):
        do(session, "until commit > 2")
    with pytest.raises(CommandError, match="this is true already"):
        do(session, "until 1ms")
    with pytest.raises(CommandError, match="it never became true"):
        do(session, "back until term > 900")


def test_breakpoints_stop_every_command_that_goes_on(session: Session) -> None:
    assert do(session, "break fault; break violation; break").lines == ["breakpoint 1: fault", "breakpoint 2: violation"]
    stopped = do(session, "run")
    assert stopped.lines[0] == "breakpoint 1"
    assert any(text.startswith("fault #") for text in stopped.data["shows"])
    assert do(session, "until 9s").data["at"] < 9_000_000
    assert do(session, "delete 1; until 9s").data["at"] >= 9_000_000
    with pytest.raises(CommandError, match="no breakpoint 1; there are: 2"):
        do(session, "delete 1")


@pytest.mark.medium
def test_at_the_end_of_the_run_the_result_is_shown_and_one_can_only_go_back(session: Session) -> None:
    end = do(session, "run")
    assert end.data["outcome"] == "ok"
    assert any(line.startswith("PASSED: the run passed every check") for line in end.lines)
    with pytest.raises(CommandError, match="the run has ended"):
        do(session, "step")
    assert do(session, "back").data["event"] == end.data["event"] - 1


def test_the_story_of_an_entry_tells_who_stored_committed_and_applied_it(session: Session) -> None:
    do(session, "until applied >= 5")
    found = do(session, "what happened to entry 5").data
    steps = [step["text"].partition(":")[0] for step in found["story"]]
    before = steps[: steps.index("applies it")]
    assert before.count("stores it") >= before.count("has it on disk") >= 3  # a majority of five nodes
    assert set(found["now"]) == {"n1", "n2", "n3", "n4", "n5"}
    with pytest.raises(CommandError, match="there has been no entry 4000"):
        do(session, "entry 4000")


@pytest.mark.medium
def test_the_story_of_an_entry_tells_who_dropped_it() -> None:
    """A leader without contact appends entries that are never committed. The next leader's entries replace them."""
    cut = Fault(0, "partition", 500_000, 1_500_000, {"shape": "leader"})
    session = Session(Request(), Plan(1, schedule=(cut,), load=Load(pause=(5_000, 20_000))))
    last = max(node["last"] for node in do(session, "until 1.5s; show").data["nodes"])
    do(session, "until 2.5s")
    steps = [step["text"] for index in range(1, last + 1) for step in do(session, f"entry {index}").data["story"]]
    session.close()
    assert any(text.startswith("drops its entry of term 1, because entry") for text in steps)


def test_the_messages_in_flight_are_those_that_arrive_next(session: Session) -> None:
    do(session, "until leader")
    coming = [one for one in do(session, "messages").data["messages"] if one["at"] is not None]
    arrived: list[tuple[Any, ...]] = []
    while len(arrived) < 3:
        step = do(session, "step").data
        arrived += [(step["at"], text) for text in step["shows"] if " arrives" in text]
    assert [(one["at"], f"{one['source']}->{one['dest']} {one['message']} arrives") for one in coming[:3]] == [
        (at, text[: text.index(" arrives") + 8]) for at, text in arrived
    ]


# ----------------------------------------------------------------------------------------------------------- interruption


def press_ctrl_c(run: PausedRun) -> None:
    """Interrupt the main thread, and wait until it has noticed."""
    signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)
    while not run.interrupted:
        time.sleep(0.001)


@pytest.mark.medium
def test_after_ctrl_c_the_run_stops_and_can_go_on() -> None:
    run = PausedRun(Request(), Request().plan(SEED))

    def interrupt() -> bool:
        if run.position == 50:
            press_ctrl_c(run)
        return False

    with pytest.raises(KeyboardInterrupt):
        run.advance(interrupt)
    assert run.result is None
    assert run.position >= 50
    run.advance(lambda: False)
    assert run.result is not None
    run.close()


def test_a_second_ctrl_c_ends_an_event_that_never_ends() -> None:
    run = PausedRun(Request(), Request().plan(SEED))

    def hang(_: object) -> None:
        press_ctrl_c(run)
        press_ctrl_c(run)
        while True:
            pass

    run.timeline.at(1_000, hang)
    with pytest.raises(KeyboardInterrupt):
        run.advance(lambda: False)
    assert run.result is not None
    assert run.result.text == "interrupted in the middle of an event"
    run.close()


# ----------------------------------------------------------------------------------------------------------- command line


@pytest.mark.process
def test_other_commands_do_not_import_the_timeline_that_stops() -> None:
    """It inherits from a class that these commands may use compiled, which Python refuses."""
    code = "import sys, sim.cli.partition.single_run; sys.exit('sim.explore.debug.paused_run' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0


def debug(*words: str, text: str | None = None) -> Result:
    return CliRunner().invoke(main, ["debug", str(SEED), *words], input=text)


def test_commands_are_read_from_an_option_or_from_standard_input() -> None:
    option = debug("--command", "step 3; show")
    typed = debug(text="step 3\n\nshow\nquit\nthis is not read\n")
    assert option.exit_code == typed.exit_code == 0
    assert option.stdout in typed.stdout.replace("(debug) quit\n", "")
    assert "(debug) show\nnode  role" in option.stdout


def test_with_json_each_command_prints_one_object() -> None:
    done = debug("--json", "--command", "until leader", "--command", "show; messages; events 2; entry 1; break term > 3; help")
    rows = [json.loads(line) for line in done.stdout.splitlines()]
    assert [row["command"].split()[0] for row in rows] == ["until", "show", "messages", "events", "entry", "break", "help"]
    assert sum(node["role"] == "leader" for node in rows[1]["nodes"]) == 1


def test_an_invalid_command_in_a_script_ends_it_with_exit_code_2() -> None:
    done = debug("--command", "step; untl leader; show")
    assert done.exit_code == 2
    assert "did you mean 'until'" in done.stderr
    assert "(debug) step" not in done.stdout  # the whole line was checked first
    assert json.loads(debug("--json", "--command", "entry 99999").stdout)["exit_code"] == 2
