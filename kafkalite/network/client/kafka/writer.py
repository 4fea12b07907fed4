"""`KafkaWriter`: commits to any Kafka cluster with confluent-kafka's producer.

A single record, and a producer's batch, are produced as they are. Everything else that must be atomic is one Kafka
transaction, which starts only when the commit does. Each call returns when all its records have a delivery report, so
calls keep their order.

If the commit of a transaction times out, it is in doubt: its client is kept, and repeats the commit before any later
one.

Kafka forgets a transactional id that is idle for `transactional.id.expiration.ms`, and then refuses the next
transaction, without storing anything. That one is repeated with a new claim, unless another producer has the id by now.

After a response without brokers, a transactional client is stranded: librdkafka has forgotten every address. Its next
transaction times out, and it is then replaced. A client that was only cut off is kept, because a new one would fence
any producer that has taken over its id.

A broker accepts any sequence from a producer that it does not know (KAFKA-15591). So if it refuses the first batch, as
it does while it creates a partition, it may accept the second one. librdkafka concludes that both were stored, and
reports the lost records as delivered, without offsets. Therefore a client sends its first record for a partition
alone. A broker can also forget a producer, so a report without an offset counts as an unknown outcome.
"""

import struct
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import nullcontext, suppress
from functools import partial
from itertools import groupby, islice
from typing import Any, Final

from confluent_kafka import KafkaError, KafkaException, TopicPartition

from kafkalite.backend.protocols import Commit, GroupOffsets, Topics
from kafkalite.backend.topic_state import TopicState
from kafkalite.config import SETTINGS
from kafkalite.errors import (
    ConfigError,
    KafkaliteError,
    KafkaTimeoutError,
    OutcomeUnknownError,
    ProducerFencedError,
    SequenceError,
    StorePermissionError,
    UnknownTransactionalIdError,
)
from kafkalite.formats.records import compression
from kafkalite.formats.records.batch import opened
from kafkalite.formats.records.limits import record_size
from kafkalite.formats.records.native import Columns, HeaderTuple
from kafkalite.model import GroupMetadata
from kafkalite.network.client.connection import ClusterConnection
from kafkalite.network.client.failure import PURGED, client_code, failure, unsupported
from kafkalite.network.client.kafka.cluster import (
    FIRST_TRY_SECONDS,
    NO_TOPIC,
    OUTAGE_SETTINGS,
    ConsumerClient,
    KafkaCluster,
    ProducerClient,
)
from kafkalite.network.client.kafka.hanging_calls import returns_within
from kafkalite.network.client.kafka.member.member import KafkaMember
from kafkalite.network.client.kafka.transactional_ids import is_claimed
from kafkalite.runtime import mutex
from kafkalite.system import clock, disk, forking
from kafkalite.system.clock import Deadline

POLL_SECONDS: Final = 0.002
"""The longest single wait for delivery reports. Another thread's records may keep the client busy."""
STALL_SECONDS: Final = 5.0
"""The wait for delivery reports after which an outage is logged. The client retries by itself."""
RECONNECT_SECONDS: Final = 5.0
"""How long a transactional client may take to reconnect to a cluster that responds, before it counts as stranded."""
MAX_MESSAGE_BYTES: Final = 1_000_000_000
"""The client's own limit, at its maximum: the topic's `max_message_bytes` decides."""
TRANSACTION_TIMEOUT_MS: Final = 60_000
"""Kafka's `transaction.timeout.ms`: when the cluster aborts a transaction that was left open."""
VISIBLE_SECONDS: Final = 1.0
"""How long to wait until readers see a committed transaction. Another open transaction may hide it for longer."""
NO_OFFSET: Final = -1
"""The offset of a record whose delivery report has none."""
BATCH_OVERHEAD: Final = 61
RECORD_OVERHEAD: Final = 32
HEADER_OVERHEAD: Final = 10
"""The maximum bytes that Kafka's format adds to a record batch, to a record, and to a header."""
CONSEQUENCES: Final = frozenset({*PURGED, client_code("STATE"), client_code("FATAL")})
"""The errors of records that failed only because their client or their transaction had failed."""


class _Sent:
    """The records of one append, and their delivery reports."""

    def __init__(self, topic: TopicState, partition: int, columns: Columns) -> None:
        self.topic = topic
        self.partition = partition
        self.columns = columns
        self.reset()

    def reset(self) -> None:
        """Count all records as unsent."""
        self.offsets: list[int] = []
        self.errors: list[KafkaError] = []
        self.timestamp_ms = -1
        self.produced = 0
        """How many records were passed to the client, including those that it refused."""

    def on_delivery(self, error: KafkaError | None, message: Any) -> None:
        if error is None:
            self.timestamp_ms = message.timestamp()[1]
            self.offsets.append(NO_OFFSET if message.offset() is None else message.offset())
        else:
            self.errors.append(error)

    @property
    def destination(self) -> tuple[bytes, int]:
        """The topic's id and the partition."""
        return self.topic.topic_id, self.partition

    def require_offsets(self) -> None:
        """Count the records that were reported as delivered without an offset as failed."""
        if NO_OFFSET in self.offsets:
            error = KafkaError(client_code("INCONSISTENT"), "the broker has acknowledged only the records after it")
            self.errors += [error] * self.offsets.count(NO_OFFSET)
            self.offsets = [offset for offset in self.offsets if offset != NO_OFFSET]

    def is_done(self) -> bool:
        return len(self.offsets) + len(self.errors) >= self.produced


class _Client:
    """A confluent-kafka producer of this process."""

    def __init__(self, cluster: KafkaCluster, settings: Mapping[str, Any], transactional_id: str | None = None) -> None:
        timeout_ms = min(settings["delivery_timeout_ms"], TRANSACTION_TIMEOUT_MS if transactional_id else 2**31 - 1)
        client_settings = {
            "linger_ms": min(5, timeout_ms - 1),  # a flush ends it
            "batch_size": max(1, settings["batch_size"]),
            "queue_buffering_max_messages": 0,
            "message_timeout_ms": timeout_ms,
            "compression_type": settings["compression_type"],
            # Otherwise a retry could repeat records, or a later write overtake them. The producer's own `acks` only
            # decides whether a delivery waits.
            "enable_idempotence": True,
            "acks": "all",
            "message_max_bytes": MAX_MESSAGE_BYTES,
            "allow_auto_create_topics": False,
        }
        if transactional_id is not None:
            client_settings["transactional_id"] = transactional_id
            # After a rebootstrap, librdkafka waits for a group coordinator that it has discarded (its issue 5511).
            client_settings |= OUTAGE_SETTINGS

        self.producer = cluster.client(ProducerClient, **client_settings)
        self.transactional_id = transactional_id
        self._outage = cluster.outage
        self.forks = forking.forks
        """The fork count when the client was created. A forked child has a higher one, and must not use the client."""
        self.is_broken = False
        """Whether the client had a fatal error, and sends nothing anymore."""
        self._fatal_error: KafkaError | None = None
        self.has_timed_out = False
        """Whether its last transaction was aborted after a timeout."""
        self.is_fenced = False
        """Whether another producer has claimed its transactional id."""
        self.resolving = mutex.Lock()
        """Held while a thread ends this client's transaction that is in doubt."""
        self._batch_size: int = settings["batch_size"]
        self._limiting = mutex.Lock()
        """Held while records go to a topic whose `max_message_bytes` a full batch of the client would exceed."""
        self._started: set[tuple[bytes, int]] = set()
        """The destinations that have stored a record of this client, and therefore check its sequences."""
        self._starting = mutex.Lock()
        """Held while first records are in flight, so that no other thread sends a second one."""
        self._timeout_seconds = timeout_ms / 1000

    def send(self, appends: Sequence[_Sent]) -> None:
        """Produce records, and wait for all their delivery reports."""
        # Another thread may start a partition at any time. Its appends must stay in one list, to keep their order.
        unstarted = {sent.destination for sent in appends} - self._started
        ready_appends = [sent for sent in appends if sent.destination not in unstarted]
        waiting_appends = [sent for sent in appends if sent.destination in unstarted]

        self._produce_all(ready_appends)
        if waiting_appends:
            self._start(waiting_appends)
            self._produce_all([sent for sent in waiting_appends if not sent.errors])
        self._wait(appends)

        for sent in appends:
            sent.require_offsets()

    def _start(self, appends: Sequence[_Sent]) -> None:
        """Deliver one record to each of these appends' partitions, unless another thread has done so by now."""
        deadline = Deadline(self._timeout_seconds)
        with self._starting:
            first_appends: dict[tuple[bytes, int], _Sent] = {}
            for sent in appends:
                if sent.destination not in self._started:
                    first_appends.setdefault(sent.destination, sent)

            if not deadline.passed():
                self._produce_all(list(first_appends.values()), end=1)
                self._wait(appends)
                self._started.update(sent.destination for sent in appends if sent.offsets)

        # During an outage, the other records would otherwise wait for a whole timeout of their own.
        if deadline.passed():
            for sent in appends:
                if sent.destination not in self._started and not sent.errors:
                    sent.errors.append(KafkaError(client_code("MSG_TIMED_OUT")))

    def _produce_all(self, appends: Sequence[_Sent], end: int | None = None) -> None:
        """Produce each append's remaining records, or those before the index `end`."""
        for sent in appends:
            limit = sent.topic.settings["max_message_bytes"]
            if limit < self._batch_size + BATCH_OVERHEAD:
                with self._limiting:
                    self._wait(appends)
                    self._produce(sent, end, limit)
                    self._wait([sent])
            else:
                self._produce(sent, end, None)

    def _produce(self, sent: _Sent, end: int | None, limit: int | None) -> None:
        """Produce an append's remaining records before the index `end`, in record batches of at most `limit` bytes.

        A broker applies `max.message.bytes` to the batch, and the client has one `batch.size` for all topics. So a
        record that might not fit waits until the earlier ones are delivered.
        """
        produce = partial(
            self.producer.produce, sent.topic.name, partition=sent.partition, on_delivery=sent.on_delivery
        )

        queued = BATCH_OVERHEAD
        records = islice(zip(*sent.columns, strict=True), sent.produced, end)
        for _, timestamp_ms, key, value, headers in records:
            if limit is not None:
                size = _size(key, value, headers)
                if queued + size > limit:
                    self._wait([sent])
                    queued = BATCH_OVERHEAD
                queued += size
            needs_lookup = False
            while True:
                try:
                    if needs_lookup:
                        # By itself, the library notices added partitions only after five minutes.
                        self.producer.list_topics(sent.topic.name, timeout=min(self._timeout_seconds, STALL_SECONDS))
                    produce(value=value, key=key, timestamp=timestamp_ms, headers=list(headers))
                    break
                except BufferError:
                    self._poll()
                except KafkaException as error:
                    is_unknown_partition = error.args[0].code() == client_code("UNKNOWN_PARTITION")
                    if is_unknown_partition and not needs_lookup and not sent.errors:
                        needs_lookup = True
                        continue
                    sent.errors.append(error.args[0])
                    if error.args[0].fatal() or error.args[0].code() == client_code("FATAL"):
                        self.is_broken = True
                    break
            sent.produced += 1

    def send_offsets(self, offsets: list[TopicPartition], group: object, seconds: float, what: str) -> None:
        """Add a group's offsets to the transaction. Raises `KafkaException` or `KafkaTimeoutError`.

        librdkafka ignores the timeout while the group has no coordinator (its issue 5456), so another thread makes the
        call. If that does not return, the client cannot abort, and is replaced.
        """
        seconds = min(seconds, TRANSACTION_TIMEOUT_MS / 1000)
        send = partial(self.producer.send_offsets_to_transaction, offsets, group, seconds)
        if not returns_within(seconds + 1.0, send):
            raise KafkaTimeoutError(
                f"{what}: the group's coordinator did not respond within {seconds:.0f} s. Nothing was committed: "
                "repeat the transaction"
            )

    def finish_commit(self, seconds: float, what: str) -> None:
        """Repeat the commit of a transaction, which ends it one way or the other. Raises `KafkaTimeoutError`."""
        for call in (self.producer.commit_transaction, self.producer.abort_transaction):
            try:
                call(max(seconds, 1.0))
            except KafkaException as error:
                reason = error.args[0]
                if reason.retriable():
                    raise KafkaTimeoutError(f"{what}: {reason.str()}") from error
                if isinstance(failure(reason, what), ProducerFencedError):
                    self.is_fenced = True
            else:
                return
        self.is_broken = True

    def _wait(self, appends: Sequence[_Sent]) -> None:
        """Wait until each produced record of these appends has its delivery report. Log an outage if that is slow."""
        stall = Deadline(STALL_SECONDS)
        for sent in appends:
            while not sent.is_done():
                self._poll()
                if stall.passed():
                    stall = Deadline(STALL_SECONDS)
                    self._outage.fail(f"records were not acknowledged within {STALL_SECONDS:g} s")
            if sent.offsets:
                self._outage.end()

    def _poll(self) -> None:
        """Send the queued records, and run the callbacks of the delivery reports that arrive within `POLL_SECONDS`."""
        try:
            self.producer.flush(POLL_SECONDS)
        except KafkaException as error:
            # A fatal error is raised once, by any call. The records still get their reports.
            self._fatal_error = error.args[0]
            self.is_broken = True

    def root_cause(self) -> KafkaError | None:
        """Return why the library has failed this client or its open transaction, if it has."""
        if self.transactional_id is None:
            self._poll()
            return self._fatal_error

        # Only the calls for transactions report that. This one has no effect, because a transaction is open.
        try:
            self.producer.begin_transaction()
        except KafkaException as error:
            reason: KafkaError = error.args[0]
            if reason.txn_requires_abort() or reason.fatal():
                return reason
        return None


def _size(key: bytes | None, value: bytes | None, headers: HeaderTuple) -> int:
    return RECORD_OVERHEAD + record_size(key, value, headers, HEADER_OVERHEAD)


class TransactionalClients:
    """The clients for transactions. One client has one transaction at a time.

    With a transactional id there is one client. Without one, each client makes up its own, and any number may be used.
    """

    def __init__(self, cluster: KafkaCluster, connection: ClusterConnection, settings: Mapping[str, Any]) -> None:
        self._cluster = cluster
        self._connection = connection
        self._settings = settings
        self._name: str | None = settings["transactional_id"]
        self._reset()
        forking.reset_in_child(self._reset)

    def _reset(self) -> None:
        self._idle: list[_Client] = []
        self._lock = mutex.Lock()

    def resolve_in_doubt(self, deadline: Deadline) -> None:
        """End the connection's transactions whose commit timed out. Raises `KafkaTimeoutError`."""
        in_doubt = self._cluster.in_doubt
        what = f"{self._cluster.name}: ending an earlier transaction"
        for client in list(in_doubt):
            if client.forks == forking.forks:
                with client.resolving:
                    if client not in in_doubt:
                        continue
                    if self._is_stranded(client, deadline):
                        self._new(client.transactional_id)  # A new claim ends the id's open transaction.
                        client.is_broken = True
                    else:
                        client.finish_commit(min(deadline.left(), TRANSACTION_TIMEOUT_MS / 1000), what)
                    in_doubt.remove(client)

    def _is_stranded(self, client: _Client, deadline: Deadline) -> bool:
        """Return whether the cluster responds, but not to this client."""
        try:
            self._connection.versions(min(deadline.left(), FIRST_TRY_SECONDS))
        except KafkaliteError:
            return False

        try:
            client.producer.list_topics(NO_TOPIC, timeout=RECONNECT_SECONDS)
        except KafkaException:
            return True
        return False

    def run(self, work: Callable[[_Client], object], deadline: Deadline) -> None:
        """Call `work` with a client that is ready for a transaction, and again if its transactional id had expired."""
        # With a transactional id, the threads take turns with its only client.
        with self._lock if self._name is not None else nullcontext():
            self.resolve_in_doubt(deadline)
            try:
                client = self._idle.pop()
            except IndexError:
                client = self._new()
            try:
                if client.has_timed_out and self._is_stranded(client, deadline):
                    client.is_broken = True
                client.has_timed_out = False
                if client.is_broken and not self._is_fenced(client):
                    client = self._new()
                try:
                    work(client)
                except UnknownTransactionalIdError as error:
                    client = self._renewed(client, error)
                    work(client)
            finally:
                if self._name is not None or not (client.is_broken or client in self._cluster.in_doubt):
                    self._idle.append(client)

    def _renewed(self, client: _Client, error: UnknownTransactionalIdError) -> _Client:
        """Return a client to replace one whose transactional id has expired. Raises `ProducerFencedError`.

        The old client fails every transaction in the same way, so after an error, the next one comes here again.
        """
        # A new client would fence any other producer.
        if self._name is not None and (client.is_fenced or is_claimed(self._connection, self._name)):
            client.is_fenced = True
            raise ProducerFencedError(
                f"{self._cluster.name}: the transactional id {self._name!r} has expired, and another producer has "
                "claimed it since"
            ) from error
        return self._new()

    def claim(self) -> None:
        """Claim the transactional id with a new client. The old one cannot tell whether it was fenced."""
        with self._lock:
            self._idle = [self._new()]

    def _is_fenced(self, client: _Client) -> bool:
        """A fenced client is kept, and keeps failing: a new one would fence the producer that has taken over."""
        return self._name is not None and client.is_fenced

    def is_fenced(self) -> bool:
        """Return whether another producer is known to have claimed the transactional id."""
        return any(map(self._is_fenced, self._idle))

    def _new(self, transactional_id: str | None = None) -> _Client:
        """Create a client that is ready for transactions. That fences the earlier clients with its transactional id."""
        name = transactional_id or self._name or f"kafkalite-{disk.random_bytes(16).hex()}"
        client = _Client(self._cluster, self._settings, name)
        try:
            client.producer.init_transactions(self._settings["max_block_ms"] / 1000)
        except KafkaException as error:
            raise failure(error, f"{self._cluster.name}: preparing for transactions") from error
        return client


class KafkaWriter:
    """A `Writer` on a Kafka cluster. The client library compresses, so batches are sealed without compression."""

    codec = compression.NONE

    def __init__(
        self, cluster: KafkaCluster, topics: Topics, settings: Mapping[str, Any], transactional: TransactionalClients
    ) -> None:
        self._cluster = cluster
        self._topics = topics
        self._settings = settings
        self._transactional = transactional
        self._client: _Client | None = None
        self._has_claimed = False
        self._templates: dict[str, bytes] = {}
        """By group id: the metadata of a consumer that has not joined; see `_metadata`."""

    def max_commit_bytes(self) -> int:
        return int(SETTINGS["store"]["max_commit_bytes"].default)

    def describe_commit_limit(self) -> str:
        return f"the limit of {self.max_commit_bytes()} bytes for one transaction on Apache Kafka: commit it in parts"

    def validate(self, timestamps_ms: Collection[int], headers: Iterable[HeaderTuple], is_conditional: bool) -> None:
        if is_conditional:
            raise unsupported(
                "expected_end_offset= or expected_key_offset=",
                "let one process write these records, or keep the topic in a kafkalite store or server",
            )
        if 0 in timestamps_ms:
            raise ConfigError(
                "timestamp_ms=0 cannot be sent to a cluster, because confluent-kafka replaces it with the current "
                "time: pass 1 or more"
            )
        for name, _ in (header for pairs in headers for header in pairs):
            if "\0" in name:
                raise ConfigError(
                    f"the header name {name!r} cannot be sent to a cluster, because confluent-kafka truncates it at "
                    "the NUL character"
                )

    def check_delay(self) -> None:
        raise unsupported("cancel(), delay= or deliver_at=", "keep the topic in a kafkalite store or server")

    def close(self) -> None:
        self._client = None

    def _prepare(self, commit: Commit) -> list[_Sent]:
        """Decode a commit's batches, and refuse what a cluster cannot do."""
        prepared = []
        for partition, batch, topic, expected_end, *_ in commit.appends:
            assert topic is not None
            _, columns = opened(batch)
            self.validate(columns.timestamps_ms, columns.headers, bool(commit.expectations) or expected_end is not None)
            prepared.append(_Sent(topic, partition, columns))
        return prepared

    # Records without a transaction

    def commit_all(self, commits: Sequence[Commit], timeout: float | None) -> None:
        self._cluster.check_open()
        pending = [commit for commit in commits if not commit.is_done]
        for is_atomic, consecutive in groupby(pending, _needs_transaction):
            if not is_atomic:
                self._produce(list(consecutive))
                continue
            for commit in consecutive:
                try:
                    self.commit_transaction(commit, TRANSACTION_TIMEOUT_MS / 1000 if timeout is None else timeout)
                except KafkaliteError as error:
                    commit.error = error
                    commit.is_done = True

    def _produce(self, commits: Sequence[Commit]) -> None:
        """Send commits without a transaction, and store each one's outcome in it. One may be stored only in part."""
        prepared: list[tuple[Commit, list[_Sent]]] = []
        for commit in commits:
            try:
                prepared.append((commit, self._prepare(commit)))
            except KafkaliteError as error:
                commit.error = error
                commit.is_done = True

        client = self._client
        if client is None or client.is_broken or client.forks != forking.forks:
            client = _Client(self._cluster, self._settings)
            self._client = client
        client.send([sent for _, appends in prepared for sent in appends])

        for commit, appends in prepared:
            commit.error = self._error(client, appends)
            if isinstance(commit.error, SequenceError):
                client.is_broken = True
            if commit.error is not None and (stored := sum(len(sent.offsets) for sent in appends)):
                commit.error = OutcomeUnknownError(f"only {stored} records of the batch were stored: {commit.error}")
            _finish(commit, appends)

    def _error(self, client: _Client, appends: Sequence[_Sent]) -> KafkaliteError | None:
        """Return the error that best explains why these appends failed, or None if all records were delivered."""
        errors = [(sent, error) for sent in appends for error in sent.errors]
        if not errors:
            return None

        if all(error.code() in CONSEQUENCES for _, error in errors) and (root_cause := client.root_cause()) is not None:
            names = ", ".join(sorted({repr(sent.topic.name) for sent in appends}))
            refusal = failure(root_cause, f"{self._cluster.name}: writing to {names}")
            if isinstance(refusal, StorePermissionError | UnknownTransactionalIdError):
                return refusal

        # A purged record is only the consequence of another failure, so prefer any other error.
        causes = ((sent, error) for sent, error in errors if error.code() not in PURGED)
        sent, cause = next(causes, errors[0])
        return failure(
            cause, f"{self._cluster.name}: a record for topic {sent.topic.name!r}, partition {sent.partition}"
        )

    # Transactions

    def claim(self, timeout: float) -> None:
        if self._settings["transactional_id"] is not None and not self._has_claimed:
            self._transactional.claim()
            self._has_claimed = True

    def resolve_in_doubt(self, timeout: float | None) -> None:
        self._transactional.resolve_in_doubt(Deadline(timeout))

    def check_offsets(self, offsets: GroupOffsets) -> None:
        """A cluster checks offsets only when they are sent, which is at the commit."""

    def commit_transaction(self, commit: Commit, timeout: float) -> None:
        self._cluster.check_open()
        appends = self._prepare(commit)
        for sent in commit.group_offsets:
            for topic in sent.topics.values():
                self._cluster.refuse_replaced(topic)
        deadline = Deadline(timeout)
        self._transactional.run(partial(self._transact, commit, appends, deadline), deadline)
        with suppress(KafkaliteError):  # it is committed, whatever this lookup says
            self._await_visible(appends)

    def _transact(self, commit: Commit, appends: Sequence[_Sent], deadline: Deadline, client: _Client) -> None:
        """Run one Kafka transaction with a commit's records and offsets.

        A failure aborts it, unless it may have been committed. Then it is in doubt, and `OutcomeUnknownError` is
        raised, or is the cause of the interrupt that is raised.
        """
        for sent in appends:
            sent.reset()  # This may be the second attempt.

        is_committing = False
        try:
            client.producer.begin_transaction()
            client.send(appends)
            if (refused := self._error(client, appends)) is not None:
                raise refused
            self._send_offsets(client, commit, deadline)
            is_committing = True
            client.producer.commit_transaction(max(deadline.left(), 1.0))
        except BaseException as error:
            reason = error.args[0] if isinstance(error, KafkaException) else None
            reported = error if reason is None else failure(reason, f"{self._cluster.name}: committing a transaction")
            if is_committing and (reason is None or not (reason.txn_requires_abort() or reason.fatal())):
                self._cluster.in_doubt.append(client)
                unknown = OutcomeUnknownError(str(reported))
                if reason is None:
                    raise error from unknown
                raise unknown from error

            reported = self._abort(client, reported)
            if reported is error:
                raise
            # A caller would take `OutcomeUnknownError` as the cause to mean that the transaction may be committed.
            cause = None if isinstance(error, OutcomeUnknownError) else error
            raise reported from cause
        _finish(commit, appends)

    def _abort(self, client: _Client, error: BaseException) -> BaseException:
        """Abort the open transaction, and return the error to raise."""
        if isinstance(error, UnknownTransactionalIdError):
            # The cluster has no transaction to abort. The library might claim the id instead, unknown to `_renewed`.
            return error
        try:
            client.producer.abort_transaction(self._settings["max_block_ms"] / 1000)
        except KafkaException as abort_error:  # the cluster aborts it at its timeout, or for the id's next claimant
            client.is_broken = True
            reason = failure(abort_error, f"{self._cluster.name}: committing a transaction")
            if isinstance(reason, ProducerFencedError) and isinstance(error, KafkaliteError):
                error = reason
        if isinstance(error, ProducerFencedError):
            client.is_fenced = True
        client.has_timed_out = isinstance(error, KafkaTimeoutError | OutcomeUnknownError)
        if isinstance(error, OutcomeUnknownError):  # A record may be stored, but without a commit no reader sees it.
            return KafkaTimeoutError(f"{error}; nothing was committed")
        return error

    def _send_offsets(self, client: _Client, commit: Commit, deadline: Deadline) -> None:
        """Add the offsets from `Transaction.send_offsets`, and a member's own, to the open transaction."""
        what = f"{self._cluster.name}: committing offsets in a transaction"
        for sent in commit.group_offsets:
            offsets = [
                TopicPartition(partition.topic, partition.partition, offset, sent.metadata.get(partition, ""))
                for partition, offset in sent.offsets.items()
            ]
            client.send_offsets(offsets, self._metadata(sent.group), deadline.left(), what)
        if commit.member_offsets is not None:
            member, own, _ = commit.member_offsets
            assert isinstance(member, KafkaMember)
            member.refuse_replaced(own)
            offsets = [TopicPartition(name, number, offset) for (name, number), offset in own.items()]
            client.send_offsets(offsets, member.group_metadata(), deadline.left(), what)

    def _metadata(self, group: GroupMetadata) -> bytes:
        """Return librdkafka's serialized form of a group's metadata. Only a consumer of the group can create one."""
        if group.group_id not in self._templates:
            consumer = self._cluster.client(ConsumerClient, group_id=group.group_id, enable_auto_commit=False)
            self._templates[group.group_id] = bytes(consumer.consumer_group_metadata())
            consumer.close()
        template = self._templates[group.group_id]
        name = group.group_id.encode()
        if (group.member_id, group.epoch) == ("", -1):
            return template

        # The template is that of a consumer that has not joined: epoch -1, the group's id, and an empty member id.
        before, placeholder, after = template.partition(struct.pack("i", -1) + name + b"\0\0")
        if not placeholder or "\0" in group.member_id:
            raise unsupported("send_offsets() for this member", "pass the group to transaction(group) instead")
        return before + struct.pack("i", group.epoch) + name + b"\0" + group.member_id.encode() + b"\0" + after

    def _await_visible(self, appends: Sequence[_Sent]) -> None:
        """Wait until readers see the records: a cluster writes the markers after it has confirmed the commit."""
        ends: dict[TopicState, dict[int, int]] = {}
        for sent in appends:
            ends.setdefault(sent.topic, {})[sent.partition] = sent.offsets[-1] + 1
        deadline = Deadline(VISIBLE_SECONDS)
        for topic, partition_ends in ends.items():
            while not deadline.passed():
                bounds = self._topics.stable_bounds(topic, list(partition_ends))
                if all(bounds[partition][1] >= end for partition, end in partition_ends.items()):
                    break
                clock.sleep(0.001)


def _needs_transaction(commit: Commit) -> bool:
    return commit.is_atomic and sum(append.batch.count for append in commit.appends) > 1


def _finish(commit: Commit, appends: Sequence[_Sent]) -> None:
    """Store the delivery reports in the commit."""
    if commit.error is None:
        commit.record_offsets = [sent.offsets for sent in appends]
        commit.offsets = [sent.offsets[0] for sent in appends]
        commit.appends = [
            append._replace(batch=append.batch._replace(max_timestamp=sent.timestamp_ms))
            for append, sent in zip(commit.appends, appends, strict=True)
        ]
    commit.is_done = True
