"""Tests of the warnings about the voters of a Raft cluster."""

import pytest

from consensus.raft.membership import read_texts
from node.io.config.voters import raft_warnings

DOMAINS = {"n1": "A", "n2": "B", "n3": "C", "n4": "A"}


@pytest.mark.parametrize(
    ("members", "commit_domains", "expected"),
    [
        ("n1,n2,n3,n4 learner", 1, []),
        ("n1,n2,n3,n4", 1, ["4 is an even number", "without domain A (2 of 4 members)"]),
        ("n1,n2 learner,n3 learner", 1, ["domain A has a quorum (1 of 1 members"]),
        ("n1 old,n2,n3,n4 new", 1, []),
        ("n1,n2 old,n3,n5 new h:1 C", 1, ["domain C has a quorum (2 of 3 members"]),
        ("n1 voter*3,n2,n3", 1, ["domain A has a quorum (3 of 5 votes; a quorum is 3)"]),
        ("n1,n2 voter*2,n3 voter*2,n4", 1, []),
        ("n1 voter*2,n2 voter*2,n3 voter*2", 1, []),
        ("n1,n2,n3,n5 learner h:1 D", 3, ["each write must be in all 3 power domains"]),
    ],
)
def test_warnings_count_votes(members: str, commit_domains: int, expected: list[str]) -> None:
    found = raft_warnings(read_texts(members.split(",")).members, DOMAINS, commit_domains)
    assert len(found) == len(expected), found
    assert all(part in warning for warning, part in zip(found, expected, strict=True))
