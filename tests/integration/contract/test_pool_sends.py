"""A failed send belongs to the attempt that made it, wherever the handler has run."""

from functools import partial
from typing import Any

import pytest

from kafkalite import Store
from kafkalite.errors import WorkerError
from tests.integration.workers import sending_handlers as handlers
from tests.unit.contract.kit import blocking_only, only

pytestmark = [blocking_only("the handlers run in other processes"), only("file", "served")]
both_kinds = pytest.mark.parametrize("kind", ["consumer_group", "share_group"])
all_handlers = pytest.mark.parametrize("handler", ["blocking", "to_thread", "concurrent"])


def run_pool(store: Store, kind: str, handler: str, lifespan: Any, inputs: list[bytes], **options: Any) -> None:
    store.topic("out")
    store.topic("in").append_many(inputs, keys=[b"key"] * len(inputs))
    group = getattr(store, kind)("stage", "in")
    options = {"concurrency": 3, "retries": 1, "backoff": 0.01, "dead_letter": store.topic("dead")} | options
    group.run(getattr(handlers, handler), lifespan=lifespan, until="end", **options)


def lifespan_of(handler: str, target: str) -> Any:
    return partial(handlers.async_producer if handler == "concurrent" else handlers.blocking_producer, target)


def values(store: Store, topic: str) -> list[Any]:
    return [record.value for record in store.topic(topic).read()]


@both_kinds
@all_handlers
def test_an_ignored_failure_has_no_grace_period(store: Store, target: str, kind: str, handler: str) -> None:
    with pytest.raises(WorkerError, match="doomed-1"):
        run_pool(store, kind, handler, lifespan_of(handler, target), [b"1", b"ignore", b"3"])

    with getattr(store, kind)("stage", "in") as group:
        assert b"ignore" in [record.value for record in group.records(until="end")]


@pytest.mark.gate
@both_kinds
@all_handlers
def test_a_handler_may_raise_or_take_the_error(store: Store, target: str, kind: str, handler: str) -> None:
    run_pool(store, kind, handler, lifespan_of(handler, target), [b"1", b"raise", b"take", b"4"])

    assert sorted(values(store, "out")) == [b"1", b"4"]
    assert values(store, "dead") == [b"raise"]


@pytest.mark.gate
@pytest.mark.parametrize(("handler", "concurrency"), [("blocking", 1), ("to_thread", 3), ("in_plain_thread", 3)])
def test_no_output_of_a_key_overtakes_a_failed_send(store: Store, target: str, handler: str, concurrency: int) -> None:
    lifespan = partial(handlers.blocking_producer, target, grace_seconds=0.1)
    inputs = [b"1", b"ignore", b"3"]

    with pytest.raises(WorkerError):
        run_pool(store, "consumer_group", handler, lifespan, inputs, ordering="key", concurrency=concurrency)

    assert values(store, "out") == [b"1"]


def test_a_record_with_a_failed_send_is_not_stored_as_finished(store: Store, target: str) -> None:
    lifespan = partial(handlers.blocking_producer, target, grace_seconds=0.1)
    store.topic("in").append(b"defer", key=b"waiting")

    with pytest.raises(WorkerError):
        run_pool(store, "consumer_group", "in_plain_thread", lifespan, [b"ignore"], ordering="key")
    (info,) = store.admin.groups("stage")

    assert info.partitions[0].committed == 0
    assert "kafkalite finished" not in info.partitions[0].metadata
