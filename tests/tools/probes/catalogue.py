"""All probes, by name."""

from typing import Final

from node.io.schema import suggest
from sim.selfcheck.probes import clients, connections, load, trust
from sim.selfcheck.probes.probe import Probe, ProbeError

PROBES: Final[dict[str, Probe]] = {probe.name: probe for module in (connections, trust, load, clients) for probe in module.PROBES}


def find(name: str) -> Probe:
    """Returns the probe with this name. Raises ProbeError if there is none."""
    if name in PROBES:
        return PROBES[name]
    raise ProbeError(f"no probe {name!r}; {suggest(name, PROBES)}")
