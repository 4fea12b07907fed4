"""What the C module assumes about formats and objects agrees with Python's own definitions.

The tests read `format.h` and `python_objects.h`, so they need no compiler, and a new constant there fails them until it
has a counterpart here. Without them, many mismatches would only make C decline every call, unnoticed.
"""

import re
import struct
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

import pytest

from kafkalite import Record, RecordMetadata, Store, Topic
from kafkalite.api.store import engine_of
from kafkalite.api.writing import delivery
from kafkalite.api.writing.builder import BatchBuilder, BuilderObjects
from kafkalite.backend.operation import NO_RECORD, Append, Expectation, Operation, Prepared
from kafkalite.backend.protocols import Fetched
from kafkalite.formats.records import compression, envelope, limits
from kafkalite.formats.records.native import Columns
from kafkalite.formats.serde.plain import StrSerde
from kafkalite.formats.serde.typed import Converter, TypedSerde
from kafkalite.local.read import table
from kafkalite.storage import catalog, commit, flush
from kafkalite.storage.index import checkpoint, index, key_index, ledger, producers, reader_table, reader_tables
from kafkalite.storage.journal import frame, segment
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import clock, disk, shared_page
from kafkalite.system.shared_page import SharedPage
from tests.conftest import OpenStore

SOURCES = Path(__file__).parents[3] / "kafkalite" / "accelerator"

Constants = dict[str, int]


def code_of(file_name: str) -> str:
    """Return a C file without its comments."""
    return re.sub(r"/\*.*?\*/", "", (SOURCES / file_name).read_text(encoding="utf-8"), flags=re.DOTALL)


def constants_of(file_name: str) -> Constants:
    """Return the numeric macros of a header, and the members of its enums, each of which must state its number."""
    code = code_of(file_name)
    constants = {name: int(value, 0) for name, value in re.findall(r"#define (\w+) (\w+?)u?\n", code)}
    for body in re.findall(r"enum \{(.*?),?\s*\}", code, flags=re.DOTALL):
        for member in body.split(","):
            name, value = member.split("=")
            constants[name.strip()] = int(value, 0)
    return constants


def offsets_of(prefix: str, layout: struct.Struct, fields: Sequence[str | None]) -> Constants:
    """Return the offset of each field of a struct, under its name in C. None is a field that C does not name."""
    codes = re.findall(r"\d*\D", layout.format.removeprefix(">"))
    constants = {}
    offset = 0
    for field, code in zip(fields, codes, strict=True):
        if field is not None:
            constants[f"{prefix}_AT_{field.upper()}"] = offset
        offset += struct.calcsize(f">{code}")
    return constants


def layout_of(prefix: str, layout: struct.Struct, fields: Sequence[str | None]) -> Constants:
    """Return the offsets and the size of a struct."""
    return offsets_of(prefix, layout, fields) | {f"{prefix}_SIZE": layout.size}


def indexes_of(prefix: str, fields: Iterable[str]) -> Constants:
    """Return the index of each field of a named tuple, under its name in C."""
    return {f"{prefix}_{field.upper()}": number for number, field in enumerate(fields)}


# Formats


def frame_constants() -> Constants:
    head_fields = ["magic", "kind", "flags", "reserved", "log_id", "length", "durable", "previous"]
    return {
        **offsets_of("FRAME", frame.HEAD, head_fields),
        **layout_of("TRAILER", frame.TRAILER, ["digest", "position"]),
        "FRAME_AT_CHAIN": frame.HEAD.size,
        "FRAME_HEADER_SIZE": frame.HEADER_SIZE,
        "FRAME_MAGIC": int.from_bytes(frame.MAGIC),
        "FRAME_KIND_BATCH": frame.BATCH,
        "FRAME_FLAG_COMMIT": frame.COMMIT,
        "FRAME_ALIGNMENT": frame.ALIGNMENT,
        "FRAME_MAX_OVERHEAD": frame.MAX_OVERHEAD,
        "SEGMENT_NUMBER_SHIFT": segment.NUMBER_SHIFT,
    }


def batch_constants() -> Constants:
    fields = envelope.Envelope._fields
    prefix_end = fields.index("attributes")
    return {
        **layout_of("PREFIX", envelope.PREFIX, fields[:prefix_end]),
        **layout_of("FIELDS", envelope.FIELDS, fields[prefix_end:]),
        "BATCH_HEADER_SIZE": envelope.HEADER_SIZE,
        "LENGTH_FIELD_END": envelope.LENGTH_FIELD_END,
        "MAGIC_NATIVE": envelope.MAGIC_NATIVE,
        "NO_PRODUCER": envelope.NO_PRODUCER,
        "CODEC_BITS": envelope.CODEC_BITS,
        "LOG_APPEND_TIME_BIT": envelope.LOG_APPEND_TIME,
        "TRANSACTION_BITS": envelope.TRANSACTIONAL | envelope.CONTROL,
        "CODEC_ZSTD": compression.ZSTD,
        "ZSTD_MAX_EXPANSION": compression.MAX_EXPANSION[compression.ZSTD],
        "MIN_HEADER_SIZE": limits.MIN_HEADER_SIZE,
        "DECODED_HEADER_BYTES": limits.DECODED_HEADER_BYTES,
        # Each record and each header takes at least one byte.
        "MAX_DECODED_BYTES": min(limits.MAX_COMPRESSED_ENTRIES, limits.MAX_STORED_HEADERS),
    }


def index_constants() -> Constants:
    _last_offset, *batch_row_fields, _is_copy = index.BatchRow._fields
    *producer_head_fields, _batches = index.ProducerState._fields
    return {
        "TABLE_LOGS": ord(index.LOGS),
        "TABLE_BATCHES": ord(index.BATCHES),
        "TABLE_PRODUCERS": ord(index.PRODUCERS),
        "TABLE_POSITIONS": ord(index.POSITIONS),
        "TABLE_KEYS": ord(index.KEYS),
        "TABLE_CHANGED": ord(ledger.CHANGED),
        "TABLE_HISTORY": ord(index.HISTORY),
        **layout_of("LOG_KEY", index.LOG_KEY, ["table", "log_id"]),
        **layout_of("LOG_ROW", index.LOG_ROW, ["start_offset", "end_offset", "max_timestamp"]),
        **layout_of("BATCH_KEY", index.BATCH_KEY, [None, None, "last_offset"]),
        **layout_of("BATCH_ROW", index.BATCH_ROW, batch_row_fields),
        **layout_of("PRODUCER_KEY", index.PRODUCER_KEY, [None, None, "producer_id"]),
        **layout_of("PRODUCER_HEAD", index.PRODUCER_HEAD, producer_head_fields),
        **layout_of("PRODUCER_BATCH", index.PRODUCER_BATCH, ["base_sequence", "last_sequence", "base_offset"]),
        **layout_of("POSITIONS", index.POSITIONS_ROW, index.Positions._fields),
        "REMEMBERED_BATCHES": producers.REMEMBERED_BATCHES,
    }


def key_index_constants() -> Constants:
    token = b"token"
    history_prefix = key_index._history_prefix(key_index.row_key(catalog.FIRST_USER_LOG, token))
    return {
        "HISTORY_KEY_AT_TOKEN_SIZE": history_prefix.index(struct.pack(">H", len(token))),
        "HISTORY_KEY_AT_TOKEN": history_prefix.index(token),
        "OFFSET_SIZE": index.BATCH_KEY.size - index.LOG_KEY.size,
        "ENTRY_SIZE": key_index.ENTRY.size,
        "MAX_KEY_BYTES": key_index.MAX_KEY_BYTES,
        "MAX_TOKEN_BYTES": len(key_index.long_token(bytes(1000))),
        "MAX_KEY_ROW_BYTES": key_index.MAX_ROW_BYTES,
        "NO_RECORD": NO_RECORD,
    }


def shared_page_constants() -> Constants:
    """Record two flushes and begin a third, and find their numbers in the page."""
    first_end = 1000
    second_end = 2000
    page = SharedPage(None)
    page.set_flushed(first_end, took_us=30)
    page.set_flushed(second_end, took_us=40)
    page.set_flush_due(500)
    words = page.flush_words.tolist()

    first_pair = words.index(first_end)
    pair = words[first_pair : words.index(second_end)]
    return {
        "FLUSH_WORD_COUNT": words.index(2),
        "FLUSH_WORD_TOOK_US": words.index(30 + 40),
        "FLUSH_WORD_DUE_NS": words.index(500),
        "FLUSH_WORD_FIRST_PAIR": first_pair,
        "FLUSH_WORDS": len(words),
        "FLUSH_PAIRS": len(words[first_pair:]) // len(pair),
        "PAIR_WORD_END": pair.index(first_end),
        "PAIR_WORD_CHECK": pair.index(first_end ^ shared_page._CHECK),
        "PAIR_WORDS": len(pair),
        "FLUSH_CHECK": shared_page._CHECK,
    }


def test_every_offset_size_and_flag_matches_python() -> None:
    assert constants_of("format.h") == {
        **frame_constants(),
        **batch_constants(),
        **index_constants(),
        **key_index_constants(),
        **shared_page_constants(),
        "READERS_STATE": reader_tables.STATE_WORD,
        "READERS_OLDEST_LIVE": reader_tables.OLDEST_LIVE_WORD,
        "READERS_WORDS": len(SharedPage(None).table_words),
        "READERS_UNANNOUNCED": reader_tables.UNANNOUNCED,
        "READERS_COUNT_WORD": reader_table.COUNT_WORD,
        "FIRST_USER_LOG": catalog.FIRST_USER_LOG,
        "CACHED_LOGS": commit.CACHED_LOGS,
        "NO_TRANSACTION": commit.NO_TRANSACTION,
        "BATCH_WORK": checkpoint.BATCH_WORK,
        "AVERAGED_FLUSHES": flush.AVERAGED_FLUSHES,
        "MAX_PAGE_RECORDS": table.PAGE_RECORDS,
    }


# Objects


@pytest.fixture
def store(open_store: OpenStore, tmp_path: Path) -> Store:
    """Return a store in a directory, because a single file does not use `Journal._linked`."""
    return open_store(tmp_path / "directory")


@pytest.fixture
def topic(store: Store) -> Topic[Any, Any]:
    return store.topic("t")


def lock_indexes(store: Store) -> Constants:
    lock = engine_of(store).locks.write
    parts = lock.parts()
    assert parts is not None
    return {
        "PART_LOCK": parts.index(lock),
        "PART_LOCK_THREADS": parts.index(lock.threads.acquire),
        "PART_UNLOCK_THREADS": parts.index(lock.threads.release),
        "PART_LOCK_FILE": parts.index(lock._take),
        "PART_RECORD_HOLDER": parts.index(lock._record_holder),
        "PART_UNLOCK_FILE": parts.index(lock.release),
    }


def record_indexes(store: Store, topic: Topic[Any, Any]) -> Constants:
    """Append a record that is too large for C, and find its parts in the tuples that Python has built."""
    engine = engine_of(store)
    metadata = topic.append(bytes(100_000), headers={"name": b"value"})
    log_end = engine.committer.fixed.log_ends[engine.topic(topic.name).log_id(0)]
    [record] = topic.read()
    [header] = record.headers
    return {
        "LOG_END_OFFSET": log_end.index(metadata.offset + 1),
        "LOG_END_MAX_TIMESTAMP": log_end.index(metadata.timestamp_ms),
        "HEADER_NAME": header.index("name"),
        "HEADER_VALUE": header.index(b"value"),
        "HEADER_ITEMS": len(header),
    }


def journal_indexes(store: Store) -> Constants:
    engine = engine_of(store)
    journal = engine.journal
    tail = engine.positions().tail
    number = segment.number_of(tail)
    mapped_fields = journal._checked(tail)._fields

    open_segment = journal._file(number)
    cached_file = journal._files[number]
    [file] = [part for part in open_segment if isinstance(part, disk.OpenFile)]

    # The journal remembers a check only if the directory's timestamp is not recent.
    modified_ns = 123
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(disk, "modified_ns", lambda _: modified_ns)
        journal.check_linked(number)

    return {
        "MAPPED_DATA": mapped_fields.index("data"),
        "MAPPED_CHANGES": mapped_fields.index("changes"),
        "CACHED_FILE_CHANGES": cached_file.index(journal.segments.changes[0]),
        "CACHED_FILE_SEGMENT": cached_file.index(open_segment),
        "OPEN_SEGMENT_FD": open_segment.index(file.fd),
        "OPEN_SEGMENT_START": open_segment.index(0),  # In a directory, each segment starts its own file.
        "LINKED_SEGMENT": journal._linked.index(number),
        "LINKED_MODIFIED_NS": journal._linked.index(modified_ns),
    }


def cursor_indexes(snapshot: Snapshot) -> Constants:
    cursor = snapshot.lmdb_transaction.cursor()
    cursor.set_range(index.POSITIONS)
    return {
        "ITEM_KEY": cursor.item().index(cursor.key()),
        "ITEM_VALUE": cursor.item().index(cursor.value()),
    }


def test_every_tuple_index_matches_python(store: Store, topic: Topic[Any, Any]) -> None:
    if disk.PLAIN_WRITE is None:
        pytest.skip("only Linux has all of the tuples")
    engine = engine_of(store)

    assert constants_of("python_objects.h") == {
        **indexes_of("FIXED", engine.committer.fixed._fields),
        **indexes_of("COLUMN", Columns._fields),
        **indexes_of("VIEW", ["words", *reader_table.Layout._fields]),
        **indexes_of("BUILDER", BuilderObjects._fields),
        "CONVERTER_ENCODE": Converter._fields.index("encode"),
        "PENDING_VALUE": delivery._VALUE,
        "PENDING_KEY": delivery._KEY,
        "PENDING_TIMESTAMP": delivery._TIMESTAMP,
        "PENDING_HEADERS": delivery._HEADERS,
        "PENDING_TOKEN": delivery._TOKEN,
        "PENDING_ITEMS": delivery.ROW,
        **lock_indexes(store),
        **record_indexes(store, topic),
        **journal_indexes(store),
        **engine.read(cursor_indexes),
        "PLAIN_WRITE": disk.PLAIN_WRITE.index(disk.write),
        "PLAIN_PWRITEV": disk.PLAIN_WRITE.index(disk._pwritev),
        "COLUMNS": len(Columns._fields),
        "APPEND_ITEMS": len(Append._fields),
        "PLAN_ITEMS": len(topic._encoder._plan),
    }


WHOLE_TUPLES: dict[Any, str] = {
    Append: "log_id batch topic expected_end schedule_ids prepared",
    index.BatchRow: "last_offset position length max_timestamp is_copy",
    Expectation: "topic log_id key offset partition_count",
    Fetched: "source partition columns leader_epoch is_log_append_time",
    Record: "topic partition offset timestamp_ms key value headers",
    RecordMetadata: "topic partition offset timestamp_ms",
    envelope.SealedBatch: (
        "magic checksum fields payload digest count last_offset_delta max_timestamp producer_id producer_epoch "
        "base_sequence"
    ),
}
"""The tuples that C unpacks or builds in one call, with the order that it assumes."""


@pytest.mark.parametrize("tuple_type", WHOLE_TUPLES)
def test_a_whole_tuple_has_the_order_that_c_assumes(tuple_type: Any) -> None:
    assert list(tuple_type._fields) == WHOLE_TUPLES[tuple_type].split()


def test_the_encoders_plan_has_the_order_that_c_assumes(store: Store) -> None:
    encoder = store.topic("t", message_timestamp_type="LogAppendTime", compression_type="zstd")._encoder

    settings, max_record_bytes, attributes, codec = encoder._plan

    assert settings is encoder.state.settings
    assert max_record_bytes == encoder.state.max_record_bytes
    assert attributes == envelope.LOG_APPEND_TIME
    assert codec == compression.ZSTD


def test_every_attribute_exists_on_its_owner(store: Store, topic: Topic[Any, Any]) -> None:
    engine = engine_of(store)
    segments = engine.journal.segments
    names_by_owner = {
        "Engine": dir(engine),
        "Committer": dir(engine.committer),
        "Flusher": dir(engine.flusher),
        "Index": dir(engine.index),
        "ReaderTables": dir(engine.index.tables),
        "Journal": dir(engine.journal),
        "Segments": dir(segments),
        "Root": dir(segments.root),
        "OpenFile": dir(segments.root.file()),
        "BatchBuilder": dir(BatchBuilder),
        "Delivery": dir(delivery.Delivery),
        "PendingBatch": dir(delivery.PendingBatch),
        "_Batches": dir(store.transaction()._batches),
        "Operation": dir(Operation()),
        "Prepared": dir(Prepared),
        "Topic": dir(topic),
        "TopicEncoder": dir(topic._encoder),
        "TopicState": dir(topic._encoder.state),
        "settings": list(topic._encoder.state.settings),
        "StrSerde": dir(StrSerde),
        "TypedSerde": dir(TypedSerde),
        "ProcessLock": dir(engine.locks.write),
        "clock": dir(clock),
        "disk": dir(disk),
        "Transaction": engine.read(lambda snapshot: dir(snapshot.lmdb_transaction)),
        "Cursor": engine.read(lambda snapshot: dir(snapshot.lmdb_transaction.cursor())),
    }

    attributes = listed_attributes()

    assert {owner for owner, _ in attributes} == names_by_owner.keys()
    assert [f"{owner}.{name}" for owner, name in attributes if name not in names_by_owner[owner]] == []


def test_c_uses_exactly_the_listed_attributes() -> None:
    # module.c only imports from other packages.
    code = "".join(code_of(path.name) for path in SOURCES.glob("*.c") if path.name != "module.c")

    assert set(re.findall(r"\b(?:NAME|SLOT)\((\w+),\s+(\w+)\)", code)) == listed_attributes()
    assert re.findall(r"PyObject_(?:\w+AttrString|CallMethod)\b", code) == []


def listed_attributes() -> set[tuple[str, str]]:
    """Return the owner and the name of each attribute in C's list."""
    return set(re.findall(r"\bX\((\w+), (\w+)\)", code_of("python_objects.h")))
