/* Decodes native batches (envelope.py and native.py in formats/records), and joins consecutive small ones into a run
 * (runs.py).
 *
 * A native payload is a MessagePack array of five columns. Each is an array with one item for each record, or nil if
 * all records have the default. open_batch() accepts a batch only if every item is valid. So Python would return the
 * same records, and the functions that take them need not check again.
 */
#include "reads.h"

/* The header of a zstd frame: RFC 8878, section 3.1.1.1. */
enum {
    ZSTD_MAGIC = 0x28B52FFD,
    ZSTD_AT_DESCRIPTOR = 4,
    ZSTD_AT_CONTENT_SIZE = 5,
    ZSTD_MIN_FRAME_BYTES = 10, /* the shortest header, and a block of one byte */

    /* The descriptors of a single segment without a dictionary or checksum, by the bits of its content size. */
    ZSTD_DESCRIPTOR_SIZE8 = 0x20,
    ZSTD_DESCRIPTOR_SIZE16 = 0x60,
    ZSTD_DESCRIPTOR_SIZE32 = 0xA0,
    ZSTD_SIZE16_BIAS = 256,
};

/* Headers of records */

/* Read how many headers a record has. Returns false if the item is neither an array nor nil. */
static inline bool read_header_count(Slice *column, uint64_t *count)
{
    *count = 0;
    if (column->data == NULL) {
        return true;
    }
    if (read_nil(column)) {
        return true;
    }
    return read_array(column, count);
}

/* Read one header. Returns false, without an exception, if it is invalid. */
static bool read_header(Slice *column, Slice *name, Slice *value)
{
    if (!read_array_of(column, HEADER_ITEMS)) {
        return false;
    }
    if (!read_string(column, name)) {
        return false;
    }
    if (!is_utf8(name->data, (int64_t)name->size)) {
        return false;
    }
    return read_bytes(column, value);
}

/* Skip and count the headers of one record. Returns false, without an exception, if they are invalid. */
static inline bool skip_headers(Slice *column, uint64_t *count)
{
    if (!read_header_count(column, count)) {
        return false;
    }

    for (uint64_t index = 0; index < *count; index++) {
        Slice name;
        Slice value;
        if (!read_header(column, &name, &value)) {
            return false;
        }
    }
    return true;
}

/* Return a header as a new tuple, or NULL on error. */
static PyObject *new_header(Slice name, Slice value)
{
    PyObject *name_object = PyUnicode_DecodeUTF8((const char *)name.data, (Py_ssize_t)name.size, NULL);
    if (name_object == NULL) {
        return NULL;
    }
    PyObject *value_object = value.data == NULL ? Py_NewRef(Py_None) : BYTES(value.data, value.size);
    PyObject *header = value_object == NULL ? NULL : PyTuple_Pack(HEADER_ITEMS, name_object, value_object);
    Py_DECREF(name_object);
    Py_XDECREF(value_object);
    return header;
}

/* Set `headers` to a new tuple with the next record's headers. Returns false if memory runs out, perhaps without an
 * exception. Even then, the caller releases the tuple. */
static bool take_headers(Decoder *decoder, PyObject **headers)
{
    Slice *column = &decoder->columns[COLUMN_HEADERS];
    uint64_t count;
    if (!read_header_count(column, &count)) {
        return false;
    }
    *headers = PyTuple_New((Py_ssize_t)count);
    if (*headers == NULL) {
        return false;
    }

    for (uint64_t index = 0; index < count; index++) {
        Slice name;
        Slice value;
        if (!read_header(column, &name, &value)) {
            return false;
        }
        PyObject *header = new_header(name, value);
        if (header == NULL) {
            return false;
        }
        if (PyTuple_SetItem(*headers, (Py_ssize_t)index, header) < 0) {
            return false;
        }
        decoder->taken_bytes += (int64_t)(DECODED_HEADER_BYTES + name.size + value.size);
    }
    return true;
}

/* Opening a batch */

/* Skip the items of the column of keys or of values. Returns whether each is binary or nil. */
static inline bool check_bytes(const Decoder *decoder, Slice *input)
{
    for (int64_t remaining = decoder->record_count; remaining > 0; remaining--) {
        Slice bytes;
        if (!read_bytes(input, &bytes)) {
            return false;
        }
    }
    return true;
}

/* Skip the timestamp deltas. Returns whether each gives a timestamp of 64 bits. */
static inline bool check_timestamps(const Decoder *decoder, Slice *input)
{
    for (int64_t remaining = decoder->record_count; remaining > 0; remaining--) {
        int64_t timestamp = decoder->base_timestamp;
        if (!read_delta(input, &timestamp)) {
            return false;
        }
    }
    return true;
}

/* Skip the headers of all records, and add them to `header_count`. Returns whether they are valid. */
static inline bool check_headers(Decoder *decoder, Slice *input)
{
    for (int64_t remaining = decoder->record_count; remaining > 0; remaining--) {
        uint64_t count;
        if (!skip_headers(input, &count)) {
            return false;
        }
        decoder->header_count += (int64_t)count;
    }
    return true;
}

/* Skip the offset deltas. Returns whether the offsets increase, and stay within the batch. */
static inline bool check_offsets(const Decoder *decoder, Slice *input)
{
    int64_t previous_offset = decoder->base_offset - 1;
    for (int64_t remaining = decoder->record_count; remaining > 0; remaining--) {
        int64_t offset = decoder->base_offset;
        if (!read_delta(input, &offset)) {
            return false;
        }
        if (offset <= previous_offset || offset > decoder->last_offset) {
            return false;
        }
        previous_offset = offset;
    }
    return true;
}

/* Remember where the next column of `input` begins, and skip it. Returns whether it is valid. */
static inline bool open_column(Decoder *decoder, Slice *input, int column)
{
    if (read_nil(input)) {
        /* Only the values have no default. */
        decoder->columns[column] = (Slice){NULL, 0};
        return column != COLUMN_VALUES;
    }

    uint64_t count;
    if (!read_array(input, &count)) {
        return false;
    }
    if (count != (uint64_t)decoder->record_count) {
        return false;
    }
    decoder->columns[column] = *input;

    switch (column) {
    case COLUMN_OFFSETS:
        return check_offsets(decoder, input);
    case COLUMN_TIMESTAMPS_MS:
        return check_timestamps(decoder, input);
    case COLUMN_HEADERS:
        return check_headers(decoder, input);
    default:
        return check_bytes(decoder, input);
    }
}

/* Find the columns of an uncompressed payload. Returns whether they are valid, and nothing follows them. */
static bool open_columns(Decoder *decoder, Slice payload)
{
    static const int stored_order[COLUMNS] = {
        COLUMN_VALUES, COLUMN_KEYS, COLUMN_TIMESTAMPS_MS, COLUMN_HEADERS, COLUMN_OFFSETS,
    };

    if (!read_array_of(&payload, COLUMNS)) {
        return false;
    }
    for (int index = 0; index < COLUMNS; index++) {
        if (!open_column(decoder, &payload, stored_order[index])) {
            return false;
        }
    }
    return payload.size == 0;
}

/* Read the uncompressed size that a zstd frame states. Declines a frame with any but the three simplest headers. */
static bool read_content_size(Slice frame, size_t *size)
{
    if (frame.size < ZSTD_MIN_FRAME_BYTES || load32(frame.data) != ZSTD_MAGIC) {
        return false;
    }

    size_t width;
    *size = 0;
    switch (frame.data[ZSTD_AT_DESCRIPTOR]) {
    case ZSTD_DESCRIPTOR_SIZE8:
        width = sizeof(uint8_t);
        break;
    case ZSTD_DESCRIPTOR_SIZE16:
        width = sizeof(uint16_t);
        *size = ZSTD_SIZE16_BIAS;
        break;
    case ZSTD_DESCRIPTOR_SIZE32:
        width = sizeof(uint32_t);
        break;
    default:
        return false;
    }

    /* zstd's numbers are little-endian. */
    for (size_t index = 0; index < width; index++) {
        *size += (size_t)frame.data[ZSTD_AT_CONTENT_SIZE + index] << (8 * index);
    }
    return true;
}

/* Decompress a payload of one zstd frame, and point `payload` to the result, which the decoder owns. Returns false on
 * error, or to decline a frame that is damaged or has more than `max_bytes`. */
static bool decompress(Decoder *decoder, Slice *payload, size_t max_bytes)
{
    /* The decompressor allocates the size that the frame states, so that is checked first. */
    size_t size;
    if (!read_content_size(*payload, &size)) {
        return false;
    }
    if (size > max_bytes || size / ZSTD_MAX_EXPANSION >= payload->size) {
        return false;
    }

    if (decoder->decompress == NULL) {
        decoder->decompress = PyObject_CallNoArgs(decoder->get_decompress);
        if (decoder->decompress == NULL) {
            return false;
        }
    }

    PyObject *frame = BYTES(payload->data, payload->size);
    Py_CLEAR(decoder->decompressed);
    if (frame != NULL) {
        /* The options are max_output_size, read_across_frames and allow_extra_data. */
        decoder->decompressed = CALL(decoder->decompress, frame, Py_False, Py_False, Py_False);
        Py_DECREF(frame);
    }

    /* The Python version reports damage. Only an interrupt is raised from here. */
    if (decoder->decompressed == NULL && PyErr_ExceptionMatches(PyExc_Exception)) {
        PyErr_Clear();
    }
    return slice_of(decoder->decompressed, payload);
}

/* Read a batch's header into the decoder, and set `codec`. Declines a batch that is invalid, in Kafka's format, or part
 * of a Kafka transaction. */
static bool read_batch_header(Decoder *decoder, Slice batch, int *codec)
{
    if (batch.size < BATCH_HEADER_SIZE) {
        return false;
    }
    const uint8_t *prefix = batch.data;
    const uint8_t *fields = batch.data + PREFIX_SIZE;
    if (load32(prefix + PREFIX_AT_BATCH_LENGTH) != batch.size - LENGTH_FIELD_END) {
        return false;
    }
    int attributes = (int16_t)load16(fields + FIELDS_AT_ATTRIBUTES);
    if (prefix[PREFIX_AT_MAGIC] != MAGIC_NATIVE || (attributes & TRANSACTION_BITS)) {
        return false;
    }

    /* Within these limits, no number is negative and no offset can overflow. */
    uint64_t base_offset = load64(prefix + PREFIX_AT_BASE_OFFSET);
    uint32_t last_offset_delta = load32(fields + FIELDS_AT_LAST_OFFSET_DELTA);
    uint32_t count = load32(fields + FIELDS_AT_COUNT);
    if (base_offset > INT64_MAX / 2 || last_offset_delta >= INT32_MAX || count > last_offset_delta + 1) {
        return false;
    }

    decoder->base_offset = (int64_t)base_offset;
    decoder->last_offset = decoder->base_offset + last_offset_delta;
    decoder->record_count = count;
    decoder->leader_epoch = (int32_t)load32(prefix + PREFIX_AT_LEADER_EPOCH);
    decoder->attributes = attributes & ~CODEC_BITS;
    *codec = attributes & CODEC_BITS;

    if (attributes & LOG_APPEND_TIME_BIT) {
        /* All records have this timestamp, whatever their deltas say. */
        decoder->base_timestamp = (int64_t)load64(fields + FIELDS_AT_MAX_TIMESTAMP);
    } else {
        decoder->base_timestamp = (int64_t)load64(fields + FIELDS_AT_BASE_TIMESTAMP);
    }
    return true;
}

/* Validate a batch, and move to its first record. The caller keeps the bytes alive while it takes the records.
 *
 * Returns false on error, or to decline a batch that is invalid, exceeds `max_bytes`, or has a codec other than zstd.
 */
bool open_batch(Decoder *decoder, Slice batch, size_t max_bytes)
{
    if (batch.size > max_bytes) {
        return false;
    }
    int codec;
    if (!read_batch_header(decoder, batch, &codec)) {
        return false;
    }

    Slice payload = {batch.data + BATCH_HEADER_SIZE, batch.size - BATCH_HEADER_SIZE};
    if (codec == CODEC_ZSTD) {
        if (!decompress(decoder, &payload, max_bytes)) {
            return false;
        }
    } else if (codec != 0) {
        return false;
    }

    decoder->payload_size = (int64_t)payload.size;
    decoder->header_count = 0;
    decoder->next_index = 0;
    return open_columns(decoder, payload);
}

/* Taking records */

/* Count a key or a value as taken. Returns a new reference to bytes or None, or NULL on error. */
static PyObject *take_bytes(Decoder *decoder, Slice bytes)
{
    if (bytes.data == NULL) {
        return Py_NewRef(Py_None);
    }
    decoder->taken_bytes += (int64_t)bytes.size;
    return BYTES(bytes.data, bytes.size);
}

/* Return the next record's offset, and remove its item from `deltas`. Without that column, offsets have no gaps. */
static inline int64_t read_offset(const Decoder *decoder, Slice *deltas)
{
    int64_t offset = decoder->base_offset;
    if (!read_delta(deltas, &offset)) {
        offset += decoder->next_index;
    }
    return offset;
}

/* Make sure that an exception is set, and return false, after headers that open_batch() has accepted could not be read.
 * Only a lack of memory causes that. is_utf8() may have cleared the MemoryError, but it is too late to decline. */
static bool fail_without_memory(void)
{
    if (!PyErr_Occurred()) {
        PyErr_NoMemory();
    }
    return false;
}

/* Decode the next record into `fields`, one new reference for each column, or skip it if `fields` is NULL. Returns
 * false on error. The caller sets the fields to NULL before, and releases them even after an error. */
bool take_record(Decoder *decoder, PyObject **fields)
{
    /* A read fails only if its column is nil, which leaves the default: the base timestamp, or no key. */
    Slice *columns = decoder->columns;
    int64_t offset = read_offset(decoder, &columns[COLUMN_OFFSETS]);
    int64_t timestamp = decoder->base_timestamp;
    if (!(decoder->attributes & LOG_APPEND_TIME_BIT)) {
        read_delta(&columns[COLUMN_TIMESTAMPS_MS], &timestamp);
    }
    Slice key;
    Slice value;
    read_bytes(&columns[COLUMN_KEYS], &key);
    read_bytes(&columns[COLUMN_VALUES], &value);
    decoder->next_index++;

    if (fields == NULL) {
        uint64_t header_count;
        if (!skip_headers(&columns[COLUMN_HEADERS], &header_count)) {
            return fail_without_memory();
        }
        return true;
    }

    if (!take_headers(decoder, &fields[COLUMN_HEADERS])) {
        return fail_without_memory();
    }
    fields[COLUMN_OFFSETS] = PyLong_FromLongLong(offset);
    if (fields[COLUMN_OFFSETS] == NULL) {
        return false;
    }
    fields[COLUMN_TIMESTAMPS_MS] = PyLong_FromLongLong(timestamp);
    if (fields[COLUMN_TIMESTAMPS_MS] == NULL) {
        return false;
    }
    fields[COLUMN_KEYS] = take_bytes(decoder, key);
    if (fields[COLUMN_KEYS] == NULL) {
        return false;
    }
    fields[COLUMN_VALUES] = take_bytes(decoder, value);
    return fields[COLUMN_VALUES] != NULL;
}

/* Decode the next record, and append its fields to five lists. Returns false on error. */
bool add_to_columns(Decoder *decoder, PyObject *const *columns)
{
    PyObject *fields[COLUMNS] = {0};
    bool is_added = take_record(decoder, fields);

    for (int column = 0; column < COLUMNS; column++) {
        if (is_added) {
            is_added = PyList_Append(columns[column], fields[column]) == 0;
        }
        Py_XDECREF(fields[column]);
    }
    return is_added;
}

/* Skip the records before an offset. Returns false on error, or to decline if the batch has no record there. */
bool skip_to(Decoder *decoder, int64_t offset)
{
    while (decoder->next_index < decoder->record_count) {
        /* Reading from a copy of the slice leaves the decoder at this record. */
        Slice deltas = decoder->columns[COLUMN_OFFSETS];
        int64_t next_offset = read_offset(decoder, &deltas);
        if (next_offset >= offset) {
            return next_offset == offset;
        }
        if (!take_record(decoder, NULL)) {
            return false;
        }
    }
    return false;
}

/* Release the decoder's references. */
void close_decoder(Decoder *decoder)
{
    Py_CLEAR(decoder->decompress);
    Py_CLEAR(decoder->decompressed);
}

/* Runs */

/* A run that is being extended. */
typedef struct {
    PyObject *columns[COLUMNS]; /* borrowed lists */

    /* What a batch must have to belong to the run. */
    long long leader_epoch;
    long long attributes;
    long long max_batch_bytes;

    /* What each batch changes. */
    long long last_offset;
    long long room;         /* the uncompressed bytes until the run is full */
    long long stored_bytes; /* the sum of the batch lengths */
    long long batch_count;
} Run;

/* Add all records of a batch to a run. Returns false on error, or to decline a batch before adding any. */
static bool add_to_run(Run *run, Decoder *decoder, Slice batch)
{
    if (!open_batch(decoder, batch, (size_t)run->max_batch_bytes)) {
        return false;
    }
    bool is_alike = decoder->leader_epoch == run->leader_epoch && decoder->attributes == run->attributes;
    if (!is_alike || decoder->base_offset <= run->last_offset) {
        return false;
    }

    while (decoder->next_index < decoder->record_count) {
        if (!add_to_columns(decoder, run->columns)) {
            return false;
        }
    }

    run->last_offset = decoder->last_offset;
    run->room -= decoder->payload_size;
    run->stored_bytes += (long long)batch.size - LENGTH_FIELD_END;
    run->batch_count++;
    return true;
}

/* _c.extend_run(). Returns a new tuple, which begins with the first batch that was not added, or NULL on error. */
static PyObject *extend_run(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    Run run;
    Decoder decoder = {0};
    PyObject *first_batch;
    PyObject *later_batches;
    if (!PyArg_ParseTuple(arguments, "(OOOOO)OOLLLOLLLL", &run.columns[COLUMN_OFFSETS],
                          &run.columns[COLUMN_TIMESTAMPS_MS], &run.columns[COLUMN_KEYS], &run.columns[COLUMN_VALUES],
                          &run.columns[COLUMN_HEADERS], &later_batches, &decoder.get_decompress, &run.leader_epoch,
                          &run.attributes, &run.max_batch_bytes, &first_batch, &run.last_offset, &run.room,
                          &run.stored_bytes, &run.batch_count)) {
        return NULL;
    }

    PyObject *batch = Py_NewRef(first_batch);
    while (batch != NULL && run.room > 0) {
        Py_buffer buffer;
        if (PyObject_GetBuffer(batch, &buffer, PyBUF_SIMPLE) < 0) {
            break;
        }
        bool is_added = add_to_run(&run, &decoder, (Slice){buffer.buf, (size_t)buffer.len});
        PyBuffer_Release(&buffer);
        if (!is_added) {
            declined[RUNS]++;
            break;
        }

        accepted[RUNS]++;
        Py_DECREF(batch);
        batch = PyIter_Next(later_batches);
    }
    close_decoder(&decoder);

    PyObject *result = NULL;
    if (!PyErr_Occurred()) {
        PyObject *next_batch = batch != NULL ? batch : Py_None;
        result = Py_BuildValue("OLLLL", next_batch, run.last_offset, run.room, run.stored_bytes, run.batch_count);
    }
    Py_XDECREF(batch);
    return result;
}

/* Whole batches */

/* Return a new reference to a tuple of all keys or all values, or to None if the column is nil, or NULL on error. */
static PyObject *take_all_bytes(Decoder *decoder, int column)
{
    Slice input = decoder->columns[column];
    if (input.data == NULL) {
        return Py_NewRef(Py_None);
    }

    PyObject *items = PyTuple_New((Py_ssize_t)decoder->record_count);
    for (Py_ssize_t index = 0; items != NULL && index < decoder->record_count; index++) {
        Slice bytes;
        read_bytes(&input, &bytes);
        PyObject *item = take_bytes(decoder, bytes);
        if (item == NULL || PyTuple_SetItem(items, index, item) < 0) {
            Py_CLEAR(items);
        }
    }
    return items;
}

/* Return a new reference to a list of all timestamps, or to None if the column is nil, or NULL on error. */
static PyObject *take_all_timestamps(const Decoder *decoder)
{
    Slice input = decoder->columns[COLUMN_TIMESTAMPS_MS];
    if (input.data == NULL) {
        return Py_NewRef(Py_None);
    }

    PyObject *items = PyList_New((Py_ssize_t)decoder->record_count);
    PyObject *item = NULL;
    int64_t previous_timestamp = 0;
    for (Py_ssize_t index = 0; items != NULL && index < decoder->record_count; index++) {
        int64_t timestamp = decoder->base_timestamp;
        read_delta(&input, &timestamp);

        /* A producer sends many records in each millisecond. They share an object. */
        bool is_repeated = index > 0 && timestamp == previous_timestamp;
        item = is_repeated ? Py_NewRef(item) : PyLong_FromLongLong(timestamp);
        if (item == NULL || PyList_SetItem(items, index, item) < 0) {
            Py_CLEAR(items);
        }
        previous_timestamp = timestamp;
    }
    return items;
}

/* Return a new reference to a list of each record's headers, or to None if the column is nil, or NULL on error. */
static PyObject *take_all_headers(Decoder *decoder)
{
    if (decoder->columns[COLUMN_HEADERS].data == NULL) {
        return Py_NewRef(Py_None);
    }

    PyObject *items = PyList_New(0);
    for (int64_t index = 0; items != NULL && index < decoder->record_count; index++) {
        PyObject *headers = NULL;
        if (!take_headers(decoder, &headers)) {
            Py_CLEAR(headers);
            fail_without_memory();
        }
        if (!append_new(items, headers)) {
            Py_CLEAR(items);
        }
    }
    return items;
}

/* Return a new tuple of the timestamps, keys, values and headers. Returns NULL on error, or to decline a payload that
 * is invalid, is too large, or has offset deltas. */
static PyObject *unpack_payload(Decoder *decoder, Slice payload)
{
    if (payload.size > MAX_DECODED_BYTES || !open_columns(decoder, payload)) {
        return NULL;
    }
    if (decoder->columns[COLUMN_OFFSETS].data != NULL) {
        return NULL;
    }

    PyObject *timestamps = take_all_timestamps(decoder);
    PyObject *keys = timestamps == NULL ? NULL : take_all_bytes(decoder, COLUMN_KEYS);
    PyObject *values = keys == NULL ? NULL : take_all_bytes(decoder, COLUMN_VALUES);
    PyObject *headers = values == NULL ? NULL : take_all_headers(decoder);
    /* "N" steals each reference, and fails if one is NULL. */
    return Py_BuildValue("NNNN", timestamps, keys, values, headers);
}

/* _c.unpack_columns(). Returns a new reference to a tuple, or to None if it declines, or NULL on error. */
static PyObject *unpack_columns(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    Py_buffer payload;
    long long count;
    long long base_timestamp;
    if (!PyArg_ParseTuple(arguments, "y*LL", &payload, &count, &base_timestamp)) {
        return NULL;
    }

    Decoder decoder = {.record_count = count, .base_timestamp = base_timestamp};
    PyObject *columns = unpack_payload(&decoder, (Slice){payload.buf, (size_t)payload.len});
    PyBuffer_Release(&payload);
    if (columns == NULL) {
        return decline(PAYLOADS);
    }
    accepted[PAYLOADS]++;
    return columns;
}

PyMethodDef decoder_functions[] = {
    VARARGS(unpack_columns),
    VARARGS(extend_run),
    {0},
};
