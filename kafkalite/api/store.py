"""Store: an open store or a connection to a cluster.

It validates arguments, creates the objects that share its backend, and closes them with itself. Groups and maintenance
take as long to import as everything else, so methods import them on first use.
"""

# ruff: noqa: PLC0415

import contextlib
import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self, TypeVar, Unpack, overload

from kafkalite import config as config_table
from kafkalite.api.batches import Batches
from kafkalite.api.handle import Handle
from kafkalite.api.producer import Producer
from kafkalite.api.query_result import QueryResult
from kafkalite.api.topic import Topic, encoder_of
from kafkalite.backend import Backend, Reader, RemoteAccess
from kafkalite.config import ConfigMapping, GroupSettings, ProducerSettings, StoreSettings, TopicSettings
from kafkalite.errors import (
    ConfigError,
    TopicSettingsError,
    UnknownTopicError,
    UnsupportedError,
    missing_extra,
    noted_on,
)
from kafkalite.formats.serde import Serde, resolve, resolve_key
from kafkalite.model import Acl, Durability, Position, Raw, Record, TopicPartition, Until
from kafkalite.storage.catalogue import TopicState, check_name, check_partitions
from kafkalite.storage.engine import Engine
from kafkalite.storage.offsets import check_offset, check_partition
from kafkalite.storage.schedule import cleaner_of
from kafkalite.system import lifecycle
from kafkalite.system.clock import check_timeout
from kafkalite.system.wakeup import Wait

if TYPE_CHECKING:  # imported when first used, with the groups: half of what this package's import would cost
    from kafkalite.api.consumer_group import Callback, ConsumerGroup
    from kafkalite.api.share_group import ShareGroup
    from kafkalite.api.transaction import Transaction
    from kafkalite.model import GroupInfo
    from kafkalite.storage.maintenance.backup import BackupReport
    from kafkalite.storage.maintenance.check import Report
    from kafkalite.storage.maintenance.cleaner import CompactReport
    from kafkalite.storage.maintenance.salvage import Progress
    from kafkalite.storage.maintenance.stats import PartitionStats, Stats

K = TypeVar("K")
V = TypeVar("V")


def given_store_settings(
    durability: str | None, settings: Mapping[str, Any], dotted: ConfigMapping | None
) -> dict[str, Any]:
    """Check a caller's settings of a store."""
    wanted = dict(settings) | ({} if durability is None else {"durability": durability})
    return config_table.given("store", wanted, dotted)


@lifecycle.guarded(exempt=("location",))
class Store:
    """An open store, from `kafkalite.connect`; a context manager. Threads may share it.

    All stores that a process opens at one path share an engine. Closing a store closes what it created. It works in a
    forked child, and can be pickled (path and serdes) for a spawned one.
    """

    def __init__(self, backend: Backend, *, read_only: bool = False) -> None:
        self._is_owned = True
        self._backend = backend
        self._handle = Handle(backend, read_only=read_only)
        lifecycle.closed_at_exit.add(self)

    def __repr__(self) -> str:
        return f"<Store {self.location!r}{', closed' if self._handle.is_closed else ''}>"

    @property
    def location(self) -> str:
        """The store's path or URL."""
        return self._backend.location

    @property
    def path(self) -> Path:
        """The store's file or directory. Raises `UnsupportedError` for a `kafka://` connection."""
        return self._backend.engine("path").place.path

    def __enter__(self) -> Self:
        self._handle.use()
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        with noted_on(error, "closing the store"):
            self.close()

    def __del__(self) -> None:
        if hasattr(self, "_handle") and not self._handle.is_closed:
            lifecycle.leaked(self, self.close, warns=self._is_owned)

    def __reduce__(self) -> tuple[Any, ...]:
        return _unpickled, (self._backend.opener(), self._handle.read_only)

    # Topics

    @overload
    def topic(
        self,
        name: str,
        *,
        partitions: int | None = None,
        create: bool = True,
        config: ConfigMapping | None = None,
        **settings: Unpack[TopicSettings],
    ) -> Topic[bytes, Raw]: ...
    @overload
    def topic(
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
    def topic(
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
    def topic(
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
    def topic(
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
        """Get a topic, or create it (unless `create=False`).

        A topic created without `partitions` has one. While the topic is empty, the first call that gives a number sets
        it, so it does not matter which process starts first. Only the settings that you give are compared with an
        existing topic's. `key` and `value` are types or serdes of this handle. Raises `InvalidTopicError`,
        `InvalidPartitionsError`, `TopicSettingsError`, `UnknownTopicError`, `ConfigError`.
        """
        self._handle.use()
        check_name(name)
        wanted = config_table.given("topic", settings, config)
        key_serde, value_serde = resolve_key(key), resolve(value)
        if partitions is not None:
            check_partitions(partitions)
        topics = self._backend.topics
        topics.validate(wanted)
        try:
            state = topics.get(name)
        except UnknownTopicError:
            if not create or self._handle.read_only:
                raise
            config_table.check_topic(wanted)
            state = topics.create(name, partitions, wanted)
        if any(state.settings[name] != value for name, value in wanted.items()):
            _compare_settings(name, topics.settings(state), wanted)
        if partitions is not None:
            if not self._handle.read_only:
                topics.choose_partitions(state, partitions)
            _compare_partitions(state, partitions)
        return Topic(self, state, key_serde, value_serde)

    def topics(self) -> list[str]:
        """The names of all topics, sorted, without internal ones."""
        self._handle.use()
        return self._backend.topics.names()

    def delete_topic(self, name: str) -> None:
        """Delete a topic and all its records, for everybody; raises `UnknownTopicError`."""
        self._handle.use_to_write()
        check_name(name)
        self._backend.topics.delete(name)

    def read(
        self, topics: Sequence[str | Topic[Any, Any]], *, start: Position = "earliest", until: Until = "end"
    ) -> Iterator[Record[Any, Any]]:
        """Records of several topics, without a group; like `Topic.read`. Topics given by name have bytes as values."""
        return Batches[Any, Any](self._reader(topics, start, until), self).records()

    def _reader(
        self, topics: Sequence[str | Topic[Any, Any]], start: Position, until: Until, wait: Wait | None = None
    ) -> Reader:
        self._handle.use()
        if isinstance(topics, str | bytes | Topic):
            raise ConfigError(f"topics={topics!r} is a single topic: give [{topics!r}]")
        sources = [self._own_topic(one)._source(None, None, start, until) for one in topics]
        return self._backend.reader(sources, follow=until is None, wait=wait)

    def _own_topic(self, topic: str | Topic[Any, Any]) -> Topic[Any, Any]:
        """Return an existing topic of this store, given its name or a handle."""
        if isinstance(topic, str):
            return self.topic(topic, create=False)
        encoder_of(topic, self._backend)  # raises ConfigError
        return topic

    def sql(
        self,
        query: str,
        parameters: "Sequence[object] | Mapping[str, object]" = (),
        *,
        topics: Sequence[Topic[Any, Any]] = (),
    ) -> QueryResult:
        """Run an SQL query over topics, on DuckDB: `store.sql("SELECT item, count(*) FROM orders GROUP BY item")`.

        Each topic is a table. Its columns are the fields of its JSON values, and `_key`, `_partition`, `_offset`,
        `_timestamp`, `_headers` and `_error`; if the query names `_value`, also the whole value as text. A compacted
        topic has the last record of each key. The query sees what is visible at the call. Iterate over the result, or
        take it as a table with `.arrow()`, `.df()` (pandas) or `.pl()` (Polars).

        A query that ends in `EMIT CHANGES` follows one topic, which it may join with compacted ones, and does not end.
        With `INSERT INTO topic` in front, its result goes to another topic, each record once. The rows then say how far
        it is: `read`, `written`, `lag`.

        `parameters` replace `?` in the query, or `$name` if they are a mapping. `topics` are handles whose types say
        how to read their records; others are read as JSON. Raises `QueryError`, and `UnsupportedError` for a statement
        that writes, and without the extra `sql`.
        """
        self._handle.use()
        try:
            from kafkalite.sql.query import run
        except ModuleNotFoundError as error:
            raise UnsupportedError(missing_extra("SQL", "sql", error)) from error
        return QueryResult(run(self, query, parameters, topics))

    # Users

    def users(self) -> list[str]:
        """The names of the users who may log in at a server of this store (`kafkalite.serve`), sorted."""
        self._handle.use()
        return self._backend.admin.users()

    def add_user(self, name: str, password: str) -> None:
        """Add a user, or change the password of the one who has this name. The store does not keep the password itself,
        only what it takes to check it. Raises `ConfigError`.
        """
        from kafkalite.storage.users import check_password, check_user_name

        self._handle.use_to_write()
        check_user_name(name)
        check_password(name, password)
        self._backend.admin.add_user(name, password)

    def delete_user(self, name: str) -> None:
        """Delete a user. A client that has logged in with this name stays until it disconnects, or until its login ends
        (`connections_max_reauth_ms`). Raises `ConfigError`.
        """
        from kafkalite.storage.users import check_user_name

        self._handle.use_to_write()
        check_user_name(name)
        self._backend.admin.delete_user(name)

    # ACLs

    def acls(self) -> list[Acl]:
        """What the users of a server of this store may do, sorted by resource."""
        self._handle.use()
        return self._backend.admin.acls()

    def add_acls(self, *acls: Acl) -> None:
        """Add ACLs, all or none; those that exist stay. They count at once. From the first one on, a client may do only
        what an ACL allows, and not everything as before. Programs that open the store itself are not restricted. Raises
        `ConfigError`.
        """
        self._handle.use_to_write()
        self._backend.admin.add_acls(_checked_acls(acls))

    def delete_acls(self, *acls: Acl) -> None:
        """Delete ACLs, all at once; those that do not exist are ignored. Without any ACL, clients may do nothing."""
        self._handle.use_to_write()
        self._backend.admin.delete_acls(_checked_acls(acls))

    def clear_acls(self) -> None:
        """Delete all ACLs, and let every client do everything again."""
        self._handle.use_to_write()
        self._backend.admin.clear_acls()

    # Producers

    def producer(self, *, config: ConfigMapping | None = None, **settings: Unpack[ProducerSettings]) -> Producer:
        """A producer with Kafka's settings; use it as a context manager. Raises `ConfigError`."""
        self._handle.use_to_write()
        producer = Producer(self._handle, self._own_topic, producer_settings(settings, config))
        producer._claim()
        return producer

    def transaction(self, group: "ConsumerGroup[Any, Any] | None" = None) -> "Transaction":
        """Like `Producer.transaction`, without a producer. Any number of them may be open at once."""
        from kafkalite.api.transaction import Transaction

        self._handle.use_to_write()
        transaction = Transaction(
            self._handle, self._handle.writer, self._own_topic, config_table.defaults("producer"), group
        )
        self._handle.children.add(transaction)
        return transaction

    # Groups

    def groups(self, *names: str) -> "list[GroupInfo]":
        """These groups, or all by name: type, state, members, partitions and lag. Raises `GroupNotFoundError`."""
        self._handle.use()
        for name in names:
            _check_group_id(name)
        return self._backend.admin.groups(names)

    def alter_offsets(self, group_id: str, offsets: Mapping[TopicPartition, int]) -> None:
        """Set the committed offsets of a group without members, in one commit: the *next* ones, where it continues.

        A group that does not exist yet is created. Kafka's `alterConsumerGroupOffsets` (KIP-396). Raises
        `GroupNotEmptyError`, `UnknownTopicError`, `UnknownPartitionError`, `OffsetOutOfRangeError`,
        `InvalidGroupIdError`.
        """
        self._handle.use_to_write()
        _check_group_id(group_id)
        if not isinstance(offsets, Mapping):
            raise ConfigError(f"offsets={offsets!r} is not valid: pass a mapping of TopicPartition to offset")
        wanted = {check_partition(partition): offset for partition, offset in offsets.items()}
        for name in dict.fromkeys(partition.topic for partition in wanted):
            topic = self._own_topic(name)._state
            numbers = [number for other, number in wanted if other == name]
            for number in numbers:
                topic.log_id(number)  # raises UnknownPartitionError
            for number, bounds in self._backend.topics.bounds(topic, numbers).items():
                partition = TopicPartition(name, number)
                check_offset(partition, wanted[partition], *bounds)
        self._backend.admin.alter_offsets(group_id, wanted)

    def delete_group(self, group_id: str) -> None:
        """Delete a group without members, and its offsets; raises `GroupNotFoundError`, `GroupNotEmptyError`."""
        self._handle.use_to_write()
        _check_group_id(group_id)
        self._backend.admin.delete_group(group_id)

    @overload
    def consumer_group(
        self,
        group_id: str,
        topics: Topic[K, V] | Sequence[Topic[K, V]],
        *,
        on_assigned: "Callback | None" = None,
        on_revoked: "Callback | None" = None,
        on_lost: "Callback | None" = None,
        config: ConfigMapping | None = None,
        **settings: Unpack[GroupSettings],
    ) -> "ConsumerGroup[K, V]": ...
    @overload
    def consumer_group(
        self,
        group_id: str,
        topics: str | re.Pattern[str] | Sequence[str | re.Pattern[str]],
        *,
        on_assigned: "Callback | None" = None,
        on_revoked: "Callback | None" = None,
        on_lost: "Callback | None" = None,
        config: ConfigMapping | None = None,
        **settings: Unpack[GroupSettings],
    ) -> "ConsumerGroup[bytes, Raw]": ...
    @overload
    def consumer_group(
        self,
        group_id: str,
        topics: str | re.Pattern[str] | Sequence[str | re.Pattern[str]],
        *,
        key: type[K] | Serde[K],
        value: type[V] | Serde[V],
        on_assigned: "Callback | None" = None,
        on_revoked: "Callback | None" = None,
        on_lost: "Callback | None" = None,
        config: ConfigMapping | None = None,
        **settings: Unpack[GroupSettings],
    ) -> "ConsumerGroup[K, V]": ...
    @overload
    def consumer_group(
        self,
        group_id: str,
        topics: Sequence[Topic[Any, Any] | str | re.Pattern[str]],
        *,
        on_assigned: "Callback | None" = None,
        on_revoked: "Callback | None" = None,
        on_lost: "Callback | None" = None,
        config: ConfigMapping | None = None,
        **settings: Unpack[GroupSettings],
    ) -> "ConsumerGroup[Any, Any]": ...
    def consumer_group(
        self,
        group_id: str,
        topics: Any,
        *,
        key: Any = None,
        value: Any = None,
        on_assigned: "Callback | None" = None,
        on_revoked: "Callback | None" = None,
        on_lost: "Callback | None" = None,
        config: ConfigMapping | None = None,
        **settings: Any,
    ) -> "ConsumerGroup[Any, Any]":
        """A member of a consumer group, once it is entered. The group's members share the topics' partitions.

        `topics` are names, topics with their types, or compiled patterns of whole names (`key` and `value` are the
        types for these). The member's thread calls the callbacks with the group and partitions. Raises
        `InvalidGroupIdError`, `ConfigError`; entering raises `UnknownTopicError`.
        """
        from kafkalite.api.consumer_group import ConsumerGroup
        from kafkalite.api.subscription import given_group_settings, subscription

        self._handle.use_to_write()
        found = given_group_settings(settings, config)
        wanted = subscription(topics, resolve_key(key), resolve(value))
        return ConsumerGroup(self, group_id, wanted, found, (on_assigned, on_revoked, on_lost))

    @overload
    def share_group(
        self,
        group_id: str,
        topics: Topic[K, V] | Sequence[Topic[K, V]],
        *,
        max_delivery_count: int = 5,
        acquire_timeout_ms: int = 30_000,
        dead_letter: str | Topic[Any, Any] | None = None,
    ) -> "ShareGroup[K, V]": ...
    @overload
    def share_group(
        self,
        group_id: str,
        topics: str | Sequence[str],
        *,
        max_delivery_count: int = 5,
        acquire_timeout_ms: int = 30_000,
        dead_letter: str | Topic[Any, Any] | None = None,
    ) -> "ShareGroup[bytes, Raw]": ...
    @overload
    def share_group(
        self,
        group_id: str,
        topics: Sequence[str | Topic[Any, Any]],
        *,
        max_delivery_count: int = 5,
        acquire_timeout_ms: int = 30_000,
        dead_letter: str | Topic[Any, Any] | None = None,
    ) -> "ShareGroup[Any, Any]": ...
    def share_group(
        self,
        group_id: str,
        topics: Any,
        *,
        max_delivery_count: int = 5,
        acquire_timeout_ms: int = 30_000,
        dead_letter: str | Topic[Any, Any] | None = None,
    ) -> "ShareGroup[Any, Any]":
        """Return a member of a share group: a job queue over topics (KIP-932).

        A new group starts at the first record. On Apache Kafka, the two limits must equal those that the cluster
        applies to the group.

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
            A member that joins the group when its `with` block is entered.

        Raises:
            ConfigError: An argument is not valid. Entering raises it if `group_id` belongs to a consumer group.
            UnknownTopicError: A topic does not exist.
            StorePermissionError: The store is read-only, or an ACL denies access.
            UnsupportedError: The store is an Apache Kafka cluster, and is older than 4.2, applies other limits, or
                was passed a `dead_letter`.
        """
        from kafkalite.api.share_group import ShareGroup, check_settings, listed, share_config

        self._handle.use_to_write()
        check_settings(group_id, max_delivery_count, acquire_timeout_ms)
        handles = [self._own_topic(one) for one in listed(topics)]
        letters = None if dead_letter is None else self._own_topic(dead_letter)
        group: ShareGroup[Any, Any] = ShareGroup(
            self, share_config(group_id, handles, max_delivery_count, acquire_timeout_ms, letters)
        )
        self._handle.children.add(group)
        return group

    # The store as a whole

    def alter(
        self,
        *,
        durability: Durability | None = None,
        config: ConfigMapping | None = None,
        **settings: Unpack[StoreSettings],
    ) -> None:
        """Change settings of the store, for everybody who has it open.

        If `durability` changes to "commit", everything is flushed before the change takes effect.
        """
        self._handle.use_to_write()
        found = given_store_settings(durability, settings, config)
        if not found:
            raise ConfigError('alter() was given no setting: name at least one, such as durability="commit"')
        self._backend.admin.alter(found)

    @property
    def settings(self) -> Mapping[str, Any]:
        """The store's current settings, including `durability`."""
        self._handle.use()
        return self._backend.admin.settings()

    @property
    def cluster_id(self) -> str:
        """Kafka's cluster id, which clients of a served store see. A backup of the store has the same one."""
        self._handle.use()
        return self._backend.admin.cluster_id()

    def ping(self) -> None:
        """Check that the store is still at its location.

        Raises:
            StoreGoneError: The store was deleted, moved, or replaced by a backup. Connect again.
        """
        self._handle.use()
        self._backend.admin.ping()

    def flush(self, timeout: float | None = 60.0) -> None:
        """Return when everything committed so far is on the disk; raises `StoreFailedError`."""
        self._handle.use()
        check_timeout(timeout)
        self._backend.admin.flush(timeout)

    def stats(self) -> "Stats":
        """Current figures of the store: its contents, and what all processes together did with it."""
        self._handle.use()
        return self._backend.admin.stats()

    def partition_stats(self, *topics: str) -> "list[PartitionStats]":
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
        self._handle.use()
        for name in topics:
            check_name(name)
        return self._backend.admin.partition_stats(sorted(set(topics)))

    def check(self, *, progress: "Progress | None" = None) -> "Report":
        """Read the whole journal and compare the index with it; see `report.ok`, `print(report)`.

        Others may continue to write. This thread calls `progress` with the bytes done and the bytes in all.
        """
        self._handle.use()
        from kafkalite.storage.maintenance.check import check_open_store

        return check_open_store(self._backend.engine("check()"), progress)

    def backup(self, path: str | os.PathLike[str], *, progress: "Progress | None" = None) -> "BackupReport":
        """Copy the whole store to `path`, which must not exist, while any number of processes write.

        The backup is the store at one moment: it has everything that was visible when this was called, and of each
        later commit everything or nothing. `path` means a directory or a single file as in `connect`, whatever this
        store is, so a backup can also change the layout. The finished backup is closed cleanly, and opens at once, also
        for reading only. An interrupted backup leaves `path`-unfinished, which the next one removes. This thread calls
        `progress` with the bytes done and the bytes in all; an exception that it raises ends the backup. Reading and
        writing continue, but threads of this process that read must wait while the index (some 90 bytes a batch) is
        copied.

        Returns what was made: `.path`, `.segments`, `.bytes`. Raises `StoreExistsError`, `StoreBusyError` while another
        backup to that path is made, `StoreFullError`, `StorePermissionError`, `CorruptRecordError` for a segment that
        is missing or cut, `StoreFailedError`, `ConfigError`, `ClosedError`. It does not verify the records: call
        `check()` on the backup.
        """
        self._handle.use()
        from kafkalite.storage.maintenance.backup import backup

        return backup(self._backend.engine("backup()"), path, progress)

    def compact(self, *, progress: "Progress | None" = None) -> "CompactReport":
        """Clean the store now: remove old records as topics say, keep the latest record of each key in compacted ones,
        however little is new, and give disk space back. It happens by itself as well, later.

        `progress` is called with partitions done and partitions in all, in this thread; what it raises ends it. Reading
        and writing go on. Returns what was done: records that retention removed (`.expired`) and compaction
        (`.superseded`), `.freed_bytes`, `.problems`. Raises `StoreBusyError` while another process cleans, checks or
        backs up the store, `StoreFullError`, `StoreFailedError`, `StorePermissionError`, `ClosedError`.
        """
        self._handle.use_to_write()
        return cleaner_of(self._backend.engine("compact()")).clean(is_asked=True, progress=progress)

    def close(self) -> None:
        """Flush the store's producers and close it. Idempotent. Raises what could not be delivered or flushed.

        In a signal handler that interrupts kafkalite, this returns immediately and wakes a call that waits for records.
        The store is closed when the interrupted call returns or raises.
        """
        handle = self._handle
        if handle.is_closed:
            return
        handle.is_closed = True
        lifecycle.closed_at_exit.discard(self)
        with contextlib.ExitStack() as stack:
            stack.callback(self._backend.close)
            stack.callback(handle.writer.close)
            # Groups are closed first: their callbacks may use producers, and no transaction has to rewind them then.
            for child in sorted(handle.children, key=lambda child: hasattr(child, "group_id")):
                stack.callback(child.close)

    def copy_permissions(self, source: "Store") -> None:
        """Set the mode, group and owner of this store's files to those of `source`, before copying its records here.

        Does nothing unless both stores are files or directories.
        """
        self._handle.use_to_write()
        self._backend.copy_permissions(source._backend)


def _compare_partitions(state: TopicState, partitions: int) -> None:
    if partitions != state.partition_count:
        raise TopicSettingsError(
            f"topic {state.name!r} has {state.partition_count} partitions, not {partitions}: leave partitions= out"
            + (f", or add some with topic.alter({partitions=})" if partitions > state.partition_count else "")
        )


def _compare_settings(topic: str, actual: Mapping[str, Any], wanted: Mapping[str, Any]) -> None:
    for name, value in wanted.items():
        if actual[name] != value:
            raise TopicSettingsError(
                f"topic {topic!r} has {name}={actual[name]!r}, not {value!r}: leave it out to take what it has, or "
                f"change it for all with topic.alter({name}={value!r})"
            )


def producer_settings(settings: Mapping[str, Any], dotted: ConfigMapping | None) -> dict[str, Any]:
    """Validate a producer's settings, and add the defaults."""
    found = config_table.resolved("producer", settings, dotted)
    if found["transactional_id"] is not None:
        from kafkalite.formats.schemas.internal_records import check_transactional_id

        check_transactional_id(found["transactional_id"])
    return found


def _check_group_id(group_id: str) -> None:
    from kafkalite.formats.schemas.internal_records import check_group_id

    check_group_id(group_id)


def _checked_acls(acls: Sequence[Acl]) -> Sequence[Acl]:
    from kafkalite.storage.acls import check_acl

    for acl in acls:
        if not isinstance(acl, Acl) or not all(isinstance(field, str) for field in acl):
            raise ConfigError(f"{acl!r} is not an ACL: pass Acl(principal, operation, resource_type, resource_name)")
        check_acl(acl)
    return acls


def _unpickled(opener: Callable[[], Backend], read_only: bool) -> Store:
    store = Store(opener(), read_only=read_only)
    store._is_owned = False  # unpickled with another object, which closes it
    return store


def engine_of(store: Store, operation: str = "this operation") -> Engine:
    """Return the engine of a local store, for an operation on its files. Raises `UnsupportedError` for `kafka://`."""
    return store._backend.engine(operation)


def remote_access_of(store: Store) -> RemoteAccess | None:
    """Return the users and ACLs of a server; None for a local store. Raises `UnsupportedError` for Apache Kafka."""
    return store._backend.admin.remote_access()


def check_writable(store: Store) -> None:
    """Raise `ClosedError` if the store is closed, or `StorePermissionError` if it is read-only."""
    store._handle.use_to_write()


def close_with(store: Store, resource: lifecycle.Closable) -> None:
    """Call `resource.close()` when the store is closed. The store keeps only a weak reference."""
    store._handle.children.add(resource)
