"""Withdraws the checks that an error of the system's adapter has blinded."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from sim.check.records import AdapterErrorRecord
from sim.check.verdict import Check, NotMade
from sim.drill.systems.adapter_errors import ReturnedFalse

_READS: Final = ("general_linearizable", "reads_were_written")
_KEPT: Final = ("writes_kept", "overwrites_kept", "replicas_complete", "refused_stay_out")
_TIMES: Final = ("write_outages", "progress_during_faults", "progress_after_heals", "went_to_its_end")
_BLINDS: Final[Mapping[str, Sequence[str]]] = {
    "connect": (*_READS, *_KEPT, *_TIMES),
    "write": (*_READS, *_KEPT, *_TIMES),
    "read": (*_READS, "went_to_its_end"),
    "compare_and_set": _READS,
    "leads": (),
}
"""Method -> the checks that rely on it. A bug in `leads` may send a fault to the wrong node, and so spoils the whole run. The
other methods are repeated until they succeed, or, as `close`, influence no check."""


def weigh_adapter_errors(
    results: Sequence[Check | NotMade], errors: Sequence[AdapterErrorRecord], void: list[str]
) -> list[Check | NotMade]:
    """Return the results, with every blinded check as not made. Adds to `void`."""
    blinded: dict[str, str] = {}
    unused: dict[str, NotMade] = {}
    for error in errors:
        method = error["method"]
        if method not in _BLINDS or (error["returned"] and not error["bug"]):
            continue
        problem = "has a bug" if error["bug"] else "never succeeded"
        reason = f"the adapter's `{method}` {problem}: {error['example']}"
        if method == "compare_and_set" and error["example"].startswith("NotImplementedError"):
            unused[method] = NotMade(name=method, reason=reason)  # a subclass has switched it off
            continue
        void.append(reason)
        blinded = dict.fromkeys(_BLINDS[method], reason) | blinded
    doubt = next((error["example"] for error in errors if error["example"].startswith(ReturnedFalse.__name__)), "")
    weighed: list[Check | NotMade] = []
    for result in results:
        # A call that raises has an unknown outcome, so a loss or a stale read is real all the same. A pause may not be.
        if isinstance(result, Check) and result.name in blinded and (result.passed or result.name in _TIMES):
            weighed.append(NotMade(name=result.name, reason=blinded[result.name]))
        elif isinstance(result, Check) and doubt and not result.passed and result.name in (*_KEPT, *_READS):
            void.append(f"{result.name} may have failed because of the adapter's `write` ({doubt})")
            weighed.append(NotMade(name=result.name, reason=f"{doubt}. Found: {result.detail}"))
        else:
            weighed.append(result)
    return [*weighed, *unused.values()]
