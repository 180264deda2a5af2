"""Content codings: unpacks compressed request bodies, and compresses responses for clients that accept it."""

from __future__ import annotations

import zlib
from collections.abc import Mapping
from typing import Final

from node.io.http.calls import HttpError, bad_request
from node.io.http.wire import Response

SHORTEST: Final = 1024
"""Shorter responses are not compressed, because that would take more time than it saves."""
_LEVEL: Final = 1
_WINDOW_BITS: Final = {"gzip": 31, "x-gzip": 31, "deflate": 15}
"""Coding -> its format, as zlib's parameter `wbits`. HTTP calls zlib's own format `deflate`."""


def unpack_body(headers: Mapping[str, str], body: bytes, limit: int) -> bytes:
    """Returns the body of a request without its content coding. An uncompressed body is returned as it is. Raises HttpError 413
    if the unpacked data is longer than `limit` bytes, 415 if the coding is unknown, and 400 if the data is damaged.

    Unpacking stops at the limit, so a small body that expands to gigabytes needs neither the memory nor the time."""
    given = headers.get("content-encoding")
    if given is None:
        return body
    coding = given.lower()
    if coding == "identity":
        return body
    window_bits = _WINDOW_BITS.get(coding)
    if window_bits is None:
        text = f"content-encoding {coding!r:.40} is not supported; send the body as gzip, deflate or uncompressed"
        raise HttpError(415, text, "unknown_coding", headers={"accept-encoding": "gzip, deflate"})
    unpacker = zlib.decompressobj(window_bits)
    try:
        data = unpacker.decompress(body, limit + 1)
    except zlib.error as error:
        raise bad_request(f"the body is not valid {coding}: {error}") from None
    if len(data) > limit:
        raise HttpError(413, f"the unpacked body is longer than {limit} bytes; send less at a time", "too_large")
    if not unpacker.eof or unpacker.unused_data:
        what = "has more data after its end" if unpacker.eof else "ends too early"
        raise bad_request(f"the {coding} data of the body {what}")
    return data


def compress(response: Response, accepted: str) -> None:
    """Compress the body of a response if it is long enough and the client accepts gzip or deflate. `accepted`: the value of the
    request's header `Accept-Encoding`."""
    if len(response.body) < SHORTEST:
        return
    response.headers["vary"] = "accept-encoding"
    offered = [_offer(part) for part in accepted.lower().split(",")]
    for coding in ("gzip", "deflate"):
        if coding in offered:
            packer = zlib.compressobj(_LEVEL, wbits=_WINDOW_BITS[coding])
            response.body = packer.compress(response.body) + packer.flush()
            response.headers["content-encoding"] = coding
            return


def _offer(part: str) -> str:
    """Returns the name of a coding in `Accept-Encoding`, or an empty string if its weight is 0: the client does not accept it."""
    name, _, weight = part.partition(";")
    return "" if weight.replace(" ", "").rstrip("0").rstrip(".") in ("q=", "q=0") else name.strip()
