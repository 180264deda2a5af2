"""The catalogue of the checks of a drill. All that a verdict needs to know about a check, apart from its result, stands here.
docs/reference/run-folder.md says exactly what must hold for each."""

from dataclasses import dataclass
from enum import Flag, auto
from typing import Final


class Needs(Flag):
    """What a check relies on. Without it, the check is not made."""

    NOTHING = 0
    QUERIES = auto()
    """The load has reads or rank requests."""
    CONTROL = auto()
    """A fault of kind `busy`, with which an attack is compared."""
    INTACT_MAJORITY = auto()
    """The drill has not damaged the files of most nodes of another program."""
    WRITE = auto()
    READ = auto()
    COMPARE_AND_SET = auto()
    """These methods of another program's adapter work."""


@dataclass(slots=True, frozen=True)
class CheckKind:
    """An entry of the catalogue."""

    question: str
    """What the check finds out, as words that follow "whether"."""
    needs: Needs = Needs.NOTHING
    of_time: bool = False
    """It asks whether something happened in time, and tells its delays (`Check.delays`). A stall of the machine can excuse it.
    Any other check is about safety, and its failure always stands."""
    keys: tuple[str, ...] = ()
    """The settings that limit a check of time: keys of [require], `STOP` or `RECOVERY`."""
    assumed: bool = False
    """A reader takes it for granted, so a summary of many runs says if none of them has made it."""
    optional: bool = False
    """Its subject need not occur in a run, and nobody misses the check then."""
    why_empty: str = ""
    """The code of the reason, if a run may leave it without anything to check although its reader expects it."""
    of_linearizability: bool = False
    """A history of our own nodes is linearizable if all checks with this flag hold."""


STOP: Final = "[stop]"
RECOVERY: Final = "recovery_s"
"""Two limits outside [require]: a table of the scenario, and an attribute of another program's adapter."""

LINEARIZABLE: Final = "general_linearizable"
WHILE_SLOW: Final = "progress_while_slow"
FAILED_OVER: Final = "failed_over"
UNSYNCED: Final = "loss_of_unsynced_data"
UNFLUSHED: Final = "loss_of_unflushed_writes"

_REGISTERS: Final = Needs.WRITE | Needs.READ | Needs.COMPARE_AND_SET
_QUALITY: Final = CheckKind(
    "the model ranks as well as without failures",
    of_time=True,
    keys=("max_quality_change", "max_quality_below_reference"),
    why_empty="no_quality_limit",
)


def _of_time(question: str, *keys: str, needs: Needs = Needs.NOTHING, assumed: bool = False, why_empty: str = "") -> CheckKind:
    return CheckKind(question, needs, of_time=True, keys=keys, assumed=assumed, why_empty=why_empty)


CHECKS: Final = {
    # Safety, by the logs of our own nodes
    "writes_in_log": CheckKind("acknowledged writes are in the log", of_linearizability=True),
    "results_match": CheckKind("writes got the right results", of_linearizability=True),
    "exactly_once": CheckKind("each write took effect once", of_linearizability=True),
    "refused_stay_out": CheckKind("refused writes had no effect", Needs.WRITE, optional=True, of_linearizability=True),
    "answers_match": CheckKind("queries got the right answers", Needs.QUERIES, of_linearizability=True),
    "chain_values_match": CheckKind("replies had the right hash of the log", of_linearizability=True),
    "real_time_order": CheckKind("the order of the log agrees with real time", of_linearizability=True),
    "places_unique": CheckKind("each write has its own position in the log", of_linearizability=True),
    "chains_agree": CheckKind("all replies came from the same log", of_linearizability=True),
    "bounded_within_age": CheckKind("bounded answers were recent enough", optional=True),
    "ages_true": CheckKind("answers were as recent as they claimed", Needs.QUERIES),
    "tiers_true": CheckKind("answers were rightly called fresh or stale", Needs.QUERIES),
    "sessions_true": CheckKind("each client wrote in its own session"),
    "folders_agree": CheckKind("all nodes have the same log"),
    "replicas_complete": CheckKind("every node has every acknowledged write", Needs.WRITE),
    "digests_equal": CheckKind("all nodes end with the same state"),
    "damage_repaired": CheckKind("damaged journals were repaired", why_empty="damaged_nodes_left"),
    "no_surprise": CheckKind("all nodes kept running"),
    "oracles_silent": CheckKind("every step kept the protocol's rules"),
    "memory_under_attack": CheckKind("the attack cost too much memory"),
    # Safety of BFT
    "one_word_a_round": CheckKind("honest nodes voted once in each round"),
    "words_signed": CheckKind("votes and timeouts were signed"),
    "words_on_disk": CheckKind("votes and timeouts were stored"),
    "members_rejoined": CheckKind("members rejoined after the loss of their disks"),
    "blame_on_liars": CheckKind("all evidence names Byzantine nodes"),
    "leaders_in_turn": CheckKind("every block came from the leader of its round"),
    # Safety, by what clients saw
    "writes_kept": CheckKind("acknowledged writes are kept", Needs.WRITE | Needs.INTACT_MAJORITY, assumed=True),
    "overwrites_kept": CheckKind("acknowledged overwrites are kept", Needs.WRITE | Needs.INTACT_MAJORITY, assumed=True),
    LINEARIZABLE: CheckKind("reads can be stale", _REGISTERS | Needs.INTACT_MAJORITY, assumed=True),
    "reads_were_written": CheckKind("reads return only values that were written", _REGISTERS),
    # What a run has exposed the nodes to. These checks never fail.
    UNSYNCED: CheckKind("the loss of unsynced data does harm", assumed=True),
    UNFLUSHED: CheckKind("the loss of unflushed writes does harm", assumed=True),
    FAILED_OVER: CheckKind("a failover works", assumed=True),
    "others_served": CheckKind("the other nodes go on without one"),
    "mixed_versions": CheckKind("two versions work together", assumed=True),
    "learning": CheckKind("the model goes on learning"),
    "all_cuts": CheckKind("the cluster survives all planned cuts"),
    "loss_at_every_cut": CheckKind("recent writes survive every cut"),
    "cut_between_write_and_fsync": CheckKind("a cut between a write and its fsync does harm"),
    "compare_and_set": CheckKind("compare-and-set works"),
    # Only `verify` of a script has these. The last two name what it has left out, and never fail.
    "writes_on_quorum": CheckKind("each write was on a quorum of disks when it was acknowledged"),
    "refusals_told": CheckKind("writes that changed nothing looked like successes"),
    "all_operations": CheckKind("all operations were right"),
    "linearizable_reads": CheckKind("reads are linearizable"),
    # Time
    "all_recovered": _of_time("all nodes recover", RECOVERY, needs=Needs.INTACT_MAJORITY, assumed=True),
    "write_outages": _of_time("a cut stops writes for too long", "max_outage_ms", needs=Needs.WRITE, assumed=True),
    "progress_during_faults": _of_time(
        "writes go on during a fault", "max_progress_ms", needs=Needs.WRITE, assumed=True, why_empty="no_progress_due"
    ),
    WHILE_SLOW: _of_time("writes go on while every quorum is slow", "max_progress_ms"),
    "progress_after_heals": _of_time("writes resume soon after a fault", "max_progress_ms", needs=Needs.WRITE, assumed=True),
    "writes_in_time": _of_time("writes were quick enough", "max_write_ms", "min_writes_in_time", needs=Needs.WRITE),
    "writes_settled": _of_time("every write got an outcome"),
    "rank_requests_answered": _of_time("all rank requests were answered", "rank_requests_may_fail", needs=Needs.QUERIES),
    "reads_answered": _of_time("reads that accept any state were answered", "rank_requests_may_fail"),
    "answered_in_time": _of_time("enough requests were answered in time", "min_in_time", needs=Needs.READ),
    "fresh_again": _of_time("answers were soon fresh again", "max_recovery_s"),
    "went_to_its_end": _of_time("goodput stayed above the limit in [stop]", STOP, needs=Needs.WRITE | Needs.READ),
    "latency_under_attack": _of_time("the attack raised the latency", "max_times_slower", needs=Needs.CONTROL),
    "leader_under_attack": _of_time("the attack caused elections", "max_times_slower", needs=Needs.CONTROL),
    "poison_alarm": _of_time("the poison raised an alarm"),
    "poison_gone": _of_time("the rollback removed the poison"),
    "quality_restored": _of_time("the model ranks well again after the rollback", "min_quality_restored"),
    "hr_at_10": _QUALITY,
    "ndcg_at_10": _QUALITY,
}


def kind_of(name: str) -> CheckKind:
    """Return the entry of a check. One that only another release knows counts as a check of safety."""
    return CHECKS.get(name) or CheckKind(f"{name} holds")


def needing(needs: Needs) -> list[str]:
    """Return the names of the checks that rely on any of these."""
    return [name for name, kind in CHECKS.items() if kind.needs & needs]
