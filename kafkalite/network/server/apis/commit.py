"""Commit, version 1: authorize and validate each commit, then queue it (`server.logs.commits`).

This is the API through which kafkalite's own client writes. A commit may have batches, group offsets, cancellations of
scheduled records, expectations, and the claim of a transactional id.

Batches and cancellations need WRITE on their topic. Offsets need READ on their group and topic, as in TxnOffsetCommit.
An expectation needs READ on its topic, because a conflict reveals whether a key exists.
"""

import struct
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache, partial

from kafkalite.backend.encoder import missing_key, too_large
from kafkalite.backend.offsets import check_offset_values
from kafkalite.backend.operation import Append, Cancellation, Expectation, Precondition, ScanExpectation
from kafkalite.backend.scheduled import ID_SIZE, MAX_DUE_MS, SUFFIX, due_of_id
from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import (
    ConfigError,
    CorruptRecordError,
    InvalidRecordError,
    InvalidRequestError,
    InvalidTimestampError,
    KafkaliteError,
    NotEnoughReplicasError,
    NotLeaderError,
    RecordTooLargeError,
    TopicSettingsError,
    UnknownPartitionError,
)
from kafkalite.formats.codec.encoder import MAX_STRING_SIZE
from kafkalite.formats.codec.internal_records import check_group_id, check_transactional_id
from kafkalite.formats.records import compression, envelope, native_check
from kafkalite.formats.records.budget import Budget
from kafkalite.formats.records.envelope import CODEC_BITS, LOG_APPEND_TIME
from kafkalite.formats.records.native_check import CheckedBatch
from kafkalite.formats.records.partitioner import KeyPartitions
from kafkalite.local.read import log_reader
from kafkalite.model import AclOperation
from kafkalite.network.protocol.apis.commit import (
    COMMIT,
    MAX_COMMITS,
    MAX_ITEMS,
    NO_OFFSET,
    CommitBatch,
    CommitRequest,
    CommitResponse,
    CommitResult,
    KeyExpectation,
    Status,
)
from kafkalite.network.protocol.extension import ErrorDetails
from kafkalite.network.server.apis.produce import AT_CODEC, LARGE_COMPRESSED_BYTES
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.extensions import authorized_topic, failure_of, on_leader
from kafkalite.network.server.limits import commit_budget, produce_budget
from kafkalite.network.server.logs.commits import Offsets, PendingCommit, Target
from kafkalite.network.server.logs.dead_letters import checked_letter
from kafkalite.network.server.logs.produce_rules import check_replicas
from kafkalite.storage import append_rules
from kafkalite.storage.access.quotas import PRODUCER
from kafkalite.storage.delayed import queue_of
from kafkalite.storage.engine import Engine
from kafkalite.storage.internal_logs import DELAYED_LOG
from kafkalite.storage.prepared import prepare, stored_bytes
from kafkalite.system import clock
from kafkalite.system.loop.threads import READS, SCANS

FindTopic = Callable[[str, bytes, AclOperation], TopicState]
"""Returns a topic by its name and id, if the client may perform the operation on it. Raises otherwise."""
_VALIDATION_ERRORS = (
    InvalidRecordError,
    InvalidTimestampError,
    NotEnoughReplicasError,
    RecordTooLargeError,
    TopicSettingsError,
)


@Endpoint(
    COMMIT,
    {"TOPIC": "WRITE", "GROUP": "READ", "TRANSACTIONAL_ID": "WRITE"},
    READS,
    max_items=MAX_ITEMS,
    max_bytes=None,
    quota=PRODUCER,
)
async def commit(request: CommitRequest, call: Call) -> CommitResponse:
    """Apply the commits, with a result for each commit."""
    broker = call.broker
    batches = [batch.records for data in request.commits for batch in data.batches]
    size = sum(map(len, batches))
    compressed = sum(len(batch) for batch in batches if len(batch) > AT_CODEC and batch[AT_CODEC] & CODEC_BITS)
    pool = SCANS if compressed > LARGE_COMPRESSED_BYTES else call.pool

    # One budget is for validating the batches, the other for reading the records of dead letters.
    validate = partial(produce_budget(size).run, _prepare_all, request, call, commit_budget(size))
    commits = await on_leader(call, validate, pool, verifies_leadership=False)
    if isinstance(commits, ErrorDetails):
        return CommitResponse(failure=commits)

    queued = [pending for pending in commits if pending.error is None and not pending.data.validate_only]
    if queued:
        added_bytes = sum(pending.added_bytes for pending in queued)
        call.charge(added_bytes)
        await broker.commit_queue.submit(queued, size + added_bytes)

    if broker.cluster is not None:
        unverified = [pending for pending in commits if _is_read_only(pending)]
        if unverified:
            await call.run(_verify_leadership, unverified, call)

    if any(pending.is_repeat for pending in commits):
        # The timestamps of a repeat are read from the store, which takes a thread.
        results = await call.run(lambda: [_result(pending, call) for pending in commits])
    else:
        results = [_result(pending, call) for pending in commits]

    # The committer's settings are those of its last commit. Reading the current ones takes a thread.
    if commits:
        settings = broker.engine.committer.tail.settings
    else:
        settings = await call.run(broker.engine.settings)
    return CommitResponse(
        leader_epoch=broker.leader_epoch,
        max_commit_bytes=settings["max_commit_bytes"],
        max_request_bytes=broker.settings["socket_request_max_bytes"],
        results=results,
    )


def _is_read_only(pending: PendingCommit) -> bool:
    """Return whether a commit's outcome rests on this leader's state alone, which a newer leader may have changed."""
    data = pending.data
    writes = data.batches or data.groups or data.claim or (data.cancellations and not pending.is_empty)
    return pending.status == Status.REFUSED or data.validate_only or not writes


def _verify_leadership(commits: list[PendingCommit], call: Call) -> None:
    """Mark these commits as not tried if this broker may no longer be the leader."""
    try:
        call.broker.verify_leadership()
    except NotLeaderError as error:
        for pending in commits:
            pending.status = Status.NOT_TRIED
            pending.error = error


def _prepare_all(request: CommitRequest, call: Call, budget: Budget) -> list[PendingCommit]:
    """Authorize and validate a request's commits. Each has its appends afterward, or an error.

    Those after a commit that is too large are not tried: the client sends that one again, and they must follow it.
    """
    if len(request.commits) > MAX_COMMITS:
        raise InvalidRequestError(f"a request has {len(request.commits)} commits: send at most {MAX_COMMITS}")

    find = cache(partial(authorized_topic, call))
    commits: list[PendingCommit] = []
    blocked = None
    for data in request.commits:
        pending = PendingCommit(call.broker.engine, data, call.client.principal)
        commits.append(pending)
        if blocked is not None:
            pending.error = blocked
        else:
            _prepare(pending, call, find, budget)
            if isinstance(pending.refusal, RecordTooLargeError):
                blocked = RecordTooLargeError("an earlier commit of the request is too large: send this one again")
    return commits


def _prepare(pending: PendingCommit, call: Call, find: FindTopic, budget: Budget) -> None:
    """Fill in a commit's appends, or record why it cannot be stored."""
    engine = call.broker.engine
    data = pending.data
    now_ms = clock.now_ms()
    try:
        _resolve(pending, call, find)
    except KafkaliteError as error:
        pending.error = error
        return

    try:
        checked = [
            _checked(batch, target.topic, pending, call, budget, now_ms)
            for batch, target in zip(data.batches, pending.targets, strict=True)
        ]
        pending.appends = [append for append, _ in checked]
        pending.added_bytes = sum(size for _, size in checked)
    except KafkaliteError as error:
        # This is not the commit's error yet: an earlier attempt may have been stored before the topic's settings
        # changed. The tracebacks are dropped, because their frames may hold a decompressed batch.
        error.__context__ = None
        error.__cause__ = None
        pending.refusal = error.with_traceback(None)

    if data.validate_only:
        try:
            engine.read(pending.validate)
            pending.status = Status.STORED
        except KafkaliteError as error:
            pending.status = Status.REFUSED
            pending.error = error


def _precondition(topic: TopicState, sent: KeyExpectation) -> Precondition:
    if sent.record_key is None and sent.scan_start != NO_OFFSET:
        return ScanExpectation(
            topic, sent.log_id, sent.offset, sent.partition_count, sent.scan_start, sent.scan_position
        )
    return Expectation(topic, sent.log_id, sent.record_key, sent.offset, sent.partition_count)


def _resolve(pending: PendingCommit, call: Call, find: FindTopic) -> None:
    """Authorize the client, look up the topics, and refuse what no attempt could have stored."""
    data = pending.data
    topics = [find(batch.name, batch.topic_id, "WRITE") for batch in data.batches]
    pending.expectations = [_precondition(find(sent.name, sent.topic_id, "READ"), sent) for sent in data.expectations]
    pending.cancellations = [
        Cancellation(find(sent.name, sent.topic_id, "WRITE"), sent.schedule_id, sent.missing_ok)
        for sent in data.cancellations
    ]

    for group in data.groups:
        call.check("GROUP", group.group_id)
        check_group_id(group.group_id)
        check_offset_values(offset.offset for offset in group.offsets)
        if any(len(offset.metadata.encode()) > MAX_STRING_SIZE for offset in group.offsets):
            raise ConfigError(f"the metadata of an offset is too long: use at most {MAX_STRING_SIZE} bytes")
    pending.offsets = [
        Offsets(group, [find(offset.name, offset.topic_id, "READ") for offset in group.offsets])
        for group in data.groups
    ]

    if data.claim is not None:
        call.check("TRANSACTIONAL_ID", data.claim.transactional_id)
        check_transactional_id(data.claim.transactional_id)
        if data.claim.producer_id < 0 and (data.batches or data.groups or data.cancellations):
            raise InvalidRequestError(
                "a commit that claims a transactional id cannot have batches, offsets or cancellations"
            )
        if data.claim.producer_epoch < 0 <= data.claim.producer_id:
            raise InvalidRequestError("the epoch of a claim must not be negative")
    if min(data.producer_id, data.producer_epoch, data.attempt) < 0:
        raise InvalidRequestError("a commit's producer id, epoch and attempt must not be negative")

    batches = list(zip(topics, data.batches, strict=True))
    for topic, log_id in {(topic, batch.log_id) for topic, batch in batches}:
        if not topic.has_log(log_id):
            raise UnknownPartitionError(f"topic {topic.name!r} has no log {log_id}: get it again with store.topic()")

    targets = []
    for topic, batch in batches:
        log_id = DELAYED_LOG if batch.schedule_ids else batch.log_id
        targets.append(Target(topic, log_id, envelope.parse(batch.records).count))
    pending.targets = targets


def _checked(
    batch: CommitBatch, topic: TopicState, pending: PendingCommit, call: Call, budget: Budget, now_ms: int
) -> tuple[Append, int]:
    """Validate a batch, and call `_append`. A dead letter may break its topic's rules, and then gets `now_ms`."""
    if pending.data.is_dead_letter and (letter := _letter(batch, topic, pending, call, budget, now_ms)):
        return letter

    try:
        checked = native_check.check(
            batch.records, topic.max_record_bytes, budget, topic.settings["max_decompressed_message_bytes"]
        )
        if checked.oversized:
            raise too_large(topic, checked.oversized)
        if topic.is_compacted and None in checked.keys:
            raise missing_key(topic)

        append, row_bytes = _append(batch, topic, checked, now_ms)
        # The client has checked the timestamps too, but its clock may be wrong.
        if append.batch.max_timestamp - now_ms > topic.max_future_ms:
            due_ms = due_of_id(max(append.schedule_ids, default=b""))
            append_rules.check_latest(topic, append.batch.max_timestamp, due_ms)
        if topic.has_append_rules:
            append_rules.check_native(topic, append, len(call.brokers.addresses))
            check_replicas(topic, len(call.brokers.in_sync))
    except _VALIDATION_ERRORS:
        if pending.data.is_dead_letter:
            raise
        # A query commits its dead letters together with other records, so its commit is not marked as a dead letter.
        letter = _letter(batch, topic, pending, call, budget, now_ms)
        if letter is None:
            raise
        return letter
    return append, row_bytes


def _letter(
    batch: CommitBatch, topic: TopicState, pending: PendingCommit, call: Call, budget: Budget, now_ms: int
) -> tuple[Append, int] | None:
    """Return what `_append` returns if the batch is a dead letter, and otherwise None."""
    if batch.schedule_ids:
        return None
    sources = [source for offsets in pending.offsets for source in offsets.topics]
    if not sources:
        return None
    letter = checked_letter(call.broker.engine, batch.records, topic, sources, budget)
    if letter is None:
        return None

    pending.letter = letter
    header = letter.batch.envelope._replace(base_timestamp=now_ms)
    stamped = letter.batch._replace(envelope=header, min_timestamp=now_ms, max_timestamp=now_ms)
    return _append(batch, topic, stamped, now_ms)


def _append(batch: CommitBatch, topic: TopicState, checked: CheckedBatch, now_ms: int) -> tuple[Append, int]:
    """Apply the topic's current state to a batch. Header fields that the store relies on are derived.

    Also return how much more the store writes than the client has sent. Scheduled records are never compressed.
    """
    header, payload, keys, max_timestamp, *_ = checked
    log_ids = topic.log_ids
    if topic.has_fixed_key_partitions and batch.partition_count != len(log_ids) and batch.log_id in log_ids:
        partitions = KeyPartitions(len(log_ids))
        if any(key is not None and log_ids[partitions[key]] != batch.log_id for key in set(keys)):
            raise UnknownPartitionError(
                f"topic {topic.name!r} has {len(log_ids)} partitions now, and these keys were routed among "
                f"{batch.partition_count}: nothing was stored, append the records again"
            )

    attributes = header.codec
    if not attributes and topic.settings["compression_type"] not in ("producer", "none", "uncompressed"):
        attributes = compression.ZSTD
        payload = memoryview(compression.compress(compression.ZSTD, bytes(payload)))
    if topic.settings["message_timestamp_type"] == "LogAppendTime":
        attributes = attributes | LOG_APPEND_TIME
        max_timestamp = now_ms
    sealed = envelope.seal(
        payload, header.count, header.base_timestamp, max_timestamp, attributes, min_timestamp=checked.min_timestamp
    )

    ids = _schedule_ids(batch, header.count)
    expected = None if batch.expected_end_offset == NO_OFFSET else batch.expected_end_offset
    append = prepare(Append(batch.log_id, sealed, topic, expected, ids))

    growth_bytes = max(0, stored_bytes(append) - len(batch.records))
    schedule_key_bytes = len(ids) * (len(queue_of(topic)) + SUFFIX.size)
    return append, growth_bytes + schedule_key_bytes


def _schedule_ids(batch: CommitBatch, count: int) -> Sequence[bytes]:
    """Return the id of each scheduled record."""
    if not batch.schedule_ids:
        return ()
    if len(batch.schedule_ids) == ID_SIZE * count:
        ids = [schedule_id for (schedule_id,) in struct.iter_unpack(f"{ID_SIZE}s", batch.schedule_ids)]
        if due_of_id(max(ids)) <= MAX_DUE_MS:
            return ids
    raise InvalidRequestError(f"a scheduled batch needs {count} schedule ids, each due by {MAX_DUE_MS}")


def _result(pending: PendingCommit, call: Call) -> CommitResult:
    """Return a commit's result. A repeat reports the timestamps that its earlier attempt has stored."""
    if pending.error is not None:
        return CommitResult(status=pending.status, failure=failure_of(pending.error, call))
    if pending.is_repeat:
        places = zip(pending.targets, pending.base_offsets, strict=True)
        timestamps = [_stored_timestamp(call.broker.engine, target.log_id, offset) for target, offset in places]
    else:
        timestamps = [append.batch.max_timestamp for append in pending.appends]
    return CommitResult(
        status=pending.status, base_offsets=pending.base_offsets, timestamps_ms=timestamps, claim=pending.claim
    )


def _stored_timestamp(engine: Engine, log_id: int, offset: int) -> int:
    """Return the maximum timestamp of the batch at an offset, or -1 if it has been removed or is damaged."""
    header = None
    with suppress(CorruptRecordError):
        header = log_reader.header_at(engine, log_id, offset)
    if header is None or header.base_offset != offset:
        return -1
    return header.max_timestamp
