"""The rules of a call: which earlier sends of its process it stores first, and what it does inside a transaction.

Each public method declares its kind with a decorator of this module, which applies both rules to its arguments:

    kind         first stores the sends                                      inside a transaction
    lookup       of its key, or raises their error                           goes through the transaction
    scan         that it could return, or raises their error                 is checked where it is consumed
    offsets      to its topic, or raises their error                         is allowed
    query        that its own scans could return                             is refused
    catch_up     to its topic, if necessary after making room for them       is refused
    follow       none, because it waits for new records                      is refused
    write        that its commit could overtake, and waits for them          is refused
    deletion     of its key, and waits for them                              is refused
    truncation   that it could delete, or raises their error                 is refused
    change       none                                                        is refused
    send         of its caller through other producers, and waits for them   is refused
    membership   to its topics, if it can                                    is allowed
    seek         the same                                                    is refused, if it commits
    iteration    the same, if it has an end                                  as `poll`, at each request
    poll         the same, before it waits                                   is refused, if it commits
    progress     all that hold back groups, and waits for them               is refused
    flush        all, or raises their error afterward                        is allowed
    backup       all, if it can                                              is allowed
    detached     none                                                        runs outside of it
    other        none                                                        is allowed

Sends are stuck in a full store. Deletions, groups and reads of stored offsets must still work there, because they make
room.

Some rules apply later than the call, each in one place. A write knows what it could overtake once it has its commit
(`before_commit`), and a send once it has its topic (`api.writing.producer_order`). An iterator counts in the
transaction that consumes it (`api.checked_reads`), and a group or a follower stores sends whenever it is about to wait.
Progress waits for sends wherever it is stored (`api.writing.unstored_sends`).

A task that takes a context may write directly, and the rules count those writes (`api.own_writes`). During asyncio's
attempt at a call, a rule that would have to wait raises `WouldWaitError` instead.
"""

import functools
import math
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from types import FunctionType
from typing import Any, Final, NamedTuple, cast

from kafkalite.api import enclosing, own_writes
from kafkalite.api.checked_reads import transaction_of
from kafkalite.api.enclosing import AFTER_THE_TRANSACTION, may_be_enclosed
from kafkalite.api.handle import DEFAULT_TIMEOUT
from kafkalite.api.writing import write_order
from kafkalite.api.writing.unstored_sends import Send, unstored_sends
from kafkalite.api.writing.write_order import EarlierSends
from kafkalite.backend.protocols import Backend, Commit
from kafkalite.errors import KafkaliteError
from kafkalite.runtime.noop import do_nothing
from kafkalite.system import lifecycle
from kafkalite.system.clock import Deadline, check_timeout


class Call(NamedTuple):
    """One call of a public method."""

    subject: Any
    """The method's object. It has a `_handle`, and if its kind stores sends, `_topic_names()`, which does not block."""
    name: str
    arguments: Mapping[str, Any]
    """Those that the caller has passed, by name. They are not validated yet."""
    advice: str
    run: Callable[[], Any]
    """Runs the method itself."""

    @property
    def backend(self) -> Backend:
        """The backend of the subject's store."""
        return cast("Backend", self.subject._handle.backend)


class Kind:
    """The two rules of some methods, and the decorator that declares them. None stands for no rule at the call."""

    def __init__(
        self,
        with_sends: Callable[[Call], Any] | None = None,
        in_transaction: Callable[[Call], Callable[[], Any] | None] | None = None,
        advice: str = AFTER_THE_TRANSACTION,
    ) -> None:
        self.with_sends = with_sends
        """Stores earlier sends, and returns the result of `Call.run`."""
        self.in_transaction = in_transaction
        """Raises, or may return what to run in place of the method and its other rule."""
        self.advice = advice
        """What to do instead, if a transaction refuses the call."""

    def advising(self, advice: str) -> Kind:
        """Return this kind with other advice."""
        return Kind(self.with_sends, self.in_transaction, advice)

    def declare[F: Callable[..., Any]](self, method: F) -> F:
        """Declare the kind of a method that is too hot for a wrapper, and calls `apply` itself."""
        vars(method)["kind"] = self
        return method

    def __call__[F: Callable[..., Any]](self, method: F) -> F:
        """Declare a method's kind, and return the method under its rules."""
        self.declare(method)
        if self.with_sends is None and self.in_transaction is None:
            return method
        names = method.__code__.co_varnames[1 : method.__code__.co_argcount]

        @functools.wraps(method)
        def ruled(subject: Any, /, *args: Any, **kwargs: Any) -> Any:
            sent_topics = unstored_sends.by_topic
            has_sends = self.with_sends and sent_topics and not sent_topics.keys().isdisjoint(subject._topic_names())
            if not has_sends and not (self.in_transaction and may_be_enclosed()):
                return method(subject, *args, **kwargs)

            arguments = dict(zip(names, args, strict=False), **kwargs)
            run = functools.partial(method, subject, *args, **kwargs)
            return self._apply(Call(subject, method.__name__, arguments, self.advice, run))

        vars(ruled)["is_needed"] = _may_any_rule_apply if self.with_sends else may_be_enclosed  # see `lifecycle.call`
        return cast("F", ruled)

    def _apply(self, call: Call) -> Any:
        if call.subject._handle.is_closed:
            return call.run()  # The method has the better error.
        if self.in_transaction is not None and may_be_enclosed():
            replacement = self.in_transaction(call)
            if replacement is not None:
                return replacement()
        if self.with_sends is not None and unstored_sends.by_topic:
            return self.with_sends(call)
        return call.run()


def _may_any_rule_apply() -> object:
    return unstored_sends.by_topic or may_be_enclosed()


def declared[C: type](cls: C) -> C:
    """Decorate a public class. Raises `TypeError` if one of its public methods or properties has no kind."""
    for name, member in vars(cls).items():
        function = member.fget if isinstance(member, property) else member
        if isinstance(function, FunctionType) and not name.startswith("_") and not hasattr(function, "kind"):
            raise TypeError(f"{cls.__name__}.{name} has no kind: decorate it with one from kafkalite.api.rules")
    return cls


def apply(method: Any, subject: Any, **arguments: Any) -> None:
    """Apply the rules of a blocking method, for a hot path or an asyncio method that does the rest in its own way."""
    if _may_any_rule_apply():
        method.kind._apply(Call(subject, method.__name__, arguments, method.kind.advice, do_nothing))


# Which earlier sends a call stores


def _sends_to_topics(call: Call) -> EarlierSends:
    return write_order.sends_to(call.backend, call.subject._topic_names())


def _sends_of_key(call: Call) -> EarlierSends:
    topic = call.subject
    key = call.arguments.get("key")
    if key is None:
        return EarlierSends(call.backend, {})  # The method refuses the call.
    return write_order.sends_to(call.backend, [topic.name], {topic._encoder.raw_key(key)})


def _sends_to_scan(call: Call) -> EarlierSends:
    """Return the sends that a read of a topic, or of a store's `topics`, could return."""
    arguments = call.arguments
    topics = arguments.get("topics")
    if arguments.get("key", ...) is not ... and arguments.get("until", "end") is not None:
        earlier = _sends_of_key(call)
    elif isinstance(topics, Collection):
        earlier = write_order.sends_to(call.backend, [str(getattr(topic, "name", topic)) for topic in topics])
    else:
        earlier = _sends_to_topics(call)

    partition = arguments.get("partition")
    if partition is not None:
        earlier.keep(lambda send: send.partition in (partition, None))

    # Partitions that `until` lacks are read to their ends, unless `start` is a mapping that lacks them too.
    start = arguments.get("start")
    until = arguments.get("until")
    if until == "earliest":
        _keep_below(earlier, call, {}, 0)
    elif isinstance(until, int):
        _keep_below(earlier, call, {}, until)
    elif isinstance(until, Mapping) and isinstance(start, Mapping):
        _keep_below(earlier, call, dict.fromkeys(start, math.inf) | dict(until), 0)
    elif isinstance(until, Mapping):
        _keep_below(earlier, call, until, math.inf)
    return earlier


def _keep_below(earlier: EarlierSends, call: Call, ends: Mapping[Any, Any], other_end: float) -> None:
    """Keep the sends that could get an offset below the end of their partition, which is in `ends` or `other_end`."""
    topics = call.backend.topics

    @functools.cache
    def open_partitions(topic_name: str) -> set[int]:
        call.subject._handle.before_lookup()
        state = topics.get(topic_name)
        partitions = set()
        for partition, (_, stored_end) in topics.bounds(state, range(state.partition_count)).items():
            end = ends.get(partition, other_end)
            if isinstance(end, int | float) and end > stored_end:
                partitions.add(partition)
        return partitions

    def could_be_below(send: Send) -> bool:
        partitions = open_partitions(send.topic_name)
        return bool(partitions) if send.partition is None else send.partition in partitions

    earlier.keep(could_be_below)


# How it stores them. Some of the methods are not guarded against signal handlers, so these functions are.


@lifecycle.call
def _store_or_raise(call: Call, earlier: EarlierSends, timeout: float | None = DEFAULT_TIMEOUT) -> None:
    if earlier.are_pending():
        call.subject._handle.before_waiting()
        earlier.store_or_raise(timeout)


@lifecycle.call
def _try_store(call: Call, earlier: EarlierSends) -> None:
    if earlier.are_pending():
        timeout = call.arguments.get("timeout")
        check_timeout(timeout)
        call.subject._handle.before_waiting()
        earlier.try_store(timeout)


def _after_key(call: Call) -> Any:
    _store_or_raise(call, _sends_of_key(call))
    return call.run()


def _after_scanned(call: Call) -> Any:
    earlier = _sends_to_scan(call)
    if call.arguments.get("start") == "latest" and not call.subject._handle.may_wait():
        # This blocks the event loop briefly. A reader that opened later would skip what is sent after this call.
        earlier.try_store(0)
    elif call.arguments.get("until", "end") is None or _is_for_follower(call):
        _try_store(call, earlier)
    else:
        _store_or_raise(call, earlier)
    return call.run()


def _after_topic(call: Call) -> Any:
    store = _try_store if _is_for_follower(call) else _store_or_raise
    store(call, _sends_to_topics(call))
    return call.run()


def _is_for_follower(call: Call) -> bool:
    return bool(getattr(call.subject, "_is_for_follower", False))


def _after_topics_if_possible(call: Call) -> Any:
    _try_store(call, _sends_to_topics(call))
    return call.run()


def _after_topics_if_finite(call: Call) -> Any:
    if call.arguments.get("until") == "end":
        return _after_topics_if_possible(call)
    return call.run()


def _after_waiting_for_key(call: Call) -> Any:
    _sends_of_key(call).store(Deadline(DEFAULT_TIMEOUT))
    return call.run()


def _after_truncated(call: Call) -> Any:
    before = call.arguments.get("before")
    if isinstance(before, Mapping):
        earlier = _sends_to_topics(call)
        _keep_below(earlier, call, before, 0)
        _store_or_raise(call, earlier)
    return call.run()


def _around_topics(call: Call) -> Any:
    """If the sends cannot be stored, first do the work without them. That may make room for them.

    The method returns nothing, or a count of its work.
    """
    timeout = call.arguments.get("timeout", DEFAULT_TIMEOUT)
    check_timeout(timeout)
    earlier = _sends_to_topics(call)
    try:
        _store_or_raise(call, earlier, timeout)
    except KafkaliteError:
        first_count = call.run()
        earlier.raise_failure()
        _store_or_raise(call, earlier, timeout)
        count = call.run()
        return None if count is None else first_count + count
    return call.run()


def _after_one_attempt(call: Call) -> Any:
    with suppress(KafkaliteError):
        _store_or_raise(call, _sends_to_topics(call))
    return call.run()


# What it does inside a transaction


def _look_up_in_transaction(call: Call) -> Callable[[], Any] | None:
    topic = call.subject
    scope = enclosing.scope_of(call.backend, or_task=True) if topic._has_checked_reads else None
    if scope is None or "key" not in call.arguments:
        return None

    topic._handle.before_waiting()
    transaction = transaction_of(scope)
    if transaction is None:
        return None

    def look_up() -> Any:
        with transaction._lock:
            # A thread that outlives the block may have waited for the commit.
            if transaction._scope.is_active():
                key = call.arguments["key"]
                is_in_task = scope.task_reads is not None
                return transaction._get(topic, key, call.arguments.get("partition"), is_tentative=is_in_task)
        return _after_key(call)

    return look_up


def _describe(call: Call) -> str:
    """Name a call as a program writes it."""
    subject = call.subject
    if hasattr(subject, "group_id"):
        return f"group.{call.name.lstrip('_')}()"
    if hasattr(subject, "key_serde"):
        return f"{call.name}() on topic {subject.name!r}"
    return f"{call.name}()"


def _refuse_write(call: Call) -> None:
    enclosing.refuse_write(call.backend, _describe(call), call.advice)


def _refuse_deletion(call: Call) -> None:
    _refuse_write(call)
    topic = call.subject
    key = call.arguments.get("key")
    own_writes.record_deletion(call.backend, topic.name, None if key is None else topic._encoder.raw_key(key))


def _refuse_send(call: Call) -> None:
    # The producer's own transaction has another error, because `autocommit` would not help there.
    if call.subject._transaction is None:
        enclosing.refuse_write(call.backend, f"producer.{call.name}()", f"use tx.{call.name}(topic, …)")


def _refuse_progress(call: Call) -> None:
    # Likewise for the transaction that holds the group's offsets.
    if not call.subject._is_in_transaction():
        _refuse_write(call)
    enclosing.refuse_progress_in_iterable(call.subject.group_id)


def _refuse_committing_seek(call: Call) -> None:
    if call.subject._confirms_itself():
        enclosing.refuse_write(call.backend, "the commit of group.seek()")


def _refuse_committing_poll(call: Call) -> None:
    if call.subject._confirms_itself():
        enclosing.refuse_delivery(call.backend, call.subject.group_id)


def _refuse_query(call: Call) -> Callable[[], Any]:
    enclosing.refuse_read(call.backend, "the result of an SQL query")

    def run() -> Any:
        # In a task, the query counts as a scan of its topics, whichever reads and lookups it makes.
        result = _detach(call)()
        scans = result._scans if call.name == "sql" else ()
        if scans and (transaction := transaction_of(enclosing.scope_of(call.backend, or_task=True))):
            with transaction._lock:
                for extent in scans:
                    transaction._count_scan(extent)
        return result

    return run


def _refuse_projection(call: Call) -> None:
    enclosing.refuse_read(call.backend, f"projection {call.subject.name!r}")


def _detach(call: Call) -> Callable[[], Any]:
    def run() -> Any:
        with enclosing.suspended():
            return call.run()

    return run


# The kinds

lookup: Final = Kind(_after_key, _look_up_in_transaction)
scan: Final = Kind(_after_scanned)
offsets: Final = Kind(_after_topic)
query: Final = Kind(None, _refuse_query)
catch_up: Final = Kind(_around_topics, _refuse_projection)
follow: Final = Kind(None, _refuse_projection)
write: Final = Kind(None, _refuse_write)
deletion: Final = Kind(_after_waiting_for_key, _refuse_deletion)
truncation: Final = Kind(_after_truncated, _refuse_deletion)
change: Final = Kind(None, _refuse_write)
send: Final = Kind(None, _refuse_send)
membership: Final = Kind(_after_topics_if_possible)
seek: Final = Kind(_after_topics_if_possible, _refuse_committing_seek)
iteration: Final = Kind(_after_topics_if_finite)
poll: Final = Kind(None, _refuse_committing_poll)
progress: Final = Kind(None, _refuse_progress)
flush: Final = Kind(_around_topics)
backup: Final = Kind(_after_one_attempt)
detached: Final = Kind(None, _detach)
other: Final = Kind()


def before_commit(backend: Backend, commit: Commit, deadline: Deadline) -> None:
    """Store the sends that a write or a transaction must not overtake. Raises `KafkaTimeoutError`."""
    if unstored_sends.by_topic:
        write_order.sends_before(backend, commit).store(deadline)
