/* Topic.append after the serdes: TopicEncoder.encode_one, then Engine.commit_all, without the objects in between.
 *
 * It seals the record into a batch that lacks only its offset, takes the WRITE lock, and commits the batch. The flush
 * and the wake-ups that follow are Python's: Engine._finish. `append_atomically` takes the same path with several
 * records, each in a batch of its own.
 *
 * Functions return false on error, or to decline. They decline every invalid argument, which Python then reports. The
 * Commit owns all references.
 */
#include "commit.h"

enum {
    MAX_PAYLOAD_BYTES = 16 * 1024,
    MAX_ITEM_OVERHEAD = 3, /* a MessagePack tag, and a length of two bytes */
    RECORD_ARGUMENTS = 7,
    WRITE_ITEMS = 4, /* of api.framework.Write */
    MAX_RECORDS = 2, /* Each has its Payload on the stack. */
};

/* The payload of a native batch with one record (formats/records/native.py), while it is packed.
 *
 * The pack functions return nothing. They set `has_failed` if an item has the wrong type or does not fit. */
typedef struct {
    size_t size;
    size_t record_size; /* limits.record_size, which the topic limits */
    bool has_failed;
    uint8_t data[MAX_PAYLOAD_BYTES];
} Payload;

/* A record to append. It owns no reference. */
typedef struct {
    PyObject *encoder;

    /* The arguments of Topic.append. Each may be None. */
    PyObject *value;
    PyObject *key;
    PyObject *partition; /* seal_record() replaces it with the chosen partition */
    PyObject *headers;
    PyObject *timestamp_ms;
    PyObject *expected_end_offset;
    PyObject *expected_key_offset;

    /* seal_record() sets these. */
    PyObject *topic;
    PyObject *log_id;
    bool is_round_robin; /* whether the partition was chosen because it was next in turn */
    uint8_t fields[FIELDS_SIZE];
    Batch batch;
} Record;

/* A call of append_record() or append_records(). It owns no reference. */
typedef struct {
    PyObject *engine;
    PyObject *timeout;
    PyObject *operation; /* the Operation that gets the outcome, or NULL */
    Py_ssize_t count;
    Record *records;
    Payload *payloads; /* one for each record */
} Request;

/* Packing */

/* Add a MessagePack item: its tag, `size` as a number of `width` bytes, and then that many bytes of `data`. */
static void pack_item(Payload *payload, int tag, int width, const void *data, size_t size)
{
    if (MAX_ITEM_OVERHEAD + size > sizeof payload->data - payload->size) {
        payload->has_failed = true;
        return;
    }

    payload->data[payload->size++] = (uint8_t)tag;
    for (int byte = width - 1; byte >= 0; byte--) {
        payload->data[payload->size++] = (uint8_t)(size >> (8 * byte));
    }

    if (size > 0) {
        memcpy(payload->data + payload->size, data, size);
    }
    payload->size += size;
    payload->record_size += size;
}

/* Add nil, which stands for None, or for a column that has only default values. */
static void pack_nil(Payload *payload)
{
    pack_item(payload, TAG_NIL, 0, NULL, 0);
}

/* Begin an array of at most 15 items, which the caller adds next. */
static void pack_array(Payload *payload, Py_ssize_t count)
{
    if (count > TAG_FIXARRAY_LAST - TAG_FIXARRAY) {
        payload->has_failed = true;
        return;
    }
    pack_item(payload, TAG_FIXARRAY + (int)count, 0, NULL, 0);
}

/* Add a bytes object or None. */
static void pack_bytes(Payload *payload, PyObject *object)
{
    if (object == Py_None) {
        pack_nil(payload);
        return;
    }
    if (!PyBytes_CheckExact(object)) {
        payload->has_failed = true;
        return;
    }

    const char *data = PyBytes_AsString(object);
    size_t size = (size_t)PyBytes_Size(object);
    if (size <= UINT8_MAX) {
        pack_item(payload, TAG_BIN8, sizeof(uint8_t), data, size);
    } else {
        pack_item(payload, TAG_BIN16, sizeof(uint16_t), data, size);
    }
}

/* Add a str of at most 255 bytes. */
static void pack_string(Payload *payload, PyObject *object)
{
    if (!PyUnicode_CheckExact(object)) {
        payload->has_failed = true;
        return;
    }

    Py_ssize_t size;
    const char *text = PyUnicode_AsUTF8AndSize(object, &size);
    if (text == NULL) {
        /* The string has a lone surrogate, which the Python version reports. */
        PyErr_Clear();
        payload->has_failed = true;
    } else if (size <= TAG_FIXSTR_LAST - TAG_FIXSTR) {
        pack_item(payload, TAG_FIXSTR + (int)size, 0, text, (size_t)size);
    } else if (size <= UINT8_MAX) {
        pack_item(payload, TAG_STR8, sizeof(uint8_t), text, (size_t)size);
    } else {
        payload->has_failed = true;
    }
}

/* Add a header, which is a tuple of a name and a value. */
static void pack_header(Payload *payload, PyObject *header)
{
    if (!PyTuple_CheckExact(header) || PyTuple_Size(header) != HEADER_ITEMS) {
        payload->has_failed = true;
        return;
    }

    pack_array(payload, HEADER_ITEMS);
    pack_string(payload, PyTuple_GetItem(header, HEADER_NAME));
    pack_bytes(payload, PyTuple_GetItem(header, HEADER_VALUE));
    payload->record_size += MIN_HEADER_SIZE;
}

/* Add the column of headers, from a dict, a list, a tuple or None. An error sets `has_failed` too. */
static void pack_headers(Commit *commit, Payload *payload, PyObject *headers)
{
    if (headers == Py_None) {
        pack_nil(payload);
        return;
    }

    if (PyDict_CheckExact(headers)) {
        headers = own(commit, PyDict_Items(headers));
    }
    if (headers != NULL && PyList_CheckExact(headers)) {
        headers = own(commit, PyList_AsTuple(headers));
    }
    if (headers == NULL || !PyTuple_CheckExact(headers)) {
        payload->has_failed = true;
        return;
    }

    Py_ssize_t count = PyTuple_Size(headers);
    if (count == 0) {
        pack_nil(payload);
        return;
    }
    pack_array(payload, 1);
    pack_array(payload, count);
    for (Py_ssize_t index = 0; index < count && !payload->has_failed; index++) {
        pack_header(payload, PyTuple_GetItem(headers, index));
    }
}

/* Fill an uninitialized payload, as native.encode_one does. Each column is an array of one item, or nil. */
static void pack_record(Commit *commit, Payload *payload, const Record *record)
{
    payload->size = 0;
    payload->record_size = 0;
    payload->has_failed = false;
    pack_array(payload, COLUMNS);

    pack_array(payload, 1);
    pack_bytes(payload, record->value);

    if (record->key == Py_None) {
        pack_nil(payload);
    } else {
        pack_array(payload, 1);
        pack_bytes(payload, record->key);
    }
    if (payload->has_failed) {
        return;
    }

    pack_nil(payload); /* the timestamp deltas */
    pack_headers(commit, payload, record->headers);
    pack_nil(payload); /* the offset deltas */
}

/* Sealing */

/* Return the 32-bit MurmurHash2 of a key, with Kafka's seed, as partitioner.murmur2 does. */
uint32_t murmur2(const uint8_t *key, size_t size)
{
    const uint32_t seed = 0x9747B28C;
    const uint32_t multiplier = 0x5BD1E995;
    uint32_t hash = seed ^ (uint32_t)size;

    /* Mix in each little-endian word of four bytes, and then the bytes that remain. */
    uint32_t word = 0;
    for (size_t index = 0; index < size; index++) {
        word |= (uint32_t)key[index] << (8 * (index % 4));
        if (index % 4 == 3) {
            word *= multiplier;
            word ^= word >> 24;
            word *= multiplier;
            hash *= multiplier;
            hash ^= word;
            word = 0;
        }
    }
    if (size % 4 != 0) {
        hash ^= word;
        hash *= multiplier;
    }

    hash ^= hash >> 13;
    hash *= multiplier;
    hash ^= hash >> 15;
    return hash;
}

/* Convert an int. Declines another type, and a number below `minimum`. */
static bool to_integer_at_least(PyObject *object, int64_t minimum, int64_t *number)
{
    if (!to_integer(object, number)) {
        return false;
    }
    return *number >= minimum;
}

/* Choose the partition that the caller has named, or else that of the key, or else the next one in turn. The key must
 * be bytes or None. Declines a partition that does not exist. */
static bool choose_partition(Commit *commit, Record *record, int64_t partition_count, int64_t *partition)
{
    if (record->partition != Py_None) {
        if (!to_integer_at_least(record->partition, 0, partition)) {
            return false;
        }
        return *partition < partition_count;
    }
    if (partition_count == 1) {
        *partition = 0;
        return true;
    }
    if (record->expected_end_offset != Py_None) {
        /* The caller has not said which partition should end there. */
        return false;
    }

    if (record->key != Py_None) {
        uint32_t hash = murmur2((const uint8_t *)PyBytes_AsString(record->key), (size_t)PyBytes_Size(record->key));
        *partition = (hash & INT32_MAX) % partition_count;
        return true;
    }

    /* The encoder's turn advances only after the commit, because a call that declines must change nothing. */
    int64_t previous_partition;
    if (!get_integer(commit, record->encoder, NAME(TopicEncoder, _keyless_partition), &previous_partition)) {
        return false;
    }
    record->is_round_robin = true;
    *partition = (previous_partition + 1) % partition_count;
    return true;
}

/* Set the record's `partition` and `log_id`. Declines what choose_partition() declines. */
static bool choose_log(Commit *commit, Record *record)
{
    PyObject *log_ids = get_attribute(commit, record->topic, NAME(TopicState, log_ids));
    if (log_ids == NULL) {
        return false;
    }
    int64_t partition_count = PySequence_Size(log_ids);
    if (partition_count < 1) {
        return false;
    }

    int64_t partition;
    if (!choose_partition(commit, record, partition_count, &partition)) {
        return false;
    }
    record->partition = own(commit, PyLong_FromLongLong(partition));
    if (record->partition == NULL) {
        return false;
    }
    record->log_id = own(commit, PySequence_GetItem(log_ids, (Py_ssize_t)partition));
    return record->log_id != NULL;
}

/* Decline a timestamp that is further in the future than the topic allows (TopicEncoder.checked_timestamp). If the
 * topic's state is outdated, the commit declines the record later. */
static bool check_timestamp(Commit *commit, PyObject *topic, int64_t timestamp_ms)
{
    int64_t max_future_ms;
    if (!get_integer(commit, topic, NAME(TopicState, max_future_ms), &max_future_ms)) {
        return false;
    }
    if (timestamp_ms <= max_future_ms) {
        /* This always holds for a topic without a limit, whose appends therefore do not read the clock. */
        return true;
    }

    int64_t now_ns;
    if (!read_clock(commit, NAME(clock, wall_ns), &now_ns)) {
        return false;
    }
    return timestamp_ms - max_future_ms <= now_ns / NS_PER_MS;
}

/* Choose the caller's timestamp, or else the current time. Declines a negative timestamp even if it is not used. */
static bool choose_timestamp(Commit *commit, const Record *record, bool is_log_append_time, int64_t *timestamp_ms)
{
    if (record->timestamp_ms != Py_None) {
        if (!to_integer_at_least(record->timestamp_ms, 0, timestamp_ms)) {
            return false;
        }
        if (!is_log_append_time) {
            return check_timestamp(commit, record->topic, *timestamp_ms);
        }
    }

    int64_t now_ns;
    if (!read_clock(commit, NAME(clock, wall_ns), &now_ns)) {
        return false;
    }
    *timestamp_ms = now_ns / NS_PER_MS;
    return now_ns >= 0;
}

/* Set the record's `topic`, and read the encoder's *plan*: what it has derived from the topic's settings. Declines if
 * the topic compresses its batches, or if the plan is not for the current settings. A plan has no settings if the topic
 * does not accept the encoder's formats. */
static bool read_plan(Commit *commit, Record *record, int64_t *max_record_bytes, int64_t *attributes)
{
    PyObject *plan = get_attribute(commit, record->encoder, NAME(TopicEncoder, _plan));
    if (plan == NULL) {
        return false;
    }

    PyObject *settings;
    PyObject *max_bytes_object;
    PyObject *attributes_object;
    PyObject *codec;
    if (!PyArg_UnpackTuple(plan, "plan", PLAN_ITEMS, PLAN_ITEMS, &settings, &max_bytes_object, &attributes_object,
                           &codec)) {
        return false;
    }
    if (PyObject_IsTrue(codec) != 0) {
        return false;
    }

    record->topic = get_attribute(commit, record->encoder, NAME(TopicEncoder, state));
    if (get_attribute(commit, record->topic, NAME(TopicState, settings)) != settings) {
        return false;
    }
    if (!to_integer(max_bytes_object, max_record_bytes)) {
        return false;
    }
    return to_integer(attributes_object, attributes);
}

/* Set the record's `fields` and `batch`, as envelope.seal_one does. Returns false on error. */
static bool seal_batch(Record *record, Slice payload, int64_t attributes, int64_t timestamp_ms)
{
    uint8_t *fields = record->fields;
    store16(fields + FIELDS_AT_ATTRIBUTES, (uint16_t)attributes);
    store32(fields + FIELDS_AT_LAST_OFFSET_DELTA, 0);
    store64(fields + FIELDS_AT_BASE_TIMESTAMP, (uint64_t)timestamp_ms);
    store64(fields + FIELDS_AT_MAX_TIMESTAMP, (uint64_t)timestamp_ms);
    store64(fields + FIELDS_AT_PRODUCER_ID, (uint64_t)NO_PRODUCER);
    store16(fields + FIELDS_AT_PRODUCER_EPOCH, (uint16_t)NO_PRODUCER);
    store32(fields + FIELDS_AT_BASE_SEQUENCE, (uint32_t)NO_PRODUCER);
    store32(fields + FIELDS_AT_COUNT, 1);

    uint64_t digest;
    if (!batch_digest(fields, payload, &digest)) {
        return false;
    }

    record->batch = (Batch){
        .magic = MAGIC_NATIVE,
        .checksum = (uint32_t)digest,
        .fields = fields,
        .payload = payload,
        .digest = digest,
        .count = 1,
        .max_timestamp = timestamp_ms,
        .producer_id = NO_PRODUCER,
    };
    return true;
}

/* Validate the record, choose its log, and seal it, as TopicEncoder.encode_one does. The batch points into `payload`.
 * Declines a record that is invalid, or too large for a Payload. */
static bool seal_record(Commit *commit, Record *record, Payload *payload)
{
    int64_t max_record_bytes;
    int64_t attributes;
    if (!read_plan(commit, record, &max_record_bytes, &attributes)) {
        return false;
    }
    if (record->key == Py_None) {
        /* A compacted topic requires a key. */
        if (get_attribute(commit, record->topic, NAME(TopicState, is_compacted)) != Py_False) {
            return false;
        }
    }

    /* Packing also checks the key's type, on which choose_log() relies. */
    pack_record(commit, payload, record);
    if (payload->has_failed || (int64_t)payload->record_size > max_record_bytes) {
        return false;
    }
    if (!choose_log(commit, record)) {
        return false;
    }

    /* LOG_APPEND_TIME_BIT is the only attribute that a plan can have. */
    bool is_log_append_time = attributes != 0;
    int64_t timestamp_ms;
    if (!choose_timestamp(commit, record, is_log_append_time, &timestamp_ms)) {
        return false;
    }
    return seal_batch(record, (Slice){payload->data, payload->size}, attributes, timestamp_ms);
}

/* Committing */

/* Set the commit's `committer` and `fixed`. Declines if the engine is not ready for writes. */
static bool find_committer(Commit *commit, PyObject *engine)
{
    if (get_attribute(commit, engine, NAME(Engine, _is_ready)) != Py_True) {
        return false;
    }
    commit->committer = get_attribute(commit, engine, NAME(Engine, committer));
    commit->fixed = get_attribute(commit, commit->committer, NAME(Committer, fixed));
    return commit->fixed != NULL;
}

/* Return whether Engine.commit_all and Committer.submit would go straight to the append. Returns false on error too. */
static bool can_append_now(Commit *commit, PyObject *timeout)
{
    /* Queued operations come first, and a stopped process that pins the index's pages must be waited for. */
    if (PyObject_IsTrue(fixed(commit, FIXED_QUEUE)) != 0) {
        return false;
    }
    if (get_attribute(commit, commit->committer, NAME(Committer, _stopped_reader)) != Py_None) {
        return false;
    }

    /* Python refuses a call that interrupts a flush or a read of its own thread, as a signal handler can. */
    if (own(commit, PyObject_CallNoArgs(fixed(commit, FIXED_IS_FLUSHING))) != Py_False) {
        return false;
    }
    if (own(commit, PyObject_CallNoArgs(fixed(commit, FIXED_IS_READING))) != Py_False) {
        return false;
    }

    /* A timeout of None does not mean "forever" here. The caller is an event loop, which must not wait for a flush. */
    if (timeout == Py_None) {
        return get_attribute(commit, commit->committer, NAME(Committer, publishes_at_once)) == Py_True;
    }
    return true;
}

/* Decline if the record has an `expected_key_offset` that is invalid or does not hold. */
static bool check_key_offset(Commit *commit, const Record *record)
{
    if (record->expected_key_offset == Py_None) {
        return true;
    }
    if (record->key == Py_None) {
        return false;
    }

    int64_t expected_offset;
    if (!to_integer_at_least(record->expected_key_offset, NO_RECORD, &expected_offset)) {
        return false;
    }
    return check_expectation(commit, record->topic, record->log_id, record->key, expected_offset);
}

/* Set the `offsets` of the request's operation, and commit. Returns false on error, as end_commit() does. */
static bool end_commit_with_outcome(Commit *commit, const Request *request)
{
    PyObject *offsets = own(commit, PyList_New(0));
    if (!set_attribute(request->operation, NAME(Operation, offsets), offsets)) {
        return false;
    }
    for (Py_ssize_t index = 0; index < request->count; index++) {
        PyObject *offset = own(commit, PyLong_FromLongLong(request->records[index].batch.base_offset));
        if (offset == NULL || PyList_Append(offsets, offset) < 0) {
            return false;
        }
    }

    PyObject *operations = own(commit, PyTuple_Pack(1, request->operation));
    if (operations == NULL) {
        return false;
    }
    return end_commit(commit, operations);
}

/* Commit the sealed records atomically. The caller holds WRITE, and calls abort_commit() if this returns false. */
static bool commit_records(Commit *commit, const Request *request)
{
    if (!begin_commit(commit)) {
        return false;
    }
    int64_t room;
    if (!begin_operation(commit, &room)) {
        return false;
    }

    int owned_before = commit->owned_count;
    for (Py_ssize_t index = 0; index < request->count; index++) {
        if (!check_key_offset(commit, &request->records[index])) {
            return false;
        }
        release_owned(commit, owned_before);
    }
    for (Py_ssize_t index = 0; index < request->count; index++) {
        Record *record = &request->records[index];
        bool ends_operation = index == request->count - 1;
        if (!add_batch(commit, &record->batch, record->topic, record->log_id, record->expected_end_offset,
                       ends_operation, &room)) {
            return false;
        }
        release_owned(commit, owned_before);
    }

    if (request->operation != NULL) {
        return end_commit_with_outcome(commit, request);
    }
    return end_commit(commit, NULL);
}

/* Seal the records, and commit them under WRITE. `commit->is_committed` has the outcome. Either way, an exception may
 * be set. */
static void try_append(Commit *commit, const Request *request)
{
    if (!find_committer(commit, request->engine)) {
        return;
    }
    if (!can_append_now(commit, request->timeout)) {
        return;
    }
    for (Py_ssize_t index = 0; index < request->count; index++) {
        if (!seal_record(commit, &request->records[index], &request->payloads[index])) {
            return;
        }
    }

    PyObject *write_lock = fixed(commit, FIXED_WRITE_LOCK);
    if (!acquire_lock(commit, write_lock, request->timeout)) {
        return;
    }
    if (!commit_records(commit, request)) {
        abort_commit(commit);
    }
    release_lock(write_lock);
}

/* Advance the encoders' turns, and call Engine._finish, which flushes up to position `end`, now or later, and wakes the
 * readers. Returns false on error, including one that is already set. */
static bool publish_records(Commit *commit, const Request *request, PyObject *end)
{
    if (PyErr_Occurred()) {
        return false;
    }
    PyObject *log_ids = own(commit, PyTuple_New(request->count));
    if (log_ids == NULL) {
        return false;
    }

    for (Py_ssize_t index = 0; index < request->count; index++) {
        const Record *record = &request->records[index];
        if (PyTuple_SetItem(log_ids, index, Py_NewRef(record->log_id)) < 0) {
            return false;
        }
        if (record->is_round_robin) {
            if (!set_attribute(record->encoder, NAME(TopicEncoder, _keyless_partition), record->partition)) {
                return false;
            }
        }
    }
    return own(commit, CALL_METHOD(request->engine, NAME(Engine, _finish), end, log_ids, request->timeout)) != NULL;
}

/* Publish the committed records. Returns false on error. */
static bool finish_append(Commit *commit, const Request *request)
{
    accepted[RECORDS]++;
    PyObject *end = own(commit, PyLong_FromUnsignedLongLong(load64(commit->positions + POSITIONS_AT_TAIL)));
    if (!publish_records(commit, request, end)) {
        /* The records are committed, so they must become visible even though this call raises an exception. */
        call_finally(request->engine, NAME(Engine, _publish_later), end);
        return false;
    }
    return true;
}

/* Return a new reference to the RecordMetadata of a committed record, or NULL on error. */
static PyObject *new_metadata(Commit *commit, PyObject *metadata_type, const Record *record)
{
    PyObject *topic_name = get_attribute(commit, record->topic, NAME(TopicState, name));
    if (topic_name == NULL) {
        return NULL;
    }
    PyObject *offset = own(commit, PyLong_FromLongLong(record->batch.base_offset));
    if (offset == NULL) {
        return NULL;
    }
    PyObject *timestamp_ms = own(commit, PyLong_FromLongLong(record->batch.max_timestamp));
    if (timestamp_ms == NULL) {
        return NULL;
    }
    return new_named_tuple(metadata_type, PyTuple_Pack(4, topic_name, record->partition, offset, timestamp_ms));
}

/* _c.append_record(). Returns a new reference to a RecordMetadata, or to None if it declines, or NULL on error. */
static PyObject *append_record(PyObject *Py_UNUSED(module), PyObject *const *arguments, Py_ssize_t count)
{
    if (!check_argument_count(count, 5)) {
        return NULL;
    }
    PyObject *metadata_type = arguments[1];
    Record record = {.encoder = arguments[2]};
    PyObject *record_tuple = arguments[3];
    if (!PyArg_UnpackTuple(record_tuple, "record", RECORD_ARGUMENTS, RECORD_ARGUMENTS, &record.value, &record.key,
                           &record.partition, &record.headers, &record.timestamp_ms, &record.expected_end_offset,
                           &record.expected_key_offset)) {
        return NULL;
    }

    Commit commit = {0};
    Payload payload; /* An initializer would zero its whole buffer for every record. */
    Request request = {
        .engine = arguments[0],
        .timeout = arguments[4],
        .count = 1,
        .records = &record,
        .payloads = &payload,
    };
    try_append(&commit, &request);

    PyObject *result = NULL;
    if (!commit.is_committed) {
        result = decline(RECORDS);
    } else if (finish_append(&commit, &request)) {
        result = new_metadata(&commit, metadata_type, &record);
    }
    release_owned(&commit, 0);
    return result;
}

/* Set the request's records from a tuple of api.framework.Write. Declines none, and more than MAX_RECORDS. */
static bool unpack_writes(Commit *commit, PyObject *writes, Request *request)
{
    request->count = PyTuple_Size(writes);
    if (request->count < 1 || request->count > MAX_RECORDS) {
        return false;
    }
    PyObject *partition = own(commit, PyLong_FromLong(0));
    if (partition == NULL) {
        return false;
    }

    for (Py_ssize_t index = 0; index < request->count; index++) {
        Record *record = &request->records[index];
        *record = (Record){
            .partition = partition,
            .headers = Py_None,
            .timestamp_ms = Py_None,
            .expected_end_offset = Py_None,
        };
        PyObject *topic;
        if (!PyArg_UnpackTuple(PyTuple_GetItem(writes, index), "write", WRITE_ITEMS, WRITE_ITEMS, &topic, &record->key,
                               &record->value, &record->expected_key_offset)) {
            return false;
        }
        record->encoder = get_attribute(commit, topic, NAME(Topic, _encoder));
        if (record->encoder == NULL) {
            return false;
        }
    }
    return true;
}

/* _c.append_records(). Returns a new reference to True, or to None if it declines, or NULL on error. */
static PyObject *append_records(PyObject *Py_UNUSED(module), PyObject *const *arguments, Py_ssize_t count)
{
    if (!check_argument_count(count, 4)) {
        return NULL;
    }
    Record records[MAX_RECORDS];
    Payload payloads[MAX_RECORDS];
    Request request = {
        .engine = arguments[0],
        .operation = arguments[1],
        .timeout = arguments[3],
        .records = records,
        .payloads = payloads,
    };
    PyObject *writes = arguments[2];

    Commit commit = {0};
    if (unpack_writes(&commit, writes, &request)) {
        try_append(&commit, &request);
    }

    PyObject *result = NULL;
    if (!commit.is_committed) {
        result = decline(RECORDS);
    } else if (finish_append(&commit, &request)) {
        result = Py_NewRef(Py_True);
    }
    release_owned(&commit, 0);
    return result;
}

PyMethodDef record_functions[] = {
    FASTCALL(append_record),
    FASTCALL(append_records),
    {0},
};
