"""Checks the arguments of a pool before it starts a process.

If the lifespan yields a value, the handler gets that as its second argument.
"""

import annotationlib
import ast
import inspect
import math
import multiprocessing
import pickle
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, Final, Literal, TypedDict, get_origin

from kafkalite.api.consumer_group import ConsumerGroup
from kafkalite.api.share_group import ShareGroup
from kafkalite.errors import ConfigError
from kafkalite.runtime.interpreter import prepare_workers
from kafkalite.system.backoff import Backoff, backoff_of
from kafkalite.workers.messages import Handling, Job

WORKER_NAME: Final = "kafkalite-worker-"
MAX_WORKERS: Final = 256
MAX_CONCURRENCY: Final = 1000
MAX_RECORDS_PER_CALL: Final = 1_000_000
"""The same limit as that of `max_poll_records`."""

_IMPORT_ADVICE: Final = (
    "define it at the top level of a module, or of a script whose main code is under `if __name__ == '__main__':`"
)

# Annotations are compared by name, because one that is imported only for type checkers remains a string.
_RECORD_TYPES: Final = ("Record", "ShareRecord")
_BATCH_TYPES: Final = ("RecordBatch", "list", "List", "Sequence", "Collection", "Iterable")
_BLOCKING_TRANSACTION_TYPES: Final = ("kafkalite.Transaction", "kafkalite.api.transaction.Transaction")
_ASYNC_TRANSACTION_TYPES: Final = ("kafkalite.aio.Transaction", "kafkalite.aio.transaction.Transaction")


class HandlingOptions(TypedDict, total=False):
    """The keyword arguments of `checked_handling`. The last four are only for consumer groups."""

    concurrency: int
    lifespan: Callable[[], object] | None
    backoff: Backoff | float | None
    job_timeout: float | None
    max_jobs: int | None
    until: Literal["end"] | Callable[[], object] | None
    begin: Callable[[], object] | None
    transactional: bool
    ordering: Literal["partition", "key"]
    max_records: int | None
    max_wait: float


def checked_handling(
    handler: Any,
    *,
    concurrency: int = 1,
    lifespan: Callable[[], object] | None = None,
    backoff: Backoff | float | None = None,
    job_timeout: float | None = None,
    max_jobs: int | None = None,
    until: object = None,
    begin: Callable[[], object] | None = None,
    transactional: bool = False,
    ordering: Literal["partition", "key"] = "partition",
    max_records: int | None = None,
    max_wait: float = 0.0,
) -> Handling:
    """Return how the workers call the handler. With `max_records`, they pass batches instead of records.

    Raises:
        ConfigError: An argument is not valid, or does not fit another one.
        UnsupportedError: This interpreter cannot start workers.
    """
    if multiprocessing.current_process().name.startswith(WORKER_NAME):
        raise ConfigError(
            'a worker cannot start workers: call run() under `if __name__ == "__main__":`, because each worker '
            "imports the module of its handler"
        )
    prepare_workers()

    check_count("concurrency", concurrency, MAX_CONCURRENCY)
    _check_limits(job_timeout, max_jobs, until)
    _check_batching(max_records, max_wait)
    _check_mode(transactional, ordering, has_batches=max_records is not None)

    handling = Handling(
        handler=handler,
        is_async=_is_kind(inspect.iscoroutinefunction, handler),
        concurrency=concurrency,
        lifespan=lifespan,
        backoff=backoff_of(backoff),
        timeout=job_timeout,
        max_jobs=max_jobs,
        is_finite=until is not None,
        begin=begin,
        is_transactional=transactional,
        orders_by_key=ordering == "key",
        batch_size=max_records,
        max_wait=max_wait,
    )
    _check_handler(handling)
    _check_lifespan(handling)
    return handling


def check_group(group: ConsumerGroup[Any, Any] | ShareGroup[Any, Any], handling: Handling) -> None:
    """Raise `ConfigError` if the kind of group, or one of its settings, rules out this handling."""
    if isinstance(group, ShareGroup):
        _check_share_group(handling)
    elif handling.is_transactional:
        if group.settings["isolation_level"] == "read_uncommitted":
            raise ConfigError(
                "isolation_level='read_uncommitted' cannot be used with transactional=True, because the records of "
                "aborted transactions would be processed too: use 'read_committed', the default"
            )
    elif not group.settings["enable_auto_commit"]:
        raise ConfigError(
            "enable_auto_commit=False cannot be used with a pool, whose workers commit their own progress: remove it, "
            "or pass transactional=True to commit the offsets together with the output"
        )


def check_signature(handling: Handling, state: tuple[object, ...]) -> None:
    """Raise `ConfigError` if every call of the handler would fail. `state` has the lifespan's value, or is empty."""
    signature = _signature_of(handling.handler)
    if signature is None:
        return

    descriptions = [_input_text(handling)]
    parameters = ["record" if handling.batch_size is None else "records"]
    keywords: dict[str, object] = {}
    if state:
        descriptions.append("the value that the lifespan yields")
        parameters.append("state")
    if handling.is_transactional:
        descriptions.append("the keyword argument `tx`")
        parameters.append("*, tx")
        keywords["tx"] = None

    try:
        signature.bind(None, *state, **keywords)
    except TypeError as error:
        advice = f"give it the parameters `({', '.join(parameters)})`"
        if not state:
            advice += "; it gets a second positional argument only from a lifespan that yields a value"
        raise ConfigError(
            f"the handler {_name(handling.handler)!r} is called with {' and '.join(descriptions)}, and does not accept "
            f"that ({error}): {advice}"
        ) from None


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


# Options


def _check_limits(job_timeout: float | None, max_jobs: int | None, until: object) -> None:
    if job_timeout is not None and (type(job_timeout) not in (int, float) or not job_timeout > 0):
        raise ConfigError(f"job_timeout={job_timeout!r} is not valid: pass seconds, more than 0, or None for no limit")
    if max_jobs is not None and (type(max_jobs) is not int or max_jobs < 1):
        raise ConfigError(f"max_jobs={max_jobs!r} is not valid: pass 1 or more, or None for no limit")
    if until not in (None, "end") and not callable(until):
        raise ConfigError(
            f"until={until!r} is not valid: pass 'end' to finish the records that exist now, or None to run forever"
        )


def _check_batching(max_records: int | None, max_wait: float) -> None:
    if type(max_wait) not in (int, float) or not 0 <= max_wait < math.inf:
        raise ConfigError(f"max_wait={max_wait!r} is not valid: pass a finite number of seconds, 0 or more")

    if max_records is not None:
        check_count("max_records", max_records, MAX_RECORDS_PER_CALL)
    elif max_wait > 0:
        raise ConfigError(f"max_wait={max_wait!r} applies only to batches: also pass max_records")


def _check_mode(transactional: object, ordering: object, *, has_batches: bool) -> None:
    if not isinstance(transactional, bool):
        raise ConfigError(f"transactional={transactional!r} is not valid: pass True or False")
    if ordering not in ("partition", "key"):
        raise ConfigError(f"ordering={ordering!r} is not valid: pass 'partition' or 'key'")

    if ordering == "key" and transactional:
        raise ConfigError(
            "ordering='key' cannot be used with transactional=True, because a transaction commits consecutive records "
            "of a partition: remove ordering, and add partitions for more parallelism"
        )
    if ordering == "key" and has_batches:
        raise ConfigError(
            "ordering='key' cannot be used with batches, because a batch has consecutive records of a partition: "
            "remove ordering, and add partitions for more parallelism"
        )


def _check_share_group(handling: Handling) -> None:
    if handling.is_transactional:
        option = "transactional=True"
    elif handling.orders_by_key:
        option = "ordering='key'"
    elif handling.batch_size is not None:
        option = f"max_records={handling.batch_size}"
    else:
        return

    raise ConfigError(
        f"{option} cannot be used with a share group, which acknowledges single records in any order: use a consumer "
        "group"
    )


# The handler and the lifespan


def _check_handler(handling: Handling) -> None:
    """Raise `ConfigError` unless workers can import the handler, and call it as `handling` says."""
    handler = handling.handler
    _check_importable("handler", handler, f"a function that takes {_input_text(handling)}")
    if _is_kind(inspect.isgeneratorfunction, handler) or _is_kind(inspect.isasyncgenfunction, handler):
        raise ConfigError(f"the handler {_name(handler)!r} is a generator, so a call does not run it: remove `yield`")

    signature = _signature_of(handler)
    if signature is None:
        return
    parameters = list(signature.parameters.values())
    if parameters:
        _check_input_parameter(handling, parameters[0])
    # The first parameter may have any name. In a bank's code, `tx` can well be the record.
    for parameter in parameters[1:]:
        if parameter.name == "tx":
            _check_tx_parameter(handling, parameter)

    try:
        check_signature(handling, ())
    except ConfigError:
        if handling.lifespan is None:
            raise
    else:
        return

    # Only a worker learns whether the lifespan yields a value. Until then, either form of the call may be right.
    check_signature(handling, (object(),))


def _check_input_parameter(handling: Handling, parameter: inspect.Parameter) -> None:
    """Refuse a handler for batches that would get records, and the reverse.

    Such a call need not fail: a record is a tuple, so a loop over it would silently run over its fields.
    """
    name = _name(handling.handler)
    type_name = _annotated_type(parameter).rpartition(".")[2]
    if handling.batch_size is None and type_name in _BATCH_TYPES:
        raise ConfigError(
            f"the handler {name!r} takes `{parameter.name}: {type_name}`, but is called with a single record: use a "
            "consumer group's run_batches() (--max-records in `kafkalite work`), or take a `kafkalite.Record`"
        )
    if handling.batch_size is not None and type_name in _RECORD_TYPES:
        raise ConfigError(
            f"the handler {name!r} takes `{parameter.name}: {type_name}`, but is called with a batch: use run() "
            "(neither --max-records nor --max-wait in `kafkalite work`), or take a `kafkalite.RecordBatch`"
        )


def _check_tx_parameter(handling: Handling, parameter: inspect.Parameter) -> None:
    """Refuse a required `tx` in a pool without transactions, and one that is annotated with the wrong class."""
    name = _name(handling.handler)
    if not handling.is_transactional:
        if parameter.default is parameter.empty:
            raise ConfigError(
                f"the handler {name!r} takes `tx`, but the pool has no transactions: pass transactional=True to a "
                "consumer group's pool (--transactional in `kafkalite work`), or remove or rename the parameter"
            )
        return

    type_name = _annotated_type(parameter)
    if handling.is_async and type_name in _BLOCKING_TRANSACTION_TYPES:
        raise ConfigError(
            f"the handler {name!r} is `async def`, so its `tx` is a `kafkalite.aio.Transaction`: change the "
            "annotation, and await the transaction's methods"
        )
    if not handling.is_async and type_name in _ASYNC_TRANSACTION_TYPES:
        raise ConfigError(
            f"the handler {name!r} is not `async def`, so its `tx` is a `kafkalite.Transaction`: change the "
            "annotation, or make the handler `async def`"
        )


def _check_lifespan(handling: Handling) -> None:
    lifespan = handling.lifespan
    if lifespan is None:
        return

    _check_importable("lifespan", lifespan, "a generator function, or a function that returns a context manager")
    if _is_async_lifespan(lifespan) and not handling.is_async:
        raise ConfigError(
            f"the lifespan {_name(lifespan)!r} is asynchronous, so the handler must be `async def` too, and "
            f"{_name(handling.handler)!r} is not: change one of them"
        )


def _is_async_lifespan(lifespan: Callable[[], object]) -> bool:
    """Return whether a lifespan is known to need an event loop. What a plain function returns is not known yet."""
    # Unwrapping finds the generator under `@asynccontextmanager`.
    function = inspect.unwrap(_without_partials(lifespan))
    if isinstance(function, type):
        return hasattr(function, "__aenter__") and not hasattr(function, "__enter__")
    return _is_kind(inspect.isasyncgenfunction, function)


def _input_text(handling: Handling) -> str:
    return "a record" if handling.batch_size is None else "a batch of records"


# Inspecting functions


def _without_partials(function: Any) -> Any:
    while isinstance(function, partial):
        function = function.func
    return function


def _is_kind(predicate: Callable[[object], bool], function: object) -> bool:
    """Apply a predicate of `inspect` to a function, a partial or a callable object."""
    target = _without_partials(function)
    return predicate(target) or predicate(type(target).__call__)


def _name(function: object) -> str:
    target = _without_partials(function)
    return getattr(target, "__qualname__", type(target).__qualname__)


def _signature_of(function: Callable[..., object]) -> inspect.Signature | None:
    """Return a function's signature, or `None` for a built-in function that has none.

    For a decorated function, it is the wrapper's signature, because a decorator may supply or convert arguments.
    """
    try:
        # By default, an annotation that is imported only for type checkers would raise `NameError`.
        signature = inspect.signature(function, follow_wrapped=False, annotation_format=annotationlib.Format.STRING)
    except ValueError:
        return None

    if hasattr(_without_partials(function), "__wrapped__"):
        # `functools.wraps` has replaced the wrapper's annotations with those of the function that it wraps.
        parameters = [parameter.replace(annotation=parameter.empty) for parameter in signature.parameters.values()]
        return signature.replace(parameters=parameters)

    try:
        return inspect.signature(function, follow_wrapped=False, eval_str=True)
    except NameError, AttributeError, SyntaxError, TypeError:
        # Some annotation is valid only for type checkers.
        return signature


def _annotated_type(parameter: inspect.Parameter) -> str:
    """Return the dotted name of a parameter's type without its type arguments, or "" if it has no such name."""
    annotation = parameter.annotation
    if not isinstance(annotation, str):
        origin = get_origin(annotation) or annotation
        return f"{origin.__module__}.{origin.__name__}" if isinstance(origin, type) else ""

    try:
        expression = ast.parse(annotation, mode="eval").body
    except SyntaxError:
        return ""
    if isinstance(expression, ast.Subscript):
        expression = expression.value
    return ast.unparse(expression) if isinstance(expression, ast.Name | ast.Attribute) else ""


def _check_importable(role: str, function: object, expected: str) -> None:
    """Raise `ConfigError` unless another process can import the function."""
    if not callable(function):
        raise ConfigError(f"{role}={function!r} is not valid: pass {expected}")

    problem = f"the {role} {_name(function)!r} cannot be imported by worker processes"
    reason = _why_not_importable(function)
    if reason is not None:
        raise ConfigError(f"{problem}: {reason}; {_IMPORT_ADVICE}")

    try:
        pickle.dumps(function)
    except Exception as error:
        raise ConfigError(f"{problem}: {error}; {_IMPORT_ADVICE}") from error


def _why_not_importable(function: object) -> str | None:
    """Explain the common mistakes, which `pickle` reports obscurely or not at all."""
    name = _name(function)
    if "<lambda>" in name:
        return "it is a lambda, which has no name to import it by"
    if "<locals>" in name:
        return "it is defined inside a function"
    if getattr(_without_partials(function), "__module__", "") != "__main__":
        return None

    main_module = sys.modules["__main__"]
    spec = getattr(main_module, "__spec__", None)
    if spec is None:
        file_name = getattr(main_module, "__file__", None)
        if file_name is None or file_name.startswith("<"):
            return "it was typed into an interpreter, whose module no other process can import"
    elif spec.name.rpartition(".")[2] == "__main__":
        return "it is in a `__main__.py`, which workers do not import, so it needs another module"
    return None
