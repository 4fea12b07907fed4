"""The private memory of a pool's worker does not grow with its backlog."""

import random
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from kafkalite import Store
from tests.integration.workers.memory_handlers import handle
from tests.integration.workers.worker_handlers import DIRECTORY
from tests.unit.contract.kit import blocking_only, only

pytestmark = [pytest.mark.full, pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")]

MB = 1_000_000
RECORDS = 320
POOLS: dict[str, Callable[[Store], object]] = {
    "records": lambda store: store.consumer_group("g", "t").run(handle, workers=1, until="end"),
    "jobs": lambda store: store.share_group("g", "t").run(handle, workers=1, until="end"),
}


@only("file", "served", "kafka")
@blocking_only("a worker is the same for both APIs")
@pytest.mark.parametrize("partitions", [1, 64])
@pytest.mark.parametrize("content", ["random", "compressed"])
@pytest.mark.parametrize("pool", POOLS)
def test_a_worker_stays_under_200_mb_with_records_of_1_mb(
    store: Store, pool: str, content: str, partitions: int, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    if pool == "jobs" and request.node.callspec.params["target"] == "kafka":
        pytest.skip("Apache Kafka cannot run the pool of a job queue")
    request.getfixturevalue("monkeypatch").setenv(DIRECTORY, str(tmp_path))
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
