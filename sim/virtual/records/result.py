"""The result of a simulated run."""

import traceback
from array import array
from collections.abc import Iterable
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Final

import msgpack

from node.replica.output_check import ProtocolError
from sim.check.assertable import short_repr
from sim.check.history import Operation
from sim.virtual.plan import Plan
from sim.virtual.records.caveats import loss_clause

CRASH: Final = "crash"
LIVENESS: Final = "liveness"
VIOLATION: Final = "violation"
OK: Final = "ok"
"""The outcomes of a run. `crash`: an exception in a node or in the simulator. `liveness`: no progress. `violation`: a wrong
result. `ok`: none of these."""
CHECKS_OF: Final = "ranking checks of "
"""In `RunResult.notes`, this and the name of a promise count the comparisons of the oracle `ranking`."""
ANSWERS_JUDGED: Final = "ranking answers judged"
"""In `RunResult.notes`, this counts the answers to clients that the oracle `ranking` has judged."""
CONFLICTS: Final = "conflicting signatures"
"""In `RunResult.notes`, this counts the slots, such as the vote in one round, for which a Byzantine node has sent two different
statements with valid signatures."""
NEAR_FORK: Final = "near fork"
"""In `RunResult.notes`, this marks a run in which one correct member decided, while enough others for a quorum went on to a later
round without that decision (`sim.virtual.oracles.byzantine.NearForks`)."""
AIMED_RESTARTS: Final = "aimed restarts"
"""In `RunResult.notes`, this counts the power cuts of the fault `aimed`."""
FORGERIES: Final = "forgeries"
"""In `RunResult.notes`, this counts the messages that the twins of the fault `aimed` have forged."""
STALLED_BY: Final = "stalled by "
"""In `RunResult.notes`, this and a description name the lasting fault that has kept a healthy quorum from making progress."""
SIGNATURES_SEEN: Final = "signatures seen"
"""In `RunResult.notes`, this counts the signatures of a plugin protocol that were seen in a message of their signer."""


@dataclass(slots=True, repr=False)
class RunResult:
    """The result of a run. It contains only plain data, because it is sent between processes.

    It behaves like a `sim.check.assertable.Assertable`. It cannot inherit from that class, because this module is compiled."""

    plan: Plan
    """The faults, settings and seed of the run."""
    outcome: str
    """`ok`, `violation`, `liveness` or `crash`."""
    oracle: str = ""
    """What reported the failure: the name of an oracle or of a final check, `liveness`, `crash`,
    `hangs`, or `harness` for an error of the simulator itself. Empty if the run passed."""
    text: str = ""
    """Description of the failure."""
    nodes: list[str] = field(default_factory=list)
    """The nodes that violated an invariant, if known."""
    at: int = 0
    """Virtual time at which the run ended, in microseconds. Virtual time begins at 0, so this is also the duration of the run."""
    trace_hash: str = ""
    """Hash of everything that happened. See the function `trace_hash`."""
    real_s: float = 0.0
    """Real duration of the run in seconds."""
    messages: int = 0
    """Number of messages that were delivered or dropped. `dropped`: how many were dropped."""
    dropped: int = 0
    turns: int = 0
    """Number of turns of all nodes."""
    operations: int = 0
    """Number of client operations. `acknowledged`: how many of them have the outcome `ok`."""
    acknowledged: int = 0
    bites: dict[str, int] = field(default_factory=dict)
    """Label of a fault -> how often it had an effect. 0 means that the fault was scheduled but had none."""
    details: dict[str, int] = field(default_factory=dict)
    """`label: effect` -> how often this fault had this effect."""
    by_number: dict[int, int] = field(default_factory=dict)
    """Number of a fault in the schedule -> how often it had an effect."""
    marks: dict[str, int] = field(default_factory=dict)
    """Name of a rarely taken branch (`consensus.marks`) -> how often it was taken."""
    notes: dict[str, int] = field(default_factory=dict)
    """Other counts, such as elections and installed snapshots."""
    lost: dict[str, str] = field(default_factory=dict)
    """Nodes that can never start again -> the reason."""
    recovery_us: int = 0
    """When the scheduled faults are over, enough nodes for a majority are repaired. This is the time from that repair until every
    client had made progress, in microseconds. 0 if no progress was required."""
    exception: str = ""
    """For a crash: the class of the exception, and the source file if that helps to tell bugs apart: `KeyError leader.py`."""
    steps: list[str] = field(default_factory=list)
    """If the run failed: what happened during the last attack of the fault `aimed`, in sentences."""
    walk: list[str] = field(default_factory=list)
    """For a walk with a trace: its steps, in sentences."""
    failovers_us: list[int] = field(default_factory=list)
    """For each power cut that `Plan.failovers` has judged, the longest time without an acknowledged write, in microseconds."""

    @property
    def passed(self) -> bool:
        """Whether no check has failed."""
        return self.outcome == OK

    def __bool__(self) -> bool:
        return self.passed

    def __repr__(self) -> str:
        if self.passed:
            return short_repr(self, f"PASSED: no check failed in seed {self.plan.seed}{loss_clause(self.notes)}")
        return short_repr(self, f"FAILED: seed {self.plan.seed} at {self.at / 1e6:.6f} s: {self.oracle}: {self.text}")


def describe_exception(node: str, error: Exception) -> tuple[str, str]:
    """Returns `RunResult.text` and `RunResult.exception` for an exception of a node."""
    frames = traceback.extract_tb((error.__cause__ or error).__traceback__)
    exception = type(error).__name__
    text = f"{node}: {exception}: {error}"
    if not frames or isinstance(error, ProtocolError):  # its place is that of the check, not that of the mistake
        return text, exception
    file = frames[-1].filename.rsplit("/", 1)[-1]
    return f"{text} ({file}:{frames[-1].lineno})", f"{exception} {file}"


def trace_hash(ledger: array[int], history: Iterable[Operation]) -> str:
    """Returns a hash of all delivered messages (`World.ledger`) and all operations of the clients. Runs of the same plan have the
    same hash."""
    rows = [(o.op, o.client, o.invoke, o.returned, o.outcome, o.index, o.place, o.chain, o.result) for o in history]
    digest = sha256(ledger.tobytes())
    digest.update(msgpack.packb(rows, use_bin_type=True))
    return digest.hexdigest()[:32]
