"""`ridethrough bench`: the list of its commands."""

from typing import Final

import click

from sim.cli.command_line import HELP
from sim.cli.groups import Entry, TaskGroup, entries

SECTIONS: Final = {
    "Compare": (
        Entry("protocols", "sim.cli.bench.protocols", "Compare protocols, also your own, in one table and plot."),
        Entry("systems", "sim.cli.bench.systems", "Compare other programs under power cuts and partitions."),
        Entry("reproduce", "sim.cli.bench.reproduce", "Repeat the experiments of published papers."),
        Entry("compare", "sim.cli.bench.throughput", "Compare two saved results, and report what became slower."),
    ),
    "Throughput and latency": (
        Entry("throughput", "sim.cli.bench.throughput", "Measure our clusters and competitors under several loads."),
        Entry("wan", "sim.cli.bench.wan", "Measure clusters that span regions."),
        Entry("staleness", "sim.cli.bench.outages", "Measure how old the answers of each replica are."),
    ),
    "Outages": (
        Entry("failover", "sim.cli.bench.outages", "Measure the outage after the leader is killed."),
        Entry("sickness", "sim.cli.bench.sickness", "Compare a slow or badly connected domain with a dead one."),
        Entry("slowness", "sim.cli.bench.slowness", "Measure clusters whose disks or links are all slow."),
        Entry("recovery", "sim.cli.bench.outages", "Measure the restart after a crash of all nodes."),
        Entry("timeouts", "sim.cli.bench.outages", "Measure how the election timeout affects outages."),
        Entry("soak", "sim.cli.bench.outages", "Run full load for a long time, with regular power cuts."),
    ),
    "The ranking model": (
        Entry("learn", "sim.cli.bench.learn", "Measure how fast three nodes learn and make it durable."),
        Entry("serve", "sim.cli.bench.serve", "Measure rank requests over HTTP while the model learns."),
        Entry("size", "sim.cli.bench.size", "Measure a cluster with a small and with a large model."),
    ),
}
LINUX_ONLY: Final = entries(SECTIONS).keys() - {"compare", "wan", "reproduce"}


@click.group("bench", cls=TaskGroup, sections=SECTIONS, linux_only=LINUX_ONLY, context_settings=HELP)
def main() -> None:
    """Run benchmarks. Results are printed together with the hardware and the versions that they were measured on."""
