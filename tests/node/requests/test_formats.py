"""Tests of how a command of a newer format gets into the log: that of a new cluster, and that of one with older members."""

import msgpack
import pytest

from consensus.core import EntryKind, encode_entry
from node.machine import ApplyFailed
from node.protocol import Code, Submit
from node.ranking import ModelSettings, RankingMachine, commands, queries, switching
from node.requests.writes import WriteBatcher
from node.state import blocks
from node.state.blocks import PLACES, decode_block, encode_block
from node.state.signed_requests import RequestCheck
from node.state.state import ReplicatedState

OBSERVE, SWITCH = commands.observe([(1, 2)]), commands.configure(rules=1)
FIRST = commands.configure(ModelSettings(max_users=7), rules=1)
UNKNOWN = commands.FORMAT + 1
NEEDS = [blocks.LIMITS, "format", 4]


class Leader:
    """The leader of term 2 among n1, n2 and n3, with one session."""

    def __init__(self, peers, first_command=b""):
        self.state = ReplicatedState(RankingMachine())
        self.apply(encode_block([blocks.open_group("n1", 1, "ann")]))
        self.writes = WriteBatcher("n1", self.state, 1 << 16, 0, first_command)
        self.gate = self.writes.formats
        self.gate.peers, self.gate.members, self.gate.term = peers, ("n1", "n2", "n3"), 2

    def apply(self, block, term=2):
        self.state.apply(encode_entry(self.state.applied_index + 1, term, EntryKind.BLOCK, block))

    def submit(self, first, *batch):
        seqs = list(range(first, first + len(batch)))
        return [reply for _, reply in self.writes.submit("a", Submit(PLACES, 0, seqs, list(batch)), "ann")]

    def commit(self):
        [block] = self.writes.blocks()
        self.writes.finish_proposal(None)
        self.apply(block)
        return decode_block(block)

    @property
    def stats(self):
        return queries.decode_stats(self.state.query(queries.stats()))


@pytest.mark.parametrize("command", [SWITCH, commands.hide([1]), commands.observe([(1, 2, -1)]), b"\xdc\x00\x02\xcc\x0d\x91\x01"])
@pytest.mark.parametrize(("peers", "why"), [({"n2": 4, "n3": 2}, "n3 runs an older release"), ({"n2": 4}, "does not hear n3")])
def test_a_new_command_is_refused_unless_every_member_is_known_to_have_it(command, peers, why):
    leader = Leader(peers)
    [refused] = leader.submit(1, OBSERVE, command, OBSERVE)
    assert (refused.seqs, refused.code) == ([2], Code.BAD_COMMAND)
    assert why in refused.reason
    assert leader.commit() == [[blocks.COMMANDS, PLACES, 0, [1, 3], [OBSERVE, OBSERVE], "ann"]]
    assert leader.gate.needed() == 2


def test_the_switch_stops_older_releases_and_later_commands_need_no_other_member():
    leader = Leader({"n2": 4, "n3": 4})
    assert not leader.submit(1, OBSERVE, SWITCH)
    assert leader.commit()[0] == NEEDS
    assert (leader.stats["model"], leader.stats["users"], leader.gate.needed()) == (3, 1, 4)
    leader.gate.peers = {}
    assert not leader.submit(3, commands.hide([2]))
    assert len(leader.commit()) == 1


def test_a_cluster_of_model_2_with_an_older_member_can_change_its_settings_but_not_its_model():
    leader = Leader({"n2": 4, "n3": 3})
    assert not leader.submit(1, commands.configure(model=2))
    leader.commit()
    assert not leader.submit(2, switching.change_command(leader.stats, {"max_users": 5}))
    leader.commit()
    switch = switching.change_command(leader.stats, {"model": 3, "rules": 1})
    [refused] = leader.submit(3, switch)
    assert "n3 runs an older release" in refused.reason
    assert (leader.stats["model"], leader.stats["settings"]["max_users"], leader.gate.needed()) == (2, 5, 3)
    leader.gate.peers = {"n2": 4, "n3": 4}
    assert not leader.submit(4, switch)
    assert leader.commit()[0] == NEEDS
    assert (leader.stats["model"], leader.stats["settings"]["max_users"], leader.gate.needed()) == (3, 5, 4)


def test_a_cluster_with_a_member_that_lacks_a_format_can_change_its_settings_but_not_its_rules():
    leader = Leader({"n2": 5, "n3": 4}, switching.first_command({"model": 3}))  # as in the files of that release
    leader.writes.propose_first_command()
    assert leader.commit()[0] == NEEDS
    assert not leader.submit(1, switching.change_command(leader.stats, {"model": 3, "max_users": 5}))
    assert len(leader.commit()) == 1
    switch = switching.change_command(leader.stats, {"rules": 2})
    for seq, command in enumerate((switch, commands.configure()), 2):
        [refused] = leader.submit(seq, command)
        assert "n3 runs an older release" in refused.reason
    assert (switching.model_of(leader.stats)["rules"], leader.gate.needed()) == (1, 4)
    leader.gate.peers = {"n2": 5, "n3": 5}
    assert not leader.submit(4, switch)
    assert leader.commit()[0] == [blocks.LIMITS, "format", 5]
    assert (leader.stats["rules"], leader.stats["settings"]["max_users"], leader.gate.needed()) == (2, 5, 5)


def test_a_switch_that_may_be_in_the_log_is_not_refused_for_good():
    leader = Leader({"n2": 4, "n3": 4})
    assert not leader.submit(1, SWITCH)
    leader.gate.peers = {"n2": 4}
    assert not leader.submit(1, SWITCH), "it was proposed here before"
    for term, code in ((-1, Code.NOT_LEADER), (3, Code.BUSY)):
        leader.gate.term = term
        assert [(reply.seqs, reply.code) for reply in leader.submit(2, SWITCH, OBSERVE)] == [([2, 3], code)]
    leader.apply(encode_block([]), term=3)
    assert [reply.code for reply in leader.submit(2, SWITCH)] == [Code.BAD_COMMAND]


@pytest.mark.medium
def test_every_block_of_a_new_cluster_has_the_first_command_until_it_is_applied(monkeypatch):
    monkeypatch.setattr(RankingMachine, "block_bytes", 1 << 20)
    leader = Leader({}, FIRST)
    assert leader.gate.needed() == 4
    for seq in range(1, blocks.MAX_GROUPS + 1):
        leader.submit(seq, OBSERVE)
    made = leader.writes.blocks()
    leader.writes.finish_proposal(None)
    assert [decode_block(block)[:2] for block in made] == [[NEEDS, [blocks.FIRST, FIRST]]] * 2
    assert max(len(decode_block(block)) for block in made) == blocks.MAX_GROUPS
    for block in reversed(made):
        leader.apply(block)
    stats = leader.stats
    assert (stats["model"], stats["revision"], stats["settings"]["max_users"]) == (3, 1, 7)
    leader.writes.propose_first_command()
    assert not leader.writes.blocks()


def test_the_first_command_does_not_switch_a_cluster_that_has_data():
    leader = Leader({}, FIRST)
    leader.apply(encode_block([blocks.commands_group(PLACES, 0, [1], [OBSERVE], "ann")]))
    before = leader.state.digest()
    leader.apply(encode_block([blocks.first_group(FIRST)]))
    assert (leader.stats["model"], leader.state.digest(), leader.gate.founding) == (1, before, False)


def test_an_entry_of_a_later_format_stops_the_node():
    with pytest.raises(ApplyFailed, match=f"format version {UNKNOWN}; this program reads up to version {commands.FORMAT}"):
        Leader({}).apply(encode_block([blocks.needs_group(UNKNOWN)]))


@pytest.mark.parametrize(
    ("group", "valid"),
    [
        (NEEDS, True),
        ([blocks.FIRST, FIRST], True),
        ([blocks.LIMITS, "format", UNKNOWN], False),
        ([blocks.LIMITS, "format", "3"], False),
        ([blocks.LIMITS, 2, 1, 1, 1], False),
        ([blocks.FIRST, b"\x00"], False),
        ([blocks.FIRST, FIRST, 1], False),
        ([float(blocks.FIRST), FIRST], False),
    ],
)
def test_bft_members_vote_only_for_unsigned_groups_that_every_one_of_them_can_apply(group, valid):
    machine, payload = RankingMachine(), msgpack.packb([group])
    check = RequestCheck("c", lambda *_: False, machine.check, _formats=machine)
    assert (check.check(EntryKind.BLOCK, payload) is None) == valid
    assert RequestCheck("c", lambda *_: False, machine.check).check(EntryKind.BLOCK, payload) is not None


def test_settings_alone_never_switch_a_cluster():
    old = switching.model_of({"model": 1})
    assert switching.change_command(old, {}) == b""
    with pytest.raises(ValueError, match="model=3 switches"):
        switching.change_command(old, {"max_users": 5})
    new = {"model": 2, "revision": 4, "settings": ModelSettings(max_items=9).to_table()}
    assert switching.change_command(new, {"model": 2}) == b""
    assert switching.change_command(new, {"max_users": 5}) == commands.configure(
        ModelSettings(max_users=5, max_items=9), 4, model=2
    )
    with pytest.raises(ValueError, match="no way back"):
        switching.change_command(new, {"model": 1})
