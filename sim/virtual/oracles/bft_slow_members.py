"""The oracle that compares the BFT members that give up their turns, and their time-outs, with what the simulator has made
slow."""

from typing import Any, ClassVar, Final

from consensus.bft.messages import Probe, Proposal, Timeout
from consensus.bft.timing import SLOW_US, Timing
from sim.check.audit.bft_leaders import read_header
from sim.virtual.base_world import BaseWorld
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.oracle import Oracle

SETTLING_PROBES: Final = 56
"""After a fault has begun or ended, the members have the time of this many probes to notice it."""
CLEARLY_LATE_US: Final = 50_000
QUICK_RESPONSE_US: Final = 1_000_000
"""Over quick links, a healthy member answers within this time, even after a few lost packets."""
ROUND_RESPONSES: Final = 3
"""The manual promises that a round lasts no longer than this many responses of the honest members."""
EXCUSED_ROUNDS: Final = 4
"""So soon after a time-out, a slow member may lead, because nothing may have been committed since."""


class SlowMembers(Oracle):
    """A healthy member does not stand aside, whatever the Byzantine members say. A member that limps among healthy ones stands
    aside and proposes nothing, unless the rule is switched off. Only runs with quick links are judged, and only while there is no
    other fault than Byzantine members and one `limp`.

    If a run has no other kinds of faults at all, no time-out grows beyond what the limping members can need.

    Counts the *probes of healthy members* and the *probes of limping members* at which it has judged their senders."""

    name = "slow members"
    listens: ClassVar[tuple[type, ...]] = (Probe, Proposal, Timeout)

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        plan, links = world.plan, world.plan.weather
        self._probe_us = plan.timing.get("probe", 0)
        self._slow_us = plan.timing.get("slow", SLOW_US)
        is_quick = links.low + links.spread <= 2_000 and links.loss <= 0.01
        self._applies = is_quick and self._probe_us >= 20_000 and self._slow_us in (0, SLOW_US) and not plan.over_budget
        if plan.changes_committee:
            self._applies = False  # the measurements begin anew in each epoch
        self._situation: list[int] = []
        self._since = 0
        self._timeout_round = 0
        self._round_us = plan.timing.get("round", Timing().round)
        self._saw_unplanned_fault = False

    def said(self, host: Host, dest: str, message: Any) -> None:
        if not self._applies:
            return
        if self.world.unplanned_faults:
            self._saw_unplanned_fault = True
        if type(message) is Timeout:
            self._timeout_round = max(self._timeout_round, message.round)
            return
        limping = self._settled_limps()
        if limping is None:
            return
        if type(message) is Probe:
            self._check_timeout(host)
        if host.name not in limping or not self._slow_us:
            self._check_healthy(host, message)
        elif CLEARLY_LATE_US <= limping[host.name] <= 8 * self._probe_us and not self.world.byzantine:
            self._check_limping(host, message)

    def _settled_limps(self) -> dict[str, int] | None:
        """Returns the member that limps, if any -> how late it is. Returns None if the members cannot be judged at present."""
        world, now = self.world, self.world.timeline.now
        faults = [running.fault for running in world.running if running.course is not None and running.fault.kind != "byzantine"]
        # "leader" would not say whom the fault has hit.
        limps = [fault for fault in faults if fault.kind == "limp" and fault.params["node"] != "leader"]
        is_simple = len(faults) == len(limps) <= 1 and world.phase == "faults" and not world.unplanned_faults
        situation = [fault.number for fault in faults] + [host.life for host in world.hosts.values()]
        if situation != self._situation or not is_simple or not all(host.running for host in world.hosts.values()):
            self._situation, self._since = situation, now
        if now - self._since < SETTLING_PROBES * self._probe_us:
            return None
        return {world.names[fault.params["node"] % len(world.names)]: fault.params["late"] for fault in limps}

    def _check_timeout(self, host: Host) -> None:
        faults = [running.fault for running in self.world.running if running.fault.kind != "byzantine"]
        if self._saw_unplanned_fault or any(fault.kind != "limp" for fault in faults):
            return  # a time-out outlasts the fault that has stretched it
        slowest_response = QUICK_RESPONSE_US + sum([fault.params["late"] for fault in faults])
        assert host.replica is not None
        timeout = host.replica.core.observe().timeout
        if timeout > max(self._round_us, ROUND_RESPONSES * slowest_response):
            self.violated(f"{host.name} gives a round {timeout / 1e6:.1f} s, although the honest members are quick", host.name)

    def _check_healthy(self, host: Host, message: Any) -> None:
        if type(message) is Probe:
            self.world.count("probes of healthy members")
            if _stands_aside(host):
                self.violated(f"{host.name} gives up its turns, although it is healthy or the rule is switched off", host.name)

    def _check_limping(self, host: Host, message: Any) -> None:
        if type(message) is Probe:
            self.world.count("probes of limping members")
            if not _stands_aside(host):
                self.violated(f"{host.name} has been limping for {SETTLING_PROBES} probes, and has not noticed it", host.name)
            return
        block = read_header(message.block)
        had_domains = bool(block.domains) and not block.consents
        if had_domains and block.round > self._timeout_round + EXCUSED_ROUNDS:
            self.violated(f"{host.name} limps, and still proposes a block in round {block.round}", host.name)


def _stands_aside(host: Host) -> bool:
    """Returns what a running node has last told its clients."""
    assert host.replica is not None
    return host.replica.view.stands_aside
