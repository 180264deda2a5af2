"""Tests of the shared memory budget of all connections: at the limit, work is refused and the largest user is dropped."""

from consensus.raft.progress import MAX_APPEND_BYTES
from node.io.net.memory import CONNECTION_BYTES, MUCH_BYTES, Account, Memory

LIMIT = 20 * MUCH_BYTES


class Clients:
    """Opens accounts for clients, and records which clients were dropped."""

    def __init__(self) -> None:
        self.memory = Memory(LIMIT)
        self.dropped: list[str] = []

    def allocate(self, owner: str, size: int, name: str = "") -> Account:
        account = self.memory.open(owner, lambda reason: self.dropped.append(name or owner))
        assert account.grow(size)
        return account


def test_the_client_that_uses_the_most_loses_its_largest_connection() -> None:
    clients = Clients()
    clients.allocate("one", 6 * MUCH_BYTES)
    for name, size in (("small", 3), ("large", 5)):
        clients.allocate("many", size * MUCH_BYTES, name)
    asking = clients.allocate("modest", 2 * MUCH_BYTES)
    assert asking.grow(5 * MUCH_BYTES)
    assert clients.dropped == ["large"]
    assert clients.memory.used == (6 + 3 + 7) * MUCH_BYTES
    assert clients.memory.peak <= LIMIT


def test_a_client_can_use_the_most_with_many_connections_that_each_use_little() -> None:
    clients = Clients()
    for _ in range(40):
        clients.allocate("many", MUCH_BYTES // 2)
    asking = clients.allocate("modest", MUCH_BYTES // 4)
    assert asking.grow(MUCH_BYTES // 2)
    assert clients.dropped == ["many"] * 2


def test_a_dropped_connection_gets_no_more_memory_and_releases_its_own_only_once() -> None:
    clients = Clients()
    greedy = clients.allocate("greedy", 15 * MUCH_BYTES)
    assert not greedy.grow(6 * MUCH_BYTES), "this client itself used the most"
    assert clients.dropped == ["greedy"]
    assert not greedy.grow(1)
    greedy.shrink(5)
    greedy.close()
    assert clients.memory.used == 0


def test_peers_are_never_dropped_and_do_not_displace_clients_that_use_little() -> None:
    clients = Clients()
    peer = clients.memory.open("node/n2")
    small = [clients.allocate(f"client/{number}", MUCH_BYTES // 2) for number in range(20)]
    assert peer.grow(10 * MUCH_BYTES)
    assert not peer.grow(1), "what is refused is sent again by the protocol"
    assert (clients.dropped, peer.held) == ([], 10 * MUCH_BYTES)
    assert not small[0].grow(1)
    assert clients.memory.open("node/n3").grow(MUCH_BYTES // 2), "heartbeats to another peer get through"
    clients.memory.used -= MUCH_BYTES // 2
    greedy = small[1]
    small[2].close()
    assert greedy.grow(MUCH_BYTES // 2)
    assert peer.grow(MUCH_BYTES // 2)
    assert clients.dropped == ["client/1"], "a client that uses much is dropped before a peer is refused"


def test_a_peer_gets_one_long_message_after_the_other_although_idle_clients_use_all_memory() -> None:
    clients = Clients()
    for number in range(LIMIT // CONNECTION_BYTES):
        clients.allocate(f"client/{number}", CONNECTION_BYTES)
    peer = clients.memory.open("node/n2")
    for _ in range(2):
        assert peer.grow(MAX_APPEND_BYTES)
        assert not peer.grow(MAX_APPEND_BYTES), "only one waits at a time"
        peer.shrink(MAX_APPEND_BYTES)
    assert clients.dropped == []
