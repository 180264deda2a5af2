"""Creates the folder of a plausible run that never took place, as input for tests of the reports."""

import dataclasses
import json
import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from sim.check.audit.audit import AuditReport, NodeLog
from sim.check.history import HistoryWriter, Operation
from sim.check.run.acknowledged_writes import Replay
from sim.check.run.all_checks import assemble
from sim.check.run.availability import rank_availability, write_outages
from sim.check.run.linear import Finding
from sim.check.verdict import Cut, Quality, Requirements, RunFacts, write_verdict
from sim.scenario.scenario import load

NODES = {"n1": "east", "n2": "east", "n3": "west", "n4": "west", "n5": "harbour"}


class InventedRun:
    """What happened in a run with 5 nodes in 3 domains. Each domain loses power once. Times are in microseconds."""

    def __init__(self, seconds: int, seed: int) -> None:
        self.seconds, self.seed = seconds, seed
        self.rng = random.Random(seed)
        self.start = start = 5_000_000_000
        self.end = start + seconds * 1_000_000
        self.cuts = [
            Cut(
                domain="east",
                at_us=start + seconds * 160_000,
                leader_domain=True,
                between_write_and_fsync=True,
                unsynced_bytes_dropped=4096,
                torn=2,
                restored_at_us=start + seconds * 320_000,
                nodes=["n1", "n2"],
            ),
            Cut(
                domain="west",
                at_us=start + seconds * 440_000,
                leader_domain=True,
                between_write_and_fsync=False,
                unsynced_bytes_dropped=0,
                torn=0,
                restored_at_us=start + seconds * 600_000,
                nodes=["n3", "n4"],
            ),
            Cut(
                domain="harbour",
                at_us=start + seconds * 710_000,
                leader_domain=False,
                between_write_and_fsync=True,
                unsynced_bytes_dropped=731,
                torn=1,
                restored_at_us=start + seconds * 860_000,
                nodes=["n5"],
            ),
        ]
        first, second, third = (cut.at_us for cut in self.cuts)
        self.outages = {first: 142_000, second: 118_000, third: 3_000}
        """Time of a power cut -> how long no write is acknowledged after it."""
        self.leads = [("n1", 2, start), ("n3", 3, first + 131_000), ("n5", 4, second + 104_000)]
        """(leader, term, time of the election)"""

    def dark(self, node: str, t: int) -> bool:
        """Whether a node has no power at this time."""
        return any(NODES[node] == cut.domain and cut.at_us <= t < (cut.restored_at_us or self.end) for cut in self.cuts)

    def next_ack(self, t: int) -> int:
        """Returns when a write that arrives at `t` can first be acknowledged."""
        return max([at + gap for at, gap in self.outages.items() if at - 1500 <= t < at + gap], default=t)

    def writes(self) -> Iterator[Operation]:
        index, seq, t = 10, 0, self.start + 200_000
        while t < self.end:
            done = self.next_ack(t) + int(self.rng.lognormvariate(7.4, 0.4))
            index += self.rng.random() < 0.5
            seq += 1
            yield Operation(
                "write", "c1", t, done, "ok", session=1, seq=seq, index=index, place=seq % 7, command=b"x", result=b"y",
            )  # fmt: skip
            t += int(self.rng.expovariate(1 / 3300)) + 1

    def queries(self) -> Iterator[Operation]:
        t = self.start + 200_000
        while t < self.end:
            kind = self.rng.choice(["any", "any", "bounded", "linearizable"])
            begin = self.next_ack(t) if kind == "linearizable" else t
            took = int(self.rng.lognormvariate(6.7 if kind == "any" else 7.4, 0.5))
            age = int(self.rng.uniform(2_000, 60_000)) if self.next_ack(t) == t else begin - t + 180_000
            node = self.rng.choice([n for n in NODES if not self.dark(n, t)])
            yield Operation(
                "query", "c2", t, begin + took, "ok", index=5, query=b"q", result=b"r", consistency=kind, age_us=age,
                max_age_us=500_000, tier="fresh" if age <= 150_000 else "stale", source="model", node=node,
            )  # fmt: skip
            t += int(self.rng.expovariate(1 / 9000)) + 1

    def samples(self, node: str, commits: list[tuple[int, int]]) -> Iterator[dict[str, Any]]:
        """What a node reports every 100 ms. `commits`: (time, index)."""
        applied, place = 0, 0
        for t in range(self.start, self.end, 100_000):
            if self.dark(node, t):
                yield {"t": t, "node": node, "domain": NODES[node], "power": "off"}
                continue
            leader, term, _ = [lead for lead in self.leads if lead[2] <= t][-1]
            while place < len(commits) and commits[place][0] <= t:
                place += 1
            commit = commits[place - 1][1] if place else 0
            applied = min(commit, applied + 400) if applied < commit - 150 else commit
            age = self.rng.randint(2_000, 55_000) + (self.next_ack(t) - t) * 2
            yield {
                "t": t, "node": node, "domain": NODES[node], "role": "leader" if node == leader else "follower",
                "term": term, "commit": commit, "applied": applied, "power": "on", "age_us": age, "tier": "fresh",
            }  # fmt: skip

    def events(self) -> Iterator[dict[str, Any]]:
        """Elections and power cuts."""
        for leader, term, at in self.leads[1:]:
            node = {"event": "role", "node": leader, "domain": NODES[leader]}
            yield {"t": at - 24_000, **node, "role": "precandidate", "term": term - 1}
            yield {"t": at - 12_000, **node, "role": "candidate", "term": term}
            yield {"t": at, **node, "role": "leader", "term": term}
        for cut in self.cuts:
            yield {"t": cut.at_us, "event": "cut", "domain": cut.domain}
            # a sample that was being sent when the power failed
            yield {"t": cut.at_us + 20_000, "node": cut.nodes[0], "domain": cut.domain, "role": "leader", "term": 9}
            yield {"t": cut.restored_at_us, "event": "restore", "domain": cut.domain}


def invent(folder: Path, seconds: int = 24, seed: int = 3, fault: str = "") -> Path:
    """Create a run folder. `fault`: empty for a run that passed, `lost` for one that lost a write, `void` for one with too few
    power cuts."""
    run = InventedRun(seconds, seed)
    writes = list(run.writes())
    commits = sorted((o.returned or 0, o.index or 0) for o in writes)
    operations = [*writes, *run.queries()]
    if fault == "lost":
        operations[-1].outcome, operations[-1].error = "failed", "deadline <passed>"
    operations.sort(key=lambda o: o.returned or 0)
    folder.mkdir(parents=True, exist_ok=True)
    with HistoryWriter(folder / "history.jsonl") as writer:
        for operation in operations:
            writer.add(operation)
    rows = [row for node in NODES for row in run.samples(node, commits)] + list(run.events())
    run.rng.shuffle(rows)
    (folder / "metrics.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    (folder / "scenario.toml").write_text("[cluster]\nnodes = 5\ndomains = 3\n# angle <brackets> & such\n")
    settings = dataclasses.replace(load("quick"), cluster=load("default").cluster)  # five nodes, like NODES
    facts = {
        "load_begin_us": run.start, "load_end_us": run.end, "links": "relay", "data": "synthetic stream, seed 3",
        "nodes": {node: {"domain": domain} for node, domain in NODES.items()}, "settings": dataclasses.asdict(settings),
    }  # fmt: skip
    (folder / "run.json").write_text(json.dumps(facts))
    judge(folder, run, operations, fault)
    return folder


def judge(folder: Path, run: InventedRun, operations: list[Operation], fault: str) -> None:
    """Write the verdict of the run."""
    writes = [o for o in operations if o.op == "write"]
    queries = len(operations) - len(writes)
    last = max(o.index or 0 for o in writes)
    lost = ["write 1:7 of c1 was acknowledged, but <is> not in the log"] if fault == "lost" else []
    findings = [
        Finding("writes_in_log", len(writes), len(lost), lost),
        Finding("results_match", len(writes), 0, []),
        Finding("exactly_once", len(writes), 0, []),
        Finding("refused_stay_out", 0, 0, []),
        Finding("answers_match", queries, 0, []),
        Finding("chain_values_match", len(operations), 0, []),
    ]
    others = ("real_time_order", "places_unique", "chains_agree", "bounded_within_age", "ages_true", "tiers_true")
    command = f"python scripts/drill.py run quick --seed {run.seed}"
    versions, machine = {"ridethrough": "0.1.0", "python": "3.11.7"}, {"cores": 2, "system": "Linux"}
    logs = {
        node: NodeLog(
            node=node,
            first_index=1,
            last_index=last,
            commit=last,
            agreed_index=last,
            chain_at_common="ab" * 32,
            entries=last,
            segments=3,
        )
        for node in NODES
    }
    verdict = assemble(
        facts=RunFacts(
            seed=run.seed,
            command=command,
            scenario="quick",
            duration_s=float(run.seconds),
            versions=versions,
            machine=machine,
            begin_us=run.start,
        ),
        operations=operations,
        findings=[Finding(name, queries, 0, []) for name in others],
        replay=Replay(last, findings, len(writes), len(lost), {}, {last: b"d" * 32}),
        audit=AuditReport(
            nodes=logs, agreed_index=last, common_index=last, chain="ab" * 32, forks=[], missing=[], compared=4 * last
        ),
        final_digests=dict.fromkeys(NODES, (last, b"d" * 32)),
        availability=rank_availability(operations, NODES),
        outages=write_outages(operations, [cut.at_us for cut in run.cuts]),
        cuts=run.cuts,
        hr_at_10=Quality(0.6661, 0.6675, 0.6675),
        ndcg_at_10=Quality(0.4068, 0.4076, 0.4076),
        required=Requirements(min_cuts=9 if fault == "void" else 3),
    )
    write_verdict({**verdict, "links": "relay", "protocol": "raft", "workload": "ranking"}, folder)


def invent_of_system(folder: Path) -> Path:
    """Write the samples and the history of a drill of another program. n1 is cut off and replaced by n2, and later killed."""
    second = 1_000_000
    roles = {
        "n1": ["leader"] * 4 + ["follower", None, "follower"],
        "n2": ["follower"] * 3 + ["leader"] * 4,
        "n3": ["follower"] * 5 + [None, "follower"],
    }
    rows: list[dict[str, object]] = [
        {"t": 2 * second, "event": "partition", "label": "fault 1", "pairs": [["n1", "n2"], ["n1", "n3"]]},
        {"t": 4 * second, "event": "heal", "label": "fault 1"},
        {"t": 5 * second, "event": "kill", "node": "n1"},
        {"t": 5 * second, "event": "cut", "domain": "C"},
        {"t": 6 * second, "event": "start", "node": "n1"},
        {"t": 6 * second, "event": "restore", "domain": "C"},
    ]
    for at in range(1, 7 * second, second // 4):
        for node, domain in zip(roles, "ABC", strict=True):
            rows.append({"t": at, "node": node, "domain": domain, "power": "lit", "role": roles[node][at // second]})
    writes = [{"op": "write", "outcome": "ok", "invoke": at, "return": at + 2000} for at in range(0, 7 * second, second // 8)]
    folder.mkdir()
    for name, lines in (("metrics.jsonl", rows), ("history.jsonl", writes)):
        (folder / name).write_text("".join(json.dumps(line) + "\n" for line in lines))
    return folder
