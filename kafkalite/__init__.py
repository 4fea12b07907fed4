"""kafkalite: the SQLite of Kafka. Topics, producers and readers on one file, in process.

    import kafkalite

    with kafkalite.connect("shop.klite") as store:
        orders = store.topic("orders", partitions=3)
        orders.append(b"42", key=b"alice")
        for record in orders.read():
            print(record.partition, record.offset, record.key, record.value)

kafkalite is not affiliated with the Apache Software Foundation; Apache Kafka is its trademark.
"""

import importlib
from typing import TYPE_CHECKING, Any

from kafkalite.api.admin import Admin
from kafkalite.api.batches import RecordBatch
from kafkalite.api.connect import connect
from kafkalite.api.delivery import Delivery
from kafkalite.api.producer import Producer
from kafkalite.api.query_result import QueryResult, Row
from kafkalite.api.store import Store
from kafkalite.api.topic import Topic
from kafkalite.errors import (
    AuthenticationError,
    BackupConflictError,
    BackupError,
    ClosedError,
    ConcurrentUseError,
    ConfigError,
    CorruptRecordError,
    DeliveryError,
    DeserializationError,
    FencedMemberError,
    ForkedError,
    GroupNotEmptyError,
    GroupNotFoundError,
    InterruptedCallError,
    InvalidGroupIdError,
    InvalidPartitionsError,
    InvalidProducerEpochError,
    InvalidRecordError,
    InvalidRecordStateError,
    InvalidRequestError,
    InvalidTimestampError,
    InvalidTopicError,
    KafkaliteError,
    KafkaTimeoutError,
    NotAStoreError,
    NotEnoughReplicasError,
    NotLeaderError,
    OffsetConflictError,
    OffsetOutOfRangeError,
    OutcomeUnknownError,
    ProducerFencedError,
    QueryError,
    RecordTooLargeError,
    SequenceError,
    SerializationError,
    StaleMemberEpochError,
    StoreBusyError,
    StoreExistsError,
    StoreFailedError,
    StoreFullError,
    StoreGoneError,
    StoreLocationError,
    StoreNotFoundError,
    StorePermissionError,
    StoreSettingsError,
    StoreVersionError,
    TopicSettingsError,
    TransactionStateError,
    UnknownPartitionError,
    UnknownTopicError,
    UnknownTopicIdError,
    UnknownTransactionalIdError,
    UnsupportedError,
    WorkerError,
)
from kafkalite.formats.serde import JSON, MSGPACK, Serde, json, optional
from kafkalite.model import (
    Acl,
    BrokerInfo,
    GroupInfo,
    GroupMember,
    GroupMetadata,
    GroupPartition,
    Record,
    RecordMetadata,
    ScheduledRecord,
    SettingInfo,
    ShareRecord,
    TopicPartition,
)
from kafkalite.version import __version__

if TYPE_CHECKING:
    from kafkalite.api.consumer_group import ConsumerGroup
    from kafkalite.api.dead_letters import DeadLetter, ResendReport, dead_letters, resend
    from kafkalite.api.retries import Backoff, DoNotRetry, RetryAfter
    from kafkalite.api.share_group import ShareGroup
    from kafkalite.api.transaction import Transaction
    from kafkalite.server.controlled import ControlledServer
    from kafkalite.server.server import Server, serve
    from kafkalite.stats import PartitionStats, Stats
    from kafkalite.storage.maintenance.backup import BackupReport
    from kafkalite.storage.maintenance.check import Report
    from kafkalite.storage.maintenance.cleaner import CompactReport
    from kafkalite.storage.maintenance.repair import RepairReport, repair
    from kafkalite.storage.maintenance.repair import check_store as check
    from kafkalite.storage.maintenance.vacuum import VacuumReport, vacuum


__all__ = [
    "Acl",
    "Admin",
    "AuthenticationError",
    "Backoff",
    "BackupConflictError",
    "BackupError",
    "BackupReport",
    "BrokerInfo",
    "CompactReport",
    "ClosedError",
    "ConcurrentUseError",
    "ConfigError",
    "ConsumerGroup",
    "ControlledServer",
    "CorruptRecordError",
    "DeadLetter",
    "Delivery",
    "DeliveryError",
    "DeserializationError",
    "DoNotRetry",
    "FencedMemberError",
    "ForkedError",
    "GroupInfo",
    "GroupMember",
    "GroupMetadata",
    "GroupNotEmptyError",
    "GroupNotFoundError",
    "GroupPartition",
    "InvalidGroupIdError",
    "InvalidRecordError",
    "InvalidRecordStateError",
    "InvalidRequestError",
    "InterruptedCallError",
    "InvalidPartitionsError",
    "InvalidProducerEpochError",
    "InvalidTimestampError",
    "InvalidTopicError",
    "JSON",
    "KafkaTimeoutError",
    "KafkaliteError",
    "MSGPACK",
    "NotAStoreError",
    "NotEnoughReplicasError",
    "NotLeaderError",
    "OffsetConflictError",
    "OffsetOutOfRangeError",
    "OutcomeUnknownError",
    "PartitionStats",
    "Producer",
    "ProducerFencedError",
    "QueryError",
    "QueryResult",
    "Row",
    "Record",
    "RecordBatch",
    "RecordMetadata",
    "ScheduledRecord",
    "RecordTooLargeError",
    "RepairReport",
    "Report",
    "ResendReport",
    "RetryAfter",
    "SequenceError",
    "Serde",
    "Server",
    "SerializationError",
    "StaleMemberEpochError",
    "SettingInfo",
    "ShareGroup",
    "ShareRecord",
    "Stats",
    "Store",
    "StoreBusyError",
    "StoreExistsError",
    "StoreFailedError",
    "StoreFullError",
    "StoreGoneError",
    "StoreLocationError",
    "StoreNotFoundError",
    "StorePermissionError",
    "StoreSettingsError",
    "StoreVersionError",
    "Topic",
    "TopicPartition",
    "TopicSettingsError",
    "Transaction",
    "TransactionStateError",
    "UnknownPartitionError",
    "UnknownTopicError",
    "UnknownTopicIdError",
    "UnknownTransactionalIdError",
    "UnsupportedError",
    "VacuumReport",
    "WorkerError",
    "__version__",
    "check",
    "connect",
    "dead_letters",
    "json",
    "optional",
    "repair",
    "resend",
    "serve",
    "vacuum",
]

_LAZY = {
    "Backoff": "kafkalite.api.retries",
    "BackupReport": "kafkalite.storage.maintenance.backup",
    "CompactReport": "kafkalite.storage.maintenance.cleaner",
    "ConsumerGroup": "kafkalite.api.consumer_group",
    "ControlledServer": "kafkalite.server.controlled",
    "DeadLetter": "kafkalite.api.dead_letters",
    "DoNotRetry": "kafkalite.api.retries",
    "PartitionStats": "kafkalite.stats",
    "RepairReport": "kafkalite.storage.maintenance.repair",
    "VacuumReport": "kafkalite.storage.maintenance.vacuum",
    "Report": "kafkalite.storage.maintenance.check",
    "ResendReport": "kafkalite.api.dead_letters",
    "RetryAfter": "kafkalite.api.retries",
    "Server": "kafkalite.server.server",
    "ShareGroup": "kafkalite.api.share_group",
    "Stats": "kafkalite.stats",
    "Transaction": "kafkalite.api.transaction",
    "check": "kafkalite.storage.maintenance.repair",
    "dead_letters": "kafkalite.api.dead_letters",
    "resend": "kafkalite.api.dead_letters",
    "repair": "kafkalite.storage.maintenance.repair",
    "vacuum": "kafkalite.storage.maintenance.vacuum",
    "serve": "kafkalite.server.server",
}
"""Names that are imported on first use (PEP 562): importing groups and maintenance would double the import time."""
_ALIASES = {"check": "check_store"}
"""The names in their own modules, where these differ."""


def __getattr__(name: str) -> Any:
    if name == "aio":
        return importlib.import_module("kafkalite.aio")
    if name in _LAZY:
        return getattr(importlib.import_module(_LAZY[name]), _ALIASES.get(name, name))
    raise AttributeError(f"module 'kafkalite' has no attribute {name!r}")


def __dir__() -> list[str]:
    """List all names, for tab completion."""
    return sorted({*globals(), *_LAZY})
