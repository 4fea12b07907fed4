"""`kafkalite resend` returns each dead letter to its original topic exactly once."""

import json
import re
from pathlib import Path

import pytest

import kafkalite
from kafkalite.formats.records.dead_letter import HEADER_PREFIX as PREFIX
from tests.unit.cli.conftest import Run


@pytest.fixture
def failed(orders: Path) -> Path:
    """The store of orders. A group has given up the records b and e."""
    with kafkalite.connect(orders) as store:
        store.topic("failed")
        with store.share_group("billing", "orders", max_delivery_count=1, dead_letter="failed") as group:
            for record in group.records(until="end"):
                if record.value in (b"b", b"e"):
                    group.reject(record)
        letters = [letter.value for letter in store.topic("failed").read()]
        assert sorted(letters) == [b"b", b"e"]  # they come from different partitions, in either order
    return orders


def last(path: Path, topic: str = "orders") -> "list[tuple[bytes | None, bytes | None, tuple[str, ...]]]":
    with kafkalite.connect(path) as store:
        rows = [
            (record.key, record.value, tuple(name for name, _ in record.headers))
            for record in store.topic(topic).read()
        ]
        assert store.check().ok
        return rows


def test_each_dead_letter_is_sent_again_once(run: Run, failed: Path) -> None:
    before = last(failed)
    assert json.loads(run("resend", failed, "failed", "--json").stdout) == {"topic": "orders", "records": 2}
    after = last(failed)
    assert len(after) == len(before) + 2
    assert after.count((None, b"b", ())) == 2
    assert after.count((None, b"e", ())) == 2
    again = run("resend", failed, "failed")
    assert again.exit_code == 0
    assert again.stdout == ""
    assert "no new dead letters" in again.stderr
    assert last(failed) == after


@pytest.mark.parametrize("options", [[], ["--dry-run"]])
def test_a_topic_with_another_group_needs_a_target(run: Run, failed: Path, options: list[str]) -> None:
    with kafkalite.connect(failed) as store:
        store.admin.alter_offsets("shipping", {kafkalite.TopicPartition("orders", 0): 0})
    before = last(failed)

    refused = run("resend", failed, "failed", *options)

    assert refused.exit_code != 0
    assert "'shipping'" in refused.stderr
    assert last(failed) == before
    assert run("resend", failed, "failed", "--to", "orders", *options).exit_code == 0


def test_a_letter_keeps_its_own_headers_and_key(run: Run, path: Path) -> None:
    with kafkalite.connect(path) as store:
        store.topic("orders")
        headers = [("trace", b"7"), (f"{PREFIX}topic", b"orders"), (f"{PREFIX}message", b"no")]
        store.topic("failed").append(b"x", key=b"k", headers=headers)
    assert run("resend", path, "failed").exit_code == 0
    assert last(path) == [(b"k", b"x", ("trace",))]


def test_a_record_without_a_source_needs_a_target(run: Run, path: Path) -> None:
    """Nothing is sent before that: the records before it are in the same transaction."""
    with kafkalite.connect(path) as store:
        store.topic("orders")
        store.topic("failed").append(b"x", headers=[(f"{PREFIX}topic", b"orders")])
        store.topic("failed").append(b"y")
    result = run("resend", path, "failed")
    assert result.exit_code == 1
    assert re.search(r"offset 1 .*--to", result.stderr)
    assert last(path) == []
    assert run("resend", path, "failed", "--to", "orders").exit_code == 0
    assert [value for _, value, _ in last(path)] == [b"x", b"y"]


def test_more_letters_than_a_transaction_takes(run: Run, path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kafkalite.api.dead_letters.MAX_BYTES", 10)
    values = [b"%02d" % number for number in range(30)]
    with kafkalite.connect(path) as store:
        store.topic("orders")
        store.topic("failed").append_many(values)
    assert run("resend", path, "failed", "--to", "orders").exit_code == 0
    assert [value for _, value, _ in last(path)] == values


def letter(store: kafkalite.Store, value: str, partition: int = 0) -> None:
    """The value names the letter's key, source topic, group and error."""
    key, topic, group, error = value.split()
    headers = {f"{PREFIX}topic": topic, f"{PREFIX}group": group, f"{PREFIX}message": f"failed with {error}: no"}
    store.topic(topic)
    pairs = [(name, text.encode()) for name, text in headers.items()]
    store.topic("failed", partitions=2).append(value.encode(), key=key.encode(), headers=pairs, partition=partition)


@pytest.mark.parametrize("max_bytes", [1, 1 << 20])
def test_filters_resend_each_letter_once_and_keep_the_others(
    run: Run, path: Path, monkeypatch: pytest.MonkeyPatch, max_bytes: int
) -> None:
    monkeypatch.setattr("kafkalite.api.dead_letters.MAX_BYTES", max_bytes)
    letters = ["a orders g Timeout", "b mails g Timeout", "c orders h Timeout", "d orders g Bug", "e mails h Bug"]
    with kafkalite.connect(path) as store:
        for number, value in enumerate(letters):
            letter(store, value, number % 2)

    def resent() -> str:
        return b"".join(sorted(key or b"" for topic in ("orders", "mails") for key, _, _ in last(path, topic))).decode()

    for options, new, expected in [
        ("--from orders -g g --error Timeout", "a", "a"),
        ("--error Timeout", "bc", "abc"),
        ("--error Timeout", "", "abc"),
        ("--key e", "e", "abce"),
        ("", "d", "abcde"),
        ("", "", "abcde"),
    ]:
        listed = run("resend", path, "failed", *options.split(), "--dry-run", "--json").stdout.splitlines()
        assert "".join(sorted(json.loads(line)["key"] for line in listed)) == new
        assert run("resend", path, "failed", *options.split()).exit_code == 0
        assert resent() == expected


def test_a_filter_may_be_repeated_and_may_name_an_offset(run: Run, path: Path) -> None:
    with kafkalite.connect(path) as store:
        for key in "abcd":
            letter(store, f"{key} orders g Bug")
    run("resend", path, "failed", "--key", "a", "--key", "c")
    run("resend", path, "failed", "--offset", 3)
    assert [key for key, _, _ in last(path)] == [b"a", b"c", b"d"]


def test_a_dry_run_changes_nothing(run: Run, path: Path) -> None:
    with kafkalite.connect(path) as store:
        letter(store, "a orders g Bug")
        letter(store, "b orders g Bug")
    result = run("resend", path, "failed", "--key", "b", "--dry-run")
    assert " ".join(result.stdout.splitlines()[1].split()) == "0 1 orders g b b orders g Bug failed with Bug: no"
    with kafkalite.connect(path) as store:
        assert store.admin.groups() == []
        assert store.topics() == ["failed", "orders"]
        assert last(path) == []


@pytest.mark.parametrize("is_recreated", [False, True])
def test_skipped_letters_that_are_gone_are_reported(run: Run, path: Path, is_recreated: bool) -> None:
    with kafkalite.connect(path) as store:
        letter(store, "a orders g Bug")
        assert "skipped 1 dead letter" in run("resend", path, "failed", "--key", "z").stderr
        if is_recreated:
            store.delete_topic("failed")
        else:
            store.topic("failed").delete_records({0: 1})
        letter(store, "b orders g Bug")
    assert re.search(r"1 skipped .* cannot be resent", run("resend", path, "failed").stderr)
    assert [key for key, _, _ in last(path)] == [b"b"]
