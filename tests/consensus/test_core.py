"""Tests of how the optional abilities of a core are found."""

import random
from typing import Any
from unittest.mock import Mock

import pytest

from consensus.core import Core, CoreAbilities
from consensus.raft import RaftCore

FIELDS = {
    "promise": "promises",
    "recover_damaged": "healing",
    "change_members": "member_changes",
    "members_at": "past_members",
    "set_priority": "priority",
    "snapshots_in_transfer": "transfers",
    "snapshot_offered": "offers",
    "snapshots_at_marks": "snapshots_at_checkpoints",
}


def found(core: Any) -> set[str]:
    abilities = CoreAbilities(core)
    return {member for member, field in FIELDS.items() if getattr(abilities, field)}


@pytest.mark.parametrize("member", FIELDS)
def test_a_core_may_have_any_one_ability_without_the_others(member: str) -> None:
    core = Mock(spec=Core)
    assert found(core) == set()
    setattr(core, member, Mock())
    assert found(core) == {member}


def test_a_core_can_say_that_its_snapshots_are_not_bound_to_checkpoints() -> None:
    core = Mock(spec=Core)
    core.snapshots_at_marks = False
    assert found(core) == set()


def test_a_wrapper_has_the_abilities_of_the_core_to_which_it_passes_everything_on() -> None:
    raft = RaftCore("n1", ["n1"], random.Random(1))

    class Wrapper:
        def __getattr__(self, name: str) -> Any:
            return getattr(raft, name)

    assert found(Wrapper()) == found(raft) == set(FIELDS) - {"snapshots_at_marks"}
