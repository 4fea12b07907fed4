/* Finds a log's next batches and a key's records in a snapshot of the index. index.py and key_index.py in storage/index
 * describe the rows.
 *
 * It visits the same rows as Python, and declines if one is malformed or out of order.
 */
#include "reads.h"

/* A cursor over the rows whose keys are a prefix and an offset. Set `transaction`, and zero the rest.
 *
 * Its functions return whether they have found a row. An error, or a reason to decline, sets `has_failed`. From then on
 * they find no row and make no call, so every loop ends, and only close_rows() has to report the failure. */
typedef struct {
    PyObject *transaction; /* borrowed */
    PyObject *cursor;      /* owned: LMDB's cursor, which the first seek() creates */
    PyObject *result;      /* owned: what the last call of LMDB returned */
    uint8_t prefix[HISTORY_KEY_AT_TOKEN + MAX_TOKEN_BYTES + OFFSET_SIZE];
    size_t prefix_size;
    bool has_failed;

    /* The current row. These point into `result`, so the next call of LMDB invalidates them. */
    Slice key;
    Slice value;
} Rows;

/* Record a failure. Returns false, which the caller can return as "no row". */
static bool fail(Rows *rows)
{
    rows->has_failed = true;
    return false;
}

/* Call a method of the transaction or the cursor, with a key unless that is NULL, and keep the result. Returns false if
 * that is False or None, by which LMDB says that there is no such row. */
static bool call_lmdb(Rows *rows, PyObject *target, PyObject *method, const void *key, size_t key_size)
{
    if (rows->has_failed) {
        return false;
    }
    PyObject *key_object = NULL;
    if (key != NULL) {
        key_object = BYTES(key, key_size);
        if (key_object == NULL) {
            return fail(rows);
        }
    }

    Py_CLEAR(rows->result);
    rows->result = CALL_METHOD(target, method, key_object);
    Py_XDECREF(key_object);
    if (rows->result == NULL) {
        return fail(rows);
    }
    return rows->result != Py_False && rows->result != Py_None;
}

/* Read the row with exactly this key into `rows->value`, without moving the cursor. Returns whether it exists. */
static bool get_value(Rows *rows, const void *key, size_t key_size)
{
    if (!call_lmdb(rows, rows->transaction, NAME(Transaction, get), key, key_size)) {
        return false;
    }
    if (!slice_of(rows->result, &rows->value)) {
        return fail(rows);
    }
    return true;
}

/* Set the prefix to that of a log's rows in a table. */
static void select_log(Rows *rows, uint8_t table, unsigned log_id)
{
    store_log_key(rows->prefix, table, log_id);
    rows->prefix_size = LOG_KEY_SIZE;
}

/* Move to the first row at or after the prefix and `offset`. Returns whether there is one, even with another prefix. */
static bool seek(Rows *rows, int64_t offset)
{
    if (rows->cursor == NULL) {
        if (!call_lmdb(rows, rows->transaction, NAME(Transaction, cursor), NULL, 0)) {
            return fail(rows);
        }
        rows->cursor = Py_NewRef(rows->result);
    }

    store64(rows->prefix + rows->prefix_size, (uint64_t)offset);
    return call_lmdb(rows, rows->cursor, NAME(Cursor, set_range), rows->prefix, rows->prefix_size + OFFSET_SIZE);
}

/* Make `rows->result`, a pair of key and value, the current row. Returns whether it has the prefix. */
static bool unpack_row(Rows *rows)
{
    if (!slice_of(PyTuple_GetItem(rows->result, ITEM_KEY), &rows->key)) {
        return fail(rows);
    }
    if (!slice_of(PyTuple_GetItem(rows->result, ITEM_VALUE), &rows->value)) {
        return fail(rows);
    }

    Slice key = rows->key;
    if (key.size < rows->prefix_size || memcmp(key.data, rows->prefix, rows->prefix_size) != 0) {
        return false;
    }

    /* The rest of the key must be an offset, to which callers can add 1 without an overflow. */
    if (key.size != rows->prefix_size + OFFSET_SIZE || load64(key.data + rows->prefix_size) >= INT64_MAX) {
        return fail(rows);
    }
    return true;
}

/* Make the row at the cursor the current row. Returns whether it has the prefix. */
static bool load_row(Rows *rows)
{
    if (!call_lmdb(rows, rows->cursor, NAME(Cursor, item), NULL, 0)) {
        return false;
    }
    return unpack_row(rows);
}

/* Load the first row that has the prefix and at least this offset. Returns whether there is one. */
static bool seek_and_load(Rows *rows, int64_t offset)
{
    if (!seek(rows, offset)) {
        return false;
    }
    return load_row(rows);
}

/* Move the cursor with its method `next`, `prev` or `last`, and load that row. Returns whether it has the prefix. */
static bool move_and_load(Rows *rows, PyObject *method)
{
    if (!call_lmdb(rows, rows->cursor, method, NULL, 0)) {
        return false;
    }
    return load_row(rows);
}

/* Release the references. Returns false if there was an error, or a reason to decline. */
static bool close_rows(Rows *rows)
{
    Py_XDECREF(rows->result);
    Py_XDECREF(rows->cursor);
    return !rows->has_failed && !PyErr_Occurred();
}

/* Batches */

/* Return whether the current row is that of a batch that the cleaner has copied. */
static bool is_copy(const Rows *rows)
{
    return rows->value.size > BATCH_ROW_SIZE;
}

/* Decode the current row of the table of batches. Returns whether it is well formed. */
static bool decode_batch_row(Rows *rows, Location *batch)
{
    const uint8_t *row = rows->value.data;
    if (rows->value.size < BATCH_ROW_SIZE || load64(row + BATCH_ROW_AT_POSITION) > INT64_MAX) {
        return fail(rows);
    }

    *batch = (Location){
        .last_offset = (int64_t)load64(rows->key.data + BATCH_KEY_AT_LAST_OFFSET),
        .position = (int64_t)load64(row + BATCH_ROW_AT_POSITION),
        .length = load32(row + BATCH_ROW_AT_LENGTH),
    };
    return true;
}

/* Return whether readers see the current row's batch. They see every copy, because it replaces published batches. */
static bool is_published(const Rows *rows, const Location *batch, uint64_t published)
{
    return (uint64_t)batch->position < published || is_copy(rows);
}

/* Load and decode the next row from an iterator over the cursor. Returns whether the log has another batch. */
static bool load_next_batch(Rows *rows, PyObject *iterator, Location *batch)
{
    Py_CLEAR(rows->result);
    rows->result = PyIter_Next(iterator);
    if (rows->result == NULL) {
        return false;
    }
    if (!unpack_row(rows)) {
        return false;
    }
    return decode_batch_row(rows, batch);
}

/* Return the current row as a new BatchRow, or NULL on error. */
static PyObject *new_batch_row(const Rows *rows, const Location *batch, PyObject *row_type)
{
    long long max_timestamp = (long long)load64(rows->value.data + BATCH_ROW_AT_MAX_TIMESTAMP);
    PyObject *is_copy_object = is_copy(rows) ? Py_True : Py_False;
    PyObject *fields = Py_BuildValue("LLLLO", (long long)batch->last_offset, (long long)batch->position,
                                     (long long)batch->length, max_timestamp, is_copy_object);
    return new_named_tuple(row_type, fields);
}

/* _c.find_batches(). Returns a new reference to a list of BatchRow, or to None if it declines, or NULL on error. */
static PyObject *find_batches(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    Rows rows = {0};
    PyObject *row_type;
    unsigned long long published;
    unsigned log_id;
    long long first_offset;
    long long last_offset;
    long long max_rows;
    long long room;
    if (!PyArg_ParseTuple(arguments, "OOKILLLL", &row_type, &rows.transaction, &published, &log_id, &first_offset,
                          &last_offset, &max_rows, &room)) {
        return NULL;
    }
    PyObject *batch_rows = PyList_New(0);
    if (batch_rows == NULL) {
        return decline(RUNS);
    }

    PyObject *iterator = NULL;
    select_log(&rows, TABLE_BATCHES, log_id);
    if (seek(&rows, first_offset)) {
        iterator = PyObject_GetIter(rows.cursor);
    }

    for (long long count = 0; iterator != NULL && count < max_rows; count++) {
        Location batch;
        if (!load_next_batch(&rows, iterator, &batch)) {
            break;
        }
        if (!is_published(&rows, &batch, published)) {
            break;
        }

        PyObject *batch_row = new_batch_row(&rows, &batch, row_type);
        if (!append_new(batch_rows, batch_row)) {
            break;
        }
        room -= batch.length;
        if (room <= 0 || batch.last_offset >= last_offset) {
            break;
        }
    }
    Py_XDECREF(iterator);

    /* This also fails if an error has ended the loop. */
    if (!close_rows(&rows)) {
        Py_DECREF(batch_rows);
        return decline(RUNS);
    }
    return batch_rows;
}

/* Keys. The row of a key has an *entry* with the offset of each of its last records, oldest first. Earlier entries are
 * in rows of the history table, each under an offset that none of its entries exceeds. */

/* Set the search's `tail` and `published`. Fails if the catalog of topics has changed since the caller read it. */
static void read_positions(Rows *rows, Search *search)
{
    const uint8_t key[] = {TABLE_POSITIONS};
    if (!get_value(rows, key, sizeof key)) {
        fail(rows);
        return;
    }
    uint8_t positions[POSITIONS_SIZE];
    if (!copy_visible_positions(rows->value, search->flush_words, positions)) {
        fail(rows);
        return;
    }

    search->tail = load64(positions + POSITIONS_AT_TAIL);
    search->published = load64(positions + POSITIONS_AT_PUBLISHED);
    if (search->catalog_version < 0 || (uint64_t)search->catalog_version != load64(positions + POSITIONS_AT_CATALOG)) {
        fail(rows);
    }
}

/* Return the offset after the last batch that the search includes, or `end_if_empty` if the log has no such batch. */
static int64_t find_log_end(Rows *rows, const Search *search, int64_t end_if_empty)
{
    /* Move past the log's batches. At least the row of positions follows them. */
    select_log(rows, TABLE_BATCHES, search->log_id);
    if (!seek(rows, INT64_MAX)) {
        fail(rows);
    }

    int64_t published_end = end_if_empty;
    int64_t unpublished_end = 0;
    while (move_and_load(rows, NAME(Cursor, prev))) {
        Location batch;
        if (!decode_batch_row(rows, &batch)) {
            break;
        }
        if (is_published(rows, &batch, search->published)) {
            published_end = batch.last_offset + 1;
            break;
        }
        if (unpublished_end == 0) {
            unpublished_end = batch.last_offset + 1;
        }
    }

    bool has_unpublished = unpublished_end != 0 && search->published < search->tail;
    if (search->includes_unpublished && has_unpublished) {
        return unpublished_end;
    }
    return published_end;
}

/* Limit the search's `start` and `end` to the log's offsets. Fails if `start` is out of range. */
static void apply_bounds(Rows *rows, Search *search)
{
    int64_t log_start = 0;
    int64_t end_if_empty = 0;
    select_log(rows, TABLE_LOGS, search->log_id);
    if (get_value(rows, rows->prefix, LOG_KEY_SIZE)) {
        if (rows->value.size != LOG_ROW_SIZE) {
            fail(rows);
            return;
        }
        log_start = (int64_t)load64(rows->value.data + LOG_ROW_AT_START_OFFSET);
        end_if_empty = (int64_t)load64(rows->value.data + LOG_ROW_AT_END_OFFSET);
    }

    /* A search for the key's very last record, as in Topic.get, does not need the log's end. */
    bool wants_latest =
        search->includes_unpublished && search->is_backward && search->limit == 1 && search->end == INT64_MAX;
    if (!wants_latest) {
        int64_t log_end = find_log_end(rows, search, end_if_empty);
        if (search->end == NOT_GIVEN || search->end > log_end) {
            search->end = log_end;
        }
    }

    if (search->start == NOT_GIVEN) {
        search->start = log_start;
    }
    if (log_start < 0 || search->start < log_start || search->start > search->end) {
        fail(rows);
    }
}

/* Add an offset to the results, if it is in range and there is room. A backward search fills the array from its end. */
static void add_offset(Search *search, int64_t offset)
{
    if (offset < search->start || offset >= search->end || search->count >= search->limit) {
        return;
    }
    long long index = search->is_backward ? search->limit - 1 - search->count : search->count;
    search->locations[index].offset = offset;
    search->count++;
}

/* Add the entries of a row, in the search's direction. Returns whether the search should continue with another row. */
static bool add_entries(Rows *rows, Search *search, Slice entries)
{
    if (entries.size == 0 || entries.size % ENTRY_SIZE != 0) {
        return fail(rows);
    }

    size_t count = entries.size / ENTRY_SIZE;
    int64_t previous_offset = 0;
    for (size_t visited = 0; visited < count; visited++) {
        size_t index = search->is_backward ? count - 1 - visited : visited;
        int64_t offset = offset_of_entry((int64_t)load64(entries.data + index * ENTRY_SIZE));
        bool is_descending = offset < previous_offset;
        if (visited > 0 && is_descending != search->is_backward) {
            return fail(rows);
        }
        add_offset(search, offset);
        previous_offset = offset;
    }

    if (search->count >= search->limit) {
        return false;
    }
    if (search->is_backward) {
        return previous_offset > search->start;
    }
    return previous_offset < search->end;
}

/* Visit the selected history from the search's start on, and then the newest entries, as key_index.offsets does. */
static void search_forward(Rows *rows, Search *search, Slice newest_entries)
{
    bool has_row = seek_and_load(rows, search->start);
    while (has_row) {
        if (!add_entries(rows, search, rows->value)) {
            return;
        }
        has_row = move_and_load(rows, NAME(Cursor, next));
    }
    add_entries(rows, search, newest_entries);
}

/* Visit the newest entries, and then the selected history from the search's end back, as key_index.offsets_backward
 * does. */
static void search_backward(Rows *rows, Search *search, Slice newest_entries)
{
    if (!add_entries(rows, search, newest_entries)) {
        return;
    }

    bool has_row;
    if (seek(rows, search->end)) {
        /* The row at or after the end can have entries before the end, unless it belongs to another key. */
        has_row = load_row(rows);
        if (!has_row) {
            has_row = move_and_load(rows, NAME(Cursor, prev));
        }
    } else {
        has_row = move_and_load(rows, NAME(Cursor, last));
    }

    while (has_row) {
        if (!add_entries(rows, search, rows->value)) {
            return;
        }
        has_row = move_and_load(rows, NAME(Cursor, prev));
    }
}

/* Set the search's `count`, and the offsets of its `locations`. In either direction, the oldest record comes first. */
static void find_offsets(Rows *rows, Search *search)
{
    if (search->token_size > MAX_TOKEN_BYTES) {
        fail(rows);
        return;
    }
    size_t token_size = (size_t)search->token_size;

    select_log(rows, TABLE_KEYS, search->log_id);
    memcpy(rows->prefix + LOG_KEY_SIZE, search->token, token_size);
    if (!get_value(rows, rows->prefix, LOG_KEY_SIZE + token_size)) {
        return;
    }
    /* This reference keeps the entries alive while other rows are read. */
    PyObject *newest_row = Py_NewRef(rows->result);
    Slice newest_entries = rows->value;

    select_log(rows, TABLE_HISTORY, search->log_id);
    store16(rows->prefix + HISTORY_KEY_AT_TOKEN_SIZE, (uint16_t)token_size);
    memcpy(rows->prefix + HISTORY_KEY_AT_TOKEN, search->token, token_size);
    rows->prefix_size = HISTORY_KEY_AT_TOKEN + token_size;

    if (search->is_backward) {
        search_backward(rows, search, newest_entries);
        /* The array was filled from its end. */
        const Location *oldest = search->locations + search->limit - search->count;
        memmove(search->locations, oldest, (size_t)search->count * sizeof(Location));
    } else {
        search_forward(rows, search, newest_entries);
    }
    Py_DECREF(newest_row);
}

/* Find the selected log's batch for an offset. Returns whether there is one, and it is published. */
static bool find_published_batch(Rows *rows, int64_t offset, uint64_t published, Location *batch)
{
    if (!seek_and_load(rows, offset)) {
        return false;
    }
    if (!decode_batch_row(rows, batch)) {
        return false;
    }
    return is_published(rows, batch, published);
}

/* Add its batch to each of the search's locations. Fails unless the offsets increase, and all are published. */
static void locate_batches(Rows *rows, Search *search)
{
    select_log(rows, TABLE_BATCHES, search->log_id);

    /* This is the previous record's location, so that the records of one batch share a lookup. */
    Location location = {.offset = -1, .last_offset = -1};
    for (long long index = 0; index < search->count; index++) {
        int64_t offset = search->locations[index].offset;
        if (offset <= location.offset) {
            fail(rows);
            return;
        }
        if (offset > location.last_offset) {
            if (!find_published_batch(rows, offset, search->published, &location)) {
                fail(rows);
                return;
            }
        }
        location.offset = offset;
        search->locations[index] = location;
    }
}

/* Find the records of a key, as table._find does. Returns false on error, or to decline. It declines if it finds a
 * record that is not published, which Python flushes first. */
bool search_key(Search *search)
{
    Rows rows = {.transaction = search->transaction};
    read_positions(&rows, search);
    apply_bounds(&rows, search);
    find_offsets(&rows, search);
    locate_batches(&rows, search);
    return close_rows(&rows);
}

PyMethodDef index_reader_functions[] = {
    VARARGS(find_batches),
    {0},
};
