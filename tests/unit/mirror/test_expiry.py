"""A target may expire group offsets and transactional ids while a mirror is running."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from kafkalite import Store, TopicPartition
from kafkalite.api.admin import Admin
from kafkalite.mirror import Mirror, mirror
from tests.conftest import OpenStore
from tests.unit.mirror.kit import add, offsets, rows

PARTITION = TopicPartition("t", 0)


@pytest.fixture
def source(open_store: OpenStore, tmp_path: Path) -> Store:
    store = open_store(tmp_path / "source.klite", durability="none")
    add(store, range(5))
    store.admin.alter_offsets("billing", {PARTITION: 3})
    return store


@pytest.fixture
def target(open_store: OpenStore, tmp_path: Path) -> Store:
    return open_store(tmp_path / "target.klite", durability="none", offsets_retention_minutes=60)


@pytest.fixture
def commits(monkeypatch: pytest.MonkeyPatch, source: Store) -> list[Any]:
    """The arguments of each `alter_offsets` from now on."""
    calls = []
    alter_offsets = Admin.alter_offsets

    def record(admin: Admin, *arguments: Any) -> None:
        calls.append(arguments)
        alter_offsets(admin, *arguments)

    monkeypatch.setattr(Admin, "alter_offsets", record)
    return calls


def run_around(source: Store, target: Store, action: Callable[[], object]) -> None:
    """Run a mirror until it has caught up, call `action`, and let the mirror make one more round."""
    statuses = []

    def on_progress(status: object) -> None:
        is_round = bool(statuses) and statuses[-1] == status
        statuses.append(status)
        if is_round and statuses.count(status) == 2:
            action()
        elif is_round:
            mirroring.stop()

    mirroring = Mirror(source.path, target.path, progress=on_progress)
    mirroring.run()


@pytest.mark.parametrize(("retention_minutes", "commit_count"), [(60, 2), (-1, 1)])
def test_unchanged_offsets_are_committed_again_if_they_can_expire(
    source: Store, target: Store, commits: list[Any], retention_minutes: int, commit_count: int
) -> None:
    target.alter(offsets_retention_minutes=retention_minutes)

    for _ in range(2):
        Mirror(source.path, target.path).run(until="end")

    assert commits == [("billing", {PARTITION: 3})] * commit_count


def test_a_group_that_the_target_uses_is_not_refreshed(source: Store, target: Store, commits: list[Any]) -> None:
    Mirror(source.path, target.path).run(until="end")
    target.admin.alter_offsets("billing", {PARTITION: 4})
    commits.clear()

    Mirror(source.path, target.path).run(until="end")

    assert commits == []


def test_offsets_that_the_target_has_lost_are_restored(
    source: Store, target: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("GROUP_SECONDS", "REFRESH_SECONDS", "POLL_SECONDS", "IDLE_FACTOR"):
        monkeypatch.setattr(mirror, name, 0)

    run_around(source, target, lambda: target.admin.delete_group("billing"))

    assert offsets(target, "billing") == {0: 3}


def test_a_mirror_reads_its_progress_again_after_a_long_pause(
    source: Store, target: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Apache Kafka would not fence this mirror once it has forgotten the one that ran in the meantime."""
    sessions = []
    run = mirror.MirrorSession.run
    now = mirror.time()

    def record_session(session: mirror.MirrorSession, *arguments: Any) -> None:
        sessions.append(session)
        run(session, *arguments)

    monkeypatch.setattr(mirror, "is_apache_kafka", lambda _: True)
    monkeypatch.setattr(mirror.MirrorSession, "run", record_session)

    run_around(source, target, lambda: monkeypatch.setattr(mirror, "time", lambda: now + 8 * 86_400))

    assert len(sessions) == 2
    assert rows(target) == rows(source)
