"""Store: one open store, and `connect`, which opens it.

It is thin: it checks arguments, creates topics and producers that share the engine, and closes them at the end.
"""

import atexit
import base64
import contextlib
import copy
import os
import re
import threading
import warnings
import weakref
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar, Unpack, overload

from kafkalite import config
from kafkalite.api.producer import Producer
from kafkalite.api.query_result import QueryResult
from kafkalite.api.topic import Topic
from kafkalite.config import ConfigMapping, GroupSettings, ProducerSettings, StoreSettings, TopicSettings
from kafkalite.errors import (
    ConfigError,
    TopicSettingsError,
    UnknownTopicError,
    UnsupportedError,
    missing_extra,
    noted_on,
)
from kafkalite.formats.serde import BatchSerde, Serde, resolve, resolve_key
from kafkalite.local.cleaning import keep_clean
from kafkalite.local.read.iterators import Batches, BatchIterator, Source, records
from kafkalite.model import Acl, Durability, Position, Raw, Record, TopicPartition, Until
from kafkalite.storage.catalogue import TopicState, check_name, check_partitions
from kafkalite.storage.engine import Engine, open_engine
from kafkalite.storage.handle import StoreHandle
from kafkalite.storage.schedule import cleaner_of
from kafkalite.system import background, disk, permissions
from kafkalite.system.wakeup import Wait

if TYPE_CHECKING:  # imported when first used, with the groups: half of what this package's import would cost
    from kafkalite.api.consumer_group import Callback, ConsumerGroup
    from kafkalite.api.share_group import ShareGroup
    from kafkalite.api.transaction import Transaction
    from kafkalite.local.transactions.transactional_id import Identity
    from kafkalite.model import GroupInfo
    from kafkalite.storage.maintenance.backup import BackupReport
    from kafkalite.storage.maintenance.check import Report
    from kafkalite.storage.maintenance.cleaner import CompactReport
    from kafkalite.storage.maintenance.salvage import Progress
    from kafkalite.storage.maintenance.stats import PartitionStats, PartitionWatch, Stats

K = TypeVar("K")
V = TypeVar("V")

EXIT_TIMEOUT: Final = 10.0
CLUSTER: Final = "kafka://"
"""What the address of a Kafka cluster begins with."""
_open_stores: "weakref.WeakSet[Store]" = weakref.WeakSet()


def connect(
    target: str | os.PathLike[str],
    *,
    durability: Durability | None = None,
    create: bool = True,
    read_only: bool = False,
    config: ConfigMapping | None = None,
    **settings: Unpack[StoreSettings],
) -> "Store":
    """Open a store; create it if it is missing, unless `create=False`.

    A store is a file, a directory, `":memory:"`, or a Kafka cluster.

    `target`: an existing directory, or a path that ends in a separator or has no suffix, is a directory store; a path
    with a suffix ("shop.klite") is a single file. `":memory:"` is a private store that is deleted when it is closed.
    `"kafka://host:9092"`, or several hosts with commas, is a cluster, for which `config` takes TLS and SASL.

    `durability` belongs to the store, not to this handle. "commit" is a new store's default: acknowledged records are
    on the disk, and no reader sees a record that a power cut could remove. With "interval", the crash of a process
    loses nothing, and a power cut at most the last `flush_interval_ms`. With "none", the store is flushed when it is
    closed. The other settings also belong to the store, in Kafka's units.

    Raises `StoreNotFoundError`, `NotAStoreError`, `StoreSettingsError`, `StorePermissionError`, `StoreVersionError`,
    `StoreLocationError`, `CorruptRecordError`, `ConfigError`; for a cluster `KafkaTimeoutError`, `AuthenticationError`.
    """
    if isinstance(target, str) and target.startswith(CLUSTER):
        from kafkalite.remote.store import connect_to_cluster  # noqa: PLC0415  (needs an extra)

        return connect_to_cluster(target, durability, settings, config, read_only=read_only)
    found = given_store_settings(durability, settings, config)
    if target == ":memory:":
        return Store(_opened(_private_directory(), found), is_private=True)
    return Store(_opened(os.fspath(target), found, create=create, read_only=read_only), read_only=read_only)


def _opened(path: str | Path, settings: dict[str, Any], *, create: bool = True, read_only: bool = False) -> Engine:
    durability = settings.pop("durability", None)
    engine = open_engine(path, create=create, read_only=read_only, durability=durability, settings=settings)
    try:
        if not read_only:
            keep_clean(engine)
    except BaseException:
        engine.close()
        raise
    return engine


def given_store_settings(
    durability: str | None, settings: Mapping[str, Any], dotted: ConfigMapping | None
) -> dict[str, Any]:
    """Check a caller's settings of a store."""
    wanted = dict(settings) | ({} if durability is None else {"durability": durability})
    return config.given("store", wanted, dotted)


def _private_directory() -> Path:
    import tempfile  # noqa: PLC0415  (rarely used, and not cheap to import)

    shared_memory = Path("/dev/shm")  # noqa: S108  (a private directory is made in it)
    base = shared_memory if shared_memory.is_dir() and disk.may_write(shared_memory) else None
    return Path(tempfile.mkdtemp(prefix="kafkalite-", dir=base))


class Store(StoreHandle):
    """An open store, from `kafkalite.connect`; a context manager. Threads may share it.

    All stores that a process opens at one path share an engine. Closing a store closes what it created. It works in a
    forked child, and can be pickled (path and serdes) for a spawned one.
    """

    def __init__(self, engine: Engine, *, read_only: bool = False, is_private: bool = False) -> None:
        self._is_owned = True
        self._private_pid = disk.process_id() if is_private else None
        self._made: weakref.WeakSet[Any] = weakref.WeakSet()
        """What is closed with the store: producers, transactions, groups, servers."""
        self._identities: dict[str, Identity] = {}
        self._watch: PartitionWatch | None = None
        super().__init__(engine, read_only=read_only)
        _open_stores.add(self)

    def __repr__(self) -> str:
        return f"<Store {self._name!r}{', closed' if self._closed else ''}>"

    def __enter__(self) -> Self:
        self._use()
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        with noted_on(error, "closing the store"):
            self.close()

    def __del__(self) -> None:
        if not getattr(self, "_closed", True):
            background.after(0, self.close)  # not here: the garbage collector may have interrupted a commit
            if self._is_owned:
                warnings.warn(
                    f"{self!r} was not closed: use `with`, or call close()", ResourceWarning, source=self, stacklevel=2
                )

    def __reduce__(self) -> tuple[Any, ...]:
        return _unpickled, (str(self.path), self._read_only)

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
        self._use()
        check_name(name)
        wanted = given_topic_settings(settings, config)
        key_serde, value_serde = resolve_key(key), resolve(value)
        if partitions is not None:
            check_partitions(partitions)
        try:
            state = self._engine.topic(name)
        except UnknownTopicError:
            if not create or self._read_only:
                raise
            state = self._engine.create_topic(name, partitions, wanted)
        _compare_settings(state, wanted)
        if partitions is not None:
            if not self._read_only:
                self._engine.choose_partitions(state, partitions)
            _compare_partitions(state, partitions)
        return self._topic_of(state, key_serde, value_serde)

    def _topic_of(self, state: TopicState, key: BatchSerde[Any], value: BatchSerde[Any]) -> Topic[Any, Any]:
        """A handle for a topic."""
        return Topic(self, state, key, value)

    def topics(self) -> list[str]:
        """The names of all topics, sorted, without internal ones."""
        self._use()
        return self._engine.topic_names()

    def delete_topic(self, name: str) -> None:
        """Delete a topic and all its records, for everybody; raises `UnknownTopicError`."""
        self._use_to_write()
        check_name(name)
        from kafkalite.local.groups.admin import forget_topic  # noqa: PLC0415  (as above)

        topic_id = self._engine.topic(name).topic_id
        self._engine.delete_topic(name, lambda transaction: forget_topic(transaction, name, topic_id))
        cleaner_of(self._engine).free_space()

    def read(
        self, topics: Sequence[str | Topic[Any, Any]], *, start: Position = "earliest", until: Until = "end"
    ) -> Iterator[Record[Any, Any]]:
        """Records of several topics, without a group; like `Topic.read`. Topics given by name have bytes as values."""
        self._use()
        if isinstance(topics, str | bytes | Topic):
            raise ConfigError(f"topics={topics!r} is a single topic: give [{topics!r}]")
        handles = [one if isinstance(one, Topic) else self.topic(one, create=False) for one in topics]
        return records(self._batches([topic._source(None, None, start, until) for topic in handles], until))

    def _batches(self, sources: Sequence[Source], until: Until) -> Batches[Any, Any]:
        return BatchIterator(self._engine, sources, follow=until is None, store=self)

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
        self._use()
        try:
            from kafkalite.sql.query import run  # noqa: PLC0415  (it needs the extra)
        except ModuleNotFoundError as error:
            raise UnsupportedError(missing_extra("SQL", "sql", error)) from error
        return QueryResult(run(self, query, parameters, topics))

    # Users

    def users(self) -> list[str]:
        """The names of the users who may log in at a server of this store (`kafkalite.serve`), sorted."""
        from kafkalite.storage.users import user_names  # noqa: PLC0415  (as above)

        self._use()
        return user_names(self._engine)

    def add_user(self, name: str, password: str) -> None:
        """Add a user, or change the password of the one who has this name. The store does not keep the password itself,
        only what it takes to check it. Raises `ConfigError`.
        """
        from kafkalite.storage.users import add_user  # noqa: PLC0415  (as above)

        self._use_to_write()
        add_user(self._engine, name, password)

    def delete_user(self, name: str) -> None:
        """Delete a user. A client that has logged in with this name stays until it disconnects, or until its login ends
        (`connections_max_reauth_ms`). Raises `ConfigError`.
        """
        from kafkalite.storage.users import delete_user  # noqa: PLC0415  (as above)

        self._use_to_write()
        delete_user(self._engine, name)

    # ACLs

    def acls(self) -> list[Acl]:
        """What the users of a server of this store may do, sorted by resource."""
        from kafkalite.storage.acls import acls_of  # noqa: PLC0415  (as above)

        self._use()
        return acls_of(self._engine)

    def add_acls(self, *acls: Acl) -> None:
        """Add ACLs, all or none; those that exist stay. They count at once. From the first one on, a client may do only
        what an ACL allows, and not everything as before. Programs that open the store itself are not restricted. Raises
        `ConfigError`.
        """
        from kafkalite.storage.acls import add_acls  # noqa: PLC0415  (as above)

        self._use_to_write()
        add_acls(self._engine, acls)

    def delete_acls(self, *acls: Acl) -> None:
        """Delete ACLs, all at once; those that do not exist are ignored. Without any ACL, clients may do nothing."""
        from kafkalite.storage.acls import delete_acls  # noqa: PLC0415  (as above)

        self._use_to_write()
        delete_acls(self._engine, frozenset(acls).__contains__)

    def clear_acls(self) -> None:
        """Delete all ACLs, and let every client do everything again."""
        from kafkalite.storage.acls import clear_acls  # noqa: PLC0415  (as above)

        self._use_to_write()
        clear_acls(self._engine)

    # Producers

    def producer(self, *, config: ConfigMapping | None = None, **settings: Unpack[ProducerSettings]) -> Producer:
        """A producer with Kafka's settings; use it as a context manager. Raises `ConfigError`."""
        self._use_to_write()
        found = resolve_producer(settings, config)
        name = found["transactional_id"]
        identity = None if name is None else self._identity(name)
        if identity is not None:
            identity.claim(found["max_block_ms"] / 1000)
        producer = Producer(self._engine, self._known_topic, found, identity)
        self._made.add(producer)
        return producer

    def _identity(self, transactional_id: str) -> "Identity":
        """This handle's claim of a transactional id. It is kept until another producer claims the id."""
        from kafkalite.local.transactions.transactional_id import identity_of  # noqa: PLC0415  (as above)

        return identity_of(self._engine, transactional_id, self._identities)

    def transaction(self, group: "ConsumerGroup[Any, Any] | None" = None) -> "Transaction":
        """Like `Producer.transaction`, without a producer. Any number of them may be open at once."""
        from kafkalite.api.transaction import Transaction  # noqa: PLC0415  (as above)

        self._use_to_write()
        transaction = Transaction(self._engine, self._known_topic, config.defaults("producer"), group)
        self._made.add(transaction)
        return transaction

    def _known_topic(self, name: str) -> Topic[bytes, Raw]:
        return self.topic(name, create=False)

    # Groups

    def groups(self, *names: str) -> "list[GroupInfo]":
        """These groups, or all by name: type, state, members, partitions and lag. Raises `GroupNotFoundError`."""
        from kafkalite.local.groups.admin import describe_group, list_groups  # noqa: PLC0415  (as above)

        self._use()
        return [describe_group(self, name) for name in names] if names else list_groups(self)

    def alter_offsets(self, group_id: str, offsets: Mapping[TopicPartition, int]) -> None:
        """Set the committed offsets of a group without members, in one commit: the *next* ones, where it continues.

        A group that does not exist yet is created. Kafka's `alterConsumerGroupOffsets` (KIP-396). Raises
        `GroupNotEmptyError`, `UnknownTopicError`, `UnknownPartitionError`, `OffsetOutOfRangeError`,
        `InvalidGroupIdError`.
        """
        from kafkalite.local.groups.admin import alter_offsets  # noqa: PLC0415  (as above)

        self._use_to_write()
        alter_offsets(self, group_id, offsets)

    def delete_group(self, group_id: str) -> None:
        """Delete a group without members, and its offsets; raises `GroupNotFoundError`, `GroupNotEmptyError`."""
        from kafkalite.local.groups.admin import delete_group  # noqa: PLC0415  (as above)

        self._use_to_write()
        delete_group(self, group_id)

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
        from kafkalite.local.groups.subscription import given_group_settings, subscription  # noqa: PLC0415

        self._use_to_write()
        found = given_group_settings(settings, config)
        wanted = subscription(topics, resolve_key(key), resolve(value))
        group = self._group_of(group_id, wanted, found, (on_assigned, on_revoked, on_lost))
        self._made.add(group)
        return group

    def _group_of(self, *given: Any, wait: Wait | None = None) -> "ConsumerGroup[Any, Any]":
        from kafkalite.api.consumer_group import ConsumerGroup  # noqa: PLC0415  (as above)

        return ConsumerGroup(self._engine, *given, store=self, wait=wait)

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
        """A work queue over topics (KIP-932); use it as a context manager, which makes this a member.

        A record is locked for its member for `acquire_timeout_ms`. It is archived when it is rejected, or not accepted
        after `max_delivery_count` deliveries; it then goes to the topic `dead_letter`, if there is one. A group begins
        with the first record. Topics given by name have bytes as values. Raises `ConfigError`, `UnknownTopicError`.
        """
        from kafkalite.api.share_group import ShareGroup  # noqa: PLC0415  (as above)
        from kafkalite.local.share_groups.member import ShareSource  # noqa: PLC0415

        self._use_to_write()
        wanted = [topics] if isinstance(topics, str | Topic) else topics
        handles = [one if isinstance(one, Topic) else self.topic(one, create=False) for one in wanted]
        letters = self.topic(dead_letter, create=False) if isinstance(dead_letter, str) else dead_letter
        group: ShareGroup[Any, Any] = ShareGroup(
            self._engine,
            group_id,
            [ShareSource(topic._state, topic.key_serde, topic.value_serde) for topic in handles],
            max_delivery_count=max_delivery_count,
            acquire_timeout_ms=acquire_timeout_ms,
            dead_letter=None if letters is None else letters._state,
            store=self,
            run_workers=_run_share_group,
        )
        self._made.add(group)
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
        self._use_to_write()
        found = given_store_settings(durability, settings, config)
        if not found:
            raise ConfigError('alter() was given no setting: name at least one, such as durability="commit"')
        self._engine.alter(found)
        keep_clean(self._engine)

    @property
    def settings(self) -> Mapping[str, Any]:
        """The store's current settings, including `durability`."""
        self._use()
        return self._engine.settings()

    @property
    def cluster_id(self) -> str:
        """Kafka's cluster id, which clients of a served store see. A backup of the store has the same one."""
        self._use()
        return base64.urlsafe_b64encode(self._engine.journal.store_id).decode().rstrip("=")

    @property
    def location(self) -> str:
        """The store's path or URL."""
        return self._name

    def ping(self) -> None:
        """Check that the store is still at its location.

        Raises:
            StoreGoneError: The store was deleted, moved, or replaced by a backup. Connect again.
        """
        self._use()
        self._engine.refuse_replaced()

    def flush(self, timeout: float | None = 60.0) -> None:
        """Return when everything committed so far is on the disk; raises `StoreFailedError`."""
        self._use()
        self._engine.flush(timeout)

    def stats(self) -> "Stats":
        """Current figures of the store: its contents, and what all processes together did with it."""
        self._use()
        from kafkalite.storage.maintenance.stats import gather  # noqa: PLC0415  (rarely used, and not cheap to import)

        return gather(self._engine)

    def partition_stats(self) -> "list[PartitionStats]":
        """Return the offsets and sizes of all partitions. After the first call, only new batches are counted."""
        from kafkalite.storage.maintenance.stats import PartitionWatch  # noqa: PLC0415  (as above)

        watch = copy.copy(self._watch) or PartitionWatch(weakref.proxy(self))  # a copy, so threads need no lock
        partitions = watch.look()
        self._watch = watch
        return partitions

    def check(self, *, progress: "Progress | None" = None) -> "Report":
        """Read the whole journal and compare the index with it; see `report.ok`, `print(report)`.

        Others may continue to write. This thread calls `progress` with the bytes done and the bytes in all.
        """
        self._use()
        from kafkalite.storage.maintenance.check import check_open_store  # noqa: PLC0415  (as above)

        return check_open_store(self._engine, progress)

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
        self._use()
        from kafkalite.storage.maintenance.backup import backup  # noqa: PLC0415  (as above)

        return backup(self._engine, path, progress)

    def compact(self, *, progress: "Progress | None" = None) -> "CompactReport":
        """Clean the store now: remove old records as topics say, keep the latest record of each key in compacted ones,
        however little is new, and give disk space back. It happens by itself as well, later.

        `progress` is called with partitions done and partitions in all, in this thread; what it raises ends it. Reading
        and writing go on. Returns what was done: records that retention removed (`.expired`) and compaction
        (`.superseded`), `.freed_bytes`, `.problems`. Raises `StoreBusyError` while another process cleans, checks or
        backs up the store, `StoreFullError`, `StoreFailedError`, `StorePermissionError`, `ClosedError`.
        """
        self._use_to_write()
        return cleaner_of(self._engine).clean(is_asked=True, progress=progress)

    def close(self) -> None:
        """Flush the store's producers and close it. Idempotent. Raises what could not be delivered or flushed.

        In a signal handler that interrupts a call of this store, this returns at once: a thread closes the store when
        the interrupted call has ended, and Python waits for that thread before it exits.
        """
        if self._closed:
            return
        with_locks = [made for made in self._made if hasattr(made, "_is_interrupted")]
        if self._engine.is_interrupted() or any(made._is_interrupted() for made in with_locks):
            threading.Thread(target=self.close, name="kafkalite-close").start()
            return
        self._closed = True
        _open_stores.discard(self)
        with contextlib.ExitStack() as stack:
            if self._private_pid is not None:
                stack.callback(self._remove_private)
            stack.callback(self._engine.close)
            # Groups are closed first: their callbacks may use producers, and no transaction has to rewind them then.
            for made in sorted(self._made, key=lambda made: hasattr(made, "group_id")):
                stack.callback(made.close)

    def copy_permissions(self, source: "Store") -> None:
        """Set the mode, group and owner of this store's files to those of `source`, before copying its records here.

        Does nothing unless both stores are files or directories.
        """
        self._use_to_write()
        if all(isinstance(one._engine, Engine) and one._private_pid is None for one in (self, source)):
            permissions.correct(self.path, source._engine.here().access())
            self._engine.place.correct_access(self._engine.place.access())

    def _remove_private(self) -> None:
        import shutil  # noqa: PLC0415  (rarely used)

        if self._private_pid == disk.process_id():
            shutil.rmtree(self.path, ignore_errors=True)


def given_topic_settings(settings: Mapping[str, Any], dotted: ConfigMapping | None) -> dict[str, Any]:
    """Check a caller's settings of a topic."""
    return config.given("topic", settings, dotted)


def resolve_producer(settings: Mapping[str, Any], dotted: ConfigMapping | None) -> dict[str, Any]:
    """All settings of a producer: the defaults, replaced by the caller's."""
    return config.resolved("producer", settings, dotted)


def _compare_partitions(state: TopicState, partitions: int) -> None:
    if partitions != state.partition_count:
        raise TopicSettingsError(
            f"topic {state.name!r} has {state.partition_count} partitions, not {partitions}: leave partitions= out"
            + (f", or add some with topic.alter({partitions=})" if partitions > state.partition_count else "")
        )


def _compare_settings(state: TopicState, wanted: Mapping[str, Any]) -> None:
    for name, value in wanted.items():
        if state.settings[name] != value:
            raise TopicSettingsError(
                f"topic {state.name!r} has {name}={state.settings[name]!r}, not {value!r}: leave it out to "
                "take what it "
                f"has, or change it for all with topic.alter({name}={value!r})"
            )


def _run_share_group(*given: Any, **settings: Any) -> None:
    """What `ShareGroup.run` calls."""
    from kafkalite.api.workers.pool import run_share_group  # noqa: PLC0415  (as above)

    run_share_group(*given, **settings)


def _unpickled(path: str, read_only: bool) -> Store:
    store = connect(path if Path(path).suffix else path + os.sep, create=False, read_only=read_only)
    store._is_owned = False  # unpickled with another object, which closes it
    return store


@atexit.register
def _close_all() -> None:
    """Close stores that a script left open, so that they need no recovery."""
    for store in list(_open_stores):
        with contextlib.suppress(Exception):
            store.close()
    background.finish(EXIT_TIMEOUT)  # the thread may be closing a store that was dropped just before


def engine_of(store: Store) -> Engine:
    """Return the engine of a local store, for the packages that serve or replicate it."""
    return store._engine


def check_writable(store: Store) -> None:
    """Raise `ClosedError` if the store is closed, or `StorePermissionError` if it is read-only."""
    store._use_to_write()


def close_with(store: Store, resource: object) -> None:
    """Call `resource.close()` when the store is closed. The store keeps only a weak reference."""
    store._made.add(resource)
