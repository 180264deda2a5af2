"""Random operations on a disk, and what must remain of them after a power cut."""

from hypothesis import strategies as st

from node.disk import Append, Create, Disk, Op, Remove, Rename, Reserve, Sync, SyncDirectory, Truncate

NAMES = st.sampled_from(["a", "b", "c"])
OPERATIONS = st.one_of(
    st.builds(Create, NAMES, st.sampled_from([0, 0, 5, 600]), st.sampled_from(["", "spare"])),
    st.builds(Reserve, st.just("spare") | NAMES, st.sampled_from([0, 300, 3000])),
    st.builds(Append, NAMES, st.binary(max_size=40) | st.integers(1, 2000).map(lambda size: b"x" * size)),
    st.builds(Append, NAMES, st.binary(min_size=1, max_size=9)),
    st.builds(Sync, NAMES),
    st.builds(SyncDirectory),
    st.builds(Rename, NAMES, NAMES),
    st.builds(Remove, NAMES),
    st.builds(Truncate, NAMES, st.integers(0, 60), st.sampled_from([0, 7])),
    st.just("restart"),
)


class DurabilityModel:
    """Computes from the operations alone what must exist after a power cut."""

    def __init__(self) -> None:
        self.files: dict[str, list[bytes]] = {}
        """Name -> [bytes written, bytes that are certainly durable]."""
        self.durable: dict[str, list[bytes]] = {}
        """The same files at the last sync of the folder."""
        self.touched: list[str] = []
        """Names that were created, renamed or removed since then. They may or may not exist after a power cut."""

    def note(self, op: Op) -> None:
        """Record an operation that the disk has performed."""
        if isinstance(op, SyncDirectory):
            self.durable, self.touched = dict(self.files), []
        elif isinstance(op, Rename):
            self.touched += [op.old, op.new]
            self.files[op.new] = self.files.pop(op.old)
        elif isinstance(op, Create):
            self.touched += [op.name, op.spare]
            self.files.pop(op.spare, None)
            self.files[op.name] = [b"", b""]
        elif isinstance(op, Reserve):
            if op.name not in self.files:
                self.touched.append(op.name)
                self.files[op.name] = [b"", b""]
        elif isinstance(op, Remove):
            self.touched.append(op.name)
            self.files.pop(op.name, None)
        elif isinstance(op, Append):
            self.files[op.name][0] += op.data
        elif isinstance(op, Sync):
            self.files[op.name][1] = self.files[op.name][0]
        else:
            assert isinstance(op, Truncate), op
            file = self.files[op.name]
            file[0] = file[0][: op.size].ljust(op.size, b"\0")
            file[1] = file[1][: op.size]  # after a truncation only the part before the new end is certain

    def kept(self) -> dict[str, bytes]:
        """Returns the files that must exist after a power cut, each with the bytes that it must begin with."""
        return {name: file[1] for name, file in self.durable.items() if name not in self.touched}


def possible(step: Op, disk: Disk) -> bool:
    """Returns whether the disk allows this operation in its current state."""
    names = disk.names()
    if isinstance(step, Create):
        return step.name not in names
    if isinstance(step, Truncate):
        return step.name in names and step.size <= len(disk.read(step.name))
    if isinstance(step, Rename):
        return step.old in names
    return isinstance(step, SyncDirectory | Remove | Reserve) or step.name in names
