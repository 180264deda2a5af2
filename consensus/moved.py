"""Keeps the module paths and names of earlier releases working: the table of what has moved, and the import hook that reads it.

An old path gives the very module that has the new one, so classes, pickles and patches are shared. `python -m` accepts old paths,
too. All three packages install the hook. It is here because they may all import `consensus`. The table is only text: nothing that
it names is imported before someone asks for it.
"""

import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import cache
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import CodeType, ModuleType
from typing import Any, Final

MOVED: Final = {
    # 13f445f9
    "consensus.bft.states": "consensus.bft.storage.checkpoints",
    "consensus.bft.states:States": "consensus.bft.storage.checkpoints:StateTransfer",
    "consensus.raft.electing": "consensus.raft.election",
    "consensus.raft.electing:Electing": "consensus.raft.election:Election",
    "consensus.raft.following": "consensus.raft.follower",
    "consensus.raft.leading": "consensus.raft.leader",
    "consensus.raft.leading:Leading": "consensus.raft.leader:LeaderState",
    "node.held": "node.requests.pinned_queries",
    "node.held:Held": "node.requests.queries:PinnedQueries",
    "node.held:Meeting": "node.requests.pinned_queries:TargetEntry",
    "node.io.certificates:check_files": "node.io.security.tls_files:check_files",
    "node.io.config:dump": "node.io.documents:dump",
    "node.io.config:load": "node.io.config.file:load",
    "sim.local.platter": "sim.local.power_loss",
    "sim.virtual.judge": "sim.virtual.phases.final_checks",
    "sim.virtual.judge:judge": "sim.virtual.phases.final_checks:check_run",
    "sim.virtual.loss": "sim.virtual.hosts.disk.unsynced_bytes",
    "sim.virtual.subjects:majority_of": "node.io.config.plugins:majority_of",
    "sim.virtual.subjects:minority_of": "node.io.plugins:minority_of",
    # 360b5e8b
    "consensus.bft.batching": "consensus.bft.storage.mempool",
    "consensus.bft.batching:Batching": "consensus.bft.storage.mempool:Mempool",
    "consensus.bft.block:MOST_BATCHES": "consensus.bft.block:MAX_BATCHES",
    "consensus.bft.certifying": "consensus.bft.core",
    "consensus.bft.checkpointing": "consensus.bft.storage.ledger",
    "consensus.bft.committee:MOST_MEMBERS": "consensus.bft.committee:MAX_MEMBERS",
    "consensus.bft.committing": "consensus.bft.storage.ledger",
    "consensus.bft.persistent": "consensus.bft.storage.records",
    "consensus.bft.placing": "consensus.bft.storage.sync",
    "consensus.bft.proposing": "consensus.bft.core",
    "consensus.bft.reading": "consensus.bft.storage.reads",
    "consensus.bft.receiving": "consensus.bft.core",
    "consensus.bft.recorder": "consensus.bft.storage.records",
    "consensus.bft.recorder:Recorder": "consensus.bft.storage.records:JournalWriter",
    "consensus.bft.recovery": "consensus.bft.storage.ledger",
    "consensus.bft.rounds": "consensus.bft.votes",
    "consensus.bft.serving": "consensus.bft.storage.sync",
    "consensus.bft.serving:Serving": "consensus.bft.storage.sync:Responder",
    "consensus.bft.state_transfer": "consensus.bft.storage.checkpoints",
    "consensus.bft.sync:Sync": "consensus.bft.storage.sync:Synchronizer",
    "consensus.bft.votes:CachingKeyring": "consensus.bft.signing:CachingKeyring",
    "consensus.bft.votes:CertificateVerifier": "consensus.bft.certificates:CertificateVerifier",
    "consensus.bft.voting": "consensus.bft.voter",
    "consensus.bft.voting:Voting": "consensus.bft.voter:Voter",
    "node.answers": "node.requests.queries",
    "node.blocks": "node.state.blocks",
    "node.clients": "node.replica.clients",
    "node.compaction": "node.storage.compaction",
    "node.core_driver": "node.replica.replica",
    "node.digest_marks": "node.replica.digests",
    "node.digests": "node.replica.digests",
    "node.disk_contents": "node.storage.disk_contents",
    "node.durability_gate": "node.storage.durability_gate",
    "node.finality": "node.replica.finality",
    "node.installing": "node.replica.replica",
    "node.io.addresses": "node.io.config.addresses",
    "node.io.alarms": "node.io.monitoring.alarms",
    "node.io.applied_log": "node.io.server.applied_log",
    "node.io.binding": "node.io.server.ports",
    "node.io.certificates": "node.io.security.certificates",
    "node.io.client:*": "node.io.client.client",
    "node.io.client_bft_query_state": "node.io.client.query_state",
    "node.io.client_bft_session": "node.io.client.bft_writes",
    "node.io.client_bft_writes": "node.io.client.bft_writes",
    "node.io.client_bundles": "node.io.client.bft_writes",
    "node.io.client_commands": "node.io.client.commands",
    "node.io.client_connection": "node.io.net.client_connection",
    "node.io.client_file": "node.io.client.file",
    "node.io.client_link": "node.io.client.link",
    "node.io.client_members": "node.io.client.link",
    "node.io.client_pending": "node.io.client.commands",
    "node.io.client_queries": "node.io.client.queries",
    "node.io.client_query_state": "node.io.client.query_state",
    "node.io.client_query_types": "node.io.client.query_state",
    "node.io.client_query_types:Step": "node.io.client.query_state:QueryStep",
    "node.io.client_sender": "node.io.client.link",
    "node.io.client_sync": "node.io.client.sync",
    "node.io.client_types": "node.io.client.types",
    "node.io.client_writes": "node.io.client.raft_writes",
    "node.io.client_writes:Writes": "node.io.client.raft_writes:RaftWrites",
    "node.io.command": "node.io.server.command",
    "node.io.config:*": "node.io.config.config",
    "node.io.config_file": "node.io.config.file",
    "node.io.credentials": "node.io.security.credentials",
    "node.io.direct": "node.io.security.direct",
    "node.io.disk:*": "node.io.disk.file_disk",
    "node.io.durability_marks": "node.io.disk.durability_marks",
    "node.io.expiry": "node.io.security.credentials",
    "node.io.feed": "node.io.client.feed",
    "node.io.frames": "node.io.net.frames",
    "node.io.front": "node.io.server.http_thread",
    "node.io.front:Front": "node.io.server.http_thread:NodeBackend",
    "node.io.front:FrontThread": "node.io.server.http_thread:HttpThread",
    "node.io.http:*": "node.io.http.api",
    "node.io.http_accept": "node.io.http.listen",
    "node.io.http_calls": "node.io.http.calls",
    "node.io.http_coding": "node.io.http.wire",
    "node.io.http_commands": "node.io.http.routes.ranking",
    "node.io.http_connection": "node.io.http.connection",
    "node.io.http_idle": "node.io.http.connection",
    "node.io.http_infer": "node.io.http.routes.ranking",
    "node.io.http_kv": "node.io.http.routes.raw",
    "node.io.http_listen": "node.io.http.listen",
    "node.io.http_models": "node.io.http.routes.models",
    "node.io.http_openapi": "node.io.http.openapi",
    "node.io.http_origin": "node.io.http.origin",
    "node.io.http_parameters": "node.io.http.parameters",
    "node.io.http_plugin": "node.io.http.routes.raw",
    "node.io.http_popular": "node.io.http.overload",
    "node.io.http_schemas": "node.io.http.openapi",
    "node.io.http_slots": "node.io.http.slots",
    "node.io.http_statistics": "node.io.http.calls",
    "node.io.http_tensors": "node.io.http.tensors",
    "node.io.http_test_model": "node.io.http.routes.test_model",
    "node.io.http_wire": "node.io.http.wire",
    "node.io.incoming": "node.io.server.incoming",
    "node.io.intake": "node.io.net.intake",
    "node.io.keys": "node.io.security.keys",
    "node.io.keys:read_public": "node.io.security.names:read_public",
    "node.io.lanes": "node.io.server.lanes",
    "node.io.listen": "node.io.net.listen",
    "node.io.members": "node.io.server.watches",
    "node.io.memory": "node.io.net.memory",
    "node.io.metrics": "node.io.monitoring.metrics",
    "node.io.mistakes": "node.io.net.client_connection",
    "node.io.monitoring:*": "node.io.monitoring.files",
    "node.io.outbox": "node.io.net.outbox",
    "node.io.peers": "node.io.server.peers",
    "node.io.plugins": "node.io.config.plugins",
    "node.io.protocols": "node.io.server.protocols",
    "node.io.rank_overload": "node.io.http.overload",
    "node.io.reactor": "node.io.net.reactor",
    "node.io.recovery": "node.io.server.recovery",
    "node.io.renewal": "node.io.security.renewal",
    "node.io.revocation": "node.io.security.revocation",
    "node.io.server:*": "node.io.server.server",
    "node.io.status_fields": "node.io.server.watches",
    "node.io.timers": "node.io.net.reactor",
    "node.io.tls": "node.io.security.tls",
    "node.io.tls_files": "node.io.security.tls_files",
    "node.io.toml_table": "node.io.documents",
    "node.io.tuning": "node.io.server.tuning",
    "node.io.turn_times": "node.io.server.server",
    "node.io.writers": "node.io.server.http_thread",
    "node.journal": "node.storage.journal",
    "node.journal_reader": "node.storage.journal",
    "node.members": "node.replica.replica",
    "node.pinned_queries": "node.requests.pinned_queries",
    "node.pinned_queries:PinnedQueries": "node.requests.queries:PinnedQueries",
    "node.queries": "node.requests.queries",
    "node.queries:QueryDesk": "node.requests.queries:QueryScheduler",
    "node.query_refusals": "node.requests.queries",
    "node.repair": "node.replica.repair",
    "node.replica:*": "node.replica.replica",
    "node.requests:*": "node.state.signed_requests",
    "node.salvage": "node.replica.salvage",
    "node.segment": "node.storage.segment",
    "node.session": "node.state.sessions",
    "node.sessions": "node.state.sessions",
    "node.signed": "node.requests.signed",
    "node.signed:SignedDesk": "node.requests.signed:SignedWrites",
    "node.snapshot": "node.storage.snapshot",
    "node.snapshot_schedule": "node.replica.snapshots",
    "node.snapshot_search": "node.replica.snapshots",
    "node.space": "node.storage.space",
    "node.state:*": "node.state.state",
    "node.status": "node.replica.status",
    "node.transfer": "node.storage.transfer",
    "node.unapplied": "node.replica.backlog",
    "node.waiting": "node.requests.queries",
    "node.writes": "node.requests.writes",
    "node.writes:WriteDesk": "node.requests.writes:WriteBatcher",
    "sim.bench.cluster": "sim.bench.systems.cluster",
    "sim.bench.command": "sim.cli.bench.command",
    "sim.bench.compare": "sim.bench.results",
    "sim.bench.etcd": "sim.bench.systems.etcd",
    "sim.bench.grpc": "sim.bench.systems.grpc",
    "sim.bench.loads:Recorder": "sim.bench.loads:LoadRecorder",
    "sim.bench.measurement": "sim.cli.bench.measurement",
    "sim.bench.outage_command": "sim.cli.bench.outages",
    "sim.bench.output": "sim.cli.bench.output",
    "sim.bench.plots": "sim.bench.page",
    "sim.bench.plots:COLOURS": "sim.report.plots:COLOURS",
    "sim.bench.plots:STYLE": "sim.report.plots:STYLE",
    "sim.bench.plots:save": "sim.report.plots:save",
    "sim.bench.processor": "sim.bench.systems.system",
    "sim.bench.protobuf": "sim.bench.systems.grpc",
    "sim.bench.pysyncobj": "sim.bench.systems.pysyncobj",
    "sim.bench.reads": "sim.bench.systems.cluster",
    "sim.bench.reproduce.cluster": "sim.virtual.cores",
    "sim.bench.reproduce.command": "sim.cli.bench.reproduce",
    "sim.bench.reproduce.curves": "sim.bench.reproduce.elections",
    "sim.bench.systems:*": "sim.bench.systems.system",
    "sim.bench.throughput:sync_cost_us": "sim.bench.machine:sync_cost_us",
    "sim.bench.throughput_command": "sim.cli.bench.throughput",
    "sim.bench.timeouts:Result": "sim.bench.timeouts:TimeoutEffects",
    "sim.bench.wan.command": "sim.cli.bench.wan",
    "sim.bench.wan.round_trips": "sim.bench.wan.network",
    "sim.byzantine": "sim.faults.byzantine",
    "sim.byzantine.payload_lies": "sim.faults.byzantine.strategies",
    "sim.byzantine.timeout_lies": "sim.faults.byzantine.strategies",
    "sim.check.acknowledged_writes": "sim.check.run.acknowledged_writes",
    "sim.check.alarms": "sim.check.run.alarms",
    "sim.check.all_checks": "sim.check.run.all_checks",
    "sim.check.audit:*": "sim.check.audit.audit",
    "sim.check.availability": "sim.check.run.availability",
    "sim.check.bft_log": "sim.check.audit.bft_log",
    "sim.check.bft_promises": "sim.check.audit.bft_promises",
    "sim.check.claims": "sim.check.run.claims",
    "sim.check.folders": "sim.check.audit.folders",
    "sim.check.general.picture": "sim.report.linearizability",
    "sim.check.goodput": "sim.check.run.goodput",
    "sim.check.healing": "sim.check.run.availability",
    "sim.check.linear": "sim.check.run.linear",
    "sim.check.replicated": "sim.check.run.replicated",
    "sim.check.samples": "sim.report.run_folder",
    "sim.check.signatures": "sim.check.audit.bft_promises",
    "sim.check.sources": "sim.check.audit.sources",
    "sim.check.under_attack": "sim.check.run.under_attack",
    "sim.check.verdict:assemble": "sim.check.run.all_checks:assemble",
    "sim.check.verdict:check_audit": "sim.check.run.all_checks:check_audit",
    "sim.check.verdict:check_digests": "sim.check.run.all_checks:check_digests",
    "sim.check.verdict:check_of": "sim.check.run.all_checks:check_of",
    "sim.check.verdict:check_outages": "sim.check.run.availability:check_outages",
    "sim.check.verdict:check_quality": "sim.check.run.all_checks:check_quality",
    "sim.check.verdict:check_ranking": "sim.check.run.availability:check_ranking",
    "sim.check.verdict:check_replicas_complete": "sim.check.run.all_checks:check_replicas_complete",
    "sim.command_line": "sim.cli.command_line",
    "sim.coverage_marks": "sim.explore.coverage",
    "sim.dashboard.command": "sim.cli.cluster.dashboard",
    "sim.dashboard.events": "sim.dashboard.board",
    "sim.dashboard.http_latency": "sim.dashboard.live",
    "sim.dashboard.load": "sim.dashboard.live",
    "sim.dashboard.request_counts": "sim.dashboard.live",
    "sim.dashboard.terminal": "sim.cli.cluster.dashboard",
    "sim.drill.cluster": "sim.drill.world",
    "sim.drill.guard": "sim.drill.program",
    "sim.drill.kv_load": "sim.drill.load",
    "sim.drill.picture": "sim.drill.run",
    "sim.drill.progress": "sim.cli.drill.progress",
    "sim.drill.ranking_quality": "sim.drill.judge",
    "sim.drill.recorded_run": "sim.drill.judge",
    "sim.drill.recorder": "sim.drill.load",
    "sim.drill.recorder:Recorder": "sim.drill.load:OperationRecorder",
    "sim.drill.run_checks": "sim.drill.judge",
    "sim.explore.check_arguments": "sim.cli.partition.check_arguments",
    "sim.explore.command": "sim.cli.partition.command",
    "sim.explore.conditions": "sim.selfcheck.mutants.conditions",
    "sim.explore.debug.command": "sim.cli.partition.single_run",
    "sim.explore.debug.entry_log": "sim.explore.debug.views",
    "sim.explore.debug.entry_log:Step": "sim.explore.debug.views:EntryEvent",
    "sim.explore.debug.node_states": "sim.explore.debug.views",
    "sim.explore.debug.triggers": "sim.explore.debug.session",
    "sim.explore.descriptions": "sim.explore.replay",
    "sim.explore.engine": "sim.explore.worker",
    "sim.explore.engine:EngineError": "sim.engine:EngineError",
    "sim.explore.engine:cores": "sim.engine:cores",
    "sim.explore.exhaust.canonical": "sim.explore.exhaust.protocol",
    "sim.explore.exhaust.commands": "sim.cli.partition.exhaust",
    "sim.explore.exhaust.node_table:Step": "sim.explore.exhaust.node_table:Transition",
    "sim.explore.guided.busy": "sim.explore.guided.changes",
    "sim.explore.guided.searches": "sim.selfcheck.mutants.worker",
    "sim.explore.ineffective_faults": "sim.explore.coverage",
    "sim.explore.listing": "sim.cli.partition.listing",
    "sim.explore.lockstep.commands": "sim.cli.partition.lockstep",
    "sim.explore.lockstep.fuzz": "sim.explore.lockstep.byzzfuzz",
    "sim.explore.lockstep.links": "sim.explore.lockstep.lockstep",
    "sim.explore.menu": "sim.explore.coverage",
    "sim.explore.mutants": "sim.selfcheck.mutants.catalogue",
    "sim.explore.mutants:SEEDS_FOLDER": "sim.explore.replay:SEEDS_FOLDER",
    "sim.explore.mutants_check": "sim.selfcheck.mutants.runner",
    "sim.explore.mutants_command": "sim.cli.partition.mutants",
    "sim.explore.mutants_comparison": "sim.selfcheck.mutants.comparison",
    "sim.explore.mutants_equivalent": "sim.selfcheck.mutants.equivalent",
    "sim.explore.mutants_findings": "sim.selfcheck.mutants.findings",
    "sim.explore.mutants_import": "sim.selfcheck.mutants.import_hook",
    "sim.explore.mutants_lockstep": "sim.selfcheck.mutants.worker",
    "sim.explore.mutants_probe": "sim.selfcheck.mutants.runner",
    "sim.explore.mutants_random": "sim.selfcheck.mutants.random_changes",
    "sim.explore.mutants_run": "sim.selfcheck.mutants.runner",
    "sim.explore.mutants_script": "sim.cli.partition.mutants",
    "sim.explore.mutants_seeds": "sim.selfcheck.mutants.runner",
    "sim.explore.mutants_table": "sim.selfcheck.mutants.findings",
    "sim.explore.mutants_tests": "sim.selfcheck.mutants.unit_tests",
    "sim.explore.mutants_tests:failing_test": "sim.selfcheck.mutants.runner:failing_test",
    "sim.explore.mutants_worker": "sim.selfcheck.mutants.worker",
    "sim.explore.native_choice": "sim.cli.partition.native_choice",
    "sim.explore.options": "sim.cli.partition.options",
    "sim.explore.output": "sim.cli.partition.output",
    "sim.explore.own_folder:OwnFolder": "sim.cli.partition.options:OwnFolder",
    "sim.explore.real_disk": "sim.selfcheck.real_disk",
    "sim.explore.real_disk.campaign": "sim.selfcheck.real_disk.experiment",
    "sim.explore.real_disk.commands": "sim.cli.partition.disk",
    "sim.explore.real_disk.device": "sim.foreign.recorded_disk.device",
    "sim.explore.real_disk.experiment:Result": "sim.selfcheck.real_disk.experiment:CutResults",
    "sim.explore.real_disk.observed_disk": "sim.selfcheck.real_disk.losses",
    "sim.explore.real_disk.observed_disk:Step": "sim.selfcheck.real_disk.losses:DiskOperation",
    "sim.explore.real_disk.recorder": "sim.foreign.recorded_disk.recorder",
    "sim.explore.real_disk.recording": "sim.foreign.recorded_disk.recording",
    "sim.explore.real_disk.system_calls": "sim.system_calls",
    "sim.explore.show": "sim.cli.partition.output",
    "sim.explore.shrink:Step": "sim.explore.shrink:Reduction",
    "sim.explore.simplify": "sim.explore.shrink",
    "sim.explore.single_run": "sim.cli.partition.single_run",
    "sim.explore.sources": "sim.engine.sources",
    "sim.explore.spawned": "sim.engine.pool",
    "sim.explore.sweep": "sim.cli.partition.sweep",
    "sim.explore.sweep_runner": "sim.selfcheck.mutants.unit_tests",
    "sim.faults.kind": "sim.virtual.faults.kind",
    "sim.faults.kind:FaultError": "sim.faults.fault:FaultError",
    "sim.faults.kind:Terrain": "sim.faults.fault:Topology",
    "sim.faults.running": "sim.virtual.context",
    "sim.finite": "sim.cli.command_line",
    "sim.import_export": "node.admin",
    "sim.import_export.table_reader": "node.admin.tables.readers",
    "sim.import_export.commands": "sim.cli.model.import_export",
    "sim.incidents.command": "sim.cli.drill.incidents",
    "sim.incidents.served": "sim.incidents.compare",
    "sim.json_checks": "node.io.schema",
    "sim.json_checks:number": "node.io.schema:Number",
    "sim.json_checks:read_json": "node.io.documents:parse_json",
    "sim.json_checks:whole": "node.io.schema:Whole",
    "sim.local.cluster:LocalCluster": "sim.local.drill_world:LocalDrillWorld",
    "sim.local.commands": "sim.cli.cluster",
    "sim.local.commands.certificates": "sim.cli.cluster.admin",
    "sim.local.commands.deploy": "sim.cli.cluster.admin",
    "sim.local.commands.disaster": "sim.cli.cluster.admin",
    "sim.local.commands.start_stop:shape_of": "sim.script.options:shape_of",
    "sim.local.commands.start_stop:status": "sim.cli.cluster.status:status",
    "sim.local.control": "sim.local.supervisor.control",
    "sim.local.daemon": "sim.local.supervisor.daemon",
    "sim.local.daemon:PlatterDisks": "sim.local.supervisor.daemon:RealDisks",
    "sim.local.deployment": "node.admin.deployment.files",
    "sim.local.direction": "sim.local.network.relay",
    "sim.local.drill_marker": "sim.local.folder.layout",
    "sim.local.event_log": "sim.local.supervisor.supervisor",
    "sim.local.flow": "sim.local.network.relay",
    "sim.local.folder:*": "sim.local.folder.layout",
    "sim.local.kubernetes": "node.admin.deployment.kubernetes",
    "sim.local.layout": "sim.local.folder.layout",
    "sim.local.layout:NOT_RUNNING": "node.admin.errors:NOT_RUNNING",
    "sim.local.layout:USAGE": "node.admin.errors:USAGE",
    "sim.local.layout:withdraw": "node.admin.folder:withdraw",
    "sim.local.links": "sim.local.network.links",
    "sim.local.links:now_us": "sim.local.process:now_us",
    "sim.local.namespaces": "sim.local.network.namespaces",
    "sim.local.netfaults": "sim.local.supervisor.supervisor",
    "sim.local.node_processes": "sim.local.supervisor.node_processes",
    "sim.local.other_program": "sim.local.drill_world",
    "sim.local.phases": "sim.local.supervisor.node_processes",
    "sim.local.pod_probe": "node.admin.deployment.pod_probe",
    "sim.local.ports": "sim.local.folder.ports",
    "sim.local.relay": "sim.local.network.relay",
    "sim.local.renewing": "sim.local.folder.renewing",
    "sim.local.supervisor:*": "sim.local.supervisor.supervisor",
    "sim.local.systemd": "node.admin.deployment.systemd",
    "sim.local.tables": "sim.cli.tables",
    "sim.local.tables:alarms": "sim.cli.cluster.status:alarms",
    "sim.local.tables:evidence": "sim.cli.cluster.status:evidence",
    "sim.local.tables:link_table": "sim.cli.cluster.status:link_table",
    "sim.local.tables:status_table": "sim.cli.cluster.status:status_table",
    "sim.local.tables:unanswered": "sim.cli.cluster.status:unanswered",
    "sim.native.console": "sim.native.build",
    "sim.oracles": "sim.virtual.oracles",
    "sim.oracles.bft_promises": "sim.virtual.oracles.bft_rules",
    "sim.oracles.bft_reads": "sim.virtual.oracles.bft",
    "sim.oracles.committed": "sim.virtual.oracles.standard",
    "sim.oracles.divergence": "sim.virtual.oracles.standard",
    "sim.oracles.leader_stability": "sim.virtual.oracles.raft_features",
    "sim.oracles.needless_work": "sim.virtual.oracles.standard",
    "sim.oracles.raft_members": "sim.virtual.oracles.raft_features",
    "sim.oracles.raft_reads": "sim.virtual.oracles.raft_features",
    "sim.oracles.raft_rollback": "sim.virtual.oracles.raft_features",
    "sim.overload": "sim.incidents.overload",
    "sim.planned_faults": "sim.scenario.scenario",
    "sim.power": "sim.incidents.power",
    "sim.probes": "sim.selfcheck.probes",
    "sim.report.table_files": "node.admin.tables.table_files",
    "sim.scenario:*": "sim.scenario.scenario",
    "sim.scenario_bounds": "sim.scenario.scenario",
    "sim.scenario_plugins": "sim.scenario.scenario",
    "sim.scenario_plugins:stopped_by_partition": "sim.scenario.targets:stopped_by_partition",
    "sim.strategies": "sim.explore.strategies",
    "sim.targets": "sim.scenario.targets",
    "sim.targets:ALL": "sim.scenario.scenario:ALL",
    "sim.targets:committee_counts": "consensus.bft.committee:committee_counts",
    "sim.targets:deal": "sim.scenario.scenario:deal",
    "sim.typed_table": "node.io.documents",
    "sim.typed_table:ScenarioError": "sim.scenario.scenario:ScenarioError",
    "sim.typed_table:suggest": "node.io.schema:suggest",
    "sim.virtual.bft_client": "sim.virtual.clients.bft_client",
    "sim.virtual.bft_subject": "sim.virtual.stock.bft",
    "sim.virtual.client": "sim.virtual.clients.client",
    "sim.virtual.clock": "sim.virtual.determinism.timeline",
    "sim.virtual.cluster_control": "sim.virtual.drills.drill_world",
    "sim.virtual.connection": "sim.virtual.clients.connection",
    "sim.virtual.dialling": "sim.virtual.clients.dialling",
    "sim.virtual.disk:*": "sim.virtual.hosts.disk.memory_disk",
    "sim.virtual.disk_faults": "sim.virtual.hosts.disk.faults",
    "sim.virtual.disk_file": "sim.virtual.hosts.disk.memory_disk",
    "sim.virtual.disk_lanes": "sim.virtual.hosts.disk_lanes",
    "sim.virtual.disk_rot": "sim.virtual.hosts.disk.rot",
    "sim.virtual.explain": "sim.virtual.hosts.describe",
    "sim.virtual.faults.bft_themes": "sim.faults.bft_themes",
    "sim.virtual.faults.configuration": "sim.virtual.faults.power",
    "sim.virtual.faults.hostile": "sim.virtual.faults.load",
    "sim.virtual.faults.themes": "sim.faults.themes",
    "sim.virtual.host:AMID_THE_START": "sim.faults.catalogue:AMID_THE_START",
    "sim.virtual.host:TRAPS": "sim.faults.catalogue:TRAPS",
    "sim.virtual.instrumented": "sim.virtual.hosts.recovery",
    "sim.virtual.lasting_attack": "sim.virtual.phases.healing",
    "sim.virtual.lying_host": "sim.virtual.hosts.lies",
    "sim.virtual.observed": "sim.virtual.world",
    "sim.virtual.overrides": "sim.virtual.context",
    "sim.virtual.plan_rules": "sim.virtual.plan",
    "sim.virtual.ranking_subject": "sim.virtual.stock.ranking",
    "sim.virtual.recovery": "sim.virtual.hosts.recovery",
    "sim.virtual.result:Result": "sim.virtual.records.result:RunResult",
    "sim.virtual.subjects:domains_of": "sim.virtual.stock.raft:domains_of",
    "sim.virtual.subjects:raft_timing": "sim.virtual.stock.raft:raft_timing",
    "sim.virtual.trio_clock": "sim.virtual.determinism.trio_clock",
    "sim.virtual.turn_schedule": "sim.virtual.hosts.turn_queue",
    "sim.virtual.unsynced_bytes": "sim.virtual.hosts.disk.unsynced_bytes",
    "sim.virtual.watched_sender": "sim.virtual.hosts.sender",
    "sim.workload.patience": "sim.workload.retries",
    "sim.workload.record": "sim.workload.client_operations",
    # 31bbd3b0
    "node.io.client.client:Pending": "node.io.client.commands:PendingCommand",
    "sim.local.pytest_plugin": "ridethrough.pytest_plugin",
    "sim.virtual.environment:Running": "sim.virtual.context:ActiveFault",
    "sim.virtual.host:TURN": "sim.virtual.hosts.host:TURN_US",
    # 1f3032a7
    "node.admin.bft_download": "node.admin.backup.bft_download",
    "node.admin.bft_history": "node.admin.backup.bft_history",
    "node.admin.bft_salvage": "node.admin.backup.bft_salvage",
    "node.admin.columns": "node.admin.interactions.columns",
    "node.admin.deployment:*": "node.admin.deployment.files",
    "node.admin.download": "node.admin.backup.download",
    "node.admin.events": "node.admin.interactions.events",
    "node.admin.exporting": "node.admin.model.exporting",
    "node.admin.factors": "node.admin.model.factors",
    "node.admin.import_notes": "node.admin.model.import_notes",
    "node.admin.importing": "node.admin.model.importing",
    "node.admin.interactions:*": "node.admin.interactions.reader",
    "node.admin.joined_cells": "node.admin.interactions.joined_cells",
    "node.admin.kubernetes": "node.admin.deployment.kubernetes",
    "node.admin.operators": "node.admin.deployment.operators",
    "node.admin.pod_probe": "node.admin.deployment.pod_probe",
    "node.admin.rivals": "node.admin.interactions.rivals",
    "node.admin.systemd": "node.admin.deployment.systemd",
    "node.admin.table_files": "node.admin.tables.table_files",
    # 2ac7050b
    "sim.local:LocalCluster": "sim.script.local_cluster:LocalCluster",
    "sim.local:WaitTimeout": "sim.script.cluster:WaitTimeout",
    "sim.local.leaders": "sim.script.leaders",
    "sim.local.local_cluster": "sim.script.local_cluster",
    "sim.local.local_cluster:WaitTimeout": "sim.script.cluster:WaitTimeout",
    "sim.local.cut_disk": "sim.foreign.cut_disk",
    "sim.local.isolation": "sim.foreign.isolation",
    "sim.local.janitor": "sim.foreign.janitor",
    "sim.local.keeper": "sim.foreign.keeper",
    "sim.local.recorded_disk": "sim.foreign.recorded_disk",
    "sim.local.sandbox": "sim.foreign.sandbox",
    "sim.local.system_calls": "sim.system_calls",
    "sim.local.bft_backup": "node.admin.backup.bft_backup",
    "sim.local.blocking": "node.admin.blocking",
    "sim.local.deployed_status": "node.admin.deployed_status",
    "sim.local.disaster:BACKUP_FILE": "node.admin.backup.surveying:BACKUP_FILE",
    "sim.local.disaster:lost_tolerance": "node.admin.backup.recovery:lost_tolerance",
    "sim.local.disaster:new_settings": "node.admin.backup.recovery:new_settings",
    "sim.local.disaster:recover_deployment": "node.admin.backup.recovery:recover_deployment",
    "sim.local.disaster:recover_own_member": "node.admin.backup.recovery:recover_own_member",
    "sim.local.disaster:review_committee": "node.admin.backup.recovery:review_committee",
    "sim.local.disaster:settings_for": "node.admin.backup.recovery:settings_for",
    "sim.local.disaster:tolerance_for": "node.admin.backup.recovery:tolerance_for",
    "sim.local.folder.access": "sim.local.access",
    "sim.local.folder.joining": "node.admin.joining",
    "sim.local.folder.renewing:end_of_client": "node.admin.renewing:end_of_client",
    "sim.local.members:invite": "node.admin.members.deployed:invite",
    "sim.local.rejoining:instructions": "node.admin.members.rejoining:instructions",
    "sim.drill.delays": "sim.check.run.decision",
    "sim.report.svg:duration": "node.wording:duration",
    "sim.explore.swarm:MIXED_SHARE": "sim.explore.swarm:COMBINED_FEATURES_SHARE",
    "consensus.raft.messages:Succeed": "consensus.raft.extensions.leadership_transfer:TimeoutNow",
    "consensus.raft.messages:Able": "consensus.raft.extensions.survey:CanLead",
    "sim.scenario.targets:Undrawable": "sim.scenario.targets:NoTarget",
    "sim.local.network.links:Toll": "sim.local.network.links:LinkFaultCounters",
    "node.replica.digests:MarkSchedule": "node.replica.digests:DigestSchedule",
    "sim.virtual.host:JOURNAL_SYNC_US": "sim.virtual.hosts.disk_lanes:JOURNAL_SYNC_US",
    "sim.virtual.host:SLOW_JOURNAL_SYNC_US": "sim.virtual.hosts.disk_lanes:SLOW_JOURNAL_SYNC_US",
    "sim.virtual.host:SNAPSHOT_SYNC_US": "sim.virtual.hosts.disk_lanes:SNAPSHOT_SYNC_US",
    "sim.virtual.host:RETRY_DELAY_US": "sim.virtual.hosts.disk_lanes:RETRY_DELAY_US",
    "sim.virtual.host:obstacles": "sim.virtual.hosts.describe:obstacles",
    "sim.virtual.host:WatchedJournal": "sim.virtual.hosts.recovery:WatchedJournal",
    "sim.virtual.host:BY_ITSELF": "sim.virtual.hosts.lies:BY_ITSELF",
    "sim.virtual.host:of_host": "sim.virtual.hosts.describe:describe_host",
    "sim.virtual.explain:of_host": "sim.virtual.hosts.describe:describe_host",
    "sim.virtual.host:TurnSchedule": "sim.virtual.hosts.turn_queue:TurnQueue",
    "sim.virtual.turn_schedule:TurnSchedule": "sim.virtual.hosts.turn_queue:TurnQueue",
    # 0bc71828
    "node.admin.members.joining": "node.admin.joining",
    "node.ranking.admission": "node.ranking.learning.admission",
    "node.ranking.blend_loops": "node.ranking.arithmetic.blend_loops",
    "node.ranking.columns": "node.ranking.model.columns",
    "node.ranking.compiled": "node.ranking.compiling.compiled",
    "node.ranking.compiler": "node.ranking.compiling.compiler",
    "node.ranking.deletions": "node.ranking.model.deletions",
    "node.ranking.digests": "node.ranking.model.digests",
    "node.ranking.expiry": "node.ranking.removal.expiry",
    "node.ranking.expiry_loops": "node.ranking.arithmetic.expiry_loops",
    "node.ranking.fallback": "node.ranking.answering.fallback",
    "node.ranking.free_rows": "node.ranking.tables.free_rows",
    "node.ranking.idleness": "node.ranking.removal.idleness",
    "node.ranking.import_counts": "node.ranking.model.import_counts",
    "node.ranking.layout": "node.ranking.arithmetic.layout",
    "node.ranking.learner": "node.ranking.learning.learner",
    "node.ranking.linked": "node.ranking.compiling.linked",
    "node.ranking.lists": "node.ranking.tables.lists",
    "node.ranking.loops": "node.ranking.arithmetic.loops",
    "node.ranking.object_code": "node.ranking.compiling.object_code",
    "node.ranking.public_numba": "node.ranking.compiling.public_numba",
    "node.ranking.ranker": "node.ranking.answering.ranker",
    "node.ranking.recent": "node.ranking.model.recent",
    "node.ranking.regulars": "node.ranking.model.regulars",
    "node.ranking.rows": "node.ranking.answering.rows",
    "node.ranking.runs": "node.ranking.learning.runs",
    "node.ranking.sketch": "node.ranking.answering.sketch",
    "node.ranking.sketch_loops": "node.ranking.arithmetic.sketch_loops",
    "node.ranking.slots": "node.ranking.tables.slots",
    "node.ranking.snapshots": "node.ranking.model.snapshots",
    "node.ranking.state": "node.ranking.model.state",
    "node.ranking.store": "node.ranking.tables.store",
    "node.ranking.store_loops": "node.ranking.arithmetic.store_loops",
    "node.ranking.surge": "node.ranking.learning.surge",
    "node.ranking.sweep": "node.ranking.removal.sweep",
    "node.ranking.sweep_loops": "node.ranking.arithmetic.sweep_loops",
    "node.ranking.turnover": "node.ranking.removal.turnover",
    "node.ranking.versions": "node.ranking.model.versions",
    "sim.conformance.faulty_cluster": "sim.conformance.faulty_driver",
    "sim.drill.cluster_drill": "sim.drill.ridethrough_drill",
    "sim.drill.handlers": "sim.drill.faults",
    "sim.local.cluster": "sim.local.drill_world",
    "sim.virtual.caveats": "sim.virtual.records.caveats",
    "sim.virtual.clients.trio_clock": "sim.virtual.determinism.trio_clock",
    "sim.virtual.cluster": "sim.virtual.drills.drill_world",
    "sim.virtual.disk": "sim.virtual.hosts.disk",
    "sim.virtual.environment": "sim.virtual.context",
    "sim.virtual.final_checks": "sim.virtual.phases.final_checks",
    "sim.virtual.forwarding_round": "sim.virtual.phases.forwarding_round",
    "sim.virtual.healing": "sim.virtual.phases.healing",
    "sim.virtual.hidden_forks": "sim.explore.hidden_forks",
    "sim.virtual.host": "sim.virtual.hosts.host",
    "sim.virtual.host_parts": "sim.virtual.hosts",
    "sim.virtual.interrupts": "sim.virtual.determinism.interrupts",
    "sim.virtual.lasting_rounds": "sim.virtual.phases.lasting_rounds",
    "sim.virtual.lost_entries": "sim.virtual.phases.lost_entries",
    "sim.virtual.network": "sim.virtual.net.network",
    "sim.virtual.observers": "sim.virtual.records.observers",
    "sim.virtual.project_clients": "sim.virtual.phases.project_clients",
    "sim.virtual.result": "sim.virtual.records.result",
    "sim.virtual.scenario_plan": "sim.virtual.drills.scenario_plan",
    "sim.virtual.sick_rounds": "sim.virtual.phases.sick_rounds",
    "sim.virtual.streams": "sim.virtual.determinism.streams",
    "sim.virtual.timeline": "sim.virtual.determinism.timeline",
    "sim.virtual.trace": "sim.virtual.records.trace",
    "sim.bench.machine:Environment": "sim.bench.machine:HostDescription",
    "sim.conformance.faulty_cluster:FaultyCluster": "sim.conformance.faulty_driver:FaultyDriver",
    "sim.cores": "sim.virtual.cores",
    "sim.cores:Cluster": "sim.virtual.cores:FaultlessDriver",
    "sim.cores:Host": "sim.virtual.cores:CoreHost",
    "sim.drill.cluster_drill:ClusterDrill": "sim.drill.ridethrough_drill:RidethroughDrill",
    "sim.drill.systems.world:SystemWorld": "sim.drill.systems.world:SystemDrillWorld",
    "sim.drill.world:Cluster": "sim.drill.world:RidethroughWorld",
    "sim.drill.world:World": "sim.drill.world:DrillWorld",
    "sim.faults.catalogue:Target": "sim.faults.entry:Target",
    "sim.scenario.tables:TRUNCATE": "sim.faults.fault_keys:TRUNCATE",
    "sim.local.cluster:DrillCluster": "sim.local.drill_world:LocalDrillWorld",
    "sim.local.folder.layout:Cluster": "sim.local.folder.layout:LocalClusterFolder",
    "sim.local.folder.layout:Place": "sim.local.folder.layout:LocalNode",
    "sim.script.virtual_world:ScriptWorld": "sim.script.virtual_world:VirtualScriptWorld",
    "sim.virtual.clients.trio_clock:WorldClock": "sim.virtual.determinism.trio_clock:TimelineClock",
    "sim.virtual.cluster:Machine": "sim.virtual.drills.drill_world:VirtualNode",
    "sim.virtual.cluster:VirtualDrillCluster": "sim.virtual.drills.drill_world:VirtualDrillWorld",
    "sim.virtual.disk.rot:Place": "sim.virtual.hosts.disk.rot:FileRegion",
    "sim.virtual.disk.rot:places": "sim.virtual.hosts.disk.rot:regions",
    "sim.virtual.environment:Environment": "sim.virtual.context:RunContext",
    "sim.virtual.hidden_forks:Witness": "sim.explore.hidden_forks:FreshCore",
    "sim.crash.recording.hazards:Place": "sim.crash.recording.hazards:HazardPlace",
    "sim.virtual.environment:Verdict": "sim.virtual.context:RunFailed",
    # 679293b8
    "consensus.bft.attendance": "consensus.bft.tuning.attendance",
    "consensus.bft.change": "consensus.bft.epochs.change",
    "consensus.bft.checkpoints": "consensus.bft.storage.checkpoints",
    "consensus.bft.health": "consensus.bft.tuning.health",
    "consensus.bft.ledger": "consensus.bft.storage.ledger",
    "consensus.bft.lineage": "consensus.bft.epochs.lineage",
    "consensus.bft.mempool": "consensus.bft.storage.mempool",
    "consensus.bft.news": "consensus.bft.epochs.news",
    "consensus.bft.pacing": "consensus.bft.tuning.pacing",
    "consensus.bft.pauses": "consensus.bft.tuning.pauses",
    "consensus.bft.payload": "consensus.bft.storage.payload",
    "consensus.bft.reads": "consensus.bft.storage.reads",
    "consensus.bft.records": "consensus.bft.storage.records",
    "consensus.bft.rejoining": "consensus.bft.storage.rejoining",
    "consensus.bft.rotation": "consensus.bft.policy.rotation",
    "consensus.bft.slowness": "consensus.bft.tuning.slowness",
    "consensus.bft.sources": "consensus.bft.storage.sources",
    "consensus.bft.switch": "consensus.bft.tuning.switch",
    "consensus.bft.sync": "consensus.bft.storage.sync",
    "consensus.bft.tree": "consensus.bft.storage.tree",
    "consensus.bft.trials": "consensus.bft.policy.trials",
    "consensus.bft.waits": "consensus.bft.policy.waits",
    "consensus.bft.withheld": "consensus.bft.storage.withheld",
    "consensus.raft.handover": "consensus.raft.extensions.leadership_transfer",
    "consensus.raft.handover:Handover": "consensus.raft.extensions.leadership_transfer:SuccessorSearch",
    "consensus.raft.health": "consensus.raft.extensions.slow_leader.detector",
    "consensus.raft.health:Health": "consensus.raft.extensions.slow_leader.detector:SlownessDetector",
    "consensus.raft.lending": "consensus.raft.extensions.log_lending",
    "consensus.raft.lending:Lender": "consensus.raft.extensions.log_lending:LogLending",
    "consensus.raft.messages:Alive": "consensus.raft.extensions.signs_of_life:Alive",
    "consensus.raft.messages:CanLead": "consensus.raft.extensions.survey:CanLead",
    "consensus.raft.messages:Confirmed": "consensus.raft.extensions.disk_rollback:Confirmed",
    "consensus.raft.messages:Echo": "consensus.raft.extensions.probes:Echo",
    "consensus.raft.messages:LentEntries": "consensus.raft.extensions.log_lending:LentEntries",
    "consensus.raft.messages:Ping": "consensus.raft.extensions.survey:Ping",
    "consensus.raft.messages:Pong": "consensus.raft.extensions.survey:Pong",
    "consensus.raft.messages:Pulse": "consensus.raft.extensions.probes:Pulse",
    "consensus.raft.messages:TimeoutNow": "consensus.raft.extensions.leadership_transfer:TimeoutNow",
    "consensus.raft.pulses": "consensus.raft.extensions.slow_leader.commit_times",
    "consensus.raft.pulses:Estimates": "consensus.raft.extensions.slow_leader.commit_times:CommitTimes",
    "consensus.raft.pulses:Link": "consensus.raft.extensions.probes:Link",
    "consensus.raft.reach": "consensus.raft.extensions.survey",
    "consensus.raft.reach:Domains": "consensus.raft.extensions.commit_domains:Domains",
    "consensus.raft.reach:Reach": "consensus.raft.extensions.survey:Survey",
    "consensus.raft.reads:RequestedBarriers": "consensus.raft.reads:FollowerReads",
    "consensus.raft.rehearsal": "consensus.raft.extensions.slow_leader.bandwidth_probe",
    "consensus.raft.rehearsal:Rehearsal": "consensus.raft.extensions.slow_leader.bandwidth_probe:BandwidthProbe",
    "consensus.raft.replacements": "consensus.raft.extensions.slow_leader.replacements",
    "consensus.raft.rollback": "consensus.raft.extensions.disk_rollback",
    "consensus.raft.timeouts": "consensus.raft.extensions.adaptive_timeouts",
    "consensus.raft.timeouts:Timeouts": "consensus.raft.timing:Timeouts",
    "consensus.raft.window": "consensus.raft.extensions.flow_control",
    # 0b81966b
    "sim.drill.systems.plan:subject_of": "sim.drill.real_worlds:subject_of",
    "sim.drill.view:ObserverView": "sim.drill.system_drill:ObserverView",
    "sim.explore.walks.walker:draw_odds": "sim.explore.walks.odds:draw_odds",
    "sim.local.operate:leader_in": "sim.local.conclusions:leader_in",
}
"""Old -> new, as `module` or `module:name`. The line of a package covers the modules in it that have no line of their own. If
something moves again, change the right side. A path that still exists cannot have a line of its own: list the names that have
left it, or write `package:*` for a module whose path a package has taken."""

MOVED_EXAMPLES: Final = {
    f"docs.examples.{name}": f"sim.examples.{name}"
    for name in ("bank", "bank_properties", "bank_total", "brown_out", "fixed_leader", "paxos")
}
"""Old -> new. Unlike the paths above, these may be a user's, and then the user's module is meant. Each also has a small file in
`docs/examples`, for programs that import it before any of our packages."""


def current(module: str) -> str:
    """Returns the path that a module has now."""
    if module in MOVED:
        return current(MOVED[module])
    package = module
    while package := package.rpartition(".")[0]:
        if package in MOVED:  # one move at a time: the module may have left the package between two of them
            return current(MOVED[package] + module.removeprefix(package))
    return module


def current_file(file: str) -> str:
    """Returns the path that a source file has now. Both are relative to the root of the project."""
    ending = "/__init__.py" if file.endswith("/__init__.py") else ".py"
    old = file.removesuffix(ending).replace("/", ".")
    new = current(old)
    if ending == ".py":  # a package may have taken the module's path
        new = current(_old_names().get(new, {}).get("*", new))
    if new == old:
        return file
    return new.replace(".", "/") + ending


@cache
def _old_names() -> dict[str, dict[str, str]]:
    """Returns module -> attribute that it has no longer -> where that is now."""
    found: dict[str, dict[str, str]] = {}
    for old, new in MOVED.items():
        module, _, name = old.partition(":")
        if not name:
            module, _, name = old.rpartition(".")
            if current(module) == module:
                continue
            # `from old_package import name` would only look in the new package.
        found.setdefault(current(module), {})[name] = new
    return found


class _OldNames:
    """The `__getattr__` of a module that names have left."""

    def __init__(self, module: ModuleType) -> None:
        self._module = module.__name__
        self._own = vars(module).get("__getattr__")

    def __call__(self, name: str) -> Any:
        names = _old_names().get(self._module, {})
        if new := names.get(name):
            module, _, attribute = new.partition(":")
            return getattr(import_module(module), attribute) if attribute else import_module(module)
        if self._own is not None:
            with suppress(AttributeError):
                return self._own(name)
        # `from package import module` asks for the attribute before it imports the module.
        if "*" in names and not name.startswith("__") and not PathFinder.find_spec(name, sys.modules[self._module].__path__):
            with suppress(AttributeError):
                return getattr(import_module(names["*"]), name)
        raise AttributeError(f"module {self._module!r} has no attribute {name!r}")


def add_old_names() -> None:
    """Give the imported modules their old names. Other import hooks call this after they have loaded one of our modules. It looks
    at all of them, because compiled modules can import each other without any hook."""
    for name in _old_names():
        module = sys.modules.get(name)
        if module is not None and not isinstance(vars(module).get("__getattr__"), _OldNames):
            vars(module)["__getattr__"] = _OldNames(module)


class SourceLoader(SourceFileLoader):
    """Loads a module as usual, and adds its old names."""

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        add_old_names()


class _Alias:
    """Loads an old path."""

    def __init__(self, new: ModuleSpec) -> None:
        self._new = new

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        # `import` returns what is in sys.modules afterwards. Had `create_module` returned the real module, Python would have
        # overwritten its `__spec__`.
        sys.modules[module.__name__] = import_module(self._new.name)

    def get_code(self, fullname: str) -> CodeType | None:
        """For `python -m`."""
        loader: Any = self._new.loader
        code: CodeType | None = loader.get_code(self._new.name)
        return code


def _alias(old: str, new: str) -> ModuleSpec | None:
    from importlib.util import find_spec  # only programs that use an old path pay for this import

    if (real := find_spec(new)) is None:
        return None
    loader: Any = _Alias(real)
    alias = ModuleSpec(old, loader, origin=real.origin, is_package=real.submodule_search_locations is not None)
    alias.has_location = real.has_location
    return alias


class _ExampleFinder:
    """Finds the examples under their old names if a user's package `docs` hides ours."""

    def find_spec(self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if fullname == "docs.examples":
            return ModuleSpec(fullname, None, is_package=True)
        if fullname in MOVED_EXAMPLES:
            return _alias(fullname, MOVED_EXAMPLES[fullname])
        return None


class _Finder:
    def find_spec(self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if not fullname.startswith(("consensus.", "node.", "sim.")):
            return None
        if (new := current(fullname)) != fullname:
            return _alias(fullname, new)
        spec = PathFinder.find_spec(fullname, path) if fullname in _old_names() else None
        if spec is not None and type(spec.loader) is SourceFileLoader:
            spec.loader = SourceLoader(fullname, spec.loader.path)
        return spec


def install() -> None:
    """Called at the end of each top-level package."""
    if not any(isinstance(finder, _Finder) for finder in sys.meta_path):
        # Before Python's own finder, which would load a module of a moved package a second time, under its old path.
        sys.meta_path.insert(0, _Finder())
        sys.meta_path.append(_ExampleFinder())  # last, so that a user's own module wins
    add_old_names()
