"""The rows of the key index, and their validation by `check`."""

import pytest

from kafkalite.backend.operation import NO_RECORD, Append
from kafkalite.errors import UnsupportedError
from kafkalite.formats.records import native
from kafkalite.formats.records.envelope import TRANSACTIONAL
from kafkalite.storage import catalog_changes
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index, key_index, ledger
from kafkalite.storage.index.key_index import MAX_KEY_BYTES, row_key
from tests.unit.storage.kit import LOG


def latest(engine: Engine, key: bytes) -> int:
    with engine.index.reading, engine.index.snapshot() as transaction:
        return key_index.latest(transaction, LOG, key)


def test_distinct_keys_have_distinct_rows() -> None:
    long = [b"x" * MAX_KEY_BYTES + ending for ending in (b"", b"a", b"b", b"a" * 10_000)]
    rows = [row_key(LOG, key) for key in long]
    crafted = [row[5:] for row in rows]  # a user's key that looks like the row of another
    assert len({row_key(LOG, key) for key in {*long, *crafted}}) == len({*long, *crafted})
    assert max(map(len, rows)) < 511, "LMDB takes no longer ones"


def test_last_record_of_a_key_wins_within_and_across_batches(engine: Engine) -> None:
    topic = catalog_changes.create_topic(engine, "t", 1, {"key_index": True})
    batch = native.encode([b"1", b"2", b"3", None], keys=[b"a", None, b"a", b"b"], base_timestamp=0)
    engine.append([Append(LOG, batch, topic)])
    assert latest(engine, b"a") == 2
    assert latest(engine, b"b") == NO_RECORD
    assert latest(engine, b"c") == NO_RECORD
    engine.append([Append(LOG, batch, topic), Append(LOG, batch, topic)])
    assert latest(engine, b"a") == 10


def test_transactional_batch_is_rejected(engine: Engine) -> None:
    topic = catalog_changes.create_topic(engine, "t", 1, {"key_index": True})
    batch = native.encode([b"1"], keys=[b"a"], base_timestamp=0, attributes=TRANSACTIONAL, producer_id=1)
    with pytest.raises(UnsupportedError, match=r"key_index=True .*transactions"):
        engine.append([Append(LOG, batch, topic)])
    assert latest(engine, b"a") == NO_RECORD


def test_a_topic_without_the_setting_has_no_rows(engine: Engine) -> None:
    topic = catalog_changes.create_topic(engine, "t", 1, {})
    engine.append([Append(LOG, native.encode([b"1"], keys=[b"a"], base_timestamp=0), topic)])
    with engine.index.reading, engine.index.snapshot() as transaction:
        assert list(index.rows(transaction, index.KEYS)) == []


def test_table_prefixes_are_unique() -> None:
    tables = [
        value for name, value in vars(index).items() if type(value) is bytes and len(value) == 1 and name != "COPY"
    ]
    assert sorted(tables) == [bytes([number]) for number in (*range(1, 14), 20, 21)]
    assert not set(tables) & set(ledger.TABLES)
