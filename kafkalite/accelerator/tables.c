/* The writer's steps in ReaderTables (storage/index/reader_tables.py), which connect the containers that share a store.
 *
 * The caller holds WRITE, so no other thread changes or closes the tables, and the pointers into them stay valid.
 */
#include "commit.h"

/* A mapped table of readers, and its layout in words: an item of ReaderTables.views. */
typedef struct {
    volatile size_t *words;
    size_t word_count;
    size_t committed;
    size_t first_slot;
    size_t slot_size;
} Table;

/* Return the memory of a writable view, and set `size` in bytes. Returns NULL on error. */
static void *memory_of(PyObject *view, size_t *size)
{
    Py_buffer buffer;
    if (view == NULL || PyObject_GetBuffer(view, &buffer, PyBUF_WRITABLE) < 0) {
        return NULL;
    }
    void *memory = buffer.buf;
    *size = (size_t)buffer.len;
    PyBuffer_Release(&buffer);
    return memory;
}

/* Read a field of a table's layout. Declines unless a word follows it in the table. */
static bool load_index(PyObject *view, int field, const Table *table, size_t *index)
{
    int64_t value;
    if (!to_integer(PyTuple_GetItem(view, field), &value)) {
        return false;
    }
    *index = (size_t)value;
    return value > 0 && (uint64_t)value + 1 < table->word_count;
}

/* Unpack one of the tables. Returns false on error, or to decline. */
static bool load_table(Commit *commit, Py_ssize_t index, Table *table)
{
    PyObject *view = PyTuple_GetItem(commit->tables, index);
    if (view == NULL) {
        return false;
    }
    size_t size;
    table->words = memory_of(PyTuple_GetItem(view, VIEW_WORDS), &size);
    if (table->words == NULL) {
        return false;
    }
    table->word_count = size / sizeof(size_t);

    return load_index(view, VIEW_COMMITTED, table, &table->committed) &&
           load_index(view, VIEW_FIRST_SLOT, table, &table->first_slot) &&
           load_index(view, VIEW_SLOT_SIZE, table, &table->slot_size);
}

/* Return the oldest snapshot in a table that is not older than `oldest_live`, or SIZE_MAX as an idle slot has. */
static size_t oldest_snapshot(const Table *table, uint64_t oldest_live)
{
    uint32_t slot_count = *(volatile uint32_t *)(table->words + table->committed + READERS_COUNT_WORD);
    size_t oldest = SIZE_MAX;

    /* Slot 0 is the stand-in. */
    for (size_t slot = 1; slot < slot_count; slot++) {
        size_t index = table->first_slot + slot * table->slot_size;
        if (index >= table->word_count) {
            break;
        }
        size_t number = table->words[index];
        if (number >= oldest_live && number < oldest) {
            oldest = number;
        }
    }
    return oldest;
}

/* Do step 2 before a write transaction, if containers share the store. Declines if step 1 has work to do. */
bool protect_readers(Commit *commit)
{
    size_t size;
    volatile uint64_t *words = memory_of(fixed(commit, FIXED_TABLE_WORDS), &size);
    if (words == NULL || size != READERS_WORDS * sizeof(uint64_t)) {
        return false;
    }
    if (words[READERS_STATE] == 0) {
        return true;
    }

    PyObject *reader_tables = get_attribute(commit, fixed(commit, FIXED_ENVIRONMENT), NAME(Index, tables));
    int64_t known_state;
    if (!get_integer(commit, reader_tables, NAME(ReaderTables, known_state), &known_state)) {
        return false;
    }
    if ((uint64_t)known_state != words[READERS_STATE]) {
        return false;
    }
    commit->table_words = words;
    commit->tables = get_attribute(commit, reader_tables, NAME(ReaderTables, views));
    if (commit->tables == NULL || PyTuple_Size(commit->tables) < 1) {
        return false;
    }

    /* The first table is this process's own. */
    Table table;
    size_t oldest = SIZE_MAX;
    for (Py_ssize_t index = 1; index < PyTuple_Size(commit->tables); index++) {
        if (!load_table(commit, index, &table)) {
            return false;
        }
        size_t number = oldest_snapshot(&table, words[READERS_OLDEST_LIVE]);
        oldest = Py_MIN(oldest, number);
    }

    if (!load_table(commit, 0, &table)) {
        return false;
    }
    table.words[table.first_slot] = oldest;
    return true;
}

/* Record that a commit is about to happen, so that others do step 3 if this process is killed. */
void mark_unannounced(Commit *commit)
{
    if (commit->tables != NULL) {
        commit->table_words[READERS_STATE] |= READERS_UNANNOUNCED;
    }
}

/* Do step 3 after a commit, which must have changed the index. Returns false on error. */
bool announce_commit(Commit *commit)
{
    if (commit->tables == NULL) {
        return true;
    }

    for (Py_ssize_t index = 1; index < PyTuple_Size(commit->tables); index++) {
        Table table;
        if (!load_table(commit, index, &table)) {
            return false;
        }
        table.words[table.committed] = (size_t)commit->transaction_id;
    }
    commit->table_words[READERS_STATE] &= ~(uint64_t)READERS_UNANNOUNCED;
    return true;
}
