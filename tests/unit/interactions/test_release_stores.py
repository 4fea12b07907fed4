"""Every later version can open and write to the stores of a release. `tests/kit/release_stores.py` creates them.

If a test fails for a released version, fix the code: users have such stores. If it fails for the unreleased one after
an intended change of the format, run `python -m tests.kit.release_stores`.
"""

import json
import re
import struct
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import lmdb
import msgpack
import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.formats.codec import internal_records
from kafkalite.formats.records import compression, control, envelope
from kafkalite.local.groups.joined_topics import JoinedTopics
from kafkalite.registry import Registry
from kafkalite.sql import QueryRunner
from kafkalite.storage import delayed
from kafkalite.storage.access import users
from kafkalite.storage.index import index, ledger, secondary
from kafkalite.storage.journal import frame, superblock
from kafkalite.system import clock
from kafkalite.tasks import Tasks
from tests.conftest import OpenStore
from tests.kit import independent_reader as reader
from tests.kit import release_stores
from tests.kit.golden_stores import LAYOUTS, NOW_MS, SCHEMAS, unpack
from tests.kit.manual_clock import ManualClock, until
from tests.kit.release_stores import RELEASES, contents, produce
from tests.kit.wire_client import WireClient
from tests.unit.interactions.golden_kit import set_time, values
from tests.unit.tasks.kit import deliver, errors_of
from tests.unit.tasks.workload import Workload

VERSIONS = sorted(path.name.removesuffix(".tar.xz") for path in RELEASES.glob("*.tar.xz"))
NEVER_WRITTEN = {"ShareGroupMemberMetadata"}
"""Kafka's internal records that kafkalite can decode, but does not append to a journal."""
FORMAT = Path(__file__).parents[3] / "docs" / "format.md"

every_release = pytest.mark.parametrize("version", VERSIONS)
every_layout = pytest.mark.parametrize("layout", LAYOUTS)


def extract(version: str, state: str, layout: str, directory: Path) -> Path:
    return unpack(RELEASES / f"{version}.tar.xz", state, directory) / LAYOUTS[layout]


def test_the_generator_refuses_a_released_version(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    changelog = tmp_path / "CHANGELOG.md"
    changelog.write_text(f"## {kafkalite.__version__}, 2013-01-01")
    monkeypatch.setattr(release_stores, "CHANGELOG", changelog)
    monkeypatch.setattr(release_stores, "RELEASES", tmp_path)

    with pytest.raises(SystemExit):
        release_stores.main()

    assert list(tmp_path.iterdir()) == [changelog]


def test_the_golden_stores_of_this_version_have_its_format_and_index_schema(tmp_path: Path) -> None:
    path = extract(kafkalite.__version__, "closed", "directory", tmp_path)
    half = (path / "superblock").read_bytes()

    # The fields' offsets are those in docs/format.md.
    format_version = int.from_bytes(half[8:10])
    index_schema = int.from_bytes(half[88:92])

    hint = "run `python -m tests.kit.release_stores`"
    assert format_version == superblock.FORMAT_VERSION, hint
    assert index_schema == index.SCHEMA, hint


@every_release
@every_layout
@pytest.mark.parametrize("state", ["closed", "killed"])
@pytest.mark.parametrize("deleted", ["nothing", pytest.param("index", marks=pytest.mark.full), "index*"])
def test_a_store_has_what_its_release_read(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    open_store: OpenStore,
    version: str,
    layout: str,
    state: str,
    deleted: str,
) -> None:
    """With its index, with only the index's checkpoint, and from the journal alone."""
    set_time(monkeypatch, 0)
    path = extract(version, state, layout, tmp_path)
    for file in list(tmp_path.rglob(deleted)):
        file.unlink()
    expected = json.loads((RELEASES / f"{version}-{layout}.json").read_bytes())
    if version == "0.1.0":
        del expected["tasks.failed: settings"]["retention.ms"]  # Opening the store lifts this old default.

    store = open_store(path, create=False)
    actual = contents(store)

    assert {name: actual.get(name) for name in expected} == expected
    assert store.topics() == [name.removesuffix(": records") for name in expected if name.endswith(": records")]


@every_release
@every_layout
@pytest.mark.parametrize("state", ["closed", "killed"])
@pytest.mark.real_time
def test_applications_continue(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, open_store: OpenStore, version: str, layout: str, state: str
) -> None:
    set_time(monkeypatch, 0)
    path = extract(version, state, layout, tmp_path)
    store = open_store(path, create=False)

    assert {record.key: record.value for record in store.topic("table").items()} == {b"1": b"7", b"2": b"8"}
    events = store.topic("events")
    assert [record.offset for record in events.read(key=b"long")] == list(range(40))
    assert not list(events.read(key=b"erased"))
    assert events.append(b"closed", key=b"k" * 300, expected_key_offset=41).offset == 42
    with pytest.raises(kafkalite.OffsetConflictError):
        store.topic("mails.ids").append(b"", key=b"welcome", expected_key_offset=-1)
    with store.consumer_group("billing", "trimmed") as group:
        assert [record.value for record in group.records(until="end")] == [b"3"]
    (letter,) = kafkalite.dead_letters(store, "jobs.dead")
    assert letter.record.value == b"rejected"
    assert letter.source_offset == 5
    assert letter.group_id == "workers"
    mails = store.topic("mails")
    assert mails.cancel([record.schedule_id for record in mails.scheduled()][1])
    with store.share_group("workers", "jobs") as workers:
        due = [record.value for _ in range(3) for record in workers.poll(max_records=1, timeout=30)]
        assert sorted(due) == [b"in flight", b"released", b"waiting"]
        assert not workers.poll(timeout=0)

    store.topic("sales", value=kafkalite.JSON).append({"item": "tea", "amount": 100})
    QueryRunner(store).run(until="end")
    assert list(store.sql("SELECT item, total FROM totals ORDER BY item")) == [("pot", 42), ("tea", 108)]
    assert list(store.sql("SELECT item FROM avro")) == [("tea",)]
    login = {"basic.auth.user.info": "alice:secret"}
    with Registry(store, port=0) as registry, SchemaRegistryClient({"url": registry.url, **login}) as schemas:
        assert [schemas.get_schema(number).schema_type for number in (1, 2, 3)] == list(SCHEMAS)
        assert schemas.get_subjects() == ["avro-value", "json-value", "protobuf-value"]
        assert schemas.get_compatibility("avro-value") == "FULL"
    assert [
        credential.matches(b"secret", name) for name, credential in users.credentials(engine_of(store), "alice").items()
    ] == [True] * 2
    store.admin.delete_user("alice")
    store.admin.clear_acls()
    with (
        kafkalite.serve(store, port=0) as server,
        WireClient("127.0.0.1", int(server.bootstrap.split(":")[1])) as client,
    ):
        assert produce(client, "idempotent", values(store, "idempotent")[1]) == (0, 0)  # a retry, and not a new record
    store.close()

    set_time(monkeypatch, 3)
    store = open_store(path, create=False)
    with kafkalite.serve(store, port=0):
        until(lambda: values(store, "open") == [b"after the open transaction"], "the open transaction is aborted")
    until(lambda: values(store, "mails") == [b"unique"], "the scheduled record is delivered")
    with store.share_group("workers", "jobs") as workers:
        counts = {record.value: record.delivery_count for record in workers.records(until="end")}
    assert counts[b"retried"] == 2
    assert counts[b"deferred"] == 1
    assert not {b"accepted", b"rejected"} & set(counts)
    store.compact(purge=True)
    assert values(store, "transactions") == [b"committed"]


@every_release
@every_layout
@pytest.mark.parametrize("state", ["closed", "killed"])
@pytest.mark.real_time
def test_tasks_and_queues_continue(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, open_store: OpenStore, version: str, layout: str, state: str
) -> None:
    set_time(monkeypatch, 3)
    store = open_store(extract(version, state, layout, tmp_path), create=False)
    assert [record.offset for record in store.topic("merged.indexed").read(key=b"1")] == list(range(1, 30, 3))
    assert [letter.traceback for letter in kafkalite.dead_letters(store, "traced.dead")] == ["Traceback: line 1"]
    store.compact()
    assert values(store, "joined") == values(store, "named") == [b"job"]
    store.admin.delete_group("idle")
    store.compact()
    assert values(store, "joined") == []
    assert values(store, "named") == [b"job"]

    app, parse = release_stores.tasks_of(store)
    with closing(app):
        results = {
            record.key: app.get_result(record.value) for record in store.topic("task.ids", key=str, value=str).read()
        }
        assert app.counts() == {"READY": 5, "RUNNING": 1, "SUCCESSFUL": 1, "FAILED": 2}
        assert results.pop("canceled").state.is_canceled
        assert parse.using(unique="key").enqueue("0").id == results["unique"].id
        app._schedules[0].advance(app.task_store)
        deliver(app, results["running"], count=2)
        app.run_due(skip_delays=True)
        assert app.counts() == {"READY": 0, "RUNNING": 0, "SUCCESSFUL": 7, "FAILED": 3}  # with one run of cron
        assert [errors_of(results.pop(name)) for name in ("failed", "retrying")] == [["ValueError"] * 2] * 2
        assert [result.get(30) for result in results.values()] == [1, 2, 3, 4, 5, 6]


def documented(start: str, pattern: str) -> list[str]:
    """Return the matches in the table of docs/format.md that has the row `start`."""
    (table,) = [part for part in FORMAT.read_text("utf-8").split("\n\n") if f"\n| {start}" in part]
    return re.findall(pattern, table, re.MULTILINE)


def kinds_in_the_code() -> Iterator[tuple[str, object]]:
    yield from (("frame", kind) for kind in frame.KINDS)
    yield from (("frame flag", flag) for flag in (frame.COMMIT, frame.RELOCATED))
    yield from (("magic", magic) for magic in envelope.MAGICS)
    yield from (("codec", codec) for codec in compression.CODEC_NAMES)
    yield from (("attribute bit", int(bit)) for bit in documented("0 to 2", r"^\| (\d+) \|"))
    for name in ("LOG_APPEND_TIME", "TRANSACTIONAL", "CONTROL", "DELETE_HORIZON", "NO_TIMESTAMPS", "NEXT_EPOCH"):
        yield "attribute bit", getattr(envelope, name).bit_length() - 1
    yield from (("marker", kind) for kind in (control.ABORT, control.COMMIT))
    yield from (("fact", name) for name in documented('`["topic"', r'^\| `\["(\w+)"'))
    yield from (("topic field", name) for name in ("unchosen", "grown", "added_start"))
    yield from (("record", kind.__name__) for kind in internal_records.KINDS if kind.__name__ not in NEVER_WRITTEN)
    yield "record", JoinedTopics.__name__
    yield from (
        ("transaction field", name)
        for name in ("begins", "groups", "offsets", "is_renewed", "ended_start_timestamp_ms")
    )
    yield from (("delayed", kind) for kind in constants(delayed, 1))
    yield from (("index table", table) for table in (*constants(index, 1), *ledger.TABLES))
    yield from (("secondary index", name) for name in constants(secondary, 2) if name.startswith(index.SECONDARY))


def constants(module: object, size: int) -> list[bytes]:
    return [
        constant
        for name, constant in vars(module).items()
        if name.isupper() and isinstance(constant, bytes) and len(constant) == size
    ]


def kinds_in_the_journal(path: Path) -> Iterator[tuple[str, object]]:
    block = reader.parse_superblock((path / "superblock" if path.is_dir() else path).read_bytes()[:8192])
    segments = list(reader.find_ranges(path, block["id"]))
    followed = reader.find_path({segment.number: segment for segment in segments if segment.first[0]}, block["era"])
    assert any(segment.is_linked for segment in followed)
    assert path.is_dir() or any(segment.data.startswith(b"klvacant") for segment in segments)
    for committed in reader.committed_frames(followed, segments, block["clean_end"]):
        yield "frame", committed.kind
        yield from (("frame flag", 1 << bit) for bit in range(8) if committed.flags >> bit & 1)
        if committed.kind == frame.BATCH:
            magic, attributes = struct.unpack_from(">16xb4xh", committed.batch)
            yield from (("magic", magic), ("codec", attributes & 7))
            yield from (("attribute bit", bit) for bit in range(16) if attributes >> bit & 1)
            if attributes & envelope.CONTROL:
                marker = control.decode(envelope.parse(committed.batch), committed.batch[envelope.HEADER_SIZE :])
                yield "marker", marker.type
            for _, _, key, value, _ in reader.records(committed.batch) if committed.log_id <= 4 else ():
                yield from kinds_of_record(committed.log_id, key, value) if value is not None else ()


def kinds_of_record(log_id: int, key: bytes, value: bytes) -> Iterator[tuple[str, object]]:
    if log_id == 0:
        yield "fact", (name := msgpack.unpackb(key)[0])
        yield from (("topic field", field) for field in (msgpack.unpackb(value) if name == "topic" else ()))
    elif log_id == 4:
        yield "delayed", key[:1]
    elif (log_id, int.from_bytes(key[:2])) == (1, JoinedTopics.KIND):
        yield "record", JoinedTopics.__name__
    else:
        record = internal_records.decode(log_id, key, value)
        yield "record", type(record).__name__
        if isinstance(record, internal_records.TransactionLog):
            yield from (
                ("transaction field", name) for name in dir(record) if (getattr(record, name, None) or -1) != -1
            )


def kinds_in_the_index(path: Path) -> Iterator[tuple[str, object]]:
    file = path / "index" if path.is_dir() else f"{path}-index/index"
    with lmdb.open(str(file), subdir=False, readonly=True, lock=False) as environment, environment.begin() as rows:
        for key in rows.cursor().iternext(values=False):
            yield from (("index table", key[:1]), ("secondary index", key[:2]))


@every_layout
def test_the_golden_store_of_this_version_has_every_kind_of_record(tmp_path: Path, layout: str) -> None:
    path = extract(kafkalite.__version__, "killed", layout, tmp_path)
    missing = set(kinds_in_the_code()) - {*kinds_in_the_journal(path), *kinds_in_the_index(path)}
    assert not missing, "add these to tests/kit/release_stores.py, and run it"


@every_release
def test_tasks_of_a_release_are_counted_while_they_change(
    tmp_path: Path, manual_clock: ManualClock, seed: int, version: str
) -> None:
    manual_clock.suspend((NOW_MS - clock.now_ms()) / 1000 + 3 * 3600)

    with closing(Tasks(extract(version, "closed", "file", tmp_path))) as app:
        assert app.counts() == {"READY": 5, "RUNNING": 1, "SUCCESSFUL": 1, "FAILED": 2}
        Workload(app, manual_clock, seed).run(200)
