/* The index's rows that a commit reads and writes. storage/index/index.py and key_index.py describe their format.
 *
 * Functions return false on error, or to decline. They decline every malformed row, so that damage has the same effect
 * as in Python. The Commit owns all references, and with them the bytes of the rows that were read.
 */
#include "commit.h"

enum {
    MAX_KEYED_RECORDS = 64, /* Python indexes the keys of a longer batch. */
    MAX_PRODUCER_ROW_BYTES = PRODUCER_HEAD_SIZE + REMEMBERED_BATCHES * PRODUCER_BATCH_SIZE,
};

static const uint8_t positions_key[] = {TABLE_POSITIONS};

/* Read a row. If there is none, `row->data` is NULL. Returns false on error. */
static bool get_row(Commit *commit, const uint8_t *key, size_t key_size, Slice *row)
{
    PyObject *key_object = own(commit, BYTES(key, key_size));
    if (key_object == NULL) {
        return false;
    }
    PyObject *row_object = own(commit, CALL_METHOD(commit->transaction, NAME(Transaction, get), key_object));
    return to_slice(row_object, row);
}

/* Insert or replace a row. Returns false on error. */
static bool put_row(Commit *commit, const uint8_t *key, size_t key_size, const uint8_t *row, size_t row_size)
{
    PyObject *key_object = own(commit, BYTES(key, key_size));
    if (key_object == NULL) {
        return false;
    }
    PyObject *row_object = own(commit, BYTES(row, row_size));
    if (row_object == NULL) {
        return false;
    }
    return own(commit, CALL_METHOD(commit->transaction, NAME(Transaction, put), key_object, row_object)) != NULL;
}

/* Read the row of positions, whose size the caller must check. Returns false on error. */
bool get_positions(Commit *commit, Slice *row)
{
    return get_row(commit, positions_key, sizeof positions_key, row);
}

/* Store `commit->positions`. Returns false on error. */
bool put_positions(Commit *commit)
{
    return put_row(commit, positions_key, sizeof positions_key, commit->positions, POSITIONS_SIZE);
}

/* Logs and batches */

/* Read a log's row in the table of logs. If it has none, `row` is empty. Declines a malformed row. */
static bool get_log_row(Commit *commit, uint32_t log_id, Slice *row)
{
    uint8_t key[LOG_KEY_SIZE];
    store_log_key(key, TABLE_LOGS, log_id);
    if (!get_row(commit, key, sizeof key, row)) {
        return false;
    }
    return row->size == 0 || row->size == LOG_ROW_SIZE;
}

/* Read the last row before `end_key`, of any table. Declines unless there are rows on both sides of that key. */
static bool get_row_before(Commit *commit, const uint8_t *end_key, size_t end_key_size, Slice *key, Slice *row)
{
    PyObject *end_key_object = own(commit, BYTES(end_key, end_key_size));
    if (end_key_object == NULL) {
        return false;
    }
    PyObject *cursor = call_method(commit, commit->transaction, NAME(Transaction, cursor));
    if (cursor == NULL) {
        return false;
    }

    if (own(commit, CALL_METHOD(cursor, NAME(Cursor, set_range), end_key_object)) != Py_True) {
        return false;
    }
    if (call_method(commit, cursor, NAME(Cursor, prev)) != Py_True) {
        return false;
    }

    PyObject *pair = call_method(commit, cursor, NAME(Cursor, item));
    if (pair == NULL) {
        return false;
    }
    if (!to_slice(PyTuple_GetItem(pair, ITEM_KEY), key)) {
        return false;
    }
    return to_slice(PyTuple_GetItem(pair, ITEM_VALUE), row);
}

/* Find a log's next offset and its maximum timestamp so far, as index.log_end does. Declines a malformed row. */
bool get_log_end(Commit *commit, uint32_t log_id, int64_t *end_offset, int64_t *max_timestamp)
{
    /* This key follows all batches of the log. At least the row of positions comes after it. */
    uint8_t end_key[BATCH_KEY_SIZE];
    store_log_key(end_key, TABLE_BATCHES, log_id);
    store64(end_key + BATCH_KEY_AT_LAST_OFFSET, INT64_MAX);
    Slice key;
    Slice row;
    if (!get_row_before(commit, end_key, sizeof end_key, &key, &row)) {
        return false;
    }

    bool is_batch_of_log = key.size == BATCH_KEY_SIZE && memcmp(key.data, end_key, LOG_KEY_SIZE) == 0;
    if (is_batch_of_log) {
        if (row.size < BATCH_ROW_SIZE) {
            return false;
        }
        *end_offset = (int64_t)(load64(key.data + BATCH_KEY_AT_LAST_OFFSET) + 1);
        *max_timestamp = (int64_t)load64(row.data + BATCH_ROW_AT_MAX_TIMESTAMP);
        return *end_offset >= 0;
    }

    /* The log is empty. If its batches were removed, its own row says where they ended. */
    if (!get_log_row(commit, log_id, &row)) {
        return false;
    }
    if (row.size == 0) {
        *end_offset = 0;
        *max_timestamp = INT64_MIN;
        return true;
    }
    *end_offset = (int64_t)load64(row.data + LOG_ROW_AT_END_OFFSET);
    *max_timestamp = (int64_t)load64(row.data + LOG_ROW_AT_MAX_TIMESTAMP);
    return *end_offset >= 0;
}

/* Put the empty row that makes the cleaner visit a log, as ledger.mark does. Returns false on error. */
bool mark_changed(Commit *commit, uint32_t log_id)
{
    uint8_t key[LOG_KEY_SIZE];
    store_log_key(key, TABLE_CHANGED, log_id);

    Slice row;
    if (!get_row(commit, key, sizeof key, &row)) {
        return false;
    }
    if (row.data != NULL) {
        return true;
    }
    return put_row(commit, key, sizeof key, (const uint8_t *)"", 0);
}

/* Put the row of a batch that is about to be written at the journal's tail. `max_timestamp` is that of its whole log.
 * Returns false on error. */
bool put_batch(Commit *commit, const Batch *batch, int64_t max_timestamp)
{
    uint8_t key[BATCH_KEY_SIZE];
    store_log_key(key, TABLE_BATCHES, batch->log_id);
    store64(key + BATCH_KEY_AT_LAST_OFFSET, (uint64_t)(batch->base_offset + batch->last_offset_delta));

    uint8_t row[BATCH_ROW_SIZE];
    memcpy(row + BATCH_ROW_AT_POSITION, commit->positions + POSITIONS_AT_TAIL, sizeof(uint64_t));
    store32(row + BATCH_ROW_AT_LENGTH, batch->length);
    store64(row + BATCH_ROW_AT_MAX_TIMESTAMP, (uint64_t)max_timestamp);
    return put_row(commit, key, sizeof key, row, sizeof row);
}

/* Idempotent producers */

/* Return the sequence number that is `count` records later. As in Kafka, 0 follows INT32_MAX. */
static uint32_t advance_sequence(uint32_t sequence, uint32_t count)
{
    return (sequence + count) & INT32_MAX;
}

/* Return whether a producer's row is well formed, and has at least one batch. */
static bool is_valid_producer_row(Slice row)
{
    if (row.size <= PRODUCER_HEAD_SIZE || row.size > MAX_PRODUCER_ROW_BYTES) {
        return false;
    }
    if ((row.size - PRODUCER_HEAD_SIZE) % PRODUCER_BATCH_SIZE != 0) {
        return false;
    }
    /* C copies this boolean as it is, whereas Python would store 1 for any higher value. */
    return row.data[PRODUCER_HEAD_AT_HAS_MARKER] <= 1;
}

/* Return whether a batch directly follows those in its producer's row, in the same epoch and outside a transaction. */
static bool is_next_batch(Slice row, const Batch *batch)
{
    int16_t epoch = (int16_t)load16(row.data + PRODUCER_HEAD_AT_EPOCH);
    if (epoch != batch->producer_epoch || row.data[PRODUCER_HEAD_AT_IS_IN_TRANSACTION]) {
        return false;
    }

    uint32_t base_sequence = (uint32_t)batch->base_sequence;
    const uint8_t *last_batch = row.data + row.size - PRODUCER_BATCH_SIZE;
    uint32_t last_sequence = load32(last_batch + PRODUCER_BATCH_AT_LAST_SEQUENCE);
    if (base_sequence != advance_sequence(last_sequence, 1)) {
        return false;
    }

    /* A batch that begins like a remembered one may be a duplicate. */
    for (size_t start = PRODUCER_HEAD_SIZE; start < row.size; start += PRODUCER_BATCH_SIZE) {
        if (load32(row.data + start + PRODUCER_BATCH_AT_BASE_SEQUENCE) == base_sequence) {
            return false;
        }
    }
    return true;
}

/* Add a batch to its producer's row, as Committer._check_sequence does. Declines all but the next batch of a producer
 * that already has one in this log. */
bool put_producer(Commit *commit, const Batch *batch)
{
    uint8_t key[PRODUCER_KEY_SIZE];
    store_log_key(key, TABLE_PRODUCERS, batch->log_id);
    store64(key + PRODUCER_KEY_AT_PRODUCER_ID, (uint64_t)batch->producer_id);
    Slice old_row;
    if (!get_row(commit, key, sizeof key, &old_row)) {
        return false;
    }
    if (!is_valid_producer_row(old_row) || !is_next_batch(old_row, batch)) {
        return false;
    }

    uint8_t row[MAX_PRODUCER_ROW_BYTES];
    memcpy(row, old_row.data, PRODUCER_HEAD_SIZE);
    store64(row + PRODUCER_HEAD_AT_LAST_OFFSET, (uint64_t)batch->base_offset);
    store64(row + PRODUCER_HEAD_AT_LAST_TIMESTAMP, (uint64_t)batch->max_timestamp);

    /* Copy the earlier batches. A full row loses its oldest one. */
    size_t earlier_size = old_row.size - PRODUCER_HEAD_SIZE;
    if (old_row.size == MAX_PRODUCER_ROW_BYTES) {
        earlier_size -= PRODUCER_BATCH_SIZE;
    }
    memcpy(row + PRODUCER_HEAD_SIZE, old_row.data + old_row.size - earlier_size, earlier_size);

    uint8_t *new_batch = row + PRODUCER_HEAD_SIZE + earlier_size;
    uint32_t base_sequence = (uint32_t)batch->base_sequence;
    uint32_t last_sequence = advance_sequence(base_sequence, (uint32_t)batch->last_offset_delta);
    store32(new_batch + PRODUCER_BATCH_AT_BASE_SEQUENCE, base_sequence);
    store32(new_batch + PRODUCER_BATCH_AT_LAST_SEQUENCE, last_sequence);
    store64(new_batch + PRODUCER_BATCH_AT_BASE_OFFSET, (uint64_t)batch->base_offset);
    return put_row(commit, key, sizeof key, row, PRODUCER_HEAD_SIZE + earlier_size + PRODUCER_BATCH_SIZE);
}

/* The key index. The row of a record's key has an *entry* for each of the key's last records, oldest first: the
 * record's offset, or a negative number for a tombstone. Earlier entries are in the history table. */

/* Read the entries of a record's key, and write their row's own key to `row_key`. If there are none, `entries->data` is
 * NULL. Declines None, a key that is so long that it must be hashed, and a malformed row. */
static bool get_entries(Commit *commit, uint32_t log_id, Slice key, uint8_t row_key[LOG_KEY_SIZE + MAX_KEY_BYTES],
                        Slice *entries)
{
    if (key.data == NULL || key.size > MAX_KEY_BYTES) {
        return false;
    }
    store_log_key(row_key, TABLE_KEYS, log_id);
    memcpy(row_key + LOG_KEY_SIZE, key.data, key.size);

    if (!get_row(commit, row_key, LOG_KEY_SIZE + key.size, entries)) {
        return false;
    }
    if (entries->data == NULL) {
        return true;
    }
    return entries->size > 0 && entries->size % ENTRY_SIZE == 0;
}

/* Find the offset of a key's last record, as key_index.latest does. It is NO_RECORD if there is none, or if that record
 * is a tombstone or lies before the log start offset. Declines what get_entries() declines. */
bool get_key_offset(Commit *commit, uint32_t log_id, PyObject *key_object, int64_t *offset)
{
    Slice key;
    if (!to_slice(key_object, &key)) {
        return false;
    }
    uint8_t row_key[LOG_KEY_SIZE + MAX_KEY_BYTES];
    Slice entries;
    if (!get_entries(commit, log_id, key, row_key, &entries)) {
        return false;
    }
    if (entries.data == NULL) {
        *offset = NO_RECORD;
        return true;
    }

    Slice log_row;
    if (!get_log_row(commit, log_id, &log_row)) {
        return false;
    }

    int64_t last_entry = (int64_t)load64(entries.data + entries.size - ENTRY_SIZE);
    bool is_tombstone = last_entry < 0;
    bool is_removed = log_row.size > 0 && (uint64_t)last_entry < load64(log_row.data + LOG_ROW_AT_START_OFFSET);
    *offset = (is_tombstone || is_removed) ? NO_RECORD : last_entry;
    return true;
}

/* Put `size` bytes of a key's entries into the history table, under the last one's offset. Returns false on error. */
static bool put_history(Commit *commit, uint32_t log_id, Slice key, const uint8_t *entries, size_t size)
{
    int64_t last_entry = (int64_t)load64(entries + size - ENTRY_SIZE);

    uint8_t row_key[HISTORY_KEY_AT_TOKEN + MAX_KEY_BYTES + OFFSET_SIZE];
    store_log_key(row_key, TABLE_HISTORY, log_id);
    store16(row_key + HISTORY_KEY_AT_TOKEN_SIZE, (uint16_t)key.size);
    memcpy(row_key + HISTORY_KEY_AT_TOKEN, key.data, key.size);
    store64(row_key + HISTORY_KEY_AT_TOKEN + key.size, (uint64_t)offset_of_entry(last_entry));
    return put_row(commit, row_key, HISTORY_KEY_AT_TOKEN + key.size + OFFSET_SIZE, entries, size);
}

/* Return whether `candidate`, which may be nil, equals `key`. */
static bool is_same_key(Slice candidate, Slice key)
{
    return candidate.data != NULL && candidate.size == key.size && memcmp(candidate.data, key.data, key.size) == 0;
}

/* Add the entries of all records that have the key `keys[first_index]`, as key_index.add does. It sets their keys to
 * nil, so that the caller skips them. Declines what get_entries() declines, and a row that is too long. */
static bool put_key(Commit *commit, const Batch *batch, const Slice *values, Slice *keys, int first_index)
{
    Slice key = keys[first_index];
    uint8_t row_key[LOG_KEY_SIZE + MAX_KEY_BYTES];
    Slice old_entries;
    if (!get_entries(commit, batch->log_id, key, row_key, &old_entries)) {
        return false;
    }
    if (old_entries.size > MAX_KEY_ROW_BYTES) {
        return false;
    }

    uint8_t entries[MAX_KEY_ROW_BYTES + MAX_KEYED_RECORDS * ENTRY_SIZE];
    size_t size = old_entries.size;
    if (size > 0) {
        memcpy(entries, old_entries.data, size);
    }
    for (int index = first_index; index < batch->count; index++) {
        if (is_same_key(keys[index], key)) {
            bool is_tombstone = values[index].data == NULL;
            store64(entries + size, (uint64_t)entry_of_offset(batch->base_offset + index, is_tombstone));
            size += ENTRY_SIZE;
            keys[index].data = NULL;
        }
    }
    if (size <= MAX_KEY_ROW_BYTES) {
        return put_row(commit, row_key, LOG_KEY_SIZE + key.size, entries, size);
    }

    /* The row is full, so all entries but the last move to the history table. */
    size_t history_size = size - ENTRY_SIZE;
    if (!put_history(commit, batch->log_id, key, entries, history_size)) {
        return false;
    }
    return put_row(commit, row_key, LOG_KEY_SIZE + key.size, entries + history_size, ENTRY_SIZE);
}

/* Read a MessagePack array of `count` binary values or nils from the start of `input`. Declines anything else. */
static bool read_column(Slice *input, int count, Slice *column)
{
    uint64_t length;
    if (!read_array(input, &length)) {
        return false;
    }
    if (length != (uint64_t)count) {
        return false;
    }

    for (int index = 0; index < count; index++) {
        if (!read_bytes(input, &column[index])) {
            return false;
        }
    }
    return true;
}

/* Add a batch's records to the key index, as key_index.entries_of and key_index.add do. Declines a batch that is long,
 * compressed or in Kafka's format, or that has no keys. */
bool put_keys(Commit *commit, const Batch *batch)
{
    int codec = load16(batch->fields + FIELDS_AT_ATTRIBUTES) & CODEC_BITS;
    if (batch->magic != MAGIC_NATIVE || codec != 0 || batch->count > MAX_KEYED_RECORDS) {
        return false;
    }

    /* The values and the keys are the payload's first two columns. */
    Slice input = batch->payload;
    Slice values[MAX_KEYED_RECORDS];
    Slice keys[MAX_KEYED_RECORDS];
    if (!read_array_of(&input, COLUMNS)) {
        return false;
    }
    if (!read_column(&input, batch->count, values)) {
        return false;
    }
    if (!read_column(&input, batch->count, keys)) {
        return false;
    }

    int owned_before = commit->owned_count;
    for (int index = 0; index < batch->count; index++) {
        if (keys[index].data == NULL) {
            continue;
        }
        if (!put_key(commit, batch, values, keys, index)) {
            return false;
        }
        release_owned(commit, owned_before);
    }
    return true;
}
