"""The interface of a replicated state machine."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from consensus.core import offering


class Machine(Protocol):
    """A deterministic state machine, driven by the log.

    Two machines of the same class and with the same settings, given the same commands in the same order, have identical state and
    give identical answers. This must be true on any CPU, in any process, and however the commands are grouped into calls. So an
    implementation must not use a clock, the module `random`, `hash`, `id`, the iteration order of a set, or functions of floats
    that differ between platforms, such as `math.exp`."""

    def check(self, command: bytes) -> str | None:
        """Return None if the command is well formed, else what is wrong, where, and how to correct it. Called before a command
        enters the log. The result may depend on the command only, not on the state."""

    def apply(self, commands: Sequence[bytes]) -> list[bytes]:
        """Apply commands in order and return one result for each. A result must not have more than a few KiB, because client
        sessions remember results, to answer retries. A malformed or impossible command gets a result that says so, the same on
        every replica. The same applies to a command that triggers a bug of the machine; it must change nothing (see
        `apply_each`). An exception raised by this method stops the node."""

    def query(self, query: bytes) -> bytes:
        """Answer a read-only query about the state as it is now. Raises QueryError if that is impossible; the client gets its
        text."""

    def digest(self) -> bytes:
        """Return a 32-byte hash of the state. Equal states have equal digests, and states that answer a query differently have
        different ones. The method is called about once a second, so only what changed since the last call should be hashed again
        (`node.hash_tree`)."""

    def snapshot(self) -> list[bytes]:
        """Return the current state as chunks of at most 1 MiB. Later commands do not change them. On the BFT log, equal states
        must give the same chunks, in every process and also after `restore`, because a quorum has to sign their hash."""

    def restore(self, chunks: Sequence[bytes]) -> None:
        """Replace the state by a snapshot. Raises ValueError if the snapshot is malformed; the old state then stays."""


class LargeMachine(Protocol):
    """Optional additions to `Machine`, for a machine whose state may be large, or whose commands may take long. It may have any
    of the three members."""

    block_bytes: int
    """Number of bytes of commands that the machine applies within about 20 milliseconds. Log entries are limited to this size,
    because the node does nothing else while it applies an entry."""

    def limit(self, most: int) -> None:
        """Limit the state to about `most` bytes. A command that would exceed the limit has no effect, and its result says so.
        Commands that need no additional memory are still applied. The log sets the limit, so it is the same on every replica."""

    def freeze(self) -> Callable[[], list[bytes]]:
        """Return a function that gives the chunks of `snapshot` for the state as it is now. The function is called once, later,
        in another thread, while more commands are applied here. This method delays the node's heartbeats, so it should only
        copy."""


class HasGradualDigest(Protocol):
    """Optional addition to `Machine`, for a machine that may have to hash thousands of changed parts for a digest. The node does
    other work in between."""

    def begin_digest(self) -> tuple[int, Callable[[int], bytes | None]]:
        """Begin to compute the digest of the state as it is now. Returns how many parts are to be hashed, and a function that
        hashes up to a given number of them. It returns the digest as soon as this is known, and None before. Commands that are
        applied in the meantime do not change it."""


class HasLazySnapshots(Protocol):
    """Optional addition to `Machine`, for a machine whose state is too large to be held twice, or to be restored in one turn."""

    def freeze_lazily(self) -> Callable[[], Sequence[bytes]]:
        """Like `LargeMachine.freeze`, but a chunk may be made when it is asked for (`node.chunks`). The node asks for each twice:
        to hash it, and to write it."""

    def prepare_restore(self, chunks: Sequence[bytes]) -> Callable[[], None]:
        """Do the work of `Machine.restore` without changing the state, and return a quick function that replaces the state. This
        method is called in another thread, while the machine is in use. `chunks` may be read from a file when they are asked for.
        The function is called at most once."""


class HasCostlyCommands(Protocol):
    """Optional addition to `Machine`, for a machine in which one command may take as long as hundreds of others."""

    def cost(self, commands: Sequence[bytes]) -> int:
        """Return for how many small commands these count. A node takes snapshots by this sum, because it says how long a restart
        takes (`node.settings.Settings.snapshot_commands`)."""


class HasBulkCommands(Protocol):
    """Optional addition to `HasCostlyCommands`, for a machine into which data is now and then loaded as fast as possible."""

    def is_bulk(self, commands: Sequence[bytes]) -> bool:
        """Return whether these commands are part of such a load. A Raft node takes fewer snapshots during one, and accepts that a
        restart takes longer."""


class KeepsOldCopies(Protocol):
    """Optional addition to `HasBulkCommands`, for a machine whose snapshots and digests keep what later commands overwrite."""

    def keeps_too_much(self) -> bool:
        """Return whether these copies take so much memory that a bulk load should slow down until their readers have finished. It
        need not be the same on all replicas."""


class HasSlowCommands(Protocol):
    """Optional addition to `Machine`, for a machine in which a short command may take as long as a long one."""

    def extra_bytes(self, commands: Sequence[bytes]) -> int:
        """Return for how many bytes these commands count in addition to their length, towards `LargeMachine.block_bytes` and the
        bytes that a turn applies. That is the sum for the single commands. It may depend on the state, and affects only how
        commands are divided into entries and turns. Must not change the state, nor raise an error for a malformed command."""


class HasCheaperQueries(Protocol):
    """Optional addition to `Machine`, for a machine that can give cheaper answers under overload."""

    def cheaper(self, query: bytes) -> bytes | None:
        """Return another query that costs almost nothing and whose answer is an acceptable substitute. Returns None if there is
        none, or if the query is malformed."""


class HasCostlyQueries(Protocol):
    """Optional addition to `Machine`, for a machine whose queries take longer when its state is larger."""

    def queries_a_turn(self) -> int:
        """Return how many of the slowest queries take about 10 ms together. A turn answers no more, but at least one."""


class SharesQueries(Protocol):
    """Optional addition to `Machine`, for a machine that answers some queries faster together than one by one."""

    def query_together(self, queries: Iterator[bytes]) -> list[bytes]:
        """Take as many of the waiting `queries` as can be answered together in about 10 ms, and return what `query` would for the
        first of them. It may be none. The others that were taken are passed to `query`; so are all, if this raises."""


class HasFormats(Protocol):
    """Optional addition to `Machine`, for a machine that has gained commands over time. Formats are numbered, and
    each has all commands of the one before. `node.requests.formats` says how nodes use this."""

    newest_format: int

    @property
    def format_in_use(self) -> int:
        """The oldest format whose machines can have the present state."""

    def format_of(self, command: bytes) -> int:
        """Return the oldest format that has this well-formed command."""

    def begins_with(self, command: bytes) -> bool:
        """Return whether the state is still that of a new cluster, to which this well-formed first command is applied."""


class HasModels(Protocol):
    """Optional addition to `HasFormats`, for a machine that can use a later format of commands with an earlier model."""

    @property
    def model_format(self) -> int:
        """The oldest format that has the present model."""


class HasErasingCommands(Protocol):
    """Optional addition to `Machine`, for a machine with commands that remove personal data."""

    def erases(self, commands: Sequence[bytes]) -> bool:
        """Return whether one of these commands removes data that must also leave the log and the older snapshots
        (`node.replica.erasure`). Must not change the state, nor raise an error for a malformed command."""


class WatchesSurges(Protocol):
    """Optional addition to `Machine`, for a machine that learns from its commands, and so can be misled by a flood of them."""

    def surge_percent(self, now: int) -> int:
        """Return how much of the recent data is unusual, from 0 to 100, for the node's status. It need not be the same on all
        replicas, and must not affect the state."""


class FadesVotes(Protocol):
    """Optional addition to `Machine`, for a machine that learns less from users who send too much."""

    def faded_votes(self) -> tuple[int, int]:
        """Return how many votes this process has taken away from such users, and of how many, for the node's status."""


@dataclass(slots=True, frozen=True)
class Usage:
    """How much of one of its limits a machine uses."""

    used: int
    limit: int
    makes_room: bool = False
    """Whether the machine drops old data at this limit, instead of refusing new data."""
    expired: int = 0
    """How many it has dropped so far. Always 0 for bytes."""


class ReportsUsage(Protocol):
    """Optional addition to `Machine`, for a machine that can become full."""

    def usage_of_limits(self) -> dict[str, Usage]:
        """Return what is limited (`users`, `items` or `bytes`) -> its usage, for the node's status."""


class MachineAbilities:
    """Which of the optional members a machine has. Each field is the machine itself, or None if it lacks that member."""

    def __init__(self, machine: Machine) -> None:
        self.block_size: LargeMachine | None = offering(machine, "block_bytes")
        self.size_limit: LargeMachine | None = offering(machine, "limit")
        self.freezing: LargeMachine | None = offering(machine, "freeze")
        self.gradual_digest: HasGradualDigest | None = offering(machine, "begin_digest")
        self.lazy_snapshots: HasLazySnapshots | None = offering(machine, "freeze_lazily")
        self.costly_commands: HasCostlyCommands | None = offering(machine, "cost")
        self.bulk_commands: HasBulkCommands | None = offering(machine, "is_bulk")
        self.old_copies: KeepsOldCopies | None = offering(machine, "keeps_too_much")
        self.slow_commands: HasSlowCommands | None = offering(machine, "extra_bytes")
        self.cheaper_queries: HasCheaperQueries | None = offering(machine, "cheaper")
        self.costly_queries: HasCostlyQueries | None = offering(machine, "queries_a_turn")
        self.shared_queries: SharesQueries | None = offering(machine, "query_together")
        self.formats: HasFormats | None = offering(machine, "format_of")
        self.models: HasModels | None = offering(machine, "model_format")
        self.erasing_commands: HasErasingCommands | None = offering(machine, "erases")
        self.surges: WatchesSurges | None = offering(machine, "surge_percent")
        self.fading: FadesVotes | None = offering(machine, "faded_votes")
        self.usage: ReportsUsage | None = offering(machine, "usage_of_limits")


class ApplyFailed(Exception):
    """A machine raised an exception while it applied commands, so this replica's state does not match the log. The replica must
    stop; it must never skip the entry."""


class NewerCommand(ApplyFailed):
    """An entry has a command that only a later release can apply. The log is intact."""


class MachineMistake(ApplyFailed):
    """A method of a user's machine has returned something with which the replica cannot continue."""


NO_RESULT: Final = b"\xc1\x00ridethrough: no result: "
"""If `Machine.apply` returns no bytes for a command, its result is this prefix and a description of the mistake. Sessions store
results, so neither may change."""


def wrong_type(method: str, wanted: str, found: object) -> str:
    """Returns the text for a result of the wrong type. It omits the value, which may print differently on each replica."""
    kind = "None" if found is None else type(found).__name__
    if isinstance(found, str) and not found:
        kind = "an empty str"
    return f"the state machine's {method} must return {wanted}, not {kind}"


LOCAL_ERRORS: Final = (MemoryError, OSError, RecursionError)
"""Errors that may occur on one replica but not on the others. The replica must then stop. If it skipped the command, its state
would differ from the others."""


def apply_each(commands: Sequence[bytes], apply: Callable[[bytes], bytes], failed: Callable[[str], bytes]) -> list[bytes]:
    """Apply commands one by one. If `apply` raises, the result is `failed(name of the exception)`, the same on every replica. So
    `apply` must do everything that can raise before it changes the state. Errors in `LOCAL_ERRORS` are not caught."""
    results: list[bytes] = []
    for command in commands:
        try:
            results.append(apply(command))
        except LOCAL_ERRORS:
            raise
        except Exception as error:
            results.append(failed(type(error).__name__))
    return results


class QueryError(ValueError):
    """A query that cannot be answered. The text is sent to the client."""


def check_command(check: Callable[[bytes], str | None], command: bytes) -> str | None:
    """Return the result of `Machine.check` for a command from a client. If the check raises, which is a bug of the machine, the
    command is reported as malformed, and the node continues."""
    try:
        return check(command)
    except Exception as error:
        return f"the state machine failed to check it ({type(error).__name__})"
