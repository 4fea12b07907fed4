/* The journal's positions: the index's row (index.Positions), and later flushes from the shared page. */
#include "commit.h"

/* The memory of SharedPage.flush_words, or NULL if the page is closed. Other processes write to it. */
volatile uint64_t *flush_words(PyObject *view)
{
    Py_buffer buffer;
    if (PyObject_GetBuffer(view, &buffer, PyBUF_WRITABLE) < 0)
        return PyErr_Clear(), NULL;
    void *words = buffer.len == 8 * FLUSH_WORD_COUNT ? buffer.buf : NULL;
    PyBuffer_Release(&buffer);
    return words;
}

/* SharedPage.flushed */
bool read_flushed(PyObject *view, Flushed *flushed)
{
    volatile uint64_t *words = flush_words(view);
    if (!words)
        return false;
    *flushed = (Flushed){0, words[FLUSH_COUNT], words[FLUSH_TOOK]};
    for (int at = FLUSH_ENDS; at < FLUSH_WORD_COUNT; at += 2) {
        uint64_t end = words[at];
        if ((end ^ words[at + 1]) == FLUSH_CHECK && end > flushed->end)
            flushed->end = end;
    }
    return true;
}

/* Positions.after, where `end` is not beyond the tail. */
void merge_flushed(uint8_t *positions, Flushed flushed, uint64_t end)
{
    for (int at = AT_DURABLE; at <= AT_PUBLISHED; at += 8)
        if (end > load64(positions + at))
            store64(positions + at, end);
    store64(positions + AT_FLUSHES, flushed.count);
    store64(positions + AT_FLUSH_US, flushed.took_us);
}

/* Index.visible_positions */
bool visible_row(Slice stored, PyObject *view, uint8_t *row)
{
    Flushed flushed;
    if (stored.size != POSITIONS_SIZE || !read_flushed(view, &flushed))
        return false;
    memcpy(row, stored.at, POSITIONS_SIZE);
    if (flushed.end > load64(row + AT_DURABLE) || flushed.count != load64(row + AT_FLUSHES))
        merge_flushed(row, flushed, Py_MIN(flushed.end, load64(row + AT_TAIL)));
    return true;
}

static PyObject *visible_positions(PyObject *Py_UNUSED(module), PyObject *const *arguments, Py_ssize_t count)
{
    uint8_t row[POSITIONS_SIZE];
    Slice stored;
    if (!has_arguments(count, 2))
        return NULL;
    return to_slice(arguments[0], &stored) && visible_row(stored, arguments[1], row) ? BYTES(row, POSITIONS_SIZE)
                                                                                     : Py_NewRef(Py_None);
}

PyMethodDef positions_functions[] = {FASTCALL(visible_positions), {0}};
