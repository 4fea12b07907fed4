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

from kafkalite.copying import copy_topics
from kafkalite.errors import (
    AuthenticationError,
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
from kafkalite.model import Acl, GroupMetadata, Record, RecordMetadata, TopicPartition
from kafkalite.producer import Producer
from kafkalite.read.iterators import RecordBatch
from kafkalite.serde import JSON, MSGPACK, Serde, json, optional
from kafkalite.store import Store, connect
from kafkalite.topic import Topic
from kafkalite.write.delivery import Delivery

if TYPE_CHECKING:
    from kafkalite.groups.admin import GroupInfo, GroupMember, GroupPartition
    from kafkalite.groups.consumer_group import ConsumerGroup
    from kafkalite.maintenance.backup import BackupReport
    from kafkalite.maintenance.check import Report
    from kafkalite.maintenance.cleaner import CompactReport
    from kafkalite.maintenance.copy_topics import CopiedTopic
    from kafkalite.maintenance.repair import RepairReport, repair
    from kafkalite.maintenance.repair import check_store as check
    from kafkalite.maintenance.stats import Stats
    from kafkalite.maintenance.vacuum import VacuumReport, vacuum
    from kafkalite.server.server import Server, serve
    from kafkalite.share_groups.records import ShareRecord
    from kafkalite.share_groups.share_group import ShareGroup
    from kafkalite.sql.result import QueryResult
    from kafkalite.transactions.transaction import Transaction

__version__ = "0.1.0"

__all__ = [
    "Acl",
    "AuthenticationError",
    "BackupReport",
    "CompactReport",
    "ClosedError",
    "ConcurrentUseError",
    "ConfigError",
    "ConsumerGroup",
    "CopiedTopic",
    "CorruptRecordError",
    "Delivery",
    "DeliveryError",
    "DeserializationError",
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
    "Producer",
    "ProducerFencedError",
    "QueryError",
    "QueryResult",
    "Record",
    "RecordBatch",
    "RecordMetadata",
    "RecordTooLargeError",
    "RepairReport",
    "Report",
    "SequenceError",
    "Serde",
    "Server",
    "SerializationError",
    "StaleMemberEpochError",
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
    "copy_topics",
    "json",
    "optional",
    "repair",
    "serve",
    "vacuum",
]

_LATER = {
    "BackupReport": "kafkalite.maintenance.backup",
    "CompactReport": "kafkalite.maintenance.cleaner",
    "ConsumerGroup": "kafkalite.groups.consumer_group",
    "CopiedTopic": "kafkalite.maintenance.copy_topics",
    "GroupInfo": "kafkalite.groups.admin",
    "GroupMember": "kafkalite.groups.admin",
    "GroupPartition": "kafkalite.groups.admin",
    "QueryResult": "kafkalite.sql.result",
    "RepairReport": "kafkalite.maintenance.repair",
    "VacuumReport": "kafkalite.maintenance.vacuum",
    "Report": "kafkalite.maintenance.check",
    "Server": "kafkalite.server.server",
    "ShareGroup": "kafkalite.share_groups.share_group",
    "ShareRecord": "kafkalite.share_groups.records",
    "Stats": "kafkalite.maintenance.stats",
    "Transaction": "kafkalite.transactions.transaction",
    "check": "kafkalite.maintenance.repair",
    "repair": "kafkalite.maintenance.repair",
    "vacuum": "kafkalite.maintenance.vacuum",
    "serve": "kafkalite.server.server",
}
"""Names that are imported on first use (PEP 562): groups and maintenance take as long to import as all the rest."""
_THERE = {"check": "check_store"}
"""The names in their own modules, where these differ."""


def __getattr__(name: str) -> Any:
    if name == "aio":
        return importlib.import_module("kafkalite.aio")
    if name in _LATER:
        return getattr(importlib.import_module(_LATER[name]), _THERE.get(name, name))
    raise AttributeError(f"module 'kafkalite' has no attribute {name!r}")


def __dir__() -> list[str]:
    """List all names, for tab completion."""
    return sorted({*globals(), *_LATER})
