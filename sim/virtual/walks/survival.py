"""Tests whether the committed entries survive a blackout after which only some nodes return.

Only a protocol knows what its records mean, and which copies make an entry safe. So nothing is counted here. New cores recover
from copies of the disks, and run without further faults until they have committed as far as before. If they commit another entry
on the way, the first one is lost. All this could really happen, so a correct protocol never fails the test.
"""

from collections import deque
from collections.abc import Sequence
from typing import Final

from sim.virtual.step import INSTALL, PROPOSE, RESTART, SYNC, TIMEOUT
from sim.virtual.walks.walk import Letter, Walk, WalkHost

STEPS_PER_NODE: Final = 60
"""An election and a commit take about ten steps for each node. This leaves room for several that fail."""
HEAD_START: Final = 8
"""How many timeouts the first survivor gets before the others get any, so that it leads if the protocol lets it."""


def after_blackout(walk: Walk) -> Walk:
    """Returns a branch of a walk that has its past and its disks, and in which no node runs."""
    branch = Walk(walk.plan, walk.chronicle.copy())
    branch.now, branch.steps = walk.now, walk.steps.copy()
    for host, original in zip(branch.hosts.values(), walk.hosts.values(), strict=True):
        host.disk, host.snapshot = original.disk.copy(), original.snapshot
        host.life, host.view, host.clock = original.life, original.view, original.clock
    return branch


def recover_with(walk: Walk, survivors: Sequence[str]) -> None:
    """Start these nodes, and let them commit again. Raises Broken if an entry is lost."""
    hosts = [walk.hosts[name] for name in survivors]
    committed = len(walk.chronicle.commits)
    for host in hosts:
        walk.act(RESTART, host)
    mail: deque[Letter] = deque()
    asked: set[tuple[str, int]] = set()
    timeouts = 0
    for _ in range(STEPS_PER_NODE * len(hosts)):
        mail.extend(letter for letter in walk.posted if letter.receiver in survivors)
        walk.posted.clear()
        if any(host.index > committed for host in hosts):
            return
        if mail:
            walk.deliver(mail.popleft())
        elif not _finish_work(walk, hosts, asked):
            due = hosts[0]
            if asked or timeouts >= HEAD_START or not walk.has_timer(due):
                due = min(hosts, key=lambda host: host.due)
            timeouts += 1
            walk.act(TIMEOUT, due)


def _finish_work(walk: Walk, hosts: list[WalkHost], asked: set[tuple[str, int]]) -> bool:
    """Take a step that needs neither a message nor a timer. Returns False if there is none. `asked`: (node, term) of the
    leaders that have got a proposal."""
    for host in hosts:
        if host.writes:
            walk.act(SYNC, host, len(host.writes))
            return True
        if host.fetched is not None:
            walk.act(INSTALL, host)
            return True
    for host in hosts:
        if host.takes_writes and (host.name, host.view.term) not in asked:
            asked.add((host.name, host.view.term))
            walk.act(PROPOSE, host, 1)
            return True
    return False
