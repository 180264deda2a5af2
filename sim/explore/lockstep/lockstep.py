"""Runs BFT cores alone, in numbered steps, to search for violations of safety and liveness.

There are no journals and no replicas. Records that a core wants to write to disk count as durable at once. Messages take no time,
but may be lost. Each core has its own clock, which only advances when one of its deadlines passes; `Lockstep.settle` sets all
clocks to the same time.

In each round of the protocol, one node proposes a block and all nodes vote. Proposals, votes and timeout messages of round r are
delivered in step r at the earliest. At the end of step r, each core that has not completed round r gives up its current round by
sending a timeout message. So in step r no core gets further than round r + 1, and the network faults of that step affect round
r. After the last step all links are healed, and new requests must be committed on every honest node within a few rounds.

The run checks that:

- honest nodes commit the same log;
- a core votes once per round, in increasing rounds, and never in a round that it has given up;
- a core proposes one block per round;
- evidence of equivocation (two contradictory signed messages) names only Byzantine nodes.

The rules for votes and proposals also hold for the core of a Byzantine node: its `Strategy` changes messages after they have left
the core.
"""

import traceback
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from consensus.bft.block import decode_block
from consensus.bft.certificates import CertificateError, decode_qc
from consensus.bft.messages import Batch, Proposal, Timeout, Vote
from consensus.bft.timing import Timing
from consensus.core import NEVER, Core, EntryKind, NodeId, Out, entry_payload, entry_position
from sim.check.assertable import Assertable
from sim.faults.byzantine.strategy import Strategy

MAX_TIMEOUTS: Final = 8
"""How many deadlines of a core may pass in one step. Not each of them makes the core give up its round."""
MAX_MESSAGES: Final = 20_000
"""The most messages in one step. If there are more, the cores answer each other forever, which is reported as a failure."""
PACE: Final = Timing(round=1_000, idle=500, backoff_most=16_000, resend=1_000, stall=1 << 40, turns=1 << 40, probe=0)
"""The cores' time limits in microseconds. Because messages take no time, a deadline only passes when no messages are left.
`stall` and `turns` are so large that these limits are never reached."""

_BLOCK: Final = int(EntryKind.BLOCK)
_HARNESS: Final = Path(__file__).parent
CRASH: Final = "crash"
"""Reported as the failed check (`LockstepResult.oracle`) if a core raises an exception."""
TERMINATION: Final = "termination"
"""Reported as the failed check if new requests are not committed in time, or the cores never stop sending messages."""


type Links = Callable[[int, int, Any], bool]
"""(sender, receiver, message) -> whether the message arrives. Sender and receiver are numbers of instances (running cores)."""


def all_arrive(source: int, target: int, message: Any) -> bool:
    """Links without any fault: every message arrives."""
    return True


def partitioned(sides: Sequence[int], round: int, hears: Mapping[int, Sequence[bool]]) -> Links:
    """Returns the links of one round. Only instances of the same side hear each other.
    `sides`: the side of each instance. `hears`: round -> for each instance, whether it receives the votes of that round. This
    also holds for votes that are sent again in a later round.

    If only some instances receive the votes of the current round, only they know the certificate that these votes form. They
    would pass it on to each instance whose round times out. To prevent this, all their messages except votes, proposals and
    batches are lost in this round.
    """
    now = hears.get(round, ())
    knowing = [heard and not all(now) for heard in now]

    def arrives(source: int, target: int, message: Any) -> bool:
        if sides[source] != sides[target]:
            return False
        kind = type(message)
        if kind is Vote:
            heard = hears.get(message.round)
            return heard is None or heard[target]
        return not knowing or not knowing[source] or kind is Proposal or kind is Batch

    return arrives


class CheckFailed(Exception):
    """A check has failed. `oracle` names the check."""

    def __init__(self, oracle: str, text: str) -> None:
        super().__init__(f"{oracle}: {text}")
        self.oracle, self.text = oracle, text


@dataclass(slots=True, kw_only=True)
class Instance:
    """A running core. `is_byzantine`: the node is Byzantine, so its log is not compared with others. `strategy` changes the
    messages between the core and the other nodes. If it is None, they stay as they are. `clock`: the core's time in
    microseconds."""

    number: int
    node: NodeId
    core: Core
    is_byzantine: bool
    strategy: Strategy | None = None
    out: Out = field(default_factory=Out)
    clock: int = 0
    log: list[bytes] = field(default_factory=list)
    """Its committed entries."""
    voted: dict[int, bytes] = field(default_factory=dict)
    """Round -> the block for which it voted."""
    proposed: dict[int, bytes] = field(default_factory=dict)
    """Round -> the block that it proposed."""
    timeouts: dict[int, bytes] = field(default_factory=dict)
    """Round -> signature of the first timeout message that it sent for this round."""
    timed_out: int = 0
    """The highest round for which it has sent a timeout message."""
    may_time_out: bool = True
    """False after its first timeout message in a step, until the next step begins."""

    @property
    def round(self) -> int:
        return self.core.round  # type: ignore[attr-defined, no-any-return]


@dataclass(slots=True)
class Counts:
    """Counters of a run. `cut`: messages lost on links. `early`: number of entries in the longest log of an honest node when the
    links were healed. `rounds`: rounds between the healing of the links and the end."""

    messages: int = 0
    cut: int = 0
    early: int = 0
    rounds: int = 0


@dataclass(slots=True, repr=False)
class LockstepResult(Assertable):
    """The result of a run. `number`: the scenario's number, or the seed. `oracle`: the check that failed, or empty. `lied`:
    whether a Byzantine node really misbehaved: its two copies contradicted each other (Twins), or it changed or dropped a message
    (ByzzFuzz). `evidence`: how many pieces of evidence honest nodes hold."""

    number: int
    oracle: str = ""
    text: str = ""
    lied: bool = False
    evidence: int = 0
    counts: Counts = field(default_factory=Counts)
    dangers: tuple[str, ...] = ()
    """For a simulated run, see `sim.explore.dangers`."""

    @property
    def passed(self) -> bool:
        return not self.oracle

    def _explain(self) -> str:
        if self.passed:
            return f"PASSED: run {self.number} passed every check"
        return f"FAILED: run {self.number}: {self.oracle}: {self.text}"


class Lockstep:
    """One run. Call `step` for each round, then `settle`; both raise CheckFailed. `log_line` is called with each line of the
    run's log, if it is wanted."""

    def __init__(self, instances: Sequence[Instance], log_line: Callable[[str], None] | None = None) -> None:
        self.instances = list(instances)
        self.log_line = log_line
        self.counts = Counts()
        self.now = 0
        """The number of the current step."""
        self._links: Links = all_arrive
        self._by_node: dict[NodeId, list[Instance]] = {}
        """Node -> its instances. A node that runs twice has two."""
        for instance in instances:
            self._by_node.setdefault(instance.node, []).append(instance)
        self._queue: deque[tuple[Instance, Instance, Any]] = deque()
        """Messages to deliver now: (source, target, message)."""
        self._delayed: dict[int, list[tuple[Instance, Instance, Any]]] = {}
        """Step -> messages that are delivered in this step."""
        self._log: dict[int, tuple[bytes, NodeId]] = {}
        """Index -> (entry, the first honest node that committed it)."""
        self._rounds: dict[bytes, int] = {}
        """Encoded block -> its round."""
        self._budget = MAX_MESSAGES
        """How many more messages may be delivered before the run counts as endless."""
        for instance in self.instances:
            self._call(instance, instance.core.start)
        self._deliver()

    # ----------------------------------------------------------------------------------------------------- the steps

    def step(self, links: Links, payloads: Sequence[tuple[int, bytes]] = ()) -> None:
        """Run the next round under these links. `payloads`: (instance number, payload) for each payload that an instance proposes
        at the beginning."""
        self.now += 1
        self._links = links
        self._budget = MAX_MESSAGES
        for instance in self.instances:
            instance.may_time_out = True
        for number, payload in payloads:
            self.propose(self.instances[number], payload)
        for source, target, message in self._delayed.pop(self.now, ()):
            self._enqueue(source, target, message)
        self._deliver()
        for _ in range(MAX_TIMEOUTS):
            stuck = [one for one in self.instances if one.may_time_out and one.round <= self.now]
            if not stuck:
                break
            for instance in stuck:
                self._time_out(instance, instance.core.deadline)
            self._deliver()
        self._pass_time()
        self._deliver()

    def settle(self, rounds: int, payload: bytes = b"afterwards") -> None:
        """Heal all links, propose a new request on every honest node, and run until every honest node has committed all of these
        requests. Raises CheckFailed if this takes more than `rounds` rounds beyond the highest current round."""
        honest = [one for one in self.instances if not one.is_byzantine]
        self.counts.early = max((len(one.log) for one in honest), default=0)
        began = max(one.round for one in self.instances)
        self.now = 1 << 60
        self._links = all_arrive
        wanted = {payload + b" " + one.node.encode() for one in honest}
        missing = {one.number: set(wanted) for one in honest}
        seen = {one.number: len(one.log) for one in honest}
        for one in honest:
            self.propose(one, payload + b" " + one.node.encode())
        for round in sorted(self._delayed):
            for source, target, message in self._delayed.pop(round):
                self._enqueue(source, target, message)
        clock = max(one.clock for one in self.instances)
        for one in self.instances:
            one.clock = clock
        self._budget = MAX_MESSAGES * rounds
        while True:
            # Check after every commit, so that the run stops as soon as everything is committed.
            self._deliver(until=lambda: self._all_committed(honest, missing, seen))
            if self._all_committed(honest, missing, seen):
                break
            reached = max(one.round for one in self.instances)
            if reached > began + rounds:
                raise CheckFailed(TERMINATION, self._unfinished(missing, reached - began))
            due = min(self.instances, key=lambda one: (one.core.deadline, one.number))
            if due.core.deadline >= NEVER:
                raise CheckFailed(TERMINATION, self._unfinished(missing, reached - began) + "; no node has a timeout set")
            at = max(due.core.deadline, max(one.clock for one in self.instances))
            for one in self.instances:
                one.clock = at
            self._time_out(due, at)
            self._pass_time()
        self.counts.rounds = max(0, max(one.round for one in honest) - began)

    def blame(self) -> set[tuple[NodeId, int, str]]:
        """Returns (node, round, kind) of all evidence that honest nodes hold. Raises CheckFailed if it names an honest node."""
        byzantine = {one.node for one in self.instances if one.is_byzantine}
        found = set()
        for one in self.instances:
            if one.is_byzantine:
                continue
            for item in one.core.observe().facts["evidence"]:
                if item["node"] not in byzantine:
                    raise CheckFailed("blame", f"{one.node} holds evidence against {item['node']}: {item}")
                found.add((item["node"], item["round"], item["kind"]))
        return found

    def propose(self, instance: Instance, payload: bytes) -> None:
        instance.core.propose([(_BLOCK, payload)], instance.clock, instance.out)
        self._drain(instance)

    # ---------------------------------------------------------------------------------------------- messages and time

    def _all_committed(self, honest: Sequence[Instance], missing: dict[int, set[bytes]], seen: dict[int, int]) -> bool:
        """Remove newly committed payloads from `missing` (instance number -> payloads). Returns whether nothing is missing.
        `seen`: instance number -> how much of its log was examined."""
        for one in honest:
            wanted = missing[one.number]
            if wanted and len(one.log) > seen[one.number]:
                for entry in one.log[seen[one.number] :]:
                    wanted.discard(entry_payload(entry))
                seen[one.number] = len(one.log)
        return not any(missing.values())

    def _unfinished(self, missing: dict[int, set[bytes]], rounds: int) -> str:
        lacking = ", ".join(
            f"{self.instances[number].node} (round {self.instances[number].round}, {len(self.instances[number].log)} "
            f"entries) has not committed {len(wanted)} of {len(missing)} requests"
            for number, wanted in missing.items()
            if wanted
        )
        return f"{rounds} rounds after all links were healed: {lacking}"

    def _time_out(self, instance: Instance, at: int) -> None:
        if at >= NEVER:
            return
        instance.clock = max(instance.clock, at)
        self._call(instance, instance.core.timeout)

    def _call(self, instance: Instance, act: Callable[[int, Out], None]) -> None:
        act(instance.clock, instance.out)
        self._drain(instance)

    def _pass_time(self) -> None:
        """Send the messages that Byzantine nodes add on their own."""
        for instance in self.instances:
            if instance.strategy is not None:
                for dest, message in instance.strategy.pass_time(instance.clock):
                    self._post(instance, dest, message, 0)

    def _deliver(self, until: Callable[[], bool] | None = None) -> None:
        """Deliver messages until none are left. Ends early if `until()` is true after a commit."""
        queue = self._queue
        while queue:
            source, target, message = queue.popleft()
            self._budget -= 1
            if self._budget < 0:
                raise CheckFailed(
                    TERMINATION, f"the nodes never stop sending messages; the last one is {message} to {target.node}"
                )
            if self.log_line is not None:
                self.log_line(
                    f"    {_name(source, self._by_node)} -> {_name(target, self._by_node)}: {_describe_message(message)}"
                )
            if target.strategy is not None:
                heard = target.strategy.hear(source.node, message, target.clock)
                for sender, changed in heard:
                    target.core.receive(sender, changed, target.clock, target.out)
            else:
                target.core.receive(source.node, message, target.clock, target.out)
            before = len(target.log)
            self._drain(target)
            if until is not None and len(target.log) > before and until():
                return

    def _drain(self, instance: Instance) -> None:
        """Carry out a core's output as a replica does, with a disk that takes no time. `sim.virtual.cores` does not fit here:
        these cores have no common clock, and nothing waits for a disk."""
        out = instance.out
        while True:
            now, wait, committed = out.now, out.wait, out.committed
            if committed:
                out.committed = []
                self._commit(instance, committed)
            if now:
                out.now = []
                for dest, message in now:
                    self._send(instance, dest, message)
            if out.records:
                out.records.clear()
                out.wait = []
                instance.core.persisted(out.ticket, instance.clock, out)
            elif wait:
                out.wait = []
            elif not (now or committed):
                break
            for dest, message in wait:
                self._send(instance, dest, message)
        out.install, out.changed = None, False

    def _send(self, instance: Instance, dest: NodeId, message: Any) -> None:
        kind = type(message)
        # Other messages, such as requests for missing blocks, belong to no round. They are sent in the current step, with 0 as
        # their round.
        round = 0
        if kind is Vote or kind is Timeout:
            round = message.round
            if kind is Timeout and round == instance.round:
                instance.may_time_out = False
        elif kind is Proposal:
            round = self._round_of(message.block)
        self._check_message(instance, kind, round, message)
        if instance.strategy is None:
            self._post(instance, dest, message, round)
        else:
            for changed_dest, changed in instance.strategy.say(dest, message, instance.clock):
                self._post(instance, changed_dest, changed, round)

    def _post(self, source: Instance, dest: NodeId, message: Any, round: int) -> None:
        for target in self._by_node.get(dest, ()):
            if round > self.now:
                self._delayed.setdefault(round, []).append((source, target, message))
            else:
                self._enqueue(source, target, message)

    def _enqueue(self, source: Instance, target: Instance, message: Any) -> None:
        if self._links(source.number, target.number, message):
            self.counts.messages += 1
            self._queue.append((source, target, message))
        else:
            self.counts.cut += 1

    def _round_of(self, block: bytes) -> int:
        round = self._rounds.get(block)
        if round is None:
            round = self._rounds[block] = decode_block(block).round
        return round

    # ---------------------------------------------------------------------------------------------------- the oracles

    def _commit(self, instance: Instance, entries: list[bytes]) -> None:
        for entry in entries:
            index, _, _ = entry_position(entry)
            if index != len(instance.log) + 1:
                raise CheckFailed("agreement", f"{instance.node} commits entry {index} after entry {len(instance.log)}")
            instance.log.append(entry)
            if self.log_line is not None:
                self.log_line(f"    {_name(instance, self._by_node)} commits {index}: {entry_payload(entry)!r}")
            if instance.is_byzantine:
                continue
            first, node = self._log.setdefault(index, (entry, instance.node))
            if first != entry:
                raise CheckFailed(
                    "agreement",
                    f"entry {index} is {entry_payload(first)!r} of round {entry_position(first)[1]} on {node} and "
                    f"{entry_payload(entry)!r} of round {entry_position(entry)[1]} on {instance.node}",
                )

    def _check_message(self, one: Instance, kind: type, round: int, message: Any) -> None:
        """Check that the core keeps its rules for votes and proposals (see the module docstring). Raises CheckFailed."""
        if kind is Vote:
            again = one.voted.get(round)
            if again is None:
                done = max(one.timed_out, max(one.voted, default=0))
                if round <= done:
                    raise CheckFailed(
                        "promises", f"{one.node} votes in round {round}, after it voted or timed out in round {done}"
                    )
                one.voted[round] = message.block
            elif again != message.block:
                raise CheckFailed("one vote a round", f"{one.node} votes for two blocks in round {round}")
        elif kind is Timeout:
            one.timed_out = max(one.timed_out, round)
            one.timeouts.setdefault(round, message.signature)
        elif kind is Proposal and one.proposed.setdefault(round, message.block) != message.block:
            raise CheckFailed("one proposal a round", f"{one.node} proposes two blocks in round {round}")


def run_script(
    number: int,
    instances: Callable[[], Sequence[Instance]],
    script: Callable[[Lockstep], None],
    rounds: int,
    log_line: Callable[[str], None] | None = None,
) -> tuple[LockstepResult, Lockstep | None]:
    """Start a run with new instances, call `script` with this run, and then `settle(rounds)`. Returns the result and the run. The
    run is None if it could not be started. `number`: identifies the result."""
    played = LockstepResult(number)
    run: Lockstep | None = None
    try:
        run = Lockstep(instances(), log_line)
        script(run)
        if log_line is not None:
            log_line("now all links work")
        run.settle(rounds)
        played.evidence = len(run.blame())
    except CheckFailed as error:
        played.oracle, played.text = error.oracle, error.text
    except Exception as error:
        # If this file has called a core and the core raised, the core has failed: it must accept any input. All other exceptions
        # are errors of the test harness and are raised again.
        frames = traceback.extract_tb(error.__traceback__)
        ours = [frame for frame in frames if Path(frame.filename).parent == _HARNESS]
        if frames[-1] is ours[-1] or Path(ours[-1].filename) != Path(__file__):
            raise
        place = f"{'/'.join(Path(frames[-1].filename).parts[-3:])}:{frames[-1].lineno}"
        played.oracle, played.text = CRASH, f"{type(error).__name__} at {place}: {error}"
    if run is not None:
        played.counts = run.counts
    return played, run


def _name(instance: Instance, of: dict[NodeId, list[Instance]]) -> str:
    """The node's name. A second instance of the same node gets a prime."""
    return instance.node + "'" * of[instance.node].index(instance)


def _describe_message(message: Any) -> str:
    """A short description of a message, for the log."""
    kind = type(message)
    if kind is Proposal:
        block = decode_block(message.block)
        below = block.parent
        return f"block {block.digest.hex()[:6]} of round {block.round} on {below.block.hex()[:6]} of round {below.round}"
    if kind is Vote:
        return f"vote for {message.block.hex()[:6]} of round {message.round}"
    if kind is Timeout:
        try:
            high = f"the certificate of round {decode_qc(message.high_qc).round}"
        except CertificateError:
            high = "a malformed certificate"
        return f"timeout of round {message.round}, with {high}"
    return kind.__name__
