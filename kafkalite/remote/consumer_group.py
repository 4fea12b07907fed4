"""ConsumerGroup: makes the calling thread a member of a group of a cluster.

What is handed out, confirmed, committed and raised, and when, is the base class's business. `Member` has what it works
with. Unlike in a store, the cluster's decisions arrive only while records are asked for.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

from kafkalite import model
from kafkalite.api import consumer_group as local
from kafkalite.api.in_flight import Write
from kafkalite.errors import ConfigError, DeserializationError
from kafkalite.formats.records.checksum import hash64
from kafkalite.local.groups.step import resolved
from kafkalite.local.groups.subscription import Subscription
from kafkalite.local.read.iterators import RecordBatch
from kafkalite.local.share_groups.records import letter_headers
from kafkalite.remote.member import Member
from kafkalite.remote.reading import Place, Run
from kafkalite.system.clock import Deadline

if TYPE_CHECKING:
    from kafkalite.remote.store import Store

K = TypeVar("K")
V = TypeVar("V")

WAIT_SECONDS: Final = 0.1
"""How long one wait for records takes, at most: then `stop` and a closed store are noticed."""


class ConsumerGroup(local.ConsumerGroup[K, V]):
    """A member of a group of a cluster, from `Store.consumer_group`. For one `with` block and one thread."""

    _engine: Any
    _member: Any
    _assignment: Any

    def __init__(
        self,
        store: "Store",
        group_id: str,
        subscription: Subscription,
        settings: Mapping[str, Any],
        callbacks: tuple[Any, Any, Any],
    ) -> None:
        base: Any = super().__init__
        base(store._engine, group_id, subscription, settings, callbacks, store=store)
        self._store: Store = store

    # Entering and leaving

    def _join(self) -> None:
        letters = self.settings["dead_letter"]
        if letters is not None and letters in self._names_read():
            raise ConfigError(f"dead_letter={letters!r} is a topic that the group itself reads: give another")
        self._letter_topic = None if letters is None else self._store.topic(letters, create=False)
        callbacks = {
            "assigned": self._on_assigned,
            "revoked": self._on_revoked,
            "lost": self._on_lost or self._on_revoked,
        }
        told = {event: partial(self._tell, callback) for event, callback in callbacks.items()}
        member = Member(self._engine, self.group_id, self._subscription, self.settings, told)
        member.join()
        self._member = self._assignment = member

    def _entered(self) -> Any:
        return super()._entered()

    def _names_read(self) -> tuple[str, ...]:
        return resolved(self._engine, tuple(self._subscription.serdes), self._subscription.patterns)

    def _tell(self, callback: "local.Callback | None", places: list[Place]) -> None:
        """Run a user's callback, and note what a transaction can no longer commit."""
        if self._member is not None:
            self._given_up |= self._member.uncommitted(None).keys() & set(places)
        if callback is not None:
            callback(self, [model.TopicPartition(*place) for place in places])

    def _leave(self, member: Any, *, is_final: bool) -> None:  # noqa: ARG002  (the client knows its instance id)
        member.leave()

    def stop(self) -> None:
        """End the loop as if there were no more records. Any thread or signal handler may call it."""
        self._stops = True
        self._cut()

    # Records

    def _next_partition(self, ends: Any, deadline: Deadline) -> Any:
        """The partition whose turn it is; waits for one. None at the end, or when the deadline passes."""
        member = self._entered()
        member.serve()
        while True:
            if self._stops:
                self._stops = False
                return None
            place = member.ready(ends)
            if place is not None:
                self._until = None if ends is None else ends[place]
                return place
            if (ends is not None and self._is_at(ends)) or deadline.passed():
                return None
            member.fetch(min(WAIT_SECONDS, deadline.left()))

    def _take(self, place: Any, most: int | None) -> RecordBatch[K, V] | None:
        run: Run = self._member.take(place, most, self._until)
        try:
            return run.decoded()
        except DeserializationError as error:
            if error.record is None:  # one by one they can be decoded: the user's serde is not consistent
                self._member.put_back(run)
                raise
            good = run.columns.offsets.index(error.record.offset)
            self._member.put_back(run.part(max(good, 1), None))
            if good:
                return run.part(0, good).decoded()
            self._refuse(place, run.part(0, 1).columns, error)
            return None

    def _writer(self, place: Any) -> Write:
        write: Write = self._member.writer(place, self._cut)
        return write

    def _send_letter(self, place: Any, offset: int, why: str, tries: int) -> None:
        """Send a record to the dead letter topic. After a crash right behind it, the topic may have it twice."""
        assert self._letter_topic is not None
        columns = self._member.taken(place, offset).columns
        self._letter_topic.append(
            columns.values[0],
            key=columns.keys[0],
            headers=(*columns.headers[0], *letter_headers(place, offset, self.group_id, tries, why)),
            timestamp_ms=columns.timestamps_ms[0],
        )

    def _is_at(self, ends: Any) -> bool:
        """A worker also waits until the group has settled: no worker may be left for a partition that is moving."""
        return super()._is_at(ends) and (not self._is_worker or self._member.is_settled)

    def _ends(self, until: object) -> Any:
        if until is None:
            return None
        if until != "end":
            raise ConfigError(f"until={until!r} is not valid: give 'end', or None to go on for ever")
        topics = [self._engine.topic(name) for name in self._names_read()]
        return {
            (topic.name, number): end
            for topic in topics
            for number, (_, end) in self._engine.bounds(topic, range(topic.partition_count)).items()
        }

    def _reconcile(self) -> None:
        """Do nothing: the member applies the group's decisions when it asks for records."""

    # Workers

    def _opener(self) -> Callable[[], object]:
        connect, arguments = self._store.__reduce__()
        return partial(connect, *arguments)

    def _log_id_in_hand(self) -> int:
        topic, number = self._member.owned[super()._log_id_in_hand()]
        return hash64(repr((topic.name, topic.topic_id, number)).encode()) >> 1
