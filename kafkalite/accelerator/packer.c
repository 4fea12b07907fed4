/* Packs the rows of a PendingBatch as a native payload (formats/records/native.py), without building its columns.
 *
 * No Python code runs between reading the rows and copying their bytes, so borrowed references stay valid.
 */
#include "accelerator.h"

typedef struct {
    Slice value;
    Slice key;
    uint8_t timestamp_delta;
} Row;

typedef struct {
    Row *rows;
    Py_ssize_t count;
    bool has_keys;
    int64_t base_timestamp;
    int64_t max_timestamp;
} Rows;

/* A payload that is being written. With `data` NULL, it is only measured. */
typedef struct {
    uint8_t *data;
    size_t size;
} Output;

/* Get the contents of a key or a value. Declines anything but bytes and None. */
static bool read_raw(PyObject *object, Slice *bytes)
{
    if (!PyBytes_CheckExact(object)) {
        *bytes = (Slice){NULL, 0};
        return object == Py_None;
    }
    *bytes = (Slice){(const uint8_t *)PyBytes_AsString(object), (size_t)Py_SIZE(object)};
    return Py_SIZE(object) <= INT32_MAX;
}

/* Fill in a batch from PendingBatch.rows. Declines headers, and a timestamp that is not 0 to 127 ms after the first. */
static bool read_rows(PyObject *list, Rows *batch)
{
    if (!to_integer(PyList_GetItem(list, PENDING_TIMESTAMP), &batch->base_timestamp) || batch->base_timestamp < 0) {
        return false;
    }

    for (Py_ssize_t index = 0; index < batch->count; index++) {
        Row *row = &batch->rows[index];
        Py_ssize_t start = index * PENDING_ITEMS;
        int64_t timestamp;
        if (!read_raw(PyList_GetItem(list, start + PENDING_VALUE), &row->value) ||
            !read_raw(PyList_GetItem(list, start + PENDING_KEY), &row->key) ||
            !to_integer(PyList_GetItem(list, start + PENDING_TIMESTAMP), &timestamp) ||
            PyList_GetItem(list, start + PENDING_HEADERS) != Py_None) {
            return false;
        }
        if (timestamp < batch->base_timestamp || timestamp - batch->base_timestamp > TAG_FIXINT_LAST) {
            return false;
        }

        row->timestamp_delta = (uint8_t)(timestamp - batch->base_timestamp);
        batch->max_timestamp = Py_MAX(batch->max_timestamp, timestamp);
        if (row->key.data != NULL) {
            batch->has_keys = true;
        }
    }
    return true;
}

static inline void write_byte(Output *output, uint8_t byte)
{
    if (output->data != NULL) {
        output->data[output->size] = byte;
    }
    output->size++;
}

/* Write a tag, and a length as a number of `width` bytes. */
static inline void write_length(Output *output, uint8_t tag, int width, size_t length)
{
    write_byte(output, tag);
    for (int byte = width - 1; byte >= 0; byte--) {
        write_byte(output, (uint8_t)(length >> (8 * byte)));
    }
}

/* Begin an array, whose items the caller writes next. */
static void write_array(Output *output, Py_ssize_t count)
{
    if (count <= TAG_FIXARRAY_LAST - TAG_FIXARRAY) {
        write_byte(output, (uint8_t)(TAG_FIXARRAY + count));
    } else if (count <= UINT16_MAX) {
        write_length(output, TAG_ARRAY16, sizeof(uint16_t), (size_t)count);
    } else {
        write_length(output, TAG_ARRAY32, sizeof(uint32_t), (size_t)count);
    }
}

/* Write a binary value or nil. */
static inline void write_bytes(Output *output, Slice bytes)
{
    if (bytes.data == NULL) {
        write_byte(output, TAG_NIL);
        return;
    }

    if (bytes.size <= UINT8_MAX) {
        write_length(output, TAG_BIN8, sizeof(uint8_t), bytes.size);
    } else if (bytes.size <= UINT16_MAX) {
        write_length(output, TAG_BIN16, sizeof(uint16_t), bytes.size);
    } else {
        write_length(output, TAG_BIN32, sizeof(uint32_t), bytes.size);
    }
    if (output->data != NULL) {
        memcpy(output->data + output->size, bytes.data, bytes.size);
    }
    output->size += bytes.size;
}

/* Write a batch's payload to `data`, unless that is NULL. Returns its size. */
static size_t write_payload(const Rows *batch, uint8_t *data)
{
    Output output = {data, 0};
    write_array(&output, COLUMNS);

    write_array(&output, batch->count);
    for (Py_ssize_t index = 0; index < batch->count; index++) {
        write_bytes(&output, batch->rows[index].value);
    }

    if (batch->has_keys) {
        write_array(&output, batch->count);
        for (Py_ssize_t index = 0; index < batch->count; index++) {
            write_bytes(&output, batch->rows[index].key);
        }
    } else {
        write_byte(&output, TAG_NIL);
    }

    if (batch->max_timestamp > batch->base_timestamp) {
        write_array(&output, batch->count);
        for (Py_ssize_t index = 0; index < batch->count; index++) {
            write_byte(&output, TAG_FIXINT + batch->rows[index].timestamp_delta);
        }
    } else {
        write_byte(&output, TAG_NIL);
    }

    write_byte(&output, TAG_NIL); /* the headers */
    write_byte(&output, TAG_NIL); /* the offset deltas */
    return output.size;
}

/* Return a new reference to the result of pack_rows(), or NULL on error. */
static PyObject *new_packed_rows(const Rows *batch)
{
    PyObject *payload = BYTES(NULL, write_payload(batch, NULL));
    if (payload == NULL) {
        return NULL;
    }
    write_payload(batch, (uint8_t *)PyBytes_AsString(payload));
    return Py_BuildValue("NLL", payload, (long long)batch->base_timestamp, (long long)batch->max_timestamp);
}

/* _c.pack_rows(). Returns a new reference to a tuple or None, or NULL on error. */
static PyObject *pack_rows(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    PyObject *list;
    Rows batch = {0};
    if (!PyArg_ParseTuple(arguments, "O!n", &PyList_Type, &list, &batch.count)) {
        return NULL;
    }
    if (batch.count < 1 || batch.count > PyList_Size(list) / PENDING_ITEMS) {
        return Py_NewRef(Py_None);
    }

    batch.rows = PyMem_New(Row, batch.count);
    if (batch.rows == NULL) {
        return PyErr_NoMemory();
    }
    PyObject *result = read_rows(list, &batch) ? new_packed_rows(&batch) : Py_NewRef(Py_None);
    PyMem_Free(batch.rows);
    return result;
}

PyMethodDef packer_functions[] = {
    VARARGS(pack_rows),
    {0},
};
