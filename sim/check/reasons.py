"""Why a run is void, or why a check was not made. A reason is a code with values. Decisions read only those, so the sentences
here can be reworded freely. The codes are stored in `verdict.json`, and must stay."""

from typing import Any, Final, TypedDict


class Reason(TypedDict):
    """A key of `SENTENCES`, and the values for its fields. A value may be another reason, or a list."""

    code: str
    values: dict[str, Any]


BUSY_MACHINE: Final = "the machine was too busy"
"""The manual promises that the sentences of `STALLED` begin like this."""
STALLED: Final = ("busy_during_check", "busy_for_checks", "busy_at")
"""The codes that blame the machine."""
_MORE_TIME: Final = "To allow more than {limit_s:g} s, set `recovery_s` in the system's class"

SENTENCES: Final = {
    "quoted": "{text}",
    # The run has missed the key of [require] with this name.
    "min_cuts": "{happened} power cuts happened, {required} are required",
    "leader_cut": "no cut hit the leader's domain",
    "cut_between_write_and_fsync": "no cut fell between a write and its fsync",
    "unsynced_bytes": "no cut dropped an unsynced byte",
    "min_writes_per_s": "the drill sent only {sent} writes a second around cut {cut}, but the scenario requires {required}",
    # The machine has stalled.
    "busy_during_check": BUSY_MACHINE + ": during the longest delay, {measured}. Found: {detail}",
    "busy_for_checks": BUSY_MACHINE + " for a fair result of {checks}: during the longest delay, {measured}",
    "busy_at": BUSY_MACHINE + " {when}: {measured}",
    # A check had nothing to look at.
    "needed_check_empty": "the check {check} had nothing to check",
    "empty": "it had nothing to check ({detail})",
    "nothing_to_look_at": "the run gave this check nothing to look at",
    "few_writes_around_cuts": "too few writes were sent around the cuts",
    "no_quality_limit": "the run went beyond the promise, or its [require] max_quality_change allows any change",
    "no_progress_due": "the faults were too short, left no healthy quorum, or did not require it",
    "damaged_nodes_left": "the damaged nodes were no longer members at the end",
    # A cut or fault has tested nothing.
    "unsteady": "the load was not served well enough before the first fault: {measured}",
    "faults_missing": "{happened} faults happened, the scenario has {planned}",
    "cuts_missing": "the load ended after {happened} of the scenario's {planned} cuts",
    "no_effect": "{fault} had no effect: {why}",
    "nothing_dropped": "no byte or packet was dropped",
    "nothing_delayed": "no byte or packet was delayed",
    "change_unfinished": "the change was not finished in time",
    "no_fake_interaction": "no interaction of a fake user was acknowledged",
    "node_dark": "its node had no power",
    "harmless_fault": "{fault} could do no harm: {why}",
    "harmless_cut": "cut {cut} (of {domain}) could do no harm: {why}",
    "load_ended": "the load had ended",
    "same_members": "these were the members already",
    "no_member": "{nodes} was no member, or had lost its files",
    "no_member_in_domain": "its nodes were no members, or had lost their files",
    "leader_down": "there was no leader, because {leader} was down already",
    "no_write_under_way": "no write was under way",
    "no_sync_waited": "no write was under way, so no sync had to wait",
    "no_write_arrived": "no write could reach {nodes}, so no sync had to wait",
    "nothing_to_lose": "no write had been acknowledged before any cut, so none could be lost",
    "never_lied": "the Byzantine node {node} ({strategy}) never sent a message that an honest node would not have sent",
    "harmless_poison": (
        "the poison did no harm: NDCG@10 among all items is {poisoned:.4f} during the attack ({clean:.4f} without it)"
    ),
    # The nodes have deleted what the checks need.
    "archive_full": (
        "{nodes} deleted entries of this run, so only a part of it was checked; to keep them, raise `archive_bytes` in the "
        "scenario's [cluster] storage"
    ),
    "log_not_kept": (
        "{count:,} operations came before entry {first:,} and were not checked, because the nodes no longer have the log before "
        "that; they delete it after a `forget`, and otherwise keep it with `archive = true` under [storage] in their config.toml"
    ),
    # A drill of our own nodes has left a check out.
    "no_digests": "the nodes of this protocol do not hash their states, so only their logs were compared",
    "switched_off": "[require] {key} is 0",
    "short_deadline": "a write may take {write_s:.1f} s in so slow a cluster, but the load's deadline_s is {deadline_s:g}",
    "one_version": "the nodes were only restarted; for an upgrade, give --before with a checkout of another version",
    "no_control": "there was no fault of kind busy to compare the attack with",
    "memory_unknown": "the memory of the nodes could not be measured",
    "attached": "the cluster ran before the drill, so its log has commands of other clients",
    "log_begins_later": "the log before entry {first:,} is gone",
    "model_kept": "the model had data before the drill, so the writes changed nothing (--train lets them train it for good)",
    "no_return_of_power": "no power came back during the load",
    # A script's cluster has left a check out.
    "nothing_recorded": "no client of this cluster object has recorded an operation",
    "unrecorded": "{count:,} operations were not recorded, because of `record=False` or the limit of the recording",
    "log_incomplete": "the disks lack entries of the log, so it cannot be replayed",
    "no_first_snapshot": "the beginning of the log is gone, and no snapshot could be loaded in its place",
    "before_first_entry": "{count:,} of them came before entry {first:,}, and the nodes no longer have the log before that",
    "plugin_missing": "this script cannot load the cluster's own code, and so cannot replay the log ({error})",
    "code_changed": "the machine's code or Python has changed since the log began, so no one version can replay all of it",
    "commit_unknown": "for {count:,} of the latest operations, the disks do not show a commit; call `wait_caught_up` first",
    "syncs_unseen": "only a VirtualCluster can see all disks at that moment",
    "holders_unknown": "for {count:,} of the writes, the harness cannot tell which disks had them",
    "no_answer": "no query was answered",
    "no_linearizable_read": "no linearizable query was answered",
    "other_writers": "the log may have commands that were not recorded",
    "no_digest_reported": "no running node has reported a digest of its state since the last write",
    "nothing_compared": "nothing was compared, because no entry is in the folders of two nodes",
    # Another program: cuts and faults
    "no_limit": "no limit is set for this system (state [require] {key} in a scenario of your own)",
    "only_killed": "no unsynced data was dropped: {why}",
    "unflushed_kept": "a drill's cut keeps what O_DIRECT wrote without a flush (the crash test loses it)",
    "no_trap": "a cut cannot wait for this moment in another program",
    "freshness_unknown": "another program does not say how fresh its answers are",
    "foreign_files": "the logs and the state of another program cannot be read",
    "majority_damaged": "the files of {nodes} were damaged, and no majority was intact",
    "idle_before_all_cuts": "no write was acknowledged shortly before any cut",
    "idle_before_cuts": "no write was acknowledged shortly before cut {cuts}",
    "idle_during_faults": "no write was acknowledged during any fault, or shortly before",
    "cut_too_early": "cut {cut} came before the system had recovered from the one before. " + _MORE_TIME,
    "recovery_unfinished": "the time for the recovery ran out before the nodes agreed: {late}. " + _MORE_TIME,
    "no_failover": "no failover was tested by {misses}",
    "others_did_not_serve": "{misses}",
    # Another program: writes
    "system_never_wrote": "the system acknowledged no write ({errors})",
    "no_write": "no write was acknowledged",
    "no_overwrite": "no overwrite was acknowledged",
    "not_read_back": "the acknowledged writes could not be read back: {why}",
    "no_node_read": "no node could be read at the end",
    "nodes_unread": "{nodes} could not be read",
    "no_agreement": "the nodes never agreed: {obstacle}",
    "overwrites_unread": "the release that made this run did not read overwritten keys back",
    "copies_unknown": "the adapter does not declare `reads_own_copy`, so one node may have answered for all",
    # Another program: reads
    "stale_reads_allowed": "--allow-stale-reads was given",
    "not_promised": "the system does not promise it; a scenario with a partition checks it all the same",
    "no_value_read": "no read of a register returned a value",
    "search_unfinished": "the search for an order did not end: {why}",
    "no_register_read": "no read of a register was answered ({error})",
    "no_register_written": "no write of a register was acknowledged",
    "no_late_read": "no read of a register was answered after the last cut or fault began",
    "node_never_read": "{node} never answered a read ({error})",
    "no_stale_read_possible": "no stale read was possible: {why}",
    "no_violation_but": "no violation was found, but {why}",
    "silent_during_faults": "no read was answered during any fault",
    "silent_during": "no read was answered during {fault}",
    "nothing_changed": "the other nodes changed no register while {fault} cut off {nodes}",
    "not_asked": "{fault} ended before {nodes} was asked for a register that the other nodes had changed",
    "not_serving": "{nodes} was not serving when {fault} cut it off, so it could not have given a stale answer",
    # Another program: its adapter
    "adapter_bug": "the adapter's `{method}` has a bug: {example}",
    "adapter_never_succeeded": "the adapter's `{method}` never succeeded: {example}",
    "adapter_doubted": "{check} may have failed because of the adapter's `write` ({example})",
    "doubtful_failure": "{example}. Found: {detail}",
    "no_result": "the drill {scenario} has no result",
}
CLAUSES: Final = {"busy_during_check": BUSY_MACHINE, "no_violation_but": "{why}", "no_failover": "none happened in {misses}"}
"""Shorter forms, for the reasons whose sentence cannot follow "because"."""


def because(code: str, **values: Any) -> Reason:
    """Return a reason."""
    return Reason(code=code, values=values)


def in_words(reason: Reason, *, as_clause: bool = False) -> str:
    """Return the sentence of a reason."""
    code, values = reason["code"], reason["values"]
    form = CLAUSES[code] if as_clause and code in CLAUSES else SENTENCES.get(code, code)
    return form.format_map({name: _shown(value) for name, value in values.items()})


def _shown(value: Any) -> Any:
    if isinstance(value, list):
        separator = "; " if value and isinstance(value[0], dict) else ", "
        return separator.join(str(_shown(item)) for item in value)
    return in_words(because(value["code"], **value["values"])) if isinstance(value, dict) else value
