"""Every call honors its timeout while its server is down or silent, and no record is lost or repeated afterward.

The server is unavailable until all calls have returned. A call that ignores its timeout takes 60 s, which exceeds
`PATIENCE`.
"""

import asyncio
import contextlib
import inspect
import socket
import sqlite3
import threading
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import pytest

import kafkalite
import kafkalite.aio
import kafkalite.tasks
from kafkalite.backend import calls
from kafkalite.errors import KafkaTimeoutError, NotLeaderError, OutcomeUnknownError
from kafkalite.network.client import connection
from kafkalite.network.client.kafka.member import member, rebalance
from kafkalite.network.client.kafka.topics import RemoteTopicStates
from kafkalite.network.client.native.server import ServerTopics
from kafkalite.network.protocol.apis.api_versions import API_VERSIONS, ApiVersionsRequest
from kafkalite.network.server.apis import fetch
from kafkalite.system.clock import Deadline
from tests.kit.table import check_each
from tests.unit.tasks.kit import declare

PATIENCE = 40
TIMEOUT = 0.1


async def done(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


async def first(found: Any) -> list[bytes]:
    """Return the values of an iterator's next record or batch."""
    record_or_batch = await anext(found, None) if hasattr(found, "__anext__") else next(found, None)
    return (
        []
        if record_or_batch is None
        else list(record_or_batch.values)
        if hasattr(record_or_batch, "values")
        else [record_or_batch.value]
    )


async def polled(group: Any, seconds: float) -> list[bytes]:
    return [record.value for record in await done(group.poll(timeout=seconds))]


class Scene:
    """One row's connection, and its topic, which has the record "a"."""

    def __init__(self, url: str, name: str, steps: list[threading.Barrier], stack: contextlib.AsyncExitStack) -> None:
        self.url = url
        self.name = name
        self._steps = iter(steps)
        self._stack = stack
        self.store: Any = None
        self.topic: Any = None

    async def enter(self, block: Any) -> Any:
        if hasattr(block, "__aenter__"):
            return await self._stack.enter_async_context(block)
        return self._stack.enter_context(block)

    async def append(self, value: bytes) -> None:
        await done(self.topic.append(value, key=b"k"))

    async def switch(self) -> None:
        """Wait for the other rows, and then until the server has failed, or is back."""
        await asyncio.to_thread(next(self._steps).wait)


Row = Callable[[Scene], Awaitable[None]]


async def member_reads(kind: str, method: str, scene: Scene) -> None:
    group = await scene.enter(getattr(scene.store, kind)(scene.name, scene.topic))

    async def take(seconds: float) -> list[bytes]:
        if method == "poll":
            return await polled(group, seconds)
        reader = getattr(group, method)(until=None, timeout=seconds)
        values = []
        while more := await first(reader):
            values += more
            if seconds == PATIENCE:
                break
        return values

    assert await polled(group, PATIENCE) == [b"a"]
    assert await polled(group, 0) == []
    if kind == "share_group":
        await done(group.commit())
    await scene.append(b"b")
    await asyncio.to_thread(wait_for_fetch, group)
    await scene.switch()
    assert await take(TIMEOUT) == await take(0) == []
    if method != "poll":
        with pytest.raises(KafkaTimeoutError):
            await first(getattr(group, method)(until="end", timeout=TIMEOUT))
    await scene.switch()
    assert await take(PATIENCE) == [b"b"]


def wait_for_fetch(group: Any) -> None:
    """Wait until the client library has fetched both records, so that a poll has something to check."""
    blocking_group = getattr(group, "_sync", group)
    if isinstance(blocking_group, kafkalite.ConsumerGroup):
        consumer = blocking_group._session.member._client.consumer
        while consumer.get_watermark_offsets(consumer.assignment()[0], cached=True)[1] < 2:
            threading.Event().wait(0.01)


async def topic_reads(method: str, key: object, scene: Scene) -> None:
    read = partial(getattr(scene.topic, method), key=key, until=None, timeout=TIMEOUT)
    started = read()
    unstarted = read()
    while not (values := await first(started)):
        pass
    assert values == [b"a"]
    await scene.append(b"b")
    await scene.switch()
    values = await first(started)
    early = await first(unstarted)
    with pytest.raises(KafkaTimeoutError):
        await first(read())
    await scene.switch()
    while not values:
        values = await first(started)
    while not early:
        early = await first(unstarted)
    assert values == [b"b"]
    assert early[0] == b"a"


async def producer_waits(method: str, scene: Scene) -> None:
    producer = await scene.enter(scene.store.producer())
    await done(producer.send(scene.topic, b"b", key=b"k"))
    await done(producer.flush())
    await scene.switch()
    delivery = producer.send(scene.topic, b"c", key=b"k")
    if inspect.isawaitable(delivery):
        delivery = asyncio.ensure_future(delivery)
        await asyncio.sleep(0)
    with pytest.raises(KafkaTimeoutError):
        await done(getattr(producer if method == "flush" else delivery, method)(timeout=TIMEOUT))
    await scene.switch()
    await done(delivery)
    await done(producer.flush())
    assert await done(scene.topic.end_offsets()) == {0: 3}


async def store_flushes(scene: Scene) -> None:
    await scene.switch()
    with pytest.raises(KafkaTimeoutError):
        await done(scene.store.flush(timeout=TIMEOUT))
    await scene.switch()


async def projection_catches_up(scene: Scene) -> None:
    with contextlib.closing(sqlite3.connect(":memory:")) as database:
        projection = scene.store.projection(scene.name, scene.topic, database, lambda *_: None)
        await scene.switch()
        with pytest.raises(KafkaTimeoutError):
            projection.catch_up(timeout=TIMEOUT)
        await scene.switch()
        assert projection.catch_up(timeout=PATIENCE) == 1


async def transaction_commits(scene: Scene) -> None:
    """The poll after it has to learn the outcome. Either the record is copied, or it is delivered again."""
    out = await done(scene.store.topic(f"{scene.name}-out"))
    group = await scene.enter(scene.store.consumer_group(scene.name, scene.topic, enable_auto_commit=False))
    assert await polled(group, PATIENCE) == [b"a"]
    await done(group.commit())
    await scene.append(b"b")
    assert await polled(group, PATIENCE) == [b"b"]
    with contextlib.suppress(kafkalite.errors.TransactionStateError, OutcomeUnknownError):
        async with contextlib.AsyncExitStack() as stack:
            transaction = await Scene("", "", [], stack).enter(scene.store.transaction(group))
            await done(transaction.send(out, b"b"))
            await scene.switch()
            with pytest.raises((KafkaTimeoutError, NotLeaderError, OutcomeUnknownError)):
                await done(transaction.commit(timeout=TIMEOUT))
    for _ in range(6):  # the attempts to rewind get longer
        assert await polled(group, 0) == []
    await scene.switch()
    (position,) = (await done(group.position())).values()
    assert await done(out.end_offsets()) == {0: position - 1}


async def result_waits(method: str, scene: Scene) -> None:
    with contextlib.closing(kafkalite.tasks.Tasks(scene.url, prefix=scene.name)) as app:
        result = declare(app, lambda: 1).enqueue()
        await scene.switch()
        with pytest.raises(TimeoutError):
            await done(getattr(result, method)(timeout=TIMEOUT))
        await scene.switch()


ROWS: list[tuple[str, Row]] = [
    *(
        (f"ConsumerGroup.{method}", partial(member_reads, "consumer_group", method))
        for method in ("poll", "records", "batches")
    ),
    *((f"ShareGroup.{method}", partial(member_reads, "share_group", method)) for method in ("poll", "records")),
    *((f"Topic.{method}", partial(topic_reads, method, key)) for method in ("read", "batches") for key in (..., b"k")),
    *((f"Delivery.{method}", partial(producer_waits, method)) for method in ("result", "exception")),
    *((f"TaskResult.{method}", partial(result_waits, method)) for method in ("get", "aget")),
    ("Producer.flush", partial(producer_waits, "flush")),
    ("Projection.catch_up", projection_catches_up),
    ("Store.flush", store_flushes),
    ("Transaction.commit", transaction_commits),
]


def calls_with_timeouts(*packages: Any) -> set[str]:
    return {
        f"{name}.{method}"
        for package in packages
        for name in package.__all__
        for method, function in inspect.getmembers(getattr(package, name), inspect.isfunction)
        if not method.startswith("_") and "timeout" in inspect.signature(function).parameters
    }


def test_the_table_has_every_call_with_a_timeout() -> None:
    assert {name for name, _ in ROWS} == calls_with_timeouts(kafkalite, kafkalite.aio, kafkalite.tasks)


@contextlib.contextmanager
def silenced(server: kafkalite.Server) -> Iterator[None]:
    """Block the server's event loop. Its connections stay open, and the system accepts new ones."""
    is_silent = threading.Event()
    resumes = threading.Event()
    server._loop.call_soon_threadsafe(lambda: (is_silent.set(), resumes.wait()))
    try:
        is_silent.wait()
        yield
    finally:
        resumes.set()


@pytest.mark.gate
@pytest.mark.parametrize("fault", ["silent", "down"])
@pytest.mark.parametrize("package", [kafkalite, kafkalite.aio], ids=["blocking", "asyncio"])
def test_calls_keep_to_their_timeouts(
    served: kafkalite.Store, server: kafkalite.Server, package: Any, fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "kafkalite.network.client.native.server.METADATA_SECONDS", 3600
    )  # so that `send` does not block
    names = calls_with_timeouts(*([kafkalite, kafkalite.tasks] if package is kafkalite else [package]))
    rows = [row for row in ROWS if row[0] in names]
    url = f"kafka://{server.bootstrap}"

    def fail() -> None:
        outage.enter_context(silenced(server)) if fault == "silent" else server.close()

    def recover() -> None:
        outage.close() if fault == "silent" else outage.enter_context(kafkalite.serve(served, port=server.port))

    async def play(number: int) -> None:
        async with contextlib.AsyncExitStack() as stack:
            scene = Scene(url, f"t{number}", steps, stack)
            try:
                scene.store = await scene.enter(package.connect(url))
                scene.topic = await done(scene.store.topic(scene.name, key_index=True))
                await scene.append(b"a")
                await rows[number][1](scene)
            finally:
                for step in scene._steps:  # a row that has failed must not hold up the others
                    with contextlib.suppress(threading.BrokenBarrierError):
                        step.wait()

    steps = [threading.Barrier(len(rows), action, PATIENCE) for action in (fail, recover)]
    with contextlib.ExitStack() as outage, ThreadPoolExecutor(len(rows)) as threads:
        plays = [(name, threads.submit(asyncio.run, play(number))) for number, (name, _) in enumerate(rows)]
        check_each(plays, lambda _, played: played.result())


def test_short_polls_get_records_from_a_server_that_is_slower_than_each(
    cluster: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    topic = cluster.topic("t")
    current = ServerTopics.current

    def slow(topics: ServerTopics, state: Any) -> Any:
        if calls.allowance() < PATIENCE:
            raise calls.timed_out("too slow")
        return current(topics, state)

    records = topic.read(until=None, timeout=0)
    with cluster.consumer_group("g", topic) as group:
        topic.append(b"a")
        monkeypatch.setattr(ServerTopics, "current", slow)
        while not (received := group.poll(timeout=0)):
            pass
        while not (read := list(records)):
            pass
    assert [record.value for record in received + read] == [b"a", b"a"]


def test_a_share_member_keeps_its_locks_while_a_poll_times_out(
    server: kafkalite.Server, cluster: kafkalite.Store
) -> None:
    (topic := cluster.topic("t")).append_many([b"a", b"b"])
    with cluster.share_group("g", topic) as group:
        assert group.poll(timeout=PATIENCE, max_records=1)
        with silenced(server):
            assert group.poll(timeout=0, max_records=1) == []
        assert [(record.value, record.delivery_count) for record in group.poll(timeout=PATIENCE)] == [(b"b", 1)]
        group.commit()


def test_send_looks_up_its_topic_for_max_block_ms(
    server: kafkalite.Server, cluster: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    topic = cluster.topic("t")
    monkeypatch.setattr(cluster._backend.topics._states, "_max_age_seconds", -1)
    with cluster.producer(max_block_ms=1) as producer, ThreadPoolExecutor() as threads, silenced(server):
        for send in (partial(producer.send, topic, b"a"), partial(producer.send_many, topic, [b"a"])):
            assert isinstance(threads.submit(send).exception(PATIENCE), KafkaTimeoutError)


@pytest.mark.parametrize("package", [kafkalite, kafkalite.aio], ids=["blocking", "asyncio"])
@pytest.mark.parametrize("transactional_id", [None, "x"])
def test_every_lookup_of_a_send_is_limited_by_max_block_ms(
    server: kafkalite.Server, package: Any, transactional_id: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    allowances: list[float] = []

    def silent(*_: Any, **__: Any) -> None:
        allowances.append(calls.allowance())
        raise calls.timed_out("silent")

    async def play() -> None:
        async with contextlib.AsyncExitStack() as stack:
            scene = Scene("", "", [], stack)
            store = await scene.enter(package.connect(f"kafka://{server.bootstrap}"))
            topic = await done(store.topic("t", max_message_bytes=2000))
            stale = await done(store.topic("stale"))
            sender = await scene.enter(store.producer(transactional_id=transactional_id, max_block_ms=30_000))
            if transactional_id:
                sender = await scene.enter(sender.transaction())
            rows = [("t", b"", None), (stale, b"", None), (topic, b"", 7), (topic, bytes(3000), None)]
            with monkeypatch.context() as patch:
                patch.setattr(connection.ClusterConnection, "call", silent)
                patch.setattr(RemoteTopicStates, "is_old", lambda _, state: state.name == "stale")
                for target, value, partition in rows:
                    for send, payload in ((sender.send, value), (sender.send_many, [value])):
                        with pytest.raises(KafkaTimeoutError):
                            await done(send(target, payload, partition=partition))

    asyncio.run(play())

    # If the clock has not ticked, the time left is `(now + 30) - now`, which can round to slightly more than 30.
    rounding_error = 1e-6
    assert max(allowances) <= 30 + rounding_error


def test_short_calls_recover_although_connecting_takes_longer_than_each(
    cluster: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    link = cluster._backend.topics._connection
    open_leader = connection.ClusterConnection.open_leader

    def slow(one: connection.ClusterConnection, deadline: Deadline) -> connection.BrokerLink:
        if min(deadline.left(), calls.allowance()) < PATIENCE:
            raise TimeoutError("timed out")
        return open_leader(one, deadline)

    monkeypatch.setattr(connection.ClusterConnection, "open_leader", slow)
    link._trim(0)
    for _ in range(PATIENCE):
        with contextlib.suppress(KafkaTimeoutError):
            cluster.flush(timeout=1)
            return
    pytest.fail("no call succeeded")


def test_a_backlog_is_fetched_in_parts_that_a_slow_link_can_carry(
    served: kafkalite.Store, cluster: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A batch that is larger than a part still arrives, from any partition."""
    limits = set[int]()
    read = fetch._read
    monkeypatch.setattr(fetch, "_read", lambda request, *rest: limits.add(request.max_bytes) or read(request, *rest))
    local = served.topic("t", partitions=8, max_message_bytes=8 << 20)
    sizes = [900_000] * 6 + [6 << 20] * 2
    for partition, size in enumerate(sizes):
        local.append(bytes(size), partition=partition)
    with cluster.consumer_group("g", topic := cluster.topic("t")) as group:
        for records in (topic.read(), group.records(until="end")):
            assert sorted(len(record.value) for record in records) == sizes
    assert limits == {4 << 20}


def test_a_callback_is_not_limited_by_its_poll(cluster: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member, "JOIN_SECONDS", 0)
    monkeypatch.setattr(rebalance, "JOIN_SECONDS", 0)
    seen: list[float] = []
    with cluster.consumer_group(
        "g", cluster.topic("t"), on_assigned=lambda *_: seen.append(calls.allowance())
    ) as group:
        while not seen:
            group.poll(timeout=0.01)
    assert seen == [float("inf")]


def test_a_probe_does_not_delay_a_response(server: kafkalite.Server, monkeypatch: pytest.MonkeyPatch) -> None:
    """The probe hangs, as it does on a frozen follower, and the leader responds in the meantime."""
    probing = threading.Event()
    returned = threading.Event()
    probe_ended = threading.Event()
    compact = kafkalite.Store.compact

    def hanging(*_: Any) -> bool:
        probing.set()
        returned.wait(PATIENCE)
        probe_ended.set()
        return False

    def slow(store: kafkalite.Store, *, purge: bool) -> Any:
        if not store._backend.is_remote:
            probing.wait(PATIENCE)
        return compact(store, purge=purge)

    monkeypatch.setattr(connection, "LEADER_CHECK_SECONDS", 0.01)
    monkeypatch.setattr(connection.ClusterConnection, "_confirms", hanging)
    monkeypatch.setattr(kafkalite.Store, "compact", slow)

    with kafkalite.connect(f"kafka://{server.bootstrap}") as store:
        store.compact(purge=True)
        has_waited_for_probe = probe_ended.is_set()
        returned.set()

    assert probing.is_set()
    assert not has_waited_for_probe


def test_a_probe_that_finds_another_leader_ends_the_wait() -> None:
    def deposed(*_: Any) -> bool:
        raise NotLeaderError("another broker leads")

    near, far = socket.socketpair()
    with near, far, pytest.MonkeyPatch.context() as patch:
        patch.setattr(connection, "LEADER_CHECK_SECONDS", 0.01)
        link = connection.BrokerLink(("localhost", 9092), near, "client")
        link.check_leader = deposed

        with pytest.raises(NotLeaderError):
            link.call(API_VERSIONS, ApiVersionsRequest(), Deadline(PATIENCE))


def test_a_long_request_lasts_while_its_server_responds(
    server: kafkalite.Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is sent once, however long it takes. When the server falls silent, it ends."""
    probes = threading.Semaphore(0)
    purges = []
    compact = kafkalite.Store.compact
    confirms = connection.ClusterConnection._confirms

    def counted(*arguments: Any) -> bool:
        probes.release()
        return confirms(*arguments)

    def slow(store: kafkalite.Store, *, purge: bool) -> Any:
        if not store._backend.is_remote:
            purges.append(purge)
            assert all(probes.acquire(timeout=PATIENCE) for _ in range(30))  # longer than SILENCE_TIMEOUT
        return compact(store, purge=purge)

    monkeypatch.setattr(connection, "LEADER_CHECK_SECONDS", 0.2)
    monkeypatch.setattr(connection, "SILENCE_TIMEOUT", connection.SETUP_TIMEOUT + 0.1)
    monkeypatch.setattr(connection.ClusterConnection, "_confirms", counted)
    monkeypatch.setattr(kafkalite.Store, "compact", slow)
    with kafkalite.connect(f"kafka://{server.bootstrap}") as store:
        store.compact(purge=True)
        assert purges == [True]
        with silenced(server), pytest.raises(OutcomeUnknownError):
            store.alter(max_commit_bytes=2**24)
