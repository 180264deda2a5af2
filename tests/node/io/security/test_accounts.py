"""Tests of how a server tells whose a loopback connection is, with the real kernel."""

import errno
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
from other_accounts import STRANGER, connect_as, needs_root

from node.io.security import accounts
from node.io.security.accounts import STRANGERS_HOST, Accounts

pytestmark = needs_root

OWNER = 1234
NOBODY = 65534
ADDRESSES = {
    "IPv4": ("127.0.0.1", "127.0.0.1"),
    "another loopback address": ("127.0.0.2", "127.0.0.2"),
    "IPv6": ("::1", "::1"),
    "a client of IPv6 at a port of IPv4": ("127.0.0.1", "::ffff:127.0.0.1"),
    "a client of IPv4 at a port of IPv6": ("::ffff:127.0.0.1", "127.0.0.1"),
}
"""The address on which the server listens, and the one to which the client connects."""


@pytest.fixture(autouse=True)
def _ordinary_owner(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: OWNER)
    monkeypatch.delenv("SUDO_UID", raising=False)


@pytest.fixture(params=["netlink", "tables"])
def _each_source(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Leave the server only one way to ask the kernel."""
    if request.param == "netlink":
        monkeypatch.setattr(accounts, "_TABLES", tmp_path)
    else:
        without_netlink(monkeypatch)


def without_netlink(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*arguments: Any) -> bytes:
        raise OSError(errno.EPROTONOSUPPORT, "Protocol not supported")

    monkeypatch.setattr(Accounts, "_ask_kernel", refuse)


@contextmanager
def connected(account: int, addresses: tuple[str, str] = ADDRESSES["IPv4"]) -> Iterator[tuple[socket.socket, socket.socket, Any]]:
    """Yield the client's socket, the server's, and the client's address."""
    listening, dialled = addresses
    with ExitStack() as stack:
        listener = stack.enter_context(socket.socket(socket.AF_INET6 if ":" in listening else socket.AF_INET))
        listener.bind((listening, 0))
        listener.listen()
        client = stack.enter_context(connect_as(account, dialled, listener.getsockname()[1]))
        accepted, peer = listener.accept()
        yield client, stack.enter_context(accepted), peer


def admits(account: int, *further: str, addresses: tuple[str, str] = ADDRESSES["IPv4"]) -> bool:
    with connected(account, addresses) as (_, accepted, peer), closing(Accounts(further)) as admitted:
        return admitted.admit(accepted, peer)


@pytest.mark.usefixtures("_each_source")
@pytest.mark.parametrize("addresses", ADDRESSES.values(), ids=ADDRESSES)
def test_the_owner_and_root_are_admitted_and_a_stranger_is_not(addresses: tuple[str, str]) -> None:
    admitted = [account for account in (OWNER, 0, STRANGER, NOBODY) if admits(account, addresses=addresses)]

    assert admitted == [OWNER, 0]


def test_the_account_that_has_used_sudo_is_admitted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setenv("SUDO_UID", str(OWNER))

    assert admits(OWNER)
    assert not admits(STRANGER)


def test_further_accounts_are_given_by_name_or_by_number() -> None:
    assert admits(NOBODY, "nobody")
    assert admits(STRANGER, str(STRANGER))
    assert not admits(STRANGER, "nobody", "no-such-account")
    assert accounts.unknown(["nobody", "*", "17", "no-such-account"]) == ["no-such-account"]


@pytest.mark.usefixtures("_each_source")
def test_a_socket_that_its_program_has_closed_is_not_taken_for_roots() -> None:
    with connected(STRANGER) as (client, accepted, peer), closing(Accounts()) as admitted:
        client.sendall(b"a request")
        client.close()

        assert admitted._account(accepted, peer) is None
        assert not admitted.admit(accepted, peer)


def test_a_port_on_which_the_owner_listens_does_not_vouch_for_a_connection() -> None:
    # The kernel describes this listener if it finds no connection from its port.
    with (
        connected(STRANGER) as (_, accepted, _),
        socket.create_server(("127.0.0.1", 0)) as other,
        closing(Accounts()) as admitted,
    ):
        assert not admitted.admit(accepted, other.getsockname())


def test_what_a_forwarder_passes_on_for_a_stranger_is_not_admitted() -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname(), source_address=(STRANGERS_HOST, 0)),
    ):
        accepted, peer = listener.accept()

        with accepted, closing(Accounts()) as admitted:
            assert not admitted.admit(accepted, peer)


def test_if_the_kernel_cannot_tell_only_the_setting_for_everybody_admits(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    without_netlink(monkeypatch)
    monkeypatch.setattr(accounts, "_TABLES", tmp_path)

    assert not admits(OWNER)
    assert admits(OWNER, "*")


IN_A_CONTAINER = """
import socket
from node.io.security.accounts import Accounts
listener, admitted = socket.create_server(("127.0.0.1", 0)), Accounts(["nobody"])
print(listener.getsockname()[1], flush=True)
for _ in range(2):
    print(admitted.admit(*listener.accept()), flush=True)
"""


@pytest.mark.process
def test_in_a_user_namespace_the_accounts_outside_are_not_taken_for_nobody() -> None:
    command = ["unshare", "--user", "--map-root-user", sys.executable, "-c", IN_A_CONTAINER]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=Path(__file__).parents[4]) as server:
        assert server.stdout is not None
        port, said = int(server.stdout.readline()), []

        for account in (0, STRANGER):
            with connect_as(account, "127.0.0.1", port):
                said.append(server.stdout.readline().strip())

    assert said == ["True", "False"]
