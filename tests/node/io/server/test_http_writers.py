"""Tests of the clients with which a node submits the writes that it receives over HTTP: each caller has its own client, their
number is limited, and idle ones are closed."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio
import trio.testing

from node.io.client.client import NotDone, Overloaded
from node.io.server import http_thread
from node.io.server.http_thread import IDLE_S, MAX_CALLERS, Writers


class Config:
    """The part of a node's configuration that is used here."""

    node, cluster, members, committee = "n1", "c0ffee01", (), None


class Loaded:
    """Replaces the credentials that the node loaded when it started."""

    async def watch(self) -> None:
        await trio.sleep_forever()


class Clients:
    """Replaces the clients of the cluster, and records which are open and what was submitted for which caller."""

    def __init__(self) -> None:
        self.open: list[str] = []
        self.opened: list[str] = []
        self.credentials: list[Any] = []  # of each client that was opened
        self.hold: trio.Event | None = None  # if there is one, writes wait until it is set

    @asynccontextmanager
    async def open_client(self, members: Any, tls: Any, *, speaks_for: str, **_: Any) -> AsyncIterator[Any]:
        clients = self
        self.credentials.append(tls)

        class Client:
            async def submit(self, command: bytes, *, deadline_s: float) -> tuple[str, bytes]:
                if clients.hold is not None:
                    await clients.hold.wait()
                return speaks_for, command

        self.open.append(speaks_for)
        self.opened.append(speaks_for)
        try:
            yield Client()
        finally:
            self.open.remove(speaks_for)


@pytest.fixture
def clients(monkeypatch: pytest.MonkeyPatch) -> Clients:
    made = Clients()
    monkeypatch.setattr(http_thread, "open_client", made.open_client)
    return made


@pytest.fixture
async def writers(clients: Clients, nursery: trio.Nursery) -> Writers:
    made = Writers(Config(), "http/n1", Loaded())  # type: ignore[arg-type]
    nursery.start_soon(made.run)
    await trio.testing.wait_all_tasks_blocked()
    return made


async def test_each_caller_writes_through_a_client_of_its_own(autojump_clock: Any, clients: Clients, writers: Writers) -> None:
    for caller in ("client/a", "", "client/b", "client/a"):
        assert await writers.submit(b"x", 1, caller) == (caller or "http/n1", b"x")
    assert clients.opened == ["client/a", "http/n1", "client/b"]


async def test_a_new_caller_can_write_while_the_certificate_files_are_unusable(
    autojump_clock: Any, clients: Clients, writers: Writers
) -> None:
    """The new client reads no files, because the node passes its loaded credentials."""
    for caller in ("client/a", "client/b"):
        await writers.submit(b"x", 1, caller)
    assert [type(tls) for tls in clients.credentials] == [Loaded, Loaded]
    assert clients.credentials[0] is clients.credentials[1]


async def test_a_client_that_nobody_uses_is_closed_and_made_again_when_needed(
    autojump_clock: Any, clients: Clients, writers: Writers
) -> None:
    await writers.submit(b"x", 1, "client/a")
    await trio.sleep(IDLE_S - 1)
    await writers.submit(b"x", 1, "client/a")
    await trio.sleep(IDLE_S - 1)
    assert clients.open == ["client/a"]
    await trio.sleep(2)
    assert clients.open == []
    assert await writers.submit(b"x", 1, "client/a") == ("client/a", b"x")


async def test_a_new_caller_replaces_an_idle_one_and_is_refused_if_none_is_idle(
    autojump_clock: Any, clients: Clients, writers: Writers
) -> None:
    for number in range(MAX_CALLERS + 3):
        await writers.submit(b"x", 1, f"client/{number}")
    await trio.testing.wait_all_tasks_blocked()
    assert clients.open == [f"client/{number}" for number in range(3, MAX_CALLERS + 3)]
    clients.hold = trio.Event()
    async with trio.open_nursery() as busy:
        for number in range(3, MAX_CALLERS + 3):
            busy.start_soon(writers.submit, b"x", 1, f"client/{number}")
        await trio.testing.wait_all_tasks_blocked()
        with pytest.raises(Overloaded, match="other callers are writing through this node"):
            await writers.submit(b"x", 1, "client/late")
        clients.hold.set()


async def test_a_write_is_not_submitted_if_no_client_is_ready_before_its_deadline(
    autojump_clock: Any, clients: Clients, writers: Writers, monkeypatch: pytest.MonkeyPatch
) -> None:
    @asynccontextmanager
    async def slow(*_: Any, **__: Any) -> AsyncIterator[Any]:
        await trio.sleep(5)
        yield None

    monkeypatch.setattr(http_thread, "open_client", slow)
    with pytest.raises(NotDone):
        await writers.submit(b"x", 0.5, "client/a")
