"""Tests of the HTTP parser: it accepts only requests that every other parser would read in the same way."""

from __future__ import annotations

import pytest

from node.io.http.wire import Response, WireError, parse_head, split_path


def test_a_head_contains_path_headers_body_length_and_whether_the_connection_stays_open() -> None:
    head = parse_head(b"POST /v1/kv/a%2Fb?x=1 HTTP/1.1\r\nHost: a\r\nContent-Length: 12\r\nX-Two:  b \r\nx-two:c")
    assert (head.method, head.path, head.query, head.length, head.keep_alive) == ("POST", "/v1/kv/a%2Fb", "x=1", 12, True)
    assert head.headers["x-two"] == "b, c"
    assert split_path(head.path) == ["v1", "kv", "a/b"]
    assert parse_head(b"GET / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: Chunked").length == -1
    assert not parse_head(b"GET / HTTP/1.1\r\nhost: a\r\nconnection: Close").keep_alive
    assert not parse_head(b"GET / HTTP/1.0").keep_alive


@pytest.mark.parametrize(
    ("data", "status"),
    [
        (b"PRI * HTTP/2.0", 505),
        (b"GET /livez HTTP/1.2\r\nhost: a", 400),
        (b"GET /livez", 400),
        (b"GET http://a/livez HTTP/1.1\r\nhost: a", 400),
        (b"GET  /livez HTTP/1.1\r\nhost: a", 400),
        (b"GET /liv\xc3\xa9z HTTP/1.1\r\nhost: a", 400),
        (b"GET /livez HTTP/1.1", 400),
        (b"GET /livez HTTP/1.1\r\nhost : a", 400),
        (b"GET /livez HTTP/1.1\r\nhost: a\r\n b", 400),
        (b"GET /livez HTTP/1.1\nhost: a", 400),
        (b"GET /livez HTTP/1.1\r\nhost: a\nx: b", 400),
        (b"GET /livez HTTP/1.1\r\nhost: a\0", 400),
        (b"GET /livez HTTP/1.1\r\nhost: a\r\nhost: b", 400),
        (b"GET /livez HTTP/1.1\r\nhost: a\r\norigin: b\r\norigin: c", 400),
        (b"GET /livez HTTP/1.1\r\nhost: a\r\ncontent-length: +5", 400),
        (b"GET /livez HTTP/1.1\r\nhost: a\r\ncontent-length: 5, 5", 400),
        (b"GET /livez HTTP/1.1\r\nhost: a\r\ntransfer-encoding: identity", 400),
        (b"GET /livez HTTP/1.1\r\nhost: a\r\ncontent-length: 5\r\ntransfer-encoding: chunked", 400),
    ],
)
def test_a_request_that_two_parsers_could_read_differently_is_refused(data: bytes, status: int) -> None:
    with pytest.raises(WireError) as caught:
        parse_head(data)
    assert caught.value.status == status


def test_a_response_states_the_length_of_its_body_even_if_the_body_is_left_out() -> None:
    response = Response(b"abc", 404, {"x-a": "b"}, "text/plain")
    head = b"HTTP/1.1 404 Not Found\r\ncontent-type: text/plain\r\ncontent-length: 3\r\nx-a: b\r\n"
    assert response.render(keep_alive=True) == head + b"\r\nabc"
    assert response.render(keep_alive=False, with_body=False) == head + b"connection: close\r\n\r\n"


@pytest.mark.parametrize(("digits", "length"), [(b"0" * 20 + b"44", 44), (b"0", 0), (b"9" * 5000, 10**18)])
def test_a_content_length_may_have_leading_zeros_and_any_number_of_digits(digits: bytes, length: int) -> None:
    assert parse_head(b"POST / HTTP/1.1\r\nhost: a\r\ncontent-length: " + digits).length == length
