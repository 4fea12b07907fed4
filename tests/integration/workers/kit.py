"""Runs worker pools on both kinds of group, and reads their dead letters."""

from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.workers import PoolStatus, pool
from tests.integration.workers.worker_handlers import DIRECTORY

both_kinds = pytest.mark.parametrize("is_queue", [False, True], ids=["consumer", "share"])


@pytest.fixture(autouse=True)
def _event_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(DIRECTORY, str(tmp_path))


def run(store: kafkalite.Store, handler: Any, *, is_queue: bool, attempts: int = 3, **options: Any) -> PoolStatus:
    """Run the group "g" on the topic "jobs", by default to its end."""
    options = {"until": "end", "retries": attempts - 1, "backoff": 0.01, "dead_letter": "dead"} | options
    if is_queue:
        return pool.run(store.share_group("g", "jobs"), handler, **options)
    return pool.run(store.consumer_group("g", "jobs"), handler, **options)


def letters(store: kafkalite.Store) -> dict[bytes | None, str]:
    return {letter.value: headers(letter).get("message", "") for letter in store.topic("dead").read()}


def headers(letter: kafkalite.Record[Any, Any]) -> dict[str, str]:
    prefix = "_dlq.errors."
    return {
        name.removeprefix(prefix): (text or b"").decode() for name, text in letter.headers if name.startswith(prefix)
    }
