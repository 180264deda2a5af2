"""For clients of a BFT cluster: signs the request for a session, and counts the nodes that confirm that it is open."""

from __future__ import annotations

import random
from collections.abc import Collection
from typing import Final

from node.io.client.types import Settings, Signing
from node.protocol import Code, Refused, SessionOpened, SignedOpen
from node.state.signed_requests import open_statement

_NONCE_STEP: Final = 1 << 40
"""Added to the number (nonce) of a request if it is too low. These numbers are times in microseconds, so this is about 13
days."""


class SessionOpening:
    """The request for the next session. The caller sends it to more and more nodes, until enough of them report the same session
    number."""

    def __init__(self, signing: Signing, cluster: str, settings: Settings, rng: random.Random) -> None:
        self.nonce = signing.clock() // 1000
        """Identifies the request. It must be higher than in every earlier request that this key has signed."""
        self.ask_after = 0.0
        """The request must not be sent before this time."""
        self.attempts = 0
        """How many times a request was sent since the last session was opened."""
        self._key = signing.key
        self._need = signing.lie + 1
        self._cluster = cluster
        self._settings = settings
        self._rng = rng
        self._reports: dict[str, int | None] = {}
        """The nodes that were asked, with the session number that each reported (None: no report yet)."""
        self._too_low: dict[str, None] = {}
        """Nodes that have refused the request because its nonce is too low."""

    @property
    def in_progress(self) -> bool:
        """Whether the request was sent, and has not been confirmed yet."""
        return bool(self._reports)

    @property
    def confirmations(self) -> int:
        """How many nodes have reported a session number."""
        return sum(session is not None for session in self._reports.values())

    def request(self, nodes: Collection[str], now: float) -> SignedOpen:
        """Returns the signed request. The caller must send it to `nodes` now."""
        for node in nodes:
            self._reports.setdefault(node, None)
        patience = self._settings.answer_ms / 1000
        self.ask_after = now + patience * (1 << min(self.attempts, 2))
        self.attempts += 1
        key = self._key
        signature = key.sign(open_statement(self._cluster, key.public, self.nonce))
        return SignedOpen(key.public, self.nonce, signature)

    def on_opened(self, node: str, message: SessionOpened) -> bool:
        """A node reports that the session is open. Returns whether enough nodes have now reported the same session number."""
        if message.request != self.nonce or not self._reports:
            return False
        self._reports[node] = message.session
        if sum(session == message.session for session in self._reports.values()) < self._need:
            return False
        self._reports.clear()
        self.attempts = 0
        return True

    def on_refused(self, node: str, message: Refused, now: float) -> bool:
        """A node refuses to open a session. Returns False if the refusal belongs to an earlier request.

        If enough nodes report that the nonce is too low, this request is given up (`in_progress` is False then), and the next one
        has a higher nonce."""
        if message.request != self.nonce or not self._reports:
            return False
        if message.code == Code.FORGOTTEN:
            self._too_low[node] = None
            if len(self._too_low) >= self._need:
                # The key was used before by a process whose clock was ahead of this one's.
                self._restart(self.nonce + _NONCE_STEP, now)
            return True
        settings = self._settings
        ceiling = min(settings.resend_max_ms, settings.resend_min_ms << min(self.attempts, 16)) / 1000
        self.ask_after = min(self.ask_after, now + self._rng.uniform(0, ceiling))
        return True

    def on_lost(self) -> None:
        """The session was lost. The next request asks for a new one."""
        self._restart(self.nonce + 1, 0.0)

    def _restart(self, nonce: int, ask_after: float) -> None:
        self.nonce = nonce
        self.ask_after = ask_after
        self._reports.clear()
        self._too_low.clear()
