"""The fast path of a connection: reads and writes TLS on a socket without waiting, and without trio.

Nearly all messages take this path. Whatever it cannot do at once is left to `node.io.security.tls.TlsStream`: waiting for a full
socket, and explaining why a connection has ended."""

import os
import ssl
from collections.abc import Callable
from typing import Any, Final

RECORD_BYTES: Final = 1 << 14
"""Longest TLS record."""
READ_BYTES: Final = 1 << 18
"""Maximum number of bytes read from the socket at once."""
PORTION_BYTES: Final = 1 << 18
"""Maximum number of bytes encrypted at once. Encryption makes a copy, in a buffer of OpenSSL that never shrinks."""

_read: Final = os.read
_write: Final = os.write


class Direct:
    """One end of a TLS connection: OpenSSL's state, and the encrypted bytes in both directions."""

    def __init__(self, context: ssl.SSLContext, server_side: bool, fileno: Callable[[], int]) -> None:
        """`fileno` returns the file descriptor of the socket, or -1 if there is none (any more). It is asked before each use,
        because another socket may get the number of a closed one."""
        self.incoming = ssl.MemoryBIO()
        self.outgoing = ssl.MemoryBIO()
        self.tls = context.wrap_bio(self.incoming, self.outgoing, server_side=server_side)
        self.fileno = fileno
        self.unsent = b""
        """Encrypted data that the socket did not accept. It must be sent before anything else."""
        self.senders = 0
        """Number of tasks that are sending, or wait for their turn to send."""
        self.ended = False
        """Whether `receive_now` has met the end of the stream or an error."""
        self.broken: OSError | None = None
        """That error. `TlsStream.receive_some` raises it."""
        # The methods of `SSLObject` are interpreted, and only pass their arguments on to those of this object.
        inner: Any = getattr(self.tls, "_sslobj", self.tls)
        self._decrypt: Callable[[int], bytes] = inner.read
        self._encrypt: Callable[[bytes | memoryview], int] = inner.write
        self._feed = self.incoming.write
        self._drain = self.outgoing.read

    def receive_now(self) -> bytes | None:
        """Returns the data that has arrived, without waiting. Returns None if no complete TLS record has arrived. Returns b"" at
        the end of the stream or after an error: call `TlsStream.receive_some` then, which distinguishes them."""
        try:
            data = _read(self.fileno(), READ_BYTES)
        except BlockingIOError:
            return None
        except OSError as error:
            self.broken, data = self.broken or error, b""
        if not data:
            self.ended = True
            return b""
        incoming = self.incoming
        self._feed(data)
        records: list[bytes] = []
        try:
            while record := self._decrypt(RECORD_BYTES):
                records.append(record)
                if not incoming.pending:
                    break  # another read would raise SSLWantReadError, which takes longer than reading a record
            else:
                self.ended = True
        except ssl.SSLWantReadError:
            if not records:
                return None
        except ssl.SSLError as failure:
            self.broken, self.ended = failure, True
        return records[0] if len(records) == 1 else b"".join(records)

    @property
    def can_send_now(self) -> bool:
        """Whether no task is sending, and all earlier data has been sent."""
        return not (self.unsent or self.senders or self.outgoing.pending)

    def send_now(self, data: bytes) -> bool:
        """Encrypt data and send as much as the socket accepts, without waiting. Returns False if some could not be sent. Then the
        caller must call `TlsStream.send_all`, which sends the rest first; `send_all(b"")` sends only the rest. Call `send_now`
        only if `can_send_now`. Raises ssl.SSLError if the connection has failed."""
        if len(data) > PORTION_BYTES:
            return self._send_portions(data)
        self._encrypt(data)
        return self._send_encrypted(self._drain())

    def _send_portions(self, data: bytes) -> bool:
        view = memoryview(data)
        unsent: list[bytes] = []
        for start in range(0, len(data), PORTION_BYTES):
            self._encrypt(view[start : start + PORTION_BYTES])
            if unsent:
                unsent.append(self._drain())
            elif not self._send_encrypted(self._drain()):
                unsent.append(self.unsent)
        self.unsent = b"".join(unsent)
        return not unsent

    def _send_encrypted(self, data: bytes) -> bool:
        try:
            sent = _write(self.fileno(), data)
        except OSError:
            sent = 0  # the socket is full, or `send_all` gets the same error and raises it
        if sent == len(data):
            return True
        self.unsent = data[sent:]
        return False
