/* Finds a log's next batches and a key's records in a snapshot. index.py and key_index.py describe the rows.
 *
 * It visits the same rows as Python, and declines if one is malformed or out of order.
 */
#include "reads.h"

enum { MAX_TOKEN_BYTES = 256 };

/* A cursor over the rows whose keys are a prefix and an offset. After a failure, it finds no row. */
typedef struct {
    PyObject *transaction, *cursor, *item;
    uint8_t prefix[LOG_KEY + 2 + MAX_TOKEN_BYTES + 8];
    size_t prefix_size;
    Slice key, value;
    bool has_failed;
} Rows;

static bool expect(Rows *rows, bool condition) { return !(rows->has_failed |= !condition); }

/* Call a method with a key, unless that is NULL. The result becomes the current item. */
static bool call(Rows *rows, PyObject *target, PyObject *method, const void *key, size_t size)
{
    PyObject *argument = key && !rows->has_failed ? BYTES(key, size) : NULL;
    Py_CLEAR(rows->item);
    rows->item = expect(rows, argument || !key) ? CALL_METHOD(target, method, argument) : NULL;
    Py_XDECREF(argument);
    return expect(rows, rows->item != NULL) && rows->item != Py_False && rows->item != Py_None;
}

static bool get(Rows *rows, const void *key, size_t size)
{
    return call(rows, rows->transaction, names.get, key, size) && expect(rows, slice_of(rows->item, &rows->value));
}

static void select_log(Rows *rows, uint8_t table, unsigned log_id)
{
    rows->prefix[0] = table, rows->prefix_size = LOG_KEY;
    store32(rows->prefix + 1, log_id);
}

static bool seek(Rows *rows, int64_t offset)
{
    if (!rows->cursor && call(rows, rows->transaction, names.cursor, NULL, 0))
        rows->cursor = Py_NewRef(rows->item);
    store64(rows->prefix + rows->prefix_size, (uint64_t)offset);
    return call(rows, rows->cursor, names.set_range, rows->prefix, rows->prefix_size + 8);
}

static bool move(Rows *rows, PyObject *method) { return call(rows, rows->cursor, method, NULL, 0); }

/* Return whether the current item, a pair of key and value, has the prefix. */
static bool has_prefix(Rows *rows)
{
    return expect(rows, slice_of(PyTuple_GetItem(rows->item, 0), &rows->key) &&
                            slice_of(PyTuple_GetItem(rows->item, 1), &rows->value)) &&
           rows->key.size >= rows->prefix_size && !memcmp(rows->key.at, rows->prefix, rows->prefix_size) &&
           expect(rows,
                  rows->key.size == rows->prefix_size + 8 && load64(rows->key.at + rows->prefix_size) < INT64_MAX);
}

static bool load(Rows *rows) { return move(rows, names.item) && has_prefix(rows); }

/* Decode the current row of the table of batches. Return whether readers see its batch. */
static bool is_published(Rows *rows, uint64_t published, Location *batch)
{
    if (!expect(rows, rows->value.size >= 20 && load64(rows->value.at) <= INT64_MAX))
        return false;
    *batch = (Location){0, (int64_t)load64(rows->key.at + LOG_KEY), (int64_t)load64(rows->value.at),
                        load32(rows->value.at + 8)};
    return (uint64_t)batch->position < published || rows->value.size > 20;
}

static bool finish(Rows *rows)
{
    Py_XDECREF(rows->item);
    Py_XDECREF(rows->cursor);
    return !rows->has_failed && !PyErr_Occurred();
}

static PyObject *find_batches(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    Rows rows = {0};
    Location batch;
    PyObject *type;
    unsigned log_id;
    unsigned long long published;
    long long offset, last, max_rows, room;
    if (!PyArg_ParseTuple(arguments, "OOKILLLL", &type, &rows.transaction, &published, &log_id, &offset, &last,
                          &max_rows, &room))
        return NULL;
    select_log(&rows, T_BATCHES, log_id);
    PyObject *found = PyList_New(0), *items = found && seek(&rows, offset) ? PyObject_GetIter(rows.cursor) : NULL;
    for (; items && max_rows > 0; max_rows--) {
        Py_CLEAR(rows.item);
        if (!(rows.item = PyIter_Next(items)) || !has_prefix(&rows) || !is_published(&rows, published, &batch))
            break;
        PyObject *fields =
            Py_BuildValue("LLLLO", (long long)batch.last_offset, (long long)batch.position, (long long)batch.length,
                          (long long)load64(rows.value.at + 12), rows.value.size > 20 ? Py_True : Py_False);
        if (!append_new(found, new_named(type, fields)) || (room -= batch.length) <= 0 || batch.last_offset >= last)
            break;
    }
    Py_XDECREF(items);
    if (!finish(&rows))
        Py_CLEAR(found);
    return found ? found : decline(RUNS);
}

/* The catalog must have the search's epoch. */
static void read_positions(Rows *rows, Search *search)
{
    uint8_t row[POSITIONS_SIZE] = {T_POSITIONS};
    expect(rows, get(rows, row, 1) && visible_row(rows->value, search->flush_words, row) && search->epoch >= 0 &&
                     load64(row + AT_CATALOG) == (uint64_t)search->epoch);
    search->tail = load64(row + AT_TAIL), search->published = load64(row + AT_PUBLISHED);
}

/* Limit the search to the log's offsets. With `is_all`, these include the ones that are not published. */
static void apply_bounds(Rows *rows, Search *search)
{
    Location batch = {0};
    int64_t first = 0, high = 0, unpublished_end = 0;
    select_log(rows, T_LOGS, search->log_id);
    if (get(rows, rows->prefix, LOG_KEY) && expect(rows, rows->value.size == 24))
        first = (int64_t)load64(rows->value.at), high = (int64_t)load64(rows->value.at + 8);
    select_log(rows, T_BATCHES, search->log_id);
    bool is_latest = search->is_all && search->is_backward && search->limit == 1 && search->end == INT64_MAX;
    high = is_latest ? INT64_MAX : high;
    expect(rows, is_latest || seek(rows, INT64_MAX)); /* at least the row of positions follows */
    while (!is_latest && move(rows, names.prev) && load(rows)) {
        if (is_published(rows, search->published, &batch)) {
            high = batch.last_offset + 1;
            break;
        }
        unpublished_end = unpublished_end ? unpublished_end : batch.last_offset + 1;
    }
    high = search->is_all && unpublished_end && search->published < search->tail ? unpublished_end : high;
    search->start = search->start < 0 ? first : search->start;
    search->end = search->end < 0 || search->end > high ? high : search->end;
    expect(rows, 0 <= first && first <= search->start && search->start <= search->end);
}

/* Add the wanted entries of a row. Return whether the next row may have more. */
static bool add_entries(Rows *rows, Search *search, Slice row)
{
    int64_t offset = 0;
    for (size_t at = 0; expect(rows, row.size && row.size % 8 == 0) && at < row.size; at += 8) {
        int64_t previous = offset, entry = (int64_t)load64(row.at + (search->is_backward ? row.size - 8 - at : at));
        offset = entry < 0 ? -1 - entry : entry;
        expect(rows, !at || (offset < previous) == search->is_backward);
        if (search->start <= offset && offset < search->end && search->count < search->limit)
            search->found[search->is_backward ? search->limit - ++search->count : search->count++].offset = offset;
    }
    return search->count < search->limit && (search->is_backward ? offset > search->start : offset < search->end);
}

/* key_index.offsets, or offsets_backward. Either way, the result begins with the oldest record. */
static void find_offsets(Rows *rows, Search *search)
{
    size_t token_size = expect(rows, search->token_size <= MAX_TOKEN_BYTES) ? (size_t)search->token_size : 0;
    select_log(rows, T_KEYS, search->log_id);
    memcpy(rows->prefix + LOG_KEY, search->token, token_size);
    if (!get(rows, rows->prefix, LOG_KEY + token_size))
        return;
    PyObject *held = Py_NewRef(rows->item);
    Slice newest = rows->value;
    select_log(rows, T_HISTORY, search->log_id);
    rows->prefix[5] = (uint8_t)(token_size >> 8), rows->prefix[6] = (uint8_t)token_size,
    rows->prefix_size = 7 + token_size;
    memcpy(rows->prefix + 7, search->token, token_size);
    if (!search->is_backward) {
        bool has_row = seek(rows, search->start), wants_more = true;
        while (has_row && load(rows) && (wants_more = add_entries(rows, search, rows->value)))
            has_row = move(rows, names.next);
        if (wants_more)
            add_entries(rows, search, newest);
    } else if (add_entries(rows, search, newest)) {
        bool has_row = seek(rows, search->end),
             wants_more = !has_row || !load(rows) || add_entries(rows, search, rows->value);
        for (PyObject *step = has_row ? names.prev : names.last; wants_more && move(rows, step) && load(rows);
             step = names.prev)
            wants_more = add_entries(rows, search, rows->value);
    }
    Py_DECREF(held);
    if (search->is_backward) /* then the array was filled from its end */
        memmove(search->found, search->found + search->limit - search->count, (size_t)search->count * sizeof(Location));
}

/* table._find, if all records are published. */
bool search_key(Search *search)
{
    Rows rows = {.transaction = search->transaction};
    Location batch = {.offset = -1, .last_offset = -1};
    read_positions(&rows, search);
    apply_bounds(&rows, search);
    find_offsets(&rows, search);
    select_log(&rows, T_BATCHES, search->log_id);
    for (long long index = 0; index < search->count; index++) {
        int64_t offset = search->found[index].offset;
        if (expect(&rows, offset > batch.offset) && offset > batch.last_offset)
            expect(&rows, seek(&rows, offset) && load(&rows) && is_published(&rows, search->published, &batch));
        batch.offset = offset, search->found[index] = batch;
    }
    return finish(&rows);
}

PyMethodDef index_reader_functions[] = {VARARGS(find_batches), {0}};
