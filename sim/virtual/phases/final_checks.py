"""Checks after a simulated run. The committed log is replayed from the beginning, and the history of the clients and the states
of the nodes must match it.
"""

import dataclasses
from typing import Final

from node.io.config.plugins import is_plugin
from node.replica.output_check import check_records
from sim.check.formats import convert
from sim.check.general import Outcome, check_history
from sim.check.history import Operation
from sim.check.run.acknowledged_writes import replay_history
from sim.check.run.all_checks import check_answers
from sim.check.run.linear import Positions
from sim.check.run.replicated import NodeState
from sim.virtual.base_world import BaseWorld
from sim.virtual.determinism.timeline import MILLION
from sim.virtual.oracles.oracle import Violation, committed, explain_states

GENERAL_EVERY: Final = 8
"""Of the runs with the key-value store, one in this many is also checked by the general checker (`sim.check.general`), which
searches for a valid order of the operations. That takes about as long as all other checks together."""
GENERAL_BUDGET_S: Final = 0.5
"""Time limit of the general checker in seconds. Nearly all histories take milliseconds. If the time is not enough, for example
because many writes on one key have an unknown outcome, the run passes, and its notes say so."""
CLOCK_ROUNDING_US: Final = 2
"""An age is the difference of two readings of a clock, each of which is rounded to a microsecond."""

LONG_ENTRY_BYTES: Final = 250
"""The check for overdue snapshots counts at most this many bytes for each entry, because very long entries may arrive while a
snapshot is being written."""
SLOW_SNAPSHOT_US: Final = 10_000_000
"""A time in microseconds in which even the slowest simulated disk can write a snapshot."""
OVERDUE: Final = 4
"""A snapshot is overdue when the log has grown by this multiple of `Settings.snapshot_bytes` + LONG_ENTRY_BYTES."""


def check_run(world: BaseWorld) -> None:
    """Check the whole run. Every acknowledged write must be in the committed log where its reply said, and every answer must
    follow from that log. The order of the operations must agree with real time, and all nodes must have the state that results
    from the log. Checks nothing if no oracle has recorded the log. Raises Violation."""
    log = committed(world)
    if log is None:
        return
    state, positions = _check_history(world, log)
    history = world.history + _writes_in_own_guessed_sessions(world, positions)
    if world.plan.project_client:
        _check_no_extra_commands(history, positions)
    # The seeds on which a campaign runs the real client are all odd.
    is_sampled = world.plan.seed % GENERAL_EVERY == 0 or world.plan.project_client
    if world.plan.machine == "kv" and is_sampled:
        _check_linearizability(world, history)
    _check_states(world, state, len(log))
    _check_snapshots(world, log)


def check_state_records(world: BaseWorld) -> None:
    """Check that the journal can store the state of a plugin's core. A replica asks for it only after a snapshot, and many runs
    have none. Raises CoreFailed."""
    if not is_plugin(world.plan.protocol):
        return
    for host in world.hosts.values():
        if host.replica is None or not host.judged:
            continue
        try:
            check_records(host.replica.core.state_records(), "`state_records()`")
        except Exception as error:
            host.core_failed(error)


def check_stalled_run(world: BaseWorld) -> None:
    """Check what the clients were told in a run that has stopped making progress, so that the stall does not hide a wrong answer.
    Raises Violation."""
    if world.damage.harmed or world.damage.at_risk is not None:
        return  # a fault may excuse wrong answers, which only the rest of the run could have shown
    log = committed(world)
    if log is not None:
        _check_history(world, log)


def _check_history(world: BaseWorld, log: list[bytes]) -> tuple[NodeState, Positions]:
    """Compare the clients' operations with the committed log. Returns the state that results from the log, and where each
    command took effect."""
    state = NodeState(world.machine.make(), world.first_limits)
    replay = replay_history(log, state, world.history)
    answers = check_answers(
        world.history,
        replay.positions,
        fresh_limit_us=world.settings.fresh,
        age_slack_us=CLOCK_ROUNDING_US,
        by_true_clocks=_in_world_time(world),
    )
    for finding in (*replay.findings, *answers):
        if not finding.passed:
            text = f"{finding.problems} of {finding.counted}: {'; '.join(finding.examples[:2])}"
            raise Violation(f"history: {finding.name.replace('_', ' ')}", text + explain_states(world))
    if replay.acked_updates_lost:
        raise Violation("history: writes in log", f"{replay.acked_updates_lost} acknowledged writes are lost")
    return state, replay.positions


def _writes_in_own_guessed_sessions(world: BaseWorld, positions: Positions) -> list[Operation]:
    """Returns the guesses of hostile clients that may rightly have taken effect. A client that has repeated its request for a
    session can get a second one without knowing it, and is free to write there."""
    owners = {operation.session: operation.client for operation in world.history}
    effective = [guess for guess in world.guesses if (guess.session, guess.seq) in positions]
    return [guess for guess in effective if owners.get(guess.session) in (None, guess.client)]


def _check_no_extra_commands(history: list[Operation], positions: Positions) -> None:
    """Check that every command that took effect is a write of the history. The project's client numbers commands itself, and
    the history has only the last number of each. The other checks would miss a write that took effect under two numbers."""
    written = {(operation.session, operation.seq) for operation in history if operation.op == "write"}
    for (session, seq), (index, _) in positions.items():
        if (session, seq) not in written:
            text = f"command {session}:{seq} took effect at entry {index}, but its client has renumbered or disowned it"
            raise Violation("history: exactly once", text)


def _check_linearizability(world: BaseWorld, history: list[Operation]) -> None:
    """Run the general checker. It does not know the log, but searches for a valid order of the operations."""
    verdict = check_history(convert(history), budget_s=GENERAL_BUDGET_S)
    if verdict.outcome is Outcome.NOT:
        where = "" if verdict.failure is None else f" on key {verdict.failure.key!r}"
        raise Violation("history: general checker", f"no order of the operations{where} explains what the clients were told")
    world.notes[f"general checker: {verdict.outcome.name.lower()}"] += 1


def _in_world_time(world: BaseWorld) -> list[Operation]:
    """Returns the history with the ages of answers (how old their state was) in virtual time. A node measures ages with its own
    clock. If that clock was ever too slow, the age is increased as if the clock had always run at its slowest rate."""
    slow = {name: host.clock.slowest for name, host in world.hosts.items() if host.clock.slowest < 0}
    if not slow:
        return world.history
    found = []
    for operation in world.history:
        # With signed requests several nodes answer each query, and the accepted age may come from any of them.
        drift = slow.get(operation.node or "") if world.protocol.requests is None else min(slow.values())
        if drift is not None and operation.age_us is not None:
            operation = dataclasses.replace(operation, age_us=operation.age_us * MILLION // (MILLION + drift) + 1)
        found.append(operation)
    return found


def _check_states(world: BaseWorld, state: NodeState, last: int) -> None:
    """Check that every node that has applied the whole log, up to index `last`, has the state that results from it."""
    digest = state.digest()
    for host in world.hosts.values():
        replica = host.replica
        if replica is None or replica.state.applied_index != last or not host.judged:
            continue
        if host.name in (*world.damage.diverged, *world.witnesses):
            continue
        if replica.state.digest() != digest:
            text = f"{host.name} does not have the state that results from the log"
            raise Violation("final states", text + explain_states(world), [host.name])
        if replica.quarantined and host.name not in world.damage.excused:
            raise Violation("final states", f"{host.name}: {replica.quarantined}", [host.name])


def _check_snapshots(world: BaseWorld, log: list[bytes]) -> None:
    """Check that every node has taken a snapshot recently. Otherwise its journal would fill the disk. Protocols whose log says
    when to take snapshots, as that of every Byzantine protocol does, are not checked: they do not use `snapshot_bytes`."""
    if world.protocol.byzantine or not _overdue(world, log):
        return
    # A disk may still be busy with a snapshot that it began while it was slow.
    world.timeline.run_until(world.timeline.now + SLOW_SNAPSHOT_US, lambda: not _overdue(world, log))
    for name, (reached, size) in _overdue(world, log).items():
        raise Violation(
            "journal length",
            f"{name} has taken no snapshot since index {reached} of {len(log)}: it must take one after "
            f"{world.settings.snapshot_bytes} bytes, but the log has grown by more than {size}",
            [name],
        )


def _overdue(world: BaseWorld, log: list[bytes]) -> dict[str, tuple[int, int]]:
    """Returns the nodes that should have taken another snapshot: name -> (log index of the last one, bytes since then)."""
    most = OVERDUE * (world.settings.snapshot_bytes + LONG_ENTRY_BYTES)
    found: dict[str, tuple[int, int]] = {}
    if len(log) * LONG_ENTRY_BYTES <= most:
        return found
    for host in world.hosts.values():
        replica = host.replica
        if replica is None or replica.abilities.snapshots_at_checkpoints:
            continue
        if replica.quarantined or host.name in world.damage.diverged:
            continue
        reached = world.snapshots.get(host.name, 0)
        size = sum([min(len(entry), LONG_ENTRY_BYTES) for entry in log[reached:]])
        if size > most:
            found[host.name] = reached, size
    return found
