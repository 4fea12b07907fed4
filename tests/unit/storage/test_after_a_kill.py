"""A kill tears no commit that the index has, and a change of owner afterward does not cost the checkpoint."""

from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import CorruptRecordError
from kafkalite.storage.journal import unwritable
from kafkalite.storage.journal.place import resolve
from kafkalite.system import disk
from kafkalite.system.shared_page import LONG_AGO
from tests.unit.storage.index.checkpoint_kit import Recoveries, recoveries, take
from tests.unit.storage.kit import LOG, abandon, flip, frames_of, reboot, values

__all__ = ["recoveries"]  # fixtures


def with_two_commits(path: Path, durability: str = "commit") -> kafkalite.Store:
    store = kafkalite.connect(path, durability=durability)  # type: ignore[arg-type]
    store.topic("t").append(b"first")
    store.flush()
    store.topic("t").append_many([b"last" * 100] * 3)
    return store


def kill_and_damage(store: kafkalite.Store, path: Path) -> None:
    """Abandon the store, and change a byte in the last batch of its first topic."""
    abandon(store)
    *_, last_frame = frames_of(path, LOG)
    flip(path, last_frame.position + 110)


def values_at(path: Path) -> list[bytes | None]:
    with kafkalite.connect(path) as store:
        return values(store)


@pytest.mark.parametrize(("durability", "mount"), [("commit", 7), ("commit", 0), ("none", 7)])
def test_a_damaged_last_commit_is_refused_until_a_repair(
    path: Path, monkeypatch: pytest.MonkeyPatch, durability: str, mount: int
) -> None:
    monkeypatch.setattr(disk, "mount_number", lambda _: mount)
    kill_and_damage(with_two_commits(path, durability), path)

    for _ in range(2):  # The first attempt must keep the evidence.
        with pytest.raises(CorruptRecordError, match=r"last commit.*kafkalite repair"):
            kafkalite.connect(path)
    assert any("repair would discard" in problem for problem in kafkalite.check(path).problems)

    report = kafkalite.repair(path)

    assert [(lost.first, lost.last) for lost in report.lost] == [(1, 3)]
    assert report.kept is not None
    with kafkalite.connect(path) as store:
        assert values(store) == [b"first"]
        assert store.topic("t").append(b"next").offset == 4


def test_a_reader_that_may_not_write_is_refused_too(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    kill_and_damage(with_two_commits(path), path)
    monkeypatch.setattr(unwritable, "applies", lambda _: True)

    with pytest.raises(CorruptRecordError, match="last commit"):
        kafkalite.connect(path, read_only=True)


def test_a_repair_reports_damage_to_an_earlier_batch_of_the_last_commit(path: Path) -> None:
    store = with_two_commits(path)
    topics = [store.topic("t"), store.topic("u")]
    with store.transaction() as transaction:
        for topic in topics:
            transaction.send(topic, b"together" * 100)
    kill_and_damage(store, path)

    report = kafkalite.repair(path)

    assert [(lost.first, lost.last) for lost in report.lost] == [(4, 4)]
    assert report.kept is not None


@pytest.mark.parametrize("cause", ["power failure", "unfinished flush", "unknown mount"])
def test_an_unflushed_commit_that_may_be_torn_is_truncated(
    path: Path, monkeypatch: pytest.MonkeyPatch, cause: str
) -> None:
    monkeypatch.setattr(disk, "mount_number", lambda _: 0 if cause == "unknown mount" else 7)
    store = with_two_commits(path, "none")
    if cause == "unfinished flush":
        engine_of(store)._opened.page.set_flush_due(LONG_AGO)
    kill_and_damage(store, path)
    if cause == "power failure":
        reboot(monkeypatch)

    assert values_at(path) == [b"first"]


def test_a_write_that_the_kill_has_interrupted_is_ignored(path: Path) -> None:
    store = with_two_commits(path)
    engine = engine_of(store)
    *_, last_frame = frames_of(path, LOG)
    beginning = bytes(engine.journal.read(last_frame.position, 100))
    engine.journal.write(engine.positions().tail, [beginning], len(beginning))
    abandon(store)

    assert len(values_at(path)) == 4
    assert kafkalite.check(path).ok


@pytest.mark.needs("modes")
def test_a_change_of_owner_keeps_the_checkpoint(path: Path, recoveries: Recoveries) -> None:
    store = with_two_commits(path)
    take(store)
    store.topic("t").append(b"after the checkpoint")
    abandon(store)

    place = resolve(path)
    original_ns = disk.changed_ns(place.session)
    while disk.changed_ns(place.session) == original_ns:  # The kernel's clock is coarse.
        place.session.chmod(place.session.stat().st_mode)  # Like `chown`, this changes only the ctime.

    assert len(values_at(path)) == 5
    assert recoveries == [True]
    assert place.checkpoint.exists()
