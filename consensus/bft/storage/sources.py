"""Which peer a member asks for a block or batch that several peers have.

A member cannot tell a Byzantine peer from one that is far away, and any limit on the time or the size of a reply would let a
Byzantine peer stay just within it. So the peers share the member's *time*: it asks the peer for which it has waited least so far.
Whatever a peer sends, and however late, it uses up only its own share. A correct peer answers many requests in the time that a
slow one takes for a single request. No request is sent twice for this purpose.

Each kind of download has its own way to keep a slow peer from setting the pace:

- For blocks and batches, the member shares its time among the voters. In a short catch-up, each slow peer costs about 200 ms. In
  a long one, the honest peers get at least half of the time, as long as most of the voters are honest.
- For a signed snapshot, the members that have signed it take turns of 200 ms. They keep the snapshot while it is being fetched,
  unless their disks are short of space. The member collects the batches that arrive meanwhile in memory, and if there are too
  many, it has to fetch another snapshot afterwards.
- For the repair of a quarantined member, all pieces must come from one peer, because nobody has signed that snapshot. The peer
  gets 5 s, plus a second for each 5 MB. Then the next peer is asked, and gets twice as long.
- A backup begins with one member. After 2 s, it tries as many others alongside as may fail, and drops each of them again unless
  it is twice as fast. The first complete download wins. If all members are equally fast, about a quarter of the data is fetched
  twice.
"""

from collections.abc import Sequence

from consensus.core import NodeId


class Sources:
    """The time that this node has waited for each peer, in microseconds. `resend`: the usual wait for one request."""

    def __init__(self, resend: int) -> None:
        self._turn = resend // 4
        """The current peer is asked until it is this much above its share. If the peers changed with each request, all correct
        ones would be awaited at once, and the same time would count against each of them."""
        self._most = 2 * resend
        """No peer is further above its share than this, so that it is soon asked again after a long failure."""
        self._share = 0
        """The time that each peer has had at least. A peer cannot save up time while it is not among the candidates."""
        self._waited: dict[NodeId, int] = {}
        self._counted_until: dict[NodeId, int] = {}
        """Peer -> end of the last wait that was counted."""
        self._current: NodeId = ""

    def choose(self, candidates: Sequence[NodeId]) -> NodeId:
        """Return the peer to which a new request goes. `candidates` must include a correct peer."""
        least = self.least_awaited(candidates)
        self._share = self._time_of(least)
        if self._current not in candidates or self._time_of(self._current) > self._share + self._turn:
            self._current = least
        return self._current

    def least_awaited(self, candidates: Sequence[NodeId]) -> NodeId:
        """Return the first of the candidates for which this node has waited least."""
        least = candidates[0]
        for peer in candidates:
            if self._time_of(peer) < self._time_of(least):
                least = peer
        return least

    def waited(self, peer: NodeId, since: int, now: int) -> None:
        """Count a wait for `peer` that ends now, with or without a reply. Waits that overlap count once."""
        added = now - max(since, self._counted_until.get(peer, since))
        self._counted_until[peer] = now
        self._waited[peer] = min(self._time_of(peer) + added, self._share + self._most)

    def _time_of(self, peer: NodeId) -> int:
        return max(self._share, self._waited.get(peer, 0))
