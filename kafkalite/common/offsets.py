"""Checks of committed offsets, which the API, the backends and the server share."""

from collections.abc import Iterable, Mapping

from kafkalite.errors import ConfigError, GroupNotFoundError, OffsetOutOfRangeError
from kafkalite.model import TopicPartition


def check_offset(place: TopicPartition, offset: int, first: int, end: int) -> None:
    """Raise `OffsetOutOfRangeError` unless a group could continue at this offset of a partition."""
    if type(offset) is not int or not first <= offset <= end:
        raise OffsetOutOfRangeError(
            f"offset {offset!r} is outside of {place.topic!r}, partition {place.partition}, which has offsets {first} "
            f"to {end}"
        )


def check_partition(partition: object) -> TopicPartition:
    """Return a pair of topic and partition as a `TopicPartition`. Raises `ConfigError` for anything else."""
    if not isinstance(partition, tuple) or len(partition) != 2 or not isinstance(partition[0], str):
        raise ConfigError(f"{partition!r} is not a partition: give its topic too, as in TopicPartition('orders', 0)")
    return TopicPartition(*partition)


def check_offset_values(offsets: Iterable[int]) -> None:
    """Raise `ConfigError` unless these offsets can be committed."""
    for offset in offsets:
        if type(offset) is not int or not 0 <= offset < 2**63:
            raise ConfigError(f"the offset {offset!r} is not valid: commit that of the next record, 0 or more")


def check_offsets(
    offsets: Mapping[TopicPartition, int], metadata: Mapping[TopicPartition, str] | None = None
) -> tuple[dict[TopicPartition, int], dict[TopicPartition, str]]:
    """Return copies of offsets to commit and of their metadata. Raises `ConfigError` if they are not valid."""
    if not isinstance(offsets, Mapping) or not isinstance(metadata, Mapping | None):
        raise ConfigError(f"offsets={offsets!r}, metadata={metadata!r} are not valid: pass mappings by TopicPartition")
    check_offset_values(offsets.values())
    for text in (metadata or {}).values():
        if not isinstance(text, str):
            raise ConfigError(f"the metadata {text!r} of an offset is not valid: pass a str")
    texts = {check_partition(partition): text for partition, text in (metadata or {}).items()}
    return {check_partition(partition): offset for partition, offset in offsets.items()}, texts


def group_not_found(group_id: str) -> GroupNotFoundError:
    """The error for a group that does not exist."""
    return GroupNotFoundError(f"there is no group {group_id!r}: it has neither members nor offsets")
