"""The asynchronous face on a Kafka cluster.

The client library of a cluster waits for the network by itself, and the loop cannot watch that. So threads do what
waits: those of the store for short calls, and one for each group, producer and iterator, where its calls run one after
another. Such a thread ends when it is idle.
"""

import asyncio
import inspect
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import Future
from functools import cache, partial
from typing import Any, Literal, Self, TypeVar, Unpack

from kafkalite import config as settings_table
from kafkalite.aio import consumer_group, producer, steps, store, topic, transaction
from kafkalite.aio import host as hosts
from kafkalite.aio.threads import OwnThread, Threads, tell_loop
from kafkalite.aio.topic import handle_of
from kafkalite.api import store as sync
from kafkalite.api import topic as sync_topic
from kafkalite.api.delivery import Delivery
from kafkalite.config import ConfigMapping, ProducerSettings
from kafkalite.local.read.iterators import BatchIterator
from kafkalite.model import Headers, Position, RecordMetadata, Until

C = TypeVar("C", bound=type)
K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")


class Host(hosts.Host):
    """A connection, as its asynchronous handles see it. There is no index to look into."""

    waits_in_threads = True

    def may_look(self) -> bool:
        """Nothing is locked."""
        return True


class Steps(steps.Steps):
    """The steps of one member, or of one transaction, in a thread of their own."""

    def _begin_anew(self) -> None:
        super()._begin_anew()
        self._thread = OwnThread()

    def begin(self, work: Callable[[], T]) -> "Future[T]":
        """Begin `work` after all earlier steps."""
        self._last = done = self._thread.begin(work)
        return done

    async def take(self, take: Callable[[float | None], T], timeout: float | None, put_back: Callable[[], object]) -> T:
        """Return what a step takes. If the task is cancelled, `put_back` ends the step, and puts back what it took."""
        with self.one_task():
            self._host.use()
            try:
                return await self.do(partial(take, timeout))
            except steps.CANCELLED:
                put_back()
                raise


def in_threads(cls: C) -> C:
    """Let the coroutine functions that a class inherits call the synchronous object, in a thread of the store."""
    for name, inherited in inspect.getmembers(cls.__mro__[1], inspect.iscoroutinefunction):
        if not name.startswith("_") and name not in vars(cls):
            setattr(cls, name, _in_thread(name, inherited.__doc__))
    return cls


def _in_thread(name: str, doc: str | None) -> Callable[..., Any]:
    async def call(self: Any, *given: Any, **settings: Any) -> Any:
        self._host.use()
        return await self._host.threads.call(lambda: getattr(self._sync, name)(*given, **settings))

    call.__name__, call.__doc__ = name, doc
    return call


@in_threads
class Topic(topic.Topic[K, V]):
    """A topic of a cluster, from `await Store.topic(…)`."""

    @property
    def partition_count(self) -> int:
        """How many partitions there were when it was last looked up."""
        return self._sync._state.partition_count

    @property
    def settings(self) -> Mapping[str, Any]:
        """The topic's settings when they were last looked up."""
        return dict(self._sync._state.settings)

    def _batches(self, partition: int | None, key: K | None, start: Position, until: Until) -> BatchIterator[K, V]:
        batches: Any = self._sync._batches(partition, key, start, until)
        return batches  # type: ignore[no-any-return]


class ConsumerGroup(consumer_group.ConsumerGroup[K, V]):
    """A member of a group of a cluster, for an `async with` block."""

    def __init__(self, host: hosts.Host, group_id: str, *given: Any) -> None:
        super().__init__(host, group_id, *given)
        self._steps = Steps(host, f"member of group {group_id!r}")

    def _ends(self, until: Literal["end"] | None) -> Callable[[], dict[int, int] | None]:
        return cache(partial(self._sync._ends, until))  # a step looks them up

    def _ask(self, take: Callable[[float | None], T], left: float | None) -> T:
        return take(left)

    def _put_back(self) -> None:
        self._sync.stop()  # which ends the step that waits
        self._steps.begin_if_open(self._begin_again)

    def _begin_again(self) -> None:
        self._sync._stops = False
        super()._put_back()


class Transaction(transaction.Transaction):
    """Records of a cluster that are committed atomically, for an `async with` block."""

    def __init__(self, host: hosts.Host, make: Callable[[Any], Any], group: Any) -> None:
        super().__init__(host, make, group)
        if group is None:
            self._steps = Steps(host, "transaction")

    async def _added(self, add: Callable[..., Delivery[Any]], *given: Any, **more: Any) -> Delivery[Any]:
        return await self._steps.do(partial(add, *given, **more))


class Producer(producer.Producer):
    """Sends records to topics of a cluster; from `Store.producer`."""

    def __init__(self, host: hosts.Host, make: Callable[[], Any], settings: Mapping[str, Any]) -> None:
        self._host = host
        self._make = cache(make)
        self._steps = Steps(host, "producer")
        self.settings = settings

    def __repr__(self) -> str:
        return f"<aio.Producer of {self._host.store._name!r}>"

    async def __aenter__(self) -> Self:
        await self._steps.do(lambda: self._make()._use())
        return self

    async def _sent(self, send: Callable[[], Delivery[T]]) -> T:
        """Send in the thread, and return the outcome once it is known."""
        self._host.use()
        delivery = await self._steps.do(send)
        loop = asyncio.get_running_loop()
        known: asyncio.Future[None] = loop.create_future()
        delivery._pending.when_done(lambda: tell_loop(loop, _wake, known))
        await known
        return delivery.result()

    async def send(
        self,
        topic: Any,
        value: Any,
        *,
        key: Any = None,
        partition: int | None = None,
        timestamp_ms: int | None = None,
        headers: Headers = (),
    ) -> RecordMetadata:
        """Send a record, and return its place once it is committed."""
        given = {"key": key, "partition": partition, "timestamp_ms": timestamp_ms, "headers": headers}
        handle = handle_of(topic)
        place: RecordMetadata = await self._sent(lambda: self._make().send(handle, value, **given))
        return place

    async def send_many(
        self,
        topic: Any,
        values: Iterable[Any],
        *,
        keys: Iterable[Any] | None = None,
        partition: int | None = None,
        timestamps_ms: Iterable[int] | None = None,
        headers: Iterable[Headers] | None = None,
    ) -> dict[int, range]:
        """Send an iterable, and return when all records are committed: part by part, not atomically."""
        given = {"keys": keys, "partition": partition, "timestamps_ms": timestamps_ms, "headers": headers}
        handle = handle_of(topic)
        places: dict[int, range] = await self._sent(lambda: self._make().send_many(handle, values, **given))
        return places

    def transaction(self, group: consumer_group.ConsumerGroup[Any, Any] | None = None) -> Transaction:
        """A transaction for one `async with` block."""
        return Transaction(self._host, lambda member: self._make().transaction(member), group)

    async def flush(self, timeout: float | None = None) -> None:
        """Commit everything sent so far; raises `KafkaTimeoutError`."""
        await self._steps.do(lambda: self._make().flush(timeout))

    async def close(self) -> None:
        """Commit the rest, and close. Idempotent."""
        if not self._steps.are_over:
            await self._steps.do(lambda: self._make().close())


def _wake(known: "asyncio.Future[None]") -> None:
    if not known.done():
        known.set_result(None)


class Store(store.Store):
    """A connection to a Kafka cluster, from `kafkalite.aio.connect("kafka://…")`."""

    @staticmethod
    def _host_of(opened: sync.Store, threads: Threads) -> Host:
        return Host(opened, threads)

    def __repr__(self) -> str:
        return f"<aio.Store {self._sync._name!r}{', closed' if self._host.is_closed else ''}>"

    def _topic_of(self, found: sync_topic.Topic[Any, Any]) -> Topic[Any, Any]:
        return Topic(self, found)

    def _batches(self, topics: Sequence[Any], start: Position, until: Until) -> BatchIterator[Any, Any]:
        handles = [self._sync.topic(one, create=False) if isinstance(one, str) else one._sync for one in topics]
        batches: Any = self._sync._batches([one._source(None, None, start, until) for one in handles], until)
        return batches  # type: ignore[no-any-return]

    def producer(self, *, config: ConfigMapping | None = None, **settings: Unpack[ProducerSettings]) -> Producer:
        """A producer with Kafka's settings, for `async with`; raises `ConfigError`."""
        self._host.use()
        self._sync._use_to_write()
        found: Any = {"linger_ms": 0.0} | settings_table.given("producer", settings, config)
        make = partial(self._sync.producer, **found)
        made = Producer(self._host, make, settings_table.defaults("producer") | found)
        self._made.add(made)
        return made

    def _transaction_of(self, *given: Any) -> Transaction:
        return Transaction(self._host, *given)

    def _group_of(self, *given: Any) -> ConsumerGroup[Any, Any]:
        return ConsumerGroup(self._host, *given)
