/* What the files for reads share. A read finds batches in the index (index_reader.c), copies them out of the journal
 * (frame_reader.c), and decodes them (decoder.c). key_reader.c combines the three. */
#include "accelerator.h"

/* Where a record is. find_key() returns an array of these for read_key(). */
typedef struct {
    int64_t offset;

    /* The record's batch. */
    int64_t last_offset;
    int64_t position;
    int64_t length;
} Location;

/* Point `slice` into a bytes object, which the caller keeps alive. Returns false if `bytes` is NULL, or on error. */
static inline bool slice_of(PyObject *bytes, Slice *slice)
{
    if (bytes == NULL) {
        return false;
    }

    char *data;
    Py_ssize_t size;
    if (PyBytes_AsStringAndSize(bytes, &data, &size) < 0) {
        return false;
    }
    *slice = (Slice){(const uint8_t *)data, (size_t)size};
    return true;
}

/* Append an object to a list, and steal its reference. Returns false if `object` is NULL, or on error. */
static inline bool append_new(PyObject *list, PyObject *object)
{
    if (object == NULL) {
        return false;
    }
    int status = PyList_Append(list, object);
    Py_DECREF(object);
    return status == 0;
}

/* Decodes one batch after another (decoder.c). Set `get_decompress`, zero the rest, and end with close_decoder(). */
typedef struct {
    PyObject *get_decompress; /* borrowed: returns the function that decompresses zstd */
    PyObject *decompress;     /* owned: that function, once a batch has needed it */
    PyObject *decompressed;   /* owned: the last payload that was decompressed */
    int64_t taken_bytes;      /* the size of all records taken so far, with DECODED_HEADER_BYTES for each header */

    /* The open batch. */
    int64_t base_offset;
    int64_t last_offset;
    int64_t base_timestamp;
    int64_t record_count;
    int64_t header_count;
    int64_t payload_size; /* uncompressed */
    int leader_epoch;
    int attributes; /* without the codec */

    /* The next record: its index in the batch, and each column from its item on. */
    int64_t next_index;
    Slice columns[COLUMNS];
} Decoder;

bool open_batch(Decoder *decoder, Slice batch, size_t max_bytes);
bool skip_to(Decoder *decoder, int64_t offset);
bool take_record(Decoder *decoder, PyObject **fields);
bool add_to_columns(Decoder *decoder, PyObject *const *columns);
void close_decoder(Decoder *decoder);

/* frame_reader.c */
PyObject *read_isolated_batch(PyObject *journal, unsigned log_id, Location location);

/* In place of an optional number that is None. */
enum {
    NOT_GIVEN = -1,
};

/* A search for up to `limit` records of a key, with start <= offset < end (index_reader.c). It owns no reference. */
typedef struct {
    PyObject *transaction;
    PyObject *flush_words;
    long long catalog_version; /* the version of the catalog from which the caller has the log id */
    unsigned log_id;
    const char *token; /* the key, as the key index stores it */
    Py_ssize_t token_size;
    long long start; /* search_key() replaces NOT_GIVEN with the log's start */
    long long end;   /* search_key() replaces NOT_GIVEN with the log's end */
    long long limit;
    int includes_unpublished;
    int is_backward; /* whether to find the last records instead of the first ones */

    /* The results. */
    Location *locations; /* the caller's array, with room for `limit` items */
    long long count;
    unsigned long long tail;
    unsigned long long published;
} Search;

bool search_key(Search *search);
