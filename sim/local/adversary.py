"""Runs a Byzantine node as a process: a normal node whose messages are changed by a strategy of `sim.faults.byzantine`.

    python -m sim.local.adversary --config FILE --strategy NAME [--seed N]

The strategy can change all messages to peers and clients and all messages from peers. It can sign with the node's
own key only. The node's own code is unchanged. `lies.json`, next to the configuration, counts the changed outgoing messages over
all restarts of the node.
"""

import functools
import gc
import random
from collections.abc import Callable, Iterable
from itertools import groupby
from pathlib import Path
from typing import Any, Final

import click

# This must be imported before all other modules that use structlog, because it makes their import faster (`node.io.logs`).
from node.io.server.command import run  # isort: skip

import structlog
import trio

from consensus.bft.core import BftCore
from consensus.bft.roster import RosterKeyring
from consensus.core import Core
from node.effects import Effects
from node.io.config.config import NodeConfig
from node.io.config.plugins import PluginError
from node.io.security.keys import SigningKeyError
from node.io.server.http_thread import Caller
from node.io.server.protocols import draw_nonce, keyring_of
from node.io.server.recovery import NodeFailed
from node.io.server.server import Node, now_us
from node.requests.queries import OWN
from sim.faults.byzantine.base import ByzantineContext, ByzantineStrategy, Send
from sim.faults.byzantine.client_lies import STRATEGIES
from sim.faults.byzantine.lie_counts import LIES_FILE, Lies
from sim.faults.byzantine.naming import ByzantineSetupError, strategies_of, strategy_name

WRITE_S: Final = 0.25
"""Seconds between two writes of the counts to `lies.json`. A power cut loses what was counted since the last write."""
BY_ITSELF: Final = "of its own accord"
"""Key in `lies.json` for messages that replace no message of the node. The other keys are the types of replaced messages."""

log = structlog.get_logger()


def make_strategy(config: NodeConfig, core: Core, name: str, seed: int) -> ByzantineStrategy:
    """Create a strategy with the keys and committee of the node that `config` describes. Raises SigningKeyError."""
    own = ByzantineContext(config.node, config.bft_committee(), keyring_of(config), random.Random(seed))
    own.new_request = functools.partial(draw_nonce, config.cluster)
    if isinstance(core, BftCore):
        own.committee, own.timing = core.committee, core.timing
        if core.lineage is not None:  # the configuration may have been read before the last change of the committee
            own.keyring = RosterKeyring(core.lineage.newest, core.lineage.verify, own.keyring)
    return strategies_of(config.protocol)[name](own)


class LyingNode(Node):
    """A node whose messages pass through a Byzantine strategy, in both directions. The strategy runs in the replica's thread."""

    def __init__(self, config: NodeConfig, settled: Callable[[], None], strategy: str, seed: int, lies: Path) -> None:
        """`settled` is called once, when the node is ready to serve. `strategy`: name of the strategy. `seed`: for the random
        choices of the strategy. `lies`: path of `lies.json`.

        Raises NodeFailed if the protocol tolerates no Byzantine node or has no such strategy, or if the key cannot be read."""
        if config.committee is None:
            raise NodeFailed(f"only nodes of a BFT cluster can be Byzantine, and this one runs {config.protocol}", 2)
        try:
            strategy = strategy_name(strategy, config.protocol)
        except (ByzantineSetupError, PluginError) as error:
            raise NodeFailed(str(error), code=2) from None
        super().__init__(config, settled)
        try:
            self._strategy = make_strategy(config, self.replica.core, strategy, seed)
        except SigningKeyError as error:
            raise NodeFailed(str(error), code=2) from None
        self._peer_names = frozenset(member.id for member in config.peers)
        self._seed = seed
        self._lies = Lies(lies, strategy, seed)

    async def _start(self, nursery: trio.Nursery, listeners: list[trio.SocketListener], http: list[trio.SocketListener]) -> None:
        await super()._start(nursery, listeners, http)
        log.warning("lying", node=self.config.node, strategy=self._strategy.name)
        nursery.start_soon(self._send_own_messages)
        nursery.start_soon(self._write_counts)

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        try:
            await super().run(task_status)
        finally:
            self._lies.write()

    def read_now(self, read: object) -> None:
        """Every answer must pass through the strategy, in `_carry_out`."""

    def _carry_out(self, effects: Effects) -> None:
        self._follow_committee()
        now = now_us()
        effects.peers = self._altered(effects.peers, now)
        effects.bulk = self._altered(effects.bulk, now)
        effects.clients = [
            (connection, altered) for connection, message in effects.clients for altered in self._told(connection, message, now)
        ]
        super()._carry_out(effects)

    def _follow_committee(self) -> None:
        """Begin the strategy anew in each epoch in which this node is a member, because a strategy knows only one committee."""
        core = self.replica.core
        if not isinstance(core, BftCore):
            return
        if core.wanted_roster is not None:
            self._peer_names |= set(core.wanted_roster.names) - {core.node}
        if core.committee.epoch != self._strategy.own.committee.epoch and core.node in core.committee.members:
            self._peer_names |= set(core.committee.members) - {core.node}
            self._strategy = make_strategy(self.config, core, self._strategy.name, self._seed)

    def _told(self, connection: object, message: Any, now: int) -> list[Any]:
        """Return what a client gets in place of a reply. The node's own HTTP server would crash on a lie about popular items."""
        if isinstance(connection, Caller) and connection.owner == OWN:
            return [message]
        return self._count_lies(message, functools.partial(self._strategy.answer, message, now))

    def _altered(self, messages: Iterable[Send], now: int) -> list[Send]:
        """Return what the strategy sends to the node's peers in place of these messages."""
        sent: list[Send] = []
        for dest, message in messages:
            sent += self._count_lies(message, functools.partial(self._strategy.say, dest, message, now))
            sent += self._count_lies(message, self._strategy.take_ready)
        return self._to_peers(sent)

    def _count_lies(self, message: Any, alter: Callable[[], list[Any]]) -> list[Any]:
        """Call `alter` and return its result: the messages that the strategy sends instead of `message`. If they
        differ from it, this counts as a lie under the type of `message`."""
        before = self._strategy.lies
        altered = alter()
        if self._strategy.lies != before:
            self._lies.add(type(message).__name__, self._strategy.lies - before)
        return altered

    def _to_peers(self, sent: Iterable[Send]) -> list[Send]:
        return [(dest, message) for dest, message in sent if dest in self._peer_names]

    def _from_peer(self, peer: str, batch: list[Any]) -> None:
        now = now_us()
        received = [*self._strategy.hear(peer, message, now) for message in batch]
        self._send_unasked(self._strategy.take_ready)
        for sender, pairs in groupby(received, lambda pair: pair[0]):
            super()._from_peer(sender, [message for _, message in pairs])

    async def _send_own_messages(self) -> None:
        """Regularly send the strategy's additional messages, and those that it has delayed."""
        while True:
            await trio.sleep(self._strategy.every / 1e6)
            self._send_unasked(lambda: self._strategy.pass_time(now_us()))

    def _send_unasked(self, take: Callable[[], list[Send]]) -> None:
        """Send the messages that `take` returns, which replace none of the node's."""
        before = self._strategy.lies
        sent = self._to_peers(take())
        if self._strategy.lies != before:
            self._lies.add(BY_ITSELF, self._strategy.lies - before)
        if sent:
            assert self._peers is not None
            self._peers.send(sent)

    async def _write_counts(self) -> None:
        while True:
            self._lies.write()
            await trio.sleep(WRITE_S)


@click.command(help="Run one Byzantine node of a cluster until SIGTERM or SIGINT.")
@click.option("--config", "path", required=True, type=click.Path(path_type=Path), help="the node's config.toml")
@click.option("--strategy", required=True, help=f"how the node misbehaves; with bft: {', '.join(STRATEGIES)}")
@click.option("--seed", type=click.IntRange(0), help="seed of its random choices  [default: random]")
def main(path: Path, strategy: str, seed: int | None) -> None:
    drawn = random.SystemRandom().getrandbits(32) if seed is None else seed
    lies = path.with_name(LIES_FILE)
    run(path, make=lambda config, settled: LyingNode(config, settled, strategy, drawn, lies))


if __name__ == "__main__":
    gc.disable()  # the start creates no garbage; `node.io.server.command.settle` enables it again
    main(prog_name="python -m sim.local.adversary")
