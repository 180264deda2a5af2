"""The job of recording a run."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from node.io import private_files
from sim.crash import machine
from sim.crash.record.added_syncs import Additions, Proposal
from sim.crash.record.audit import mismatches
from sim.crash.record.observer import Interventions, observed
from sim.crash.record.plan import Plan
from sim.crash.recording import recorded_run
from sim.crash.recording.recorded_run import RecordedRun, copy_config
from sim.crash.recording.trace import CHANGING, WRITTEN, FileType, Op, Trace, load_trace, pattern
from sim.crash.recording.view import History
from sim.crash.subjects.subject import CONFIG, DATA, PLACE, CrashTestError, Session, Subject
from sim.crash.wording import NOT_CHECKED, listed
from sim.foreign import sandbox
from sim.foreign.recorded_disk.device import Device, device
from sim.foreign.recorded_disk.file_systems import FileSystem
from sim.foreign.recorded_disk.files import extents
from sim.foreign.recorded_disk.images import copy_sparse
from sim.foreign.recorded_disk.recording import Log

FLUSH_S: Final = 0.01
"""How long a flush takes while a run is recorded, as on a hard disk. A program that acknowledges while its sync is still under
way would mostly win that race on a fast disk."""


class ProgramTraces(CrashTestError):
    """The program traces its own processes, as a debugger or a leak checker does. So we must not trace it."""


@dataclass(slots=True, frozen=True, kw_only=True)
class Record:
    """Records a run into a folder. Yields the `RecordedRun`, and the `Additions` if there are any."""

    subject: Subject
    folder: Path
    size: int
    seconds: float
    seed: int
    file_system: FileSystem
    write_back: bool
    """Whether to provoke the kernel while the subject runs. The first run must then be in the folder above."""
    proposal: Proposal | None
    first_cut: int
    cut_step: int
    not_traced: str
    """Why the program's calls must not be traced, or an empty text."""

    def __call__(self) -> Iterator[object]:
        CONFIG.mkdir(private_files.FOLDER_MODE)  # its copy among the results gets the same mode
        sandbox.give(CONFIG)
        with device(PLACE, self.size, FLUSH_S, file_system=self.file_system) as disk:
            self._prepare(disk)
            with disk.mounted(record=True):
                run, additions = self._record(disk)
                if run.can_be_judged():
                    self.subject.control(run)
        run.save(self.folder)
        yield run, additions

    def _prepare(self, disk: Device) -> None:
        with disk.mounted(record=False):
            DATA.mkdir(0o700)
            sandbox.give(DATA)
            self.subject.install()
        with open(self.folder / recorded_run.BEFORE, "w+b", opener=private_files.opener) as before:
            copy_sparse(disk.image, before.fileno())
            if self.subject.from_start:
                with disk.mounted(record=False):
                    self.subject.control_start()
                disk.wait_for_release()
                copy_sparse(before.fileno(), disk.image)

    def _plan(self) -> Plan:
        first = self.folder.parent
        return Plan(recorded_run.load(first)[0], load_trace(first) or Trace())

    def _record(self, disk: Device) -> tuple[RecordedRun, Additions | None]:
        interventions = Interventions(self._plan() if self.write_back else None, self.proposal)
        written = self.folder / WRITTEN
        with observed(disk, seed=self.seed, interventions=interventions, written=written, not_traced=self.not_traced) as observer:
            try:
                run = self.subject.record(Session(self.seconds, self.seed, disk.position, observer))
            except CrashTestError:
                if not observer.finish().program_traces:
                    raise
            observations = observer.finish()
        if observations.program_traces:
            raise ProgramTraces("the program traces its own processes")
        run.kernel, run.end = observations.activity, disk.position()
        run.file_system, run.mount_options = self.file_system.name, self.file_system.options
        run.first_cut, run.cut_step, run.machine = self.first_cut, self.cut_step, machine.identity()
        run.extents = extents(DATA, disk.image, self.file_system)
        log = disk.log(run.end)
        private_files.write_bytes(self.folder / recorded_run.LOG, log)
        copy_config(CONFIG, self.folder / recorded_run.CONFIG)
        if observations.trace:
            self._keep(observations.trace, run, Log(log))
        else:
            run.notes.append(f"no cause can be named, and fewer states are provoked, because {observer.not_traced}")
            run.notes.append(f"{NOT_CHECKED}whether the program writes outside the data folder, because it was not traced")
        run.omissions.outside_files = list(observations.outside_files)
        run.omissions.stopped_in_first_save = was_stopped_in_first_save(run, observations.trace or Trace())
        return run, observations.additions

    def _keep(self, trace: Trace, run: RecordedRun, log: Log) -> None:
        if self.subject.syncs_before_first_cut:
            trace.add_sync(run.first, run.first_us)
        trace.mismatches = mismatches(History(self.folder, run, trace), DATA)
        if missed := listed(list(trace.mismatches)):
            run.notes.append(f"no cause can be named for {missed}, which changed in a way that the trace does not show")
        trace.save(self.folder)
        run.changed_nothing = not has_changed_files(run, log, trace)
        if run.can_be_judged() and not self.write_back and (names := changed_before_first_cut(run, trace)):
            run.notes.append(self.subject.not_covered(names))
        if trace.complete_until is not None:
            run.notes.append(f"no cause can be named for cuts after the first {len(trace.calls):,} calls, where the trace ends")


def has_changed_files(run: RecordedRun, log: Log, trace: Trace) -> bool:
    """Whether the program has changed a file while cuts were possible."""
    if trace.complete_until is not None or any(call.op in CHANGING and call.time_us >= run.first_us for call in trace.calls):
        return True
    if trace.mismatches or any(change.time_us >= run.first_us for change in trace.attributes):
        return True
    # What changes without a call shows only on the disk, as a write that has an offset in a file and so is not of the journal.
    unseen = any(call.op == Op.UNSEEN for call in trace.calls)
    return unseen and any(run.file_of(entry)[1] is not None for entry in log.entries[log.count(run.first) :])


def was_stopped_in_first_save(run: RecordedRun, trace: Trace) -> bool:
    """Whether the test has ended the program, and nothing shows that a save was completed while cuts were possible."""
    was_at_work = bool(run.omissions.stopped_by)
    if run.omissions.ended_processes and not was_at_work:
        # If everything is synced, the process in the background was probably an idle helper.
        was_at_work = any(call.op in CHANGING and not sync for call, sync in zip(trace.calls, trace.syncs(), strict=True))
    return was_at_work and not _has_acknowledged_a_save(run, trace) and not _has_repeated_a_save(run, trace)


def _has_acknowledged_a_save(run: RecordedRun, trace: Trace) -> bool:
    """A program may create its folders and print a greeting before it saves anything, so only a later line counts."""
    began_us = run.first_us
    if not any(call.op == Op.UNSEEN for call in trace.calls):  # nothing tells when a mapped file is written
        changes = [call for call in trace.calls if call.op in CHANGING and call.time_us >= run.first_us]
        if saving := [call for call in changes if call.op != Op.CREATE] or changes:
            began_us = saving[0].time_us
    return any(write.acknowledged_us > began_us for write in run.writes)


def _has_repeated_a_save(run: RecordedRun, trace: Trace) -> bool:
    """A silent program shows its rounds by repeating the last step of a save, which is a rename or a sync. Files and folders that
    the run has made do not count, because one long save may fill them piece by piece."""
    new = {call.name for call in trace.calls if call.op == Op.CREATE and call.time_us >= run.first_us}
    last_steps: Counter[tuple[str, str]] = Counter()
    for call in trace.calls:
        if call.time_us < run.first_us:
            continue
        if call.op in (Op.RENAME, Op.EXCHANGE):
            # In a new folder, only the very same name shows a second round.
            last_steps[call.op, call.name if call.folder in new else pattern(call.name)] += 1
        elif call.op == Op.SYNC and call.type == FileType.FILE and call.name not in new:
            last_steps[call.op, call.name] += 1
    return any(count > 1 for count in last_steps.values())


def changed_before_first_cut(run: RecordedRun, trace: Trace) -> list[str]:
    """Returns the names of the files that were changed before cuts were possible, those with the most changes first."""
    changes: Counter[str] = Counter()
    last_names = {}
    for call in trace.calls:
        if call.op in CHANGING and call.time_us < run.first_us:
            changes[call.file] += 1
            last_names[call.file] = call.name
    return list(dict.fromkeys(last_names[file] for file, _ in changes.most_common()))
