/* Committer._append_in_python (storage/commit.py), for operations that only append to topics.
 *
 * The caller holds WRITE. It calls begin_commit(); then for each operation
 * begin_operation(), check_expectation() and add_batch(); and finally end_commit(). Each returns false on error, or to
 * decline, and the caller then calls abort_commit(). The Commit owns all references.
 *
 * Rows go straight into the LMDB transaction, and frames into a buffer. The journal is written only after all
 * operations have passed their checks, so aborting the transaction is enough to decline. No Python code runs between
 * LMDB's commit and marking the operations as done, so Ctrl-C cannot separate the two.
 */
#include "commit.h"

/* Check that a TopicState is up to date, and read its setting `key_index`. Declines if the catalog of topics has
 * changed since the state was read, because the topic may have been altered or deleted. */
static bool check_topic(Commit *commit, PyObject *topic, bool *has_key_index)
{
    int64_t catalog_version;
    if (!get_integer(commit, topic, NAME(TopicState, catalog_version), &catalog_version)) {
        return false;
    }
    if ((uint64_t)catalog_version != load64(commit->positions + POSITIONS_AT_CATALOG)) {
        return false;
    }

    PyObject *settings = get_attribute(commit, topic, NAME(TopicState, settings));
    if (settings == NULL) {
        return false;
    }
    PyObject *setting = own(commit, PyObject_GetItem(settings, NAME(settings, key_index)));
    if (setting == NULL || !PyBool_Check(setting)) {
        return false;
    }
    *has_key_index = setting == Py_True;
    return true;
}

/* Find a log's end in the cache that Python shares, or else in the index. Declines if a row is malformed. */
static bool find_log_end(Commit *commit, PyObject *log_id_object, uint32_t log_id, int64_t *end_offset,
                         int64_t *max_timestamp)
{
    PyObject *log_end = PyDict_GetItemWithError(fixed(commit, FIXED_LOG_ENDS), log_id_object);
    if (log_end != NULL) {
        if (!to_integer(PyTuple_GetItem(log_end, LOG_END_OFFSET), end_offset)) {
            return false;
        }
        return to_integer(PyTuple_GetItem(log_end, LOG_END_MAX_TIMESTAMP), max_timestamp);
    }
    if (PyErr_Occurred()) {
        return false;
    }

    /* A log is marked for the cleaner when it enters the cache, so that its later appends need not do that. */
    if (!mark_changed(commit, log_id)) {
        return false;
    }
    return get_log_end(commit, log_id, end_offset, max_timestamp);
}

/* Store a log's new end in the cache. Returns false on error. */
static bool cache_log_end(Commit *commit, PyObject *log_id_object, int64_t end_offset, int64_t max_timestamp)
{
    PyObject *offset_object = own(commit, PyLong_FromLongLong(end_offset));
    PyObject *timestamp_object = own(commit, PyLong_FromLongLong(max_timestamp));
    if (offset_object == NULL || timestamp_object == NULL) {
        return false;
    }

    PyObject *log_end = own(commit, PyTuple_Pack(2, offset_object, timestamp_object));
    if (log_end == NULL) {
        return false;
    }
    return PyDict_SetItem(fixed(commit, FIXED_LOG_ENDS), log_id_object, log_end) == 0;
}

/* Check the offset of a key's last record, or the log's end if `key` is None, as preconditions.check_expectation does.
 * The caller checks that the log is the topic's. Declines on a conflict, which Python then reports. */
bool check_expectation(Commit *commit, PyObject *topic, PyObject *log_id_object, PyObject *key, int64_t expected_offset)
{
    int64_t log_id;
    if (!to_integer(log_id_object, &log_id)) {
        return false;
    }
    bool has_key_index;
    if (!check_topic(commit, topic, &has_key_index)) {
        return false;
    }

    int64_t actual_offset;
    if (key == Py_None) {
        int64_t max_timestamp;
        if (!get_log_end(commit, (uint32_t)log_id, &actual_offset, &max_timestamp)) {
            return false;
        }
    } else {
        if (!has_key_index) {
            return false;
        }
        if (!get_key_offset(commit, (uint32_t)log_id, key, &actual_offset)) {
            return false;
        }
    }
    return actual_offset == expected_offset;
}

/* Encode a batch as the frame at the journal's tail, as frame.encode_batch does, and move the tail past it. Returns
 * false on error. */
static bool add_frame(Commit *commit, const Batch *batch, bool ends_operation)
{
    uint8_t *positions = commit->positions;
    Py_ssize_t start = PyByteArray_Size(commit->frames);
    Py_ssize_t padded_size =
        (FRAME_HEADER_SIZE + batch->length + FRAME_ALIGNMENT - 1) / FRAME_ALIGNMENT * FRAME_ALIGNMENT;
    if (PyByteArray_Resize(commit->frames, start + padded_size) < 0) {
        return false;
    }
    uint8_t *frame = (uint8_t *)PyByteArray_AsString(commit->frames) + start;

    /* Zero the padding first. The batch then overwrites those of these bytes that are not padding. */
    memset(frame + padded_size - FRAME_ALIGNMENT, 0, FRAME_ALIGNMENT);

    store32(frame + FRAME_AT_MAGIC, FRAME_MAGIC);
    frame[FRAME_AT_KIND] = FRAME_KIND_BATCH;
    frame[FRAME_AT_FLAGS] = ends_operation ? FRAME_FLAG_COMMIT : 0;
    store16(frame + FRAME_AT_RESERVED, 0);
    store32(frame + FRAME_AT_LOG_ID, batch->log_id);
    store32(frame + FRAME_AT_LENGTH, batch->length);
    memcpy(frame + FRAME_AT_DURABLE, positions + POSITIONS_AT_DURABLE, sizeof(uint64_t));
    memcpy(frame + FRAME_AT_PREVIOUS, positions + POSITIONS_AT_CHAIN, sizeof(uint64_t));

    uint8_t *prefix = frame + FRAME_HEADER_SIZE;
    store64(prefix + PREFIX_AT_BASE_OFFSET, (uint64_t)batch->base_offset);
    store32(prefix + PREFIX_AT_BATCH_LENGTH, batch->length - LENGTH_FIELD_END);
    memcpy(prefix + PREFIX_AT_LEADER_EPOCH, positions + POSITIONS_AT_ERA, sizeof(uint32_t));
    prefix[PREFIX_AT_MAGIC] = batch->magic;
    store32(prefix + PREFIX_AT_CHECKSUM, batch->checksum);
    memcpy(prefix + PREFIX_SIZE, batch->fields, FIELDS_SIZE);
    memcpy(prefix + BATCH_HEADER_SIZE, batch->payload.data, batch->payload.size);

    uint64_t chain;
    if (!frame_chain(frame, prefix, batch->digest, load64(positions + POSITIONS_AT_TAIL), &chain)) {
        return false;
    }
    store64(frame + FRAME_AT_CHAIN, chain);

    store64(positions + POSITIONS_AT_CHAIN, chain);
    add64(positions + POSITIONS_AT_TAIL, (uint64_t)padded_size);
    add64(positions + POSITIONS_AT_BYTES, (uint64_t)padded_size);
    add64(positions + POSITIONS_AT_BATCHES, 1);
    add64(positions + POSITIONS_AT_RECORDS, (uint64_t)batch->count);
    return true;
}

/* Return whether an append's `expected_end`, which is an int or None, allows a log that ends at `end_offset`. */
static bool is_expected_end(PyObject *expected_end, int64_t end_offset)
{
    if (expected_end == Py_None) {
        return true;
    }

    int64_t expected_offset;
    if (!to_integer(expected_end, &expected_offset)) {
        return false;
    }
    return expected_offset == end_offset;
}

/* Put all rows of a batch into the transaction. Declines if its keys or its producer need the Python version. */
static bool put_rows(Commit *commit, const Batch *batch, bool has_key_index, int64_t max_timestamp)
{
    if (has_key_index) {
        if (!put_keys(commit, batch)) {
            return false;
        }
    }
    if (batch->producer_id >= 0) {
        if (!put_producer(commit, batch)) {
            return false;
        }
    }
    return put_batch(commit, batch, max_timestamp);
}

/* Give a batch its offset, and add its rows and its frame: one iteration of the loop in Committer._add. `topic` and
 * `expected_end` may be None. `room` comes from begin_operation(), and is reduced by the batch.
 *
 * Declines a batch that needs a new segment, an internal log, a topic with append rules, and a conflict. */
bool add_batch(Commit *commit, Batch *batch, PyObject *topic, PyObject *log_id_object, PyObject *expected_end,
               bool ends_operation, int64_t *room)
{
    /* This is the estimate of Committer._build, so that both versions end a segment at the same batch. */
    *room -= FRAME_MAX_OVERHEAD + (int64_t)batch->payload.size;
    if (*room < 0) {
        return false;
    }

    int64_t log_id;
    if (!to_integer(log_id_object, &log_id)) {
        return false;
    }
    if (log_id < FIRST_USER_LOG || log_id > UINT32_MAX) {
        return false;
    }
    batch->log_id = (uint32_t)log_id;
    batch->length = (uint32_t)(BATCH_HEADER_SIZE + batch->payload.size);

    bool has_key_index = false;
    if (topic != Py_None) {
        if (!check_topic(commit, topic, &has_key_index)) {
            return false;
        }
        if (get_attribute(commit, topic, NAME(TopicState, has_append_rules)) != Py_False) {
            return false;
        }
    }

    int64_t max_timestamp;
    if (!find_log_end(commit, log_id_object, batch->log_id, &batch->base_offset, &max_timestamp)) {
        return false;
    }
    if (batch->base_offset > INT64_MAX - batch->count || !is_expected_end(expected_end, batch->base_offset)) {
        return false;
    }
    max_timestamp = Py_MAX(max_timestamp, batch->max_timestamp);

    /* The rows come first: the batch's row points to the tail, which add_frame() moves. */
    if (!put_rows(commit, batch, has_key_index, max_timestamp)) {
        return false;
    }
    uint64_t indexed_count = has_key_index ? (uint64_t)batch->count : 0;
    add64(commit->positions + POSITIONS_AT_WORK, BATCH_WORK + indexed_count);
    if (!add_frame(commit, batch, ends_operation)) {
        return false;
    }
    return cache_log_end(commit, log_id_object, batch->base_offset + batch->count, max_timestamp);
}

/* Count an operation, and set `room` to the bytes that its frames may take. Declines if the segment's size is invalid.
 */
bool begin_operation(Commit *commit, int64_t *room)
{
    add64(commit->positions + POSITIONS_AT_COMMITS, 1);

    uint64_t segment_size = load64(commit->positions + POSITIONS_AT_SEGMENT_SIZE);
    if (segment_size > UINT32_MAX) {
        return false;
    }

    /* The segment must keep room for the empty frame that marks its end. */
    uint64_t tail = load64(commit->positions + POSITIONS_AT_TAIL);
    *room = (int64_t)segment_size - byte_in_segment(tail) - FRAME_HEADER_SIZE;
    return true;
}

/* Begin the write transaction, and clear the cache of log ends if it may be outdated. Returns false on error. */
static bool begin_transaction(Commit *commit)
{
    PyObject *environment = fixed(commit, FIXED_ENVIRONMENT);
    commit->owned_before_transaction = commit->owned_count;
    commit->transaction =
        own(commit, CALL_METHOD(environment, NAME(Index, begin), Py_None, Py_None, /* write */ Py_True));
    PyObject *id_object = call_method(commit, commit->transaction, NAME(Transaction, id));
    int64_t transaction_id;
    if (!to_integer(id_object, &transaction_id)) {
        return false;
    }
    commit->transaction_id = transaction_id;

    /* The cache is valid only for the transaction whose id is Committer._next_transaction_id. It will now get ends that
     * are not committed yet, so it is valid for none until end_commit() succeeds. */
    int64_t expected_id;
    if (!get_integer(commit, commit->committer, NAME(Committer, _next_transaction_id), &expected_id)) {
        return false;
    }
    PyObject *no_transaction = own(commit, PyLong_FromLong(NO_TRANSACTION));
    if (!set_attribute(commit->committer, NAME(Committer, _next_transaction_id), no_transaction)) {
        return false;
    }

    PyObject *log_ends = fixed(commit, FIXED_LOG_ENDS);
    if (transaction_id != expected_id || PyDict_Size(log_ends) >= CACHED_LOGS) {
        PyDict_Clear(log_ends);
    }
    return true;
}

/* Read where the journal ends, and add the flushes that only the shared page has so far. Declines if the page is closed
 * or the row is malformed. */
static bool load_positions(Commit *commit)
{
    Flushed flushed;
    if (!read_flushed(fixed(commit, FIXED_FLUSH_WORDS), &flushed)) {
        return false;
    }
    Slice row;
    if (!get_positions(commit, &row)) {
        return false;
    }
    if (row.size != POSITIONS_SIZE) {
        return false;
    }

    memcpy(commit->old_positions, row.data, POSITIONS_SIZE);
    memcpy(commit->positions, row.data, POSITIONS_SIZE);
    if (flushed.count != load64(row.data + POSITIONS_AT_FLUSHES)) {
        /* As in Python, a flushed position beyond the tail is ignored. */
        uint64_t tail = load64(row.data + POSITIONS_AT_TAIL);
        uint64_t flushed_end = flushed.end <= tail ? flushed.end : 0;
        merge_flushed(commit->positions, flushed, flushed_end);
    }
    return true;
}

/* Begin a commit, as Committer._begin does. Declines if the store is replicated or full, if its last flush has failed,
 * or if the catalog has changed since the committer read the store's settings. */
bool begin_commit(Commit *commit)
{
    if (get_attribute(commit, commit->committer, NAME(Committer, leadership)) != Py_None) {
        return false;
    }
    int64_t is_full;
    if (!read_shared_word(commit, fixed(commit, FIXED_IS_FULL), &is_full)) {
        return false;
    }
    if (is_full) {
        return false;
    }

    if (!protect_readers(commit)) {
        return false;
    }
    if (!begin_transaction(commit)) {
        return false;
    }
    int64_t settings_version;
    if (!get_integer(commit, commit->committer, NAME(Committer, _settings_version), &settings_version)) {
        return false;
    }
    commit->frames = own(commit, PyByteArray_FromStringAndSize(NULL, 0));
    if (commit->frames == NULL) {
        return false;
    }

    if (!load_positions(commit)) {
        return false;
    }
    if (commit->positions[POSITIONS_AT_FLUSH_FAILED]) {
        return false;
    }
    return settings_version >= 0 && (uint64_t)settings_version == load64(commit->positions + POSITIONS_AT_CATALOG);
}

/* Call Committer._plan_maintenance, unless it would have nothing to do. Returns false on error. */
static bool plan_maintenance(Commit *commit)
{
    int64_t reader_check_interval;
    if (!to_integer(fixed(commit, FIXED_READER_CHECK_INTERVAL), &reader_check_interval)) {
        return false;
    }
    int64_t check_work;
    if (!to_integer(fixed(commit, FIXED_CHECK_WORK), &check_work)) {
        return false;
    }

    unsigned long long work_before = load64(commit->old_positions + POSITIONS_AT_WORK);
    unsigned long long work = load64(commit->positions + POSITIONS_AT_WORK);
    unsigned long long tail = load64(commit->positions + POSITIONS_AT_TAIL);
    unsigned long long segment_size = load64(commit->positions + POSITIONS_AT_SEGMENT_SIZE);
    unsigned long long spare_size = load64(commit->positions + POSITIONS_AT_SPARE_SIZE);

    bool wants_reader_check = commit->transaction_id % reader_check_interval == 0;
    bool wants_checkpoint = work / (uint64_t)check_work != work_before / (uint64_t)check_work;
    bool wants_segment = spare_size == 0 && byte_in_segment(tail) > segment_size / 2;
    if (!wants_reader_check && !wants_checkpoint && !wants_segment) {
        return true;
    }

    PyObject *progress =
        Py_BuildValue("LKKKKK", commit->transaction_id, work_before, work, tail, segment_size, spare_size);
    if (own(commit, progress) == NULL) {
        return false;
    }
    return own(commit, CALL_METHOD(commit->committer, NAME(Committer, _plan_maintenance), progress)) != NULL;
}

/* Write the frames to the journal, through Committer._write_frames if C cannot. Returns false on error. */
static bool write_frames(Commit *commit, bool publishes_at_once)
{
    /* If the commit waits for a flush, that flush checks that the segment's file still exists. */
    bool is_written = write_directly(commit, /* checks_link */ publishes_at_once);
    if (PyErr_Occurred()) {
        return false;
    }
    if (is_written) {
        return true;
    }

    PyObject *method = get_attribute(commit, commit->committer, NAME(Committer, _write_frames));
    if (method == NULL) {
        return false;
    }
    unsigned long long start = load64(commit->old_positions + POSITIONS_AT_TAIL);
    unsigned long long end = load64(commit->positions + POSITIONS_AT_TAIL);
    PyObject *result = PyObject_CallFunction(method, "K(O)KO", start, commit->frames, end, /* is_last */ Py_True);
    return own(commit, result) != NULL;
}

/* Write the frames, commit the transaction, and mark `operations`, which is a tuple or NULL, as done.
 *
 * Returns false on error. An error can also follow the commit, so only `is_committed` says whether that has happened.
 */
bool end_commit(Commit *commit, PyObject *operations)
{
    PyObject *publishes_at_once = get_attribute(commit, commit->committer, NAME(Committer, publishes_at_once));
    if (publishes_at_once == NULL) {
        return false;
    }
    if (publishes_at_once == Py_True) {
        memcpy(commit->positions + POSITIONS_AT_PUBLISHED, commit->positions + POSITIONS_AT_TAIL, sizeof(uint64_t));
    }
    if (!put_positions(commit)) {
        return false;
    }

    /* The frames must be in the journal before any reader can see the rows that point to them. */
    if (!write_frames(commit, publishes_at_once == Py_True)) {
        return false;
    }
    mark_unannounced(commit);
    if (call_method(commit, commit->transaction, NAME(Transaction, commit)) == NULL) {
        return false;
    }
    commit->is_committed = true;

    /* This precedes plan_maintenance(), whose Python code could be interrupted. */
    Py_ssize_t count = operations != NULL ? PyTuple_Size(operations) : 0;
    for (Py_ssize_t index = 0; index < count; index++) {
        if (!set_attribute(PyTuple_GetItem(operations, index), NAME(Operation, is_done), Py_True)) {
            return false;
        }
    }

    if (!announce_commit(commit)) {
        return false;
    }

    /* The cache of log ends is valid again, unless another transaction comes before the committer's next one. */
    PyObject *next_id = own(commit, PyLong_FromUnsignedLongLong((uint64_t)commit->transaction_id + 1));
    if (!set_attribute(commit->committer, NAME(Committer, _next_transaction_id), next_id)) {
        return false;
    }
    return plan_maintenance(commit);
}

/* Abort the transaction, if one is open, and release all references that are newer. An error of LMDB is cleared, so
 * that the call only declines: Python then gets the same error, and may enlarge the index's map. */
void abort_commit(Commit *commit)
{
    if (commit->is_committed) {
        return;
    }
    if (commit->transaction != NULL) {
        /* Destroy the transaction and its cursors. Its method `abort` would wait for a copy of the index. */
        release_owned(commit, commit->owned_before_transaction);
        commit->transaction = NULL;
    }
    if (PyErr_ExceptionMatches(lmdb_error)) {
        PyErr_Clear();
    }
}
