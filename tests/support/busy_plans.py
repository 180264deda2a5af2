"""Plans for short simulated runs in which much happens. Clients are busy and impatient, and limits are so low that nodes take
snapshots, compare digests and let sessions expire within three seconds."""

from dataclasses import replace
from random import Random

from sim.faults.fault import Fault, Params
from sim.virtual.plan import LinkProperties, Load, Plan

DIGEST_US = 250_000
SESSION_TTL_US = 1_200_000


def busy_plan(seed: int, nodes: int = 3) -> Plan:
    """Returns a plan whose only fault is a network that loses, repeats and reorders messages."""
    duration = 3_000_000
    return Plan(
        seed,
        nodes=nodes,
        clients=4,
        duration=duration,
        quorum=0,
        schedule=(
            Fault(0, "duplicate", 0, duration, {"rate": 0.02, "low": 0, "high": 25_000}),
            Fault(1, "reorder", 0, duration, {"rate": 0.1, "low": 1500, "high": 25_000}),
        ),
        timing={"heartbeat": 25_000, "election": 120_000, "stall": 2_000_000, "retain_bytes": 800},
        settings={
            "barrier": 60_000,
            "fresh": 300_000,
            "digest": DIGEST_US,
            "session_ttl": SESSION_TTL_US,
            "max_command_bytes": 4096,
            "max_sessions": 7,
            "queries_in_queue": 12,
            "snapshot_bytes": 6000,
        },
        weather=LinkProperties(loss=0.02, ordered=False),
        # Some retries come before the first reply, so that several copies of a command are in progress at once.
        load=Load(pause=(4000, 32_000), patience=(4000, 80_000), queries=0.4),
    )


def faulty_plan(seed: int) -> Plan:
    """Returns a busy plan with power cuts, partitions, slow disks, and clients that sleep until their sessions expire. Every
    fourth seed has five nodes instead of three."""
    plan = busy_plan(seed, nodes=3 if seed % 4 else 5)
    rng = Random(seed)
    schedule = list(plan.schedule)
    at = 0
    while (at := at + rng.randint(20_000, 400_000)) < plan.duration:
        kind, params = _draw_fault(rng, plan)
        until = min(at + rng.randint(20_000, 500_000), plan.duration)
        schedule.append(Fault(len(schedule), kind, at, until, params))
    return replace(plan, schedule=tuple(schedule), load=replace(plan.load, sleep=0.01))


def _draw_fault(rng: Random, plan: Plan) -> tuple[str, Params]:
    draw = rng.random()
    node = rng.choice(plan.node_names)
    if draw < 0.55:
        # `wait` puts the cut between a write and its sync, when data can be lost.
        return "outage", {"place": rng.choice(("leader", node, "site/A", "site")), "wait": 20_000}
    if draw < 0.8:
        params: Params = {"shape": rng.choice(("one", "leader", "random-halves")) + rng.choice(("", "", ":out"))}
        if rng.random() < 0.3:
            params["deaf"] = rng.randrange(plan.nodes)
        return "partition", params
    return "disk slow", {"node": node, "times": rng.choice((10, 60))}
