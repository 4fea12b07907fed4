/* The index's rows that a commit reads and writes. storage/index/index.py and key_index.py describe their format. */
#include "commit.h"

enum { LOG_ROW = 24, PRODUCER_HEAD = 20, PRODUCER_BATCH = 16, REMEMBERED_BATCHES = 5 };
enum { MAX_KEY_BYTES = 255, MAX_ROW_BYTES = 256, MAX_KEYED_RECORDS = 64 };

bool get_row(Commit *commit, const uint8_t *key, size_t key_size, Slice *row)
{
    PyObject *name = own(commit, BYTES(key, key_size));
    return to_slice(name ? own(commit, CALL_METHOD(commit->transaction, names.get, name)) : NULL, row);
}

bool put_row(Commit *commit, const uint8_t *key, size_t key_size, const uint8_t *value, size_t size)
{
    PyObject *name = own(commit, BYTES(key, key_size)), *row = name ? own(commit, BYTES(value, size)) : NULL;
    return row && own(commit, CALL_METHOD(commit->transaction, names.put, name, row));
}

/* Write the first LOG_KEY bytes of a key. */
static uint8_t *log_key(uint8_t *key, uint8_t table, uint32_t log_id)
{
    key[0] = table;
    store32(key + 1, log_id);
    return key;
}

static bool log_row(Commit *commit, uint32_t log_id, Slice *row)
{
    uint8_t key[LOG_KEY];
    return get_row(commit, log_key(key, T_LOGS, log_id), LOG_KEY, row) && (!row->size || row->size == LOG_ROW);
}

/* index.log_end. The row of positions follows all batches, so the cursor always finds one. */
bool log_end(Commit *commit, uint32_t log_id, int64_t *end, int64_t *latest)
{
    uint8_t key[LOG_KEY + 8];
    store64(log_key(key, T_BATCHES, log_id) + LOG_KEY, INT64_MAX);
    PyObject *name = own(commit, BYTES(key, sizeof key)), *cursor, *item;
    Slice found, row;
    if (!name || !(cursor = call(commit, commit->transaction, names.cursor)) ||
        own(commit, CALL_METHOD(cursor, names.set_range, name)) != Py_True ||
        call(commit, cursor, names.prev) != Py_True || !(item = call(commit, cursor, names.item)) ||
        !to_slice(PyTuple_GetItem(item, 0), &found) || !to_slice(PyTuple_GetItem(item, 1), &row))
        return false;
    if (found.size == sizeof key && !memcmp(found.at, key, LOG_KEY)) {
        if (row.size < 20)
            return false;
        *end = (int64_t)(load64(found.at + LOG_KEY) + 1), *latest = (int64_t)load64(row.at + 12);
    } else {
        if (!log_row(commit, log_id, &row))
            return false;
        *end = row.size ? (int64_t)load64(row.at + 8) : 0,
        *latest = row.size ? (int64_t)load64(row.at + 16) : INT64_MIN;
    }
    return *end >= 0;
}

/* ledger.mark */
bool mark_changed(Commit *commit, uint32_t log_id)
{
    uint8_t key[LOG_KEY];
    Slice row;
    return get_row(commit, log_key(key, T_CHANGED, log_id), LOG_KEY, &row) &&
           (row.at || put_row(commit, key, LOG_KEY, key, 0));
}

/* Put the row of a batch that is about to be written at the tail. */
bool put_batch(Commit *commit, const Batch *batch, int64_t latest)
{
    uint8_t key[LOG_KEY + 8], row[20];
    store64(log_key(key, T_BATCHES, batch->log_id) + LOG_KEY, (uint64_t)(batch->offset + batch->last_delta));
    memcpy(row, commit->positions + AT_TAIL, 8);
    store32(row + 8, batch->length);
    store64(row + 12, (uint64_t)latest);
    return put_row(commit, key, sizeof key, row, sizeof row);
}

/* Committer._check_sequence, for the next batch of a known producer, in the same epoch and outside a transaction. */
bool put_producer(Commit *commit, const Batch *batch)
{
    uint8_t key[LOG_KEY + 8], row[PRODUCER_HEAD + REMEMBERED_BATCHES * PRODUCER_BATCH];
    uint32_t sequence = (uint32_t)batch->sequence;
    Slice old;
    store64(log_key(key, T_PRODUCERS, batch->log_id) + LOG_KEY, (uint64_t)batch->producer_id);
    if (!get_row(commit, key, sizeof key, &old) || old.size <= PRODUCER_HEAD || old.size > sizeof row)
        return false;
    if ((old.size - PRODUCER_HEAD) % PRODUCER_BATCH || (int16_t)(load32(old.at) >> 16) != batch->producer_epoch)
        return false;
    if (old.at[18] || old.at[19] > 1 || ((load32(old.at + old.size - PRODUCER_BATCH + 4) + 1) & INT32_MAX) != sequence)
        return false;
    for (size_t at = PRODUCER_HEAD; at < old.size; at += PRODUCER_BATCH)
        if (load32(old.at + at) == sequence)
            return false;
    size_t kept = old.size - PRODUCER_HEAD - (old.size == sizeof row ? PRODUCER_BATCH : 0);
    uint8_t *entry = row + PRODUCER_HEAD + kept;
    memcpy(row, old.at, PRODUCER_HEAD);
    store64(row + 2, (uint64_t)batch->offset);
    store64(row + 10, (uint64_t)batch->max_timestamp);
    memcpy(row + PRODUCER_HEAD, old.at + old.size - kept, kept);
    store32(entry, sequence);
    store32(entry + 4, (sequence + (uint32_t)batch->last_delta) & INT32_MAX);
    store64(entry + 8, (uint64_t)batch->offset);
    return put_row(commit, key, sizeof key, row, PRODUCER_HEAD + kept + PRODUCER_BATCH);
}

/* Get the row of a user's key in the table of keys, and write the row's own key to `name`. */
static bool get_entries(Commit *commit, uint32_t log_id, Slice key, uint8_t name[LOG_KEY + MAX_KEY_BYTES], Slice *row)
{
    if (!key.at || key.size > MAX_KEY_BYTES)
        return false;
    memcpy(log_key(name, T_KEYS, log_id) + LOG_KEY, key.at, key.size);
    return get_row(commit, name, LOG_KEY + key.size, row) && row->size % 8 == 0 && (row->size || !row->at);
}

/* key_index.latest */
bool key_offset(Commit *commit, uint32_t log_id, PyObject *key, int64_t *offset)
{
    uint8_t name[LOG_KEY + MAX_KEY_BYTES];
    Slice bytes, row, log = {0};
    if (!to_slice(key, &bytes) || !get_entries(commit, log_id, bytes, name, &row) ||
        (row.at && !log_row(commit, log_id, &log)))
        return false;
    *offset = row.at ? (int64_t)load64(row.at + row.size - 8) : -1;
    if (*offset < 0 || (log.size && (uint64_t)*offset < load64(log.at)))
        *offset = -1;
    return true;
}

/* key_index.add, for the records that have the key `keys[first]`. It removes them from `keys`. */
static bool put_key(Commit *commit, const Batch *batch, const Slice *values, Slice *keys, int first)
{
    uint8_t name[LOG_KEY + MAX_KEY_BYTES], history[LOG_KEY + 2 + MAX_KEY_BYTES + 8],
        row[MAX_ROW_BYTES + 8 * MAX_KEYED_RECORDS];
    Slice key = keys[first], old;
    if (!get_entries(commit, batch->log_id, key, name, &old) || old.size > MAX_ROW_BYTES)
        return false;
    size_t size = old.size;
    if (size)
        memcpy(row, old.at, size);
    for (int index = first; index < batch->count; index++)
        if (keys[index].at && keys[index].size == key.size && !memcmp(keys[index].at, key.at, key.size)) {
            store64(row + size, (uint64_t)(values[index].at ? batch->offset + index : -1 - (batch->offset + index)));
            size += 8, keys[index].at = NULL;
        }
    if (size <= MAX_ROW_BYTES)
        return put_row(commit, name, LOG_KEY + key.size, row, size);
    int64_t last = (int64_t)load64(row + size - 16);
    log_key(history, T_HISTORY, batch->log_id);
    history[LOG_KEY] = 0, history[LOG_KEY + 1] = (uint8_t)key.size;
    memcpy(history + LOG_KEY + 2, key.at, key.size);
    store64(history + LOG_KEY + 2 + key.size, (uint64_t)(last < 0 ? -1 - last : last));
    return put_row(commit, history, LOG_KEY + 2 + key.size + 8, row, size - 8) &&
           put_row(commit, name, LOG_KEY + key.size, row + size - 8, 8);
}

/* Read a MessagePack array of `count` binary values or nils from the start of `rest`. */
static bool read_column(Slice *rest, int count, Slice *items)
{
    uint64_t length;
    bool is_valid = read_array(rest, &length) && length == (uint64_t)count;
    for (int index = 0; is_valid && index < count; index++)
        is_valid = read_bytes(rest, &items[index]);
    return is_valid;
}

/* key_index.entries_of and add, for a short native batch without compression. */
bool put_keys(Commit *commit, const Batch *batch)
{
    Slice rest = batch->payload, values[MAX_KEYED_RECORDS], keys[MAX_KEYED_RECORDS];
    if (batch->magic != MAGIC_NATIVE || batch->fields[1] & CODEC_BITS || batch->count > MAX_KEYED_RECORDS)
        return false;
    if (!read_tag(&rest, 0x95, 0x95) || !read_column(&rest, batch->count, values) ||
        !read_column(&rest, batch->count, keys))
        return false;
    for (int index = 0, kept = commit->owned_count; index < batch->count; index++, release(commit, kept))
        if (keys[index].at && !put_key(commit, batch, values, keys, index))
            return false;
    return true;
}
