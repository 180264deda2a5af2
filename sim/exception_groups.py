"""Errors from trio's tasks arrive in exception groups, which may contain other groups. These functions look into them."""

from collections.abc import Iterator


def leaves(error: BaseException) -> Iterator[BaseException]:
    """Yields the exceptions within nested exception groups, or the exception itself if it is not a group."""
    if isinstance(error, BaseExceptionGroup):
        for part in error.exceptions:
            yield from leaves(part)
    else:
        yield error


def first(error: BaseException) -> BaseException:
    """Returns the first exception within nested exception groups, or the exception itself if it is not a group."""
    return next(leaves(error))
