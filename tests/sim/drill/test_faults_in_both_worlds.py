"""Tests that faults, begun and ended without a timetable, act alike on real processes and on virtual time."""

from functools import partial

import pytest
import trio
from virtual_drills import KV, explained, made, run

from node import kv
from node.admin.errors import ClusterError
from node.protocol import Ping
from sim.faults.catalogue import IN_SCENARIOS
from sim.faults.entry import Drawn
from sim.faults.node_faults import in_order
from sim.local.drill_world import started
from sim.local.process import is_stopped
from sim.local.supervisor.supervisor import Supervisor
from sim.report.story import RunFacts, build_story
from sim.scenario.tables import ScenarioFault
from sim.virtual.drills.drill_world import VirtualDrillWorld

fault = partial(ScenarioFault, 0, 1)


def strongest(kind):
    """Returns a fault with the last of the values that `drill explore` may draw."""
    choices = kind.drawn.choices if isinstance(kind.drawn, Drawn) else {}
    return fault(kind.name, **{key: values[-1] for key, values in choices.items()})


OF_LINKS = [strongest(kind) for kind in IN_SCENARIOS.values() if kind.hits_links]
# The slow disk would outlast every deadline here, unless its end also releases a sync that has begun.
SLOW_DISK = fault("slow_disk", delay_ms=60_000)
OF_NODES = [
    SLOW_DISK if name == "slow_disk" else strongest(kind) for name, kind in IN_SCENARIOS.items() if kind.hits_running_node
]
ONE_NODE = 'seconds = 1\ncluster = { nodes = 1, domains = 1 }\nworkload = { machine = "kv" }\n'
TO_NODE = [("outside", "n1")]


@pytest.fixture(scope="module")
def real(tmp_path_factory):
    folder = tmp_path_factory.mktemp("real")
    with started(made(folder, ONE_NODE), folder, "relay") as world:
        yield world


@pytest.fixture
def virtual(tmp_path):
    with VirtualDrillWorld(made(tmp_path, ONE_NODE), 1, tmp_path, False) as world:
        yield world
    assert not world.violation


@pytest.fixture(params=["virtual", pytest.param("real", marks=pytest.mark.process)])
def world(request):
    return request.getfixturevalue(request.param)


def process_of(world):
    return world.control.ask(Supervisor.status).nodes["n1"]


def faults_of(world):
    return in_order(world.node_faults["n1"].active) if world.links == "virtual" else process_of(world).faults


def stands_still(world):
    return (
        world.simulation.hosts["n1"].paused_until > world.now() if world.links == "virtual" else is_stopped(process_of(world).pid)
    )


async def begin(world, plan):
    return await world.begin_on_node("n1", plan.entry.name, plan)


async def write_ms(world, count=1):
    """Returns how long the slowest of some writes takes on a new connection."""
    times = []
    with trio.fail_after(40):
        async with world.open_client("c1", world.now(), lambda event: None) as client:
            for _ in range(count + 1):
                began = world.now()
                await client.submit(kv.put(b"k", b"v" * 1000))
                times.append(world.now() - began)
    return max(times[1:]) / 1000  # the first write has also waited for the connection


@pytest.mark.parametrize("plan", OF_NODES, ids=lambda plan: plan.kind)
def test_a_fault_can_neither_begin_nor_end_twice(world, plan):
    async def script():
        await begin(world, plan)
        with pytest.raises(ClusterError, match="already"):
            await begin(world, plan)
        await world.end_on_node("n1", plan.kind)
        for node in ("n1", "n9"):
            with pytest.raises(ClusterError, match=node):
                await world.end_on_node(node, plan.kind)

    world.run(script)


@pytest.mark.parametrize("plan", OF_NODES, ids=lambda plan: plan.kind)
def test_a_fault_of_the_only_node_holds_up_its_writes(virtual, plan):
    async def script():
        usual_ms = await write_ms(virtual, 500)
        await begin(virtual, plan)

        with trio.move_on_after(30):  # some kinds let no write through
            # So many writes take over a second, and so also meet a fault that acts only now and then.
            assert await write_ms(virtual, 500) > 2 * usual_ms, "step 3: on virtual time, this fault has no effect"

    virtual.run(script)


@pytest.mark.parametrize("how", ["kill", "cut"])
def test_all_faults_of_a_node_end_with_its_process(world, how):
    async def script():
        for plan in OF_NODES:
            await begin(world, plan)
        assert faults_of(world) == [plan.kind for plan in OF_NODES]

        await (world.kill("n1") if how == "kill" else world.cut("A", False, 1))

        assert faults_of(world) == []
        begins = [partial(world.begin_on_node, kind=plan.kind, keys=plan) for plan in OF_NODES]
        ends = [partial(world.end_on_node, kind=plan.kind) for plan in OF_NODES]
        for operation in [world.kill, *begins, *ends]:
            with pytest.raises(ClusterError, match="not running"):
                await operation("n1")
        await (world.start("n1") if how == "kill" else world.restore("A"))
        await write_ms(world)

    world.run(script)


def test_a_throttle_goes_on_by_itself_and_does_not_end_a_pause(world):
    async def script():
        await begin(world, fault("pause"))
        await begin(world, fault("throttle", share=0.5))
        with trio.fail_after(40):
            while await world.throttled_us("n1") < 60_000:
                await trio.sleep(0.007)
                assert stands_still(world)

        await world.end_on_node("n1", "throttle")

        assert stands_still(world)
        await world.end_on_node("n1", "pause")

    world.run(script)


def test_the_end_of_a_pause_does_not_cut_short_the_stop_of_a_throttle(virtual):
    async def script():
        await begin(virtual, fault("pause"))
        await begin(virtual, fault("throttle", share=0.9))

        await virtual.end_on_node("n1", "pause")

        assert stands_still(virtual)
        await virtual.end_on_node("n1", "throttle")
        assert not stands_still(virtual)

    virtual.run(script)


def test_a_slow_disk_delays_writes_even_if_it_began_while_the_node_started(world):
    async def script():
        await begin(world, fault("throttle", share=0.9))
        await world.upgrade("n1")
        await begin(world, fault("hang", delay_ms=80))

        assert faults_of(world) == ["slow_disk"]
        assert await write_ms(world) >= 80
        await world.end_on_node("n1", "slow_disk")

    world.run(script)


def test_the_end_of_a_slow_disk_releases_the_sync_that_waits(world):
    async def script():
        await write_ms(world)
        await begin(world, SLOW_DISK)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(write_ms, world)
            await trio.sleep(0.2)
            await world.end_on_node("n1", "slow_disk")

    world.run(script)


@pytest.mark.parametrize("plan", OF_LINKS, ids=lambda plan: plan.kind)
def test_a_fault_of_links_ends_once_and_then_lets_writes_through(world, plan):
    async def script():
        await world.begin_on_links("it", TO_NODE, plan.kind, plan, 1)

        await world.heal("it")

        await write_ms(world)
        with pytest.raises(ClusterError, match="no fault"):
            await world.heal("it")

    world.run(script)


@pytest.mark.parametrize(
    ("plans", "writes", "least_ms"),
    [
        ([fault("delay", delay_ms=20), fault("delay", delay_ms=30)], 1, 50),
        ([fault("rate", kbytes_per_s=20), fault("rate", kbytes_per_s=1000)], 1, 50),
        ([fault("loss", share=0.05)], 80, 150),
    ],
)
def test_faults_of_a_link_slow_down_a_client_that_connects_later(world, plans, writes, least_ms):
    async def script():
        for number, plan in enumerate(plans):
            await world.begin_on_links(str(number), TO_NODE, plan.kind, plan, 1)

        took_ms = await write_ms(world, writes)

        for number in range(len(plans)):
            await world.heal(str(number))
        assert took_ms >= least_ms
        with pytest.raises(ClusterError, match="no fault"):
            await world.heal("0")

    world.run(script)


@pytest.mark.process
@pytest.mark.parametrize(
    ("kind", "keys", "words"), [("kill", {}, "'kill'"), ("delay", {}, "'delay'"), ("throttle", {"share": 2}, "share")]
)
def test_a_supervisor_refuses_a_fault_that_a_running_node_cannot_have(real, kind, keys, words):
    with pytest.raises(ClusterError, match=words):
        real.control.ask(Supervisor.begin_on_node, "n1", kind, keys)
    assert faults_of(real) == []


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.parametrize(
    "plan", [one for one in OF_LINKS + OF_NODES if isinstance(one.entry.drawn, Drawn)], ids=lambda one: one.kind
)
def test_a_drill_with_the_mildest_drawn_fault_of_a_kind_passes(tmp_path, plan):
    keys = "".join(f", {key} = {values[0]}" for key, values in plan.entry.drawn.choices.items())
    target = 'shape = "leader"' if plan.entry.hits_links else 'node = "leader"'
    faults = f'faults = [{{ at_s = 0.5, for_s = 1.5, kind = "{plan.kind}", {target}{keys} }}]'

    verdict = run(made(tmp_path, faults + KV.format(nodes=3)), tmp_path / "run")

    assert not explained(verdict), "check the function that begins it, and `harm` and `drawn` in its entry"


@pytest.mark.parametrize("bulk", [0, 10])
@pytest.mark.parametrize("worst", [fault("loss", share=0.95), fault("rate", kbytes_per_s=0.01)])
def test_messages_stay_in_order_and_their_backlog_ends_with_its_fault(virtual, worst, bulk):
    link, arrived = virtual.simulation.network.links["n1", "c1"], []
    link.deliver = lambda message: arrived.append(message.stamp)
    link.deliver_part = lambda message: None
    plans = {"jitter": fault("delay", jitter_ms=50), "wide": fault("rate", kbytes_per_s=50), "worst": worst}

    async def script():
        for label, plan in plans.items():
            await virtual.begin_on_links(label, [("n1", "outside")], plan.kind, plan, 1)
        for number in range(200):
            link.send(Ping(number), bulk)
            await trio.sleep(0.001)
            if number in (100, 150):
                await virtual.heal("worst" if number == 100 else "jitter")
        await trio.sleep(0.2)

    virtual.run(script)

    assert arrived == list(range(200))


def test_the_picture_of_a_run_shows_the_end_of_a_pause(tmp_path):
    async def script():
        await begin(world, fault("pause"))
        await trio.sleep(0.25)
        await world.end_on_node("n1", "pause")
        await trio.sleep(0.25)

    with VirtualDrillWorld(made(tmp_path, ONE_NODE), 1, tmp_path, True) as world:
        world.run(script)

    story = build_story(
        world.trace, [], world.fault_log.schedule, RunFacts(seed=1, command="", nodes=["n1"], domains={"n1": "A"})
    )
    assert [(span.begin, span.end) for span in story.pauses] == [(0, 250_000)]


@pytest.mark.medium
@pytest.mark.simulation
def test_of_overlapping_faults_only_the_one_without_effect_makes_a_drill_void(tmp_path):
    faults = """faults = [
        { at_s = 0.5, for_s = 1, kind = "delay", delay_ms = 2 },
        { at_s = 0.5, for_s = 1, kind = "delay", delay_ms = 5, shape = "leader" },
        { at_s = 0.5, for_s = 1, kind = "loss", share = 0.05 },
        { at_s = 0.5, for_s = 1, kind = "disk slow", delay_ms = 5, node = "any" },
        { at_s = 0.5, for_s = 0.01, kind = "loss", share = 0.0001 },
    ]"""

    (reason,) = explained(run(made(tmp_path, faults + KV.format(nodes=3)), tmp_path / "run"))

    assert "fault 5" in reason
