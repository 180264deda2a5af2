"""Tests of the probes, which attack real nodes: they detect a mutant (a node without one safeguard) and accept the intact node,
always end, and leave no process behind."""

from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
import trio

from sim.local.process import is_alive
from sim.selfcheck.mutants.catalogue import LOCAL, MutantError, load
from sim.selfcheck.mutants.findings import as_json, markdown, text
from sim.selfcheck.mutants.runner import attack, campaign
from sim.selfcheck.probes.catalogue import PROBES, find
from sim.selfcheck.probes.probe import Probe, ProbeError, Target, carry_out

MUTANTS = load(LOCAL)
QUICK = "client-speaks-as-a-peer"


def test_every_probe_has_a_mutant_and_says_what_it_requires() -> None:
    assert {mutant.probe for mutant in MUTANTS.values()} == set(PROBES)
    assert all(probe.demands.endswith(".") for probe in PROBES.values())
    assert all(find(name).name == name for name in PROBES)


def test_an_unknown_probe_is_refused_with_the_nearest_name() -> None:
    with pytest.raises(ProbeError, match="did you mean 'silent_strangers'"):
        find("silent_stranger")
    with pytest.raises(MutantError, match="the control: no probe 'xyz'; known: "):
        attack("xyz", [])


@pytest.mark.process
def test_a_probe_detects_the_mutant_and_accepts_the_intact_node() -> None:
    from sim.selfcheck.mutants.findings import Terms

    table = campaign([QUICK], LOCAL, Terms(), 1)
    (finding,) = table.findings
    assert finding.caught, finding.message
    assert [control.red for control in table.controls] == [[]]
    assert table.green
    assert "could send votes" in finding.message
    assert as_json(table)["mutants"][0]["words"] == finding.message
    assert text(table)[0].startswith(f"{QUICK} ")
    assert markdown(table)[2].startswith(f"| `{QUICK}` | only a node's certificate speaks as a peer |")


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
        monkeypatch.setattr("sim.selfcheck.probes.probe._OWN_MOUNTS", refusal)
        with pytest.raises(ProbeError, match=rf"needs a small disk.*{words}.*Root is not needed"):
            await carry_out(Probe(never_asked, disk_mb=10))
