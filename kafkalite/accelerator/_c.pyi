# A function returns None to decline. It has then stored nothing, and its caller runs the Python version instead.

from collections.abc import Callable, Iterator, Sequence
from typing import Any, TypeVar

_T = TypeVar("_T")

# How often each kind of call was accepted and declined in this process.
def counts() -> dict[str, tuple[int, int]]: ...

# A sequentially consistent fence.
def memory_barrier() -> None: ...

# Returns whether all records have keys, the least and the greatest timestamp delta, and the number of headers.
# Returns None unless the data is exactly `count` valid records, each with at most `max_headers` headers.
def scan(data: bytes | memoryview, count: int, max_headers: int, /) -> tuple[bool, int, int, int] | None: ...

# Reads. A `*_type` must be a NamedTuple class. Errors of LMDB and of the journal pass through.

# Returns the rows of a log's visible batches from `offset` to `last`, as `Snapshot.published_batches` does.
def find_batches(
    row_type: type,
    transaction: object,
    published: int,
    log_id: int,
    offset: int,
    last: int,
    max_rows: int,
    max_bytes: int,
    /,
) -> list[Any] | None: ...

# Returns verified copies of the rows' batches, as `log_reader.read_run` does, up to the one that reaches `max_bytes`.
def read_batches(
    journal: object, log_id: int, rows: Sequence[object], end: int, max_length: int, max_bytes: int, /
) -> list[bytes] | None: ...

# The loop of `runs.extend`: adds `batch`, and then the later ones, to the columns. Returns the first batch that it did
# not add, if any, and the new values of the last four arguments. The counter "runs" counts these batches.
def extend_run(
    columns: tuple[Any, ...],
    later: Iterator[bytes | memoryview],
    get_decompress: Callable[[], object],
    leader_epoch: int,
    attributes: int,
    max_batch_bytes: int,
    batch: bytes | memoryview,
    last: int,
    room: int,
    stored: int,
    count: int,
    /,
) -> tuple[Any, int, int, int, int]: ...

# Returns the timestamps, keys, values and headers of a native payload without offset deltas, as `native.unpack` does.
# A column that is nil is None.
def unpack_columns(payload: bytes | memoryview, count: int, base_timestamp: int, /) -> tuple[Any, ...] | None: ...

# `table._find`, if the catalog has this version and the records are published. Returns their locations, the start and
# the end of the rest, and the journal's tail if that is not published, or else 0. With `is_all`, the search also covers
# records that are not published, and declines if it finds one.
def find_key(
    transaction: object,
    flush_words: memoryview,
    catalog_version: int,
    log_id: int,
    token: bytes,
    start: int | None,
    end: int | None,
    last: int | None,
    is_all: bool,
    max_records: int,
    /,
) -> tuple[bytes, int, int, int] | None: ...

# `table._read`, unless that uses up the budget. Returns the records, the start of the rest, and the bytes and entries
# to charge.
def read_key(
    fetched_type: type,
    columns_type: type,
    get_decompress: Callable[[], object],
    journal: object,
    log_id: int,
    locations: bytes,
    start: int,
    source: object,
    partition: int,
    page_bytes: int,
    max_bytes: float,
    max_entries: float,
    /,
) -> tuple[list[Any], int, int, int] | None: ...

# Finds and reads the last record of a key. Returns the fields of its `Record`, and the journal's tail as `find_key`
# does. In place of the fields is None if the key has no record, or if it is a tombstone.
def get_record(
    transaction: object,
    flush_words: memoryview,
    catalog_version: int,
    log_id: int,
    token: bytes,
    journal: object,
    get_decompress: Callable[[], object],
    topic: str,
    partition: int,
    /,
) -> tuple[Any, int] | None: ...

# Sends

# These return a faster `serde.serialize`: for a `StrSerde`, and for a `TypedSerde` of JSON with the type `Any`.
def str_serializer(serde: object, /) -> Callable[[Any], bytes]: ...
def json_serializer(serde: object, /) -> Callable[[Any], bytes]: ...

# Adds a plain record to an open batch of a `BatchBuilder`, and returns its `Delivery`. The caller checks the formats.
def add_record(builder: object, partition_count: int, value: bytes | None, key: bytes | None, /) -> Any: ...

# The same for a transaction, unless the topic is in `views`. It also adds the record's size to `batches.bytes`.
def add_to_transaction(
    builder: object, partition_count: int, value: bytes | None, key: bytes | None, views: object, batches: object, /
) -> Any: ...

# Returns the native payload of the first `count` of `PendingBatch.rows`, and their first and greatest timestamp.
def pack_rows(rows: list[Any], count: int, /) -> tuple[bytes, int, int] | None: ...

# Commits

# `Committer._append_in_python`, for all of these operations. Returns None if it declines any of them.
def append(committer: object, operations: object, /) -> bool | None: ...

# `Topic.append` without a delay. `record` has the first arguments of `Topic._prepare_append`. With a timeout of None,
# it declines if it would have to wait for a lock or a flush.
def append_record(
    engine: object, metadata_type: type[_T], encoder: object, record: tuple[object, ...], timeout: float | None, /
) -> _T | None: ...

# `append_atomically`. It sets `offsets` and `is_done` of `operation` as a commit does, even if it then raises.
def append_records(engine: object, operation: object, writes: tuple[object, ...], timeout: float, /) -> bool | None: ...

# Takes the FLUSH lock if it is free, and flushes as `Flusher._flush_for_all` does. `fixed` is `Committer.fixed`.
def flush(fixed: tuple[object, ...], flusher: object, end: int, deadline: object, /) -> bool | None: ...

# `Index.visible_positions` as a row, given the index's row and `SharedPage.flush_words`.
def visible_positions(row: object, flush_words: memoryview, /) -> bytes | None: ...

# Linux only: `fcntl.fcntl` for a command that sets a lock without waiting.
def set_lock(fd: int, command: int, flock: bytes, /) -> object: ...

# Linux only: whether an open file is known to have a name. Unlike `fstat`, this does not slow the next flush.
def is_linked(fd: int, /) -> bool: ...
