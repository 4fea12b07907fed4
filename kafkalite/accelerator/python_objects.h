/* All that C assumes about Python's objects: the names of their attributes, and the order of their tuples.
 *
 * tests/unit/accelerator/test_definitions.py reads this file, and checks each name and index on real objects.
 */

/* Every attribute that C reads, sets or calls, as X(owner, name). An owner is a class or a module. */
#define ATTRIBUTES(X) \
    /* storage/engine.py */ \
    X(Engine, _finish) \
    X(Engine, _is_ready) \
    X(Engine, _publish_later) \
    X(Engine, committer) \
    /* storage/commit.py */ \
    X(Committer, _next_transaction_id) \
    X(Committer, _plan_maintenance) \
    X(Committer, _settings_version) \
    X(Committer, _stopped_reader) \
    X(Committer, _write_frames) \
    X(Committer, fixed) \
    X(Committer, leadership) \
    X(Committer, publishes_at_once) \
    /* storage/flush.py */ \
    X(Flusher, _flush) \
    X(Flusher, _average_ns) \
    /* storage/index/index.py */ \
    X(Index, begin) \
    X(Index, is_closed) \
    X(Index, tables) \
    /* storage/index/reader_tables.py */ \
    X(ReaderTables, known_state) \
    X(ReaderTables, views) \
    /* storage/journal/journal.py */ \
    X(Journal, _changes) \
    X(Journal, _checked) \
    X(Journal, _files) \
    X(Journal, _linked) \
    X(Journal, _lookup_files) \
    X(Journal, read) \
    X(Journal, read_isolated) \
    X(Journal, segments) \
    /* storage/journal/segment.py */ \
    X(Segments, root) \
    X(Root, _file) \
    /* api/writing/builder.py */ \
    X(BatchBuilder, _sticky_partition) \
    X(BatchBuilder, fixed) \
    X(BatchBuilder, full_bytes) \
    /* api/writing/delivery.py */ \
    X(Delivery, _pending) \
    X(Delivery, _token) \
    X(PendingBatch, is_sealed) \
    X(PendingBatch, owners) \
    X(PendingBatch, rows) \
    X(PendingBatch, size) \
    /* api/transaction.py */ \
    X(_Batches, bytes) \
    X(_Batches, max_unlocked_bytes) \
    /* backend/operation.py */ \
    X(Operation, appends) \
    X(Operation, decide) \
    X(Operation, end) \
    X(Operation, error) \
    X(Operation, expectations) \
    X(Operation, is_done) \
    X(Operation, offsets) \
    X(Prepared, parts) \
    /* api/topic.py */ \
    X(Topic, _encoder) \
    /* backend/encoder.py */ \
    X(TopicEncoder, _keyless_partition) \
    X(TopicEncoder, _plan) \
    X(TopicEncoder, state) \
    /* backend/topic_state.py. The names of `settings` are keys of TopicState.settings. */ \
    X(TopicState, catalog_version) \
    X(TopicState, has_append_rules) \
    X(TopicState, is_compacted) \
    X(TopicState, log_ids) \
    X(TopicState, max_future_ms) \
    X(TopicState, max_record_bytes) \
    X(TopicState, name) \
    X(TopicState, settings) \
    X(settings, key_index) \
    /* formats/serde */ \
    X(StrSerde, serialize) \
    X(TypedSerde, _check_nulls) \
    X(TypedSerde, _codecs) \
    X(TypedSerde, _raise_failed_write) \
    X(TypedSerde, serialize) \
    /* system/locks.py */ \
    X(ProcessLock, is_closed) \
    X(ProcessLock, is_held) \
    X(ProcessLock, take) \
    /* system/clock.py */ \
    X(clock, awake_ns) \
    X(clock, wall_ns) \
    /* system/disk.py */ \
    X(disk, _pwritev) \
    X(disk, fault_point) \
    X(disk, on_fault_point) \
    X(disk, write) \
    X(OpenFile, fd) \
    /* the package lmdb */ \
    X(Transaction, commit) \
    X(Transaction, cursor) \
    X(Transaction, get) \
    X(Transaction, id) \
    X(Transaction, put) \
    X(Cursor, item) \
    X(Cursor, last) \
    X(Cursor, next) \
    X(Cursor, prev) \
    X(Cursor, set_range)

/* The name of an attribute, as an interned string. A name that is not listed above does not compile. */
#define NAME(owner, name) (names.owner##_##name)
#define DECLARE_NAME(owner, name) PyObject *owner##_##name;

extern struct Names {
    ATTRIBUTES(DECLARE_NAME)
} names;

/* Committer.fixed, whose class FixedObjects describes the fields. */
enum {
    FIXED_WRITE_LOCK = 0,
    FIXED_FLUSH_LOCK = 1,
    FIXED_IS_FLUSHING = 2,
    FIXED_IS_READING = 3,
    FIXED_START_READING = 4,
    FIXED_END_READING = 5,
    FIXED_ENVIRONMENT = 6,
    FIXED_LOG_ENDS = 7,
    FIXED_QUEUE = 8,
    FIXED_IS_FULL = 9,
    FIXED_FLUSH_WORDS = 10,
    FIXED_SEGMENT_CHANGES = 11,
    FIXED_JOURNAL = 12,
    FIXED_IS_SINGLE_FILE = 13,
    FIXED_CLOCK = 14,
    FIXED_DISK = 15,
    FIXED_PLAIN_WRITE = 16,
    FIXED_READER_CHECK_INTERVAL = 17,
    FIXED_CHECK_WORK = 18,
    FIXED_TABLE_WORDS = 19,
};

/* An item of ReaderTables.views: a table's words, and its Layout. */
enum {
    VIEW_WORDS = 0,
    VIEW_COMMITTED = 1,
    VIEW_FIRST_SLOT = 2,
    VIEW_SLOT_SIZE = 3,
};

/* ProcessLock.parts(): the lock, and the functions that acquire and release it. */
enum {
    PART_LOCK = 0,
    PART_LOCK_THREADS = 1,
    PART_UNLOCK_THREADS = 2,
    PART_LOCK_FILE = 3,
    PART_RECORD_HOLDER = 4,
    PART_UNLOCK_FILE = 5,
};

/* native.Columns: the records of a decoded batch. A stored payload has the same columns in another order. */
enum {
    COLUMN_OFFSETS = 0,
    COLUMN_TIMESTAMPS_MS = 1,
    COLUMN_KEYS = 2,
    COLUMN_VALUES = 3,
    COLUMN_HEADERS = 4,
    COLUMNS = 5,
};

/* BatchBuilder.fixed, whose class is BuilderObjects. */
enum {
    BUILDER_TOPIC = 0,
    BUILDER_OPEN = 1,
    BUILDER_RECORD_OVERHEAD = 2,
    BUILDER_DELIVERY_TYPE = 3,
    BUILDER_TOKENS = 4,
    BUILDER_CLOCK = 5,
};

/* A record's entries in PendingBatch.rows. */
enum {
    PENDING_VALUE = 0,
    PENDING_KEY = 1,
    PENDING_TIMESTAMP = 2,
    PENDING_HEADERS = 3,
    PENDING_TOKEN = 4,
    PENDING_ITEMS = 5,
};

/* An item of TypedSerde._codecs. */
enum {
    CONVERTER_ENCODE = 0,
};

/* A header of a record. */
enum {
    HEADER_NAME = 0,
    HEADER_VALUE = 1,
    HEADER_ITEMS = 2,
};

/* A value of FixedObjects.log_ends. */
enum {
    LOG_END_OFFSET = 0,
    LOG_END_MAX_TIMESTAMP = 1,
};

/* The result of Journal._checked: a mapped segment. */
enum {
    MAPPED_DATA = 2,
    MAPPED_CHANGES = 3,
};

/* A value of Journal._files, and the OpenSegment in it. */
enum {
    CACHED_FILE_CHANGES = 0,
    CACHED_FILE_SEGMENT = 1,

    OPEN_SEGMENT_FD = 0,
    OPEN_SEGMENT_START = 1,
};

/* Journal._linked: the segment that was last found in the store's directory, and the directory's timestamp then. */
enum {
    LINKED_SEGMENT = 0,
    LINKED_MODIFIED_NS = 1,
};

/* disk.PLAIN_WRITE: the original functions that write to a file. */
enum {
    PLAIN_WRITE = 0,
    PLAIN_PWRITEV = 1,
};

/* The result of an LMDB cursor's item(). */
enum {
    ITEM_KEY = 0,
    ITEM_VALUE = 1,
};

/* C unpacks or builds these tuples whole, and so relies on the order of all their fields: Append, BatchRow,
 * Expectation, Fetched, Record, RecordMetadata, SealedBatch and TopicEncoder._plan. */
enum {
    APPEND_ITEMS = 6,
    PLAN_ITEMS = 4,
};
