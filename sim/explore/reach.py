"""Which parts of a protocol a campaign has tested, in its full runs and its walks together. A pass must name the others."""

from collections import Counter
from dataclasses import dataclass

from sim.explore.walks import search
from sim.virtual import subjects
from sim.virtual.walks import walk


@dataclass(slots=True, frozen=True, kw_only=True)
class Reach:
    """How often each thing has happened. `handovers` counts only those of walks, and the requests that full runs have begun."""

    elections: int
    changes_of_members: int
    handovers: int
    snapshots: int
    installed_snapshots: int

    @classmethod
    def of(cls, notes: Counter[str], effects: Counter[str]) -> Reach:
        """`notes`, `effects`: the sums of `RunResult.notes` and `RunResult.details`."""
        return cls(
            elections=notes["leaders"] + notes[search.LEADERS],
            changes_of_members=effects["members: began a change"] + notes["committee"] + notes[walk.MEMBERS_CHANGED],
            handovers=effects["move leader: began a change"] + notes[walk.HANDOVERS],
            snapshots=notes["snapshot"] + notes[walk.SNAPSHOTS_TAKEN],
            installed_snapshots=notes["installed"] + notes[walk.SNAPSHOTS_INSTALLED],
        )


def left_out(protocol: str, reach: Reach, notes: Counter[str]) -> dict[str, str]:
    """Returns a code -> a sentence, for each part that was never tested."""
    subject, abilities = subjects.protocol(protocol), subjects.abilities(protocol)
    if subject.byzantine and protocol != "bft":
        return {}  # the contract gives it none of these parts
    found = {}

    if not reach.changes_of_members:
        found["members"] = "The members never changed"
        if not (abilities.changes_members or subject.byzantine):
            found["members"] += ", because the core has no `change_members`"
    if abilities.moves_leadership and not reach.handovers:
        found["handovers"] = "No leader ever handed over"
    if not reach.installed_snapshots:
        found["snapshots"] = "No node ever installed a snapshot"

    if notes[search.WALKS] > notes[search.ENDINGS] == 0:
        found["endings"] = "No walk was short enough for a check of progress"
    # A leader that nobody can replace needs no lease to read alone, and neither does our Raft's, if it is the only voter.
    has_lease = notes[walk.READS_ALONE] and not (subject.vital or subject.changes_members)
    if has_lease and subject.max_drift is None:
        found["drift"] = "Leaders have read from leases only with exact clocks in walks; declare `ridethrough_max_drift`"
    return found
