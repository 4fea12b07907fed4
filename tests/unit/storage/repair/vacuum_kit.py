"""A store with space to reclaim, and a check of its records."""

from pathlib import Path

import kafkalite
from kafkalite.api.store import engine_of
from tests.unit.storage.kit import LOG, append, values

SEGMENT_BYTES = 512 * 1024


def make(path: Path) -> int:
    """A store of which little is left; returns the length of its file."""
    with kafkalite.connect(path, segment_bytes=SEGMENT_BYTES) as store:
        kept = store.topic("kept", partitions=2)
        busy = store.topic("busy", retention_bytes=1)
        keyed = store.topic("keyed", cleanup_policy="compact")
        for number in range(30):
            kept.append(b"%d" % number, partition=number % 2)
            keyed.append(b"%d" % number, key=b"%d" % (number % 3))
            busy.append(bytes(100_000))
        engine_of(store).commit(append(b"wire", log_id=LOG, producer_id=7, producer_epoch=0, base_sequence=0))
        store.compact()
    return path.stat().st_size


def verify_store(path: Path) -> None:
    with kafkalite.connect(path) as store:
        assert store.check().ok
        assert sorted(values(store, "kept")) == sorted([*(b"%d" % number for number in range(30)), b"wire"])
        assert values(store, "keyed") == [b"27", b"28", b"29"]
        assert store.topic("busy").end_offsets() == {0: 30}
        assert engine_of(store).commit(
            append(b"wire", log_id=LOG, producer_id=7, producer_epoch=0, base_sequence=0)
        ).offsets == [15], "the producer is still known"
