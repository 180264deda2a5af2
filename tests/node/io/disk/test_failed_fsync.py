"""Restarts without a reboot after a failed fsync, on a real ext4 whose backing store runs out of space, as thin storage can."""

import contextlib
import mmap
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from real_node import RealCluster

from node.disk import Append, Create, DiskError, Reload, Sync, SyncDirectory
from node.io.client.client import OutcomeUnknown, open_client
from node.io.disk.file_disk import FileDisk
from node.kv import get, put
from node.protocol import Consistency
from sim.foreign.recorded_disk.device import Unsupported, mke2fs
from sim.system_calls import loop_device, mount, unmount

pytestmark = pytest.mark.slow

BLOCK = 4096
SIZE = 48 << 20


class ThinDisk:
    """An ext4 file system at `folder`. Its device is a file on a tmpfs, and a write to a hole in that file fails if the tmpfs is
    full."""

    def __init__(self, folder: Path, device: str, image: Path) -> None:
        self.folder, self._device, self._image = folder, device, image

    @contextlib.contextmanager
    def failing(self) -> Iterator[None]:
        """Let writes to blocks that were never written fail."""
        filler = self._image.with_name("filler")
        with filler.open("wb", buffering=0) as file, contextlib.suppress(OSError):
            while True:
                file.write(bytes(1 << 20))
        try:
            yield
        finally:
            filler.unlink()

    @contextlib.contextmanager
    def without_block_of(self, data: bytes) -> Iterator[None]:
        """For a while, make a hole of the block that has this data. The loop device of newer kernels reports success if only the
        beginning of a write has found space, so an append fails only if its first block does."""
        with self._image.open("r+b", buffering=0) as file:
            offset = file.read().rindex(data) // BLOCK * BLOCK
            with mmap.mmap(file.fileno(), BLOCK, offset=offset) as block:
                contents = bytes(block)
                block.madvise(mmap.MADV_REMOVE)
                yield
                block[:] = contents

    def reboot(self) -> None:
        unmount(str(self.folder))
        mount(self._device, str(self.folder), "ext4")


@pytest.fixture
def thin(tmp_path: Path) -> Iterator[ThinDisk]:
    store, folder = tmp_path / "store", tmp_path / "disk"
    store.mkdir()
    folder.mkdir()
    try:
        program = mke2fs()
        mount("ridethrough-test", str(store), "tmpfs", options=f"size={SIZE + (4 << 20)},huge=never")
    except (Unsupported, PermissionError) as reason:
        pytest.skip(f"no file system can be mounted here: {reason}")
    with contextlib.ExitStack() as stack:
        stack.callback(subprocess.run, ["umount", "--lazy", str(store)], check=True)
        image = store / "image"
        with image.open("wb") as file:
            file.truncate(SIZE)
            # All metadata and ext4's own journal are at the beginning. They always have space, so only the data of files fails.
            layout = "packed_meta_blocks=1,lazy_itable_init=0,lazy_journal_init=0,nodiscard"
            subprocess.run([program, "-qF", "-t", "ext4", "-b", str(BLOCK), "-N", "64", "-E", layout, str(image)], check=True)
            groups = subprocess.check_output([Path(program).with_name("dumpe2fs"), image], text=True, stderr=subprocess.DEVNULL)
            os.posix_fallocate(file.fileno(), 0, BLOCK * int(re.findall(r"  Free blocks: (\d+)", groups)[0]))
        loop = stack.enter_context(loop_device(str(image)))
        mount(loop.path, str(folder), "ext4")
        stack.callback(subprocess.run, ["umount", "--lazy", str(folder)], check=True)
        yield ThinDisk(folder, loop.path, image)


def fail_an_fsync(thin: ThinDisk, reserve: int = 4 << 20) -> Path:
    """Returns a file with a block of `a` that is durable, and four blocks of `b` that only the kernel's cache has."""
    with contextlib.closing(FileDisk(thin.folder)) as disk:
        disk.perform([Create("file", reserve), Append("file", b"a" * BLOCK), Sync("file"), SyncDirectory()])
        with thin.failing(), pytest.raises(DiskError, match="fdatasync failed"):
            disk.perform([Append("file", b"b" * (3 * BLOCK + 100)), Sync("file")])
    path = thin.folder / "file"
    if b"b" not in path.read_bytes():
        pytest.skip("this kernel does not keep pages that it could not write")
    return path


@pytest.mark.parametrize("reserve", [0, 4 << 20])
def test_a_reload_shows_what_a_reboot_would_show_also_if_a_killed_process_left_dirty_pages(thin: ThinDisk, reserve: int) -> None:
    path = fail_an_fsync(thin, reserve)
    with path.open("r+b") as file:
        file.write(b"c")  # with large folios, this keeps the unwritten blocks after it in the cache, too
    with contextlib.closing(FileDisk(thin.folder)) as disk:
        disk.perform([Reload("file")])
        seen = disk.read("file")
    thin.reboot()
    assert seen.rstrip(b"\0") == path.read_bytes().rstrip(b"\0") == b"c" + b"a" * (BLOCK - 1)


def test_a_reload_fails_if_another_program_holds_unwritten_pages_in_the_cache(thin: ThinDisk) -> None:
    path = fail_an_fsync(thin)
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as mapped:
        assert mapped[BLOCK] == ord("b")
        with contextlib.closing(FileDisk(thin.folder)) as disk, pytest.raises(DiskError, match="end that process or reboot"):
            disk.perform([Reload("file")])


async def test_writes_that_a_node_acknowledges_after_a_failed_fsync_and_a_restart_survive_a_reboot(
    thin: ThinDisk, tmp_path: Path
) -> None:
    with contextlib.closing(RealCluster(tmp_path / "c", 1, storage={})) as made:
        data = made.home("n1") / "data"
        subprocess.run(["mv", str(data), str(thin.folder)], check=True)
        data.symlink_to(thin.folder / "data")
        thin.reboot()
        node = made.start("n1")
        async with open_client(made.members, made.tls, cluster=made.cluster) as client:
            await client.submit(put(b"before", b"first value"), deadline_s=20)
            with thin.without_block_of(b"first value"), thin.failing():
                with pytest.raises(OutcomeUnknown):
                    await client.submit(put(b"during", os.urandom(10 * BLOCK)), deadline_s=2)
                assert node.wait() == 1
        assert "fdatasync failed" in node.words
        node = made.start("n1")
        async with open_client(made.members, made.tls, cluster=made.cluster) as client:
            await client.submit(put(b"after", b"second value"), deadline_s=20)
        assert node.stop()[0] == 0
        thin.reboot()
        made.start("n1").wait_for("serving")
        async with open_client(made.members, made.tls, cluster=made.cluster) as client:
            for key, value in ((b"before", b"first value"), (b"after", b"second value")):
                assert value in (await client.query(get(key), Consistency.LINEARIZABLE, patience_ms=9000)).result
