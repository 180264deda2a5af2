"""The sicknesses, and the scenario of each for a system and a size of domain."""

from dataclasses import dataclass
from typing import Any, Final

from node.io.config.config import BFT, RAFT
from sim.scenario.tables import LEADER_DOMAIN, OTHERS, OUTSIDE

ETCD: Final = "etcd"
SYSTEMS: Final = (RAFT, ETCD, BFT)
DOMAIN_SIZES: Final = (1, 2)
DEAD: Final = "dead"
RISING: Final = "rising"
SICKNESSES: Final = {
    DEAD: "dead",
    "no-clients": "cut off from clients",
    "narrow": "behind links of 5 kB/s",
    "late": "50 ms late",
    "slow-disk": "fsync takes 30 ms",
    "slow-cpu": "a tenth of its CPU",
    "loss": "loses 5 % of packets",
    RISING: "1 ms later each second",
}
"""Name on the command line -> title in the table."""
BFT_DOMAIN: Final = "A"
"""The sick domain of a BFT cluster. Its members lead in turns, so any full domain will do."""
WRITES_PER_S: Final = 100
HEALTHY_S: Final = 1.5
"""For how long the load runs before the fault."""
RISE_S: Final = 5.0
"""The rising delay lasts this much longer than the other faults, because it takes this long to add 20 ms to a write."""


@dataclass(slots=True, frozen=True, kw_only=True)
class Case:
    """One sickness of one cluster."""

    system: str
    sickness: str
    domain_size: int
    seconds: float
    """How long a sickness lasts, without `onset_s`."""

    @property
    def name(self) -> str:
        return f"{self.system}-{self.sickness}-{self.domain_size}"

    @property
    def onset_s(self) -> float:
        """How long the sickness takes to develop."""
        return RISE_S if self.sickness == RISING else 0.0

    @property
    def is_delay(self) -> bool:
        """Only the relay and the simulator can delay data, and they connect only our own nodes."""
        return self.sickness in ("late", RISING)

    @property
    def placement(self) -> list[int]:
        """The smallest cluster that can lose a domain of this size."""
        full_domains = 3 if self.system == BFT else 2
        return [self.domain_size] * full_domains + [1]

    def tables(self) -> dict[str, Any]:
        """Return the tables of its scenario."""
        for_s = self.seconds + self.onset_s
        tables: dict[str, Any] = {"name": self.name, "seconds": HEALTHY_S + for_s, "evaluate_last": 100}
        tables["cluster"] = {"protocol": BFT if self.system == BFT else RAFT, "placement": self.placement}
        if self.system == BFT:
            tables["workload"] = {"machine": "kv", "clients": 1, "per_s": 10_000, "keys": 1, "read": 0, "cas": 0}
        else:
            tables |= {"writes": {"per_s": WRITES_PER_S}, "rank": {"per_s": 0}}

        if self.sickness == DEAD:
            tables["cuts"] = [{"at_s": HEALTHY_S, "dark_s": for_s, "domain": BFT_DOMAIN if self.system == BFT else "leader"}]
        else:
            fault = _fault(self.sickness, BFT_DOMAIN if self.system == BFT else LEADER_DOMAIN, for_s)
            tables["faults"] = [{"at_s": HEALTHY_S, "for_s": for_s, **fault}]
        return tables


def _fault(sickness: str, domain: str, for_s: float) -> dict[str, Any]:
    to_nodes = [f"{domain}>{OTHERS}", f"{OTHERS}>{domain}"]
    to_clients = [f"{domain}>{OUTSIDE}", f"{OUTSIDE}>{domain}"]
    faults: dict[str, dict[str, Any]] = {
        "no-clients": {"kind": "partition", "pairs": to_clients},
        # The drill's own requests for the nodes' statuses would fill a narrow link to the clients.
        "narrow": {"kind": "rate", "pairs": to_nodes, "kbytes_per_s": 5},
        "late": {"kind": "delay", "pairs": to_nodes + to_clients, "delay_ms": 50},
        "slow-disk": {"kind": "slow_disk", "node": domain, "delay_ms": 30},
        "slow-cpu": {"kind": "throttle", "node": domain, "share": 0.9},
        "loss": {"kind": "loss", "pairs": to_nodes + to_clients, "share": 0.05},
        RISING: {"kind": "delay", "pairs": to_nodes + to_clients, "delay_ms": for_s, "rise_s": for_s},
    }
    return faults[sickness]
