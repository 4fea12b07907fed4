/* Topic.append after the serdes: TopicEncoder.one, and then Engine.commit_all, without the objects in between.
 *
 * It takes the same lock objects as ProcessLock.holding. What follows the commit is Python's: Engine._finish.
 */
#include "commit.h"

/* A native payload of one record. `size` is limits.record_size. */
typedef struct {
    size_t used, size;
    uint8_t data[16384];
} Payload;

/* Add a MessagePack type, a length of `width` bytes, and the data, if it is not NULL. */
static bool pack(Payload *payload, int type, int width, const void *data, size_t length)
{
    size_t size = data ? length : 0;
    if (size + 3 > sizeof payload->data - payload->used)
        return false;
    payload->data[payload->used++] = (uint8_t)type;
    while (width--)
        payload->data[payload->used++] = (uint8_t)(length >> 8 * width);
    if (size)
        memcpy(payload->data + payload->used, data, size);
    payload->used += size, payload->size += size;
    return true;
}

#define NIL(payload) pack(payload, 0xC0, 0, NULL, 0)
#define ARRAY(payload, count) ((count) < 16 && pack(payload, 0x90 + (int)(count), 0, NULL, 0))

static bool pack_bytes(Payload *payload, PyObject *object)
{
    if (!PyBytes_CheckExact(object))
        return object == Py_None && NIL(payload);
    size_t size = (size_t)PyBytes_Size(object);
    return pack(payload, size < 256 ? 0xC4 : 0xC5, size < 256 ? 1 : 2, PyBytes_AsString(object), size);
}

/* encoder.header_tuple, as a column. */
static bool pack_headers(Commit *commit, Payload *payload, PyObject *headers)
{
    if (PyDict_CheckExact(headers))
        headers = own(commit, PyDict_Items(headers));
    if (headers && PyList_CheckExact(headers))
        headers = own(commit, PyList_AsTuple(headers));
    if (!headers || !PyTuple_CheckExact(headers))
        return headers == Py_None && NIL(payload);
    Py_ssize_t count = PyTuple_Size(headers), size;
    if (!count || !ARRAY(payload, 1) || !ARRAY(payload, count))
        return !count && NIL(payload);
    for (Py_ssize_t index = 0; index < count; index++) {
        PyObject *pair = PyTuple_GetItem(headers, index);
        if (!PyTuple_CheckExact(pair) || PyTuple_Size(pair) != 2 || !PyUnicode_CheckExact(PyTuple_GetItem(pair, 0)))
            return false;
        const char *name = PyUnicode_AsUTF8AndSize(PyTuple_GetItem(pair, 0), &size);
        PyErr_Clear(); /* of a lone surrogate */
        if (!name || size > 255 || !ARRAY(payload, 2))
            return false;
        if (!pack(payload, size < 32 ? 0xA0 + (int)size : 0xD9, size >= 32, name, (size_t)size) ||
            !pack_bytes(payload, PyTuple_GetItem(pair, 1)))
            return false;
        payload->size += 2;
    }
    return true;
}

/* partitioner.murmur2 */
static uint32_t murmur2(const uint8_t *key, size_t size)
{
    const uint32_t multiplier = 0x5BD1E995;
    uint32_t state = 0x9747B28C ^ (uint32_t)size, word = 0;
    for (size_t at = 0; at < size; at++) {
        word |= (uint32_t)key[at] << 8 * (at % 4);
        if (at % 4 == 3) {
            word *= multiplier;
            state = state * multiplier ^ (word ^ word >> 24) * multiplier;
            word = 0;
        }
    }
    if (size % 4)
        state = (state ^ word) * multiplier;
    state = (state ^ state >> 13) * multiplier;
    return state ^ state >> 15;
}

/* The arguments of append_record(), and what it derives from them. */
typedef struct {
    PyObject *engine, *metadata_type, *encoder, *value, *key, *partition, *headers, *timestamp, *expected_end,
        *expected_key, *timeout;
    PyObject *topic, *log;
    bool takes_turn;
    uint8_t fields[BATCH_FIELDS];
    Batch batch;
} Record;

static bool is_at_least(PyObject *object, int64_t least, int64_t *number)
{
    return to_integer(object, number) && *number >= least;
}

static bool choose_partition(Commit *commit, Record *record)
{
    PyObject *log_ids = attribute(commit, record->topic, names.log_ids);
    int64_t count = log_ids ? PySequence_Size(log_ids) : 0, number = 0;
    if (record->partition != Py_None) {
        if (!is_at_least(record->partition, 0, &number) || number >= count)
            return false;
    } else if (count < 1 || (count > 1 && record->expected_end != Py_None)) {
        return false;
    } else if (count > 1 && record->key != Py_None) {
        number =
            (murmur2((uint8_t *)PyBytes_AsString(record->key), (size_t)PyBytes_Size(record->key)) & INT32_MAX) % count;
    } else if ((record->takes_turn = count > 1)) {
        if (!to_integer(attribute(commit, record->encoder, names._keyless_partition), &number))
            return false;
        number = (number + 1) % count;
    }
    return (record->partition = own(commit, PyLong_FromLongLong(number))) &&
           (record->log = own(commit, PySequence_GetItem(log_ids, (Py_ssize_t)number)));
}

/* TopicEncoder.checked_timestamp. If the topic's state is outdated, the commit declines the record later. */
static bool allows_timestamp(Commit *commit, PyObject *topic, int64_t timestamp_ms)
{
    int64_t max_future_ms, now_ns;
    if (!to_integer(attribute(commit, topic, names.max_future_ms), &max_future_ms))
        return false;
    if (timestamp_ms <= max_future_ms) /* as without a limit, so the clock need not be read */
        return true;
    if (!to_integer(call(commit, FIXED(CLOCK), names.wall_ns), &now_ns))
        return false;
    return timestamp_ms - max_future_ms <= now_ns / 1000000;
}

/* TopicEncoder.one */
static bool seal(Commit *commit, Record *record, Payload *payload)
{
    PyObject *plan = attribute(commit, record->encoder, names._plan), *settings, *limit, *flags, *codec;
    int64_t max_bytes, attributes, timestamp = 0;
    uint64_t digest;
    if (!plan || !PyArg_UnpackTuple(plan, "plan", 4, 4, &settings, &limit, &flags, &codec) || PyObject_IsTrue(codec))
        return false;
    record->topic = attribute(commit, record->encoder, names.state);
    if (attribute(commit, record->topic, names.settings) != settings || !to_integer(limit, &max_bytes) ||
        !to_integer(flags, &attributes))
        return false;
    if (record->key == Py_None && attribute(commit, record->topic, names.is_compacted) != Py_False)
        return false;
    if (!ARRAY(payload, 5) || !ARRAY(payload, 1) || !pack_bytes(payload, record->value) ||
        !(record->key == Py_None || ARRAY(payload, 1)) || !pack_bytes(payload, record->key) || !NIL(payload) ||
        !pack_headers(commit, payload, record->headers) || !NIL(payload) || (int64_t)payload->size > max_bytes)
        return false;
    if (!choose_partition(commit, record) ||
        (record->timestamp != Py_None && !is_at_least(record->timestamp, 0, &timestamp)))
        return false;
    if (record->timestamp == Py_None || attributes) {
        if (!to_integer(call(commit, FIXED(CLOCK), names.wall_ns), &timestamp) || timestamp < 0)
            return false;
        timestamp /= 1000000;
    } else if (!allows_timestamp(commit, record->topic, timestamp)) {
        return false;
    }
    uint8_t *fields = record->fields;
    fields[1] = (uint8_t)attributes, fields[39] = 1; /* the count */
    store64(fields + 6, (uint64_t)timestamp);
    store64(fields + 14, (uint64_t)timestamp);
    memset(fields + 22, 0xFF, 14); /* no producer */
    if (!xxh3(fields, BATCH_FIELDS, 0, &digest) || !xxh3(payload->data, payload->used, digest, &digest))
        return false;
    record->batch = (Batch){.magic = MAGIC_NATIVE,
                            .checksum = (uint32_t)digest,
                            .fields = fields,
                            .digest = digest,
                            .count = 1,
                            .payload = {payload->data, payload->used},
                            .max_timestamp = timestamp,
                            .producer_id = -1};
    return true;
}

/* Committer._append_some, under WRITE. */
static bool append_locked(Commit *commit, Record *record)
{
    int64_t room, expected;
    if (!begin_commit(commit) || !begin_operation(commit, &room))
        return false;
    if (record->expected_key != Py_None &&
        !(record->key != Py_None && is_at_least(record->expected_key, -1, &expected) &&
          is_met(commit, record->topic, record->log, record->key, expected)))
        return false;
    return add_batch(commit, &record->batch, record->topic, record->log, record->expected_end, true, &room) &&
           end_commit(commit, NULL);
}

/* The checks of Engine.commit_all and Committer.submit. With a timeout of None, the call must not have to wait. */
static bool is_quiet(Commit *commit, Record *record)
{
    PyObject *committer = commit->committer;
    return !PyObject_IsTrue(FIXED(QUEUE)) && attribute(commit, committer, names._stopped_reader) == Py_None &&
           own(commit, PyObject_CallNoArgs(FIXED(IS_FLUSHING))) == Py_False &&
           own(commit, PyObject_CallNoArgs(FIXED(IS_READING))) == Py_False &&
           (record->timeout != Py_None || attribute(commit, committer, names.publishes_at_once) == Py_True);
}

/* Engine._finish, and the RecordMetadata. */
static PyObject *finish(Commit *commit, Record *record)
{
    PyObject *end = own(commit, PyLong_FromUnsignedLongLong(FIELD(commit->positions, AT_TAIL))), *logs, *name, *offset,
             *timestamp;
    if (PyErr_Occurred() ||
        (record->takes_turn && !set(record->encoder, names._keyless_partition, record->partition)) ||
        !(logs = own(commit, PyTuple_Pack(1, record->log))) ||
        !own(commit, CALL_METHOD(record->engine, names._finish, end, logs, record->timeout))) {
        call_finally(record->engine, names._publish_later, end);
        return NULL;
    }
    if (!(name = attribute(commit, record->topic, names.name)) ||
        !(offset = own(commit, PyLong_FromLongLong(record->batch.offset))) ||
        !(timestamp = own(commit, PyLong_FromLongLong(record->batch.max_timestamp))))
        return NULL;
    return new_named(record->metadata_type, PyTuple_Pack(4, name, record->partition, offset, timestamp));
}

static PyObject *append_record(PyObject *Py_UNUSED(module), PyObject *const *given, Py_ssize_t count)
{
    if (!has_arguments(count, 5))
        return NULL;
    Record record = {.engine = given[0], .metadata_type = given[1], .encoder = given[2], .timeout = given[4]};
    if (!PyArg_UnpackTuple(given[3], "record", 7, 7, &record.value, &record.key, &record.partition, &record.headers,
                           &record.timestamp, &record.expected_end, &record.expected_key))
        return NULL;
    Commit state = {0}, *commit = &state;
    Payload payload;
    payload.used = payload.size = 0;
    if (attribute(commit, record.engine, names._is_ready) == Py_True &&
        (commit->committer = attribute(commit, record.engine, names.committer)) &&
        (commit->fixed = attribute(commit, commit->committer, names.fixed)) && is_quiet(commit, &record) &&
        seal(commit, &record, &payload) && acquire(commit, FIXED(WRITE_LOCK), record.timeout)) {
        if (!append_locked(commit, &record))
            abort_commit(commit);
        unlock(FIXED(WRITE_LOCK));
    }
    PyObject *result = commit->is_committed ? finish(commit, &record) : decline(RECORDS);
    accepted[RECORDS] += commit->is_committed;
    release(commit, 0);
    return result;
}

PyMethodDef record_functions[] = {FASTCALL(append_record), {0}};
