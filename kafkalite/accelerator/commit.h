/* What the files for commits share. Here, false or NULL without an exception means: leave this to Python. */
#include "accelerator.h"

enum { FIRST_USER_LOG = 16, CACHED_LOGS = 100000, MAX_FRAME_BYTES = 1 << 16, MAX_OWNED = 160 };

/* The items of Committer.fixed: objects that are never replaced. Looking them up by name would cost a tenth of a
 * commit. */
/* clang-format off */
enum { F_WRITE_LOCK, F_FLUSH_LOCK, F_IS_FLUSHING, F_IS_READING, F_START_READING, F_END_READING, F_INDEX, F_ENDS,
       F_QUEUE, F_IS_FULL, F_FLUSH_WORDS, F_SEGMENT_CHANGES, F_JOURNAL, F_IS_SINGLE_FILE, F_CLOCK, F_DISK,
       F_PLAIN_WRITE, F_READER_CHECK_INTERVAL, F_CHECK_BATCHES };
/* clang-format on */

#define FIXED(name) PyTuple_GetItem(commit->fixed, F_##name)

/* An LMDB write transaction, and its frames in a bytearray. `owned` has the references to all objects. */
typedef struct {
    PyObject *committer, *fixed, *transaction, *frames, *owned[MAX_OWNED];
    int owned_count;
    bool is_committed;
    long long number;
    uint8_t before[POSITIONS_SIZE], positions[POSITIONS_SIZE];
} Commit;

/* A SealedBatch, and its place. */
typedef struct {
    unsigned char magic;
    unsigned int checksum;
    const uint8_t *fields;
    Slice payload;
    unsigned long long digest;
    long long max_timestamp, producer_id;
    int count, last_delta, producer_epoch, sequence;
    uint32_t log_id, length;
    int64_t offset;
} Batch;

/* objects.c */
PyObject *own(Commit *commit, PyObject *object);
void release(Commit *commit, int kept);
PyObject *attribute(Commit *commit, PyObject *object, PyObject *name);
PyObject *call(Commit *commit, PyObject *object, PyObject *name);
void call_finally(PyObject *object, PyObject *name, PyObject *argument);
bool set(PyObject *object, PyObject *name, PyObject *value);
bool to_integer(PyObject *object, int64_t *number);
bool to_slice(PyObject *object, Slice *slice);

/* commit.c */
bool begin_commit(Commit *commit);
bool begin_operation(Commit *commit, int64_t *room);
bool is_met(Commit *commit, PyObject *topic, PyObject *log, PyObject *key, int64_t expected);
bool add_batch(Commit *commit, Batch *batch, PyObject *topic, PyObject *log, PyObject *expected_end, bool is_last,
               int64_t *room);
bool end_commit(Commit *commit, PyObject *operations);
void abort_commit(Commit *commit);

/* locks.c */
bool acquire(Commit *commit, PyObject *parts, PyObject *timeout);
void unlock(PyObject *parts);

/* linux.c */
bool write_directly(Commit *commit, bool checks_link);

/* rows.c */
bool get_row(Commit *commit, const uint8_t *key, size_t key_size, Slice *row);
bool put_row(Commit *commit, const uint8_t *key, size_t key_size, const uint8_t *value, size_t size);
bool log_end(Commit *commit, uint32_t log_id, int64_t *end, int64_t *latest);
bool key_offset(Commit *commit, uint32_t log_id, PyObject *key, int64_t *offset);
bool mark_changed(Commit *commit, uint32_t log_id);
bool put_batch(Commit *commit, const Batch *batch, int64_t latest);
bool put_producer(Commit *commit, const Batch *batch);
bool put_keys(Commit *commit, const Batch *batch);
