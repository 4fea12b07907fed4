"""A persistence module for the `eventsourcing` package. It needs the extra `eventsourcing`.

    PERSISTENCE_MODULE=kafkalite.contrib.eventsourcing
    KAFKALITE_STORE=bank.klite

The application `Bank` has the topics `bank_events`, `bank_snapshots` and `bank_tracking`, with one partition and a key
index each. An event or a snapshot is one record:

    key       the aggregate's id, as text
    value     the event's state
    headers   `version`; `type`, which the package calls the event's topic; sometimes `highest`
    offset    the notification id, minus 1

Versions are unique, but need not arrive in order: two processes may take snapshots at the same time. A record that
follows a higher version of its key names the highest one in `highest`. So a key's last record has what an insert must
check, and a query reads backward only as far as an earlier record could match.
"""

import json
import re
import traceback
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from hashlib import sha256
from itertools import chain, islice, pairwise
from operator import attrgetter
from typing import Any, Final, TypeVar
from uuid import UUID

import kafkalite
from kafkalite import Record, Store, Transaction
from kafkalite.config import MAX_RECORD_BYTES, MIB
from kafkalite.errors import (
    KafkaliteError,
    OffsetConflictError,
    RecordTooLargeError,
    StorePermissionError,
    TopicSettingsError,
    UsageError,
)
from kafkalite.runtime.extras import Extra
from kafkalite.runtime.log import rarely

with Extra(__name__, "eventsourcing", error=ModuleNotFoundError):
    from eventsourcing import persistence
    from eventsourcing.persistence import IntegrityError, Notification, StoredEvent, Tracking
    from eventsourcing.utils import Environment, EnvType, resolve_topic, strtobool

__all__ = ["AggregateRecorder", "ApplicationRecorder", "Factory", "ProcessRecorder", "TrackingRecorder"]

STOP_CHECK_SECONDS: Final = 0.1
"""How often an idle subscription checks whether it was stopped. A new event wakes it at once."""

R = TypeVar("R", bound="_Recorder")


@contextmanager
def _translated_errors() -> Iterator[None]:
    """Raise the package's errors, with kafkalite's as their cause."""
    try:
        yield
    except KafkaliteError as error:
        kind = persistence.ProgrammingError if isinstance(error, UsageError) else persistence.OperationalError
        raise kind(str(error)) from error


def _versions(record: Record[str, bytes]) -> tuple[int, int]:
    """Return a record's version, and the highest version of its key up to this record."""
    headers: dict[str, Any] = dict(record.headers)
    return int(headers["version"]), int(headers.get("highest", headers["version"]))


def _topic_name(application: str, purpose: str) -> str:
    """Return a valid topic name for an application's "events", "snapshots" or "tracking".

    A name that had to be changed ends in a capital H and a hash. A factory's names are in lower case, so it cannot
    collide with an unchanged one.
    """
    name = f"{application}_{purpose}"
    valid = re.sub(r"[^A-Za-z0-9._-]", "-", name)[-249:]
    if valid == name:
        return name
    digest = sha256(name.encode(errors="surrogatepass")).hexdigest()[:16]
    return f"{valid[-200:]}.H{digest}".lstrip("-")


class _Recorder:
    """The base of the recorders, which is the package's term for the objects that store and read its data."""

    def __init__(self, store: Store, name: str, *, create: bool = True, id_type: type[UUID | str] = UUID) -> None:
        self.store = store
        self._name = name
        self._create = create
        self._id_type = id_type

    @_translated_errors()
    def _topic(self, purpose: str, value: type, **settings: Any) -> kafkalite.Topic[str, Any]:
        """Open or create the topic for a purpose, such as "events", with room for records of `MAX_RECORD_BYTES`."""
        name = _topic_name(self._name, purpose)
        settings |= {"key": str, "value": value, "partitions": 1, "key_index": True}
        with suppress(TopicSettingsError):
            return self.store.topic(name, create=self._create, max_message_bytes=MAX_RECORD_BYTES, **settings)

        # The topic exists with another limit. The default is raised, but any other limit is an operator's choice.
        topic: kafkalite.Topic[str, Any] = self.store.topic(name, create=False, **settings)
        if topic.settings["max_message_bytes"] == MIB:
            with suppress(StorePermissionError):
                topic.alter(max_message_bytes=MAX_RECORD_BYTES)
        return topic


class AggregateRecorder(_Recorder, persistence.AggregateRecorder):
    """Records the events or the snapshots of aggregates.

    Attributes:
        store: The open store.
        topic: The topic that has the records. Its keys are the ids of aggregates, as `str`.
    """

    def __init__(self, store: Store, name: str, *, purpose: str = "events", **options: Any) -> None:
        super().__init__(store, name, **options)
        self.topic = self._topic(purpose, bytes)
        self._has_snapshots = purpose == "snapshots"

    def insert_events(self, stored_events: Sequence[StoredEvent], **kwargs: Any) -> Sequence[int] | None:
        """Append events atomically. Raises `IntegrityError` if an aggregate already has one of the versions."""
        try:
            self._insert(stored_events, kwargs.get("tracking"))
        except persistence.PersistenceError as error:
            if not (self._has_snapshots and isinstance(error.__cause__, RecordTooLargeError)):
                raise
            # `Application.save` has committed its events already, so it must not fail.
            rarely.warning("a snapshot was skipped: %s", str(error))
        return None

    @_translated_errors()
    def _insert(self, events: Sequence[StoredEvent], tracking: Tracking | None) -> list[int]:
        """Append events, and a position if there is one. Return the events' notification ids."""
        keys = [str(event.originator_id) for event in events]
        states = [event.state for event in events]
        if len({(key, event.originator_version) for key, event in zip(keys, events, strict=True)}) < len(events):
            raise IntegrityError("two of the events have the same aggregate and version: nothing was stored")

        while True:
            # After a conflict with another writer, the next attempt checks that writer's records too.
            with suppress(OffsetConflictError):
                if tracking is None and len(set(keys)) == 1:
                    # The usual save has one aggregate, and is cheaper without a transaction.
                    last = self.topic.get(keys[0])
                    headers = self._headers(events, {keys[0]: last})
                    expected = -1 if last is None else last.offset
                    offsets = self.topic.append_many(states, keys=keys, headers=headers, expected_key_offset=expected)
                else:
                    with self.store.transaction() as transaction:
                        if tracking is not None and isinstance(self, TrackingRecorder):
                            self.track(transaction, tracking)
                        headers = self._headers(events, {key: transaction.get(self.topic, key) for key in set(keys)})
                        sent = transaction.send_many(self.topic, states, keys=keys, headers=headers)
                    offsets = sent.result()
                return [offset + 1 for offset in offsets.get(0, ())]

    def _headers(
        self, events: Sequence[StoredEvent], last_records: dict[str, Record[str, bytes] | None]
    ) -> list[dict[str, bytes]]:
        """Return the headers of events that follow these records. Raises `IntegrityError` for a known version."""
        highest = {key: _versions(last)[1] for key, last in last_records.items() if last is not None}
        all_headers = []
        for event in events:
            key = str(event.originator_id)
            version = event.originator_version
            headers = {"version": b"%d" % version, "type": event.topic.encode()}
            if key not in highest or version > highest[key]:
                highest[key] = version
            elif version == highest[key] or self.select_events(key, gt=version - 1, lte=version):
                raise IntegrityError(f"aggregate {key} already has version {version}: load it again, and retry")
            else:
                headers["highest"] = b"%d" % highest[key]
            all_headers.append(headers)
        return all_headers

    @_translated_errors()
    def select_events(
        self,
        originator_id: UUID | str,
        *,
        gt: int | None = None,
        lte: int | None = None,
        desc: bool = False,
        limit: int | None = None,
    ) -> Sequence[StoredEvent]:
        """Return an aggregate's events with versions above `gt` and up to `lte`, sorted by version."""
        key = str(originator_id)
        typed_id = self._id_type(key)

        def matches(records: Iterable[Record[str, bytes]]) -> list[StoredEvent]:
            events = []
            for record in records:
                headers: dict[str, Any] = dict(record.headers)
                version = int(headers["version"])
                if (gt is None or version > gt) and (lte is None or version <= lte):
                    events.append(StoredEvent(typed_id, version, headers["type"].decode(), record.value))
            return sorted(events, key=attrgetter("originator_version"), reverse=desc)[:limit]

        wants_newest = desc and limit
        if gt is None and not wants_newest:
            return matches(self.topic.read(key=key))

        # Read more and more of the key's last records, until no earlier record can be part of the result.
        last = self.topic.get(key)
        records = [] if last is None else [last]
        count = 1
        while True:
            selected = matches(records)
            if len(records) < count:
                return selected  # The key has no earlier records.

            version, highest = _versions(records[0])
            highest_unread = highest - 1 if highest == version else highest
            is_full = wants_newest and len(selected) == limit and selected[-1].originator_version > highest_unread
            if is_full or (gt is not None and gt >= highest_unread):
                return selected

            if gt is None or wants_newest:
                count *= 4
            else:
                count = max(2 * count, count + highest_unread - gt)
            records = list(self.topic.tail(count, key=key))


class ApplicationRecorder(AggregateRecorder, persistence.ApplicationRecorder):
    """Records the events of an application, and reads them in the order in which they were committed."""

    def insert_events(self, stored_events: Sequence[StoredEvent], **kwargs: Any) -> Sequence[int]:
        """Append events atomically, and return their notification ids. Raises `IntegrityError` for a known version."""
        return self._insert(stored_events, kwargs.get("tracking"))

    @_translated_errors()
    def select_notifications(
        self,
        start: int | None,
        limit: int,
        stop: int | None = None,
        topics: Sequence[str] = (),
        *,
        inclusive_of_start: bool = True,
    ) -> Sequence[Notification]:
        """Return up to `limit` events with ids from `start` to `stop`; with `topics`, only those of these types."""
        # A notification's id is its offset plus 1.
        first = start or 0
        if inclusive_of_start:
            first -= 1
        first = max(0, first)
        end = self.topic.end_offsets()[0]
        if stop is not None:
            end = min(end, stop)

        # The first range usually has all results. The second one is read only to make up for other types and for gaps.
        ranges = pairwise((first, min(end, first + limit), end))
        reads = (self.topic.read(0, start=low, until=high) for low, high in ranges if low < high)
        notifications = (_notification(record, self._id_type) for record in chain.from_iterable(reads))
        matching = (notification for notification in notifications if not topics or notification.topic in topics)
        return list(islice(matching, limit))

    @_translated_errors()
    def max_notification_id(self) -> int | None:
        """Return the id of the last event that was not erased, or `None` if there is none."""
        return max((record.offset + 1 for record in self.topic.tail(1)), default=None)

    @_translated_errors()
    def subscribe(self, gt: int | None = None, topics: Sequence[str] = ()) -> persistence.Subscription[Any]:
        """Return an iterator of the events with ids above `gt`, which waits for new ones until it is stopped."""
        return _Subscription(self, gt, topics, self._id_type)


def _notification(record: Record[Any, bytes], id_type: type[UUID | str]) -> Notification:
    headers: dict[str, Any] = dict(record.headers)
    version = int(headers["version"])
    topic = headers["type"].decode()
    return Notification(id_type(record.key), version, topic, record.value, record.offset + 1)


class _Subscription(persistence.Subscription[ApplicationRecorder]):
    """Follows the events after the notification id `gt`. `topics` are the types of events to return, or empty."""

    def __init__(self, recorder: ApplicationRecorder, gt: int | None, topics: Sequence[str], id_type: type) -> None:
        super().__init__(recorder, gt, topics)
        self._id_type = id_type
        start = max(0, min(gt or 0, recorder.topic.end_offsets()[0]))
        self._records = recorder.topic.read(0, start=start, until=None, timeout=STOP_CHECK_SECONDS)

    def __next__(self) -> Notification:
        while not self._has_been_stopped:
            try:
                with _translated_errors():
                    record = next(self._records, None)
            except persistence.PersistenceError:
                # Another thread may have stopped the subscription, and then closed the store.
                if self._has_been_stopped:
                    break  # type: ignore[unreachable]
                raise
            # A notification id is its offset plus 1. The read starts too early if `gt` was beyond the topic's end.
            if record is not None and record.offset >= (self._last_notification_id or 0):
                notification = _notification(record, self._id_type)
                if not self._topics or notification.topic in self._topics:
                    return notification
        raise StopIteration


class TrackingRecorder(_Recorder, persistence.TrackingRecorder):
    """Records how far the events of other applications were processed. Subclass it for a view that is kept in topics.

    Attributes:
        store: The open store.
    """

    def __init__(self, store: Store, name: str, **options: Any) -> None:
        super().__init__(store, name, **options)
        self._tracking = self._topic("tracking", int, cleanup_policy="compact")

    def track(self, transaction: Transaction, tracking: Tracking) -> None:
        """Add a position to a transaction, so that it is committed together with the results of its event.

        Args:
            transaction: An open transaction of `store`. Its commit raises `OffsetConflictError` if another writer
                records a position for the same application first.
            tracking: The application's name and the event's notification id.

        Raises:
            IntegrityError: This position or a later one is already recorded.
        """
        name = tracking.application_name
        position = tracking.notification_id
        last = transaction.get(self._tracking, name)
        if last is not None and last.value >= position:
            raise IntegrityError(f"notification {position} of {name} was already processed: resume after {last.value}")
        transaction.send(self._tracking, position, key=name)

    @_translated_errors()
    def insert_tracking(self, tracking: Tracking) -> None:
        """Record a position. Raises `IntegrityError` if this position or a later one is already recorded."""
        while True:
            with suppress(OffsetConflictError):
                with self.store.transaction() as transaction:
                    self.track(transaction, tracking)
                return

    @_translated_errors()
    def max_tracking_id(self, application_name: str) -> int | None:
        """Return the last recorded position in an application's events, or `None` if there is none."""
        last = self._tracking.get(application_name)
        return None if last is None else last.value


class ProcessRecorder(ApplicationRecorder, TrackingRecorder, persistence.ProcessRecorder):
    """Records events atomically with the position of the event that caused them."""


class Factory(persistence.InfrastructureFactory[TrackingRecorder]):
    """Opens the store of an application, and creates its recorders.

    It reads these variables, in addition to those of every factory. Each may have the application's name as a prefix.

    - `KAFKALITE_STORE`: a path, ":memory:" or a `kafka://` URL. Required.
    - `KAFKALITE_SETTINGS`: a JSON object, which is passed to `kafkalite.connect` as `config`.
    - `ORIGINATOR_ID_TYPE`: "uuid", the default, or "text".
    - `CREATE_TABLE`: whether to create the store and its topics if they do not exist. The default is "yes".

    Attributes:
        store: The open store.

    Raises:
        OSError: A variable is missing or invalid.
        PersistenceError: The store cannot be opened.
    """

    def __init__(self, env: Environment | EnvType | None) -> None:
        super().__init__(env)
        target = self.env.get("KAFKALITE_STORE")
        id_type = self.env.get("ORIGINATOR_ID_TYPE", "uuid").lower()
        if not target:
            names = " or ".join(self.env.create_keys("KAFKALITE_STORE"))
            raise OSError(f"no store is configured: set {names} to a path or a kafka:// URL")
        if id_type not in ("uuid", "text"):
            raise OSError(f"ORIGINATOR_ID_TYPE={id_type!r} is not valid: set it to 'uuid' or 'text'")

        try:
            config = json.loads(self.env.get("KAFKALITE_SETTINGS") or "{}")
        except ValueError as error:
            raise OSError(f"KAFKALITE_SETTINGS is not valid ({error}): set it to a JSON object") from None

        self._id_type = UUID if id_type == "uuid" else str
        with _translated_errors():
            self.store = kafkalite.connect(target, create=self._may_create(), config=config)

    def _may_create(self) -> bool:
        return strtobool(self.env.get("CREATE_TABLE") or "yes")

    def _recorder(self, default: type[R], variable: str | None = None, **options: Any) -> R:
        """Create a recorder of the class `default`, or of the subclass that the variable names."""
        topic = self.env.get(variable) if variable else None
        kind: type[R] = resolve_topic(topic) if topic else default
        if not issubclass(kind, default):
            raise OSError(f"{variable}={topic!r} is not valid: name a subclass of {__name__}.{default.__name__}")
        name = self.env.name.lower() or "stored"
        return kind(self.store, name, create=self._may_create(), id_type=self._id_type, **options)

    def aggregate_recorder(self, purpose: str = "events") -> AggregateRecorder:
        """Create a recorder for "events" or for "snapshots"."""
        return self._recorder(AggregateRecorder, purpose=purpose)

    def application_recorder(self) -> ApplicationRecorder:
        """Create a recorder for an application."""
        return self._recorder(ApplicationRecorder, self.APPLICATION_RECORDER_TOPIC)

    def tracking_recorder(self, tracking_recorder_class: type[TrackingRecorder] | None = None) -> TrackingRecorder:
        """Create a recorder for a view, of the given subclass of `TrackingRecorder`."""
        if tracking_recorder_class is None:
            return self._recorder(TrackingRecorder, self.TRACKING_RECORDER_TOPIC)
        return self._recorder(tracking_recorder_class)

    def process_recorder(self) -> ProcessRecorder:
        """Create a recorder for an application that processes the events of others."""
        return self._recorder(ProcessRecorder, self.PROCESS_RECORDER_TOPIC)

    def close(self) -> None:
        """Close the store."""
        # `Application.__del__` calls this too, and the garbage collector may run it inside a commit that holds the
        # store's locks. The store's own finalizer leaves the work to a background thread.
        if all(frame.f_code.co_name != "__del__" for frame, _ in traceback.walk_stack(None)):
            with _translated_errors():
                self.store.close()
