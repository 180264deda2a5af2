"""Alarms: conditions that an operator should learn of.

Each alarm compares one metric of a node with a bound. Three programs use this list: drills, which report
how early each alarm was raised; `ridethrough cluster status`; and Prometheus, whose rules are generated from it
(docs/monitoring/alerts.yml).
"""

import operator
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from node.io.monitoring.metrics import PREFIX, samples
from node.replica.status import full_ratios

UP: Final = "up"
"""The metric in which Prometheus records whether a node answers: 1 or 0."""
SURGE: Final = "ItemsSurge"
NEARLY_FULL: Final = "ModelNearlyFull"
FULL: Final = "ModelFull"
_FULL_RATIO: Final = "model_full_ratio"
_WAYS_OUT: Final = (
    "Raise the limit (`ridethrough model configure max_users=N`, or max_items; for bytes, with Raft only, raise "
    "limits.max_state_bytes and limits.revision in each node's config.toml, and restart the nodes in turn), "
    "remove ids (`ridethrough model forget USER`, `ridethrough model delete ITEM`; for bytes, this needs rules=3), "
    "or let idle ids expire (`ridethrough model configure rules=3 expire=1`). "
    "See docs/how-to/manage-the-model.md#when-the-model-is-full."
)
_COMPARE: Final[Mapping[str, Callable[[float, float], bool]]] = {"<": operator.lt, ">": operator.gt, ">=": operator.ge}


@dataclass(slots=True, frozen=True, kw_only=True)
class Alarm:
    """An alarm is raised when the metric has been beyond the bound for `lasts_ms`, and cleared when it no longer is. If the
    metric has several values, one of them beyond the bound is enough."""

    name: str
    metric: str
    comparison: str
    """Which values are beyond `bound`: with `<` those below it, with `>` those above it, with `>=` also the bound itself."""
    bound: float
    lasts_ms: int
    urgent: bool
    """Whether somebody should be woken up for it."""
    means: str
    """What is wrong, for the operator."""
    todo: str
    """What the operator should do."""
    members: str = ""
    """The key of the status that lists the members which the metric counts, if any."""
    blames_members: bool = False
    """Whether the alarm is raised on those members, instead of the node that reports them."""
    is_observation: bool = False
    """Whether the node has only noticed a problem, whose cause may be elsewhere."""
    is_of_whole_cluster: bool = False
    """Whether the alarm says that the cluster is slow as a whole. Most nodes that have the metric must then agree, because a node
    that is far away finds all others slow. The operator is also told the present time-out."""

    def headline(self, nodes: Sequence[str], silent: Sequence[str] = ()) -> str:
        """Return the alarm's name and its nodes, in words that blame no mere observer. `silent`: whom these do not hear."""
        names = ", ".join(nodes)
        if silent:
            return f"{self.name} between {names} and {', '.join(silent)}"
        return f"{self.name} seen by {names}" if self.is_observation else f"{self.name} on {names}"

    def other_ends(self, status: Mapping[str, Any] | None) -> list[str]:
        """For an alarm about links, return the members at their other ends. One node cannot tell which end is at fault."""
        return list(status.get(self.members) or ()) if status and self.is_observation else []

    def limits(self, status: Mapping[str, Any]) -> list[str]:
        """For an alarm about the model's limits, return the names of the limits that raise it."""
        ratios = full_ratios(status) if self.is_about_limits else {}
        return [name for name, ratio in ratios.items() if self.holds([ratio])]

    def holds(self, values: Sequence[float]) -> bool:
        """Whether any of the metric's values is beyond the bound."""
        compare = _COMPARE[self.comparison]
        return any(compare(value, self.bound) for value in values)

    @property
    def is_about_limits(self) -> bool:
        """Whether the alarm says how full the model is. That depends on the data, and not on any fault."""
        return self.metric == _FULL_RATIO

    @property
    def full_metric(self) -> str:
        """The metric's name at `/metrics`."""
        return self.metric if self.metric == UP else f"{PREFIX}_{self.metric}"


ALARMS: Final = (
    Alarm(
        name="NodeUnreachable",
        metric=UP,
        comparison="<",
        bound=1,
        lasts_ms=0,
        urgent=True,
        means="A node does not answer.",
        todo="Check the power and the network of its power domain. The cluster keeps working while a quorum of the members runs.",
    ),
    Alarm(
        name="OnBattery",
        metric="server_on_battery",
        comparison=">",
        bound=0,
        lasts_ms=0,
        urgent=True,
        means="A node runs on battery power. It will stop when the battery is empty.",
        todo="Check whether the generator has started. If not, move services that must not stop to another power domain.",
    ),
    Alarm(
        name="MemberSilent",
        metric="server_silent_members",
        comparison=">",
        bound=0,
        lasts_ms=0,
        urgent=True,
        means="A node no longer gets messages (with BFT: votes) from some other member.",
        todo="If other nodes still receive messages from the member, check the network between the two. If "
        "not, check the member.",
        members="silent",
        is_observation=True,
    ),
    Alarm(
        name="MemberSlow",
        metric="server_slow_members",
        comparison=">",
        bound=0,
        lasts_ms=5_000,
        urgent=False,
        means="A member is much slower than the others. Writes wait for it whenever it leads, or a quorum needs it.",
        todo="Check its disk, its CPU and its network.",
        members="slow",
        blames_members=True,
    ),
    Alarm(
        name="MemberBehind",
        metric="server_members_behind",
        comparison=">",
        bound=0,
        lasts_ms=5_000,
        urgent=False,
        means="A member is far behind the log, or cannot store it. If a quorum needs it, writes stop until it has caught up.",
        todo="If it has just returned, wait for it before you stop another member. If not, check whether its disk is full or "
        "slow, and whether its links can carry the writes.",
        members="behind",
        blames_members=True,
    ),
    Alarm(
        name="ClientsMissMember",
        metric="server_members_missed_by_clients",
        comparison=">",
        bound=0,
        lasts_ms=5_000,
        urgent=True,
        means="Clients cannot reach a member, although other nodes can.",
        todo="Check the network between the clients and that member, and its certificate.",
        members="missed",
        blames_members=True,
    ),
    Alarm(
        name="NoSpareMember",
        metric="server_spare_members",
        comparison="<",
        bound=1,
        lasts_ms=0,
        urgent=True,
        means="If one more member fails, nothing can be written.",
        todo="Before you do any maintenance, repair a member that has failed or is behind, or add a new one.",
        is_observation=True,
    ),
    Alarm(
        name="NoSpareDomain",
        metric="server_newly_critical_domains",
        comparison=">",
        bound=0,
        lasts_ms=0,
        urgent=True,
        means="Because members have failed or are behind, the loss of one more power domain can stop all writes.",
        todo="Repair those members. Until then, do no maintenance in a domain whose loss would stop writes.",
        is_observation=True,
    ),
    Alarm(
        name="NoLeader",
        metric="server_has_leader",
        comparison="<",
        bound=1,
        lasts_ms=500,
        urgent=True,
        means="A node knows no leader. Nothing can be written. Queries are still answered, from a state that "
        "is no longer updated.",
        todo="Repair failed members until a majority runs.",
        is_observation=True,
    ),
    Alarm(
        name="StateGrowsOld",
        metric="server_state_age_ratio",
        comparison=">",
        bound=0.75,
        lasts_ms=0,
        urgent=False,
        means="A node could not confirm for a while that its state is up to date. Its answers will soon be marked as stale.",
        todo="Look for a slow leader, an overloaded node or a faulty network.",
        is_observation=True,
    ),
    Alarm(
        name="StateIsStale",
        metric="server_fresh",
        comparison="<",
        bound=1,
        lasts_ms=4_000,  # a slow leader is replaced sooner, so its healthy followers wake nobody up
        urgent=True,
        means="For some seconds, a node could not confirm that its state is up to date. Its answers are marked as stale.",
        todo="Look for failed members and network faults. If all nodes raise this alarm, nothing can be written.",
        is_observation=True,
    ),
    Alarm(
        name="AllDisksSlow",
        metric="disk_quorum_slow",
        comparison=">",
        bound=0,
        lasts_ms=0,
        urgent=False,
        means="The disks are slow in every quorum, so all writes are slow.",
        todo="Look for a common cause, such as write caches whose batteries are recharging, or shared storage.",
        is_observation=True,
        is_of_whole_cluster=True,
    ),
    Alarm(
        name="AllLinksSlow",
        metric="network_quorum_slow",
        comparison=">",
        bound=0,
        lasts_ms=0,
        urgent=False,
        means="The links are slow in every quorum, so all writes are slow.",
        todo="Look for a common cause, such as a backup route, a full uplink, or hosts that lack CPU time.",
        is_observation=True,
        is_of_whole_cluster=True,
    ),
    Alarm(
        name="TimeoutsTooShort",
        metric="server_timeouts_too_short",
        comparison=">",
        bound=0,
        lasts_ms=0,
        urgent=False,
        means="The members are too far apart for a limit that does not grow by itself, such as fresh_ms. Answers may be stale.",
        todo="If the distance is intended, set the values that `ridethrough cluster status` and the node's log name.",
        is_observation=True,
    ),
    Alarm(
        name="DiskHangs",
        metric="server_storage_stalled",
        comparison=">",
        bound=0,
        lasts_ms=0,
        urgent=True,
        means="A disk has not finished a write for half a second or more.",
        todo="Replace the disk, or stop the node if it leads.",
    ),
    Alarm(
        name="Diverged",
        metric="server_quarantined",
        comparison=">",
        bound=0,
        lasts_ms=0,
        urgent=True,
        means="A node's state differs from the majority's. It serves no requests until it has fetched a correct state.",
        todo="Unless the code of your own machine has just changed, look for faulty memory or a faulty disk. Keep a copy of the "
        "node's data folder.",
    ),
    Alarm(
        name="ReplayStopped",
        metric="server_replay_stopped",
        comparison=">",
        bound=0,
        lasts_ms=0,
        urgent=True,
        means="Since its restart, a node's machine gives logged commands another meaning, or may do so. Its code or Python has "
        "probably changed. Nothing is lost.",
        todo="`ridethrough cluster status` says what has changed. Unless the node repairs itself from the others, start it with "
        "the earlier code and Python. See docs/how-to/bring-your-own.md#change-a-machine.",
    ),
    Alarm(
        name="SnapshotsDiffer",
        metric="server_snapshots_differ",
        comparison=">",
        bound=0,
        lasts_ms=5_000,  # a Byzantine member's vote may arrive before that of the last honest one
        urgent=False,
        means="The snapshots of BFT members differ. Until a quorum signs the same one, the journals grow, and the committee "
        "cannot change.",
        todo="`ridethrough cluster status` says whether a member's state is wrong, or the machine's `snapshot` gives other "
        "bytes in each process.",
        is_observation=True,
    ),
    Alarm(
        name="HandoverHangs",
        metric="server_handover_hangs",
        comparison=">",
        bound=0,
        lasts_ms=0,
        urgent=True,
        means="A BFT committee has ended, but no quorum has signed its last snapshot for ten seconds. Nothing can be written.",
        todo="`ridethrough cluster status` says which members are missing, or why their snapshots differ.",
        is_observation=True,
    ),
    Alarm(
        name="DiskRolledBack",
        metric="server_rolled_back_from_index",
        comparison=">",
        bound=0,
        lasts_ms=0,
        urgent=True,
        means="A node was started on an older copy of its disk, or on a new one. It does not vote until it has rejoined.",
        todo="It needs a quorum of intact nodes: start them, or use `recover`. When it has rejoined, a restart clears the alarm.",
    ),
    Alarm(
        name="CommittedEntriesLost",
        metric="server_conflict_index",
        comparison=">",
        bound=0,
        lasts_ms=0,
        urgent=True,
        means="The leader lacks committed entries of this node, because a voter ran on an older copy of its disk.",
        todo="Keep a copy of this node's data folder: it may have the only copy of acknowledged writes. Then replace the node.",
    ),
    Alarm(
        name="DiskNearlyFull",
        metric="disk_scarce",
        comparison=">",
        bound=0,
        lasts_ms=0,
        urgent=False,
        means="A node will soon have no disk space for new log entries.",
        todo="Free disk space, or give the node a larger disk.",
    ),
    Alarm(
        name=NEARLY_FULL,
        metric=_FULL_RATIO,
        comparison=">=",
        bound=0.8,
        lasts_ms=0,
        urgent=False,
        means="The model has used 80 % of a limit. At the limit, a batch with one new user or item is refused as a whole.",
        todo=_WAYS_OUT,
        is_observation=True,
    ),
    Alarm(
        name=FULL,
        metric=_FULL_RATIO,
        comparison=">=",
        bound=0.99,  # a batch is refused as a whole, so the model may stop growing just below its limit
        lasts_ms=0,
        urgent=True,
        means="The model has used 99 % of a limit or more. A batch whose new users or items do not fit is refused as a whole.",
        todo=_WAYS_OUT,
        is_observation=True,
    ),
    Alarm(
        name=SURGE,
        metric="model_surge_percent",
        comparison=">",
        bound=30,
        lasts_ms=0,
        urgent=False,
        means="Suddenly, many interactions go to items that hardly had any. The model learns to recommend them.",
        todo="Look at the most popular items. If the interactions are fake, stop their source, then roll back with reset.",
    ),
    Alarm(
        name="CertificateEnds",
        metric="server_certificate_days_left",
        comparison="<",
        bound=14,
        lasts_ms=0,
        urgent=False,
        means="A certificate expires within two weeks.",
        todo="Run `ridethrough cluster certificates renew`.",
    ),
)
BY_NAME: Final = {alarm.name: alarm for alarm in ALARMS}
OF_FAULTS: Final = tuple(alarm for alarm in ALARMS if not alarm.is_about_limits)
"""The alarms that drills watch. A model that fills up would count as a false alarm there, or as the warning of a power cut."""


class Watch:
    """Tracks which alarms are raised, for several nodes."""

    def __init__(self, alarms: Sequence[Alarm] = ALARMS) -> None:
        self._alarms = alarms
        self._since: dict[tuple[str, str], dict[str, int]] = {}
        """(reporting node, alarm's name) -> node that the alarm would name -> since when."""
        self._named: dict[tuple[str, str], list[str]] = {}
        self._opinions: dict[str, dict[str, bool]] = {}
        """Name of an alarm of the whole cluster -> node that has its metric -> whether that is beyond the bound."""
        self.raised: dict[tuple[str, str], Alarm] = {}
        """The alarms that are raised now: (reporting node, alarm's name) -> alarm."""

    def is_raised(self, name: str) -> bool:
        """Whether any node has raised the alarm with this name."""
        return any(alarm.name == name for alarm in self.raised.values())

    def by_named_node(self) -> dict[tuple[str, str], Alarm]:
        """Like `raised`, but by the node that each alarm names. Several reports about one member are one alarm."""
        return {(node, alarm.name): alarm for key, alarm in self.raised.items() for node in self._named[key]}

    def look(self, node: str, status: Mapping[str, Any] | None, now: int) -> list[tuple[Alarm, bool]]:
        """Evaluate the alarms with a node's latest status (None: it does not answer). Returns the changes since the last call, as
        pairs of an alarm and whether it was raised (True) or cleared (False). `now` is in microseconds."""
        values = {} if status is None else samples(status)
        values[UP] = [float(status is not None)]
        changes = []
        for alarm in self._alarms:
            key = node, alarm.name
            named = []
            before = self._since.pop(key, {})
            if self._holds(alarm, node, values.get(alarm.full_metric, ())):
                suspects = status[alarm.members] if status and alarm.blames_members else [node]
                since = self._since[key] = {suspect: before.get(suspect, now) for suspect in suspects}
                named = self._named[key] = [suspect for suspect in since if now - since[suspect] >= alarm.lasts_ms * 1000]
            if named and key not in self.raised:
                self.raised[key] = alarm
                changes.append((alarm, True))
            elif not named and key in self.raised:
                del self.raised[key]
                changes.append((alarm, False))
        return changes

    def _holds(self, alarm: Alarm, node: str, values: Sequence[float]) -> bool:
        if not alarm.is_of_whole_cluster:
            return alarm.holds(values)
        opinions = self._opinions.setdefault(alarm.name, {})
        if not values:
            opinions.pop(node, None)
            return False
        opinions[node] = alarm.holds(values)
        return opinions[node] and 2 * sum(opinions.values()) > len(opinions)

    def forget(self, node: str) -> list[tuple[Alarm, bool]]:
        """Clear all alarms of a node that is not watched any more. Returns the changes, like `look`."""
        changes = []
        for alarm in self._alarms:
            self._since.pop((node, alarm.name), None)
            self._opinions.get(alarm.name, {}).pop(node, None)
            if self.raised.pop((node, alarm.name), None):
                changes.append((alarm, False))
        return changes


def raised_by(statuses: Mapping[str, Mapping[str, Any] | None]) -> dict[str, list[str]]:
    """Return the alarms that would be raised if the nodes' statuses lasted: alarm's name -> nodes. `statuses`: node -> its
    status, or None if it does not answer."""
    watch = Watch()
    # An alarm is raised only after its condition has lasted for a while. Instead of waiting, repeat with a much later time.
    for now in (0, 1 << 60):
        for node, status in statuses.items():
            watch.look(node, status, now)
    found: dict[str, list[str]] = {}
    for node, alarm in watch.by_named_node():
        found.setdefault(alarm, []).append(node)
    return found
