"""The arithmetic of models 2 and 3, which blend the factors of `loops.py` with two kinds of counts. The rules of that module
apply.

    score(u, i) = factors(u, i) + neighbour_weight * (share of i among the neighbours of u's latest items)
                                + recent_weight * (share of i in recent popularity)

**Votes.** An interaction changes all three parts in proportion to its *vote*, which is 1.0 for a plain one (`_vote`).
The factors take no more than that.

**Neighbours.** Each item has a fixed number of places for items that were taken shortly before or after it, each with a strength.

**Recent popularity** decays without any row being visited. A *clock* counts half-lives in Q30; its whole part is the *epoch*. A
vote advances the clock, and adds the same amount to its item, increased by the part of the epoch that has passed. An item's
element of `recent` is (epoch of its last vote) * 2**32 + amount. A reader halves the amount for each epoch since then.

**Forgetting.** Where items come and go, yesterday's neighbours are a bad guess. So a second clock, the *drift*, measures how fast
popularity moves (`_count_vote`), and all strengths halve with each of its epochs. No row is visited for this, either: `epochs`
says up to which epoch each row has been halved. A writer catches up first, and a reader allows for the rest.
`node.ranking.model.forgetting` sets the limit that keeps a burst from advancing the drift.

The constants here are part of the meaning of old logs. Those of learning must never change."""

from typing import Any, Final

import numpy as np

from node.ranking.arithmetic.layout import (
    ALL_LIFETIME_VOTES,
    ALLOWANCE,
    CLOCK,
    DELETED,
    DISLIKED,
    DRIFT,
    DRIFT_LIMIT,
    EPOCH_SHIFT,
    EVERY_BIRTH,
    FADED_VOTES,
    FORGETTING,
    HALF_LIFE,
    KNOWN,
    KNOWN_USERS,
    LEARNED,
    MAX_CLOCK,
    MAX_LOAD,
    MAX_STRENGTH,
    MAX_WEIGHT,
    MODEL_NUMBER,
    ONE,
    PACE,
    PAGE_ITEMS,
    PENALTY,
    REACH,
    RECORDED,
    REPEATED,
    SEEN_LIMIT,
    SHRINK,
    SKIP,
    SLOT,
    TRAFFIC,
    UNKNOWN_SCORE,
    UNLEARNED,
    UNLIMITED_ADVANCE,
    UNTRAINED_SCORE,
    VOTES,
    WINDOW,
)
from node.ranking.arithmetic.loops import LOOPS as LOOPS
from node.ranking.arithmetic.loops import context_of, descend, has_item
from node.ranking.arithmetic.store_loops import DOT_WIDTH, dot, inlined, loop, part, prefetch, prefetch_start, push, touch

MAX_REPEATS: Final = 8
"""After this many interactions of a user with an item, further ones have no vote."""
LONGEST_CONTEXT: Final = 4
"""See `loops.descend`."""
FADE: Final = 52429
"""In a ranking, each item of the history counts 0.8 times as much as the next one."""
MIN_CROWD: Final = 12
MAX_CROWD: Final = 100
USERS_PER_CROWD_MEMBER: Final = 8
"""In model 3, it takes a *crowd* of interactions of others to lower a user's load by one. So the floods of up to that many
accounts fade. The crowd grows with the number of users, because on a small site an honest user has a large share of the
traffic. With the rules 2, loads fall faster than that where many users are busy (`node.ranking.model.regulars`)."""
LEAST_TRAFFIC: Final = ONE // 8
"""A faded interaction still lowers the loads of others like this part of one. Otherwise a site with very few users, which looks
like a flood, would stop learning altogether."""
DRIFT_SPEED: Final = 32
"""The drift can run this many times as fast as the clock of recent popularity."""
HOT_VOTES: Final = 64
"""The votes of an item with this many recent ones move the drift half as much as those of a much more popular item. With fewer,
their effect falls with the square. This and DRIFT_SPEED were chosen on the sites of the benchmarks."""
ALL_RECENT: Final = 1_549_082_005
"""What the recent popularity of all items adds up to in the long run: 1 / ln(2) half-lives, in Q30."""
MAX_AGE: Final = 40
"""After this many halvings, nothing is left of a row."""
_AMOUNT: Final = (1 << 32) - 1
_CACHE_LINE: Final = 16
"""The number of int32 in a cache line."""


# ---------------------------------------------------------------------------------------------------------- learning


@inlined
def _prefetch_row(row: Any, neighbours: Any, strengths: Any) -> None:
    """Begin to load an item's neighbours, so that several rows come from memory at the same time. The row need not exist."""
    width = neighbours.shape[1]
    for column in range(0, width, _CACHE_LINE):
        prefetch(neighbours.ctypes.data, np.int64(row) * width + column, 0)
        prefetch(strengths.ctypes.data, np.int64(row) * width + column, 0)


@inlined
def _prefetch_history(
    user: Any, window: Any, P: Any, ring: Any, total: Any, hidden: Any, neighbours: Any, strengths: Any, sums: Any, epochs: Any
) -> None:
    """Begin to load what the user's next interaction reads of the latest items."""
    last = (total[user] - 1) % ring.shape[1]
    for back in range(min(total[user], max(window, REACH), ring.shape[1])):
        other = np.int64(ring[user, last - back] & SLOT)
        prefetch_start(P, other)
        if back < REACH:
            prefetch_start(hidden, other)
            prefetch_start(sums, other)
            prefetch_start(epochs, other)
            _prefetch_row(other, neighbours, strengths)


@inlined
def _count(table: Any, row: Any, length: Any, entry: Any, mask: Any) -> Any:
    """Return how many of the first `length` entries of a row equal `entry` in the bits of `mask`."""
    found, wanted = np.int32(0), np.int32(entry)
    for place in range(length):
        found = np.int32(found + (np.int32(table[row, place] & mask) == wanted))
    return np.int64(found)


@inlined
def _repeats(user: Any, entry: Any, mask: Any, ring: Any, total: Any, seen_last: Any, seen_count: Any, pages: Any) -> Any:
    """Return how many remembered entries of the user equal `entry` in the bits of `mask`, up to MAX_REPEATS."""
    found = _count(ring, user, min(total[user], ring.shape[1]), entry, mask)
    page, left = seen_last[user], int(seen_count[user])
    while left > 0 and found < MAX_REPEATS:
        page = pages[page, 0]
        # A whole row, with the link to the next page, suits vector instructions better.
        found += _count(pages, page, 1 + min(left, PAGE_ITEMS), entry, mask) - int((pages[page, 0] & mask) == entry)
        left -= PAGE_ITEMS
    return min(found, MAX_REPEATS)


@part
def _mark_unlearned(
    user: Any, first: Any, ring: Any, total: Any, seen_last: Any, seen_count: Any, pages: Any, guard: Any
) -> None:
    """Set the flag UNLEARNED in the remembered entries of a user, from the user's interaction number `first` on."""
    width = ring.shape[1]
    oldest_in_ring = max(total[user] - width, 0)
    for number in range(max(first, oldest_in_ring), total[user]):
        ring[user, number % width] |= UNLEARNED
    # The list of seen items ends where the ring begins, but it can be read only from its oldest entry on. So a first pass
    # counts back to the number of that entry, and a second one sets the flags.
    number, page = oldest_in_ring, seen_last[user]
    for direction in (-1, 1):
        for start in range(0, seen_count[user], PAGE_ITEMS):
            page = pages[page, 0]
            for column in range(1, 1 + min(seen_count[user] - start, PAGE_ITEMS)):
                if direction > 0 and number >= first:
                    touch(guard, page)
                    pages[page, column] |= UNLEARNED
                interactions = -int(pages[page, column]) if pages[page, column] < 0 else 1  # n * GONE stands for n
                number += direction * interactions


@inlined
def _charge_load(user: Any, stamps: Any, rule: Any) -> Any:
    """Add an interaction to a user's load in model 3, and return the part of it that counts, in Q16.

    The load rises by that part, and falls as the clock `rule[TRAFFIC]` advances with the interactions of others. The user's stamp
    is the reading of this clock at which the load will be zero. Between one allowance and two, the part falls to nothing. So
    interaction n of a flood counts (allowance / n)**2, and all of them together twice the allowance."""
    allowance = rule[ALLOWANCE]
    if allowance == MAX_LOAD:  # the rule is turned off
        return ONE
    load = max(stamps[user] - rule[TRAFFIC], 0)
    room = min(max(2 * ONE - load // allowance, 0), ONE)
    counted = (room * room) >> 16
    # The size of the table would not do: it depends on how many interactions are learned in one call.
    rule[KNOWN_USERS] = max(rule[KNOWN_USERS], user + 1)
    crowd = min(max(rule[KNOWN_USERS] // USERS_PER_CROWD_MEMBER, MIN_CROWD), MAX_CROWD)
    traffic = max(counted, LEAST_TRAFFIC)
    rule[TRAFFIC] += max(traffic // crowd, (traffic * rule[PACE]) >> 16)
    stamps[user] = rule[TRAFFIC] + load + counted
    return counted


@inlined
def _vote(value: Any, repeats: Any, rule: Any) -> Any:
    """Return how much an interaction counts before the user's load is considered, in Q16.

    - The weight grows from 1 for value 1 towards `max_weight`, and is halfway there at value 5.
    - Repeats count a quarter, an eighth, and so on. So all of them together count less than half of the first time."""
    if repeats == MAX_REPEATS:
        return 0
    size = abs(value)
    vote = ONE + (rule[MAX_WEIGHT] - 1) * ONE * (size - 1) // (size + 3)
    if repeats:
        vote >>= repeats + 1
    return vote


@part
def faded(packed: Any, epoch: Any) -> Any:
    """Return the amount in an element of `recent` as of an epoch."""
    age = epoch - (packed >> 32)
    return (packed & _AMOUNT) >> age if 0 <= age < 32 else 0


@inlined
def _count_vote(item: Any, step: Any, amount: Any, half_life: Any, moves_drift: Any, lifetime_votes: Any, rule: Any) -> None:
    """Add a vote to `lifetime_votes`, and perhaps advance the drift. `step`: the vote in half-lives, negative for a dislike.
    `amount`: the item's faded amount of recent popularity. `half_life`: in votes.

    If popularity stands still, the recent votes are the same share of an item's votes as of all votes. The drift advances by the
    excess of the first share, and falls back by a lack. Votes for hot items count most. A site without any has too few
    interactions to learn its neighbours anew, and no list of popular items that could take their place."""
    recent = (amount << 16) // (ONE + ((rule[CLOCK] >> (EPOCH_SHIFT - 16)) & 0xFFFF))
    all_recent = min(rule[CLOCK], ALL_RECENT)
    # If the counting has begun late, the model looks like one whose votes are all recent. So the switch itself is no trend.
    lifetime = max(lifetime_votes[item], recent, 1)
    all_lifetime = max(rule[ALL_LIFETIME_VOTES], all_recent, 1)
    lifetime_votes[item] = min(max(lifetime + step, 0), MAX_CLOCK)
    rule[ALL_LIFETIME_VOTES] = min(all_lifetime + max(step, 0), MAX_CLOCK)
    if not moves_drift or step <= 0:
        return
    excess = (recent << 24) // lifetime - (all_recent << 24) // all_lifetime  # in Q24
    votes = min((recent * half_life) >> (EPOCH_SHIFT - 4), 1 << 20)  # in Q4; the limit keeps its square from overflowing
    heat = (votes * votes << 16) // (votes * votes + (HOT_VOTES * HOT_VOTES << 8))  # in Q16
    advance = (DRIFT_SPEED * step * ((excess * heat) >> 16)) >> 24
    epoch_began = rule[DRIFT] >> EPOCH_SHIFT << EPOCH_SHIFT  # what was halved cannot be doubled again
    rule[DRIFT] = min(max(rule[DRIFT] + advance, epoch_began), rule[DRIFT_LIMIT])
    rule[UNLIMITED_ADVANCE] += advance


@inlined
def _age(row: Any, epochs: Any, epoch: Any) -> Any:
    """Return how many halvings of a row are due. `epochs` may be empty if `epoch` is 0."""
    return min(max(epoch - np.int64(epochs[row]), 0), MAX_AGE) if epoch else 0


@inlined
def _catch_up(row: Any, strengths: Any, sums: Any, epochs: Any, epoch: Any, guard: Any) -> None:
    """Carry out the halvings of a row that are due."""
    age = _age(row, epochs, epoch)
    if age:
        touch(guard, row)
        epochs[row] = epoch
        sums[row] = np.int64(sums[row]) >> age
        for place in range(strengths.shape[1]):
            strengths[row, place] = np.int64(strengths[row, place]) >> age


@part
def _link(row: Any, item: Any, strength: Any, neighbours: Any, strengths: Any, sums: Any, guard: Any) -> None:
    """Add `strength`, which may be negative, to `item` as a neighbour of `row`. A new neighbour takes the place of the weakest
    one and a quarter of its strength, so that it is not the next to go."""
    # One minimum finds the item or else the weakest place. Without branches, the compiler uses vector instructions.
    least, wanted = np.int32(0x7FFFFFFF), np.int32(item)
    for place in range(neighbours.shape[1]):
        key = np.int32((strengths[row, place] + 1) << 8) * (neighbours[row, place] != wanted)
        least = min(least, np.int32(key | place))
    place = int(least & 255)
    if strength == 0 or (strength < 0 and least > 255):
        return
    touch(guard, row)
    if least > 255:
        neighbours[row, place] = item
        strengths[row, place] >>= 2
    strengths[row, place] = max(np.int64(strengths[row, place]) + strength, 0)
    sums[row] += max(strength, 0)
    if sums[row] > MAX_STRENGTH:
        sums[row] >>= 1
        for place in range(neighbours.shape[1]):
            strengths[row, place] >>= 1


@inlined
def _link_history(
    user: Any, item: Any, vote: Any, ring: Any, total: Any, hidden: Any, neighbours: Any, strengths: Any, sums: Any, guard: Any,
    earlier: Any, epochs: Any, epoch: Any,
) -> None:  # fmt: skip
    """Make `item` a neighbour of the user's last REACH items, and these of `item`. A negative vote weakens existing links."""
    width = ring.shape[1]
    place = total[user] % width
    for back in range(min(total[user], REACH, width)):
        place = (place if place else width) - 1
        entry = np.int64(ring[user, place])
        if entry & UNLEARNED:
            earlier[back] = -1
            continue
        other = earlier[back] = entry & SLOT
        twice = other == item
        for later in range(back):
            twice |= earlier[later] == other
        if twice or entry & DISLIKED or hidden[other] == DELETED:
            continue
        strength = (vote >> 6) // (back + 4)
        _catch_up(other, strengths, sums, epochs, epoch, guard)
        _link(other, item, strength, neighbours, strengths, sums, guard)
        # Otherwise a user who returns to one item again and again would make it a neighbour of everything.
        if not entry & REPEATED:
            _link(item, other, (3 * strength) >> 2, neighbours, strengths, sums, guard)


@loop(
    "void(int64[::1], int64[::1], int64[::1], int64, int32[:, ::1], int32[:, ::1], int32[:, ::1], int32[::1], int32[:, ::1],"
    "int64[::1], int64[::1], int64[::1], uint8[::1], int32[:, ::1], int32[:, ::1], int32[::1], int32[::1], int64[::1],"
    "int32[::1], int32[::1], int32[:, ::1], int64[::1], int64[::1], int64[::1], int64[::1], int64[::1], int64[::1], int64[::1],"
    "int64[::1], int64[::1], int64[::1], uint8[::1], int64[::1], uint8[::1], int64[::1], int32[::1], int64[::1],"
    "int32[::1], int64[::1])"
)
def learn(
    users: Any, items: Any, values: Any, learning: Any, U: Any, V: Any, P: Any, b: Any, ring: Any, total: Any, popularity: Any,
    recent: Any, hidden: Any, neighbours: Any, strengths: Any, sums: Any, loads: Any, stamps: Any, seen_last: Any,
    seen_count: Any, pages: Any, pool: Any, user_guard: Any, item_guard: Any, neighbour_guard: Any, page_guard: Any, rule: Any,
    counters: Any, context: Any, gradient: Any, earlier: Any, dislikes: Any, taught: Any, untrained: Any, living: Any,
    living_rows: Any, births: Any, epochs: Any, lifetime_votes: Any,
) -> None:  # fmt: skip
    """Like `loops.observe`, for models 2 and 3. `values` may be negative. The elements of `rule` that are no settings are
    advanced. `earlier` is a buffer with REACH elements. Model 2 uses neither `taught` nor `untrained`. `living`, `living_rows`
    and `births` may be empty unless the rules 3 have removed items. `epochs` and `lifetime_votes` are empty unless the model can
    forget."""
    width, is_model_3 = ring.shape[1], rule[MODEL_NUMBER] >= 3
    # In model 3, a dislike is no repeat of a like, so it can take that back.
    repeat_mask = SLOT | DISLIKED | UNLEARNED if is_model_3 else SLOT
    for event in range(users.shape[0]):
        user, item, value = users[event], items[event], values[event]
        # Most rows of a large model are in no cache, so they are loaded in advance. A user's rows are loaded two interactions
        # ahead, because they name the items of the history, whose rows are loaded one interaction ahead.
        if event + 2 < users.shape[0]:
            soon = users[event + 2]
            for column in range(0, width, _CACHE_LINE):
                prefetch(ring.ctypes.data, soon * width + column, 0)
            prefetch_start(total, soon)
            prefetch_start(U, soon)
            prefetch_start(stamps, soon)
            prefetch_start(taught, soon)
            prefetch_start(seen_last, soon)
            prefetch_start(seen_count, soon)
        if event + 1 < users.shape[0]:
            soon = items[event + 1]
            prefetch_start(V, soon)
            prefetch_start(b, soon)
            prefetch_start(recent, soon)
            prefetch_start(popularity, soon)
            prefetch_start(untrained, soon)
            prefetch_start(sums, soon)
            prefetch_start(epochs, soon)
            prefetch_start(lifetime_votes, soon)
            _prefetch_row(soon, neighbours, strengths)
            _prefetch_history(users[event + 1], rule[WINDOW], P, ring, total, hidden, neighbours, strengths, sums, epochs)
        # From its first interaction on, an item can be drawn as a negative sample.
        living_row = np.int64(living_rows[item]) if living_rows.shape[0] else item
        counters[KNOWN] = max(counters[KNOWN], living_row + 1)
        touch(user_guard, user)
        touch(item_guard, item)
        if is_model_3:
            if taught[user] < total[user]:  # the user's first interaction since a reset
                _mark_unlearned(user, taught[user], ring, total, seen_last, seen_count, pages, page_guard)
                stamps[user] = 0  # or the load of the undone interactions would fade them when they are sent again
            taught[user] = total[user] + 1
        entry = item | (DISLIKED if value < 0 else 0)
        repeats = _repeats(user, entry & repeat_mask, repeat_mask, ring, total, seen_last, seen_count, pages)
        vote = whole_vote = _vote(value, repeats, rule)
        if is_model_3:
            vote = (vote * _charge_load(user, stamps, rule)) >> 16
        else:
            # The load rises by one with each own interaction, and falls by half of those of others since then, rounded up.
            load = min(max(np.int64(loads[user]) - ((counters[RECORDED] - stamps[user] + 1) >> 1), 0) + 1, MAX_LOAD)
            loads[user], stamps[user] = load, counters[RECORDED] + 1
            if load > rule[ALLOWANCE]:
                vote = vote * rule[ALLOWANCE] * rule[ALLOWANCE] // (load * load)
        rule[VOTES] += whole_vote
        rule[FADED_VOTES] += whole_vote - vote

        if learning and vote:
            if is_model_3 and value > 0:
                untrained[item] = 0
            descend(
                user, item, value > 0, min(vote, ONE), LONGEST_CONTEXT, U, V, P, b, ring, total, item_guard, rule, counters,
                context, gradient, living, births,
            )  # fmt: skip
            signed = vote if value > 0 else -vote
            drift_epoch = rule[DRIFT] >> EPOCH_SHIFT
            _catch_up(item, strengths, sums, epochs, drift_epoch, neighbour_guard)
            _link_history(
                user, item, signed, ring, total, hidden, neighbours, strengths, sums, neighbour_guard, earlier, epochs,
                drift_epoch,
            )  # fmt: skip
            if repeats == 1 and value > 0:  # an item that users return to is its own neighbour
                _link(item, item, vote >> 5, neighbours, strengths, sums, neighbour_guard)
        counters[LEARNED] += learning

        half_life = rule[HALF_LIFE] + (counters[KNOWN] >> 2)
        step = (vote << (EPOCH_SHIFT - 16)) // half_life
        if lifetime_votes.shape[0]:
            touch(neighbour_guard, item)
            amount = faded(recent[item], rule[CLOCK] >> EPOCH_SHIFT)
            moves_drift = learning and rule[FORGETTING]  # a frozen model could not replace what it forgets
            _count_vote(item, step if value > 0 else -step, amount, half_life, moves_drift, lifetime_votes, rule)
        if value > 0:
            rule[CLOCK] = min(rule[CLOCK] + step, MAX_CLOCK)
        epoch = rule[CLOCK] >> EPOCH_SHIFT
        step = (step * (ONE + ((rule[CLOCK] >> (EPOCH_SHIFT - 16)) & 0xFFFF))) >> 16
        amount = faded(recent[item], epoch) + (step if value > 0 else -step)
        recent[item] = (epoch << 32) | min(max(amount, 0), _AMOUNT)
        popularity[item] += value

        place = total[user] % width
        if total[user] >= width and rule[SEEN_LIMIT] > 0:
            push(user, ring[user, place], rule[SEEN_LIMIT], seen_last, seen_count, pages, page_guard, pool)
        ring[user, place] = entry | (REPEATED if repeats else 0)
        total[user] += 1
        if value < 0:
            dislikes[user] = 1
        counters[RECORDED] += 1


# ----------------------------------------------------------------------------------------------------------- ranking
#
# `scores` are those of the items `slots`, or of all items if `slots` is empty. `places` is a buffer of zeros with an element for
# each item. While a loop runs, it holds 1 + the place of each of `slots`.


@inlined
def _enter(slots: Any, places: Any, on: Any) -> None:
    for place in range(slots.shape[0]):
        if slots[place] >= 0:
            places[slots[place]] = (place + 1) * on


@inlined
def _place(slot: Any, every: Any, places: Any) -> Any:
    """Return the place of an item in `scores`, or -1."""
    return np.int64(slot) if every else np.int64(places[slot]) - 1


@inlined
def _add_row(row: Any, scale: Any, neighbours: Any, strengths: Any, scores: Any, every: Any, places: Any) -> None:
    """Add the strengths of an item's neighbours, times `scale`, to their scores."""
    # Unused places all name item 0, and additions to one score cannot overlap in time. Finding the last used one is quicker.
    used = np.int32(0)
    for column in range(neighbours.shape[1]):
        used = max(used, np.int32(np.int32(column + 1) * (strengths[row, column] != 0)))
    if every:
        for column in range(used):
            scores[neighbours[row, column] & SLOT] += scale * np.int64(strengths[row, column])
    else:
        for column in range(used):
            place = places[neighbours[row, column] & SLOT]
            if place > 0:
                scores[place - 1] += scale * np.int64(strengths[row, column])


@inlined
def _is_overruled(user: Any, ring: Any, newest: Any, back: Any) -> Any:
    """Return whether the user has changed their mind about the item that is `back` entries before the newest."""
    opposite = (ring[user, newest - back] & (SLOT | DISLIKED)) ^ DISLIKED
    found = False
    for later in range(back):
        found |= ring[user, newest - later] & (SLOT | DISLIKED) == opposite
    return found


@inlined
def _divisor(row: Any, sums: Any, epochs: Any, epoch: Any) -> Any:
    """Return what turns the strengths of a row into shares. Doubling SHRINK has the same effect as halving the whole row."""
    return np.int64(sums[row]) + (SHRINK << _age(row, epochs, epoch))


@inlined
def _score_neighbours(
    model: Any, user: Any, ring: Any, total: Any, window: Any, weight: Any, neighbours: Any, strengths: Any, sums: Any,
    epochs: Any, epoch: Any, scores: Any, every: Any, places: Any,
) -> None:  # fmt: skip
    """Add to `scores`, which are zero, the neighbours of the user's last `window` items. Subtract those of disliked ones."""
    known, width = sums.shape[0], ring.shape[1]
    length = min(total[user], width)
    share, newest = weight << 32, (total[user] - 1) % width
    flags = 0
    for back in range(min(length, window)):
        flags |= ring[user, newest - back]
        _prefetch_row(ring[user, newest - back] & SLOT, neighbours, strengths)
    may_be_overruled = model >= 3 and flags & DISLIKED != 0
    for back in range(min(length, window)):
        entry = np.int64(ring[user, newest - back])  # a negative index counts from the end
        row = entry & SLOT
        if row < known and not (may_be_overruled and _is_overruled(user, ring, newest, back)):
            scale = share // _divisor(row, sums, epochs, epoch)
            _add_row(row, -scale if entry & DISLIKED else scale, neighbours, strengths, scores, every, places)
            # An item with few interactions borrows the neighbours of its strong neighbours.
            lenders = neighbours.shape[1] if back < 2 and not entry & DISLIKED else 0
            for column in range(lenders):
                if 16 * np.int64(strengths[row, column]) > sums[row]:
                    _prefetch_row(neighbours[row, column], neighbours, strengths)
            for column in range(lenders):
                other, strength = neighbours[row, column], np.int64(strengths[row, column])
                if 16 * strength > sums[row] and other != row and other < known:
                    further = 2 * scale * strength // _divisor(other, sums, epochs, epoch)
                    _add_row(other, further, neighbours, strengths, scores, every, places)
        share = (share * FADE) >> 16
    # The user's own items are neighbours of each other, which says nothing about taking them again. Only being its own
    # neighbour counts for such an item.
    for column in range(length):
        place = _place(ring[user, column] & SLOT, every, places) if ring[user, column] >= 0 else -1  # GONE has no slot
        if place >= 0:
            scores[place] = 0
    share = weight << 32
    for back in range(min(length, window)):
        row = np.int64(ring[user, newest - back]) & SLOT
        place = _place(row, every, places) if row < known else -1
        if place >= 0:
            own = np.int32(0)
            for column in range(neighbours.shape[1]):
                own = np.int32(own + strengths[row, column] * (neighbours[row, column] == np.int32(row)))
            if own:
                scores[place] += share // _divisor(row, sums, epochs, epoch) * np.int64(own)
        share = (share * FADE) >> 16


@inlined
def _product(V: Any, slot: Any, narrow: Any) -> Any:
    """Return the scalar product of an item's factors and `narrow`."""
    factors, value, done = V.shape[1], np.int64(0), 0
    while done + DOT_WIDTH <= factors:
        value += dot(V.ctypes.data, slot * factors + done, np.int64(narrow.ctypes.data) + 4 * done)
        done += DOT_WIDTH
    for f in range(done, factors):
        value += np.int64(V[slot, np.uint64(f)]) * np.int64(narrow[np.uint64(f)])
    return value


@part
def recent_scale(clock: Any, weight: Any) -> Any:
    """Return the factor, in Q16, by which faded amounts of recent popularity count in a score."""
    return (weight << 34) // (ONE + ((clock >> (EPOCH_SHIFT - 16)) & 0xFFFF))


@inlined
def _add_recent(
    recent: Any, epoch: Any, scale: Any, hidden: Any, untrained: Any, untrained_score: Any, least: Any, births: Any, newest: Any,
    slots: Any, scores: Any,
) -> None:  # fmt: skip
    known = recent.shape[0]
    scale &= _AMOUNT  # changes nothing, but allows a faster multiplication
    if slots.shape[0] == 0:
        for slot in range(known):
            votes = (faded(recent[slot], epoch) * scale) >> 16
            trained_score = max(scores[slot] + votes, least)
            score = untrained_score + votes if untrained[slot] else trained_score
            scores[slot] = SKIP if hidden[slot] else score
        for slot in range(known, scores.shape[0]):
            scores[slot] = SKIP if hidden[slot] else UNKNOWN_SCORE
        if births.shape[0] and newest < EVERY_BIRTH:
            # Newer items may have taken rows of a published version, which does not know them. `min` keeps the score SKIP.
            for slot in range(known):
                scores[slot] = min(scores[slot], UNKNOWN_SCORE) if births[slot] > newest else scores[slot]
    for place in range(slots.shape[0]):
        slot = slots[place]
        if slot >= 0 and hidden[slot]:
            scores[place] = SKIP
        elif 0 <= slot < known and has_item(slot, births, newest):
            votes = (faded(recent[slot], epoch) * scale) >> 16
            scores[place] = untrained_score + votes if untrained[slot] else max(scores[place] + votes, least)
        else:
            scores[place] = UNKNOWN_SCORE


@loop("void(int64[::1], int64, int64, uint8[::1], uint8[::1], int64, int64, int64[::1], int64, int64[::1], int64[::1])")
def add_recent(
    recent: Any, epoch: Any, scale: Any, hidden: Any, untrained: Any, untrained_score: Any, least: Any, births: Any, newest: Any,
    slots: Any, scores: Any,
) -> None:  # fmt: skip
    """Add recent popularity, times `scale` in Q16, to `scores`. Items that the version lacks get UNKNOWN_SCORE, and hidden ones
    SKIP. Untrained items start from `untrained_score` instead of their score, and the others get at least `least`."""
    _add_recent(recent, epoch, scale, hidden, untrained, untrained_score, least, births, newest, slots, scores)


@loop(
    "void(int64, int32[:, ::1], int64[::1], int64, int32[:, ::1], int32[:, ::1], int32[:, ::1], int32[::1], int64, int32[:, ::1],"
    "int32[:, ::1], int32[::1], int64[::1], int64, int64, uint8[::1], int64[::1], int64[::1], int32[::1], int64[::1], int32[::1],"
    "uint8[::1], int64, int64[::1], int64, int32[::1], int64)"
)
def blend(
    user: Any, ring: Any, total: Any, window: Any, U: Any, V: Any, P: Any, b: Any, weight: Any, neighbours: Any, strengths: Any,
    sums: Any, recent: Any, clock: Any, recent_weight: Any, hidden: Any, slots: Any, scores: Any, places: Any, context: Any,
    narrow: Any, untrained: Any, model: Any, births: Any, newest: Any, epochs: Any, epoch: Any,
) -> None:  # fmt: skip
    """Like `loops.score`, for models 2 and 3: the factors, the neighbours times `weight`, and recent popularity."""
    every, known, factors = slots.shape[0] == 0, V.shape[0], V.shape[1]
    for place in range(scores.shape[0]):
        scores[place] = 0
    _enter(slots, places, 1)
    _score_neighbours(model, user, ring, total, window, weight, neighbours, strengths, sums, epochs, epoch, scores, every, places)
    _enter(slots, places, 0)
    context_of(user, -1, DISLIKED, known, window, U, P, ring, total, births, newest, context)
    for f in range(factors):
        narrow[f] = context[f]
    if every and factors == DOT_WIDTH:  # the default width, at which a loop over the factors costs more than their products
        rows, direction = V.ctypes.data, narrow.ctypes.data
        for slot in range(known):
            scores[slot] += (np.int64(b[slot]) << 16) + dot(rows, slot * DOT_WIDTH, direction)
    else:
        for place in range(known if every else slots.shape[0]):
            slot = place if every else slots[place]
            if 0 <= slot < known:
                scores[place] += (np.int64(b[slot]) << 16) + _product(V, slot, narrow)
    scale = recent_scale(clock, recent_weight)
    _add_recent(
        recent, clock >> EPOCH_SHIFT, scale, hidden, untrained, UNTRAINED_SCORE, UNKNOWN_SCORE, births, newest, slots, scores
    )


@inlined
def _apply_entries(table: Any, row: Any, start: Any, stop: Any, exclude: Any, scores: Any, every: Any, places: Any) -> None:
    """`apply_history` for a part of a row. A later entry overrules an earlier one."""
    for column in range(start, stop):
        entry = table[row, np.uint64(column)]
        if entry < 0:  # GONE
            continue
        place = entry & SLOT if every else places[entry & SLOT] - 1
        if place >= 0 and exclude:
            scores[place] = SKIP
        elif place >= 0 and scores[place] > UNKNOWN_SCORE:
            lowered = scores[place] < -(PENALTY >> 1)
            scores[place] += PENALTY * (np.int64(lowered) - np.int64((entry & DISLIKED) != 0))


@loop("void(int64, int64, int32[:, ::1], int64[::1], int32[::1], int32[::1], int32[:, ::1], int64[::1], int64[::1], int32[::1])")
def apply_history(
    user: Any, exclude: Any, ring: Any, total: Any, seen_last: Any, seen_count: Any, pages: Any, slots: Any, scores: Any,
    places: Any,
) -> None:  # fmt: skip
    """If `exclude`, give SKIP to all items that the user is remembered to have interacted with. Otherwise take PENALTY from those
    whose latest interaction was a dislike."""
    every, width = slots.shape[0] == 0, ring.shape[1]
    _enter(slots, places, 1)
    page, left = seen_last[user], int(seen_count[user])
    while left > 0:
        page = pages[page, 0]
        if left >= PAGE_ITEMS and exclude and every:  # the compiler unrolls this loop, whose length is constant
            for column in range(1, 1 + PAGE_ITEMS):
                if pages[np.uint64(page), column] >= 0:  # not GONE
                    scores[pages[np.uint64(page), column] & SLOT] = SKIP
        else:
            _apply_entries(pages, page, 1, 1 + min(left, PAGE_ITEMS), exclude, scores, every, places)
        left -= PAGE_ITEMS
    following = total[user] % width
    _apply_entries(ring, user, following, min(total[user], width), exclude, scores, every, places)
    _apply_entries(ring, user, 0, following, exclude, scores, every, places)
    _enter(slots, places, 0)


@loop("void(int64[::1], int32[:, ::1], int64[::1], int64[::1])")
def cosines(direction: Any, V: Any, slots: Any, scores: Any) -> None:
    """Write to `scores` the square of the cosine between each item's factors and `direction`, with the cosine's sign, in Q32.
    `direction` has the length 2**12, or 0."""
    every = slots.shape[0] == 0
    for place in range(scores.shape[0]):
        slot = place if every else slots[place]
        if slot < 0 or slot >= V.shape[0]:
            scores[place] = UNKNOWN_SCORE
            continue
        product, square = 0, 1
        for f in range(V.shape[1]):
            factor: Any = np.int64(V[slot, f])
            product += factor * direction[f]
            square += factor * factor
        scores[place] = (((abs(product) << 22) // square) * product) >> 14
