"""Puts numbers into words, for messages and reports."""


def plural(noun: str, count: int) -> str:
    """Return a noun with a regular plural in the form that suits `count`, such as `node` or `nodes`."""
    return noun if count == 1 else f"{noun}s"


def counted(count: int, noun: str) -> str:
    """Return a number with its noun, such as `1 node` or `5,000 nodes`."""
    return f"{count:,} {plural(noun, count)}"


def duration(us: float) -> str:
    """Return a duration in microseconds as text, with three digits and a suitable unit."""
    for size, unit in ((1e6, "s"), (1e3, "ms")):
        if us >= 0.9995 * size:  # smaller values are below 1000 of the next unit, also when rounded
            value = us / size
            return f"{value:.3g} {unit}" if value < 999.5 else f"{value:,.0f} {unit}"
    return f"{us:.0f} µs"


def time_left(seconds: float) -> str:
    """Return an estimate of how long some work will still take. Unlike `duration`, it does not pretend to be exact."""
    if seconds < 100:
        return f"{seconds:.0f} s"
    return f"{seconds / 60:.0f} min" if seconds < 6000 else f"{seconds / 3600:.1f} h"
