"""A malformed record in one of kafkalite's own topics is reported, and affects only what it belongs to."""

import json
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import ConfigError, CorruptRecordError, QueryError
from kafkalite.formats.tables.registered import Schemas, UnreadableError
from kafkalite.mirror import Mirror
from kafkalite.registry.subjects import RegistryState
from kafkalite.sql import QueryRunner
from tests.conftest import OpenStore

JUNK = [b"", b"\xff", b"[]", b"{}", b"1e999", b"[" * 100_000, b'{"runs": [], "last": null, "source": 1, "next": 1e999}']


@pytest.mark.real_time
def test_malformed_query_entry(open_store: OpenStore, caplog: pytest.LogCaptureFixture) -> None:
    store = open_store(":memory:")
    store.topic("orders").append(b'{"a": 1}')
    for name in ("bad", "good"):
        store.sql(f"CREATE STREAM {name} AS SELECT * FROM orders EMIT CHANGES")
    catalog = store.topic("_sql")
    bad = next(json.loads(record.value or b"") for record in catalog.read() if record.key == b"query:bad")
    changes: list[dict[str, object]] = [{"sources": []}, {"sources": ["?"]}, {"id": "?"}, {"name": "good"}]
    for number, change in enumerate(changes):
        catalog.append(json.dumps(bad | {"name": f"q{number}"} | change).encode(), key=b"query:q%d" % number)
    catalog.append_many(JUNK, keys=[b"query:junk%d" % number for number in range(len(JUNK))])
    catalog.append(b"[]", key=b"columns:orders")
    store.topic(f"_sql-bad-{bad['id']}", cleanup_policy="compact").append(b"[]", key=b"checkpoint")
    with pytest.raises(QueryError, match=r"query 'bad'.* is malformed"):
        QueryRunner(store).run(until="end")
    assert [tuple(row)[:2] for row in store.sql("SHOW QUERIES")] == [("bad", "failed"), ("good", "ok")]
    assert [tuple(row) for row in store.sql("SELECT a FROM good")] == [(1,)]
    assert "b'query:junk0' in topic '_sql' is malformed" in caplog.text
    store.sql("DROP QUERY bad")


def test_malformed_schema_entry(open_store: OpenStore, caplog: pytest.LogCaptureFixture) -> None:
    def entry(number: int, **fields: object) -> tuple[bytes, bytes]:
        key = {"keytype": "SCHEMA", "subject": f"s{number}", "version": 1}
        return json.dumps(key).encode(), json.dumps(key | {"id": number, "schema": '"long"'} | fields).encode()

    store = open_store(":memory:")
    subjects = RegistryState()
    records = [(junk, b"{}") for junk in JUNK] + [(entry(9)[0], junk) for junk in JUNK]
    records += [entry(9, id=2**70), entry(9, schema=1), entry(9, references=[1]), entry(9, subject=[])]
    records += [entry(1), entry(2, schema='{"type": "record"}')]
    for key, value in records:
        store.topic("_schemas").append(value, key=key)
        subjects.apply(key, value)
    assert subjects.names() == ["s1", "s2"]
    assert subjects.next_id() == 3
    schemas = Schemas(store)
    assert schemas.to_json(b"\0\0\0\0\1\2") == b"1"
    with pytest.raises(UnreadableError, match="schema 2 is not valid"):
        schemas.to_json(b"\0\0\0\0\2\2")
    assert "in topic '_schemas' is malformed" in caplog.text


def test_malformed_mirror_progress_entry(open_store: OpenStore, tmp_path: Path) -> None:
    source = open_store(tmp_path / "a.klite")
    target = open_store(tmp_path / "b.klite")
    for name in ("bad", "good"):
        source.topic(name).append(b"x")
    for store in (source, target):
        progress = store.topic("kafkalite-mirror", cleanup_policy="compact")
        progress.append_many(JUNK, keys=[b"bad/%d" % number for number in range(len(JUNK))])
        progress.append_many(JUNK, keys=JUNK)
    with pytest.raises(CorruptRecordError, match="is not a mirror's"):
        Mirror(source.location, target.location).run(until="end")
    assert [record.value for record in target.topic("good").read()] == [b"x"]


def test_a_dead_letter_cannot_name_the_topic_of_queries(open_store: OpenStore) -> None:
    store = open_store(":memory:")
    store.topic("_sql")
    store.topic("failed").append(b"{}", key=b"query:q", headers={"_dlq.errors.topic": b"_sql"})
    with pytest.raises(ConfigError, match="has no source topic"):
        kafkalite.resend(store, "failed")
