"""Reports the parameters in a URL that its route does not use.

They are not refused, because gateways and tracers add their own. But `?consistency=linearizable` on a route that reads its
parameters from the body must not go unnoticed."""

import re
from collections.abc import Collection
from typing import Final
from urllib.parse import quote, unquote_plus

from node.io.http.wire import Response

IGNORED_HEADER: Final = "x-ignored-parameters"
MAX_NAMES: Final = 16
MAX_NAME_BYTES: Final = 40
"""With these limits, the header stays below 2 KiB. nginx refuses a response whose headers exceed 4 KiB."""

_NAME: Final = re.compile(r"(?:^|&)([^&=]+)")


def unused_parameters(query: str, used: Collection[str] = ()) -> tuple[str, ...]:
    """Returns the first names in a query string that are not in `used`. They are shortened and percent-encoded, so that they can
    neither end a header nor contain a comma."""
    names: dict[str, None] = {}
    for found in _NAME.finditer(query):
        name = unquote_plus(found[1])
        if name not in used:
            names[quote(name.encode()[:MAX_NAME_BYTES], safe="[]")] = None
        if len(names) == MAX_NAMES:
            break
    return tuple(names)


def report_unused(response: Response, query: str, used: Collection[str] = ()) -> None:
    """Add a header with the result of `unused_parameters` to a response, unless that is empty."""
    if names := unused_parameters(query, used):
        response.headers[IGNORED_HEADER] = ", ".join(names)
