"""Every error of kafkalite, as a table.

Each class is a row: its name, its meaning, how to fix it, whether trying again can help (`retriable`), and Kafka's
protocol code if Kafka has the same error (`code`; https://kafka.apache.org/protocol#protocol_error_codes). The message
of an instance names the object, the value and the fix. `ERRORS` lists the rows, in the order of the reference page.

An operating error is one of these. An `AssertionError` is a defect of kafkalite.
"""

import contextlib
from collections.abc import Iterator
from typing import Any, ClassVar

__all__ = ["ERRORS"]  # extended below


class KafkaliteError(Exception):
    """The base class of all errors of kafkalite."""

    retriable: ClassVar[bool] = False
    code: ClassVar[int | None] = None
    fix: ClassVar[str] = ""


class ConfigError(KafkaliteError, ValueError):
    """A setting or an argument is unknown, of the wrong type or outside its valid values."""

    code = 40
    fix = "The message names the setting, the value and what is valid; `docs/reference/settings` lists all."


class InvalidTopicError(ConfigError):
    """A topic name breaks Kafka's rules: 1 to 249 of the characters a-z A-Z 0-9 . _ -, and neither "." nor ".."."""

    code = 17
    fix = "Choose another name."


class InvalidGroupIdError(ConfigError):
    """A group id is empty, longer than 249 bytes of UTF-8, or has a NUL in it."""

    code = 24
    fix = "Choose another name."


class StoreNotFoundError(KafkaliteError, FileNotFoundError):
    """There is no store at this path, and creating one there is not allowed."""

    fix = "Check the path, or open it with create=True."


class NotAStoreError(KafkaliteError, OSError):
    """The file or directory at this path is not a store of kafkalite."""

    fix = "Choose a path that is free or empty; kafkalite never overwrites files that it does not know."


class StoreExistsError(KafkaliteError, FileExistsError):
    """The path for the backup is taken."""

    fix = "Choose another path, or remove what is there; a backup never replaces anything."


class StoreGoneError(KafkaliteError):
    """The store was deleted while it was open, or moved to a place that this process cannot reach."""

    code = 56
    fix = "Close it. Open a moved store at its new path; restore a deleted one from a backup."


class StoreVersionError(KafkaliteError):
    """The store was written by a newer kafkalite, in a format that this one does not know."""

    fix = "Upgrade kafkalite; nothing was changed."


class StorePermissionError(KafkaliteError, PermissionError):
    """This user may not read or write a file of the store, or the file is on a read-only medium; or the ACLs of a Kafka
    cluster forbid it.
    """

    fix = "Grant the permission, or open with read_only=True a store that was closed cleanly."


class StoreLocationError(KafkaliteError, OSError):
    """The store's location cannot keep its promises: a network file system, a hard link, another PID namespace."""

    fix = "Put the store on a local disk and open it from one PID namespace, under one name."


class StoreSettingsError(ConfigError):
    """The value given for a setting of the store differs from the store's own."""

    fix = "Leave it out to take the store's value, or change it for all with store.alter()."


class StoreFailedError(KafkaliteError):
    """A flush failed. Records appended since the last good flush may not be on the disk; their outcome is unknown."""

    retriable = True
    code = 56
    fix = "Fix the disk and try again: the store then verifies, rewrites and flushes its data by itself."


class StoreBusyError(KafkaliteError, TimeoutError):
    """A lock of the store was not free within the time allowed; the message names the process that holds it."""

    retriable = True
    code = 7
    fix = "Continue or end the stopped process, or allow more time (max_block_ms)."


class StoreFullError(KafkaliteError, OSError):
    """The disk is full, or a quota or limit of the system is used up; nothing was appended."""

    retriable = True
    code = 56
    fix = "Free space, then try again; nothing acknowledged is lost."


class NotLeaderError(KafkaliteError):
    """The store is replicated, and only the process that leads the cluster appends to it."""

    code = 6
    fix = "Append through the leader, which the message names: connect to it as a Kafka client."


class NotEnoughReplicasError(KafkaliteError):
    """Too few hosts of the cluster have all records, so nothing was appended."""

    retriable = True
    code = 19
    fix = "Start the other hosts; `kafkalite cluster status` shows which are missing. Reading works meanwhile."


class CorruptRecordError(KafkaliteError):
    """Acknowledged bytes of the journal fail their checksum."""

    code = 2
    fix = "`kafkalite check` locates the damage, `kafkalite repair` keeps undamaged records; the others need a backup."


class InvalidRecordError(KafkaliteError, ValueError):
    """A record without a key for a compacted topic, or a batch of a Kafka client that breaks a rule of the format."""

    code = 87
    fix = "The message names the rule: give a key, or report a broken batch to the authors of the client."


class TopicSettingsError(ConfigError):
    """The topic exists with other settings than those given."""

    code = 36
    fix = "Leave the setting out to take the topic's, or change it with topic.alter()."


class UnknownTopicError(KafkaliteError, LookupError):
    """There is no topic of this name (any more), and creating one is not allowed."""

    code = 3
    fix = "Create it with store.topic(name); store.topics() lists all topics."


class UnknownTopicIdError(UnknownTopicError):
    """A Kafka client asked for a topic by an id that no topic has (any more)."""

    code = 100
    fix = "Ask for the topic's metadata again: it was deleted, and perhaps created anew."


class UnknownPartitionError(ConfigError, LookupError):
    """The topic has no partition of this number."""

    code = 3
    fix = "Partitions are numbered from 0 to topic.partition_count - 1."


class InvalidPartitionsError(ConfigError):
    """The number of partitions is not valid: 0, too high, or not more than the topic has already."""

    code = 37
    fix = "Give more than topic.partition_count, up to the limit: partitions are added, never removed."


class RecordTooLargeError(KafkaliteError, ValueError):
    """A record, with key and headers, exceeds the topic's max_message_bytes; or a commit the store's
    max_commit_bytes.
    """

    code = 10
    fix = "Raise max_message_bytes with topic.alter(), or split the value."


class SerializationError(KafkaliteError, TypeError):
    """A key or value cannot be turned into bytes by the topic's serde."""

    fix = "Send values of the topic's key= and value= types; nulls need the default type or kafkalite.optional()."


class DeserializationError(KafkaliteError, ValueError):
    """The bytes of a record cannot be turned into the topic's type; `.record` is the raw record."""

    fix = "Read it with the type it was written with, or continue with the next record. Groups also have on_error=."

    def __init__(self, message: str, record: Any = None) -> None:
        super().__init__(message)
        self.record = record


class OffsetOutOfRangeError(KafkaliteError, LookupError):
    """The requested offset was removed, or is beyond the end of the partition."""

    code = 1
    fix = "Start within [topic.beginning_offsets(), topic.end_offsets()], or from 'earliest' or 'latest'."


class OffsetConflictError(KafkaliteError):
    """A partition does not end at `expected_end_offset`, or the last record of a key is not at `expected_key_offset`:
    another writer was first; nothing was written.
    """

    fix = "Read the new records from `.expected` on, decide again, append again."

    def __init__(self, message: str, expected: int = -1, actual: int = -1) -> None:
        super().__init__(message)
        self.expected = expected
        self.actual = actual


class SequenceError(KafkaliteError):
    """A producer's batch does not follow the one before: others between them are missing."""

    code = 45
    fix = "Close this producer and open another; records are in order up to the last one acknowledged."


class ProducerFencedError(KafkaliteError):
    """A newer producer with the same identity took over."""

    code = 90
    fix = "End this producer: the newer one goes on in its place."


class InvalidProducerEpochError(ProducerFencedError):
    """A batch of a Kafka client has an older epoch than its producer has now."""

    code = 47
    fix = "End this producer: a newer one with its id is running."


class UnknownTransactionalIdError(KafkaliteError):
    """No producer has this transactional id: none claimed it, or it was not used for long."""

    code = 49
    fix = "Begin the transaction again with a new producer."


class FencedMemberError(KafkaliteError):
    """This member is no longer in its group, or commits offsets of partitions that another member owns now."""

    code = 110
    fix = "Iterate again, which joins the group again. Uncommitted records are handed out again, to any member."


class StaleMemberEpochError(FencedMemberError):
    """The offsets to commit are from an earlier epoch of the member."""

    code = 113
    fix = "Abort, iterate again, and repeat what was not committed, with the group's new metadata."


class GroupNotFoundError(KafkaliteError, LookupError):
    """There is no consumer group of this name: it has neither members nor offsets."""

    code = 69
    fix = "Check the name; store.groups() lists all groups. A group is created when its first member joins."


class GroupNotEmptyError(KafkaliteError):
    """The group has members, and this operation needs a group without any."""

    code = 68
    fix = "End its members first. A killed process counts until another process notices that it has ended."


class WorkerError(KafkaliteError, RuntimeError):
    """A pool of workers ended: a record failed for good and `on_error` is "raise", or no worker can start.

    `.record` is (topic, partition, offset) of the record, or None.
    """

    fix = "Fix the handler, or give on_error='skip' or dead_letter=; the next run gets the record again."

    def __init__(self, message: str, record: tuple[str, int, int] | None = None) -> None:
        super().__init__(message)
        self.record = record


class QueryError(KafkaliteError, ValueError):
    """DuckDB refused an SQL query, or could not finish it. The message is DuckDB's."""

    fix = "Correct the query. If it needs too much memory, select fewer rows or groups."


class TransactionStateError(KafkaliteError):
    """The transaction's state does not allow this call."""

    code = 48
    fix = "Use a transaction while it is open; begin another when it has ended."


class DeliveryError(KafkaliteError):
    """Records sent by this producer were not acknowledged; `.failures` holds one (record, error) each."""

    fix = "Check each error. After `OutcomeUnknownError` or `StoreFailedError`, read the topic before you send again."

    def __init__(self, message: str, failures: tuple[tuple[Any, BaseException], ...] = ()) -> None:
        super().__init__(message)
        self.failures = failures


class OutcomeUnknownError(KafkaliteError):
    """The wait for a commit ended before its outcome was known: the records may be appended or not."""

    retriable = True
    code = 7
    fix = "Read the topic before you append again. A producer tries again by itself, without duplicates."


class KafkaTimeoutError(KafkaliteError, TimeoutError):
    """The time allowed ran out."""

    retriable = True
    code = 7
    fix = "Allow more time, or remove the cause that the message names."


class InvalidRecordStateError(KafkaliteError):
    """A member acknowledged a record of a share group that it does not hold, or holds no longer."""

    code = 121
    fix = "The record is finished, or another member has it. Raise acquire_timeout_ms=, or take fewer records."


class ConcurrentUseError(KafkaliteError, RuntimeError):
    """Two threads use an object at the same time that only one may use."""

    fix = "Give each thread its own."


class InterruptedCallError(ConcurrentUseError):
    """A signal handler called the store while it interrupted another call of the same thread."""

    fix = "In the handler set a flag, call store.close() or raise SystemExit; do the rest after the interrupted call."


class ClosedError(KafkaliteError, ValueError):
    """The store, producer or iterator was closed."""

    fix = "Open it again; inside `with` blocks this cannot happen."


class ForkedError(KafkaliteError, RuntimeError):
    """The object belongs to the parent process of this forked child."""

    fix = "Create a new one in the child; stores and topics continue to work there."


class AuthenticationError(KafkaliteError, PermissionError):
    """A Kafka client gave no user name and password, or wrong ones; or it does not trust the server's certificate."""

    code = 58
    fix = "Set sasl.username and sasl.password in the client; `kafkalite user add` adds a user to the served store."


class InvalidRequestError(KafkaliteError, ValueError):
    """A client sent bytes that are not a request of Kafka's protocol."""

    code = 42
    fix = "Check that the client speaks Kafka's protocol, and that nothing between it and the server changes bytes."


class UnsupportedError(KafkaliteError, NotImplementedError):
    """This kind of store or platform does not support the operation."""

    code = 35
    fix = "The message says what can be done instead."


ERRORS: tuple[type[KafkaliteError], ...] = tuple(
    row for row in list(globals().values()) if isinstance(row, type) and issubclass(row, KafkaliteError)
)
__all__ += [row.__name__ for row in ERRORS]


def missing_extra(feature: str, extra: str, error: ImportError) -> str:
    """Return the error message for a feature whose optional dependency failed to import.

    kafkalite is not on PyPI, so the command installs from a checkout, as in `docs/installation.md`.
    """
    return f"{feature} requires the '{extra}' extra ({error}): run pip install '.[{extra}]' in your kafkalite checkout"


@contextlib.contextmanager
def noted_on(error: BaseException | None, what: str) -> Iterator[None]:
    """Run the end of a block that may already have raised `error`. If the end fails, add a note to `error`, or raise
    without one.
    """
    try:
        yield
    except KafkaliteError as failure:
        if error is None:
            raise
        error.add_note(f"{what} failed as well: {failure}")
