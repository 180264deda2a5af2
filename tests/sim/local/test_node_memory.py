"""Tests the memory of a real node. tests/sim/native has the same test for a compiled one."""

import learning_memory
import pytest


@pytest.mark.slow
def test_a_node_that_learns_needs_no_more_memory_than_the_manual_says():
    memory = learning_memory.while_learning()

    assert learning_memory.MODEL_BYTES < memory.growth_bytes < learning_memory.ALLOWED_BYTES
