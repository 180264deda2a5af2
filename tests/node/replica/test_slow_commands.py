"""Tests that commands which count for more than their length (`node.machine.HasSlowCommands`) share fewer entries and turns."""

from collections.abc import Sequence

from replica_bench import Bench
from replica_requests import SESSION, ask, submit
from signers import Ring

from node.kv import KvMachine, put
from node.state.blocks import commands_group, decode_block, open_group
from node.state.signed_requests import RequestCheck

QUICK, SLOW = put(b"quick", b""), put(b"slow", b"")


class Uneven(KvMachine):
    """Two SLOW commands fit into a block, and two exceed what a turn applies, which is half a block."""

    block_bytes = 10_000

    def extra_bytes(self, commands: Sequence[bytes]) -> int:
        return 4_000 * commands.count(SLOW)


def leading() -> Bench:
    bench = Bench(machine=Uneven())
    bench.commit(open_group("elsewhere", 1))
    bench.lead()
    return bench


def proposed(bench: Bench) -> list[list[int]]:
    """Returns the numbers of the commands in each proposed entry."""
    return [[seq for group in decode_block(payload) for seq in group[3]] for _, payload in bench.core.proposed]


def test_slow_commands_at_the_end_of_a_request_are_divided_into_entries_in_order() -> None:
    bench = leading()
    ask(bench, submit(*range(1, 26), commands=[QUICK] * 20 + [SLOW] * 5))
    assert proposed(bench) == [list(range(1, 23)), [23, 24], [25]]


def test_slow_commands_of_several_requests_are_divided_into_entries() -> None:
    bench = leading()
    for seq in range(1, 6):
        bench.replica.receive_client("alice", submit(seq, commands=[SLOW]), bench.now)
    bench.turn()
    assert proposed(bench) == [[1, 2], [3, 4], [5]]


def test_slow_commands_of_several_signed_requests_are_divided_into_entries() -> None:
    ring = Ring()
    bench = Bench(machine=Uneven(), requests=RequestCheck("bench", ring.verify, KvMachine().check))
    for seq in range(1, 6):
        bench.replica.receive_client("ann", ring.signer("ann").submit(1000 * SESSION, 0, [seq], [SLOW]), bench.now)
    bench.turn()
    assert proposed(bench) == [[1, 2], [3, 4], [5]]


def test_a_turn_applies_few_short_entries_with_slow_commands() -> None:
    bench = leading()
    entries = [bench.entry(commands_group(SESSION, 0, [seq], [SLOW])) for seq in range(1, 6)]
    bench.core_says(lambda out: out.committed.extend(entries))
    reached = [bench.state.applied_index]
    while bench.effects.again:
        bench.turn()
        reached.append(bench.state.applied_index)
    assert reached == [3, 5, 6]
