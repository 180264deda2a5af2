"""The part of a trace that an archive shows: the calls and acknowledgements around the cause, and around the cut."""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Sequence
from typing import Final

from node.wording import counted
from sim.crash.recording.trace import Op
from sim.crash.recording.view import View
from sim.crash.wording import listed

_AROUND: Final = 8
"""Calls on each side."""
_MAX_PLACES: Final = 10


def calls_around(view: View, guilty: Sequence[int]) -> list[str]:
    """Returns lines in the order of time. `view`: at the cut. `guilty`: the numbers of the calls to mark."""
    calls = view.history.calls
    writes = [write for write in view.history.run.writes if write.promised(view.position)]
    before_call: defaultdict[int, list[str]] = defaultdict(list)
    for number, time_us in enumerate(sorted(write.acknowledged_us for write in writes), 1):
        before_call[bisect_left(calls, time_us, hi=view.calls_made, key=lambda call: call.time_us)].append(str(number))
    places = [*guilty[:_MAX_PLACES], view.calls_made]
    shown = {*range(max(place - _AROUND, 0), min(place + _AROUND, len(calls)) + 1) for place in places}
    lines = []
    for number in sorted(shown):
        if number and number - 1 not in shown:
            lines.append("  ...")
        if number in before_call:
            lines.append(f"  (acknowledgement {listed(before_call[number])})")
        if number == view.calls_made:
            lines.append("  ---- POWER CUT ----")
        if number < len(calls) and (call := calls[number]).op != Op.UNSEEN:
            where = f": {counted(call.length, 'byte')} at {call.offset:,}" if call.op == Op.WRITE else ""
            lines.append(f"{'>' if number in guilty else ' '} {call}{where}")
    return lines
