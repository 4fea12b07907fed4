"""`Producer`, in each storage layout: when and in which order batches are committed, and what happens if that fails."""

import gc
import math
import threading
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, suppress
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import KafkaTimeoutError, OutcomeUnknownError, Store, StoreFullError, config
from kafkalite.api.handle import refusing_writes
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Operation
from kafkalite.errors import (
    ClosedError,
    ConfigError,
    DeliveryError,
    InvalidTopicError,
    RecordTooLargeError,
    SerializationError,
    StoreFailedError,
    StorePermissionError,
    TransactionStateError,
    UnknownTopicError,
)
from kafkalite.system import clock
from tests.kit.manual_clock import ManualClock, until
from tests.kit.races import Pause
from tests.kit.stored import stored_values
from tests.unit.api.kit import AN_HOUR, values

OpenStore = Callable[..., Store]
PATIENCE = 60


class Refusals:
    """An engine's `commit_all` that raises an error instead, or after it, for as long as it is told to."""

    def __init__(self, store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
        self._commit_all = engine_of(store).commit_all
        self.before: Exception | None = None
        self.after_once: Exception | None = None
        self.mended_at = math.inf
        self.calls = 0
        monkeypatch.setattr(engine_of(store), "commit_all", self)

    def __call__(self, operations: Sequence[Operation], timeout: float | None = None, waits: bool = True) -> None:
        self.calls += 1
        if self.before is not None and clock.monotonic() < self.mended_at:
            raise self.before
        self._commit_all(operations, timeout, waits)
        if self.after_once is not None:
            error = self.after_once
            self.after_once = None
            raise error


@pytest.fixture
def refusals(store: Store, monkeypatch: pytest.MonkeyPatch) -> Refusals:
    return Refusals(store, monkeypatch)


# Settings


def test_a_producer_has_kafkas_defaults(store: Store) -> None:
    with store.producer() as producer:
        assert producer.settings == config.defaults("producer")
        assert producer.settings["linger_ms"] == 5.0
        assert producer.settings["batch_size"] == 262144
        assert producer.settings["acks"] == "all"
        assert producer.settings["enable_idempotence"] is True


def test_settings_accept_keywords_or_dotted_names_but_not_both(store: Store) -> None:
    with store.producer(linger_ms=1, config={"batch.size": "7", "acks": "1"}) as producer:
        assert producer.settings["linger_ms"] == 1.0
        assert producer.settings["batch_size"] == 7
    with pytest.raises(ConfigError, match=r"'linger\.ms' is given twice"):
        store.producer(linger_ms=1, config={"linger.ms": 1})


# When a batch is committed


@pytest.mark.parametrize("linger_ms", [0, 1])
def test_a_batch_is_committed_after_its_linger_without_a_flush(
    store: Store, linger_ms: int, manual_clock: ManualClock
) -> None:
    topic = store.topic("t")
    with store.producer(linger_ms=linger_ms) as producer:
        for number in range(3):
            delivery = producer.send(topic, b"%d" % number)
            manual_clock.advance(linger_ms / 1000)
            assert delivery.done()
        assert stored_values(topic) == [b"0", b"1", b"2"]


def test_nothing_is_committed_before_its_time(store: Store, manual_clock: ManualClock) -> None:
    topic = store.topic("t")
    with store.producer(linger_ms=AN_HOUR) as producer:
        deliveries = [producer.send(topic, b"v") for _ in range(10)]
        manual_clock.advance(AN_HOUR / 1000 - 0.001)
        assert not any(delivery.done() for delivery in deliveries)
        assert stored_values(topic) == []
    assert all(delivery.done() for delivery in deliveries)
    assert stored_values(topic) == [b"v"] * 10


def test_full_batch_is_committed_by_the_sender(store: Store, manual_clock: ManualClock) -> None:
    topic = store.topic("t")
    with store.producer(linger_ms=AN_HOUR, batch_size=1000) as producer:
        delivery = producer.send(topic, b"x" * 400)
        producer.send(topic, b"y" * 400)
        manual_clock.advance(1)
        assert not delivery.done()
        producer.send(topic, b"z" * 400)
        assert delivery.done()
        assert len(stored_values(topic)) == 3


@pytest.mark.parametrize("batch_size", [0, 1])
@pytest.mark.usefixtures("stored_batches")
def test_batch_size_0_commits_each_record_immediately(store: Store, batch_size: int) -> None:
    topic = store.topic("t")
    with store.producer(linger_ms=AN_HOUR, batch_size=batch_size) as producer:
        assert all(producer.send(topic, b"v").done() for _ in range(3))
    assert [len(batch) for batch in topic.batches()] == [1, 1, 1]


def test_result_commits_earlier_records_immediately(store: Store) -> None:
    topic = store.topic("t")
    other = store.topic("other")
    with store.producer(linger_ms=AN_HOUR) as producer:
        first = producer.send(topic, b"1")
        producer.send(topic, b"2")
        assert producer.send(topic, b"3").result(PATIENCE).offset == 2
        assert first.done()
        assert stored_values(topic) == [b"1", b"2", b"3"]
        assert stored_values(other) == []


def test_flush_commits_all_topics_and_may_be_called_with_nothing_to_do(store: Store) -> None:
    topics = [store.topic(f"t{number}", partitions=2) for number in range(3)]
    with store.producer(linger_ms=AN_HOUR) as producer:
        producer.flush()
        for topic in topics:
            producer.send(topic, b"a", partition=0)
            producer.send(topic, b"b", partition=1)
        producer.flush()
        assert [stored_values(topic) for topic in topics] == [[b"a", b"b"]] * 3
        producer.flush(timeout=0)


@pytest.mark.usefixtures("stored_batches")
def test_records_share_a_batch_and_keyless_records_are_sticky(store: Store) -> None:
    topic = store.topic("t", partitions=4)
    with store.producer(linger_ms=AN_HOUR) as producer:
        for number in range(50):
            producer.send(topic, b"%d" % number)
        producer.flush()
        assert [len(batch) for batch in topic.batches()] == [50]
        for _ in range(8):
            producer.send(topic, b"v")
            producer.flush()
    assert all(end for end in topic.end_offsets().values())


def test_an_append_follows_earlier_sends(store: Store) -> None:
    topic = store.topic("t")
    with store.producer(linger_ms=AN_HOUR) as producer:
        producer.send(topic, b"sent")
        topic.append(b"appended")
    assert stored_values(topic) == [b"sent", b"appended"]


# Where it goes


def test_send_accepts_a_topic_name(store: Store) -> None:
    topic = store.topic("t", partitions=3, value=str)
    with store.producer() as producer:
        assert producer.send("t", b"raw", partition=2).result().partition == 2
        assert producer.send_many("t", [b"a", b"b"], partition=1).result() == {1: range(2)}
    assert sorted(stored_values(topic)) == ["a", "b", "raw"]


def test_sending_to_an_unknown_topic_raises_at_once_and_creates_nothing(store: Store) -> None:
    with store.producer() as producer:
        for send in (lambda name: producer.send(name, b"v"), lambda name: producer.send_many(name, [b"v"])):
            with pytest.raises(UnknownTopicError, match=r"no topic 'nope' .*store\.topic\('nope'\)"):
                send("nope")
            with pytest.raises(InvalidTopicError):
                send("no pe")
            for wrong in (5, None, b"t", ["t"]):
                with pytest.raises((ConfigError, TypeError)):
                    send(wrong)
    assert store.topics() == []


def test_a_refused_record_leaves_the_ones_around_it(store: Store) -> None:
    topic = store.topic("t", max_message_bytes=10)
    wrong: Any = "text"
    with store.producer() as producer:
        producer.send(topic, b"before")
        for use, error in (
            (lambda: producer.send(topic, wrong), SerializationError),
            (lambda: producer.send(topic, b"x" * 11), RecordTooLargeError),
            (lambda: producer.send(topic, b"v", key=wrong), SerializationError),
            (lambda: producer.send(topic, b"v", timestamp_ms=-1), ConfigError),
            (lambda: producer.send(topic, b"v", headers=wrong), SerializationError),
        ):
            with pytest.raises(error):
                use()
        producer.send(topic, b"after")
    assert stored_values(topic) == [b"before", b"after"]


# Once broken: the name's handle is kept for the producer's life, so that every record is lost.
def test_topic_name_refers_to_the_recreated_topic(store: Store) -> None:
    store.topic("t")
    with store.producer(linger_ms=0) as producer:
        producer.send("t", b"old").result()
        store.delete_topic("t")
        assert isinstance(_error(lambda: producer.send("t", b"gone").result(PATIENCE)), UnknownTopicError)
        new = store.topic("t")
        _error(lambda: producer.send("t", b"perhaps").result(PATIENCE))
        assert producer.send("t", b"new").result(PATIENCE).topic == "t"
    assert stored_values(new)[-1] == b"new"


def _error(call: Callable[[], Any]) -> BaseException | None:
    try:
        call()
    except Exception as error:
        return error
    return None


# send_many


def test_send_many_takes_iterables_of_all_kinds_and_columns_beside_them(store: Store) -> None:
    topic = store.topic("t", partitions=3)

    def generate() -> Iterator[bytes]:
        yield from (b"%d" % number for number in range(25_000))

    with store.producer() as producer:
        keyed = producer.send_many(topic, generate(), keys=(b"%d" % (number % 50) for number in range(25_000)))
        assert sum(map(len, keyed.result().values())) == 25_000
        for iterable in ([b"a"], (b"a",), iter([b"a"]), {b"a": 1}, {b"a"}):
            assert producer.send_many(topic, iterable, partition=0, timestamps_ms=[7], headers=[{"h": None}]).result()
    by_key: dict[bytes | None, list[int]] = defaultdict(list)
    for record in topic.read():
        if record.key is not None:
            by_key[record.key].append(int(record.value or b""))
        else:
            assert record.value == b"a"
            assert record.timestamp_ms == 7
            assert record.headers == (("h", None),)
    assert by_key == {b"%d" % key: list(range(key, 25_000, 50)) for key in range(50)}


@pytest.mark.parametrize("empty", [[], (), iter(()), {}])
def test_sending_nothing_is_done_at_once(store: Store, empty: Any) -> None:
    topic = store.topic("t")
    with store.producer(linger_ms=AN_HOUR) as producer:
        delivery = producer.send_many(topic, empty)
        called: list[Any] = []
        delivery.add_done_callback(called.append)
        assert delivery.done() is True
        assert delivery.result(0) == {}
        assert called == [delivery]


def test_send_many_is_ordered_after_earlier_sends(store: Store) -> None:
    topic = store.topic("t", partitions=2)
    with store.producer(linger_ms=AN_HOUR) as producer:
        producer.send(topic, b"1", partition=0)
        producer.send_many(topic, [b"2", b"3"], partition=0)
        producer.send(topic, b"4", partition=0)
        producer.send_many(topic, [b"5"], partition=0)
    assert stored_values(topic) == [b"1", b"2", b"3", b"4", b"5"]


def test_records_before_a_generator_error_are_sent(store: Store) -> None:
    topic = store.topic("t")

    def generate() -> Iterator[bytes]:
        for _ in range(25_000):
            yield b"v"
        raise LookupError("mine")

    with store.producer() as producer, pytest.raises(LookupError, match="mine"):
        producer.send_many(topic, generate())
    assert len(stored_values(topic)) in range(10_000, 25_001)


@pytest.mark.parametrize("count", [3, 10_000])
def test_a_column_of_another_length_is_refused(store: Store, count: int) -> None:
    topic = store.topic("t")
    producer = store.producer()
    for columns in (
        {"keys": [b"k"] * (count - 1)},
        {"keys": [b"k"] * (count + 1)},  # fails for 10,000: the last one is not noticed
        {"timestamps_ms": [1] * (count - 1)},
        {"headers": [()] * (count + 1)},
    ):
        with pytest.raises(ConfigError, match="pass one per value"):
            producer.send_many(topic, [b"v"] * count, **columns)
    producer.close()


def test_a_stream_of_many_mebibytes_goes_through_a_small_buffer(store: Store) -> None:
    topic = store.topic("t", partitions=2)
    with store.producer(buffer_memory=100_000, batch_size=10_000) as producer:
        producer.send_many(topic, (bytes(500) for _ in range(20_000)))
        for number in range(5_000):
            producer.send(topic, bytes(500), key=b"%d" % number)
    assert sum(topic.end_offsets().values()) == 25_000


# Threads


def test_each_threads_order_is_kept_per_partition(store: Store) -> None:
    topic = store.topic("t", partitions=3)
    threads_count = 6
    sends_per_thread = 1500
    begin = threading.Barrier(threads_count)
    wrong: list[Any] = []

    def work(number: int, producer: Any) -> None:
        begin.wait()
        deliveries = []
        for count in range(sends_per_thread):
            deliveries.append(producer.send(topic, b"%d %d" % (number, count), partition=count % 3))
            if count % 400 == 399:
                producer.flush()
        for count, delivery in enumerate(deliveries):
            placed = delivery.result(PATIENCE)
            positions[number].append((placed.partition, placed.offset))
            if placed.partition != count % 3:
                wrong.append((placed, count))

    positions: dict[int, list[tuple[int, int]]] = defaultdict(list)
    with store.producer(linger_ms=0.2, batch_size=700) as producer:
        threads = [threading.Thread(target=work, args=(number, producer)) for number in range(threads_count)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        producer.flush()
        assert producer._buffer.queue.bytes == 0, "the account of what waits has drifted"
    assert wrong == []
    placed = {(record.partition, record.offset): record.value for record in topic.read()}
    assert len(placed) == threads_count * sends_per_thread
    for number in range(threads_count):
        mine = [b"%d %d" % (number, count) for count in range(sends_per_thread)]
        assert [placed[place] for place in positions[number]] == mine
        for partition in range(3):
            offsets = [offset for at, offset in positions[number] if at == partition]
            assert offsets == sorted(offsets)


# What goes wrong, and is mended


def test_a_commit_whose_answer_was_lost_is_recognised_when_it_is_repeated(store: Store, refusals: Refusals) -> None:
    topic = store.topic("t", partitions=2)
    with store.producer(linger_ms=AN_HOUR) as producer:
        for round_number in range(3):
            refusals.after_once = OutcomeUnknownError("the answer was lost")
            producer.send(topic, b"%d" % round_number, partition=0)
            delivery = producer.send(topic, b"%d" % round_number, partition=1)
            assert delivery.result(PATIENCE).offset == round_number
        producer.send_many(topic, [b"3", b"4"], partition=0)
    assert values(topic, partition=0) == [b"0", b"1", b"2", b"3", b"4"]
    assert values(topic, partition=1) == [b"0", b"1", b"2"]


def test_without_idempotence_a_commit_whose_answer_was_lost_is_not_repeated_either(
    store: Store, refusals: Refusals
) -> None:
    topic = store.topic("t")
    refusals.after_once = OutcomeUnknownError("the answer was lost")
    with store.producer(enable_idempotence=False) as producer:
        producer.send(topic, b"v")
    assert stored_values(topic) == [b"v"]


@pytest.mark.parametrize(
    "error", [StoreFailedError("no flush"), StoreFullError("full")], ids=lambda error: type(error).__name__
)
def test_pending_records_are_committed_in_order_after_the_disk_recovers(
    store: Store, refusals: Refusals, error: Exception
) -> None:
    topic = store.topic("t")
    refusals.before = error
    with store.producer(linger_ms=1) as producer:
        first = producer.send(topic, b"1")
        with pytest.raises(KafkaTimeoutError):
            first.result(0.05)
        producer.send_many(topic, [b"2", b"3"])
        with pytest.raises(KafkaTimeoutError, match="records were not committed"):
            producer.flush(0.05)
        assert first.done() is False
        assert stored_values(topic) == []
        refusals.before = None
        producer.send(topic, b"4")
        assert first.result(PATIENCE).offset == 0
    assert stored_values(topic) == [b"1", b"2", b"3", b"4"]


def test_pending_records_are_retried_in_the_background(store: Store, refusals: Refusals) -> None:
    topic = store.topic("t")
    refusals.before = StoreFullError("full")
    with store.producer(linger_ms=1) as producer:
        delivery = producer.send(topic, b"v")
        until(lambda: refusals.calls > 0)
        refusals.before = None
        until(delivery.done)
    assert stored_values(topic) == [b"v"]


def test_a_disk_that_stays_broken_fails_the_delivery_after_its_timeout(store: Store, refusals: Refusals) -> None:
    topic = store.topic("t")
    refusals.before = StoreFailedError("no flush")
    producer = store.producer(linger_ms=0, delivery_timeout_ms=200)
    delivery = producer.send(topic, b"v")
    assert isinstance(delivery.exception(PATIENCE), StoreFailedError)
    refusals.before = None
    assert producer.send(topic, b"after").result(PATIENCE).offset == 0
    producer.close()
    assert stored_values(topic) == [b"after"]


def test_a_full_buffer_waits_and_then_refuses(store: Store, refusals: Refusals) -> None:
    topic = store.topic("t")
    producer = store.producer(linger_ms=AN_HOUR, buffer_memory=1000, batch_size=500, max_block_ms=100)
    refusals.before = StoreFullError("no space")
    with pytest.raises(KafkaTimeoutError, match=r"buffer_memory=1000.*max_block_ms=100.*no space"):  # noqa: PT012  (leaving the block is what raises)
        for _ in range(100):
            producer.send(topic, b"x" * 100)
    refusals.before = None
    producer.close()
    stored = stored_values(topic)
    assert stored == [b"x" * 100] * len(stored)
    assert len(stored) in range(9, 30)


def test_full_buffer_resumes_when_memory_is_available(store: Store, refusals: Refusals) -> None:
    topic = store.topic("t")
    refusals.before = StoreFullError("no space")
    refusals.mended_at = clock.monotonic() + 0.2
    with store.producer(linger_ms=AN_HOUR, buffer_memory=1000, batch_size=500) as producer:
        for number in range(100):
            producer.send(topic, b"%0100d" % number)
        assert clock.monotonic() >= refusals.mended_at, "no send waited"
    assert stored_values(topic) == [b"%0100d" % number for number in range(100)]


def test_records_appended_before_the_disk_was_full_are_not_reported_as_failed(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    topic = store.topic("t")
    sent = [b"%01000d" % number for number in range(2000)]

    def is_full(*_: Any, **__: Any) -> None:
        raise StoreFullError("no space")

    producer = store.producer(linger_ms=AN_HOUR, batch_size=10_000, delivery_timeout_ms=200)
    with monkeypatch.context() as patch:
        patch.setattr(engine_of(store).allocator, "_try_prepare", is_full)  # the first segment has no room for all
        producer.send_many(topic, sent)
        with pytest.raises(DeliveryError) as caught:
            producer.close()
    failed = [record.value for record, _ in caught.value.failures]
    assert failed
    store.flush()
    assert stored_values(topic) + failed == sent


# What was not delivered


def test_unreported_failures_raise_once_at_close(store: Store) -> None:
    kept = store.topic("kept")
    gone = store.topic("gone")
    producer = store.producer(linger_ms=AN_HOUR)
    for topic in (kept, gone):
        producer.send(topic, b"1", key=b"k", timestamp_ms=7, headers={"h": b"1"})
        producer.send(topic, b"2", timestamp_ms=8)
    store.delete_topic("gone")
    with pytest.raises(DeliveryError, match=r"2 records .*not committed: topic 'gone'") as caught:
        producer.close()
    assert [(record, type(error)) for record, error in caught.value.failures] == [
        (("gone", 0, -1, 7, b"k", b"1", (("h", b"1"),)), UnknownTopicError),
        (("gone", 0, -1, 8, None, b"2", ()), UnknownTopicError),
    ]
    producer.close()
    assert stored_values(kept) == [b"1", b"2"]


def test_reported_failures_do_not_raise_again(store: Store) -> None:
    topic = store.topic("gone")
    with store.producer(linger_ms=AN_HOUR) as producer:
        delivery = producer.send(topic, b"1")
        store.delete_topic("gone")
        many = producer.send_many(topic, [b"2", b"3"])
        assert isinstance(delivery.exception(PATIENCE), UnknownTopicError)
        with pytest.raises(UnknownTopicError):
            many.result(PATIENCE)


def test_reported_failures_are_not_kept_in_memory(store: Store, refusals: Refusals) -> None:
    topic = store.topic("t")
    producer = store.producer(linger_ms=AN_HOUR, delivery_timeout_ms=1)
    refusals.before = StoreFullError("full")
    unseen = producer.send(topic, b"unseen")
    with pytest.raises(KafkaTimeoutError):
        producer.flush(0)
    kept = []
    for number in range(100):
        assert producer.send(topic, b"%d" % number).exception(PATIENCE)
        kept.append(len(producer._buffer.queue.failures.kept))
    assert max(kept) < 30
    assert unseen.done()
    with pytest.raises(DeliveryError) as caught:
        producer.close()
    assert [record.value for record, _ in caught.value.failures] == [b"unseen"]


def test_only_the_unreported_failures_of_a_batch_raise(store: Store) -> None:
    topic = store.topic("gone")
    producer = store.producer(linger_ms=AN_HOUR)
    deliveries = [producer.send(topic, b"%d" % number) for number in range(4)]
    store.delete_topic("gone")
    deliveries[2].exception(PATIENCE)
    with pytest.raises(DeliveryError) as caught:
        producer.close()
    assert [record.value for record, _ in caught.value.failures] == [b"0", b"1", b"3"]


def test_failures_become_a_note_on_the_exception_of_the_block(store: Store) -> None:
    topic = store.topic("gone")
    with pytest.raises(KeyError) as caught, store.producer(linger_ms=AN_HOUR) as producer:  # noqa: PT012  (leaving the block is what raises)
        producer.send(topic, b"v")
        store.delete_topic("gone")
        raise KeyError("mine")
    assert ["1 record was not committed" in note for note in caught.value.__notes__] == [True]


# Once broken: only a DeliveryError becomes a note, any other error of closing takes the place of the block's.
def test_a_timeout_at_close_does_not_hide_the_exception_of_the_block(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    def too_late(*_: object) -> None:
        raise KafkaTimeoutError("too late")

    with pytest.raises(KeyError) as caught, store.producer() as producer:  # noqa: PT012  (leaving the block is what raises)
        monkeypatch.setattr(producer._buffer, "flush", too_late)
        raise KeyError("mine")
    assert "too late" in "".join(caught.value.__notes__)


# Ending


def test_closed_producer_refuses_calls_and_close_is_idempotent(store: Store) -> None:
    topic = store.topic("t")
    producer = store.producer()
    delivery = producer.send(topic, b"v")
    producer.close()
    producer.close()
    for use in (
        lambda: producer.send(topic, b"v"),
        lambda: producer.send("t", b"v"),
        lambda: producer.send_many(topic, [b"v"]),
        producer.flush,
        producer.__enter__,
    ):
        with pytest.raises(ClosedError, match=r"store\.producer\(\)"):
            use()
    assert delivery.result().offset == 0
    assert "closed" in repr(producer)


def test_leaving_the_block_commits_even_when_it_raises(store: Store) -> None:
    topic = store.topic("t")
    with pytest.raises(KeyError), store.producer(linger_ms=AN_HOUR) as producer:  # noqa: PT012  (leaving the block is what raises)
        producer.send(topic, b"v")
        raise KeyError
    assert stored_values(topic) == [b"v"]


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")  # an error, from __del__
def test_close_commits_what_a_callback_sends_meanwhile(store: Store) -> None:
    topic = store.topic("t")
    with store.producer(linger_ms=AN_HOUR) as producer:
        producer.send(topic, b"first").add_done_callback(lambda _: producer.send(topic, b"second"))
    assert stored_values(topic) == [b"first", b"second"]


def test_a_producer_dropped_without_close_still_delivers_and_warns(store: Store) -> None:
    topic = store.topic("t")
    producer = store.producer(linger_ms=20)
    producer.send(topic, b"v")
    del producer
    gc.collect()
    assert next(topic.read(until=None)).value == b"v"


@pytest.mark.parametrize("error", [OutcomeUnknownError, StoreFailedError])
def test_close_does_not_deny_a_record_whose_outcome_is_unknown(
    store: Store, refusals: Refusals, manual_clock: ManualClock, error: type[Exception]
) -> None:
    topic = store.topic("t")
    producer = store.producer(delivery_timeout_ms=1000)
    refusals.before = error("the flush was not confirmed")
    producer.send(topic, b"x")
    manual_clock.advance(2)
    refusals.before = None
    with pytest.raises(DeliveryError, match=r"^1 record may .* committed: "):
        producer.close()


def test_closing_the_store_warns_of_an_endless_chain_of_callbacks(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kafkalite.api.handle.MAX_CALLBACK_ROUNDS", 3)
    store = kafkalite.connect(path)
    topic = store.topic("t")
    producer = store.producer()

    def send_next(_: object = None) -> None:
        producer.send(topic, b"").add_done_callback(send_next)

    send_next()

    with pytest.warns(RuntimeWarning, match="3 rounds"):
        store.close()


def looking_up_topic(producer: kafkalite.Producer, name: str) -> AbstractContextManager[None]:
    """Make a producer's first send to a topic in another thread, which pauses in the lookup of the topic."""
    pause = Pause()
    open_topic = producer._open_topic

    def paused_lookup(name: str) -> Any:
        producer._open_topic = open_topic
        topic = open_topic(name)
        pause()
        return topic

    def send() -> None:
        with suppress(TransactionStateError, StorePermissionError):
            producer.send(name, b"racing")

    producer._open_topic = paused_lookup
    return pause.running(send)


def test_a_transaction_that_begins_during_a_topic_lookup_refuses_later_sends(store: Store) -> None:
    store.topic("raced")
    with store.producer() as producer, ExitStack() as stack:
        with looking_up_topic(producer, "raced"):
            stack.enter_context(producer.transaction())

        with pytest.raises(TransactionStateError):
            producer.send("raced", b"later")


def test_a_store_that_becomes_read_only_during_a_topic_lookup_refuses_later_sends(store: Store) -> None:
    store.topic("raced")
    with store.producer() as producer, ExitStack() as stack:
        with looking_up_topic(producer, "raced"):
            stack.enter_context(refusing_writes(store.location, "for the test"))

        with pytest.raises(StorePermissionError):
            producer.send("raced", b"later")
