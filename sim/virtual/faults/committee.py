"""The faults around changes of a BFT committee: operators who ask for one change after the other, mishaps that are aimed at the
steps of each change, and a Byzantine member that attacks them.

Every roster tolerates the damage and the lies that the other faults of the plan may cause, whenever these happen.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any, Final

from consensus.bft.core import BftCore
from consensus.bft.messages import Certificates, CheckpointVote, Handover, RollCall
from consensus.bft.roster import Roster
from node.protocol import ChangeCommittee, Consistency, Query
from node.state.state import WatchedState
from sim.faults.byzantine.committee import CLUSTER, max_byzantine, notary, roster_of
from sim.faults.byzantine.epochs import USURPER, Turncoat
from sim.faults.catalogue import COMMITTEE, IN_PLANS, MISHAPS
from sim.faults.fault import FaultError, Params, Topology
from sim.virtual.base_world import BaseWorld
from sim.virtual.context import ActiveFault, Course
from sim.virtual.faults.byzantine import be_byzantine
from sim.virtual.faults.kind import built_in
from sim.virtual.faults.members import Operator
from sim.virtual.hosts.host import Host

POLL_US: Final = 20_000
ASK_AGAIN_US: Final = 300_000
"""Operators repeat their requests this often, because a member forgets them when it restarts."""
REQUEST_S: Final = 1
"""A request holds for so many seconds, so that those of operators who have given up expire during the run."""
PATIENCE_US: Final = 2_000_000
"""Operators give up a change after this long."""
HOPELESS_US: Final = 500_000
"""How long they try a change that must not happen."""
CUT_OFF_US: Final = 1_200_000
"""How long nodes are kept from the news. Clients write at least once in this time."""
SIZES: Final = (3, 4, 4, 4, 4, 4, 4, 5, 6, 7)
"""The sizes of committees. Most are small, because the cost of a run grows with the square of the size."""
LEAST_NODES: Final = 4
"""Nodes are not switched off for good if fewer working ones than this would be left."""
LEFT: Final = "has left the committee"
_INTEGER_FORMATS: Final = ((0xCC, 1), (0xCD, 2), (0xCE, 4), (0xCF, 8), (0xD0, 1), (0xD1, 2), (0xD2, 4), (0xD3, 8))
"""The ways in which msgpack can write a small number: (first byte, number of further bytes)."""

type _Step = Callable[[BftCore, int], object]
_STEPS: Final[dict[str, _Step]] = {
    "consent sent": lambda core, epoch: core.node in (core.observe().facts["change"] or {}).get("consents", ()),
    "end voted for": lambda core, epoch: _has_voted_for_end(core),
    "end committed": lambda core, epoch: core.final_index,
    "last snapshot taken": lambda core, epoch: 0 < core.final_index == core.ledger.transfer.snapshot_index,
    "handover known": lambda core, epoch: core.committee.epoch > epoch,
    "first state fetched": lambda core, epoch: core.ledger.lacks_state,
}
"""Step of a change -> (core, the epoch that ends) -> whether a node has reached it. What it has recorded in the turn in which it
does so is not durable yet."""


def _has_voted_for_end(core: BftCore) -> bool:
    vote = core.state.last_signed.vote
    placed = None if vote is None else core.tree.get(vote.block)
    return placed is not None and placed.block.ending is not None


def _has_failed_dry_run(host: Host) -> bool:
    core = _core(host)
    return core is not None and bool((core.observe().facts["change"] or {}).get("disagreement"))


def _core(host: Host) -> BftCore | None:
    core = None if host.replica is None else host.replica.core
    return core if isinstance(core, BftCore) else None


def has_first_state(host: Host, epoch: int) -> bool:
    """Whether a node is in this epoch, and has the state with which it began, or a later one, on its disk."""
    core = _core(host)
    if core is None or core.committee.epoch != epoch:
        return False
    return core.ledger.transfer.snapshot_index >= core.committee.start_index


def ask_members(world: BaseWorld, roster: Roster | None, members: Sequence[str], running: ActiveFault | None = None) -> None:
    """Let the operators of these members ask for a roster, or withdraw their requests."""
    assert world.lineage is not None
    if roster is not None:
        world.lineage.requested[roster.digest()] = roster  # at once, so that other faults allow for it
    message = ChangeCommittee(1, b"" if roster is None else roster.encode(), REQUEST_S)
    for name in members:
        host = world.hosts[name]
        host.hear_client((Operator(host, running), message))


def _at_risk(world: BaseWorld) -> tuple[set[str], set[str]]:
    """Returns the nodes that have failed or may fail for good, and those of them that are or may become Byzantine."""
    liars = set(world.byzantine)
    failed = {host.name for host in world.hosts.values() if host.lost or host.forgot}
    for running in world.running:
        entry, params = IN_PLANS.get(running.fault.kind), running.fault.params
        if entry is not None and entry.lies:
            liars.add(params["node"])
        elif entry is not None and entry.damages and not params.get("rejoin"):
            failed.add(params["node"])
    return failed | liars, liars


def _may_join(world: BaseWorld, host: Host) -> bool:
    """Whether a node answers roll calls when all is repaired. A follower that has forgotten what it signed never does."""
    assert world.lineage is not None
    is_sound = host.judged and host.name not in world.damage.harmed
    return is_sound and not (host.lost or host.forgot or host.name in world.lineage.turncoats)


def draw_roster(world: BaseWorld, rng: Random) -> Roster:
    """Returns a roster that can follow the present one: with as many new members as possible, or with any."""
    assert world.lineage is not None
    present = world.lineage.newest
    failed, liars = _at_risk(world)
    nodes = [name for name, host in world.hosts.items() if name in present.names or _may_join(world, host)]
    for _ in range(20):
        rng.shuffle(nodes)
        order = rng.choice(("any", "new first", "liars first"))
        if order == "new first":
            nodes.sort(key=lambda name: name in present.names)
        elif order == "liars first":
            nodes.sort(key=lambda name: name not in liars)
        names = nodes[: rng.choice(SIZES)]
        lie = rng.randint(0, max_byzantine(len(names))) if rng.random() < 0.2 else max_byzantine(len(names))
        stop = (len(names) - lie - 1) // 2
        if len(failed.intersection(names)) <= stop and len(liars.intersection(names)) <= lie and stop:
            domains = world.plan.power_domains if "switch_height" in world.plan.timing else {}
            return roster_of(present.epoch + 1, names, notary(tuple(world.names), world.plan.clients), (stop, lie), domains)
    return replace(present, epoch=present.epoch + 1)


class _Changes:
    """The course of the fault `committee`."""

    def __init__(self, world: BaseWorld, running: ActiveFault) -> None:
        if world.lineage is None:
            raise FaultError(f"{running.fault}: it needs the protocol bft, and a plan with founders")
        self._world, self._running = world, running
        self._lineage = world.lineage
        self._rng, self._params = running.rng, running.fault.params
        self._keys = notary(tuple(world.names), world.plan.clients)
        self._deaf: list[Host] = []
        self._odd: dict[str, int] = {}
        """Node whose snapshots have other bytes -> which of `_INTEGER_FORMATS` it uses."""
        self._aim: tuple[str, int, Sequence[str]] | None = None
        """(step, the epoch that ends, nodes): power is cut when one of these nodes reaches the step."""
        self._dismissed_epoch = self._lineage.newest.epoch

    def run(self) -> Course:
        world = self._world
        world.observers.acted.append(self._watch_step)
        try:
            while True:
                yield from self._change(self._rng.choice(self._params["mishaps"] or ["none"]))
                yield from self._wait(self._params["pace"])
        finally:
            if self._watch_step in world.observers.acted:
                world.observers.acted.remove(self._watch_step)
            self._end_deafness()
            self._odd = {}
            for name in self._lineage.turncoats:
                self._switch_off(world.hosts[name])

    def _wait(self, limit_us: int, done: Callable[[], bool] = lambda: False) -> Course:
        """Do the operators' routine work until `done` returns true, but at most for this long."""
        for _ in range(0, limit_us, POLL_US):
            if done():
                return
            yield POLL_US
            self._keep_committees()
            self._dismiss_those_who_left()

    # -------------------------------------------------------------------------------------------------- one change

    def _change(self, mishap: str) -> Course:
        world, rng, present = self._world, self._rng, self._lineage.newest
        roster, members = draw_roster(world, rng), list(present.names)
        rng.shuffle(members)
        new = [name for name in roster.names if name not in members]
        wishes, patience_us = [(roster, members)], PATIENCE_US
        if mishap == "minority":
            wishes, patience_us = [(roster, members[: present.quorum - 1])], HOPELESS_US
        elif mishap == "discord":
            half = rng.randrange(1, len(members) + 1)
            wishes, patience_us = [(roster, members[:half]), (draw_roster(world, rng), members[half:])], HOPELESS_US
        elif mishap == "withdrawal":
            patience_us = rng.choice((POLL_US, 6 * POLL_US, HOPELESS_US))
        elif mishap == "wrong key" and new:
            wishes, patience_us = [(self._with_wrong_key(roster, rng.choice(new)), members)], HOPELESS_US
        elif mishap == "unready":
            # One new member, or so many of the next committee that the others are no quorum.
            victims = new[:1] or rng.sample(roster.names, len(roster.names) - roster.quorum + 1)
            hears_calls = bool(new) and rng.random() < 0.7
            self._deafen(victims, lambda message: (type(message) is RollCall) != hears_calls)
            self._lineage.requested[roster.digest()] = roster  # before the wait, so that none of its members is dismissed
            yield from self._wait(CUT_OFF_US // 2)
            patience_us = HOPELESS_US
        elif mishap == "stragglers":
            self._deafen(members[1:], _shows_end_of_epoch)
        elif mishap == "unequal snapshots" and self._make_snapshots_unequal(members):
            patience_us = CUT_OFF_US
        elif mishap == "power cut":
            step, nodes = rng.choice(list(_STEPS)), [*members, *new]
            self._aim = (step, present.epoch, nodes if rng.random() < 0.5 else [rng.choice(nodes)])
            if step == "first state fetched":
                # Without the blocks, a node gets the handover before it has the state.
                self._aim = (step, present.epoch, nodes)
                self._deafen_at_consent(rng.sample(roster.names, rng.randint(1, len(roster.names))))

        def has_changed() -> bool:
            return self._lineage.newest is not present

        for waited_us in range(0, patience_us, ASK_AGAIN_US):
            if not has_changed():
                for wanted, asked in wishes:
                    ask_members(world, wanted, asked, self._running)
                yield from self._wait(min(ASK_AGAIN_US, patience_us - waited_us), has_changed)
        if self._odd and any(_has_failed_dry_run(world.hosts[name]) for name in members):
            self._running.took_effect("a change that could not be finished was refused")
        if has_changed():
            self._running.took_effect("changed the committee")
            yield from self._ask_stragglers(members) if mishap == "stragglers" else self._wait(5 * POLL_US)
        elif mishap == "withdrawal" or rng.random() < 0.5:  # otherwise the requests expire
            ask_members(world, None, members)
        self._aim, self._odd = None, {}
        self._end_deafness()

    def _make_snapshots_unequal(self, members: Sequence[str]) -> bool:
        """Let just so many honest members encode their snapshots in ways of their own that no quorum agrees. If the epoch ends
        now, writes stop for good. Returns whether that was possible."""
        world, present = self._world, self._lineage.newest
        _, liars = _at_risk(world)
        able = [name for name in members if name not in liars and has_first_state(world.hosts[name], present.epoch)]
        count = len(members) - present.quorum + 1
        # After an earlier request in this epoch, the members may rightly rely on a dry run from before this fault.
        if len(able) < count or self._lineage.possible():
            return False
        self._odd = {name: number % len(_INTEGER_FORMATS) for number, name in enumerate(able[:count])}
        for name in self._odd:
            self._watch_step(world.hosts[name])
        return True

    def _rewrite(self, name: str, index: int, head: bytes) -> bytes:
        """Encode the first number of a snapshot, its version, in more bytes than it needs."""
        if name not in self._odd:
            return head
        self._lineage.odd_snapshots.add((name, index))
        marker, size_bytes = _INTEGER_FORMATS[self._odd[name]]
        return head[:1] + bytes([marker]) + head[1:2].rjust(size_bytes, b"\0") + head[2:]

    def _with_wrong_key(self, roster: Roster, name: str) -> Roster:
        key = self._keys.client("a key that no node has").public
        return replace(roster, members=tuple(replace(one, key=key) if one.name == name else one for one in roster.members))

    def _ask_stragglers(self, members: Sequence[str]) -> Course:
        """Ask the old members for linearizable reads while the new committee acknowledges writes. The oracle `TrueAges` judges
        their answers."""
        world = self._world
        query = bytes(world.machine.workload("operator", self._rng).query())
        for _ in range(0, CUT_OFF_US, ASK_AGAIN_US):
            yield from self._wait(ASK_AGAIN_US)
            for name in members:
                host = world.hosts[name]
                host.hear_client((Operator(host), Query(1, int(Consistency.LINEARIZABLE), 0, ASK_AGAIN_US, query)))

    def _deafen(self, names: Sequence[str], is_lost: Callable[[Any], bool]) -> None:
        for name in names:
            host = self._world.hosts[name]
            host.hears_only = lambda sender, message: not is_lost(message)
            self._deaf.append(host)

    def _deafen_at_consent(self, names: Sequence[str]) -> None:
        """Keep the last blocks of the epoch from those of these nodes that are not members yet."""
        world, present = self._world, self._lineage.newest
        cores = [_core(world.hosts[name]) for name in present.names]

        def is_lost(message: Any) -> bool:
            is_ending = any(core is not None and _has_voted_for_end(core) for core in cores)
            return is_ending and type(message) is Certificates and message.epoch == present.epoch

        self._deafen([name for name in names if name not in present.names], is_lost)

    def _end_deafness(self) -> None:
        for host in self._deaf:
            host.hears_only = None
        self._deaf = []

    def _watch_step(self, host: Host) -> None:
        if host.name in self._odd and host.replica is not None:  # it may have restarted
            assert isinstance(host.replica.state, WatchedState)
            host.replica.state.rewrite = partial(self._rewrite, host.name)
        if self._aim is None:
            return
        step, epoch, nodes = self._aim
        core = _core(host)
        if core is None or host.name not in nodes or not _STEPS[step](core, epoch):
            return
        self._aim = None
        place = self._rng.choice((host.name, self._world.power.places()[0]))
        self._running.took_effect(f"power cut: {step}")
        self._world.timeline.after(self._rng.choice((0, 0, self._rng.randrange(5_000))), self._cut_power, place)

    def _cut_power(self, place: str) -> None:
        world = self._world
        for name in world.power.cut(place):
            world.hosts[name].cut_power(self._running)
        world.timeline.after(self._rng.randrange(5_000, 200_000), self._restore_power, place)

    def _restore_power(self, place: str) -> None:
        for name in self._world.power.restore(place):
            self._world.hosts[name].boot()

    # ------------------------------------------------------------------------------------------- after a change

    def _keep_committees(self) -> None:
        """Like a real node, each one writes its handovers beside its configuration a moment after it has got them."""
        for host in self._world.hosts.values():
            core = _core(host)
            if core is not None and self._params["keeps"]:
                self._lineage.kept[host.name] = core.committee.epoch - 1

    def _dismiss_those_who_left(self) -> None:
        world, lineage = self._world, self._lineage
        present = lineage.newest
        if self._dismissed_epoch == present.epoch:
            return
        failed, _ = _at_risk(world)
        if not all(has_first_state(world.hosts[name], present.epoch) for name in present.names if name not in failed):
            return
        lineage.established_epoch = present.epoch
        # A client that knows only nodes that are gone needs a new configuration.
        if world.oldest_client_epoch() < present.epoch:
            return
        self._dismissed_epoch = present.epoch
        wanted = {*roster.names for roster in lineage.needed()}
        left = [name for name in lineage.rosters[-2].names if name not in wanted and not world.hosts[name].lost]
        working = [name for name, host in world.hosts.items() if _may_join(world, host) and name not in (*failed, *left)]
        if not left or len(working) < LEAST_NODES or self._rng.random() >= self._params["dismissals"]:
            return
        others = [host.name for host in world.hosts.values() if not host.lost and host.name not in lineage.turncoats]
        # Those who have left can mislead a node that knows only their epoch, as after the loss of its disk.
        if all(lineage.kept.get(name, 0) == len(lineage.handovers) for name in others):
            self._turn_byzantine(left)
            return
        for name in left:
            self._switch_off(world.hosts[name])
        self._running.took_effect("switched off those who left")

    def _switch_off(self, host: Host) -> None:
        host.stop_lying()
        host.cut_power()
        host.lost = LEFT

    def _turn_byzantine(self, left: list[str]) -> None:
        world, lineage = self._world, self._lineage
        old, present = [roster.committee(CLUSTER) for roster in lineage.rosters[-2:]]
        keys = {name: self._keys.signer(name) for name in left}
        rival = roster_of(present.epoch, left, self._keys)
        assert world.protocol.context is not None
        for name in left:
            own = replace(world.protocol.context(world, name, self._rng), committee=present)
            lineage.turncoats.append(name)
            world.hosts[name].stop_lying()
            world.hosts[name].lie(Turncoat(own, old, keys, rival), self._running)
        self._running.took_effect("those who left turned Byzantine")


def _shows_end_of_epoch(message: Any) -> bool:
    return type(message) in (CheckpointVote, Handover) or (type(message) is Certificates and bool(message.checkpoint))


def _committee(world: BaseWorld, running: ActiveFault) -> Course:
    """Operators ask for one change after the other, with pauses of `pace` microseconds. Each has one of the `mishaps`. `keeps`:
    whether nodes keep the committees beside their configuration. `dismissals`: share of the changes after which those who have
    left are switched off for good, or turn Byzantine if all nodes keep the committees."""
    return _Changes(world, running).run()


def _draw(rng: Random, topology: Topology) -> Params:
    mishaps = [name for name in MISHAPS if rng.random() < 0.5]
    return {
        "pace": rng.choice((POLL_US, 300_000, 1_000_000)),
        "mishaps": [*mishaps, *rng.choice((["none"], ["power cut"] * 4, ["none", "power cut"]))],
        "keeps": rng.random() < 0.5,
        "dismissals": rng.choice((0.0, 0.3, 1.0)),
    }


def _usurper(world: BaseWorld, running: ActiveFault) -> Course:
    if world.lineage is None:
        raise FaultError(f"{running.fault}: it needs the protocol bft, and a plan with founders")
    return be_byzantine(world, running, USURPER)


KINDS: Final = (
    built_in(COMMITTEE, _committee, _draw),
    built_in(USURPER, _usurper, lambda rng, topology: {"node": rng.choice(topology.liars or topology.damageable)}),
)
