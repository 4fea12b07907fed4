"""Admin: the administrative calls of a store. It validates arguments, and the backend does the work.

The validators and the statistics are imported on first use, to keep `import kafkalite` fast.
"""

# ruff: noqa: PLC0415

from collections.abc import Mapping, Sequence
from typing import Any, Unpack

import kafkalite  # Annotations use its lazy names, so that `get_type_hints` works without eager imports.
from kafkalite import config as config_table
from kafkalite.api import rules
from kafkalite.backend.offsets import check_offset, check_partition
from kafkalite.backend.topic_state import check_name
from kafkalite.config import GroupConfigSettings
from kafkalite.errors import ConfigError
from kafkalite.model import Acl, BrokerInfo, GroupInfo, TopicPartition
from kafkalite.runtime.habits import AnswersHabits
from kafkalite.system import lifecycle


@lifecycle.guarded()
@rules.declared
class Admin(metaclass=AnswersHabits):
    """The administration of a store, available as `store.admin`: users, ACLs, groups, brokers and statistics.

    It corresponds to Kafka's `Admin`, except that topics are managed through `Store` and `Topic`. It is thread-safe.

    Methods raise `ClosedError` once the store is closed, and `StorePermissionError` if they write to a read-only store
    or an ACL denies access. Over `kafka://`, any call that contacts a broker can raise `KafkaTimeoutError`.
    """

    def __init__(self, store: "kafkalite.Store") -> None:
        self._store = store  # This reference keeps the store from being collected, which would close it.
        self._backend = store._backend
        self._handle = store._handle

    def __repr__(self) -> str:
        return f"<Admin of {self._backend.location!r}>"

    def __reduce__(self) -> tuple[Any, ...]:
        return Admin, (self._store,)

    # Users

    @rules.other
    def users(self) -> list[str]:
        """List the users who can authenticate to a server of this store.

        Returns:
            The sorted user names.
        """
        self._handle.check_open()
        return self._backend.admin.users()

    @rules.other
    def add_user(self, name: str, password: str) -> None:
        """Add a user, or change an existing user's password (KIP-554).

        The first user makes the store's files unreadable to anyone but their owner and group, as `chmod o=` does.

        Args:
            name: The user name.
            password: The password. Only SCRAM credentials derived from it are stored.

        Raises:
            ConfigError: The name or password is invalid.
            InvalidRequestError: This would be a server's first user, and lock out this connection. Add it on the file.
            StorePermissionError: This would be the first user of another owner's store, which everyone can read.
        """
        from kafkalite.backend.credentials import check_password, check_user_name

        self._handle.check_writable()
        check_user_name(name)
        check_password(name, password)
        self._backend.admin.add_user(name, password)

    @rules.other
    def delete_user(self, name: str) -> None:
        """Delete a user.

        A kafkalite server refuses the user's requests at once, and closes its idle connections within about a second,
        even if the name is added again. Apache Kafka keeps them until they expire (`connections.max.reauth.ms`).

        Args:
            name: The user name.

        Raises:
            ConfigError: The user does not exist.
            InvalidRequestError: This connection to a server has logged in as that user.
        """
        from kafkalite.backend.credentials import check_user_name

        self._handle.check_writable()
        check_user_name(name)
        self._backend.admin.delete_user(name)

    # ACLs

    @rules.other
    def acls(self) -> list[Acl]:
        """List the ACLs that apply to Kafka clients of this store.

        Returns:
            The ACLs, sorted by resource.

        Raises:
            StorePermissionError: Over `kafka://`, the user lacks DESCRIBE on the cluster.
            UnsupportedError: Apache Kafka has no authorizer.
        """
        self._handle.check_open()
        return self._backend.admin.acls()

    @rules.other
    def add_acls(self, *acls: Acl) -> None:
        """Add ACLs, effective immediately.

        Adding the first ACL to a store enables authorization: from then on, Kafka clients may do only what an ACL
        allows. Programs that open the store's files directly are not restricted. The change is atomic, except on Apache
        Kafka.

        Args:
            *acls: The ACLs to add. Those that already exist are ignored.

        Raises:
            ConfigError: An ACL is invalid.
            UnsupportedError: Over `kafka://`, the client library does not support an ACL's operation.
        """
        self._handle.check_writable()
        self._backend.admin.add_acls(_checked_acls(acls))

    @rules.other
    def delete_acls(self, *acls: Acl) -> None:
        """Delete ACLs. The change is atomic, except on Apache Kafka, and for more than 1,000 over `kafka://`.

        Deleting the last ACL leaves authorization enabled, so clients are denied everything. Use `clear_acls` to
        disable it.

        Args:
            *acls: The ACLs to delete. Those that do not exist are ignored.

        Raises:
            ConfigError: An ACL is invalid.
        """
        self._handle.check_writable()
        self._backend.admin.delete_acls(_checked_acls(acls))

    @rules.other
    def clear_acls(self) -> None:
        """Delete all ACLs and disable authorization, so that every client has full access.

        Raises:
            UnsupportedError: The store is an Apache Kafka cluster.
        """
        self._handle.check_writable()
        self._backend.admin.clear_acls()

    # Groups

    @rules.other
    def groups(self, *names: str) -> list[GroupInfo]:
        """Describe consumer groups and share groups. On Apache Kafka, share groups are not included.

        Args:
            *names: The group ids. If omitted, all groups are described, sorted by id.

        Returns:
            The type, state, members, offsets and lag of each group.

        Raises:
            GroupNotFoundError: A group does not exist.
            InvalidGroupIdError: A group id is invalid.
        """
        self._handle.check_open()
        for name in names:
            _check_group_id(name)
        return self._backend.admin.groups(names)

    @rules.change
    def alter_offsets(self, group_id: str, offsets: Mapping[TopicPartition, int]) -> None:
        """Set the committed offsets of a group that has no members (`alterConsumerGroupOffsets`, KIP-396).

        Args:
            group_id: The group id. The group is created if it does not exist.
            offsets: The next offset to read, by partition. All are set in one commit.

        Raises:
            GroupNotEmptyError: The group has members.
            UnknownTopicError: A topic does not exist.
            UnknownPartitionError: A partition does not exist.
            OffsetOutOfRangeError: An offset is outside its partition's range.
            InvalidGroupIdError: The group id is invalid.
            TransactionStateError: The call is inside a transaction of this store, and would not be part of it.
        """
        self._handle.check_writable()
        _check_group_id(group_id)
        self._backend.admin.alter_offsets(group_id, self._checked_offsets(offsets))

    @rules.change
    def alter_share_group_offsets(self, group_id: str, offsets: Mapping[TopicPartition, int]) -> None:
        """Set the start offsets of a share group that has no members (`alterShareGroupOffsets`, KIP-932).

        Earlier records count as finished. Later ones are delivered, even if they were acknowledged before.

        Args:
            group_id: The group id. Unlike with `alter_offsets`, a group that does not exist becomes a share group.
            offsets: The first offset to deliver, by partition. All are set in one commit.

        Raises:
            ConfigError: `group_id` belongs to a consumer group.
            GroupNotEmptyError: The group has members.
            UnknownTopicError: A topic does not exist.
            UnknownPartitionError: A partition does not exist.
            OffsetOutOfRangeError: An offset is outside its partition's range.
            InvalidGroupIdError: The group id is invalid.
            UnsupportedError: The store is an Apache Kafka cluster.
            TransactionStateError: The call is inside a transaction of this store, and would not be part of it.
        """
        self._handle.check_writable()
        _check_group_id(group_id)
        self._backend.admin.alter_share_group_offsets(group_id, self._checked_offsets(offsets))

    def _checked_offsets(self, offsets: Mapping[TopicPartition, int]) -> dict[TopicPartition, int]:
        if not isinstance(offsets, Mapping):
            raise ConfigError(f"offsets={offsets!r} is not valid: pass a mapping of TopicPartition to offset")

        new_offsets = {check_partition(partition): offset for partition, offset in offsets.items()}
        topic_names = dict.fromkeys(partition.topic for partition in new_offsets)
        for topic_name in topic_names:
            self._check_offsets(topic_name, new_offsets)
        return new_offsets

    def _check_offsets(self, topic_name: str, offsets: Mapping[TopicPartition, int]) -> None:
        """Check the offsets that belong to one topic: each partition must exist, and its offset must be in range."""
        topic = self._store._own_topic(topic_name)._state
        partitions = [partition for name, partition in offsets if name == topic_name]
        for partition in partitions:
            topic.log_id(partition)  # raises UnknownPartitionError

        bounds = self._backend.topics.bounds(topic, partitions)
        for partition, (log_start, end) in bounds.items():
            topic_partition = TopicPartition(topic_name, partition)
            check_offset(topic_partition, offsets[topic_partition], log_start, end)

    @rules.other
    def group_settings(self, group_id: str) -> Mapping[str, Any]:
        """Return the settings that were set on a group, without those at their defaults.

        Args:
            group_id: The group id. The group need not exist.

        Returns:
            The values by name, such as `{"share_auto_offset_reset": "latest"}`.

        Raises:
            InvalidGroupIdError: The group id is invalid.
        """
        self._handle.check_open()
        _check_group_id(group_id)
        return self._backend.admin.group_settings(group_id)

    @rules.other
    def alter_group(
        self,
        group_id: str,
        *,
        config: Mapping[str, str | int | bool | None] | None = None,
        **settings: Unpack[GroupConfigSettings],
    ) -> None:
        """Change the settings that are stored for a group, all or none (`kafka-configs.sh --entity-type groups`).

        As in Kafka, they can be set before the group exists, and they remain when it is deleted.

        Args:
            group_id: The group id.
            config: Settings by their dotted Kafka names, as an alternative to `**settings`.
            **settings: Settings such as `share_auto_offset_reset`. `None` restores the default. See "Group config
                settings" in the settings reference.

        Raises:
            ConfigError: No setting was passed, or one is invalid. A server also applies its own minimums and maximums.
            InvalidGroupIdError: The group id is invalid.
        """
        self._handle.check_writable()
        _check_group_id(group_id)
        changes = config_table.group_changes(settings, config)
        if not changes:
            raise ConfigError(
                "alter_group() was given no setting: name at least one, such as share_auto_offset_reset=…"
            )
        self._backend.admin.alter_group(group_id, changes)

    @rules.change
    def delete_group(self, group_id: str) -> None:
        """Delete a group that has no members, along with its offsets.

        Args:
            group_id: The group id.

        Raises:
            GroupNotFoundError: The group does not exist.
            GroupNotEmptyError: The group has members.
            TransactionStateError: The call is inside a transaction of this store, and would not be part of it.
        """
        self._handle.check_writable()
        _check_group_id(group_id)
        self._backend.admin.delete_group(group_id)

    # Brokers and statistics

    @property
    @rules.other
    def cluster_id(self) -> str:
        """The cluster id that Kafka clients see (KIP-78). A backup has the same id as its store."""
        self._handle.check_open()
        return self._backend.admin.cluster_id()

    @rules.other
    def brokers(self) -> list[BrokerInfo]:
        """List the brokers, including those that are offline, with the number of partitions on each.

        In a replicated store, one host leads all partitions, and every host has a replica of each. The leader reports
        this, so the call waits while there is none. Without topics, all counts are 0, and do not show which host leads
        or is in sync.

        On Apache Kafka, the counts cover the topics that the user may describe, including internal ones. A broker that
        is offline is listed if it has a replica of one of them.

        Returns:
            One entry per broker, sorted by node id. A store that was opened by its path has none.

        Raises:
            StorePermissionError: The user lacks DESCRIBE on the cluster of a kafkalite server.
        """
        self._handle.check_open()
        return self._backend.admin.brokers()

    @rules.other
    def stats(self) -> "kafkalite.stats.Stats":
        """Collect statistics about the store.

        Returns:
            The store's size and contents, and activity counters that cover all processes. Fields that Apache Kafka does
            not report are `None`.
        """
        self._handle.check_open()
        return self._backend.admin.stats()

    @rules.other
    def disk_usage(self) -> "kafkalite.stats.DiskUsage":
        """Measure what the store's disk space is used for. The cost does not grow with the number of records.

        Returns:
            The bytes of each topic, of the index and the other files, and those that are reserved or reclaimable.

        Raises:
            UnsupportedError: The cluster is Apache Kafka.
            StorePermissionError: The user lacks DESCRIBE on the cluster of a kafkalite server.
        """
        self._handle.check_open()
        return self._backend.admin.disk_usage()

    @rules.other
    def partition_stats(self, *topics: str) -> "list[kafkalite.stats.PartitionStats]":
        """Return the offsets, sizes and record counts of partitions.

        The first call reads the header of every record batch; later calls read only new ones. Apache Kafka reports only
        offsets.

        Args:
            *topics: The topic names. If omitted, all topics that the user is authorized to describe.

        Returns:
            One entry per partition, ordered by topic and partition.

        Raises:
            UnknownTopicError: A named topic does not exist.
            StorePermissionError: The user is not authorized to describe a named topic.
        """
        self._handle.check_open()
        for name in topics:
            check_name(name)
        return self._backend.admin.partition_stats(sorted(set(topics)))

    # Files

    @rules.other
    def copy_permissions(self, source: "kafkalite.Store") -> None:
        """Set the mode, group and owner of this store's files to those of another store.

        Call this before copying records, so that the copy is no more accessible than the original.

        Args:
            source: The store to match. Nothing happens unless both stores are files or directories.
        """
        self._handle.check_writable()
        self._backend.copy_permissions(source._backend)


def _check_group_id(group_id: str) -> None:
    from kafkalite.formats.codec.internal_records import check_group_id

    check_group_id(group_id)


def _checked_acls(acls: Sequence[Acl]) -> Sequence[Acl]:
    from kafkalite.backend.acls import check_acl

    for acl in acls:
        if not isinstance(acl, Acl) or not all(isinstance(field, str) for field in acl):
            raise ConfigError(f"{acl!r} is not an ACL: pass Acl(principal, operation, resource_type, resource_name)")
        check_acl(acl)
    return acls
