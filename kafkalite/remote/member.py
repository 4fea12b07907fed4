"""Member: one member of a consumer group of a cluster, its partitions, and the records that it has fetched.

`ConsumerGroup` decides which records are handed out and confirmed. In a store it works with a `Membership`, the
member's file, and an `Assignment`; here one object has the parts of all three. In the place of a log's id it has a
topic's name and a partition.

Confirmed positions are *stored* in the client library, which commits them at intervals, and before it gives up a
partition. The library speaks to the cluster only while it is asked for records. So a run of records ends after
`SERVE_SECONDS`, and what is left of it is handed out by the next run.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from itertools import groupby
from typing import Any, Final, Self

from confluent_kafka import ConsumerGroupState, KafkaError, KafkaException, TopicPartition

from kafkalite import model
from kafkalite.errors import (
    CorruptRecordError,
    FencedMemberError,
    KafkaliteError,
    KafkaTimeoutError,
    OffsetOutOfRangeError,
    UnknownTopicError,
)
from kafkalite.local.groups.step import resolved
from kafkalite.local.groups.subscription import Subscription
from kafkalite.local.read.iterators import Source
from kafkalite.log import log
from kafkalite.remote.cluster import CALL_SECONDS, Cluster, Consumer
from kafkalite.remote.failure import failure
from kafkalite.remote.reading import GROWTH_SECONDS, IDENTITY_SECONDS, Place, Run, fetched, place_of, run_of
from kafkalite.remote.refusal import refused
from kafkalite.storage.catalogue import TopicState
from kafkalite.system import clock

SERVE_SECONDS: Final = 1.0
MAX_POLL_INTERVAL_MS: Final = 86_400_000
"""The most that librdkafka accepts."""
HEARTBEAT_MS: Final = 1000
"""How often a member asks whether the group has changed; with Kafka's 3000 a new member waits longer for partitions."""
STRATEGIES: Final = ("range", "roundrobin", "cooperative-sticky")
Told = Callable[[list[Place]], object]


class Member:
    """A member of a group, once `join` returns."""

    def __init__(
        self,
        cluster: Any,
        group_id: str,
        subscription: Subscription,
        settings: Mapping[str, Any],
        told: Mapping[str, Told],
    ) -> None:
        """`told` has functions for the events "assigned", "revoked" and "lost" of partitions."""
        strategy = settings["partition_assignment_strategy"]
        if strategy not in STRATEGIES:
            raise refused(f"partition_assignment_strategy={strategy!r}", f"give one of {', '.join(STRATEGIES)}")
        self._cluster: Cluster = cluster
        self._group_id = group_id
        self._subscription = subscription
        self._reset = settings["auto_offset_reset"]
        self._commits = settings["enable_auto_commit"]
        self._most = settings["max_poll_records"]
        self._is_cooperative = strategy == "cooperative-sticky"
        self._told = dict(told)
        self.owned: dict[Place, tuple[TopicState, int]] = {}
        self.positions: dict[Place, int] = {}
        self.paused: set[Place] = set()
        self.sought: dict[Place, int] = {}
        """Where a seek led, or where a partition without an offset began, until something is committed."""
        self.is_held = False
        self._committed: dict[Place, int] = {}
        self._ends: dict[Place, int] = {}
        """Where the cluster had nothing more, behind all records that were fetched."""
        self._runs: deque[Run] = deque()
        self._given: dict[Place, Run] = {}
        """The records of each partition that were handed out last."""
        self._topics: dict[str, TopicState] = {}
        self._names: tuple[str, ...] = ()
        self._held_back: set[Place] = set()
        self._error: BaseException | None = None
        self._corrupt: CorruptRecordError | None = None
        """Why fetched records were dropped. No later ones may be handed out."""
        self._unbegun: list[TopicPartition] = []
        """Partitions of which the cluster did not say where to begin: the next `fetch` asks again."""
        self.epoch = 0
        """How many assignments the cluster has sent."""
        self._served = self._looked = self._identified = clock.monotonic()
        given = {
            name: settings[name]
            for name in (
                "client_id", "auto_commit_interval_ms", "isolation_level", "session_timeout_ms",
                "partition_assignment_strategy", "enable_auto_commit",
            )
        }  # fmt: skip
        if settings["group_instance_id"] is not None:
            given["group_instance_id"] = settings["group_instance_id"]
        poll_interval_ms = max(settings["max_poll_interval_ms"], settings["session_timeout_ms"])
        self._consumer: Any = cluster.client(
            Consumer,
            group_id=group_id,
            enable_auto_offset_store=False,
            enable_partition_eof=True,
            heartbeat_interval_ms=HEARTBEAT_MS,
            auto_offset_reset=self._reset,
            max_poll_interval_ms=min(poll_interval_ms, MAX_POLL_INTERVAL_MS),
            **given,
        )

    def join(self) -> None:
        """Subscribe to the topics; the cluster assigns partitions while records are asked for.

        Raises `UnknownTopicError`.
        """
        self._looked = clock.monotonic()
        engine: Any = self._cluster
        names = resolved(engine, tuple(self._subscription.serdes), self._subscription.patterns)
        if names == self._names:
            return
        self._names = names
        for name in set(names) - self._topics.keys():
            self._topics[name] = self._cluster.topic(name)
        if names:
            on = {f"on_{event}": getattr(self, f"_on_{event}") for event in ("assign", "revoke", "lost")}
            self._consumer.subscribe(list(names), **on)

    def leave(self) -> None:
        """Leave the group."""
        self._told = {}
        self._consumer.close()

    @property
    def member_id(self) -> str:
        """The id that the cluster gave; before that, another text."""
        return self._consumer.memberid() or "joining"

    @property
    def consumer(self) -> Any:
        """The client, for a transaction that commits its offsets."""
        return self._consumer

    # What the cluster decides, told by the library in the thread that asks for records

    def _on_assign(self, consumer: Any, partitions: list[TopicPartition]) -> None:
        self.epoch += 1
        assign = consumer.incremental_assign if self._is_cooperative else consumer.assign
        try:
            starts = self._starts(partitions)
        except Exception as error:  # noqa: BLE001  (raised by `fetch`: not through the library)
            self._error, self._unbegun = error, partitions
            assign([])  # or else the library would begin them itself
            return
        try:
            for one in partitions:
                one.offset = starts[one.topic, one.partition]
            assign(partitions)
            for place, offset in starts.items():
                self.owned[place] = (self._topics[place[0]], place[1])
                self.positions[place] = self._committed[place] = offset
                self.move(place, offset)
            self._told["assigned"](sorted(starts))
        except Exception as error:  # noqa: BLE001  (as above)
            self._error = error

    def _starts(self, partitions: Iterable[TopicPartition]) -> dict[Place, int]:
        """Where to begin: at the committed offsets, or else where `auto_offset_reset` says."""
        asked = list(partitions)
        try:
            found = self._consumer.committed(asked, CALL_SECONDS) if asked else []
        except KafkaException as error:
            raise failure(error, f"{self._cluster.name}: committed offsets of group {self._group_id!r}") from error
        starts: dict[Place, int] = {}
        for one in found:
            place = (one.topic, one.partition)
            first, end = self._cluster.bounds(self._topics[one.topic], [one.partition])[one.partition]
            if one.offset >= 0 and first <= one.offset:
                starts[place] = one.offset
                continue
            if self._reset == "error":
                raise OffsetOutOfRangeError(
                    f"there is no valid offset for {one.topic!r}, partition {one.partition}, and "
                    "auto_offset_reset='error': commit one, or give 'earliest' or 'latest'"
                )
            starts[place] = self.sought[place] = first if self._reset == "earliest" else end
        return starts

    def _on_revoke(self, _: Any, partitions: list[TopicPartition]) -> None:
        places = [(one.topic, one.partition) for one in partitions]
        if self._commits:
            with suppress(KafkaliteError):  # it is another member's already
                self.commit({place: at for place, at in self.uncommitted(self).items() if place in places})
        self._give_up("revoked", places)

    def _on_lost(self, _: Any, partitions: list[TopicPartition]) -> None:
        self._give_up("lost", [(one.topic, one.partition) for one in partitions])

    def _give_up(self, event: str, places: list[Place]) -> None:
        try:
            if places and event in self._told:
                self._told[event](sorted(places))
        except Exception as error:  # noqa: BLE001  (as above)
            self._error = error
        for place in places:
            for table in (self.owned, self.positions, self.sought, self._committed, self._ends, self._given):
                table.pop(place, None)
        self.paused.difference_update(places)
        self._runs = deque(run for run in self._runs if run.place not in places)
        self._unbegun = [one for one in self._unbegun if (one.topic, one.partition) not in places]

    # Records

    def serve(self) -> None:
        """Let the library work, if it is time."""
        if clock.monotonic() - self._served > SERVE_SECONDS:
            self.fetch(0)

    def fetch(self, seconds: float) -> None:
        """Take what the library has, or gets within that time."""
        self._cluster.use()
        if self._corrupt is not None:
            raise self._corrupt
        self._hold_back()
        if self._unbegun:
            again, self._unbegun = self._unbegun, []
            self._on_assign(self._consumer, again)
        if self._subscription.patterns and clock.monotonic() - self._looked > GROWTH_SECONDS:
            self.join()
        messages = fetched(self._consumer, self._most, seconds)
        self._served = clock.monotonic()
        for place, some in groupby(messages, place_of):
            for is_record, found in groupby(some, lambda message: message.error() is None):
                if is_record and place in self.positions:
                    try:
                        self._runs.append(run_of(self._source(place[0]), place[1], list(found)))
                    except CorruptRecordError as corrupt:
                        self._corrupt = corrupt
                        raise
                elif not is_record:
                    self._note(place, list(found))
        if messages and self._served - self._identified > IDENTITY_SECONDS:
            self._restart_replaced({message.topic() for message in messages} & self._topics.keys())
        self._pass_control_records()
        if self._error is not None:  # last, so that no record is lost
            error, self._error = self._error, None
            raise error

    def _restart_replaced(self, names: Iterable[str]) -> None:
        """Start at the beginning of topics that were created again: the library would keep its old offsets."""
        for name in names:
            try:
                self._cluster.refuse_replaced(self._topics[name])
            except UnknownTopicError:
                with suppress(UnknownTopicError):  # only deleted
                    self._restart(self._cluster.topic(name))
        self._identified = clock.monotonic()

    def _restart(self, topic: TopicState) -> None:
        numbers = [number for name, number in self.owned if name == topic.name and number < topic.partition_count]
        for number, (first, _) in self._cluster.bounds(topic, numbers).items():
            place = topic.name, number
            self.owned[place] = topic, number
            self._given.pop(place, None)
            self.go_to(place, first)
            self.moved(place, first)
            self.move(place, first)
        self._topics[topic.name] = topic

    def _note(self, place: Place, events: Collection[Any]) -> None:
        for event in events:
            error: KafkaError = event.error()
            if error.code() == KafkaError._PARTITION_EOF:
                self._ends[place] = event.offset()
            elif error.code() == KafkaError._MAX_POLL_EXCEEDED:
                log().warning("group %r: this member was away for too long, and joins again", self._group_id)
            else:
                self._error = self._error or failure(error, f"{self._cluster.name}: group {self._group_id!r}")

    def _pass_control_records(self) -> None:
        """Move the positions of partitions that were read to their end behind records that no user sees."""
        waiting = {run.place for run in self._runs}
        for place, end in self._ends.items():
            if place not in waiting and self.positions.get(place, end) < end:
                self.positions[place] = end
                self.move(place, end)

    def _source(self, name: str) -> Source:
        key, value = self._subscription.serdes.get(name, (self._subscription.key, self._subscription.value))
        return Source(self._topics[name], key, value, ())

    def _hold_back(self) -> None:
        """Tell the library which partitions are paused."""
        if self.paused != self._held_back:
            self._consumer.pause([TopicPartition(*place) for place in self.paused - self._held_back])
            resumed = (self._held_back - self.paused) & self.owned.keys()
            self._consumer.resume([TopicPartition(*place) for place in resumed])
            self._held_back = set(self.paused)

    def ready(self, ends: Mapping[Place, int] | None) -> Place | None:
        """The partition whose records come next, before its end if there are `ends`; None if nothing was fetched."""
        for run in self._runs:
            if run.place not in self.paused and (ends is None or run.columns.offsets[0] < ends.get(run.place, 0)):
                return run.place
        return None

    def take(self, place: Place, most: int | None, end: int | None) -> Run:
        """A partition's next records: at most so many, and before its end."""
        run = next(run for run in self._runs if run.place == place)
        self._runs.remove(run)
        self._given[place] = run
        count = len(run.columns.offsets) if most is None else most
        if end is not None:
            count = min(count, sum(offset < end for offset in run.columns.offsets))
        self.put_back(run.part(count, None))
        return run.part(0, count)

    def taken(self, place: Place, offset: int) -> Run:
        """One of a partition's records that were taken last."""
        run = self._given[place]
        at = run.columns.offsets.index(offset)
        return run.part(at, at + 1)

    def put_back(self, run: Run) -> None:
        """Records that were taken come next again."""
        if run.columns.offsets:
            self._runs.appendleft(run)

    def writer(self, place: Place, cut: Callable[[], object]) -> Callable[[int], None]:
        """A function that is called with the offset of each record before it is handed out, which confirms the records
        before it. It ends the run when the library has to work.
        """

        def write(offset: int) -> None:
            self.move(place, offset)
            if clock.monotonic() - self._served > SERVE_SECONDS:
                cut()

        return write

    def is_at(self, ends: Mapping[Place, int]) -> bool:
        """Whether all records before these ends were handed out."""
        return not self._unbegun and all(at >= ends.get(place, 0) for place, at in self.positions.items())

    @property
    def is_settled(self) -> bool:
        """Whether this member need not wait for more partitions: the others have all that it has not begun."""
        if not self.epoch:
            return not self._names
        group = self._described()
        others = [one.assignment.topic_partitions for one in group.members if one.member_id != self.member_id]
        taken = {*self.owned, *((one.topic, one.partition) for places in others for one in places)}
        return group.state is ConsumerGroupState.STABLE and all(
            (name, number) in taken for name in self._names for number in range(self._topics[name].partition_count)
        )

    # Positions

    @property
    def readers(self) -> Mapping[Place, int]:
        """The partitions that can be read."""
        return self.positions

    @property
    def file(self) -> Self:
        """What keeps confirmed positions."""
        return self

    def move(self, place: Place, position: int) -> None:
        """Confirm the records before a position."""
        if self._commits:
            with suppress(KafkaException):  # the partition was lost: the next fetch says so
                self._consumer.store_offsets(offsets=[TopicPartition(*place, position)])

    def end(self) -> None:
        """Do nothing: there is no record in hand that a file names."""

    def go_to(self, place: Place, offset: int) -> None:
        """Continue a partition at another offset."""
        given = self._given.pop(place, None)
        self.positions[place] = offset
        offsets = given.columns.offsets if given is not None else ()
        if given is not None and offset in offsets:  # what was fetched is still good
            self._runs = deque(run for run in self._runs if run.place != place or run.columns.offsets[0] not in offsets)
            self._runs.appendleft(given.part(offsets.index(offset), None))
            return
        self._runs = deque(run for run in self._runs if run.place != place)
        self._ends.pop(place, None)
        self._cluster.until(lambda: self._seek(place, offset), KafkaTimeoutError)

    def _seek(self, place: Place, offset: int) -> None:
        try:
            self._consumer.seek(TopicPartition(*place, offset))
        except KafkaException as error:
            if error.args[0].code() != KafkaError._STATE:
                raise failure(error, f"{self._cluster.name}: seeking in {place}") from error
            raise KafkaTimeoutError(f"{self._cluster.name}: partition {place} has not begun yet") from error

    def moved(self, place: Place, offset: int) -> None:
        """Note where a seek led."""
        self.sought[place] = offset

    def bounds(self, place: Place) -> tuple[int, int]:
        """A partition's first offset, and its end for readers."""
        return self._cluster.bounds(self._topics[place[0]], [place[1]])[place[1]]

    def lag(self, place: Place, position: int) -> int:
        """How many offsets a partition has beyond this position."""
        return self.bounds(place)[1] - position

    # Offsets

    def commit(
        self,
        offsets: Mapping[Place, int],
        metadata: Mapping[Place, str] | None = None,
        *,
        is_handed_out: bool = False,  # noqa: ARG002  (as a store's)
        is_given: bool = False,  # noqa: ARG002  (as above)
    ) -> None:
        """Commit offsets, the next ones; raises `FencedMemberError`."""
        if not offsets:
            return
        self.refuse_replaced(offsets)
        said = metadata or {}
        asked = [TopicPartition(*place, offset, said.get(place, "")) for place, offset in offsets.items()]
        try:
            answers = self._consumer.commit(offsets=asked, asynchronous=False)
        except KafkaException as error:
            raise failure(error, f"{self._cluster.name}: committing offsets of group {self._group_id!r}") from error
        for answer in answers:
            if answer.error is not None:
                raise failure(answer.error, f"{self._cluster.name}: committing offsets of group {self._group_id!r}")
        self.noted(offsets)

    def refuse_replaced(self, places: Iterable[Place]) -> None:
        """Raise `FencedMemberError` if a topic was created again since it was read. The cluster would take its old
        offsets.
        """
        read = {name: self._topics[name] for name, _ in places if name in self._topics}
        identified = self._identified
        self._restart_replaced(read)
        self._identified = identified  # other topics may still be due
        for name, topic in read.items():
            if self._topics[name] is not topic:
                raise FencedMemberError(
                    f"topic {name!r} was deleted and created again since group {self._group_id!r} read it: nothing "
                    "was committed, and the group continues at the beginning of the new topic"
                )

    def noted(self, offsets: Mapping[Place, int]) -> None:
        """Note that offsets were committed."""
        self._committed |= offsets
        for place, offset in offsets.items():
            self.sought.pop(place, None)
            self.move(place, offset)

    def commit_confirmed(self) -> bool:
        """Commit the confirmed positions now; return False if the group refuses that, since it has just changed."""
        try:
            self.commit(self.uncommitted(self))
        except FencedMemberError as error:
            log().warning("%s; the records since the last commit are handed out again", error)
            return False
        return True

    def uncommitted(self, _: object) -> dict[Place, int]:
        """Positions that are not committed."""
        return {place: at for place, at in self.positions.items() if not self.has_committed(place, at)}

    def has_committed(self, place: Place, offset: int) -> bool:
        """Whether this offset is the partition's committed one, as far as this member knows."""
        return self._committed.get(place) == offset

    def committed(self, topic: TopicState, number: int) -> int | None:
        """The group's committed offset of a partition."""
        (found,) = self._consumer.committed([TopicPartition(topic.name, number)], CALL_SECONDS)
        return found.offset if found.offset >= 0 else None

    def everybody(self) -> dict[str, list[model.TopicPartition]]:
        """All members, with their partitions."""
        return {
            member.member_id: sorted(
                model.TopicPartition(one.topic, one.partition) for one in member.assignment.topic_partitions
            )
            for member in self._described().members
        }

    def _described(self) -> Any:
        name = self._group_id
        return self._cluster.ask(f"group {name!r}", "describe_consumer_groups", [name])[name]
