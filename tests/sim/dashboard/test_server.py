"""Tests of the requests that the dashboard answers, and of who may use its switches for power and links."""

import json
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest
import trio
from other_accounts import STRANGER, ask_as, needs_root

from node.admin.errors import ClusterError
from sim.dashboard import server
from sim.dashboard.feed import Feed
from sim.dashboard.server import Dashboard, listen, serve
from sim.local.folder.ports import HOST


class Client:
    """Sends requests to a dashboard, and records which switches they use."""

    def __init__(self) -> None:
        self.feed = Feed()
        self.feed.add({"t": 1})
        self.switched: list[tuple[str, str]] = []
        self.dashboard = Dashboard(self.feed, self.switch)
        self.port = 0

    async def switch(self, action: str, target: str) -> None:
        if target == "Z":
            raise ClusterError("there is no domain 'Z'")
        self.switched.append((action, target))

    async def ask(self, method: str, path: str, body: Any = None, **headers: str) -> tuple[int, str, dict[str, str]]:
        """Send a request. Underscores in the names of `headers` stand for hyphens."""

        def exchange() -> tuple[int, str, dict[str, str]]:
            connection = HTTPConnection(HOST, self.port, timeout=5)
            names = {name.replace("_", "-"): value for name, value in headers.items()}
            connection.request(method, path, None if body is None else json.dumps(body), names)
            response = connection.getresponse()
            found = response.status, response.read().decode(), {name.lower(): value for name, value in response.getheaders()}
            connection.close()
            return found

        return await trio.to_thread.run_sync(exchange)


@asynccontextmanager
async def serving() -> AsyncIterator[Client]:
    client = Client()
    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            listeners = await listen(None, 17300)
            client.port = (await nursery.start(serve, client.dashboard, listeners)).port
            yield client
            nursery.cancel_scope.cancel()


CUT = {"action": "cut", "target": "A"}


async def test_only_the_dashboard_s_own_page_can_use_the_switches() -> None:
    async with serving() as client:
        _, page, _ = await client.ask("GET", "/")
        found = re.search(r'name="token" content="([^"]+)"', page)
        assert found is not None
        token, own = found[1], f"http://{HOST}:{client.port}"
        refused: list[dict[str, str]] = [
            {},
            {"x_token": "x" * len(token)},
            {"x_token": token, "origin": "https://evil.example"},
            {"x_token": token, "origin": f"http://{HOST}:{client.port + 1}"},
            {"x_token": token, "sec_fetch_site": "cross-site"},
            {"x_token": token, "host": f"evil.example:{client.port}"},
        ]
        for headers in refused:
            status, text, _ = await client.ask("POST", "/switch", CUT, **headers)
            assert status in (403, 421), headers
            assert json.loads(text)["error"]
        assert client.switched == []
        status, _, _ = await client.ask("POST", "/switch", CUT, x_token=token, origin=own, sec_fetch_site="same-origin")
        assert (status, client.switched) == (200, [("cut", "A")])


@pytest.mark.parametrize("path", ["/", "/frames?after=0", "/page.js"])
async def test_pages_of_other_sites_cannot_read_anything(path: str) -> None:
    async with serving() as client:
        assert (await client.ask("GET", path))[0] == 200
        assert (await client.ask("GET", path, sec_fetch_site="cross-site"))[0] == 403
        assert (await client.ask("GET", path, host="rebound.example"))[0] == 421


async def test_bad_requests_are_refused_with_a_reason() -> None:
    async with serving() as client:
        token = client.dashboard.token
        cases: list[tuple[str, str, Any, int, str]] = [
            ("POST", "/switch", {"action": "cut", "target": "Z"}, 409, "no domain 'Z'"),
            ("POST", "/switch", {"action": "cut"}, 400, "target must be"),
            ("POST", "/switch", [], 400, "JSON object"),
            ("POST", "/switch", "x" * 500_000, 413, "longer than"),
            ("DELETE", "/", None, 405, "DELETE"),
            ("GET", "/../cluster.toml", None, 404, "nothing at"),
            ("GET", "/frames?after=-1", None, 400, "after=NUMBER"),
        ]
        for method, path, body, wanted, words in cases:
            status, text, _ = await client.ask(method, path, body, x_token=token)
            assert status == wanted, path
            assert words in text


async def test_every_file_of_the_page_is_served_and_may_load_only_from_the_dashboard() -> None:
    async with serving() as client:
        _, page, headers = await client.ask("GET", "/")
        policy = headers["content-security-policy"]
        assert policy.startswith("default-src 'none'; script-src 'self'; style-src 'self'")
        assert "unsafe" not in policy
        links = re.findall(r'(?:src|href)="([^"]+)"', page)
        assert len(links) == 4
        for path in (*links, "charts.js"):
            status, _, headers = await client.ask("GET", f"/{path}")
            assert (status, headers["content-security-policy"]) == (200, policy)
        assert not re.search(r" on\w+=|<style|style=|<script>", page), "the policy forbids scripts and styles in the page"


async def test_a_port_that_is_in_use_is_an_error_only_if_the_user_chose_it() -> None:
    async with serving() as client:
        with pytest.raises(ClusterError, match=f"port {client.port} cannot be opened: .* give another --port"):
            await listen(client.port, 17300)
        (other,) = await listen(None, client.port)
        assert other.socket.getsockname()[1] > client.port
        await other.aclose()


def test_every_served_file_exists() -> None:
    assert all(isinstance(file, Path) and file.is_file() for file, _ in server._FILES.values())


@needs_root
async def test_another_account_gets_nothing_unless_it_is_listed() -> None:
    client, listed = Client(), STRANGER + 1

    async with trio.open_nursery() as nursery:
        address = await nursery.start(serve, client.dashboard, await listen(0, 0), [str(listed)])
        refused = [
            await trio.to_thread.run_sync(ask_as, STRANGER, address.port, *request)
            for request in (("GET", "/"), ("GET", "/frames?after=0"), ("POST", "/switch", b"{}"))
        ]
        served, _ = await trio.to_thread.run_sync(ask_as, listed, address.port, "GET", "/")
        nursery.cancel_scope.cancel()

    assert [status for status, text in refused if "http_accounts" in text] == [403] * 3
    assert served == 200
