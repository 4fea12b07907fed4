/* The module `_c`, its counters, and the checksums that both commits and reads need. */
#include "accelerator.h"

#ifdef _MSC_VER
#include <intrin.h> /* Microsoft's compiler has C11's atomics only as an experimental option. */
#else
#include <stdatomic.h>
#endif

enum {
    MIN_VIEW_BYTES = 2048, /* Copying fewer bytes than this is cheaper than creating a memoryview. */
};

/* How often each kind of call was accepted and declined. The GIL protects them. */
unsigned long long accepted[COUNTERS];
unsigned long long declined[COUNTERS];

/* These references are created on import, and never released. */
struct Names names;
PyObject *lmdb_error;
static PyObject *xxh3_function;

/* Count a call that has failed, and return its result: NULL if an exception is set, or else a new reference to None,
 * which leaves the call to the Python version. */
PyObject *decline(enum Counter counter)
{
    declined[counter]++;
    if (PyErr_Occurred()) {
        return NULL;
    }
    return Py_NewRef(Py_None);
}

/* Return false, with TypeError set, unless a function got the expected number of arguments. */
bool check_argument_count(Py_ssize_t count, Py_ssize_t expected)
{
    if (count != expected) {
        PyErr_BadArgument();
        return false;
    }
    return true;
}

/* Compute the 64-bit XXH3 hash of some bytes. Returns false on error. */
static bool xxh3(const uint8_t *data, size_t size, uint64_t seed, uint64_t *digest)
{
    PyObject *input;
    if (size < MIN_VIEW_BYTES) {
        input = BYTES(data, size);
    } else {
        input = PyMemoryView_FromMemory((char *)data, (Py_ssize_t)size, PyBUF_READ);
    }
    if (input == NULL) {
        return false;
    }

    /* The default seed is 0, and NULL omits the argument. */
    PyObject *seed_object = NULL;
    if (seed != 0) {
        seed_object = PyLong_FromUnsignedLongLong(seed);
        if (seed_object == NULL) {
            Py_DECREF(input);
            return false;
        }
    }

    PyObject *result = CALL(xxh3_function, input, seed_object);
    Py_DECREF(input);
    Py_XDECREF(seed_object);
    if (result == NULL) {
        return false;
    }
    *digest = PyLong_AsUnsignedLongLongMask(result);
    Py_DECREF(result);
    return true;
}

/* Hash a batch's fields and payload, as checksum.batch_digest does. Returns false on error. */
bool batch_digest(const uint8_t *fields, Slice payload, uint64_t *digest)
{
    uint64_t seed;
    if (!xxh3(fields, FIELDS_SIZE, 0, &seed)) {
        return false;
    }
    return xxh3(payload.data, payload.size, seed, digest);
}

/* Compute a frame's checksum, the *chain* (journal/frame.py). It covers the frame's header up to the chain itself, the
 * prefix and the digest of the batch, and the frame's position. Returns false on error. */
bool frame_chain(const uint8_t *header, const uint8_t *prefix, uint64_t digest, uint64_t position, uint64_t *chain)
{
    uint8_t covered[FRAME_AT_CHAIN + PREFIX_SIZE + TRAILER_SIZE];
    uint8_t *trailer = covered + FRAME_AT_CHAIN + PREFIX_SIZE;

    memcpy(covered, header, FRAME_AT_CHAIN);
    memcpy(covered + FRAME_AT_CHAIN, prefix, PREFIX_SIZE);
    store64(trailer + TRAILER_AT_DIGEST, digest);
    store64(trailer + TRAILER_AT_POSITION, position);
    return xxh3(covered, sizeof covered, 0, chain);
}

/* _c.counts(). Returns a new dictionary, or NULL on error. */
static PyObject *counts(PyObject *Py_UNUSED(module), PyObject *Py_UNUSED(arguments))
{
    /* clang-format off */
    return Py_BuildValue("{s(KK)s(KK)s(KK)s(KK)s(KK)s(KK)s(KK)s(KK)}",
                         "checks",   accepted[CHECKS],   declined[CHECKS],
                         "lookups",  accepted[LOOKUPS],  declined[LOOKUPS],
                         "runs",     accepted[RUNS],     declined[RUNS],
                         "payloads", accepted[PAYLOADS], declined[PAYLOADS],
                         "commits",  accepted[COMMITS],  declined[COMMITS],
                         "records",  accepted[RECORDS],  declined[RECORDS],
                         "sends",    accepted[SENDS],    declined[SENDS],
                         "flushes",  accepted[FLUSHES],  declined[FLUSHES]);
    /* clang-format on */
}

/* _c.memory_barrier(), for system/barrier.py. Returns a new reference to None. */
static PyObject *memory_barrier(PyObject *Py_UNUSED(module), PyObject *Py_UNUSED(arguments))
{
#if !defined(_MSC_VER)
    atomic_thread_fence(memory_order_seq_cst);
#elif defined(_M_ARM64)
    __dmb(_ARM64_BARRIER_ISH);
#else
    _mm_mfence();
#endif
    return Py_NewRef(Py_None);
}

static PyMethodDef module_functions[] = {
    {"memory_barrier", memory_barrier, METH_NOARGS, "See _c.pyi."},
    {"counts", counts, METH_NOARGS, "See _c.pyi."},
    {0},
};

static struct PyModuleDef definition = {
    .m_base = PyModuleDef_HEAD_INIT,
    .m_name = "_c",
    .m_size = -1,
    .m_methods = module_functions,
};

/* Do `from module_name import name`. Returns a new reference, or NULL on error. */
PyObject *import_from(const char *module_name, const char *name)
{
    PyObject *module = PyImport_ImportModule(module_name);
    if (module == NULL) {
        return NULL;
    }
    PyObject *object = PyObject_GetAttrString(module, name);
    Py_DECREF(module);
    return object;
}

/* Create a string for each attribute that python_objects.h lists. Returns false on error. */
static bool intern_names(void)
{
#define INTERN_NAME(owner, name) \
    names.owner##_##name = PyUnicode_InternFromString(#name); \
    if (names.owner##_##name == NULL) { \
        return false; \
    }

    ATTRIBUTES(INTERN_NAME)
    return true;
}

/* Create the module. Returns a new reference, or NULL on error. */
PyMODINIT_FUNC PyInit__c(void)
{
    if (!intern_names()) {
        return NULL;
    }
    xxh3_function = import_from("xxhash", "xxh3_64_intdigest");
    if (xxh3_function == NULL) {
        return NULL;
    }
    lmdb_error = import_from("lmdb", "Error");
    if (lmdb_error == NULL) {
        return NULL;
    }

    PyObject *module = PyModule_Create(&definition);
    if (module == NULL) {
        return NULL;
    }

    PyMethodDef *tables[] = {
        kafka_v2_functions,     operation_functions,  record_functions,  flush_functions,
        positions_functions,    linux_functions,      decoder_functions, frame_reader_functions,
        index_reader_functions, key_reader_functions, builder_functions, serializer_functions,
        packer_functions,
    };
    for (size_t index = 0; index < sizeof tables / sizeof *tables; index++) {
        if (PyModule_AddFunctions(module, tables[index]) < 0) {
            Py_DECREF(module);
            return NULL;
        }
    }
    return module;
}
