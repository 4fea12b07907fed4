/* The fast path of kafka_v2.check: follow the lengths in a batch of Kafka's v2 records.
 *
 * scan() only ever accepts or declines. Whatever it declines goes to the Python version, which is the reference and
 * writes the error messages. The format is described in kafka_v2.py.
 */
#include "accelerator.h"

typedef struct {
    const unsigned char *next;
    const unsigned char *end;
} Reader;

typedef struct {
    bool have_keys;
    int64_t min_delta;
    int64_t max_delta;
    uint64_t headers;
} Summary;

/* Read a zigzag varint of at most `bits` bits. */
static inline bool read_varint(Reader *reader, unsigned bits, int64_t *result)
{
    uint64_t number = 0;
    for (unsigned shift = 0; shift < bits && reader->next < reader->end; shift += 7) {
        uint64_t group = *reader->next++;
        if (bits - shift < 7 && (group & 0x7F) >> (bits - shift))
            return false;
        number |= (group & 0x7F) << shift;
        if (group < 0x80) {
            *result = (int64_t)(number >> 1) ^ -(int64_t)(number & 1);
            return true;
        }
    }
    return false;
}

/* Read a length, which is -1 for null, and skip as many bytes. */
static inline bool skip_bytes(Reader *reader, int64_t *length)
{
    if (!read_varint(reader, 32, length) || *length < -1 || *length > reader->end - reader->next)
        return false;
    if (*length > 0)
        reader->next += *length;
    return true;
}

bool is_utf8(const unsigned char *text, int64_t length)
{
    unsigned char bits = 0;
    for (int64_t index = 0; index < length; index++)
        bits |= text[index];
    if (bits < 0x80)
        return true;
    PyObject *decoded = PyUnicode_DecodeUTF8((const char *)text, (Py_ssize_t)length, NULL);
    if (decoded == NULL) {
        PyErr_Clear();
        return false;
    }
    Py_DECREF(decoded);
    return true;
}

/* Read one record, without its length. `record` must end where the record does. */
static bool read_record(Reader *record, int64_t offset_delta, int64_t max_headers, Summary *summary)
{
    int64_t delta, offset, length, headers;
    if (record->next == record->end)
        return false;
    record->next++; /* the attributes */
    if (!read_varint(record, 64, &delta) || !read_varint(record, 32, &offset) || offset != offset_delta)
        return false;
    if (delta < summary->min_delta)
        summary->min_delta = delta;
    if (delta > summary->max_delta)
        summary->max_delta = delta;
    if (!skip_bytes(record, &length))
        return false;
    summary->have_keys &= length >= 0;
    if (!skip_bytes(record, &length) || !read_varint(record, 32, &headers) || headers < 0 || headers > max_headers)
        return false;
    summary->headers += (uint64_t)headers;
    while (headers--) {
        if (!skip_bytes(record, &length) || length < 0 || !is_utf8(record->next - length, length))
            return false;
        if (!skip_bytes(record, &length))
            return false;
    }
    return record->next == record->end;
}

static bool read_batch(Reader *batch, int64_t count, int64_t max_headers, Summary *summary)
{
    for (int64_t index = 0; index < count; index++) {
        int64_t length;
        if (!skip_bytes(batch, &length) || length < 0)
            return false;
        Reader record = {batch->next - length, batch->next};
        if (!read_record(&record, index, max_headers, summary))
            return false;
    }
    return count > 0 && batch->next == batch->end;
}

static PyObject *scan(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    Py_buffer data;
    long long count, max_headers;
    if (!PyArg_ParseTuple(arguments, "y*LL", &data, &count, &max_headers))
        return NULL;
    Summary summary = {true, INT64_MAX, INT64_MIN, 0};
    bool is_valid = false;
    if (data.len > 0) {
        Reader batch = {data.buf, (const unsigned char *)data.buf + data.len};
        is_valid = read_batch(&batch, count, max_headers, &summary);
    }
    PyBuffer_Release(&data);
    if (!is_valid)
        return decline(CHECKS);
    accepted[CHECKS]++;
    return Py_BuildValue("NLLK", PyBool_FromLong(summary.have_keys), (long long)summary.min_delta,
                         (long long)summary.max_delta, (unsigned long long)summary.headers);
}

PyMethodDef kafka_v2_functions[] = {{"scan", scan, METH_VARARGS, "See _c.pyi."}, {0}};
