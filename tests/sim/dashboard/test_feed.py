"""Tests how a display (a dashboard in a browser or terminal) gets the frames that it does not have yet. A frame is the state of
the cluster at one moment."""

from sim.dashboard.feed import FRAMES_AT_ONCE, Feed


def test_a_display_gets_every_frame_and_event_once_and_in_parts() -> None:
    feed = Feed(max_frames=2 * FRAMES_AT_ONCE)
    count = FRAMES_AT_ONCE + 5
    for t in range(1, count + 1):
        feed.add({"t": t}, [{"text": t}] if t % 100 == 0 else [])
    first = feed.since(0)
    assert (len(first["frames"]), first["last"], first["newest"]) == (FRAMES_AT_ONCE, FRAMES_AT_ONCE, count)
    rest = feed.since(first["last"])
    assert [frame["t"] for frame in first["frames"] + rest["frames"]] == list(range(1, count + 1))
    assert [event["text"] for event in first["events"] + rest["events"]] == [100, 200, 300]
    assert feed.since(count) == {**rest, "frames": [], "events": []}


def test_a_display_that_is_far_behind_gets_the_frames_that_are_still_kept() -> None:
    feed = Feed(max_frames=10, max_events=3)
    for t in range(1, 101):
        feed.add({"t": t}, [{"text": t}])
    answer = feed.since(4)
    assert [frame["t"] for frame in answer["frames"]] == list(range(91, 101))
    assert [event["text"] for event in answer["events"]] == [98, 99, 100]


def test_after_old_frames_were_forgotten_a_display_gets_the_next_one_once() -> None:
    feed = Feed()
    for t in (1, 2, 3):
        feed.add({"t": t})
    feed.forget_frames()
    assert (feed.since(1)["frames"], feed.since(1)["last"]) == ([], 3)
    feed.add({"t": 4})
    for number in (1, 3):  # the last frame that the display has
        assert (feed.since(number)["frames"], feed.since(number)["last"]) == ([{"t": 4}], 4)


def test_frames_never_go_back_in_time() -> None:
    feed = Feed()
    for t in (5, 6, 3, 6, 7):
        feed.add({"t": t}, [{"text": t}])
    answer = feed.since(0)
    assert [frame["t"] for frame in answer["frames"]] == [5, 6, 7]
    assert [event["text"] for event in answer["events"]] == [5, 6, 3, 6, 7]
