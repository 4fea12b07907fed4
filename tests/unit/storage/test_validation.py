"""Forged stores with valid checksums. Their index is deleted first, as SECURITY.md advises for untrusted stores."""

import tracemalloc
from pathlib import Path
from typing import Any
from unittest.mock import patch

import msgpack
import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append
from kafkalite.backend.topic_state import log_ids_of
from kafkalite.errors import CorruptRecordError, UnsupportedError
from kafkalite.formats.codec.internal_records import ShareSnapshot, StateBatch, TransactionLog
from kafkalite.formats.records import conversion, envelope
from kafkalite.storage import catalog, internal_logs
from kafkalite.storage.journal.place import resolve
from kafkalite.storage.repair.salvage import Salvage
from kafkalite.storage.repair.writer import build

LOG = catalog.FIRST_USER_LOG
QUEUE = b"st\0" + bytes(32)


def facts(*some: Any) -> Append:
    return Append(0, catalog.batch_of(some))


def topic(name: Any = "forged", **changes: Any) -> Append:
    value = {"id": bytes(16), "logs": [[100, 1]], "settings": {}, "created_ms": 1} | changes
    return facts((("topic", name), value), (("next_log",), 2**31))


def state(log_id: int, key: Any, value: Any) -> Append:
    return Append(log_id, internal_logs.batch_of([(key, value)]))


def payload(*columns: Any) -> Append:
    return Append(LOG, envelope.seal(msgpack.packb([*columns, None, None, None, None][:5]), 1, 1, 1))


def forge(directory: Path, *appends: Append) -> Path:
    """Return a store with these batches, after one good record in the topic `t`."""
    path = directory / "forged.klite"
    with kafkalite.connect(path) as store:
        store.topic("t", partitions=1, key_index=True).append(b"good", key=b"k")
        with patch.object(internal_logs, "rows", return_value=[]):
            engine_of(store).append(appends)
    for index in directory.rglob("index*"):
        index.unlink()
    return path


def assert_repaired(path: Path) -> None:
    assert kafkalite.repair(path).outcome == "journal"
    with kafkalite.connect(path) as store:
        assert store.check().ok
        assert store.topics() == ["t"]
        assert [record.value for record in store.topic("t").read()] == [b"good"]


SHARE = ShareSnapshot(
    group_id="g", topic_id=bytes(16), partition=0, snapshot_epoch=0, start_offset=0, create_timestamp_ms=0,
    write_timestamp_ms=0, state_batches=[StateBatch(first_offset=9, last_offset=1, delivery_state=0, delivery_count=1)],
)  # fmt: skip
TRANSACTION = TransactionLog(
    transactional_id="x", producer_id=1, producer_epoch=0, transaction_timeout_ms=1, status=1, partitions={"t": [0]},
    last_update_timestamp_ms=0, start_timestamp_ms=0,
)  # fmt: skip
INTERNAL = {
    "too many partitions": topic(logs=[[100, 2**30]]),
    "too many in two log ranges": topic(logs=[[40, 1], [100, 1_000_000]]),
    "no partitions": topic(logs=[]),
    "an internal log": topic(logs=[[0, 1]]),
    "another topic's log": topic(logs=[[LOG, 2]]),
    "a log twice": topic(logs=[[100, 2], [101, 1]]),
    "name": topic("../x"),
    "id": topic(id="x"),
    "grown": topic(grown=[1]),
    "topic setting": topic(settings={"retention_ms": "5"}),
    "store setting": facts((("store",), {"segment_bytes": 2**60})),
    "next log": facts((("next_log",), "x")),
    "next log in use": facts((("next_log",), LOG)),
    "log start": facts((("log_start", LOG), [-1, 0])),
    "log start without room": facts((("log_start", LOG), [2**63 - 1, 0])),
    "lost": facts((("lost", LOG), [1])),
    "iterations": facts((("user", "u"), {"SCRAM-SHA-256": [b"", b"", b"", 2**31]})),
    "acl": facts((("acl", bytes(16)), [1])),
    "quota": facts((("quota", bytes(16)), [[["user", "u"]], {"producer_byte_rate": 0}])),
    "group": facts((("group", bytes(16)), ["g", {"share_auto_offset_reset": "x"}])),
    "false lengths": state(0, msgpack.packb(["store"]), b"\xdc\x0b\x00" * 1000),
    "long key": state(1, bytes(600), b""),
    "codec": Append(LOG, envelope.seal(b"x", 1, 1, 1, 7)),
    "key type": state(1, 5, b""),
    "transaction": state(2, TRANSACTION.key(), TRANSACTION.value()),
    "share state": state(3, SHARE.key(), SHARE.value()),
    "scheduled": state(4, QUEUE, msgpack.packb([0, 0, 1, 2, 3, bytes(16)])),
    "no schedule id": state(4, QUEUE, msgpack.packb([0, 0, None, b"", []])),
    "short schedule id": state(4, QUEUE, msgpack.packb([0, 0, None, b"", [], bytes(15)])),
    "retry": state(4, b"r" + bytes(40), b"\xff" * 10),
}
PAYLOADS = {
    "value": payload([1]),
    "key": payload([b""], [1]),
    "headers": payload([b""], None, None, [1]),
    "header name": payload([b""], None, None, [[[1, b""]]]),
}


@pytest.mark.parametrize("name", INTERNAL)
def test_a_malformed_header_or_internal_record_is_damage(tmp_path: Path, name: str) -> None:
    path = forge(tmp_path, INTERNAL[name])
    with pytest.raises(CorruptRecordError):
        kafkalite.connect(path).close()
    assert_repaired(path)


@pytest.mark.parametrize("name", PAYLOADS)
def test_an_item_of_the_wrong_type_is_damage(tmp_path: Path, name: str) -> None:
    with pytest.raises(CorruptRecordError):
        conversion.to_v2(envelope.to_bytes(PAYLOADS[name].batch))
    path = forge(tmp_path, PAYLOADS[name])
    with kafkalite.connect(path) as store:
        assert "topic 't', partition 0: offsets 1 to 1" in store.check().problems[0]
    assert_repaired(path)


@pytest.mark.parametrize("offset", [2**62, 2**63 - 1])
def test_a_repair_does_not_fill_an_impossible_gap(tmp_path: Path, offset: int) -> None:
    path = forge(tmp_path, payload([b"far"]))
    salvage = Salvage(resolve(path))
    commits = [
        [entry._replace(base_offset=offset) if entry[:2] == (LOG, 1) else entry for entry in commit]
        for commit in salvage.commits()
    ]
    with patch.object(salvage, "commits", return_value=commits):
        build(resolve(far := tmp_path / "far.klite"), salvage)
    assert_repaired(far)


def test_what_later_versions_add_is_ignored(tmp_path: Path) -> None:
    later = topic(settings={"later": [1]}, later=1), facts((("later", [1]), {1: 2})), state(3, b"\x7f\0", b"")
    with kafkalite.connect(forge(tmp_path, *later, state(4, b"x", b""))) as store:
        assert store.topics() == ["forged", "t"]
        assert store.check().ok


def test_empty_partitions_take_no_memory(tmp_path: Path) -> None:
    topics = [
        topic(f"t{n}", id=n.to_bytes(16), logs=[[100 + n, 1], [n << 20, 999_999]], settings={"key_index": True})
        for n in (1, 2, 3)
    ]
    path = forge(tmp_path, *topics)
    tracemalloc.start()
    try:
        with kafkalite.connect(path) as store:
            assert store.check().ok
            with pytest.raises(UnsupportedError, match="name fewer topics"):
                store.admin.partition_stats()
        assert tracemalloc.get_traced_memory()[1] < 30 << 20
    finally:
        tracemalloc.stop()


def test_computed_log_ids_match_a_list() -> None:
    log_ids = log_ids_of([[20, 2], [100, 1100], [50, 1]])
    expected = [20, 21, *range(100, 1200), 50]
    assert list(log_ids) == log_ids[:] == expected
    assert log_ids[-1] == 50
    assert log_ids[1:4] == expected[1:4]
    assert list(map(log_ids.index, expected)) == list(range(len(log_ids)))
