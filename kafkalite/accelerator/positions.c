/* The journal's positions: where it ends (the tail), what is on disk (durable), and what readers see (published).
 *
 * The index has them in one row (index.Positions), as of the last append. Later flushes are only in the page that all
 * processes share. `view` is always SharedPage.flush_words, the memoryview of that part of the page.
 */
#include "commit.h"

/* Return the memory of the view, which other processes write to. Returns NULL, without an exception, if the page is
 * closed. Nothing keeps the page open, so the pointer is valid only until Python code runs or the GIL is released. */
volatile uint64_t *flush_words(PyObject *view)
{
    Py_buffer buffer;
    if (PyObject_GetBuffer(view, &buffer, PyBUF_WRITABLE) < 0) {
        PyErr_Clear();
        return NULL;
    }

    void *words = NULL;
    if ((size_t)buffer.len == FLUSH_WORDS * sizeof(uint64_t)) {
        words = buffer.buf;
    }
    PyBuffer_Release(&buffer);
    return words;
}

/* Read the flushed position and its counters, as SharedPage.flushed does. Declines if the page is closed. */
bool read_flushed(PyObject *view, Flushed *flushed)
{
    volatile uint64_t *words = flush_words(view);
    if (words == NULL) {
        return false;
    }

    /* The count is read before the end, because an end that is newer than its count does no harm. */
    flushed->count = words[FLUSH_WORD_COUNT];
    flushed->took_us = words[FLUSH_WORD_TOOK_US];

    /* Take the greater end of the two pairs, but ignore a pair that is only half written. */
    flushed->end = 0;
    for (int turn = 0; turn < FLUSH_PAIRS; turn++) {
        volatile uint64_t *pair = words + FLUSH_WORD_FIRST_PAIR + turn * PAIR_WORDS;
        uint64_t end = pair[PAIR_WORD_END];
        bool is_intact = (end ^ pair[PAIR_WORD_CHECK]) == FLUSH_CHECK;
        if (is_intact && end > flushed->end) {
            flushed->end = end;
        }
    }
    return true;
}

/* Add later flushes to a row of positions, as Positions.after does. `end` takes the place of `flushed.end`, and must
 * not be beyond the row's tail. */
void merge_flushed(uint8_t *positions, Flushed flushed, uint64_t end)
{
    if (end > load64(positions + POSITIONS_AT_DURABLE)) {
        store64(positions + POSITIONS_AT_DURABLE, end);
    }
    if (end > load64(positions + POSITIONS_AT_PUBLISHED)) {
        store64(positions + POSITIONS_AT_PUBLISHED, end);
    }
    store64(positions + POSITIONS_AT_FLUSHES, flushed.count);
    store64(positions + POSITIONS_AT_FLUSH_US, flushed.took_us);
}

/* Copy the index's row to `positions`, and add later flushes, as Index.visible_positions does. Declines if the row is
 * missing or malformed, or if the page is closed. */
bool copy_visible_positions(Slice row, PyObject *view, uint8_t *positions)
{
    if (row.size != POSITIONS_SIZE) {
        return false;
    }
    Flushed flushed;
    if (!read_flushed(view, &flushed)) {
        return false;
    }

    memcpy(positions, row.data, POSITIONS_SIZE);
    uint64_t durable = load64(positions + POSITIONS_AT_DURABLE);
    uint64_t flush_count = load64(positions + POSITIONS_AT_FLUSHES);
    if (flushed.end > durable || flushed.count != flush_count) {
        /* A flush may include commits that are newer than the row's snapshot. */
        uint64_t tail = load64(positions + POSITIONS_AT_TAIL);
        merge_flushed(positions, flushed, Py_MIN(flushed.end, tail));
    }
    return true;
}

/* _c.visible_positions(). Returns a new reference to bytes, or to None if it declines, or NULL on error. */
static PyObject *visible_positions(PyObject *Py_UNUSED(module), PyObject *const *arguments, Py_ssize_t count)
{
    if (!check_argument_count(count, 2)) {
        return NULL;
    }
    PyObject *row_object = arguments[0];
    PyObject *view = arguments[1];

    Slice row;
    if (!to_slice(row_object, &row)) {
        return Py_NewRef(Py_None);
    }
    uint8_t positions[POSITIONS_SIZE];
    if (!copy_visible_positions(row, view, positions)) {
        return Py_NewRef(Py_None);
    }
    return BYTES(positions, POSITIONS_SIZE);
}

PyMethodDef positions_functions[] = {
    FASTCALL(visible_positions),
    {0},
};
