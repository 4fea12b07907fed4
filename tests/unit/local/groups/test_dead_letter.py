"""`on_error` of a consumer group: what happens to a record that cannot be decoded."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

import kafkalite
from kafkalite import Topic
from kafkalite.errors import ConfigError, DeserializationError, RecordTooLargeError, UnknownTopicError
from tests.unit.local.groups.kit import FIRST, Store, next_offset

pytestmark = pytest.mark.store("file", durability="none")


@pytest.fixture
def spoiled(store: Store) -> Topic[Any, Any]:
    """1, bad, bad, 4, bad; bad, 7, bad."""
    raw = store.topic("t")
    raw.append_many([b"1", b"{", b"{", b"4", b"{"], keys=[b"a", b"b", b"c", b"d", b"e"])
    raw.append_many([b"{", b"7", b"{"])
    return store.topic("t", value=kafkalite.JSON)


def polled(group: Any) -> Iterator[Any]:
    while batch := group.poll(timeout=0, max_records=2):
        yield from batch


WAYS: dict[str, Callable[[Any], Iterator[Any]]] = {
    "records": lambda group: group.records(until="end"),
    "max_records": lambda group: group.records(until="end", max_records=99),
    "batches": lambda group: (record for batch in group.batches(until="end") for record in batch),
    "poll": polled,
}


@pytest.mark.parametrize("way", WAYS)
def test_skip_delivers_the_other_records_and_logs_each_failure(
    store: Store, spoiled: Topic[Any, Any], way: str, caplog: pytest.LogCaptureFixture
) -> None:
    with store.consumer_group("g", spoiled, on_error="skip") as group:
        assert [record.value for record in WAYS[way](group)] == [1, 4, 7]
    assert next_offset(store) == 8
    assert "group 'g': topic 't', partition 0, offset 1: b'{'" in caplog.text
    assert caplog.text.count("skipped") == 5


@pytest.mark.parametrize("way", WAYS)
def test_dead_letter_has_the_raw_bytes_and_the_error(store: Store, spoiled: Topic[Any, Any], way: str) -> None:
    dead = store.topic("dead")
    with store.consumer_group("g", spoiled, dead_letter=dead) as group:
        assert [record.value for record in WAYS[way](group)] == [1, 4, 7]
    assert next_offset(store) == 8
    letters = list(dead.read())
    assert [(letter.key, letter.value) for letter in letters[:3]] == [(b"b", b"{"), (b"c", b"{"), (b"e", b"{")]
    told = [{name.removeprefix("_dlq.errors."): text for name, text in letter.headers} for letter in letters]
    assert [error_headers["offset"] for error_headers in told] == [b"1", b"2", b"4", b"5", b"7"]
    assert told[0]["topic"] == b"t"
    assert told[0]["partition"] == b"0"
    assert told[0]["group"] == b"g"
    assert (told[0]["message"] or b"").startswith(b"cannot be decoded: b'{' cannot be read as")


def test_letter_and_offset_are_one_commit(store: Store, spoiled: Topic[Any, Any]) -> None:
    dead = store.topic("dead")
    with store.consumer_group("g", spoiled, dead_letter="dead", auto_commit_interval_ms=3_600_000) as group:
        records = iter(group)
        assert [next(records).value for _ in range(2)] == [1, 4]
        assert next_offset(store) == 3
        assert dead.end_offsets() == {0: 2}


def test_letter_that_the_backend_refuses_is_raised_until_a_seek(
    store: Store, spoiled: Topic[Any, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise RecordTooLargeError("as Apache Kafka does")

    monkeypatch.setattr(store._handle.writer, "commit_transaction", refuse)
    with store.consumer_group("g", spoiled, dead_letter=store.topic("dead")) as group:
        records = iter(group)
        assert next(records).value == 1
        for offset in (1, 2):
            with pytest.raises(DeserializationError, match=rf"offset {offset}.*does not fit.*seek"):
                next(records)
            assert group.position() == {FIRST: offset}
            group.seek(FIRST, offset + 1)
        assert next(records).value == 4


def test_failed_commit_of_a_letter_loses_nothing(store: Store, spoiled: Topic[Any, Any]) -> None:
    store.topic("dead")
    with store.consumer_group("g", spoiled, dead_letter="dead") as group:
        records = iter(group)
        assert next(records).value == 1
        store.delete_topic("dead")
        for _ in range(2):
            with pytest.raises(UnknownTopicError, match="dead"):
                next(records)
    assert next_offset(store) == 1


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"on_error": "ignore"}, "use one of 'raise', 'skip', 'dead_letter'"),
        ({"on_error": "dead_letter"}, "pass dead_letter=TOPIC"),
        ({"on_error": "skip", "dead_letter": "dead"}, "omit one of them"),
        ({"dead_letter": 5}, "dead_letter=5"),
        ({"dead_letter": "dead", "enable_auto_commit": False}, "enable_auto_commit=False"),
        ({"dead_letter": "t"}, "the group itself reads"),
    ],
)
def test_conflicting_settings_are_refused(store: Store, spoiled: Topic[Any, Any], settings: Any, message: str) -> None:
    store.topic("dead")
    with pytest.raises(ConfigError, match=message), store.consumer_group("g", spoiled, **settings):
        pass
