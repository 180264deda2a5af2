"""Finds the first difference between two simulated runs, for example a failing run and the most similar passing one. A run is
recorded as a trace: a list of moments, which are single events."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from sim.report.facts import describe_moment, seconds
from sim.virtual.records.trace import Moment, Trace

SCHEDULE_KINDS: Final = ("fault", "calm", "bite", "phase", "mark")
"""Kinds of moments (`sim.virtual.records.trace.KINDS`) that describe the faults, the phases and the code coverage of a run, not
the behaviour of its nodes. Runs with different faults always differ in these."""


@dataclass(slots=True, kw_only=True)
class Divergence:
    """The first moment at which two traces differ, and its context."""

    at: int
    """Virtual microseconds: the earlier of the two differing moments."""
    common: int
    """Number of equal moments before the difference."""
    left: Moment | None
    """None if the first trace had already ended."""
    right: Moment | None
    differs: tuple[str, ...]
    """Fields that differ between `left` and `right`: at, kind, node, peer, or a key of their data. Empty if one of them is
    None."""
    before: Sequence[Moment]
    """The last common moments."""
    left_after: Sequence[Moment]
    right_after: Sequence[Moment]
    left_sent: Mapping[Any, Mapping[str, Any]]
    """Message number -> data of the moment when it was sent."""
    right_sent: Mapping[Any, Mapping[str, Any]]


def divergence(a: Trace, b: Trace, *, ignore: Collection[str] = SCHEDULE_KINDS, context: int = 8) -> Divergence | None:
    """Compare two traces moment by moment. Returns None if they do not differ.

    Skips the kinds in `ignore`. Also ignores the numbers of messages, because one additional message changes all later numbers.
    `context`: how many moments to keep before the difference, and after it.
    """
    left = [moment for moment in a.moments if moment.kind not in ignore]
    right = [moment for moment in b.moments if moment.kind not in ignore]
    most = max(len(left), len(right))
    place = next((n for n in range(most) if n >= len(left) or n >= len(right) or _differs(left[n], right[n])), most)
    if place == most:
        return None
    one = left[place] if place < len(left) else None
    two = right[place] if place < len(right) else None
    return Divergence(
        at=min(moment.at for moment in (one, two) if moment is not None),
        common=place,
        left=one,
        right=two,
        differs=_differs(one, two) if one is not None and two is not None else (),
        before=left[max(place - context, 0) : place],
        left_after=left[place + 1 : place + 1 + context],
        right_after=right[place + 1 : place + 1 + context],
        left_sent=_sent(a),
        right_sent=_sent(b),
    )


def _sent(trace: Trace) -> dict[Any, dict[str, Any]]:
    return {moment.data.get("id"): moment.data for moment in trace.moments if moment.kind == "send"}


def _differs(one: Moment, two: Moment) -> tuple[str, ...]:
    fields = [name for name in ("at", "kind", "node", "peer") if getattr(one, name) != getattr(two, name)]
    if "kind" in fields:
        return tuple(fields)
    missing = object()
    keys = [key for key in (*one.data, *two.data) if key != "id"]
    fields += [key for key in dict.fromkeys(keys) if one.data.get(key, missing) != two.data.get(key, missing)]
    return tuple(fields)


def lines(found: Divergence | None, *, names: tuple[str, str] = ("failing", "passing"), width: int = 160) -> Iterator[str]:
    """Yield a divergence as lines of text, with the runs side by side. `width`: characters per line. `=` marks common moments,
    `!` the first difference. After that come the next moments of each run."""
    if found is None:
        yield "the two runs do not differ"
        return
    half = max((width - 17) // 2, 20)
    where = "" if found.differs else ", where one of them ends"
    yield f"The two runs begin to differ at {seconds(found.at)} s{where}. That is event {found.common + 1:,}, marked with !:"
    yield f"{'seconds':>12}  | {names[0]:<{half}}| {names[1]}"
    for moment in found.before:
        yield _line(found, "=", moment, moment, half)
    yield _line(found, "!", found.left, found.right, half)
    for place in range(max(len(found.left_after), len(found.right_after))):
        yield _line(found, " ", _get(found.left_after, place), _get(found.right_after, place), half)


def _get(moments: Sequence[Moment], place: int) -> Moment | None:
    return moments[place] if place < len(moments) else None


def _line(found: Divergence, sign: str, one: Moment | None, two: Moment | None, half: int) -> str:
    first = next((moment.at for moment in (one, two) if moment is not None), found.at)
    cells = []
    for moment, sent in ((one, found.left_sent), (two, found.right_sent)):
        if moment is None:
            cells.append("(no more events)" if sign == "!" else "")
            continue
        text = describe_moment(moment, sent.get(moment.data.get("id")) if moment.kind in ("deliver", "drop") else None)
        # The first column shows one time. If the time of the other moment differs, it is shown with that moment.
        cells.append(text if moment.at == first else f"[{seconds(moment.at)}] {text}")
    left, right = (cell if len(cell) < half else cell[: half - 2] + "…" for cell in cells)
    return f"{seconds(first):>12} {sign}| {left:<{half}}| {right}".rstrip()
