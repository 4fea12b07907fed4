"""The private memory of a pool's worker does not grow with its backlog."""

import random
import sys
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from kafkalite import Store
from tests.integration.workers.memory_handlers import (
    copy,
    copy_async,
    fail_once,
    handle,
    handle_slowly,
    wait_at_first_record,
)
from tests.integration.workers.worker_handlers import DIRECTORY
from tests.unit.contract.kit import blocking_only, only

pytestmark = [pytest.mark.full, pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")]

MB = 1_000_000
RECORDS = 320


def run_records(store: Store, handler: Any, **options: Any) -> None:
    store.consumer_group("g", "t").run(handler, workers=1, until="end", **options)


def run_batches(store: Store, handler: Any) -> None:
    store.consumer_group("g", "t").run_batches(handler, workers=1, until="end")


def run_jobs(store: Store, handler: Any, **options: Any) -> None:
    store.share_group("g", "t").run(handler, workers=1, until="end", **options)


POOLS = {
    "records": partial(run_records, handler=handle),
    "batches": partial(run_batches, handler=handle),
    "transactions": partial(run_records, handler=copy, transactional=True),
    "transactions-in-threads": partial(run_records, handler=copy, transactional=True, concurrency=32),
    "transactions-in-tasks": partial(run_records, handler=copy_async, transactional=True, concurrency=32),
    "keys": partial(run_records, handler=handle, ordering="key", concurrency=32),
    "keys-first-waits": partial(run_records, handler=wait_at_first_record, ordering="key", concurrency=32),
    "keys-retried": partial(run_records, handler=fail_once, ordering="key", concurrency=32, backoff=0.01),
    "jobs": partial(run_jobs, handler=handle),
    "jobs-in-tasks": partial(run_jobs, handler=handle_slowly, concurrency=500),
}


@only("file", "served", "kafka")
@blocking_only("a worker is the same for both APIs")
@pytest.mark.parametrize("partitions", [1, 64])
@pytest.mark.parametrize("content", ["random", "compressed"])
@pytest.mark.parametrize("pool", POOLS)
def test_a_worker_stays_under_200_mb_with_records_of_1_mb(
    store: Store, pool: str, content: str, partitions: int, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    if POOLS[pool].func is run_jobs and request.node.callspec.params["target"] == "kafka":
        pytest.skip("Apache Kafka cannot run the pool of a job queue")
    request.getfixturevalue("monkeypatch").setenv(DIRECTORY, str(tmp_path))
    store.topic("copies")
    if content == "random":
        topic = store.topic("t", partitions=partitions)
        value = random.randbytes(MB)
    else:
        topic = store.topic("t", partitions=partitions, compression_type="zstd")
        value = bytes(MB)
    for number in range(RECORDS):
        topic.append(value, key=b"%d" % number, partition=number % partitions)

    POOLS[pool](store)

    peak_bytes = max(map(int, (tmp_path / "peaks").read_text().split()))
    print(f"peak private memory: {peak_bytes // MB} MB")
    assert peak_bytes < 200 * MB
