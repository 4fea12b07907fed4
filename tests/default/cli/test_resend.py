"""`kafkalite resend`: dead letters go back to their topics, each once."""

import json
from pathlib import Path

import pytest

import kafkalite
from kafkalite.formats.records.dead_letter import HEADER_PREFIX as PREFIX
from tests.default.cli.conftest import Run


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
        found = [(one.key, one.value, tuple(name for name, _ in one.headers)) for one in store.topic(topic).read()]
        assert store.check().ok
        return found


def test_each_dead_letter_is_sent_again_once(run: Run, failed: Path) -> None:
    before = last(failed)
    assert json.loads(run("resend", failed, "failed", "--json").stdout) == {"topic": "orders", "records": 2}
    after = last(failed)
    assert len(after) == len(before) + 2
    assert after.count((None, b"b", ())) == 2
    assert after.count((None, b"e", ())) == 2
    again = run("resend", failed, "failed")
    assert (again.exit_code, again.stdout) == (0, "")
    assert "no new dead letters" in again.stderr
    assert last(failed) == after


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
    assert "offset 1 has no source topic: pass --to" in result.stderr
    assert last(path) == []
    assert run("resend", path, "failed", "--to", "orders").exit_code == 0
    assert [value for _, value, _ in last(path)] == [b"x", b"y"]


def test_more_letters_than_a_transaction_takes(run: Run, path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kafkalite.cli.resend.MAX_BYTES", 10)
    values = [b"%02d" % number for number in range(30)]
    with kafkalite.connect(path) as store:
        store.topic("orders")
        store.topic("failed").append_many(values)
    assert run("resend", path, "failed", "--to", "orders").exit_code == 0
    assert [value for _, value, _ in last(path)] == values
