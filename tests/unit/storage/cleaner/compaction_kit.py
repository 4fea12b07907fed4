"""Writes to a compacted topic, and kills its compaction at a chosen fault point."""

import random
from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.storage.cleaner.scheduler import cleaner_of
from tests.unit.storage.kit import Fault, Killed, abandon, append, copied, reboot

Kept = dict[bytes | None, bytes | None]


def clean(store: kafkalite.Store) -> None:
    cleaner_of(engine_of(store)).clean()


def kept(store: kafkalite.Store, name: str = "t") -> Kept:
    """The last value of each key, deleted ones left out, for a reader from the beginning."""
    latest = {record.key: record.value for record in store.topic(name, create=False).read()}
    return {key: value for key, value in latest.items() if value is not None}


def write(store: kafkalite.Store, seed: int, count: int = 300) -> None:
    """Records of twenty keys, singly and many at once, deletions among them; a producer on the wire as well."""
    draw = random.Random(seed)
    topic = store.topic("t", create=False)
    for number in range(count):
        values = [draw.choice((None, b"%d " % number * draw.randrange(50))) for _ in range(draw.choice((1, 1, 9)))]
        topic.append_many(values, keys=[b"%d" % draw.randrange(20) for _ in values])
    state = engine_of(store).topic("t")
    for number in range(7):
        engine_of(store).commit(
            append(
                b"w", log_id=state.log_ids[0], keys=[b"wire"], producer_id=seed, producer_epoch=0, base_sequence=number
            )
        )


def compacted_until(path: Path, step: int) -> tuple[list[str], Kept]:
    """A store whose cleaner is killed at a step while it compacts; returns its steps, and what is to be found."""
    store = kafkalite.connect(path)
    store.topic("t", cleanup_policy="compact", delete_retention_ms=0)
    write(store, 1, 40)
    clean(store)
    write(store, 2, 40)
    expected = kept(store)
    fault = Fault(step)
    try:
        with fault:
            clean(store)
    except Killed:
        abandon(store)
    else:
        store.close()
    return fault.fault_points, expected


def killed_at(path: Path, tmp_path: Path, step: int, monkeypatch: pytest.MonkeyPatch) -> None:
    place = path.with_stem(f"killed-{step}")
    _, expected = compacted_until(place, step)
    copy = copied(place, tmp_path, f"copy-{step}")
    with monkeypatch.context() as patch:
        for location in (place, copy, place):
            with kafkalite.connect(location) as store:
                assert kept(store) == expected
                assert store.check().ok
                clean(store)
                assert kept(store) == expected
                assert store.check().ok
            reboot(patch)
