"""What a campaign of drills tests: the cluster and the load of each seed, and the faults that are possible with them."""

from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import Final

from node.io.config.plugins import PluginError, is_plugin
from node.io.schema import shown, suggest
from sim.drill.explore.schedules import DRAWN, Drawer, Values
from sim.drill.run import VIRTUAL, DrillOptions, check_options, for_own_nodes
from sim.drill.settings import check_settings
from sim.drill.systems.plan import Subject, fit
from sim.faults.byzantine.naming import strategies_of
from sim.faults.catalogue import ALL_IN_SCENARIOS
from sim.faults.entry import NotDrawn
from sim.scenario import scenario as scenarios
from sim.scenario.scenario import Scenario, ScenarioError
from sim.scenario.tables import tolerates_byzantine
from sim.scenario.writing import values_of
lazy from sim.drill.real_worlds import subject_of

_OF_OWN_SCHEDULE: Final = (
    "name", "title", "hypothesis", "steady", "stop", "seconds", "cuts", "faults", "compare_with_reference", "evaluate_last",
)  # fmt: skip
"""Keys of a scenario that belong to its own cuts and faults."""
_OF_OWN_CUTS: Final = ("min_cuts", "leader_cut", "cut_between_write_and_fsync", "unsynced_bytes", "min_writes_per_s")
"""The same for [require]."""
_LIES: Final = ("silent", "equivocate", "late", "stale", "forge", "bad payload", "replay", "garbage", "lies to clients")
"""The strategies that lie in every run, whatever its faults."""


def kinds_to_draw(wanted: Sequence[str], options: DrillOptions, stored: Sequence[str] = ()) -> list[str]:
    """Returns the kinds of a campaign. Few other programs promise to survive damaged files, so those must be asked for.
    `stored`: the kinds of the campaign that is resumed. Raises ScenarioError."""
    for kind in wanted:
        if kind not in ALL_IN_SCENARIOS:
            raise ScenarioError(f"--fault: {shown(kind)} cannot be drawn; {suggest(kind, DRAWN)}")
        if isinstance(refusal := ALL_IN_SCENARIOS[kind].drawn, NotDrawn):
            raise ScenarioError(f"--fault: {shown(kind)} cannot be drawn, because {refusal.because}; write it into a scenario")
    usual = [kind for kind in DRAWN if options.system is None or not ALL_IN_SCENARIOS[kind].destroys]
    chosen = [kind for kind in DRAWN if kind in (wanted or usual)]
    # A seed's schedule depends on the kinds and on their order, so a campaign that is resumed goes on with its own.
    wants_others = bool(wanted) and set(wanted) != set(stored)
    if stored and set(stored) <= set(DRAWN) and not wants_others:
        return list(stored)
    return chosen


def draw_scenarios(name: str | None, options: DrillOptions, kinds: Sequence[str], seeds: range) -> dict[int, Values]:
    """Returns the scenario of each seed. `name`: the scenario whose cluster and load they have; None: they are drawn too. With a
    system, this moves the process to other namespaces (`subject_of`). Raises ScenarioError or SystemUnavailable."""
    check_options(options)
    given = None if name is None else _without_schedule(name)
    where = Path(name or "explore")
    subject: Subject | None = None
    if options.system is not None:
        # The machine is asked whether it can let a disk hang only if a scenario does that.
        hanging = {"faults": [{"at_s": 1, "for_s": 1, "kind": "hang", "node": "any"}]}
        subject = subject_of(options.system, scenarios.from_values(hanging, where), str(where.with_suffix(".toml")), False)

    def accept(values: Values) -> Scenario:
        scenario = scenarios.from_values(values, where)
        scenario = for_own_nodes(scenario, options, str(where)) if subject is None else fit(scenario, subject)[0]
        if subject is None:
            check_settings(scenario, str(where), virtual=options.world == VIRTUAL)
        if (scenario.cuts or scenario.faults) and (impossible := scenarios.why_unsatisfiable(scenario)):
            raise ScenarioError(f"{where}: {impossible}")
        return scenario

    drawn = {}
    for seed in seeds:
        rng = Random(f"{seed}/explore")
        base = _drawn_base(options, subject, seed, rng) if given is None else given
        # The load ends soon after the last cut or fault.
        base = {"title": f"the faults that seed {seed} draws", "seconds": 1, **base}
        drawn[seed] = Drawer(base, kinds, rng, accept, own=subject is None).draw(turn=seed - 1)
    return drawn


def _without_schedule(name: str) -> Values:
    scenarios.load(name)  # reports the mistakes of the file, before its tables are taken apart
    values = {key: value for key, value in values_of(name).items() if key not in _OF_OWN_SCHEDULE}
    # The limits of a shipped scenario are made for its own faults.
    shipped = scenarios.path_of(name).parent == scenarios.FOLDER
    for table, keys in (("require", _OF_OWN_CUTS), ("cluster", ("founders",)), ("writes", ("interactions",))):
        kept = {key: value for key, value in values.pop(table, {}).items() if key not in keys}
        if kept and not (shipped and table == "require"):
            values[table] = kept
    return values


def _lies(protocol: str) -> Sequence[str]:
    try:
        return list(strategies_of(protocol)) if is_plugin(protocol) else _LIES
    except PluginError as error:
        raise ScenarioError(str(error)) from None


def _drawn_base(options: DrillOptions, subject: Subject | None, seed: int, rng: Random) -> Values:
    if subject is not None:
        nodes = min(subject.system.nodes, scenarios.MAX_NODES)
        return {"cluster": {"nodes": nodes, "domains": nodes}, "workload": {"machine": "kv"}}
    base: Values = {"cluster": {"nodes": rng.choice((3, 5)), "domains": 3}}
    if options.protocol is not None and tolerates_byzantine(options.protocol):
        base["cluster"] = {"nodes": 4, "domains": 4, "protocol": options.protocol}
        if rng.random() < 0.3:
            base["liars"] = [{"node": f"n{rng.randint(1, 4)}", "strategy": rng.choice(_lies(options.protocol))}]
    # Every other seed has the ranking model.
    has_model = options.machine == "ranking" if options.machine else seed % 2 == 1
    return base if has_model else base | {"workload": {"machine": "kv"}}
