/* Reads the last record of a key, or a key page, as local/read/table.py does.
 *
 * A page takes two calls: find_key() within a snapshot of the index, and read_key() after that has ended.
 */
#include "reads.h"

/* The log whose batches are read. */
typedef struct {
    PyObject *journal; /* borrowed */
    unsigned id;
} Log;

/* Read and open the batch of a record. `*batch` owns the bytes that the decoder points into: this function replaces
 * that reference, and the caller releases the last one. Returns false on error, or to decline. */
static bool open_location(Log log, Decoder *decoder, Location location, PyObject **batch)
{
    Py_XDECREF(*batch);
    *batch = read_isolated_batch(log.journal, log.id, location);
    Slice bytes;
    if (!slice_of(*batch, &bytes)) {
        return false;
    }

    if (!open_batch(decoder, bytes, MAX_DECODED_BYTES)) {
        return false;
    }
    /* The index has no checksums, so its row is compared with the batch. */
    return decoder->last_offset == location.last_offset;
}

/* Return the journal's tail if some commits are not visible to readers yet, or else 0. */
static unsigned long long unpublished_tail(const Search *search)
{
    return search->published < search->tail ? search->tail : 0;
}

/* The last record */

/* Decode the record at a location into `fields`. Returns false on error, or to decline. In any case, the caller
 * releases `*batch` and the fields. */
static bool read_fields(Log log, Decoder *decoder, Location location, PyObject **batch, PyObject **fields)
{
    if (!open_location(log, decoder, location, batch)) {
        return false;
    }
    if (!skip_to(decoder, location.offset)) {
        return false;
    }
    return take_record(decoder, fields);
}

/* The arguments of get_record(). */
enum {
    GET_TRANSACTION,
    GET_FLUSH_WORDS,
    GET_CATALOG_VERSION,
    GET_LOG_ID,
    GET_TOKEN,
    GET_JOURNAL,
    GET_DECOMPRESS,
    GET_TOPIC,
    GET_PARTITION,
    GET_ARGUMENTS,
};

/* Return a new reference to a tuple with a Record's fields, or to None for a tombstone, or NULL on error. */
static PyObject *pack_fields(PyObject *topic, PyObject *partition, PyObject *const *fields)
{
    if (fields[COLUMN_VALUES] == Py_None) {
        return Py_NewRef(Py_None);
    }
    return PyTuple_Pack(7, topic, partition, fields[COLUMN_OFFSETS], fields[COLUMN_TIMESTAMPS_MS], fields[COLUMN_KEYS],
                        fields[COLUMN_VALUES], fields[COLUMN_HEADERS]);
}

/* Return what pack_fields() returns for the record that a search has found. Also returns NULL to decline. */
static PyObject *read_record(PyObject *const *arguments, const Search *search)
{
    Log log = {arguments[GET_JOURNAL], search->log_id};
    Decoder decoder = {.get_decompress = arguments[GET_DECOMPRESS]};
    PyObject *batch = NULL;
    PyObject *fields[COLUMNS] = {0};
    PyObject *record = NULL;
    if (read_fields(log, &decoder, search->locations[0], &batch, fields)) {
        record = pack_fields(arguments[GET_TOPIC], arguments[GET_PARTITION], fields);
    }

    for (int column = 0; column < COLUMNS; column++) {
        Py_XDECREF(fields[column]);
    }
    Py_XDECREF(batch);
    close_decoder(&decoder);
    return record;
}

/* _c.get_record(). Returns a new reference to a tuple, or to None if it declines, or NULL on error. */
static PyObject *get_record(PyObject *Py_UNUSED(module), PyObject *const *arguments, Py_ssize_t count)
{
    if (!check_argument_count(count, GET_ARGUMENTS)) {
        return NULL;
    }
    int64_t catalog_version;
    int64_t log_id;
    if (!to_integer(arguments[GET_CATALOG_VERSION], &catalog_version) || !to_integer(arguments[GET_LOG_ID], &log_id)) {
        return decline(LOOKUPS);
    }
    Slice token;
    if (!slice_of(arguments[GET_TOKEN], &token)) {
        return decline(LOOKUPS);
    }

    Location location;
    Search search = {
        .transaction = arguments[GET_TRANSACTION],
        .flush_words = arguments[GET_FLUSH_WORDS],
        .catalog_version = catalog_version,
        .log_id = (unsigned)log_id,
        .token = (const char *)token.data,
        .token_size = (Py_ssize_t)token.size,
        .start = NOT_GIVEN,
        .end = INT64_MAX,
        .limit = 1,
        .includes_unpublished = true,
        .is_backward = true,
        .locations = &location,
    };
    if (!search_key(&search)) {
        return decline(LOOKUPS);
    }
    PyObject *record = search.count == 0 ? Py_NewRef(Py_None) : read_record(arguments, &search);
    if (record == NULL) {
        return decline(LOOKUPS);
    }
    accepted[LOOKUPS]++;
    return Py_BuildValue("NK", record, unpublished_tail(&search)); /* "N" steals the reference. */
}

/* Pages */

/* Convert an int, or None to NOT_GIVEN. Declines another type, and a number that is negative or does not fit. */
static bool to_optional_number(PyObject *object, long long *number)
{
    if (object == Py_None) {
        *number = NOT_GIVEN;
        return true;
    }
    if (!PyLong_CheckExact(object)) {
        return false;
    }

    int overflow;
    *number = PyLong_AsLongLongAndOverflow(object, &overflow);
    return overflow == 0 && *number >= 0;
}

/* _c.find_key(). Returns a new reference to a tuple, or to None if it declines, or NULL on error. The lookup counts as
 * accepted only in read_key(). */
static PyObject *find_key(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    Location locations[MAX_PAGE_RECORDS + 1];
    Search search = {.locations = locations};
    PyObject *start_object;
    PyObject *end_object;
    PyObject *last_count_object;
    long long max_records;
    if (!PyArg_ParseTuple(arguments, "OOLIy#OOOpL", &search.transaction, &search.flush_words, &search.catalog_version,
                          &search.log_id, &search.token, &search.token_size, &start_object, &end_object,
                          &last_count_object, &search.includes_unpublished, &max_records)) {
        return NULL;
    }

    if (!to_optional_number(start_object, &search.start)) {
        return decline(LOOKUPS);
    }
    if (!to_optional_number(end_object, &search.end)) {
        return decline(LOOKUPS);
    }
    long long last_count;
    if (!to_optional_number(last_count_object, &last_count)) {
        return decline(LOOKUPS);
    }
    if (last_count > max_records || max_records < 1 || max_records > MAX_PAGE_RECORDS) {
        return decline(LOOKUPS);
    }

    if (last_count == NOT_GIVEN) {
        /* One more record than fits shows where the next page starts. */
        search.limit = max_records + 1;
    } else {
        search.is_backward = true;
        search.limit = last_count;
    }
    if (!search_key(&search)) {
        return decline(LOOKUPS);
    }

    long long next_start = search.end;
    if (search.count > max_records) {
        search.count--;
        next_start = locations[search.count].offset;
    }
    Py_ssize_t locations_size = (Py_ssize_t)((size_t)search.count * sizeof(Location));
    return Py_BuildValue("y#LLK", locations, locations_size, next_start, search.end, unpublished_tail(&search));
}

/* A page that is being read. Consecutive records with the same leader epoch and timestamp type form one part, which
 * becomes a Fetched. */
typedef struct {
    /* Arguments of read_key(). The references are borrowed. */
    PyObject *fetched_type;
    PyObject *columns_type;
    PyObject *source;
    PyObject *partition;
    long long next_start; /* the offset where the next page starts */
    long long full_bytes; /* the size of the records beyond which the page ends early */

    /* The caller's budget for decoding, which may exceed 63 bits. Its entries are records and headers. */
    double max_bytes;
    double max_entries;
    long long decoded_bytes;
    long long decoded_entries;

    PyObject *batch; /* owned: the bytes of the open batch */
    PyObject *parts; /* owned: the list of the finished parts */

    /* The open part. */
    PyObject *columns[COLUMNS]; /* owned lists, or NULL if no part is open */
    int leader_epoch;
    bool is_log_append_time;
} Page;

/* Return whether the page has records that are not in `parts` yet. */
static bool has_open_part(const Page *page)
{
    return page->columns[COLUMN_OFFSETS] != NULL;
}

/* Open a part with empty columns. Returns false on error. */
static bool begin_part(Page *page, int leader_epoch, bool is_log_append_time)
{
    page->leader_epoch = leader_epoch;
    page->is_log_append_time = is_log_append_time;

    for (int column = 0; column < COLUMNS; column++) {
        page->columns[column] = PyList_New(0);
        if (page->columns[column] == NULL) {
            return false;
        }
    }
    return true;
}

/* Remove the lists of the open part from the page. Returns them as a new Columns of tuples, or NULL on error. */
static PyObject *take_columns(Page *page)
{
    PyObject *fields = PyTuple_New(COLUMNS);
    if (fields == NULL) {
        return NULL;
    }

    for (int column = 0; column < COLUMNS; column++) {
        PyObject *tuple = PyList_AsTuple(page->columns[column]);
        Py_CLEAR(page->columns[column]);
        if (tuple == NULL) {
            goto error;
        }
        if (PyTuple_SetItem(fields, column, tuple) < 0) {
            goto error;
        }
    }
    return new_named_tuple(page->columns_type, fields);

error:
    Py_DECREF(fields);
    return NULL;
}

/* Add the open part, if there is one, to the finished parts. Returns false on error. */
static bool end_part(Page *page)
{
    if (!has_open_part(page)) {
        return true;
    }
    PyObject *columns = take_columns(page);
    if (columns == NULL) {
        return false;
    }

    /* "N" steals the reference to the columns. */
    PyObject *is_log_append_time = page->is_log_append_time ? Py_True : Py_False;
    PyObject *fields =
        Py_BuildValue("OONiO", page->source, page->partition, columns, page->leader_epoch, is_log_append_time);
    PyObject *part = new_named_tuple(page->fetched_type, fields);
    return append_new(page->parts, part);
}

/* Add a record of the open batch to the page. Returns false on error, or to decline if the batch lacks the offset. */
static bool add_record(Page *page, Decoder *decoder, int64_t offset)
{
    bool is_log_append_time = (decoder->attributes & LOG_APPEND_TIME_BIT) != 0;
    bool is_alike = decoder->leader_epoch == page->leader_epoch && is_log_append_time == page->is_log_append_time;
    if (!is_alike || !has_open_part(page)) {
        if (!end_part(page)) {
            return false;
        }
        if (!begin_part(page, decoder->leader_epoch, is_log_append_time)) {
            return false;
        }
    }

    if (!skip_to(decoder, offset)) {
        return false;
    }
    return add_to_columns(decoder, page->columns);
}

/* Open the page's next batch, and charge it to the budget. Returns false on error, or to decline if C cannot read the
 * batch or the budget is used up. */
static bool open_next_batch(Page *page, Log log, Decoder *decoder, Location location)
{
    /* A page can have hundreds of large batches, for which Ctrl-C should not have to wait. */
    if (PyErr_CheckSignals() < 0) {
        return false;
    }
    if (!open_location(log, decoder, location, &page->batch)) {
        return false;
    }

    page->decoded_bytes += decoder->payload_size;
    page->decoded_entries += decoder->record_count + decoder->header_count;
    return (double)page->decoded_bytes < page->max_bytes && (double)page->decoded_entries < page->max_entries;
}

/* Add the records at an array of `count` locations, until the page is full. Returns false on error, or to decline. */
static bool fill_page(Page *page, Log log, Decoder *decoder, const char *locations, size_t count)
{
    for (size_t index = 0; index < count; index++) {
        /* The array is in a bytes object, and so may not be aligned. */
        Location location;
        memcpy(&location, locations + index * sizeof location, sizeof location);
        if (decoder->taken_bytes > page->full_bytes) {
            page->next_start = location.offset;
            break;
        }

        if (location.offset > decoder->last_offset) {
            if (!open_next_batch(page, log, decoder, location)) {
                return false;
            }
        }
        if (!add_record(page, decoder, location.offset)) {
            return false;
        }
    }
    return true;
}

/* Release the page's references. */
static void close_page(Page *page)
{
    for (int column = 0; column < COLUMNS; column++) {
        Py_XDECREF(page->columns[column]);
    }
    Py_XDECREF(page->parts);
    Py_XDECREF(page->batch);
}

/* _c.read_key(). Returns a new reference to a tuple, or to None if it declines, or NULL on error. */
static PyObject *read_key(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    Page page = {0};
    Log log;
    Decoder decoder = {.last_offset = -1}; /* No batch is open yet. */
    const char *locations;
    Py_ssize_t locations_size;
    if (!PyArg_ParseTuple(arguments, "OOOOIy#LOOLdd", &page.fetched_type, &page.columns_type, &decoder.get_decompress,
                          &log.journal, &log.id, &locations, &locations_size, &page.next_start, &page.source,
                          &page.partition, &page.full_bytes, &page.max_bytes, &page.max_entries)) {
        return NULL;
    }
    page.parts = PyList_New(0);
    if (page.parts == NULL) {
        return decline(LOOKUPS);
    }

    bool is_complete = false;
    if (fill_page(&page, log, &decoder, locations, (size_t)locations_size / sizeof(Location))) {
        is_complete = end_part(&page);
    }

    PyObject *result;
    if (is_complete) {
        accepted[LOOKUPS]++;
        result = Py_BuildValue("OLLL", page.parts, page.next_start, page.decoded_bytes, page.decoded_entries);
    } else {
        result = decline(LOOKUPS);
    }
    close_page(&page);
    close_decoder(&decoder);
    return result;
}

PyMethodDef key_reader_functions[] = {
    FASTCALL(get_record),
    VARARGS(find_key),
    VARARGS(read_key),
    {0},
};
