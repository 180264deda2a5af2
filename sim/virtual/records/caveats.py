"""What may happen in a simulated run that passes nevertheless, and why it is no failure."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

NOTICED_LOSS: Final = "runs with a conflict of logs"
UNNOTICED_LOSS: Final = "runs with a loss that no node could notice"
"""In `RunResult.notes`, these count the runs in which an older disk has lost committed entries
(`sim.virtual.phases.lost_entries`)."""

_DISKS_MUST_REMEMBER: Final = (
    "That loss is outside Raft's promise, which assumes that a disk keeps what it has synced. After a blackout, a node started "
    "on an older copy of its disk, and a majority elected a leader in which nobody had met the later disk."
)


@dataclass(slots=True, frozen=True)
class Caveat:
    """Something that limits what a passed run proves."""

    what: str
    """What happened, as a clause."""
    why: str = ""
    """If it did harm: sentences that say why the protocol does not promise to prevent it."""


CAVEATS: Final = {
    NOTICED_LOSS: Caveat("an older disk lost committed writes, and the nodes raised an alarm", _DISKS_MUST_REMEMBER),
    UNNOTICED_LOSS: Caveat("an older disk lost committed writes, and no node could notice it", _DISKS_MUST_REMEMBER),
    "runs in which a diverged state spread, and was noticed": Caveat(
        "a damaged state spread to other nodes, and the nodes noticed it",
        "If faulty memory affects the leader or too many nodes, the cluster only promises to notice it.",
    ),
    "runs that reported their loss": Caveat(
        "too many nodes were lost, and the cluster stopped acknowledging writes",
        "Progress is promised only as long as a quorum is left.",
    ),
    "runs with fewer operations than the plan demands": Caveat("the clients started fewer operations than the plan demands"),
    "general checker: undecided": Caveat("the general linearizability checker gave up"),
}
"""By their names in `RunResult.notes`."""


def loss_clause(notes: Mapping[str, int]) -> str:
    """Returns the words that a verdict of PASSED must end with if writes were lost, or else an empty string. `notes`: those of
    a run or of a campaign."""
    if not notes.get(NOTICED_LOSS) and not notes.get(UNNOTICED_LOSS):
        return ""
    return "; an older disk lost writes, but Raft promises to keep them only if disks keep what they have synced"
