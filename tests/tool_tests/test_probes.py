"""Tests of the probes, which attack real nodes: they detect a mutant (a node without one safeguard) and accept the intact node,
always end, and leave no process behind."""

import ast
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
import trio
from click.testing import CliRunner

from sim.installation import ROOT
from sim.local.process import is_alive
from sim.selfcheck.mutants import reach
from sim.selfcheck.mutants.catalogue import mutate
from tests.tools.probes import campaign
from tests.tools.probes.campaign import Attack, attack
from tests.tools.probes.catalogue import PROBES, find, load_mutants
from tests.tools.probes.command import probe_mutants
from tests.tools.probes.probe import Probe, ProbeError, Target, carry_out

MUTANTS = load_mutants()
QUICK = "client-speaks-as-a-peer"


def test_every_probe_has_a_mutant_and_says_what_it_requires() -> None:
    assert all(probe.mutants for probe in PROBES.values())
    assert all(probe.demands.endswith(".") for probe in PROBES.values())
    assert all(find(name).name == name for name in PROBES)


def test_every_mutant_has_exactly_one_probe() -> None:
    assert sorted(name for probe in PROBES.values() for name in probe.mutants) == sorted(MUTANTS)


@pytest.mark.medium
@pytest.mark.parametrize("name", list(MUTANTS))
def test_a_mutant_applies_to_the_current_source_and_compiles(name: str) -> None:
    for file, text in mutate([MUTANTS[name]]).items():
        original = ast.parse((ROOT / file).read_text())
        assert ast.dump(ast.parse(text)) != ast.dump(original), "the mutant changes only comments or layout"
        compile(reach.marked(file, (ROOT / file).read_text(), text), file, "exec")


def test_an_unknown_probe_is_refused_with_the_nearest_name() -> None:
    with pytest.raises(ProbeError, match="did you mean 'silent_strangers'"):
        find("silent_stranger")
    with pytest.raises(ProbeError, match="no probe 'xyz'; known: "):
        attack("xyz")


@pytest.mark.process
def test_a_probe_detects_the_mutant_and_accepts_the_intact_node() -> None:
    done = CliRunner().invoke(probe_mutants, [QUICK])

    mutant, control, verdict = done.stdout.splitlines()
    assert mutant.split()[:2] == [QUICK, "caught"]
    assert "could send votes" in mutant
    assert control.endswith(": passed")
    assert verdict.startswith("PASSED")
    assert done.exit_code == 0


@pytest.mark.parametrize(
    ("with_mutant", "intact", "exit_code"),
    [
        pytest.param({}, {}, 1, id="missed"),
        pytest.param({"error": "no port"}, {}, 4, id="not tested"),
        pytest.param({"objection": "wrong"}, {"objection": "wrong"}, 1, id="control objects"),
        pytest.param({"objection": "wrong"}, {"error": "no port"}, 1, id="control does not run"),
    ],
)
def test_a_campaign_passes_only_if_the_probe_tells_the_mutant_from_intact_nodes(
    monkeypatch: pytest.MonkeyPatch, with_mutant: dict[str, str], intact: dict[str, str], exit_code: int
) -> None:
    monkeypatch.setattr(campaign, "attack", lambda probe, mutant="": Attack(probe, mutant, **(with_mutant if mutant else intact)))

    assert CliRunner().invoke(probe_mutants, [QUICK]).exit_code == exit_code


def _probe(attack: Callable[[Target], Awaitable[str]], seconds: float = 30) -> Probe:
    return Probe(attack, seconds=seconds)


@pytest.mark.process
async def test_a_probe_that_does_not_end_is_stopped_together_with_its_nodes() -> None:
    pids = []

    async def waits_for_ever(target: Target) -> str:
        pids.append(target.pid())
        await trio.sleep_forever()
        return ""

    with pytest.raises(ProbeError, match="waits_for_ever took longer than 5 s"):
        await carry_out(_probe(waits_for_ever, 5))
    assert not any(map(is_alive, pids))


@pytest.mark.process
async def test_an_exception_in_a_probe_does_not_count_as_a_detection() -> None:
    seen: list[Path] = []

    async def trips(target: Target) -> str:
        seen.append(target.cluster.folder)
        raise KeyError("gone")

    with pytest.raises(ProbeError, match="KeyError: 'gone'"):
        await carry_out(_probe(trips))
    assert not seen[0].exists()


@pytest.mark.process
async def test_a_node_that_does_not_start_does_not_count_as_a_detection() -> None:
    async def never_asked(target: Target) -> str:
        raise AssertionError

    with pytest.raises(ProbeError, match=r"n1 does not start: .*no mutant 'nobody'"):
        await carry_out(_probe(never_asked), ["nobody"])


@pytest.mark.process
async def test_where_no_small_disk_can_be_mounted_a_probe_says_what_is_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    async def never_asked(target: Target) -> str:
        raise AssertionError

    for refusal, words in (
        (["sh", "-c", "echo unshare failed >&2; exit 1"], "unshare failed"),
        (["no-such-command"], "no command unshare"),
    ):
        monkeypatch.setattr("tests.tools.probes.probe._OWN_MOUNTS", refusal)
        with pytest.raises(ProbeError, match=rf"needs a small disk.*{words}.*Root is not needed"):
            await carry_out(Probe(never_asked, disk_mb=10))
