"""All kafkalite exceptions. They form a tree by what the caller does next:

    KafkaliteError
        UsageError            fix the call
        TransientError        retry: nothing was stored
        ConflictError         resolve a conflict with another writer, member or host
        IndeterminateError    find out the outcome: a write may have been stored
        OperationalError      get an operator

Every other class is in exactly one category. A broker's error code that has no class raises `KafkaliteError` itself.

Each class documents its meaning, how to fix it (`fix`), whether a retry can succeed (`retriable`), and the matching
Kafka error code, if any (`code`; https://kafka.apache.org/protocol#protocol_error_codes). An error message names the
object, the value and the fix. `ERRORS` lists the classes in the order of the reference page.

An `AssertionError` is a bug in kafkalite.
"""

import contextlib
from collections.abc import Iterator
from typing import Any, ClassVar

__all__ = ["ERRORS"]  # The names of the classes are added after their definitions.


class KafkaliteError(Exception):
    """The base class of all kafkalite errors.

    Attributes:
        retriable: Whether retrying the same call can succeed. That is true of every `TransientError`, and of some
            `IndeterminateError`s, after which only a read or an idempotent write is safe to retry.
        code: The matching error code of the Kafka protocol, or `None` if there is none.
        fix: Advice on how to resolve the error.
    """

    retriable: ClassVar[bool] = False
    code: ClassVar[int | None] = None
    fix: ClassVar[str] = ""


# Fix the call


class UsageError(KafkaliteError):
    """The call is not valid, or names something that does not exist. Repeating it unchanged fails again."""

    fix = "Fix the call."


class ConfigError(UsageError, ValueError):
    """A setting or argument is unknown, has the wrong type, or has an invalid value."""

    code = 40
    fix = "The message names the setting, its value and the valid values; see also `docs/reference/settings.md`."


class InvalidTopicError(ConfigError):
    """A topic name breaks Kafka's rules: 1 to 249 of the characters a-z A-Z 0-9 . _ -, and neither "." nor ".."."""

    code = 17
    fix = "Choose another name."


class InvalidGroupIdError(ConfigError):
    """A group id is empty, exceeds 249 bytes in UTF-8, or contains a NUL character."""

    code = 24
    fix = "Choose another name."


class StoreNotFoundError(UsageError, FileNotFoundError):
    """There is no store at this path, and creating one there is not allowed."""

    fix = "Check the path, or open it with create=True."


class NotAStoreError(UsageError, OSError):
    """The file or directory at this path is not a kafkalite store."""

    fix = "Choose a new or empty path; kafkalite never overwrites files that it does not recognize."


class StoreExistsError(UsageError, FileExistsError):
    """The backup's target path already exists."""

    fix = "Choose another path, or remove the existing one; a backup never overwrites anything."


class StoreSettingsError(ConfigError):
    """A store setting passed by the caller differs from the stored value."""

    fix = "Omit the setting to use the stored value, or change it for all processes with store.alter()."


class InvalidRecordError(UsageError, ValueError):
    """A record for a compacted topic has no key, or a Kafka client sent a malformed record batch."""

    code = 87
    fix = "Pass a key, or report the malformed batch to the client's maintainers; the message has the details."


class TopicSettingsError(ConfigError):
    """The topic's settings differ from those that were passed, or do not allow the call."""

    code = 36
    fix = "Omit the setting to use the topic's value, or change it with topic.alter()."


class UnknownTopicError(UsageError, LookupError):
    """The topic does not exist, and creating it is not allowed."""

    code = 3
    fix = "Create it with store.topic(name); store.topics() lists all topics."


class UnknownTopicIdError(UnknownTopicError):
    """A Kafka client requested a topic id that does not exist."""

    code = 100
    fix = "Refresh the topic's metadata: the topic was deleted, and may have been recreated."


class UnknownPartitionError(ConfigError, LookupError):
    """The topic has no partition with this number."""

    code = 3
    fix = "Partitions are numbered from 0 to topic.partition_count - 1."


class InvalidPartitionsError(ConfigError):
    """The partition count is invalid: zero, above the limit, or not greater than the current count."""

    code = 37
    fix = "Pass a count above topic.partition_count, up to the limit: partitions can be added but not removed."


class RecordTooLargeError(UsageError, ValueError):
    """A record (with key and headers) exceeds max_message_bytes, or a commit exceeds max_commit_bytes."""

    code = 10
    fix = "Increase max_message_bytes with topic.alter(), or split the value."


class InvalidTimestampError(UsageError, ValueError):
    """A record's timestamp is further in the past or the future than its topic allows."""

    code = 32
    fix = "Pass milliseconds since 1970, or raise message_timestamp_before_max_ms or message_timestamp_after_max_ms."


class SerializationError(UsageError, TypeError):
    """The topic's serde cannot serialize a key or value."""

    fix = (
        "Send keys and values of the types that were passed to store.topic() as key= and value=. To send None, use the "
        "default type, or wrap the type in kafkalite.optional()."
    )


class DeserializationError(UsageError, ValueError):
    """A record cannot be deserialized to the topic's key or value type.

    Attributes:
        record: The raw record.
    """

    fix = (
        "Read it with the type it was written with, or continue with the next record. A consumer group can also skip "
        "such records, or send them to a dead letter topic: see on_error= and dead_letter=."
    )

    def __init__(self, message: str, record: Any = None) -> None:
        super().__init__(message)
        self.record = record


class OffsetOutOfRangeError(UsageError, LookupError):
    """The requested offset was removed, or is beyond the end of the partition."""

    code = 1
    fix = "Start within [topic.beginning_offsets(), topic.end_offsets()], or from 'earliest' or 'latest'."


class GroupNotFoundError(UsageError, LookupError):
    """The consumer group does not exist: it has neither members nor offsets."""

    code = 69
    fix = "Check the name; store.admin.groups() lists all groups. A group is created when its first member joins."


class TaskNotFoundError(UsageError, LookupError):
    """There is no task with this id, or its result is gone."""

    fix = "Check the id and the store. A successful task expires after `result_ttl`, or earlier in a full store."


class QueryError(UsageError, ValueError):
    """DuckDB rejected an SQL query or could not complete it. The message comes from DuckDB."""

    fix = "Correct the query. If it needs too much memory, select fewer rows or groups."


class TransactionStateError(UsageError):
    """The transaction's state does not allow this call."""

    code = 48
    fix = "Use a transaction only while it is open; begin a new one after a commit or abort."


class ConcurrentUseError(UsageError, RuntimeError):
    """An object that is not thread-safe was used by two threads at once."""

    fix = "Use a separate instance in each thread."


class InterruptedCallError(ConcurrentUseError):
    """A signal handler interrupted kafkalite, and called something other than `stop()` or `close()`."""

    fix = "In the handler, only set a flag, call stop() or close(), or raise SystemExit; do other work afterward."


class ClosedError(UsageError, ValueError):
    """The store, producer or iterator was closed."""

    fix = "Reopen it, or use it only inside its `with` block."


class ForkedError(UsageError, RuntimeError):
    """The object was created before a fork and belongs to the parent process."""

    fix = "Create a new one in the child; stores and topics continue to work there."


class InvalidRequestError(UsageError, ValueError):
    """A client sent data that is not a valid Kafka request."""

    code = 42
    fix = "Check that the client speaks the Kafka protocol, and that no proxy modifies the traffic."


class UnsupportedError(UsageError, NotImplementedError):
    """This kind of store or platform does not support the operation."""

    code = 35
    fix = "The message suggests an alternative."


# Retry


class TransientError(KafkaliteError):
    """A temporary condition prevented the call. It stored no records, so it is safe to repeat."""

    retriable = True
    fix = "Retry the call after a delay."


class StoreBusyError(TransientError, TimeoutError):
    """Timed out waiting for a store lock; the message names the process that holds it."""

    code = 7
    fix = (
        "Resume or terminate the process that holds the lock, or raise the producer's max_block_ms and "
        "delivery_timeout_ms."
    )


class StoreFullError(TransientError, OSError):
    """The disk is full, or `max_store_bytes`, a quota or a system limit was reached; nothing was appended."""

    code = 56
    fix = "Delete records or free up space, then retry; no acknowledged record is lost."


class BackupError(TransientError, OSError):
    """The object storage of a continuous backup failed, or did not answer."""

    code = 56
    fix = "Check the URL, the network, and that the bucket exists; the store itself is not affected."


class NotEnoughReplicasError(TransientError):
    """There are too few in-sync replicas, so nothing was appended."""

    code = 19
    fix = "Start the other hosts; `kafkalite cluster status` shows which are missing. Reads still work."


# Resolve a conflict


class ConflictError(KafkaliteError):
    """Another writer, member or host has changed or taken over what the call depends on."""

    fix = "Read the current state, or rejoin or reconnect, and then decide whether to redo the work."


class BackupConflictError(ConflictError):
    """Another process is uploading a continuous backup to the same URL."""

    fix = (
        "Run only one backup process for each URL. If a restored copy of a store runs next to the original, back it up "
        "to a different URL."
    )


class NotLeaderError(ConflictError):
    """The store is replicated, and only the leader can append to it."""

    code = 6
    fix = "Connect to the leader named in the message as a Kafka client, and append there."


class OffsetConflictError(ConflictError):
    """A conditional append or a transaction failed because another writer appended first; nothing was written.

    The partition does not end at `expected_end_offset`, or the key's latest record is not at `expected_key_offset`,
    or a key has changed since `Transaction.get` read it.

    Attributes:
        expected: The offset that the caller expected.
        actual: The offset that was found.
    """

    fix = "Read the new records starting at `.expected`, reevaluate, and retry the append or the whole transaction."

    def __init__(self, message: str, expected: int = -1, actual: int = -1) -> None:
        super().__init__(message)
        self.expected = expected
        self.actual = actual


class NotScheduledError(ConflictError):
    """A transaction tried to cancel a delayed record that is not scheduled, or no longer is; nothing was written."""

    fix = (
        "The record was already delivered or canceled. Run the transaction without the cancellation, or pass "
        "missing_ok=True."
    )


class ProducerFencedError(ConflictError):
    """A newer producer with the same identity took over."""

    code = 90
    fix = "Close this producer: the newer one has replaced it."


class InvalidProducerEpochError(ProducerFencedError):
    """A Kafka client sent a batch with an outdated producer epoch."""

    code = 47
    fix = "Close this producer: a newer one with the same id is running."


class UnknownTransactionalIdError(ConflictError):
    """The transactional id is unknown: it was never initialized, or it has expired."""

    code = 49
    fix = "Restart the transaction with a new producer."


class FencedMemberError(ConflictError):
    """This member is no longer in its group, or committed offsets for partitions that another member now owns."""

    code = 110
    fix = "Iterate again to rejoin the group. Uncommitted records are redelivered, possibly to another member."


class StaleMemberEpochError(FencedMemberError):
    """The offsets to commit are from an earlier member epoch."""

    code = 113
    fix = "Abort, iterate again, and redo the uncommitted work with the new group metadata."


class GroupNotEmptyError(ConflictError):
    """The group has members, and this operation requires an empty group."""

    code = 68
    fix = "Stop its members first. A killed process remains a member until another process detects its exit."


class InvalidRecordStateError(ConflictError):
    """A share group member acknowledged a record that it does not currently hold."""

    code = 121
    fix = (
        "The record was already acknowledged, or its lock expired and it can be delivered again. Increase or "
        "omit acquire_timeout_ms=, or on Apache Kafka increase the group's share.record.lock.duration.ms."
    )


# Find out the outcome


class IndeterminateError(KafkaliteError):
    """A write may have taken effect, or still may, so repeating it can store duplicates. A read is safe to repeat."""

    fix = "Find out what was stored before you repeat a write, unless it is idempotent."


class StoreFailedError(IndeterminateError):
    """A flush failed. Records appended since the last successful flush may not be on disk; their outcome is unknown."""

    retriable = True
    code = 56
    fix = "Check the disk and the kernel log, call store.flush(), and read the topic before you append again."


class SequenceError(IndeterminateError):
    """A producer's batch has an out-of-order sequence number: earlier batches are missing."""

    code = 45
    fix = "Close this producer and open another; records are in order up to the last one acknowledged."


class DeliveryError(IndeterminateError):
    """Records sent by a producer were not acknowledged.

    A consumer group or a share group in the same process raises this too, and stores no further progress, so that the
    input records of the failed sends are delivered again.

    Attributes:
        failures: One (record, error) pair per failed record, except for the dropped ones.
        dropped_count: The number of other failed records, which were dropped to stay within `buffer_memory`.
    """

    fix = (
        "Check each error in `.failures`. After `OutcomeUnknownError` or `StoreFailedError`, flush the store and read "
        "it first."
    )

    def __init__(
        self, message: str, failures: tuple[tuple[Any, BaseException], ...] = (), dropped_count: int = 0
    ) -> None:
        super().__init__(message)
        self.failures = failures
        self.dropped_count = dropped_count


class OutcomeUnknownError(IndeterminateError):
    """The outcome of a commit is unknown: the records may or may not have been appended."""

    retriable = True
    code = 7
    fix = "Call store.flush(), and read the topic before you append again. A producer retries without duplicates."


class KafkaTimeoutError(IndeterminateError, TimeoutError):
    """The operation timed out. If it was a write, it may have taken effect, or still may."""

    retriable = True
    code = 7
    fix = "Increase the timeout, or fix the cause named in the message. Before repeating a write, check its outcome."


# Get an operator


class OperationalError(KafkaliteError):
    """The store, its environment or a worker pool has a problem that the calling code cannot resolve."""

    fix = "Alert an operator."


class StoreGoneError(OperationalError):
    """The store was deleted while it was open, moved out of this process's reach, or is a replica that was replaced."""

    code = 56
    fix = (
        "Close the store. If it is a replica, open it again. If it was moved, open it at its new path. If it was "
        "deleted, restore it from a backup."
    )


class StoreVersionError(OperationalError):
    """The store has a newer format, an earlier one that is not migrated yet, or is open in another release."""

    fix = "Upgrade kafkalite, open the store once for writing, or stop the other release; nothing was changed."


class StorePermissionError(OperationalError, PermissionError):
    """A store file is inaccessible to this user or on a read-only file system, or an ACL denies the operation."""

    fix = "Grant the permission. A store that no process has open can also be opened with read_only=True."


class StoreLocationError(OperationalError, OSError):
    """The store cannot be used safely in this location.

    For example, its parent directory does not exist, it is on a network file system, one of its files is a link, or a
    container has mounted only its main file instead of the directory that contains it.
    """

    fix = (
        "Put the store on a local disk or a named volume, mount its whole directory, and remove any symbolic or hard "
        "links among its files."
    )


class CorruptRecordError(OperationalError):
    """Acknowledged data in the journal failed checksum verification."""

    code = 2
    fix = (
        "Locate the damage with `kafkalite check`, then run `kafkalite repair`. The damaged records themselves can be "
        "restored only from a backup."
    )


class WorkerError(OperationalError, RuntimeError):
    """A worker pool stopped: a record failed permanently and `on_error` is "raise", or its workers cannot run.

    Attributes:
        record: The (topic, partition, offset) of the failed record, or `None`.
    """

    fix = "Fix the handler, or pass on_error='skip' or dead_letter=; the next run retries the record."

    def __init__(self, message: str, record: tuple[str, int, int] | None = None) -> None:
        super().__init__(message)
        self.record = record


class TaskFailedError(OperationalError):
    """The task whose result was requested has failed, or was canceled. The exception's note has the traceback."""

    fix = "Find the cause with `kafkalite tasks show`, fix it, and run `kafkalite tasks retry`."


class TaskCanceledError(OperationalError):
    """A task was canceled while it was waiting or running. This error is stored with the task."""

    fix = "To run it after all, pass its id to `kafkalite tasks retry`."


class TaskTimeoutError(OperationalError, TimeoutError):
    """An attempt of a task exceeded the task's timeout. This error is stored with the task."""

    fix = "Increase the task's `timeout`, or split it into several tasks."


class WorkerLostError(OperationalError):
    """The worker that ran a task crashed, was killed, or lost its connection. This error is stored with the task."""

    fix = "Look for a crash in the pool's log, and for the out-of-memory killer in the kernel log."


class AuthenticationError(OperationalError, PermissionError):
    """A Kafka client's credentials are missing or wrong, or the client does not trust the server's certificate."""

    code = 58
    fix = "Set sasl.username and sasl.password in the client; `kafkalite user add` adds a user to the served store."


ERRORS: tuple[type[KafkaliteError], ...] = tuple(
    value for value in list(globals().values()) if isinstance(value, type) and issubclass(value, KafkaliteError)
)
__all__ += [error_class.__name__ for error_class in ERRORS]


def text_of(error: object, max_length: int = 4096) -> str:
    """Return the text of a user's exception so that it can be stored: shortened, and without lone surrogates."""
    try:
        # One character more than the limit is enough to show that the text is too long.
        text = str(error)[: max_length + 1]
        text = text.encode(errors="backslashreplace").decode()
    except Exception:  # noqa: BLE001  (`__str__` is the user's code too)
        return ""

    if len(text) <= max_length:
        return text
    return text[: max_length - 1] + "…"


@contextlib.contextmanager
def noted_on(error: BaseException | None, action: str) -> Iterator[None]:
    """Run cleanup code for a block that may already have raised `error`.

    A cleanup failure is added to `error` as a note that names the `action`, or raised if `error` is None.
    """
    try:
        yield
    except KafkaliteError as failure:
        if error is None:
            raise
        error.add_note(f"{action} failed as well: {failure}")
