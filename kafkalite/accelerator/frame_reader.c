/* Copies batches out of the journal, and verifies the copies: batch_reads.read, for many frames.
 *
 * Readers hold no lock, so the cleaner may remove or reuse a segment during a read. It then increments the
 * counter Segments.changes, which release_map() checks.
 */
#include "reads.h"

enum {
    BYTES_PER_CHECK = 256 * 1024, /* how much is copied before Journal._checked is called again */
};

/* Reads consecutive batches of a log. Set `journal` and `log_id`, zero the rest, and end with release_map(). */
typedef struct {
    PyObject *journal; /* borrowed */
    unsigned log_id;
    bool is_stale; /* whether a segment was removed or reused during a read */

    /* The mapped segment. */
    PyObject *map; /* owned: the result of Journal._checked */
    Py_buffer buffer;
    int64_t segment;
    int64_t copied_bytes;
} FrameReader;

/* Return whether Segments.changes still has the value from when a segment was located. Returns false on error too. */
static bool is_unchanged_since(PyObject *journal, PyObject *earlier_changes)
{
    PyObject *counter = PyObject_GetAttr(journal, NAME(Journal, _changes));
    if (counter == NULL) {
        return false;
    }
    PyObject *changes = PySequence_GetItem(counter, 0);
    Py_DECREF(counter);
    if (changes == NULL) {
        return false;
    }

    bool is_unchanged = PyObject_RichCompareBool(changes, earlier_changes, Py_EQ) == 1;
    Py_DECREF(changes);
    return is_unchanged;
}

/* Release the mapped segment, if any. Returns whether all that the reader has read is valid: no exception is set, and
 * no segment was removed or reused meanwhile. */
static bool release_map(FrameReader *reader)
{
    if (reader->map != NULL && !PyErr_Occurred()) {
        if (!is_unchanged_since(reader->journal, PyTuple_GetItem(reader->map, MAPPED_CHANGES))) {
            reader->is_stale = true;
        }
    }

    PyBuffer_Release(&reader->buffer);
    Py_CLEAR(reader->map);
    return !reader->is_stale && !PyErr_Occurred();
}

/* Make `reader->buffer` the segment of a position. Returns false on error, or to decline if earlier reads are stale. */
static bool map_segment(FrameReader *reader, int64_t position)
{
    /* Journal._checked is repeated even within a segment. It checks the file's size and, being Python code, lets other
     * threads run. */
    int64_t segment = segment_of((uint64_t)position);
    if (reader->map != NULL && reader->segment == segment && reader->copied_bytes < BYTES_PER_CHECK) {
        return true;
    }
    if (!release_map(reader)) {
        return false;
    }

    PyObject *position_object = PyLong_FromLongLong(position);
    if (position_object == NULL) {
        return false;
    }
    reader->map = CALL_METHOD(reader->journal, NAME(Journal, _checked), position_object);
    Py_DECREF(position_object);
    if (reader->map == NULL) {
        return false;
    }
    reader->segment = segment;
    reader->copied_bytes = 0;

    PyObject *data = PyTuple_GetItem(reader->map, MAPPED_DATA);
    if (data == NULL) {
        return false;
    }
    return PyObject_GetBuffer(data, &reader->buffer, PyBUF_SIMPLE) == 0;
}

/* Return whether the chain in a frame's header matches its batch and position. Returns false on error too. */
static bool has_valid_chain(const uint8_t *header, PyObject *batch_object, int64_t position)
{
    Slice batch;
    if (!slice_of(batch_object, &batch)) {
        return false;
    }

    Slice payload = {batch.data + BATCH_HEADER_SIZE, batch.size - BATCH_HEADER_SIZE};
    uint64_t digest;
    if (!batch_digest(batch.data + PREFIX_SIZE, payload, &digest)) {
        return false;
    }
    uint64_t chain;
    if (!frame_chain(header, batch.data, digest, (uint64_t)position, &chain)) {
        return false;
    }
    return chain == load64(header + FRAME_AT_CHAIN);
}

/* Return a frame's batch as a new bytes object. Returns NULL on error, or to decline a frame that is damaged or is not
 * the expected one. */
static PyObject *copy_verified(const uint8_t *frame, unsigned log_id, int64_t position, int64_t length)
{
    /* Only copies are verified, because mapped bytes could change after their check. */
    uint8_t header[FRAME_HEADER_SIZE];
    memcpy(header, frame, sizeof header);
    if (load32(header + FRAME_AT_MAGIC) != FRAME_MAGIC || header[FRAME_AT_KIND] != FRAME_KIND_BATCH) {
        return NULL;
    }
    if (load32(header + FRAME_AT_LOG_ID) != log_id || load32(header + FRAME_AT_LENGTH) != length) {
        return NULL;
    }

    PyObject *batch = BYTES(frame + FRAME_HEADER_SIZE, length);
    if (batch == NULL) {
        return NULL;
    }
    if (!has_valid_chain(header, batch, position)) {
        Py_DECREF(batch);
        return NULL;
    }
    return batch;
}

/* Return whether C reads a batch with this position and length. */
static bool is_readable(int64_t position, int64_t length)
{
    return position >= 0 && length >= BATCH_HEADER_SIZE && length <= MAX_DECODED_BYTES;
}

/* Read a frame through a method of the journal, and return what copy_verified() returns for it. */
static PyObject *read_with_method(PyObject *journal, PyObject *name, unsigned log_id, int64_t position, int64_t length)
{
    PyObject *method = PyObject_GetAttr(journal, name);
    if (method == NULL) {
        return NULL;
    }
    long long frame_size = FRAME_HEADER_SIZE + length;
    PyObject *frame_object = PyObject_CallFunction(method, "LL", (long long)position, frame_size);
    Py_DECREF(method);

    PyObject *batch = NULL;
    Slice frame;
    bool is_read = slice_of(frame_object, &frame);
    if (is_read && frame.size == (size_t)frame_size) {
        batch = copy_verified(frame.data, log_id, position, length);
    }
    Py_XDECREF(frame_object);
    return batch;
}

#ifdef HAVE_PREAD

/* Return a new reference to a segment's entry in Journal._lookup_files. Returns NULL on error, or if there is none. */
static PyObject *find_lookup_file(PyObject *journal, int64_t segment)
{
    PyObject *files = PyObject_GetAttr(journal, NAME(Journal, _lookup_files));
    if (files == NULL) {
        return NULL;
    }

    PyObject *cached_file = NULL;
    PyObject *segment_object = PyLong_FromLongLong(segment);
    if (segment_object != NULL) {
        cached_file = Py_XNewRef(PyDict_GetItemWithError(files, segment_object));
        Py_DECREF(segment_object);
    }
    Py_DECREF(files);
    return cached_file;
}

/* Read `size` bytes at a position of an OpenSegment. Returns false on error, or if the read fails or is short. */
static bool read_segment(PyObject *open_segment, int64_t position, uint8_t *buffer, size_t size)
{
    int fd;
    int64_t file_offset;
    if (!locate_in_file(open_segment, (uint64_t)position, &fd, &file_offset)) {
        return false;
    }

    ssize_t read_size;
    Py_BEGIN_ALLOW_THREADS
    read_size = pread(fd, buffer, size, file_offset);
    Py_END_ALLOW_THREADS
    return read_size == (ssize_t)size;
}

/* Do the common case of Journal.read_isolated, whose segment is open, and return what copy_verified() returns for the
 * frame. Declines anything else, which Python then repeats and reports. */
static PyObject *read_from_open_file(PyObject *journal, unsigned log_id, Location location)
{
    /* This reference keeps the descriptor open, even if another thread removes it from the cache during the read. */
    PyObject *cached_file = find_lookup_file(journal, segment_of((uint64_t)location.position));
    if (cached_file == NULL) {
        return NULL;
    }

    PyObject *batch = NULL;
    size_t frame_size = FRAME_HEADER_SIZE + (size_t)location.length;
    uint8_t *frame = PyMem_Malloc(frame_size);
    PyObject *open_segment = PyTuple_GetItem(cached_file, CACHED_FILE_SEGMENT);
    if (frame != NULL && read_segment(open_segment, location.position, frame, frame_size)) {
        if (is_unchanged_since(journal, PyTuple_GetItem(cached_file, CACHED_FILE_CHANGES))) {
            batch = copy_verified(frame, log_id, location.position, location.length);
        }
    }
    PyMem_Free(frame);
    Py_DECREF(cached_file);
    return batch;
}

#endif

/* Return a batch for a lookup by key, which uses no map, as a new bytes object. Returns NULL on error, or to decline a
 * batch that is damaged or too large. */
PyObject *read_isolated_batch(PyObject *journal, unsigned log_id, Location location)
{
    if (!is_readable(location.position, location.length)) {
        return NULL;
    }
#ifdef HAVE_PREAD
    PyObject *batch = read_from_open_file(journal, log_id, location);
    if (batch != NULL || PyErr_Occurred()) {
        return batch;
    }
#endif
    return read_with_method(journal, NAME(Journal, read_isolated), log_id, location.position, location.length);
}

/* Return the batch of `length` bytes whose frame is at `position`, as a new bytes object. It counts only after
 * release_map() has returned true. Returns NULL on error, or to decline a batch that is damaged or too large. */
static PyObject *read_batch_at(FrameReader *reader, int64_t position, int64_t length)
{
    if (!is_readable(position, length)) {
        return NULL;
    }
    if (!map_segment(reader, position)) {
        return NULL;
    }

    int64_t start = byte_in_segment((uint64_t)position);
    int64_t frame_size = FRAME_HEADER_SIZE + length;
    reader->copied_bytes += frame_size;
    if (start + frame_size > reader->buffer.len) {
        /* Either this platform reads without maps, or the frame is outside its segment and Journal.read reports that.
         */
        return read_with_method(reader->journal, NAME(Journal, read), reader->log_id, position, length);
    }
    return copy_verified((const uint8_t *)reader->buffer.buf + start, reader->log_id, position, length);
}

/* _c.read_batches(). Returns a new reference to a list, or to None if it declines, or NULL on error. The list ends
 * before the first batch that C cannot read. */
static PyObject *read_batches(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    FrameReader reader = {0};
    PyObject *rows;
    long long end_offset;
    long long max_length;
    long long room;
    if (!PyArg_ParseTuple(arguments, "OIO!LLL", &reader.journal, &reader.log_id, &PyList_Type, &rows, &end_offset,
                          &max_length, &room)) {
        return NULL;
    }
    PyObject *batches = PyList_New(0);
    if (batches == NULL) {
        return decline(RUNS);
    }

    for (Py_ssize_t index = 0; room > 0 && index < PyList_Size(rows); index++) {
        PyObject *row = PyList_GetItem(rows, index);
        long long last_offset;
        long long position;
        long long length;
        PyObject *max_timestamp;
        PyObject *is_copy;
        if (!PyArg_ParseTuple(row, "LLLOO", &last_offset, &position, &length, &max_timestamp, &is_copy)) {
            break;
        }
        if (last_offset >= end_offset || length > max_length) {
            break;
        }

        PyObject *batch = read_batch_at(&reader, position, length);
        if (!append_new(batches, batch)) {
            break;
        }
        room -= length;
    }

    /* This also fails if an error has ended the loop. */
    if (!release_map(&reader)) {
        Py_DECREF(batches);
        return decline(RUNS);
    }
    return batches;
}

PyMethodDef frame_reader_functions[] = {
    VARARGS(read_batches),
    {0},
};
