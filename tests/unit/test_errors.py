"""The error classes: complete, documented, and consistent with Python's and Kafka's errors."""

import inspect
import pickle

from kafkalite import errors
from kafkalite.errors import ERRORS, KafkaliteError
from tests.kit.table import for_each

# https://kafka.apache.org/protocol#protocol_error_codes
KAFKA_CODES = {
    1: "OFFSET_OUT_OF_RANGE",
    2: "CORRUPT_MESSAGE",
    3: "UNKNOWN_TOPIC_OR_PARTITION",
    6: "NOT_LEADER_OR_FOLLOWER",
    7: "REQUEST_TIMED_OUT",
    10: "MESSAGE_TOO_LARGE",
    17: "INVALID_TOPIC_EXCEPTION",
    32: "INVALID_TIMESTAMP",
    19: "NOT_ENOUGH_REPLICAS",
    24: "INVALID_GROUP_ID",
    35: "UNSUPPORTED_VERSION",
    36: "TOPIC_ALREADY_EXISTS",
    37: "INVALID_PARTITIONS",
    40: "INVALID_CONFIG",
    42: "INVALID_REQUEST",
    45: "OUT_OF_ORDER_SEQUENCE_NUMBER",
    47: "INVALID_PRODUCER_EPOCH",
    56: "KAFKA_STORAGE_ERROR",
    48: "INVALID_TXN_STATE",
    49: "INVALID_PRODUCER_ID_MAPPING",
    58: "SASL_AUTHENTICATION_FAILED",
    68: "NON_EMPTY_GROUP",
    69: "GROUP_ID_NOT_FOUND",
    87: "INVALID_RECORD",
    90: "PRODUCER_FENCED",
    100: "UNKNOWN_TOPIC_ID",
    110: "FENCED_MEMBER_EPOCH",
    113: "STALE_MEMBER_EPOCH",
    121: "INVALID_RECORD_STATE",
}

PYTHONS_BASES = {
    "TaskNotFoundError": LookupError,
    "TaskTimeoutError": TimeoutError,
    "AuthenticationError": PermissionError,
    "BackupError": OSError,
    "ConfigError": ValueError,
    "InvalidPartitionsError": ValueError,
    "InvalidTimestampError": ValueError,
    "InvalidTopicError": ValueError,
    "InvalidGroupIdError": ValueError,
    "InvalidRecordError": ValueError,
    "InvalidRequestError": ValueError,
    "StoreNotFoundError": FileNotFoundError,
    "NotAStoreError": OSError,
    "StoreExistsError": FileExistsError,
    "StorePermissionError": PermissionError,
    "StoreLocationError": OSError,
    "StoreSettingsError": ValueError,
    "StoreBusyError": TimeoutError,
    "StoreFullError": OSError,
    "TopicSettingsError": ValueError,
    "QueryError": ValueError,
    "UnknownTopicError": LookupError,
    "UnknownTopicIdError": LookupError,
    "UnknownPartitionError": LookupError,
    "GroupNotFoundError": LookupError,
    "WorkerError": RuntimeError,
    "RecordTooLargeError": ValueError,
    "SerializationError": TypeError,
    "DeserializationError": ValueError,
    "OffsetOutOfRangeError": LookupError,
    "KafkaTimeoutError": TimeoutError,
    "ConcurrentUseError": RuntimeError,
    "InterruptedCallError": RuntimeError,
    "ClosedError": ValueError,
    "ForkedError": RuntimeError,
    "UnsupportedError": NotImplementedError,
}

RETRIABLE = {
    "TransientError",
    "BackupError",
    "StoreFailedError",
    "StoreBusyError",
    "StoreFullError",
    "NotEnoughReplicasError",
    "OutcomeUnknownError",
    "KafkaTimeoutError",
}

CATEGORIES = (
    errors.UsageError,
    errors.TransientError,
    errors.ConflictError,
    errors.IndeterminateError,
    errors.OperationalError,
)

every = for_each(ERRORS)


def names_in(category: type[KafkaliteError]) -> set[str]:
    return {error.__name__ for error in ERRORS if issubclass(error, category) and error is not category}


def test_only_the_categories_derive_from_the_base() -> None:
    assert tuple(error for error in ERRORS if KafkaliteError in error.__bases__) == CATEGORIES


@for_each(ERRORS[1:])
def test_error_is_in_exactly_one_category(error: type[KafkaliteError]) -> None:
    assert sum(issubclass(error, category) for category in CATEGORIES) == 1


def test_errors_after_which_a_write_may_be_stored_are_indeterminate() -> None:
    expected = {"OutcomeUnknownError", "StoreFailedError", "KafkaTimeoutError", "DeliveryError", "SequenceError"}
    assert names_in(errors.IndeterminateError) == expected


def test_retriable_errors_are_transient_unless_they_are_indeterminate() -> None:
    assert names_in(errors.TransientError) == RETRIABLE - names_in(errors.IndeterminateError) - {"TransientError"}


@for_each(CATEGORIES)
def test_category_has_no_kafka_code(category: type[KafkaliteError]) -> None:
    """A code would be inherited, and would make the category the class that a client raises for it."""
    assert category.code is None


def test_errors_lists_every_error_class() -> None:
    defined = {
        row
        for _, row in inspect.getmembers(errors, inspect.isclass)
        if issubclass(row, BaseException) and row.__module__ == errors.__name__
    }
    assert set(ERRORS) == defined
    assert len(ERRORS) == len(set(ERRORS))
    assert ERRORS[0] is KafkaliteError
    assert set(errors.__all__) == {"ERRORS", *(row.__name__ for row in ERRORS)}


def test_errors_is_in_source_order() -> None:
    lines = [inspect.getsourcelines(row)[1] for row in ERRORS]
    assert lines == sorted(lines)


@every
def test_error_has_description_and_fix(error: type[KafkaliteError]) -> None:
    assert issubclass(error, KafkaliteError)
    assert error.__doc__
    assert error.__doc__ != error.__base__.__doc__
    assert error.__doc__.strip().endswith(".")
    if error is not KafkaliteError:
        assert error.__name__.endswith("Error")
        assert "fix" in vars(error), "it inherits the fix of another error: write its own"
        assert error.fix.endswith(".")


@every
def test_error_declares_whether_it_is_retriable(error: type[KafkaliteError]) -> None:
    assert error.retriable is (error.__name__ in RETRIABLE)


@every
def test_error_codes_exist_in_kafka(error: type[KafkaliteError]) -> None:
    assert error.code is None or error.code in KAFKA_CODES


def test_the_codes_that_clients_act_on() -> None:
    assert errors.OffsetOutOfRangeError.code == 1
    assert errors.UnknownTopicError.code == errors.UnknownPartitionError.code == 3
    assert errors.RecordTooLargeError.code == 10
    assert errors.SequenceError.code == 45
    assert errors.ProducerFencedError.code == 90
    assert errors.OffsetConflictError.code is None


@every
def test_error_also_derives_from_the_matching_builtin_exception(error: type[KafkaliteError]) -> None:
    expected: type[BaseException] = PYTHONS_BASES.get(error.__name__, KafkaliteError)
    assert issubclass(error, expected)
    if error.__name__ not in PYTHONS_BASES:
        assert not issubclass(error, (OSError, ValueError, LookupError, TypeError, RuntimeError))


@every
def test_message_is_preserved(error: type[KafkaliteError]) -> None:
    raised = error("what, which value, how to fix")
    assert str(raised) == "what, which value, how to fix"


@every
def test_error_can_be_pickled(error: type[KafkaliteError]) -> None:
    raised = error("what, which value, how to fix")
    back = pickle.loads(pickle.dumps(raised))
    assert type(back) is error
    assert str(back) == str(raised)


def test_error_attributes_survive_pickling() -> None:
    conflict = pickle.loads(pickle.dumps(errors.OffsetConflictError("conflict", expected=3, actual=5)))
    assert conflict.expected == 3
    assert conflict.actual == 5
    undecodable = pickle.loads(pickle.dumps(errors.DeserializationError("undecodable", ("raw", 1))))
    assert undecodable.record == ("raw", 1)
    failures = (("record", errors.RecordTooLargeError("too large")),)
    delivery = pickle.loads(pickle.dumps(errors.DeliveryError("one failed", failures)))
    assert delivery.failures[0][0] == "record"
    assert isinstance(delivery.failures[0][1], errors.RecordTooLargeError)


def test_base_class_catches_no_builtin_exception() -> None:
    assert KafkaliteError.__bases__ == (Exception,)
    assert not any(issubclass(base, KafkaliteError) for base in PYTHONS_BASES.values())
