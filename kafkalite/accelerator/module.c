/* The module `_c`, and the helpers that its files share. */
#include "accelerator.h"

struct Names names;
unsigned long long accepted[COUNTERS], declined[COUNTERS];
PyObject *lmdb_error;
static PyObject *xxh3_function;

/* Return None, which leaves the call to Python. An exception that is set is raised instead. */
PyObject *decline(enum Counter counter)
{
    declined[counter]++;
    return PyErr_Occurred() ? NULL : Py_NewRef(Py_None);
}

bool has_arguments(Py_ssize_t count, Py_ssize_t expected) { return count == expected || PyErr_BadArgument(); }

bool xxh3(const uint8_t *data, size_t size, uint64_t seed, uint64_t *digest)
{
    /* A short copy is cheaper than a view. */
    PyObject *input =
        size < 2048 ? BYTES(data, size) : PyMemoryView_FromMemory((char *)data, (Py_ssize_t)size, PyBUF_READ);
    PyObject *number = input && seed ? PyLong_FromUnsignedLongLong(seed) : NULL;
    PyObject *result = input && (number || !seed) ? CALL(xxh3_function, input, number) : NULL;
    *digest = result ? PyLong_AsUnsignedLongLongMask(result) : 0;
    Py_XDECREF(input);
    Py_XDECREF(number);
    Py_XDECREF(result);
    return result != NULL;
}

/* The chain of a frame (journal/frame.py). */
bool chain_of(const uint8_t *head, const uint8_t *prefix, uint64_t digest, uint64_t position, uint64_t *chain)
{
    uint8_t covered[32 + BATCH_PREFIX + 16];
    memcpy(covered, head, 32);
    memcpy(covered + 32, prefix, BATCH_PREFIX);
    store64(covered + 32 + BATCH_PREFIX, digest);
    store64(covered + 40 + BATCH_PREFIX, position);
    return xxh3(covered, sizeof covered, 0, chain);
}

static PyObject *counts(PyObject *Py_UNUSED(module), PyObject *Py_UNUSED(none))
{
#define PAIR(counter) accepted[counter], declined[counter]
    return Py_BuildValue("{s(KK)s(KK)s(KK)s(KK)s(KK)s(KK)}", "checks", PAIR(CHECKS), "lookups", PAIR(LOOKUPS), "runs",
                         PAIR(RUNS), "commits", PAIR(COMMITS), "records", PAIR(RECORDS), "flushes", PAIR(FLUSHES));
}

static PyMethodDef functions[] = {{"counts", counts, METH_NOARGS, "See _c.pyi."}, {0}};
static struct PyModuleDef definition = {
    .m_base = PyModuleDef_HEAD_INIT, .m_name = "_c", .m_size = -1, .m_methods = functions};

static PyObject *imported(const char *module_name, const char *name)
{
    PyObject *module = PyImport_ImportModule(module_name),
             *object = module ? PyObject_GetAttrString(module, name) : NULL;
    Py_XDECREF(module);
    return object;
}

PyMODINIT_FUNC PyInit__c(void)
{
#define INTERN(name) if (!(names.name = PyUnicode_InternFromString(#name))) return NULL;
    NAMES(INTERN)
    if (!(xxh3_function = imported("xxhash", "xxh3_64_intdigest")) || !(lmdb_error = imported("lmdb", "Error")))
        return NULL;
    PyObject *module = PyModule_Create(&definition);
    PyMethodDef *files[] = {kafka_v2_functions,     operation_functions, record_functions,  flush_functions,
                            positions_functions,    linux_functions,     decoder_functions, frame_reader_functions,
                            index_reader_functions, key_reader_functions};
    for (size_t index = 0; module && index < sizeof files / sizeof *files; index++)
        if (PyModule_AddFunctions(module, files[index]) < 0)
            Py_CLEAR(module);
    return module;
}
