"""Checks the arguments of a pool before it starts a process."""

import inspect
import multiprocessing
import pickle
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, Final, Literal, TypedDict

from kafkalite.common.backoff import Backoff, backoff_of
from kafkalite.errors import ConfigError
from kafkalite.interpreter import prepare_workers
from kafkalite.workers.messages import Handling, Job

WORKER_NAME: Final = "kafkalite-worker-"
MAX_WORKERS: Final = 256
MAX_CONCURRENCY: Final = 1000
_FIX: Final = (
    "define it at the top level of a module, or of a script whose main code is under `if __name__ == '__main__':`"
)


class HandlingOptions(TypedDict, total=False):
    """The keyword arguments of `checked_handling`, which pools on both kinds of group accept."""

    concurrency: int
    lifespan: Callable[[], object] | None
    backoff: Backoff | float | None
    job_timeout: float | None
    max_jobs: int | None
    until: Literal["end"] | Callable[[], object] | None
    name_of: Callable[[Any], str] | None
    begin: Callable[[], object] | None
    stores_own_sends: bool


def checked_handling(
    handler: Any,
    *,
    concurrency: int = 1,
    lifespan: Callable[[], object] | None = None,
    backoff: Backoff | float | None = None,
    job_timeout: float | None = None,
    max_jobs: int | None = None,
    until: object = None,
    name_of: Callable[[Any], str] | None = None,
    begin: Callable[[], object] | None = None,
    stores_own_sends: bool = False,
) -> Handling:
    """Return how the workers call the handler. Each calls `begin` first. Raises `ConfigError`, `UnsupportedError`."""
    if multiprocessing.current_process().name.startswith(WORKER_NAME):
        raise ConfigError(
            'a worker cannot start workers: call run() under `if __name__ == "__main__":`, because each worker '
            "imports the module of its handler"
        )
    prepare_workers()
    check_count("concurrency", concurrency, MAX_CONCURRENCY)
    if job_timeout is not None and (type(job_timeout) not in (int, float) or not job_timeout > 0):
        raise ConfigError(f"job_timeout={job_timeout!r} is not valid: pass seconds, more than 0, or None for no limit")
    if max_jobs is not None and (type(max_jobs) is not int or max_jobs < 1):
        raise ConfigError(f"max_jobs={max_jobs!r} is not valid: pass 1 or more, or None for no limit")
    if until not in (None, "end") and not callable(until):
        raise ConfigError(f"until={until!r} is not valid: pass 'end', or None to run forever")
    _check_importable("handler", handler, "a function that takes a record")
    if lifespan is not None:
        _check_importable("lifespan", lifespan, "a generator function, or a function that returns a context manager")
    if name_of is not None:
        _check_importable("name_of", name_of, "a function that takes a record")
    if _is(inspect.isgeneratorfunction, handler) or _is(inspect.isasyncgenfunction, handler):
        raise ConfigError(f"the handler {_name(handler)!r} is a generator, so a call does not run it: remove `yield`")
    is_async = _is(inspect.iscoroutinefunction, handler)
    if concurrency > 1 and not is_async:
        raise ConfigError(
            f"concurrency={concurrency} needs an `async def` handler, and {_name(handler)!r} is not one: start more "
            "workers instead"
        )
    delays, is_finite = backoff_of(backoff), until is not None
    return Handling(
        handler,
        is_async,
        concurrency,
        lifespan,
        delays,
        job_timeout,
        max_jobs,
        is_finite,
        name_of,
        begin,
        stores_own_sends,
    )


def check_count(name: str, value: object, maximum: int) -> None:
    """Raise `ConfigError` unless the value is an int from 1 to `maximum`."""
    if type(value) is not int or not 1 <= value <= maximum:
        raise ConfigError(f"{name}={value!r} is not valid: pass 1 to {maximum}")


def check_picklable(job: Job) -> None:
    """Raise `ConfigError` unless the job can be passed to another process."""
    try:
        pickle.dumps(job)
    except Exception as error:
        raise ConfigError(
            f"group {job.group_id!r} cannot be passed to worker processes: {error}; its types, settings and callbacks "
            "must be importable by name"
        ) from error


def _is(kind: Callable[[object], bool], function: Any) -> bool:
    """Return whether a function, a partial or a callable object is of a kind."""
    while isinstance(function, partial):
        function = function.func
    return kind(function) or kind(type(function).__call__)


def _name(function: object) -> str:
    return getattr(function, "__qualname__", type(function).__qualname__)


def _check_importable(role: str, function: Any, expected: str) -> None:
    """Raise `ConfigError` unless another process can import the function."""
    if not callable(function):
        raise ConfigError(f"{role}={function!r} is not valid: pass {expected}")
    name, why = _name(function), ""
    main_name = getattr(getattr(sys.modules["__main__"], "__spec__", None), "name", "")
    if "<lambda>" in name:
        why = "it is a lambda, which has no name to import it by"
    elif "<locals>" in name:
        why = "it is defined inside a function"
    elif getattr(function, "__module__", "") == "__main__" and not _has_main_file():
        why = "it was typed into an interpreter, whose module no other process can import"
    elif getattr(function, "__module__", "") == "__main__" and main_name.rpartition(".")[2] == "__main__":
        why = "it is in a `__main__.py`, which workers do not import, so it needs another module"
    if why:
        raise ConfigError(f"the {role} {name!r} cannot be imported by worker processes: {why}; {_FIX}")
    try:
        pickle.dumps(function)
    except Exception as error:
        raise ConfigError(f"the {role} {name!r} cannot be imported by worker processes: {error}; {_FIX}") from error


def _has_main_file() -> bool:
    main_module = sys.modules["__main__"]
    name = getattr(main_module, "__file__", None)
    return getattr(main_module, "__spec__", None) is not None or (name is not None and not name.startswith("<"))
