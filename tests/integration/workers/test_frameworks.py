"""What a pool offers to frameworks: names of jobs, time limits, and a function that ends it."""

import asyncio
import re
import time
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite.errors import WorkerError
from kafkalite.workers import time_limit
from kafkalite.workers.framework import FrameworkRules, PoolControl, run_pool
from tests.integration.workers.kit import both_kinds, run
from tests.kit.procs import is_running
from tests.unit.workers.kit import fill, store

__all__ = ["store"]


def name_of(record: Any) -> str:
    return f"job {record.value.decode()}"


def limited(record: Any) -> None:
    with time_limit(600), time_limit(0.2 if record.value == b"slow" else None):
        time.sleep(600 * (record.value == b"slow"))


async def limited_in_thread(record: Any) -> None:
    await asyncio.to_thread(limited, record)


@both_kinds
@pytest.mark.parametrize("handler", [limited, limited_in_thread])
def test_a_time_limit_is_reported_by_name_before_the_kill(
    store: kafkalite.Store, is_queue: bool, handler: Any, caplog: pytest.LogCaptureFixture
) -> None:
    fill(store, [b"a", b"slow"])
    reported = []
    names = set()

    group = store.share_group("g", "jobs") if is_queue else store.consumer_group("g", "jobs")

    def record_timeout(name: str, pid: int, stack: str) -> None:
        assert "in limited" in stack
        assert is_running(pid)
        reported.append(name)
        group.stop()

    framework = Mock(rules=FrameworkRules(name_of, max_crashes=5), control=PoolControl(), record_timeout=record_timeout)
    run_pool(
        group,
        handler,
        framework=framework,
        dead_letter="dead",
        watch_seconds=0,
        watch=lambda status: names.add(status.workers[0].job_name),
    )

    assert reported == ["job slow"]
    assert "job slow" in names
    assert re.search(r"job slow timed out .* 0\.2 s", caplog.text)
    assert not any(
        "offset" in log_record.getMessage() for log_record in caplog.records if log_record.name == "kafkalite.workers"
    )


@both_kinds
@pytest.mark.needs("signals")  # Windows cannot remove a working directory
def test_a_pool_whose_directory_was_removed_says_so(
    store: kafkalite.Store, is_queue: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(store, [b"a"])
    (release := tmp_path / "release").mkdir()
    monkeypatch.chdir(release)
    release.rmdir()
    with pytest.raises(WorkerError, match="working directory"):
        run(store, limited, is_queue=is_queue)
