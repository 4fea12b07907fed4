"""What the tests of golden stores share."""

import pytest

from kafkalite import Store
from kafkalite.system import clock
from tests.kit.golden_stores import NOW_MS


def set_time(monkeypatch: pytest.MonkeyPatch, hours: int) -> None:
    """Stop the wall clock, this many hours after the stores were written."""
    monkeypatch.setattr(clock, "wall_ns", lambda: (NOW_MS + hours * 3_600_000) * 1_000_000)


def values(store: Store, topic: str) -> list[bytes | None]:
    return [record.value for record in store.topic(topic, create=False).read()]
