"""Ends a `VirtualCluster` in which a user's protocol would keep a call from ever returning.

The time limit of campaigns (`sim.explore.time_limit`) does not fit here: it needs signals and the main thread, and a script may
rightly run for hours. So these guards look for the two causes, an endless loop in a core and a storm of messages.
"""

import ctypes
import os
import sys
import time
import traceback
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from types import FrameType
from typing import Final

from consensus.core import Out
from node.protocol import Answer
from sim.script.message_faults import MessageFaults
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.oracle import Violation
from sim.virtual.world import World

MAX_OUTPUT: Final = 1_000_000
"""A call that has put this many things into `out` gets only `FILLING_SHARE` of its time, or it would fill the memory."""
FILLING_SHARE: Final = 0.1
MAX_INTERRUPTS: Final = 20
"""A core that has caught this many interruptions is left running in its thread."""
STORM_WINDOW_US: Final = 1_000_000
COUNT_EVERY: Final = 1000
"""Messages are counted in batches of this many, so that an ordinary turn costs only a comparison."""
_DEBUGGERS: Final = ("bdb", "pydevd", "_pydevd", "debugpy")
"""How the names of their modules begin."""


@dataclass(slots=True)
class GuardLimits:
    """See `VirtualCluster.set_guards`."""

    core_seconds: float = 5.0
    """A real node that is silent for a tenth of this has lost its leadership."""
    messages: float = 30_000
    """A leader of 25 nodes with a heartbeat every 10 ms sends less than a tenth of this."""


class EndlessLoop(BaseException):
    """Interrupts a core. It is no Exception, so that the core does not catch it by accident."""

    oracle = "endless loop"
    text = ""

    def __str__(self) -> str:
        return self.text


class LoopGuard:
    """Watches the simulation's thread from the thread that waits for it. It counts only the CPU time of that thread, so a busy
    machine, other threads and a breakpoint do not set it off."""

    def __init__(self, simulation: World, limits: GuardLimits) -> None:
        self._simulation = simulation
        self._limits = limits
        self._turns = -1
        self._call: FrameType | None = None
        """The call of a core that was running at the last look."""
        self._began_s = 0.0
        self._interrupts = 0
        self._thread = 0
        self._cpu_s: Callable[[], float] = time.process_time  # macOS and Windows have no clock of another thread

    def watch(self, thread: int) -> None:
        """Name the simulation's thread, which must be alive."""
        self._thread = thread
        if hasattr(time, "pthread_getcpuclockid"):
            self._cpu_s = partial(time.clock_gettime, time.pthread_getcpuclockid(thread))

    def look(self) -> None:
        """Raise EndlessLoop in the thread if one call of a core has taken too long. If that does not help, raise it here."""
        turns, self._turns = self._turns, self._simulation.turns
        stack = _stack_of(self._thread) if turns == self._turns else []
        call = next(filter(_is_in_core, stack), None)
        if call is None:
            self._call = None
            return
        try:
            cpu_s = self._cpu_s()
        except OSError:  # the thread has just ended
            return
        if call is not self._call:
            self._call, self._began_s, self._interrupts = call, cpu_s, 0
        limit_s = self._limits.core_seconds
        if _size_of_output(call) > MAX_OUTPUT:
            limit_s *= FILLING_SHARE
        spent_s = cpu_s - self._began_s
        if spent_s > limit_s:
            self._interrupt(self._describe(stack, call, spent_s))

    def _interrupt(self, text: str) -> None:
        error = type("EndlessLoop", (EndlessLoop,), {"text": text})  # another thread can be given only a class to raise
        self._interrupts += 1
        if self._interrupts > MAX_INTERRUPTS:
            raise error()
        ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(self._thread), ctypes.py_object(error))

    def _describe(self, stack: list[FrameType], call: FrameType, spent_s: float) -> str:
        places = dict.fromkeys(map(_place_of, stack[stack.index(call) :]))  # a recursion has the same place many times
        return (
            f"{self._node_of(stack, call)}: {call.f_code.co_qualname} has not returned after {spent_s:.1f} s of CPU time; it is "
            f"in {' > '.join(places)}. If it needs that long, call set_guards(core_seconds=...) with more"
        )

    def _node_of(self, stack: list[FrameType], call: FrameType) -> str:
        core = call.f_locals.get("self")
        callers = {id(frame.f_locals.get("self")) for frame in stack}
        for name, host in self._simulation.hosts.items():
            # Either sign may be missing: a compiled host has no frames, and a host that is starting has no replica.
            if id(host) in callers or getattr(host.replica, "core", None) is core:
                return name
        return str(getattr(core, "node", "a node that is starting"))


def _stack_of(thread: int) -> list[FrameType]:
    """Return the frames of a thread, outermost first. Returns none while a debugger is at work in it."""
    innermost = sys._current_frames().get(thread)
    if innermost is None:
        return []
    stack = [frame for frame, _ in traceback.walk_stack(innermost)]
    if any(str(frame.f_globals.get("__name__")).startswith(_DEBUGGERS) for frame in stack):
        return []
    return stack[::-1]


def _is_in_core(frame: FrameType) -> bool:
    cls = type(frame.f_locals.get("self"))
    return hasattr(cls, "persisted") and hasattr(cls, "state_records")  # a core need not derive from `Core`


def _size_of_output(call: FrameType) -> int:
    out = call.f_locals.get("out")
    if not isinstance(out, Out):
        return 0
    return len(out.now) + len(out.wait) + len(out.records) + len(out.committed)


def _place_of(frame: FrameType) -> str:
    code = frame.f_code
    line = frame.f_lineno or code.co_firstlineno  # the jump at the end of a loop may have no line
    return f"{code.co_name} ({os.path.basename(code.co_filename)}:{line})"


class StormGuard:
    """Counts what each node sends to other nodes. The counts begin anew after `STORM_WINDOW_US`, and whenever the cluster gets
    work done, so that no load of clients looks like a storm."""

    def __init__(self, simulation: World, faults: MessageFaults, limits: GuardLimits) -> None:
        self._simulation = simulation
        self._faults = faults
        self._limits = limits
        self._sent: defaultdict[str, Counter[str]] = defaultdict(Counter)
        """Node -> name of a message class -> count."""
        self._counted = 0
        """The number of the last message that was counted."""
        self._since_us = 0
        self._progress = 0

    def after_turn(self, _: Host) -> None:
        """Raises Violation in a storm."""
        world = self._simulation
        if world.sent < self._counted + COUNT_EVERY:
            return
        has_answered = self._count_new_messages()
        # Messages that were held for a long time are all answered at once, which is no storm either.
        progress = self._faults.released + sum(host.applied for host in world.hosts.values())
        elapsed_us = world.timeline.now - self._since_us
        if has_answered or progress != self._progress or elapsed_us > STORM_WINDOW_US:
            self._sent.clear()
            self._progress, self._since_us = progress, world.timeline.now
        for node, counts in self._sent.items():
            if counts.total() > self._limits.messages:
                raise Violation("message storm", self._describe(node, elapsed_us), [node])

    def _count_new_messages(self) -> bool:
        """Returns whether one of them is the answer to a client's query."""
        world, has_answered = self._simulation, False
        assert world.trace is not None
        for moment in reversed(world.trace.moments):
            if moment.kind != "send":
                continue
            if moment.data["id"] <= self._counted:
                break
            if moment.peer not in world.hosts:
                has_answered |= moment.data["message"] == Answer.__name__
            elif moment.node in world.hosts and moment.node not in world.byzantine:  # a liar may flood on purpose
                self._sent[moment.node][moment.data["message"]] += 1
        self._counted = world.sent
        return has_answered

    def _describe(self, node: str, elapsed_us: int) -> str:
        counts = self._sent[node]
        kinds = ", ".join(f"{count:,} {name}" for name, count in counts.most_common(3))
        return (
            f"{node} has sent {counts.total():,} messages ({kinds}) in {elapsed_us / 1e6:.3f} s of virtual time, in which no "
            "node applied an entry or answered a query. Look for replies that cause further replies. If the protocol needs "
            "that many, call set_guards(messages=...) with more"
        )
