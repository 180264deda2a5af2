"""The parts of a run after the scheduled faults. First only a majority is healthy, and it must make progress. Then everything is
repaired, and all nodes must reach the same state.
"""

import dataclasses
from collections.abc import Callable
from random import Random
from typing import Final

from consensus.bft.roster import Roster
from consensus.bft.storage.mempool import IGNORED_US
from consensus.bft.timing import Timing as BftTiming
from consensus.core import CoreView
from consensus.raft import RaftCore
from consensus.raft import Timing as RaftTiming
from node.io.config.plugins import is_plugin
from node.protocol import Consistency
from sim.check.history import Operation
from sim.virtual.base_world import BaseWorld
from sim.virtual.context import RunFailed
from sim.virtual.faults.committee import ask_members, draw_roster, has_first_state
from sim.virtual.faults.lasting import add_permanent_fault, stay_byzantine
from sim.virtual.faults.members import Operator
from sim.virtual.hosts.host import TURN_US
from sim.virtual.oracles.oracle import Violation
from sim.virtual.oracles.raft_quorums import can_work, is_quorum, voters_of
from sim.virtual.records.lineage import LineageRecord
from sim.virtual.records.result import STALLED_BY

MEMBERS_AGAIN_US: Final = 300_000
"""Microseconds after which a change of the members is requested again."""
READ_TIMEOUT_US: Final = 200_000
"""Deadline of a linearizable read in microseconds."""
BYZANTINE_READ_TIMEOUT_US: Final = 1_500_000
"""The same for a plugin that tolerates Byzantine members. Its reads may have to wait for several rounds of an idle chain."""
ATTACK_SHARE: Final = 0.6
"""Share of the runs with hostile clients in which one of them attacks again after the scheduled faults."""
QUERY_WAIT_US: Final = 100_000
"""Microseconds without an answer after which a query is repeated."""
HEAD_START_US: Final = 500_000
"""Microseconds between the start of the attack and the first query."""
NOTICE_US: Final = 1_000_000
"""Microseconds after a repair within which a node on an older disk has heard from all peers, and so has got all evidence."""
HANDOVER_TIMEOUTS: Final = 3
"""A handover may take two of the configured election time-outs, after one for an attempt that was already under way."""


class Stuck(RunFailed):
    """The cluster makes no progress although the protocol promises it. The text says what each node and client waits for."""


class Healing:
    """Checks liveness after the scheduled faults have ended. Its methods raise Stuck or Violation if a check fails.

    *Diverged* nodes (`World.damage.diverged`) have a wrong state because a fault damaged their memory, or because they have
    installed the snapshot of such a node."""

    def __init__(self, world: BaseWorld) -> None:
        self._world = world
        self._limit = f"{world.plan.patience / 1e6:g} s"
        """The default limit of `wait`, for error texts."""

    def divergence_has_spread(self) -> bool:
        """Whether more nodes have diverged than the protocol tolerates, or, except with BFT, the leader has diverged. Then no
        replicated log can give correct answers; it can only detect the error. An undamaged node diverges if it installs a damaged
        node's snapshot before a comparison of state hashes reveals the error."""
        world = self._world
        # With BFT, nodes accept a snapshot only if a quorum has signed it, so a diverged leader alone does no harm.
        leader_diverged = not world.protocol.byzantine and world.leader() in world.damage.diverged
        return len(world.damage.diverged) > world.budget or leader_diverged

    def heal_and_await_divergence_alarm(self) -> bool:
        """Repair everything, and return whether the nodes then detect that a state has diverged. If they do not, a later write
        may have corrected the state. Then no node counts as diverged any more, so the final checks compare all states with the
        log."""
        world = self._world
        self.heal()
        world.enter_phase("healed", "a diverged state has spread; the nodes must detect it")
        world.timeline.run_until(world.timeline.now + world.plan.patience, lambda: world.damage.divergence_noticed)
        if world.damage.divergence_noticed:
            self.finish_operations()
            world.notes["runs in which a diverged state spread, and was noticed"] += 1
            return True
        world.damage.diverged.clear()
        return False

    def heal(self) -> None:
        """End all faults, and start all nodes that can start. Damage to disks remains, and so do disk faults that last until the
        end of the run (`stays`)."""
        world = self._world
        for running in world.running:
            world.end_fault(running)
        world.network.clear()
        world.bulk = min(world.bulk, 10)
        world.power.restore_all()
        for host in world.hosts.values():
            host.set_battery(False)
            host.turn_cost = TURN_US
            host.slowness = 1
            host.trap = None
            host.stop_lying()
            host.resume()
            host.unstall()
            host.disk.clear()
            host.boot()

    def make_all_members(self) -> None:
        """Repair everything, and make every node a member, except lost ones. The later checks rely on that. A BFT cluster
        gets one more committee instead, and a plugin keeps the members that it has."""
        world = self._world
        self.heal()
        if world.lineage is not None:
            self._change_committee(world.lineage)
            return
        if not world.protocol.changes_members:
            self._dismiss_outsiders()
            return
        wanted = [name for name in world.names if not world.hosts[name].lost]
        world.enter_phase("members", f"everything is repaired, and {', '.join(wanted)} become members")
        asked = -MEMBERS_AGAIN_US

        def done() -> bool:
            nonlocal asked
            leader = world.leader()
            core = world.core(leader) if leader is not None else None
            if not isinstance(core, RaftCore):
                return False
            log = core.state.log
            is_committed = core.state.commit_index >= log.membership_index
            if is_committed and not log.membership.changing and sorted(log.membership.voters) == sorted(wanted):
                return True
            if world.timeline.now - asked >= MEMBERS_AGAIN_US:
                asked = world.timeline.now
                Operator(world.hosts[core.node]).ask(wanted)
            return False

        if not self._wait_for_transfer(done) and not self.divergence_has_spread():
            raise self._stuck(
                f"{', '.join(wanted)} have not become the members within {self._limit}, although everything is repaired"
            )

    def _dismiss_outsiders(self) -> None:
        """Wait until the members have settled, and then switch off the other nodes, as an operator would. Not every protocol can
        take a node back, or go on beside one that it has removed."""
        world = self._world
        world.enter_phase("members", "everything is repaired, and the nodes that are no members are switched off")
        if not self._wait_for_transfer(self._members_agree):
            self._switch_off_outsiders()  # they may be the obstacle
            if not self._wait_for_transfer(self._members_agree):
                raise self._stuck(f"the nodes have not agreed on their members {self._limit} after everything was repaired")
        for name in self._switch_off_outsiders():
            world.hosts[name].lost = "it was removed"
        world.keep_members([name for name in world.names if not world.hosts[name].lost])

    def _foremost_view(self) -> CoreView | None:
        views = [core.observe() for name in self._world.names if (core := self._world.core(name)) is not None]
        return max(views, key=lambda view: (view.commit_index, view.term), default=None)

    def _members_agree(self) -> bool:
        """Whether all members count the same members, and their leader has committed its whole log, so that no change is
        pending."""
        foremost = self._foremost_view()
        if foremost is None or not foremost.members_settled:
            return False
        cores = [self._world.core(name) for name in foremost.members]
        views = [core.observe() for core in cores if core is not None]
        leaders = [view for view in views if view.role in ("leader", "replica") and view.commit_index == view.last_index]
        agree = all({*view.members} == {*foremost.members} for view in views)
        return agree and bool(leaders) and len(views) == len(cores)

    def _switch_off_outsiders(self) -> list[str]:
        foremost = self._foremost_view()
        outsiders = [name for name in self._world.names if foremost is not None and name not in foremost.members]
        for name in outsiders:
            self._world.hosts[name].kill()
        return outsiders

    def _change_committee(self, lineage: LineageRecord) -> None:
        """Check that a possible change completes if all operators ask for it: all clients learn of it, and all members get the
        state. Until then, the cluster may depend on nodes that have left, which the later phases switch off."""
        world, rng = self._world, self._world.streams.of("last committee")
        world.enter_phase("members", "everything is repaired, and the committee changes")
        wanted: Roster | None = None
        asked = -MEMBERS_AGAIN_US

        def done() -> bool:
            nonlocal asked, wanted
            if lineage.newest == wanted:
                epoch = lineage.newest.epoch
                clients_follow = all(client.epoch == epoch for client in world.any_clients())
                return clients_follow and all(has_first_state(world.hosts[name], epoch) for name in world.able_to_serve())
            if wanted is None or wanted.epoch <= lineage.newest.epoch:  # an earlier change may have been under way
                wanted = draw_roster(world, rng)
            if world.timeline.now - asked >= MEMBERS_AGAIN_US:
                asked = world.timeline.now
                ask_members(world, wanted, world.members)
            return False

        if not self._wait_for_transfer(done) and not self.divergence_has_spread():
            names = "" if wanted is None else ", ".join(wanted.names)
            raise self._stuck(f"{names} have not become the committee within {self._limit}, although everything is repaired")
        # An earlier change may have brought in a member that has forgotten what it signed.
        self.wait_for_rejoins()

    def _wait_for_transfer(self, done: Callable[[], bool], extra_us: int = 0) -> bool:
        """Like `wait`, for something that may need a snapshot. A repair does not speed up the pieces that are under way, so the
        limit begins when they have arrived."""
        world = self._world
        under_way_us = max(world.bulk_until - world.timeline.now, 0)
        return self.wait(done, world.plan.patience + under_way_us + extra_us)

    def wait_for_lost_entries(self) -> None:
        """Check that nodes with damaged disks get their lost log entries back from the others. Until then, a majority that
        contains such a node may be unable to elect a leader."""
        world = self._world
        hosts = [host for host in world.hosts.values() if host.replica is not None]

        def lacking() -> list[str]:
            return [host.name for host in hosts if host.replica is not None and host.replica.core.observe().lost_up_to]

        if lacking() and not self._wait_for_transfer(lambda: not lacking()) and not self.divergence_has_spread():
            raise self._stuck(
                f"{', '.join(lacking())}: lost entries are still missing after {self._limit}, although everything else "
                "is repaired"
            )

    def wait_for_rejoins(self) -> bool:
        """Repair everything, and check that the members that have forgotten their promises vote again. Returns False if they
        cannot, because the plan has left no quorum without them."""
        world = self._world
        if not (world.protocol.rejoins or world.damage.restored):
            return True
        self.heal()
        if world.damage.restored:
            world.timeline.run(world.timeline.now + NOTICE_US)
        # The others ignore the batches of a member that has sent an invalid one, and so its nonce.
        penalty = IGNORED_US if any(world.hosts[name].lied for name in world.forgetful()) else 0
        if self._wait_for_transfer(lambda: not world.forgetful(), extra_us=penalty) or self.divergence_has_spread():
            return True
        if world.plan.over_budget and len(world.lost()) + len(world.forgetful()) > world.budget:
            return False
        raise self._stuck(f"{', '.join(world.forgetful())}: not rejoined {self._limit} after everything was repaired")

    def check_quorum_progress(self) -> int:
        """Check that a random majority makes progress while all other nodes have permanent faults. Returns how many microseconds
        it took until every client had made progress; 0 if no progress is promised."""
        world = self._world
        self.heal()
        self.wait_for_lost_entries()
        rng = world.streams.of("quorum")
        remaining = [name for name in world.members if not world.hosts[name].lost]
        need = world.quorum
        if len(remaining) < need:
            raise Violation(
                "budget", f"only {len(remaining)} of {len(world.names)} nodes can still start; lost: {world.lost()}", []
            )
        # Progress is only promised for a majority of correct nodes. A node that has noticed its wrong state still votes, but
        # never leads.
        correct = [name for name in remaining if name not in world.damage.diverged and name not in world.byzantine]
        if len(correct) < need:
            return 0
        vital = world.names[: world.protocol.vital]
        drawn = [name for name in rng.sample(correct, need) if name not in vital]
        healthy = self._extend_to_write_quorum(sorted([*vital, *drawn][:need]), correct)
        if not healthy:
            return 0
        troubles: dict[str, str] = {}
        for name in world.names:
            if name in healthy or world.hosts[name].lost:
                continue
            stays_byzantine = name in world.byzantine and rng.random() < 0.6
            stays_byzantine = stays_byzantine and world.byzantine[name] in world.topology.strategies  # twins have no strategy
            what = stay_byzantine(world, name, rng) if stays_byzantine else add_permanent_fault(world, name, healthy, rng)
            troubles[name] = what
        faults = ", ".join(f"{name} {what}" for name, what in troubles.items())
        world.enter_phase("quorum", f"healthy: {', '.join(healthy)}; {faults}")
        self._put_load_on(healthy, rng)
        before = {client.name: client.done for client in world.clients}
        began = world.timeline.now
        # In some runs a hostile client attacks meanwhile. The nodes must still answer other clients.
        attack = LastingAttack(world)

        def progress() -> bool:
            return not attack.silent() and all(client.done > before[client.name] for client in world.clients)

        if not self.wait(progress):
            limit = f"{(world.timeline.now - began) / 1e6:g} s"
            if self.divergence_has_spread():
                return 0
            silent = attack.silent()
            if silent:
                raise Violation(
                    "any reads",
                    f"{', '.join(silent)}: while a hostile client was active, no read was answered for "
                    f"{limit}, although such reads need no other node",
                    silent,
                )
            headline = f"no progress within {limit}, although {', '.join(healthy)} are healthy and connected"
            state = world.explain()
            raise Stuck("\n".join([headline, *self._find_obstacle(troubles, progress), state]))
        took = world.timeline.now - began
        world.timeline.run(max(world.timeline.now, began + world.plan.quorum))
        return took

    def _find_obstacle(self, troubles: dict[str, str], progress: Callable[[], bool]) -> list[str]:
        """Returns the lines that tell the author of a crash-tolerant protocol which fault stops it. To find that out, this
        switches off the faulty nodes one by one. `troubles`: node -> its fault."""
        world = self._world
        if not is_plugin(world.plan.protocol) or world.protocol.byzantine:
            return []
        leader = world.leader()
        for name in sorted(troubles, key=lambda name: name != leader):
            if not world.hosts[name].running:
                continue
            world.hosts[name].cut_power()
            if self.wait(progress):
                cause = f"a {'leader' if name == leader else 'node'} that {troubles[name]}"
                world.count(STALLED_BY + cause)
                return [f"The obstacle is {name}, {cause}. The others went on once it was switched off. Before that:"]
        return ["It did not help to switch off the other nodes. Before that:"] if troubles else []

    def _extend_to_write_quorum(self, majority: list[str], correct: list[str]) -> list[str]:
        """Add `correct` nodes to `majority` until it can commit. A plain majority may have too few votes, span too few power
        domains, or consist only of witnesses. Returns an empty list if all correct nodes together cannot commit."""
        world = self._world
        if not world.protocol.changes_members:
            return majority
        leader = world.leader() if world.members_change() else None
        core = world.core(leader) if leader is not None else None
        voters = voters_of(core.observe().membership if core is not None else world.first_members)
        others = [name for name in correct if name not in majority]
        world.streams.of("quorum/others").shuffle(others)
        sets = (sorted([*majority, *others[:count]]) for count in range(len(others) + 1))
        return next((nodes for nodes in sets if can_work(voters, nodes, world.plan)), [])

    def _put_load_on(self, healthy: list[str], rng: Random) -> None:
        """Let every client soon send a request to a healthy node. In some runs all healthy nodes are on battery power, and the
        faulty ones are not. The leader then tries to hand over to a faulty node, and must go on leading when that fails."""
        world = self._world
        on_battery = world.streams.of("quorum/battery").random() < 0.3
        for name in healthy:
            world.hosts[name].set_battery(on_battery)
        for client in world.clients:
            client.leader = rng.choice(healthy)
            client.load = dataclasses.replace(client.load, sleep=0.0)
            world.timeline.after(rng.randrange(5_000), lambda who: who.act_once(), client)

    def check_lost_quorum(self) -> None:
        """Check that no write is acknowledged any more, after more nodes were lost than the protocol tolerates. If the members of
        the cluster have changed, the lost nodes may be a minority of them. Then writes may go on, and nothing is checked."""
        world = self._world
        self.heal()
        lost = world.lost() | dict.fromkeys(world.forgetful(), "cannot rejoin")
        world.enter_phase("lost", f"more nodes are lost than the protocol tolerates: {lost}")
        world.timeline.run(world.timeline.now + 1_000_000)  # messages in transit may still arrive
        if self._members_may_go_on():
            self.finish_operations()
            return
        before = sum(client.done for client in world.clients)
        world.timeline.run(world.timeline.now + max(world.plan.quorum, 1_000_000))
        if sum(client.done for client in world.clients) > before:
            raise Violation("loss is reported", f"writes are acknowledged although too many nodes are lost: {lost}")
        self.finish_operations()
        world.notes["runs that reported their loss"] += 1

    def _members_may_go_on(self) -> bool:
        """Whether the nodes that are left include a quorum of the members that one of them knows."""
        world = self._world
        if not world.protocol.changes_members:
            return False
        left = [name for name in world.names if not world.hosts[name].lost]
        cores = [core for name in left if (core := world.core(name)) is not None]
        return any(is_quorum(voters_of(core.observe().membership), left) for core in cores)

    def finish_operations(self) -> bool:
        """Continue until clients have started as many operations as the plan demands. Returns False if
        they have not done so within 20 times `plan.patience`."""
        world = self._world
        if len(world.history) < world.plan.operations:
            rng = world.streams.of("enough")
            for client in world.clients:
                # Send queries even without a session: if a diverged state has spread, there may be no leader that can open one.
                # Make no pauses so long that a session expires, because they may be longer than the rest of the run.
                client.asks_without_session = True
                client.load = dataclasses.replace(client.load, sleep=0.0)
                world.timeline.after(rng.randrange(5_000), lambda who: who.act_once(), client)
            world.timeline.run_until(
                world.timeline.now + 20 * world.plan.patience, lambda: len(world.history) >= world.plan.operations
            )
        enough = len(world.history) >= world.plan.operations
        if not enough:
            world.notes["runs with fewer operations than the plan demands"] += 1
        return enough

    def check_full_recovery(self) -> bool:
        """Repair everything, and check that all nodes reach the same state, answer linearizable reads and take part in the
        protocol again. Returns False if a diverged state has spread and the nodes have detected it: then nothing more can be
        checked."""
        world = self._world
        self.heal()
        world.enter_phase("healed", "everything is repaired")
        if (
            not self.finish_operations()
            and not self.divergence_has_spread()
            and len(world.names) - len(world.lost()) >= world.quorum
        ):
            raise self._stuck(
                f"clients have started only {len(world.history)} of {world.plan.operations} operations "
                f"{20 * world.plan.patience / 1e6:g} s after everything was repaired"
            )
        for client in world.clients:
            client.active = False
        caught_up = self._wait_for_transfer(self._caught_up)
        if not caught_up and self.divergence_has_spread():
            # A possible reason: a diverged node leads. Its answers are dropped, so clients still wait for writes.
            if self.heal_and_await_divergence_alarm():
                return False
            caught_up = self.wait(self._caught_up)
        if not caught_up:
            raise self._stuck(f"the nodes have not reached the same state {self._limit} after everything was repaired")
        self._check_reads()
        if world.protocol.takes_part is not None:
            running = [core for name in world.members if (core := world.core(name)) is not None]
            since = max((core.observe().term for core in running), default=0)
            # In a chain that rests, each round takes a rest. A correct member does not vote for a block that reaches it later
            # than the votes of a quorum, so it must get the chance under every leader.
            rest_us = BftTiming(**world.plan.timing).rest if world.plan.timing.get("on_demand_height") else 0
            limit_us = world.plan.patience + (len(world.members) + 1) * rest_us
            if not self.wait(lambda: not self._silent(since), limit_us):
                silent = ", ".join(self._silent(since))
                raise self._stuck(
                    f"{silent}: up to date and connected, but took no part in the protocol for {limit_us / 1e6:g} s"
                )
        return True

    def _check_reads(self) -> None:
        """Check that every node with a correct state (`World.able_to_serve`) answers a linearizable read. Such a read needs a
        leader, a quorum and an up-to-date state. If the protocol needs particular nodes for progress (`vital`), one answer is
        enough."""
        world = self._world
        client = world.clients[0]
        asked: dict[str, Operation | None] = dict.fromkeys(world.able_to_serve())
        timeout_us, at_once = READ_TIMEOUT_US, len(asked)
        if world.protocol.byzantine and is_plugin(world.plan.protocol):
            # Every node gets each of these reads. If their queues overflowed, each node would refuse other ones, and the client
            # would spend its long time-outs waiting for a node that is lost.
            timeout_us, at_once = BYZANTINE_READ_TIMEOUT_US, world.settings.queries_in_queue

        def unanswered() -> list[str]:
            found = []
            for name, operation in asked.items():
                if operation is not None and operation.outcome == "ok":
                    continue
                found.append(name)
                if len(found) > at_once:
                    continue
                # A node with a short queue refuses some of these reads at once. That needs no long wait.
                wait_us = READ_TIMEOUT_US if operation is not None and operation.outcome == "refused" else timeout_us
                if operation is None or world.timeline.now - operation.invoke > 2 * wait_us:
                    asked[name] = client.ask(name, Consistency.LINEARIZABLE, timeout_us)
            return found

        enough = 1 if world.protocol.vital else len(asked)
        if not self.wait(lambda: len(asked) - len(unanswered()) >= enough):
            silent = unanswered()
            raise Violation(
                "linearizable reads",
                f"{', '.join(silent)}: no read answered within {self._limit}, although everything is repaired; "
                f"followers must serve read barriers, too, and each read waits for only {timeout_us // 1000} ms",
                silent,
            )

    def check_handover(self) -> None:
        """Tell the leader that it runs on battery power, and check that it hands over leadership if another node can lead. A
        handover takes less time than an election after the leader has failed. All nodes must then reach the same state again."""
        world = self._world
        leader = world.leader()
        able = world.able_to_serve()
        if leader is None or not isinstance(world.core(leader), RaftCore) or able in ([], [leader]):
            return
        host = world.hosts[leader]
        limit = HANDOVER_TIMEOUTS * RaftTiming(**world.plan.timing).election
        host.set_battery(True)
        if not self.wait(lambda: world.leader() not in (None, leader), limit):
            raise self._stuck(
                f"{leader} runs on battery power, but has not handed over leadership within {limit / 1e6:g} s, "
                f"although {', '.join(name for name in able if name != leader)} could lead"
            )
        # The new leader begins with an entry of its own. The final checks skip nodes that have not applied the whole log.
        if not self.wait(self._caught_up):
            raise self._stuck(
                f"the nodes have not reached the same state {self._limit} after {leader} has handed over leadership"
            )

    def _stuck(self, text: str) -> Stuck:
        return Stuck(f"{text}\n{self._world.explain()}")

    def _silent(self, since: int) -> list[str]:
        """Returns the nodes that have not taken part in the protocol since term `since`."""
        world = self._world
        takes_part = world.protocol.takes_part
        return [
            host.name
            for host in world.hosts.values()
            if takes_part is not None and host.judged and not host.lost and host.name in world.members
            if host.replica is None or not takes_part(host.replica.core, since)
        ]

    def wait(self, done: Callable[[], bool], limit: int = 0) -> bool:
        """Run until `done()` is true, which is checked every five milliseconds. Returns False if that takes longer than `limit`
        microseconds (default: `plan.patience`)."""
        world = self._world
        end = world.timeline.now + (limit or world.plan.patience)
        while not done():
            if world.timeline.now >= end:
                return False
            world.timeline.run(world.timeline.now + 5_000)
        return True

    def _caught_up(self) -> bool:
        """Whether every node that is not lost has applied the whole log, and no client waits for a write."""
        world = self._world
        reached = None
        leader = world.leader() if is_plugin(world.plan.protocol) and not world.protocol.byzantine else None
        for host in world.hosts.values():
            if host.lost or not host.judged or host.name not in world.members:
                continue
            if host.replica is None:
                return False
            applied = host.replica.state.applied_index
            if reached is None:
                reached = applied
            if applied != reached:
                return False
            # The leader's log is the whole log. A plugin's follower may hold more, see `CoreView.last_index`.
            if leader in (None, host.name) and host.replica.core.observe().last_index != applied:
                return False
        return not any(client.open for client in world.clients)


class LastingAttack:
    """Starts one of the run's hostile clients again, and lets other clients query every node except witnesses, which have no
    state. The queries have the consistency `any`: a node answers them from its current state without asking other nodes. So each
    queried node must answer, even if it is disconnected from its peers. Does nothing in runs without a hostile client. Of the
    other runs, only a share has such an attack (`ATTACK_SHARE`). It lasts until `Healing.heal` ends it."""

    def __init__(self, world: BaseWorld) -> None:
        self._world = world
        self._rng = rng = world.streams.of("siege")
        hostile = [running for running in world.running if running.fault.kind == "hostile client"]
        # Only one: if the nodes allow few client sessions, there is room for only one client besides the normal ones.
        attack = rng.choice(hostile) if hostile and rng.random() < ATTACK_SHARE else None
        if attack is not None:
            world.start(attack)
        self._silent: dict[str, Operation | None] = dict.fromkeys(
            [name for name in world.names if name not in world.witnesses] if attack else ()
        )
        """Nodes that have not answered yet -> the latest query to them."""
        self._asks_from = world.timeline.now + HEAD_START_US

    def silent(self) -> list[str]:
        """Returns the nodes that could answer a query but have not answered any yet. Sends them another one if it is time."""
        world = self._world
        now = world.timeline.now
        found = []
        for name, asked in list(self._silent.items()):
            host = world.hosts[name]
            if asked is not None and asked.outcome == "ok":
                del self._silent[name]
                continue
            replica = host.replica
            if (
                replica is None
                or replica.quarantined
                or host.paused_until > now
                or name in world.byzantine
                or name in world.damage.diverged
            ):
                continue
            found.append(name)
            if now >= self._asks_from and (asked is None or now - asked.invoke > QUERY_WAIT_US):
                self._silent[name] = self._rng.choice(world.clients).ask(name)
        return found
