"""ShareFetch, versions 1 and 2: acknowledge records of a share group, take more, and wait for them.

The answer is sent once there are records, or `max_wait_ms` have passed. Appends and released records of any process end
the wait. `min_bytes` and `batch_size` are ignored, and no more than `max_records` are taken.
"""

import asyncio
from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Final

from kafkalite.aio.threads import COMMITS
from kafkalite.backend import Acknowledgement, AcknowledgeType
from kafkalite.errors import KafkaliteError
from kafkalite.formats.schemas.apis.share_acknowledge import AcknowledgeTopic
from kafkalite.formats.schemas.apis.share_fetch import (
    SHARE_FETCH,
    AcknowledgementBatch,
    AcquiredRecords,
    FetchTopic,
    PartitionData,
    ShareFetchableTopicResponse,
    ShareFetchRequest,
    ShareFetchResponse,
)
from kafkalite.local.share_groups.membership import Client
from kafkalite.server.call import Call
from kafkalite.server.endpoint import Endpoint
from kafkalite.server.error_code import RefusalError, code_of
from kafkalite.server.leader_epoch import NOT_LEADER_OR_FOLLOWER, NOT_LEADING
from kafkalite.server.limits import Limits
from kafkalite.server.share_groups import CLOSE, INVALID_REQUEST, OPEN, Session
from kafkalite.server.share_member import Found, Place, Taken
from kafkalite.storage.quotas import CONSUMER
from kafkalite.system import clock
from kafkalite.system.clock import Deadline

MOST_BYTES: Final = 55 * 1024 * 1024
MOST_RECORDS: Final = 4096
MOST_PLACES: Final = 100_000
"""Most partitions in a share session, which remembers them, even those that do not exist."""
MOST_SAID: Final = 100_000
"""Most acknowledgements in a request. They are read in the event loop, and applied while no other process writes."""
MOST_WAIT_MS: Final = 30_000
"""Less than the time after which a silent client is removed."""
FEW: Final = 10
"""Most partitions that are looked at in the event loop after a wake-up. With more, only new records end the wait at
once; released ones are found a little later.
"""
ACKNOWLEDGE_TYPES: Final = (
    AcknowledgeType.SKIP,
    AcknowledgeType.ACCEPT,
    AcknowledgeType.RELEASE,
    AcknowledgeType.REJECT,
    AcknowledgeType.RENEW,
)
"""By Kafka's types of acknowledgements."""


async def share_fetch(request: ShareFetchRequest, call: Call) -> ShareFetchResponse:
    """Write the acknowledgements first, then take records."""
    if call.broker.leader_epoch == NOT_LEADING:
        return await _not_leading(request)
    try:
        call.check("GROUP", request.group_id or "")
        said = acknowledgements(request.topics)
        session = await _session(request, call, is_said=any(said.values()))
        codes = {place: 0 for place, some in said.items() if some}
        if codes:
            codes = await call.run(session.member.acknowledge, call.topic, {place: said[place] for place in codes})
        if request.share_session_epoch == CLOSE:
            await call.broker.share_groups.end(session)
            return _response(session, codes, {}, {})
        found = Found({}, {}, (), {}, None) if request.is_renew_ack else await _take(request, session, call)
    except KafkaliteError as error:
        return ShareFetchResponse(error_code=code_of(error), error_message=str(error))
    return _response(session, codes, found.taken, found.errors)


def acknowledgements(topics: Sequence[FetchTopic | AcknowledgeTopic]) -> dict[Place, list[Acknowledgement]]:
    """What a client says about records, by partition. Raises `RefusalError` for what makes no sense."""
    said = {
        (topic.topic_id, one.partition_index): one.acknowledgement_batches
        for topic in topics
        for one in topic.partitions
    }
    count = sum(len(batch.acknowledge_types) for batches in said.values() for batch in batches)
    if count > MOST_SAID:
        raise RefusalError(INVALID_REQUEST, f"{count} acknowledgements are too many: send {MOST_SAID} at once")
    return {place: _said(batches) for place, batches in said.items()}


def _said(batches: Sequence[AcknowledgementBatch]) -> list[Acknowledgement]:
    found: list[Acknowledgement] = []
    for batch in batches:
        first, last, types = batch.first_offset, batch.last_offset, batch.acknowledge_types
        is_valid = 0 <= first <= last and len(types) in (1, last - first + 1)
        if not is_valid or not all(0 <= one < len(ACKNOWLEDGE_TYPES) for one in types):
            raise RefusalError(INVALID_REQUEST, f"{batch} is not valid: give a type for each offset, or one for all")
        if len(types) == 1:
            found.append(Acknowledgement(first, last, ACKNOWLEDGE_TYPES[types[0]]))
            continue
        start = 0
        for end in range(1, len(types) + 1):
            if end == len(types) or types[end] != types[start]:
                found.append(Acknowledgement(first + start, first + end - 1, ACKNOWLEDGE_TYPES[types[start]]))
                start = end
    if any(one.last >= other.first for one, other in pairwise(sorted(found))):
        raise RefusalError(INVALID_REQUEST, "a record is acknowledged twice: say one thing of each")
    return found


async def _session(request: ShareFetchRequest, call: Call, *, is_said: bool) -> Session:
    """The request's session, with the partitions that it adds and removes."""
    groups, names = call.broker.share_groups, (request.group_id or "", request.member_id or "")
    if request.share_session_epoch == OPEN:
        if is_said:
            raise RefusalError(INVALID_REQUEST, "a new share session holds no records: acknowledge in the next request")
        session = await groups.open(*names, Client(call.client_id, call.client_host), call.stream)
    else:
        session = groups.resume(*names, request.share_session_epoch)
    places = {(topic.topic_id, one.partition_index) for topic in request.topics for one in topic.partitions}
    new = places - session.places.keys()
    if len(session.places) + len(new) > MOST_PLACES:
        raise RefusalError(INVALID_REQUEST, f"a share session has at most {MOST_PLACES} partitions")
    session.places.update(dict.fromkeys(sorted(new)))
    for forgotten in request.forgotten_topics_data:
        for partition in forgotten.partitions:
            session.places.pop((forgotten.topic_id, partition), None)
    return session


async def _take(request: ShareFetchRequest, session: Session, call: Call) -> Found:
    """Take records, and wait for some if there are none."""
    deadline = Deadline(min(max(request.max_wait_ms, 0), MOST_WAIT_MS) / 1000)
    most_bytes = call.broker.throttle.most_bytes(call.client.user, call.client_id, min(request.max_bytes, MOST_BYTES))
    most_records = min(request.max_records, MOST_RECORDS)
    while True:
        with call.stream.reserving(most_bytes) as size:
            found: Found = await call.run(session.member.take, call.topic, list(session.places), most_records, size)
        if call.stream.is_over and session.stream is call.stream:  # else the client goes on in another connection
            await call.broker.share_groups.end(session, is_lost=True)
        if found.taken or deadline.passed():
            return found
        await _change(found, session, call, deadline)


async def _change(found: Found, session: Session, call: Call, deadline: Deadline) -> None:
    """Return when there may be records, or the deadline has passed."""
    member, broker = session.member, call.broker
    ends = {key: found.ends[key] for key in found.idle}

    def is_different() -> bool:
        if not broker.can_read():
            return True  # a thread can wait for the index
        return member.has_records(found.idle) if len(ends) <= FEW else member.ends(ends) != ends

    seconds = deadline.left()
    if found.recheck_ms is not None:
        seconds = min(seconds, max(0, found.recheck_ms - clock.boot_ms() + 1) / 1000)
    with call.stream.patience():
        await broker.watch.until([key.log_id for key in ends], is_different, Deadline(seconds))


async def _not_leading(request: ShareFetchRequest) -> ShareFetchResponse:
    """The answer of a host that does not lead, which comes late, so that the client does not ask at once again."""
    await asyncio.sleep(0.1)
    return ShareFetchResponse(responses=[_refused(topic) for topic in request.topics])


def _refused(topic: FetchTopic) -> ShareFetchableTopicResponse:
    partitions = [
        PartitionData(
            partition_index=one.partition_index, error_code=NOT_LEADER_OR_FOLLOWER,
            acknowledge_error_code=NOT_LEADER_OR_FOLLOWER if one.acknowledgement_batches else 0,
        )
        for one in topic.partitions
    ]  # fmt: skip
    return ShareFetchableTopicResponse(topic_id=topic.topic_id, partitions=partitions)


def _response(
    session: Session, codes: Mapping[Place, int], taken: Mapping[Place, Taken], errors: Mapping[Place, int]
) -> ShareFetchResponse:
    topics: dict[bytes, list[PartitionData]] = {}
    for place in dict.fromkeys([*codes, *taken, *errors]):
        topic_id, partition = place
        found = taken.get(place, Taken(errors.get(place, 0)))
        acquired = [
            AcquiredRecords(first_offset=one.first, last_offset=one.last, delivery_count=one.delivery_count)
            for one in found.acquired
        ]
        data = PartitionData(
            partition_index=partition, error_code=found.error_code, acknowledge_error_code=codes.get(place, 0),
            records=found.batches, acquired_records=acquired,
        )  # fmt: skip
        topics.setdefault(topic_id, []).append(data)
    responses = [ShareFetchableTopicResponse(topic_id=topic_id, partitions=some) for topic_id, some in topics.items()]
    return ShareFetchResponse(acquisition_lock_timeout_ms=session.member.lock_ms, responses=responses)


ENDPOINT = Endpoint(
    SHARE_FETCH,
    share_fetch,
    versions=(1, 2),
    rights={"GROUP": "READ", "TOPIC": "READ"},
    limits=Limits(COMMITS),
    quota=CONSUMER,
    is_long_poll=True,
)
