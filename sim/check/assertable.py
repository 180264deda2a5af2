"""What all objects with a verdict have in common, so that `assert result` means what it says."""

from typing import TYPE_CHECKING, Final

MAX_EXPLANATION: Final = 200
"""Characters of an explanation in a `repr`. pytest cuts the middle out of a `repr` of more than 240."""


class Assertable:
    """Base class of a result that is false unless it has passed, and whose `repr` says why. A void or undecided result has not
    passed. To find out whether there is a result at all, compare it with None.

    A subclass has a field or property `passed`, and overrides `_explain`. A dataclass also needs `repr=False`."""

    __slots__ = ()

    if TYPE_CHECKING:  # at run time, a dataclass would take the property for the default of its field

        @property
        def passed(self) -> bool: ...

    def _explain(self) -> str:
        """Return the verdict and its reason. The most important words come first, because the end may be cut off."""
        raise NotImplementedError

    def __bool__(self) -> bool:
        return bool(self.passed)  # a comparison of NumPy's numbers gives NumPy's own type, which Python would refuse here

    def __repr__(self) -> str:
        return short_repr(self, self._explain())


def short_repr(result: object, explanation: str) -> str:
    """Return the `repr` of a result: one short line with its class and the explanation."""
    line = " ".join(explanation.split())
    if len(line) > MAX_EXPLANATION:
        line = f"{line[:MAX_EXPLANATION]}..."
    return f"<{type(result).__name__} {line}>"
