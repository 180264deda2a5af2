"""With a client's defaults, a read sees every write, and a write without an effect never looks like a success."""

import pytest

from node.io.client import commands as pending_commands
from ridethrough import (
    BadCommand,
    CommandFailed,
    Consistency,
    Declined,
    QueryFailed,
    StateMachine,
    VirtualCluster,
    command,
    decode_result,
    encode_call,
    kv,
    query,
)
from ridethrough.ranking import commands, queries

PHOTO = bytes(60_000)
"""Seventeen of them fit into the smallest store."""


class Account(StateMachine):
    def __init__(self):
        self.balance = 5

    @command
    def withdraw(self, amount: int):
        if amount > self.balance:
            raise ValueError("too much")
        self.balance -= amount

    @query
    def read(self):
        return self.balance


@pytest.fixture
def cluster():
    with VirtualCluster(nodes=3, machine="kv", settings={"limits": {"max_state_bytes": 1 << 20}}) as made:
        yield made


def fill(client):
    client.submit_many([kv.put(f"photo {number}", PHOTO) for number in range(17)])


def cut_majority(cluster):
    cluster.wait_caught_up()
    cluster.cut("A")
    cluster.cut("B")


def test_a_read_sees_the_write_of_another_client(cluster):
    writer, reader = cluster.client(), cluster.client()

    for number in range(30):
        writer.submit(kv.put("größe", str(number)))

        assert kv.text_of(reader.query(kv.get("größe"))) == str(number)


def test_a_read_outlasts_an_election(cluster):
    client = cluster.client()
    client.submit(kv.put("colour", "green"))
    cluster.cut(cluster.domain_of(cluster.leader()))

    assert kv.value_of(client.query(kv.get(b"colour"))) == b"green"


def test_without_a_majority_only_a_caller_who_asks_for_less_gets_a_value(cluster):
    client = cluster.client()
    cut_majority(cluster)

    with pytest.raises(QueryFailed):
        client.query(kv.get("colour"))
    assert kv.text_of(client.query(kv.get("colour"), Consistency.ANY)) is None


def test_the_queries_of_the_model_need_no_majority():
    with VirtualCluster(nodes=3) as cluster, cluster.client() as client:
        cut_majority(cluster)

        for asked in (queries.rank(1), queries.stats(), queries.imported("file")):
            assert client.query(asked).consistency == Consistency.ANY


def test_a_full_store_raises_and_names_the_setting(cluster):
    client = cluster.client()
    fill(client)

    for refused in (kv.put("more", PHOTO), kv.append("more", PHOTO), kv.cas("more", None, PHOTO)):
        with pytest.raises(Declined, match=r"limits\.max_state_bytes") as raised:
            client.submit(refused)
        assert raised.value.status.name == "FULL"
    write = client.begin(kv.put("more", PHOTO))
    cluster.sleep(1)

    assert write.done
    assert not write.acknowledged
    assert cluster.verify().checks["refusals_told"].counted == 4
    assert cluster.verify()


def test_verify_fails_if_the_client_hides_a_refusal(cluster, monkeypatch):
    client = cluster.client()
    fill(client)
    monkeypatch.setattr(pending_commands, "judge", lambda command, result: None)

    client.submit(kv.put("more", PHOTO))

    assert [check.name for check in cluster.verify().failed] == ["refusals_told"]


@pytest.mark.parametrize("holder", ["Anna", "A" * 5000])  # a long value is not part of the loser's result
def test_only_the_winner_of_a_compare_and_set_gets_a_true_result(cluster, holder):
    client = cluster.client()

    won, lost = client.submit_many([kv.cas("lock", None, holder), kv.cas("lock", None, "Ben")])

    assert won
    assert won.succeeded
    assert not lost
    assert not lost.succeeded
    assert cluster.verify()
    with pytest.raises(ValueError, match="succeeded"):
        kv.value_of(won)


def test_a_value_that_is_too_long_names_the_setting(cluster):
    with pytest.raises(BadCommand, match=r"limits\.max_command_bytes"):
        cluster.client().submit(kv.put("key", bytes(70_000)))


def test_a_number_is_no_value():
    with pytest.raises(TypeError, match="text or bytes"):
        kv.put("count", 3)


def test_a_command_that_the_model_turns_down_raises_without_a_feed_too():
    with VirtualCluster(nodes=1, domains=1) as cluster, cluster.client() as client:
        with pytest.raises(Declined) as raised:
            client.submit(commands.rollback("no-such-version"))

        assert raised.value.status.name == "UNKNOWN"
        assert cluster.verify()


def test_a_users_machine_is_read_linearizably_and_a_failed_call_is_false():
    with VirtualCluster(nodes=3, machine=Account) as cluster, cluster.client() as client:
        paid, refused = client.submit_many([encode_call("withdraw", 3), encode_call("withdraw", 3)])
        answer = client.query(encode_call("read"))

        assert paid
        assert not refused
        with pytest.raises(CommandFailed):
            decode_result(refused)
        assert answer.consistency == Consistency.LINEARIZABLE
        assert decode_result(answer) == 2
