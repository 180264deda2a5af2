"""Pickles a job for a worker, with the classes that a script or a test function has defined.

cloudpickle copies the code of such classes. It fails on a name that is imported lazily, and on an annotation whose name is
imported only for a type checker."""

import contextlib
import io
import sys
from annotationlib import Format, get_annotations
from operator import attrgetter
from types import CodeType, FunctionType, LazyImportType, ModuleType
from typing import Any

import cloudpickle


def dumps(job: object) -> bytes:
    """Raises any exception if the job cannot be pickled."""
    file = io.BytesIO()
    _Pickler(file).dump(job)
    return file.getvalue()


class _Pickler(cloudpickle.Pickler):  # type: ignore[misc]
    def _dynamic_function_reduce(self, function: FunctionType) -> Any:
        """cloudpickle calls this for each function that a worker could not import."""
        _resolve_imports(function.__code__, function.__globals__)
        try:
            get_annotations(function)
        except NameError, ImportError:
            function.__annotations__ = get_annotations(function, format=Format.STRING)
        return super()._dynamic_function_reduce(function)


def _resolve_imports(code: CodeType, scope: dict[str, Any]) -> None:
    """Carry out the lazy imports that some code uses. `scope`: its global variables. Raises what an import raises."""
    for name in code.co_names:
        value = scope.get(name)
        if type(value) is LazyImportType:
            scope[name] = value.resolve()

    # After `lazy import http.client`, the submodule is imported only when its attribute is read. A worker does not know that.
    for name in sorted(sys.lazy_modules):
        first, *others = name.split(".")
        if others and {first, *others} <= set(code.co_names) and isinstance(scope.get(first), ModuleType):
            with contextlib.suppress(AttributeError):
                attrgetter(".".join(others))(scope[first])

    for constant in code.co_consts:
        if isinstance(constant, CodeType):  # a nested function
            _resolve_imports(constant, scope)
