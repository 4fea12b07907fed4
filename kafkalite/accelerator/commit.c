/* Committer._append_in_python (storage/commit.py), for operations that only append to topics. The caller holds WRITE.
 *
 * Rows go straight into the LMDB transaction, and frames into a buffer. The journal is written only after all
 * operations have passed their checks, so aborting the transaction is enough to decline. No Python code runs between
 * LMDB's commit and marking the operations as done, so Ctrl-C cannot separate the two.
 */
#include "commit.h"

/* The index's rows of a log are valid for this topic state only if the catalog has not changed. */
static bool is_current(Commit *commit, PyObject *topic, bool *has_key_index)
{
    int64_t epoch;
    PyObject *settings;
    if (!to_integer(attribute(commit, topic, names.epoch), &epoch) ||
        (uint64_t)epoch != load64(commit->positions + AT_CATALOG))
        return false;
    if (!(settings = attribute(commit, topic, names.settings)))
        return false;
    PyObject *setting = own(commit, PyObject_GetItem(settings, names.key_index));
    *has_key_index = setting == Py_True;
    return setting && PyBool_Check(setting);
}

/* The end of a log, from the cache that Python shares, or else from the index. */
static bool cached_end(Commit *commit, PyObject *log, uint32_t log_id, int64_t *end, int64_t *latest)
{
    PyObject *known = PyDict_GetItemWithError(FIXED(ENDS), log);
    if (known)
        return to_integer(PyTuple_GetItem(known, 0), end) && to_integer(PyTuple_GetItem(known, 1), latest);
    return !PyErr_Occurred() && mark_changed(commit, log_id) && log_end(commit, log_id, end, latest);
}

/* preconditions.check_expectation, for a log that the topic has. */
bool is_met(Commit *commit, PyObject *topic, PyObject *log, PyObject *key, int64_t expected)
{
    int64_t log_id, actual, latest;
    bool has_key_index;
    if (!to_integer(log, &log_id) || !is_current(commit, topic, &has_key_index))
        return false;
    if (key == Py_None)
        return log_end(commit, (uint32_t)log_id, &actual, &latest) && actual == expected;
    return has_key_index && key_offset(commit, (uint32_t)log_id, key, &actual) && actual == expected;
}

/* frame.encode_batch, at the tail, which then moves past the frame. */
static bool add_frame(Commit *commit, const Batch *batch, bool ends_operation)
{
    Py_ssize_t used = PyByteArray_Size(commit->frames), size = (FRAME_HEAD + batch->length + 7) / 8 * 8;
    if (PyByteArray_Resize(commit->frames, used + size) < 0)
        return false;
    uint8_t *head = (uint8_t *)PyByteArray_AsString(commit->frames) + used, *prefix = head + FRAME_HEAD;
    uint8_t *positions = commit->positions;
    uint64_t chain;
    memset(head + size - 8, 0, 8);
    memcpy(head, ends_operation ? "klfr\1\1\0\0" : "klfr\1\0\0\0", 8);
    store32(head + 8, batch->log_id);
    store32(head + 12, batch->length);
    memcpy(head + 16, positions + AT_DURABLE, 8);
    memcpy(head + 24, positions + AT_CHAIN, 8);
    store64(prefix, (uint64_t)batch->offset);
    store32(prefix + 8, batch->length - 12);
    memcpy(prefix + 12, positions + AT_ERA, 4);
    prefix[16] = batch->magic;
    store32(prefix + 17, batch->checksum);
    memcpy(prefix + BATCH_PREFIX, batch->fields, BATCH_FIELDS);
    memcpy(prefix + BATCH_HEAD, batch->payload.at, batch->payload.size);
    if (!chain_of(head, prefix, batch->digest, load64(positions + AT_TAIL), &chain))
        return false;
    store64(head + 32, chain);
    store64(positions + AT_CHAIN, chain);
    add64(positions + AT_TAIL, (uint64_t)size);
    add64(positions + AT_BYTES, (uint64_t)size);
    add64(positions + AT_BATCHES, 1);
    add64(positions + AT_RECORDS, (uint64_t)batch->count);
    return true;
}

/* One turn of the loop in Committer._add. It subtracts from `room` what Committer._build counts. */
bool add_batch(Commit *commit, Batch *batch, PyObject *topic, PyObject *log, PyObject *expected_end, bool is_last,
               int64_t *room)
{
    int64_t log_id, expected, latest;
    bool has_key_index = false;
    *room -= FRAME_HEAD + BATCH_HEAD + 7 + (int64_t)batch->payload.size;
    if (*room < 0 || !to_integer(log, &log_id) || log_id < FIRST_USER_LOG || log_id > UINT32_MAX)
        return false;
    if (topic != Py_None &&
        !(is_current(commit, topic, &has_key_index) && attribute(commit, topic, names.has_append_rules) == Py_False))
        return false;
    batch->log_id = (uint32_t)log_id, batch->length = (uint32_t)(BATCH_HEAD + batch->payload.size);
    if (!cached_end(commit, log, batch->log_id, &batch->offset, &latest) || batch->offset > INT64_MAX - batch->count)
        return false;
    if (expected_end != Py_None && !(to_integer(expected_end, &expected) && expected == batch->offset))
        return false;
    if ((has_key_index && !put_keys(commit, batch)) || (batch->producer_id >= 0 && !put_producer(commit, batch)))
        return false;
    latest = Py_MAX(latest, batch->max_timestamp);
    if (!put_batch(commit, batch, latest) || !add_frame(commit, batch, is_last))
        return false;
    PyObject *end = own(commit, PyLong_FromLongLong(batch->offset + batch->count)),
             *time = own(commit, PyLong_FromLongLong(latest));
    PyObject *pair = end && time ? own(commit, PyTuple_Pack(2, end, time)) : NULL;
    return pair && PyDict_SetItem(FIXED(ENDS), log, pair) == 0;
}

/* Count an operation, and find the room for its frames before the segment's END frame. */
bool begin_operation(Commit *commit, int64_t *room)
{
    add64(commit->positions + AT_COMMITS, 1);
    *room =
        (int64_t)load32(commit->positions + AT_SEGMENT_SIZE + 4) - load32(commit->positions + AT_TAIL + 4) - FRAME_HEAD;
    return !load32(commit->positions + AT_SEGMENT_SIZE);
}

/* Committer._begin. The cache of ends is invalid from here until the transaction has committed. */
bool begin_commit(Commit *commit)
{
    PyObject *committer = commit->committer;
    int64_t number, next, epoch, is_full;
    Flushed flushed;
    Slice row;
    if (attribute(commit, committer, names.leadership) != Py_None ||
        !to_integer(own(commit, PySequence_GetItem(FIXED(IS_FULL), 0)), &is_full) || is_full)
        return false;
    if (!(commit->transaction = own(commit, CALL_METHOD(FIXED(INDEX), names.begin, Py_None, Py_None, Py_True))) ||
        !to_integer(call(commit, commit->transaction, names.id), &number) ||
        !to_integer(attribute(commit, committer, names._next), &next) ||
        !set(committer, names._next, own(commit, PyLong_FromLong(-1))) ||
        !to_integer(attribute(commit, committer, names._settings_epoch), &epoch) ||
        !(commit->frames = own(commit, PyByteArray_FromStringAndSize(NULL, 0))) ||
        !read_flushed(FIXED(FLUSH_WORDS), &flushed) || !get_row(commit, (const uint8_t[]){T_POSITIONS}, 1, &row) ||
        row.size != POSITIONS_SIZE)
        return false;
    if ((commit->number = number) != next || PyDict_Size(FIXED(ENDS)) >= CACHED_LOGS)
        PyDict_Clear(FIXED(ENDS));
    memcpy(commit->before, row.at, POSITIONS_SIZE);
    memcpy(commit->positions, row.at, POSITIONS_SIZE);
    if (flushed.count != load64(row.at + AT_FLUSHES))
        merge_flushed(commit->positions, flushed, flushed.end <= load64(row.at + AT_TAIL) ? flushed.end : 0);
    return !row.at[AT_FLUSH_FAILED] && epoch >= 0 && load64(row.at + AT_CATALOG) == (uint64_t)epoch;
}

/* Call Committer._plan_maintenance, unless it is known to have nothing to do. */
static bool plan_maintenance(Commit *commit)
{
    const uint8_t *now = commit->positions;
    int64_t interval, batches;
    if (!to_integer(FIXED(READER_CHECK_INTERVAL), &interval) || !to_integer(FIXED(CHECK_BATCHES), &batches))
        return false;
    if (commit->number % interval &&
        FIELD(now, AT_BATCHES) / (uint64_t)batches == FIELD(commit->before, AT_BATCHES) / (uint64_t)batches &&
        (FIELD(now, AT_SPARE_SIZE) || load32(now + AT_TAIL + 4) <= FIELD(now, AT_SEGMENT_SIZE) / 2))
        return true;
    PyObject *progress =
        own(commit, Py_BuildValue("LKKKKK", commit->number, FIELD(commit->before, AT_BATCHES), FIELD(now, AT_BATCHES),
                                  FIELD(now, AT_TAIL), FIELD(now, AT_SEGMENT_SIZE), FIELD(now, AT_SPARE_SIZE)));
    return progress && own(commit, CALL_METHOD(commit->committer, names._plan_maintenance, progress));
}

/* Write the frames, commit the transaction, and mark a tuple of operations, if any, as done. */
bool end_commit(Commit *commit, PyObject *operations)
{
    PyObject *committer = commit->committer, *publishes = attribute(commit, committer, names.publishes_at_once);
    if (publishes == Py_True)
        memcpy(commit->positions + AT_PUBLISHED, commit->positions + AT_TAIL, 8);
    if (!publishes || !put_row(commit, (const uint8_t[]){T_POSITIONS}, 1, commit->positions, POSITIONS_SIZE))
        return false;
    if (!write_directly(commit, publishes == Py_True) && !PyErr_Occurred())
        own(commit, PyObject_CallFunction(attribute(commit, committer, names._write_frames), "K(O)KO",
                                          FIELD(commit->before, AT_TAIL), commit->frames,
                                          FIELD(commit->positions, AT_TAIL), Py_True));
    if (PyErr_Occurred() || !call(commit, commit->transaction, names.commit))
        return false;
    commit->is_committed = true;
    for (Py_ssize_t index = 0; operations && index < PyTuple_Size(operations); index++)
        if (!set(PyTuple_GetItem(operations, index), names.is_done, Py_True))
            return false;
    return set(committer, names._next, own(commit, PyLong_FromUnsignedLongLong((uint64_t)commit->number + 1))) &&
           plan_maintenance(commit);
}

/* After a failure. An error of LMDB only declines: Python then meets it too, and may enlarge the map. */
void abort_commit(Commit *commit)
{
    if (commit->transaction && !commit->is_committed)
        call_finally(commit->transaction, names.abort, NULL);
    if (!commit->is_committed && PyErr_ExceptionMatches(lmdb_error))
        PyErr_Clear();
}
