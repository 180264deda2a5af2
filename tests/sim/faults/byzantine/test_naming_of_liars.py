"""Tests how users name Byzantine nodes: by number or name, with an existing strategy, and no more than the committee
tolerates."""

import pytest

from sim.faults.byzantine.client_lies import STRATEGIES
from sim.faults.byzantine.naming import ByzantineSetupError, check, parse, strategy_name

NODES = ["n1", "n2", "n3", "n4"]


def test_a_node_is_named_by_number_or_name_and_a_strategy_with_blanks_or_hyphens() -> None:
    assert parse("2:equivocate", NODES) == {"n2": "equivocate"}
    assert parse(" n4:slow-leader , 1:lies to clients", NODES) == {"n4": "slow leader", "n1": "lies to clients"}
    assert parse("none", NODES) == {}


@pytest.mark.parametrize("name", STRATEGIES)
def test_every_strategy_can_be_written_without_blanks(name: str) -> None:
    assert strategy_name(name.replace(" ", "-")) == name


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("2", "write NODE:STRATEGY"),
        (":silent", "write NODE:STRATEGY"),
        ("0:silent", "no node '0'; there are: n1, n2, n3, n4"),
        ("5:silent", "no node '5'"),
        ("n9:silent", "no node 'n9'"),
        ("2:silence", "did you mean 'silent'?"),
        ("2:", "known: silent, equivocate"),
        ("2:silent,n2:late", "n2 is named twice"),
    ],
)
def test_unknown_nodes_and_strategies_are_refused_with_a_list_of_the_known_ones(text: str, words: str) -> None:
    with pytest.raises(ByzantineSetupError) as caught:
        parse(text, NODES)
    assert words in str(caught.value)


def test_there_may_be_as_many_byzantine_nodes_as_the_committee_tolerates_and_none_with_raft() -> None:
    check({}, NODES, None, "raft")
    check({"n2": "silent"}, NODES, 1, "bft")
    for liars, lie, words in (
        ({"n2": "silent", "n3": "late"}, 1, "2 Byzantine nodes (n2, n3) among 4: this cluster tolerates 1"),
        ({"n2": "silent"}, 0, "tolerates 0"),
        ({"n2": "silent"}, None, "use --protocol bft"),
        ({"n7": "silent"}, 1, "no node 'n7'"),
        ({"n2": "fibs"}, 1, "no strategy 'fibs'"),
    ):
        with pytest.raises(ByzantineSetupError) as caught:
            check(liars, NODES, lie, "raft" if lie is None else "bft")
        assert words in str(caught.value)
