"""The debugger understands its commands, and explains what is wrong with others."""

import pytest

from sim.explore.debug.language import (
    COMMANDS,
    Command,
    CommandError,
    Condition,
    FieldCondition,
    Names,
    Occurrence,
    Time,
    completions,
    explain,
    parse,
)
from sim.explore.debug.session import Session

pytestmark = pytest.mark.simulation

NAMES = Names(["n1", "n2"], ["c1"], ["a vote is refused: the log is behind", "a snapshot is taken"])


@pytest.mark.parametrize(
    ("text", "condition"),
    [
        ("2.5s", Time(2_500_000)),
        ("300ms", Time(300_000)),
        ("+10us", Time(10, relative=True)),
        ("term > 4", FieldCondition("term", ">", 4)),
        ("n2 commit>=17", FieldCondition("commit", ">=", 17, "n2")),
        ("n2.last = 3", FieldCondition("last", "==", 3, "n2")),
        ("leader", Occurrence("leader")),
        ("leader n2", Occurrence("leader", "n2")),
        ("violation", Occurrence("violation")),
        ('mark "a vote is"', Occurrence("mark", text="a vote is")),
        ("drop c1 Outcome", Occurrence("drop", "c1", "Outcome")),
    ],
)
def test_a_condition_is_a_time_a_comparison_or_something_that_the_trace_shows(text: str, condition: Condition) -> None:
    assert parse(f"until {text}", NAMES) == [Command("until", condition, f"until {text}".replace('"', ""))]
    assert parse(f"back until {text}", NAMES)[0].argument == condition
    assert parse(f"until {condition}", NAMES)[0].argument == condition  # as `break` lists it


def test_semicolons_separate_commands_except_in_quotes() -> None:
    line = 'step 3;show n1 ; ; until drop "a;b"  # the rest is a comment'
    assert [(one.name, one.argument) for one in parse(line, NAMES)] == [
        ("step", 3),
        ("show", "n1"),
        ("until", Occurrence("drop", text="a;b")),
    ]


def test_a_command_can_be_shortened_as_long_as_only_one_fits() -> None:
    assert [one.name for one in parse("u leader; n n1; sh; q", NAMES)] == ["until", "next", "show", "quit"]
    with pytest.raises(CommandError, match="it could be step or show"):
        parse("s", NAMES)


def test_the_question_what_happened_to_an_entry_is_a_command() -> None:
    assert parse("what happened to entry 17", NAMES) == [Command("entry", 17, "what happened to entry 17")]


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("untl leader", "no command 'untl'; did you mean 'until'"),
        ("xyz", "`help` lists all commands"),
        ("until", "a condition is missing, such as 2.5s"),
        ("until leder", "no condition 'leder'; did you mean 'leader'"),
        ("until n7 term > 4", "no node 'n7'; there are n1, n2"),
        ("until leader n7", "no node 'n7'"),
        ("until terms > 4", "did you mean 'term'"),
        ("until mark 'no such mark'", "no mark contains 'no such mark'"),
        ("step x", "expected a number from 1 on, not 'x' (usage: step [N])"),
        ("step 0", "expected a number from 1 on"),
        ("goto", "a number is missing"),
        ("next", "expected the name of one node"),
        ("run 3", "unexpected '3'"),
        ("help untli", "did you mean 'until'"),
        ("show 'n1", "no closing quotation"),
    ],
)
def test_an_invalid_command_gets_an_explanation_with_the_nearest_valid_one(line: str, words: str) -> None:
    with pytest.raises(CommandError) as error:
        parse(line, NAMES)
    assert words in str(error.value)


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("un", ["until"]),
        ("step; sh", ["show"]),
        ("until lea", ["leader"]),
        ("until leader n", ["n1", "n2"]),
        ("back un", ["until"]),
        ("back until vio", ["violation"]),
        ("show ", ["n1", "n2"]),
        ("help qu", ["quit"]),
        ("step ", []),
    ],
)
def test_the_last_word_of_a_line_is_completed(line: str, words: list[str]) -> None:
    assert completions(line, NAMES) == words


def test_every_command_is_explained_and_can_be_carried_out() -> None:
    text = "\n".join(explain())
    for name, syntax in COMMANDS.items():
        assert syntax.usage in text
        assert syntax.usage in explain(name)[0]
        assert callable(getattr(Session, f"do_{name}"))
