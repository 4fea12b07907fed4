"""Store: one open store for the tasks of a loop.

It is thin, like the synchronous store that it holds. Calls that take a lock or flush run in its threads; look-ups run
in the loop. One loop at a time uses it; another may do so when that one has ended.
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
from kafkalite.aio.batching import BatchQueue
from kafkalite.aio.consumer_group import Callback, ConsumerGroup
from kafkalite.aio.context import Context
from kafkalite.aio.iteration import RecordIterator, ThreadFeed
from kafkalite.aio.producer import Producer
from kafkalite.aio.query_result import QueryResult
from kafkalite.aio.share_group import ShareGroup
from kafkalite.aio.steps import nothing_yet
from kafkalite.aio.threads import CHORES, Threads, outcome, tell_loop
from kafkalite.aio.topic import Topic, handle_of
from kafkalite.aio.transaction import Transaction
from kafkalite.api import share_group as sync_share_group
from kafkalite.api import store as sync
from kafkalite.api.handle import DEFAULT_TIMEOUT
from kafkalite.api.subscription import given_group_settings, subscription
from kafkalite.backend import Commit, Writer
from kafkalite.config import ConfigMapping, GroupSettings, ProducerSettings, StoreSettings, TopicSettings
from kafkalite.errors import ClosedError, ConfigError, noted_on
from kafkalite.formats.serde import Serde, resolve, resolve_key
from kafkalite.model import Acl, Durability, GroupInfo, Position, Raw, Record, TopicPartition, Until
from kafkalite.storage.maintenance.backup import BackupReport, Progress
from kafkalite.storage.maintenance.check import Report
from kafkalite.storage.maintenance.cleaner import CompactReport
from kafkalite.storage.maintenance.stats import PartitionStats, Stats
from kafkalite.system import lifecycle

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")


class Store:
    """An open store, from `kafkalite.aio.connect`: the names of `kafkalite.Store`, to be awaited.

    Any number of tasks of one loop may share it. Closing it flushes its producers; iterators that wait raise
    `ClosedError`.
    """

    def __init__(self, store: sync.Store, threads: Threads | None = None) -> None:
        self._sync = store
        self._context = Context(store, threads or Threads())
        self._appender = BatchQueue(partial(_commit_all, store._handle.writer), self._context.threads)
        lifecycle.reset_in_child(self._appender.reset)
        self._made: weakref.WeakSet[Producer | Transaction | ConsumerGroup[Any, Any] | ShareGroup[Any, Any]]
        self._made = weakref.WeakSet()
        self._closing: Future[None] | None = None

    @property
    def path(self) -> Path:
        """The store's file or directory."""
        return self._sync.path

    @property
    def location(self) -> str:
        """The store's path or URL."""
        return self._sync.location

    def __repr__(self) -> str:
        return f"<aio.Store {self.location!r}{', closed' if self._context.is_closed else ''}>"

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self._sync,)

    async def __aenter__(self) -> Self:
        self._context.use()
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        with noted_on(error, "closing the store"):
            await self.close()

    # Topics

    @overload
    async def topic(
        self,
        name: str,
        *,
        partitions: int | None = None,
        create: bool = True,
        config: ConfigMapping | None = None,
        **settings: Unpack[TopicSettings],
    ) -> Topic[bytes, Raw]: ...
    @overload
    async def topic(
        self,
        name: str,
        *,
        value: type[V] | Serde[V],
        partitions: int | None = None,
        create: bool = True,
        config: ConfigMapping | None = None,
        **settings: Unpack[TopicSettings],
    ) -> Topic[bytes, V]: ...
    @overload
    async def topic(
        self,
        name: str,
        *,
        key: type[K] | Serde[K],
        partitions: int | None = None,
        create: bool = True,
        config: ConfigMapping | None = None,
        **settings: Unpack[TopicSettings],
    ) -> Topic[K, Raw]: ...
    @overload
    async def topic(
        self,
        name: str,
        *,
        key: type[K] | Serde[K],
        value: type[V] | Serde[V],
        partitions: int | None = None,
        create: bool = True,
        config: ConfigMapping | None = None,
        **settings: Unpack[TopicSettings],
    ) -> Topic[K, V]: ...
    async def topic(
        self,
        name: str,
        *,
        key: Any = None,
        value: Any = None,
        partitions: int | None = None,
        create: bool = True,
        config: ConfigMapping | None = None,
        **settings: Any,
    ) -> Topic[Any, Any]:
        """Get a topic, or create it (unless `create=False`); as the synchronous `Store.topic`.

        Raises `InvalidTopicError`, `TopicSettingsError`, `UnknownTopicError`, `ConfigError`.
        """
        self._context.use()
        found = await self._context.threads.call(
            lambda: self._sync.topic(
                name, key=key, value=value, partitions=partitions, create=create, config=config, **settings
            )
        )
        return Topic(self, found)

    async def topics(self) -> list[str]:
        """The names of all topics, sorted, without internal ones."""
        self._context.use()
        return await self._context.threads.call(self._sync.topics)

    async def delete_topic(self, name: str) -> None:
        """Delete a topic and all its records, for everybody; raises `UnknownTopicError`."""
        self._context.use()
        await self._context.threads.call(lambda: self._sync.delete_topic(name))

    # Users

    async def users(self) -> list[str]:
        """The names of the users who may log in at a server of this store, sorted."""
        self._context.use()
        return await self._context.threads.call(self._sync.users)

    async def add_user(self, name: str, password: str) -> None:
        """Add a user, or change the password of the one who has this name. Raises `ConfigError`."""
        self._context.use()
        await self._context.threads.call(lambda: self._sync.add_user(name, password))

    async def delete_user(self, name: str) -> None:
        """Delete a user, as `kafkalite.Store.delete_user`. Raises `ConfigError`."""
        self._context.use()
        await self._context.threads.call(lambda: self._sync.delete_user(name))

    async def acls(self) -> list[Acl]:
        """What the users of a server of this store may do, sorted by resource."""
        self._context.use()
        return await self._context.threads.call(self._sync.acls)

    async def add_acls(self, *acls: Acl) -> None:
        """Add ACLs, as `kafkalite.Store.add_acls`. Raises `ConfigError`."""
        self._context.use()
        await self._context.threads.call(lambda: self._sync.add_acls(*acls))

    async def delete_acls(self, *acls: Acl) -> None:
        """Delete ACLs, as `kafkalite.Store.delete_acls`."""
        self._context.use()
        await self._context.threads.call(lambda: self._sync.delete_acls(*acls))

    async def clear_acls(self) -> None:
        """Delete all ACLs, and let every client do everything again."""
        self._context.use()
        await self._context.threads.call(self._sync.clear_acls)

    # Reading

    def read(
        self, topics: Sequence[str | Topic[Any, Any]], *, start: Position = "earliest", until: Until = "end"
    ) -> AsyncIterator[Record[Any, Any]]:
        """Records of several topics, without a group; like `Topic.read`. Topics given by name have bytes as values."""
        self._context.use()
        if isinstance(topics, str | bytes | Topic):
            raise ConfigError(f"topics={topics!r} is a single topic: give [{topics!r}]")
        given = [handle_of(one) for one in topics]
        return RecordIterator(self._context, partial(self._sync._reader, given, start, until, nothing_yet))

    async def sql(
        self,
        query: str,
        parameters: "Sequence[object] | Mapping[str, object]" = (),
        *,
        topics: Sequence[Topic[Any, Any]] = (),
    ) -> QueryResult:
        """Run an SQL query over topics, as `kafkalite.Store.sql`: `async for row in await store.sql("SELECT …")`.

        The result can also be had as a table, such as `await result.arrow()`. Raises `QueryError`, `UnsupportedError`.
        """
        self._context.use()
        handles = [handle_of(one) for one in topics]
        feed = ThreadFeed(self._context, lambda: self._sync.sql(query, parameters, topics=handles))
        return QueryResult(feed, await feed.take(lambda result: result))

    # Producers

    def producer(self, *, config: ConfigMapping | None = None, **settings: Unpack[ProducerSettings]) -> Producer:
        """A producer with Kafka's settings, for `async with`; raises `ConfigError`.

        `linger_ms` is 0 by default, as everything that tasks send in one turn of the loop shares a commit anyway. The
        producer claims its `transactional_id` when it is entered, or else at its first transaction.
        """
        self._context.use()
        self._sync._handle.use_to_write()
        given = settings_table.given("producer", settings, config)
        producer = Producer(self._context, sync.producer_settings({"linger_ms": 0.0} | given, None))
        self._made.add(producer)
        return producer

    def transaction(self, group: ConsumerGroup[Any, Any] | None = None) -> Transaction:
        """Like `Producer.transaction`, without a producer. Any number of them may be open at once."""
        self._context.use()
        transaction = Transaction(self._context, self._sync.transaction, group)
        self._made.add(transaction)
        return transaction

    # Groups

    async def groups(self, *names: str) -> list[GroupInfo]:
        """These groups, or all by name, as `kafkalite.Store.groups`."""
        self._context.use()
        return await self._context.threads.call(lambda: self._sync.groups(*names))

    async def alter_offsets(self, group_id: str, offsets: Mapping[TopicPartition, int]) -> None:
        """Set the committed offsets of a group without members, as `kafkalite.Store.alter_offsets`."""
        self._context.use()
        await self._context.threads.call(lambda: self._sync.alter_offsets(group_id, offsets))

    async def delete_group(self, group_id: str) -> None:
        """Delete a group without members, and its offsets."""
        self._context.use()
        await self._context.threads.call(lambda: self._sync.delete_group(group_id))

    @overload
    def consumer_group(
        self,
        group_id: str,
        topics: Topic[K, V] | Sequence[Topic[K, V]],
        *,
        on_assigned: Callback | None = None,
        on_revoked: Callback | None = None,
        on_lost: Callback | None = None,
        config: ConfigMapping | None = None,
        **settings: Unpack[GroupSettings],
    ) -> ConsumerGroup[K, V]: ...
    @overload
    def consumer_group(
        self,
        group_id: str,
        topics: str | re.Pattern[str] | Sequence[str | re.Pattern[str]],
        *,
        on_assigned: Callback | None = None,
        on_revoked: Callback | None = None,
        on_lost: Callback | None = None,
        config: ConfigMapping | None = None,
        **settings: Unpack[GroupSettings],
    ) -> ConsumerGroup[bytes, Raw]: ...
    @overload
    def consumer_group(
        self,
        group_id: str,
        topics: str | re.Pattern[str] | Sequence[str | re.Pattern[str]],
        *,
        key: type[K] | Serde[K],
        value: type[V] | Serde[V],
        on_assigned: Callback | None = None,
        on_revoked: Callback | None = None,
        on_lost: Callback | None = None,
        config: ConfigMapping | None = None,
        **settings: Unpack[GroupSettings],
    ) -> ConsumerGroup[K, V]: ...
    @overload
    def consumer_group(
        self,
        group_id: str,
        topics: Sequence[Topic[Any, Any] | str | re.Pattern[str]],
        *,
        on_assigned: Callback | None = None,
        on_revoked: Callback | None = None,
        on_lost: Callback | None = None,
        config: ConfigMapping | None = None,
        **settings: Unpack[GroupSettings],
    ) -> ConsumerGroup[Any, Any]: ...
    def consumer_group(
        self,
        group_id: str,
        topics: Any,
        *,
        key: Any = None,
        value: Any = None,
        on_assigned: Callback | None = None,
        on_revoked: Callback | None = None,
        on_lost: Callback | None = None,
        config: ConfigMapping | None = None,
        **settings: Any,
    ) -> ConsumerGroup[Any, Any]:
        """A member of a consumer group, for `async with`; like `kafkalite.Store.consumer_group`.

        The callbacks are functions or coroutine functions. The loop calls them with the group and partitions.
        """
        self._context.use()
        self._sync._handle.use_to_write()
        given = (
            [topics]
            if isinstance(topics, str | re.Pattern | Topic) or not isinstance(topics, Iterable)
            else list(topics)
        )
        wanted = subscription(
            [one._sync if isinstance(one, Topic) else one for one in given], resolve_key(key), resolve(value)
        )
        callbacks = (on_assigned, on_revoked, on_lost)
        group: ConsumerGroup[Any, Any] = ConsumerGroup(
            self._context, group_id, wanted, given_group_settings(settings, config), callbacks
        )
        self._made.add(group)
        return group

    @overload
    def share_group(
        self,
        group_id: str,
        topics: Topic[K, V] | Sequence[Topic[K, V]],
        *,
        max_delivery_count: int = 5,
        acquire_timeout_ms: int = 30_000,
        dead_letter: str | Topic[Any, Any] | None = None,
    ) -> ShareGroup[K, V]: ...
    @overload
    def share_group(
        self,
        group_id: str,
        topics: str | Sequence[str],
        *,
        max_delivery_count: int = 5,
        acquire_timeout_ms: int = 30_000,
        dead_letter: str | Topic[Any, Any] | None = None,
    ) -> ShareGroup[bytes, Raw]: ...
    @overload
    def share_group(
        self,
        group_id: str,
        topics: Sequence[str | Topic[Any, Any]],
        *,
        max_delivery_count: int = 5,
        acquire_timeout_ms: int = 30_000,
        dead_letter: str | Topic[Any, Any] | None = None,
    ) -> ShareGroup[Any, Any]: ...
    def share_group(
        self,
        group_id: str,
        topics: Any,
        *,
        max_delivery_count: int = 5,
        acquire_timeout_ms: int = 30_000,
        dead_letter: str | Topic[Any, Any] | None = None,
    ) -> ShareGroup[Any, Any]:
        """Return a member of a share group: a job queue over topics (KIP-932).

        A new group starts at the first record. On Apache Kafka, the two limits must equal those that the cluster
        applies to the group. Errors that require a lookup in the store are raised when the block is entered.

        Args:
            group_id: The name of the group (`group.id`).
            topics: One or more topics of this store, or their names. A topic passed by name has `bytes` as values.
            max_delivery_count: The number of deliveries after which a record is archived, 1 to 32767
                (`group.share.delivery.count.limit`).
            acquire_timeout_ms: Milliseconds for which a record is locked for its member, 1 to 3600000
                (`share.record.lock.duration.ms`).
            dead_letter: An existing topic that receives a copy of each archived record (KIP-1191). With `None`,
                archived records are only logged.

        Returns:
            A member that joins the group when its `async with` block is entered.

        Raises:
            ConfigError: An argument is not valid. Entering raises it if `group_id` belongs to a consumer group.
            UnknownTopicError: A topic does not exist.
            StorePermissionError: The store is read-only, or an ACL denies access.
            UnsupportedError: The store is an Apache Kafka cluster, and is older than 4.2, applies other limits, or
                was passed a `dead_letter`.
        """
        self._context.use()
        self._sync._handle.use_to_write()
        sync_share_group.check_settings(group_id, max_delivery_count, acquire_timeout_ms)
        wanted = [handle_of(one) for one in sync_share_group.listed(topics)]
        letters = None if dead_letter is None else handle_of(dead_letter)

        def make() -> sync_share_group.ShareGroup[Any, Any]:
            return self._sync.share_group(
                group_id,
                wanted,
                max_delivery_count=max_delivery_count,
                acquire_timeout_ms=acquire_timeout_ms,
                dead_letter=letters,
            )

        group: ShareGroup[Any, Any] = ShareGroup(self._context, group_id, make)
        self._made.add(group)
        return group

    # The store as a whole

    async def alter(
        self,
        *,
        durability: Durability | None = None,
        config: ConfigMapping | None = None,
        **settings: Unpack[StoreSettings],
    ) -> None:
        """Change settings of the store, for everybody who has it open.

        If `durability` changes to "commit", everything is flushed before the change takes effect.
        """
        self._context.use()
        await self._context.threads.call(lambda: self._sync.alter(durability=durability, config=config, **settings))

    @property
    def settings(self) -> Mapping[str, Any]:
        """The store's current settings, including `durability`. Over `kafka://`, as of the last lookup."""
        self._context.use()
        return self._context.backend.admin.settings(may_block=False)

    @property
    def cluster_id(self) -> str:
        """Kafka's cluster id, as `kafkalite.Store.cluster_id`."""
        self._context.use()
        return self._sync.cluster_id

    async def ping(self) -> None:
        """Check that the store is still at its location; raises `StoreGoneError`."""
        self._context.use()
        await self._context.threads.call(self._sync.ping, pool=CHORES)

    async def copy_permissions(self, source: "Store") -> None:
        """Set the mode, group and owner of this store's files to those of `source`."""
        self._context.use()
        await self._context.threads.call(lambda: self._sync.copy_permissions(source._sync), pool=CHORES)

    async def partition_stats(self, *topics: str) -> list[PartitionStats]:
        """Return the offsets, sizes and record counts of partitions.

        The first call reads the header of every record batch; later calls read only new ones. Apache Kafka reports
        only offsets.

        Args:
            *topics: The names of the topics. Without any, all topics that the user is authorized to describe.

        Returns:
            One entry for each partition, ordered by topic and partition.

        Raises:
            UnknownTopicError: A named topic does not exist.
            StorePermissionError: The user is not authorized to describe a named topic.
        """
        self._context.use()
        return await self._context.threads.call(lambda: self._sync.partition_stats(*topics), pool=CHORES)

    async def flush(self, timeout: float | None = 60.0) -> None:
        """Return when everything committed so far is on the disk; raises `StoreFailedError`."""
        self._context.use()
        await self._context.threads.call(lambda: self._sync.flush(timeout))

    async def stats(self) -> Stats:
        """Current figures of the store: its contents, and what all processes together did with it."""
        self._context.use()
        return await self._context.threads.call(self._sync.stats, pool=CHORES)

    async def check(self, *, progress: Progress | None = None) -> Report:
        """Read the whole journal and compare the index with it; see `report.ok`, `print(report)`.

        The loop calls `progress` with the bytes done and the bytes in all. An exception that it raises ends the check,
        as cancelling the task does.
        """
        return await self._chore(progress, lambda report: self._sync.check(progress=report))

    async def backup(self, path: str | os.PathLike[str], *, progress: Progress | None = None) -> BackupReport:
        """Copy the whole store to `path`, like `kafkalite.Store.backup`. A cancelled backup ends soon and leaves no
        files.

        The loop calls `progress` with the bytes done and the bytes in all. An exception that it raises ends the backup.
        """
        return await self._chore(progress, lambda report: self._sync.backup(path, progress=report))

    async def compact(self, *, progress: Progress | None = None) -> CompactReport:
        """Clean the store now, as `kafkalite.Store.compact`; cancelled it ends soon, and the next one goes on.

        `progress` is called in the loop with partitions done and partitions in all; what it raises ends it.
        """
        return await self._chore(progress, lambda report: self._sync.compact(progress=report))

    async def _chore(self, progress: Progress | None, work: Callable[[Progress], T]) -> T:
        """Run long work in a thread. Its progress callback can end it."""
        self._context.use()
        reported = _Progress(asyncio.get_running_loop(), progress)
        try:
            return await self._context.threads.call(lambda: work(reported), pool=CHORES)
        except (asyncio.CancelledError, GeneratorExit):
            reported.stop = ClosedError("the task that asked for this was cancelled")
            raise

    async def close(self) -> None:
        """Flush the store's producers and close it. Idempotent. Raises what could not be delivered or flushed.

        Cancelling the task does not stop it: the cancellation is raised after the store is closed. A second one is
        raised at once.
        """
        if self._closing is None:
            async with contextlib.AsyncExitStack() as stack:
                stack.push_async_callback(self._close)
                for made in list(self._made):
                    stack.push_async_callback(made.close)
                self._context.close()
        else:
            await outcome(self._closing)

    async def _close(self) -> None:
        if self._closing is None:
            self._closing = self._context.threads.start(self._close_in_thread)
            self._context.threads.close()
        await outcome(self._closing)

    def _close_in_thread(self) -> None:
        self._appender.finish()
        self._sync.close()


def _commit_all(writer: Writer, operations: Sequence[Commit]) -> list[BaseException | None]:
    """Commit operations with a shared flush, and return the error of each."""
    try:
        writer.commit_all(operations, DEFAULT_TIMEOUT)
    except BaseException as failure:  # noqa: BLE001  (raised in every task)
        return [operation.error or failure for operation in operations]
    return [operation.error for operation in operations]


class _Progress:
    """Reports a chore's progress from its thread to the loop. `stop` is the exception that ends the chore."""

    def __init__(self, loop: asyncio.AbstractEventLoop, progress: Progress | None) -> None:
        self.stop: Exception | None = None
        self._loop = loop
        self._progress = progress

    def __call__(self, done: int, total: int) -> None:
        if self.stop is not None:
            raise self.stop
        if self._progress is not None:
            tell_loop(self._loop, self._report, self._progress, done, total)

    def _report(self, progress: Progress, done: int, total: int) -> None:
        try:
            progress(done, total)
        except Exception as error:  # noqa: BLE001  (raised where the call is awaited)
            self.stop = error
