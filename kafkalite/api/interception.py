"""The interceptors of this process, and the calls that run them. `kafkalite.interceptors` is the public part.

An interceptor is the application's code, and only observes. So every call of one is guarded: its exception is logged,
and changes neither what is sent nor the outcome of an attempt.

Hot paths test `send_hooks` or `installed` before they call anything here. Both are changed only in place.
"""

import pickle
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from contextvars import Context, ContextVar, copy_context
from typing import Any, Final, NamedTuple, Self, TypeVar

from kafkalite.api import enclosing
from kafkalite.errors import SerializationError
from kafkalite.formats.records.native import HeaderTuple
from kafkalite.model import Record
from kafkalite.runtime import interrupts
from kafkalite.runtime.log import rarely

T = TypeVar("T")


class SendInfo(NamedTuple):
    """One call that sends records or enqueues a task.

    Attributes:
        destination: The name of the topic, or of the task's queue.
        record_count: The number of records that get the headers. It is 1 for a task.
        task_name: The task's name, or `None` for records.
        task_id: The task's id, or `None` for records.
    """

    destination: str
    record_count: int = 1
    task_name: str | None = None
    task_id: str | None = None


class AttemptInfo(NamedTuple):
    """One call of a pool's handler, or one run of a task.

    Attributes:
        source: The name of the topic, or of the task's queue.
        number: Which attempt this is, counted from 1.
        group_id: The pool's consumer group or share group, or `None` for a task.
        partition: The partition of the records, or `None` for a task.
        offset: The offset of the first record, or `None` for a task.
        records: The handler's record, or all records of its batch. It is empty for a task, and in `on_failure`.
        task_name: The task's name, or `None` for a handler.
        task_id: The task's id, or `None` for a handler.
        task_headers: The headers that `on_send` added when the task was enqueued.
    """

    source: str
    number: int
    group_id: str | None = None
    partition: int | None = None
    offset: int | None = None
    records: Sequence[Record[Any, Any]] = ()
    task_name: str | None = None
    task_id: str | None = None
    task_headers: HeaderTuple = ()


SendHook = Callable[[SendInfo], Mapping[str, str | bytes] | None]
AttemptHook = Callable[[AttemptInfo], AbstractContextManager[object]]
FailureHook = Callable[[AttemptInfo, BaseException], object]


class Interceptor(NamedTuple):
    """The functions that were added under one name."""

    on_send: SendHook | None
    around_attempt: AttemptHook | None
    on_failure: FailureHook | None


installed: Final[dict[str, Interceptor]] = {}
"""By name, in the order in which they run."""
send_hooks: Final[list[tuple[str, SendHook]]] = []
"""The name and the `on_send` of each interceptor that has one."""

_TRACE_ID: Final = slice(3, 35)
"""The trace's id in W3C's header `traceparent`, whose format is `VERSION-TRACE-SPAN-FLAGS`."""

_is_in_send_hook: Final = ContextVar("kafkalite.is_in_send_hook", default=False)


def install(name: str, interceptor: Interceptor | None) -> None:
    """Add or replace an interceptor, or remove it with None."""
    if interceptor is None:
        installed.pop(name, None)
    else:
        installed[name] = interceptor
    send_hooks[:] = [(name, hooks.on_send) for name, hooks in installed.copy().items() if hooks.on_send is not None]


@contextmanager
def _calling_hook(name: str, hook: str) -> Iterator[None]:
    """Run an interceptor's hook outside the application's transactions, and log its error instead of raising it."""
    with enclosing.suspended():
        try:
            yield
        except Exception:  # noqa: BLE001  (an interceptor may raise anything)
            interrupts.reraise()
            rarely.exception("%s of the interceptor %r failed, and was skipped", hook, name)


# Sending


def add_headers(topic: str, own_headers: list[HeaderTuple]) -> list[HeaderTuple]:
    """Return the headers of each record of one send, followed by those that the interceptors add."""
    additions = headers_for(SendInfo(topic, len(own_headers)))
    return [with_additions(headers, additions) for headers in own_headers]


def headers_for(send: SendInfo) -> list[HeaderTuple]:
    """Return the headers that each interceptor adds to a send."""
    # An interceptor, or a log handler that reports its error, may send records too. That must not recurse.
    if _is_in_send_hook.get():
        return []

    additions = []
    token = _is_in_send_hook.set(True)
    try:
        for name, on_send in send_hooks.copy():
            with _calling_hook(name, "on_send"):
                headers = on_send(send)
                if headers:
                    additions.append(_encoded(headers))
    finally:
        _is_in_send_hook.reset(token)
    return additions


def _encoded(headers: Mapping[str, str | bytes]) -> HeaderTuple:
    """Convert the headers that an interceptor has returned to those of a record. Raises `SerializationError`."""
    pairs = []
    for name, value in headers.items():
        data = value.encode() if isinstance(value, str) else value
        # Apache Kafka's client cannot send a name with a null character, which must not make the whole send fail.
        if type(name) is not str or not name.isprintable() or type(data) is not bytes:
            raise SerializationError(f"the header {name!r} is not valid: return a dict from str to str or bytes")
        pairs.append((name, data))
    return tuple(pairs)


def with_additions(headers: HeaderTuple, additions: Sequence[HeaderTuple]) -> HeaderTuple:
    """Append the results of `headers_for` to a record's own headers.

    An interceptor's headers belong together, like `traceparent` and `tracestate`. So if the record has any of them
    already, it gets none. The exception is a `traceparent` of the same trace, which was forwarded from an earlier
    record, and would make the next span a child of that record's send.
    """
    own_names = {name for name, _ in headers}
    for addition in additions:
        if own_names.isdisjoint(name for name, _ in addition):
            headers += addition
        elif _is_same_trace(headers, addition):
            replaced_names = {"tracestate", *(name for name, _ in addition)}
            headers = tuple(header for header in headers if header[0] not in replaced_names) + addition
    return headers


def _is_same_trace(headers: HeaderTuple, other_headers: HeaderTuple) -> bool:
    traceparent = dict(headers).get("traceparent")
    other_traceparent = dict(other_headers).get("traceparent")
    if not traceparent or not other_traceparent:
        return False
    return traceparent[_TRACE_ID] == other_traceparent[_TRACE_ID]


# Attempts


class Interception:
    """The `around_attempt` blocks of all interceptors, for one attempt. Use it as a `with` block, or call both ends.

    What follows from an attempt is decided after these blocks have ended, and in a pool by another thread. That work
    runs in `context`, so that log handlers and `on_failure` see the attempt's own span and user.
    """

    def __init__(self, attempt: AttemptInfo) -> None:
        self._attempt = attempt
        self._blocks: list[tuple[str, AbstractContextManager[object]]] = []
        self.context: Context | None = None
        """After `end`, if there are interceptors: the context variables as the attempt has left them in the blocks."""

    def begin(self) -> None:
        for name, interceptor in installed.copy().items():
            if interceptor.around_attempt is not None:
                with _calling_hook(name, "around_attempt"):
                    block = interceptor.around_attempt(self._attempt)
                    block.__enter__()
                    self._blocks.append((name, block))

    def end(self, error: BaseException | None) -> None:
        """Exit the blocks, which see the attempt's exception but cannot suppress it."""
        if not installed and not self._blocks:
            return
        with enclosing.suspended():
            self.context = copy_context()
        traceback = None if error is None else error.__traceback__
        kind = None if error is None else type(error)

        while self._blocks:
            name, block = self._blocks.pop()
            with _calling_hook(name, "around_attempt"):
                _exit(block, kind, error, traceback)
            if error is not None:
                BaseException.with_traceback(
                    error, traceback
                )  # A generator that it was thrown into has added its own frames.

    def follow_up(self, function: Callable[..., T], *arguments: object) -> T:
        """Call a function that deals with the attempt's outcome, in `context` if there is one."""
        if self.context is None:
            return function(*arguments)
        return self.context.run(function, *arguments)

    def __enter__(self) -> Self:
        self.begin()
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self.end(error)


def _exit(
    block: AbstractContextManager[object],
    kind: type[BaseException] | None,
    error: BaseException | None,
    traceback: Any,
) -> None:
    try:
        block.__exit__(kind, error, traceback)
    except BaseException as raised:
        if raised is not error:  # Raising the attempt's exception again is not the interceptor's failure.
            raise


def report_failure(attempt: AttemptInfo, error: BaseException) -> None:
    """Tell the interceptors that a record or a task has failed permanently."""
    for name, interceptor in installed.copy().items():
        if interceptor.on_failure is not None:
            with _calling_hook(name, "on_failure"):
                interceptor.on_failure(attempt, error)


# Workers


def pickle_all() -> dict[str, bytes]:
    """Return the interceptors by name, for `adopt` in a worker. One that cannot be pickled has no bytes."""
    pickles = dict.fromkeys(installed, b"")
    for name, interceptor in installed.copy().items():
        with interrupts.suppress(Exception):
            pickles[name] = pickle.dumps(interceptor)
    return pickles


def adopt(pickles: Mapping[str, bytes]) -> None:
    """Install the interceptors of a worker's pool, except those that the worker has added itself."""
    for name, data in pickles.items():
        if name in installed:
            continue

        with interrupts.suppress(Exception):
            interceptor = pickle.loads(data)  # noqa: S301  (the worker's own parent has pickled it)
            install(name, installed.get(name, interceptor))  # Importing its module may have added it.
        if name not in installed:
            # A warning is printed even if the worker's log is not configured.
            warnings.warn(
                f"this worker lacks the interceptor {name!r}, because it cannot import its functions: define them at "
                "the top level of a module, or add the interceptor in a module that workers import",
                RuntimeWarning,
                stacklevel=1,
            )
