/* Helpers for Python's objects during a commit or a flush.
 *
 * The Commit owns every object that they return. Unless a comment says otherwise, their `object` may be the NULL of an
 * earlier call that has failed, and they then fail too. So in a chain of helpers, only the last one needs a check.
 */
#include "commit.h"

/* Steal a reference, and keep it until release_owned(). Returns the object, or NULL on error. */
PyObject *own(Commit *commit, PyObject *object)
{
    if (object == NULL) {
        return NULL;
    }
    if (commit->owned_count == MAX_OWNED) {
        /* This does not happen as long as each loop calls release_owned() after every iteration. */
        Py_DECREF(object);
        return PyErr_NoMemory();
    }

    commit->owned[commit->owned_count] = object;
    commit->owned_count++;
    return object;
}

/* Release the commit's references, newest first, until `keep_count` of them remain. */
void release_owned(Commit *commit, int keep_count)
{
    while (commit->owned_count > keep_count) {
        commit->owned_count--;
        Py_DecRef(commit->owned[commit->owned_count]);
    }
}

/* Return `object.name`, which the commit owns, or NULL on error. */
PyObject *get_attribute(Commit *commit, PyObject *object, PyObject *name)
{
    if (object == NULL) {
        return NULL;
    }
    return own(commit, PyObject_GetAttr(object, name));
}

/* Do `object.name = value`. Only `value` may be NULL. Returns false on error. */
bool set_attribute(PyObject *object, PyObject *name, PyObject *value)
{
    if (value == NULL) {
        return false;
    }
    return PyObject_SetAttr(object, name, value) == 0;
}

/* Return the result of `object.name()`, which the commit owns, or NULL on error. */
PyObject *call_method(Commit *commit, PyObject *object, PyObject *name)
{
    if (object == NULL) {
        return NULL;
    }
    return own(commit, CALL_METHOD(object, name));
}

/* Make a call that cleans up, even if an exception is set. That exception takes precedence over one from the call.
 *
 * It calls `object.name(argument)`, or `object.name()` if `argument` is NULL, or `object()` if `name` is NULL. `object`
 * must not be NULL. */
void call_finally(PyObject *object, PyObject *name, PyObject *argument)
{
    PyObject *type;
    PyObject *error;
    PyObject *traceback;
    PyErr_Fetch(&type, &error, &traceback);

    PyObject *result;
    if (name != NULL) {
        result = CALL_METHOD(object, name, argument);
    } else {
        result = PyObject_CallNoArgs(object);
    }
    Py_XDECREF(result);

    if (type != NULL) {
        PyErr_Restore(type, error, traceback);
    }
}

/* Convert an int. Declines any other type, even a subclass such as bool, and a number that does not fit. */
bool to_integer(PyObject *object, int64_t *number)
{
    if (object == NULL || !PyLong_CheckExact(object)) {
        *number = 0;
        return false;
    }

    int overflow;
    *number = PyLong_AsLongLongAndOverflow(object, &overflow);
    return overflow == 0;
}

/* Get the descriptor of an OpenSegment, and the byte of that file at which a position of the segment is. */
bool locate_in_file(PyObject *open_segment, uint64_t position, int *fd, int64_t *file_offset)
{
    int64_t descriptor;
    if (!to_integer(PyTuple_GetItem(open_segment, OPEN_SEGMENT_FD), &descriptor)) {
        return false;
    }
    int64_t segment_start;
    if (!to_integer(PyTuple_GetItem(open_segment, OPEN_SEGMENT_START), &segment_start)) {
        return false;
    }

    *fd = (int)descriptor;
    *file_offset = segment_start + byte_in_segment(position);
    return true;
}

/* Point `slice` into a bytes object, or at NULL for None. Declines any other type. */
bool to_slice(PyObject *object, Slice *slice)
{
    if (object == NULL || !PyBytes_Check(object)) {
        *slice = (Slice){NULL, 0};
        return object == Py_None;
    }

    slice->data = (const uint8_t *)PyBytes_AsString(object);
    slice->size = (size_t)PyBytes_Size(object);
    return true;
}

/* Read `object.name`. Returns false on error, or if to_integer() declines. */
bool get_integer(Commit *commit, PyObject *object, PyObject *name, int64_t *number)
{
    PyObject *value = get_attribute(commit, object, name);
    return to_integer(value, number);
}

/* Call a function of system/clock.py, which tests may replace. Returns false on error, or if to_integer() declines. */
bool read_clock(Commit *commit, PyObject *name, int64_t *time_ns)
{
    PyObject *value = call_method(commit, fixed(commit, FIXED_CLOCK), name);
    return to_integer(value, time_ns);
}

/* Read a memoryview of one word of the shared page. Returns false on error, or if to_integer() declines. */
bool read_shared_word(Commit *commit, PyObject *view, int64_t *number)
{
    PyObject *value = own(commit, PySequence_GetItem(view, 0));
    return to_integer(value, number);
}

struct Slots slots = {ATTRIBUTES(DEFINE_SLOT)};

/* Find a slot among those that a class defines, and remember its place. Returns false if there is none. */
bool locate_slot(PyTypeObject *type, Slot *slot)
{
    const PyMemberDef *member = PyType_GetSlot(type, Py_tp_members);
    for (; member != NULL && member->name != NULL; member++) {
        if (member->type == T_OBJECT_EX && strcmp(member->name, slot->name) == 0) {
            Py_INCREF((PyObject *)type);
            Py_XDECREF((PyObject *)slot->type); /* A class refers to itself, so this never frees it. */
            slot->type = type;
            slot->offset = member->offset;
            return true;
        }
    }
    return false;
}
