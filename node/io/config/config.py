"""A node's configuration, as frozen dataclasses. `node.io.config.file` reads it from `config.toml`.

These dataclasses define the keys of the file with their units, defaults and bounds. docs/reference/configuration.md describes
every key; a test compares it with the dataclasses.
"""

import ipaddress
import re
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated, Any, Final

from consensus.bft.committee import Committee
from consensus.hashing import BLOCK_KINDS, SHA256
from node.io.config import plugins
from node.io.schema import Check, ParsedText, Whole, Word, one_of, text_of_form
from node.io.security.names import ClusterId, Name, read_public
from node.io.security.names import TlsFiles as TlsFiles
from node.ranking import switching

RAFT, BFT = "raft", "bft"
PROTOCOLS: Final = (RAFT, BFT)
"""The built-in protocols. Others are plugins, named `module:Class` (`node.io.config.plugins`)."""
MACHINES: Final = ("ranking", "kv")
"""The built-in state machines. Others are plugins, too."""
BY_NAMES, BY_DOMAINS = "names", "domains"
"""The schedules of BFT leaders: in the order of the members' names, or with power domains that take turns."""
FORMAT_KEY: Final = "machine.format"
"""Among the settings that members compare: the format of commands that a node needs its peers to know."""
EPOCH: Final = 1
"""The number of the first committee (the members) of a BFT cluster."""


class ConfigError(Exception):
    """The configuration file `path` cannot be used. `problems` lists everything that is wrong with it, one sentence each."""

    def __init__(self, path: Path | str, problems: list[str]) -> None:
        self.path = path
        self.problems = problems
        count = "1 problem" if len(problems) == 1 else f"{len(problems)} problems"
        super().__init__("\n".join([f"{path}: {count}", *(f"  - {problem}" for problem in problems)]))


EVERY_HOST: Final = "*"
"""As the host on which a node listens: all addresses of the machine, of IPv4 and of IPv6."""


@dataclass(frozen=True, slots=True)
class Address:
    """A host name or IP address, and a port."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def host_to_bind(self) -> str | None:
        """The host in the form that `trio.open_tcp_listeners` takes."""
        return None if self.host == EVERY_HOST else self.host

    @property
    def is_loopback(self) -> bool:
        """Whether this is a loopback address, which only programs on the same machine can reach."""
        if self.host == "localhost":
            return True
        try:
            return ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            return False


def parse_address(text: str) -> Address:
    """Parse `host:port`, `1.2.3.4:port` or `[IPv6 address]:port`. Raises ValueError, whose text says what is wrong and shows the
    right form."""
    host, colon, port = text.rpartition(":")
    hint = 'write "host:port", for example "127.0.0.1:7101" or "[::1]:7101"'
    if not colon or not host:
        raise ValueError(f"{text!r} is not an address; {hint}")
    if not (port.isascii() and port.isdigit() and 1 <= int(port) <= 65535):
        raise ValueError(f"{text!r} has port {port!r}; a port is a number from 1 to 65535")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
        try:
            ipaddress.IPv6Address(host)
        except ValueError:
            raise ValueError(f"{text!r}: {host!r} is not an IPv6 address; {hint}") from None
    elif ":" in host:
        raise ValueError(f"{text!r}: an IPv6 address must be in brackets; {hint}")
    elif not all(len(part) < 64 and part.replace("-", "").replace("_", "").isalnum() for part in host.split(".")):
        raise ValueError(f"{text!r}: {host!r} is not a host name; {hint}")
    elif host.replace(".", "").isdigit():
        try:
            ipaddress.IPv4Address(host)
        except ValueError:
            raise ValueError(f"{text!r}: {host!r} is not an IPv4 address; {hint}") from None
    return Address(host, int(port))


def parse_listening_address(text: str) -> Address:
    """Like `parse_address`, but the host may also be `EVERY_HOST`."""
    host, _, port = text.rpartition(":")
    if host == EVERY_HOST and port.isascii() and port.isdigit() and 1 <= int(port) <= 65535:
        return Address(host, int(port))
    return parse_address(text)


def _built_in_or_plugin(built_in: tuple[str, ...]) -> Check:
    """Returns the check for the name of a protocol or state machine. It does not load a plugin."""
    known = one_of(*built_in, "module:Class")
    return lambda name: "" if type(name) is str and plugins.is_plugin(name) else known(name)


WrittenAddress = Annotated[Address, ParsedText(parse_address)]
ListeningAddress = Annotated[Address, ParsedText(parse_listening_address)]
ProtocolName = Annotated[str, _built_in_or_plugin(PROTOCOLS)]
MachineName = Annotated[str, _built_in_or_plugin(MACHINES)]
HashName = Annotated[str, one_of(*BLOCK_KINDS)]


@dataclass(frozen=True, slots=True)
class Member:
    """A member of the cluster: its id, its power domain, and the address where this node (or client) reaches it."""

    id: Name
    domain: Name
    address: WrittenAddress
    key: Annotated[bytes, ParsedText(read_public)] = b""
    """With a protocol that tolerates Byzantine members: the public Ed25519 key of the member, 32 bytes."""


@dataclass(frozen=True, slots=True)
class CommitteeConfig:
    """The [committee] section; only with a protocol that tolerates Byzantine members."""

    stop: int
    """Number of faulty members to tolerate, crashed and Byzantine ones together."""
    lie: int
    """How many of these may be Byzantine."""
    key: Path
    """This node's private Ed25519 key."""
    leaders: Annotated[str, one_of(BY_NAMES, BY_DOMAINS)] = BY_NAMES
    """The schedule of leaders that this node asks for (`consensus.bft.tuning.switch`). The default is that of clusters that were
    made before there was a choice."""
    probation: bool = False
    """Whether the chain has probation from its first block on. Otherwise it switches when all members have consented."""
    epoch: Annotated[int, Whole(0, 1 << 30)] = 0
    """0: `members`, `stop` and `lie` are those of the first committee. Otherwise they may be of any, and the node does not start
    unless it has the committees up to this epoch beside its configuration (`node.io.config.committees`)."""


def schedule_keys(leaders: str = BY_DOMAINS, probation: bool = True) -> dict[str, str | bool]:
    """Returns the keys of [committee] that choose the schedule of leaders, by default those of a new cluster. A key is left out
    if its absence means the same."""
    written: dict[str, str | bool] = {}
    if leaders != BY_NAMES:
        written["leaders"] = leaders
    if probation:
        written["probation"] = True
    return written


@dataclass(frozen=True, slots=True, kw_only=True)
class Timing:
    """The [timing] section."""

    heartbeat_ms: Annotated[int, Whole(1, 60_000)] = 50
    """Interval between a leader's heartbeats."""
    election_ms: Annotated[int, Whole(3, 600_000)] = 120
    """Lowest election timeout. The actual one is drawn from [election_ms, 2 * election_ms)."""
    barrier_ms: Annotated[int, Whole(1, 60_000)] = 250
    """How often a node asks how far the log is committed (a read barrier), to know how old its own state is."""
    fresh_ms: Annotated[int, Whole(1, 3_600_000)] = 1000
    """Answers are marked as fresh if the last read barrier is younger than this, else as stale."""
    digest_ms: Annotated[int, Whole(10, 3_600_000)] = 1000
    """How often the nodes compare hashes of their replicated state."""
    session_ttl_s: Annotated[int, Whole(1, 31_536_000)] = 600
    """With Raft, a client's session expires after this time without a request."""
    settle_s: Annotated[int, Whole(0, 86_400)] = 10
    """A Raft leader hands over to a member with a higher priority after that member has been available for this long."""
    slow_ms: Annotated[int, Whole(0, 600_000)] = 8
    """A member stops leading if it takes twice as long as its peers would, and at least this much longer. 0: it goes on."""
    round_ms: Annotated[int, Whole(10, 600_000)] = 300
    """How long the leader of a BFT round may take while commands wait to be ordered."""
    idle_ms: Annotated[int, Whole(1, 600_000)] = 150
    """How long a BFT leader without commands waits before it proposes an empty block, unless the chain rests."""
    longest_ms: Annotated[int, Whole(0, 3_600_000)] = 20_000
    """Time-outs grow while the whole cluster is slow, but not beyond this. 0: they keep their configured values."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """The [limits] section."""

    max_command_bytes: Annotated[int, Whole(1, 4 << 20)] = 65_536
    max_inflight_bytes: Annotated[int, Whole(1 << 16, 16 << 30)] = 64 << 20
    """Maximum number of bytes of commands that were accepted and are not committed yet."""
    max_sessions: Annotated[int, Whole(1, 1_000_000)] = 4096
    max_result_bytes: Annotated[int, Whole(1 << 20, 1 << 40)] = 256 << 20
    """Memory for the results that sessions remember, so that a repeated command gets its first result."""
    max_state_bytes: Annotated[int, Whole(1 << 20, 1 << 40)] = 1 << 30
    """Memory for the state machine."""
    revision: Annotated[int, Whole(1, 1 << 30)] = 1
    """Version number of `max_sessions`, `max_result_bytes` and `max_state_bytes`, which apply to the whole cluster. Increase it
    whenever you change one of them."""
    max_clients: Annotated[int, Whole(1, 100_000)] = 512
    """Maximum number of client connections to this node."""
    queries_in_queue: Annotated[int, Whole(1, 1_000_000)] = 512
    """Maximum number of queries that may wait to be answered. In addition, the same number may wait for a read barrier (see
    `Timing.barrier_ms`)."""
    connection_bytes: Annotated[int, Whole(16 << 20, 1 << 40)] = 128 << 20
    """Memory for connections to peers and clients: queues, incomplete frames, waiting requests."""


@dataclass(frozen=True, slots=True)
class Storage:
    """The [storage] section."""

    snapshot_bytes: Annotated[int, Whole(1 << 16, 1 << 40)] = 32 << 20
    """A new snapshot is taken when the journal has grown by this many bytes since the last one."""
    archive: bool = False
    """Whether old files (segments) of the journal are kept instead of deleted."""
    archive_bytes: Annotated[int, Whole(1 << 16, 1 << 50)] = 1 << 30
    """The oldest of these files are deleted when all have this size (`node.storage.archive`)."""
    platter: Path | None = None
    """Folder in which the node records which data is durable, for simulated power cuts (`node.io.disk.durability_marks`). Without
    it, nothing is recorded."""
    reserve_bytes: Annotated[int, Whole(0, 1 << 40)] = 16 << 20
    """Disk space that the journal reserves in advance, so that a node with a full disk can still vote."""
    commit_domains: Annotated[int, Whole(1, 25)] = 1
    """With Raft: a write is acknowledged only when it is on disks in at least this many power domains."""
    hash: HashName = SHA256
    """The hash function for new log entries (`consensus.hashing`). The default is that of clusters that were made before there
    was a choice."""


@dataclass(frozen=True, slots=True)
class Serving:
    """The [serving] section."""

    model_us: Annotated[int, Whole(0, 10_000_000)] = 0
    """For drills: every query occupies the model for this long, so that nodes have the same capacity on every machine."""
    cold_ms: Annotated[int, Whole(0, 3_600_000)] = 0
    """For drills: for this long after a start, queries take four times `model_us`."""
    refuse_late: bool = True
    """Whether queries are refused when their time limit has passed."""
    cheaper: bool = True
    """Whether rank requests that have waited for half of their time limit are answered with popular items."""


@dataclass(frozen=True, slots=True)
class Log:
    """The [log] section."""

    level: Annotated[str, one_of("debug", "info", "warning", "error")] = "info"
    file: Path | None = None
    """The log file. Without it, the node logs to standard error."""


@dataclass(frozen=True, slots=True)
class FirstState:
    """The [first_state] section, which `cluster recover` writes for a BFT cluster."""

    root: Annotated[str, text_of_form(re.compile("[0-9a-f]{64}").fullmatch, "64 hexadecimal digits")]
    """The hash of the file with the state before entry 1 (`node.storage.first_state`)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    """The configuration of a node. In the file, paths are relative to the folder of the file. Here they include that folder."""

    cluster: ClusterId
    node: Name
    """This node's name."""
    listen: ListeningAddress
    """Address for connections from other nodes and from clients."""
    data: Path
    """Folder of the journal and the snapshots."""
    tls: TlsFiles
    members: tuple[Member, ...]
    http: ListeningAddress | None = None
    """Address of the HTTP server; None if this node has none."""
    http_tls: TlsFiles | None = None
    """Certificates of the HTTP server. Without them, it speaks plain HTTP."""
    battery: Path | None = None
    """A file that exists while this node runs on battery power. The program that monitors the power supply creates and removes
    it."""
    priority: Annotated[int, Whole(1, 100)] = 1
    """This node's priority as a leader (Raft)."""
    witness: bool = False
    """Whether this node is a witness (Raft): it votes and stores the log, but does not apply it."""
    http_names: tuple[Word, ...] = ()
    """Host names that HTTP requests may use for this node, besides the host in `http` and loopback names (see
    `node.io.http.origin`)."""
    http_accounts: tuple[Word, ...] = ()
    """Further accounts of this machine that may use plain HTTP (`node.io.security.accounts`)."""
    founders: tuple[Word, ...] = ()
    """The members with which the cluster began (Raft), in the text form of `consensus.raft.membership`. By default, all
    `members`. Never change this setting: later changes of the members are in the log."""
    operator: Name = "default"
    """Name of the client certificate that may change the members of the cluster."""
    source: Path | None = field(default=None, compare=False)
    """The file from which this configuration was read."""
    protocol: ProtocolName = RAFT
    machine: MachineName = "ranking"
    committee: CommitteeConfig | None = None
    """Set if and only if the protocol tolerates Byzantine members."""
    first_state: FirstState | None = None
    """None if the log begins with an empty state."""
    timing: Timing = Timing()
    limits: Limits = Limits()
    storage: Storage = Storage()
    serving: Serving = Serving()
    log: Log = Log()
    ranking: dict[str, Any] | None = field(default=None, hash=False)
    """The model with which a new cluster begins (`model`), and its settings. None: model 1."""

    @property
    def first_command(self) -> bytes:
        """The command with which the log of a new cluster begins, or nothing. Raises ValueError if [ranking] is wrong."""
        return b"" if self.ranking is None else switching.first_command(self.ranking)

    @property
    def me(self) -> Member:
        """This node's own entry among the members."""
        return next(member for member in self.members if member.id == self.node)

    @property
    def peers(self) -> tuple[Member, ...]:
        """All members but this node."""
        return tuple(member for member in self.members if member.id != self.node)

    def agreed(self, format: int = switching.MODEL_1_FORMAT, tolerated: tuple[int, int] | None = None) -> list[str]:
        """Returns the settings that must be the same on all members, as `key=value`. Limits of the replicated state are included
        only with BFT. With Raft, the leader writes the limits into the log; with BFT, no single node may do so.
        `format`: see `FORMAT_KEY`. `tolerated`: `stop` and
        `lie` of the first committee, if this configuration may have later ones."""
        same: dict[str, Any] = {"protocol": self.protocol, "machine": self.machine}
        if self.machine == "ranking":
            same[FORMAT_KEY] = format
        if self.committee is not None:
            limits = self.limits
            stop, lie = tolerated or (self.committee.stop, self.committee.lie)
            same |= {"committee.stop": stop, "committee.lie": lie}
            same |= {
                f"limits.{key}": getattr(limits, key)
                for key in ("max_command_bytes", "max_sessions", "max_result_bytes", "max_state_bytes")
            }
            same["storage.snapshot_bytes"] = self.storage.snapshot_bytes
        if self.first_state is not None:
            same["first_state.root"] = self.first_state.root
        if self.storage.commit_domains > 1:
            same["storage.commit_domains"] = self.storage.commit_domains
        if self.storage.hash != SHA256:
            same["storage.hash"] = self.storage.hash
        if any(" " in founder for founder in self.founders):  # a space: this founder has several votes
            same["founders"] = ", ".join(self.founders)
        return [f"{key}={value}" for key, value in same.items()]

    def bft_committee(self) -> Committee:
        """Returns the members of a BFT cluster, with the fault tolerance and the quorum. Raises CommitteeError if the committee
        is not safe with these numbers, and ValueError if the protocol is not BFT."""
        if self.committee is None:
            raise ValueError(f"protocol {self.protocol} has no committee")
        # Sorted, because a member's number must be the same on all nodes, but their files may list the members in any order.
        order = plugins.in_order if plugins.is_plugin(self.protocol) else sorted
        names = tuple(order([member.id for member in self.members]))
        domains: tuple[str, ...] = ()
        if self.committee.leaders == BY_DOMAINS:
            domain_of = {member.id: member.domain for member in self.members}
            domains = tuple(domain_of[name] for name in names)
        return Committee(self.cluster, EPOCH, names, self.committee.stop, self.committee.lie, domains)
