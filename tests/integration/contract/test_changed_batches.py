"""Changing a batch or its values has no effect on what is committed, retried or sent to the dead letters."""

from typing import Any

import pytest

from kafkalite import JSON, Store
from tests.integration.contract.kit import numbers
from tests.integration.workers import careless_handlers as handlers
from tests.unit.contract.kit import blocking_only, only

pytestmark = only("file", "served")


def fill(store: Store) -> Any:
    jobs = store.topic("jobs", value=JSON, key_index=True)
    for key in numbers(20):
        jobs.append({"number": int(key)}, key=key, headers={"id": key})
        jobs.append({}, key=b"gap")
    jobs.delete_key(b"gap")  # Without gaps, the offsets of a batch are an immutable range.
    return jobs


@pytest.mark.gate
@blocking_only("the handler runs in another process")
def test_a_pool_ignores_changes_of_a_batch(store: Store) -> None:
    out = store.topic("out")
    dead = store.topic("dead", value=JSON)
    group = store.consumer_group("g", fill(store))

    group.run_batches(handlers.copy_and_change, transactional=True, retries=0, dead_letter=dead, until="end")

    assert [record.value for record in out.read()] == [key for key in numbers(20) if key != b"3"]
    (letter,) = dead.read()
    assert letter.key == b"3"
    assert letter.value == {"number": 3}
    assert dict(letter.headers)["id"] == b"3"


def test_a_loop_ignores_changes_of_a_batch(store: Store) -> None:
    jobs = fill(store)

    with store.consumer_group("g", jobs, enable_auto_commit=False) as group:
        batch = next(group.batches(max_records=20, max_wait=60))
        keys = list(batch.keys)
        handlers.change_lists(batch)
        group.commit()
    with store.consumer_group("g", jobs) as group:
        keys += [record.key for record in group.records(until="end")]

    assert keys == numbers(20)
