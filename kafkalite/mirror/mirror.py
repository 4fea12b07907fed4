"""The mirror's main loop, which runs until it has caught up or is stopped.

A `MirrorSession` has both stores open. It can be killed at any moment, so there is only one recovery path: after a
transient error, such as a full disk or an unreachable broker, the mirror closes the session and starts a new one.

A session first claims its transactional id, which fences any earlier session.
"""

import os
import re
import threading
from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from fnmatch import fnmatchcase
from functools import partial
from itertools import accumulate
from time import monotonic, time
from typing import Final, Literal, NamedTuple

from kafkalite import Backoff, KafkaliteError, OutcomeUnknownError, Store, TopicPartition, Transaction, connect
from kafkalite.api.topic import without_interceptors
from kafkalite.errors import (
    ConfigError,
    CorruptRecordError,
    KafkaTimeoutError,
    ProducerFencedError,
    StoreGoneError,
    StoreLocationError,
    StoreNotFoundError,
    StorePermissionError,
    TopicSettingsError,
    UnknownTopicError,
)
from kafkalite.mirror.destination import (
    UNCOMPACTED,
    PartitionRecords,
    create_private,
    is_apache_kafka,
    is_cluster,
    settings_text,
    size_of,
    sizes_of,
)
from kafkalite.mirror.group_offsets import Committed, GroupOffsetSync
from kafkalite.mirror.mirrored_topic import MirroredTopic
from kafkalite.mirror.omissions import GROUP_OFFSETS, Omissions
from kafkalite.mirror.position import SourcePosition
from kafkalite.mirror.progress import (
    OPEN_TRANSACTION_SECONDS,
    TOPIC,
    RawBatch,
    Route,
    StoredProgress,
    checksum,
    rarely,
    read_after_barrier,
    read_progress,
    void_progress,
    wait_until_visible,
)
from kafkalite.runtime.log import Outage

COMMIT_BYTES: Final = 4 << 20
POLL_SECONDS: Final = 0.1
"""The minimum sleep when there was nothing to copy."""
IDLE_FACTOR: Final = 4
"""An idle mirror sleeps this many times as long as its poll took, which limits the load on large clusters."""
GROUP_SECONDS: Final = 1.0
"""How often group offsets are synchronized, or the position of a mirror with a name is stored in its source."""
REFRESH_SECONDS: Final = 20.0
"""How often unchanged group offsets are committed again. The shortest retention that a target can have is a minute."""
TOPIC_SECONDS: Final = 5.0
"""How often new topics and changed settings are synchronized, and scheduled records are counted."""
RETRY_SECONDS: Final = 5.0
"""How long the mirror waits after a transient error. The wait doubles with each further one in a row."""
MAX_RETRY_SECONDS: Final = 60.0
LATE_CLAIM_SECONDS: Final = 300.0
"""How long a claim of the transactional id that timed out may still arrive, and fence the next session."""
STALL_SECONDS: Final = 55.0
"""After a stall this long, the mirror may be fenced by Kafka itself, which aborts a transaction after 60 seconds."""
MAX_PAUSE_SECONDS: Final = 3600.0
"""A session that was paused for longer, as on a suspended machine, starts over: see `_PausedError`."""
MISSING_ERRORS: Final = StoreGoneError | StoreNotFoundError | UnknownTopicError
"""Transient once the mirror has started: a store may come back, and a deleted target topic is created again."""

Target = str | os.PathLike[str]
Config = Mapping[str, str | int | float | bool]


class _PausedError(Exception):
    """The session's progress may be outdated, and Apache Kafka may not fence it.

    Another mirror may have run during the pause. Once Kafka has expired the transactional id, it no longer knows that.
    """


class Status(NamedTuple):
    """The progress of a mirror.

    Attributes:
        records: The number of records that this mirror has copied.
        lag: The number of source offsets that are not copied yet. It includes those at and after an open transaction,
            which cannot be copied until the transaction ends.
    """

    records: int
    lag: int


class MirrorPlan(NamedTuple):
    """Which topics are copied, where to, and how. See `Mirror`."""

    topics: tuple[str, ...]
    exclude: tuple[str, ...]
    rename: Mapping[str, str]
    prefix: str
    name: str
    syncs_settings: bool

    def check(self) -> None:
        """Raise `ConfigError` for an invalid argument."""
        texts = [("name", self.name, 0, 100), ("prefix", self.prefix, 0, 248)]
        texts += [("rename", target_topic, 1, 249) for target_topic in self.rename.values()]
        for what, text, minimum, maximum in texts:
            if not isinstance(text, str) or not re.fullmatch(f"[a-zA-Z0-9._-]{{{minimum},{maximum}}}", text):
                raise ConfigError(
                    f"{text!r} is not valid for {what}: use {minimum} to {maximum} of the characters a-z A-Z 0-9 . _ -"
                )

        for topic in self.rename:
            if not isinstance(topic, str) or not self.selects(topic):
                raise ConfigError(f"topic {topic!r} is renamed, but is not copied: select it, or do not rename it")

    def selects(self, topic: str) -> bool:
        """Return whether a topic of the source is copied."""
        matches = partial(fnmatchcase, topic)
        return any(map(matches, self.topics)) and not any(map(matches, self.exclude))

    def route(self, topic: str, source_id: str) -> Route:
        """Return where a topic is copied to. Raises `ConfigError`."""
        target_topic = self.rename.get(topic, self.prefix + topic)
        if target_topic == TOPIC:
            raise ConfigError(
                f"topic {topic!r} cannot be copied to {TOPIC!r}, where mirrors record their progress: rename it"
            )
        return Route(target_topic, topic, self.name, source_id)


class Mirror:
    """Copies topics and their group offsets from one store to another, while both are in use.

    Records are copied exactly once. The progress is stored in the target, so a new mirror resumes where the last one
    stopped. Neither store is opened until `run` is called.

    A share group continues at its first unfinished record, unless the source or the target is Apache Kafka. Scheduled
    records, users and ACLs are not copied: see `not_copied`.

    A group that the target uses itself is never moved: one that has had members there, or has offsets of its own.

    Several sources can write into one topic of the target, each in its own order. Such a topic gets no group offsets,
    and must not be compacted. The same applies to a copy with fewer partitions than its source.

    Args:
        source: The path or URL to copy from, as for `kafkalite.connect`.
        target: The path or URL to copy to. A missing store is created with the source's permissions.
        topics: The names or shell patterns of the topics to copy.
        exclude: The names or shell patterns of topics to skip.
        rename: The names of copies, by the name of the source's topic. A copy under a new name starts over.
        prefix: Text to put before the names of the copies that are not in `rename`.
        name: Identifies this mirror among those of the same source, in up to 100 of the characters
            `a-z A-Z 0-9 . _ -`. Clones of one store need different names. Do not change it later. A mirror with a name
            is one of several, so it copies no group offsets. If it may write to its source, and that is not Apache
            Kafka, it shows there as the group `kafkalite-mirror-NAME`, for which `delete_finished` and tombstones wait.
        sync_settings: Whether existing copies follow the source's settings and partition count. Otherwise a copy gets
            them only when the mirror creates it.
        source_config: The `config=` for connecting to the source, such as TLS and SASL settings.
        target_config: The same for the target.
        progress: Called with a `Status` after each commit and each poll, in the thread that calls `run`.

    Raises:
        ConfigError: `rename`, `prefix` or `name` is not valid.
    """

    def __init__(
        self,
        source: Target,
        target: Target,
        topics: Iterable[str] = ("*",),
        *,
        exclude: Iterable[str] = (),
        rename: Mapping[str, str] | None = None,
        prefix: str = "",
        name: str = "",
        sync_settings: bool = False,
        source_config: Config | None = None,
        target_config: Config | None = None,
        progress: Callable[[Status], object] = lambda _: None,
    ) -> None:
        self._source = source
        self._target = target
        self._source_config = source_config
        self._target_config = target_config
        self._plan = MirrorPlan(tuple(topics), (*exclude, TOPIC), dict(rename or {}), prefix, name, sync_settings)
        self._plan.check()

        self._progress = progress
        self._stop = threading.Event()
        self._status = Status(0, 0)
        self._omissions = Omissions()
        self._outage = Outage("mirroring", "kafkalite.mirror")
        self._failure_count = 0
        """The number of transient errors since the last poll or commit."""
        self._active_at = 0.0
        """When the last poll or commit ended, by the wall clock, which also advances while a machine is suspended."""

    @property
    def not_copied(self) -> list[str]:
        """What `run` has found in the source and left behind, as one line of text for each subject.

        These are scheduled records; users, ACLs and group settings that the target lacks; and offsets that the target
        cannot take. Each subject is also logged once, as a warning of the logger `kafkalite.mirror`.
        """
        return list(self._omissions.descriptions.values())

    def stop(self) -> None:
        """Make `run` return after the current commit. Safe to call from any thread or from a signal handler."""
        self._stop.set()

    def run(self, until: Literal["end"] | None = None) -> Status:
        """Copy records and group offsets.

        Args:
            until: `"end"` returns once everything that is visible at the call is copied. `None` continues until
                `stop()`, and logs and retries transient errors, after a pause that grows from 5 to 60 seconds.

        Returns:
            The final status.

        Raises:
            ConfigError: The source and the target are the same store.
            TopicSettingsError: The target's topic has records that no mirror copied, is mirrored back into the source,
                rejects a record, or is compacted and has several sources.
            OffsetConflictError: A topic was re-created, repartitioned or restored, so its copy cannot be resumed. Or
                the source is a clone of another source, and needs a `name`.
            ProducerFencedError: Another mirror with the same source, target and name has started.
            KafkaliteError: Opening a store or appending failed.
        """
        # The jitter keeps devices that have lost the same server from all returning to it at once.
        backoff = Backoff(initial=RETRY_SECONDS, factor=2, maximum=MAX_RETRY_SECONDS)
        has_started = False
        late_claims: list[float] = []  # The times of the claims that timed out, and may still arrive.

        while not self._stop.is_set():
            session = None
            self._active_at = time()
            try:
                with ExitStack() as stack:
                    source = stack.enter_context(self._connect_source())
                    position = SourcePosition(source, self._plan.name)
                    try:
                        target = self._connect_target(stack, source)
                    except KafkaliteError as error:
                        if error.retriable:
                            position.hold(self._plan.selects)
                        raise
                    session = MirrorSession(source, target, position, self._plan, self._report, self._omissions)
                    has_started = True
                    session.run(self._stop, until)
                break
            except _PausedError:
                continue
            except ProducerFencedError as error:
                if late_claims and monotonic() - late_claims.pop() < LATE_CLAIM_SECONDS:
                    continue  # One of the mirror's own claims may have arrived late, and fenced it.
                if until is None and time() - self._active_at > STALL_SECONDS:
                    self._outage.fail("its transaction has timed out")
                    continue
                raise ProducerFencedError(
                    f"another mirror of {self._source} to {self._target} has started, and has taken over from this "
                    "one. If the sources are clones of one store, give each mirror its own name= (--name)"
                ) from error
            except KafkaliteError as error:
                is_transient = error.retriable or (has_started and isinstance(error, MISSING_ERRORS))
                if until == "end" or not is_transient:
                    raise
                if session is None and isinstance(error, OutcomeUnknownError):
                    late_claims.append(monotonic())
                self._outage.fail(error)
            self._failure_count += 1
            self._stop.wait(backoff.delay(self._failure_count))
        return self._status

    def _connect_source(self) -> Store:
        """Open the source. Only a mirror with a name writes to it, and can do without that."""
        if self._plan.name:
            # These are the errors of a store that can only be read, such as one with hard links.
            with suppress(StoreLocationError, StorePermissionError):
                return connect(self._source, create=False, config=self._source_config)
        return connect(self._source, create=False, read_only=True, config=self._source_config)

    def _connect_target(self, stack: ExitStack, source: Store) -> Store:
        """Open the target until `stack` closes. A missing one is created."""
        try:
            target = stack.enter_context(connect(self._target, create=False, config=self._target_config))
        except StoreNotFoundError:
            if not is_cluster(source):
                create_private(self._target)
            target = stack.enter_context(connect(self._target, config=self._target_config))
            target.admin.copy_permissions(source)
        return target

    def _report(self, records: int, lag: int) -> None:
        self._outage.end()
        self._failure_count = 0
        self._active_at = time()
        self._status = Status(self._status.records + records, lag)
        self._progress(self._status)


class MirrorSession:
    """Two open stores and the topics that are copied between them. It cannot be used after an error."""

    def __init__(
        self,
        source: Store,
        target: Store,
        position: SourcePosition,
        plan: MirrorPlan,
        report: Callable[[int, int], object],
        omissions: Omissions,
    ) -> None:
        if source.admin.cluster_id == target.admin.cluster_id:
            raise ConfigError("the source and the target are the same store, or one is a backup of the other")
        self._source = source
        self._target = target
        self._position = position
        self._position_due = 0.0
        self._refresh_due = 0.0
        self._plan = plan
        self._report = report
        """Called with the number of records that were just copied, and the lag."""
        self._omissions = omissions
        self._has_apache_kafka = is_apache_kafka(source) or is_apache_kafka(target)
        self._awake_at = time()

        self._check_not_a_clone()
        for name in plan.rename.keys() - source.topics():
            rarely.warning("topic %r is to be renamed, but does not exist in the source yet", name)

        identity = f"kafkalite-mirror-{source.admin.cluster_id}"
        if plan.name:
            identity += f".{plan.name}"
        self._producer = target.producer(transactional_id=identity, compression_type="zstd")
        # From now on an earlier mirror cannot commit, so its progress can be read.
        self._progress_topic = without_interceptors(target.topic(TOPIC, cleanup_policy="compact"))

        self._topics: dict[str, MirroredTopic] = {}
        self._malformed: dict[str, CorruptRecordError] = {}
        """The topics that are not copied, because their progress cannot be read."""
        self._known: StoredProgress | None = None
        """The last read of the progress topic."""

        save_progress = partial(self._save_progress, with_stretches=False)
        self._groups = GroupOffsetSync(source, target, self._topics, omissions, save_progress)
        self._source_offsets: Committed = {}
        """The offsets of the source's groups when they were last read."""
        self._commit_bytes = COMMIT_BYTES
        if not is_cluster(target):
            self._commit_bytes = min(COMMIT_BYTES, target.settings["max_commit_bytes"] // 2)

    def run(self, stop: threading.Event, until: Literal["end"] | None) -> None:
        """Copy until `stop` is set, or everything is copied, and record what is left behind."""
        self._omissions.find_configuration(self._source, self._target)
        try:
            self._poll(stop, until)
        except KeyboardInterrupt:
            self._review_omissions()
            raise
        if until is None:
            self._review_omissions()

    def _review_omissions(self) -> None:
        """Update the omissions when the mirror is stopped, unless that could wait for a broker that is down."""
        if is_cluster(self._source):
            return
        with suppress(KafkaliteError):
            self._omissions.find_scheduled(self._topics.values())
            if not is_cluster(self._target):
                self._omissions.find_configuration(self._source, self._target)

    def _poll(self, stop: threading.Event, until: Literal["end"] | None) -> None:
        """Copy in rounds: topics and settings if due, records, then group offsets. `"end"` makes only one round."""
        topics_due = monotonic()
        groups_due = topics_due
        while True:
            now = monotonic()
            self._check_not_paused()
            for store in (self._source, self._target):
                if not is_cluster(store):
                    store.ping()

            if topics_due <= now:
                self._sync_topics(stop)
                self._update_position()
                # This precedes the copying, so that a record that becomes due in between is not missed by both.
                self._omissions.find_scheduled(self._topics.values())
                topics_due = now + TOPIC_SECONDS

            committed = None
            if groups_due <= now and not self._plan.name:
                # The offsets are read first, so that the records that the groups have consumed are copied below.
                committed = self._groups.committed()
                self._source_offsets = committed
                self._refresh_groups()
                groups_due = now + GROUP_SECONDS

            copied_count = self._copy(stop, is_final=until == "end")
            # Only groups need the stretches, so those are saved no more often than groups are synchronized.
            self._save_progress(with_stretches=committed is not None)
            for topic in self._topics.values():
                topic.finish_creation()

            changed = self._groups.changed(committed) if committed else {}
            if changed:
                wait_seconds = OPEN_TRANSACTION_SECONDS if until else GROUP_SECONDS
                self._sync_groups(changed, stop, wait_seconds)

            is_last = until == "end" or stop.is_set()
            self._update_position(is_last=is_last)
            self._report(0, self._lag())
            if until == "end" and self._malformed:
                raise next(iter(self._malformed.values()))
            if is_last:
                return
            if not copied_count:
                stop.wait(max(POLL_SECONDS, IDLE_FACTOR * (monotonic() - now)))

    def _check_not_paused(self) -> None:
        """Raise `_PausedError` if the last call was too long ago, by the wall clock."""
        now = time()
        if self._has_apache_kafka and now - self._awake_at > MAX_PAUSE_SECONDS:
            raise _PausedError
        self._awake_at = now

    def _update_position(self, *, is_last: bool = False) -> None:
        """Show the progress in the source, if that is due. All records that were read must have been committed."""
        if not self._plan.name or (monotonic() < self._position_due and not is_last):
            return
        offsets = {
            TopicPartition(topic.name, number): progress.next_offset
            for topic in self._topics.values()
            for number, progress in enumerate(topic.partitions)
        }
        self._position.update(offsets, self._target.admin.cluster_id)
        self._position_due = monotonic() + GROUP_SECONDS

    def _refresh_groups(self) -> None:
        """Keep the mirrored group offsets from expiring in the target, if that is due."""
        if monotonic() >= self._refresh_due:
            self._groups.refresh(self._source_offsets)
            self._refresh_due = monotonic() + REFRESH_SECONDS

    def _routes(self) -> list[Route]:
        source_id = self._source.admin.cluster_id
        return [self._plan.route(name, source_id) for name in self._source.topics() if self._plan.selects(name)]

    def _open(self, route: Route) -> MirroredTopic:
        return MirroredTopic(
            self._source,
            self._target,
            route,
            syncs_settings=self._plan.syncs_settings,
            has_apache_kafka=self._has_apache_kafka,
        )

    def _check_not_a_clone(self) -> None:
        """Raise `OffsetConflictError` before the claim would fence the mirror of another clone of the source."""
        target_topics = self._target.topics()
        if TOPIC in target_topics:
            known = read_progress(self._target.topic(TOPIC, create=False))
            for route in self._routes():
                if route in known.progress and route.target_topic in target_topics:
                    self._open(route).verify(known)

    def _sync_topics(self, stop: threading.Event) -> None:
        """Start copying new topics, and look for changes in the others."""
        routes = [route for route in self._routes() if route.target_topic not in self._malformed]
        if self._plan.syncs_settings:
            self._find_other_sources()
        for name in self._topics.keys() & {route.topic for route in routes}:
            self._topics[name].sync()

        new_routes = [route for route in routes if route.topic not in self._topics]
        if not new_routes:
            return
        self._check_no_loop({route.topic for route in new_routes})
        opened = [self._open(route) for route in new_routes]
        known = read_after_barrier(self._target, self._progress_topic, self._producer, stop)
        if known is None:
            return  # The mirror was stopped.

        for route in new_routes:
            if route.target_topic in known.malformed:
                self._malformed[route.target_topic] = known.malformed[route.target_topic]
        self._add([topic for topic in opened if topic.route.target_topic not in self._malformed], known)

    def _add(self, added: list[MirroredTopic], known: StoredProgress) -> None:
        """Resume topics, and commit their progress, which tells other mirrors about this source."""
        target_topics = Counter(topic.route.target_topic for topic in added)
        for topic in added:
            topic.has_other_sources = target_topics[topic.route.target_topic] > 1
            topic.resume(known)
            topic.sync()
            _warn_if_renamed(topic.route, known)

        with self._producer.transaction() as transaction:
            for topic in added:
                for number in range(len(topic.partitions)):
                    self._send_progress(transaction, topic, number)

                # If the copy has started over, the source may have fewer partitions than before. Cancel the progress of
                # the missing ones, or a later run would resume from it.
                for number in range(len(topic.partitions), topic.stored_partition_count):
                    transaction.send(self._progress_topic, void_progress(topic.route), key=topic.route.key(number))

        self._topics |= {topic.name: topic for topic in added}
        self._known = known
        self._groups.learn(known)
        for topic in self._topics.values():
            topic.find_other_sources(known)
        self._find_other_sources()

    def _find_other_sources(self) -> None:
        """Read the progress that mirrors have written since the last call. Raises `TopicSettingsError`."""
        if not all(topic.has_other_sources for topic in self._topics.values()):
            self._known = read_progress(self._progress_topic, after=self._known)
            self._groups.learn(self._known)
            for topic in self._topics.values():
                topic.find_other_sources(self._known)
                topic.check_combination()

    def _sync_groups(self, changed: Committed, stop: threading.Event, seconds: float) -> None:
        """Commit group offsets, once it is certain which target topics have other sources."""
        ends = self._progress_topic.end_offsets(isolation_level="read_uncommitted")
        try:
            if not wait_until_visible(self._target, self._progress_topic, ends, stop, seconds):
                return
        except KafkaTimeoutError as error:
            self._omissions.add(GROUP_OFFSETS, f"{GROUP_OFFSETS}, so far: {error}")
            return
        self._omissions.remove(GROUP_OFFSETS)
        self._find_other_sources()
        self._groups.sync(changed)

    def _check_no_loop(self, names: set[str]) -> None:
        """Raise `TopicSettingsError` for a topic that is mirrored from the target into the source."""
        if TOPIC not in self._source.topics():
            return
        for route in read_progress(self._source.topic(TOPIC, create=False)).progress:
            if route.target_topic in names and route.source_id == self._target.admin.cluster_id:
                raise TopicSettingsError(
                    f"topic {route.target_topic!r} of the source is mirrored from the target, and would be copied "
                    "in a loop: exclude the topic, or mirror it into a new store"
                )

    def _send_progress(self, transaction: Transaction, topic: MirroredTopic, partition: int) -> None:
        """Add the progress of a partition to a transaction."""
        transaction.send(self._progress_topic, topic.partitions[partition].encode(), key=topic.route.key(partition))
        topic.unsaved.discard(partition)
        topic.unsaved_stretches.discard(partition)

    def _save_progress(self, *, with_stretches: bool) -> None:
        """Commit the progress that no record has carried.

        Otherwise the next run would report the same skips. It would also have to count records to translate an offset
        in the last stretches, and the source may have removed those records by then.
        """
        if with_stretches:
            for topic in self._topics.values():
                topic.unsaved |= topic.unsaved_stretches

        unsaved = [(topic, number) for topic in self._topics.values() for number in sorted(topic.unsaved)]
        if unsaved:
            self._check_not_paused()
            with self._producer.transaction() as transaction:
                for topic, number in unsaved:
                    self._send_progress(transaction, topic, number)

    def _copy(self, stop: threading.Event, *, is_final: bool) -> int:
        """Copy the records that are visible now, and return their number."""
        count = 0
        commit = MirrorCommit()
        for topic, batch, copied in self._new_batches(is_final=is_final):
            start = copied
            while (start := commit.add(topic, batch, start, self._commit_bytes)) < len(batch):
                count += self._commit(commit)
                commit = MirrorCommit()
                self._update_position()
                self._refresh_groups()
                if stop.is_set():
                    return count
        return count + self._commit(commit)

    def _new_batches(self, *, is_final: bool) -> Iterator[tuple[MirroredTopic, RawBatch, int]]:
        """Yield each batch that has uncopied records, with its topic and the number of its records already copied.

        `is_final` means that no later read follows. A topic that was deleted in the source is dropped from the session.
        """
        for topic in list(self._topics.values()):
            try:
                for batch, copied in topic.new_batches(is_final=is_final):
                    yield topic, batch, copied
            except UnknownTopicError:
                # This raises the error again if it is the target topic that was deleted, and not the source's topic.
                _ = topic.target.partition_count
                rarely.warning("topic %r was deleted in the source: its copy is kept", topic.name)
                del self._topics[topic.name]

    def _commit(self, commit: "MirrorCommit") -> int:
        """Commit records together with the progress of their partitions."""
        if not commit.parts:
            return 0

        self._check_not_paused()
        sent = {}
        with self._admitting(commit), self._producer.transaction() as transaction:
            for (topic, number), part in commit.parts.items():
                target_partition = topic.partitions[number].target_partition
                sent[topic, number] = topic.destination.send(transaction, target_partition, part)
                self._send_progress(transaction, topic, number)

        for (topic, number), deliveries in sent.items():
            offsets = commit.parts[topic, number].offsets
            progress = topic.partitions[number]
            ranges = [delivery.result()[progress.target_partition] for delivery in deliveries]
            # If another producer has written between the records, their offsets in the target topic are not mapped.
            if ranges[-1].stop - ranges[0].start == len(offsets):
                progress.offsets.add(offsets, ranges[0].start)
                topic.unsaved_stretches.add(number)

        count = sum(len(part.offsets) for part in commit.parts.values())
        self._report(count, self._lag())
        return count

    @contextmanager
    def _admitting(self, commit: "MirrorCommit") -> Iterator[None]:
        """Make a cluster accept a commit's records, or else explain why it may have rejected them."""
        lacking = ""
        with ExitStack() as restore:
            for (topic, _), part in commit.parts.items():
                destination = topic.destination
                if destination.is_cluster:
                    # This raises if the target topic was created again. Kafka would accept the records anyway.
                    _ = topic.target.partition_count

                needed = destination.needed_for(part)
                if needed and not topic.may_alter:
                    lacking = f"Topic {topic.route.target_topic!r} of the target needs {settings_text(needed)}"
                elif needed:
                    if "cleanup_policy" in needed:
                        original = {name: destination.settings[name] for name in UNCOMPACTED}
                        restore.callback(destination.alter, **original)
                    destination.alter(**needed)

            try:
                yield
            except KafkaliteError as error:
                if not lacking or error.retriable or isinstance(error, ProducerFencedError | MISSING_ERRORS):
                    raise
                raise TopicSettingsError(
                    f"{error}. {lacking} for these records: alter it, or pass sync_settings (--sync-settings)"
                ) from error

    def _lag(self) -> int:
        return sum(topic.lag() for topic in self._topics.values())


def _warn_if_renamed(route: Route, known: StoredProgress) -> None:
    """Warn if a route is new, and its topic was copied under another name before."""
    if route in known.progress:
        return
    for old in known.progress:
        if old._replace(target_topic=route.target_topic) == route:
            rarely.warning(
                "topic %r was copied to %r before: %r gets those records too",
                route.topic,
                old.target_topic,
                route.target_topic,
            )


class MirrorCommit:
    """Records that will be committed together, by topic and partition."""

    def __init__(self) -> None:
        self.parts: dict[tuple[MirroredTopic, int], PartitionRecords] = {}
        self.size = 0

    def add(self, topic: MirroredTopic, batch: RawBatch, start: int, max_bytes: int) -> int:
        """Add as many records of a batch as fit, starting at index `start`, and advance the partition's progress.

        Return the index of the first remaining record. An empty commit accepts at least one.
        """
        columns = batch.keys[start:], batch.values[start:], batch.headers[start:]
        size = size_of(*columns)
        end = len(batch)
        if self.size + size > max_bytes:
            sizes = sizes_of(*columns)
            fitting = bisect_right(list(accumulate(sizes)), max_bytes - self.size)
            if not self.parts:
                fitting = max(fitting, 1)
            del sizes[fitting:]
            size = sum(sizes)
            end = start + len(sizes)
        if end == start:
            return start

        part = self.parts.setdefault((topic, batch.partition), PartitionRecords())
        part.offsets += batch.offsets[start:end]
        part.timestamps_ms += batch.timestamps_ms[start:end]
        part.keys += batch.keys[start:end]
        part.values += batch.values[start:end]
        part.headers += batch.headers[start:end]
        self.size += size

        progress = topic.partitions[batch.partition]
        progress.next_offset = part.offsets[-1] + 1
        # The progress has the checksums of the last two records.
        for index in range(max(start, end - 2), end):
            progress.previous = progress.last
            progress.last = (batch.offsets[index], checksum(batch, index))
        epoch, timestamp_ms = progress.newest
        progress.newest = max(epoch, batch.leader_epoch), max(timestamp_ms, *batch.timestamps_ms[start:end])
        return end
