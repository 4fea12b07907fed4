"""`kafkalite.dead_letters` and `kafkalite.resend`. The tests of the command line cover more cases."""

from pathlib import Path

import pytest

import kafkalite
from kafkalite import DeadLetter
from kafkalite.api import dead_letters as module
from kafkalite.errors import ConfigError, GroupNotEmptyError, UnknownTopicError
from kafkalite.reports import ResendReport

pytestmark = pytest.mark.store("memory")


SOURCE = [("_dlq.errors.topic", b"orders")]


def values(store: kafkalite.Store) -> list[bytes | None]:
    return [letter.record.value for letter in kafkalite.dead_letters(store, "failed")]


def test_the_letters_of_both_kinds_of_groups_are_described(store: kafkalite.Store) -> None:
    store.topic("failed")
    store.topic("orders", partitions=2).append_many([b"1", b"{"], partition=1)
    with store.consumer_group("g", store.topic("orders", value=kafkalite.JSON), dead_letter="failed") as group:
        assert [record.value for record in group.records(until="end")] == [1]
    with store.share_group("s", "orders", dead_letter="failed") as shared:
        shared.reject(shared.poll()[0])

    first, second = kafkalite.dead_letters(store, "failed")
    assert first[1:6] == ("orders", 1, 1, "g", 0)
    assert (first.error or "").startswith("cannot be decoded")
    assert second.record.topic == "failed"
    assert second.record.offset == 1
    assert second[1:6] == ("orders", 1, 0, "s", 1)


@pytest.mark.parametrize("value", [None, b"", b"\xff", b"-1 ", "²".encode(), b"9" * 5000])
def test_malformed_headers_are_none(store: kafkalite.Store, value: bytes | None) -> None:
    names = ["topic", "partition", "offset", "delivery.count"]
    headers = [("_dlq.errors.group", b"\xff"), ("_dlq.errors.message", None)]
    store.topic("failed").append(b"x", headers=[*headers, *((f"_dlq.errors.{name}", value) for name in names)])
    assert [letter[1:] for letter in kafkalite.dead_letters(store, "failed")] == [(None,) * 7]


def test_the_last_failure_is_not_mixed_with_an_earlier_one(store: kafkalite.Store) -> None:
    store.topic("failed").append(b"x", headers=[*SOURCE, ("_dlq.errors.message", b"old"), ("_dlq.errors.topic", b"b")])
    assert [(letter.source_topic, letter.error) for letter in kafkalite.dead_letters(store, "failed")] == [("b", None)]


def test_listing_needs_two_reads_of_a_read_only_store(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with kafkalite.connect(path) as store:
        store.topic("orders")
        failed = store.topic("failed", partitions=4)
        for number in range(12):
            failed.append(b"%d" % number, headers=SOURCE, partition=number % 4)
        report = kafkalite.resend(store, "failed", where=lambda letter: letter.record.offset == 1)
        assert report == ResendReport({"orders": 4}, 8, 0)
        failed.append(b"new", partition=0)
    reads = []
    read = kafkalite.Topic.read
    monkeypatch.setattr(kafkalite.Topic, "read", lambda topic, **how: reads.append(topic.name) or read(topic, **how))  # type: ignore[func-returns-value]
    monkeypatch.delattr(kafkalite.Store, "topics")
    with kafkalite.connect(path, read_only=True) as store:
        *skipped, new = values(store)
    assert sorted(int(value or b"") for value in skipped) == [0, 1, 2, 3, 8, 9, 10, 11]
    assert new == b"new"
    assert reads == ["failed.skipped", "failed", "failed"]


@pytest.mark.parametrize(
    ("headers", "error", "text"),
    [
        ([], ConfigError, "offset 3 .*source topic"),
        ([("_dlq.errors.topic", b"gone")], UnknownTopicError, "'gone'.*resend"),
        ([("_dlq.errors.topic", b"failed")], ConfigError, "resent to 'failed'"),
    ],
)
def test_an_error_keeps_earlier_transactions(
    store: kafkalite.Store,
    monkeypatch: pytest.MonkeyPatch,
    headers: list[tuple[str, bytes]],
    error: type[Exception],
    text: str,
) -> None:
    monkeypatch.setattr(module, "MAX_BYTES", 2 * module.LETTER_BYTES)  # two letters in a transaction
    orders = store.topic("orders")
    store.topic("failed").append_many([b"a", b"b", b"c", b"d", b"e"], headers=[*[SOURCE] * 3, headers, SOURCE])
    with pytest.raises(error, match=text):
        kafkalite.resend(store, "failed")
    assert [record.value for record in orders.read()] == [b"a", b"b"]
    assert values(store) == [b"c", b"d", b"e"]
    assert kafkalite.resend(store, "failed", where=lambda letter: letter.source_topic == "orders") == (
        {"orders": 2},
        1,
        0,
    )
    assert kafkalite.resend(store, "failed", to="orders") == ({"orders": 1}, 0, 0)
    assert [record.value for record in orders.read()] == [b"a", b"b", b"c", b"e", b"d"]


def test_invalid_arguments_are_refused(store: kafkalite.Store) -> None:
    with pytest.raises(UnknownTopicError):
        kafkalite.dead_letters(store, "failed")
    store.topic("failed")
    for to in ("failed", "failed.skipped"):
        with pytest.raises(ConfigError, match="cannot be resent to"):
            kafkalite.resend(store, "failed", to=to)
    with pytest.raises(ConfigError, match="where="):
        kafkalite.resend(store, "failed", where="a")  # type: ignore[arg-type]
    store.topic("failed.skipped").append(b"other")
    for call in (kafkalite.dead_letters, kafkalite.resend):
        with pytest.raises(ConfigError, match=r"offset \d+ .*by resend"):
            call(store, "failed")


def test_another_member_never_causes_a_false_success(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    """The other member holds the only partition, until it leaves during the second wait."""
    orders = store.topic("orders")
    waits = []
    store.topic("failed").append(b"a", headers=SOURCE)
    with store.consumer_group("resend-failed", "failed", enable_auto_commit=False) as other:
        assert other.assignment
        with monkeypatch.context() as patch:
            patch.setattr(module, "MAX_STALL_SECONDS", 0)
            patch.setattr(module, "RETRY_SECONDS", 0)
            with pytest.raises(GroupNotEmptyError, match="holds dead letters"):
                kafkalite.resend(store, "failed")

        def sleep(seconds: float) -> None:
            waits.append(seconds)
            if len(waits) == 2:
                other.close()

        monkeypatch.setattr("kafkalite.system.clock.sleep", sleep)
        assert kafkalite.resend(store, "failed") == ({"orders": 1}, 0, 0)
    assert [record.value for record in orders.read()] == [b"a"]


def test_a_filter_is_asked_once_for_each_letter(store: kafkalite.Store) -> None:
    store.topic("orders")
    store.topic("failed").append_many([b"a", b"b", b"c"], headers=[SOURCE] * 3)
    seen: list[DeadLetter] = []

    def is_first(letter: DeadLetter) -> bool:
        seen.append(letter)
        return len(seen) == 1

    outcome = kafkalite.resend(store, "failed", where=is_first)
    assert outcome == ({"orders": 1}, 2, 0)
    assert len(seen) == 3
    store.topic("failed").delete_records({0: 2})
    assert values(store) == [b"c"]
    assert [kafkalite.resend(store, "failed") for _ in range(2)] == [({"orders": 1}, 0, 1), ({}, 0, 0)]


def test_resend_fits_its_transactions_into_max_commit_bytes(store: kafkalite.Store) -> None:
    jobs = store.topic("big")
    keys = [bytes(size) for size in (400_000, 400_001, 900_000)]
    store.topic("big.dead").append_many([b"v"] * 3, keys=keys)
    store.alter(max_commit_bytes=1 << 20)
    assert kafkalite.resend(store, "big.dead", to="big").sent == {"big": 3}
    assert [record.key for record in jobs.read()] == keys


@pytest.fixture
def rejected(store: kafkalite.Store) -> kafkalite.Store:
    """A store in which the group `mailing` has rejected the only order."""
    store.topic("orders").append(b"tea")
    with store.share_group("mailing", "orders", dead_letter=store.topic("failed")) as group:
        group.reject(group.poll()[0])
    return store


@pytest.mark.parametrize("kind", ["consumer_group", "share_group"])
def test_a_letter_is_not_resent_to_a_topic_that_another_group_reads(rejected: kafkalite.Store, kind: str) -> None:
    with getattr(rejected, kind)("billing", "orders") as group:
        list(group.records(until="end"))

    with pytest.raises(ConfigError, match=r"'orders'.*'billing'.*to="):
        kafkalite.resend(rejected, "failed")

    assert rejected.topic("orders").end_offsets() == {0: 1}
    assert values(rejected) == [b"tea"]
    assert kafkalite.resend(rejected, "failed", to="orders").sent == {"orders": 1}


@pytest.mark.parametrize(
    ("group_id", "topic"), [("kafkalite-mirror-cloud", "orders"), ("resend-orders", "orders"), ("billing", "refunds")]
)
def test_groups_that_would_not_process_a_letter_do_not_count(
    rejected: kafkalite.Store, group_id: str, topic: str
) -> None:
    rejected.topic(topic)
    rejected.admin.alter_offsets(group_id, {kafkalite.TopicPartition(topic, 0): 0})

    assert kafkalite.resend(rejected, "failed").sent == {"orders": 1}


def test_a_letter_without_a_group_is_resent_only_to_a_single_one(rejected: kafkalite.Store) -> None:
    letters = rejected.topic("foreign")
    letters.append(b"x", headers=SOURCE)
    assert kafkalite.resend(rejected, "foreign").sent == {"orders": 1}

    letters.append(b"y", headers=SOURCE)
    rejected.admin.alter_offsets("billing", {kafkalite.TopicPartition("orders", 0): 0})
    with pytest.raises(ConfigError, match="other groups"):
        kafkalite.resend(rejected, "foreign")
