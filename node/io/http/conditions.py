"""Conditional requests (RFC 9110, section 13): entity tags, and the headers that make a request depend on them.

Only the values of the key-value store have entity tags, and nothing has a date of modification. A write with a condition that
the node cannot evaluate is refused, because ignoring the condition would overwrite what the client meant to protect."""

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from hashlib import sha256
from typing import Final

from node.io.http.wire import HttpError, bad_request

IF_MATCH: Final = "if-match"
IF_NONE_MATCH: Final = "if-none-match"
TAG_CONDITIONS: Final = (IF_MATCH, IF_NONE_MATCH)
_CONDITIONS_OF_WRITES: Final = (*TAG_CONDITIONS, "if-unmodified-since")
"""The RFC defines the other two, `If-Modified-Since` and `If-Range`, only for reads."""

_ANY: Final = "*"
"""Matches every value, but not a key that does not exist."""
_TAG: Final = r'(?:W/)?"[!#-~\x80-\xff]*"'
TAG_LIST: Final = rf"^(?:\*|[ \t,]*{_TAG}(?:[ \t]*,[ \t,]*{_TAG})*[ \t,]*)$"
"""The syntax of `If-Match` and `If-None-Match`. Like every list in HTTP, it may have empty elements."""


def entity_tag(value: bytes) -> str:
    """Returns the strong entity tag of a value, with its quotes. It depends only on the value, so all nodes agree on it."""
    return f'"{sha256(value).hexdigest()}"'


@dataclass(frozen=True, slots=True)
class Conditions:
    """The entity tags in a request's `If-Match` and `If-None-Match`. A header that is missing has none."""

    if_match: tuple[str, ...]
    if_none_match: tuple[str, ...]

    def __bool__(self) -> bool:
        return bool(self.if_match or self.if_none_match)

    @property
    def only_creates(self) -> bool:
        """Whether the only condition is that the key does not exist."""
        return not self.if_match and _ANY in self.if_none_match

    def first_false(self, tag: str | None) -> str | None:
        """Returns the name of the first header whose condition is false, in the order of section 13.2.2, or None if all are true.
        `tag`: that of the current value; None if the key does not exist."""
        if tag is None:
            return IF_MATCH if self.if_match else None

        # If-Match compares strongly, so a weak tag never matches there. If-None-Match compares weakly.
        if self.if_match and {_ANY, tag}.isdisjoint(self.if_match):
            return IF_MATCH
        if not {_ANY, tag, f"W/{tag}"}.isdisjoint(self.if_none_match):
            return IF_NONE_MATCH
        return None


def read_conditions(headers: Mapping[str, str]) -> Conditions:
    """Returns the conditions on entity tags in a request's headers. Raises HttpError 400 if one is malformed."""
    return Conditions(_read_tags(headers, IF_MATCH), _read_tags(headers, IF_NONE_MATCH))


def _read_tags(headers: Mapping[str, str], name: str) -> tuple[str, ...]:
    text = headers.get(name)
    if text is None:
        return ()
    if not re.fullmatch(TAG_LIST, text):
        raise bad_request(f"the header {name} must be *, or entity tags with their double quotes as in ETag, not {text!r:.100}")
    return (_ANY,) if text == _ANY else tuple(re.findall(_TAG, text))


def refuse_conditions(headers: Mapping[str, str], honoured: Collection[str]) -> None:
    """Raises HttpError 400 if a write has a conditional header other than those that its route honours."""
    for name in _CONDITIONS_OF_WRITES:
        if name in headers and name not in honoured:
            text = (
                f"nothing was written, because this request cannot honour the header {name}; the only conditions on writes are"
                " If-Match and If-None-Match on PUT /v1/kv/KEY"
            )
            raise HttpError(400, text, "unsupported_condition")


def condition_failed(header: str, *, exists: bool) -> HttpError:
    """Returns the error 412 for a header whose condition is false. `exists`: whether the key has a value."""
    if not exists:
        reason = "the key does not exist"
    elif header == IF_MATCH:
        reason = "the key's value has another entity tag (a weak tag never matches)"
    else:
        reason = "the key exists, and its value matches"
    return HttpError(412, f"the condition in {header} is false: {reason}", "condition_failed")
