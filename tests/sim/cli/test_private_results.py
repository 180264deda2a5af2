"""No command leaves users' data where other accounts can read it, even without a umask, and in a folder that all may use."""

import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import click
import pytest
from file_modes import mode, no_umask, open_to_others

from sim.installation import ROOT
from sim.script import VirtualCluster
from sim.workload.synthetic import trending
from tests.sim.cli.test_command_tree import TREE
from tests.sim.crash.test_crash_test import real_disk  # noqa: F401 - a fixture

SCENARIO: Final = """
title = "a short drill"
seconds = 2
evaluate_last = 100
cluster = { nodes = 3, domains = 3 }
writes = { per_s = 20, batch = 4 }
rank = { per_s = 10 }
require = { min_cuts = 0 }
"""
INCIDENT: Final = """
title = "a short outage"
happened = "One of two feeds failed."
lesson = "None."
minute_s = 1.0
failures = [{ part = "UPS B", at_min = 0, lasts_min = 1 }]
"""

ON_A_CLUSTER: Final = (
    "cluster init out --nodes 3",
    "cluster up out",
    "cluster certificates issue shop application --folder out",
    "model import ../clicks.csv --folder out",
    "model export new --folder out",
    "model export . --format csv,parquet --folder out",
    "cluster backup backup --folder out",
    "cluster down --folder out",
    "cluster recover backup recovered",
)
SIMULATED: Final = {
    "a drill": ("drill run ../short.toml --world virtual --ratings ../clicks.csv --out out", "drill export out --out ."),
    "a grid": ("drill grid ../short.toml --vary rank.per_s=10 --seeds 1 --jobs 1 --out out",),
    "an evaluation": ("model evaluate ../clicks.csv --plot out/plot.png",),
    "a picture": ("check-history ../history.edn --model cas-register --picture out/picture.html",),
    "seeds": ("partition explore --seeds 1 --jobs 1 --interpreted --machine kv --no-complete --out out",),
    "a replay": ("partition replay 1 --interpreted --machine kv --report out",),
}
SLOW: Final = {
    "real processes": ("drill run ../short.toml --ratings ../clicks.csv --out out",),
    "another program": ("drill run ../short.toml --system sqlite --out out",),
    "random faults": ("drill explore --world virtual --machine kv --seeds 1 --out out",),
    "an incident": ("drill incidents ../incident.toml --out out",),
    "shrinking": ("partition shrink ../failing.json --mutant read-before-first-commit --budget 1 --out out",),
}
CRASH_TEST: Final = "crash-test --run 'echo 1 >> log; echo 1' --check '! grep -q 1 || grep -q 1 log' --cuts 5 --out out"
DEPLOYMENT: Final = "cluster deploy out --to systemd --host 10.0.0.1=A --host 10.0.0.2=B --host 10.0.0.3=C"
KEYS: Final = "cluster keys out --name alice --host 10.0.0.1=A"

NOT_RUN: Final = {
    "writes no file": {
        "": "clean completion",
        "cluster": "status top dashboard verify members move-leader",
        "model": "observe rank publish rollback configure hide unhide delete forget load",
        "drill": "list compare placement map",
        "partition": "exhaust conform list debug byzzfuzz",
        "bench": "compare",
    },
    "writes only inside the folder of a cluster": {
        "cluster": "logs cut restore battery partition heal silence unsilence kill stop start add remove replace promote "
        "consent switch-leaders",
        "cluster certificates": "renew revoke",
    },
    "writes what is meant for others, and has no users' data": {
        "cluster": "committee",
        "partition": "twins mutants",
        "bench": "protocols systems reproduce throughput wan staleness failover sickness slowness recovery timeouts soak learn "
        "serve size",
    },
}
"""Why a command is not run here -> group -> commands."""


@pytest.fixture
def shared(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The current folder. Everybody may use it, and the empty folder `out` in it. The inputs are beside it."""
    stream = trending(1500)
    rows = zip(stream.users, stream.items, stream.timestamps, strict=True)
    (tmp_path / "clicks.csv").write_text("user,item,time\n" + "".join(f"u{user},i{item},{time}\n" for user, item, time in rows))
    (tmp_path / "short.toml").write_text(SCENARIO)
    (tmp_path / "incident.toml").write_text(INCIDENT)
    (ROOT / "docs/bugs/plans/a-new-leader-reads.json").copy(tmp_path / "failing.json")
    (tmp_path / "history.edn").write_text(
        "{:process 0 :type :invoke :f :write :value 1}\n{:process 0 :type :ok :f :write :value 1}\n"
    )
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    # Otherwise, Python would write its compiled modules without a umask, too.
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")

    with no_umask():
        (tmp_path / "shared" / "out").mkdir(parents=True)
        monkeypatch.chdir(tmp_path / "shared")
        yield tmp_path / "shared"


def run(line: str) -> None:
    """The verdict of the command is of no interest here."""
    done = subprocess.run([sys.executable, "-m", "ridethrough", *shlex.split(line)], capture_output=True, text=True, timeout=300)
    assert done.returncode in (0, 1, 3), done.stderr
    assert "Traceback" not in done.stderr


def assert_private(shared: Path) -> None:
    assert list((shared / "out").iterdir())
    assert open_to_others(shared) == {"out"}
    assert mode(shared) == 0o777
    assert mode(shared / "out") == 0o777


def test_every_command_is_run_here_or_has_a_reason() -> None:
    lines = [*ON_A_CLUSTER, CRASH_TEST, DEPLOYMENT, KEYS, *(line for row in (SIMULATED | SLOW).values() for line in row)]
    for groups in NOT_RUN.values():
        lines += [f"{group} {name}".strip() for group, names in groups.items() for name in names.split()]

    commands = [words for words, command in TREE.items() if not isinstance(command, click.Group)]

    assert [words for words in commands if not any(f"{line} ".startswith(f"{words} ") for line in lines)] == []


@pytest.mark.process
def test_a_cluster_its_exports_and_its_backups_are_private(shared: Path) -> None:
    (shared / "users.csv").write_text("an earlier export, which everybody can read")
    (shared / "backup").mkdir()
    (shared / "recovered").mkdir()

    try:
        for line in ON_A_CLUSTER:
            run(line)
    finally:
        run("cluster down --folder out")

    assert "u1" in (shared / "users.csv").read_text()
    assert (shared / "recovered" / "cluster.toml").exists()
    assert open_to_others(shared) == set()
    assert mode(shared) == 0o777


@pytest.mark.parametrize(
    "lines",
    [pytest.param(lines, id=name, marks=[pytest.mark.simulation, pytest.mark.medium]) for name, lines in SIMULATED.items()]
    + [pytest.param(lines, id=name, marks=pytest.mark.slow) for name, lines in SLOW.items()],
)
def test_results_are_private(shared: Path, lines: tuple[str, ...]) -> None:
    for line in lines:
        run(line)

    assert_private(shared)


@pytest.mark.slow
def test_the_recording_and_the_archives_of_a_crash_test_are_private(real_disk: None, shared: Path) -> None:  # noqa: F811
    run(CRASH_TEST)

    assert list(shared.glob("out/cut-*.tar.gz"))
    assert_private(shared)


@pytest.mark.process
@pytest.mark.parametrize("line", [DEPLOYMENT, KEYS])
def test_a_folder_with_keys_is_closed_although_it_was_open_while_it_was_empty(shared: Path, line: str) -> None:
    run(line)

    assert list((shared / "out").iterdir())
    assert open_to_others(shared) == set()


def test_what_a_script_records_is_private(shared: Path) -> None:
    with VirtualCluster(nodes=3, machine="kv", folder=shared / "out") as cluster:
        cluster.draw()

    assert_private(shared)
