"""A worker: one process of a `pool`. It is a member of the group, and passes each record to a handler.

    publish the record as in flight -> handler(record) -> clear it -> request the next record, which confirms this one

The group's type determines what happens to a record that fails. `ConsumerWork` preserves the order of a partition, so
it retries the record before the next one. `ShareWork` releases it, and any worker may receive it later.

The worker publishes its in-flight record in `words`, eight integers in memory that it shares with the supervisor. They
are written one at a time, so after SIGKILL each has either its old or its new value:

    0  holds     1 while the handler has a record
    1  log id    of that record's partition
    2  offset    of that record
    3  handled   the number of records that were processed; 4 retried; 5 sent to the dead letter topic
    6  began     when the handler was called, in ms since boot
    7  attempt   the number of this attempt, in a consumer group

A record of a newly assigned partition may have killed other workers, so `ConsumerWork` asks the supervisor which record
that was, and how many. In a store it can only be the first record; a Kafka cluster repeats all records since the last
commit. The setting `on_error` determines what happens to a record without attempts left: the worker sends it to the
dead letter topic, skips it, or reports it and exits without confirming it.

After SIGTERM, or when the pipe to the supervisor closes, a worker finishes its in-flight record and exits. It ignores
SIGINT, because Ctrl-C in a terminal reaches the supervisor too.
"""

import logging
import pickle
import signal
import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from itertools import count
from multiprocessing.connection import Connection
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple

from kafkalite.api.handle import Handle
from kafkalite.backend import AcknowledgeType, Backend, ShareConfig, Subscription
from kafkalite.errors import DeserializationError, FencedMemberError, InvalidRecordStateError, RecordTooLargeError
from kafkalite.formats.records.checksum import hash64
from kafkalite.model import Record, ShareRecord
from kafkalite.system import clock

if TYPE_CHECKING:
    from kafkalite.api.consumer_group import ConsumerGroup
    from kafkalite.api.share_group import ShareGroup

HOLDS, LOG, OFFSET, HANDLED, RETRIED, LETTERS, BEGAN, ATTEMPT = range(8)
WORDS: Final = 8
MAX_KILLS: Final = 3
"""A record that has killed this many workers gets no more attempts."""
NO_POLL_LIMIT_MS: Final = 2**31 - 1
MIN_BACKOFF: Final = 0.1
MAX_BACKOFF: Final = 10.0
"""The first and the maximum delay before a retry, in seconds. The delay doubles each time."""
HANDLED_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)

RecordPosition = tuple[str, int, int]
"""Topic, partition and offset of a record."""


class Job(NamedTuple):
    """A worker's task. `begin` is called first.

    `connect` opens the backend. `make_group` is the group's class, which imports this package, and the next fields are
    its arguments. A share group has no settings, callbacks or retries.
    """

    connect: Callable[[], Backend]
    make_group: Callable[..., Any]
    group_id: str
    subscription: Subscription | ShareConfig
    settings: dict[str, Any]
    callbacks: tuple[Any, Any, Any]
    handler: Callable[[Record[Any, Any]], object]
    retries: int
    until: Literal["end"] | None
    begin: Callable[[], object] | None
    timeout: float | None = None
    """Seconds that one call of the handler may take."""


class Ready(NamedTuple):
    """The worker has joined the group."""


class Joined(NamedTuple):
    """The worker's current member id. The supervisor keeps its membership or its locks alive."""

    member_id: str


class KillsRequest(NamedTuple):
    """The worker requests the `Kills` of a partition, which it starts at this record."""

    place: RecordPosition
    log_id: int


class Kills(NamedTuple):
    """A partition's last record that killed workers or timed out, with the number of kills and of attempts."""

    offset: int = -1
    workers: int = 0
    attempts: int = 0

    def by(self, offset: int) -> "Kills":
        """Return the counts of the record at this offset."""
        return self if offset == self.offset else NO_KILLS


NO_KILLS: Final = Kills()


class Reads(NamedTuple):
    """The worker has records of this partition, with this log id."""

    topic: str
    partition: int
    log_id: int


class LogMessage(NamedTuple):
    """A message for the log."""

    level: int
    text: str


class Failed(NamedTuple):
    """The worker cannot continue. `place` is the record that caused it, if any, and `lines` is the traceback."""

    text: str
    place: RecordPosition | None
    lines: str = ""


class Ended(NamedTuple):
    """The worker has reached the end of its records."""


class HandlerError(NamedTuple):
    """A handler's exception and traceback, as text. The exception itself would keep the handler's objects alive."""

    text: str
    lines: str


def backoff_seconds(number: int) -> float:
    """Return the seconds to wait after `number` failed attempts, counted from 1."""
    return min(MAX_BACKOFF, MIN_BACKOFF * 2.0 ** min(number - 1, 16))


def position_text(place: RecordPosition) -> str:
    """Return a record's position, for messages."""
    topic, partition, offset = place
    return f"{topic!r}, partition {partition}, offset {offset}"


def main(connection: Connection, words: Any, job: bytes) -> None:
    """Run the process. Its supervisor has blocked the signals until this installs handlers for them."""
    stop = Stop()
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, stop.on_signal)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, HANDLED_SIGNALS)
    try:
        given: Job = pickle.loads(job)  # noqa: S301  (its own parent pickled it)
    except Exception as error:  # noqa: BLE001  (an import may raise anything)
        connection.send(Failed(f"a worker cannot load its handler: {type(error).__name__}: {error}", None))
        return
    if given.begin is not None:
        given.begin()
    with closing(given.connect()) as backend:
        Worker(Handle(backend, read_only=False), given, connection, words, stop).run()


class Stop:
    """Stops the worker, and interrupts its waits. Any thread or signal handler may use it."""

    def __init__(self) -> None:
        self.is_set = False
        self.group: ConsumerGroup[Any, Any] | ShareGroup[Any, Any] | None = None
        self._wakeups: SimpleQueue[None] = SimpleQueue()  # a signal's put may interrupt a get

    def set(self) -> None:
        """Stop the worker after its in-flight record."""
        self.is_set = True
        self._wakeups.put(None)
        if self.group is not None:
            self.group.stop()

    def on_signal(self, *_: object) -> None:
        """Handle SIGTERM."""
        self.set()

    def wait(self, seconds: float) -> bool:
        """Wait this long, or until it is set; return whether it is set."""
        with suppress(Empty):
            self._wakeups.get(timeout=seconds)
        return self.is_set


class Worker:
    """The process: a member of the group that calls the handler and reports to the supervisor."""

    def __init__(self, handle: Handle, job: Job, connection: Connection, words: Any, stop: Stop) -> None:
        self._handle = handle
        self.job = job
        self.words = words
        self.stop = stop
        self._connection = connection
        self._responses: SimpleQueue[Kills | None] = SimpleQueue()
        is_share_group = not isinstance(job.subscription, Subscription)
        self._work: ConsumerWork | ShareWork = ShareWork(self) if is_share_group else ConsumerWork(self)

    def run(self) -> None:
        """Process records until the worker is stopped or reaches the end."""
        threading.Thread(target=self._listen, name="kafkalite-worker-listens", daemon=True).start()
        with self._work.group as group:
            self.stop.group = group
            if self.stop.is_set:
                group.stop()
            self.send(Ready())
            self._handle_all(group.records(until=self.job.until))
        if isinstance(self._work, ShareWork):
            self._work.count_letters()
        if not self.stop.is_set:
            self.send(Ended())

    def _listen(self) -> None:
        """Receive the supervisor's responses. Stop the worker when the pipe closes."""
        try:
            while True:
                self._responses.put(self._connection.recv())
        except (EOFError, OSError):
            self._responses.put(None)
            self.stop.set()

    def _handle_all(self, records: Iterator[Any]) -> None:
        should_continue = True
        while should_continue:
            try:
                record = next(records)
            except StopIteration:
                return
            except DeserializationError as error:
                should_continue = self._work.discard(error.record, f"cannot be decoded: {error.__cause__}", 0)
            else:
                should_continue = self._work.handle(record)

    def call_handler(self, record: Record[Any, Any]) -> HandlerError | None:
        """Call the handler. Return its error, or None."""
        words = self.words
        words[BEGAN] = clock.boot_ms()
        words[HOLDS] = 1
        try:
            self.job.handler(record)
        except Exception as error:  # noqa: BLE001  (a handler may raise anything)
            words[HOLDS] = 0
            handlers = error.__traceback__ and error.__traceback__.tb_next  # without this function
            lines = "".join(traceback.format_exception(type(error), error, handlers))
            return HandlerError(f"{type(error).__name__}: {error}", f"\n{lines.rstrip()}")
        words[HOLDS] = 0
        words[HANDLED] += 1
        return None

    def send(self, message: object) -> None:
        """Send a message to the supervisor."""
        self._connection.send(message)

    def request_kills(self, place: RecordPosition, log_id: int) -> Kills | None:
        """Return the record of this partition that has killed workers, or None if the supervisor has exited."""
        self.send(KillsRequest(place, log_id))
        return self._responses.get()

    def log(self, level: int, text: str) -> None:
        """Have the supervisor write a line to the log."""
        self.send(LogMessage(level, text))


class ConsumerWork:
    """Processes the records of a consumer group. A failing record blocks the later ones in its partition."""

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self._job = job = worker.job
        settings = job.settings | {"on_error": "raise", "max_poll_interval_ms": NO_POLL_LIMIT_MS}  # the pool decides
        assert isinstance(job.subscription, Subscription)
        self.group: ConsumerGroup[Any, Any] = job.make_group(
            worker, job.group_id, job.subscription, settings, job.callbacks, is_worker=True
        )
        self._member_id = ""
        self._epoch = -1
        self._known: dict[tuple[str, int], tuple[int, Kills]] = {}
        """Log id and kills of each topic and partition that was requested since the last rebalance."""

    def handle(self, record: Record[Any, Any]) -> bool:
        """Handle one record, with all its retries; return whether to continue."""
        kills = self._begin(record)
        if kills is None:
            return False
        if kills.workers >= MAX_KILLS or kills.attempts > self._job.retries:
            why, attempts = f"killed its worker {kills.workers} times", kills.workers
            if kills.attempts > self._job.retries:
                attempts = kills.attempts
                why = f"failed {attempts} times, most recently by exceeding job_timeout={self._job.timeout:g}"
            should_continue = self.discard(record, why, attempts)
            if should_continue:  # the supervisor forgets this record when a later one kills a worker
                with suppress(FencedMemberError):
                    self.group.commit()
            return should_continue
        for number in count(kills.attempts + 1):
            self._worker.words[ATTEMPT] = number
            error = self._worker.call_handler(record)
            if error is None:
                return True
            if number > self._job.retries:
                return self.discard(
                    record, f"failed {number} times, most recently with {error.text}", number, error.lines
                )
            self._worker.words[RETRIED] += 1
            if self._wait_to_retry(record, number, error.text):
                return False
        return False  # pragma: no cover  (the loop has no end)

    def _begin(self, record: Record[Any, Any]) -> Kills | None:
        """Publish the in-flight record. Return its `Kills`, or None if the supervisor has exited."""
        group, words = self.group, self._worker.words
        member = group._entered()
        if (member.member_id, member.epoch) != (self._member_id, self._epoch):
            if member.member_id != self._member_id:
                self._worker.send(Joined(member.member_id))
            self._member_id, self._epoch = member.member_id, member.epoch
            self._known.clear()
        known = self._known.get(record[:2])
        if known is None:
            assert group._in_flight is not None
            topic, number = member.owned[group._in_flight.partition]
            log_id = hash64(repr((topic.topic_id, topic.log_ids[number])).encode()) >> 1  # the same in every worker
            answer = self._worker.request_kills(record[:3], log_id)
            if answer is None:
                return None
            known = self._known[record[:2]] = log_id, answer
        words[LOG], kills = known
        words[OFFSET] = record.offset
        return kills.by(record.offset)

    def _wait_to_retry(self, record: Record[Any, Any], number: int, why: str) -> bool:
        """Wait before the next attempt. Return True if the worker must exit, so that the record is delivered again."""
        seconds = backoff_seconds(number)
        of = self._job.retries + 1
        text = f"{position_text(record[:3])} failed, attempt {number} of {of}: {why}; retrying in {seconds:g} s"
        self._worker.log(logging.WARNING, text)
        return self._worker.stop.wait(seconds)

    # Records without attempts left

    def discard(self, record: Record[Any, Any], why: str, attempts: int, lines: str = "") -> bool:
        """Skip a record, send it to the dead letter topic, or stop the pool. Return whether to continue."""
        place = record[:3]
        if self._job.settings["on_error"] == "skip":
            self._worker.log(logging.ERROR, f"{position_text(place)} {why}; skipped{lines}")
            return True
        if self._job.settings["dead_letter"] is None:
            self._end(f"{position_text(place)} {why}; there is no dead letter topic", place, lines)
            return False
        try:
            self.group._send_dead_letter(record.offset, why, attempts)
        except FencedMemberError:
            self._worker.log(logging.WARNING, f"{position_text(place)} {why}; another worker owns it now")
        except RecordTooLargeError as error:
            self._end(f"{position_text(place)} {why}; it does not fit the dead letter topic: {error}", place, lines)
            return False
        else:
            self._worker.words[LETTERS] += 1
            where = f"sent to {self._job.settings['dead_letter']!r}"
            self._worker.log(logging.ERROR, f"{position_text(place)} {why}; {where}{lines}")
        return True

    def _end(self, text: str, place: RecordPosition, lines: str) -> None:
        self._worker.send(Failed(text, place, lines))
        self._worker.stop.set()


class ShareWork:
    """Processes the records of a share group. A record that fails is released, and any worker may receive it later.

    The group counts deliveries, including those that killed a worker, and archives a record at `max_delivery_count`.
    """

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        config = worker.job.subscription
        assert isinstance(config, ShareConfig)
        self.group: ShareGroup[Any, Any] = worker.job.make_group(worker, config, is_worker=True)
        self._max_delivery_count = config.max_delivery_count
        self._has_dead_letter = config.dead_letter is not None
        self._member_id = ""
        self._log_ids: dict[tuple[str, int], int] = {}
        """The ids under which the supervisor knows partitions."""
        self._letters_before: int = worker.words[LETTERS]

    def handle(self, record: ShareRecord[Any, Any]) -> bool:
        """Call the handler once; always returns True, to continue."""
        self._begin(record)
        worker, deliveries = self._worker, record.delivery_count
        error = worker.call_handler(record)
        if error is not None and deliveries >= self._max_delivery_count:
            why = f"failed at delivery {deliveries} of {self._max_delivery_count} with {error.text}"
            return self.discard(record, why, deliveries, error.lines)
        try:
            if error is None:
                self.group.accept(record)
            else:
                seconds = backoff_seconds(deliveries)
                self.group.release(record, seconds)
                worker.words[RETRIED] += 1
                text = f"failed, delivery {deliveries} of {self._max_delivery_count}: {error.text}"
                worker.log(logging.WARNING, f"{position_text(record[:3])} {text}; retrying in {seconds:g} s")
        except InvalidRecordStateError as late:
            worker.log(logging.WARNING, str(late))
        return True

    def count_letters(self) -> None:
        """Publish how many records this member archived, including those that killed other workers."""
        if self._has_dead_letter:
            self._worker.words[LETTERS] = self._letters_before + self.group.archived_count

    def _begin(self, record: ShareRecord[Any, Any]) -> None:
        """Publish the in-flight record."""
        self.count_letters()
        if (member_id := self.group._acquisitions.member.member_id) != self._member_id:
            self._member_id = member_id
            self._worker.send(Joined(member_id))
        log_id = self._log_ids.get(record[:2])
        if log_id is None:
            log_id = self._log_ids[record[:2]] = hash64(repr(record[:2]).encode()) >> 1  # the same in every worker
            self._worker.send(Reads(record.topic, record.partition, log_id))
        self._worker.words[LOG] = log_id
        self._worker.words[OFFSET] = record.offset

    def discard(self, record: Record[Any, Any], why: str, _: int, lines: str = "") -> bool:
        """Reject a record. Always returns True, to continue."""
        worker = self._worker
        try:
            self.group._use().acknowledge(record, AcknowledgeType.REJECT, message=why.encode(errors="replace").decode())
        except InvalidRecordStateError as error:
            worker.log(logging.WARNING, str(error))
            return True
        where = "sent to the dead letter topic" if self._has_dead_letter else "there is no dead letter topic"
        worker.log(logging.ERROR, f"{position_text(record[:3])} {why}; archived, {where}{lines}")
        return True
