"""ShareFetch, versions 1 and 2: acknowledge records of a share group, acquire more, and wait for them.

The response is sent once there are records, or `max_wait_ms` have passed. Appends and released records of any process
end the wait. `min_bytes` is ignored. In the batch-optimized mode, the record batch in which `max_records` is reached is
acquired to its end; in the record-limit mode, `max_records` is exact (KIP-1206).
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from itertools import groupby, pairwise
from typing import Final

from kafkalite.backend.protocols import Acknowledgement, AcknowledgeType
from kafkalite.errors import InvalidRequestError, KafkaliteError
from kafkalite.local.share_groups.membership import Client
from kafkalite.local.share_groups.state_machine import Acquired
from kafkalite.network.protocol.apis.share_acknowledge import AcknowledgeTopic, ShareAcknowledgeRequest
from kafkalite.network.protocol.apis.share_fetch import (
    SHARE_FETCH,
    AcknowledgementBatch,
    AcquiredRecords,
    FetchTopic,
    PartitionData,
    ShareFetchableTopicResponse,
    ShareFetchRequest,
    ShareFetchResponse,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.protocol.leader import LeaderIdAndEpoch
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import code_of
from kafkalite.network.server.groups.share_groups import CLOSE, OPEN, ShareSession
from kafkalite.network.server.groups.share_member import Acknowledgements, AcquiredPartition, Acquisition, PartitionId
from kafkalite.storage.access.quotas import CONSUMER
from kafkalite.storage.index.index import Positions
from kafkalite.system import clock
from kafkalite.system.clock import Deadline
from kafkalite.system.loop.threads import COMMITS

MAX_RESPONSE_BYTES: Final = 55 * 1024 * 1024
MAX_RECORDS: Final = 4096
MAX_SESSION_PARTITIONS: Final = 100_000
"""The maximum number of partitions in a share session, which remembers even those that do not exist."""
MAX_ACKNOWLEDGEMENTS: Final = 100_000
"""The maximum number of acknowledgements per request.

They are parsed in the event loop, and applied under the write lock.
"""
MAX_WAIT_MS: Final = 30_000
"""Less than the time after which a silent client is removed."""
MAX_LOOP_PARTITIONS: Final = 10
"""The maximum number of partitions that the event loop checks fully after a wake-up.

With more, only new records end the wait immediately, and released ones are found slightly later.
"""
BATCH_OPTIMIZED: Final = 0
SAME_LEADER: Final = LeaderIdAndEpoch(leader_id=0, leader_epoch=0)
"""What Kafka sends while the leader has not changed."""
ACKNOWLEDGE_TYPES: Final = (
    AcknowledgeType.SKIP,
    AcknowledgeType.ACCEPT,
    AcknowledgeType.RELEASE,
    AcknowledgeType.REJECT,
    AcknowledgeType.RENEW,
)
"""Indexed by Kafka's acknowledge type."""


@Endpoint(SHARE_FETCH, {"GROUP": "READ", "TOPIC": "READ"}, COMMITS, quota=CONSUMER, is_long_poll=True, on_error=code_of)
async def share_fetch(request: ShareFetchRequest, call: Call) -> ShareFetchResponse:
    """Write the acknowledgements, then acquire records."""
    if not call.broker.is_coordinator:
        return await _not_leading(request)
    check_names(request, call)
    if request.is_renew_ack and any((request.max_bytes, request.min_bytes, request.max_records, request.max_wait_ms)):
        raise InvalidRequestError("a fetch that renews locks acquires nothing: set its limits to 0")

    by_partition = {partition_id: parsed for partition_id, parsed in acknowledgements(request).items() if parsed}
    session = await _session(request, call, has_acknowledgements=bool(by_partition))
    refused = {}
    if by_partition:
        refused = await call.run(session.member.acknowledge, call.topic, by_partition)

    acquisition = Acquisition({}, {}, (), None)
    if request.share_session_epoch == CLOSE:
        await call.broker.share_groups.end(session)
    elif not request.is_renew_ack:
        acquisition = await _acquire(request, session, call)

    listed = session.partition_ids if request.share_session_epoch == OPEN else by_partition
    responses = _responses(listed, refused, acquisition, request)
    return ShareFetchResponse(acquisition_lock_timeout_ms=session.member.lock_ms, responses=responses)


def check_names(request: ShareFetchRequest | ShareAcknowledgeRequest, call: Call) -> None:
    """Raise `RefusalError` unless a request names a member, and a group that the client may use."""
    call.check("GROUP", request.group_id or "")
    if request.group_id is None or not request.member_id:
        raise InvalidRequestError("the group id or the member id is missing: send both")


def acknowledgements(request: ShareFetchRequest | ShareAcknowledgeRequest) -> Acknowledgements:
    """Parse a request's acknowledgements, by partition. Raises `RefusalError` if they are too many."""
    topics: Sequence[FetchTopic | AcknowledgeTopic] = request.topics
    by_partition = {
        (topic.topic_id, partition.partition_index): partition.acknowledgement_batches
        for topic in topics
        for partition in topic.partitions
    }
    count = sum(max(1, len(batch.acknowledge_types)) for batches in by_partition.values() for batch in batches)
    if count > MAX_ACKNOWLEDGEMENTS:
        raise InvalidRequestError(f"{count} acknowledgements are too many: send at most {MAX_ACKNOWLEDGEMENTS}")
    return {
        partition_id: _parse_batches(batches, may_renew=request.is_renew_ack)
        for partition_id, batches in by_partition.items()
    }


def _parse_batches(
    batches: Sequence[AcknowledgementBatch], *, may_renew: bool
) -> list[Acknowledgement] | KafkaliteError:
    """Return a partition's acknowledgements as ranges of one type each, or the error if they are not valid."""
    parsed: list[Acknowledgement] = []
    for batch in batches:
        first = batch.first_offset
        last = batch.last_offset
        types = batch.acknowledge_types
        is_valid = 0 <= first <= last and len(types) in (1, last - first + 1)
        if not is_valid or not all(0 <= kind < len(ACKNOWLEDGE_TYPES) for kind in types):
            problem = f"the acknowledgement of offsets {first} to {last} is not valid"
            return InvalidRequestError(f"{problem}: send a type from 0 to 4 for each offset, or one for all")

        if len(types) == 1:
            parsed.append(Acknowledgement(first, last, ACKNOWLEDGE_TYPES[types[0]]))
            continue
        for kind, same in groupby(types):
            end = first + len(list(same))
            parsed.append(Acknowledgement(first, end - 1, ACKNOWLEDGE_TYPES[kind]))
            first = end

    if any(earlier.last >= later.first for earlier, later in pairwise(parsed)):
        return InvalidRequestError("the offsets do not ascend: acknowledge each offset once, in order")
    if not may_renew and any(acknowledgement.type is AcknowledgeType.RENEW for acknowledgement in parsed):
        return InvalidRequestError("this request renews a lock: set IsRenewAck, in version 2 or later")
    return parsed


async def _session(request: ShareFetchRequest, call: Call, *, has_acknowledgements: bool) -> ShareSession:
    """Return the request's session, after adding and removing its partitions."""
    groups = call.broker.share_groups
    names = (request.group_id or "", request.member_id or "")
    if request.share_session_epoch == OPEN:
        if has_acknowledgements:
            raise InvalidRequestError("a new share session holds no records: acknowledge in the next request")
        session = await groups.open(*names, Client(call.client_id, call.client_host), call.stream)
    else:
        session = groups.resume(*names, request.share_session_epoch)

    partition_ids = {
        (topic.topic_id, partition.partition_index) for topic in request.topics for partition in topic.partitions
    }
    new = partition_ids - session.partition_ids.keys()
    if len(session.partition_ids) + len(new) > MAX_SESSION_PARTITIONS:
        raise InvalidRequestError(f"a share session has at most {MAX_SESSION_PARTITIONS} partitions")
    session.partition_ids.update(dict.fromkeys(sorted(new)))
    for forgotten in request.forgotten_topics_data:
        for partition in forgotten.partitions:
            session.partition_ids.pop((forgotten.topic_id, partition), None)
    return session


async def _acquire(request: ShareFetchRequest, session: ShareSession, call: Call) -> Acquisition:
    """Acquire records, waiting for some if there are none."""
    deadline = Deadline(min(max(request.max_wait_ms, 0), MAX_WAIT_MS) / 1000)
    max_bytes = call.max_fetch_bytes(min(request.max_bytes, MAX_RESPONSE_BYTES))
    max_records = min(request.max_records, MAX_RECORDS)
    take = partial(session.member.take, fills_batch=request.share_acquire_mode == BATCH_OPTIMIZED)

    while True:
        await call.broker.until_readable()
        since = call.broker.engine.positions()
        with call.stream.response_budget(max_bytes) as size:
            acquisition: Acquisition = await call.run(take, call.topic, list(session.partition_ids), max_records, size)
        # If the session has another stream by now, the client has reconnected, and the session continues.
        if call.stream.is_ended and session.stream is call.stream:
            await call.broker.share_groups.end(session)
        if acquisition.taken or deadline.passed():
            return acquisition
        await _wait_for_change(acquisition, since, session, call, deadline)


async def _wait_for_change(
    acquisition: Acquisition, since: Positions, session: ShareSession, call: Call, deadline: Deadline
) -> None:
    """Return when there may be records, or the deadline has passed."""
    has_work = partial(session.member.has_work, acquisition, MAX_LOOP_PARTITIONS)
    seconds = deadline.left()
    if acquisition.recheck_ms is not None:
        seconds = min(seconds, max(0, acquisition.recheck_ms - clock.awake_ms() + 1) / 1000)
    with call.stream.cancelable():
        await call.broker.wait_for_change(session.member.interest, since, has_work, Deadline(seconds))


async def _not_leading(request: ShareFetchRequest) -> ShareFetchResponse:
    """Respond as a follower, after a delay that keeps the client from retrying immediately."""
    await asyncio.sleep(0.1)
    return ShareFetchResponse(responses=[_refused(topic) for topic in request.topics])


def _refused(topic: FetchTopic) -> ShareFetchableTopicResponse:
    """Return NOT_LEADER_OR_FOLLOWER for each partition of a topic."""
    partitions = [
        PartitionData(
            partition_index=partition.partition_index,
            error_code=ErrorCode.NOT_LEADER_OR_FOLLOWER,
            acknowledge_error_code=ErrorCode.NOT_LEADER_OR_FOLLOWER if partition.acknowledgement_batches else 0,
        )
        for partition in topic.partitions
    ]
    return ShareFetchableTopicResponse(topic_id=topic.topic_id, partitions=partitions)


def _responses(
    listed: Iterable[PartitionId],
    refused: Mapping[PartitionId, KafkaliteError],
    acquisition: Acquisition,
    request: ShareFetchRequest,
) -> list[ShareFetchableTopicResponse]:
    """Describe the `listed` partitions, and those with records or an error."""
    topics: dict[bytes, list[PartitionData]] = {}
    for partition_id in dict.fromkeys([*listed, *acquisition.taken, *acquisition.errors]):
        taken = acquisition.taken.get(partition_id) or AcquiredPartition()
        data = PartitionData(
            partition_index=partition_id[1],
            error_code=taken.error_code,
            current_leader=SAME_LEADER,
            records=taken.batches,
            acquired_records=_ranges(taken.acquired, request),
        )

        if error := acquisition.errors.get(partition_id):
            data.error_code = code_of(error)
            data.error_message = str(error)
        if error := refused.get(partition_id):
            data.acknowledge_error_code = code_of(error)
            data.acknowledge_error_message = str(error)
        topics.setdefault(partition_id[0], []).append(data)
    return [
        ShareFetchableTopicResponse(topic_id=topic_id, partitions=partitions) for topic_id, partitions in topics.items()
    ]


def _ranges(acquired: Sequence[Acquired], request: ShareFetchRequest) -> list[AcquiredRecords]:
    """Join adjacent records with the same delivery count, into ranges of about the request's `batch_size`."""
    size = MAX_RECORDS
    if request.share_acquire_mode == BATCH_OPTIMIZED:
        size = request.batch_size

    ranges: list[AcquiredRecords] = []
    for span in acquired:
        if ranges:
            last = ranges[-1]
            is_next = span.first == last.last_offset + 1 and span.delivery_count == last.delivery_count
            if is_next and span.first - last.first_offset < size:
                last.last_offset = span.last
                continue
        ranges.append(
            AcquiredRecords(first_offset=span.first, last_offset=span.last, delivery_count=span.delivery_count)
        )
    return ranges
