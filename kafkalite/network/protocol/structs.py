"""Structs that the messages of several APIs share."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Int16, Int32, String, Struct


class PartitionErrorCode(Struct):
    """The outcome for a partition."""

    partition_index: Int32
    error_code: Int16


class TopicErrorCodes(Struct):
    """The outcomes for the partitions of a topic."""

    name: String
    partitions: Sequence[PartitionErrorCode]
