/* Unpacks Python's operations (backend/operation.py) for commit.c.
 *
 * Functions return false or NULL on error, or to decline. The Commit owns all references.
 */
#include "commit.h"

enum {
    MAX_BUFFERED_BYTES = 64 * 1024, /* C copies payloads into one buffer. Python writes them without a copy. */
};

/* Return `tuple(object.name)`, which the commit owns, or NULL on error. */
static PyObject *get_tuple(Commit *commit, PyObject *object, PyObject *name)
{
    PyObject *sequence = get_attribute(commit, object, name);
    if (sequence == NULL) {
        return NULL;
    }
    return own(commit, PySequence_Tuple(sequence));
}

/* Decline unless a log belongs to a topic, and the topic has `partition_count` partitions. A count of 0 allows any. */
static bool check_partitions(Commit *commit, PyObject *topic, PyObject *log_id, Py_ssize_t partition_count)
{
    PyObject *log_ids = get_attribute(commit, topic, NAME(TopicState, log_ids));
    if (log_ids == NULL) {
        return false;
    }
    if (!PyRange_Check(log_ids) && !PyList_Check(log_ids)) {
        return false;
    }

    if (PySequence_Contains(log_ids, log_id) != 1) {
        return false;
    }
    return partition_count == 0 || partition_count == PySequence_Size(log_ids);
}

/* Unpack an Expectation, and decline unless it holds. */
static bool check_expectation_tuple(Commit *commit, PyObject *expectation)
{
    PyObject *topic;
    PyObject *log_id;
    PyObject *key;
    PyObject *offset;
    Py_ssize_t partition_count;
    if (!PyArg_ParseTuple(expectation, "OOOOn", &topic, &log_id, &key, &offset, &partition_count)) {
        return false;
    }

    int64_t expected_offset;
    if (!to_integer(offset, &expected_offset)) {
        return false;
    }
    if (!check_expectation(commit, topic, log_id, key, expected_offset)) {
        return false;
    }
    return check_partitions(commit, topic, log_id, partition_count);
}

/* Unpack a SealedBatch. `payload` gets a borrowed reference, for load_payload(). Declines a batch that is part of a
 * Kafka transaction, is empty, or has gaps between its offsets. */
static bool unpack_batch(PyObject *sealed_batch, Batch *batch, PyObject **payload)
{
    Py_ssize_t fields_size;
    if (!PyArg_ParseTuple(sealed_batch, "BIy#OKiiLLii", &batch->magic, &batch->checksum, &batch->fields, &fields_size,
                          payload, &batch->digest, &batch->count, &batch->last_offset_delta, &batch->max_timestamp,
                          &batch->producer_id, &batch->producer_epoch, &batch->base_sequence)) {
        return false;
    }

    if (fields_size != FIELDS_SIZE) {
        return false;
    }
    if (load16(batch->fields + FIELDS_AT_ATTRIBUTES) & TRANSACTION_BITS) {
        return false;
    }
    return batch->count >= 1 && batch->last_offset_delta == batch->count - 1;
}

/* Set `batch->payload` from bytes or a memoryview. Declines if the commit would become too large to copy. */
static bool load_payload(Commit *commit, Batch *batch, PyObject *payload)
{
    Py_ssize_t size = PyObject_Size(payload);
    if (size < 0 || size > MAX_BUFFERED_BYTES - PyByteArray_Size(commit->frames)) {
        return false;
    }
    PyObject *bytes = own(commit, PyBytes_FromObject(payload));
    return to_slice(bytes, &batch->payload);
}

/* Return whether a Prepared leaves its batch whole. Returns false on error too. */
static bool has_no_parts(Commit *commit, PyObject *prepared)
{
    PyObject *parts = get_attribute(commit, prepared, NAME(Prepared, parts));
    return parts != NULL && PyObject_Not(parts) == 1;
}

/* Add an Append, and return its base offset, which the commit owns. Declines records that are scheduled for later, and
 * a batch that is stored in parts. */
static PyObject *add_append(Commit *commit, PyObject *append, bool ends_operation, int64_t *room)
{
    PyObject *log_id;
    PyObject *sealed_batch;
    PyObject *topic;
    PyObject *expected_end;
    PyObject *schedule_ids;
    PyObject *prepared;
    if (!PyArg_UnpackTuple(append, "append", APPEND_ITEMS, APPEND_ITEMS, &log_id, &sealed_batch, &topic, &expected_end,
                           &schedule_ids, &prepared)) {
        return NULL;
    }

    Batch batch;
    PyObject *payload;
    if (!unpack_batch(sealed_batch, &batch, &payload)) {
        return NULL;
    }
    if (PyObject_IsTrue(schedule_ids) != 0) {
        return NULL;
    }
    if (prepared != Py_None && !has_no_parts(commit, prepared)) {
        return NULL;
    }
    if (!load_payload(commit, &batch, payload)) {
        return NULL;
    }

    if (!add_batch(commit, &batch, topic, log_id, expected_end, ends_operation, room)) {
        return NULL;
    }
    return own(commit, PyLong_FromLongLong(batch.base_offset));
}

/* Store an operation's outcome. It counts only once `is_done` is set, so the call may still decline afterward. Returns
 * false on error. */
static bool set_outcome(Commit *commit, PyObject *operation, PyObject *offsets)
{
    if (!set_attribute(operation, NAME(Operation, offsets), offsets)) {
        return false;
    }
    if (!set_attribute(operation, NAME(Operation, error), Py_None)) {
        return false;
    }
    PyObject *end = own(commit, PyLong_FromUnsignedLongLong(load64(commit->positions + POSITIONS_AT_TAIL)));
    return set_attribute(operation, NAME(Operation, end), end);
}

/* Check an operation's expectations, and add its batches. Declines an operation that has no batch, or that computes its
 * batches with a `decide` function. */
static bool add_operation(Commit *commit, PyObject *operation)
{
    if (get_attribute(commit, operation, NAME(Operation, decide)) != Py_None) {
        return false;
    }
    PyObject *appends = get_tuple(commit, operation, NAME(Operation, appends));
    if (appends == NULL) {
        return false;
    }
    PyObject *expectations = get_tuple(commit, operation, NAME(Operation, expectations));
    if (expectations == NULL) {
        return false;
    }

    PyObject *offsets = own(commit, PyList_New(0));
    if (offsets == NULL) {
        return false;
    }
    int64_t room;
    if (!begin_operation(commit, &room)) {
        return false;
    }

    int owned_before = commit->owned_count;
    for (Py_ssize_t index = 0; index < PyTuple_Size(expectations); index++) {
        if (!check_expectation_tuple(commit, PyTuple_GetItem(expectations, index))) {
            return false;
        }
        release_owned(commit, owned_before);
    }

    Py_ssize_t append_count = PyTuple_Size(appends);
    if (append_count == 0) {
        return false;
    }
    for (Py_ssize_t index = 0; index < append_count; index++) {
        bool ends_operation = index == append_count - 1;
        PyObject *offset = add_append(commit, PyTuple_GetItem(appends, index), ends_operation, &room);
        if (offset == NULL) {
            return false;
        }
        if (PyList_Append(offsets, offset) < 0) {
            return false;
        }
        release_owned(commit, owned_before);
    }

    return set_outcome(commit, operation, offsets);
}

/* Commit a sequence of operations in one transaction. Declines all of them if it declines any. */
static bool commit_operations(Commit *commit, PyObject *sequence)
{
    PyObject *operations = own(commit, PySequence_Tuple(sequence));
    if (operations == NULL || PyTuple_Size(operations) == 0) {
        return false;
    }
    commit->fixed = get_attribute(commit, commit->committer, NAME(Committer, fixed));
    if (commit->fixed == NULL) {
        return false;
    }

    if (!begin_commit(commit)) {
        return false;
    }
    int owned_before = commit->owned_count;
    for (Py_ssize_t index = 0; index < PyTuple_Size(operations); index++) {
        bool is_added = add_operation(commit, PyTuple_GetItem(operations, index));
        release_owned(commit, owned_before);
        if (!is_added) {
            return false;
        }
    }
    return end_commit(commit, operations);
}

/* _c.append(), whose caller holds the WRITE lock. Returns a new reference to True, or to None if it declines, or NULL
 * on error. */
static PyObject *append(PyObject *Py_UNUSED(module), PyObject *const *arguments, Py_ssize_t count)
{
    if (!check_argument_count(count, 2)) {
        return NULL;
    }
    Commit commit = {.committer = arguments[0]};
    PyObject *operations = arguments[1];

    if (!commit_operations(&commit, operations)) {
        abort_commit(&commit);
    }
    release_owned(&commit, 0);

    if (!commit.is_committed) {
        return decline(COMMITS);
    }
    accepted[COMMITS]++;
    if (PyErr_Occurred()) {
        /* The error came after the commit, which the caller can tell from Operation.is_done. */
        return NULL;
    }
    return Py_NewRef(Py_True);
}

PyMethodDef operation_functions[] = {
    FASTCALL(append),
    {0},
};
