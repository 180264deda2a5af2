"""Lets the system calls on some paths fail, as after `chmod` or on a broken disk. Real permissions would not stop root."""

import contextlib
import io
import os
from pathlib import Path

import pytest


@contextlib.contextmanager
def failing(top, code, calls=("stat", "lstat", "listdir", "scandir", "open")):
    """During the block, these `calls` fail with the errno `code` for the path `top` and for all paths below it."""

    def guarded(call):
        def guard(path=".", *arguments, **options):
            if isinstance(path, str | Path) and Path(path).is_relative_to(top):
                raise OSError(code, os.strerror(code), os.fspath(path))
            return call(path, *arguments, **options)

        return guard

    with pytest.MonkeyPatch.context() as patch:
        for name in calls:
            patch.setattr(os, name, guarded(getattr(os, name)))
        if "open" in calls:
            patch.setattr(io, "open", guarded(io.open))
        yield
