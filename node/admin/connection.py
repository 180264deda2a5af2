"""Opens the client with which an operation talks to a running cluster, and turns its errors into ClusterError."""

import contextlib
from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Final

from consensus.bft.roster import Roster
from node.admin.access import Access
from node.admin.errors import FAILED, NOT_RUNNING, USAGE, ClusterError
from node.admin.folder import DEFAULT_CLIENT
from node.io.client.client import Client, open_client
from node.io.client.file import ClusterAddress
from node.io.client.types import BadCommand, BadQuery, ClientError, NodeUnavailable
from node.io.net import host_names
from node.io.security.certificates import CertificateError
from node.io.security.tls import HANDSHAKE_TIMEOUT_S
from node.ranking import switching

LOOKUP_SECONDS: Final = 30.0
"""How long a command waits for the addresses of host names. Each name server that is down costs 5 s."""
CONNECT_SECONDS: Final = 5.0
"""How long a command tries to reach any node of a deployed cluster. If a node neither answers nor refuses, it may be behind a
slow link, and has `HANDSHAKE_TIMEOUT_S` more."""
_ONLY_IN_PODS: Final = (
    ". The names of pods are known only in their namespace, so run the command in a pod there, with a copy of clients/default"
)


@contextlib.asynccontextmanager
async def connected(where: Access, *, follow: bool = True) -> AsyncIterator[Client]:
    """Open a client of a running cluster, local or deployed. Raises ClusterError if it does not run, or if no node can be
    reached. Errors of the client inside the `async with` block become ClusterError, too. Without `follow`, the client of a BFT
    cluster keeps to the nodes in `where`, whether they are members or not. It is then only good for asking their status."""
    _require_supervisor(where)
    try:
        async with connected_to(where.address, follow=follow) as client:
            if not where.local:
                await _await_any_node(client, where)
            yield client
    except ClusterError:
        _require_supervisor(where)
        raise


def _require_supervisor(where: Access) -> None:
    if where.supervisor is not None and not where.supervisor.running:
        raise where.supervisor.not_running() from None


async def _await_any_node(client: Client, where: Access) -> None:
    """Raises ClusterError unless a node accepts a connection. Without this, an import would wait for minutes, and a write would
    not say why the nodes cannot be reached."""
    try:
        try:
            await client.wait_connected(1, timeout_s=CONNECT_SECONDS)
        except NodeUnavailable:
            if not any(link.is_unanswered for link in client.links):
                raise
            await client.wait_connected(1, timeout_s=HANDSHAKE_TIMEOUT_S)
    except NodeUnavailable as error:
        advice = _ONLY_IN_PODS if where.in_kubernetes else ""
        raise ClusterError(f"no node answers: {error}{advice}", NOT_RUNNING) from None


@contextlib.asynccontextmanager
async def connected_to(where: ClusterAddress, *, follow: bool = True, roster: Roster | None = None) -> AsyncIterator[Client]:
    """Like `connected`, but does not check that the cluster runs. A client that does not `follow` keeps to the members of
    `roster`, if one is given."""
    await host_names.wait_for_any([member.address.host for member in where.members], LOOKUP_SECONDS)
    signing = where.signing
    if signing is not None and not follow:
        signing = replace(signing, committees=None, verify=None, roster=roster)
    try:
        async with open_client(where, name=DEFAULT_CLIENT, signing=signing) as client:
            yield client
    except (BadCommand, BadQuery) as error:
        raise ClusterError(str(error), FAILED if switching.is_for_upgraded(str(error)) else USAGE) from None
    except ClientError as error:
        raise ClusterError(str(error), NOT_RUNNING) from None
    except CertificateError as error:
        raise ClusterError(str(error), FAILED) from None
