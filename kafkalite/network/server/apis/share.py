"""Share, version 1: runs a `LocalShareMember` for a client of kafkalite.

A connection has at most one member, and closing it releases the member's records. Permissions are checked in every
request. WAIT acquires nothing and may use any connection, so acknowledgements never queue behind it.
"""

from collections.abc import Mapping
from functools import partial
from typing import Any, Final

from kafkalite.backend.protocols import (
    MAX_ACQUIRE_TIMEOUT_MS,
    Acknowledgement,
    AcknowledgeType,
    AcquiredBatch,
    Exchange,
    ShareConfig,
    ShareEnds,
    Source,
)
from kafkalite.config import MAX_DELAY_MS, MIB
from kafkalite.errors import FencedMemberError, InvalidRequestError, KafkaliteError, NotLeaderError, UnsupportedError
from kafkalite.formats.codec.internal_records import check_group_id
from kafkalite.formats.records import envelope, native
from kafkalite.formats.serde import resolve, resolve_key
from kafkalite.local.share_groups.member import LocalShareMember
from kafkalite.local.share_groups.membership import Client
from kafkalite.local.share_groups.state_machine import MAX_OFFSET
from kafkalite.model import TopicPartition
from kafkalite.network.protocol.apis.share import (
    ACKNOWLEDGE_TYPES,
    SHARE,
    AcquiredData,
    OffsetRange,
    PartitionNumber,
    PartitionState,
    RemovedRange,
    ShareAction,
    ShareRequest,
    ShareResponse,
    SpanState,
)
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.extensions import authorized_topic, failure_of
from kafkalite.network.server.groups.share_groups import AttachedMember
from kafkalite.storage.access.quotas import CONSUMER
from kafkalite.system.clock import Deadline
from kafkalite.system.loop.threads import COMMITS, READS, SCANS
from kafkalite.system.loop.waiting import NothingYet, nothing_yet
from kafkalite.version import __version__

MAX_RECORDS: Final = 4096
MAX_BYTES: Final = 4 * MIB
"""The limits of one acquisition. The last record may exceed the bytes."""
MAX_ACKNOWLEDGEMENTS: Final = 2 * MAX_RECORDS
MAX_TIMEOUT_MS: Final = 5000
MAX_LOOP_PARTITIONS: Final = 10
"""The number of partitions up to which the event loop checks for records itself after a wake-up."""


@Endpoint(SHARE, {"GROUP": "READ", "TOPIC": "READ"}, COMMITS, quota=CONSUMER, is_long_poll=True)
async def share(request: ShareRequest, call: Call) -> ShareResponse:
    """Run one action."""
    try:
        if not call.broker.is_coordinator:
            raise NotLeaderError("this broker is not the leader: request the metadata again")
        await call.broker.until_readable()
        call.check("GROUP", request.group_id)

        match request.action:
            case ShareAction.JOIN:
                config = await call.run(_config, request, call)
                client = Client(call.client_id, remote_host=call.client_host)
                member = LocalShareMember(call.broker.engine, config, client, call.charge)
                if config.dead_letter is not None:
                    # Charging nothing makes the client wait out the quota that its earlier dead letters have used.
                    call.charge(0)
                await call.broker.share_groups.attach(AttachedMember(member, config, call.stream))
                has_adopted_limit = config.acquire_timeout_ms is None and member.has_time_limit
                time_limit_ms = member.lock_ms if has_adopted_limit else 0
                return ShareResponse(member_id=member.member_id, time_limit_ms=time_limit_ms)
            case ShareAction.EXCHANGE:
                return await _exchange(request, call)
            case ShareAction.WAIT:
                return await _wait(request, call)
            case ShareAction.ACKNOWLEDGE:
                return await call.run(_acknowledge_for, request, call)
            case ShareAction.RENEW:
                await call.run(_renew, request, call)
                call.broker.share_groups.keep_connected(request.group_id, request.renewed_ids)
                return ShareResponse()
        return await call.broker.threads.call(partial(_inspect, request, call), SCANS)
    except KafkaliteError as error:
        return ShareResponse(failure=failure_of(error, call))


def _config(request: ShareRequest, call: Call) -> ShareConfig:
    """Return the request's settings, if they are valid and the client is authorized to use their topics."""
    check_group_id(request.group_id)
    settings = request.settings
    if settings is None or settings.max_delivery_count < 1:
        raise InvalidRequestError("this action requires settings with a max_delivery_count of at least 1")
    if not 0 < settings.acquire_timeout_ms <= MAX_ACQUIRE_TIMEOUT_MS:
        raise InvalidRequestError(f"acquire_timeout_ms={settings.acquire_timeout_ms} is out of range")

    dead_letter_topic = settings.dead_letter
    names = [topic.name for topic in (*settings.topics, dead_letter_topic) if topic is not None]
    if not settings.topics or len(set(names)) < len(names):
        raise InvalidRequestError("a member requires at least one topic, and all of its topics must be different")

    key = resolve_key(None)
    value = resolve(None)
    sources = [Source(authorized_topic(call, topic.name, topic.topic_id), key, value) for topic in settings.topics]
    dead_letter = None
    if dead_letter_topic is not None:
        dead_letter = authorized_topic(call, dead_letter_topic.name, dead_letter_topic.topic_id, "WRITE")
    acquire_timeout_ms = None if settings.has_no_time_limit else settings.acquire_timeout_ms
    limits = settings.max_delivery_count, acquire_timeout_ms
    config = ShareConfig(request.group_id, sources, *limits, dead_letter, settings.has_priority)
    return config._replace(isolates_retries=settings.isolates_retries)


def _attached(request: ShareRequest, call: Call) -> AttachedMember:
    """Return the request's member, if the client is still authorized to use its topics."""
    attached = call.broker.share_groups.attached.get((request.group_id, request.member_id))
    if attached is None or (request.action == ShareAction.EXCHANGE and attached.stream is not call.stream):
        raise FencedMemberError(f"share group {request.group_id!r} has no such member: join again")
    call.check_topics_of(request.group_id, [source.topic.name for source in attached.config.sources])
    if attached.config.dead_letter is not None:
        call.check("TOPIC", attached.config.dead_letter.name, "WRITE")
    return attached


def _ends(request: ShareRequest) -> ShareEnds:
    if request.ends is None:
        return None
    return {TopicPartition(end.topic, end.partition): end.number for end in request.ends}


def _timeout(request: ShareRequest) -> float:
    return min(max(request.timeout_ms, 0), MAX_TIMEOUT_MS) / 1000


# Exchanging


async def _exchange(request: ShareRequest, call: Call) -> ShareResponse:
    """Run an exchange in a thread. The connection then stays open for as long as the member's locks last."""
    member = _attached(request, call).member
    groups = call.broker.share_groups
    max_bytes = call.max_fetch_bytes(MAX_BYTES)
    with call.stream.response_budget(max_bytes) as size:
        response = await call.run(_run_exchange, member, request, call, size)
    if request.is_last:
        groups.detach((request.group_id, request.member_id))
    groups.keep_connected(request.group_id, [request.member_id])
    return response


def _run_exchange(member: LocalShareMember, request: ShareRequest, call: Call, max_bytes: int) -> ShareResponse:
    """Run an exchange. After an error, the response still reports what was acknowledged and acquired before it."""
    max_records = min(max(request.max_records, 0), MAX_RECORDS)
    if request.is_last:
        max_records = 0
    exchange = Exchange(_acknowledgements(request), max_records, _ends(request), request.is_last)
    failure = None
    try:
        member.exchange(exchange, max_bytes)
    except KafkaliteError as error:
        failure = failure_of(error, call)

    refused = [
        OffsetRange(
            topic=topic,
            partition=number,
            first=acknowledgement.first,
            last=acknowledgement.last,
            type=ACKNOWLEDGE_TYPES.index(acknowledgement.type),
        )
        for (topic, number), acknowledgement in exchange.refused
    ]
    return ShareResponse(
        failure=failure,
        is_acknowledged=exchange.is_acknowledged,
        refused=refused,
        archived_count=exchange.archived_count,
        acquired=[_encode(batch) for batch in exchange.acquired],
        removed=_removed_ranges(exchange) if exchange.removed else (),
    )


def _removed_ranges(exchange: Exchange) -> list[RemovedRange]:
    return [
        RemovedRange(topic=topic, partition=number, first=first, last=last)
        for (topic, number), first, last in exchange.removed
    ]


def _acknowledgements(request: ShareRequest) -> dict[TopicPartition, list[Acknowledgement]]:
    """Validate a request's acknowledgements, and return them by partition."""
    if len(request.acknowledgements) > MAX_ACKNOWLEDGEMENTS:
        raise InvalidRequestError(f"a request may have at most {MAX_ACKNOWLEDGEMENTS} acknowledgements")
    by_partition: dict[TopicPartition, list[Acknowledgement]] = {}
    for sent in request.acknowledgements:
        is_range = 0 <= sent.first <= sent.last < min(MAX_OFFSET, sent.first + MAX_RECORDS)
        if not (is_range and 0 <= sent.type < len(ACKNOWLEDGE_TYPES) and 0 <= sent.delay_ms <= MAX_DELAY_MS):
            raise InvalidRequestError(f"the acknowledgement of offsets {sent.first} to {sent.last} is not valid")

        kind = AcknowledgeType(ACKNOWLEDGE_TYPES[sent.type])
        message = None if sent.message is None else sent.message.decode(errors="replace")
        acknowledgement = Acknowledgement(sent.first, sent.last, kind, sent.delay_ms, message)
        by_partition.setdefault(TopicPartition(sent.topic, sent.partition), []).append(acknowledgement)
    return by_partition


def _encode(acquired: AcquiredBatch) -> AcquiredData:
    """Encode acquired records as one batch. They keep their offsets, which may have gaps."""
    fetched = acquired.fetched
    offsets, timestamps_ms, keys, values, headers = fetched.columns
    sealed = native.encode(
        values,
        keys=keys,
        base_timestamp=0,
        timestamp_deltas=timestamps_ms,
        headers=headers if any(headers) else None,
        offset_deltas=[offset - offsets[0] for offset in offsets],
    )
    return AcquiredData(
        topic=fetched.source.topic.name,
        partition=fetched.partition,
        delivery_count=acquired.delivery_count,
        records=envelope.to_bytes(sealed, offsets[0], fetched.leader_epoch),
    )


# Waiting


async def _wait(request: ShareRequest, call: Call) -> ShareResponse:
    """A thread checks for records, and the event loop waits."""
    member = _attached(request, call).member
    ends = _ends(request)
    deadline = Deadline(_timeout(request))
    # Where the member would sleep, `nothing_yet` raises `NothingYet` with what it would wait for.
    check = partial(member.wait, ends, Deadline(None), lambda: False, nothing_yet)
    while True:
        await call.broker.until_readable()
        since = call.broker.engine.positions()
        try:
            is_ready = await call.broker.threads.call(check, READS)
        except NothingYet as nothing:
            interest = nothing.interest
            has_changed = nothing.ready
            seconds = nothing.deadline.left()
        else:
            return ShareResponse(is_ready=is_ready, is_finished=not is_ready)

        # With many partitions, any wake-up ends the wait, and a thread checks them.
        is_small = len(interest.flags) <= MAX_LOOP_PARTITIONS
        with call.stream.cancelable():
            limit = Deadline(min(seconds, deadline.left()))
            await call.broker.wait_for_change(interest, since, has_changed if is_small else lambda: None, limit)
        if deadline.passed():
            return ShareResponse()


# Actions that need no membership


def _renew(request: ShareRequest, call: Call) -> None:
    member = LocalShareMember(call.broker.engine, _config(request, call))
    member.renew(set(request.renewed_ids), _timeout(request))


def _acknowledge_for(request: ShareRequest, call: Call) -> ShareResponse:
    member = LocalShareMember(call.broker.engine, _config(request, call), charge=call.charge)
    exchange = Exchange(_acknowledgements(request))
    member.acknowledge_for(request.member_id, exchange, _timeout(request))
    return ShareResponse(archived_count=exchange.archived_count, removed=_removed_ranges(exchange))


def _inspect(request: ShareRequest, call: Call) -> ShareResponse:
    """Answer END_OFFSETS, LAG or DESCRIBE, with a member that does not join the group."""
    if request.action not in (ShareAction.END_OFFSETS, ShareAction.LAG, ShareAction.DESCRIBE):
        raise UnsupportedError(
            f"this server runs kafkalite {__version__}, whose Share API lacks the action {request.action}: upgrade it"
        )
    member = LocalShareMember(call.broker.engine, _config(request, call))
    if request.action == ShareAction.DESCRIBE:
        return ShareResponse(partitions=[_partition_state(state) for state in member.describe()])
    by_partition = member.lag() if request.action == ShareAction.LAG else member.end_offsets()
    numbers = [
        PartitionNumber(topic=topic, partition=index, number=number) for (topic, index), number in by_partition.items()
    ]
    return ShareResponse(numbers=numbers)


def _partition_state(state: Mapping[str, Any]) -> PartitionState:
    """Convert an entry of `LocalShareMember.describe` to the form of the response."""
    spans = [
        SpanState(
            first=span["first"],
            last=span["last"],
            state=span["state"],
            deliveries=span["deliveries"],
            owner=span.get("owner", ""),
            until_ms=span.get("until", 0),
        )
        for span in state["spans"]
    ]
    return PartitionState(
        topic=state["topic"],
        partition=state["partition"],
        start_offset=state["start offset"],
        end_offset=state["end offset"],
        spans=spans,
        delayed=state["delayed"],
    )
