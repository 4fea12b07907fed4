"""The mirror's main loop, which runs until it has caught up or is stopped.

A `MirrorSession` has both stores open. It can be killed at any moment, so there is only one recovery path: after a
transient error, such as a full disk or an unreachable broker, the mirror closes the session and starts a new one.
"""

import logging
import os
import threading
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack
from fnmatch import fnmatchcase
from itertools import accumulate
from time import monotonic
from typing import Final, Literal, NamedTuple

from kafkalite import KafkaliteError, OutcomeUnknownError, Store, TopicPartition, Transaction, connect
from kafkalite.errors import (
    ConfigError,
    CorruptRecordError,
    ProducerFencedError,
    StoreGoneError,
    StoreNotFoundError,
    TopicSettingsError,
    UnknownTopicError,
)
from kafkalite.mirror.destination import PartitionRecords, is_cluster, sizes_of
from kafkalite.mirror.group_offsets import GroupOffsetSync
from kafkalite.mirror.mirrored_topic import MirroredTopic, RawBatch
from kafkalite.mirror.progress import TOPIC, checksum, key_of, read_progress, read_settled

log: Final = logging.getLogger("kafkalite.mirror")

COMMIT_BYTES: Final = 4 << 20
POLL_SECONDS: Final = 0.1
"""The minimum sleep when there was nothing to copy."""
IDLE_FACTOR: Final = 4
"""An idle mirror sleeps this many times as long as its poll took, which limits the load on large clusters."""
GROUP_SECONDS: Final = 1.0
"""How often group offsets are synchronized."""
TOPIC_SECONDS: Final = 5.0
"""How often new topics and changed settings are synchronized."""
RETRY_SECONDS: Final = 5.0
"""How long the mirror waits after a transient error."""
LATE_CLAIM_SECONDS: Final = 300.0
"""How long a claim of the transactional id that timed out may still arrive, and fence the next session."""
MISSING_ERRORS: Final = StoreGoneError | StoreNotFoundError | UnknownTopicError
"""Transient once the mirror has started: a store may come back, and a deleted copy is created again."""

Target = str | os.PathLike[str]
Config = Mapping[str, str | int | float | bool]


class Status(NamedTuple):
    """The progress of a mirror.

    Attributes:
        records: The number of records that this mirror has copied.
        lag: The number of source offsets that are not copied yet. It includes those at and after an open transaction,
            which cannot be copied until the transaction ends.
    """

    records: int
    lag: int


class Mirror:
    """Copies topics and their group offsets from one store to another, while both are in use.

    Records are copied exactly once. The progress is stored in the target, so a new mirror resumes where the last one
    stopped. Neither store is opened until `run` is called.

    Args:
        source: The path or URL to copy from, as for `kafkalite.connect`.
        target: The path or URL to copy to. A missing store is created with the source's permissions.
        topics: The names or shell patterns of the topics to copy.
        exclude: The names or shell patterns of topics to skip.
        source_config: The `config=` for connecting to the source, such as TLS and SASL settings.
        target_config: The same for the target.
        progress: Called with a `Status` after each commit and each poll, in the thread that calls `run`.
    """

    def __init__(
        self,
        source: Target,
        target: Target,
        topics: Iterable[str] = ("*",),
        *,
        exclude: Iterable[str] = (),
        source_config: Config | None = None,
        target_config: Config | None = None,
        progress: Callable[[Status], object] = lambda _: None,
    ) -> None:
        self._source = source
        self._target = target
        self._configs = source_config, target_config
        self._patterns = tuple(topics), (*exclude, TOPIC)
        self._progress = progress
        self._stop = threading.Event()
        self._status = Status(0, 0)

    def stop(self) -> None:
        """Make `run` return after the current commit. Safe to call from any thread or from a signal handler."""
        self._stop.set()

    def run(self, until: Literal["end"] | None = None) -> Status:
        """Copy records and group offsets.

        Args:
            until: `"end"` returns once everything that is visible at the call is copied. `None` continues until
                `stop()`, and logs and retries transient errors.

        Returns:
            The final status.

        Raises:
            ConfigError: The source and the target are the same store.
            TopicSettingsError: The target's topic has records from elsewhere, or is mirrored back into the source.
            OffsetConflictError: A topic was re-created, repartitioned or restored, so its copy cannot be resumed.
            ProducerFencedError: Another mirror with the same source and target has started.
            KafkaliteError: Opening a store or appending failed.
        """
        has_started = False
        late_claims: list[float] = []
        while not self._stop.is_set():
            session = None
            try:
                with ExitStack() as stack:
                    config, target_config = self._configs
                    source = stack.enter_context(connect(self._source, create=False, read_only=True, config=config))
                    try:
                        target = stack.enter_context(connect(self._target, create=False, config=target_config))
                    except StoreNotFoundError:
                        target = stack.enter_context(connect(self._target, config=target_config))
                        target.admin.copy_permissions(source)
                    session = MirrorSession(source, target, self._is_selected, self._report)
                    has_started = True
                    session.run(self._stop, until)
                break
            except ProducerFencedError as error:
                if late_claims and monotonic() - late_claims.pop() < LATE_CLAIM_SECONDS:
                    continue  # it may have fenced itself
                raise ProducerFencedError(
                    f"another mirror of {self._source} to {self._target} has started, and has taken over from this one"
                ) from error
            except KafkaliteError as error:
                is_transient = error.retriable or (has_started and isinstance(error, MISSING_ERRORS))
                if until == "end" or not is_transient:
                    raise
                if session is None and isinstance(error, OutcomeUnknownError):
                    late_claims.append(monotonic())
                log.warning("%s. Trying again in %.0f s", error, RETRY_SECONDS)
            self._stop.wait(RETRY_SECONDS)
        return self._status

    def _is_selected(self, topic: str) -> bool:
        topics, exclude = self._patterns
        return any(fnmatchcase(topic, one) for one in topics) and not any(fnmatchcase(topic, one) for one in exclude)

    def _report(self, records: int, lag: int) -> None:
        self._status = Status(self._status.records + records, lag)
        self._progress(self._status)


class MirrorSession:
    """Two open stores and the topics that are copied between them. It cannot be used after an error."""

    def __init__(
        self, source: Store, target: Store, is_selected: Callable[[str], bool], report: Callable[[int, int], object]
    ) -> None:
        if source.admin.cluster_id == target.admin.cluster_id:
            raise ConfigError("the source and the target are the same store, or one is a backup of the other")
        self._source = source
        self._target = target
        self._is_selected = is_selected
        self._report = report
        identity = f"kafkalite-mirror-{source.admin.cluster_id}"
        self._producer = target.producer(transactional_id=identity, compression_type="zstd")
        # From now on an earlier mirror cannot commit, so its progress can be read.
        self._progress_topic = target.topic(TOPIC, cleanup_policy="compact")
        self._topics: dict[str, MirroredTopic] = {}
        self._malformed: dict[str, CorruptRecordError] = {}
        """The topics that are not copied, because their progress cannot be read."""
        self._groups = GroupOffsetSync(source, target)
        self._commit_bytes = COMMIT_BYTES
        if not is_cluster(target):
            self._commit_bytes = min(COMMIT_BYTES, target.settings["max_commit_bytes"] // 2)

    def run(self, stop: threading.Event, until: Literal["end"] | None) -> None:
        """Copy until `stop` is set, or everything is copied."""
        topics_due = groups_due = monotonic()
        while True:
            now = monotonic()
            for store in (self._source, self._target):
                if not is_cluster(store):
                    store.ping()
            if topics_due <= now:
                self._sync_topics(stop)
                topics_due = now + TOPIC_SECONDS
            committed = None
            if groups_due <= now:
                committed = self._groups.committed()  # before the records that these groups have read are copied
                groups_due = now + GROUP_SECONDS
            is_idle = not self._copy(stop)
            if committed is not None:
                self._groups.sync(committed, self._topics)
            self._report(0, self._lag())
            if until == "end" and self._malformed:
                raise next(iter(self._malformed.values()))
            if until == "end" or stop.is_set():
                return
            if is_idle:
                stop.wait(max(POLL_SECONDS, IDLE_FACTOR * (monotonic() - now)))

    def _sync_topics(self, stop: threading.Event) -> None:
        """Start copying new topics, and synchronize the settings of the others."""
        names = [name for name in self._source.topics() if self._is_selected(name)]
        new = [name for name in names if name not in self._topics and name not in self._malformed]
        for name in self._topics.keys() & set(names):
            self._topics[name].sync_settings()
        if new:
            self._check_no_loop(new)
            known = read_settled(self._target, self._progress_topic, self._producer, stop)
            if known is None:
                return
            self._malformed |= {name: error for name, error in known.malformed.items() if name in new}
            new = [name for name in new if name not in self._malformed]
            added = [MirroredTopic.open_copy(self._source, self._target, name, known.progress) for name in new]
            with self._producer.transaction() as transaction:
                for topic in added:
                    for number in range(len(topic.partitions)):
                        self._send_progress(transaction, topic, number)
            self._topics |= {topic.name: topic for topic in added}

    def _check_no_loop(self, names: Iterable[str]) -> None:
        """Raise `TopicSettingsError` for a topic that is mirrored from the target into the source."""
        if TOPIC not in self._source.topics():
            return
        for topic_partition, progress in read_progress(self._source.topic(TOPIC, create=False)).progress.items():
            if topic_partition.topic in names and progress.source_id == self._target.admin.cluster_id:
                raise TopicSettingsError(
                    f"topic {topic_partition.topic!r} of the source is mirrored from the target, and would be copied "
                    "in a loop: exclude the topic, or mirror it into a new store"
                )

    def _send_progress(self, transaction: Transaction, topic: MirroredTopic, partition: int) -> None:
        """Add the progress of a partition to a transaction."""
        key = key_of(TopicPartition(topic.name, partition))
        transaction.send(self._progress_topic, topic.partitions[partition].encode(), key=key)

    def _copy(self, stop: threading.Event) -> int:
        """Copy the records that are visible now, and return their number."""
        count = 0
        commit = MirrorCommit()
        for topic, batch, copied in self._new_batches():
            start = copied
            while (start := commit.add(topic, batch, start, self._commit_bytes)) < len(batch):
                count += self._commit(commit)
                commit = MirrorCommit()
                if stop.is_set():
                    return count
        return count + self._commit(commit)

    def _new_batches(self) -> Iterator[tuple[MirroredTopic, RawBatch, int]]:
        for topic in list(self._topics.values()):
            try:
                for batch, copied in topic.new_batches():
                    yield topic, batch, copied
            except UnknownTopicError:
                _ = topic.target.partition_count  # raises if it is the copy that was deleted
                log.warning("topic %r was deleted in the source: its copy is kept", topic.name)
                del self._topics[topic.name]

    def _commit(self, commit: "MirrorCommit") -> int:
        """Commit records together with the progress of their partitions."""
        if not commit.parts:
            return 0
        altered = {topic for (topic, _), part in commit.parts.items() if topic.destination.admit(part)}
        sent = {}
        with self._producer.transaction() as transaction:
            for (topic, number), part in commit.parts.items():
                sent[topic, number] = topic.destination.send(transaction, number, part)
                self._send_progress(transaction, topic, number)
        for (topic, number), deliveries in sent.items():
            offsets = commit.parts[topic, number].offsets
            ranges = [delivery.result()[number] for delivery in deliveries]
            if ranges[-1].stop - ranges[0].start == len(offsets):  # otherwise another producer wrote too
                topic.partitions[number].offsets.add(offsets, ranges[0].start)
        for topic in altered:
            topic.sync_settings()
        count = sum(len(part.offsets) for part in commit.parts.values())
        self._report(count, self._lag())
        return count

    def _lag(self) -> int:
        return sum(topic.lag() for topic in self._topics.values())


class MirrorCommit:
    """Records that will be committed together, by topic and partition."""

    def __init__(self) -> None:
        self.parts: dict[tuple[MirroredTopic, int], PartitionRecords] = {}
        self.size = 0

    def add(self, topic: MirroredTopic, batch: RawBatch, start: int, max_bytes: int) -> int:
        """Add as many records of a batch as fit, starting at index `start`, and advance the partition's progress.

        Return the index of the first remaining record. An empty commit accepts at least one.
        """
        sizes = sizes_of(batch.keys[start:], batch.values[start:], batch.headers[start:])
        if self.size + sum(sizes) > max_bytes:
            del sizes[max(bisect_right(list(accumulate(sizes)), max_bytes - self.size), not self.parts) :]
        if not sizes:
            return start
        end = start + len(sizes)
        part = self.parts.setdefault((topic, batch.partition), PartitionRecords())
        part.offsets += batch.offsets[start:end]
        part.timestamps_ms += batch.timestamps_ms[start:end]
        part.keys += batch.keys[start:end]
        part.values += batch.values[start:end]
        part.headers += batch.headers[start:end]
        part.sizes += sizes
        self.size += sum(sizes)
        progress = topic.partitions[batch.partition]
        progress.next_offset = part.offsets[-1] + 1
        progress.last = part.offsets[-1], checksum(part.timestamps_ms[-1], part.keys[-1], part.values[-1])
        return end
