/* ProcessLock.holding (system/locks.py) in two halves, given ProcessLock.parts(). */
#include "commit.h"

enum { LOCK, ENTER, LEAVE, TAKE, RECORD_HOLDER, RELEASE };

#define PART(index) PyTuple_GetItem(parts, index)

/* It declines if a thread of this process holds the lock. Python waits for another process, unless `timeout` is None.
 */
bool acquire(Commit *commit, PyObject *parts, PyObject *timeout)
{
    if (parts == Py_None || own(commit, CALL(PART(ENTER), Py_False)) != Py_True)
        return false;
    PyObject *lock = PART(LOCK);
    if (attribute(commit, lock, names.is_held) != Py_False || attribute(commit, lock, names.is_closed) != Py_False ||
        !set(lock, names.is_held, Py_True)) {
        call_finally(PART(LEAVE), NULL, NULL);
        return false;
    }
    if (own(commit, PyObject_CallNoArgs(PART(TAKE))) && own(commit, PyObject_CallNoArgs(PART(RECORD_HOLDER))))
        return true;
    if (PyErr_ExceptionMatches(PyExc_OSError)) {
        PyErr_Clear();
        if (timeout != Py_None && own(commit, CALL_METHOD(lock, names.take, timeout)))
            return true;
    }
    unlock(parts);
    return false;
}

void unlock(PyObject *parts)
{
    PyObject *type, *error, *traceback;
    PyErr_Fetch(&type, &error, &traceback);
    set(PART(LOCK), names.is_held, Py_False);
    call_finally(PART(RELEASE), NULL, NULL);
    call_finally(PART(LEAVE), NULL, NULL);
    if (type)
        PyErr_Restore(type, error, traceback);
}
