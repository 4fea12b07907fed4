/* Flusher._lead (storage/flush.py), when no other flush is running, has failed or was abandoned. */
#include "commit.h"

/* Read the row of positions into `commit->positions`, as Index.positions does. */
static bool read_positions(Commit *commit)
{
    Slice row = {0};
    if (own(commit, CALL(FIXED(START_READING), Py_False)) != Py_True)
        return false;
    if (attribute(commit, FIXED(INDEX), names.is_closed) == Py_False &&
        (commit->transaction = call(commit, FIXED(INDEX), names.begin)))
        get_row(commit, (const uint8_t[]){T_POSITIONS}, 1, &row);
    abort_commit(commit);
    call_finally(FIXED(END_READING), NULL, NULL);
    return !PyErr_Occurred() && visible_row(row, FIXED(FLUSH_WORDS), commit->positions);
}

/* Under FLUSH. The shared page is looked up again after any Python code, which might have closed it. */
static bool lead(Commit *commit, PyObject *flusher, uint64_t end, PyObject *deadline)
{
    int64_t started, finished, last_ns;
    volatile uint64_t *words = flush_words(FIXED(FLUSH_WORDS));
    if (!words || words[FLUSH_DUE] || !read_positions(commit))
        return false;
    unsigned long long tail = FIELD(commit->positions, AT_TAIL), start = FIELD(commit->positions, AT_DURABLE);
    if (commit->positions[AT_FLUSH_FAILED] || start >= end || end > tail ||
        !to_integer(attribute(commit, flusher, names._last_ns), &last_ns) ||
        !to_integer(call(commit, FIXED(CLOCK), names.awake_ns), &started) || !(words = flush_words(FIXED(FLUSH_WORDS))))
        return false;
    words[FLUSH_DUE] = (uint64_t)(started + last_ns);
    PyObject *first = own(commit, PyLong_FromUnsignedLongLong(start)),
             *last = own(commit, PyLong_FromUnsignedLongLong(tail)), *hook;
    if (!first || !last || !own(commit, CALL_METHOD(flusher, names._flush, first, last, deadline, Py_False)) ||
        !to_integer(call(commit, FIXED(CLOCK), names.awake_ns), &finished) ||
        !(words = flush_words(FIXED(FLUSH_WORDS))))
        return false;
    volatile uint64_t *slot = words + FLUSH_ENDS + words[FLUSH_COUNT] % 2 * 2; /* SharedPage.set_flushed */
    slot[0] = tail, slot[1] = tail ^ FLUSH_CHECK;
    words[FLUSH_TOOK] += (uint64_t)(finished - started) / 1000, words[FLUSH_COUNT] += 1, words[FLUSH_DUE] = 0;
    return (hook = attribute(commit, FIXED(DISK), names.on_fault_point)) &&
           (hook == Py_None ||
            own(commit, PyObject_CallFunction(attribute(commit, FIXED(DISK), names.fault_point), "s", "published"))) &&
           set(flusher, names._last_ns, own(commit, PyLong_FromLongLong(last_ns + (finished - started - last_ns) / 5)));
}

static PyObject *flush(PyObject *Py_UNUSED(module), PyObject *const *arguments, Py_ssize_t count)
{
    if (!has_arguments(count, 4))
        return NULL;
    Commit state = {.fixed = arguments[0]}, *commit = &state;
    int64_t end;
    bool is_flushed = false;
    if (to_integer(arguments[2], &end) && acquire(commit, FIXED(FLUSH_LOCK), Py_None)) {
        is_flushed = lead(commit, arguments[1], (uint64_t)end, arguments[3]);
        unlock(FIXED(FLUSH_LOCK));
    }
    release(commit, 0);
    accepted[FLUSHES] += is_flushed;
    return is_flushed && !PyErr_Occurred() ? Py_NewRef(Py_True) : decline(FLUSHES);
}

PyMethodDef flush_functions[] = {FASTCALL(flush), {0}};
