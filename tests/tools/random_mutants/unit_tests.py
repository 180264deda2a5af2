"""Runs the unit tests with thousands of changed conditions, one after the other.

A new process for each change would spend most of its time on imports. So the tests are collected once, and each change runs in a
forked process, in which the code of the changed function is replaced. Only what runs after that is changed: values and closures
that were made while the modules were imported stay as they are.
"""

import contextlib
import gc
import os
import pickle
import signal
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path
from types import CodeType, FunctionType
from typing import IO, Any, Final

import pytest

from node import system
from sim.installation import ROOT
from sim.selfcheck.mutants.catalogue import MutantError
from sim.selfcheck.mutants.worker import MEMORY_BYTES
from tests.tools.random_mutants import conditions
from tests.tools.random_mutants.conditions import Change, Span

TIMEOUT_S: Final = 1.0
SLOWER: Final = 4
"""A test hangs if it takes `TIMEOUT_S` of CPU time, and also `SLOWER` times as long as with the unchanged source."""
LONGEST_S: Final = 300
"""A test also hangs if it takes this long by the clock. It may be waiting, without using the processor."""
OVERHEAD_S: Final = 0.001
"""The least time that a test is counted with."""

Value = tuple[str, Span, bool]
"""A value that a condition has had: (file, position, value)."""
Tell = Callable[[Any], None]


@dataclass(slots=True, frozen=True)
class Verdict:
    """What the tests say about a change. `test`: the test that fails or hangs; empty if there is none. `reaching`: in how many
    tests the change may have an effect. `tried`: how many of these were run."""

    change: Change
    test: str
    reaching: int
    tried: int


def sweep(changes: Sequence[Change], tests: Sequence[str], budget: float, jobs: int, found: Callable[[Verdict], None]) -> None:
    """Run `tests` (arguments of pytest) with each change, and call `found` with each result. Must be called at most once in a
    process, and before it imports compiled modules. Raises MutantError."""
    import hypothesis

    # The same examples each time, and no time for shrinking: it only matters whether a test fails.
    phases = [hypothesis.Phase.explicit, hypothesis.Phase.generate]
    hypothesis.settings.register_profile("sweep", derandomize=True, database=None, deadline=None, phases=phases)
    hypothesis.settings.load_profile("sweep")
    runner = Runner(changes, budget, jobs, found)
    quiet = ["-s", "-p", "no:cacheprovider", "-W", "ignore::pytest.PytestAssertRewriteWarning"]
    with contextlib.chdir(ROOT), tempfile.TemporaryDirectory() as folder, open(os.devnull, "w", encoding="utf-8") as nowhere:
        os.environ["PYTEST_DEBUG_TEMPROOT"] = folder  # the forked processes do not clean up
        with contextlib.redirect_stdout(nowhere):
            # The changes need the code as Python compiles it. pytest rewrites the asserts of a project that brings a plugin.
            code = pytest.main(["--assert=plain", *quiet, *tests], plugins=[runner])
    if code == pytest.ExitCode.INTERRUPTED:
        raise KeyboardInterrupt
    if runner.error or code != pytest.ExitCode.OK:
        raise MutantError(runner.error or f"pytest {' '.join(tests)} does not run")


class Runner:
    """A plugin that replaces pytest's loop over the tests. First all tests run unchanged, to find out which of them reach which
    condition. Then each of `changes` runs with these tests, the most promising first, for up to `budget` seconds."""

    def __init__(self, changes: Sequence[Change], budget: float, jobs: int, found: Callable[[Verdict], None]) -> None:
        self.error = ""
        """Why the changes were not tried; empty if they were."""
        self._changes = changes
        self._budget = budget
        self._jobs = jobs
        self._found = found
        self._items: list[pytest.Item] = []
        self._functions: dict[str, list[FunctionType]] = defaultdict(list)
        self._codes: dict[str, dict[CodeType, tuple[str, int]]] = {}
        self._seconds: dict[int, float] = {}
        self._reaching: dict[Value, set[int]] = defaultdict(set)
        self._failed_in: dict[tuple[str, str], Counter[int]] = defaultdict(Counter)
        """(file, function) -> the tests that have noticed changes there. They are likely to notice the next one, too."""

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        if session.testsfailed or not session.items:
            self.error = "the tests could not be collected; run them with pytest to see why"
            return True
        self._items = session.items
        self._find_functions()
        gc.freeze()
        try:
            self._watch()
            self._sweep()
            self._control()
        except MutantError as error:
            self.error = str(error)
        return True

    def _sweep(self) -> None:
        """Try all changes. Raises MutantError if one cannot be made."""
        planned = ((change, self._tests_for(change)) for change in self._changes)
        for (change, tests), passed, told in _in_forks(planned, self._try, self._jobs):
            if not passed and not told:
                raise MutantError(f"{change.file}:{change.line}: `{change.after}` cannot replace `{change.before}`")
            if not passed:
                self._failed_in[change.file, change.function][told[-1]] += 1
            self._found(Verdict(change, "" if passed else self._items[told[-1]].nodeid, len(tests), len(told)))

    def _control(self) -> None:
        """Run each test that has noticed a change once more, in the same way but without a change. Raises MutantError if one
        fails: it may depend on other tests, or be too slow in a new process."""
        noticing = sorted({number for failed in self._failed_in.values() for number in failed})
        for number, passed, _ in _in_forks(noticing, self._run_in_time, self._jobs):
            if not passed:
                raise MutantError(f"{self._items[number].nodeid} fails or hangs when it runs alone, although nothing is changed")

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_makereport(self, call: pytest.CallInfo[None]) -> None:
        """End a forked process at the first failure. Formatting the traceback would take longer than most tests."""
        if call.excinfo is not None and not call.excinfo.errisinstance(pytest.skip.Exception):
            os._exit(1)

    # ---------------------------------------------------------------------------------------------- changing code

    def _find_functions(self) -> None:
        real_path = cache(os.path.realpath)  # a package may have been imported through a link
        files = {real_path(ROOT / change.file): change.file for change in self._changes}
        gc.unfreeze()  # tests/conftest.py freezes what it has collected, and frozen objects are not listed
        for found in gc.get_objects():
            if type(found) is FunctionType and (file := files.get(real_path(found.__code__.co_filename))):
                self._functions[file].append(found)
        for file in files.values():
            self._codes[file] = {code: name for name, code in _compile(file, (ROOT / file).read_bytes()).items()}

    def _replace(self, file: str, text: str | bytes) -> None:
        """Let the functions and methods of a file run the code in `text`."""
        codes = _compile(file, text)
        for function in self._functions[file]:
            name = self._codes[file].get(function.__code__)
            if name is not None:
                function.__code__ = codes[name]
                function.__globals__["_note"] = conditions.note

    # ---------------------------------------------------------------------------------------------- running tests

    def _watch(self) -> None:
        """Run every test with the unchanged source. Raises MutantError if one fails."""
        shares = [range(first, len(self._items), self._jobs) for first in range(self._jobs)]
        for share, passed, told in _in_forks(shares, self._watch_share, self._jobs):
            if not passed:
                raise MutantError(f"{self._items[share[len(told)]].nodeid} fails although nothing is changed")
            for number, (seconds, values) in zip(share, told, strict=True):
                self._seconds[number] = seconds + OVERHEAD_S
                for value in values:
                    self._reaching[value].add(number)

    def _watch_share(self, share: Sequence[int], tell: Tell) -> None:
        for file in self._codes:
            spans = [change.span for change in self._changes if change.file == file]
            self._replace(file, conditions.watched((ROOT / file).read_text(encoding="utf-8"), file, spans))
        for number in share:
            began = time.process_time()
            self._run(number)
            tell((time.process_time() - began, list(conditions.noted())))

    def _tests_for(self, change: Change) -> list[int]:
        """Returns the tests in which a change may have an effect, the most promising first."""
        values = (True, False) if change.only_if is None else (change.only_if,)
        reaching = set().union(*(self._reaching[change.file, change.span, value] for value in values))
        failed, module = self._failed_in[change.file, change.function], Path(change.file).stem

        def cost(number: int) -> float:
            namesake = module in self._items[number].path.name
            return self._seconds[number] / (1 + 30 * failed[number]) / (10 if namesake else 1)

        return sorted(reaching, key=cost)

    def _try(self, task: tuple[Change, list[int]], tell: Tell) -> None:
        change, tests = task
        if not tests:
            return
        text = (ROOT / change.file).read_bytes()
        self._replace(change.file, text[: change.span[0]] + change.after.encode() + text[change.span[1] :])
        left = self._budget
        for number in tests:
            self._run_in_time(number, tell)
            left -= self._seconds[number]
            if left < 0:
                return

    def _run_in_time(self, number: int, tell: Tell) -> None:
        tell(number)
        signal.setitimer(signal.ITIMER_PROF, TIMEOUT_S + SLOWER * self._seconds[number])  # its signal ends the process
        self._run(number)

    def _run(self, number: int) -> None:
        signal.alarm(LONGEST_S)
        item = self._items[number]
        item.ihook.pytest_runtest_protocol(item=item, nextitem=None)


def _compile(file: str, text: str | bytes) -> dict[tuple[str, int], CodeType]:
    """Returns the code of the functions and methods in a file, by name. A number tells apart those with the same name."""
    found: dict[tuple[str, int], CodeType] = {}
    seen: Counter[str] = Counter()
    scopes = [compile(text, str(ROOT / file), "exec", dont_inherit=True)]
    for scope in scopes:
        for code in scope.co_consts:
            if not isinstance(code, CodeType):
                continue
            # Also a scope without a name of its own is searched: one holds each function or class that has type parameters.
            scopes.append(code)
            if "<" not in code.co_qualname:
                seen[code.co_qualname] += 1
                found[code.co_qualname, seen[code.co_qualname]] = code
    return found


def _in_forks[Task](
    tasks: Iterable[Task], work: Callable[[Task, Tell], None], jobs: int
) -> Iterator[tuple[Task, bool, list[Any]]]:
    """Call `work(task, tell)` for each task in a forked process, `jobs` at a time. Yields (task, whether `work` has returned, the
    values that it has passed to `tell`)."""
    running: dict[int, tuple[Task, IO[bytes]]] = {}

    def next_ended() -> tuple[Task, bool, list[Any]]:
        pid, status = os.wait()
        task, notes = running.pop(pid)
        with notes:
            size, told = notes.tell(), []
            notes.seek(0)
            while notes.tell() < size:
                told.append(pickle.load(notes))
        return task, status == 0, told

    try:
        for task in tasks:
            notes: IO[bytes] = tempfile.TemporaryFile(buffering=0)  # noqa: SIM115 (`next_ended` closes it)
            running[_fork(partial(work, task, partial(_write, notes)))] = task, notes
            if len(running) >= jobs:
                yield next_ended()
        while running:
            yield next_ended()
    finally:
        for pid, (_, notes) in running.items():
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)
            notes.close()


def _write(notes: IO[bytes], value: Any) -> None:
    notes.write(pickle.dumps(value))


def _fork(work: Callable[[], None]) -> int:
    """Call `work` in a new process, and return the id of the process."""
    sys.stdout.flush()
    with system.forking_beside_threads():
        pid = os.fork()
    if pid:
        return pid
    code = 1
    try:
        system.limit_memory(MEMORY_BYTES)
        work()
        code = 0
    finally:
        os._exit(code)
