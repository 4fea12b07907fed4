"""Checks of committed offsets, which the API, the backends and the server share."""

from collections.abc import Iterable, Mapping

from kafkalite.config import INT64_MAX
from kafkalite.errors import ConfigError, GroupNotFoundError, OffsetOutOfRangeError
from kafkalite.model import Record, TopicPartition


def check_offset(partition: TopicPartition, offset: int, log_start: int, end: int) -> None:
    """Raise `OffsetOutOfRangeError` unless a group could continue at this offset of a partition."""
    if type(offset) is not int or not log_start <= offset <= end:
        raise OffsetOutOfRangeError(
            f"offset {offset!r} is outside of {partition.topic!r}, partition {partition.partition}, which has offsets "
            f"{log_start} to {end}"
        )


def check_partition(partition: object) -> TopicPartition:
    """Return a pair of topic and partition as a `TopicPartition`. Raises `ConfigError` for anything else."""
    if not isinstance(partition, tuple) or len(partition) != 2 or not isinstance(partition[0], str):
        raise ConfigError(f"{partition!r} is not a partition: give its topic too, as in TopicPartition('orders', 0)")
    return TopicPartition(*partition)


def check_offset_values(offsets: Iterable[int]) -> None:
    """Raise `ConfigError` unless these offsets can be committed."""
    for offset in offsets:
        if type(offset) is not int or not 0 <= offset <= INT64_MAX:
            raise ConfigError(
                f"the offset {offset!r} is not valid: commit the offset of the next record to read, 0 or more"
            )


def check_offsets(
    offsets: Mapping[TopicPartition, int], metadata: Mapping[TopicPartition, str] | None = None
) -> tuple[dict[TopicPartition, int], dict[TopicPartition, str]]:
    """Return copies of offsets to commit and of their metadata. Raises `ConfigError` if they are not valid."""
    if isinstance(offsets, Record):
        raise ConfigError(
            "a record is not valid as offsets: to commit up to and including it, pass "
            "{kafkalite.TopicPartition(record.topic, record.partition): record.offset + 1}"
        )
    if not isinstance(offsets, Mapping) or not isinstance(metadata, Mapping | None):
        raise ConfigError(f"offsets={offsets!r}, metadata={metadata!r} are not valid: pass mappings by TopicPartition")
    if metadata is None:
        metadata = {}

    check_offset_values(offsets.values())
    for text in metadata.values():
        if not isinstance(text, str):
            raise ConfigError(f"the metadata {text!r} of an offset is not valid: pass a str")

    checked_metadata = {check_partition(partition): text for partition, text in metadata.items()}
    checked_offsets = {check_partition(partition): offset for partition, offset in offsets.items()}
    return checked_offsets, checked_metadata


def group_not_found(group_id: str) -> GroupNotFoundError:
    """Return the error for a group that does not exist."""
    return GroupNotFoundError(f"there is no group {group_id!r}: it has neither members nor offsets")
