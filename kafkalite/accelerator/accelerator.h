/* What all files of the accelerator share. __init__.py has its rules, and _c.pyi describes its functions.
 *
 * It uses standard C, except in linux.c, and Python's limited API. It calls LMDB, XXH3 and zstd through Python.
 *
 * A function fails by returning false or NULL. If an exception is set, that is an error, which is raised to the
 * Python caller. Otherwise the function declines: the caller gets None, and runs the Python version instead.
 * Arguments are borrowed references, unless a comment says that a function steals one.
 */
#define PY_SSIZE_T_CLEAN
#define Py_LIMITED_API 0x030B0000
#include <Python.h>
#include <structmember.h>

/* Since 3.13, the headers ignore PY_SSIZE_T_CLEAN, without which 3.11 and 3.12 refuse '#' in a format. These names of
   the stable ABI work in all versions. */
#if PY_VERSION_HEX >= 0x030D0000
PyAPI_FUNC(int) _PyArg_ParseTuple_SizeT(PyObject *, const char *, ...);
PyAPI_FUNC(PyObject *) _Py_BuildValue_SizeT(const char *, ...);
#define PyArg_ParseTuple _PyArg_ParseTuple_SizeT
#define Py_BuildValue _Py_BuildValue_SizeT
#endif
#include <stdbool.h>
#include <stdint.h>
#include <string.h>

#ifdef __linux__
#include <fcntl.h>
#include <sys/stat.h>
#pragma GCC visibility push(hidden) /* so that no other library's function replaces one of the same name */
#endif

#include "format.h"
#include "python_objects.h"
#include "slots.h"

enum {
    NS_PER_US = 1000,
    NS_PER_MS = 1000000,
    NS_PER_SECOND = 1000000000,
};

/* Bytes that belong to some other object. With `data` NULL, it stands for None, or for MessagePack's nil. */
typedef struct {
    const uint8_t *data;
    size_t size;
} Slice;

#include "msgpack.h"

/* These functions read and write stored numbers, which are big-endian and need not be aligned. */

static inline uint16_t load16(const uint8_t *bytes)
{
    return (uint16_t)(bytes[0] << 8 | bytes[1]);
}

static inline uint32_t load32(const uint8_t *bytes)
{
    return (uint32_t)bytes[0] << 24 | (uint32_t)bytes[1] << 16 | (uint32_t)bytes[2] << 8 | bytes[3];
}

static inline uint64_t load64(const uint8_t *bytes)
{
    return (uint64_t)load32(bytes) << 32 | load32(bytes + 4);
}

static inline void store16(uint8_t *bytes, uint16_t number)
{
    bytes[0] = (uint8_t)(number >> 8);
    bytes[1] = (uint8_t)number;
}

static inline void store32(uint8_t *bytes, uint32_t number)
{
    bytes[0] = (uint8_t)(number >> 24);
    bytes[1] = (uint8_t)(number >> 16);
    bytes[2] = (uint8_t)(number >> 8);
    bytes[3] = (uint8_t)number;
}

static inline void store64(uint8_t *bytes, uint64_t number)
{
    store32(bytes, (uint32_t)(number >> 32));
    store32(bytes + 4, (uint32_t)number);
}

static inline void add64(uint8_t *bytes, uint64_t number)
{
    store64(bytes, load64(bytes) + number);
}

/* Return the number of the segment that a position of the journal is in. */
static inline uint32_t segment_of(uint64_t position)
{
    return (uint32_t)(position >> SEGMENT_NUMBER_SHIFT);
}

/* Return the distance of a position from the start of its segment. */
static inline uint32_t byte_in_segment(uint64_t position)
{
    return (uint32_t)position;
}

/* Write the LOG_KEY_SIZE bytes that begin the index key of every row about a log. */
static inline void store_log_key(uint8_t *key, uint8_t table, uint32_t log_id)
{
    key[LOG_KEY_AT_TABLE] = table;
    store32(key + LOG_KEY_AT_LOG_ID, log_id);
}

/* Return a record's entry in the key index. That of a tombstone is negative. */
static inline int64_t entry_of_offset(int64_t offset, bool is_tombstone)
{
    return is_tombstone ? -1 - offset : offset;
}

/* Return the offset in an entry of the key index, whether or not its record is a tombstone. */
static inline int64_t offset_of_entry(int64_t entry)
{
    return entry < 0 ? -1 - entry : entry;
}

/* These return a new reference, or NULL on error. The arguments of a call end at the first one that is NULL. */
#define BYTES(data, size) PyBytes_FromStringAndSize((const char *)(data), (Py_ssize_t)(size))
#define CALL(...) PyObject_CallFunctionObjArgs(__VA_ARGS__, NULL)
#define CALL_METHOD(...) PyObject_CallMethodObjArgs(__VA_ARGS__, NULL)

/* Create a NamedTuple as tuple.__new__(type, fields) does, which runs no Python code. Steals `fields`, which may be
 * NULL after an error. Returns a new reference, or NULL on error. */
static inline PyObject *new_named_tuple(PyObject *type, PyObject *fields)
{
    if (fields == NULL) {
        return NULL;
    }

    PyObject *named_tuple = NULL;
    PyObject *arguments = PyTuple_Pack(1, fields);
    if (arguments != NULL) {
        newfunc new_tuple = (newfunc)PyType_GetSlot(&PyTuple_Type, Py_tp_new);
        named_tuple = new_tuple((PyTypeObject *)type, arguments, NULL);
        Py_DECREF(arguments);
    }
    Py_DECREF(fields);
    return named_tuple;
}

/* The kinds of calls that counts() reports. */
enum Counter {
    CHECKS,
    LOOKUPS,
    RUNS,
    PAYLOADS,
    COMMITS,
    RECORDS,
    FLUSHES,
    SENDS,
    COUNTERS,
};

/* shared_page.Flushed: everything before `end` is on disk, after `count` flushes that took `took_us` in total. */
typedef struct {
    uint64_t end;
    uint64_t count;
    uint64_t took_us;
} Flushed;

/* module.c */
extern unsigned long long accepted[COUNTERS];
extern unsigned long long declined[COUNTERS];
extern PyObject *lmdb_error;

PyObject *decline(enum Counter counter);
PyObject *import_from(const char *module_name, const char *name);
bool check_argument_count(Py_ssize_t count, Py_ssize_t expected);
bool batch_digest(const uint8_t *fields, Slice payload, uint64_t *digest);
bool frame_chain(const uint8_t *header, const uint8_t *prefix, uint64_t digest, uint64_t position, uint64_t *chain);

/* kafka_v2.c */
bool is_utf8(const unsigned char *text, int64_t length);

/* objects.c */
bool to_integer(PyObject *object, int64_t *number);
bool locate_in_file(PyObject *open_segment, uint64_t position, int *fd, int64_t *file_offset);

/* positions.c */
volatile uint64_t *flush_words(PyObject *view);
bool read_flushed(PyObject *view, Flushed *flushed);
void merge_flushed(uint8_t *positions, Flushed flushed, uint64_t end);
bool copy_visible_positions(Slice row, PyObject *view, uint8_t *positions);

/* record.c */
uint32_t murmur2(const uint8_t *key, size_t size);

/* Each file has a table of the functions that it adds to the module. */
#define FASTCALL(function) {#function, (PyCFunction)(void (*)(void))function, METH_FASTCALL, "See _c.pyi."}
#define VARARGS(function) {#function, function, METH_VARARGS, "See _c.pyi."}

extern PyMethodDef builder_functions[];
extern PyMethodDef decoder_functions[];
extern PyMethodDef flush_functions[];
extern PyMethodDef frame_reader_functions[];
extern PyMethodDef index_reader_functions[];
extern PyMethodDef kafka_v2_functions[];
extern PyMethodDef key_reader_functions[];
extern PyMethodDef linux_functions[];
extern PyMethodDef operation_functions[];
extern PyMethodDef packer_functions[];
extern PyMethodDef positions_functions[];
extern PyMethodDef record_functions[];
extern PyMethodDef serializer_functions[];
