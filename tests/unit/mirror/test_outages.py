"""A mirror pauses longer and longer while its target is down."""

from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import Store
from kafkalite.errors import KafkaTimeoutError
from kafkalite.mirror import Mirror, Status, mirror
from tests.conftest import OpenStore


def test_the_pause_doubles_up_to_a_minute_and_restarts_after_a_success(
    open_store: OpenStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = open_store(tmp_path / "source.klite")
    target = open_store(tmp_path / "target.klite")
    pauses: list[float] = []

    def connect(location: Path, **options: Any) -> Store:
        if location == target.path and len(pauses) < 7:
            raise KafkaTimeoutError("no broker could be reached")
        return kafkalite.connect(location, **options)

    def lose_the_target(_status: Status) -> None:
        raise KafkaTimeoutError("the target does not respond")

    def pause(seconds: float) -> None:
        pauses.append(seconds)
        if len(pauses) == 8:
            mirroring.stop()

    mirroring = Mirror(source.path, target.path, progress=lose_the_target)
    monkeypatch.setattr(mirror, "connect", connect)
    monkeypatch.setattr(mirroring._stop, "wait", pause)

    mirroring.run()

    assert pauses == pytest.approx([5, 10, 20, 40, 60, 60, 60, 5], rel=0.2)
