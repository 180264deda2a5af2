"""HTTP/1.1 for a server: parses the head of a request, renders responses and errors, and unpacks and compresses bodies. This
module does no I/O.

It rejects requests that a gateway in front of the node could parse differently, because attackers use such requests to get past
the gateway's checks (request smuggling). HTTP/2 and later versions are not supported."""

import json
import re
import zlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import unquote

MAX_HEAD_BYTES: Final = 16 << 10
"""Longest head of a request in bytes: first line and headers."""

MAX_CACHED_HEAD_BYTES: Final = 1 << 10
"""Longest head in bytes whose parsed form is cached."""

_TOKEN: Final = rb"[!#$%&'*+\-.^_`|~0-9A-Za-z]++"
_AUTHORITY: Final = rb"(?:[-.\w~]++|\[[0-9A-Fa-f:.]++\])(?::[0-9]*+)?"
"""Host and port. Without a user's name or percent-encoding, which could make a gateway see another host."""
_FIRST_LINE: Final = rb"(%b) (?:(?i:https?)://(%b)(?=[/? ])|(?=/))([!-~]*+) HTTP/1\.([01])" % (_TOKEN, _AUTHORITY)
"""The target is a path, or a whole URL (the absolute form of RFC 9112, section 3.2.2)."""
_HEAD: Final = re.compile(rb"%b((?:\r\n%b:[\t -~\x80-\xff]*+)*+)" % (_FIRST_LINE, _TOKEN))
_ONCE: Final = frozenset({"host", "content-length", "transfer-encoding", "origin", "sec-fetch-site"})
"""Headers that must not be repeated, because a gateway could use the first value and this node the second."""
_REASONS: Final = {status.value: status.phrase for status in HTTPStatus}
_ENCODER: Final = json.JSONEncoder(allow_nan=False, separators=(",", ":"))
JSON: Final = "application/json"
BINARY: Final = "application/octet-stream"
OPENAPI: Final = "application/vnd.oai.openapi+json;version=3.1"
"""Media type of the document that describes the whole API (`node.io.http.openapi`)."""
RETRY_AFTER: Final = {"retry-after": "1"}
NOT_MODIFIED: Final = 304

MIN_COMPRESSED_BYTES: Final = 1024
"""Shorter responses are not compressed, because that would take more time than it saves."""
_LEVEL: Final = 1
_WINDOW_BITS: Final = {"gzip": 31, "x-gzip": 31, "deflate": 15}
"""Coding -> its format, as zlib's parameter `wbits`. HTTP calls zlib's own format `deflate`."""


@dataclass(slots=True, frozen=True)
class Head:
    """First line and headers of a request."""

    method: str
    path: str
    """Still percent-encoded; see `split_path`."""
    query: str
    headers: Mapping[str, str]
    """Names in lower case. The values of a repeated header are joined by commas. If the target is a whole URL, `host` is that
    of the URL."""
    length: int = 0
    """Length of the body in bytes; -1 if it is chunked."""
    keep_alive: bool = True
    """Whether the connection stays open for another request."""


def parse_head(data: bytes) -> Head:
    """Parse a request's first line and headers, without the empty line after them. Raises WireError if they are malformed.

    The results of short heads are cached and shared, because most requests have the same head. A cached result takes a tenth of
    the time."""
    return _parse_cached(data) if len(data) <= MAX_CACHED_HEAD_BYTES else _parse(data)


def _parse(data: bytes) -> Head:
    match = _HEAD.fullmatch(data)
    if match is None:
        raise _error_in(data)
    method, authority, target, minor_version, lines = match.groups()
    headers: dict[str, str] = {}
    for line in lines.split(b"\r\n")[1:]:
        key, _, value = line.partition(b":")
        name, text = key.decode("ascii").lower(), value.strip(b" \t").decode("latin-1")
        if name in headers:
            if name in _ONCE:
                raise WireError(400, f"header {name} occurs twice", "bad_request")
            text = f"{headers[name]}, {text}"
        headers[name] = text
    path, _, query = target.decode("ascii").partition("?")
    is_http_1_1 = minor_version == b"1"
    if is_http_1_1 and "host" not in headers:
        raise WireError(400, "header host is missing", "bad_request")
    if authority is not None:
        headers["host"] = authority.decode("ascii")
    keep_alive = is_http_1_1 and "close" not in headers.get("connection", "").lower()
    return Head(method.decode("ascii"), path or "/", query, headers, _length(headers), keep_alive)


_parse_cached: Final = lru_cache(maxsize=512)(_parse)


def _length(headers: Mapping[str, str]) -> int:
    """Returns the value of `Head.length`."""
    coding, length = headers.get("transfer-encoding"), headers.get("content-length")
    if coding is not None:
        if length is not None or coding.lower() != "chunked":
            text = "a request with a body needs either content-length, or transfer-encoding: chunked"
            raise WireError(400, text, "bad_request")
        return -1
    if length is None:
        return 0
    if not (length.isascii() and length.isdigit()):
        raise WireError(400, f"content-length must be a number of bytes, not {length!r:.40}", "bad_request")
    digits = length.lstrip("0") or "0"
    return int(digits) if len(digits) < 18 else 10**18  # converting thousands of digits would be slow


def _error_in(data: bytes) -> WireError:
    first = data.partition(b"\r\n")[0]
    if re.search(rb" HTTP/(?!1\.)[0-9.]+$", first):
        return WireError(505, "this node supports only HTTP/1.0 and HTTP/1.1", "bad_version")
    if not re.fullmatch(_FIRST_LINE, first):
        text = f"the first line must have the form 'GET /livez HTTP/1.1', not {first.decode('latin-1')!r:.80}"
        return WireError(400, text, "bad_request")
    return WireError(400, "the headers are malformed; each must be a separate line 'name: value'", "bad_request")


def split_path(path: str) -> list[str]:
    """Returns the segments of a path, percent-decoded. An encoded slash does not separate segments. Raises UnicodeDecodeError for
    bytes that are not UTF-8."""
    if "%" not in path:
        return path[1:].split("/")
    return [unquote(part, errors="strict") for part in path[1:].split("/")]


@dataclass(slots=True)
class Response:
    body: bytes
    status: int = 200
    headers: dict[str, str] = field(default_factory=dict)
    media_type: str = BINARY

    def render(self, *, keep_alive: bool, with_body: bool = True) -> bytes:
        """Returns the response as bytes. `keep_alive`: whether the connection stays open. `with_body`: False for a HEAD
        request."""
        lines = [f"HTTP/1.1 {self.status} {_REASONS.get(self.status, '')}\r\n"]
        if self.status != NOT_MODIFIED:  # a cache would take these headers for those of the value that it has stored
            lines.append(f"content-type: {self.media_type}\r\ncontent-length: {len(self.body)}\r\n")
        lines += [f"{name}: {value}\r\n" for name, value in self.headers.items()]
        lines.append("\r\n" if keep_alive else "connection: close\r\n\r\n")
        head = "".join(lines).encode("latin-1")
        return head + self.body if with_body else head


def json_response(body: Any, status: int = 200, headers: Mapping[str, str] = frozendict()) -> Response:
    """Returns a JSON response. Raises ValueError if `body` contains NaN or infinity."""
    return Response(_ENCODER.encode(body).encode() + b"\n", status, dict(headers), JSON)


# -------------------------------------------------------------------------------------------------------- errors


class HttpError(Exception):
    """An error response: HTTP status `status`, and a JSON object with `error` (the text), `code`, and the fields of `extra`."""

    def __init__(
        self,
        status: int,
        text: str,
        code: str,
        *,
        headers: Mapping[str, str] = frozendict(),
        extra: Mapping[str, Any] = frozendict(),
    ) -> None:
        super().__init__(text)
        self.status = status
        self.text = text
        self.code = code
        self.headers = dict(headers)
        self.extra = dict(extra)

    def response(self) -> Response:
        return json_response({"error": self.text, "code": self.code, **self.extra}, self.status, self.headers)


class WireError(HttpError):
    """The client sent bytes that are not a valid request. The connection must be closed, because nobody knows where the next
    request begins."""


def bad_request(text: str) -> HttpError:
    """Returns an error with status 400: the request is invalid. `text` should say which part, and what would be valid."""
    return HttpError(400, text, "bad_request")


def unavailable(text: str, code: str) -> HttpError:
    """Returns an error with status 503: the client may retry later, or at another node."""
    return HttpError(503, text, code, headers=RETRY_AFTER)


# ----------------------------------------------------------------------------------------------- content codings


def unpack_body(headers: Mapping[str, str], body: bytes, limit: int) -> bytes:
    """Returns the body of a request without its content coding. An uncompressed body is returned as it is. Raises HttpError 413
    if the unpacked data is longer than `limit` bytes, 415 if the coding is unknown, and 400 if the data is damaged.

    Unpacking stops at the limit, so a small body that expands to gigabytes needs neither the memory nor the time."""
    given = headers.get("content-encoding")
    if given is None:
        return body
    coding = given.lower()
    if coding in ("identity", ""):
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
    if len(response.body) < MIN_COMPRESSED_BYTES:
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
