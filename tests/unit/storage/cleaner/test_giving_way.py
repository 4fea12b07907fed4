"""The write lock is not fair, so the cleaner pauses between its transactions, and appends can go first."""

from typing import Any

import pytest

from kafkalite import Store
from kafkalite.api.store import engine_of
from kafkalite.storage.cleaner import changed_logs
from kafkalite.system import clock

pytestmark = pytest.mark.store("file", durability="interval")

BATCH_COUNT = 50


def test_an_append_fits_between_any_two_transactions_that_count_batches(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    topic = store.topic("t")
    for _ in range(BATCH_COUNT):
        topic.append(b"early")
    process_chunk = changed_logs._UpdatePass.process_chunk
    steps = []

    def record_chunk(*arguments: Any) -> int | None:
        steps.append("transaction")
        return process_chunk(*arguments)

    def append_during_pause(_seconds: float) -> None:
        topic.append(b"meanwhile")
        steps.append("append")

    with monkeypatch.context() as patches:
        patches.setattr(changed_logs, "ROWS_PER_CHUNK", BATCH_COUNT // 5)
        patches.setattr(changed_logs._UpdatePass, "process_chunk", record_chunk)
        patches.setattr(clock, "sleep", append_during_pause)
        changed_logs.update(engine_of(store))

    pause_count = steps.count("append")
    assert pause_count >= 4
    assert steps == ["transaction", *["append", "transaction"] * pause_count]
