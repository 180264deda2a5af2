"""The arithmetic of the ranking model: loops over integers, which give the same result on every CPU.
`node.ranking.compiling.compiler` compiles them.

The model is FISM (Kabbur, Ning, Karypis, KDD 2013) with an additional user table. It is trained online, one interaction after the
other:

    context(u)  = U[u] + (sum of P[h] over the history of u) / sqrt(length of the history)
    score(u, i) = V[i] . context(u) + b[i]

U, V and P are the tables of users, items and histories, and b are the biases of items. From each interaction of a user with an
item, the model learns with the logistic loss over this item (label 1) and `negatives` randomly drawn items (label 0).

There are no floats. Stored parameters are fixed-point numbers in int32: Q16 means value x 2**16, and Q32 means value x 2**32.
Products and sums are int64, and are rounded (half up) when they are converted back to Q16. With |parameter| <= LIMIT = 2**24, at
most MAX_WINDOW history rows and 128 factors, no intermediate value overflows int64. So the compiled loops and the plain Python
functions give the same results.

The loops must not allocate memory or raise exceptions, because their machine code runs without numba."""

from math import isqrt
from typing import Any, Final

import numpy as np

from node.ranking.arithmetic.layout import (
    BIAS_RATE,
    DECAY,
    DISLIKED,
    DRAWS,
    EVERY_BIRTH,
    HISTORY_RATE,
    KNOWN,
    LEARNED,
    MAX_WINDOW,
    NEGATIVES,
    ONE,
    RATE,
    RECORDED,
    SEED,
    SKIP,
    SLOT,
    UNKNOWN_SCORE,
    UNLEARNED,
    WINDOW,
    Int64s,
)
from node.ranking.arithmetic.row_loops import clamp, gather, move, product, step
from node.ranking.arithmetic.store_loops import LOOPS as LOOPS
from node.ranking.arithmetic.store_loops import inlined as _inlined
from node.ranking.arithmetic.store_loops import loop as _loop
from node.ranking.arithmetic.store_loops import part as _part
from node.ranking.arithmetic.store_loops import prefetch_start, touch, touch_unlogged


def _sigmoid_table() -> Int64s:
    """Return sigmoid(x) in Q16 at the centres of 2048 cells of width 1/128 over [-8, 8), computed with integers only.

    exp(-1/128) and exp(-1/256) are computed as Taylor series with 96 fractional bits. Repeated multiplication gives exp at the
    centres of the cells. The error after 1024 steps is below 2**-80, far too small to change the rounding to Q16."""
    bits = 96

    def exp_minus(denominator: int) -> int:
        term = total = 1 << bits
        for n in range(1, 24):
            term = -term // (denominator * n)
            total += term
        return total

    step, power = exp_minus(128), exp_minus(256)
    upper = []
    for _ in range(1024):
        upper.append(((ONE << (2 * bits)) // ((1 << bits) + power) + (1 << (bits - 1))) >> bits)
        power = (power * step) >> bits
    return np.array([ONE - value for value in reversed(upper)] + upper, dtype=np.int64)


SIGMOID: Final = _sigmoid_table()
INVERSE_ROOT: Final = np.array(
    [0] + [(isqrt((1 << 64) // n) + (1 << 15)) >> 16 for n in range(1, MAX_WINDOW + 1)], dtype=np.int64
)
"""1 / sqrt(n) in Q16."""
CACHED_ITEMS: Final = 1 << 14
"""Up to about this many items, all their factors stay in the processor's cache, and need no prefetching."""


@_part
def mix(counter: Any, stream: Any) -> Any:
    """Return element `counter` (0 .. 2**62) of the pseudo-random sequence `stream` (0 .. 2**31). It has 32 bits, and is the same
    in every call with these arguments. The function is a hash with xor-shift and multiply rounds on 32-bit words. One multiplier
    is written as the negative number with the same residue modulo 2**32, so that no product overflows int64."""
    x = (counter ^ (stream * 40503)) & 0xFFFFFFFF
    for high in (stream, counter >> 32):
        x = (x + high) & 0xFFFFFFFF
        x ^= x >> 16
        x = (x * 0x7FEB352D) & 0xFFFFFFFF
        x ^= x >> 15
        x = (x * -0x7B935975) & 0xFFFFFFFF
        x ^= x >> 16
    return x


@_part
def sigmoid(score: Any) -> Any:
    """Return the logistic function of a Q32 score, in Q16."""
    cell = (score >> 25) + 1024
    if cell < 0:
        cell = 0
    if cell > 2047:
        cell = 2047
    return SIGMOID[cell]


@_loop("void(int32[:, ::1], int64[::1], int64, int64)")
def initialise(table: Any, rows: Any, scale: Any, stream: Any) -> None:
    """Fill some rows with random values from [-scale, scale). Each value depends only on its row, its column and `stream`."""
    factors = table.shape[1]
    for row in rows:
        for f in range(factors):
            table[row, f] = ((mix(row * factors + f, stream) * (2 * scale)) >> 32) - scale


@_inlined
def has_item(slot: Any, births: Any, newest: Any) -> Any:
    """Return whether a row of a version belongs to the item that now has this slot. `births` is the column `item_births`, and
    `newest` the latest birth that the version has. An empty `births` means that all rows do (`State.membership`)."""
    return births.shape[0] == 0 or 0 < births[slot] <= newest


@_part
def context_of(
    user: Any, left_out: Any, flags: Any, known: Any, window: Any, U: Any, P: Any, ring: Any, total: Any, births: Any,
    newest: Any, context: Any,
) -> Any:  # fmt: skip
    """Compute context(u) in Q16 over the last `window` items of the user's history (`ring`), and write it to `context`. The item
    `left_out`, entries with one of `flags`, items with a row number of `known` or more, and those that the version does not have
    are skipped. `total`: for each user, how many items were ever written to `ring`. Returns the number of items used."""
    factors = context.shape[0]
    for f in range(factors):
        context[f] = 0
    length = 0
    width = ring.shape[1]
    last = (total[user] - 1) % width
    for back in range(min(total[user], window)):
        entry = ring[user, last - back]  # a negative index counts from the end
        h = entry & SLOT
        if h != left_out and h < known and not entry & flags and has_item(h, births, newest):
            length += 1
            gather(P, h, context)
    scale = INVERSE_ROOT[length]
    own = user < U.shape[0]
    for f in range(factors):
        value = (context[f] * scale + 32768) >> 16
        if own:
            value += np.int64(U[user, f])
        context[f] = value
    return length


@_inlined
def _drawn(draw: Any, seed: Any, known: Any, living: Any) -> Any:
    """Return the slot of the item that the random draw number `draw` chooses. `living`: as for `descend`."""
    row = (mix(draw, seed) * known) >> 32
    return living[row] if living.shape[0] else row


@_part
def descend(
    user: Any, item: Any, liked: Any, vote: Any, longest: Any, U: Any, V: Any, P: Any, b: Any, ring: Any, total: Any,
    item_guard: Any, rule: Any, counters: Any, context: Any, gradient: Any, living: Any, births: Any,
) -> None:  # fmt: skip
    """Take one step of gradient descent on an item, and if it was `liked` also on `rule[NEGATIVES]` random known items. The rates
    are multiplied by `vote`, which is at most 1.0 in Q16. The rows of the user and the item must have been touched. `living`: the
    slots of the known items, or an empty array if they are the first ones. `births`: as for `has_item`.

    A step changes a score in proportion to the square of the context's length. Steps that overshoot make the context longer, and
    the factors explode. So unless `longest` is 0, a step changes a score no more than with a context of that length."""
    factors, width, known, decay, window = U.shape[1], ring.shape[1], counters[KNOWN], rule[DECAY], rule[WINDOW]
    length = context_of(user, item, DISLIKED | UNLEARNED, P.shape[0], window, U, P, ring, total, births, EVERY_BIRTH, context)
    if longest:
        square = 1
        for f in range(factors):
            square += (context[f] >> 8) * (context[f] >> 8)
        vote = min(vote, (longest * longest << 32) // square)
    rate = (rule[RATE] * vote) >> 16
    history_rate = (rule[HISTORY_RATE] * vote) >> 16
    bias_rate = (rule[BIAS_RATE] * vote) >> 16
    for f in range(factors):
        gradient[f] = 0
    for sample in range(rule[NEGATIVES] + 1 if liked else 1):
        target, label = item, ONE if liked else 0
        if sample:
            target = _drawn(counters[DRAWS], rule[SEED], known, living)
            label = 0
            # With many items, each sample would wait for memory. The draws can be computed in advance, so the corresponding
            # sample of the next interaction is loaded meanwhile.
            if known > CACHED_ITEMS:
                soon = _drawn(counters[DRAWS] + rule[NEGATIVES], rule[SEED], known, living)
                prefetch_start(V, soon)
                prefetch_start(b, soon)
            counters[DRAWS] += 1
            if target == item:
                continue
            touch(item_guard, target)
        bias = np.int64(b[target])
        error = label - sigmoid((bias << 16) + product(V, target, context))
        step(V, target, context, gradient, error, rate, decay)
        b[target] = clamp(bias + ((bias_rate * error + 32768) >> 16))
    for f in range(factors):
        slope = (gradient[f] + 128) >> 8
        old = np.int64(U[user, f])
        U[user, f] = clamp(old + ((rate * slope - (decay >> 8) * old + 8388608) >> 24))
        gradient[f] = slope
    scale = (history_rate * INVERSE_ROOT[length] + 32768) >> 16
    for f in range(factors):
        gradient[f] = (scale * gradient[f] + 8388608) >> 24
    last = (total[user] - 1) % width
    for back in range(min(total[user], window)):
        entry = ring[user, last - back]
        h = entry & SLOT
        if h != item and not entry & (DISLIKED | UNLEARNED) and has_item(h, births, EVERY_BIRTH):
            touch_unlogged(item_guard, h)  # a sketch has nothing of P
            move(P, h, gradient)


@_loop(
    "void(int64[::1], int64[::1], int64[::1], int64, int32[:, ::1], int32[:, ::1], int32[:, ::1], int32[::1],"
    "int32[:, ::1], int64[::1], int64[::1], int64[::1], int64[::1], int64[::1], int64[::1], int64[::1], int64[::1])"
)
def observe(
    users: Any, items: Any, values: Any, learning: Any, U: Any, V: Any, P: Any, b: Any, ring: Any, total: Any, popularity: Any,
    user_guard: Any, item_guard: Any, rule: Any, counters: Any, context: Any, gradient: Any,
) -> None:  # fmt: skip
    """Record interactions in order and, if `learning`, learn from each: one step of gradient descent on the observed item and on
    `rule[NEGATIVES]` random known items. `users` and `items` contain row numbers, `values` are >= 1.
    `node.ranking.model.state.State` describes the arrays from `ring` to `item_guard`, and `layout.py` describes `rule` and
    `counters`. `context` and `gradient` are buffers with one element for each factor."""
    width = ring.shape[1]
    empty = total[:0]  # model 1 has neither `living` nor `births`, and a loop cannot allocate an array
    for event in range(users.shape[0]):
        user, item = users[event], items[event]
        if item >= counters[KNOWN]:
            counters[KNOWN] = item + 1
        touch(user_guard, user)
        touch(item_guard, item)
        if learning:
            descend(
                user, item, True, ONE, 0, U, V, P, b, ring, total, item_guard, rule, counters, context, gradient, empty, empty
            )
            counters[LEARNED] += 1
        ring[user, total[user] % width] = item
        total[user] += 1
        popularity[item] += values[event]
        counters[RECORDED] += 1


@_part
def before(score: Any, identity: Any, other_score: Any, other_identity: Any) -> Any:
    """Return whether the first (score, item id) ranks before the other one. Higher scores come first, and for equal scores lower
    ids."""
    return score > other_score or (score == other_score and identity < other_identity)


@_part
def sink(top_scores: Any, top_identities: Any, filled: Any, score: Any, identity: Any) -> None:
    """Replace the root of the heap, which has `filled` elements, by (score, identity), and restore the order of the heap."""
    hole = 0
    while True:
        child = 2 * hole + 1
        if child >= filled:
            break
        if child + 1 < filled and before(
            top_scores[child], top_identities[child], top_scores[child + 1], top_identities[child + 1]
        ):
            child += 1
        if before(top_scores[child], top_identities[child], score, identity):
            break
        top_scores[hole] = top_scores[child]
        top_identities[hole] = top_identities[child]
        hole = child
    top_scores[hole] = score
    top_identities[hole] = identity


@_loop("int64(int64[::1], int64[::1], int64[::1], int64[::1], int64)")
def best(scores: Any, identities: Any, top_scores: Any, top_identities: Any, size: Any) -> Any:
    """Write the best `size` pairs of (score, identity) to `top_*`, in the order of `before`. Pairs with the score SKIP are left
    out. Returns the number of pairs. Uses a heap whose root is the worst pair found so far."""
    # No score is below SKIP. A separate test for it would be slow, since the processor cannot predict which items have it.
    filled, least = 0, SKIP + 1
    for place in range(scores.shape[0]):
        score = scores[place]
        if score < least:
            continue
        identity = identities[place]
        if filled < size:
            child = filled
            filled += 1
            while child > 0:
                parent = (child - 1) >> 1
                if not before(top_scores[parent], top_identities[parent], score, identity):
                    break
                top_scores[child] = top_scores[parent]
                top_identities[child] = top_identities[parent]
                child = parent
            top_scores[child] = score
            top_identities[child] = identity
        elif before(score, identity, top_scores[0], top_identities[0]):
            sink(top_scores, top_identities, filled, score, identity)
        if filled == size:
            least = top_scores[0]
    # Heap sort: remove the worst pair repeatedly and put it at the end.
    for last in range(filled - 1, 0, -1):
        score = top_scores[last]
        identity = top_identities[last]
        top_scores[last] = top_scores[0]
        top_identities[last] = top_identities[0]
        sink(top_scores, top_identities, last, score, identity)
    return filled


@_loop(
    "void(int64, int64[::1], int64, int64, int32[:, ::1], int32[:, ::1], int32[:, ::1], int32[::1], int32[:, ::1],"
    "int64[::1], int64[::1], int64[::1], int32[::1])"
)
def score(
    user: Any,
    slots: Any,
    known: Any,
    window: Any,
    U: Any,
    V: Any,
    P: Any,
    b: Any,
    ring: Any,
    total: Any,
    scores: Any,
    context: Any,
    narrow: Any,
) -> None:
    """Compute the Q32 scores of items for a user, and write them to `scores`. `slots`: the row numbers of the items. If it is
    empty, the first len(scores) items are scored. A slot outside 0 .. known - 1 gets UNKNOWN_SCORE. The tables may be those of an
    older version, with fewer users and items than `ring` refers to. `context` and `narrow` are buffers with one element for each
    factor."""
    factors = V.shape[1]
    no_births = total[:0]
    context_of(user, -1, DISLIKED, known, window, U, P, ring, total, no_births, EVERY_BIRTH, context)
    for f in range(factors):
        narrow[f] = context[f]
    every = slots.shape[0] == 0
    for place in range(scores.shape[0]):
        slot = place if every else slots[place]
        if slot < 0 or slot >= known:
            scores[place] = UNKNOWN_SCORE
            continue
        value = np.int64(b[slot]) << 16
        for f in range(factors):
            value += np.int64(V[slot, f]) * np.int64(narrow[f])
        scores[place] = value
