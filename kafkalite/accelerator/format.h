/* The offsets, sizes, flags and limits that C shares with Python. Each section names the module that defines them.
 *
 * `X_AT_Y` is the byte offset of field Y in X. tests/unit/accelerator/test_definitions.py reads this file and compares
 * every constant with Python's definition, so each value must be a plain number.
 */

/* A frame, which holds one batch in the journal: storage/journal/frame.py. */
enum {
    FRAME_AT_MAGIC = 0,
    FRAME_AT_KIND = 4,
    FRAME_AT_FLAGS = 5,
    FRAME_AT_RESERVED = 6,
    FRAME_AT_LOG_ID = 8,
    FRAME_AT_LENGTH = 12,
    FRAME_AT_DURABLE = 16,
    FRAME_AT_PREVIOUS = 24,
    FRAME_AT_CHAIN = 32,
    FRAME_HEADER_SIZE = 40,

    FRAME_MAGIC = 0x6B6C6672, /* "klfr" */
    FRAME_KIND_BATCH = 1,
    FRAME_FLAG_COMMIT = 1,
    FRAME_ALIGNMENT = 8,
    FRAME_MAX_OVERHEAD = 108, /* the headers of a frame and its batch, and the longest padding */
};

/* The last bytes that are hashed for a frame's chain, which is its checksum. They are not stored. */
enum {
    TRAILER_AT_DIGEST = 0,
    TRAILER_AT_POSITION = 8,
    TRAILER_SIZE = 16,
};

/* A position has a segment's number in its high half, and a byte in its low half: storage/journal/segment.py. */
enum {
    SEGMENT_NUMBER_SHIFT = 32,
};

/* A batch's header: formats/records/envelope.py. The commit writes the *prefix*. The *fields* follow it, and are sealed
 * together with the payload before the commit. */
enum {
    PREFIX_AT_BASE_OFFSET = 0,
    PREFIX_AT_BATCH_LENGTH = 8,
    PREFIX_AT_LEADER_EPOCH = 12,
    PREFIX_AT_MAGIC = 16,
    PREFIX_AT_CHECKSUM = 17,
    PREFIX_SIZE = 21,

    FIELDS_AT_ATTRIBUTES = 0,
    FIELDS_AT_LAST_OFFSET_DELTA = 2,
    FIELDS_AT_BASE_TIMESTAMP = 6,
    FIELDS_AT_MAX_TIMESTAMP = 14,
    FIELDS_AT_PRODUCER_ID = 22,
    FIELDS_AT_PRODUCER_EPOCH = 30,
    FIELDS_AT_BASE_SEQUENCE = 32,
    FIELDS_AT_COUNT = 36,
    FIELDS_SIZE = 40,

    BATCH_HEADER_SIZE = 61,
    LENGTH_FIELD_END = 12, /* The batch length counts the bytes from here on. */
    MAGIC_NATIVE = 107,
    NO_PRODUCER = -1,
};

/* The bits of a batch's attributes. */
enum {
    CODEC_BITS = 0x07,
    LOG_APPEND_TIME_BIT = 0x08,
    TRANSACTION_BITS = 0x30, /* transactional, and control */
};

/* A batch's payload: compression.py and limits.py in formats/records. */
enum {
    CODEC_ZSTD = 4,
    ZSTD_MAX_EXPANSION = 32768,
    MIN_HEADER_SIZE = 2,          /* what a header adds to a record's size, besides its name and value */
    DECODED_HEADER_BYTES = 64,    /* what a header adds to a record's size in memory */
    MAX_DECODED_BYTES = 0x200000, /* A payload of up to 2 MiB cannot have too many records and headers. */
};

/* The index's tables, which are the first byte of a key: storage/index/index.py. */
enum {
    TABLE_LOGS = 1,
    TABLE_BATCHES = 5,
    TABLE_PRODUCERS = 6,
    TABLE_POSITIONS = 7,
    TABLE_KEYS = 11,
    TABLE_CHANGED = 14,
    TABLE_HISTORY = 20,
};

/* The table of logs. The keys of all other rows about a log begin like this key. */
enum {
    LOG_KEY_AT_TABLE = 0,
    LOG_KEY_AT_LOG_ID = 1,
    LOG_KEY_SIZE = 5,

    LOG_ROW_AT_START_OFFSET = 0,
    LOG_ROW_AT_END_OFFSET = 8, /* valid only if the log has no batch */
    LOG_ROW_AT_MAX_TIMESTAMP = 16,
    LOG_ROW_SIZE = 24,
};

/* The table of batches. The row of a batch that the cleaner has copied is one byte longer. */
enum {
    BATCH_KEY_AT_LAST_OFFSET = 5,
    BATCH_KEY_SIZE = 13,

    BATCH_ROW_AT_POSITION = 0,
    BATCH_ROW_AT_LENGTH = 8,
    BATCH_ROW_AT_MAX_TIMESTAMP = 12,
    BATCH_ROW_SIZE = 20,
};

/* The table of producers. A row is a head, followed by the producer's last batches, oldest first. */
enum {
    PRODUCER_KEY_AT_PRODUCER_ID = 5,
    PRODUCER_KEY_SIZE = 13,

    PRODUCER_HEAD_AT_EPOCH = 0,
    PRODUCER_HEAD_AT_LAST_OFFSET = 2,
    PRODUCER_HEAD_AT_LAST_TIMESTAMP = 10,
    PRODUCER_HEAD_AT_IS_IN_TRANSACTION = 18,
    PRODUCER_HEAD_AT_HAS_MARKER = 19,
    PRODUCER_HEAD_SIZE = 20,

    PRODUCER_BATCH_AT_BASE_SEQUENCE = 0,
    PRODUCER_BATCH_AT_LAST_SEQUENCE = 4,
    PRODUCER_BATCH_AT_BASE_OFFSET = 8,
    PRODUCER_BATCH_SIZE = 16,

    REMEMBERED_BATCHES = 5,
};

/* The only row in the table of positions, which says where the journal ends: index.Positions. */
enum {
    POSITIONS_AT_TAIL = 0,
    POSITIONS_AT_CHAIN = 8,
    POSITIONS_AT_DURABLE = 16,
    POSITIONS_AT_PUBLISHED = 24,
    POSITIONS_AT_FLUSH_FAILED = 32,
    POSITIONS_AT_ERA = 33,
    POSITIONS_AT_CATALOG = 37,
    POSITIONS_AT_SEGMENT_SIZE = 45,
    POSITIONS_AT_SPARE_SIZE = 53,
    POSITIONS_AT_COMMITS = 61,
    POSITIONS_AT_BATCHES = 69,
    POSITIONS_AT_RECORDS = 77,
    POSITIONS_AT_BYTES = 85,
    POSITIONS_AT_FLUSHES = 93,
    POSITIONS_AT_FLUSH_US = 101,
    POSITIONS_AT_WORK = 109,
    POSITIONS_SIZE = 117,
};

/* The tables of keys and of their history: storage/index/key_index.py. A row has one key entry for each record.
 * A history row's key ends with an offset. */
enum {
    HISTORY_KEY_AT_TOKEN_SIZE = 5,
    HISTORY_KEY_AT_TOKEN = 7,
    OFFSET_SIZE = 8,
    ENTRY_SIZE = 8,

    MAX_KEY_BYTES = 255,
    MAX_TOKEN_BYTES = 256,
    MAX_KEY_ROW_BYTES = 256,
    NO_RECORD = -1,
};

/* Indexes into SharedPage.flush_words: system/shared_page.py. The flushed position has two pairs of words, which are
 * written in turn, so that a kill leaves one of them intact. */
enum {
    FLUSH_WORD_COUNT = 0,
    FLUSH_WORD_TOOK_US = 1,
    FLUSH_WORD_DUE_NS = 2,
    FLUSH_WORD_FIRST_PAIR = 3,
    FLUSH_WORDS = 7,

    FLUSH_PAIRS = 2,
    PAIR_WORD_END = 0,
    PAIR_WORD_CHECK = 1, /* the end, XOR FLUSH_CHECK */
    PAIR_WORDS = 2,
};

#define FLUSH_CHECK 0x9E3779B97F4A7C15u

/* Constants of the Python code that C stands in for. */
enum {
    FIRST_USER_LOG = 16,    /* storage/catalog.py */
    CACHED_LOGS = 100000,   /* storage/commit.py */
    NO_TRANSACTION = -1,    /* storage/commit.py */
    BATCH_WORK = 8,         /* storage/index/checkpoint.py */
    AVERAGED_FLUSHES = 5,   /* storage/flush.py */
    MAX_PAGE_RECORDS = 512, /* local/read/table.py */
};

/* The tables of readers (storage/index/reader_tables.py). */
enum {
    READERS_STATE = 0, /* This and the next are indexes in SharedPage.table_words. */
    READERS_OLDEST_LIVE = 1,
    READERS_WORDS = 2,
    READERS_UNANNOUNCED = 1,
    READERS_COUNT_WORD = 1, /* The count of a table's slots follows its committed number. */
};
