"""Store: an open store or a connection to a cluster.

A `Store` validates arguments, and leaves the work to its backend. It creates the topics, producers and groups that
share this backend, and closes them when it is closed.

Groups and maintenance take as long to import as everything else, so methods import them on first use.
"""

# ruff: noqa: PLC0415

import contextlib
import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Self, TypeVar, Unpack, overload

import kafkalite  # Annotations use its lazy names, so that `get_type_hints` works without eager imports.
from kafkalite import config as config_table
from kafkalite.api import enclosing, rules, topic_reads
from kafkalite.api.admin import Admin
from kafkalite.api.batches import Batches
from kafkalite.api.checked_reads import CheckedRuns
from kafkalite.api.following import Follower
from kafkalite.api.handle import Handle, finish_sends, producer_defaults
from kafkalite.api.options import Connection, GroupOptions, ShareOptions, TopicOptions
from kafkalite.api.producer import Producer
from kafkalite.api.query_result import QueryResult
from kafkalite.api.topic import Topic, encoder_of
from kafkalite.api.writing.callbacks import is_in_producer_callback
from kafkalite.api.writing.unstored_sends import unstored_sends
from kafkalite.backend.protocols import Backend, RemoteAccess, ShareConfig
from kafkalite.backend.topic_state import TopicState, check_name, check_partitions
from kafkalite.config import ConfigMapping, ProducerSettings, StoreSettings
from kafkalite.errors import ConfigError, TopicSettingsError, UnknownTopicError, UnsupportedError, noted_on
from kafkalite.formats.serde import BatchSerde, Serde, recorded, resolve, resolve_key
from kafkalite.formats.serde.hints import TypeForm
from kafkalite.local.files import local_engine
from kafkalite.model import Durability, Position, Progress, Raw, Record, TopicPartition, Until
from kafkalite.runtime.habits import AnswersHabits
from kafkalite.runtime.log import plural
from kafkalite.runtime.scalars import plain_parts
from kafkalite.storage.cleaner.scheduler import cleaner_of
from kafkalite.storage.engine import Engine
from kafkalite.system import exiting, lifecycle
from kafkalite.system.access import FileAccess
from kafkalite.system.clock import Deadline, check_timeout

K = TypeVar("K")
V = TypeVar("V")
_GroupOptions = GroupOptions["kafkalite.ConsumerGroup[Any, Any]"]
Callback = Callable[["kafkalite.ConsumerGroup[Any, Any]", list[TopicPartition]], object]
_ShareOptions = ShareOptions[Topic[Any, Any]]


def given_store_settings(
    durability: str | None, settings: Mapping[str, Any], dotted: ConfigMapping | None
) -> dict[str, Any]:
    """Validate the store settings that a caller passed, as keywords or by their dotted names. Add no defaults."""
    keywords = dict(settings)
    if durability is not None:
        keywords["durability"] = durability
    return config_table.given("store", keywords, dotted)


@lifecycle.guarded(exempt=("location", "admin"))
@rules.declared
class Store(metaclass=AnswersHabits, built_from=Handle):
    """An open store, returned by `kafkalite.connect`. It is a context manager, and is thread-safe.

    Stores that a process opens at the same path share one engine. A store keeps working in a forked child, and can be
    pickled for a spawned one. Over `kafka://`, prefer spawning: a child that is forked while the Kafka client looks up
    an address can never connect. Closing a store closes the producers, transactions and groups created from it.

    Methods raise `ClosedError` once the store is closed, and `StorePermissionError` if they write to a read-only store
    or an ACL denies access. Over `kafka://`, any call that contacts a broker can raise `KafkaTimeoutError`. Like
    the reads of a `Topic`, `read` and `sql` first store the sends that this process has buffered for their topics.
    """

    def __init__(self, handle: Handle) -> None:
        self._warns_if_leaked = True
        self._backend = handle.backend
        self._handle = handle
        exiting.closed_at_exit.add(self)

    def __repr__(self) -> str:
        suffix = ", closed" if self._handle.is_closed else ""
        return f"<Store {self.location!r}{suffix}>"

    @property
    @rules.other
    def location(self) -> str:
        """The store's path or URL."""
        return self._backend.location

    @property
    @rules.other
    def path(self) -> Path:
        """The path of the store's file or directory. Raises `UnsupportedError` for a `kafka://` connection."""
        return local_engine(self._backend, "path").place.path

    @property
    @rules.other
    def admin(self) -> Admin:
        """The administration of this store: users, ACLs, groups, brokers and statistics."""
        return Admin(self)

    def __enter__(self) -> Self:
        self._handle.check_open()
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        with noted_on(error, "closing the store"):
            self.close()

    def __del__(self) -> None:
        # `_handle` is missing if the constructor has raised.
        if hasattr(self, "_handle") and not self._handle.is_closed:
            exiting.leaked(self, self.close, warns=self._warns_if_leaked)

    def __reduce__(self) -> tuple[Any, ...]:
        # The opener is a function that can be pickled, and opens the same store in another process.
        return _unpickled, (self._backend.opener(), self._handle.read_only)

    # Topics

    # Unions need overloads of their own: mypy recognizes a TypeForm only if it is a parameter's whole type.
    @overload
    def topic(self, name: str, **options: Unpack[TopicOptions]) -> Topic[bytes, Raw]: ...
    @overload
    def topic(self, name: str, *, value: type[V] | Serde[V], **options: Unpack[TopicOptions]) -> Topic[bytes, V]: ...
    @overload
    def topic(self, name: str, *, value: "TypeForm[V]", **options: Unpack[TopicOptions]) -> Topic[bytes, V]: ...
    @overload
    def topic(self, name: str, *, key: type[K] | Serde[K], **options: Unpack[TopicOptions]) -> Topic[K, Raw]: ...
    @overload
    def topic(
        self, name: str, *, key: type[K] | Serde[K], value: type[V] | Serde[V], **options: Unpack[TopicOptions]
    ) -> Topic[K, V]: ...
    @overload
    def topic(
        self, name: str, *, key: type[K] | Serde[K], value: "TypeForm[V]", **options: Unpack[TopicOptions]
    ) -> Topic[K, V]: ...
    @rules.other
    def topic(
        self,
        name: str,
        *,
        key: Any = None,
        value: Any = None,
        partitions: int | None = None,
        create: bool = True,
        validate: bool = True,
        config: ConfigMapping | None = None,
        **settings: Any,
    ) -> Topic[Any, Any]:
        """Return a topic, creating it if necessary.

        Args:
            name: The topic name: 1 to 249 of the characters `a-z A-Z 0-9 . _ -`.
            key: The type or serde of keys; `bytes` by default. It applies to the returned handle. A topic that this
                call creates records its format, such as "str" or "json", as `key_format` (except on Apache Kafka).
                Writing keys of another format then raises `TopicSettingsError`. Bytes and custom serdes have no format.
            value: The type or serde of values; `bytes` by default. Its format is recorded as `value_format`.
            partitions: The number of partitions. `None` accepts an existing topic's count, and creates a new topic with
                one. While such a topic is empty, the first call that passes a number sets the count, so it does not
                matter which process starts first (except on Apache Kafka).
            create: Whether to create the topic if it does not exist.
            validate: Whether a write through this handle checks that each typed key and value reads back equal, and
                raises `SerializationError` otherwise. `JSON`, `MSGPACK` and custom serdes are never checked.
            config: Settings by their dotted Kafka names, as an alternative to `**settings`.
            **settings: Topic settings, such as `retention_ms`, `cleanup_policy`, `max_message_bytes` and `key_index`.
                See "Topic settings" in the settings reference.

        Returns:
            A handle for appending to and reading from the topic.

        Raises:
            UnknownTopicError: The topic does not exist, and `create` is false or the store is read-only.
            TopicSettingsError: The topic exists, and `partitions` or a setting that you passed differs from it.
            InvalidTopicError: The name is invalid.
            InvalidPartitionsError: `partitions` is out of range.
            ConfigError: A setting or type is invalid, or the classes of a union cannot be told apart.
            UnsupportedError: `key_index=True` was passed for Apache Kafka.
        """
        self._handle.check_open()
        check_name(name)
        requested_settings = config_table.given("topic", settings, config)
        key_serde = resolve_key(key, validate)
        value_serde = resolve(value, validate)
        if partitions is not None:
            check_partitions(partitions)
        topics = self._backend.topics
        # This refuses settings that need a feature which the backend lacks, such as `key_index` on Apache Kafka.
        topics.validate(requested_settings)

        try:
            state = topics.get(name)
        except UnknownTopicError:
            if not create or self._handle.read_only is True:
                raise
            self._handle.check_writable()  # If the handle is read-only against the user's wish, this says why.
            config_table.check_topic(requested_settings)
            state = topics.create(name, partitions, _format_settings(key_serde, value_serde) | requested_settings)

        requested_settings = config_table.normalized(requested_settings)
        if any(state.settings[setting] != requested_settings[setting] for setting in requested_settings):
            # A remote topic's state has defaults for the settings that the user may not see, so ask for the real ones.
            _check_settings_match(name, topics.settings(state), requested_settings)

        if partitions is not None:
            if not self._handle.read_only:
                # This changes only an empty topic that was created without a number of partitions.
                topics.choose_partitions(state, partitions)
            _check_partitions_match(state, partitions)

        return Topic(self, state, key_serde, value_serde)

    @rules.other
    def topics(self) -> list[str]:
        """List the topics.

        Returns:
            The sorted topic names, excluding internal topics.
        """
        self._handle.check_open()
        return self._backend.topics.names()

    @rules.change
    def delete_topic(self, name: str) -> None:
        """Delete a topic and all its records.

        Args:
            name: The topic name.

        Raises:
            UnknownTopicError: The topic does not exist.
            TransactionStateError: The call is inside a transaction of this store, and would not be part of it.
        """
        self._handle.check_writable()
        check_name(name)
        self._backend.topics.delete(name)

    @rules.scan
    def read(
        self, topics: Sequence[str | Topic[Any, Any]], *, start: Position = "earliest", until: Until = "end"
    ) -> Iterator[Record[Any, Any]]:
        """Read multiple topics without a consumer group.

        Args:
            topics: Topic handles or names. A topic passed by name has `bytes` keys and values.
            start: Where to start: "earliest", "latest", an offset (when reading a single partition), a mapping of
                partition to offset, an aware `datetime`, or a `timedelta` before now. Partitions that a mapping lacks
                are read from their beginning. If `until` is a mapping that lacks them too, they are not read.
            until: Where to stop, exclusive. Accepts the same values as `start`, "end" for the end at the time of the
                call, or `None` to keep waiting for new records. If compaction replaces unread records, "end" moves past
                their replacements, so that no key is missed. Times select records by their timestamps, in whatever
                order those are. On Apache Kafka, a read until a time scans to the end. With `None`, a time in `start`
                only finds the first record.

        Returns:
            An iterator of records, ordered within each partition. It behaves like the one from `Topic.read`.

        Raises:
            UnknownTopicError: A topic does not exist.
            OffsetOutOfRangeError: `start` is outside a partition's offsets.
            ConfigError: `topics` is a single topic instead of a sequence, or a position is invalid.
            TransactionStateError: Inside a transaction, `until` is `None`, or the read would miss what that has sent.
        """
        self._handle.check_open()
        if isinstance(topics, str | bytes | Topic):
            raise ConfigError(f"topics={topics!r} is a single topic: pass [{topics!r}]")

        handles = [self._own_topic(topic) for topic in topics]
        read = topic_reads.open_topics(self._backend, handles, start, until)
        if until is None:
            read = read._replace(reader=Follower(read.reader, self._backend, [topic.name for topic in handles]))
        return Batches[Any, Any](CheckedRuns(self._backend, read), self).records()

    def _topic_names(self) -> list[str]:
        return list(unstored_sends.by_topic)

    def _own_topic(self, topic: str | Topic[Any, Any]) -> Topic[Any, Any]:
        """Return an existing topic of this store, given a handle or a name. With a name, keys and values are bytes."""
        if isinstance(topic, str):
            self._handle.check_open()
            check_name(topic)
            state = self._backend.topics.get(topic)
            return Topic(self, state, resolve_key(None), resolve(None))

        encoder_of(topic, self._backend)  # raises ConfigError unless the topic belongs to this store
        return topic

    @rules.query
    def sql(
        self,
        query: str,
        parameters: "Sequence[object] | Mapping[str, object]" = (),
        *,
        topics: Sequence[Topic[Any, Any]] = (),
    ) -> QueryResult:
        """Run an SQL query over topics with DuckDB: `SELECT item, count(*) FROM orders GROUP BY item`.

        Each topic is a table. Its columns are the fields of its JSON values, plus `_key`, `_partition`, `_offset`,
        `_timestamp`, `_headers` and `_error`; `_value`, the whole value as text, is included if the query names it. A
        compacted topic contains the latest record of each key. The query sees the records that are visible at the time
        of the call. It skips a stream's tombstones, unless it names `_is_tombstone`, `_value` or `_value_bytes`.

        A query that ends in `EMIT CHANGES` or `EMIT FINAL` follows one topic indefinitely, and may join it with
        compacted topics. Its rows are changes: see `Row.key` and `Row.deleted`.

        As in ksqlDB, `CREATE STREAM … AS` and `CREATE TABLE … AS` store a persistent query, which writes its changes to
        a topic exactly once while a `kafkalite.sql.QueryRunner` runs it. They take effect at the call, as does `DROP`.
        `INSERT INTO topic SELECT … EMIT CHANGES` also runs the query while you iterate over its progress: the record
        counts `read`, `written`, `late`, `failed` and `invalid`, and `lag` in offsets.

        Args:
            query: The SQL statement.
            parameters: A sequence of values for `?` placeholders, or a mapping for `$name` placeholders.
            topics: Handles whose types determine how their records are decoded. Other topics are decoded by their
                `key_format` and `value_format`, or else as JSON.

        Returns:
            The result. Iterate over it, or convert it with `arrow()`, `df()` (pandas) or `pl()` (Polars).

        Raises:
            QueryError: The statement is invalid, or conflicts with an existing query.
            UnknownTopicError: A streaming query names a topic that does not exist.
            ConfigError: An option is invalid, or a persistent query would read its own results.
            TopicSettingsError: `WITH (…)` has a setting that differs from the existing topic's, or the query would
                write another format than its target records.
            UnsupportedError: The `sql` extra is missing, or the statement is not supported.
            TransactionStateError: The call, or the use of its result, is inside a transaction of this store.
        """
        self._handle.check_open()
        try:
            from kafkalite.sql.query import run
        except ModuleNotFoundError as error:
            raise UnsupportedError(str(error)) from error  # The error's message names the extra to install.

        # Replace NumPy scalars with Python's. `plain_parts` looks inside a tuple, but not inside a list.
        if isinstance(parameters, list):
            parameters = tuple(parameters)
        parameters = plain_parts(parameters)
        return QueryResult(run(self, query, parameters, topics), self._handle)

    @rules.other
    def projection(
        self, name: str, topic: Topic[K, V], connection: Connection, apply: Callable[[Record[K, V], Any], object]
    ) -> "kafkalite.Projection[K, V]":
        """Return a projection, which applies each record of a topic to your own database exactly once.

        Call its `catch_up` before a query, or its `run` in a process of its own. Its position is a row of the table
        `kafkalite_projections` in that database. Its lag shows as that of the group `kafkalite-projection-NAME`.

        Args:
            name: Identifies the position and the group. A new name starts at the topic's first record, which is how
                you rebuild beside the old tables.
            topic: The topic, whose types decode the records.
            connection: A DB-API 2.0 connection, as from `sqlite3`, `duckdb` or `psycopg`. It stays yours to close. If
                it is always in a transaction, as psycopg's is by default, the projection first commits that one.
            apply: Called as `apply(record, cursor)`, in the order of each partition. It must write only through the
                cursor, and neither commit nor roll back. After a rollback, it gets the same records again.

        Returns:
            The projection. It has not used the database yet.

        Raises:
            ConfigError: An argument is not valid.
            UnsupportedError: The store is Apache Kafka, or a kafkalite server that is too old.
        """
        from kafkalite.api.projection import Projection

        self._handle.check_open()
        return Projection(self, self.transaction, name, self._own_topic(topic), connection, apply)

    # Producers

    @rules.other
    def producer(self, *, config: ConfigMapping | None = None, **settings: Unpack[ProducerSettings]) -> Producer:
        """Create a producer, which sends records in batches.

        A producer with a `transactional_id` claims it here, which fences earlier producers with that id (KIP-98).

        Args:
            config: Settings by their dotted Kafka names, as an alternative to `**settings`.
            **settings: Producer settings, such as `linger_ms`, `batch_size`, `compression_type` and `transactional_id`.
                See "Producer settings" in the settings reference.

        Returns:
            The producer. Close it, or use it as a context manager.

        Raises:
            ConfigError: A setting is unknown or invalid.
        """
        self._handle.check_writable()
        producer = Producer(self._handle, self._own_topic, producer_settings(self._backend, settings, config))
        producer._claim()
        return producer

    @rules.other
    def transaction(self, group: "kafkalite.ConsumerGroup[Any, Any] | None" = None) -> "kafkalite.Transaction":
        """Create a transaction without a producer. Any number of threads and tasks may each have one open.

        Inside its block, write with `Transaction.send`. A call that would bypass the transaction, such as
        `Topic.append`, raises `TransactionStateError` unless it is inside `autocommit`.

        A transaction takes no lock. Its commit raises `OffsetConflictError` if another writer has changed a key that
        the block has read, or has appended to a partition that it has scanned. A read that cannot be checked, such as
        SQL, is refused unless it is inside `autocommit`.

        Args:
            group: A consumer group member with `enable_auto_commit=False`. The transaction also commits the offsets of
                the records that it has delivered (KIP-447). If the transaction aborts, they are delivered again.

        Returns:
            A transaction for one `with` block, which commits when the block exits. See `Transaction` for its errors.

        Raises:
            ConfigError: `group` is not a consumer group.
        """
        self._handle.check_writable()
        handle = self._handle
        transaction = kafkalite.Transaction(handle, handle.writer, self._own_topic, handle.writer_settings, group)
        handle.children.add(transaction)
        return transaction

    @rules.other
    def autocommit(self) -> contextlib.AbstractContextManager[None]:
        """Let the calls in a `with` block bypass this store's enclosing transaction, as for a log or a rate limit.

        Inside the block, writes commit by themselves, and remain if the transaction is aborted. Reads see only what
        is stored, and add no precondition. Outside a transaction, the block changes nothing.

        In a generator, the block covers neither the generator's caller nor the asyncio tasks that it starts. A
        `contextlib.contextmanager` does open it for its caller.

        Returns:
            A context manager for one `with` block.
        """
        return enclosing.Suspension(self._backend, is_autocommit=True)

    # Groups

    @overload
    def consumer_group(
        self, group_id: str, topics: Topic[K, V] | Sequence[Topic[K, V]], **options: Unpack[_GroupOptions]
    ) -> "kafkalite.ConsumerGroup[K, V]": ...
    @overload
    def consumer_group(
        self,
        group_id: str,
        topics: str | re.Pattern[str] | Sequence[str | re.Pattern[str]],
        **options: Unpack[_GroupOptions],
    ) -> "kafkalite.ConsumerGroup[bytes, Raw]": ...
    @overload
    def consumer_group(
        self,
        group_id: str,
        topics: str | re.Pattern[str] | Sequence[str | re.Pattern[str]],
        *,
        key: type[K] | Serde[K],
        value: type[V] | Serde[V],
        **options: Unpack[_GroupOptions],
    ) -> "kafkalite.ConsumerGroup[K, V]": ...
    @overload
    def consumer_group(
        self,
        group_id: str,
        topics: str | re.Pattern[str] | Sequence[str | re.Pattern[str]],
        *,
        key: type[K] | Serde[K],
        value: "TypeForm[V]",
        **options: Unpack[_GroupOptions],
    ) -> "kafkalite.ConsumerGroup[K, V]": ...
    @overload
    def consumer_group(
        self, group_id: str, topics: Sequence[Topic[Any, Any] | str | re.Pattern[str]], **options: Unpack[_GroupOptions]
    ) -> "kafkalite.ConsumerGroup[Any, Any]": ...
    @rules.other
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
    ) -> "kafkalite.ConsumerGroup[Any, Any]":
        """Create a member of a consumer group. The group divides the topics' partitions among its members.

        Callbacks run in the thread that uses the member, as `callback(group, partitions)` (Kafka's
        `ConsumerRebalanceListener`).

        Args:
            group_id: The group id (`group.id`).
            topics: One or more topic handles, names, or compiled regular expressions that match whole names.
            key: The type or serde of keys, for topics passed by name or pattern; `bytes` by default.
            value: The type or serde of values, for topics passed by name or pattern; `bytes` by default.
            on_assigned: Called after partitions are assigned to this member.
            on_revoked: Called before this member releases partitions.
            on_lost: Called for partitions that already belong to other members. Defaults to `on_revoked`.
            config: Settings by their dotted Kafka names, as an alternative to `**settings`.
            **settings: Group settings, such as `auto_offset_reset`, `enable_auto_commit`, `group_instance_id`,
                `on_error` and `dead_letter`. See "Group settings" in the settings reference.

        Returns:
            A member that joins the group when its `with` block is entered. See `ConsumerGroup.join` for those errors.

        Raises:
            InvalidGroupIdError: The group id is invalid.
            ConfigError: A setting, topic or callback is invalid.
        """
        from kafkalite.api.consumer_group import ConsumerGroup
        from kafkalite.api.groups.subscription import given_group_settings, subscription

        self._handle.check_writable()
        group_settings = given_group_settings(settings, config)
        subscribed_topics = subscription(topics, resolve_key(key), resolve(value))
        callbacks = (on_assigned, on_revoked, on_lost)
        return ConsumerGroup(self, group_id, subscribed_topics, group_settings, callbacks)

    @overload
    def share_group(
        self, group_id: str, topics: Topic[K, V] | Sequence[Topic[K, V]], **options: Unpack[_ShareOptions]
    ) -> "kafkalite.ShareGroup[K, V]": ...
    @overload
    def share_group(
        self, group_id: str, topics: str | Sequence[str], **options: Unpack[_ShareOptions]
    ) -> "kafkalite.ShareGroup[bytes, Raw]": ...
    @overload
    def share_group(
        self, group_id: str, topics: Sequence[str | Topic[Any, Any]], **options: Unpack[_ShareOptions]
    ) -> "kafkalite.ShareGroup[Any, Any]": ...
    @rules.other
    def share_group(
        self,
        group_id: str,
        topics: Any,
        *,
        priority: bool = False,
        max_delivery_count: int = 5,
        acquire_timeout_ms: int | None = None,
        dead_letter: str | Topic[Any, Any] | None = None,
    ) -> "kafkalite.ShareGroup[Any, Any]":
        """Return a member of a share group: a job queue over topics (KIP-932).

        A new group starts at the first record. On Apache Kafka, limits that are set must equal those that the cluster
        applies to the group.

        Args:
            group_id: The name of the group (`group.id`).
            topics: One or more topics of this store, or their names. A topic passed by name has `bytes` as values.
            priority: Take the topics in the order listed: a record is delivered only if no earlier topic has one
                available. Otherwise the topics take turns.
            max_delivery_count: The number of deliveries after which a record is archived, 1 to 32767
                (`group.share.delivery.count.limit`).
            acquire_timeout_ms: Milliseconds after which a record that a loop still holds is delivered again, 1 to
                3600000 (`share.record.lock.duration.ms`). With `None`, a live member keeps its records however long
                they take, unless that setting was made on the group. Apache Kafka always applies its own limit.
            dead_letter: An existing topic that receives a copy of each archived record (KIP-1191). With `None`,
                entering the block creates `<group>.dead-letters` for them, or warns if it cannot. Apache Kafka keeps no
                copies.

        Returns:
            A member that joins the group when its `with` block is entered.

        Raises:
            ConfigError: An argument is not valid. Entering raises it if `group_id` belongs to a consumer group.
            UnknownTopicError: A topic does not exist.
            StorePermissionError: The store is read-only, or an ACL denies access.
            UnsupportedError: The store is an Apache Kafka cluster, and is older than 4.2, applies other limits, or
                was passed `priority` or `dead_letter`.
        """
        from kafkalite.api.share_group import ShareGroup, check_settings, check_topics, topic_list

        self._handle.check_writable()
        check_settings(group_id, max_delivery_count, acquire_timeout_ms, priority)

        handles = [self._own_topic(topic) for topic in topic_list(topics)]
        dead_letter_state = None
        dead_letter_name = None
        if dead_letter is not None:
            dead_letter_state = self._own_topic(dead_letter)._state
            dead_letter_name = dead_letter_state.name
        check_topics(self._backend, [topic.name for topic in handles], dead_letter_name)

        sources = [topic._topic_source for topic in handles]
        config = ShareConfig(group_id, sources, max_delivery_count, acquire_timeout_ms, dead_letter_state, priority)
        group: ShareGroup[Any, Any] = ShareGroup(self, config)
        self._handle.children.add(group)
        return group

    # The store as a whole

    @rules.other
    def alter(
        self,
        *,
        durability: Durability | None = None,
        config: ConfigMapping | None = None,
        **settings: Unpack[StoreSettings],
    ) -> None:
        """Change the store's settings for every process that has it open.

        Args:
            durability: "commit", "interval" or "none" (see `connect`), or `None` to leave it unchanged. A change to
                "commit" flushes the store before it takes effect.
            config: Settings by their dotted Kafka names, as an alternative to `**settings`.
            **settings: Store settings, such as `flush_interval_ms`, `segment_bytes` and `max_commit_bytes`. See "Store
                settings" in the settings reference.

        Raises:
            ConfigError: No setting was passed, or one is invalid.
            UnsupportedError: The store is an Apache Kafka cluster.
            OutcomeUnknownError: A server's response was lost. The change may have been made, or may be made later.
        """
        self._handle.check_writable()
        changes = given_store_settings(durability, settings, config)
        if not changes:
            raise ConfigError('alter() was given no setting: name at least one, such as durability="commit"')
        self._backend.admin.alter(changes)

    @property
    @rules.other
    def settings(self) -> Mapping[str, Any]:
        """The store's current settings, including `durability`. Raises `UnsupportedError` on Apache Kafka."""
        self._handle.check_open()
        return self._backend.admin.settings()

    @rules.other
    def ping(self) -> None:
        """Check that the store is still at its location, or that the broker responds.

        Raises:
            StoreGoneError: The store was deleted, moved, or replaced by a backup. Connect again.
            KafkaTimeoutError: Over `kafka://`, the broker did not respond in time.
        """
        self._handle.check_open()
        self._backend.admin.ping()

    @rules.flush
    def flush(self, timeout: float | None = 60.0) -> None:
        """Store this process's earlier sends, and wait until everything committed so far is on disk.

        If a send cannot be stored, this still flushes what is stored, and then raises the send's error.

        After an `OutcomeUnknownError`, this also resolves that commit: once this returns, it is either visible, or will
        never be stored.

        Args:
            timeout: Seconds to wait for the store. `None` waits forever.

        Raises:
            StoreBusyError: Another process held a store lock for longer than `timeout`.
            OutcomeUnknownError: Another process's flush took longer than `timeout`. Call this again.
            StoreFullError: An earlier send does not fit. Its producer keeps retrying it.
            StoreFailedError: The flush failed. Recent records may not be on disk.
            StoreGoneError: The store was deleted while it was open.
            UnsupportedError: The store is an Apache Kafka cluster.
        """
        self._handle.check_open()
        check_timeout(timeout)

        # A local flush itself waits for the commits in doubt. A server cannot know of those that are still in transit.
        if self._backend.is_remote:
            deadline = Deadline(timeout)
            self._handle.writer.resolve_in_doubt(timeout)
            timeout = deadline.timeout()
        self._backend.admin.flush(timeout)

    @rules.other
    def check(self, *, progress: Progress | None = None) -> "kafkalite.reports.CheckReport":
        """Verify the whole journal and compare the index with it. Other processes may keep writing.

        Args:
            progress: Called in this thread as `progress(done, total)`, counted in bytes. If it raises, the check stops.

        Returns:
            A report. Test `report.ok`, or print it for details.

        Raises:
            StoreBusyError: In three attempts, appends needed the space of records that were still to be checked.
            UnsupportedError: The store is a `kafka://` connection.
        """
        self._handle.check_open()
        from kafkalite.storage.repair.check import check_open_store

        return check_open_store(local_engine(self._backend, "check()"), progress)

    @rules.backup
    def backup(
        self, path: str | os.PathLike[str], *, progress: Progress | None = None
    ) -> "kafkalite.reports.BackupReport":
        """Copy the whole store to a new location while it is in use.

        The backup is a consistent snapshot: it contains everything that was visible at the time of the call, and each
        later commit either entirely or not at all. It is closed cleanly, so it opens without recovery, even read-only.
        Records are not verified; call `check()` on the backup for that.

        It makes one attempt to store this process's earlier sends, and proceeds without them if the store is full.

        While a backup runs, the space of deleted records is not reused until the backup has copied them. If a full
        store needs that space for appends, the backup restarts. A crash leaves `<path>-unfinished`, which the next
        backup removes.

        Args:
            path: The destination, which must not exist. It selects a single file or a directory as in `connect`, so a
                backup can also convert between the two layouts.
            progress: Called in this thread as `progress(done, total)`, counted in bytes. If it raises, the backup
                stops.

        Returns:
            The backup's path, segment count and size.

        Raises:
            StoreExistsError: `path` already exists.
            StoreBusyError: Another backup to `path` is in progress, or appends took its space in three attempts.
            StoreFullError: The destination disk is full.
            StorePermissionError: The destination is not writable.
            CorruptRecordError: A segment is missing or truncated.
            StoreFailedError: A flush failed.
            ConfigError: `path` is invalid.
            UnsupportedError: The store is a `kafka://` connection.
        """
        self._handle.check_open()
        from kafkalite.storage.copy.backup import backup

        return backup(local_engine(self._backend, "backup()"), path, progress)

    @rules.other
    def compact(self, *, purge: bool = False, progress: Progress | None = None) -> "kafkalite.reports.CompactReport":
        """Apply retention, compact topics, merge small batches and reclaim disk space now, like the background cleaner.

        Topics are compacted regardless of `min_cleanable_dirty_ratio`. Reads and writes continue in the meantime.

        Args:
            purge: Also erase all removed records from the store's files, on all replicas. This reads the whole store,
                and rewrites the segments that hold such records. Afterward no removed value or header is in any of
                these files, unless the result has `problems`. Its `notes` say which keys remain until a `vacuum`.
                A purge removes expired tombstones even if a group has not read them, and `notes` names those groups.
            progress: Called in this thread as `progress(done, total)`, counted in partitions, and then for a
                purge in segments. If it raises, cleaning stops. It is not called on a `kafka://` connection.

        Returns:
            The number of records removed by retention and by compaction, the bytes freed, and any problems found.

        Raises:
            StoreBusyError: Another process is cleaning the store.
            StoreFullError: The disk is full.
            StoreFailedError: A flush failed.
            NotLeaderError: `purge` was passed for a replica's files. Connect through `kafka://` instead.
            UnsupportedError: The store is an Apache Kafka cluster.
        """
        self._handle.check_writable()
        if self._backend.is_remote:
            return self._backend.admin.compact(bool(purge))
        return cleaner_of(engine_of(self)).compact(purge, progress)

    @rules.other
    def close(self) -> None:
        """Flush and close the store, along with its producers and groups. Calling it again does nothing.

        In a signal handler that interrupted kafkalite, this returns immediately and wakes any call that is waiting for
        records. The store is closed when the interrupted call returns or raises.

        Raises:
            DeliveryError: A producer has failed records that were not reported yet.
            KafkaTimeoutError: A producer still has pending records after `delivery_timeout_ms`.
            StoreFailedError: The final flush failed.
        """
        try:
            # A callback that closes the store would wait for itself.
            if not self._handle.is_closed and not is_in_producer_callback():
                finish_sends([self._handle])
        finally:
            self._close()

    def _close(self) -> None:
        handle = self._handle
        if handle.is_closed:
            return
        handle.is_closed = True
        exiting.closed_at_exit.discard(self)

        # The stack closes everything even if one `close` raises, in reverse order: groups, the other children, the
        # writer, and the backend. Groups come first because their callbacks may use producers, and because an aborted
        # transaction then does not have to rewind them.
        with contextlib.ExitStack() as stack:
            stack.callback(self._backend.close)
            stack.callback(handle.writer.close)
            for child in sorted(handle.children, key=_is_group):
                stack.callback(child.close)


def _is_group(child: exiting.Closable) -> bool:
    """Recognize a consumer group or a share group without importing its class."""
    return hasattr(child, "group_id")


def _check_partitions_match(state: TopicState, partitions: int) -> None:
    if partitions == state.partition_count:
        return

    advice = "omit partitions="
    if partitions > state.partition_count:
        advice += f", or add some with topic.alter({partitions=})"
    raise TopicSettingsError(
        f"topic {state.name!r} has {plural(state.partition_count, 'partition')}, not {partitions}: {advice}"
    )


def _format_settings(key: BatchSerde[Any], value: BatchSerde[Any]) -> dict[str, str]:
    """Return the settings that record the formats of a new topic."""
    settings = {"key_format": recorded.format_of(key), "value_format": recorded.format_of(value)}
    return {name: format_name for name, format_name in settings.items() if format_name != recorded.RAW}


def _check_settings_match(topic: str, actual: Mapping[str, Any], requested: Mapping[str, Any]) -> None:
    for name, value in requested.items():
        if actual[name] != value:
            current = _as_passed(name, actual[name])
            passed = _as_passed(name, value)
            raise TopicSettingsError(
                f"topic {topic!r} has {name}={current!r}, not {passed!r}: omit it to use the current value, or "
                f"change it with topic.alter({config_table.as_argument('topic', name, passed)})"
            )


def _as_passed(name: str, value: Any) -> Any:
    """Return a topic setting as a program writes it. The group ids of `delete_finished` are stored as one string."""
    if name == "delete_finished" and isinstance(value, str):
        return config_table.items(value)
    return value


def producer_settings(backend: Backend, settings: Mapping[str, Any], dotted: ConfigMapping | None) -> dict[str, Any]:
    """Validate a producer's settings, and add the defaults."""
    all_settings = producer_defaults(backend) | config_table.given("producer", settings, dotted)
    transactional_id = all_settings["transactional_id"]
    if transactional_id is not None:
        from kafkalite.formats.codec.internal_records import check_transactional_id

        check_transactional_id(transactional_id)
    return all_settings


def _unpickled(opener: Callable[[], Backend], read_only: bool | str) -> Store:
    store = Store(Handle(opener(), read_only=read_only))
    # The store may arrive inside another object, such as a `Topic`, whose user has no way to close it.
    store._warns_if_leaked = False
    return store


# Other packages of kafkalite may not use a store's private attributes. They use these functions instead.


def engine_of(store: Store, operation: str = "this operation") -> Engine:
    """Return the engine of a local store, for an operation on its files. Raises `UnsupportedError` for `kafka://`."""
    return local_engine(store._backend, operation)


def remote_access_of(store: Store) -> RemoteAccess | None:
    """Return the users and ACLs of a server; None for a local store. Raises `UnsupportedError` for Apache Kafka."""
    return store._backend.admin.remote_access()


def file_access_of(store: Store) -> FileAccess | None:
    """Return the permissions of a store's files; None for `":memory:"` and `kafka://`."""
    return store._backend.file_access()


def check_writable(store: Store) -> None:
    """Raise `ClosedError` if the store is closed, or `StorePermissionError` if it is read-only."""
    store._handle.check_writable()


def close_with(store: Store, resource: exiting.Closable) -> None:
    """Call `resource.close()` when the store is closed. The store keeps only a weak reference."""
    store._handle.children.add(resource)
