"""An idempotent producer's batches stay in order after any refusal, and only appended batches are acknowledged."""

import contextlib
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import kafkalite
from kafkalite import errors
from kafkalite.api.store import engine_of
from kafkalite.network.protocol.apis.produce import PRODUCE
from kafkalite.network.server.error_code import code_of
from kafkalite.network.server.logs import producer_order
from kafkalite.network.server.logs.partition_log import Appended, PartitionLogs, ProducedBatch
from kafkalite.network.server.logs.producer_order import ProducerOrder, Sequenced
from kafkalite.network.server.server import Server
from kafkalite.system import clock
from tests.kit.table import check_each
from tests.kit.wire_client import WireClient
from tests.unit.network.server.kit import BY_NAME, produce, produce_request, sent

OUT_OF_ORDER = 45


def numbered(sequence: int, count: int = 1, size: int = 1, **fields: Any) -> bytes:
    """A batch whose values are their sequence numbers."""
    values = [(b"%d" % number).ljust(size) for number in range(sequence, sequence + count)]
    return sent(*values, **{"producer_id": 7, "producer_epoch": 0, "base_sequence": sequence} | fields)


def stored(store: kafkalite.Store, name: str = "t") -> list[int]:
    return [int(record.value) for record in store.topic(name).read()]


def codes(store: kafkalite.Store, logs: PartitionLogs, *batches: bytes, name: str = "t") -> list[int | None]:
    outcomes = logs.append([ProducedBatch(engine_of(store).topic(name), 0, data) for data in batches])
    return [0 if isinstance(outcome, Appended) else code_of(outcome) for outcome in outcomes]


@contextlib.contextmanager
def failing(store: kafkalite.Store, error: Exception) -> Iterator[None]:
    def fail(*_: object) -> None:
        raise error

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(engine_of(store), "commit_all", fail)
        yield


def test_a_first_batch_that_is_split_keeps_its_place(store: kafkalite.Store, client: WireClient) -> None:
    """What Java's producer does with a batch that is too large, while the next one is in flight."""
    store.topic("t", max_message_bytes=10_000)
    batches = [(0, 16), (16, 4), (0, 8), (8, 8), (16, 4)]
    error_codes = [
        produce(client, "t", numbered(*sequence_and_count, size=1000)).error_code for sequence_and_count in batches
    ]
    assert error_codes == [10, OUT_OF_ORDER, 0, 0, 0]
    assert stored(store) == list(range(20))


def test_no_batch_overtakes_one_that_the_request_handler_refused(
    store: kafkalite.Store, server: Server, client: WireClient
) -> None:
    def unknown_topic(name: str) -> None:
        assert produce(client, name, numbered(0)).error_code == 3
        store.topic(name)

    def invalid_acks(name: str) -> None:
        store.topic(name)
        client.call(PRODUCE, produce_request(name, numbered(0), acks=5), BY_NAME)

    def forbidden(name: str) -> None:
        store.topic(name)
        acl = kafkalite.Acl("User:someone", "READ", "TOPIC", name)
        store.admin.add_acls(acl)
        assert produce(client, name, numbered(0)).error_code == 29
        store.admin.clear_acls()

    def check(refuse: Callable[[str], None]) -> None:
        name = refuse.__name__
        refuse(name)
        error_codes = [produce(client, name, numbered(sequence)).error_code for sequence in (1, 0, 1)]
        assert error_codes == [3 if refuse is unknown_topic else OUT_OF_ORDER, 0, 0]
        assert stored(store, name) == [0, 1]

    check_each([unknown_topic, invalid_acks, forbidden], check)


def test_no_batch_overtakes_an_invalid_one(store: kafkalite.Store) -> None:
    store.alter(max_commit_bytes=1 << 20)
    logs = PartitionLogs(engine_of(store))
    refused = {
        "damaged": numbered(0)[:-1] + b"?",
        "keyless": numbered(0),
        "without_transactional_id": numbered(0, keys=[b"k"], attributes=0x10),
        "beyond_max_commit_bytes": numbered(0, keys=[b"k"], size=2 << 20),
    }

    def check(row: tuple[str, bool]) -> None:
        kind, is_one_commit = row
        name = f"{kind}{is_one_commit}"
        store.topic(name, cleanup_policy="compact", max_message_bytes=4 << 20)
        first = numbered(0, keys=[b"a"])
        second = numbered(1, keys=[b"b"])
        if is_one_commit:
            error_codes = codes(store, logs, refused[kind], second, name=name)
        else:
            error_codes = codes(store, logs, refused[kind], name=name) + codes(store, logs, second, name=name)
        assert error_codes[0]
        assert error_codes[1] == OUT_OF_ORDER
        assert codes(store, logs, first, second, name=name) == [0, 0]
        assert stored(store, name) == [0, 1]

    check_each([(kind, is_one_commit) for kind in refused for is_one_commit in (False, True)], check)


def test_the_batches_after_a_retriable_error_get_the_same_error(store: kafkalite.Store) -> None:
    """At OUT_OF_ORDER_SEQUENCE_NUMBER librdkafka takes a new epoch, and duplicates what was not acknowledged."""
    logs = PartitionLogs(engine_of(store))

    def check(row: tuple[type[errors.KafkaliteError], int]) -> None:
        kind, known = row
        name = f"{kind.__name__}{known}"
        store.topic(name)
        assert codes(store, logs, *map(numbered, range(known)), name=name) == [0] * known
        with failing(store, kind("not now")):
            assert codes(store, logs, numbered(known), name=name) == [kind.code]
            assert codes(store, logs, numbered(known + 1), name=name) == [kind.code]
        assert codes(store, logs, numbered(known + 2), name=name) == [kind.code]
        assert codes(store, logs, *map(numbered, range(known + 3)), name=name) == [0] * (known + 3)
        assert codes(store, logs, numbered(known + 4), name=name) == [OUT_OF_ORDER]
        assert stored(store, name) == list(range(known + 3))

    kinds = [errors.StoreFullError, errors.StoreBusyError, errors.NotLeaderError, errors.NotEnoughReplicasError]
    check_each([(kind, known) for kind in (*kinds, errors.OutcomeUnknownError) for known in (0, 2)], check)


def test_an_earlier_sequence_that_was_never_appended_is_not_a_duplicate(store: kafkalite.Store) -> None:
    store.topic("t")
    assert codes(store, PartitionLogs(engine_of(store)), numbered(16, 4), numbered(0, 8), numbered(16, 2)) == [
        0,
        45,
        45,
    ]


def test_a_new_epoch_closes_a_gap(store: kafkalite.Store) -> None:
    store.topic("t", max_message_bytes=100)
    logs = PartitionLogs(engine_of(store))
    assert codes(store, logs, numbered(0, size=200), numbered(0, producer_epoch=1)) == [10, 0]


def test_gaps_are_bounded_in_time_and_number(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(producer_order, "MAX_SEQUENCE_GAPS", 3)
    order = ProducerOrder()
    for producer_id in range(5):
        assert order.receive(Sequenced(("t", 0, producer_id), 0, 0))
    assert [order.receive(Sequenced(("t", 0, producer_id), 0, 1)) for producer_id in (4, 0)] == [False, True]
    later = clock.monotonic() + producer_order.SEQUENCE_GAP_SECONDS
    monkeypatch.setattr(clock, "monotonic", lambda: later)
    assert order.receive(Sequenced(("t", 0, 4), 0, 1))
