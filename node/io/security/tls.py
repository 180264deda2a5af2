"""Mutual TLS 1.3 over a byte stream, and the identity of the other side.

Both sides show a certificate signed by the cluster's authority (`node.io.security.certificates`). A node is identified by the
node name in its certificate. Host names are not checked, so it can be reached under any address, for example through a relay.

This module has its own TLS stream, because trio's does not send the TLS alert when a handshake fails. The refused side would not
learn the reason. Both streams are equally fast (about 190,000 messages of 256 bytes per second, with both ends in one process).
"""

import contextlib
import socket
import ssl
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, Final
lazy import fcntl  # clients also run where fcntl and termios do not exist
lazy import termios

import trio

from consensus.patience import LONGEST_US
from node.io import fork
from node.io.file_lookup import why_no_file
from node.io.security.certificates import CertificateError, Identity, check_issuer, identity_from_uris
from node.io.security.direct import PORTION_BYTES, READ_BYTES, RECORD_BYTES, Direct
from node.io.security.tls_files import key_of

HANDSHAKE_TIMEOUT_S: Final = LONGEST_US / 1e6
"""The longest time for opening a connection, which takes two round trips. It does not protect a node from strangers, who could
simply connect again. The limit on the number of unfinished connections does that."""
_CURVE: Final = "prime256v1"
"""Curve of the key exchange, which every implementation of TLS 1.3 has."""
_NO_CHECK_TIME: Final = ssl.VerifyFlags(0x200000)
"""OpenSSL's X509_V_FLAG_NO_CHECK_TIME, which Python's ssl has no name for."""
_ACKNOWLEDGED: Final = slice(120, 128)
"""Position of `tcpi_bytes_acked` in Linux's struct tcp_info."""

# Numbers of OpenSSL's verification errors (X509_V_ERR_*) for which this module has clearer messages.
_NOT_YET_VALID: Final = 9
_EXPIRED: Final = 10
_WRONG_AUTHORITY: Final = frozenset({2, 7, 18, 19, 20, 21, 30})
_WRONG_PURPOSE: Final = 26


class HandshakeError(Exception):
    """The connection failed: the other side cannot be reached, has the wrong identity, or refuses this side's certificate."""


class CertificateRefused(HandshakeError):
    """One side refuses the other's certificate."""


def server_context(ca: Path, certificate: Path, key: Path, *, check_time: bool = True) -> ssl.SSLContext:
    """Returns the TLS context for accepting connections. The other side must show a certificate signed by `ca`. Without
    `check_time`, expired and not yet valid certificates are accepted here, and the caller must decide about them
    (`node.io.security.credentials`). Raises CertificateError if a file is missing or unusable."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    # Session tickets are useless for connections that last for hours. Moreover, if a client closes the connection without reading
    # the tickets, TCP sends a reset, and this node would not receive the client's reason.
    context.num_tickets = 0
    return _load(context, ca, certificate, key, check_time)


def client_context(ca: Path, certificate: Path, key: Path, *, check_time: bool = True) -> ssl.SSLContext:
    """Returns the TLS context for opening connections, from a node or client. `check_time` and errors: see `server_context`."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # The caller checks the node's name in the certificate instead (`peer_identity`).
    context.check_hostname = False
    return _load(context, ca, certificate, key, check_time)


def _load(context: ssl.SSLContext, ca: Path, certificate: Path, key: Path, check_time: bool) -> ssl.SSLContext:
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.verify_mode = ssl.CERT_REQUIRED
    # The system's settings may prefer a curve with which a handshake takes three times as long. A stronger one would gain
    # nothing, because the certificates use this one.
    context.set_ecdh_curve(_CURVE)
    if not check_time:
        context.verify_flags |= _NO_CHECK_TIME
    key = key_of(certificate, key)
    for path in (ca, certificate, key):
        if problem := why_no_file(path):
            raise CertificateError(problem)
    try:
        with fork.postponed():
            context.load_verify_locations(ca)
    except (ssl.SSLError, OSError) as error:
        raise CertificateError(f"{ca}: not a certificate in PEM form ({error})") from None
    try:
        with fork.postponed():
            context.load_cert_chain(certificate, key)
    except (ssl.SSLError, OSError) as error:
        raise CertificateError(f"{certificate} and {key}: not a certificate and its key in PEM form ({error})") from None
    return context


class TlsStream(trio.abc.HalfCloseableStream):
    """TLS over `transport`. One task may receive while others send. Tasks that send at the same time wait for each other.

    If the transport ends without TLS's close_notify message, this is no error. An attacker could therefore truncate the stream.
    The receiver notices a truncated frame, because each frame begins with its length."""

    def __init__(self, transport: trio.abc.Stream, context: ssl.SSLContext, *, server_side: bool) -> None:
        self.transport = transport
        self._socket = transport.socket if isinstance(transport, trio.SocketStream) else None
        self.direct = Direct(context, server_side, (lambda: -1) if self._socket is None else self._socket.fileno)
        """Reads and writes without waiting. Usable only if the transport is a socket."""
        self._incoming, self._outgoing, self._tls = self.direct.incoming, self.direct.outgoing, self.direct.tls
        self._lock = trio.Lock()

    async def do_handshake(self) -> None:
        """Do the handshake. If it fails, sends the TLS alert to the other side and raises trio.BrokenResourceError from
        ssl.SSLError."""
        while True:
            try:
                with fork.postponed():  # OpenSSL holds locks that a child needs for its own handshakes
                    self._tls.do_handshake()
            except ssl.SSLWantReadError:
                await self._flush()
                await self._fill()
            except ssl.SSLError as error:
                await self._flush()
                raise trio.BrokenResourceError from error
            else:
                await self._flush()
                return

    def peer_certificate(self) -> dict[str, Any]:
        """Returns the other side's verified certificate, in the format of `ssl.SSLSocket.getpeercert`."""
        return dict(self._tls.getpeercert() or {})

    @property
    def fd(self) -> int:
        """The file descriptor of the socket. -1 if the transport is no socket, or if this process has closed it."""
        return self.direct.fileno()

    @property
    def closed(self) -> bool:
        """Whether this process has closed the connection. Always False if the transport is no socket."""
        return self._socket is not None and self._socket.fileno() < 0

    def version(self) -> str | None:
        """Returns the protocol's version, `TLSv1.3`."""
        return self._tls.version()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """Wait for data and return all that has arrived, or b"" at the end of the stream. `max_bytes` is ignored. Raises
        trio.BrokenResourceError if the connection fails."""
        direct = self.direct
        while not (direct.ended or self._incoming.pending) and (fd := direct.fileno()) >= 0:
            await trio.lowlevel.wait_readable(fd)
            if data := direct.receive_now():
                return data
        if direct.broken is not None:
            await self._flush()  # OpenSSL may have an alert for the other side
            raise trio.BrokenResourceError from direct.broken
        read = self._tls.read
        while True:
            records: list[bytes] = []
            try:
                ended = True
                while record := read(RECORD_BYTES):
                    records.append(record)
                    if not self._incoming.pending:
                        ended = False
                        break  # another `read` would raise SSLWantReadError, which takes longer than reading a record
            except ssl.SSLWantReadError:
                ended = False
            except ssl.SSLEOFError:
                ended = True
            except ssl.SSLError as error:
                if not records:
                    await self._flush()
                    raise trio.BrokenResourceError from error
                ended = False  # the next call raises the same error
            if records:
                await trio.lowlevel.checkpoint_if_cancelled()
                return records[0] if len(records) == 1 else b"".join(records)
            if ended:
                await trio.lowlevel.checkpoint()
                return b""
            await self._fill()

    @contextlib.asynccontextmanager
    async def _sending(self) -> AsyncIterator[None]:
        """Wait until no other task sends. Data must be sent in the order in which it was encrypted."""
        self.direct.senders += 1
        try:
            async with self._lock:
                yield
        finally:
            self.direct.senders -= 1

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Encrypt and send data. Raises trio.BrokenResourceError if the connection fails."""
        async with self._sending():
            while len(data) > PORTION_BYTES:
                self._encrypt(data[:PORTION_BYTES])
                await self._send_outgoing()
                data = memoryview(data)[PORTION_BYTES:]
            if data:
                self._encrypt(data)
            await self._send_outgoing()

    def _encrypt(self, data: bytes | bytearray | memoryview) -> None:
        try:
            written = self._tls.write(data)
        except ssl.SSLError as error:
            raise trio.BrokenResourceError from error
        assert written == len(data), "a memory BIO accepts all data"

    async def wait_send_all_might_not_block(self) -> None:
        """See trio.abc.SendStream."""
        await self.transport.wait_send_all_might_not_block()

    async def send_eof(self) -> None:
        """Close the sending direction. The other side can still read all data that was sent."""
        async with self._sending():
            if isinstance(self.transport, trio.abc.HalfCloseableStream):
                await self.transport.send_eof()

    async def hang_up(self) -> None:
        """End the connection, so that the task that uses the stream notices this and closes it."""
        if self._socket is None:
            await self.aclose()
        else:
            with contextlib.suppress(OSError):  # it has ended already
                self._socket.shutdown(socket.SHUT_RDWR)

    def sent(self) -> tuple[int, int]:
        """Returns how many bytes the other side's kernel has acknowledged, and how many are still on their way. (0, 0) if that is
        unknown."""
        if self._socket is None or self.closed or not sys.platform.startswith("linux"):
            return 0, 0
        info = self._socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _ACKNOWLEDGED.stop)
        under_way = fcntl.ioctl(self.fd, termios.TIOCOUTQ, bytes(4))
        return int.from_bytes(info[_ACKNOWLEDGED], sys.byteorder), int.from_bytes(under_way, sys.byteorder)

    async def aclose(self) -> None:
        await self.transport.aclose()

    async def _fill(self) -> None:
        """Wait for encrypted data and pass it to OpenSSL."""
        data = await self.transport.receive_some(READ_BYTES)
        if data:
            self._incoming.write(data)
        else:
            self._incoming.write_eof()

    async def _flush(self) -> None:
        if self._outgoing.pending or self.direct.unsent:
            async with self._sending():
                await self._send_outgoing()

    async def _send_outgoing(self) -> None:
        """Send the encrypted data. Call this only within `_sending`."""
        data, self.direct.unsent = self.direct.unsent + self._outgoing.read(), b""
        if data:
            await self.transport.send_all(data)


async def handshake(
    stream: trio.abc.Stream, context: ssl.SSLContext, *, server_side: bool, timeout_s: float = HANDSHAKE_TIMEOUT_S
) -> TlsStream:
    """Do the TLS handshake on `stream`. If it fails, closes the stream and raises HandshakeError."""
    secured = TlsStream(stream, context, server_side=server_side)
    try:
        with trio.fail_after(timeout_s):
            await secured.do_handshake()
    except trio.TooSlowError:
        await trio.aclose_forcefully(stream)
        raise HandshakeError(f"no TLS handshake within {timeout_s:g} s") from None
    except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
        await close_after_reading(stream)
        kind = CertificateRefused if is_certificate_refusal(error) else HandshakeError
        raise kind(explain(error)) from None
    except BaseException:
        await trio.aclose_forcefully(stream)
        raise
    return secured


async def close_after_reading(stream: trio.abc.Stream, timeout_s: float = 0.5) -> None:
    """Give the other side up to `timeout_s` seconds to read the last message, then close the stream. If this process closed it
    before reading all received data, TCP would send a reset, and the other side would lose what it has not read yet."""
    try:
        with trio.move_on_after(timeout_s):
            if isinstance(stream, trio.abc.HalfCloseableStream):
                await stream.send_eof()
                while await stream.receive_some(READ_BYTES):
                    pass
    except trio.BrokenResourceError, trio.ClosedResourceError, trio.BusyResourceError:
        pass
    finally:
        await trio.aclose_forcefully(stream)


def peer_identity(stream: TlsStream) -> Identity:
    """Returns the identity in the other side's certificate, after the handshake. Raises HandshakeError if it contains none,
    or one that its issuer may not give."""
    fields = stream.peer_certificate()
    uris = [value for kind, value in fields.get("subjectAltName", ()) if kind == "URI"]
    issuer = [value for part in fields.get("issuer", ()) for kind, value in part if kind == "commonName"]
    try:
        return check_issuer(identity_from_uris(uris), issuer)
    except CertificateError as error:
        raise CertificateRefused(str(error)) from None


def _cause(error: BaseException) -> OSError | None:
    """Returns the error of the socket or of TLS that has broken a stream."""
    cause: BaseException | None = error
    while cause is not None and not isinstance(cause, OSError):
        cause = cause.__cause__
    return cause


def is_certificate_refusal(error: BaseException) -> bool:
    """Whether a stream broke because one side refuses the other's certificate."""
    cause = _cause(error)
    if isinstance(cause, ssl.SSLCertVerificationError):
        return True
    return isinstance(cause, ssl.SSLError) and cause.reason in _CERTIFICATE_REASONS


def explain(error: BaseException) -> str:
    """Returns an error message for the exception of a broken stream. Where possible, it says what the operator should do."""
    cause = _cause(error)
    if isinstance(cause, ssl.SSLCertVerificationError):
        return _explain_verification(cause)
    if isinstance(cause, ssl.SSLError):
        return _explain_alert(cause)
    if isinstance(cause, OSError):
        return f"connection lost: {(cause.strerror or str(cause)).lower()}"
    return str(error) or type(error).__name__


def _explain_verification(error: ssl.SSLCertVerificationError) -> str:
    code = error.verify_code
    if code == _EXPIRED:
        return "the other side's certificate has expired; issue a new one"
    if code == _NOT_YET_VALID:
        return "the other side's certificate is not valid yet; compare the clocks of both machines"
    if code in _WRONG_AUTHORITY:
        return (
            "the other side's certificate comes from another authority (wrong CA): it belongs to another cluster, or"
            " to an earlier authority of this cluster"
        )
    if code == _WRONG_PURPOSE:
        return "the other side's certificate is not made for this use: a server cannot use a client's certificate"
    return f"the other side's certificate is not accepted: {error.verify_message}"


_CERTIFICATE_REASONS: Final = {
    "TLSV1_ALERT_UNKNOWN_CA": "the other side does not know the authority of our certificate (wrong CA)",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "the other side refuses our certificate: it has expired; issue a new one",
    "SSLV3_ALERT_BAD_CERTIFICATE": "the other side refuses our certificate as bad; perhaps it is not valid yet",
    "SSLV3_ALERT_UNSUPPORTED_CERTIFICATE": "the other side refuses our certificate: it is not made for this use",
    "TLSV1_ALERT_DECRYPT_ERROR": "the other side refuses our certificate: its authority has our cluster's name but"
    " another key (wrong CA)",
    "TLSV13_ALERT_CERTIFICATE_REQUIRED": "the other side demands a certificate and got none",
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "the other side showed no certificate; nodes and clients must",
}
_REASONS: Final = {
    **_CERTIFICATE_REASONS,
    "HTTP_REQUEST": "the other side speaks plain HTTP; this port takes TLS only",
    "WRONG_VERSION_NUMBER": "the other side does not speak TLS",
    "UNSUPPORTED_PROTOCOL": "the other side does not speak TLS 1.3",
    "NO_PROTOCOLS_AVAILABLE": "the other side does not speak TLS 1.3",
    "TLSV1_ALERT_PROTOCOL_VERSION": "the other side does not speak TLS 1.3",
}


def _explain_alert(error: ssl.SSLError) -> str:
    reason = error.reason or ""
    if isinstance(error, ssl.SSLEOFError) or reason == "UNEXPECTED_EOF_WHILE_READING":
        return "the other side closed the connection in the middle of TLS"
    return _REASONS.get(reason) or f"TLS: {reason or error}"
