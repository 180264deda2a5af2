"""The fixtures `local_cluster` and `make_local_cluster`. pytest finds them through an entry point of this package.

Every run of pytest imports this file, so the rest of the project is imported only when a test asks for a cluster.
"""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import pytest

if TYPE_CHECKING:
    from ridethrough import LocalCluster

_SECTION: Final = "local cluster"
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


_FOLDERS: Final = pytest.StashKey[_Folders]()


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers", "local_cluster(**options): the arguments of ridethrough.LocalCluster for the fixture local_cluster"
    )


@pytest.fixture
def make_local_cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Callable[..., LocalCluster]]:
    """A function that takes the arguments of `ridethrough.LocalCluster` and returns a running cluster. The clusters are stopped
    after the test. If it fails, their folders and logs are kept."""
    try:
        from ridethrough import LocalCluster
    except ImportError as error:
        if error.name not in ("consensus", "node", "sim"):
            raise
        raise pytest.fail.Exception(str(error), pytrace=False) from None  # a file of the user hides that package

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
    options: dict[str, Any] = {}
    for marker in reversed(list(request.node.iter_markers("local_cluster"))):
        if marker.args:
            pytest.fail("the marker local_cluster takes arguments by name, such as local_cluster(nodes=3)", pytrace=False)
        options |= marker.kwargs
    return make_local_cluster(**options)


@pytest.hookimpl(hookwrapper=True, tryfirst=True)  # outermost, to see the outcome after `xfail` has changed it
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    report = (yield).get_result()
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


def _describe(folder: Path) -> str:
    """Say where a cluster's logs are, and show their last lines."""
    from node.admin.errors import ClusterError
    from sim.local import operate

    lines = [f"logs kept in {folder}", "(nodes/*/log.jsonl, events.jsonl, supervisor.log)"]
    with contextlib.suppress(ClusterError, OSError):  # the test may have damaged the folder
        lines += [f"{node} {line[:_LINE_LENGTH]}" for node, line in operate.last_lines(folder, None, _LOG_LINES)]
    return "\n".join(lines)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Name the kept folders, also if tracebacks or captured output are not shown."""
    reports = [*terminalreporter.getreports("failed"), *terminalreporter.getreports("error")]
    for report in reports:
        for title, text in report.sections:
            if title == _SECTION:
                terminalreporter.write_line(f"{report.nodeid}: {text.splitlines()[0]}")
