"""Which code a transaction encloses: tasks, threads, frameworks and log handlers, but not kafkalite's own work."""

import asyncio
import logging
import threading
from collections.abc import AsyncIterator, Iterator
from contextvars import copy_context
from functools import partial
from typing import Annotated, Any

import pytest

from kafkalite import Store, aio
from kafkalite.errors import TransactionStateError
from kafkalite.tasks import TaskContext, Tasks

pytestmark = pytest.mark.store("file")


def values(topic: Any) -> list[Any]:
    return [record.value for record in topic.read()]


def test_a_block_that_ends_in_another_context_frees_the_first(store: Store) -> None:
    log = store.topic("log")
    tx = store.transaction()
    first_context = copy_context()

    first_context.run(tx.__enter__)
    with pytest.raises(TransactionStateError, match="another context"):
        copy_context().run(tx.__exit__, None, None, None)
    first_context.run(log.append, b"free")

    assert values(log) == [b"free"]


def test_a_log_handler_that_appends_is_told_about_autocommit(store: Store) -> None:
    log = store.topic("log", value=str)

    class TopicHandler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            log.append(record.getMessage())

    with store.transaction(), pytest.raises(TransactionStateError, match="autocommit"):
        TopicHandler().handle(logging.makeLogRecord({"msg": "refused"}))


@pytest.mark.real_time
def test_a_block_encloses_the_tasks_that_it_starts_until_it_ends(store: Store) -> None:
    async def write() -> None:
        async with aio.connect(store.path) as astore, astore.producer() as producer:
            log = await astore.topic("log", value=str)
            sibling = asyncio.create_task(log.append("sibling"))
            async with producer.transaction():
                await sibling
                with pytest.raises(TransactionStateError):
                    await asyncio.gather(log.append("child"))
                with pytest.raises(TransactionStateError):
                    await asyncio.to_thread(store.topic("log", value=str).append, "thread")
                async with astore.autocommit():
                    await log.append("on purpose")
                outliving = asyncio.create_task(log.append("outliving"))
            await outliving

    asyncio.run(write())

    assert values(store.topic("log", value=str)) == ["sibling", "on purpose", "outliving"]


@pytest.mark.real_time
def test_callbacks_and_own_threads_are_free_where_threads_inherit_the_context(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    start = threading.Thread.start

    def start_with_context(thread: Any) -> None:
        """Do what Python 3.14 does with `-X thread_inherit_context`."""
        thread.run = partial(copy_context().run, thread.run)
        start(thread)

    async def write() -> None:
        async with aio.connect(store.path) as astore, astore.transaction():
            table = await astore.topic("table", key_index=True)
            with astore.autocommit():
                await table.delete_key(b"a")

    monkeypatch.setattr(threading.Thread, "start", start_with_context)
    log = store.topic("log", value=str)
    group = store.consumer_group(
        "g", log, on_assigned=lambda *_: log.append("assigned"), on_revoked=lambda *_: log.append("revoked")
    )

    asyncio.run(write())
    with store.producer() as producer:
        delivery = producer.send(log, "sent")
        with store.transaction(), group:
            delivery.add_done_callback(lambda _: log.append("delivered"))
            producer.flush()

    assert values(log) == ["sent", "assigned", "delivered", "revoked"]


@pytest.mark.real_time
def test_fastapi_dependencies_cause_no_wrong_refusal(store: Store) -> None:
    fastapi = pytest.importorskip("fastapi")
    httpx = pytest.importorskip("httpx2")
    events = store.topic("events", value=int)
    app = fastapi.FastAPI()

    def blocking_transaction() -> Iterator[object]:
        with store.transaction() as tx:
            yield tx

    async def async_transaction() -> AsyncIterator[object]:
        async with app.state.store.transaction() as tx:
            yield tx

    def blocking(value: int, tx: Annotated[Any, fastapi.Depends(blocking_transaction)]) -> None:
        tx.send(events, value)

    async def asynchronous(value: int, tx: Annotated[Any, fastapi.Depends(async_transaction)]) -> None:
        await asyncio.sleep(0)
        await tx.send(events, value)

    def direct(value: int) -> None:
        events.append(value)

    for number, endpoint in enumerate((blocking, asynchronous, direct)):
        app.post(f"/{number}")(endpoint)

    async def request_all() -> None:
        client = httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://test")
        async with aio.connect(store.path) as app.state.store, client:
            requests = [client.post(f"/{value % 3}?value={value}") for value in range(30)]
            for request in requests[:6]:
                await request
            await asyncio.gather(*requests[6:])

    asyncio.run(request_all())

    assert sorted(values(events)) == list(range(30))


@pytest.fixture
def app(store: Store) -> Iterator[Tasks]:
    app = Tasks(store.path)
    yield app
    app.close()


@pytest.mark.real_time
def test_a_change_of_a_task_is_refused(store: Store, app: Tasks) -> None:
    task = app.task(name="notify")(lambda: None)

    # The first call also opens the application's store.
    with store.transaction(), pytest.raises(TransactionStateError, match="using"):
        asyncio.run(task.aenqueue())

    result = task.enqueue()
    with store.transaction():
        for change in (task.enqueue, task.using(unique="a").enqueue, result.cancel, result.retry, app.run_due):
            with pytest.raises(TransactionStateError):
                change()
        for async_change in (task.aenqueue, result.acancel):
            with pytest.raises(TransactionStateError):
                asyncio.run(async_change())

    assert [state.status for state in app.find()] == ["READY"]


def test_the_status_of_a_task_is_not_read_through_a_transaction(store: Store, app: Tasks) -> None:
    result = app.task(name="notify")(lambda: None).enqueue()

    with store.transaction():
        statuses = [result.status]
        with store.autocommit():
            app.run_due()
        statuses.append(result.status)

    assert statuses == ["READY", "SUCCESSFUL"]


def test_a_task_may_write_directly(app: Tasks) -> None:
    log = app.store.topic("log", value=str)

    @app.task(takes_context=True)
    def work(context: TaskContext) -> None:
        context.transaction.send(log, "result")
        log.append("progress")

    work.enqueue()
    app.run_due()

    assert values(log) == ["progress", "result"]
