"""A transaction's reads are checked: also when its block ends elsewhere, when it raises, and in a task."""

import asyncio
import sys
from collections.abc import AsyncIterator, Callable, Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from contextvars import Context, copy_context
from typing import Any
from unittest import mock

import pytest

from kafkalite import KafkaliteError, KafkaTimeoutError, OffsetConflictError, Store, TransactionStateError, aio
from kafkalite.storage.engine import Engine
from kafkalite.tasks import TaskContext, Tasks
from tests.kit import do_nothing
from tests.kit.awaiting import Awaiting
from tests.kit.table import check_each
from tests.unit.contract.kit import blocking_only, only
from tests.unit.guarantees.kit import KEY, NEIGHBOR_KEY, OTHER_KEY, Scene, Site, values
from tests.unit.guarantees.promises_kit import write_concurrently
from tests.unit.guarantees.table_kit import LOOKUP, ROWS, SCAN, Records, Row


class InsufficientFundsError(Exception):
    """How a program refuses a command."""


def rows_with(site: Site, rule: object) -> list[Row]:
    return [row for row in ROWS if row.rule is rule and row.class_name != "Transaction" and row.applies_to(site)]


def read_and_raise(scene: Scene, read: Callable[[Scene], object], changes: Records, error: BaseException) -> None:
    with scene.store.transaction() as tx:
        read(scene)
        tx.send(scene.other_name, b"null")
        write_concurrently(scene, changes)
        raise error


def look_up(scene: Scene) -> object:
    return scene.topic.get(KEY)


# A block that ends in another context


def enter_in_new_context(transaction: Any) -> None:
    """Do what FastAPI does with a dependency. With asyncio, each task has a context of its own."""
    if isinstance(transaction, Awaiting):
        transaction.loop.call(lambda: asyncio.create_task(transaction.wrapped.__aenter__()))
    else:
        copy_context().run(transaction.__enter__)


def test_a_block_that_ends_in_another_context_aborts(store: Any) -> None:
    balances = store.topic("balances", key=str, value=int, key_index=True)
    balances.append(100, key="alice")
    requests = [store.transaction(), store.transaction()]
    for tx in requests:
        enter_in_new_context(tx)
        tx.send(balances, balances.get("alice").value - 80, key="alice")

    for tx in requests:
        with pytest.raises(TransactionStateError):
            tx.__exit__(None, None, None)

    assert values(balances.read()) == [100]


@blocking_only("the next test has an asynchronous generator")
def test_a_generator_that_is_resumed_in_another_context_cannot_commit(store: Store) -> None:
    orders = store.topic("orders", value=str)

    def place_order() -> Iterator[None]:
        with store.transaction() as tx:
            tx.send(orders, "tea")
            yield

    steps = place_order()
    copy_context().run(next, steps)

    with pytest.raises(TransactionStateError):
        copy_context().run(next, steps, None)

    assert values(orders.read()) == []


@pytest.mark.real_time
def test_an_asynchronous_generator_that_is_resumed_in_another_task_cannot_commit(target: str) -> None:
    async def stream() -> list[str]:
        async with aio.connect(target) as store:
            orders = await store.topic("orders", value=str)

            async def place_order() -> AsyncIterator[None]:
                async with store.transaction() as tx:
                    await tx.send(orders, "tea")
                    yield

            steps = place_order()
            await asyncio.ensure_future(anext(steps))
            with pytest.raises(TransactionStateError):
                await asyncio.ensure_future(anext(steps, None))

            return [record.value async for record in orders.read()]

    assert asyncio.run(stream()) == []


@blocking_only("the next test has tasks")
def test_threads_may_use_the_transaction(store: Store) -> None:
    table = store.topic("table", key=int, value=int, key_index=True)

    def insert(key: int) -> None:
        assert tx.get(table, key) is None
        tx.send(table, key, key=key)

    with store.transaction() as tx, ThreadPoolExecutor(2) as threads:
        list(threads.map(lambda key: Context().run(insert, key), range(4)))

    assert sorted(values(table.read())) == [0, 1, 2, 3]


@pytest.mark.real_time
def test_tasks_and_their_threads_may_use_the_transaction(target: str) -> None:
    async def insert() -> list[int]:
        async with aio.connect(target) as store:
            numbers = await store.topic("numbers", value=int)

            async with store.transaction() as tx:

                async def send(number: int) -> None:
                    await tx.send(numbers, number)

                await asyncio.gather(
                    send(0), send(1), tx.apply(lambda blocking: blocking.send("numbers", (2).to_bytes(8)))
                )

            return [record.value async for record in numbers.read()]

    assert sorted(asyncio.run(insert())) == [0, 1, 2]


def executed_lines(call: Callable[[], object]) -> int:
    count = 0

    def trace(_frame: object, event: str, _argument: object) -> Any:
        nonlocal count
        if event == "line":
            count += 1
        return trace

    earlier_trace = sys.gettrace()
    sys.settrace(trace)
    try:
        call()
    finally:
        sys.settrace(earlier_trace)
    return count


@only("file")
@blocking_only("it counts the lines of one thread")
def test_a_suspended_autocommit_block_is_cheap_or_refused(site: Site) -> None:
    topic = site.store.topic("topic")

    def send() -> None:
        site.lingering.send(topic, b"")

    def log() -> Generator[None]:
        with site.store.autocommit():
            yield

    send()
    usual_lines = executed_lines(send)

    with closing(log()) as suspended, suppress(TransactionStateError):
        next(suspended)

        assert executed_lines(send) < 2 * usual_lines


# An exception in a block


def test_an_exception_after_an_outdated_lookup_becomes_a_conflict(site: Site) -> None:
    def check(row: Row) -> None:
        refusal = InsufficientFundsError()
        with site.scene() as scene:
            with pytest.raises(OffsetConflictError) as raised:
                read_and_raise(scene, row.call, Records.SAME_KEY, refusal)

            assert raised.value.__cause__ is refusal
            assert len(list(scene.other_topic.read())) == 1

    check_each(rows_with(site, LOOKUP), check)


def test_a_repeated_command_is_not_refused_after_it_has_succeeded(store: Any, owner: Store) -> None:
    def open_topics(connection: Any) -> tuple[Any, Any]:
        events = connection.topic("events", key=str, value=int, key_index=True)
        return events, connection.topic("commands", key=str, key_index=True)

    def withdraw(connection: Any, pause: Callable[[], object]) -> str:
        events, commands = open_topics(connection)
        while True:
            with suppress(OffsetConflictError), connection.transaction() as tx:
                if tx.get(commands, "request") is not None:
                    return "already done"
                pause()
                if sum(values(events.read(key="alice"))) < 70:
                    raise InsufficientFundsError
                tx.send(events, -70, key="alice")
                tx.send(commands, b"", key="request")
                return "done"

    events, _ = open_topics(owner)
    events.append(100, key="alice")

    answer = withdraw(store, pause=lambda: Context().run(withdraw, owner, do_nothing))

    assert answer == "already done"
    assert values(events.read()) == [100, -70]


def test_other_exceptions_leave_the_block_unchanged(site: Site) -> None:
    def check(read: Callable[[Scene], object], changes: Records, error: BaseException) -> None:
        with site.scene() as scene, pytest.raises(type(error)) as raised:
            read_and_raise(scene, read, changes, error)

        assert raised.value is error

    rows = [
        (look_up, Records.OTHER_KEY, InsufficientFundsError("the lookup is current")),
        (look_up, Records.SAME_KEY, KafkaliteError("it is kafkalite's own")),
        (look_up, Records.SAME_KEY, SystemExit("it is no Exception")),
        (lambda scene: list(scene.topic.read()), Records.TOPIC, InsufficientFundsError("only a scan is outdated")),
    ]
    check_each(rows, check)


@only("file")
def test_the_original_exception_passes_if_the_check_fails(site: Site) -> None:
    def refuse(scene: Scene, outage: ExitStack) -> None:
        with scene.store.transaction():
            look_up(scene)
            write_concurrently(scene, Records.SAME_KEY)
            for name in ("read", "read_index", "snapshot"):
                outage.enter_context(mock.patch.object(Engine, name, side_effect=KafkaTimeoutError("no answer")))
            raise InsufficientFundsError

    with site.scene() as scene, ExitStack() as outage, pytest.raises(InsufficientFundsError):
        refuse(scene, outage)


# Deletions


def conflicts(site: Site, read: Callable[[Scene], object], delete: Callable[[Scene], object]) -> bool:
    with site.scene() as scene:
        try:
            with site.store.transaction() as tx:
                read(scene)
                tx.send(scene.other_name, b"null")
                with site.owner.autocommit():
                    delete(scene)
        except OffsetConflictError:
            return True
    return False


DELETIONS: dict[str, Callable[[Scene], object]] = {
    "first key": lambda scene: scene.owned_topic.delete_key(KEY),
    "last key": lambda scene: scene.owned_topic.delete_key(NEIGHBOR_KEY),
    "records": lambda scene: scene.owned_topic.delete_records({0: 1}),
}
"""Deletions in partition 0."""


@pytest.mark.parametrize("deletion", DELETIONS)
def test_a_scan_conflicts_with_a_deletion_in_what_it_has_read(site: Site, deletion: str) -> None:
    def check(row: Row) -> None:
        assert conflicts(site, row.call, DELETIONS[deletion])

    check_each(rows_with(site, SCAN), check)


def test_a_scan_does_not_conflict_with_deletions_elsewhere(site: Site) -> None:
    def check(read: Callable[[Scene], object], delete: Callable[[Scene], object]) -> None:
        assert not conflicts(site, read, delete)

    rows = [
        (
            lambda s: list(s.topic.read()),
            lambda s: s.owned_other_topic.delete_records(s.owned_other_topic.end_offsets()),
        ),
        (lambda s: list(s.topic.read(0)), lambda s: s.owned_topic.delete_records({1: 1})),
        (lambda s: list(s.topic.read(0)), lambda s: s.owned_topic.delete_key(OTHER_KEY)),
        (lambda s: list(s.topic.read(0, start=1)), lambda s: s.owned_topic.delete_records({0: 1})),
    ]
    check_each(rows, check)


# Scans in a task


@pytest.fixture
def app(target: str) -> Iterator[Tasks]:
    with closing(Tasks(target)) as app:
        yield app


def append_as_another_writer(owner: Store, name: str, value: str, key: str) -> None:
    """A task's own direct writes never make it conflict, so this one has an empty context."""
    Context().run(owner.topic(name, key=str, value=str).append, value, key=key)


@pytest.mark.real_time
@pytest.mark.parametrize("is_async", [False, True])
def test_the_scan_of_a_task_is_checked_if_it_sends_to_that_topic(app: Tasks, owner: Store, *, is_async: bool) -> None:
    seats = app.store.topic("seats", key=str, value=str, key_index=True)

    def sell(context: TaskContext) -> None:
        if "12A" not in {record.key for record in seats.items()}:
            append_as_another_writer(owner, "seats", "bob", "12A")
            context.transaction.send(seats, "alice", key="12A")

    async def sell_in_coroutine(context: TaskContext) -> None:
        sell(context)

    result = app.task(takes_context=True, name="sell")(sell_in_coroutine if is_async else sell).enqueue()
    app.run_due()

    assert result.get(timeout=0) is None
    assert values(seats.read()) == ["bob"]


@pytest.mark.real_time
def test_a_task_that_scans_a_busy_topic_and_writes_elsewhere_finishes(app: Tasks, owner: Store) -> None:
    clicks = app.store.topic("clicks", key=str, value=str)
    reports = app.store.topic("reports", value=int)

    @app.task(takes_context=True, name="report")
    def report(context: TaskContext) -> None:
        count = len(list(clicks.read()))
        append_as_another_writer(owner, "clicks", "home", "alice")
        context.transaction.send(reports, count)

    report.enqueue()
    attempt_count = app.run_due()

    assert attempt_count == 1
    assert values(reports.read()) == [0]


@blocking_only("asyncio finds the columns in a thread")
def test_the_columns_of_a_streaming_query_are_found_outside_the_transaction(store: Store) -> None:
    pytest.importorskip("duckdb")
    orders = store.topic("orders", value=dict)
    orders.append({"item": "tea"})
    result = store.sql("SELECT item FROM orders EMIT CHANGES")

    with store.transaction() as tx:
        tx.send(orders, {"item": "cake"})

        assert result.columns == ("item",)
