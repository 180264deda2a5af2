"""The fixtures `virtual_cluster` and `local_cluster`, and those that make such clusters. pytest finds them through an entry point
of this package.

Every run of pytest imports this file, so the rest of the project is imported only when a test asks for a cluster.
"""

import contextlib
import os
import shutil
from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import pytest

# This module has no lazy imports, because pytest reads all its names in search of fixtures, which would carry them out.
if TYPE_CHECKING:
    from ridethrough import LocalCluster, VirtualCluster

_SECTION: Final = "local cluster"
_VIRTUAL_SECTION: Final = "virtual cluster"
_SEED_OPTION: Final = "--virtual-seed"
_LOG_LINES: Final = 3
_LINE_LENGTH: Final = 200


@dataclass
class _Folders:
    """The cluster folders of one test."""

    own: list[Path] = field(default_factory=list)
    """Made by the fixture, and removed unless the test fails."""
    given: list[Path] = field(default_factory=list)
    failed: bool = False
    pid: int = field(default_factory=os.getpid)
    """The process that runs the test. A child that the test has forked may reach the teardown, too."""


@dataclass
class _Simulated:
    """The virtual clusters of one test."""

    temporary: pytest.TempPathFactory
    clusters: list[VirtualCluster] = field(default_factory=list)


_FOLDERS: Final = pytest.StashKey[_Folders]()
_SIMULATED: Final = pytest.StashKey[_Simulated]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.getgroup("ridethrough").addoption(
        _SEED_OPTION, type=int, metavar="N", help="the seed of the virtual clusters whose test names none (default: 1)"
    )


def pytest_configure(config: pytest.Config) -> None:
    for name, kind in (("local_cluster", "LocalCluster"), ("virtual_cluster", "VirtualCluster")):
        config.addinivalue_line("markers", f"{name}(**options): the arguments of ridethrough.{kind} for the fixture {name}")


@contextlib.contextmanager
def _importing() -> Iterator[None]:
    """Fail the test without a traceback if a file of the user hides one of our packages."""
    try:
        yield
    except ImportError as error:
        if error.name not in ("consensus", "node", "sim"):
            raise
        raise pytest.fail.Exception(str(error), pytrace=False) from None


def _marked_options(request: pytest.FixtureRequest, name: str) -> dict[str, Any]:
    """Return the arguments of a test's markers. Those on the test override those on its class and module."""
    options: dict[str, Any] = {}
    for marker in reversed(list(request.node.iter_markers(name))):
        if marker.args:
            pytest.fail(f"the marker {name} takes arguments by name, such as {name}(nodes=3)", pytrace=False)
        options |= marker.kwargs
    return options


@pytest.fixture
def make_virtual_cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Callable[..., VirtualCluster]]:
    """A function that takes the arguments of `ridethrough.VirtualCluster` and returns a running cluster. If the test fails, the
    seed of each is shown, and its messages are drawn."""
    with _importing():
        from ridethrough import VirtualCluster

    simulated = request.node.stash.setdefault(_SIMULATED, _Simulated(tmp_path_factory))
    with contextlib.ExitStack() as running:

        def make(folder: str | Path | None = None, **options: Any) -> VirtualCluster:
            options.setdefault("seed", request.config.getoption(_SEED_OPTION))
            cluster = VirtualCluster(folder, **options)
            simulated.clusters.append(cluster)
            return running.enter_context(cluster)

        yield make


@pytest.fixture
def virtual_cluster(request: pytest.FixtureRequest, make_virtual_cluster: Callable[..., VirtualCluster]) -> VirtualCluster:
    """A running `ridethrough.VirtualCluster`, with the arguments of `@pytest.mark.virtual_cluster(...)`. If the test fails, the
    seed is shown, and the messages are drawn."""
    return make_virtual_cluster(**_marked_options(request, "virtual_cluster"))


@pytest.fixture
def make_local_cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Callable[..., LocalCluster]]:
    """A function that takes the arguments of `ridethrough.LocalCluster` and returns a running cluster. The clusters are stopped
    after the test. If it fails, their folders and logs are kept."""
    with _importing():
        from ridethrough import LocalCluster
        from sim.linux import require_linux

    require_linux("a local cluster", lambda text: pytest.fail.Exception(text, pytrace=False))
    folders = request.node.stash.setdefault(_FOLDERS, _Folders())
    with contextlib.ExitStack() as running:

        def make(folder: str | Path | None = None, **options: Any) -> LocalCluster:
            if folder is None:
                folder = tmp_path_factory.mktemp("cluster")
                folders.own.append(folder)
            else:
                folders.given.append(Path(folder).absolute())
            return running.enter_context(LocalCluster(folder, **options))

        yield make


@pytest.fixture
def local_cluster(request: pytest.FixtureRequest, make_local_cluster: Callable[..., LocalCluster]) -> LocalCluster:
    """A running `ridethrough.LocalCluster`, with the arguments of `@pytest.mark.local_cluster(...)`. Those on a test override
    those on its class and module. If the test fails, the cluster's folder and logs are kept."""
    return make_local_cluster(**_marked_options(request, "local_cluster"))


@pytest.hookimpl(hookwrapper=True, tryfirst=True)  # outermost, to see the outcome after `xfail` has changed it
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any]:
    report = (yield).get_result()
    if report.failed and (simulated := item.stash.get(_SIMULATED, None)) is not None:
        report.sections += [(_VIRTUAL_SECTION, _draw(cluster, simulated.temporary)) for cluster in simulated.clusters]
    if report.when == "teardown" and _SIMULATED in item.stash:
        del item.stash[_SIMULATED]  # pytest keeps all tests until it ends, and a trace is large
    folders = item.stash.get(_FOLDERS, None)
    if folders is None:
        return
    if report.failed:
        folders.failed = True
        used = [folder for folder in dict.fromkeys([*folders.own, *folders.given]) if (folder / "nodes").is_dir()]
        report.sections += [(_SECTION, _describe(folder)) for folder in used]
    if report.when == "teardown" and not folders.failed and folders.pid == os.getpid():
        for folder in folders.own:
            shutil.rmtree(folder, ignore_errors=True)


def _draw(cluster: VirtualCluster, temporary: pytest.TempPathFactory) -> str:
    """Draw a run, and say what its seed was and where the picture is."""
    seed = f"seed={cluster.seed}, at {cluster.now():.6f} s of virtual time"
    try:
        return f"{seed}; its messages are drawn in {cluster.draw(temporary.mktemp('virtual') / 'lanes.html')}"
    except OSError as error:
        return f"{seed}; its messages cannot be drawn: {error}"


def _describe(folder: Path) -> str:
    """Say where a cluster's logs are, and show their last lines."""
    from node.admin.errors import ClusterError
    from sim.local import operate

    lines = [f"logs kept in {folder}", "(nodes/*/log.jsonl, events.jsonl, supervisor.log)"]
    with contextlib.suppress(ClusterError, OSError):  # the test may have damaged the folder
        lines += [f"{node} {line[:_LINE_LENGTH]}" for node, line in operate.last_lines(folder, None, _LOG_LINES)]
    return "\n".join(lines)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Name the kept folders, seeds and pictures, also if tracebacks or captured output are not shown."""
    reports = [*terminalreporter.getreports("failed"), *terminalreporter.getreports("error")]
    for report in reports:
        for title, text in report.sections:
            if title in (_SECTION, _VIRTUAL_SECTION):
                terminalreporter.write_line(f"{report.nodeid}: {text.splitlines()[0]}")
