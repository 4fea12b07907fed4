/* The last record of a key, and a page of its records: local/read/table.py. */
#include "reads.h"

enum { MAX_PAGE_RECORDS = 512 };

/* Open the batch of a record. `batch` keeps its bytes in place. */
static bool open_location(FrameReader *reader, Decoder *decoder, Location location, PyObject **batch)
{
    Slice data;
    Py_XDECREF(*batch);
    *batch = read_batch_at(reader, location.position, location.length);
    return slice_of(*batch, &data) && open_batch(decoder, data, MAX_DECODED_BYTES) &&
           decoder->last_offset == location.last_offset;
}

static PyObject *get_record(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    Location found;
    Search search = {.start = -1, .end = INT64_MAX, .limit = 1, .is_all = true, .is_backward = true, .found = &found};
    FrameReader reader = {0};
    Decoder decoder = {0};
    PyObject *type, *topic, *partition, *batch = NULL, *fields[COLUMNS] = {0}, *record = NULL;
    if (!PyArg_ParseTuple(arguments, "OOLIy#OOOOO", &search.transaction, &search.flush_words, &search.epoch,
                          &search.log_id, &search.token, &search.token_size, &reader.journal, &decoder.get_decompress,
                          &type, &topic, &partition))
        return NULL;
    reader.log_id = search.log_id;
    bool is_valid = search_key(&search);
    if (is_valid && search.count)
        is_valid = open_location(&reader, &decoder, found, &batch) && skip_to(&decoder, found.offset) &&
                   take_record(&decoder, fields);
    if (release_map(&reader) && is_valid)
        record = !search.count || fields[VALUES] == Py_None
                     ? Py_NewRef(Py_None)
                     : new_named(type, PyTuple_Pack(7, topic, partition, fields[0], fields[1], fields[2], fields[3],
                                                    fields[4]));
    for (int index = 0; index < COLUMNS; index++)
        Py_XDECREF(fields[index]);
    Py_XDECREF(batch);
    close_decoder(&decoder);
    accepted[LOOKUPS] += record != NULL;
    return record ? Py_BuildValue("NK", record, search.published < search.tail ? search.tail : 0) : decline(LOOKUPS);
}

static PyObject *find_key(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    Location found[MAX_PAGE_RECORDS + 1];
    Search search = {.found = found};
    PyObject *optional[3];
    long long last, max_records, *numbers[] = {&search.start, &search.end, &last};
    if (!PyArg_ParseTuple(arguments, "OOLIy#OOOpL", &search.transaction, &search.flush_words, &search.epoch,
                          &search.log_id, &search.token, &search.token_size, optional, optional + 1, optional + 2,
                          &search.is_all, &max_records))
        return NULL;
    for (int index = 0, overflow; index < 3; index++) {
        *numbers[index] =
            PyLong_CheckExact(optional[index]) ? PyLong_AsLongLongAndOverflow(optional[index], &overflow) : -1;
        if (*numbers[index] < 0 && optional[index] != Py_None)
            return decline(LOOKUPS);
    }
    search.is_backward = last >= 0, search.limit = last >= 0 ? last : max_records + 1;
    if (last > max_records || max_records < 1 || max_records > MAX_PAGE_RECORDS || !search_key(&search))
        return decline(LOOKUPS);
    long long start = search.count > max_records ? found[--search.count].offset : search.end;
    return Py_BuildValue("y#LLK", found, (Py_ssize_t)((size_t)search.count * sizeof *found), start, search.end,
                         search.published < search.tail ? search.tail : 0);
}

/* The records of a page. Consecutive ones with the same leader epoch and timestamp type form one Fetched. */
typedef struct {
    PyObject *fetched_type, *columns_type, *source, *partition, *parts, *columns[COLUMNS];
    int leader_epoch, append_time_bit;
} Page;

static bool end_part(Page *page)
{
    if (!page->columns[0])
        return true;
    PyObject *fields = PyTuple_New(COLUMNS);
    for (int index = 0; fields && index < COLUMNS; index++) {
        PyObject *column = PyList_AsTuple(page->columns[index]);
        if (!column || PyTuple_SetItem(fields, index, column) < 0)
            Py_CLEAR(fields);
        Py_CLEAR(page->columns[index]);
    }
    PyObject *columns = new_named(page->columns_type, fields);
    PyObject *is_append_time = page->append_time_bit ? Py_True : Py_False;
    fields = columns
                 ? Py_BuildValue("OONiO", page->source, page->partition, columns, page->leader_epoch, is_append_time)
                 : NULL;
    return append_new(page->parts, new_named(page->fetched_type, fields));
}

static bool add_record(Page *page, Decoder *decoder, int64_t offset)
{
    int append_time_bit = decoder->attributes & LOG_APPEND_TIME_BIT;
    bool is_valid =
        (decoder->leader_epoch == page->leader_epoch && append_time_bit == page->append_time_bit) || end_part(page);
    page->leader_epoch = decoder->leader_epoch, page->append_time_bit = append_time_bit;
    for (int index = 0; is_valid && index < COLUMNS && !page->columns[index]; index++)
        is_valid = (page->columns[index] = PyList_New(0)) != NULL;
    return is_valid && skip_to(decoder, offset) && add_to_columns(decoder, page->columns);
}

static PyObject *read_key(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    Page page = {0};
    FrameReader reader = {0};
    Decoder decoder = {.last_offset = -1};
    const char *locations;
    Py_ssize_t size;
    long long start, page_bytes, bytes = 0, entries = 0;
    double max_bytes, max_entries; /* a budget may exceed 63 bits */
    if (!PyArg_ParseTuple(arguments, "OOOOIy#LOOLdd", &page.fetched_type, &page.columns_type, &decoder.get_decompress,
                          &reader.journal, &reader.log_id, &locations, &size, &start, &page.source, &page.partition,
                          &page_bytes, &max_bytes, &max_entries))
        return NULL;
    PyObject *batch = NULL;
    bool is_valid = (page.parts = PyList_New(0)) != NULL;
    for (size_t index = 0; is_valid && index < (size_t)size / sizeof(Location); index++) {
        Location next;
        memcpy(&next, locations + index * sizeof next, sizeof next);
        if (decoder.added_bytes > page_bytes) {
            start = next.offset;
            break;
        }
        if (next.offset > decoder.last_offset) {
            is_valid = !PyErr_CheckSignals() && open_location(&reader, &decoder, next, &batch);
            bytes += decoder.size, entries += decoder.count + decoder.headers;
            is_valid = is_valid && (double)bytes < max_bytes && (double)entries < max_entries;
        }
        is_valid = is_valid && add_record(&page, &decoder, next.offset);
    }
    is_valid = release_map(&reader) && is_valid && end_part(&page);
    accepted[LOOKUPS] += is_valid;
    PyObject *result = is_valid ? Py_BuildValue("OLLL", page.parts, start, bytes, entries) : decline(LOOKUPS);
    for (int index = 0; index < COLUMNS; index++)
        Py_XDECREF(page.columns[index]);
    Py_XDECREF(page.parts);
    Py_XDECREF(batch);
    close_decoder(&decoder);
    return result;
}

PyMethodDef key_reader_functions[] = {VARARGS(get_record), VARARGS(find_key), VARARGS(read_key), {0}};
