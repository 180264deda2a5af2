"""Takes differences back: makes some names of a damaged folder hold what the program saw under them."""

import os
import shutil
import stat
from collections.abc import Iterable
from pathlib import Path

from sim.crash.cut.differences import identity_at
from sim.crash.recording.trace import TOP, FileType, Op
from sim.crash.recording.view import File, Piece, View
from sim.foreign import sandbox


def repair(view: View, folder: Path, names: Iterable[str]) -> None:
    """A file that cannot be rebuilt stays as it is. Raises OSError."""
    repaired = set(names)
    # What is in a folder is lost with its name.
    folders = tuple(f"{name}/" for name in repaired if _is_lost_folder(view.names.get(name), folder / name))
    repaired |= {name for name in view.names if name.startswith(folders)}
    places = {identity_at(path): path for path in folder.rglob("*")}
    # Folders come before their files, and a file may still be needed under a name that is to be removed.
    for name in sorted(repaired - {TOP}, key=lambda name: (name not in view.names, name)):
        path = folder / name
        if (file := view.names.get(name)) is None:
            _remove(path)
            continue
        if identity_at(path) != file.identity:
            place = places.get(file.identity)
            if place is not None and identity_at(place) == file.identity:
                _restore_name(view, file, place, path, folder)
            elif file.is_new and not file.is_opaque:
                _create(file, path)
            else:
                continue
        if file.type == FileType.FILE and not file.is_opaque:
            _replay(view, file, path)
    for name, attributes in view.attributes().items():
        if name in repaired and os.path.lexists(folder / name):
            attributes.restore(folder / name)
    sandbox.give(folder)


def _is_lost_folder(file: File | None, path: Path) -> bool:
    return file is not None and file.type == FileType.FOLDER and identity_at(path) != file.identity


def _remove(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def _restore_name(view: View, file: File, place: Path, path: Path, folder: Path) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    _remove(path)
    if view.names.get(str(place.relative_to(folder))) is file:
        os.link(place, path, follow_symlinks=False)
    else:
        place.rename(path)


def _create(file: File, path: Path) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    if file.type == FileType.FOLDER:
        path.mkdir(exist_ok=True)
    else:
        _remove(path)
        if file.type == FileType.LINK:
            path.symlink_to(file.target)
            return
        if stat.S_ISFIFO(file.initial_mode) or stat.S_ISSOCK(file.initial_mode):
            os.mknod(path, file.initial_mode)
        else:
            path.touch()
    if file.initial_mode:
        path.chmod(stat.S_IMODE(file.initial_mode))


def _replay(view: View, file: File, path: Path) -> None:
    history = view.history
    changes = [(number, history.calls[number]) for number in file.changes]
    data = history.data(
        [Piece(call.offset, call.offset + call.length, number) for number, call in changes if call.op == Op.WRITE]
    )
    with open(path, "r+b") as target:
        for _, call in changes:
            if call.op == Op.WRITE:
                target.seek(call.offset)
                target.write(next(data))
            else:
                target.truncate(call.size)
        target.truncate(file.size)
