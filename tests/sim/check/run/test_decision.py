"""Tests the catalogue of checks, the reasons, and the one function that makes a verdict of them."""

import ast
import json
import re
from pathlib import Path
from string import Formatter

import pytest

import sim
from sim.check import reasons
from sim.check.catalogue import CHECKS, RECOVERY, STOP
from sim.check.delay import Delay
from sim.check.reasons import SENTENCES, because
from sim.check.run.decision import decide, decision_of
from sim.check.run.stalls import Sample, Stalls
from sim.check.verdict import REQUIRE_KEYS, Check, Void

S = 1_000_000
SIM = Path(sim.__file__).parent
LOSS = Check("writes_in_log", False, "", 1)
OUTAGE = Check.of_time("write_outages", [Delay(5 * S, 7 * S, S)], "", 1)
UNMEASURED = Check("write_outages", True, "", 0)
NO_BYTES = Void(because("unsynced_bytes"), {"before cut 1": (5 * S, 6 * S)})
LITTLE_LOAD = Void(because("min_writes_per_s", cut=1, sent=1, required=9))
HARMLESS = Void(because("harmless_cut", cut=1, domain="A", why=because("load_ended")))
STANDSTILL = Stalls([Sample(5 * S), Sample(7 * S, harness_us=2 * S)])


@pytest.fixture(params=[None, "blah", "the machine was too busy"], ids=["usual", "nonsense", "misleading"])
def any_wording(request, monkeypatch):
    if request.param:
        monkeypatch.setattr(reasons, "SENTENCES", dict.fromkeys(SENTENCES, request.param))


@pytest.mark.usefixtures("any_wording")
@pytest.mark.parametrize(
    ("results", "stalls", "limits", "as_drill", "with_limits"),
    [
        ([LOSS, HARMLESS], STANDSTILL, [], "failed", "failed"),
        ([OUTAGE], None, [], "failed", "passed"),
        ([OUTAGE], None, ["max_outage_ms"], "failed", "failed"),
        ([OUTAGE], STANDSTILL, [], "void", "passed"),
        ([OUTAGE], STANDSTILL, ["max_outage_ms"], "void", "void"),
        ([NO_BYTES], STANDSTILL, [], "void", "passed"),
        ([NO_BYTES], None, ["unsynced_bytes"], "void", "void"),
        ([HARMLESS], None, [], "void", "void"),
        ([UNMEASURED, LITTLE_LOAD], None, [], "void", "passed"),
        # The load is waived, but a limit that was never measured must not pass.
        ([UNMEASURED, LITTLE_LOAD], None, ["max_outage_ms"], "void", "void"),
    ],
)
def test_codes_and_limits_decide_whatever_the_sentences_say(results, stalls, limits, as_drill, with_limits):
    decision = decide(results, stalls=stalls)
    stored = json.loads(json.dumps(decision.as_json()))

    assert decision.outcome == as_drill
    assert decision_of(stored).as_json() == stored
    assert decision_of(stored, limits).outcome == with_limits


def test_failures_of_safety_come_first():
    assert decide([OUTAGE, LOSS]).failed == [LOSS, OUTAGE]


def test_only_checks_of_time_have_limits_and_these_exist():
    assert all(kind.of_time for kind in CHECKS.values() if kind.keys)
    assert {key for kind in CHECKS.values() for key in kind.keys} <= {*REQUIRE_KEYS, STOP, RECOVERY}


def test_the_manual_and_the_catalogue_have_the_same_checks():
    page = (SIM.parent / "docs/reference/run-folder.md").read_text().partition("## The checks")[2]
    tables = "\n".join(part for part in page.split("\n\n") if part.startswith("| check"))

    assert set(re.findall(r"^\| `(\w+)`", tables, re.MULTILINE)) <= CHECKS.keys()
    assert [name for name in CHECKS if f"`{name}`" not in page] == []


def test_every_reason_in_the_source_has_the_values_that_its_sentence_needs():
    # Many reasons occur only with a broken system, where a mistake would cost the verdict.
    sources = [text for path in SIM.rglob("*.py") if "because(" in (text := path.read_text())]
    calls = [node for text in sources for node in ast.walk(ast.parse(text)) if isinstance(node, ast.Call)]
    calls = [call for call in calls if ast.unparse(call.func) == "because" and isinstance(call.args[0], ast.Constant)]

    assert len(calls) > 50
    for call in calls:
        needed = {name for _, name, _, _ in Formatter().parse(SENTENCES[call.args[0].value]) if name}
        assert needed <= {keyword.arg for keyword in call.keywords}, ast.unparse(call)
