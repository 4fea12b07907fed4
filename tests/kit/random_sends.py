"""Random programs of sends, for `random_commits.trace`, which runs them with and without the C module."""

import itertools
from pathlib import Path
from typing import Any

import kafkalite
from kafkalite import accelerator
from kafkalite.config import MIB
from kafkalite.formats.records import native
from tests.kit.random_commits import ODD_HEADERS, Workload, trace

ODD_JSON_VALUES: list[Any] = [None, [None], [float("nan")], [1j], ["\ud800"], "null", "\0", 2**70, 1.5, True, b"", ()]


class SendWorkload(Workload):
    """Each operation sends many records to two topics, through a producer or in a transaction."""

    def __init__(self, store: kafkalite.Store, seed: int) -> None:
        super().__init__(store, seed)
        store.alter(max_commit_bytes=MIB)
        typed: Any = store.topic("typed", key=str, value=kafkalite.JSON, partitions=2)
        self.topics["typed"] = typed
        self.producers = [self.producer, store.producer(batch_size=400), store.producer(batch_size=4 * MIB)]

    def send_record(self, sender: Any, topic: Any, padding: int) -> object:
        key = self.random.choice([self.key(), self.key(), None])
        value = bytes(padding) if padding else self.mostly(self.value(), "text", bytearray(3))
        if topic.name == "typed":
            key = self.mostly(repr(key), None, "\ud800", 7, "", "é\0")
            value = self.mostly({"number": self.random.random()}, *ODD_JSON_VALUES)

        unusual_options: list[dict[str, Any]] = [
            {"partition": self.random.randrange(3)},
            {"timestamp_ms": 5},
            {"delay": 10**6},
            {"headers": self.random.choice(ODD_HEADERS)},
        ]
        return sender.send(self.mostly(topic, topic.name), value, key=key, **self.mostly({}, *unusual_options))

    def interfere(self, sender: Any, topic: Any) -> object:
        """Do something that changes how later records must be added."""
        is_transaction = isinstance(sender, kafkalite.Transaction)
        match self.random.randrange(8):
            case 0:
                with self.store.autocommit():
                    topic.alter(max_message_bytes=self.random.choice([300, MIB]))
            case 1 if topic.name == "typed":
                with self.store.autocommit():
                    topic.alter(key_format=self.random.choice(["str", "int"]))
            case 1:
                with self.store.autocommit():
                    topic.alter(partitions=topic.partition_count + 1)
            case 2:
                return sender.send_many(topic, [b"a", b"b"], keys=[self.key(), self.key()])
            case 3 if is_transaction:
                self.random.choice([sender.commit, sender.abort])()
            case _ if is_transaction:
                return sender.get(topic, self.key())
            case _:
                sender.flush()
        return None

    def send_records(self, sender: Any, results: list[object]) -> None:
        topics = self.random.choices(list(self.topics.values()), k=2)
        padding = self.mostly(0, 40_000)  # Large values reach `max_commit_bytes`.
        for _ in range(self.random.randrange(80)):
            topic = self.random.choice(topics)
            try:
                results.append(self.send_record(sender, topic, padding))
                if self.mostly(False, True):
                    results.append(self.interfere(sender, topic))
            except kafkalite.KafkaliteError as error:
                results.append(error)

    def run_operation(self) -> str:
        producer = self.random.choice(self.producers)
        results: list[object] = []
        try:
            if self.random.random() < 0.5:
                with producer.transaction() as transaction:
                    self.send_records(transaction, results)
            else:
                self.send_records(producer, results)
                producer.flush()
        except kafkalite.KafkaliteError as error:
            results.append(error)
        return repr([outcome_of(result) for result in results])


def outcome_of(result: object) -> object:
    if isinstance(result, kafkalite.Delivery):
        return result.exception() or result.result()
    return result


def compare_packing() -> None:
    """Assert that C packs rows as Python does, around each size at which MessagePack's encoding changes."""
    small_batches = itertools.product([2, 15, 16], [0, 255, 256, 65_535, 65_536], [None, b""], [0, 1, 127])
    large_batches = [(65_535, 1, b"key", 1), (65_536, 1, b"key", 1)]
    base_ms = 1000

    for count, size, key, delta in [*small_batches, *large_batches]:
        null_row = [None, None, base_ms, None, 0]
        rows: list[Any] = [*null_row, bytes(size), key, base_ms + delta, None, 0, *null_row * count]
        expected = native.encode(
            [None, bytes(size)] + [None] * (count - 2),
            keys=None if key is None else [None, key] + [None] * (count - 2),
            base_timestamp=base_ms,
            timestamp_deltas=[0, delta] + [0] * (count - 2),
        )
        assert accelerator.c.pack_rows(rows, count) == (expected.payload, base_ms, expected.max_timestamp)


def compare(path: Path, seed: int, count: int) -> None:
    """Assert that `count` operations do the same with and without C, and that C has accepted and declined many."""
    compare_packing()

    accepted_before, declined_before = accelerator.c.counts()["sends"]
    python_trace = trace(path.with_stem("python"), seed, count, "none", with_c=False, workload_type=SendWorkload)
    assert accelerator.c.counts()["sends"] == (accepted_before, declined_before)

    c_trace = trace(path, seed, count, "none", with_c=True, workload_type=SendWorkload)
    for number, (actual, expected) in enumerate(zip(c_trace, python_trace, strict=True)):
        assert actual == expected, (number, actual, expected)

    accepted, declined = accelerator.c.counts()["sends"]
    assert accepted - accepted_before > count
    assert declined - declined_before > count
