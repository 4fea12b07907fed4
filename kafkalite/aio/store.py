"""Store: an open store for asyncio, as a thin wrapper around the blocking one.

Calls that take a lock or flush run in threads; index lookups run in the event loop. One loop at a time may use a store.
"""

import asyncio
import contextlib
import os
import re
import weakref
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from typing import Any, Self, TypeVar, Unpack, overload

from kafkalite import config as settings_table
from kafkalite.aio.admin import Admin
from kafkalite.aio.consumer_group import ConsumerGroup
from kafkalite.aio.context import Context
from kafkalite.aio.feeds import ThreadFeed
from kafkalite.aio.forwarding import in_thread
from kafkalite.aio.producer import Producer
from kafkalite.aio.query_result import QueryResult, with_columns
from kafkalite.aio.reading import RecordIterator
from kafkalite.aio.share_group import ShareGroup
from kafkalite.aio.topic import Topic, handle_of
from kafkalite.aio.transaction import Transaction
from kafkalite.aio.twins import twin_of, with_blocking_parameters
from kafkalite.api import rules, topic_reads
from kafkalite.api import share_group as sync_share_group
from kafkalite.api import store as sync
from kafkalite.api.checked_reads import OpenRead
from kafkalite.api.enclosing import Suspension
from kafkalite.api.groups.subscription import given_group_settings, subscription
from kafkalite.api.handle import DEFAULT_TIMEOUT
from kafkalite.api.options import GroupOptions, ShareOptions, TopicOptions
from kafkalite.backend.protocols import Commit, Writer
from kafkalite.config import ConfigMapping, ProducerSettings
from kafkalite.errors import ClosedError, ConfigError, noted_on
from kafkalite.formats.serde import Serde, resolve, resolve_key
from kafkalite.formats.serde.hints import TypeForm
from kafkalite.local.writer import LocalWriter
from kafkalite.model import Position, Progress, Raw, Record, Until
from kafkalite.reports import BackupReport, CheckReport, CompactReport
from kafkalite.runtime.habits import AnswersHabits
from kafkalite.runtime.scalars import accepts_numpy
from kafkalite.system import forking
from kafkalite.system.loop.batching import BatchQueue
from kafkalite.system.loop.threads import MAINTENANCE, Threads, call_in_loop, in_this_context, outcome
from kafkalite.system.loop.waiting import nothing_yet

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")

_GroupOptions = GroupOptions["ConsumerGroup[Any, Any]"]
_ShareOptions = ShareOptions[Topic[Any, Any]]
_Child = Producer | Transaction | ConsumerGroup[Any, Any] | ShareGroup[Any, Any]
"""An object that is closed with the store that created it."""


@accepts_numpy
@twin_of(sync.Store)
class Store(metaclass=AnswersHabits, built_from=sync.Store):
    """An open store, returned by `kafkalite.aio.connect`. The tasks of one event loop at a time may share it.

    Closing it closes the producers, transactions and groups created from it, and waiting iterators raise `ClosedError`.

    Methods raise `ClosedError` once the store is closed, and `StorePermissionError` if they write to a read-only store
    or an ACL denies access. Over `kafka://`, any call that contacts a broker can raise `KafkaTimeoutError`. Like
    the reads of a `Topic`, `read` and `sql` first store the sends that this process has buffered for their topics.

    Canceling a task does not stop a call that it has started, unless the method says otherwise.
    """

    def __init__(self, store: sync.Store, threads: Threads | None = None) -> None:
        if threads is None:
            threads = Threads()
        self._sync = store
        self._context = Context(store, threads)

        writer = store._handle.writer
        self._appender = self._new_queue(partial(_commit_all, writer))
        """Collects the concurrent appends to all topics, and commits them together in a thread."""
        self._shared_commits = None
        """The same for transactions. A server combines the commits of a connection's transactions itself."""
        if isinstance(writer, LocalWriter):
            self._shared_commits = self._new_queue(writer.commit_transactions)

        self._children: weakref.WeakSet[_Child] = weakref.WeakSet()
        self._closing: Future[None] | None = None
        """The outcome of closing the blocking store, once that has started."""

    def _new_queue(
        self, commit_all: Callable[[Sequence[Commit]], Sequence[BaseException | None]]
    ) -> BatchQueue[Commit, None]:
        queue: BatchQueue[Commit, None] = BatchQueue(commit_all, self._context.threads)
        forking.reset_in_child(queue.reset)
        # Closing the blocking store commits what is still queued, whoever closes it.
        sync.close_with(self._sync, queue)
        return queue

    @property
    def path(self) -> Path:
        """The path of the store's file or directory. Raises `UnsupportedError` for a `kafka://` connection."""
        return self._sync.path

    @property
    def location(self) -> str:
        """The store's path or URL."""
        return self._sync.location

    @property
    def admin(self) -> Admin:
        """The administration of this store: users, ACLs, groups, brokers and statistics."""
        return Admin(self)

    def __repr__(self) -> str:
        state = ", closed" if self._context.is_closed else ""
        return f"<aio.Store {self.location!r}{state}>"

    def __reduce__(self) -> tuple[Any, ...]:
        # The blocking store is pickled as a function that opens it again. The copy gets threads of its own.
        return type(self), (self._sync,)

    async def __aenter__(self) -> Self:
        self._context.check_open()
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        with noted_on(error, "closing the store"):
            await self.close()

    def _checked_sync(self) -> sync.Store:
        """Return the blocking store, or raise `ClosedError` if it is closed."""
        self._context.check_open()
        return self._sync

    # Topics

    # Unions need overloads of their own: mypy recognizes a TypeForm only if it is a parameter's whole type.
    @overload
    async def topic(self, name: str, **options: Unpack[TopicOptions]) -> Topic[bytes, Raw]: ...
    @overload
    async def topic(
        self, name: str, *, value: type[V] | Serde[V], **options: Unpack[TopicOptions]
    ) -> Topic[bytes, V]: ...
    @overload
    async def topic(self, name: str, *, value: "TypeForm[V]", **options: Unpack[TopicOptions]) -> Topic[bytes, V]: ...
    @overload
    async def topic(self, name: str, *, key: type[K] | Serde[K], **options: Unpack[TopicOptions]) -> Topic[K, Raw]: ...
    @overload
    async def topic(
        self, name: str, *, key: type[K] | Serde[K], value: type[V] | Serde[V], **options: Unpack[TopicOptions]
    ) -> Topic[K, V]: ...
    @overload
    async def topic(
        self, name: str, *, key: type[K] | Serde[K], value: "TypeForm[V]", **options: Unpack[TopicOptions]
    ) -> Topic[K, V]: ...
    @with_blocking_parameters
    async def topic(self, name: str, **options: Any) -> Topic[Any, Any]:
        """Return a topic, creating it if necessary.

        The rest is as in `kafkalite.Store.topic`.

        Canceling the task does not stop the operation.
        """
        open_topic = partial(self._checked_sync().topic, name, **options)
        return Topic(self, await self._context.threads.call(open_topic))

    topics = in_thread(sync.Store.topics)
    delete_topic = in_thread(sync.Store.delete_topic)

    # Reading

    def read(
        self, topics: Sequence[str | Topic[Any, Any]], *, start: Position = "earliest", until: Until = "end"
    ) -> AsyncIterator[Record[Any, Any]]:
        """Read multiple topics without a consumer group.

        The rest is as in `kafkalite.Store.read`.

        Canceling a task that is waiting for the next record does not skip any record.

        Returns:
            An asynchronous iterator of records, ordered within each partition. It behaves like the one from
            `Topic.read`.
        """
        self._context.check_open()
        if isinstance(topics, str | bytes | Topic):
            raise ConfigError(f"topics={topics!r} is a single topic: pass [{topics!r}]")

        handles = [handle_of(topic) for topic in topics]

        def open_read() -> OpenRead:
            # With `nothing_yet`, the reader raises instead of sleeping, and the iterator waits in the event loop.
            own_topics = [self._sync._own_topic(topic) for topic in handles]
            return topic_reads.open_topics(self._context.backend, own_topics, start, until, nothing_yet)

        apply_rules = partial(rules.apply, sync.Store.read, self._sync, topics=handles, start=start, until=until)
        followed = [topic if isinstance(topic, str) else topic.name for topic in handles if until is None]
        return RecordIterator(self, apply_rules, open_read, followed=followed)

    async def sql(
        self,
        query: str,
        parameters: "Sequence[object] | Mapping[str, object]" = (),
        *,
        topics: Sequence[Topic[Any, Any]] = (),
    ) -> QueryResult:
        """Run an SQL query over topics with DuckDB: `SELECT item, count(*) FROM orders GROUP BY item`.

        The rest is as in `kafkalite.Store.sql`.

        The query runs in a dedicated thread. Canceling the task does not interrupt that thread.

        Returns:
            The result. Iterate over it with `async for`, or await `arrow()`, `df()` (pandas) or `pl()` (Polars).
        """
        self._context.check_open()
        handles = [handle_of(topic) for topic in topics]

        # The feed's first `take` runs the statement in a dedicated thread. It also determines the column names there,
        # so that `QueryResult.columns` does not block the loop.
        feed = ThreadFeed(self._context, in_this_context(partial(self._sync.sql, query, parameters, topics=handles)))
        result = await feed.take(with_columns)
        return QueryResult(feed, result)

    # Producers

    def producer(self, *, config: ConfigMapping | None = None, **settings: Unpack[ProducerSettings]) -> Producer:
        """Create a producer, which sends records in batches.

        `linger_ms` defaults to 0, because records sent in the same event loop iteration already share a commit. The
        producer claims its `transactional_id` (KIP-98) when it is entered, or otherwise at its first transaction.

        Its arguments and errors are as in `kafkalite.Store.producer`.

        Returns:
            The producer. Close it, or use it with `async with`.
        """
        self._checked_sync()._handle.check_writable()
        explicit_settings = settings_table.given("producer", settings, config)
        producer_settings = sync.producer_settings(self._context.backend, {"linger_ms": 0.0} | explicit_settings, None)

        producer = Producer(self._context, producer_settings)
        self._children.add(producer)
        return producer

    def transaction(self, group: ConsumerGroup[Any, Any] | None = None) -> Transaction:
        """Create a transaction without a producer. Any number of threads and tasks may each have one open.

        The rest is as in `kafkalite.Store.transaction`.

        Returns:
            A transaction for one `async with` block, which commits when the block exits and aborts if the task is
            canceled inside it. See `Transaction` for its errors.
        """
        self._context.check_open()
        transaction = Transaction(self._context, self._sync.transaction, group, self._shared_commits)
        self._children.add(transaction)
        return transaction

    def autocommit(self) -> Suspension:
        """Let the calls in a `with` block bypass this store's enclosing transaction, as for a log or a rate limit.

        The rest is as in `kafkalite.Store.autocommit`.

        Returns:
            A context manager for one `with` or `async with` block.
        """
        return Suspension(self._context.backend, is_autocommit=True)

    # Groups

    @overload
    def consumer_group(
        self, group_id: str, topics: Topic[K, V] | Sequence[Topic[K, V]], **options: Unpack[_GroupOptions]
    ) -> ConsumerGroup[K, V]: ...
    @overload
    def consumer_group(
        self,
        group_id: str,
        topics: str | re.Pattern[str] | Sequence[str | re.Pattern[str]],
        **options: Unpack[_GroupOptions],
    ) -> ConsumerGroup[bytes, Raw]: ...
    @overload
    def consumer_group(
        self,
        group_id: str,
        topics: str | re.Pattern[str] | Sequence[str | re.Pattern[str]],
        *,
        key: type[K] | Serde[K],
        value: type[V] | Serde[V],
        **options: Unpack[_GroupOptions],
    ) -> ConsumerGroup[K, V]: ...
    @overload
    def consumer_group(
        self,
        group_id: str,
        topics: str | re.Pattern[str] | Sequence[str | re.Pattern[str]],
        *,
        key: type[K] | Serde[K],
        value: "TypeForm[V]",
        **options: Unpack[_GroupOptions],
    ) -> ConsumerGroup[K, V]: ...
    @overload
    def consumer_group(
        self, group_id: str, topics: Sequence[Topic[Any, Any] | str | re.Pattern[str]], **options: Unpack[_GroupOptions]
    ) -> ConsumerGroup[Any, Any]: ...
    @with_blocking_parameters
    def consumer_group(self, group_id: str, topics: Any, **options: Any) -> ConsumerGroup[Any, Any]:
        """Create a member of a consumer group. The group divides the topics' partitions among its members.

        Callbacks are functions or coroutine functions, and run in the event loop as `callback(group, partitions)`
        (Kafka's `ConsumerRebalanceListener`). They may await the group's methods, such as `commit` and `seek`.

        Its arguments and errors are as in `kafkalite.Store.consumer_group`.

        Returns:
            A member that joins the group when its `async with` block is entered. See `ConsumerGroup.join` for those
            errors.
        """
        self._checked_sync()._handle.check_writable()

        if isinstance(topics, str) or not isinstance(topics, Iterable):
            topics = [topics]
        # `handle_of` would reject patterns. `subscription` validates whatever is not a topic handle.
        handles = [topic._sync if isinstance(topic, Topic) else topic for topic in topics]
        subscribed = subscription(handles, resolve_key(options.pop("key", None)), resolve(options.pop("value", None)))
        callbacks = (options.pop("on_assigned", None), options.pop("on_revoked", None), options.pop("on_lost", None))
        config = options.pop("config", None)
        settings = given_group_settings(options, config)

        group: ConsumerGroup[Any, Any] = ConsumerGroup(self._context, group_id, subscribed, settings, callbacks)
        self._children.add(group)
        return group

    @overload
    def share_group(
        self, group_id: str, topics: Topic[K, V] | Sequence[Topic[K, V]], **options: Unpack[_ShareOptions]
    ) -> ShareGroup[K, V]: ...
    @overload
    def share_group(
        self, group_id: str, topics: str | Sequence[str], **options: Unpack[_ShareOptions]
    ) -> ShareGroup[bytes, Raw]: ...
    @overload
    def share_group(
        self, group_id: str, topics: Sequence[str | Topic[Any, Any]], **options: Unpack[_ShareOptions]
    ) -> ShareGroup[Any, Any]: ...
    @with_blocking_parameters
    def share_group(self, group_id: str, topics: Any, **options: Any) -> ShareGroup[Any, Any]:
        """Return a member of a share group: a job queue over topics (KIP-932).

        A new group starts at the first record. On Apache Kafka, limits that are set must equal those that the cluster
        applies to the group. Errors that require a lookup in the store are raised when the block is entered.

        Its arguments and errors are as in `kafkalite.Store.share_group`.

        Returns:
            A member that joins the group when its `async with` block is entered.
        """
        self._checked_sync()._handle.check_writable()
        dead_letter = options.pop("dead_letter", None)
        sync_share_group.check_settings(group_id, **options)
        handles = [handle_of(topic) for topic in sync_share_group.topic_list(topics)]
        if dead_letter is not None:
            options["dead_letter"] = handle_of(dead_letter)

        create_blocking_member = partial(self._sync.share_group, group_id, handles, **options)
        group: ShareGroup[Any, Any] = ShareGroup(self._context, group_id, create_blocking_member)
        self._children.add(group)
        return group

    # The store as a whole

    alter = in_thread(sync.Store.alter)

    @property
    def settings(self) -> Mapping[str, Any]:
        """The store's current settings, including `durability`. Raises `UnsupportedError` on Apache Kafka.

        Over `kafka://`, this returns the most recently fetched values, so that it does not block.
        """
        self._context.check_open()
        return self._context.backend.admin.settings(may_block=False)

    ping = in_thread(sync.Store.ping, MAINTENANCE)
    flush = in_thread(sync.Store.flush)

    async def check(self, *, progress: Progress | None = None) -> CheckReport:
        """Verify the whole journal and compare the index with it. Other processes may keep writing.

        The rest is as in `kafkalite.Store.check`.

        Canceling the task stops the check at its next progress report.

        Args:
            progress: Called in the event loop as `progress(done, total)`, counted in bytes. If it raises, the check
                stops.
        """
        return await self._run_maintenance(progress, lambda relay: self._sync.check(progress=relay))

    async def backup(self, path: str | os.PathLike[str], *, progress: Progress | None = None) -> BackupReport:
        """Copy the whole store to a new location while it is in use.

        The rest is as in `kafkalite.Store.backup`.

        Canceling the task stops the backup at its next progress report and removes its files.

        Args:
            path: The destination, which must not exist. It selects a single file or a directory as in `connect`, so a
                backup can also convert between the two layouts.
            progress: Called in the event loop as `progress(done, total)`, counted in bytes. If it raises, the backup
                stops.
        """
        return await self._run_maintenance(progress, lambda relay: self._sync.backup(path, progress=relay))

    async def compact(self, *, purge: bool = False, progress: Progress | None = None) -> CompactReport:
        """Apply retention, compact topics, merge small batches and reclaim disk space now, like the background cleaner.

        The rest is as in `kafkalite.Store.compact`.

        Canceling the task stops the cleaner at its next progress report. The next call continues from there.

        Args:
            purge: Also erase all removed records from the store's files, on all replicas. This reads the whole store,
                and rewrites the segments that hold such records. Afterward no removed value or header is in any of
                these files, unless the result has `problems`. Its `notes` say which keys remain until a `vacuum`.
            progress: Called in the event loop as `progress(done, total)`, counted in partitions, and then for a
                purge in segments. If it raises, cleaning stops. It is not called on a `kafka://` connection.
        """
        return await self._run_maintenance(progress, lambda relay: self._sync.compact(purge=purge, progress=relay))

    async def _run_maintenance(self, progress: Progress | None, work: Callable[[Progress], T]) -> T:
        """Run `work` in a thread, and pass it a callback that relays its progress to the event loop.

        A thread cannot be canceled. So if the task is, that callback stops the work by raising an error.
        """
        self._context.check_open()
        relay = _ProgressRelay(asyncio.get_running_loop(), progress)
        try:
            return await self._context.threads.call(lambda: work(relay), pool=MAINTENANCE)
        except asyncio.CancelledError, GeneratorExit:
            relay.error = ClosedError("the task that started this operation was canceled")
            raise

    async def close(self) -> None:
        """Flush and close the store, along with its producers and groups. Calling it again does nothing.

        Canceling the task does not stop it: the cancellation is raised after the store has closed. A second
        cancellation is raised immediately.

        Its arguments and errors are as in `kafkalite.Store.close`.
        """
        if self._closing is not None:
            await outcome(self._closing)
            return

        # The stack closes the children first and the store last, even if one of them raises or the task is canceled.
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(self._close_blocking_store)
            for child in list(self._children):
                stack.push_async_callback(child.close)
            # This runs before any of them. It refuses new calls, and wakes the tasks that wait for records.
            self._context.close()

    async def _close_blocking_store(self) -> None:
        """Close the blocking store in a thread, as the last work that the pools accept, and wait for the outcome."""
        # Another task's `close` may have come first, while this one was closing the children.
        if self._closing is None:
            self._closing = self._context.threads.start(self._sync.close)
            self._context.threads.close()
        await outcome(self._closing)


def _commit_all(writer: Writer, operations: Sequence[Commit]) -> list[BaseException | None]:
    """Commit operations with a shared flush, and return the error of each, or None for a success."""
    try:
        writer.commit_all(operations, DEFAULT_TIMEOUT)
    except BaseException as failure:  # noqa: BLE001  (raised in every task)
        # An error that the writer raises applies to every operation that has none of its own.
        return [operation.error or failure for operation in operations]
    return [operation.error for operation in operations]


class _ProgressRelay:
    """A progress callback for a maintenance thread, which has the event loop call the user's callback."""

    def __init__(self, loop: asyncio.AbstractEventLoop, progress: Progress | None) -> None:
        self.error: Exception | None = None
        """If set, the thread's next report raises this error, which stops its work."""
        self._loop = loop
        self._progress = progress

    def __call__(self, completed: int, total: int) -> None:
        if self.error is not None:
            raise self.error
        if self._progress is not None:
            call_in_loop(self._loop, self._report_in_loop, self._progress, completed, total)

    def _report_in_loop(self, progress: Progress, completed: int, total: int) -> None:
        try:
            progress(completed, total)
        except Exception as error:  # noqa: BLE001  (raised where the call is awaited)
            self.error = error
