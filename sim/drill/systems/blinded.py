"""Withdraws the checks that an error of the system's adapter has blinded."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from sim.check.catalogue import Needs, kind_of, needing
from sim.check.reasons import Reason, because
from sim.check.records import AdapterErrorRecord
from sim.check.verdict import Check, NotMade, Result, Void
from sim.drill.systems.adapter_errors import ReturnedFalse

_PROVIDES: Final = {
    "connect": Needs.WRITE | Needs.READ,
    "write": Needs.WRITE,
    "read": Needs.READ,
    "compare_and_set": Needs.COMPARE_AND_SET,
    "leads": Needs.NOTHING,
}
"""The methods without which a run is void. No check needs `leads`, but a bug in it may send a fault to the wrong node. The other
methods are repeated until they succeed, or, as `close`, influence no check."""


def weigh_adapter_errors(results: Iterable[Result], errors: Sequence[AdapterErrorRecord]) -> Iterator[Result]:
    """Yield the results, with every blinded check as not made."""
    blinded: dict[str, Reason] = {}
    for error in errors:
        method = error["method"]
        if method not in _PROVIDES or (error["returned"] and not error["bug"]):
            continue
        why = because("adapter_bug" if error["bug"] else "adapter_never_succeeded", method=method, example=error["example"])
        if method == "compare_and_set" and error.get("type") == NotImplementedError.__name__:
            yield NotMade(method, why)  # a subclass has switched it off
        else:
            yield Void(why)
            blinded = dict.fromkeys(needing(_PROVIDES[method]), why) | blinded

    doubt = next((error for error in errors if error.get("type") == ReturnedFalse.__name__), None)
    for result in results:
        if not isinstance(result, Check):
            yield result
            continue
        kind = kind_of(result.name)
        # A call that raises has an unknown outcome, so a loss or a stale read is real all the same. A pause may not be.
        if result.name in blinded and (result.passed or kind.of_time):
            yield NotMade(result.name, blinded[result.name])
        elif doubt and not result.passed and Needs.WRITE in kind.needs and not kind.of_time:
            yield Void(because("adapter_doubted", check=result.name, example=doubt["example"]))
            yield NotMade(result.name, because("doubtful_failure", example=doubt["example"], detail=result.detail))
        else:
            yield result
