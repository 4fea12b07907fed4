"""Interceptors: functions that add headers to whatever is sent, and that run around each attempt at a record or task.

    from kafkalite import interceptors

    interceptors.add("origin", on_send=lambda send: {"origin": "checkout"})

They correspond to Kafka's `interceptor.classes` (KIP-42), but apply to all stores of a process.
"""

from kafkalite.api import interception
from kafkalite.api.interception import AttemptHook, AttemptInfo, FailureHook, Interceptor, SendHook, SendInfo
from kafkalite.errors import ConfigError

__all__ = ["AttemptInfo", "SendInfo", "add", "remove"]


def add(
    name: str,
    *,
    on_send: SendHook | None = None,
    around_attempt: AttemptHook | None = None,
    on_failure: FailureHook | None = None,
) -> None:
    """Add an interceptor to this process, and to the workers of the pools that it starts afterward.

    Interceptors run in the order in which they were added. An exception from one is logged, and has no other effect.
    They are plain functions, also with asyncio, so they should not block. Workers get them by pickling, unless their
    own imports add one with the same name.

    Args:
        name: Identifies the interceptor. An earlier one with this name is replaced.
        on_send: Gets a `SendInfo` for each call that appends, sends or enqueues, in the caller's context. It returns
            the headers to add, as a dict from `str` to `str` or `bytes`, or `None`. A record that already has one of
            those names gets none of them, unless both have a `traceparent` of the same trace: then they replace the
            record's. It is not called for copies, such as dead letters and a mirror's records, or for topics whose
            names start with `_`.
        around_attempt: Gets an `AttemptInfo` for each call of a pool's handler and each run of a task. It returns a
            context manager, in which that call runs. The context manager sees the call's exception, and cannot
            suppress it.
        on_failure: Gets an `AttemptInfo` and the exception when a pool gives up on a record, or a task becomes FAILED
            without being canceled. It sees the context variables of the last attempt, if that raised the exception.

    Raises:
        ConfigError: `name` is not a `str`, or an argument is not a plain function, or there is none.
    """
    import inspect  # noqa: PLC0415  (slow to import)

    if not isinstance(name, str):
        raise ConfigError(f"name={name!r} is not valid: pass a str, and then the functions by keyword")

    interceptor = Interceptor(on_send, around_attempt, on_failure)
    functions = {hook: function for hook, function in interceptor._asdict().items() if function is not None}
    if not functions:
        raise ConfigError(f"the interceptor {name!r} has no function: pass on_send=, around_attempt= or on_failure=")

    for hook, function in functions.items():
        if not callable(function) or inspect.iscoroutinefunction(function):
            raise ConfigError(f"{hook}={function!r} is not valid: pass a function that is not `async def`")
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(inspect.unwrap(function)):
            raise ConfigError(
                f"{hook}={function!r} is not valid: only around_attempt can have a `yield`, in a plain function with "
                "the decorator @contextlib.contextmanager"
            )
    interception.install(name, interceptor)


def remove(name: str) -> None:
    """Remove an interceptor from this process, if it has one with this name. Running workers keep theirs.

    Args:
        name: The name that was passed to `add`.
    """
    interception.install(name, None)
