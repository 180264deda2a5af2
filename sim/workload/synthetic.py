"""Generates synthetic training data for the ranking model: streams of interactions, in each of which a user took an item.
`synthetic` has lasting tastes, like films. `trending` has items that come and go, like short videos."""

from random import Random
from typing import Final

from sim.workload.stream import DataError, LoadReport, Stream, in_time_order

_START: Final = 1_000_000_000
_LONGEST_BURST: Final = 24
_FIRST_ITEMS: Final = 1000


def synthetic(
    users: int = 300, items: int = 1500, events: int = 20_000, *, tastes: int = 8, drifts: int = 6, seed: int = 1
) -> Stream:
    """Generate a stream. `users`, `items`, `events`: how many users, items and interactions it has.

    Every item belongs to a group (`tastes`: how many). Every user has a main and a second group. Within a group, the first
    items are taken far more often. Users appear in bursts of 1 to 24 interactions. Now and then (`drifts`: how often), a
    quarter of the users change their main group, and the order of each group is rotated by a tenth. No user takes an item
    twice. Raises DataError if there are not enough items for that, or if one of the first four numbers is below 1.
    """
    for name, value, least in (("users", users, 1), ("items", items, 1), ("events", events, 1), ("tastes", tastes, 1)):
        if value < least:
            raise DataError(f"the number of {name} in a synthetic stream must be at least {least}, not {value}")
    if items < 4 * tastes or events > users * items // 4:
        raise DataError(
            f"{items} items are too few for {events} interactions of {users} users in {tastes} tastes without repetition; "
            "ask for more items, more users or fewer events"
        )
    rng = Random(seed)
    groups = [list(range(taste, items, tastes)) for taste in range(tastes)]
    for group in groups:
        rng.shuffle(group)
    main = [rng.randrange(tastes) for _ in range(users)]
    second = [rng.randrange(tastes) for _ in range(users)]
    taken: list[set[int]] = [set() for _ in range(users)]
    next_drift = events // (drifts + 1) + 1
    rows: list[tuple[int, int, int]] = []
    time = _START
    while len(rows) < events:
        user = min(rng.randrange(users), rng.randrange(users))
        time += rng.randrange(60, 3600)
        for _ in range(min(rng.randrange(1, _LONGEST_BURST + 1), events - len(rows))):
            time += rng.randrange(1, 60)
            item = _take(rng, groups, main[user], second[user], taken[user])
            if item is None:
                break
            rows.append((time, user + 1, item + 1))
        if len(rows) >= next_drift:
            next_drift += events // (drifts + 1) + 1
            for other in rng.sample(range(users), users // 4):
                main[other] = rng.randrange(tastes)
            for group in groups:
                turn = len(group) // 10
                group[:] = group[turn:] + group[:turn]
    report = LoadReport(f"synthetic stream, seed {seed}", len(rows), 0, None)
    return in_time_order(rows, [(item + 1, f"item {item + 1}") for item in range(items)], report)


def _take(rng: Random, groups: list[list[int]], main: int, second: int, taken: set[int]) -> int | None:
    """Draw an item that the user has not taken yet, usually from the `main` or the `second` group, and add it to `taken`. Returns
    None if 32 attempts found none."""
    for _ in range(32):
        draw = rng.randrange(10)
        if draw < 7:
            group = groups[main]
        elif draw < 9:
            group = groups[second]
        else:
            group = groups[rng.randrange(len(groups))]
        item = group[min(rng.randrange(len(group)), rng.randrange(len(group)), rng.randrange(len(group)))]
        if item not in taken:
            taken.add(item)
            return item
    return None


def trending(events: int, *, users: int = 100, topics: int = 6, pace: int = 40, seed: int = 1) -> Stream:
    """Generate a stream on which a model soon goes out of date. A longer stream with the same seed begins with a shorter one.

    All users are active all the time. A session of a user stays within one of the `topics`, for 12 items on average. After every
    `pace` interactions, a new item appears in one of the topics. Users prefer the newest items that they have not taken yet, so
    an item is popular for some hundred interactions.
    """
    rng = Random(seed)
    topic_of = [rng.randrange(topics) for _ in range(users)]
    taken: list[set[int]] = [set() for _ in range(users)]
    rows: list[tuple[int, int, int]] = []
    while len(rows) < events:
        user = rng.randrange(users)
        if rng.randrange(12) == 0:
            topic_of[user] = rng.randrange(topics)
        newest = _FIRST_ITEMS + len(rows) // pace
        item = newest - (newest - topic_of[user]) % topics
        while item > 0 and (item in taken[user] or rng.randrange(3)):
            item -= topics
        if item > 0:
            taken[user].add(item)
            rows.append((_START + len(rows), user + 1, item))
    catalogue = [(item, f"item {item}") for item in range(1, _FIRST_ITEMS + events // pace + 1)]
    return in_time_order(rows, catalogue, LoadReport(f"synthetic stream with trends, seed {seed}", events, 0, None))
