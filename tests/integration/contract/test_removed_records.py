"""A program that has not configured logging is told that retention has removed its records."""

import subprocess
import sys
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import WorkerError
from tests.integration.workers import worker_handlers as handlers
from tests.unit.contract.kit import blocking_only, only

PROGRAM = """
import sys
import kafkalite
from kafkalite.mirror import Mirror

def handle(record):
    pass

if __name__ == "__main__":
    with kafkalite.connect(sys.argv[1]) as store:
        {statement}
"""
STATEMENTS = {
    "group": "with store.consumer_group('g', 't') as group: list(group.records(until='end'))",
    "queue": "with store.share_group('g', 't') as group: list(group.records(until='end'))",
    "group_pool": "store.consumer_group('g', 't').run(handle, workers=2, until='end')",
    "queue_pool": "store.share_group('g', 't').run(handle, workers=2, until='end')",
    "mirror": "Mirror(sys.argv[1], 'copy.klite').run(until='end')",
}


@pytest.mark.full
@only("file", "served")
@blocking_only("another process reads")
@pytest.mark.parametrize("reader", STATEMENTS)
def test_the_warning_reaches_standard_error(store: kafkalite.Store, target: str, tmp_path: Path, reader: str) -> None:
    program = tmp_path / "program.py"
    program.write_text(PROGRAM.format(statement=STATEMENTS[reader]))
    command = [sys.executable, str(program), target]
    topic = store.topic("t")
    topic.append(b"read", timestamp_ms=1)
    subprocess.run(command, cwd=tmp_path, check=True)
    for _ in range(3):
        topic.append(b"unread", timestamp_ms=1)
    topic.alter(retention_ms=1000)
    store.compact()

    result = subprocess.run(command, cwd=tmp_path, check=True, capture_output=True, text=True)

    assert result.stderr.count("offsets 1 to 3 were removed") == 1


@pytest.mark.full
@only("file", "served")
@blocking_only("asyncio has no `run`")
def test_a_pool_that_may_not_skip_records_fails(store: kafkalite.Store) -> None:
    topic = store.topic("t")
    topic.append_many([b"x"] * 10)
    store.admin.alter_offsets("g", {kafkalite.TopicPartition("t", 0): 2})
    topic.delete_records({0: 8})
    group = store.consumer_group("g", topic, auto_offset_reset="error")

    with pytest.raises(WorkerError, match="2 to 7"):
        group.run(handlers.handle, workers=1, until="end")
