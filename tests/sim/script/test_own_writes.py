"""A feed without options answers while any node does, and includes its own writes while that is possible."""

from dataclasses import replace

import pytest
import trio

from node.io.client import own_writes
from node.io.client.feed import Feed
from ridethrough import BadQuery, Consistency, NotDone, OutcomeUnknown, QueryFailed, VirtualCluster

FILMS = [f"film {number}" for number in range(30)]
AT_ONCE_S = 0.01
WRITES_S = 0.05
"""More than four writes take."""


@pytest.fixture
def cluster():
    with VirtualCluster(nodes=3, seed=1) as made:
        made.feed().observe_many([(user, film) for user in ("anna", "ben") for film in FILMS])
        made.wait_caught_up()
        yield made


def strand(cluster, write):
    """Let one node miss a write, and then cut the power of the others. Returns the write's result."""
    survivor = next(node for node in cluster.nodes if node != cluster.leader())
    cluster.partition(survivor)
    result = write()
    for node in cluster.nodes:
        if node != survivor:
            cluster.cut(cluster.domain_of(node))
    cluster.sleep(1)
    return result


def timed(cluster, call):
    began = cluster.now()
    return call(), cluster.now() - began


def test_in_a_healthy_cluster_every_ranking_has_the_writes_of_all_users(cluster):
    feed = cluster.feed()

    for number in range(30):
        index = feed.observe(number, "new")
        ranking = feed.rank(number if number % 2 else "anna")

        assert ranking.index >= index
        assert not ranking.lacks_own_writes


def test_a_users_ranking_waits_for_an_election_to_include_that_users_write(cluster):
    feed = cluster.feed()
    leading = cluster.domain_of(cluster.leader())
    feed.observe("carla", "film 1")
    cluster.cut(leading)

    ranking = feed.rank("carla")

    assert ranking.source == "model"
    assert not ranking.lacks_own_writes


@pytest.mark.parametrize(("user", "wait_s"), [("ben", own_writes.OTHERS_WAIT_S), ("anna", own_writes.OWN_WAIT_S)])
def test_without_a_majority_one_ranking_waits_for_the_stated_time_and_later_ones_do_not(cluster, user, wait_s):
    feed = cluster.feed()
    strand(cluster, lambda: feed.observe("anna", "new"))

    first, first_s = timed(cluster, lambda: feed.rank(user))
    cluster.sleep(10)
    later, later_s = timed(cluster, lambda: feed.rank(user))

    assert first.lacks_own_writes
    assert later.lacks_own_writes
    assert len(later.items) == 10
    assert wait_s - 0.001 <= first_s < wait_s + WRITES_S
    assert later_s < AT_ONCE_S
    assert cluster.verify()


def test_after_the_outage_rankings_wait_for_writes_again(cluster):
    feed = cluster.feed()
    strand(cluster, lambda: feed.observe("anna", "new"))
    assert feed.rank("anna").lacks_own_writes
    cluster.heal()
    cluster.restore("all")
    cluster.wait_caught_up()

    for number in range(20):
        feed.observe(number, "new")
        assert not feed.rank(number).lacks_own_writes


def test_the_wait_outlasts_an_election_with_slow_disks(cluster):
    cluster.slow_disk("all", delay_ms=100)
    feed = cluster.feed()
    leading = cluster.domain_of(cluster.leader())
    feed.observe("carla", "film 1")
    cluster.cut(leading)

    ranking, took_s = timed(cluster, lambda: feed.rank("carla"))

    assert took_s > own_writes.OWN_WAIT_S
    assert not ranking.lacks_own_writes


def test_a_preferred_node_that_stays_behind_does_not_keep_the_feed_from_its_writes(cluster):
    feed = cluster.feed()
    strand(cluster, lambda: feed.observe("anna", "new"))
    behind = feed.rank("anna").node
    cluster.restore("all")
    cluster.sleep(3)

    rankings = [feed.rank("anna", prefer=behind) for _ in range(5)]

    assert not any(ranking.lacks_own_writes for ranking in rankings)


def test_an_impatient_caller_gets_the_write_from_another_node_than_the_preferred_one(cluster):
    feed = cluster.feed()
    behind = next(node for node in cluster.nodes if node != cluster.leader())
    cluster.partition(behind)
    feed.observe("anna", "new")

    assert not feed.rank("anna", prefer=behind, patience_ms=60).lacks_own_writes


@pytest.mark.parametrize("method", ["hide", "delete_items"])
@pytest.mark.parametrize("read_own_writes", [None, False])
def test_a_node_that_has_missed_a_removal_does_not_show_the_items(cluster, method, read_own_writes):
    feed = cluster.feed(read_own_writes=read_own_writes)
    removed = feed.rank("anna", k=20).items
    strand(cluster, lambda: getattr(feed, method)(removed))
    others = set(FILMS) - set(removed)

    assert set(feed.rank("anna").items) == others
    assert set(feed.rank(None, k=30, candidates=FILMS).items) == others
    assert set(feed.similar(min(others), k=30).items) == others - {min(others)}


def test_an_id_that_was_hidden_as_a_text_is_left_out_as_a_number(cluster):
    feed = cluster.feed()
    feed.observe("anna", 42)
    cluster.wait_caught_up()
    strand(cluster, lambda: feed.hide("42"))

    assert 42 not in feed.rank("anna", k=100).items


def test_an_item_that_was_unhidden_is_not_left_out(cluster):
    feed = cluster.feed()
    strand(cluster, lambda: (feed.hide(FILMS[:2]), feed.unhide(FILMS[0])))

    assert set(FILMS) - set(feed.rank("anna", k=30).items) == {FILMS[1]}


def test_a_forgotten_user_is_unknown_although_the_node_has_missed_that(cluster):
    feed = cluster.feed()
    strand(cluster, lambda: feed.forget_users("anna"))

    ranking = feed.rank("anna", exclude_seen=True)

    assert ranking.source == "popularity"
    assert ranking.items == feed.rank(None).items
    assert feed.rank("ben").source == "model"


def test_a_node_that_lacks_more_removals_than_the_feed_remembers_is_not_used(cluster, monkeypatch):
    monkeypatch.setattr(own_writes, "MAX_REMOVED", 5)
    feed = cluster.feed()
    strand(cluster, lambda: feed.hide(FILMS[:6]))

    with pytest.raises(QueryFailed):
        feed.rank("anna")


@pytest.mark.parametrize("demand", ["read_own_writes", "min_index", "consistency"])
def test_a_caller_who_demands_the_write_gets_an_error(cluster, demand):
    feed = cluster.feed(read_own_writes=True if demand == "read_own_writes" else None)
    index = strand(cluster, lambda: feed.observe("anna", "new"))
    options = {"min_index": {"min_index": index}, "consistency": {"consistency": Consistency.LINEARIZABLE}}.get(demand, {})

    with pytest.raises(QueryFailed, match="2000 ms"):
        feed.rank("ben", **options)


def test_no_candidates_give_no_items(cluster):
    assert cluster.feed().rank("anna", candidates=[]).items == []


def test_a_bad_query_stays_one_during_an_outage(cluster):
    feed = cluster.feed()
    strand(cluster, lambda: feed.observe("anna", "new"))

    with pytest.raises(BadQuery):
        feed.similar("no such film")


def test_statistics_are_answered_without_the_write(cluster):
    feed = cluster.feed()
    strand(cluster, lambda: feed.observe("carla", "new"))

    assert feed.stats()["users"] == 2


def test_a_write_ends_at_its_deadline(cluster):
    feed = cluster.feed()
    strand(cluster, lambda: None)
    began = cluster.now()

    with pytest.raises((NotDone, OutcomeUnknown)):
        feed.observe("anna", "new", deadline_s=0.5)

    assert cluster.now() - began == pytest.approx(0.5, abs=0.05)


def test_an_overloaded_node_answers_with_popular_items_and_says_that_they_lack_the_write(cluster):
    for host in cluster._world.simulation.hosts.values():
        if host.replica is not None:
            # A node can make 100 rankings a second, and each gets 300 at once.
            host.replica.queries.settings = replace(host.replica.queries.settings, model=10_000)
    rankings = []

    async def crowd(client):
        feed = Feed(client)
        await feed.observe("anna", "new")

        async def ask():
            rankings.append(await feed.rank("anna"))

        async with trio.open_nursery() as nursery:
            for _ in range(900):
                nursery.start_soon(ask)

    cluster.client().run(crowd)

    popular = [ranking for ranking in rankings if ranking.source == "popularity"]
    assert len(rankings) == 900
    assert popular
    assert all(ranking.lacks_own_writes for ranking in popular)


def test_two_bft_members_answer_although_one_has_missed_a_write():
    with VirtualCluster(nodes=4, domains=4, protocol="bft", seed=1) as cluster, cluster.feed() as feed:
        feed.observe_many([("anna", film) for film in FILMS])
        cluster.wait_caught_up()
        cluster.partition("n1")
        feed.hide(FILMS[0])
        cluster.cut(cluster.domain_of("n3"))
        cluster.cut(cluster.domain_of("n4"))
        cluster.heal()
        cluster.sleep(1)

        assert set(feed.rank("anna", k=30).items) == set(FILMS[1:])
