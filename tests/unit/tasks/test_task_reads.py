"""In a task that takes a context, a read by key goes through `context.transaction`."""

from collections.abc import Callable, Iterator
from contextvars import Context
from typing import Any

import pytest

from kafkalite import Store
from kafkalite.errors import TaskFailedError
from kafkalite.tasks import TaskContext, Tasks
from tests.unit.contract.kit import Table, table_of, value_of

pytestmark = [pytest.mark.store("file"), pytest.mark.real_time]


@pytest.fixture
def app(store: Store) -> Iterator[Tasks]:
    app = Tasks(store.path)
    yield app
    app.close()


@pytest.fixture
def counts(app: Tasks) -> Table:
    return table_of(app.store)


def count_runs(app: Tasks, work: Callable[[TaskContext], object]) -> int:
    """Run a task until it has succeeded, and return how often its function was called."""
    runs = []

    @app.task(name="work", takes_context=True)
    def task(context: TaskContext) -> None:
        runs.append(context.attempt)
        work(context)

    result = task.enqueue()
    app.run_due()
    result.get(timeout=0)
    return len(runs)


def write_elsewhere(counts: Table, context: TaskContext) -> None:
    """In a task's first run, write as another thread would."""
    if not context.state.reruns:
        Context().run(counts.append, 10, key="a")


@pytest.mark.parametrize("is_history", [False, True])
def test_a_changed_key_makes_a_task_that_sends_run_again(app: Tasks, counts: Table, is_history: bool) -> None:
    counts.append(0, key="a")

    def increment(context: TaskContext) -> None:
        record: Any = list(counts.read(key="a"))[-1] if is_history else counts.get("a")
        write_elsewhere(counts, context)
        context.transaction.send(counts, record.value + 1, key="a")

    assert count_runs(app, increment) == 2
    assert value_of(counts.get("a")) == 11


def test_an_async_task_reads_through_its_transaction(app: Tasks, counts: Table) -> None:
    @app.task(name="work", takes_context=True)
    async def task(context: TaskContext) -> list[int]:
        context.transaction.send(counts, 1, key="a")
        async_counts = await app.astore.topic("counts", key=str, value=int)
        history = [record.value async for record in async_counts.read(key="a")]
        return [value_of(await async_counts.get("a")), *history]

    result = task.enqueue()
    app.run_due()

    assert result.get(timeout=0) == [1, 1]


def test_a_task_that_sends_nothing_sees_changes_and_runs_once(app: Tasks, counts: Table) -> None:
    def wait_for_change(context: TaskContext) -> None:
        assert counts.get("a") is None
        write_elsewhere(counts, context)
        assert value_of(counts.get("a")) == 10

    assert count_runs(app, wait_for_change) == 1


@pytest.mark.parametrize("has_other_writer", [False, True])
@pytest.mark.parametrize("way", ["append", "append_many", "autocommit", "transaction", "send", "send_many"])
def test_only_the_writes_of_others_make_a_task_conflict(
    app: Tasks, counts: Table, way: str, has_other_writer: bool
) -> None:
    def write_directly() -> None:
        if way == "append":
            counts.append(1, key="a")
        elif way == "append_many":
            counts.append_many([0, 1], keys=["a", "a"])
        elif way == "autocommit":
            with app.store.autocommit():
                counts.append(1, key="a")
        elif way == "transaction":
            with app.store.transaction() as tx:
                tx.send(counts, 1, key="a")
        elif way == "send":
            producer.send(counts, 1, key="a")
        else:
            producer.send_many(counts, [0, 1], keys=["a", "a"])

    def work(context: TaskContext) -> None:
        counts.get("a")
        write_directly()
        assert value_of(context.transaction.get(counts, "a")) == 1
        if has_other_writer:
            write_elsewhere(counts, context)
        context.transaction.send(counts, 2, key="b")

    with app.store.producer() as producer:
        assert count_runs(app, work) == (2 if has_other_writer else 1)


def test_a_task_may_delete_a_key_that_it_has_read(app: Tasks, counts: Table) -> None:
    counts.append(0, key="a")

    def work(context: TaskContext) -> None:
        counts.get("a")
        counts.delete_key("a")
        context.transaction.send(counts, 2, key="b")

    assert count_runs(app, work) == 1


def test_a_task_may_scan_and_read_keys_without_an_index(app: Tasks) -> None:
    log = app.store.topic("log")

    def work(context: TaskContext) -> None:
        context.transaction.send(log, b"", key=b"a")
        assert list(log.read()) == []
        assert list(log.read(key=b"a")) == []

    assert count_runs(app, work) == 1


@pytest.mark.parametrize("read", ["scan", "scan after the send", "sql"])
def test_a_task_runs_again_if_a_topic_that_it_scans_and_sends_to_has_grown(
    app: Tasks, counts: Table, read: str
) -> None:
    counts.append(0, key="b")

    def work(context: TaskContext) -> None:
        if read == "scan after the send":
            context.transaction.send(counts, 1, key="c")
        list(app.store.sql(f'SELECT count(*) FROM "{counts.name}"') if read == "sql" else counts.read())
        write_elsewhere(counts, context)
        context.transaction.send(counts, 1, key="d")

    assert count_runs(app, work) == 2


def test_a_task_that_scans_and_then_writes_both_ways_is_refused(app: Tasks, counts: Table) -> None:
    def work(context: TaskContext) -> None:
        list(counts.read())
        counts.append(1, key="a")
        context.transaction.send(counts, 2, key="b")

    with pytest.raises(TaskFailedError, match="both directly and through"):
        count_runs(app, work)
    assert counts.get("b") is None


def test_listing_tasks_in_a_transaction_adds_no_precondition(app: Tasks, counts: Table) -> None:
    task = app.task(name="notify")(lambda: None)

    with app.store.transaction() as tx:
        task.using(transaction=tx).enqueue()
        assert list(app.find()) == []
        with app.store.autocommit():
            task.enqueue()
        tx.send(counts, 1, key="a")

    assert len(list(app.find())) == 2
