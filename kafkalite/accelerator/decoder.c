/* Decodes native batches (envelope.py, native.py), and joins them into runs (runs.py).
 *
 * open_batch() accepts a batch only if every item of it is valid, so Python would return the same records.
 */
#include "reads.h"

enum { ZSTD = 4, ZSTD_MAX_EXPANSION = 32768, DECODED_HEADER_BYTES = 64 };

static PyObject *new_bytes(Decoder *decoder, Slice bytes)
{
    decoder->added_bytes += (int64_t)bytes.size;
    return bytes.at ? BYTES(bytes.at, bytes.size) : Py_NewRef(Py_None);
}

static bool read_header(Slice *data, Slice *name, Slice *value)
{
    uint64_t size;
    return read_tag(data, 0x92, 0x92) &&
           (read_number(data, 0xA0, 0xBF, 0, &size) || read_number(data, 0xD9, 0xDB, 1, &size)) &&
           read_slice(data, size, name) && is_utf8(name->at, (int64_t)size) && read_bytes(data, value);
}

/* Read the headers of one record, as a tuple unless `result` is NULL. Return their number, or -1. */
static int64_t read_headers(Decoder *decoder, Slice *data, PyObject **result)
{
    uint64_t count = 0;
    if (data->at && !read_nil(data) && !read_array(data, &count))
        return -1;
    PyObject *pairs = result ? (*result = PyTuple_New((Py_ssize_t)count)) : NULL;
    bool is_valid = pairs || !result;
    for (uint64_t index = 0; is_valid && index < count; index++) {
        Slice name, value;
        if ((is_valid = read_header(data, &name, &value)) && pairs) {
            PyObject *pair = Py_BuildValue("s#y#", name.at, (Py_ssize_t)name.size, value.at, (Py_ssize_t)value.size);
            is_valid = pair && PyTuple_SetItem(pairs, (Py_ssize_t)index, pair) == 0;
            decoder->added_bytes += (int64_t)(DECODED_HEADER_BYTES + name.size + value.size);
        }
    }
    return is_valid ? (int64_t)count : -1;
}

/* Batches */

static inline bool check_column(Decoder *decoder, Slice *data, int column)
{
    uint64_t count;
    decoder->columns[column] = (Slice){NULL, 0};
    if (column != VALUES && read_nil(data))
        return true;
    bool is_valid = read_array(data, &count) && count == (uint64_t)decoder->count;
    decoder->columns[column] = *data;
    for (int64_t previous = decoder->base_offset - 1; is_valid && count; count--) {
        int64_t number = column == OFFSETS ? decoder->base_offset : decoder->timestamp;
        Slice bytes;
        if (column == HEADERS) {
            is_valid = (number = read_headers(decoder, data, NULL)) >= 0;
            decoder->headers += number;
        } else if (column == OFFSETS) {
            is_valid = read_delta(data, &number) && previous < number && number <= decoder->last_offset;
            previous = number;
        } else {
            is_valid = column == TIMESTAMPS ? read_delta(data, &number) : read_bytes(data, &bytes);
        }
    }
    return is_valid;
}

/* Decompress a payload of one zstd frame that states its size, in 1, 2 or 4 bytes (RFC 8878, section 3.1.1.1). */
static bool decompress(Decoder *decoder, Slice *payload, size_t max_bytes)
{
    const uint8_t *at = payload->at;
    if (payload->size < 10 || load32(at) != 0x28B52FFD || (at[4] != 0x20 && at[4] != 0x60 && at[4] != 0xA0))
        return false;
    size_t size = at[4] == 0x60 ? 256 : 0;
    for (int index = 0; index < 1 << (at[4] >> 6); index++)
        size += (size_t)at[5 + index] << 8 * index;
    if (size > max_bytes || size / ZSTD_MAX_EXPANSION >= payload->size)
        return false;
    if (!decoder->decompress && !(decoder->decompress = PyObject_CallNoArgs(decoder->get_decompress)))
        return false;
    PyObject *frame = BYTES(at, payload->size);
    Py_CLEAR(decoder->decompressed); /* The options are max_output_size, read_across_frames and allow_extra_data. */
    decoder->decompressed = frame ? CALL(decoder->decompress, frame, Py_False, Py_False, Py_False) : NULL;
    Py_XDECREF(frame);
    if (!decoder->decompressed && PyErr_ExceptionMatches(PyExc_Exception))
        PyErr_Clear();
    return slice_of(decoder->decompressed, payload);
}

/* The bytes of the batch must stay in place while its records are taken. */
bool open_batch(Decoder *decoder, Slice batch, size_t max_bytes)
{
    const uint8_t *at = batch.at;
    if (batch.size < BATCH_HEAD || batch.size > max_bytes || load32(at + 8) != batch.size - 12 ||
        at[16] != MAGIC_NATIVE)
        return false;
    uint32_t last_delta = load32(at + 23), count = load32(at + 57), codec = at[22] & CODEC_BITS;
    if (load64(at) > INT64_MAX / 2 || last_delta >= INT32_MAX || count > last_delta + 1 || at[22] & TRANSACTION_BITS)
        return false;
    decoder->base_offset = (int64_t)load64(at), decoder->last_offset = decoder->base_offset + last_delta;
    decoder->leader_epoch = (int32_t)load32(at + 12),
    decoder->attributes = (int16_t)(at[21] << 8 | at[22]) & ~CODEC_BITS;
    decoder->timestamp = (int64_t)load64(at + (at[22] & LOG_APPEND_TIME_BIT ? 35 : 27));
    decoder->count = count, decoder->taken = decoder->headers = 0;
    Slice data = {at + BATCH_HEAD, batch.size - BATCH_HEAD};
    if (codec && (codec != ZSTD || !decompress(decoder, &data, max_bytes)))
        return false;
    decoder->size = (int64_t)data.size;
    return read_tag(&data, 0x95, 0x95) && check_column(decoder, &data, VALUES) && check_column(decoder, &data, KEYS) &&
           check_column(decoder, &data, TIMESTAMPS) && check_column(decoder, &data, HEADERS) &&
           check_column(decoder, &data, OFFSETS) && !data.size;
}

/* Set five fields, which the caller releases even after a failure, or with NULL skip the record.
 * A column that is nil leaves its field at the default. */
bool take_record(Decoder *decoder, PyObject **fields)
{
    Slice key, value, *data = decoder->columns;
    int64_t offset = decoder->base_offset, timestamp = decoder->timestamp;
    if (!read_delta(&data[OFFSETS], &offset))
        offset += decoder->taken;
    if (!(decoder->attributes & LOG_APPEND_TIME_BIT))
        read_delta(&data[TIMESTAMPS], &timestamp);
    read_bytes(&data[KEYS], &key);
    read_bytes(&data[VALUES], &value);
    decoder->taken++;
    if (read_headers(decoder, &data[HEADERS], fields ? &fields[HEADERS] : NULL) < 0)
        return !PyErr_Occurred() && PyErr_NoMemory(); /* is_utf8() has cleared it, but it is too late to decline */
    return !fields ||
           ((fields[OFFSETS] = PyLong_FromLongLong(offset)) && (fields[TIMESTAMPS] = PyLong_FromLongLong(timestamp)) &&
            (fields[KEYS] = new_bytes(decoder, key)) && (fields[VALUES] = new_bytes(decoder, value)));
}

bool add_to_columns(Decoder *decoder, PyObject *const *columns)
{
    PyObject *fields[COLUMNS] = {0};
    bool is_added = take_record(decoder, fields);
    for (int index = 0; index < COLUMNS; index++) {
        is_added = is_added && PyList_Append(columns[index], fields[index]) == 0;
        Py_XDECREF(fields[index]);
    }
    return is_added;
}

/* Skip the records before an offset. Return whether the next one has it. */
bool skip_to(Decoder *decoder, int64_t offset)
{
    while (decoder->taken < decoder->count) {
        Slice deltas = decoder->columns[OFFSETS];
        int64_t next = decoder->base_offset + (deltas.at ? 0 : decoder->taken);
        read_delta(&deltas, &next);
        if (next >= offset || !take_record(decoder, NULL))
            return next == offset;
    }
    return false;
}

void close_decoder(Decoder *decoder)
{
    Py_CLEAR(decoder->decompress);
    Py_CLEAR(decoder->decompressed);
}

static PyObject *extend_run(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    Decoder decoder = {0};
    PyObject *columns[COLUMNS], *batch, *later;
    long long epoch, attributes, max_bytes, last, room, stored, count;
    if (!PyArg_ParseTuple(arguments, "(OOOOO)OOLLLOLLLL", columns, columns + 1, columns + 2, columns + 3, columns + 4,
                          &later, &decoder.get_decompress, &epoch, &attributes, &max_bytes, &batch, &last, &room,
                          &stored, &count))
        return NULL;
    Py_buffer data;
    for (Py_INCREF(batch); batch && room > 0 && PyObject_GetBuffer(batch, &data, PyBUF_SIMPLE) == 0;
         batch = PyIter_Next(later)) {
        Slice bytes = {data.buf, (size_t)data.len};
        bool belongs = open_batch(&decoder, bytes, (size_t)max_bytes) && decoder.leader_epoch == epoch &&
                       decoder.attributes == attributes && decoder.base_offset > last;
        while (belongs && decoder.taken < decoder.count)
            belongs = add_to_columns(&decoder, columns);
        PyBuffer_Release(&data);
        (belongs ? accepted : declined)[RUNS]++;
        if (!belongs)
            break;
        last = decoder.last_offset, room -= decoder.size, stored += (long long)bytes.size - 12, count++;
        Py_DECREF(batch);
    }
    close_decoder(&decoder);
    PyObject *result =
        PyErr_Occurred() ? NULL : Py_BuildValue("OLLLL", batch ? batch : Py_None, last, room, stored, count);
    Py_XDECREF(batch);
    return result;
}

PyMethodDef decoder_functions[] = {VARARGS(extend_run), {0}};
