"""Command-line options, signals, skips and the sharing of cores for all tests."""

import gc
import os
import re
import signal
from collections.abc import Generator
from pathlib import Path

import pytest
import skips
from cores import Cores
from hypothesis import HealthCheck, settings
from slowest import Slowest

# Tests share the cores with other tests, so the time that an example takes says nothing about the code.
# Where the variable CI is set, `settings()` is Hypothesis's own profile for CI: a commit then always gets the same examples.
settings.register_profile("untimed", settings(), deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("untimed")

CORES = pytest.StashKey[Cores]()
LONGER_TIERS = ("process", "medium", "slow")
WHOLE_FILE_IS_LONGER = re.compile(rf"^pytestmark = .*pytest\.mark\.({'|'.join(LONGER_TIERS)})\b", re.M)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--rewrite", action="store_true", help="update the cores' transcripts and the dashboard's screenshot")
    parser.addoption("--quick", action="store_true", help="only the tests of `make test`: not process, medium or slow")
    parser.addoption("--slowest", type=int, default=0, metavar="N", help="at the end, list the N slowest files and tests")


def pytest_configure(config: pytest.Config) -> None:
    # The tests of Ctrl-C must work even if a shell has started them in the background, and so with this signal ignored.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    # pytest-xdist puts the temporary folders of a run's workers side by side.
    config.stash[CORES] = Cores(Path(config.option.basetemp).parent if hasattr(config, "workerinput") else None)
    if config.option.slowest:
        config.pluginmanager.register(Slowest(config.option.slowest))


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep modules and collected tests from the garbage collector. Each full collection would scan them for half a second."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """With --quick, do not import a file that has no quick test. It may need a package that `make test` does not install."""
    if config.option.quick and collection_path.match("test_*.py"):
        return bool(WHOLE_FILE_IS_LONGER.search(collection_path.read_text(encoding="utf-8"))) or None
    return None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.option.quick:
        longer = {item for item in items if any(item.get_closest_marker(tier) for tier in LONGER_TIERS)}
        config.hook.pytest_deselected(items=[item for item in items if item in longer])
        # The end-to-end tests take longest. If they came last, the other workers would have nothing to do meanwhile.
        quick = [item for item in items if item not in longer]
        items[:] = sorted(quick, key=lambda item: item.get_closest_marker("end_to_end") is None)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """A hook, because a fixture would not cover the set-up of a module's fixtures."""
    os.environ.pop(skips.VARIABLE, None)  # a test may start pytest, and expect that to skip something
    with item.config.stash[CORES].shared():
        return (yield)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    skips.fail_if_skipped(report)
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    report = yield
    skips.fail_if_skipped(report)
    return report


@pytest.fixture
def cores(pytestconfig: pytest.Config) -> Cores:
    return pytestconfig.stash[CORES]
