"""The console's API. `tests/integration/console` drives the page itself."""

import itertools
import json
import re
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import TopicPartition
from kafkalite.console import live
from kafkalite.console.activity import Sample, Sampler
from kafkalite.console.app import STATIC
from kafkalite.formats.records.dead_letter import letter_headers
from tests.conftest import OpenStore
from tests.kit.manual_clock import until
from tests.unit.console.kit import ORIGIN, TOKEN, Api, api_of

WRITES = (
    "create_topic", "alter_topic", "add_partitions", "delete_topic", "clean", "append", "resend", "reset_offsets",
    "delete_group", "drop_query", "cancel_scheduled", "change_tasks",
)  # fmt: skip


@pytest.fixture(autouse=True)
def _patient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live, "WAIT_SECONDS", 60)


@pytest.fixture
def shop(open_store: OpenStore, tmp_path: Path) -> kafkalite.Store:
    store = open_store(tmp_path / "shop.klite")
    orders = store.topic("orders", value=kafkalite.JSON)
    orders.append({"item": "tea", "to": {"city": "Zürich"}}, key=b"alice", headers=[("via", b"shop"), ("via", None)])
    orders.append({"item": "pot"})
    return store


@pytest.fixture
def api(shop: kafkalite.Store) -> Iterator[Api]:
    with api_of(shop, write=True) as writable_api:
        yield writable_api


def state_of(store: kafkalite.Store) -> object:
    return store.admin.partition_stats(), store.admin.groups(), store.admin.stats().commits


# Access


def test_every_operation_needs_the_token_and_the_own_origin(api: Api, shop: kafkalite.Store) -> None:
    paths = [route.path for route in api.client.app.routes if route.path.startswith("/api/")]  # type: ignore[attr-defined]
    assert {f"/api/{name}" for name in (*WRITES, "sql")} < set(paths)
    before = state_of(shop)
    for headers in (
        {"authorization": ""}, {"authorization": TOKEN}, {"authorization": "Bearer wrong"},
        {"authorization": "", "cookie": f"token={TOKEN}"}, {"host": "evil.example:8080"},
        {"origin": "http://evil.example"}, {"origin": "null"}, {"origin": ORIGIN + "1"},
        {"sec-fetch-site": "same-site"}, {"sec-fetch-site": "cross-site"}, {"sec-fetch-site": "none"},
    ):  # fmt: skip
        statuses = {api.client.post(f"{path}?token={TOKEN}", json={}, headers=headers).status_code for path in paths}
        assert statuses == {403}, headers
    assert api.client.get("/api/clean").status_code == 405
    assert api.client.get("/static/../api/about", headers={"authorization": ""}).status_code == 403
    assert state_of(shop) == before


def test_nothing_is_written_without_the_option(shop: kafkalite.Store) -> None:
    before = state_of(shop)
    with api_of(shop) as api:
        for name in WRITES:
            response = api.client.post(f"/api/{name}", json={})
            assert response.status_code == 403
            assert "--write" in response.json()["error"]
    assert state_of(shop) == before


def test_every_response_forbids_markup_and_other_hosts(api: Api) -> None:
    for path in "/", "/api/about", "/static/main.js", "/nothing":
        response = api.client.get(path)
        policy = response.headers["content-security-policy"]
        assert "default-src 'none'; script-src 'self';" in policy
        assert "require-trusted-types-for 'script'" in policy
        assert "unsafe" not in policy
        assert "set-cookie" not in response.headers
    for file in STATIC.glob("[a-t]*.js"):
        assert not re.search(r"innerHTML|outerHTML|insertAdjacentHTML|eval\(|https?://", file.read_text("utf-8")), file


@pytest.mark.parametrize(
    ("operation", "arguments", "reason"),
    [
        ("topic", {"topic": "nothing"}, "nothing"),
        ("topic", {}, "topic"),
        ("topics", {"listing": {"page": 0}}, "page"),
        ("search", {"topic": "orders", "selection": {"partition": 9}}, "no partition 9"),
        ("search", {"topic": "orders", "selection": {"start": "time", "at": "yesterday"}}, "'yesterday' is not a time"),
        ("search", {"topic": "orders", "selection": {"start": "offset", "at": "1e3"}}, "whole number"),
        ("search", {"topic": "orders", "selection": {}, "cursor": [1]}, "cursor"),
        ("search", {"topic": "orders", "selection": {}, "cursor": {"0": 9}}, "no offset 9"),
        ("record", {"topic": "orders", "partition": 0, "offset": 2**70, "selection": {}}, "offset"),
        ("append", {"topic": "orders", "key": ["hex", "0g"], "value": ["null", ""], "headers": []}, "key is not valid"),
        ("append", {"topic": "orders", "key": ["null", ""], "value": ["json", "{"], "headers": []}, "not valid JSON"),
        ("create_topic", {"topic": "orders", "partitions": 1, "settings": {}}, "already exists"),
        ("create_topic", {"topic": "new", "partitions": 1, "settings": {"colour": "red"}}, "colour"),
        ("delete_topic", {"topic": "orders", "topic_id": "other"}, "created again"),
        ("add_partitions", {"topic": "orders", "topic_id": "other", "partitions": 2}, "created again"),
        ("cancel_scheduled", {"topic": "orders", "schedule_id": "0" * 32}, "no longer scheduled"),
        ("resend", {"topic": "orders", "topic_id": "other", "letters": []}, "created again"),
        ("reset_offsets", {"group": "nobody", "changes": []}, "nobody"),
        ("subject", {"subject": "nothing"}, "no subject"),
    ],
)
def test_a_wrong_request_is_explained_and_changes_nothing(
    api: Api, shop: kafkalite.Store, operation: str, arguments: dict[str, Any], reason: str
) -> None:
    before = state_of(shop)
    assert reason in api.error(operation, **arguments)
    assert state_of(shop) == before


# Lists


def test_a_list_is_searched_sorted_and_paged(shop: kafkalite.Store) -> None:
    for number in range(60):
        shop.topic(f"t{number:02}", partitions=1 + number % 3)
    shop.topic("_hidden")
    with api_of(shop, write=True) as api:

        def names(**listing: object) -> list[str]:
            return [row["topic"] for row in api("topics", listing=listing)["rows"]]

        assert names() + names(page=2) == shop.topics()[1:]
        assert names(page=99) == names(page=2)
        assert names(search="T5", sort="-partitions")[:5] == ["t50", "t53", "t56", "t59", "t52"]
        assert api("topics", internal=True)["total"] == 62
        api("create_topic", topic="t5", partitions=9, settings={})
        assert names(sort="-partitions")[0] == "t5"  # a list includes the console's own writes


def test_a_server_reports_the_same_as_its_store(shop: kafkalite.Store) -> None:
    with (
        kafkalite.serve(shop, port=0) as server,
        kafkalite.connect(f"kafka://{server.bootstrap}") as remote,
        api_of(remote) as api,
    ):
        (orders,) = api("topics")["rows"]
        stats = api("overview")["stats"]
        assert [broker["address"] for broker in api("brokers")] == [server.bootstrap]
    assert orders["records"] == 2
    assert orders["bytes"] == sum(partition.size_bytes or 0 for partition in shop.admin.partition_stats())
    assert stats["journal_bytes"] == shop.admin.stats().journal_bytes


def test_an_outage_is_reported_and_does_not_slow_later_samples(
    shop: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = [0.0]
    recovered = threading.Event()
    sample = Sampler.sample
    calls = itertools.count(1)

    def hanging(sampler: Sampler, time: float) -> Sample:
        if next(calls) == 3:
            now[0] += 3600
            recovered.wait(60)
        return sample(sampler, time)

    monkeypatch.setattr(live, "monotonic", lambda: now[0])
    monkeypatch.setattr(live, "INTERVAL_SECONDS", 0.01)
    monkeypatch.setattr(Sampler, "sample", hanging)
    with live.Live(shop) as sampled:
        until(lambda: sampled.status()["age"] == 3600)
        until(lambda: "not responding" in str(sampled.status()["error"]))
        recovered.set()
        until(lambda: sampled.status() == {"age": 0, "error": None})


def test_topic_names_are_current_while_a_sample_is_slow(shop: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    """A sample of 100,000 topics takes longer than a request waits for it."""
    may_finish = threading.Event()
    sample = Sampler.sample

    def slow_sample(sampler: Sampler, time: float) -> Sample:
        may_finish.wait(60)
        return sample(sampler, time)

    monkeypatch.setattr(live, "STALL_SECONDS", 3600)
    monkeypatch.setattr(live, "INTERVAL_SECONDS", 3600)
    with api_of(shop, write=True) as api:
        api("topics")  # This waits for the first sample.
        with monkeypatch.context() as patch:
            patch.setattr(Sampler, "sample", slow_sample)
            patch.setattr(live, "WAIT_SECONDS", 0)
            api("create_topic", topic="returns", partitions=1, settings={})
            rows = api("topics")["rows"]
        may_finish.set()

    assert [row["topic"] for row in rows] == ["orders", "returns"]


# Records


def test_records_have_fields_hits_and_all_their_headers(api: Api) -> None:
    result = api("search", topic="orders", selection={"text": "ZÜRICH", "columns": ["to.city", "nothing"]})
    (record,) = result["records"]
    assert record["fields"][0]["text"] == '"Zürich"'
    assert record["fields"][1] is None
    assert record["hit"]["part"] == "value"
    assert result["fields"] == ["item", "to", "to.city"]
    position = {"topic": "orders", "partition": 0, "offset": 0}
    assert [(name, value["text"]) for name, value in api("record", **position, selection={})["headers"]] == [
        ("via", "shop"), ("via", None)
    ]  # fmt: skip
    assert api("content", **position, part="key") == b"alice"
    assert api("content", **position, part="key", type="hex") == b"61 6c 69 63 65"


def test_a_hit_at_the_end_of_a_large_value_is_shown(api: Api, shop: kafkalite.Store) -> None:
    value = json.dumps([*range(140_000), "needle"], separators=(",", ":")).encode()
    shop.topic("large").append(value)
    (record,) = api("search", topic="large", selection={"text": "needle"})["records"]
    assert record["hit"]["text"] == '…,139998,139999,"needle"]'
    position = {"topic": "large", "partition": 0, "offset": 0}
    shown = api("record", **position, selection={"text": "needle"})["value"]
    assert shown["truncated"] is True
    assert '"needle"' in shown["text"]
    assert len(shown["text"]) <= 50_000
    assert api("content", **position, part="value", type="auto") == value


def test_following_finds_records_in_new_partitions(api: Api, shop: kafkalite.Store) -> None:
    first = api("search", topic="orders", selection={"start": "oldest"}, follow=True)
    orders = shop.topic("orders")
    orders.alter(partitions=2)
    orders.append(b"cake", partition=1)
    second = api("search", topic="orders", selection={}, cursor=first["cursor"], follow=True)
    assert first["records"] == []
    assert [record["value"]["text"] for record in second["records"]] == ["cake"]


def test_following_says_how_much_it_skips(api: Api, shop: kafkalite.Store) -> None:
    shop.topic("orders").append_many([b""] * 998)
    result = api("search", topic="orders", selection={}, cursor={0: 0}, follow=True, skip=True)
    assert result["skipped"] == result["records"][0]["offset"] > 800


def test_bytes_and_tombstones_are_appended(api: Api, shop: kafkalite.Store) -> None:
    api("append", topic="orders", key=["hex", "00 ff"], value=["null", "ignored"], headers=[["a", "1"], ["a", ""]])
    api("append", topic="orders", key=["null", ""], value=["json", " 1.10 "], headers=[])
    assert [record[4:] for record in shop.topic("orders").tail(2)] == [
        (b"\0\xff", None, (("a", b"1"), ("a", b""))), (None, b" 1.10 ", ())
    ]  # fmt: skip


def test_only_the_confirmed_dead_letters_are_resent_and_only_once(api: Api, shop: kafkalite.Store) -> None:
    failed = shop.topic("failed")
    for offset, error in enumerate(("Timeout", "bad input", "timeout")):
        failed.append(b"%d" % offset, headers=letter_headers(("orders", 0), offset, "billing", 1, error))
    listed = api("dead_letters", topic="failed", listing={"search": "timeout"})
    failed.append(b"later", headers=letter_headers(("orders", 0), 3, "billing", 1, "timeout"))
    arguments = {
        "topic": "failed",
        "topic_id": listed["topic_id"],
        "letters": [letter[:2] for letter in listed["matching"]],
    }
    assert [api("resend", **arguments)["sent"] for _ in range(2)] == [2, 0]
    assert [record.value for record in shop.topic("orders").read(start=2)] == [b"0", b"2"]
    assert [row["offset"] for row in api("dead_letters", topic="failed")["rows"]] == [1, 3]


def test_a_letter_for_a_topic_with_another_group_needs_a_destination(api: Api, shop: kafkalite.Store) -> None:
    failed = shop.topic("failed")
    failed.append(b"x", headers=letter_headers(("orders", 0), 0, "billing", 1, "timeout"))
    shop.admin.alter_offsets("audit", {kafkalite.TopicPartition("orders", 0): 0})
    arguments = {"topic": "failed", "topic_id": failed.topic_id, "letters": [[0, 0]]}

    assert "'audit'" in api.error("resend", **arguments)
    assert api("resend", **arguments, to="orders")["sent"] == 1


# Offsets


@pytest.mark.parametrize(
    ("to", "value", "expected"),
    [
        ("earliest", "", [2, 0]), ("latest", "", [10, 10]), ("time", "1970-01-01T00:00:07", [7, 7]),
        ("time", "2030-01-01", [10, 10]), ("offset", "1", [2, 1]), ("offset", "99", [10, 10]), ("shift", "-4", [2, 0]),
        ("shift", "+3", [8, 3]),
    ],
)  # fmt: skip
def test_a_reset_stays_within_the_log(api: Api, shop: kafkalite.Store, to: str, value: str, expected: object) -> None:
    """As with `kafka-consumer-groups.sh --reset-offsets`, an offset out of range becomes the nearest valid one."""
    topic = shop.topic("events", partitions=2)
    for number in 0, 1:
        topic.append_many([b""] * 10, partition=number, timestamps_ms=range(0, 10_000, 1000))
    topic.delete_records({0: 2})
    shop.admin.alter_offsets("billing", {TopicPartition("events", 0): 5, TopicPartition("events", 1): 0})
    changes = api("preview_reset", group="billing", to=to, value=value)
    assert [partition.committed for partition in shop.admin.groups("billing")[0].partitions] == [5, 0]
    api("reset_offsets", group="billing", changes=changes)
    assert [partition.committed for partition in shop.admin.groups("billing")[0].partitions] == expected


def test_a_preview_names_the_partition_that_the_group_lacks(api: Api, shop: kafkalite.Store) -> None:
    shop.admin.alter_offsets("billing", {TopicPartition("orders", 0): 0})
    reason = api.error("preview_reset", group="billing", to="latest", topic="orders", partition=3)
    assert "no partition 3 of topic 'orders'" in reason


@pytest.mark.gate
def test_a_confirmation_is_refused_once_its_subject_has_changed(api: Api, shop: kafkalite.Store) -> None:
    def refusal(operation: str, **arguments: object) -> str:
        before = state_of(shop)
        reason = api.error(operation, **arguments)
        assert state_of(shop) == before
        return reason

    edit = {"topic": "orders", "topic_id": shop.topic("orders").topic_id, "setting": "retention.ms"}
    assert "changed to -1" in refusal("alter_topic", **edit, before="1000", value="2000")
    assert "ASCII" in refusal("alter_topic", **edit, before="-1", value="\N{FULLWIDTH DIGIT ONE}")
    shop.admin.alter_offsets("billing", {TopicPartition("orders", 0): 0})
    changes = api("preview_reset", group="billing", to="shift", value="1")
    shop.admin.alter_offsets("billing", {TopicPartition("orders", 0): 2})
    assert "changed since the preview" in refusal("reset_offsets", group="billing", changes=changes)
    assert "other topics" in refusal("delete_group", group="billing", topics=["payments"])
    shop.sql("CREATE STREAM copy AS SELECT item FROM orders")
    assert "replaced" in refusal("drop_query", name="copy", sql="CREATE STREAM copy AS SELECT * FROM orders")
    shop.delete_topic("orders")
    shop.topic("orders").append(b"new")
    shop.admin.alter_offsets("billing", {TopicPartition("orders", 0): 0})
    assert "created again" in refusal("reset_offsets", group="billing", changes=changes)


def test_hostile_records_give_small_responses(api: Api, shop: kafkalite.Store) -> None:
    topic = shop.topic("large")
    mixed = "a\N{HEBREW LETTER ALEF}".encode()
    topic.append(mixed * 50_000, headers=[("name", mixed * 1500)] * 150 + [("last", b"needle")] * 99)
    topic.append(b"[" * 150 + b"1," * 400_000 + b"1" + b"]" * 150)
    topic.append(b"", headers=letter_headers(("orders", 0), 0, "g" * 500_000, 1, None))
    selection = {"text": "needle"}
    first, deep = (api("record", topic="large", partition=0, offset=offset, selection=selection) for offset in (0, 1))
    assert len(json.dumps(first, ensure_ascii=False)) < 100_000
    assert first["hit"]["text"] == "last: needle"
    assert deep["value"]["text"][:150] == "[" * 150
    assert len(json.dumps(api("dead_letters", topic="large"))) < 5000


def test_a_sample_that_outlasts_the_console_logs_no_failure(shop, monkeypatch, caplog):
    has_started = threading.Event()
    may_continue = threading.Event()
    take_sample = Sampler.sample

    def slow_sample(sampler, now):
        has_started.set()
        may_continue.wait()
        return take_sample(sampler, now)

    monkeypatch.setattr(Sampler, "sample", slow_sample)
    monkeypatch.setattr(live, "WAIT_SECONDS", 0)
    with live.Live(shop) as metrics:
        has_started.wait()
    shop.close()
    may_continue.set()
    metrics._thread.join()

    assert caplog.messages == []
