"""Tests of the package as a user gets it: from a wheel or a git URL, without extras, in a new environment and an empty folder."""

import json
import re
import select
import shlex
import shutil
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from importlib import metadata
from pathlib import Path

import pytest
from cores import Cores
from installing import ROOT, attempt, copy_sources, environment, install, run
from real_drills import assert_passed_or_machine_busy

from node import cache, ranking
from sim.check.verdict import PASSED, VOID
from sim.foreign import sandbox
from sim.local.folder.ports import find_row

pytestmark = pytest.mark.slow

INSTALL_PAGE = ROOT / "docs/how-to/install.md"
SCRIPT = """
from ridethrough import LocalCluster
with LocalCluster(nodes=3, domains=3) as cluster, cluster.feed() as feed:
    feed.observe("Anna", "Brazil")
    cluster.cut("A")
    feed.observe("Ben", "Brazil")
    cluster.restore("A")
    cluster.wait_caught_up()
    print(feed.rank("Clara", k=1).items)
"""
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


@pytest.fixture(scope="module")
def programs(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The folder with the programs of a new environment, into which a wheel was installed. The sources are gone."""
    folder = tmp_path_factory.mktemp("wheel")
    sources = copy_sources(folder / "sources")
    run(folder, sys.executable, "-m", "pip", "wheel", "--quiet", "--no-deps", sources)
    (wheel,) = folder.glob("ridethrough-*.whl")
    made = install(sys.executable, folder, "--constraint", ROOT / "constraints.txt", wheel, "pytest")
    shutil.rmtree(sources)
    yield made
    shutil.rmtree(folder)


@pytest.fixture(autouse=True)
def installation_stays_as_it_is(programs: Path) -> Iterator[None]:
    """Only bytecode may appear in it, which is Python's own doing."""
    before = set(programs.parent.rglob("*"))
    yield
    added = set(programs.parent.rglob("*")) - before
    assert [path for path in added if path.name != "__pycache__" and path.suffix != ".pyc"] == []


def installed_files(packages: Path) -> dict[str, object]:
    """Returns path -> hash for the project's files, except those in which pip notes where it has installed, and from where."""
    (project,) = metadata.distributions(name="ridethrough", path=[str(packages)])
    own = [file for file in project.files if file.name not in ("direct_url.json", "RECORD") and file.parent.name != "bin"]
    return {str(file): file.hash.value for file in own}


def test_the_git_url_of_the_guide_installs_the_same_files_as_the_wheel(programs: Path, tmp_path: Path) -> None:
    sources = copy_sources(tmp_path / "sources")
    author = ["-c", "user.name=test", "-c", "user.email=test@example.org"]
    for words in (["init", "--quiet"], ["add", "."], [*author, "commit", "--quiet", "--no-gpg-sign", "-m", "sources"]):
        run(sources, "git", *words)
    (documented,) = re.findall(r'"(ridethrough\[data\] @ git\+.*)"', INSTALL_PAGE.read_text(encoding="utf-8"))
    package = documented.replace("/path/to/clone", str(sources))

    run(tmp_path, programs / "pip", "install", "--quiet", "--no-compile", "--no-deps", "--target", "from-git", package)

    (from_wheel,) = programs.parent.glob("lib/python*/site-packages")
    assert "ridethrough/__init__.py" in installed_files(from_wheel)
    assert installed_files(tmp_path / "from-git") == installed_files(from_wheel)


def test_a_drill_passes_on_synthetic_data_and_the_dashboard_plays_it_back(programs: Path, tmp_path: Path, cores: Cores) -> None:
    drill = [programs / "ridethrough", "drill", "run", shutil.copy(ROOT / "tests/support/one-cut.toml", tmp_path)]
    printed = first_drill_of_an_ordinary_user(drill, tmp_path, cores)
    assert "learns from synthetic data" in printed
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


def first_drill_of_an_ordinary_user(drill: list[Path | str], folder: Path, cores: Cores) -> str:
    """Run a drill with an empty cache. If the tests run as root, another user does, to whom the installation is read-only.
    Returns what was printed."""
    installation = Path(drill[0]).parents[1]
    sandbox.give(folder)
    variables = {"PYTHONPATH": "", "RIDETHROUGH_CACHE": "", "XDG_CACHE_HOME": str(folder / "cache"), "TMPDIR": str(folder)}

    def printed_by(command: list[Path | str]) -> str:
        log = folder / f"{Path(command[0]).name}.log"
        code, _ = sandbox.run_to_end(command, log, 600, cwd=folder, env=variables, reach=[installation])
        assert code in (PASSED, VOID), log.read_text(encoding="utf-8")
        return log.read_text(encoding="utf-8")

    # Before the drill, so that the other tests do not wait for the compiler.
    compiling = printed_by([installation / "bin" / "python", "-c", "import ridethrough.ranking; ridethrough.ranking.warm()"])
    assert compiling.startswith("compiling the ranking model")
    with cores.alone():
        printed = printed_by(drill)
    assert "compiling" not in printed
    return printed


def test_an_ordinary_user_runs_the_same_scripts_in_both_worlds(programs: Path, tmp_path: Path) -> None:
    shutil.copy(ROOT / "tests/sim/script/test_both_worlds.py", tmp_path)
    # The drill's test has shown that such a user can compile the model.
    ranking.warm()
    shutil.copytree(cache.writable_folder(), tmp_path / "cache" / "ridethrough")
    sandbox.give(tmp_path)
    variables = {"PYTHONPATH": "", "RIDETHROUGH_CACHE": "", "XDG_CACHE_HOME": str(tmp_path / "cache"), "TMPDIR": str(tmp_path)}
    log = tmp_path / "pytest.log"

    code, _ = sandbox.run_to_end([programs / "pytest"], log, 900, cwd=tmp_path, env=variables, reach=[programs.parent])

    assert code == 0, log.read_text(encoding="utf-8")


def test_a_script_runs_a_cluster(programs: Path, tmp_path: Path) -> None:
    assert "Brazil" in run(tmp_path, programs / "python", "-c", SCRIPT)
    assert list(tmp_path.iterdir()) == []


def test_a_guided_campaign_passes(programs: Path, tmp_path: Path) -> None:
    printed = run(tmp_path, programs / "ridethrough", "partition", "explore", "--guided", "--seeds", "8", "--json")
    assert json.loads(printed)["seeds"] == 8


def test_the_mutant_of_the_readme_fails(programs: Path, tmp_path: Path) -> None:
    (line,) = re.findall(r"ridethrough (partition shrink \d+ --mutant [\w-]+)", (ROOT / "README.md").read_text(encoding="utf-8"))
    words = shlex.split(line.replace("shrink", "replay"))
    done = attempt(tmp_path, programs / "ridethrough", *words, "--json")
    replayed = json.loads(done.stdout)
    assert done.returncode == 1, done.stderr
    assert replayed["outcome"] == "violation"
    assert shlex.split(replayed["replay"])[:2] == [str(programs / "ridethrough"), "partition"]


def test_what_needs_a_checkout_says_so(programs: Path, tmp_path: Path) -> None:
    done = attempt(tmp_path, programs / "ridethrough", "partition", "mutants")
    assert done.returncode == 2
    assert "clone the repository" in done.stderr


def test_the_packages_say_that_they_are_typed(programs: Path) -> None:
    (packages,) = programs.parent.glob("lib/python*/site-packages")
    assert {path.parent.name for path in packages.glob("*/py.typed")} >= {"consensus", "node", "ridethrough", "sim"}
