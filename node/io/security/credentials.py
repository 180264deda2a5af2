"""Reloads the TLS certificates of a process when their files change, and checks the certificates of other nodes and clients.

Changes take effect within seconds and without a restart. This includes a renewed certificate, a new authority, and the list of
revoked certificates. Open connections stay open, except those with a revoked certificate.

OpenSSL checks the issuer and the purpose of a certificate. It does not check the dates, because a power cut can reset this
machine's clock. Instead, this module checks them by these rules:

- The certificate of a member is accepted even if it has expired. So neither a wrong clock nor a forgotten renewal can separate
  the members of a cluster.
- Any other certificate is refused once it has expired. A certificate that is not valid yet is accepted.
- If the clock shows a time at which this process's own certificate is not valid, the clock is considered wrong. The start of that
  certificate is then used as the current time (`believed_time`).

docs/explanation/security.md explains the reasons, and what an attacker could gain.
"""

import contextlib
import math
import ssl
import time
import weakref
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

import structlog
import trio

from node.io import fork
from node.io.durable_file import NEW
from node.io.file_lookup import explain, require_readable
from node.io.security import certificates
from node.io.security.certificates import CertificateError, Identity
from node.io.security.names import TlsFiles
from node.io.security.revocation import REVOKED, read_revoked
from node.io.security.tls import CertificateRefused, HandshakeError, TlsStream, client_context, peer_identity, server_context
from node.io.security.tls_files import check_files
from node.protocol import CERTIFICATE_REFUSED

WARN_DAYS: Final = 30
"""When this many days or fewer are left, one line per day and certificate is logged."""
URGENT_DAYS: Final = 7
"""When this many days or fewer are left, that line has the level `error`."""
_DAY: Final = 86_400

POLL_S: Final = 1.0
"""The files are checked for changes this often."""

log = structlog.get_logger()


def system_clock() -> float:
    """Returns the time in Unix seconds."""
    return time.time_ns() / 1e9


def date(seconds: float) -> str:
    """Returns a time in Unix seconds as text, for people."""
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%d %H:%M:%S} UTC"


class ExpiryWatch:
    """Counts the days until certificates expire, and logs a warning before they do."""

    def __init__(self, clock: Callable[[], float] = system_clock) -> None:
        """`clock`: returns Unix seconds."""
        self._clock = clock
        self._logged: dict[str, int] = {}
        """Certificate -> number of days left in its latest log line."""

    def look(self, lives: Mapping[str, tuple[float, float]]) -> dict[str, int]:
        """Returns how many whole days each certificate is still valid. The number is negative if it has expired. Also writes the
        log lines that are due.

        `lives`: start and end of each certificate, in Unix seconds."""
        now = self._clock()
        left = {name: math.floor((ends - now) / _DAY) for name, (_, ends) in lives.items()}
        for name, days in left.items():
            begins, ends = lives[name]
            not_yet_valid = now < begins
            # The number of days changes once a day, so one line per number is one line per day.
            if (days > WARN_DAYS and not not_yet_valid) or self._logged.get(name) == days:
                continue
            self._logged[name] = days
            write = log.warning if days > URGENT_DAYS and not not_yet_valid else log.error
            write("certificate", certificate=name, days_left=days, ends=date(ends), advice=_advice(now, begins, ends))
        return left


def _advice(now: float, begins: float, ends: float) -> str:
    if now < begins:
        return f"not valid yet: this machine's clock says {date(now)}; set the clock, or renew the certificate"
    if now > ends:
        return f"expired, if this machine's clock is right ({date(now)}); run `ridethrough cluster certificates renew`"
    return "run `ridethrough cluster certificates renew`"


@dataclass(frozen=True, slots=True)
class _LoadedFiles:
    """What was read from the certificate and key files."""

    version: tuple[object, ...]
    """Changes when any of the files changes."""
    server: ssl.SSLContext
    client: ssl.SSLContext
    own_validity: tuple[float, float]
    """Start and end of this process's certificate, in Unix seconds."""
    authority_validity: tuple[float, float]


@dataclass(slots=True)
class _RevocationList:
    """A file with revoked certificates, as last read."""

    version: object = None
    """Changes when the file changes; None if there is no file."""
    revoked: Mapping[str, int] = field(default_factory=dict)
    problems: list[str] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class _PeerCertificate:
    """The certificate of the other side of a connection."""

    identity: Identity | None
    """None if the certificate belongs to no cluster."""
    begins: int
    ends: int
    """Start and end of its validity, in Unix seconds."""

    @property
    def who(self) -> str:
        """`role/name`, or "" without an identity."""
        return "" if self.identity is None else self.identity.owner


class Credentials:
    """The certificate and key of a process, the authority that it trusts, and the revoked certificates. Use an object in one trio
    loop only, and run `watch` there."""

    def __init__(
        self,
        files: TlsFiles,
        *,
        owner: Identity | None = None,
        members: Iterable[str] = (),
        protocols: Sequence[str] = (),
        revoked: Iterable[Path] = (),
        log: Any = None,
        clock: Callable[[], float] = system_clock,
    ) -> None:
        """Read the files. Raises CertificateError if they cannot be used.

        `owner`: the identity that this process's own certificate must have. None: neither its identity nor its issuer is checked.
        `members`: nodes that may connect even if their certificates have expired. `protocols`: application protocols to offer
        (ALPN). `revoked`: more lists of revoked certificates, besides the one in the folder of `files.ca`. `log`: a structlog
        logger for changes; None: no logging. `clock`: returns Unix seconds."""
        self.files = files
        self._owner = owner
        self.set_members(members)
        self._protocols = list(protocols)
        self._log = log
        self._clock = clock
        self._streams: weakref.WeakKeyDictionary[TlsStream, _PeerCertificate] = weakref.WeakKeyDictionary()
        """The open connections, with the certificates of their other sides."""
        self._problems: dict[str, str] = {}
        """Log event -> the problem that was logged last, or "" if it is solved."""
        self.further_authorities: tuple[str, ...] = ()
        """See `set_further_authorities`."""
        self._operators: frozenset[str] | None = None
        """See `set_operators`. None: all are accepted."""
        self._loaded = self._load(self._version())
        self._revoked: Mapping[str, int] = {}
        """`role/name` -> a time in Unix seconds. Certificates of this owner are revoked if their validity began at or before this
        time."""
        self._lists = {path: _RevocationList() for path in (files.ca.with_name(REVOKED), *revoked)}
        try:
            for path in self._lists:
                require_readable(path)  # no revocation is known yet, so going on without a list would let all its certificates in
        except OSError as error:
            raise CertificateError(explain(error)) from None
        self._read_lists()

    def set_members(self, names: Iterable[str]) -> None:
        """Replace the nodes that may connect even if their certificates have expired."""
        self._members = frozenset(f"node/{name}" for name in names)

    def set_further_authorities(self, pems: Iterable[str]) -> None:
        """Trust these authorities besides those in the file. They are those of operators who have joined a BFT cluster, in PEM
        form. Empty texts are skipped."""
        wanted = tuple(sorted({pem for pem in pems if pem}))
        if wanted != self.further_authorities:
            self.further_authorities = wanted
            self.refresh()

    def set_operators(self, members: Iterable[str]) -> None:
        """Refuse the certificates of all operators but those of these members. A cluster's common authority is no operator."""
        self._operators = frozenset(members)

    @property
    def server(self) -> ssl.SSLContext:
        """The SSL context for accepting the next connection."""
        return self._loaded.server

    @property
    def client(self) -> ssl.SSLContext:
        """The SSL context for opening the next connection."""
        return self._loaded.client

    @property
    def lives(self) -> dict[str, tuple[float, float]]:
        """Start and end of the validity of the certificates in use, in Unix seconds."""
        return {"own": self._loaded.own_validity, "authority": self._loaded.authority_validity}

    # ------------------------------------------------------------------------------------------------ checks

    def admit(self, stream: TlsStream, *, member: bool = False) -> None:
        """Check the certificate of the other side after the handshake. Raises HandshakeError if it is revoked, or if it has
        expired and does not belong to a member. If it is revoked later, the connection is closed.

        `member`: the other side is known to be a member, even if it is not in `members`."""
        shown = _peer_certificate(stream)
        reason = self._revocation(shown)
        if not reason and not member and shown.who not in self._members:
            reason = self._expiry(shown)
        if reason:
            raise CertificateRefused(reason)
        self._streams[stream] = shown

    def _revocation(self, shown: _PeerCertificate) -> str:
        """Returns an error message if the certificate is revoked, or its operator has left the cluster, else ""."""
        operator = "" if shown.identity is None else shown.identity.operator
        if operator and self._operators is not None and operator not in self._operators:
            return f"{CERTIFICATE_REFUSED} of {shown.who} was issued by the operator of {operator}, who is not in the committee"
        return revoked_text(shown.who) if self.is_revoked(shown.who, shown.begins) else ""

    def is_revoked(self, who: str, begins: int) -> bool:
        """Whether the certificate of `who` (`role/name`) is revoked whose validity began at this time, in Unix seconds."""
        until = self._revoked.get(who)
        return until is not None and begins <= until

    def _expiry(self, shown: _PeerCertificate) -> str:
        """Returns an error message if the certificate has expired, else ""."""
        now = believed_time(self._clock(), self._loaded.own_validity)
        if now <= shown.ends:
            return ""
        return (
            f"{CERTIFICATE_REFUSED} of {shown.who or 'this client'} expired at {date(shown.ends)}, and it is {date(now)} here;"
            f" renew it: `ridethrough cluster certificates renew {shown.who or 'NAME'}`"
        )

    # ----------------------------------------------------------------------------------------------- changes

    async def watch(self) -> None:
        """Reload the files when they change, until cancelled."""
        while True:
            await trio.sleep(POLL_S)
            # In a thread, so that a hanging disk does not block the loop. If no thread can be started, this is tried again a
            # moment later.
            with contextlib.suppress(RuntimeError):
                await trio.to_thread.run_sync(self.refresh, abandon_on_cancel=True)
            await self.end_revoked()

    def refresh(self) -> None:
        """Read the files again if they have changed. If the new files cannot be used, what was read before stays in use."""
        self._read_lists()
        version = self._version()
        if version == self._loaded.version:
            self._log_problem("certificates_unusable", "")
            return
        try:
            self._loaded = self._load(version)
        except Exception as error:
            # A bad file must not stop a running node.
            problem = str(error) if isinstance(error, CertificateError) else repr(error)
            self._log_problem("certificates_unusable", f"{problem}; the previous certificates stay in use")
            return
        self._log_problem("certificates_unusable", "")
        ends = date(self._loaded.own_validity[1])
        self._log_event("info", "certificates_loaded", certificate=str(self.files.certificate), ends=ends)

    def _read_lists(self) -> None:
        for path, known in self._lists.items():
            version = _version_of(path)
            if version == known.version and not known.problems:  # after an error, the file may be readable now
                continue
            revoked, known.problems = read_revoked(path)
            if version is None:
                known.problems = [f"{path} is missing; to undo a revocation, delete its line, not the file"]
            if known.problems:
                revoked = {**known.revoked, **revoked}  # keep the old entries until the file is repaired
            known.revoked, known.version = revoked, version
        lists = self._lists.values()
        self._log_problem("revocations_unusable", "; ".join(problem for known in lists for problem in known.problems))
        merged: dict[str, int] = {}
        for known in lists:
            for who, until in known.revoked.items():
                merged[who] = max(until, merged.get(who, until))
        if merged != self._revoked:
            self._revoked = merged
            # Only now, because an operator who reads this line relies on it, and the node's other threads go on meanwhile.
            self._log_event("info", "revocations_loaded", revoked=len(merged))

    def _log_problem(self, event: str, problem: str) -> None:
        """Log a problem, unless it was the last one logged for this event. `problem`: "" if there is none."""
        if problem and problem != self._problems.get(event):
            self._log_event("error", event, reason=problem)
        self._problems[event] = problem

    async def end_revoked(self) -> None:
        """Close the connections whose certificate has been revoked."""
        if not self._revoked and self._operators is None:
            return
        for stream, shown in list(self._streams.items()):
            reason = "" if stream.closed else self._revocation(shown)
            if reason:
                del self._streams[stream]
                self._log_event("warning", "connection_revoked", who=shown.who, reason=reason)
                await stream.hang_up()

    def _log_event(self, level: str, event: str, **fields: Any) -> None:
        if self._log is not None:
            getattr(self._log, level)(event, **fields)

    def _version(self) -> tuple[object, ...]:
        files = self.files
        paths = (files.ca, files.certificate, files.key, files.key.with_name(files.key.name + NEW))
        return (*map(_version_of, paths), *self.further_authorities)

    def _load(self, version: tuple[object, ...]) -> _LoadedFiles:
        ca, certificate, key = self.files.ca, self.files.certificate, self.files.key
        owner = self._owner
        if owner is not None:
            problems, _ = check_files(self.files, cluster=owner.cluster, role=owner.role, name=owner.name)
            if problems:
                raise CertificateError("; ".join(problems))
        server = server_context(ca, certificate, key, check_time=False)
        if self._protocols:
            server.set_alpn_protocols(self._protocols)
        client = client_context(ca, certificate, key, check_time=False)
        for pem in self.further_authorities:
            with fork.postponed():
                server.load_verify_locations(cadata=pem)
                client.load_verify_locations(cadata=pem)
        return _LoadedFiles(version, server, client, certificates.life_of(certificate), certificates.life_of(ca))


def revoked_text(who: str) -> str:
    """Returns what the owner of a revoked certificate is told. The words are part of the wire format: nodes
    compare a `Goodbye` with them (`node.io.server.watches`)."""
    return f"{CERTIFICATE_REFUSED} of {who} is revoked; `ridethrough cluster certificates renew {who}` issues a new one"


def believed_time(clock: float, own: tuple[float, float]) -> float:
    """Returns the time that is used to check whether clients' certificates have expired, in Unix seconds.

    `clock`: the time of this machine's clock. `own`: start and end of this process's own certificate. If the clock shows a time
    before the start, it was reset. If it shows a time after the end, it is ahead, or this process's certificate was not renewed
    in time. In both cases clients should not be locked out, so the start is used as the time."""
    begins, ends = own
    return clock if begins <= clock <= ends else begins


def valid_from(stream: trio.abc.Stream) -> int:
    """Returns when the validity of the other side's certificate began, in Unix seconds. 0 without TLS."""
    return max(0, _peer_certificate(stream).begins) if isinstance(stream, TlsStream) else 0


def _peer_certificate(stream: TlsStream) -> _PeerCertificate:
    fields = stream.peer_certificate()
    try:
        identity = peer_identity(stream)
    except HandshakeError:
        identity = None
    return _PeerCertificate(identity, ssl.cert_time_to_seconds(fields["notBefore"]), ssl.cert_time_to_seconds(fields["notAfter"]))


def _version_of(path: Path) -> object:
    """Returns a value that changes when the file changes; None if there is no file."""
    try:
        found = path.stat()
    except FileNotFoundError, NotADirectoryError:
        return None
    except OSError as error:
        return error.errno  # reading the file then reports the error
    return found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns
