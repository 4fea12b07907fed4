/* The fast path of kafka_v2.check: follow the lengths in a batch of Kafka's v2 records.
 *
 * scan() only ever accepts or declines. Whatever it declines goes to the Python version, which is the reference and
 * writes the error messages. So no helper here sets an exception. formats/records/kafka_v2.py describes the format.
 */
#include "accelerator.h"

enum {
    /* Each byte of a varint has a group of seven bits, lowest group first, and a bit that says whether more follow. */
    VARINT_GROUP_BITS = 7,
    VARINT_GROUP_MASK = 0x7F,
    VARINT_CONTINUES = 0x80,

    /* The sizes of Kafka's two types of varint. */
    VARINT_BITS = 32,
    VARLONG_BITS = 64,

    NULL_LENGTH = -1,
    MAX_ASCII = 0x7F,
};

/* The bytes that are still to be read. */
typedef struct {
    const unsigned char *next;
    const unsigned char *end;
} Reader;

/* What scan() returns about the records of a batch. */
typedef struct {
    bool all_have_keys;
    int64_t min_timestamp_delta;
    int64_t max_timestamp_delta;
    uint64_t header_count;
} Summary;

/* Read a signed varint. Returns false if it is truncated, or has more than `bits` bits. */
static inline bool read_varint(Reader *reader, unsigned bits, int64_t *result)
{
    uint64_t number = 0;
    for (unsigned shift = 0; shift < bits && reader->next < reader->end; shift += VARINT_GROUP_BITS) {
        uint64_t byte = *reader->next++;
        uint64_t group = byte & VARINT_GROUP_MASK;
        unsigned free_bits = bits - shift;
        if (free_bits < VARINT_GROUP_BITS && (group >> free_bits) != 0) {
            return false;
        }

        number |= group << shift;
        if (byte < VARINT_CONTINUES) {
            /* Undo the zigzag encoding, which has the sign in the lowest bit. */
            *result = (int64_t)(number >> 1) ^ -(int64_t)(number & 1);
            return true;
        }
    }
    return false;
}

/* Read a length, which may be NULL_LENGTH, and skip that many bytes. Returns false if it is invalid or too long. */
static inline bool skip_bytes(Reader *reader, int64_t *length)
{
    if (!read_varint(reader, VARINT_BITS, length)) {
        return false;
    }
    if (*length < NULL_LENGTH || *length > reader->end - reader->next) {
        return false;
    }

    if (*length > 0) {
        reader->next += *length;
    }
    return true;
}

/* Return whether Python can decode the text. It leaves no exception set, so a lack of memory also returns false. */
bool is_utf8(const unsigned char *text, int64_t length)
{
    unsigned char all_bits = 0;
    for (int64_t index = 0; index < length; index++) {
        all_bits |= text[index];
    }
    if (all_bits <= MAX_ASCII) {
        return true;
    }

    PyObject *string = PyUnicode_DecodeUTF8((const char *)text, (Py_ssize_t)length, NULL);
    if (string == NULL) {
        PyErr_Clear();
        return false;
    }
    Py_DECREF(string);
    return true;
}

/* Skip the headers of a record, and add their number to the summary. Returns whether they are valid. */
static bool read_headers(Reader *record, int64_t max_headers, Summary *summary)
{
    int64_t count;
    if (!read_varint(record, VARINT_BITS, &count)) {
        return false;
    }
    if (count < 0 || count > max_headers) {
        return false;
    }
    summary->header_count += (uint64_t)count;

    for (int64_t remaining = count; remaining > 0; remaining--) {
        int64_t name_length;
        if (!skip_bytes(record, &name_length)) {
            return false;
        }
        if (name_length < 0 || !is_utf8(record->next - name_length, name_length)) {
            return false;
        }
        int64_t value_length;
        if (!skip_bytes(record, &value_length)) {
            return false;
        }
    }
    return true;
}

/* Add a record to the summary. Returns whether `record` is exactly one valid record, without the length before it. */
static bool read_record(Reader *record, int64_t expected_offset_delta, int64_t max_headers, Summary *summary)
{
    /* Skip the byte of attributes, which Kafka does not use. */
    if (record->next == record->end) {
        return false;
    }
    record->next++;

    int64_t timestamp_delta;
    if (!read_varint(record, VARLONG_BITS, &timestamp_delta)) {
        return false;
    }
    summary->min_timestamp_delta = Py_MIN(summary->min_timestamp_delta, timestamp_delta);
    summary->max_timestamp_delta = Py_MAX(summary->max_timestamp_delta, timestamp_delta);

    int64_t offset_delta;
    if (!read_varint(record, VARINT_BITS, &offset_delta)) {
        return false;
    }
    if (offset_delta != expected_offset_delta) {
        return false;
    }

    int64_t key_length;
    if (!skip_bytes(record, &key_length)) {
        return false;
    }
    if (key_length == NULL_LENGTH) {
        summary->all_have_keys = false;
    }

    int64_t value_length;
    if (!skip_bytes(record, &value_length)) {
        return false;
    }
    if (!read_headers(record, max_headers, summary)) {
        return false;
    }
    return record->next == record->end;
}

/* Add all records to the summary. Returns whether `batch` is exactly `count` valid records, and at least one. */
static bool read_batch(Reader *batch, int64_t count, int64_t max_headers, Summary *summary)
{
    for (int64_t index = 0; index < count; index++) {
        int64_t length;
        if (!skip_bytes(batch, &length)) {
            return false;
        }
        if (length < 0) {
            return false;
        }

        Reader record = {batch->next - length, batch->next};
        if (!read_record(&record, index, max_headers, summary)) {
            return false;
        }
    }
    return count > 0 && batch->next == batch->end;
}

/* _c.scan(). Returns a new reference to a tuple of the Summary's fields, or to None if it declines, or
 * NULL on error. */
static PyObject *scan(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    Py_buffer data;
    long long count;
    long long max_headers;
    if (!PyArg_ParseTuple(arguments, "y*LL", &data, &count, &max_headers)) {
        return NULL;
    }

    Summary summary = {
        .all_have_keys = true,
        .min_timestamp_delta = INT64_MAX,
        .max_timestamp_delta = INT64_MIN,
    };
    bool is_valid = false;
    if (data.len > 0) {
        Reader batch = {data.buf, (const unsigned char *)data.buf + data.len};
        is_valid = read_batch(&batch, count, max_headers, &summary);
    }
    PyBuffer_Release(&data);

    if (!is_valid) {
        return decline(CHECKS);
    }
    accepted[CHECKS]++;
    return Py_BuildValue("NLLK", PyBool_FromLong(summary.all_have_keys), (long long)summary.min_timestamp_delta,
                         (long long)summary.max_timestamp_delta, (unsigned long long)summary.header_count);
}

PyMethodDef kafka_v2_functions[] = {
    VARARGS(scan),
    {0},
};
