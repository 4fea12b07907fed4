"""A worker: one process of a pool (`worker_pool`). It is a member of the group and gives each record to a handler.

    hold the record -> handler(record) -> release it -> ask for the next record, which confirms this one

`Worker` is the process. The group's type decides what happens to a record that fails. `ConsumerWork` keeps the order of
a partition, so it tries the record again before the next one. `ShareWork` releases it, and any worker gets it later.

The worker notes the record in hand in `words`, eight numbers of memory shared with its supervisor. They are written one
by one, so SIGKILL leaves each old or new:

    0  holds     1 while the handler has a record
    1  log id    of that record's partition
    2  offset    of that record
    3  handled   how many records the handler has done, 4 retried, 5 sent to the dead letter topic
    6  began     when the handler was called, in ms since boot
    7  attempt   which try of that record this is, in a consumer group

A record of a new partition may have killed other workers before. So `ConsumerWork` asks the supervisor which one, and
how many. In a store it can only be the first record; a cluster repeats all records since the last commit. The setting
`on_error` decides about a record that is given up. The worker sends it to the dead letter topic, or skips it, or
reports it and ends without confirming it.

After SIGTERM, or the end of the pipe to its supervisor, a worker finishes the record in hand and ends. It leaves SIGINT
to the supervisor: at a terminal, Ctrl-C reaches both.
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
MOST_KILLS: Final = 3
"""A record that has killed this many workers is given up."""
NO_POLL_LIMIT_MS: Final = 2**31 - 1
FIRST_WAIT: Final = 0.1
LONGEST_WAIT: Final = 10.0
"""Seconds before a retry: the first time, and at most. Each wait is twice as long as the one before."""
HANDLED_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)

Place = tuple[str, int, int]
"""Topic, partition and offset of a record."""


class Job(NamedTuple):
    """A worker's task; `begin` is called first of all.

    `connect` opens the backend. The next fields are the arguments of the group. A share group has no callbacks and no
    retries.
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


class Ask(NamedTuple):
    """The worker asks for the `Kills` of a partition, which it begins at this record."""

    place: Place
    log_id: int


class Kills(NamedTuple):
    """The last record of a partition that killed workers or timed out: how many it killed, and the tries that are used
    up.
    """

    offset: int = -1
    workers: int = 0
    attempts: int = 0

    def by(self, offset: int) -> "Kills":
        """The counts of the record at this offset."""
        return self if offset == self.offset else NO_KILLS


NO_KILLS: Final = Kills()


class Reads(NamedTuple):
    """The worker has records of this partition, with this log id."""

    topic: str
    partition: int
    log_id: int


class Said(NamedTuple):
    """A line for the log."""

    level: int
    text: str


class Failed(NamedTuple):
    """The worker cannot go on; `place` is the record that caused it, if any, `lines` the handler's traceback."""

    text: str
    place: Place | None
    lines: str = ""


class Ended(NamedTuple):
    """The worker has read all records to the end."""


class HandlerError(NamedTuple):
    """What the handler raised, as text, and its traceback. The error itself would keep the handler's objects alive."""

    text: str
    lines: str


def wait_before(number: int) -> float:
    """Seconds to wait after `number` failed tries, from 1 on."""
    return min(LONGEST_WAIT, FIRST_WAIT * 2.0 ** min(number - 1, 16))


def named(place: Place) -> str:
    """A record's place, for messages."""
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
    except Exception as error:  # noqa: BLE001  (whatever an import raises)
        connection.send(Failed(f"a worker cannot load its handler: {type(error).__name__}: {error}", None))
        return
    if given.begin is not None:
        given.begin()
    with closing(given.connect()) as backend:
        Worker(Handle(backend, read_only=False), given, connection, words, stop).run()


class Stop:
    """Tells the worker to end, and interrupts its waits. Any thread or signal handler may use it."""

    def __init__(self) -> None:
        self.is_set = False
        self.group: ConsumerGroup[Any, Any] | ShareGroup[Any, Any] | None = None
        self._told: SimpleQueue[None] = SimpleQueue()  # a signal's put may interrupt a get

    def set(self) -> None:
        """End the worker once the record in hand is done."""
        self.is_set = True
        self._told.put(None)
        if self.group is not None:
            self.group.stop()

    def on_signal(self, *_: object) -> None:
        """The handler of SIGTERM."""
        self.set()

    def wait(self, seconds: float) -> bool:
        """Wait this long, or until it is set; return whether it is set."""
        with suppress(Empty):
            self._told.get(timeout=seconds)
        return self.is_set


class Worker:
    """The process: a member of the group that calls the handler, and talks to its supervisor."""

    def __init__(self, handle: Handle, job: Job, connection: Connection, words: Any, stop: Stop) -> None:
        self._handle = handle
        self.job = job
        self.words = words
        self.stop = stop
        self._connection = connection
        self._answers: SimpleQueue[Kills | None] = SimpleQueue()
        is_share_group = not isinstance(job.subscription, Subscription)
        self._work: ConsumerWork | ShareWork = ShareWork(self) if is_share_group else ConsumerWork(self)

    def run(self) -> None:
        """Handle records until told to stop, or until the end."""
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
        """Receive the supervisor's answers. When its pipe ends, so does this worker."""
        try:
            while True:
                self._answers.put(self._connection.recv())
        except (EOFError, OSError):
            self._answers.put(None)
            self.stop.set()

    def _handle_all(self, records: Iterator[Any]) -> None:
        goes_on = True
        while goes_on:
            try:
                record = next(records)
            except StopIteration:
                return
            except DeserializationError as error:
                goes_on = self._work.give_up(error.record, f"cannot be decoded: {error.__cause__}", 0)
            else:
                goes_on = self._work.handle(record)

    def call_handler(self, record: Record[Any, Any]) -> HandlerError | None:
        """Call the handler; returns why it failed, or None."""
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

    def ask(self, place: Place, log_id: int) -> Kills | None:
        """Which record of this partition has killed workers; None if the supervisor is gone."""
        self.send(Ask(place, log_id))
        return self._answers.get()

    def log(self, level: int, text: str) -> None:
        """Have the supervisor write a line to the log."""
        self.send(Said(level, text))


class ConsumerWork:
    """The records of a consumer group. In each partition a failing record holds up the later ones."""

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
        """Log id and kills of each topic and partition that was asked about since the last change."""

    def handle(self, record: Record[Any, Any]) -> bool:
        """Handle one record, with all its retries; return whether to continue."""
        kills = self._begin(record)
        if kills is None:
            return False
        if kills.workers >= MOST_KILLS or kills.attempts > self._job.retries:
            why, tries = f"killed its worker {kills.workers} times", kills.workers
            if kills.attempts > self._job.retries:
                tries = kills.attempts
                why = f"failed {tries} times, at last by exceeding job_timeout={self._job.timeout:g}"
            goes_on = self.give_up(record, why, tries)
            if goes_on:  # the supervisor forgets this record when a later one kills a worker
                with suppress(FencedMemberError):
                    self.group.commit()
            return goes_on
        for number in count(kills.attempts + 1):
            self._worker.words[ATTEMPT] = number
            error = self._worker.call_handler(record)
            if error is None:
                return True
            if number > self._job.retries:
                return self.give_up(record, f"failed {number} times, at last with {error.text}", number, error.lines)
            self._worker.words[RETRIED] += 1
            if self._wait_to_retry(record, number, error.text):
                return False
        return False  # pragma: no cover  (the loop has no end)

    def _begin(self, record: Record[Any, Any]) -> Kills | None:
        """Publish the in-flight record; return what it did to earlier workers, or None if the supervisor is gone."""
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
            answer = self._worker.ask(record[:3], log_id)
            if answer is None:
                return None
            known = self._known[record[:2]] = log_id, answer
        words[LOG], kills = known
        words[OFFSET] = record.offset
        return kills.by(record.offset)

    def _wait_to_retry(self, record: Record[Any, Any], number: int, why: str) -> bool:
        """Wait before the next try; return True if the worker must end instead. Then the record is handed out again."""
        seconds = wait_before(number)
        of = self._job.retries + 1
        text = f"{named(record[:3])} failed, try {number} of {of}: {why}; again in {seconds:g} s"
        self._worker.log(logging.WARNING, text)
        return self._worker.stop.wait(seconds)

    # Giving up

    def give_up(self, record: Record[Any, Any], why: str, tries: int, lines: str = "") -> bool:
        """Skip a record, send it to the dead letter topic, or end the pool; return whether to continue."""
        place = record[:3]
        if self._job.settings["on_error"] == "skip":
            self._worker.log(logging.ERROR, f"{named(place)} {why}; skipped{lines}")
            return True
        if self._job.settings["dead_letter"] is None:
            self._end(f"{named(place)} {why}; there is no dead letter topic", place, lines)
            return False
        try:
            self.group._send_letter(record.offset, why, tries)
        except FencedMemberError:
            self._worker.log(logging.WARNING, f"{named(place)} {why}; it is another worker's by now")
        except RecordTooLargeError as error:
            self._end(f"{named(place)} {why}; it does not fit the dead letter topic: {error}", place, lines)
            return False
        else:
            self._worker.words[LETTERS] += 1
            where = f"sent to {self._job.settings['dead_letter']!r}"
            self._worker.log(logging.ERROR, f"{named(place)} {why}; {where}{lines}")
        return True

    def _end(self, text: str, place: Place, lines: str) -> None:
        self._worker.send(Failed(text, place, lines))
        self._worker.stop.set()


class ShareWork:
    """The records of a share group. A record that fails is released, and any worker may get it later.

    The group counts deliveries, including those that killed a worker. At `max_delivery_count` it gives the record up.
    """

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        config = worker.job.subscription
        assert isinstance(config, ShareConfig)
        self.group: ShareGroup[Any, Any] = worker.job.make_group(worker, config, is_worker=True)
        self._most = config.max_delivery_count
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
        if error is not None and deliveries >= self._most:
            why = f"failed at delivery {deliveries} of {self._most} with {error.text}"
            return self.give_up(record, why, deliveries, error.lines)
        try:
            if error is None:
                self.group.accept(record)
            else:
                seconds = wait_before(deliveries)
                self.group.release(record, seconds)
                worker.words[RETRIED] += 1
                text = f"failed, delivery {deliveries} of {self._most}: {error.text}; again in {seconds:g} s"
                worker.log(logging.WARNING, f"{named(record[:3])} {text}")
        except InvalidRecordStateError as late:
            worker.log(logging.WARNING, str(late))
        return True

    def count_letters(self) -> None:
        """Note how many records this member gave up, including those that killed other workers."""
        if self._has_dead_letter:
            self._worker.words[LETTERS] = self._letters_before + self.group.archived_count

    def _begin(self, record: ShareRecord[Any, Any]) -> None:
        """Note the record in hand."""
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

    def give_up(self, record: Record[Any, Any], why: str, _: int, lines: str = "") -> bool:
        """Have the group give the record up; always returns True, to continue."""
        worker = self._worker
        try:
            self.group._use().acknowledge(record, AcknowledgeType.REJECT, message=why.encode(errors="replace").decode())
        except InvalidRecordStateError as error:
            worker.log(logging.WARNING, str(error))
            return True
        where = "sent to the dead letter topic" if self._has_dead_letter else "there is no dead letter topic"
        worker.log(logging.ERROR, f"{named(record[:3])} {why}; given up, {where}{lines}")
        return True
