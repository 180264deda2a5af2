"""Tests that a log gives models 2 and 3 exactly the same state and answers: in any grouping, compiled or not, across snapshots,
and in every release."""

import json
import os
import subprocess
import sys
from hashlib import sha256
from pathlib import Path
from random import Random

import msgpack
import numpy as np
import pytest

from node.ranking import ModelSettings, RankingMachine, RankingSettings, commands, queries
from node.ranking.arithmetic import layout
from node.ranking.commands import MAX_BIAS, MAX_VALUE, Status, decode_result
from node.ranking.ids import Id

FIRST = RankingSettings(factors=4, history=6, window=4, negatives=3)
# Every setting is named, so that the log does not depend on the defaults.
SECOND = ModelSettings(
    factors=4, history=6, window=5, negatives=2, rate=9830, history_rate=13107, bias_rate=1600, decay=1000, spread=6554, seed=3,
    max_users=100, max_items=200, max_versions=2, max_seen=50, neighbours=8, neighbour_weight=600, recent_weight=64,
    half_life=100, max_weight=3, allowance=20,
)  # fmt: skip


def log(seed: int, length: int = 300, model: int = 2, rules: int = 1) -> list[list[tuple[Id, Id, int]] | bytes]:
    """Return commands, and lists of interactions, with a switch to `model` after the first tenth."""
    rng = Random(seed)

    def user() -> Id:
        return rng.choice([0, 0, "ann", rng.randrange(20)])

    def item() -> Id:
        return rng.choice(["x", *[min(rng.randrange(90), rng.randrange(90))] * 9])

    made: list[list[tuple[Id, Id, int]] | bytes] = []
    for step in range(length):
        values = [1, 1, 1, 5, MAX_VALUE, *([-1, -MAX_VALUE] if step >= length // 10 else [])]
        others = [
            commands.publish(f"v{step % 5}"),
            commands.rollback(f"v{rng.randrange(5)}", reset=rng.random() < 0.5),
            commands.hide([item()]),
            commands.unhide([item(), item()]),
            commands.delete_items([item()]),
            commands.forget_users([rng.randrange(20)]),
            commands.set_factors(rng.choice(["user", "item", "history"]), [item()], [[rng.randrange(-9999, 9999)] * 3]),
            commands.upsert_item(item(), title=f"title {step}"),
            rng.choice([commands.freeze(), commands.unfreeze(), commands.unfreeze()]),
        ]
        if step == length // 10:
            made += [commands.publish("v0"), commands.configure(SECOND, model=model, rules=rules)]
        made.append([(user(), item(), rng.choice(values)) for _ in range(6)] if rng.random() < 0.7 else rng.choice(others))
    return made


def encoded(seed: int, length: int = 300, model: int = 2, rules: int = 1) -> list[bytes]:
    return [entry if isinstance(entry, bytes) else commands.observe(entry) for entry in log(seed, length, model, rules)]


def answers(machine: RankingMachine) -> list[bytes]:
    asked = [queries.stats()]
    for version in ("serving", "live"):
        asked += [queries.rank(user, 30, version=version) for user in (None, 0, 1, "ann")]
        asked += [queries.rank(0, 30, range(40), exclude_seen=True, session=[3, 4], version=version)]
    return [machine.query(query) for query in asked]


@pytest.mark.medium
@pytest.mark.parametrize(("seed", "model", "rules"), [(0, 2, 1), (1, 2, 1), (2, 3, 1), (3, 3, 1), (4, 3, 2), (5, 3, 2)])
def test_grouping_snapshots_digests_and_queries_in_between_change_no_bit(seed: int, model: int, rules: int) -> None:
    whole, single, rng = RankingMachine(FIRST), RankingMachine(FIRST), Random(seed)
    results = whole.apply(encoded(seed, model=model, rules=rules))
    assert Status.FAILED not in {decode_result(result).status for result in results}
    for entry in log(seed, model=model, rules=rules):
        for command in [entry] if isinstance(entry, bytes) else [commands.observe([one]) for one in entry]:
            single.apply([command])
        if rng.random() < 0.2:
            restored = RankingMachine(FIRST)
            lazy = answers(single)  # before the snapshot completes what a publish or a reset has left to copy
            restored.restore(single.snapshot())
            assert answers(restored) == lazy
            assert restored.digest() == single.digest()
            single = rng.choice([single, restored])
    assert answers(single) == answers(whole)
    assert single.digest() == whole.digest()
    assert single.snapshot() == whole.snapshot()


def fingerprint(model: int = 2, rules: int = 1) -> list[str]:
    """Return the digest after a fixed log, and hashes of its results and of rankings."""
    machine = RankingMachine(FIRST)
    results = machine.apply(encoded(1, model=model, rules=rules))
    rankings = [*answers(machine)[1:], machine.query(queries.similar(2, 30, version="live"))]
    return [machine.digest().hex(), *(sha256(b"".join(parts)).hexdigest()[:16] for parts in (results, rankings))]


def test_a_fixed_log_gives_what_it_gave_when_model_2_was_defined() -> None:
    # If a value changes, old logs get another meaning. Then define another model; do not just replace the value.
    assert fingerprint() == [
        "605f9540bc559728dd47491996a9d9c8ab1dcc95fb29e6750de61846bbc77c00",
        "2922ba3950706501",
        "2d0045a549c53c62",
    ]


def test_a_fixed_log_gives_the_rankings_that_it_gave_when_model_3_was_defined() -> None:
    assert fingerprint(model=3)[2] == "ed7531bb261b10eb"


@pytest.mark.parametrize("factors", [3, 16, 21, 32])
@pytest.mark.parametrize("candidates", [None, [4, 0, 2]])
def test_the_factors_add_their_exact_scalar_product_at_any_width(factors: int, candidates: list[Id] | None) -> None:
    rng, machine = Random(factors), RankingMachine()
    user, *items = ([rng.randint(-MAX_BIAS, MAX_BIAS) for _ in range(factors)] for _ in range(6))
    given = [commands.set_factors("user", [0], [user]), commands.set_factors("item", list(range(5)), items)]
    machine.apply([commands.configure(ModelSettings(factors=factors), model=2), *given])
    _, _, ranked, scores = msgpack.unpackb(machine.query(queries.rank(0, 5, candidates)))
    products = {item: sum(a * b for a, b in zip(user, row, strict=True)) for item, row in enumerate(items)}
    assert dict(zip(ranked, scores, strict=True)) == {item: products[item] for item in candidates or range(5)}


def at_the_bounds(model: int) -> list[str]:
    """Return the digest and some answers of a model whose settings, parameters and counts are at their limits."""
    machine = RankingMachine()
    settings = ModelSettings(
        factors=128, history=256, window=256, negatives=1, rate=65536, history_rate=65536, bias_rate=65536, decay=1 << 24,
        neighbours=3, neighbour_weight=4096, recent_weight=4096, half_life=100, max_weight=64, allowance=1 << 16,
    )  # fmt: skip
    machine.apply(
        [commands.configure(settings, model=model), commands.freeze(), commands.observe([(0, step % 2) for step in range(256)])]
    )
    state = machine._state
    found = []
    for signs in ([MAX_BIAS, MAX_BIAS], [MAX_BIAS, -MAX_BIAS]):
        for table, ids in (("user", [0, 1]), ("item", [0, 1]), ("history", [0, 1])):
            machine.apply([commands.set_factors(table, ids, [[sign] * 128 for sign in signs])])
        # Too many interactions would be needed to get here.
        state.strengths[:2, 0] = state.strength_sums[:2] = layout.MAX_STRENGTH
        state.extra["clock"], state.recent[:2] = (1 << 60) - 1, (((1 << 30) - 1) << 32) | 0xFFFFFFFF
        asked = [queries.rank(0), queries.rank(None), queries.similar(0), queries.rank(None, session=[0] * 256)]
        found += [machine.query(query).hex() for query in asked]
        interactions = [(1, 0, MAX_VALUE), (1, 1, MAX_VALUE), (0, 2, MAX_VALUE), (0, 0, -MAX_VALUE), (1, 2, -MAX_VALUE)]
        assert all(decode_result(result).ok for result in machine.apply([commands.unfreeze(), commands.observe(interactions)]))
        assert np.all(state.strength_sums[:3] <= layout.MAX_STRENGTH)
    RankingMachine().restore(machine.snapshot())
    return [machine.digest().hex(), *found]


@pytest.mark.process
def test_the_uncompiled_loops_give_the_same_bits_and_never_overflow() -> None:
    # The process treats warnings as errors. numpy warns when an integer overflows; compiled loops would not notice.
    code = (
        f"import json, runpy; m = runpy.run_path({str(Path(__file__))!r});"
        "from node.ranking.arithmetic import blend_loops; from node.ranking.compiling import compiled;"
        "assert compiled.learn is blend_loops.learn;"
        "print(json.dumps([[m['fingerprint'](model), m['at_the_bounds'](model)] for model in (2, 3)]))"
    )
    done = subprocess.run(
        [sys.executable, "-W", "error::RuntimeWarning", "-c", code],
        env={**os.environ, "NUMBA_DISABLE_JIT": "1", "PYTHONPATH": str(Path(__file__).resolve().parents[3])},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == [[fingerprint(model), at_the_bounds(model)] for model in (2, 3)]


@pytest.mark.medium
def test_rankings_and_learning_copy_only_the_neighbours_that_they_need_after_a_publish_or_a_reset() -> None:
    def machine() -> RankingMachine:
        made = RankingMachine()
        made.apply(
            [
                commands.configure(model=2),
                *(commands.observe([(user, user * 7 + step) for step in range(30)]) for user in range(900)),
            ]
        )
        made.apply([commands.publish("v")])
        return made

    lazy, eager = machine(), machine()
    eager.digest()
    assert lazy.query(queries.rank(800, 50)) == eager.query(queries.rank(800, 50))
    assert lazy._state.versions["v"].is_copying(["neighbours"])
    for one in (lazy, eager):
        one.apply([commands.rollback("v", reset=True)])
    eager.digest()
    for one in (lazy, eager):
        one.apply([commands.observe([(800, 6000), (800, 5000)])])
    assert lazy._state.is_copying(["neighbours"])
    assert lazy.digest() == eager.digest()
