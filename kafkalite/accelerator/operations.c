/* Takes Python's operations (common/operation.py) apart for commit.c. */
#include "commit.h"

static PyObject *tuple_attribute(Commit *commit, PyObject *object, PyObject *name)
{
    PyObject *sequence = attribute(commit, object, name);
    return sequence ? own(commit, PySequence_Tuple(sequence)) : NULL;
}

static bool is_expectation_met(Commit *commit, PyObject *expectation)
{
    PyObject *topic, *log, *key, *offset, *log_ids;
    Py_ssize_t partitions;
    int64_t expected;
    return PyArg_ParseTuple(expectation, "OOOOn", &topic, &log, &key, &offset, &partitions) &&
           to_integer(offset, &expected) && is_met(commit, topic, log, key, expected) &&
           (log_ids = attribute(commit, topic, names.log_ids)) && (PyRange_Check(log_ids) || PyList_Check(log_ids)) &&
           PySequence_Contains(log_ids, log) == 1 && (!partitions || partitions == PySequence_Size(log_ids));
}

/* Add an Append, and return its base offset. Python writes large payloads without copying them. */
static PyObject *add_append(Commit *commit, PyObject *append, bool is_last, int64_t *room)
{
    PyObject *log, *sealed, *topic, *expected_end, *schedule_ids, *prepared, *payload;
    Py_ssize_t size;
    Batch batch;
    if (!PyArg_UnpackTuple(append, "append", 6, 6, &log, &sealed, &topic, &expected_end, &schedule_ids, &prepared) ||
        !PyArg_ParseTuple(sealed, "BIy#OKiiLLii", &batch.magic, &batch.checksum, &batch.fields, &size, &payload,
                          &batch.digest, &batch.count, &batch.last_delta, &batch.max_timestamp, &batch.producer_id,
                          &batch.producer_epoch, &batch.sequence))
        return NULL;
    if (size != BATCH_FIELDS || batch.fields[1] & TRANSACTION_BITS || batch.count < 1 ||
        batch.last_delta != batch.count - 1 || PyObject_IsTrue(schedule_ids))
        return NULL;
    if ((size = PyObject_Size(payload)) < 0 || size > MAX_FRAME_BYTES - PyByteArray_Size(commit->frames) ||
        !to_slice(own(commit, PyBytes_FromObject(payload)), &batch.payload))
        return NULL;
    return add_batch(commit, &batch, topic, log, expected_end, is_last, room)
               ? own(commit, PyLong_FromLongLong(batch.offset))
               : NULL;
}

static bool add_operation(Commit *commit, PyObject *operation)
{
    PyObject *expectations, *appends, *offsets;
    int64_t room;
    if (attribute(commit, operation, names.decide) != Py_None ||
        !(appends = tuple_attribute(commit, operation, names.appends)) ||
        !(expectations = tuple_attribute(commit, operation, names.expectations)) ||
        !(offsets = own(commit, PyList_New(0))) || !begin_operation(commit, &room))
        return false;
    int kept = commit->owned_count;
    for (Py_ssize_t index = 0; index < PyTuple_Size(expectations); index++, release(commit, kept))
        if (!is_expectation_met(commit, PyTuple_GetItem(expectations, index)))
            return false;
    Py_ssize_t count = PyTuple_Size(appends);
    for (Py_ssize_t index = 0; index < count; index++, release(commit, kept)) {
        PyObject *offset = add_append(commit, PyTuple_GetItem(appends, index), index == count - 1, &room);
        if (!offset || PyList_Append(offsets, offset) < 0)
            return false;
    }
    /* These three count only once `is_done` is set. */
    return count && set(operation, names.offsets, offsets) && set(operation, names.error, Py_None) &&
           set(operation, names.end, own(commit, PyLong_FromUnsignedLongLong(FIELD(commit->positions, AT_TAIL))));
}

static PyObject *append(PyObject *Py_UNUSED(module), PyObject *const *arguments, Py_ssize_t count)
{
    if (!has_arguments(count, 2))
        return NULL;
    Commit commit = {.committer = arguments[0]};
    PyObject *operations = own(&commit, PySequence_Tuple(arguments[1]));
    bool is_accepted = operations && PyTuple_Size(operations) &&
                       (commit.fixed = attribute(&commit, commit.committer, names.fixed)) && begin_commit(&commit);
    for (int index = 0, kept = commit.owned_count; is_accepted && index < PyTuple_Size(operations);
         index++, release(&commit, kept))
        is_accepted = add_operation(&commit, PyTuple_GetItem(operations, index));
    if (!is_accepted || !end_commit(&commit, operations))
        abort_commit(&commit);
    release(&commit, 0);
    accepted[COMMITS] += commit.is_committed;
    return !commit.is_committed ? decline(COMMITS) : PyErr_Occurred() ? NULL : Py_NewRef(Py_True);
}

PyMethodDef operation_functions[] = {FASTCALL(append), {0}};
