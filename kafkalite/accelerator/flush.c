/* Flusher._flush_for_all (storage/flush.py), when no other flush is running, has failed or was abandoned.
 *
 * A flush announces its due time in the page that all processes share, flushes the journal, and then publishes the
 * flushed position in that page. Any Python code might close the page, so each access looks up its memory again.
 *
 * Functions return false on error, or to decline. Nothing is committed here: the Commit owns the references, and has a
 * read transaction for a moment.
 */
#include "commit.h"

/* Read the row of positions in a read transaction, which the caller must abort. After a failure, `row` stays empty. */
static void read_positions_row(Commit *commit, Slice *row)
{
    PyObject *environment = fixed(commit, FIXED_ENVIRONMENT);
    if (get_attribute(commit, environment, NAME(Index, is_closed)) != Py_False) {
        return;
    }
    commit->owned_before_transaction = commit->owned_count;
    commit->transaction = call_method(commit, environment, NAME(Index, begin));
    if (commit->transaction != NULL) {
        get_positions(commit, row);
    }
}

/* Set `commit->positions`, as Index.positions does. Declines if the index is closed, or another thread
 * is reading it. */
static bool read_positions(Commit *commit)
{
    /* Index.reading must be held as long as a read transaction is open. */
    PyObject *start_reading = fixed(commit, FIXED_START_READING);
    if (own(commit, CALL(start_reading, /* blocking */ Py_False)) != Py_True) {
        return false;
    }
    Slice row = {NULL, 0};
    read_positions_row(commit, &row);
    bool has_positions = false;
    if (!PyErr_Occurred()) {
        has_positions = copy_visible_positions(row, fixed(commit, FIXED_FLUSH_WORDS), commit->positions);
    }

    abort_commit(commit);
    call_finally(fixed(commit, FIXED_END_READING), NULL, NULL);
    return has_positions && !PyErr_Occurred();
}

/* Return whether the shared page is open, and the last flush has succeeded. Only then was its due time cleared. */
static bool has_last_flush_succeeded(Commit *commit)
{
    volatile uint64_t *words = flush_words(fixed(commit, FIXED_FLUSH_WORDS));
    return words != NULL && words[FLUSH_WORD_DUE_NS] == 0;
}

/* Announce when this flush should end, as SharedPage.set_flush_due does. Declines if the page is closed. */
static bool set_flush_due(Commit *commit, int64_t due_ns)
{
    volatile uint64_t *words = flush_words(fixed(commit, FIXED_FLUSH_WORDS));
    if (words == NULL) {
        return false;
    }
    words[FLUSH_WORD_DUE_NS] = (uint64_t)due_ns;
    return true;
}

/* Flush the positions [start, end) through Flusher._flush, which records a failure. Returns false on error. */
static bool flush_journal(Commit *commit, PyObject *flusher, uint64_t start, uint64_t end, PyObject *deadline)
{
    PyObject *start_object = own(commit, PyLong_FromUnsignedLongLong(start));
    PyObject *end_object = own(commit, PyLong_FromUnsignedLongLong(end));
    if (start_object == NULL || end_object == NULL) {
        return false;
    }

    PyObject *result =
        CALL_METHOD(flusher, NAME(Flusher, _flush), start_object, end_object, deadline, /* again */ Py_False);
    return own(commit, result) != NULL;
}

/* Publish everything before `end`, as SharedPage.set_flushed does. Declines if the page is closed. */
static bool set_flushed(Commit *commit, uint64_t end, int64_t took_ns)
{
    volatile uint64_t *words = flush_words(fixed(commit, FIXED_FLUSH_WORDS));
    if (words == NULL) {
        return false;
    }

    /* The pairs are written in turn, so that a kill between these two stores leaves the other pair intact. */
    uint64_t turn = words[FLUSH_WORD_COUNT] % FLUSH_PAIRS;
    volatile uint64_t *pair = words + FLUSH_WORD_FIRST_PAIR + turn * PAIR_WORDS;
    pair[PAIR_WORD_END] = end;
    pair[PAIR_WORD_CHECK] = end ^ FLUSH_CHECK;

    /* The count follows the pair, because a commit takes the new end only when it sees a new count. */
    words[FLUSH_WORD_TOOK_US] += (uint64_t)took_ns / NS_PER_US;
    words[FLUSH_WORD_COUNT] += 1;
    words[FLUSH_WORD_DUE_NS] = 0;
    return true;
}

/* Call disk.fault_point(name), if a test has set a hook to inject faults. Returns false on error. */
static bool pass_fault_point(Commit *commit, const char *name)
{
    PyObject *disk = fixed(commit, FIXED_DISK);
    PyObject *hook = get_attribute(commit, disk, NAME(disk, on_fault_point));
    if (hook == NULL) {
        return false;
    }
    if (hook == Py_None) {
        return true;
    }

    PyObject *fault_point = get_attribute(commit, disk, NAME(disk, fault_point));
    if (fault_point == NULL) {
        return false;
    }
    return own(commit, PyObject_CallFunction(fault_point, "s", name)) != NULL;
}

/* Flush and publish the journal up to its tail. The caller holds the FLUSH lock, and waits for position `end`. Declines
 * if `end` is durable already, or if an earlier flush did not succeed: then Python must write the frames again. */
static bool flush_for_all(Commit *commit, PyObject *flusher, uint64_t end, PyObject *deadline)
{
    if (!has_last_flush_succeeded(commit)) {
        return false;
    }
    if (!read_positions(commit)) {
        return false;
    }
    uint64_t durable = load64(commit->positions + POSITIONS_AT_DURABLE);
    uint64_t tail = load64(commit->positions + POSITIONS_AT_TAIL);
    if (commit->positions[POSITIONS_AT_FLUSH_FAILED] || end <= durable || end > tail) {
        return false;
    }

    int64_t average_ns;
    if (!get_integer(commit, flusher, NAME(Flusher, _average_ns), &average_ns)) {
        return false;
    }
    int64_t started_ns;
    if (!read_clock(commit, NAME(clock, awake_ns), &started_ns)) {
        return false;
    }
    if (!set_flush_due(commit, started_ns + average_ns)) {
        return false;
    }

    if (!flush_journal(commit, flusher, durable, tail, deadline)) {
        return false;
    }

    int64_t finished_ns;
    if (!read_clock(commit, NAME(clock, awake_ns), &finished_ns)) {
        return false;
    }
    int64_t took_ns = finished_ns - started_ns;
    if (!set_flushed(commit, tail, took_ns)) {
        return false;
    }
    if (!pass_fault_point(commit, "published")) {
        return false;
    }

    average_ns += (took_ns - average_ns) / AVERAGED_FLUSHES;
    PyObject *average_object = own(commit, PyLong_FromLongLong(average_ns));
    return set_attribute(flusher, NAME(Flusher, _average_ns), average_object);
}

/* _c.flush(). Returns a new reference to True, or to None if it declines, or NULL on error. It never waits for FLUSH.
 */
static PyObject *flush(PyObject *Py_UNUSED(module), PyObject *const *arguments, Py_ssize_t count)
{
    if (!check_argument_count(count, 4)) {
        return NULL;
    }
    Commit commit = {.fixed = arguments[0]};
    PyObject *flusher = arguments[1];
    PyObject *end_object = arguments[2];
    PyObject *deadline = arguments[3];

    int64_t end;
    if (!to_integer(end_object, &end)) {
        return decline(FLUSHES);
    }

    bool is_flushed = false;
    PyObject *flush_lock = fixed(&commit, FIXED_FLUSH_LOCK);
    if (acquire_lock(&commit, flush_lock, /* timeout */ Py_None)) {
        is_flushed = flush_for_all(&commit, flusher, (uint64_t)end, deadline);
        release_lock(flush_lock);
    }
    release_owned(&commit, 0);

    if (is_flushed) {
        accepted[FLUSHES]++;
    }
    if (!is_flushed || PyErr_Occurred()) {
        return decline(FLUSHES);
    }
    return Py_NewRef(Py_True);
}

PyMethodDef flush_functions[] = {
    FASTCALL(flush),
    {0},
};
