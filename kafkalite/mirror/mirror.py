"""Mirror: runs until it has caught up, or until it is stopped.

A `Session` has both stores open. It is written to be killed at any moment, so there is one way to recover: after an
error that may pass, such as a full disk or a broker that is away, the mirror closes the session and begins another.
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

from kafkalite import (
    ConfigError,
    KafkaliteError,
    ProducerFencedError,
    Store,
    StoreGoneError,
    StoreNotFoundError,
    TopicPartition,
    TopicSettingsError,
    Transaction,
    UnknownTopicError,
    connect,
)
from kafkalite.mirror.destination import Part, is_cluster, sizes_of
from kafkalite.mirror.group_offsets import GroupOffsets
from kafkalite.mirror.mirrored_topic import MirroredTopic, RawBatch
from kafkalite.mirror.progress import TOPIC, checksum, key_of, read_progress, read_settled

log: Final = logging.getLogger("kafkalite.mirror")

COMMIT_BYTES: Final = 4 << 20
POLL_SECONDS: Final = 0.1
"""How long the mirror sleeps at least when there was nothing to copy."""
POLL_SHARE: Final = 4
"""It sleeps this many times as long as it took to look: a cluster with many topics takes a while to answer."""
GROUP_SECONDS: Final = 1.0
"""How often groups' offsets follow."""
TOPIC_SECONDS: Final = 5.0
"""How often new topics and changed settings follow."""
RETRY_SECONDS: Final = 5.0
"""How long the mirror waits after an error that may pass."""
GONE: Final = StoreGoneError | StoreNotFoundError | UnknownTopicError
"""A store may come back, and a topic that was deleted in the target is copied again."""
UNFINISHED: Final = "unfinished-copy.*"
"""The topics that a repartition or a copy is still writing."""

Target = str | os.PathLike[str]
Config = Mapping[str, str | int | float | bool]


class Status(NamedTuple):
    """How many records this mirror has copied, and how many offsets of the source are not copied yet.

    `lag` includes the offsets from an open transaction of the source on, which cannot be copied before it ends.
    """

    records: int
    lag: int


class Mirror:
    """Copies topics of one store to another, with the offsets of its groups. Both may be in use.

    `source` and `target` are what `kafkalite.connect` takes. `source_config` and `target_config` are its `config=`,
    such as a login for a cluster. `topics` and `exclude` are names or shell patterns. The thread that runs it calls
    `progress` with a `Status`.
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
        self._patterns = tuple(topics), (*exclude, TOPIC, UNFINISHED)
        self._progress = progress
        self._stop = threading.Event()
        self._status = Status(0, 0)

    def stop(self) -> None:
        """Let `run` return after the current commit. Any thread or signal handler may call this."""
        self._stop.set()

    def run(self, until: Literal["end"] | None = None) -> Status:
        """Copy until `stop()`, or with `until="end"` until everything is copied that is visible at the call.

        Without `until`, errors that may pass are logged, and the mirror tries again. Raises `ConfigError` for a source
        that is its own target, `TopicSettingsError` and `OffsetConflictError` for a topic that it cannot continue,
        `ProducerFencedError` when another mirror of the same stores has begun, and what opening and appending raise.
        """
        has_begun = False
        while not self._stop.is_set():
            try:
                with ExitStack() as stack:
                    config, target_config = self._configs
                    source = stack.enter_context(connect(self._source, create=False, read_only=True, config=config))
                    try:
                        target = stack.enter_context(connect(self._target, create=False, config=target_config))
                    except StoreNotFoundError:
                        target = stack.enter_context(connect(self._target, config=target_config))
                        target.copy_permissions(source)
                    session = Session(source, target, self._chooses, self._tell)
                    has_begun = True
                    session.run(self._stop, until)
                break
            except ProducerFencedError as error:
                raise ProducerFencedError(
                    f"another mirror of {self._source} to {self._target} has begun, and continues in place of this one"
                ) from error
            except KafkaliteError as error:
                may_pass = error.retriable or (has_begun and isinstance(error, GONE))
                if until == "end" or not may_pass:
                    raise
                log.warning("%s. Trying again in %.0f s", error, RETRY_SECONDS)
            self._stop.wait(RETRY_SECONDS)
        return self._status

    def _chooses(self, topic: str) -> bool:
        topics, exclude = self._patterns
        return any(fnmatchcase(topic, one) for one in topics) and not any(fnmatchcase(topic, one) for one in exclude)

    def _tell(self, records: int, lag: int) -> None:
        self._status = Status(self._status.records + records, lag)
        self._progress(self._status)


class Session:
    """Two open stores, and what is copied between them. After an error it cannot be used any more."""

    def __init__(
        self, source: Store, target: Store, chooses: Callable[[str], bool], tell: Callable[[int, int], object]
    ) -> None:
        if source.cluster_id == target.cluster_id:
            raise ConfigError("the source and the target are the same store, or one is a backup of the other")
        self._source = source
        self._target = target
        self._chooses = chooses
        self._tell = tell
        identity = f"kafkalite-mirror-{source.cluster_id}"
        self._producer = target.producer(transactional_id=identity, compression_type="zstd")
        # From now on an earlier mirror cannot commit, so its progress can be read.
        self._log = target.topic(TOPIC, cleanup_policy="compact")
        self._topics: dict[str, MirroredTopic] = {}
        self._groups = GroupOffsets(source, target)
        self._commit_bytes = COMMIT_BYTES
        if not is_cluster(target):
            self._commit_bytes = min(COMMIT_BYTES, target.settings["max_commit_bytes"] // 2)

    def run(self, stop: threading.Event, until: Literal["end"] | None) -> None:
        """Copy until `stop` is set, or everything is copied."""
        topics_at = groups_at = monotonic()
        while True:
            now = monotonic()
            for store in (self._source, self._target):
                if not is_cluster(store):
                    store.ping()
            if topics_at <= now:
                self._look_at_topics(stop)
                topics_at = now + TOPIC_SECONDS
            committed = None
            if groups_at <= now:
                committed = self._groups.committed()  # before the records that these groups have read are copied
                groups_at = now + GROUP_SECONDS
            is_idle = not self._copy(stop)
            if committed is not None:
                self._groups.follow(committed, self._topics)
            self._tell(0, self._lag())
            if until == "end" or stop.is_set():
                return
            if is_idle:
                stop.wait(max(POLL_SECONDS, POLL_SHARE * (monotonic() - now)))

    def _look_at_topics(self, stop: threading.Event) -> None:
        """Begin new topics. Let the settings of the others follow."""
        names = [name for name in self._source.topics() if self._chooses(name)]
        new = [name for name in names if name not in self._topics]
        for name in self._topics.keys() & set(names):
            self._topics[name].follow_settings()
        if new:
            self._refuse_loops(new)
            known = read_settled(self._target, self._log, self._producer, stop)
            if known is None:
                return
            begun = [MirroredTopic.opened(self._source, self._target, name, known) for name in new]
            with self._producer.transaction() as transaction:
                for topic in begun:
                    for number in range(len(topic.partitions)):
                        self._note(transaction, topic, number)
            self._topics |= {topic.name: topic for topic in begun}

    def _refuse_loops(self, names: Iterable[str]) -> None:
        """Raise `TopicSettingsError` for a topic that is mirrored from the target into the source."""
        if TOPIC not in self._source.topics():
            return
        for place, progress in read_progress(self._source.topic(TOPIC, create=False)).items():
            if place.topic in names and progress.source_id == self._target.cluster_id:
                raise TopicSettingsError(
                    f"topic {place.topic!r} of the source is mirrored from the target, and would go round in a loop: "
                    "leave the topic out, or mirror it into a new store"
                )

    def _note(self, transaction: Transaction, topic: MirroredTopic, partition: int) -> None:
        """Add the progress of a partition to a transaction."""
        key = key_of(TopicPartition(topic.name, partition))
        transaction.send(self._log, topic.partitions[partition].encode(), key=key)

    def _copy(self, stop: threading.Event) -> int:
        """Copy what is visible now; return how many records that were."""
        count = 0
        commit = Commit()
        for topic, batch, copied in self._new_batches():
            start = copied
            while (start := commit.add(topic, batch, start, self._commit_bytes)) < len(batch):
                count += self._commit(commit)
                commit = Commit()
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
                log.warning("topic %r was deleted in the source: its copy stays as it is", topic.name)
                del self._topics[topic.name]

    def _commit(self, commit: "Commit") -> int:
        """Commit records together with the progress of their partitions."""
        if not commit.parts:
            return 0
        altered = {topic for (topic, _), part in commit.parts.items() if topic.destination.admit(part)}
        sent = {}
        with self._producer.transaction() as transaction:
            for (topic, number), part in commit.parts.items():
                sent[topic, number] = topic.destination.send(transaction, number, part)
                self._note(transaction, topic, number)
        for (topic, number), deliveries in sent.items():
            offsets = commit.parts[topic, number].offsets
            ranges = [found[number] for one in deliveries if number in (found := one.result())]
            if ranges:  # or else the copy was repartitioned just now
                topic.check_copied(number, ranges[0].start)
                if ranges[-1].stop - ranges[0].start == len(offsets):  # or else a program wrote in between
                    topic.partitions[number].offsets.add(offsets, ranges[0].start)
        for topic in altered:
            topic.follow_settings()
        count = sum(len(part.offsets) for part in commit.parts.values())
        self._tell(count, self._lag())
        return count

    def _lag(self) -> int:
        return sum(topic.lag() for topic in self._topics.values())


class Commit:
    """Records that will be committed together, by topic and partition."""

    def __init__(self) -> None:
        self.parts: dict[tuple[MirroredTopic, int], Part] = {}
        self.size = 0

    def add(self, topic: MirroredTopic, batch: RawBatch, start: int, max_bytes: int) -> int:
        """Add the records of a batch from index `start` on, as many as fit, and advance the partition's progress.

        Return the index of the first record that is left. An empty commit takes at least one.
        """
        sizes = sizes_of(batch.keys[start:], batch.values[start:], batch.headers[start:])
        if self.size + sum(sizes) > max_bytes:
            del sizes[max(bisect_right(list(accumulate(sizes)), max_bytes - self.size), not self.parts) :]
        if not sizes:
            return start
        end = start + len(sizes)
        part = self.parts.setdefault((topic, batch.partition), Part())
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
