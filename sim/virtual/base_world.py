"""The simulated world as phases, faults and oracles see it: everything of `World` except assembling and running it.
They cannot depend on `World`, because it depends on them.
"""

from collections.abc import Sequence
from typing import Any

from consensus.core import NEVER, Core
from sim.faults.fault import Fault
from sim.virtual.clients.client import Client
from sim.virtual.context import ActiveFault, Course, RunContext
from sim.virtual.hosts.describe import describe_host
from sim.virtual.hosts.host import Host, leader_among
from sim.virtual.net.network import Network
from sim.virtual.walks.walk import Walk


class BaseWorld(RunContext):
    """The hosts, links, clients and faults of a run. `World` creates them."""

    network: Network
    hosts: dict[str, Host]
    clients: list[Client]
    guests: list[Client]
    """The clients that `admit` has added."""
    running: list[ActiveFault]
    """The faults of the schedule and the injected ones, whether or not they are active."""
    walk: Walk | None = None
    """If the plan is that of a walk: its cores. The hosts then run no process, and there are no clients and no oracles."""

    def make_client(self, name: str) -> Client:
        """Create a client. Subclasses may return another class with the same interface."""
        if self.protocol.client is not None:
            made: Client = self.protocol.client(self, name)
            return made
        return Client(self, self.hosts, name, self.plan.load)

    def any_clients(self) -> list[Any]:
        """Returns `clients` for code that also runs while they are endpoints of the project's client, which only have `name`,
        `active`, `done` and `explain`. Compiled code would reject those as items of `clients`."""
        return self.clients

    def admit(self, name: str) -> Client:
        """Add a client during the run, and return it. The run does not require it to make progress, but its history is checked
        like that of other clients. If `name` is taken, the client gets a longer name."""
        while (name, self.names[0]) in self.network.links:
            name += "'"
        self.connect(name)
        self.guests.append(self.make_client(name))
        return self.guests[-1]

    def oldest_client_epoch(self) -> int:
        """Returns the earliest epoch whose committee a client still trusts. Only for runs in which the committee can change."""
        clients: list[Any] = [*self.any_clients(), *[guest for guest in self.guests if guest.active]]
        return min([client.epoch for client in clients], default=0)

    def connect(self, name: str) -> None:
        """Create the links between a new client and all nodes."""
        self.network.admit(name)
        for host in self.hosts.values():
            self.network.links[name, host.name].deliver = host.hear_client

    # ----------------------------------------------------------------------------------------------------------- faults

    def check_faults(self, faults: Sequence[Fault]) -> None:
        """Raise FaultError if one of the faults is invalid."""
        raise NotImplementedError

    def course_of(self, running: ActiveFault) -> Course:
        """Returns a new generator that carries out the fault."""
        raise NotImplementedError

    def inject(self, fault: Fault) -> ActiveFault:
        """Start a fault now. Its times `at` and `until` are ignored: it lasts until `end_fault`, unless it ends by itself. Has no
        effect unless `phase` is `faults`, as in the first part of a run. Raises FaultError if the fault is invalid."""
        self.check_faults([fault])
        running = ActiveFault(self, fault)
        self.running.append(running)
        self._begin(running)
        return running

    def _begin(self, running: ActiveFault) -> None:
        """Start a fault for the first time, if the part of the run with faults has not ended."""
        if self.phase != "faults":
            return  # an edited schedule may contain faults that begin after this part
        if self.trace is not None:
            fault = running.fault
            self.trace.tell(self.timeline.now, "fault", number=fault.number, name=running.label, text=str(fault))
        self.start(running)

    def start(self, running: ActiveFault) -> None:
        """Start a fault, for the first time or again. `end_fault` ends it."""
        running.course = self.course_of(running)
        self._step(running)

    def _step(self, running: ActiveFault) -> None:
        """Run the generator of a fault until it yields a number of microseconds, and schedule its next step after that time."""
        course = running.course
        if course is None:
            return
        try:
            wait = next(course)
        except StopIteration:
            self._ended(running)
            return
        if wait < NEVER:
            self.timeline.after(wait, self._step, running)

    def end_fault(self, running: ActiveFault) -> None:
        """End a fault if it is still active."""
        course = running.course
        if course is not None:
            course.close()
            self._ended(running)

    def _ended(self, running: ActiveFault) -> None:
        running.course = None
        if self.trace is not None:
            self.trace.tell(self.timeline.now, "calm", number=running.fault.number)

    # ------------------------------------------------------------------------------------------- the state of the cluster

    def leader(self) -> str | None:
        """Returns the node that leads in the highest term, according to the nodes themselves, or None."""
        return leader_among(self.hosts, self)

    def core(self, name: str) -> Core | None:
        """Returns the consensus core of a node, or None if the node does not run."""
        if self.walk is not None:
            return self.walk.hosts[name].core
        replica = self.hosts[name].replica
        return replica.core if replica else None

    def members_change(self) -> bool:
        """Whether the members of the cluster may change in this run."""
        if self.lineage is not None:
            return True
        return len(self.founders) < len(self.names) or any(running.fault.kind == "members" for running in self.running)

    def lost(self) -> dict[str, str]:
        """Returns the nodes that can never start again -> the reason."""
        return {host.name: host.lost for host in self.hosts.values() if host.lost}

    def forgetful(self) -> list[str]:
        """Returns the members that have yet to rejoin: those that were told so (`Host.forgot`), or have noticed it."""
        hosts = [self.hosts[name] for name in self.members if not self.hosts[name].lost]
        return [host.name for host in hosts if host.forgot or (host.name in self.damage.restored and self._is_rejoining(host))]

    def _is_rejoining(self, host: Host) -> bool:
        views = {name: core.observe() for name in self.names if (core := self.core(name)) is not None}
        if host.name not in views or host.name not in views[host.name].rejoining:
            return False
        # A node that Raft has removed gets no entries.
        return host.name in max(views.values(), key=lambda view: view.commit_index).members

    def has_lost_too_many(self) -> bool:
        """Whether more nodes are lost than the protocol tolerates, and the plan allows that."""
        return self.plan.over_budget and len(self.lost()) > self.budget

    def able_to_serve(self) -> list[str]:
        """Returns the nodes with a correct state: not lost, not diverged, and no witnesses."""
        unable = {*self.lost(), *self.damage.diverged, *self.witnesses}
        return [name for name in self.members if name not in unable and self.hosts[name].judged]

    def explain(self) -> str:
        """Returns one line for each node and client: what it is doing and waiting for."""
        if self.walk is not None:
            return self.walk.explain()
        return "\n".join([*map(describe_host, self.hosts.values()), *[client.explain() for client in self.any_clients()]])
