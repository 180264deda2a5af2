"""Links through network namespaces: every node has its own network, and faults drop real packets.

There is one namespace per node, one for outside clients, and a hub that routes between them. The machine's own network is
not touched. The name of a namespace, `ridethrough-PID-START-NAME`, contains the id and the start time of the process that created
it, so that leftovers of a dead process can be recognized. Node N has the address 10.77.N.2, and the hub has 10.77.N.1 on the link
to this node. A fault is a chain of nftables rules in the hub's forward path, with one rule and counter per direction.

Blocking one direction drops all packets that travel in it, including the acknowledgements for data from the other side. So it
stops TCP traffic in both directions. A connection that survives the fault continues afterwards, when TCP retransmits. Delays are
not supported, because they would need the kernel's netem. A rate limit drops the packets above it, like a policer.

Needs root or `sim.foreign.isolation`, and `ip` (iproute2), `nft` (nftables) and `nsenter` (util-linux).
"""

import contextlib
import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import trio

from node.io.file_lookup import exists
from node.wording import plural
from sim.faults.fault_keys import FaultKeys
from sim.faults.shaping import check_loss
from sim.local.network.links import OUTSIDE, LinkFaultCounters, LinksError, Pair, total
from sim.local.network.links import address as address
from sim.local.process import now_us, stat_fields
from sim.system_calls import enter

FOLDER: Final = Path("/run/netns")
HUB: Final = "hub"
COMMANDS: Final = {"ip": "iproute2", "nft": "nftables", "nsenter": "util-linux"}
"""Program -> Debian package that contains it."""
_ALTERNATIVE: Final = "use --links relay"
MIN_BURST_BYTES: Final = 4096
"""A rate limit lets short bursts pass: the data of a tenth of a second, but at least this many bytes (two or three packets).
Linux may pass on several packets as one large one. If it exceeds the burst, it is dropped, and TCP then sends single packets,
which fit. So even a very low limit does not stop TCP."""

_NAME: Final = re.compile(r"ridethrough-(\d+)-(\d+)-([a-z0-9]+)")
_TABLE: Final = "ip ridethrough"


# Names


def _started(pid: int) -> str | None:
    """Return the start time of a process (clock ticks since boot), or None if it has ended. Two processes with the same process
    id have different start times."""
    fields = stat_fields(pid)
    return fields[19] if fields and fields[0] not in ("Z", "X") else None


def own_id() -> str:
    """Return the id (PID-START) in the names of this process's namespaces. Other functions call it `run_id`."""
    return f"{os.getpid()}-{_started(os.getpid())}"


def path_of(run_id: str, name: str) -> Path:
    """Return the file that represents a namespace."""
    return FOLDER / f"ridethrough-{run_id}-{name}"


def _existing() -> list[tuple[str, str]]:
    """Return (`run_id`, full name) of every namespace on this machine that this project created."""
    try:
        names = sorted(os.listdir(FOLDER))
    except OSError:
        return []
    return [(f"{m[1]}-{m[2]}", m[0]) for name in names if (m := _NAME.fullmatch(name))]


def leftovers() -> list[str]:
    """Return the names of namespaces whose creators have ended."""
    dead = []
    for run_id, name in _existing():
        pid, _, started = run_id.partition("-")
        if _started(int(pid)) != started:
            dead.append(name)
    return dead


def clean() -> list[str]:
    """Remove the namespaces whose creators have ended, and return their names. Raises LinksError."""
    names = leftovers()
    if names:
        require_tools()
        _ip(*[f"netns del {name}" for name in names])
    return names


def remove(run_id: str) -> None:
    """Remove all namespaces with this `run_id` (see `own_id`), if there are any. Raises LinksError."""
    names = [name for owner, name in _existing() if owner == run_id]
    if names:
        _ip(*[f"netns del {name}" for name in names])


# Tools


def require_tools() -> None:
    """Raise LinksError if this process is not root or a program is missing."""
    if os.geteuid() != 0:
        raise LinksError("links through network namespaces need root; run it as root", _ALTERNATIVE)
    if missing := missing_tools():
        raise LinksError(missing, _ALTERNATIVE)


def missing_tools() -> str:
    """Return which programs are missing and how to install them, or an empty text."""
    missing = [command for command in COMMANDS if shutil.which(command) is None]
    if not missing:
        return ""
    return (
        f"links through network namespaces need the {plural('command', len(missing))} {', '.join(missing)}; "
        f"on Debian: apt-get install {' '.join(COMMANDS[command] for command in missing)}"
    )


def check() -> None:
    """Check that this machine supports links through namespaces, and that this process is root. Raises LinksError."""
    require_tools()
    probe()


def probe() -> None:
    """Create some namespaces with a fault, and remove them. Raises LinksError."""
    links = NamespaceLinks({"n1": "A"}, suffix="probe")
    try:
        links.build()
        links.block("probe", [("n1", OUTSIDE)])
    finally:
        links.remove()


def start_loopback() -> None:
    """Make 127.0.0.1 work in a new network namespace that this process is in. Raises LinksError."""
    _ip("link set lo up")


def _run(command: Sequence[str], text: str = "") -> str:
    try:
        done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=20, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise LinksError(f"{command[0]}: {error}") from None
    if done.returncode != 0:
        words = (done.stderr or done.stdout).strip().splitlines()
        reason = words[0] if words else f"exit code {done.returncode}"
        raise LinksError(
            f"`{' '.join(command)}` failed: {reason}; links through network namespaces need a kernel with CONFIG_NET_NS, "
            "CONFIG_VETH and CONFIG_NF_TABLES and the right to use them",
            _ALTERNATIVE,
        )
    return done.stdout


def _ip(*lines: str, inside: str | None = None) -> None:
    where = ["-n", inside] if inside else []
    _run(["ip", *where, "-batch", "-"], "\n".join(lines) + "\n")


@contextlib.contextmanager
def entered(namespace: Path) -> Iterator[None]:
    """Make the calling thread create its sockets in a namespace inside the `with` block.

    Existing sockets stay where they are. Threads started inside the block also start in the namespace. Raises LinksError.
    """
    with open("/proc/thread-self/ns/net", "rb") as home, namespace.open("rb") as there:
        _enter(there.fileno())
        try:
            yield
        finally:
            _enter(home.fileno())


def _enter(descriptor: int) -> None:
    try:
        enter(descriptor)
    except OSError as error:
        raise LinksError(f"cannot enter a network namespace: {error.strerror}") from None


# Links


def _above_rate(keys: FaultKeys) -> str:
    burst = max(MIN_BURST_BYTES, keys.bytes_per_s // 10)
    return f"limit rate over {keys.bytes_per_s} bytes/second burst {burst} bytes"


def _random_share(keys: FaultKeys) -> str:
    check_loss(keys.share)
    return f"meta random < {int(keys.share * 2**32)}"


PACKETS_TO_DROP: Final = {"rate": _above_rate, "loss": _random_share}
"""Kind of fault that slows down links -> its condition in a rule of nftables."""


class NamespaceLinks:
    """Implements `sim.local.network.links.Links`. `build` creates the namespaces, `remove` deletes them, and `run` does both."""

    def __init__(self, domains: Mapping[str, str], run_id: str | None = None, suffix: str = "") -> None:
        """`domains`: node -> power domain (the nodes with a common power supply), in the order of the nodes. `run_id`: part of
        the namespaces' names; None stands for `own_id()`. `suffix` distinguishes several instances in one process."""
        self.run_id = run_id or own_id()
        self._suffix = suffix
        self._domains: dict[str, str | None] = {**domains, OUTSIDE: None}
        self._numbers = {name: number for number, name in enumerate(self._domains, 1)}
        self._chains: dict[str, str] = {}
        """Label of a fault -> its chain of rules, in the order of creation. The first chain that drops a packet counts it."""
        self._finished: dict[str, dict[Pair, LinkFaultCounters]] = {}
        """Label -> effects of faults that have ended."""
        self._chains_made = 0

    def namespace(self, name: str) -> str:
        """Return the name of the namespace of a node, of `OUTSIDE` or of the hub."""
        return path_of(self.run_id, name + self._suffix).name

    def path(self, name: str) -> Path:
        """Return the file that represents the namespace."""
        return FOLDER / self.namespace(name)

    def prefix(self, node: str) -> Sequence[str]:
        """Return the words to put before a command line to run it in a node's namespace. The process id stays the same."""
        return ["nsenter", f"--net={self.path(node)}", "--"]

    def build(self) -> None:
        """Create namespaces, links and routes. Raises LinksError; in that case nothing is left behind."""
        hub = self.namespace(HUB)
        try:
            _ip(*[f"netns add {self.namespace(name)}" for name in [HUB, *self._numbers]])
            plug = ["link set lo up"]
            for name, number in self._numbers.items():
                plug += [
                    f"link add {name} type veth peer name eth0 netns {self.namespace(name)}",
                    f"addr add 10.77.{number}.1/30 dev {name}",
                    f"link set {name} up",
                ]
            _ip(*plug, inside=hub)
            for name, number in self._numbers.items():
                _ip(
                    "link set lo up",
                    f"addr add {address(number)}/30 dev eth0",
                    "link set eth0 up",
                    f"route add default via 10.77.{number}.1",
                    f"route add 10.77.0.0/16 via 10.77.{number}.1",
                    # Some programs need a default route. But a query to a name server must fail at once, and not time out.
                    "route add unreachable 0.0.0.0/1",
                    "route add unreachable 128.0.0.0/1",
                    inside=self.namespace(name),
                )
            # /proc/sys/net shows the network of the process that opens it. So a process inside the hub must write to it.
            _run([*self.prefix(HUB), "sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"])
            self._nft(
                f"add table {_TABLE}", f"add chain {_TABLE} forward {{ type filter hook forward priority 0; policy accept; }}"
            )
        except BaseException:
            self.remove()
            raise

    def remove(self) -> None:
        """Remove the namespaces and everything in them. Raises LinksError."""
        mine = [self.namespace(name) for name in [*self._numbers, HUB]]
        _ip(*[f"netns del {name}" for name in mine if exists(FOLDER / name)])

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Provide the links until cancelled."""
        self.build()
        try:
            task_status.started()
            await trio.sleep_forever()
        finally:
            self.remove()

    def keep_no_closed_connections(self, node: str) -> None:
        """Switch off TIME_WAIT in a node's namespace, unless /proc/sys is read-only. See `forget_connections`."""
        with contextlib.suppress(LinksError):
            _run([*self.prefix(node), "sh", "-c", "echo 0 > /proc/sys/net/ipv4/tcp_max_tw_buckets"])

    def forget_connections(self, node: str) -> None:
        """Remove the TCP sockets in a node's namespace if the kernel can, as a loss of power does. They would keep a program
        that does not set SO_REUSEADDR from listening on its port again."""
        with contextlib.suppress(LinksError):
            _run([*self.prefix(node), "ss", "--kill", "--tcp", "--numeric", "state", "connected"])

    # Faults

    def silence(self, domain: str, cause: str = "power") -> int:
        """Block every direction that starts or ends in the domain. Returns the time from which this is in effect."""
        return self.block(f"{cause} {domain}", self._of_domain(domain))

    def restore(self, domain: str, cause: str = "power") -> int:
        """Remove one cause of a domain's silence. Returns the time from which this is in effect."""
        self._of_domain(domain)
        return self.lift(f"{cause} {domain}")

    def is_silent(self, domain: str, cause: str = "power") -> bool:
        """True between `silence` and `restore` of this domain for this cause."""
        self._of_domain(domain)
        return f"{cause} {domain}" in self._chains

    def dropped(self, domain: str) -> int:
        """Return the number of bytes dropped so far in directions that start or end in the domain."""
        ends = self._of_domain(domain)
        labels = dict.fromkeys([*self._finished, *self._chains])
        return sum(
            counters.dropped_bytes for label in labels for pair, counters in self.fault_counters(label).items() if pair in ends
        )

    def block(self, label: str, pairs: Iterable[Pair]) -> int:
        """Drop every packet in these directions. Raises ValueError for an unknown endpoint, or LinksError."""
        return self._add_chain(label, pairs, "counter drop")

    def slow_down(self, label: str, pairs: Iterable[Pair], kind: str, keys: FaultKeys, seed: int = 0) -> int:
        """Drop some packets in these directions. The kernel chooses them, so `seed` is ignored. Raises ValueError or
        LinksError."""
        if kind not in PACKETS_TO_DROP:
            raise LinksError(f"{kind} is not possible with --links namespaces; use --links relay")
        return self._add_chain(label, pairs, f"{PACKETS_TO_DROP[kind](keys)} counter drop")

    def lift(self, label: str) -> int:
        """End the fault with this label, if there is one. Returns the time from which it has no effect."""
        chain = self._chains.pop(label, None)
        if chain is None:
            return now_us()
        self._nft(*self._jumps())
        at = now_us()
        earlier = self._finished.setdefault(label, {})
        for pair, counters in self._read(chain).items():
            earlier.setdefault(pair, LinkFaultCounters()).add(counters)
        self._nft(f"flush chain {_TABLE} {chain}", f"delete chain {_TABLE} {chain}")
        return at

    def fault_counters(self, label: str) -> dict[Pair, LinkFaultCounters]:
        """Return the effects of a fault so far, even if it has ended."""
        active = self._read(self._chains[label]) if label in self._chains else {}
        result: dict[Pair, LinkFaultCounters] = {}
        for by_direction in (self._finished.get(label, {}), active):
            for pair, counters in by_direction.items():
                result.setdefault(pair, LinkFaultCounters()).add(counters)
        return result

    def describe(self) -> list[dict[str, str | int]]:
        """Return the active labels and what they have dropped, as plain data."""
        return [{"label": label, **total(self.fault_counters(label)).as_json()} for label in self._chains]

    # nftables

    def _of_domain(self, domain: str) -> list[Pair]:
        members = [name for name, of in self._domains.items() if of == domain]
        if not members:
            known = dict.fromkeys(name for name in self._domains.values() if name is not None)
            raise ValueError(f"no link has an end in a domain {domain!r}; there are: {', '.join(known)}")
        return [(a, b) for a in self._domains for b in self._domains if a != b and (a in members or b in members)]

    def _add_chain(self, label: str, pairs: Iterable[Pair], verdict: str) -> int:
        """Apply `verdict`, the end of an nftables rule, to all packets in these directions. Replaces an active fault with this
        label. Returns the time from which the rules are in effect."""
        wanted = list(pairs)
        for end in [*pair for pair in wanted]:
            if end not in self._numbers:
                raise ValueError(f"no link joins {end} to another; endpoints are: {', '.join(sorted(self._numbers))}")
        self.lift(label)
        self._chains_made += 1
        chain = f"fault{self._chains_made}"
        rules = [
            f"add rule {_TABLE} {chain} ip saddr {address(self._numbers[a])} ip daddr {address(self._numbers[b])} "
            f'{verdict} comment "{a}>{b}"'
            for a, b in wanted
        ]
        self._chains[label] = chain
        try:
            # One transaction, so that all directions are cut at the same moment.
            self._nft(f"add chain {_TABLE} {chain}", *rules, *self._jumps())
        except LinksError:
            del self._chains[label]
            raise
        return now_us()

    def _jumps(self) -> list[str]:
        jumps = [f"add rule {_TABLE} forward jump {chain}" for chain in self._chains.values()]
        return [f"flush chain {_TABLE} forward", *jumps]

    def _read(self, chain: str) -> dict[Pair, LinkFaultCounters]:
        listed = json.loads(self._nft_output("-j", "list", "chain", *_TABLE.split(), chain))
        found: dict[Pair, LinkFaultCounters] = {}
        for item in listed["nftables"]:
            rule = item.get("rule")
            if rule is None:
                continue
            sender, _, receiver = rule["comment"].partition(">")
            for part in rule["expr"]:
                if "counter" in part:
                    counter = part["counter"]
                    found[sender, receiver] = LinkFaultCounters(
                        dropped_bytes=counter["bytes"], dropped_packets=counter["packets"]
                    )
        return found

    def _nft(self, *lines: str) -> None:
        _run([*self.prefix(HUB), "nft", "-f", "-"], "\n".join(lines) + "\n")

    def _nft_output(self, *arguments: str) -> str:
        return _run([*self.prefix(HUB), "nft", *arguments])
