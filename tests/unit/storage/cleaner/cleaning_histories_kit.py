"""Random histories of writes and cleanings, compared with a model."""

import random
from collections.abc import Callable
from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Operation
from kafkalite.storage.cleaner.cleaner import Cleaner
from kafkalite.storage.cleaner.scheduler import cleaner_of
from kafkalite.storage.journal import segment
from kafkalite.storage.journal.place import resolve
from tests.unit.storage.kit import abandon, append, reboot

SMALL_SEGMENT = 16 * 1024
Records = list[tuple[int, bytes | None, bytes | None]]
"""Offset, key and value."""


class History:
    """A store, and what it has to hold: all of `kept`, the end of `cut`, of `keyed` the last value of each key."""

    def __init__(self, path: Path, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
        self.path = path
        self.draw = random.Random(seed)
        self.monkeypatch = monkeypatch
        self.written: dict[str, Records] = {"kept": [], "cut": [], "keyed": []}
        self.starts = {"kept": 0, "cut": 0, "keyed": 0}
        self.sequences = {7: 0, 8: 0}
        self.store = kafkalite.connect(path)
        self.store.topic(
            "keyed", cleanup_policy="compact", delete_retention_ms=self.draw.choice((0, 10**9)), key_index=True
        )
        self.store.topic("kept", key_index=True)
        self.store.topic("cut", key_index=True)
        self.deleted: dict[str, set[int]] = {"kept": set(), "cut": set(), "keyed": set()}
        self.steps: list[Callable[[], None]] = [
            self.append, self.append, self.append, self.append_many, self.produce, self.clean, self.trim,
            self.reopen, self.kill, self.rebuild, self.replace_topic, self.delete_key, self.append_singly,
        ]  # fmt: skip

    def record(self) -> tuple[bytes | None, bytes | None]:
        value = None if self.draw.random() < 0.2 else self.draw.randbytes(self.draw.choice((1, 50, 3000)))
        return b"%d" % self.draw.randrange(12), value

    def added(self, name: str, offset: int, records: list[tuple[bytes | None, bytes | None]]) -> None:
        self.written[name] += [(offset + n, key, value) for n, (key, value) in enumerate(records)]

    def append(self) -> None:
        name = self.draw.choice(list(self.written))
        key, value = self.record()
        self.added(name, self.store.topic(name).append(value, key=key).offset, [(key, value)])

    def append_many(self) -> None:
        name = self.draw.choice(list(self.written))
        records = [self.record() for _ in range(self.draw.randrange(1, 20))]
        keys, values = zip(*records, strict=True)
        self.added(name, self.store.topic(name).append_many(values, keys=keys)[0].start, records)

    def append_singly(self) -> None:
        name = self.draw.choice(list(self.written))
        for key in self.draw.choices([b"0", b"1"], k=self.draw.randrange(60)):
            self.added(name, self.store.topic(name).append(b"small", key=key).offset, [(key, b"small")])

    def delete_key(self) -> None:
        name = self.draw.choice(list(self.written))
        key, _ = self.record()
        topic = self.store.topic(name)
        count = sum(record.key == key for record in topic.read())
        assert topic.delete_key(key) == count
        self.deleted[name] |= {offset for offset, record_key, _ in self.written[name] if record_key == key}
        if name == "keyed" and count:
            self.added(name, len(self.written[name]), [(key, None)])

    def produce(self) -> None:
        """A producer on the wire, which repeats its last batch."""
        producer = self.draw.choice(list(self.sequences))
        name = "keyed"
        key, value = self.record()
        state = engine_of(self.store).topic(name)
        fields = {"producer_id": producer, "producer_epoch": 0, "base_sequence": self.sequences[producer]}
        sent = append(value, log_id=state.log_ids[0], keys=[key], **fields).appends[0]._replace(topic=state)
        offsets = [engine_of(self.store).commit(Operation([sent])).offsets[0] for _ in range(2)]
        assert offsets[0] == offsets[1]
        self.sequences[producer] += 1
        self.added(name, offsets[0], [(key, value)])

    def clean(self) -> None:
        cleaner_of(engine_of(self.store)).clean(force=self.draw.random() < 0.5)

    def trim(self) -> None:
        name = self.draw.choice(("cut", "keyed"))
        self.starts[name] = self.draw.randint(self.starts[name], self.store.topic(name).end_offsets()[0])
        self.store.topic(name).delete_records({0: self.starts[name]})

    def reopen(self) -> None:
        self.store.close()
        self.store = kafkalite.connect(self.path)

    def kill(self) -> None:
        abandon(self.store)
        self.store = kafkalite.connect(self.path)

    def rebuild(self) -> None:
        """The machine is restarted, or the index was deleted."""
        abandon(self.store)
        if self.draw.random() < 0.5:
            reboot(self.monkeypatch)
        else:
            resolve(self.path).index.unlink()
        self.store = kafkalite.connect(self.path)

    def replace_topic(self) -> None:
        if self.draw.random() < 0.2:
            self.store.delete_topic("cut")
            self.store.topic("cut", key_index=True)
            self.written["cut"] = []
            self.starts["cut"] = 0
            self.deleted["cut"] = set()

    def verify_store(self) -> None:
        report = self.store.check()
        assert report.ok, report
        for name, written in self.written.items():
            topic = self.store.topic(name)
            start = self.starts[name]
            actual = [(record.offset, record.key, record.value) for record in topic.read()]
            expected = [record for record in written if record[0] >= start and record[0] not in self.deleted[name]]
            for key in {key for _, key, _ in written}:
                history = [record for record in topic.read() if record.key == key]
                assert list(topic.read(key=key)) == history
                assert list(topic.tail(40, key=key)) == history[-40:]
                assert topic.get(key) == (history[-1] if history and history[-1].value is not None else None)
            ends = topic.end_offsets()
            assert ends == {0: len(written)}
            if name == "keyed":
                assert set(actual) <= set(expected)
                actual = latest(actual)
                expected = latest(expected)
            assert actual == expected


def latest(records: Records) -> Records:
    """The last record of each key that is not deleted."""
    return sorted(
        record for record in {key: (offset, key, value) for offset, key, value in records}.values() if record[2]
    )


def tell(path: Path, seed: int, monkeypatch: pytest.MonkeyPatch, steps: int) -> None:
    history = History(path, seed, monkeypatch)
    try:
        for _ in range(steps):
            history.draw.choice(history.steps)()
        history.verify_store()
    finally:
        history.store.close()


@pytest.fixture(autouse=True)
def small_segments(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(segment, "FIRST_SIZE", SMALL_SEGMENT)
    monkeypatch.setattr(segment, "next_size", lambda _, needed, __: -(-max(SMALL_SEGMENT, needed + 96) // 4096) * 4096)
    monkeypatch.setattr(Cleaner, "clean_for_space", lambda _: None)
