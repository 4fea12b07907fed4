/* What the files for reads share. Here, false or NULL without an exception means: leave this to Python. */
#include "accelerator.h"

#define VARARGS(function) {#function, function, METH_VARARGS, "See _c.pyi."}
#define MAX_DECODED_BYTES (1 << 21) /* no payload of this size can exceed a limit of limits.py */

enum { OFFSETS, TIMESTAMPS, KEYS, VALUES, HEADERS, COLUMNS }; /* the fields of native.Columns */

/* Where a record of a key is. find_key() returns an array of these for read_key(). */
typedef struct {
    int64_t offset, last_offset, position, length;
} Location;

static inline bool slice_of(PyObject *bytes, Slice *slice)
{
    char *data;
    Py_ssize_t size;
    if (!bytes || PyBytes_AsStringAndSize(bytes, &data, &size) < 0)
        return false;
    *slice = (Slice){(const uint8_t *)data, (size_t)size};
    return true;
}

/* Append a new reference, or NULL after an error, to a list. */
static inline bool append_new(PyObject *list, PyObject *item)
{
    bool is_added = item && PyList_Append(list, item) == 0;
    Py_XDECREF(item);
    return is_added;
}

/* decoder.c. Set `get_decompress`, and zero the rest. */
typedef struct {
    PyObject *get_decompress, *decompress, *decompressed;
    int64_t base_offset, last_offset, timestamp;
    int64_t count, taken, headers, size; /* of the open batch; the size is that of its payload, uncompressed */
    int64_t added_bytes;                 /* limits.record_size of all records that were taken */
    int leader_epoch, attributes;
    Slice columns[COLUMNS]; /* each begins with the item of the next record */
} Decoder;

bool open_batch(Decoder *decoder, Slice batch, size_t max_bytes);
bool skip_to(Decoder *decoder, int64_t offset);
bool take_record(Decoder *decoder, PyObject **fields);
bool add_to_columns(Decoder *decoder, PyObject *const *columns);
void close_decoder(Decoder *decoder);

/* frame_reader.c. Set `journal` and `log_id`, and zero the rest. */
typedef struct {
    PyObject *journal, *map;
    unsigned log_id;
    Py_buffer data;
    int64_t segment, copied_bytes;
    bool is_stale;
} FrameReader;

PyObject *read_batch_at(FrameReader *reader, int64_t position, int64_t length);
bool release_map(FrameReader *reader);

/* index_reader.c. The search for up to `limit` records of a key, with start <= offset < end. -1 is the log's bound. */
typedef struct {
    PyObject *transaction, *flush_words;
    long long epoch, start, end, limit, count;
    const char *token;
    Py_ssize_t token_size;
    unsigned log_id;
    int is_all, is_backward;
    unsigned long long tail, published;
    Location *found;
} Search;

bool search_key(Search *search);
