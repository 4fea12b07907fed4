"""SQL, `consume --key` and the console look up a key in the key index. The reference is a topic without one."""

import json
import math
import uuid
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

import kafkalite
from kafkalite import Store
from kafkalite.cli import cli
from kafkalite.console.records import RecordOperations, Selection
from kafkalite.sql import stored
from kafkalite.system.platform import native
from tests.conftest import OpenStore
from tests.kit.cost import assert_flat, cost_of

SEVEN = (7).to_bytes(8)
KEYS = (b"a", b'"a"', b"b", b"7", SEVEN, b"\xff\xfe", b"ff fe", rb"\xff\xfe", b"", b'{"id":"\\u00e9"}', None)
SIZES = (1100, 4400)


@pytest.fixture
def local(open_store: OpenStore, tmp_path: Path) -> Store:
    return open_store(tmp_path / "shop.klite", durability="none")


@pytest.fixture(params=["file", pytest.param("served", marks=pytest.mark.real_time)])
def store(local: Store, request: pytest.FixtureRequest) -> Iterator[Store]:
    if request.param == "file":
        yield local
        return
    with kafkalite.serve(local, port=0) as server, kafkalite.connect(f"kafka://{server.bootstrap}") as remote:
        yield remote


def twins(store: Store, keys: Any = KEYS, **settings: Any) -> None:
    """Create `indexed` and `scanned`. Each key has records in both partitions."""
    for name in ("indexed", "scanned"):
        topic = store.topic(name, partitions=2, key_index=name == "indexed", **settings)
        for turn in range(4):
            numbers = range(turn * len(keys), (turn + 1) * len(keys))
            values = [None if number % 7 == 3 else b'{"n":%d}' % number for number in numbers]
            topic.append_many(values, keys=keys, timestamps_ms=numbers, partition=turn % 2)


def crowded(store: Store, size: int, **settings: Any) -> str:
    """Create a topic with three records of the key 7, as text and as an integer, among others; return its name."""
    topic = store.topic(f"t{size}", key_index=True, **settings)
    for turn in range(3):
        topic.append_many([b'{"n":1}'] * 2, keys=[b"7", SEVEN])
        for start in range(turn * size, (turn + 1) * size, 550):
            topic.append_many([b'{"n":0}'] * 550, keys=[b"%08d" % number for number in range(start, start + 550)])
    return topic.name


def same_rows(store: Store, condition: str, **types: Any) -> list[Any]:
    results = [
        [*map(tuple, store.sql(f"SELECT _partition, _offset, _key, n FROM {name} WHERE {condition} ORDER BY 1, 2",
                               topics=[store.topic(name, **types)]))]
        for name in ("indexed", "scanned")
    ]  # fmt: skip
    assert results[0] == results[1], condition
    return results[0]


@pytest.mark.parametrize("policy", ["delete", "compact"])
def test_sql_finds_what_a_scan_finds(store: Store, local: Store, policy: str) -> None:
    twins(local, KEYS[:-1] if policy == "compact" else KEYS, cleanup_policy=policy)
    for condition in (
        "_key = 'a'", "_key = ''", r"_key = '\xff\xfe'", r"_key_bytes = '\xff\xfe'::BLOB",
        "n > 11 AND _key = 'b' AND _offset > 2", "_key = 'a' OR n = 36",
    ):  # fmt: skip
        assert same_rows(store, condition)
    assert same_rows(store, "_key = 'missing'") == []


@pytest.mark.gate
def test_sql_finds_every_spelling_of_a_key(local: Store) -> None:
    identifier = uuid.UUID(int=0xABC << 100)
    for keys, condition, types in (
        ([SEVEN, bytes(8)], "_key = 7", {"key": int}),
        ([str(identifier).encode(), identifier.hex.upper().encode()], f"_key = '{identifier}'", {"key": uuid.UUID}),
        ([b'"a"', b' "\\u0061"'], "_key = 'a'", {"key": kafkalite.JSON}),
        ([b"a", b'\0\0\0\0\1"a"'], "_key = 'a'", {}),
    ):
        if not types:
            entry = {"subject": "other-key", "version": 1, "id": 1, "schemaType": "JSON", "schema": '{"type":"string"}'}
            key = {"keytype": "SCHEMA", "subject": "other-key", "version": 1, "magic": 1}
            local.topic("_schemas").append(json.dumps(entry).encode(), key=json.dumps(key).encode())
        twins(local, keys)
        assert len(same_rows(local, condition, **types)) == (4 if SEVEN in keys else 7)  # one is a tombstone
        assert types or len(searched(local, "indexed", Selection(key="a"))) == 8
        for name in ("indexed", "scanned"):
            local.delete_topic(name)


@pytest.mark.parametrize(("policy", "count"), [("delete", 3), ("compact", 1)])
def test_sql_costs_what_the_key_has(local: Store, policy: str, count: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """DuckDB's threads are not traced, so a scan's lines count only at times. This also counts its records."""
    monkeypatch.setattr(stored, "CHUNK_RECORDS", 1000)
    names = [crowded(local, size, cleanup_policy=policy) for size in SIZES]
    read = []
    chunks = stored.StoredRecords.__call__

    def counted(*arguments: Any, **options: Any) -> Iterator[Any]:
        for chunk in chunks(*arguments, **options):
            read.append(len(chunk.partitions))
            yield chunk

    monkeypatch.setattr(stored.StoredRecords, "__call__", counted)
    for condition, types in (("_key = '7'", {}), ("n = 1 AND _key = $1", {"key": str}), ("_key = 7", {"key": int})):

        def query(name: str) -> None:
            text = f"SELECT sum(n) FROM {name} WHERE {condition}"  # noqa: B023
            parameters = ["7"] * ("$" in condition)  # noqa: B023
            assert list(local.sql(text, parameters, topics=[local.topic(name, **types)])) == [(count,)]  # noqa: B023

        query(names[0])
        assert_flat(*(cost_of(partial(query, name)) for name in names), slack=2000)
    assert read == [count] * 9


def consumed(store: Store, name: str, *options: str) -> list[str]:
    result = CliRunner().invoke(cli, ["consume", "-s", store.location, name, "-f", r"%p:%o\n", *options])
    assert result.exit_code == 0, result.output
    return result.stdout.split()


def test_consume_counts_the_records_of_the_key(store: Store, local: Store) -> None:
    twins(local)
    own = next(local.topic("indexed").read(key=b"b")).partition
    for partition, chosen in ((own, ()), (1 - own, ("-p", str(1 - own)))):
        first, second = (f"{partition}:{offset}" for offset in (2, 2 + len(KEYS)))
        for options, expected in (
            ((), [first, second]), (("-o", "-1"), [second]), (("-o", "+1"), [second]), (("-o", "3"), [second]),
            (("-o", "-5"), [first, second]), (("--until", "-1"), [first]), (("-o", "-1", "-F", "-n", "1"), [second]),
        ):  # fmt: skip
            assert consumed(store, "indexed", "-k", "b", *chosen, *options) == expected, options
            assert not chosen or consumed(store, "scanned", "-k", "b", *chosen, *options) == expected, options


def searched(store: Store, name: str, selection: Selection) -> list[Any]:
    page = {"cursor": None, "remaining": 1}
    records = []
    while page["remaining"]:
        page = RecordOperations(store).search(name, selection, page["cursor"], limit=3)
        records += page["records"]
    return records


@pytest.mark.gate
@pytest.mark.parametrize("start", ["newest", "oldest"])
def test_the_console_finds_what_a_scan_finds(store: Store, local: Store, start: Any) -> None:
    twins(local)
    for key, count in (("a", 8), ("b", 4), ("7", 8), ("ff fe", 8), ('{"id":"é"}', 4), ("missing", 0)):
        indexed = searched(store, "indexed", Selection(start, key=key))
        assert indexed == searched(local, "scanned", Selection(start, key=key))
        assert len(indexed) == count


def test_consume_and_the_console_cost_what_the_key_has(local: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kafkalite.console.search.SEARCH_SECONDS", math.inf)  # a timeout would add a page
    names = [crowded(local, size) for size in SIZES]
    for options in ((), ("-o", "-2"), ("-o", "+1"), ("-o", "-2", "-p", "0")):
        assert consumed(local, names[0], "-k", "7", *options)
        assert_flat(*(cost_of(partial(consumed, local, name, "-k", "7", *options)) for name in names), slack=100)
    windows = 4560 if native.NAME == "macOS" else 3800  # its locks take a fifth more lines
    for key in ("7", "missing"):
        costs = (cost_of(partial(searched, local, name, Selection(key=key))) for name in names)
        assert_flat(*costs, slack=windows * (key == "7"))  # windows double, so there are two more for each page
