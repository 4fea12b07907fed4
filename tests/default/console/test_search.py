"""Searches: every record once, in order of time, from any place on, with filters."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from kafkalite.console.messages import Filter, Raw, search, start

import kafkalite
from kafkalite.console import messages
from tests.conftest import OpenStore

RECORDS = 3000


@pytest.fixture
def orders(open_store: OpenStore, tmp_path: Path) -> Raw:
    """3,000 records in three partitions in turn, one a second, with values from 0 on."""
    topic = open_store(tmp_path / "shop.klite").topic("orders", partitions=3)
    for number in range(3):
        mine = range(number, RECORDS, 3)
        topic.append_many(
            [b"Value %d" % n for n in mine], partition=number, timestamps_ms=[n * 1000 for n in mine],
            keys=[b"alice" if n % 1000 == 0 else b"bob" for n in mine],
        )  # fmt: skip
    return topic


def found(topic: Raw, place: str, wanted: Filter, most: int) -> list[int]:
    """The values of all pages of a search."""
    return [value for page in pages(topic, place, wanted, most) for value in page]


def pages(topic: Raw, place: str, wanted: Filter, most: int) -> Iterator[list[int]]:
    """The values of each page of a search, to its end."""
    cursor, is_finished = start(topic, place, None), False
    while not is_finished:
        page = search(topic, cursor, wanted, most, backwards=place == "newest")
        cursor, is_finished = page.cursor, page.is_finished
        yield [int(row["value"]["text"].split()[1]) for row in page.records]


def test_pages_have_every_record_once_in_order_of_time(orders: Raw) -> None:
    forwards = list(pages(orders, "oldest", Filter(), 700))
    assert [value for page in forwards for value in page] == list(range(RECORDS))
    assert found(orders, "newest", Filter(), 700) == list(reversed(range(RECORDS)))
    assert max(map(len, forwards)) == 700


def test_filters_find_keys_and_parts_of_values(orders: Raw) -> None:
    assert found(orders, "oldest", Filter(key="alice"), 10) == [0, 1000, 2000]
    assert found(orders, "newest", Filter(text="vaLUE 299"), 2) == [*range(2999, 2989, -1), 299]
    assert found(orders, "oldest", Filter(key="alic"), 10) == []


def test_a_search_begins_at_a_time_or_an_offset(orders: Raw) -> None:
    assert found(orders, "1970-01-01T00:49:57", Filter(), 10) == [2997, 2998, 2999]
    assert found(orders, "999", Filter(), 10) == [2997, 2998, 2999]
    assert start(orders, "5", 1) == {1: 5}
    with pytest.raises(ValueError, match="no partition 3"):
        start(orders, "newest", 3)


def test_a_long_search_stops_and_goes_on(orders: Raw, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(messages, "SEARCH_SECONDS", -1)
    cursor = start(orders, "oldest", None)
    first = search(orders, cursor, Filter(text="no such text"), 10, backwards=False)
    assert (first.is_finished, first.records) == (False, [])


def test_records_that_were_removed_meanwhile_are_left_out(orders: Raw) -> None:
    cursor = start(orders, "oldest", None)
    orders.delete_records({0: 999, 1: 999, 2: 1000})
    result = search(orders, cursor, Filter(), 10, backwards=False)
    assert [row["offset"] for row in result.records] == [999, 999]


def test_headers_are_searched(open_store: OpenStore, tmp_path: Path) -> None:
    topic = open_store(tmp_path / "shop.klite").topic("orders")
    topic.append(None, key=b"a", headers=[("source", b"Shop-7")])
    topic.append(b"tea")
    result = search(topic, start(topic, "newest", None), Filter(text="shop-7"), 10, backwards=True)
    assert [row["value"]["text"] for row in result.records] == [None]


def test_letters_of_all_languages_are_found_in_any_case(open_store: OpenStore, tmp_path: Path) -> None:
    topic = open_store(tmp_path / "shop.klite").topic("fruit")
    topic.append_many(["Äpfel".encode(), b"\xff", b"apfel"])
    result = search(topic, start(topic, "newest", None), Filter(text="äPFEL"), 10, backwards=True)
    assert [row["offset"] for row in result.records] == [0]


def test_a_cluster_is_searched(open_store: OpenStore, tmp_path: Path) -> None:
    shop = open_store(tmp_path / "shop.klite")
    shop.topic("orders", partitions=2).append_many([b"tea", b"pot"], keys=[b"a", b"b"])
    with kafkalite.serve(shop, port=0) as server, kafkalite.connect(f"kafka://{server.bootstrap}") as cluster:
        topic = cluster.topic("orders", create=False)
        result = search(topic, start(topic, "newest", None), Filter(), 10, backwards=True)
        assert sorted(row["value"]["text"] for row in result.records) == ["pot", "tea"]
        assert result.is_finished
