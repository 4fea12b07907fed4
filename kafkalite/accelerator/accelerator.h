/* What the files of the accelerator share. __init__.py has its rules, and _c.pyi describes its functions.
 *
 * It uses only standard C and Python's limited API. It calls LMDB, XXH3 and zstd through their Python modules.
 */
#define PY_SSIZE_T_CLEAN
#define Py_LIMITED_API 0x030B0000
#include <Python.h>
#include <stdbool.h>
#include <stdint.h>
#include <string.h>

/* All numbers on disk are big-endian. */
static inline uint32_t load32(const uint8_t *at)
{
    return (uint32_t)at[0] << 24 | (uint32_t)at[1] << 16 | (uint32_t)at[2] << 8 | at[3];
}

static inline uint64_t load64(const uint8_t *at)
{
    return (uint64_t)load32(at) << 32 | load32(at + 4);
}

static inline void store32(uint8_t *at, uint32_t number)
{
    at[0] = (uint8_t)(number >> 24), at[1] = (uint8_t)(number >> 16), at[2] = (uint8_t)(number >> 8), at[3] = (uint8_t)number;
}

static inline void store64(uint8_t *at, uint64_t number)
{
    store32(at, (uint32_t)(number >> 32));
    store32(at + 4, (uint32_t)number);
}

#define BYTES(data, size) PyBytes_FromStringAndSize((const char *)(data), (Py_ssize_t)(size))
#define CALL(...) PyObject_CallFunctionObjArgs(__VA_ARGS__, NULL)
#define CALL_METHOD(...) PyObject_CallMethodObjArgs(__VA_ARGS__, NULL)
#define FASTCALL(function) {#function, (PyCFunction)(void (*)(void))function, METH_FASTCALL, "See _c.pyi."}

/* The names of attributes and methods, as interned strings: `names.get`. */
#define NAMES(X) \
    X(_changes) X(_checked) X(last) \
    X(abort) X(cursor) X(get) X(item) X(next) X(prev) X(set_range)

#define NAME_FIELD(name) PyObject *name;
extern struct Names { NAMES(NAME_FIELD) } names;

/* How often each kind of call was accepted and declined. */
enum Counter { CHECKS, LOOKUPS, RUNS, COMMITS, FLUSHES, COUNTERS };
extern unsigned long long accepted[COUNTERS], declined[COUNTERS];

/* module.c. A function that returns false or NULL has set an exception. */
PyObject *decline(enum Counter counter);
bool has_arguments(Py_ssize_t count, Py_ssize_t expected);
bool xxh3(const uint8_t *data, size_t size, uint64_t seed, uint64_t *digest);

/* kafka_v2.c */
bool is_utf8(const unsigned char *text, int64_t length);

/* The functions of each file. */
extern PyMethodDef decoder_functions[], frame_reader_functions[], index_reader_functions[], key_reader_functions[];
extern PyMethodDef kafka_v2_functions[];
