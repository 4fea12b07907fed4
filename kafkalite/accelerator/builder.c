/* Adds a plain record to an open batch (api/writing/builder.py), as the rest of Producer.send and Transaction._add do.
 *
 * Between checking that a batch is not sealed and adding the row, no Python code runs, not even the garbage collector.
 */
#include "accelerator.h"

/* The arguments of add_record(), followed by the further ones of add_to_transaction(). */
enum {
    ARGUMENT_BUILDER,
    ARGUMENT_PARTITION_COUNT,
    ARGUMENT_VALUE,
    ARGUMENT_KEY,
    RECORD_ARGUMENTS,

    ARGUMENT_VIEWS = RECORD_ARGUMENTS,
    ARGUMENT_BATCHES,
    TRANSACTION_ARGUMENTS,
};

/* One call. Its references are borrowed. */
typedef struct {
    PyObject *builder;
    PyObject *objects; /* BatchBuilder.fixed */
    PyObject *value;
    PyObject *key;
    int64_t partition_count;
    int64_t size; /* what the record adds to its batch */

    /* These are NULL for a producer. */
    PyObject *transaction_views;
    PyObject *transaction_batches;
} Send;

static PyObject *builder_object(const Send *send, int index)
{
    return PyTuple_GetItem(send->objects, index);
}

/* Read an attribute that is an integer. Returns false to decline. */
static bool read_size(PyObject *object, Slot *slot, int64_t *size)
{
    return to_integer(read_slot(object, slot), size);
}

/* Set an attribute that read_size() has read. Returns false on error. */
static bool write_size(PyObject *object, Slot *slot, int64_t size)
{
    PyObject *value = PyLong_FromLongLong(size);
    bool is_written = value != NULL && write_slot(object, slot, value);
    Py_XDECREF(value);
    return is_written;
}

/* Add the length of a key or a value to `size`. Declines anything but bytes and None. */
static bool add_length(PyObject *data, int64_t *size)
{
    if (!PyBytes_CheckExact(data)) {
        return data == Py_None;
    }
    *size += Py_SIZE(data);
    return true;
}

/* Set the record's `size`. Declines a record that may be too large, or that lacks a required key. */
static bool check_record(Send *send)
{
    if (!to_integer(builder_object(send, BUILDER_RECORD_OVERHEAD), &send->size)) {
        return false;
    }
    if (!add_length(send->value, &send->size) || !add_length(send->key, &send->size)) {
        return false;
    }

    PyObject *topic = builder_object(send, BUILDER_TOPIC);
    int64_t max_bytes;
    if (!read_size(topic, SLOT(TopicState, max_record_bytes), &max_bytes) || send->size > max_bytes) {
        return false;
    }
    return send->key != Py_None || read_slot(topic, SLOT(TopicState, is_compacted)) == Py_False;
}

/* Return a new reference to the record's partition, or to None if that is yet to be chosen, or NULL on error. */
static PyObject *partition_of(const Send *send)
{
    if (send->partition_count <= 1) {
        return PyLong_FromLong(0);
    }
    if (send->key == Py_None) {
        return Py_XNewRef(read_slot(send->builder, SLOT(BatchBuilder, _sticky_partition)));
    }
    uint32_t hash = murmur2((const uint8_t *)PyBytes_AsString(send->key), (size_t)Py_SIZE(send->key));
    return PyLong_FromLongLong((hash & INT32_MAX) % send->partition_count);
}

/* Return a new reference to the record's open batch. Declines if there is none, or if its records have owners. */
static PyObject *find_batch(const Send *send)
{
    PyObject *partition = partition_of(send);
    if (partition == NULL) {
        return NULL;
    }
    PyObject *batch = PyDict_GetItemWithError(builder_object(send, BUILDER_OPEN), partition);
    Py_DECREF(partition);

    if (batch == NULL || read_slot(batch, SLOT(PendingBatch, owners)) != Py_None) {
        return NULL;
    }
    return Py_NewRef(batch);
}

/* Return a new reference to clock.now_ms(). Declines a time that is not positive, which a writer may refuse. */
static PyObject *new_timestamp(const Send *send)
{
    /* The records of one millisecond share an object. The GIL protects these two. */
    static PyObject *last_timestamp;
    static int64_t last_ms;

    PyObject *time = CALL_METHOD(builder_object(send, BUILDER_CLOCK), NAME(clock, wall_ns));
    int64_t now_ns;
    bool is_read = to_integer(time, &now_ns);
    Py_XDECREF(time);
    if (!is_read || now_ns < NS_PER_MS) {
        return NULL;
    }

    int64_t now_ms = now_ns / NS_PER_MS;
    if (last_timestamp == NULL || now_ms != last_ms) {
        Py_XDECREF(last_timestamp);
        last_timestamp = PyLong_FromLongLong(now_ms);
        last_ms = now_ms;
    }
    return Py_XNewRef(last_timestamp);
}

/* Do what delivery.delivery_of does. Returns a new reference, or NULL on error. */
static PyObject *new_delivery(const Send *send, PyObject *batch, PyObject *token)
{
    PyObject *delivery = PyType_GenericAlloc((PyTypeObject *)builder_object(send, BUILDER_DELIVERY_TYPE), 0);
    if (delivery == NULL) {
        return NULL;
    }
    if (!write_slot(delivery, SLOT(Delivery, _pending), batch) ||
        !write_slot(delivery, SLOT(Delivery, _token), token)) {
        Py_CLEAR(delivery);
    }
    return delivery;
}

/* Count the record's size in its transaction. Declines beyond `max_unlocked_bytes`, and if the transaction has a view
 * of the topic, which would need the record too. */
static bool reserve_in_transaction(const Send *send)
{
    if (PySequence_Contains(send->transaction_views, builder_object(send, BUILDER_TOPIC)) != 0) {
        return false;
    }

    PyObject *batches = send->transaction_batches;
    int64_t max_bytes;
    if (!read_size(batches, SLOT(_Batches, max_unlocked_bytes), &max_bytes)) {
        return false;
    }
    int64_t total_bytes;
    if (!read_size(batches, SLOT(_Batches, bytes), &total_bytes) || total_bytes + send->size > max_bytes) {
        return false;
    }
    return write_size(batches, SLOT(_Batches, bytes), total_bytes + send->size);
}

/* Count the record's size. Declines if the batch is sealed or would be full, or if its transaction declines. */
static bool reserve_room(const Send *send, PyObject *batch)
{
    if (read_slot(batch, SLOT(PendingBatch, is_sealed)) != Py_False) {
        return false;
    }
    int64_t full_bytes;
    if (!read_size(send->builder, SLOT(BatchBuilder, full_bytes), &full_bytes)) {
        return false;
    }
    int64_t batch_bytes;
    if (!read_size(batch, SLOT(PendingBatch, size), &batch_bytes) || batch_bytes + send->size >= full_bytes) {
        return false;
    }

    if (send->transaction_batches != NULL && !reserve_in_transaction(send)) {
        return false;
    }
    return write_size(batch, SLOT(PendingBatch, size), batch_bytes + send->size);
}

/* Append all entries of the record's row to the batch, or none. Returns false on error. */
static bool append_row(const Send *send, PyObject *batch, PyObject *timestamp, PyObject *token)
{
    PyObject *rows = read_slot(batch, SLOT(PendingBatch, rows));
    if (rows == NULL) {
        return false;
    }

    PyObject *row[PENDING_ITEMS] = {
        [PENDING_VALUE] = send->value, [PENDING_KEY] = send->key, [PENDING_TIMESTAMP] = timestamp,
        [PENDING_HEADERS] = Py_None,   [PENDING_TOKEN] = token,
    };
    int count = 0;
    while (count < PENDING_ITEMS && PyList_Append(rows, row[count]) == 0) {
        count++;
    }
    if (count > 0 && count < PENDING_ITEMS) {
        /* Memory has run out. A partial row would shift the columns of all later records. */
        Py_ssize_t end = PyList_Size(rows);
        PyList_SetSlice(rows, end - count, end, NULL);
    }
    return count == PENDING_ITEMS;
}

/* Add the record to its batch. Returns a new reference to its delivery, or NULL on error or to decline. */
static PyObject *add_to_open_batch(Send *send)
{
    if (!check_record(send)) {
        return NULL;
    }

    /* The clock and the allocation may run Python code, so they precede reserve_room(). */
    PyObject *batch = find_batch(send);
    PyObject *timestamp = batch == NULL ? NULL : new_timestamp(send);
    PyObject *token = timestamp == NULL ? NULL : PyIter_Next(builder_object(send, BUILDER_TOKENS));
    PyObject *delivery = token == NULL ? NULL : new_delivery(send, batch, token);

    bool is_added = delivery != NULL && reserve_room(send, batch) && append_row(send, batch, timestamp, token);
    if (!is_added) {
        Py_CLEAR(delivery);
    }
    Py_XDECREF(token);
    Py_XDECREF(timestamp);
    Py_XDECREF(batch);
    return delivery;
}

/* Fill in what both functions have in common. Returns false on error, or if to_integer() declines. */
static bool parse_send(PyObject *const *arguments, Send *send)
{
    *send = (Send){
        .builder = arguments[ARGUMENT_BUILDER],
        .value = arguments[ARGUMENT_VALUE],
        .key = arguments[ARGUMENT_KEY],
    };
    /* The builder never replaces this tuple, and so keeps it alive. */
    send->objects = read_slot(send->builder, SLOT(BatchBuilder, fixed));
    if (send->objects == NULL) {
        return false;
    }
    return to_integer(arguments[ARGUMENT_PARTITION_COUNT], &send->partition_count);
}

/* Count a call, and return its result. Steals `delivery`, which is NULL if the call has failed. */
static PyObject *finish_send(PyObject *delivery)
{
    if (delivery == NULL) {
        return decline(SENDS);
    }
    accepted[SENDS]++;
    return delivery;
}

/* _c.add_record(). Returns a new reference to a Delivery or None, or NULL on error. */
static PyObject *add_record(PyObject *Py_UNUSED(module), PyObject *const *arguments, Py_ssize_t count)
{
    Send send;
    if (!check_argument_count(count, RECORD_ARGUMENTS) || !parse_send(arguments, &send)) {
        return decline(SENDS);
    }
    return finish_send(add_to_open_batch(&send));
}

/* _c.add_to_transaction(). Returns a new reference to a Delivery or None, or NULL on error. */
static PyObject *add_to_transaction(PyObject *Py_UNUSED(module), PyObject *const *arguments, Py_ssize_t count)
{
    Send send;
    if (!check_argument_count(count, TRANSACTION_ARGUMENTS) || !parse_send(arguments, &send)) {
        return decline(SENDS);
    }
    send.transaction_batches = arguments[ARGUMENT_BATCHES];
    send.transaction_views = arguments[ARGUMENT_VIEWS];
    return finish_send(add_to_open_batch(&send));
}

PyMethodDef builder_functions[] = {
    FASTCALL(add_record),
    FASTCALL(add_to_transaction),
    {0},
};
