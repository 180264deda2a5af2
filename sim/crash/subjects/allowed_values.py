"""What a key may hold after a cut."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from node.wording import counted
from sim.crash.recording.recorded_run import Write
from sim.crash.subjects.subject import Finding, Kind

_SHOWN_KEYS: Final = 5


def compare(writes: Sequence[Write], position: int, found: Mapping[str, object]) -> Finding | None:
    """Judge the values that were read after a cut. A write that was not acknowledged may be there or not."""
    by_key: dict[str, list[Write]] = {}
    for write in writes:
        by_key.setdefault(write.key, []).append(write)
    lost, wrong = [], []
    for key, history in by_key.items():
        value = found.get(key)
        promised = [write for write in history if write.promised(position)]
        source = next((write for write in history if write.value == value), None)
        if value is None:
            if promised:
                lost.append(f"{key} is missing; {_short(promised[-1].value)} was acknowledged")
        elif source is None:
            wrong.append(f"{key} has {_short(value)}, which was never written there")
        elif source.refused or source.began > position:
            wrong.append(f"{key} has {_short(value)}, which was {'refused' if source.refused else 'written after the cut'}")
        elif source in promised[:-1]:
            lost.append(f"{key} has the older value {_short(value)}; {_short(promised[-1].value)} was acknowledged")
    if wrong:
        also = f", and {len(lost):,} lost an acknowledged write" if lost else ""
        return Finding(Kind.WRONG, f"{counted(len(wrong), 'key')} had wrong data{also}", tuple(wrong[:_SHOWN_KEYS]))
    if lost:
        return Finding(Kind.LOST, f"{counted(len(lost), 'key')} lost an acknowledged write", tuple(lost[-_SHOWN_KEYS:]))
    return None


def allowed_values(writes: Sequence[Write], position: int) -> dict[str, list[str | None]]:
    """Returns for each key that was written before a cut what it may hold afterwards."""
    by_key: dict[str, list[Write]] = {}
    for write in writes:
        if write.began <= position:
            by_key.setdefault(write.key, []).append(write)
    return {
        key: [value for value in (None, *(write.value for write in history)) if compare(history, position, {key: value}) is None]
        for key, history in by_key.items()
    }


def _short(value: object) -> str:
    text = repr(value)
    return text if len(text) <= 28 else f"{text[:16]}...{text[-9:]}"


def continued(writes: Sequence[Write], position: int, later: Sequence[Write]) -> list[Write]:
    """Returns the history of a run that was cut at `position`, and went on with the writes `later` after its recovery. It is to
    be compared at that same position."""
    replaced = {write.key for write in later if write.acknowledged is not None}
    history = []
    for write in writes:
        if write.key in replaced and write.began <= position and not write.refused:
            # An unanswered write may take effect late, but not once its program has been started again and has replaced it.
            history.append(replace(write, acknowledged=position))
        else:
            history.append(write)
    return [*history, *later]
