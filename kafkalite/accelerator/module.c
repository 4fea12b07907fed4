/* The module `_c`, and the helpers that its files share. */
#include "accelerator.h"

struct Names names;
unsigned long long accepted[COUNTERS], declined[COUNTERS];
static PyObject *xxh3_function;

/* Return None, which leaves the call to Python. An exception that is set is raised instead. */
PyObject *decline(enum Counter counter)
{
    declined[counter]++;
    return PyErr_Occurred() ? NULL : Py_NewRef(Py_None);
}

bool has_arguments(Py_ssize_t count, Py_ssize_t expected)
{
    return count == expected || PyErr_BadArgument();
}

bool xxh3(const uint8_t *data, size_t size, uint64_t seed, uint64_t *digest)
{
    /* A short copy is cheaper than a view. */
    PyObject *input = size < 2048 ? BYTES(data, size) : PyMemoryView_FromMemory((char *)data, (Py_ssize_t)size, PyBUF_READ);
    PyObject *number = input && seed ? PyLong_FromUnsignedLongLong(seed) : NULL;
    PyObject *result = input && (number || !seed) ? CALL(xxh3_function, input, number) : NULL;
    *digest = result ? PyLong_AsUnsignedLongLongMask(result) : 0;
    Py_XDECREF(input);
    Py_XDECREF(number);
    Py_XDECREF(result);
    return result != NULL;
}

static PyObject *counts(PyObject *Py_UNUSED(module), PyObject *Py_UNUSED(none))
{
#define PAIR(counter) accepted[counter], declined[counter]
    return Py_BuildValue("{s(KK)s(KK)s(KK)s(KK)s(KK)}", "checks", PAIR(CHECKS), "lookups", PAIR(LOOKUPS), "runs", PAIR(RUNS),
                         "commits", PAIR(COMMITS), "flushes", PAIR(FLUSHES));
}

static PyMethodDef functions[] = {{"counts", counts, METH_NOARGS, "See _c.pyi."}, {0}};
static struct PyModuleDef definition = {.m_base = PyModuleDef_HEAD_INIT, .m_name = "_c", .m_size = -1, .m_methods = functions};

PyMODINIT_FUNC PyInit__c(void)
{
#define INTERN(name) if (!(names.name = PyUnicode_InternFromString(#name))) return NULL;
    NAMES(INTERN)
    PyObject *xxhash = PyImport_ImportModule("xxhash");
    xxh3_function = xxhash ? PyObject_GetAttrString(xxhash, "xxh3_64_intdigest") : NULL;
    Py_XDECREF(xxhash);
    PyObject *module = xxh3_function ? PyModule_Create(&definition) : NULL;
    PyMethodDef *files[] = {decoder_functions, frame_reader_functions, index_reader_functions, key_reader_functions,
                            kafka_v2_functions};
    for (size_t index = 0; module && index < sizeof files / sizeof *files; index++)
        if (PyModule_AddFunctions(module, files[index]) < 0)
            Py_CLEAR(module);
    return module;
}
