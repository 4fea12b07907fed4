"""Kafka's ListOffsets on the connection to a kafkalite server.

Every read starts with these lookups. confluent-kafka's admin client can take many seconds to notice a new leader.
"""

from collections.abc import Callable, Sequence
from typing import Final

from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import KafkaliteError, NotLeaderError, UnsupportedError
from kafkalite.network.client.connection import DEFAULT_TIMEOUT, ClusterConnection, Retries
from kafkalite.network.client.failure import KINDS, MOVING
from kafkalite.network.protocol.apis.list_offsets import (
    LIST_OFFSETS,
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsTopic,
)
from kafkalite.network.protocol.error_codes import ErrorCode

LATEST: Final = -1
EARLIEST: Final = -2
NO_RECORD: Final = -1
"""The offset that is returned for a time after the last record."""
VERSION: Final = 5
PARTITIONS_PER_REQUEST: Final = 10_000


Lookup = Callable[[TopicState, Sequence[int], int, bool], dict[int, int]]
"""`list_offsets` without its connection, or the same for Apache Kafka."""


def bounds(
    look_up: Lookup, topic: TopicState, partitions: Sequence[int], *, is_committed: bool
) -> dict[int, tuple[int, int]]:
    """Return each partition's log start offset, and its high watermark or last stable offset."""
    ends = look_up(topic, partitions, LATEST, is_committed)
    starts = look_up(topic, partitions, EARLIEST, True)
    return {number: (starts[number], max(starts[number], ends[number])) for number in partitions}


def offsets_for_time(
    look_up: Lookup,
    topic: TopicState,
    partitions: Sequence[int],
    timestamp_ms: int,
    *,
    is_exact: bool = True,  # noqa: ARG001  (`Topics.offsets_for_time` has it)
) -> dict[int, int]:
    """Return each partition's first offset at or after a timestamp, or else its end. The result is always exact."""
    ends = look_up(topic, partitions, LATEST, True)
    offsets = look_up(topic, partitions, max(0, timestamp_ms), True)
    return {number: ends[number] if offset == NO_RECORD else offset for number, offset in offsets.items()}


def list_offsets(
    connection: ClusterConnection, state: TopicState, partitions: Sequence[int], timestamp_ms: int, is_committed: bool
) -> dict[int, int]:
    """Return each partition's offset for a timestamp, `EARLIEST` or `LATEST`."""
    topic = state.name
    offsets: dict[int, int] = {}
    retries = Retries(connection, DEFAULT_TIMEOUT)

    while missing := [number for number in partitions if number not in offsets][:PARTITIONS_PER_REQUEST]:
        queries = [ListOffsetsPartition(partition_index=number, timestamp=timestamp_ms) for number in missing]
        request = ListOffsetsRequest(
            replica_id=-1, isolation_level=int(is_committed), topics=[ListOffsetsTopic(name=topic, partitions=queries)]
        )
        count_before = len(offsets)

        with retries, connection.link(retries.deadline) as link:
            topics = link.call(LIST_OFFSETS, request, retries.deadline, VERSION).topics
            if not topics or not {result.partition_index for result in topics[0].partitions} <= set(missing):
                raise UnsupportedError(f"{connection.bootstrap} violates the protocol: it listed other partitions")
            for result in topics[0].partitions:
                if not result.error_code:
                    offsets[result.partition_index] = result.offset
                elif result.error_code != ErrorCode.REQUEST_TIMED_OUT:  # The next request continues such a search.
                    raise _error_class(result.error_code)(
                        f"{connection.bootstrap} returned error {result.error_code} for offsets of topic {topic!r}, "
                        f"partition {result.partition_index}"
                    )

        if len(offsets) == count_before:
            retries.wait()
    return {number: offsets[number] for number in partitions}


def _error_class(code: int) -> type[KafkaliteError]:
    """Return the class for an error code. `Retries` tries again after `NotLeaderError`."""
    if code in MOVING:
        return NotLeaderError
    return KINDS.get(code, KafkaliteError)
