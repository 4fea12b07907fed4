"""A store to damage, and checks of the repaired store."""

from pathlib import Path

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append
from kafkalite.formats.records.envelope import parse
from kafkalite.reports import RepairReport
from tests.kit import small_store
from tests.unit.storage.kit import LOG, batch, frames_of, values

BODY = 105
"""A byte of a frame that is of its batch's payload."""
NOON = 1_357_041_600_000


def shop(path: Path) -> Path:
    """Six appends to two partitions, one commit over both, a settings change; closed cleanly."""
    with kafkalite.connect(path, durability="interval") as store:
        topic = store.topic("t", partitions=2)
        for number in range(6):
            topic.append(b"%d" % number, partition=number % 2, timestamp_ms=NOON + number)
        engine_of(store).append([Append(LOG, batch(b"both")), Append(LOG + 1, batch(b"both"))])
        topic.append(b"last", partition=0)
        topic.append(b"last", partition=1)
    return path


def image(path: Path) -> dict[str, bytes]:
    """The bytes of all files of a store."""
    return {file.name: file.read_bytes() for file in small_store.files_of(path) if "damaged" not in file.name}


def reported(path: Path) -> RepairReport:
    """Repair, after a dry run that says the same and changes nothing; then the store is sound."""
    before = image(path)
    dry = kafkalite.repair(path, dry_run=True)
    assert image(path) == before
    report = kafkalite.repair(path)
    same = ("outcome", "segments", "batches", "records", "bytes", "problems", "damages", "lost", "torn", "recovered")
    assert [getattr(dry, name) for name in same] == [getattr(report, name) for name in same]
    assert dry.kept is None
    assert dry.dry_run is True
    assert report.dry_run is False
    assert_sound(path)
    again = kafkalite.repair(path)
    assert again.ok, again
    return report


def assert_sound(path: Path) -> None:
    with kafkalite.connect(path, create=False) as store:
        assert store.check().ok, store.check()


def batch_at(path: Path, log_id: int, offset: int) -> int:
    """The position of the frame whose batch begins at an offset of a log."""
    (matching,) = [stored for stored in frames_of(path, log_id) if parse(stored.batch).base_offset == offset]
    return matching.position


def read(path: Path, name: str = "t") -> list[bytes | None]:
    with kafkalite.connect(path, create=False) as store:
        return values(store, name)
