"""A pool commits no record whose work its handler has only returned."""

from functools import partial
from typing import Any

import pytest

import kafkalite
from kafkalite.errors import WorkerError
from tests.integration.workers import careless_handlers as handlers
from tests.unit.workers.kit import fill, store

__all__ = ["store"]  # a fixture


@pytest.mark.gate
@pytest.mark.parametrize(
    ("kind", "method", "handler", "options"),
    [
        ("consumer_group", "run", handlers.generator, {"transactional": True}),
        ("consumer_group", "run", handlers.async_generator, {"ordering": "key", "concurrency": 2}),
        ("consumer_group", "run_batches", handlers.LazyMap(), {}),
        ("consumer_group", "run_batches", handlers.unfinished_task, {"transactional": True}),
        ("share_group", "run", partial(handlers.generator), {}),
        ("share_group", "run", handlers.unfinished_task, {"concurrency": 2}),
    ],
)
def test_returned_work_stops_the_pool_and_keeps_the_records(
    store: kafkalite.Store, kind: str, method: str, handler: Any, options: dict[str, Any]
) -> None:
    jobs = fill(store, [b"a", b"b", b"c"])
    run = getattr(getattr(store, kind)("g", jobs), method)

    with pytest.raises(WorkerError, match="'jobs', partition 0"):
        run(handler, retries=0, dead_letter="dead", until="end", **options)

    with getattr(store, kind)("g", jobs) as group:
        assert sorted(record.value for record in group.records(until="end")) == [b"a", b"b", b"c"]
