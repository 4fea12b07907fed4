/* What the files of the accelerator share. __init__.py has its rules, and _c.pyi describes its functions.
 *
 * It uses standard C, except in linux.c, and Python's limited API. It calls LMDB, XXH3 and zstd through Python.
 */
#define PY_SSIZE_T_CLEAN
#define Py_LIMITED_API 0x030B0000
#include <Python.h>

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

/* All numbers on disk are big-endian. */
static inline uint32_t load32(const uint8_t *at)
{
    return (uint32_t)at[0] << 24 | (uint32_t)at[1] << 16 | (uint32_t)at[2] << 8 | at[3];
}

static inline uint64_t load64(const uint8_t *at) { return (uint64_t)load32(at) << 32 | load32(at + 4); }

static inline void store32(uint8_t *at, uint32_t number)
{
    at[0] = (uint8_t)(number >> 24), at[1] = (uint8_t)(number >> 16), at[2] = (uint8_t)(number >> 8),
    at[3] = (uint8_t)number;
}

static inline void store64(uint8_t *at, uint64_t number)
{
    store32(at, (uint32_t)(number >> 32));
    store32(at + 4, (uint32_t)number);
}

static inline void add64(uint8_t *at, uint64_t number) { store64(at, load64(at) + number); }

/* The format: journal/frame.py, records/envelope.py, and the tables and the row of positions in index/index.py. */
enum { FRAME_HEAD = 40, BATCH_PREFIX = 21, BATCH_FIELDS = 40, BATCH_HEAD = 61, MAGIC_NATIVE = 107 };
enum { CODEC_BITS = 0x07, LOG_APPEND_TIME_BIT = 0x08, TRANSACTION_BITS = 0x30 };
/* clang-format off */
enum { T_LOGS = 1, T_BATCHES = 5, T_PRODUCERS = 6, T_POSITIONS = 7, T_KEYS = 11, T_CHANGED = 14, T_HISTORY = 20,
       LOG_KEY = 5 };
enum { AT_TAIL = 0, AT_CHAIN = 8, AT_DURABLE = 16, AT_PUBLISHED = 24, AT_FLUSH_FAILED = 32, AT_ERA = 33,
       AT_CATALOG = 37, AT_SEGMENT_SIZE = 45, AT_SPARE_SIZE = 53, AT_COMMITS = 61, AT_BATCHES = 69, AT_RECORDS = 77,
       AT_BYTES = 85, AT_FLUSHES = 93, AT_FLUSH_US = 101, POSITIONS_SIZE = 109 };
/* clang-format on */

#define FIELD(row, at) ((unsigned long long)load64((row) + (at)))
#define BYTES(data, size) PyBytes_FromStringAndSize((const char *)(data), (Py_ssize_t)(size))
#define CALL(...) PyObject_CallFunctionObjArgs(__VA_ARGS__, NULL)
#define CALL_METHOD(...) PyObject_CallMethodObjArgs(__VA_ARGS__, NULL)
#define FASTCALL(function) {#function, (PyCFunction)(void (*)(void))function, METH_FASTCALL, "See _c.pyi."}

/* The names of attributes and methods, as interned strings: `names.get`. */
#define NAMES(X) \
    X(_changes) X(_checked) X(_file) X(_files) X(_finish) X(_flush) X(_is_ready) X(_keyless_partition) X(_last_ns) \
    X(_linked) X(_next) X(_plan) X(_plan_maintenance) X(_publish_later) X(_pwritev) X(_settings_epoch) \
    X(_stopped_reader) X(_write_frames) X(abort) X(appends) X(awake_ns) X(begin) X(commit) X(committer) X(cursor) \
    X(decide) X(end) X(epoch) X(error) X(expectations) X(fd) X(fixed) X(get) X(has_append_rules) X(id) X(is_closed) \
    X(is_compacted) X(is_done) X(is_held) X(item) X(key_index) X(last) X(leadership) X(log_ids) X(max_future_ms) \
    X(name) X(next) X(offsets) X(on_fault_point) X(prev) X(publishes_at_once) X(put) X(root) X(segments) X(set_range) \
    X(settings) X(state) X(fault_point) X(take) X(wall_ns) X(write)

#define NAME_FIELD(name) PyObject *name;
extern struct Names {
    NAMES(NAME_FIELD)
} names;

/* How often each kind of call was accepted and declined. */
enum Counter { CHECKS, LOOKUPS, RUNS, COMMITS, RECORDS, FLUSHES, COUNTERS };
extern unsigned long long accepted[COUNTERS], declined[COUNTERS];

/* module.c. A function that returns false or NULL has set an exception. */
PyObject *decline(enum Counter counter);
bool has_arguments(Py_ssize_t count, Py_ssize_t expected);
bool xxh3(const uint8_t *data, size_t size, uint64_t seed, uint64_t *digest);

bool chain_of(const uint8_t *head, const uint8_t *prefix, uint64_t digest, uint64_t position, uint64_t *chain);
extern PyObject *lmdb_error;

/* tuple.__new__(type, fields), for a NamedTuple. It takes over `fields`, which may be NULL after an error. */
static inline PyObject *new_named(PyObject *type, PyObject *fields)
{
    PyObject *arguments = fields ? PyTuple_Pack(1, fields) : NULL;
    newfunc new_tuple = (newfunc)PyType_GetSlot(&PyTuple_Type, Py_tp_new);
    PyObject *named = arguments ? new_tuple((PyTypeObject *)type, arguments, NULL) : NULL;
    Py_XDECREF(arguments);
    Py_XDECREF(fields);
    return named;
}

/* Some bytes. With `at` NULL, it stands for msgpack's nil. */
typedef struct {
    const uint8_t *at;
    size_t size;
} Slice;

#include "msgpack.h"

/* kafka_v2.c */
bool is_utf8(const unsigned char *text, int64_t length);

/* positions.c */
typedef struct {
    uint64_t end, count, took_us;
} Flushed;

enum { FLUSH_COUNT, FLUSH_TOOK, FLUSH_DUE, FLUSH_ENDS, FLUSH_WORD_COUNT = 7 };
#define FLUSH_CHECK 0x9E3779B97F4A7C15u

volatile uint64_t *flush_words(PyObject *view);
bool read_flushed(PyObject *view, Flushed *flushed);
bool visible_row(Slice stored, PyObject *view, uint8_t *row);
void merge_flushed(uint8_t *positions, Flushed flushed, uint64_t end);

/* The functions of each file. */
extern PyMethodDef kafka_v2_functions[], operation_functions[], record_functions[], flush_functions[],
    positions_functions[], linux_functions[], decoder_functions[], frame_reader_functions[], index_reader_functions[],
    key_reader_functions[];
