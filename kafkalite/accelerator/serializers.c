/* The method `serialize` of two serdes (formats/serde), without a Python frame for usual values.
 *
 * These functions do not decline. They call the serde for all other values, and to raise its errors.
 */
#include "accelerator.h"

/* StrSerde.serialize. Returns a new reference, or NULL on error. */
static PyObject *serialize_str(PyObject *serde, PyObject *value)
{
    if (PyUnicode_CheckExact(value)) {
        PyObject *data = PyUnicode_AsUTF8String(value);
        if (data != NULL || !PyErr_ExceptionMatches(PyExc_UnicodeEncodeError)) {
            return data;
        }
        PyErr_Clear(); /* The serde gets the same error, and explains it. */
    }
    return CALL_METHOD(serde, NAME(StrSerde, serialize), value);
}

/* Return whether a bytes object contains "null". It may also say so if there is a zero byte, which is not valid JSON.
 */
static bool may_contain_null(PyObject *data)
{
    const char *text = PyBytes_AsString(data);
    return strstr(text, "null") != NULL || strlen(text) != (size_t)Py_SIZE(data);
}

/* Replace the current exception, which encoding a value has raised, with the serde's. */
static void raise_failed_write(PyObject *serde, PyObject *value)
{
    PyObject *type;
    PyObject *error;
    PyObject *traceback;
    PyErr_Fetch(&type, &error, &traceback);
    PyErr_NormalizeException(&type, &error, &traceback);
    if (traceback != NULL) {
        PyException_SetTraceback(error, traceback);
    }

    Py_XDECREF(CALL_METHOD(serde, NAME(TypedSerde, _raise_failed_write), value, error));
    Py_XDECREF(traceback);
    Py_DECREF(error);
    Py_DECREF(type);
}

/* Return a borrowed reference to `serde.codec().encode`, which is never replaced. Declines before its first use. */
static PyObject *encode_function(PyObject *serde)
{
    PyObject *codecs = read_slot(serde, SLOT(TypedSerde, _codecs));
    if (codecs == NULL || !PyList_CheckExact(codecs) || PyList_Size(codecs) == 0) {
        return NULL;
    }
    return PyTuple_GetItem(PyList_GetItem(codecs, 0), CONVERTER_ENCODE);
}

/* TypedSerde.serialize, for JSON of any type. Returns a new reference, or NULL on error. */
static PyObject *serialize_json(PyObject *serde, PyObject *value)
{
    bool is_usual =
        PyDict_CheckExact(value) || PyList_CheckExact(value) || PyUnicode_CheckExact(value) || PyLong_CheckExact(value);
    PyObject *encode = is_usual ? encode_function(serde) : NULL;
    if (encode == NULL) {
        return CALL_METHOD(serde, NAME(TypedSerde, serialize), value);
    }

    PyObject *data = CALL(encode, value);
    if (data == NULL) {
        if (PyErr_ExceptionMatches(PyExc_Exception)) {
            raise_failed_write(serde, value);
        }
        return NULL;
    }

    if (!PyBytes_CheckExact(data) || may_contain_null(data)) {
        PyObject *result = CALL_METHOD(serde, NAME(TypedSerde, _check_nulls), value, data);
        if (result == NULL) {
            Py_CLEAR(data);
        }
        Py_XDECREF(result);
    }
    return data;
}

/* _c.str_serializer(). Returns a new reference to a function, or NULL on error. */
static PyObject *str_serializer(PyObject *Py_UNUSED(module), PyObject *const *arguments, Py_ssize_t count)
{
    static PyMethodDef method = {"serialize", serialize_str, METH_O, NULL};
    return check_argument_count(count, 1) ? PyCFunction_New(&method, arguments[0]) : NULL;
}

/* _c.json_serializer(). Returns a new reference to a function, or NULL on error. */
static PyObject *json_serializer(PyObject *Py_UNUSED(module), PyObject *const *arguments, Py_ssize_t count)
{
    static PyMethodDef method = {"serialize", serialize_json, METH_O, NULL};
    return check_argument_count(count, 1) ? PyCFunction_New(&method, arguments[0]) : NULL;
}

PyMethodDef serializer_functions[] = {
    FASTCALL(str_serializer),
    FASTCALL(json_serializer),
    {0},
};
