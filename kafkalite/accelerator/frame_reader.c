/* Copies batches out of the journal, and verifies the copies: Journal.read and frame.batch_of, for many frames. */
#include "reads.h"

enum { BYTES_PER_CHECK = 256 * 1024 };
enum { MAP_DATA = 2, MAP_CHANGES = 3 }; /* fields of journal._Map */

/* Return whether all that was read is valid: no exception is set, and Segments.changes has stayed the same. */
bool release_map(FrameReader *reader)
{
    if (reader->map && !PyErr_Occurred()) {
        PyObject *counter = PyObject_GetAttr(reader->journal, names._changes);
        PyObject *now = counter ? PySequence_GetItem(counter, 0) : NULL;
        reader->is_stale |=
            !now || PyObject_RichCompareBool(now, PyTuple_GetItem(reader->map, MAP_CHANGES), Py_EQ) != 1;
        Py_XDECREF(counter);
        Py_XDECREF(now);
    }
    PyBuffer_Release(&reader->data);
    Py_CLEAR(reader->map);
    return !reader->is_stale && !PyErr_Occurred();
}

/* Journal._checked checks the file's size. As Python code, it also lets other threads run. */
static bool map_segment(FrameReader *reader, int64_t position)
{
    if (reader->map && reader->segment == position >> 32 && reader->copied_bytes < BYTES_PER_CHECK)
        return true;
    PyObject *number = release_map(reader) ? PyLong_FromLongLong(position) : NULL;
    reader->map = number ? CALL_METHOD(reader->journal, names._checked, number) : NULL;
    reader->segment = position >> 32, reader->copied_bytes = 0;
    Py_XDECREF(number);
    PyObject *data = reader->map ? PyTuple_GetItem(reader->map, MAP_DATA) : NULL;
    return data && PyObject_GetBuffer(data, &reader->data, PyBUF_SIMPLE) == 0;
}

static PyObject *verified_copy(const uint8_t *frame, unsigned log_id, int64_t position, int64_t length)
{
    uint8_t head[32];
    uint64_t digest, chain = load64(frame + 32);
    memcpy(head, frame, 32);
    if (memcmp(head, "klfr\1", 5) || load32(head + 8) != log_id || load32(head + 12) != length)
        return NULL;
    Slice batch;
    PyObject *copy = BYTES(frame + FRAME_HEAD, length);
    if (slice_of(copy, &batch) && xxh3(batch.at + 21, 40, 0, &digest) &&
        xxh3(batch.at + BATCH_HEAD, batch.size - BATCH_HEAD, digest, &digest) &&
        chain_of(head, batch.at, digest, (uint64_t)position, &digest) && digest == chain)
        return copy;
    Py_XDECREF(copy);
    return NULL;
}

/* The result counts only after release_map() has confirmed it. */
PyObject *read_batch_at(FrameReader *reader, int64_t position, int64_t length)
{
    if (position < 0 || length < BATCH_HEAD || length > MAX_DECODED_BYTES || !map_segment(reader, position))
        return NULL;
    long long at = position & UINT32_MAX, size = FRAME_HEAD + length;
    reader->copied_bytes += size;
    if (at + size <= reader->data.len)
        return verified_copy((const uint8_t *)reader->data.buf + at, reader->log_id, position, length);
    Slice frame; /* The platform reads without a map, or else this raises the error. */
    PyObject *read = PyObject_CallMethod(reader->journal, "read", "LL", (long long)position, size);
    PyObject *batch = slice_of(read, &frame) && frame.size == (size_t)size
                          ? verified_copy(frame.at, reader->log_id, position, length)
                          : NULL;
    Py_XDECREF(read);
    return batch;
}

static PyObject *read_batches(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    FrameReader reader = {0};
    PyObject *rows, *unused;
    long long end, max_length, room;
    if (!PyArg_ParseTuple(arguments, "OIO!LLL", &reader.journal, &reader.log_id, &PyList_Type, &rows, &end, &max_length,
                          &room))
        return NULL;
    PyObject *batches = PyList_New(0);
    for (Py_ssize_t index = 0; batches && room > 0 && index < PyList_Size(rows); index++) {
        long long last_offset, position, length;
        if (!PyArg_ParseTuple(PyList_GetItem(rows, index), "LLLOO", &last_offset, &position, &length, &unused,
                              &unused) ||
            last_offset >= end || length > max_length || !append_new(batches, read_batch_at(&reader, position, length)))
            break;
        room -= length;
    }
    if (!release_map(&reader))
        Py_CLEAR(batches);
    return batches ? batches : decline(RUNS);
}

PyMethodDef frame_reader_functions[] = {VARARGS(read_batches), {0}};
