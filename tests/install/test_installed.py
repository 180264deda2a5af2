"""Tests of the package as a user gets it: from a wheel or a git URL, without extras, in a new environment and an empty folder."""

from __future__ import annotations

import json
import re
import select
import shlex
import shutil
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from cores import Cores
from installing import ROOT, attempt, copy_sources, environment, install, run
from real_drills import assert_passed_or_machine_busy

from sim.check.verdict import PASSED, VOID
from sim.local.folder.ports import find_row

pytestmark = pytest.mark.slow

SCRIPT = """
from sim.local import LocalCluster
with LocalCluster(nodes=3, domains=3) as cluster, cluster.feed() as feed:
    feed.observe("Anna", "Brazil")
    cluster.cut("A")
    feed.observe("Ben", "Brazil")
    cluster.restore("A")
    cluster.wait_caught_up()
    print(feed.rank("Clara", k=1).items)
"""
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


@pytest.fixture(scope="module", params=["wheel", "git"])
def programs(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The folder with the programs of a new environment. The sources are gone."""
    folder = tmp_path_factory.mktemp(request.param)
    sources = copy_sources(folder / "sources")
    if request.param == "wheel":
        run(folder, sys.executable, "-m", "pip", "wheel", "--quiet", "--no-deps", sources)
        package = str(next(folder.glob("ridethrough-*.whl")))
    else:
        author = ["-c", "user.name=test", "-c", "user.email=test@example.org"]
        for words in (["init", "--quiet"], ["add", "."], [*author, "commit", "--quiet", "--no-gpg-sign", "-m", "sources"]):
            run(sources, "git", *words)
        package = f"git+{sources.as_uri()}"
    made = install(sys.executable, folder, "--constraint", ROOT / "constraints.txt", package, "pytest")
    shutil.rmtree(sources)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_CACHE_HOME", str(folder / "cache"))
        yield made
    shutil.rmtree(folder)


def test_the_quick_drill_passes_on_synthetic_data_and_the_dashboard_plays_it_back(
    programs: Path, tmp_path: Path, cores: Cores
) -> None:
    with cores.alone():
        done = attempt(tmp_path, programs / "ridethrough", "drill", "run", "quick")
    assert done.returncode in (PASSED, VOID), done.stderr
    assert "learns from synthetic data" in done.stderr
    (report,) = tmp_path.glob("runs/*/report.html")
    assert_passed_or_machine_busy(json.loads(report.with_name("verdict.json").read_text(encoding="utf-8")))
    words = [programs / "ridethrough", "cluster", "dashboard", report.parent, "--port", str(find_row(1)), "--json"]
    with subprocess.Popen(words, cwd=tmp_path, env=environment(), stdout=subprocess.PIPE) as dashboard:
        try:
            assert select.select([dashboard.stdout], [], [], 60)[0]
            url = json.loads(dashboard.stdout.readline())["url"].rstrip("/")
            with HTTP.open(url, timeout=30) as page:
                parts = re.findall(r'(?:src|href)="/?([\w.]+)"', page.read().decode())
            assert {"page.js", "theme.css"} <= set(parts)
            for part in parts:
                with HTTP.open(f"{url}/{part}", timeout=30) as answer:
                    assert answer.read()
        finally:
            dashboard.kill()


def test_a_script_runs_a_cluster(programs: Path, tmp_path: Path) -> None:
    assert "Brazil" in run(tmp_path, programs / "python", "-c", SCRIPT)
    assert list(tmp_path.iterdir()) == []


def test_a_guided_campaign_passes(programs: Path, tmp_path: Path) -> None:
    printed = run(tmp_path, programs / "ridethrough", "partition", "explore", "--guided", "--seeds", "8", "--json")
    assert json.loads(printed)["seeds"] == 8


def test_the_mutant_of_the_readme_fails(programs: Path, tmp_path: Path) -> None:
    (line,) = re.findall(r"ridethrough (partition shrink \d+ --mutant \S+)", (ROOT / "README.md").read_text(encoding="utf-8"))
    words = shlex.split(line.replace("shrink", "replay"))
    done = attempt(tmp_path, programs / "ridethrough", *words, "--json")
    replayed = json.loads(done.stdout)
    assert (done.returncode, replayed["outcome"]) == (1, "violation"), done.stderr
    assert shlex.split(replayed["replay"])[:2] == [str(programs / "ridethrough"), "partition"]


@pytest.mark.parametrize("command", ["sweep", "mutants"])
def test_what_needs_a_checkout_says_so(programs: Path, tmp_path: Path, command: str) -> None:
    done = attempt(tmp_path, programs / "ridethrough", "partition", command)
    assert done.returncode == 2
    assert "clone the repository" in done.stderr


def test_the_packages_say_that_they_are_typed_and_get_no_cache_beside_them(programs: Path) -> None:
    (packages,) = programs.parent.glob("lib/python*/site-packages")
    assert {path.parent.name for path in packages.glob("*/py.typed")} >= {"consensus", "node", "sim"}
    assert not (packages / ".cache").exists()
