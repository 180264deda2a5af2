"""Tests which requests are rejected because they may come from a foreign web page or are meant for another host."""

import pytest

from node.io.http.origin import Foreign, Origins

ORIGINS = Origins(["n1.example", "*.inside.example"])
BROWSER = {"user-agent": "Mozilla/5.0", "accept": "*/*", "accept-encoding": "gzip, deflate"}


@pytest.mark.parametrize(
    "headers",
    [
        {"host": "127.0.0.1:8101"},
        {"host": "localhost:8101", **BROWSER, "sec-fetch-site": "none"},
        {"host": "[::1]:8101", **BROWSER},
        {"host": "10.1.2.3", **BROWSER},
        {"host": "N1.example:8101", **BROWSER, "origin": "https://n1.example:8101", "sec-fetch-site": "same-origin"},
        {"host": "a.inside.example", **BROWSER},
        {"host": "x", "content-length": "93"},
        {},
    ],
)
def test_requests_of_programs_and_urls_that_the_user_typed_are_accepted(headers: dict[str, str]) -> None:
    for _ in range(2):
        ORIGINS.check(headers)


@pytest.mark.parametrize(
    ("headers", "status", "says"),
    [
        ({"host": "evil.example:8101", **BROWSER}, 421, "http_names"),
        ({"host": "evil.example"}, 421, "'evil.example'"),
        ({"host": "127.0.0.1.evil.example"}, 421, "http_names"),
        ({"host": "a.b.inside.example"}, 421, "http_names"),
        ({"host": "x", "accept-encoding": "gzip"}, 421, "http_names"),
        ({"host": "x", "sec-fetch-mode": "cors"}, 421, "http_names"),
        ({"host": "x", "origin": "http://x"}, 421, "http_names"),
        ({"host": "127.0.0.1:8101", "origin": "https://evil.example"}, 403, "evil.example"),
        ({"host": "127.0.0.1:8101", "origin": "http://127.0.0.1:9000"}, 403, "9000"),
        ({"host": "127.0.0.1:8101", "origin": "null"}, 403, "null"),
        ({"host": "127.0.0.1:8101", "sec-fetch-site": "cross-site"}, 403, "cross-site"),
        ({"host": "127.0.0.1:8101", "sec-fetch-site": "same-site"}, 403, "same-site"),
    ],
)
def test_requests_of_other_sites_and_for_other_hosts_are_refused_with_the_reason(
    headers: dict[str, str], status: int, says: str
) -> None:
    for _ in range(2):
        with pytest.raises(Foreign, match=says) as caught:
            ORIGINS.check(headers)
        assert caught.value.status == status
