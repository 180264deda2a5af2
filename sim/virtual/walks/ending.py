"""The calm ending of a walk: all faults are over, a new write must reach every member, and a change of them must end.

A plan has only the step `calm`, which stands for all steps of the ending. They are chosen anew in each run, because with fewer
steps before them, or after a repair, other messages are sent.
"""

from collections.abc import Generator, Iterator
from typing import Final

from sim.virtual.records.trace import note_of
from sim.virtual.step import CALM, PROPOSE, RESTART, Step
from sim.virtual.walks.fair import QUICK_US, FairRun, Writer
from sim.virtual.walks.rules import Stalled
from sim.virtual.walks.walk import Walk, WalkHost

BACKOFF_FACTOR: Final = 2
"""A time-out that doubles with each failure may have grown as long as all the troubles before. So the ending gets this many times
the length of the walk, in addition to `Plan.patience`."""
LONGEST_WALK_US: Final = 120_000_000
"""A longer walk gets no ending, because a stall would then take too long to show."""


def steps_of(walk: Walk) -> Iterator[Step]:
    """Yields the steps of a walk's plan, and those of its ending. Take each before you ask for the next. Raises Stalled."""
    for step in walk.plan.walk or ():
        yield step
        if step.action == CALM:
            yield from ending(walk, step)
            return


def ending(walk: Walk, calm: Step) -> Iterator[Step]:
    """Like `steps_of`, for the steps after `calm`."""
    hosts = list(walk.hosts.values())
    for host in hosts:
        if host.has_resigned:  # a node is told that before it is shut down, and the contract lets it never lead again
            yield Step(walk.now + QUICK_US, RESTART, host.name)

    began, limit_us = walk.now, walk.plan.patience + BACKOFF_FACTOR * min(calm.at, LONGEST_WALK_US)
    writer = yield from _catch_up(walk, hosts, began + limit_us)

    # Some protocols need a removed node for a while, and others are disturbed by it. An operator would try both.
    members = _members(walk)
    if not _has_reached_all(walk, writer) and len(members) < len(hosts):
        writer = yield from _catch_up(walk, members, walk.now + limit_us)
    if not _has_reached_all(walk, writer):
        raise _stalled(walk, writer, limit_us)


def _catch_up(walk: Walk, hosts: list[WalkHost], until: int) -> Generator[Step, None, Writer]:
    run, writer = FairRun(walk, hosts), Writer(walk, hosts)
    while walk.now < until:
        step = writer.next_step()
        if _has_reached_all(walk, writer):
            break
        step = step or run.next_step() or _after_silence(walk, hosts, writer)
        if step is None or step.at > until:
            break
        yield step
    return writer


def _after_silence(walk: Walk, hosts: list[WalkHost], writer: Writer) -> Step | None:
    """No node has a timer. Returns the client's next attempt, if there will be one."""
    taker = next((host for host in hosts if host.takes_writes), None)
    if taker is None or writer.index:
        return None
    return Step(max(writer.again_at, walk.now + QUICK_US), PROPOSE, taker.name, 1)


def _foremost(walk: Walk) -> WalkHost:
    return max(walk.hosts.values(), key=lambda host: (host.index, host.view.term, host.view.role == "leader"))


def _members(walk: Walk) -> list[WalkHost]:
    names = _foremost(walk).view.members
    return [host for host in walk.hosts.values() if host.name in names] or list(walk.hosts.values())


def _has_reached_all(walk: Walk, writer: Writer) -> bool:
    return writer.index > 0 and not _behind(walk, writer) and _foremost(walk).view.members_settled


def _behind(walk: Walk, writer: Writer) -> list[WalkHost]:
    return [host for host in _members(walk) if host.index < writer.index]


def _stalled(walk: Walk, writer: Writer, limit_us: int) -> Stalled:
    foremost, period = _foremost(walk), f"{limit_us / 1e6:.1f} s after all faults had ended"
    stuck = _behind(walk, writer)
    if writer.index and not stuck:
        stuck = [foremost]
        headline = f"{foremost.name} is stuck behind a change of the members that has not ended {period}"
    elif writer.index:
        places = " and ".join(f"{host.name} is stuck at entry {host.index}" for host in stuck)
        headline = f"{places}, behind {foremost.name} at entry {foremost.index}, {period}"
    else:
        stuck = _members(walk)
        leaders = [host for host in stuck if host.view.role == "leader"]
        foremost = max(leaders, key=lambda host: host.view.term, default=foremost)
        cause = f"{foremost.name} leads" if leaders else "no node takes writes"
        if any(host.view.role == "replica" for host in stuck):
            cause = "every node takes writes"
        headline = f"no write is committed {period}; {cause}, and the log is stuck at entry {len(walk.chronicle.commits)}"

    lines = [headline, walk.explain()]
    other = next((host for host in stuck if host is not foremost), None)
    if other is not None:
        lines += [*_last_words(walk, foremost, other), *_last_words(walk, other, foremost)]
    return Stalled("\n".join(lines), *(host.name for host in stuck))


def _last_words(walk: Walk, sender: WalkHost, receiver: WalkHost) -> list[str]:
    """Returns what one node has kept telling another, which often shows why they get nowhere."""
    recent = [one for one in walk.latest_letters(sender.name, receiver.name) if one.sent > walk.now - walk.plan.patience // 2]
    if not recent:
        return [f"{sender.name} no longer sends {receiver.name} anything."]
    return [f"{sender.name} keeps sending {receiver.name} {type(one.message).__name__}({note_of(one.message)})" for one in recent]
