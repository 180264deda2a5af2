"""Up to 0.6.0, each kind of fault had requests of its own. A supervisor of that time may still run a cluster, and a command of
that time may ask ours, so both ends still know these requests. A new kind of fault needs nothing here."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from sim.faults.fault_keys import FaultKeys
from sim.local import results
from sim.local.supervisor.supervisor import Supervisor

Call = Callable[..., Awaitable[dict[str, Any]]]
"""Sends a request, as `Control.acall` does."""
_Pairs = Sequence[Sequence[str]]

_ENDS: Final = {"pause": "resume", "throttle": "unthrottle", "hang": "unhang", "slow_disk": "unslow"}


async def begin(call: Call, kind: str, keys: FaultKeys, seed: int, **target: object) -> int:
    """Begin a fault through an earlier supervisor, and return the time. It refuses a later kind as an unknown operation."""
    times = {"delay_us": int(keys.delay_ms * 1000), "jitter_us": int(keys.jitter_ms * 1000), "rise_us": int(keys.rise_s * 1e6)}
    requests: dict[str, tuple[str, dict[str, Any]]] = {
        "delay": ("delay", {**times, "seed": seed}),
        "rate": ("rate", {"bytes_per_s": keys.bytes_per_s}),
        "loss": ("loss", {"share": keys.share, "seed": seed}),
        "throttle": ("throttle", {"share": keys.share}),
        "slow_disk": ("slow", {"delay_us": keys.sync_delay_us}),
    }
    operation, arguments = requests.get(kind, (kind, {}))
    return _time_in(await call(operation, **target, **arguments))


async def end(call: Call, kind: str, node: str) -> int:
    """End the fault of a node through an earlier supervisor, and return the time."""
    return _time_in(await call(_ENDS[kind], node=node))


def _time_in(answer: dict[str, Any]) -> int:
    """Each answer has one time, under a name such as `at` or `paused_at`."""
    return next(int(value) for key, value in answer.items() if key == "at" or key.endswith("_at"))


class EarlierRequests:
    """Answers these requests. `pause`, `resume` and `partition` have other users too, and are methods of the supervisor."""

    NAMES: Final = ("throttle", "unthrottle", "hang", "unhang", "slow", "unslow", "delay", "rate", "loss")

    def __init__(self, supervisor: Supervisor) -> None:
        self._begin, self._end = supervisor.begin_on_node, supervisor.end_on_node
        self._lay = supervisor.faults.begin_on_links

    async def throttle(self, node: str, share: float) -> results.NodeFaultSwitched:
        return await self._begin(node, "throttle", {"share": share})

    async def unthrottle(self, node: str) -> results.NodeFaultSwitched:
        return await self._end(node, "throttle")

    async def hang(self, node: str) -> results.DiskHung:
        return results.DiskHung(node=node, hung_at=(await self._begin(node, "hang", {})).at)

    async def unhang(self, node: str) -> results.DiskReleased:
        return results.DiskReleased(node=node, released_at=(await self._end(node, "hang")).at)

    async def slow(self, node: str, delay_us: int) -> results.NodeFaultSwitched:
        return await self._begin(node, "slow_disk", {"delay_ms": delay_us / 1000})

    async def unslow(self, node: str) -> results.NodeFaultSwitched:
        return await self._end(node, "slow_disk")

    async def delay(
        self, label: str, pairs: _Pairs, delay_us: int, jitter_us: int = 0, seed: int = 0, rise_us: int = 0
    ) -> results.LinkFaultBegun:
        keys = {"delay_ms": delay_us / 1000, "jitter_ms": jitter_us / 1000, "rise_s": rise_us / 1e6}
        return await self._lay(label, pairs, "delay", keys, seed)

    async def rate(self, label: str, pairs: _Pairs, bytes_per_s: int) -> results.LinkFaultBegun:
        return await self._lay(label, pairs, "rate", {"kbytes_per_s": bytes_per_s / 1000})

    async def loss(self, label: str, pairs: _Pairs, share: float, seed: int = 0) -> results.LinkFaultBegun:
        return await self._lay(label, pairs, "loss", {"share": share}, seed)
