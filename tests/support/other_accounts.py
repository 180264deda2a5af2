"""Connections that belong to other accounts of this machine."""

import http.client
import os
import socket
from contextlib import closing

import pytest

STRANGER = 54321
"""The number of an account that no test runs as."""

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another account")


def connect_as(account: int, host: str, port: int) -> socket.socket:
    """Connect with a socket that the kernel attributes to this account, as if a process of that account had created it."""
    connection = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
    os.fchown(connection.fileno(), account, -1)
    connection.settimeout(20)
    connection.connect((host, port))
    return connection


def ask_as(account: int, port: int, method: str, path: str, body: bytes | None = None) -> tuple[int, str]:
    """Send a request over plain HTTP. Returns the status and the body of the response."""
    with closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
        connection.sock = connect_as(account, "127.0.0.1", port)
        connection.request(method, path, body)
        response = connection.getresponse()
        return response.status, response.read().decode()
