/* What the files for commits and flushes share.
 *
 * These files hardly count references by hand. own() gives each new reference to the Commit, and the function that
 * Python has called releases them all at its end. So every other function can return early without cleaning up.
 */
#include "accelerator.h"

enum {
    MAX_OWNED = 160,
};

/* The state of one call from Python: its references, and the LMDB transaction that it makes. */
typedef struct {
    PyObject *committer;
    PyObject *fixed; /* Committer.fixed */
    PyObject *transaction;
    int owned_before_transaction;   /* `owned_count` when the transaction began */
    PyObject *frames;               /* a bytearray with the frames that will be written to the journal */
    PyObject *tables;               /* ReaderTables.views, or NULL unless containers share the store */
    volatile uint64_t *table_words; /* ReaderTables.words, if `tables` is set */
    PyObject *owned[MAX_OWNED];
    int owned_count;
    bool is_committed;
    long long transaction_id;
    uint8_t old_positions[POSITIONS_SIZE]; /* the row of positions when the transaction began */
    uint8_t positions[POSITIONS_SIZE];     /* that row after the frames that were added so far */
} Commit;

/* A batch to append. */
typedef struct {
    /* The fields of a SealedBatch, in the types that PyArg_ParseTuple requires. */
    unsigned char magic;
    unsigned int checksum;
    const uint8_t *fields;
    Slice payload;
    unsigned long long digest;
    int count;
    int last_offset_delta;
    long long max_timestamp;
    long long producer_id;
    int producer_epoch;
    int base_sequence;

    /* add_batch() sets these. */
    uint32_t log_id;
    uint32_t length; /* the bytes of header and payload */
    int64_t base_offset;
} Batch;

/* Return a field of Committer.fixed, such as FIXED_JOURNAL, as a borrowed reference. */
static inline PyObject *fixed(Commit *commit, int field)
{
    return PyTuple_GetItem(commit->fixed, field);
}

/* objects.c */
PyObject *own(Commit *commit, PyObject *object);
void release_owned(Commit *commit, int keep_count);
PyObject *get_attribute(Commit *commit, PyObject *object, PyObject *name);
bool set_attribute(PyObject *object, PyObject *name, PyObject *value);
PyObject *call_method(Commit *commit, PyObject *object, PyObject *name);
void call_finally(PyObject *object, PyObject *name, PyObject *argument);
bool to_slice(PyObject *object, Slice *slice);
bool get_integer(Commit *commit, PyObject *object, PyObject *name, int64_t *number);
bool read_clock(Commit *commit, PyObject *name, int64_t *time_ns);
bool read_shared_word(Commit *commit, PyObject *view, int64_t *number);

/* commit.c */
bool begin_commit(Commit *commit);
bool begin_operation(Commit *commit, int64_t *room);
bool check_expectation(Commit *commit, PyObject *topic, PyObject *log_id_object, PyObject *key,
                       int64_t expected_offset);
bool add_batch(Commit *commit, Batch *batch, PyObject *topic, PyObject *log_id_object, PyObject *expected_end,
               bool ends_operation, int64_t *room);
bool end_commit(Commit *commit, PyObject *operations);
void abort_commit(Commit *commit);

/* tables.c */
bool protect_readers(Commit *commit);
void mark_unannounced(Commit *commit);
bool announce_commit(Commit *commit);

/* locks.c */
bool acquire_lock(Commit *commit, PyObject *parts, PyObject *timeout);
void release_lock(PyObject *parts);

/* linux.c */
bool write_directly(Commit *commit, bool checks_link);

/* rows.c */
bool get_positions(Commit *commit, Slice *row);
bool put_positions(Commit *commit);
bool get_log_end(Commit *commit, uint32_t log_id, int64_t *end_offset, int64_t *max_timestamp);
bool get_key_offset(Commit *commit, uint32_t log_id, PyObject *key_object, int64_t *offset);
bool mark_changed(Commit *commit, uint32_t log_id);
bool put_batch(Commit *commit, const Batch *batch, int64_t max_timestamp);
bool put_producer(Commit *commit, const Batch *batch);
bool put_keys(Commit *commit, const Batch *batch);
