/* Python's objects during a commit. These helpers pass NULL on, so that a chain of them needs only one check. */
#include "commit.h"

/* Give a new reference to the commit. Loops call release(), so the limit is never reached. */
PyObject *own(Commit *commit, PyObject *object)
{
    if (object && commit->owned_count == MAX_OWNED) {
        Py_DECREF(object);
        return PyErr_NoMemory();
    }
    return object ? commit->owned[commit->owned_count++] = object : NULL;
}

/* Release all references but the first `kept`. */
void release(Commit *commit, int kept)
{
    while (commit->owned_count > kept)
        Py_DecRef(commit->owned[--commit->owned_count]);
}

PyObject *attribute(Commit *commit, PyObject *object, PyObject *name)
{
    return object ? own(commit, PyObject_GetAttr(object, name)) : NULL;
}

PyObject *call(Commit *commit, PyObject *object, PyObject *name)
{
    return object ? own(commit, CALL_METHOD(object, name)) : NULL;
}

/* Call an object, or its method, also if an exception is set. That one takes precedence. */
void call_finally(PyObject *object, PyObject *name, PyObject *argument)
{
    PyObject *type, *error, *traceback;
    PyErr_Fetch(&type, &error, &traceback);
    Py_DecRef(name ? CALL_METHOD(object, name, argument) : PyObject_CallNoArgs(object));
    if (type)
        PyErr_Restore(type, error, traceback);
}

bool set(PyObject *object, PyObject *name, PyObject *value)
{
    return value && PyObject_SetAttr(object, name, value) == 0;
}

bool to_integer(PyObject *object, int64_t *number)
{
    int overflow = !object || !PyLong_CheckExact(object);
    *number = overflow ? 0 : PyLong_AsLongLongAndOverflow(object, &overflow);
    return !overflow;
}

bool to_slice(PyObject *object, Slice *slice)
{
    bool is_bytes = object && PyBytes_Check(object);
    *slice =
        (Slice){is_bytes ? (uint8_t *)PyBytes_AsString(object) : NULL, is_bytes ? (size_t)PyBytes_Size(object) : 0};
    return is_bytes || object == Py_None;
}
