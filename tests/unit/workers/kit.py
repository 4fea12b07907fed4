"""A store with jobs for a worker pool."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import kafkalite


@pytest.fixture
def store(tmp_path: Path) -> Iterator[kafkalite.Store]:
    with kafkalite.connect(tmp_path / "shop.klite") as store:
        store.topic("dead")
        yield store
        assert store.check().ok


def fill(store: kafkalite.Store, *partitions: list[bytes]) -> kafkalite.Topic[bytes, Any]:
    topic = store.topic("jobs", partitions=len(partitions))
    for number, values in enumerate(partitions):
        topic.append_many(values, partition=number)
    return topic
